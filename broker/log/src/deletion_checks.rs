//! Compares two local logs of the same partition, to prove that deleting one of them loses nothing.

use std::io;
use std::sync::Arc;

use crate::files::deletion_reason::DeletionReason;
use crate::segment::{Segment, SegmentScanner};
use crate::{Log, LogError};

impl DeletionReason {
    /// The reason to delete `duplicate` if the `kept` log holds all its batches, as after an interrupted move
    /// between log directories. Neither log may take appends meanwhile. Waits for the disks.
    ///
    /// Two logs that have the same batch have the same history before that batch. So it is enough that the
    /// segments have the same offsets and lengths, and that the last segments have the same batch headers,
    /// which include the checksums.
    ///
    /// # Errors
    /// Any error of either disk.
    pub fn of_duplicate(duplicate: &Log, kept: &Log) -> Result<Option<Self>, LogError> {
        assert!(!std::ptr::eq(duplicate, kept), "a log is compared with itself");

        let extent = |log: &Log| (log.id().topic_id, log.id().partition, log.log_start(), log.log_end());
        let is_kept_sound = !kept.integrity().is_corrupt() && !kept.integrity().is_suspect();
        if extent(duplicate) != extent(kept) || !is_kept_sound {
            return Ok(None);
        }

        let ours = segments_with_records(duplicate);
        let theirs = segments_with_records(kept);
        let layout = |segment: &Arc<Segment>| (segment.base, segment.len());
        if ours.iter().map(layout).ne(theirs.iter().map(layout)) {
            return Ok(None);
        }

        let Some((our_last, their_last)) = ours.last().zip(theirs.last()) else {
            return Ok(Some(Self::Empty));
        };
        let are_equal = have_equal_headers(our_last, their_last)
            .map_err(|error| LogError::io("compare", our_last.path(), error))?;
        Ok(are_equal.then_some(Self::HeldLocally))
    }
}

fn segments_with_records(log: &Log) -> Vec<Arc<Segment>> {
    log.segments.read().iter().filter(|segment| segment.len() > 0).cloned().collect()
}

fn have_equal_headers(one: &Segment, other: &Segment) -> io::Result<bool> {
    let mut ours = SegmentScanner::new(one, one.len());
    let mut theirs = SegmentScanner::new(other, other.len());
    let mut position = 0;
    while position < one.len() {
        let Some(header) = ours.header_at(position)? else { return Ok(false) };
        if theirs.header_at(position)? != Some(header) {
            return Ok(false);
        }
        position += header.total_len() as u64;
    }
    Ok(!ours.has_failed_read() && !theirs.has_failed_read())
}
