//! A record acknowledged with `acks=all` stays flushed on the disk of every replica in sync, for as long as
//! it is in sync: any of them may be the only one left (KIP-101, docs/decisions/0002 and 0005). A record that
//! a later epoch has in its place was lost.

use std::collections::BTreeSet;

use loggos_protocol::ids::BrokerId;

use super::Scene;

pub fn check<'a>(
    scene: &Scene<'_>,
    lost: &BTreeSet<BrokerId>,
    acknowledged: impl Iterator<Item = (&'a i64, &'a u64)>,
) {
    for (offset, value) in acknowledged {
        check_one(scene, lost, *offset, *value);
    }
}

pub fn check_one(scene: &Scene<'_>, lost: &BTreeSet<BrokerId>, offset: i64, value: u64) {
    for broker in scene.registry.now.partition.isr.iter().filter(|broker| !lost.contains(broker)) {
        let disk = &scene.disks[broker];
        assert!(
            offset < disk.flushed,
            "broker {broker} is in sync without {offset} flushed: {}",
            disk.flushed
        );
        if offset >= disk.start {
            let found = disk.at(offset).map(|record| record.value);
            assert_eq!(found, Some(value), "broker {broker} is in sync with something else at {offset}");
        }
    }
}
