//! Share groups in a rolling upgrade.

use std::path::Path;

use loggos_harness::share::{ACCEPT, ack};
use loggos_harness::wire::{Client, text};
use loggos_harness::{Addresses, STEADY, Server, binary, eventually, loggos, released_binary};
use loggos_protocol::kafka::messages::*;

use super::fixture::{Queue, attempt};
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
    let (Some(released), scratch) = (released_binary(), Scratch::new()) else { return };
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
