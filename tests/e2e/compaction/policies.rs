//! Compaction on one broker: changing policies, lags, keys, a full disk and the data of a release.

use loggos_harness::cluster::segments;
use loggos_harness::{Server, http_get};
use loggos_protocol::batch::{BatchOptions, Compression};
use loggos_protocol::kafka::ErrorCode;

use super::topic::*;
use crate::support::disk_image::Image;
use crate::support::released_state;
use crate::support::scratch::records;

#[test]
fn policies_change_at_run_time() {
    let mut server = Server::start(&EAGER);
    create(&server, &[]);
    write(&server, "a=1 =keyless b=1 a=2 b= c=1");
    let lagging = [("cleanup.policy", "compact"), ("segment.ms", "1"), ("min.compaction.lag.ms", "3600000")];
    alter(&server, TOPIC, &lagging);
    wait_until("the policy is in force", || !statuses(&server, TOPIC).is_empty());
    for compression in Compression::ALL {
        let options = BatchOptions { compression, ..BatchOptions::default() };
        assert_eq!(try_write(&server, "a=3 =keyless", options), ErrorCode::INVALID_RECORD);
    }
    assert_eq!(read(&server), "0:a=1 1:=keyless 2:b=1 3:a=2 4:b= 5:c=1");

    alter(&server, TOPIC, &[("min.compaction.lag.ms", "0"), ("delete.retention.ms", "500")]);
    wait_for_records(&server, "1:=keyless 3:a=2 5:c=1");
    server.logs(&["compacted a log"]);
    server.kill();
    server.restart();
    wait_for_records(&server, "1:=keyless 3:a=2 5:c=1");

    alter(&server, TOPIC, &[("cleanup.policy", "delete")]);
    write(&server, "=keyless");
}

#[test]
fn with_both_policies_compacted_records_expire() {
    let server = Server::start(&[&EAGER[..], &["--set", "log.retention.check.interval.ms=100"]].concat());
    create(&server, &[("cleanup.policy", "compact,delete"), COMPACT[1]]);
    write(&server, "a=1 a=2");
    wait_for_records(&server, "1:a=2");
    alter(&server, TOPIC, &[("retention.ms", "1")]);
    wait_until("nothing is left", || statuses(&server, TOPIC)[0]["bytes"] == 0);
}

mod as_root {
    use super::*;

    #[test]
    fn a_pass_that_fills_the_disk_is_reported_and_retried() {
        const KEYS: usize = 24;
        let Some(image) = Image::new(192) else { return };
        let options = [&EAGER[..], &["--set", "loggos.journal.bytes=33554432"]].concat();
        let server = Server::start_in(&image.path().join("data"), &options);
        create(&server, &[]);
        for key in (0..KEYS).chain([0]) {
            write(&server, &format!("{key}={}", "x".repeat(500_000)));
        }
        // Space for a checkpoint, for the journal's next file of 4 MiB, and for a part of the cleaned
        // segment.
        let reserve = image.path().join("reserve");
        std::fs::write(&reserve, vec![1; 6 << 20]).expect("space");
        alter(&server, TOPIC, &[("segment.bytes", "1000")]);
        // A later roll would free the space that the large segment has reserved.
        let mut written = KEYS + 1;
        wait_until("the segment has rolled", || {
            write(&server, "last=1");
            written += 1;
            segments(&server, TOPIC).len() > 1
        });
        image.fill();
        std::fs::remove_file(reserve).expect("removable");
        alter(&server, TOPIC, &COMPACT);
        wait_until("describe shows it", || {
            cli(&server, "topic describe table").contains("failed: no space left")
        });
        server.logs(&["can't compact a log"]);
        let metrics = || http_get(server.addresses().http, "/metrics").1;
        wait_until("a metric shows it", || metrics().contains("loggos_compaction_failed_partitions 1"));
        assert_eq!(records(&server.bootstrap(), TOPIC, 0).len(), written);
        image.free();
        wait_until_clean(&server, TOPIC);
        assert_eq!(records(&server.bootstrap(), TOPIC, 0).len(), KEYS + 1);
    }
}

#[test]
fn a_topic_that_the_release_stored_is_compacted() {
    const STORED: &str = "kept.for_ever-1";
    let scratch = released_state::unpack("fcea402/killed");
    let disabled = [&EAGER[..], &["--set", "log.cleaner.enable=false"]].concat();
    let mut server = Server::start_in(&scratch.path("data"), &disabled);
    alter(&server, STORED, &[COMPACT[1]]);
    wait_until("the cleaner is off", || {
        statuses(&server, STORED)[0]["state"] == "disabled by log.cleaner.enable"
    });
    let before = records(&server.bootstrap(), STORED, 500);
    server.stop();
    let server = Server::start_in(&scratch.path("data"), &EAGER);
    wait_until_clean(&server, STORED);
    // Its 13 keys take turns.
    assert_eq!(records(&server.bootstrap(), STORED, 0), before[before.len() - 13..]);
}
