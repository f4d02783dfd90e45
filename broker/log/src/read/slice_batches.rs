//! Iterates over the batches of a slice, for readers that send only some of the batches.

use std::io;
use std::ops::Range;

use loggos_protocol::batch::{BatchHeader, HEADER_LEN};

use crate::LogSlice;

/// After a batch below this size, more small batches are likely, so one read fetches several headers.
const SMALL_BATCH_BYTES: usize = 2 << 10;
const BUFFER_BYTES: usize = 16 << 10;

impl LogSlice {
    /// The header of each complete batch in the slice, with the batch's byte range within the slice. The
    /// slice must have been verified.
    pub fn batches(&self) -> impl Iterator<Item = io::Result<(BatchHeader, Range<usize>)>> {
        let mut buffer = Vec::new();
        let mut buffered = 0..0usize;
        let mut previous = 0..0usize;
        let mut next = move || -> io::Result<Option<(BatchHeader, Range<usize>)>> {
            let start = previous.end;
            if start + HEADER_LEN > self.len {
                return Ok(None);
            }

            if start + HEADER_LEN > buffered.end {
                let is_small = (1..SMALL_BATCH_BYTES).contains(&previous.len());
                buffered = start..self.len.min(start + if is_small { BUFFER_BYTES } else { HEADER_LEN });
                buffer.resize(buffered.len(), 0);
                self.segment.read_exact_at(self.file.as_ref(), &mut buffer, self.position + start as u64)?;
            }

            let header = BatchHeader::decode(&buffer[start - buffered.start..]).map_err(io::Error::other)?;
            previous = start..start + header.total_len();
            Ok((previous.end <= self.len).then(|| (header, previous.clone())))
        };
        std::iter::from_fn(move || next().transpose())
    }

    /// The part of this slice in the range `bytes`, which is relative to the slice's start and has whole
    /// batches.
    pub fn narrow(&self, bytes: Range<usize>) -> Self {
        assert!(bytes.end <= self.len, "the range is within the slice");
        Self {
            position: self.position + bytes.start as u64,
            len: bytes.len(),
            prefetched: self.prefetched().map(|all| all.slice(bytes.clone())),
            ..self.clone()
        }
    }
}
