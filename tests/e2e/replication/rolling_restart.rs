//! Restarts that wait only for `/readyz/in-sync` or `/readyz/can-stop`.

use loggos_harness::combined::cluster;
use loggos_harness::{Server, eventually, http_get, loggos, loggos_ok};
use tempfile::TempDir;

use crate::support::metadata_check::in_sync_at;
use crate::support::produce_load::{Plan, ProduceLoad, check};

const THROTTLED: &str = "leader.replication.throttled.replicas";

fn sync_of(server: &Server) -> (u16, String) {
    http_get(server.addresses().http, "/readyz/in-sync")
}

fn await_sync(server: &Server) {
    eventually("it is in sync", || sync_of(server).0 == 200);
}

#[test]
fn a_restarted_server_is_ready_for_the_next_restart_once_it_is_in_sync() {
    let dir = TempDir::with_prefix("loggos-rolling-").expect("a directory");
    let mut servers =
        cluster(&dir, &["--set", "leader.replication.throttled.rate=1", "--session-timeout-ms", "6000"]);
    servers.iter().for_each(await_sync);
    let first = servers[0].bootstrap();
    let topic = |words: &[&str]| loggos_ok(&[&["topic"], words, &["--bootstrap", &first]].concat());
    topic(&["create", "orders", "--partitions", "3", "--config", &format!("{THROTTLED}=*")]);
    let bootstrap = servers.iter().map(Server::bootstrap).collect::<Vec<_>>().join(",");
    let plan =
        Plan { bootstrap, topic: "orders".to_owned(), partitions: 3, idempotent: true, record_bytes: 1500 };
    let load = ProduceLoad::start_light(plan.clone());
    load.wait_for(100);

    // The throttle stands in for a large backlog.
    assert_eq!(servers[2].stop(), Some(0));
    load.wait_for(5000);
    servers[2].restart();
    eventually("it names what it lacks", || sync_of(&servers[2]).1.contains("not in sync: orders-"));
    let http = servers[2].addresses().http;
    eventually("it serves meanwhile", || http_get(http, "/readyz").0 == 200);
    assert_eq!(loggos(&["health", "--in-sync", "--http", &http.to_string()]).status.code(), Some(1));
    topic(&["alter", "orders", "--delete-config", THROTTLED]);
    await_sync(&servers[2]);

    for at in [1, 0] {
        assert_eq!(servers[at].stop(), Some(0));
        load.wait_for(100);
        servers[at].restart();
        await_sync(&servers[at]);
        assert_eq!(in_sync_at(&servers[at], "orders"), Some(3));
    }
    check(&plan, &load.end());

    // The last server in sync stays down, and the others must not wait for it.
    servers[..2].iter_mut().for_each(|server| assert_eq!(server.stop(), Some(0)));
    servers[2].kill();
    let logs = [servers[0].spawn(), servers[1].spawn()];
    servers.iter_mut().zip(logs).for_each(|(server, log)| server.wait_up(log));
    servers[..2].iter().for_each(await_sync);
}

#[test]
fn a_server_can_stop_only_while_the_quorum_and_the_partitions_can_spare_it() {
    let dir = TempDir::with_prefix("loggos-can-stop-").expect("a directory");
    let mut servers = cluster(&dir, &["--session-timeout-ms", "6000"]);
    servers.iter().for_each(await_sync);
    let bootstrap = servers[0].bootstrap();
    let http = servers[0].addresses().http.to_string();
    let can_stop = || loggos(&["health", "--can-stop", "--http", &http, "--timeout-ms", "20000"]);
    loggos_ok(&["topic", "create", "orders", "--bootstrap", &bootstrap]);
    eventually("the others can do without it", || can_stop().status.success());

    // No timeout has to pass first.
    servers[2].kill();
    assert_eq!(can_stop().status.code(), Some(1));
    eventually("it names what would stop", || {
        let message = String::from_utf8(can_stop().stderr).expect("text");
        message.contains("would lose its quorum") && message.contains("orders-0")
    });
    eventually("the members show the silent voter", || {
        loggos_ok(&["coordinator", "members", "--http", &http]).contains("silent for")
    });
    eventually("the overview has a finding", || {
        http_get(servers[0].addresses().http, "/api/now").1.contains("voter_out_of_sync")
    });

    servers[2].restart();
    eventually("it can stop again", || can_stop().status.success());
}
