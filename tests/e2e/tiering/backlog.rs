//! A backlog of full parts, which are uploaded several at a time from reused memory.

use std::fs;

use loggos_harness::eventually;
use loggos_tier::part::PART_BYTES;

use super::fixture::{Tiered, VALUE_BYTES, metric};

/// More than the four that the smallest machine has in flight, so that buffers are reused.
const PARTS: usize = 6;

#[test]
fn a_backlog_is_blamed_on_a_missing_store_and_arrives_whole_once_that_is_back() {
    let tiered = Tiered::lone(&[]);
    tiered.create("events", "");
    tiered.produce("events", 1);
    tiered.wait_until_uploaded("events");

    let away = tiered.dir.path().join("unmounted");
    fs::rename(&tiered.url, &away).expect("the store is moved away");
    let end = tiered.produce("events", (PARTS * PART_BYTES / VALUE_BYTES) as i64);
    eventually("the store is behind", || metric(&tiered.servers[0], "loggos_tier_store_behind") == 1.0);

    fs::rename(&away, &tiered.url).expect("the store is moved back");
    tiered.wait_until_evicted("events");
    tiered.assert_history("events", 0..end);
}
