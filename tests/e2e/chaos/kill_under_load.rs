//! kill -9 under a produce load, again and again; `LOGGOS_KILLS=n` kills more often (`make chaos`).

use loggos_harness::{Server, loggos_ok};
use loggos_seeds::sized;

use crate::support::produce_load::{Plan, ProduceLoad, check};

const PARTITIONS: i32 = 4;
/// Acknowledgements between two kills.
const RECORDS_BETWEEN: usize = 300;

#[test]
fn nothing_acknowledged_is_lost_duplicated_or_reordered_over_many_kills() {
    let kills = loggos_seeds::number("LOGGOS_KILLS");
    storm_over_kills(&[], kills.unwrap_or_else(|| sized(6, 20)));
}

#[test]
fn without_the_journal_each_segment_is_synced_and_nothing_is_lost_either() {
    storm_over_kills(&["--set", "loggos.journal=none"], 3);
}

fn storm_over_kills(settings: &[&str], kills: u64) {
    let mut server = Server::start(settings);
    let bootstrap = server.bootstrap();
    loggos_ok(&["topic", "create", "storm", "--partitions", "4", "--bootstrap", &bootstrap]);
    let plan = Plan {
        bootstrap,
        topic: "storm".to_owned(),
        partitions: PARTITIONS,
        idempotent: true,
        record_bytes: 120,
    };
    let load = ProduceLoad::start(plan.clone());
    for _ in 0..kills {
        load.wait_for(RECORDS_BETWEEN);
        server.kill();
        server.restart();
    }
    load.wait_for(RECORDS_BETWEEN);
    let acknowledged = load.end();
    check(&plan, &acknowledged);
    let count: usize = acknowledged.values().map(Vec::len).sum();
    eprintln!("{count} records acknowledged over {kills} kills: none lost, none twice, order kept");
    assert_eq!(server.stop(), Some(0), "a clean stop after all that");
    server.restart();
    check(&plan, &acknowledged);
}
