//! At its acknowledgement a record stands flushed on at least `min.insync.replicas` disks, or on all replicas where
//! there are fewer (NOT_ENOUGH_REPLICAS_AFTER_APPEND otherwise).

use super::super::replica::Waiting;
use super::Scene;

/// A disk of `lost` had it, when it said so.
pub fn check(scene: &Scene<'_>, lost: usize, waiting: Waiting) {
    let holds = |disk: &&super::Disk| {
        waiting.offset < disk.flushed
            && (waiting.offset < disk.start
                || disk.at(waiting.offset).is_some_and(|record| record.value == waiting.value))
    };
    let disks = scene.disks.values().chain(scene.shelf.iter().map(|(_, disk)| disk));
    let holders = disks.filter(holds).count() + lost;
    let needed = scene.min_in_sync.min(waiting.replicas);
    assert!(holders >= needed, "acknowledged with {holders} of {needed} copies");
}
