//! Remembers how often members closed cleanly while holding a record, for share partitions that are not
//! loaded.
//!
//! A claim ends soon after its last session. Without these counts, a lone worker that closes because of a
//! poison record and restarts would never have that record isolated.

use std::collections::BTreeMap;

use loggos_share::CloseCounts;
use parking_lot::Mutex;

use super::ClaimKey;

/// The most share partitions whose counts are kept. Each takes less than 1 KiB.
const SHARE_PARTITIONS_MAX: usize = 10_000;

#[derive(Default)]
pub(super) struct UnloadedCloseCounts(Mutex<BTreeMap<ClaimKey, CloseCounts>>);

impl UnloadedCloseCounts {
    pub fn keep(&self, key: ClaimKey, counts: CloseCounts) {
        let mut kept = self.0.lock();
        // Clearing drops the counts of abandoned groups. Active groups only need a few more closes to isolate
        // a record.
        if kept.len() >= SHARE_PARTITIONS_MAX {
            kept.clear();
        }
        kept.insert(key, counts);
    }

    pub fn take(&self, key: &ClaimKey) -> Option<CloseCounts> {
        self.0.lock().remove(key)
    }
}
