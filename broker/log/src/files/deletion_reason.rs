//! The reasons for which records may be deleted. Every deletion of a file with records must name a reason.
//!
//! Only the code that has checked a fact constructs the matching [`DeletionReason`]. Other crates can't name
//! a variant, and get a value from a function that does the check. Within this crate, the test suite
//! `tests/tidy` lists the files that may name each variant.
//!
//! These facts don't justify a deletion: absence from the registry or from a checkpoint, a directory's name,
//! and a later leader epoch. Records about which no more is known are kept on disk without being served, as
//! [strays](crate::Stray).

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
    /// The records were truncated from the log. Those that may have been acknowledged were first copied to
    /// the log directory's `aside/` folder (decision 0015).
    #[non_exhaustive]
    Truncated,
    /// Crash recovery found the records after the last flushed offset, and they don't form a valid
    /// continuation of the log.
    #[non_exhaustive]
    NeverFlushed,
    /// The files have no record.
    #[non_exhaustive]
    Empty,
    /// An earlier run of the broker had a reason for this deletion and began it, as a journal entry or a
    /// marker file in the directory shows.
    #[non_exhaustive]
    Decided,
    /// An operator has named the records, and has asked for their deletion.
    #[non_exhaustive]
    Operator,
}

impl DeletionReason {
    /// The reason to delete the records of `log`, if the topic that `deletion` has deleted has the log's
    /// topic id.
    pub fn of_deletion(log: &LogId, deletion: Deletion) -> Option<Self> {
        (deletion.topic_id() == log.topic_id).then_some(Self::TopicDeleted)
    }

    /// The reason to delete a stray (records that are kept but not served) at an operator's request. `listed`
    /// is the stray as the request describes it, and `found` is the stray as it is now. `None` if the two
    /// differ.
    pub fn of_request(listed: &StrayFacts, found: &StrayFacts) -> Option<Self> {
        (listed == found).then_some(Self::Operator)
    }
}
