//! A broker waits while one of 0.6.0 or older is live. A forged registration stands for such a broker.

use std::thread::JoinHandle;
use std::time::Duration;

use loggos_broker::features::BASELINE;
use loggos_harness::brokers::{Brokers, batch_of};
use loggos_harness::{Addresses, Coordinator, DEADLINE, STEADY, Server, binary, free_port};
use loggos_protocol::ids::BrokerId;
use loggos_protocol::registry::record::BrokerRecord;
use loggos_registry::Registry;
use tokio::runtime::Runtime;

use super::upgraded_configs::{await_in_sync, start_cluster};
use crate::support::scratch::Scratch;

const TOPIC: &str = "orders";
const PARTITIONS: i32 = 3;
const OUTDATED: BrokerId = BrokerId::new(5);

/// Registers a broker that lacks a feature of the baseline. The registration ends with the session.
fn register_outdated(runtime: &Runtime, coordinator: &str, session_timeout: Duration) -> Registry {
    let registry = runtime.block_on(Registry::connect(coordinator, session_timeout)).expect("a session");
    let record = BrokerRecord::plaintext("127.0.0.1", free_port(), None, 0).with_features(&BASELINE[1..]);

    runtime.block_on(registry.ensure_roots("cluster")).expect("a tree");
    runtime.block_on(registry.register_broker(OUTDATED, &record)).expect("a vacant id");
    registry
}

/// Starts a server that must wait. Returns the result of [`Server::spawn`].
fn start_waiting(server: &mut Server) -> JoinHandle<String> {
    let log = server.spawn();
    server.logs(&["broker 5 runs Loggos 0.6.0 or older", "to 0.8.0 and then to 0.9.0", "stop all servers"]);
    assert!(!server.is_up());
    log
}

#[test]
fn a_broker_registers_only_once_no_live_one_lacks_a_feature() {
    let coordinator = Coordinator::start();
    let address = coordinator.address();
    let runtime = Runtime::new().expect("a runtime");
    let registry = register_outdated(&runtime, &address, DEADLINE);
    let live = || runtime.block_on(registry.brokers()).expect("a response");

    let scratch = Scratch::new();
    let flags = [&STEADY[..], &["--broker-id", "1", "--coordinator", &address]].concat();
    let mut server = Server::at(&scratch.path("1"), Addresses::free(), Vec::new(), &flags);
    let log = start_waiting(&mut server);
    assert_eq!(Vec::from_iter(live().into_keys()), [OUTDATED]);

    // The stopped broker's last run stays in the registry, and doesn't count.
    runtime.block_on(registry.deregister_broker(OUTDATED)).expect("a response");
    server.wait_up(log);
    assert_eq!(live()[&BrokerId::new(1)].record.features().count(), 19);
}

/// Appends a record to each partition, which must have `count` before it.
fn append(brokers: &Brokers, count: usize) {
    for partition in 0..PARTITIONS {
        brokers.produce(TOPIC, partition, &batch_of(["order"]));
        assert_eq!(brokers.read(TOPIC, partition).len(), count + 1);
    }
}

#[test]
fn the_others_serve_while_a_restart_waits_for_a_killed_outdated_brokers_session_to_expire() {
    let scratch = Scratch::new();
    let mut servers = start_cluster(&binary(), &scratch);
    servers.iter().for_each(await_in_sync);
    let brokers = Brokers::new(&servers.each_ref().map(Server::bootstrap).join(","));
    brokers.create(TOPIC, PARTITIONS, 3, &[]);
    append(&brokers, 0);

    assert_eq!(servers[0].stop(), Some(0));
    let runtime = Runtime::new().expect("a runtime");
    let coordinator = servers[1].addresses().coordinator.expect("a combined server").to_string();
    let registry = register_outdated(&runtime, &coordinator, Duration::from_secs(4));
    let log = start_waiting(&mut servers[0]);
    append(&brokers, 1);

    // Like a kill, the runtime's end drops the connection without closing the session.
    drop(runtime);
    servers[0].wait_up(log);
    drop(registry);

    servers.iter().for_each(await_in_sync);
    append(&brokers, 2);
}
