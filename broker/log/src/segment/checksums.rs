//! Verifies the checksums of the batches in a range of a file, reading it piece by piece.

use std::io;
use std::ops::Range;
use std::path::Path;

use loggos_protocol::batch::{BatchHeader, CRC_START, HEADER_LEN};
use loggos_protocol::error::BatchError;
use loggos_storage::contention;
use loggos_storage::disk::{self, DiskFile};

/// A read of this size fits the CPU's cache.
const READ_BYTES: usize = 256 << 10;
/// Within a device's budget the kernel reads nothing ahead. Each read then waits for the disk's whole
/// latency, and has to be larger to keep the disk busy.
const BUDGETED_READ_BYTES: usize = 1 << 20;

/// The result of verifying the next batch in a range of a file.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum BatchCheck {
    Intact(BatchHeader),
    Corrupt,
    /// The range has no further whole batch.
    End,
}

/// Verifies the batches in a range of a file, one batch at a time.
pub(crate) struct ChecksumVerifier<'a> {
    file: &'a dyn DiskFile,
    path: &'a Path,
    left: Range<u64>,
    buffer: Vec<u8>,
    buffered: Range<u64>,
}

impl<'a> ChecksumVerifier<'a> {
    /// Verifies `range`, which must start at a batch boundary.
    pub(crate) fn new(file: &'a dyn DiskFile, path: &'a Path, range: Range<u64>) -> Self {
        let read_bytes =
            if contention::limiting_reads().is_some() { BUDGETED_READ_BYTES } else { READ_BYTES };
        let buffer = vec![0; read_bytes.min((range.end - range.start) as usize)];
        Self { file, path, buffered: range.start..range.start, left: range, buffer }
    }

    pub(crate) fn next_batch(&mut self) -> io::Result<BatchCheck> {
        let start = self.left.start;
        let header = match BatchHeader::decode(self.bytes_from(start, HEADER_LEN)?) {
            Ok(header) => header,
            Err(BatchError::Cut { .. }) => return Ok(BatchCheck::End),
            Err(_) => return Ok(BatchCheck::Corrupt),
        };

        let mut at = start + CRC_START as u64;
        let end = start + header.total_len() as u64;
        if end > self.left.end {
            return Ok(BatchCheck::End);
        }

        let mut crc = crc_fast::Digest::new(crc_fast::CrcAlgorithm::Crc32Iscsi);
        while at < end {
            let bytes = self.bytes_from(at, 1)?;
            let bytes = &bytes[..bytes.len().min((end - at) as usize)];
            crc.update(bytes);
            at += bytes.len() as u64;
        }

        self.left.start = end;
        Ok(if crc.finalize() as u32 == header.crc { BatchCheck::Intact(header) } else { BatchCheck::Corrupt })
    }

    /// At least `len` bytes from `position` on, unless the range ends first. Unreadable bytes are returned as
    /// zeros, which then fail their checksum.
    ///
    /// `position` never decreases from call to call, so only the buffer's end needs a check.
    fn bytes_from(&mut self, position: u64, len: usize) -> io::Result<&[u8]> {
        if self.buffered.end < self.left.end.min(position + len as u64) {
            let len = self.buffer.len().min((self.left.end - position) as usize);
            if let Some(first) = disk::read_lossy_once(self.file, &mut self.buffer[..len], position)?.first()
            {
                let position = position + first.start as u64;
                tracing::error!(path = %self.path.display(), position, "disk read error in a segment; treating the range as corrupt");
            }
            self.buffered = position..position + len as u64;
        }

        let Range { start, end } = self.buffered;
        Ok(&self.buffer[(position - start) as usize..(end - start) as usize])
    }
}

#[cfg(test)]
mod tests {
    use std::io::IoSlice;

    use loggos_protocol::batch::{self, BatchBuilder, BatchOptions, RecordView};
    use loggos_protocol::ids::Timestamp;
    use loggos_storage::disk::{Disk, FsDisk, OpenMode};
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn it_agrees_with_a_scan_in_memory() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("segment");
        let file = FsDisk.open(&path, OpenMode { create: true, ..OpenMode::default() }).expect("opens");
        for seed in 0..60 {
            let mut rng = SmallRng::seed_from_u64(seed);
            let mut bytes = Vec::new();
            for _ in 0..4 {
                // These lengths make headers and payloads cross the boundaries between read steps.
                let len = rng.random_range(0..3) * (READ_BYTES - 150) + rng.random_range(0..100);
                let mut builder = BatchBuilder::new(BatchOptions::default());
                let value = vec![7; len];
                builder.push(&RecordView {
                    key: None,
                    value: Some(&value),
                    headers: &[],
                    timestamp: Timestamp::NONE,
                });
                bytes.extend_from_slice(&builder.build().to_bytes());
            }
            let at = rng.random_range(0..bytes.len());
            match seed % 3 {
                0 => bytes[at] ^= 1,
                1 => bytes.truncate(at),
                _ => {}
            }
            file.write_all_at(&[IoSlice::new(&bytes)], 9).expect("written");
            let mut checksums = ChecksumVerifier::new(file.as_ref(), &path, 9..9 + bytes.len() as u64);
            let mut scan = batch::scan(&bytes);
            loop {
                let expected = match scan.next() {
                    Some(Ok(view)) if view.check_crc().is_ok() => BatchCheck::Intact(view.header),
                    Some(_) => BatchCheck::Corrupt,
                    None => BatchCheck::End,
                };
                assert_eq!(checksums.next_batch().expect("read"), expected, "seed {seed}");
                if !matches!(expected, BatchCheck::Intact(_)) {
                    break;
                }
            }
        }
    }
}
