//! What a run has loaded of one partition, and what it has missed. Pure.

use crate::batches::UnreadableBatch;
use crate::job::Truncation;
use crate::row_counts::RowCounts;

pub const MISSED_DELETIONS: &str = "deleted keys may look alive: compaction has removed records that were not loaded \
    within delete.retention.ms, and so perhaps tombstones; --rewind beginning reloads the current state";
const MISSED_RECORDS: &str = "the output may lack records: the offsets named above were deleted before they \
    were loaded; load more often, or raise the topic's retention";
const STRANDED_FILES: &str = "records were skipped or expired during a --rewind, and the output may lack them; \
    they are in the _*.rewound files named above: take what you need from those, and move them away";

#[derive(Clone, Debug, Default)]
pub struct Loaded {
    /// Records in new files.
    pub records: u64,
    pub counts: RowCounts,
    /// New files.
    pub files: u64,
    /// Another run owns the partition, or has taken it over.
    pub taken: bool,
    /// Retention or a deletion has taken records before they were loaded.
    pub missed_records: bool,
    /// Tombstones may have expired before they were loaded.
    pub missed_deletions: bool,
    /// Files that a rewind has set aside may hold records that the output lacks.
    pub has_stranded_files: bool,
    /// Why the partition is stopped until a rewind.
    pub truncation: Option<Truncation>,
    /// The batch before which the partition is stopped.
    pub unreadable: Option<UnreadableBatch>,
}

impl Loaded {
    /// Why the output may lack records or deletions, if it may.
    pub const fn loss(&self) -> Option<&'static str> {
        if self.has_stranded_files {
            Some(STRANDED_FILES)
        } else if self.missed_deletions {
            Some(MISSED_DELETIONS)
        } else if self.missed_records {
            Some(MISSED_RECORDS)
        } else {
            None
        }
    }
}
