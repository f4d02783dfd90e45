//! Compares two local logs of one partition, so that one of them may be deleted.

use std::io;
use std::sync::Arc;

use crate::evidence::Evidence;
use crate::segment::{Scanner, Segment};
use crate::{Log, LogError};

impl Evidence {
    /// For a `duplicate` whose batches the `kept` log holds, as after an interrupted move. Neither may take
    /// appends. Waits for the disks.
    ///
    /// A log that has a batch has the same history before it. So it is enough that the segments have the same
    /// offsets and lengths, and the last ones the same batch headers, which include the checksums.
    ///
    /// # Errors
    /// The disks'.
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
    let mut ours = Scanner::new(one, one.len());
    let mut theirs = Scanner::new(other, other.len());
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
