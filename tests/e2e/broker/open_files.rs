//! More partitions than descriptors: a broker keeps a bounded number of files open, whatever it starts on.

use tempfile::TempDir;

use crate::support::process::{Server, loggos_ok};
use crate::support::produce_load::{Plan, ProduceLoad, check};

const PARTITIONS: i32 = 300;
/// Fewer than one for each partition.
const DESCRIPTORS: u32 = 200;
/// Acknowledgements between two kills: each partition has some, and each costs a sync where so few files are open.
const RECORDS: usize = 400;

#[test]
fn a_broker_with_more_partitions_than_descriptors_starts_again_after_each_kill() {
    let dir = TempDir::with_prefix("loggos-descriptors-").expect("a temporary directory");
    // Checkpoints store the indexes, which a start reads again.
    let often = ["--set", "loggos.checkpoint.interval.ms=200"];
    let mut server = Server::start_limited(&dir.path().join("data"), &often, Some(DESCRIPTORS));
    let here = server.bootstrap();
    let partitions = PARTITIONS.to_string();
    loggos_ok(&["topic", "create", "many", "--partitions", &partitions, "--bootstrap", &here]);
    let plan = Plan {
        bootstrap: here,
        topic: "many".to_owned(),
        partitions: PARTITIONS,
        idempotent: true,
        record_bytes: 100,
    };
    let storm = ProduceLoad::start(plan.clone());
    for _ in 0..2 {
        storm.wait_for(RECORDS);
        server.kill();
        server.restart();
    }
    storm.wait_for(RECORDS);
    // Some of them stand for all: each takes a consumer of its own.
    let mut acknowledged = storm.end();
    acknowledged.retain(|partition, _| partition % 10 == 0);
    check(&plan, &acknowledged);
}
