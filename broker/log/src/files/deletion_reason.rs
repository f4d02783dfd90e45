//! The reasons for which records may be deleted. Every deletion of a file with records must name a reason.
//!
//! Only the code that has checked a fact constructs the matching [`DeletionReason`]. Other crates can't name
//! a variant, and get a value from a function that does the check. Within this crate, `tidy` lists the files
//! that may name each variant.
//!
//! These facts don't justify a deletion: absence from the registry or from a checkpoint, a directory's name,
//! and a later leader epoch. Records about which no more is known are kept as [strays](crate::Stray).

use loggos_protocol::kafka::strays::StrayFacts;
use loggos_protocol::registry::deletion::Deletion;

use crate::LogId;

/// A checked fact that makes it safe to delete records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DeletionReason {
    /// A user has deleted the records' topic.
    #[non_exhaustive]
    TopicDeleted,
    /// The records lie before a durable log start offset, which only retention, DeleteRecords and eviction to
    /// tiered storage move.
    #[non_exhaustive]
    BeforeLogStart,
    /// A compacted segment is durable, and replaces the records.
    #[non_exhaustive]
    Compacted,
    /// A reassignment has completed, so the other in-sync replicas have all committed records.
    #[non_exhaustive]
    Reassigned,
    /// The in-sync replicas hold exactly these batches.
    #[non_exhaustive]
    HeldByReplicas,
    /// Another durable file of this broker holds exactly these batches.
    #[non_exhaustive]
    HeldLocally,
    /// The records are a cached copy of data in tiered storage.
    #[non_exhaustive]
    HeldByTier,
    /// The records are an unfinished copy, whose source is intact.
    #[non_exhaustive]
    UnfinishedCopy,
    /// The records are truncated, and are copied to `aside/` wherever decision 0015 requires a copy.
    #[non_exhaustive]
    Truncated,
    /// The records lie after the flushed end after a crash, and don't continue the log.
    #[non_exhaustive]
    NeverFlushed,
    /// The files have no record.
    #[non_exhaustive]
    Empty,
    /// An earlier run began the deletion for another reason, as a journal entry or a marker file in the
    /// directory shows.
    #[non_exhaustive]
    Decided,
    /// An operator has named the records, and has asked for their deletion.
    #[non_exhaustive]
    Operator,
}

impl DeletionReason {
    /// The reason to delete a log or a stray, if `deletion` is that of the same topic id.
    pub fn of_deletion(log: &LogId, deletion: Deletion) -> Option<Self> {
        (deletion.topic_id() == log.topic_id).then_some(Self::TopicDeleted)
    }

    /// The reason to delete a stray at an operator's request, if the stray as `found` now is exactly what the
    /// request has `listed`.
    pub fn of_request(listed: &StrayFacts, found: &StrayFacts) -> Option<Self> {
        (listed == found).then_some(Self::Operator)
    }
}
