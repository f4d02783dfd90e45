//! Share groups and group configs in a rolling upgrade.

use std::path::Path;

use loggos_harness::brokers::{Brokers, group_configs_request};
use loggos_harness::share::{ACCEPT, ack};
use loggos_harness::wire::{Client, text};
use loggos_harness::{
    Addresses, Release, STEADY, Server, binary, eventually, loggos, loggos_ok, released_binary,
};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::*;

use super::fixture::{Queue, attempt};
use super::key_order::{ORDER, produce_keys};
use super::membership::{alter_request, join_request};
use crate::support::scratch::Scratch;

fn finalized(server: &Server) -> Vec<(String, i16)> {
    let request = ApiVersionsRequest::default()
        .with_client_software_name(text("t"))
        .with_client_software_version(text("1"));
    let features = Client::connect(server).call(3, &request).finalized_features.into_iter();
    features
        .map(|one| (one.name.to_string(), one.max_version_level))
        .filter(|(name, _)| name.starts_with('s'))
        .collect()
}

fn assert_waits_for_broker_2(server: &Server) {
    let mut client = Client::connect(server);
    let join = client.call(1, &join_request("jobs", "jobs"));
    let alter = client.call(0, &alter_request("jobs", "jobs"));
    let configure = client
        .call(1, &group_configs_request("jobs", &[("share.delivery.count.limit", "3")]))
        .responses
        .remove(0);
    let topology = vec![loggos_harness::streams::subtopology("0", "old", None)];
    let streams = client.call(0, &loggos_harness::streams::Member::new("app", "a", topology).request);
    for (code, message) in [
        (streams.error_code, streams.error_message),
        (join.error_code, join.error_message),
        (alter.error_code, alter.error_message),
        (configure.error_code, configure.error_message),
    ] {
        assert_eq!(ErrorCode::new(code), ErrorCode::COORDINATOR_NOT_AVAILABLE);
        assert!(message.as_ref().is_some_and(|message| message.contains("broker 2 lacks it")), "{message:?}");
    }
}

/// A combined server and a second broker, both of this binary.
pub fn pair(binary: &Path, scratch: &Scratch) -> [Server; 2] {
    let start = |id: &str, flags: &[&str]| {
        let flags = [&STEADY[..], &["--broker-id", id], flags].concat();
        let mut server = Server::at(&scratch.path(id), Addresses::free(), Vec::new(), &flags);
        binary.clone_into(&mut server.binary);
        server.restart();
        server
    };
    let first = start("1", &[]);
    let coordinator = first.addresses().coordinator.expect("a combined server").to_string();
    [first, start("2", &["--coordinator", &coordinator])]
}

fn restart_with(server: &mut Server, binary: &Path) {
    assert_eq!(server.stop(), Some(0));
    binary.clone_into(&mut server.binary);
    server.restart();
    eventually("it is in sync", || {
        loggos(&["health", "--in-sync", "--http", &server.addresses().http.to_string()]).status.success()
    });
}

#[test]
#[ignore = "needs the released binary: make upgrades"]
fn upgrade_a_queue_of_the_last_release_goes_on_through_a_rolling_upgrade() {
    let (Some(released), scratch) = (released_binary(Release::Last), Scratch::new()) else { return };
    let mut servers = pair(&released, &scratch);
    let bootstrap = servers.each_ref().map(Server::bootstrap).join(",");
    let queue = Queue::on(&bootstrap, "jobs", 1, &[], &[]);
    let work = |start: i64| {
        queue.produce(start..start + 3);
        let mut member = queue.join();
        assert_eq!(member.acquire(3), attempt(start..start + 3, 1));
        member.acknowledge(&[ack(start..=start + 2, ACCEPT)]);
        queue.wait_until_finished(start + 3);
    };
    work(0);
    let features = finalized(&servers[0]);
    for (server, start) in servers.iter_mut().zip([3, 6]) {
        restart_with(server, &binary());
        work(start);
        assert_eq!(finalized(server), features);
    }
}

#[test]
#[ignore = "needs the binary of c12d2da: make upgrades"]
fn upgrade_the_order_by_key_waits_for_the_last_broker_and_going_back_loses_no_record() {
    let (Some(released), scratch) = (released_binary(Release::V0_6), Scratch::new()) else { return };
    let mut servers = pair(&released, &scratch);
    let bootstrap = servers.each_ref().map(Server::bootstrap).join(",");
    let queue = Queue::on(&bootstrap, "jobs", 1, &[], &[]);
    produce_keys(&queue, "aaab");

    restart_with(&mut servers[0], &binary());
    let refused = loggos(&["group", "configure", "jobs", "--order", "key", "--bootstrap", &bootstrap]);
    assert_eq!(refused.status.code(), Some(1), "{refused:?}");
    assert_eq!(
        Brokers::new(&servers[0].bootstrap()).try_configure_group("jobs", &[ORDER]),
        ErrorCode::INVALID_CONFIG
    );

    restart_with(&mut servers[1], &binary());
    queue.brokers.configure_group("jobs", &[ORDER]);
    let mut member = queue.join();
    assert_eq!(member.fetch(10).offsets(), [0, 3]);
    member.acknowledge(&[ack(0..=0, ACCEPT), ack(3..=3, ACCEPT)]);
    member.close();

    for server in &mut servers {
        restart_with(server, &released);
    }
    assert_eq!(queue.join().acquire(2), attempt(1..3, 1));
}

#[test]
#[ignore = "needs the binary of e2f3fbe: make upgrades"]
fn upgrade_share_groups_and_group_configs_wait_for_the_last_broker_of_e2f3fbe() {
    let (Some(released), scratch) = (released_binary(Release::E2f3fbe), Scratch::new()) else { return };
    let [mut first, mut second] = pair(&released, &scratch);
    let coordinator = first.addresses().coordinator.expect("a combined server").to_string();
    let bootstrap = format!("{},{}", first.bootstrap(), second.bootstrap());
    Brokers::new(&bootstrap).create("old", 1, 2, &[]);
    assert_eq!(first.stop(), Some(0));
    first.binary = binary();
    first.restart();
    let live = |count: usize| {
        let request = MetadataRequest::default().with_topics(Some(Vec::new()));
        eventually("the live brokers are known", || {
            Client::connect(&first).call(9, &request).brokers.len() == count
        });
    };
    live(2);
    assert_eq!(finalized(&first), []);
    assert_waits_for_broker_2(&first);
    // It has replicas, and may come back as it was.
    assert_eq!(second.stop(), Some(0));
    live(1);
    assert_waits_for_broker_2(&first);
    assert_eq!(loggos_ok(&["registry", "ls", "/consumers", "--coordinator", &coordinator]), "");

    second.binary = binary();
    second.restart();
    live(2);
    assert_eq!(finalized(&first), [("share.version".to_owned(), 2), ("streams.version".to_owned(), 1)]);
    let queue = Queue::on(&bootstrap, "jobs", 1, &[], &[]);
    queue.produce(0..3);
    let mut member = queue.join();
    assert_eq!(member.acquire(3), attempt(0..3, 1));
    member.acknowledge(&[ack(0..=2, ACCEPT)]);
    queue.wait_until_finished(3);
}
