//! Remembers how often members closed their session cleanly while holding a record, for share partitions
//! whose state is not in memory. Repeated closes mark a record as a possible poison record, which is then
//! delivered alone.
//!
//! A share partition's state is unloaded soon after its last session. Without these counts, a group's only
//! consumer that closes because of a poison record and restarts would never have that record isolated.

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
        // When the map is full, forget all counts, which gets rid of those of abandoned groups. That costs an
        // active group little: it needs a few more session closes before a poison record is isolated.
        if kept.len() >= SHARE_PARTITIONS_MAX {
            kept.clear();
        }
        kept.insert(key, counts);
    }

    pub fn take(&self, key: &ClaimKey) -> Option<CloseCounts> {
        self.0.lock().remove(key)
    }
}
