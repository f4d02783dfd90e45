//! A power cut: the data directory is on an ext4 image, which is copied at a kill under load, mounted and
//! served. Acknowledged data must survive; with flushing off it must not, or this test could not fail.

use loggos_harness::{Server, is_root, loggos_ok};

use crate::support::disk_image::{Image, missing};
use crate::support::produce_load::{Plan, ProduceLoad};

const PARTITIONS: i32 = 6;
const RECORDS: usize = 6_000;
/// Big enough for a ring's first files and the load's records.
const IMAGE_MIB: u64 = 384;

/// Cuts the power under load and returns how many acknowledged records are missing afterwards.
fn lost_after_a_power_cut(settings: &[&str]) -> Option<usize> {
    let image = Image::new(IMAGE_MIB)?;
    let mut server = Server::start_in(&image.path().join("data"), settings);
    let bootstrap = server.bootstrap();
    loggos_ok(&["topic", "create", "cut", "--partitions", "6", "--bootstrap", &bootstrap]);
    let plan = Plan {
        bootstrap,
        topic: "cut".to_owned(),
        partitions: PARTITIONS,
        idempotent: false,
        record_bytes: 400,
    };
    let load = ProduceLoad::start(plan);
    load.wait_for(RECORDS);
    // These acknowledgements came before the image is copied, so all of them must survive.
    let acknowledged = load.snapshot();
    server.kill();
    let cut = image.snapshot()?;
    load.abandon();
    let survivor = Server::start_in(&cut.path().join("data"), settings);
    Some(missing(&survivor.bootstrap(), &acknowledged))
}

#[test]
fn a_power_cut_loses_nothing_that_was_acknowledged() {
    if !is_root() {
        return;
    }
    if let Some(lost) = lost_after_a_power_cut(&[]) {
        assert_eq!(lost, 0, "acknowledged records are missing after the cut");
    }
}

#[test]
fn the_power_cut_test_can_fail_when_nothing_is_flushed() {
    if !is_root() {
        return;
    }
    let unflushed = [
        "--set",
        "loggos.expose=appended",
        "--set",
        "log.flush.interval.messages=9223372036854775807",
        "--set",
        "log.flush.interval.ms=9223372036854775807",
    ];
    if let Some(lost) = lost_after_a_power_cut(&unflushed) {
        assert!(lost > 0, "without flushing the cut must cost something, or this test proves nothing");
    }
}
