//! Why records may be deleted.
//!
//! Only the code that has checked a fact constructs its [`Evidence`]. Other crates can name no variant, and
//! get one from a function that does the check. Within this crate, `tidy` lists the files that may name each.
//!
//! These are no evidence: absence from the registry or from a checkpoint, a directory's name, and a later
//! leader epoch. Records about which no more is known are [set aside](crate::Stray).

use std::io;
use std::sync::Arc;

use loggos_protocol::ids::{BrokerId, Offset};
use loggos_protocol::kafka::strays::StrayFacts;
use loggos_protocol::registry::deletion::Deletion;

use crate::segment::{Scanner, Segment};
use crate::{Log, LogError, LogId, Stray};

/// Why records may be deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Evidence {
    /// A user has deleted their topic.
    #[non_exhaustive]
    TopicDeleted,
    /// They lie before a durable log start, which only retention, DeleteRecords and the tier's eviction move.
    #[non_exhaustive]
    BeforeLogStart,
    /// A cleaned segment, which is durable, takes their place.
    #[non_exhaustive]
    Compacted,
    /// A reassignment has ended, so the other replicas in sync have all committed records.
    #[non_exhaustive]
    Reassigned,
    /// The replicas in sync hold these very batches.
    #[non_exhaustive]
    HeldByReplicas,
    /// Another durable file of this broker holds these very batches.
    #[non_exhaustive]
    HeldLocally,
    /// They are a cached copy of what the tier holds.
    #[non_exhaustive]
    HeldByTier,
    /// They are an unfinished copy, whose source is intact.
    #[non_exhaustive]
    UnfinishedCopy,
    /// They are truncated, and a copy is in `aside/` as far as decision 0015 asks for one.
    #[non_exhaustive]
    Truncated,
    /// They follow the flushed end after a crash, and don't continue the log.
    #[non_exhaustive]
    NeverFlushed,
    /// The files have no record.
    #[non_exhaustive]
    Empty,
    /// The deletion was begun with other evidence, as a journal entry or a mark in the directory shows.
    #[non_exhaustive]
    Decided,
    /// An operator has named them, and has asked for their deletion.
    #[non_exhaustive]
    Operator,
}

/// A replica that its broker has seen leave a partition's assignment, without a reconnect in between.
pub struct Unassignment<'a> {
    pub broker: BrokerId,
    /// The replica's high watermark, if it was being served.
    pub high_watermark: Option<Offset>,
    /// The partition's ISR afterwards.
    pub isr: &'a [BrokerId],
}

impl Evidence {
    /// For a log or a stray of the very topic that is deleted.
    pub fn of_deletion(log: &LogId, deletion: Deletion) -> Option<Self> {
        (deletion.topic_id() == log.topic_id).then_some(Self::TopicDeleted)
    }

    /// For a log whose replica a reassignment has removed.
    ///
    /// A reassignment removes a replica from the assignment and the ISR at once, and only when the others are
    /// in sync. They then have all committed records of the leader's history. The log has that history if it
    /// has led, or a leader has confirmed its records.
    pub fn of_reassignment(log: &Log, after: &Unassignment<'_>) -> Option<Self> {
        let is_left_to_others = !after.isr.is_empty() && !after.isr.contains(&after.broker);
        let is_confirmed = after.high_watermark.is_some_and(|confirmed| confirmed > log.log_start());
        (is_left_to_others && (is_confirmed || log.size() == 0)).then_some(Self::Reassigned)
    }

    /// For a stray without records. Under another registry even that is missed, because it shows that
    /// nothing is lost.
    pub fn of_empty_stray(stray: &Stray) -> Option<Self> {
        (stray.bytes == 0 && !stray.origin.is_registry_behind).then_some(Self::Empty)
    }

    /// For a stray that is `found` just as an operator's request has `listed` it.
    pub fn of_request(listed: &StrayFacts, found: &StrayFacts) -> Option<Self> {
        (listed == found).then_some(Self::Operator)
    }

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
