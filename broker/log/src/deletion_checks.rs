//! Checks that deleting a whole log, or a stray (records that are kept on disk but not served), loses
//! nothing. A check that passes returns the `DeletionReason` that the deletion requires.

use std::io;
use std::sync::Arc;

use loggos_protocol::ids::{BrokerId, Offset};

use crate::files::deletion_reason::DeletionReason;
use crate::segment::{Segment, SegmentScanner};
use crate::{Log, LogError, Stray};

/// A replica's removal from a partition's assignment. The replica's broker has seen the assignment both with
/// and without the replica, and didn't reconnect to the registry (the cluster's metadata store) in between.
pub struct ReplicaUnassignment<'a> {
    pub broker: BrokerId,
    /// The replica's high watermark, if it was being served.
    pub high_watermark: Option<Offset>,
    /// The partition's ISR after the removal.
    pub isr: &'a [BrokerId],
}

impl DeletionReason {
    /// The reason to delete a log whose replica a reassignment has removed, if that is safe.
    ///
    /// A reassignment removes a replica from the assignment and the ISR at once, and only when the other
    /// replicas are in sync. Those replicas then have all committed records of the leader's history. The log
    /// shares that history if it has been the leader, or a leader has confirmed its records. A high watermark
    /// above the log start shows that.
    pub fn of_reassignment(log: &Log, after: &ReplicaUnassignment<'_>) -> Option<Self> {
        let is_left_to_others = !after.isr.is_empty() && !after.isr.contains(&after.broker);
        let is_confirmed = after.high_watermark.is_some_and(|confirmed| confirmed > log.log_start());
        (is_left_to_others && (is_confirmed || log.size() == 0)).then_some(Self::Reassigned)
    }

    /// The reason to delete a stray (a replica's directory that is kept but not served) if the stray has no
    /// records. An empty stray is kept if it arose because the registry was older than the logs, as after a
    /// restore: the stray then proves that the replica had no records to lose.
    pub fn of_empty_stray(stray: &Stray) -> Option<Self> {
        (stray.bytes == 0 && !stray.origin.is_registry_behind).then_some(Self::Empty)
    }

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
