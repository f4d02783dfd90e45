//! A broker waits while one of 0.6.0 or older is live, and both ways out that it names work.

use std::path::Path;
use std::thread::JoinHandle;

use loggos_broker::features::BASELINE;
use loggos_harness::brokers::{Brokers, batch_of};
use loggos_harness::{Addresses, Coordinator, DEADLINE, Release, STEADY, Server, binary, released_binary};
use loggos_protocol::ids::BrokerId;
use loggos_protocol::registry::record::BrokerRecord;
use loggos_registry::Registry;

use super::upgraded_configs::{await_in_sync, released_cluster};
use crate::support::scratch::Scratch;

const TOPIC: &str = "orders";
const PARTITIONS: i32 = 3;

/// Starts this version, which must wait. Returns the result of [`Server::spawn`].
fn start_waiting(server: &mut Server) -> JoinHandle<String> {
    server.binary = binary();
    let log = server.spawn();
    server.logs(&["runs Loggos 0.6.0 or older", "to 0.8.0 first", "stop all servers"]);
    assert!(!server.is_up());
    log
}

#[test]
fn a_broker_registers_only_once_no_live_one_lacks_a_feature() {
    let coordinator = Coordinator::start();
    let address = coordinator.address();
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let registry = runtime.block_on(Registry::connect(&address, DEADLINE)).expect("a session");
    let live = || runtime.block_on(registry.brokers()).expect("a response");

    let outdated = BrokerId::new(5);
    let socket = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = socket.local_addr().expect("bound").port();
    let record = BrokerRecord::plaintext("127.0.0.1", port, None, 0).with_features(&BASELINE[1..]);
    runtime.block_on(registry.ensure_roots("cluster")).expect("a new tree");
    runtime.block_on(registry.register_broker(outdated, &record)).expect("a vacant id");

    let scratch = Scratch::new();
    let flags = [&STEADY[..], &["--broker-id", "1", "--coordinator", &address]].concat();
    let mut server = Server::at(&scratch.path("1"), Addresses::free(), Vec::new(), &flags);
    let log = start_waiting(&mut server);
    server.logs(&["broker 5 runs"]);
    assert_eq!(Vec::from_iter(live().into_keys()), [outdated]);

    // The stopped broker's last run stays in the registry, and doesn't count.
    runtime.block_on(registry.deregister_broker(outdated)).expect("a response");
    server.wait_up(log);
    assert_eq!(live()[&BrokerId::new(1)].record.features().count(), 19);
}

/// Three servers of 0.4.0, with a record in each partition.
fn old_cluster(scratch: &Scratch) -> Option<([Server; 3], Brokers)> {
    let servers = released_cluster(Release::V0_4, scratch)?;
    servers.iter().for_each(await_in_sync);

    let brokers = Brokers::new(&servers.each_ref().map(Server::bootstrap).join(","));
    brokers.create(TOPIC, PARTITIONS, 3, &[]);
    append(&brokers, 0);
    Some((servers, brokers))
}

/// Appends a record to each partition, which must have `count` before it.
fn append(brokers: &Brokers, count: usize) {
    for partition in 0..PARTITIONS {
        brokers.produce(TOPIC, partition, &batch_of(["order"]));
        assert_eq!(brokers.read(TOPIC, partition).len(), count + 1);
    }
}

#[test]
#[ignore = "needs the binary of 56f79ce: make upgrades"]
fn upgrade_beside_56f79ce_waits_until_the_killed_servers_sessions_expire() {
    let scratch = Scratch::new();
    let Some((mut servers, brokers)) = old_cluster(&scratch) else { return };

    assert_eq!(servers[0].stop(), Some(0));
    let mut logs = vec![start_waiting(&mut servers[0])];
    append(&brokers, 1);

    servers[1..].iter_mut().for_each(Server::kill);
    for server in &mut servers[1..] {
        server.binary = binary();
        logs.push(server.spawn());
    }
    servers.iter_mut().zip(logs).for_each(|(server, log)| server.wait_up(log));
    servers.iter().for_each(await_in_sync);
    append(&brokers, 2);
}

#[test]
#[ignore = "needs the binary of 56f79ce, and the released one: make upgrades"]
fn upgrade_beside_56f79ce_waits_and_can_go_on_by_way_of_the_last_release() {
    let (Some(released), scratch) = (released_binary(Release::Last), Scratch::new()) else { return };
    let Some((mut servers, brokers)) = old_cluster(&scratch) else { return };
    let roll_to = |servers: &mut [Server], program: &Path| {
        for server in servers {
            assert_eq!(server.stop(), Some(0));
            program.clone_into(&mut server.binary);
            server.restart();
            await_in_sync(server);
        }
    };

    assert_eq!(servers[0].stop(), Some(0));
    start_waiting(&mut servers[0]);

    roll_to(&mut servers, &released);
    append(&brokers, 1);
    roll_to(&mut servers, &binary());
    append(&brokers, 2);
}
