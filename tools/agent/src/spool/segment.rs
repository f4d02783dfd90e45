//! Reads one file of a spool.
//!
//! A file holds frames, which `frame` describes. A corrupt frame is skipped; a corrupt length ends its file.
//! Searching on for a frame could mistake a record's content for one.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::frame::{self, Frame};
use crate::loss::log_loss;

/// The largest valid frame length.
const FRAME_LIMIT: usize = 128 * 1024 * 1024;
const PREFIX: u64 = 4;

/// A position in a spool: the number of a segment, and an offset in it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Cursor {
    pub(super) file: u64,
    pub(super) at: u64,
}

#[derive(Debug)]
pub struct Segment {
    pub number: u64,
    pub len: u64,
    pub file: File,
}

/// The first intact frame from a position on, and the position after it. Counts the corrupt frames before it.
pub fn read_frame(
    segment: &Segment,
    at: Cursor,
    corruptions: &mut u64,
) -> io::Result<Option<(Frame, Cursor)>> {
    let mut at = at.at;
    while let Some(body) = read_body(&segment.file, at)? {
        let next = Cursor { file: segment.number, at: at + PREFIX + body.len() as u64 };
        if let Some(frame) = frame::decode(&body) {
            return Ok(Some((frame, next)));
        }

        log_loss!(ERROR, file = segment.number, at, "skipping a corrupt frame of a spool file");
        *corruptions += 1;
        at = next.at;
    }
    Ok(None)
}

fn read_body(file: &File, at: u64) -> io::Result<Option<Bytes>> {
    let mut prefix = [0; PREFIX as usize];
    match file.read_exact_at(&mut prefix, at) {
        Ok(()) => {}
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        Err(error) => return Err(error),
    }

    let length = u32::from_be_bytes(prefix) as usize;
    if length == 0 || length > FRAME_LIMIT || file.metadata()?.len() < at + PREFIX + length as u64 {
        return Ok(None);
    }
    let mut body = vec![0; length];
    file.read_exact_at(&mut body, at + PREFIX)?;
    Ok(Some(body.into()))
}

/// What `truncate_to_intact` has cut off.
#[derive(Debug, Default)]
pub struct Cut {
    pub bytes: u64,
    /// The records of the frames among those bytes that were still whole.
    pub records: u64,
}

/// Truncates a file after the last intact frame that can be reached from the frame at `from`.
///
/// That deletes nothing that could be delivered: reading follows the same lengths, and finds no frame there.
pub fn truncate_to_intact(file: &File, number: u64, from: u64) -> io::Result<Cut> {
    let mut at = from;
    let mut intact_end = from;
    while let Some(body) = read_body(file, at)? {
        at += PREFIX + body.len() as u64;
        if frame::is_intact(&body) {
            intact_end = at;
        }
    }

    let bytes = file.metadata()?.len().saturating_sub(intact_end);
    if bytes == 0 {
        return Ok(Cut::default());
    }

    // The count is only a lower bound, so it may leave out an end that is too long or can't be read.
    let mut end = vec![0; bytes.min(FRAME_LIMIT as u64) as usize];
    let records = file.read_exact_at(&mut end, intact_end).map_or(0, |()| count_records(&end.into()));
    log_loss!(WARN, file = number, bytes, records, "truncating the torn or corrupt end of a spool file");
    file.set_len(intact_end)?;
    Ok(Cut { bytes, records })
}

/// The records of the whole frames that lie anywhere in `bytes`. They are not sent, since a record's content
/// can look like a frame.
fn count_records(bytes: &Bytes) -> u64 {
    let mut records = 0;
    let mut at = 0;
    while let Some(prefix) = bytes[at..].first_chunk() {
        let start = at + PREFIX as usize;
        let end = start.saturating_add(u32::from_be_bytes(*prefix) as usize);
        match (end <= bytes.len()).then(|| frame::decode(&bytes.slice(start..end))).flatten() {
            Some(frame) => {
                records += frame.messages.len() as u64;
                at = end;
            }
            None => at += 1,
        }
    }
    records
}
