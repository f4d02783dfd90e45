//! Retention and deletions across both tiers.

use loggos_harness::eventually;

use super::fixture::{EARLIEST, EARLIEST_LOCAL, Tiered, local_bytes};

#[test]
fn a_new_leader_counts_each_offset_once_and_keeps_a_deletion() {
    let mut tiered = Tiered::three(&[]);
    // Its records stay in both tiers.
    tiered.cli("topic create both -p 1 -c retention.bytes=1000000 -c segment.ms=1000");
    tiered.create("cold", "");
    tiered.produce("cold", 200);
    for _ in 0..3 {
        tiered.produce("both", 300);
        tiered.wait_until_uploaded("both");
    }
    tiered.wait_until_evicted("cold");
    tiered.alter("cold", "remote.log.copy.disable=true");
    let end = tiered.produce("cold", 200);
    let fail_over = |tiered: &mut Tiered, topic: &str| {
        tiered.wait_until_in_sync(topic, 3);
        let leader = tiered.leader(topic);
        tiered.servers[leader].kill();
        let start = tiered.offset(topic, EARLIEST);
        tiered.servers[leader].restart();
        start
    };

    // Into a part, and then beyond the tiered end.
    for start in [150, 250] {
        tiered.cli(&format!("topic delete-records cold --before {start} --execute"));
        assert_eq!(fail_over(&mut tiered, "cold"), start);
        tiered.assert_history("cold", start..end);
    }

    assert_eq!(fail_over(&mut tiered, "both"), 0);
    let end = tiered.produce("both", 600);
    tiered.wait_until_uploaded("both");
    eventually("the oldest part expires", || tiered.offset("both", EARLIEST) > 0);
    let start = tiered.offset("both", EARLIEST);
    assert!(end - start >= 980, "a million bytes are kept, and not only those from {start} on");
    tiered.assert_history("both", start..end);
}

#[test]
fn uploads_resume_at_the_log_start_after_a_pause_and_a_deletion() {
    let tiered = Tiered::lone(&[]);
    tiered.create("events", "");
    tiered.produce("events", 100);
    tiered.wait_until_evicted("events");
    tiered.alter("events", "remote.log.copy.disable=true");
    let end = tiered.produce("events", 300);
    tiered.cli("topic delete-records events --before 250 --execute");
    tiered.alter("events", "remote.log.copy.disable=false");
    tiered.wait_until_evicted("events");
    tiered.assert_history("events", 250..end);

    tiered.alter("events", "retention.ms=1");
    eventually("all has expired", || tiered.offset("events", EARLIEST) == end);
}

#[test]
fn switching_off_deletes_what_only_the_tier_has() {
    let mut tiered = Tiered::lone(&[]);
    tiered.create("events", "");
    let evicted = tiered.produce("events", 200);
    tiered.wait_until_evicted("events");
    tiered.alter("events", "local.retention.ms=3600000");
    tiered.produce("events", 100);
    tiered.alter("events", "remote.storage.enable=false remote.log.delete.on.disable=true");
    eventually("the history is gone", || tiered.offset("events", EARLIEST) == evicted);
    tiered.servers[0].kill();
    tiered.servers[0].restart();
    let end = tiered.produce("events", 100);
    assert_eq!(tiered.offset("events", EARLIEST_LOCAL), evicted);
    tiered.assert_history("events", evicted..end);

    tiered.alter("events", "remote.storage.enable=true local.retention.ms=1");
    tiered.wait_until_evicted("events");
    tiered.assert_history("events", evicted..end);
    eventually("the segments are gone", || local_bytes(&tiered.servers[0], "events") == 0);
}

#[test]
fn a_filling_disk_keeps_nothing_that_the_tier_has() {
    let tiered = Tiered::lone(&["--set", "loggos.tier.eviction.disk.percent=0"]);
    tiered.cli("topic create orders --partitions 1 --config segment.ms=1000");
    for _ in 0..2 {
        tiered.produce("orders", 10);
        tiered.wait_until_uploaded("orders");
    }
    eventually("the first segment is evicted", || tiered.offset("orders", EARLIEST_LOCAL) >= 10);
    tiered.assert_history("orders", 0..20);
}
