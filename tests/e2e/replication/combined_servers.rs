//! Three combined servers, each a broker and a coordinator: they form a cluster by themselves, and go on
//! whichever of them dies.

use loggos_harness::combined::{PARTITIONS, cluster, in_sync};
use loggos_harness::{Server, eventually, loggos_ok};
use tempfile::TempDir;

use crate::support::produce_load::{Plan, ProduceLoad, check};

/// Acknowledgements between two events.
const RECORDS_BETWEEN: usize = 400;

#[test]
fn whichever_of_three_combined_servers_dies_nothing_acknowledged_is_lost() {
    let dir = TempDir::with_prefix("loggos-cluster-").expect("a temporary directory");
    let mut servers = cluster(&dir, &[]);
    let all: Vec<String> = servers.iter().map(Server::bootstrap).collect();
    let all = all.join(",");
    loggos_ok(&["topic", "create", "storm", "--partitions", "6", "--bootstrap", &all]);
    eventually("all replicas are in sync", || in_sync(&all, 3));
    let plan = Plan {
        bootstrap: all.clone(),
        topic: "storm".to_owned(),
        partitions: PARTITIONS,
        idempotent: true,
        record_bytes: 200,
    };
    let load = ProduceLoad::start_light(plan.clone());
    for victim in [0, 1, 2] {
        load.wait_for(RECORDS_BETWEEN);
        servers[victim].kill();
        load.wait_for(RECORDS_BETWEEN);
        servers[victim].restart();
        eventually("who came back is in sync again", || in_sync(&all, 3));
    }
    load.wait_for(RECORDS_BETWEEN);
    check(&plan, &load.end());
}
