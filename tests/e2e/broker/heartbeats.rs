//! A broker's session outlasts a pause of its network threads, but not a hang.

use std::time::Duration;

use loggos_harness::brokers::produce_request;
use loggos_harness::wire::{Client, batch};
use loggos_harness::{STEADY, Server, eventually};
use loggos_protocol::kafka::messages::MetadataRequest;
use tempfile::TempDir;

use crate::support::faulty_disk::{Fault, FaultyDisk};

#[test]
fn a_blocked_network_thread_costs_the_session_only_if_it_stays_blocked() {
    let first = Server::start(&[&STEADY[..], &["--broker-id", "1"]].concat());
    let coordinator = first.addresses().coordinator.expect("a combined server").to_string();
    let (disk, dir) = (FaultyDisk::new(), TempDir::with_prefix("loggos-faults-").expect("a directory"));
    let options =
        ["--broker-id", "2", "--coordinator", &coordinator, "--threads", "1", "--session-timeout-ms", "3000"];
    let mut second = disk.server(dir.path(), &[], &options);
    second.restart();
    let mut client = Client::connect(&second);
    // Such a topic has no write buffer, so the network thread writes each batch itself.
    client.create("blocked", &[2], &[("loggos.expose", "appended")]);
    eventually("it leads", || client.produce("blocked", batch().to_bytes()).is_none());
    let brokers = || Client::connect(&first).call(9, &MetadataRequest::default()).brokers.len();

    disk.inject(Fault::Frozen, "/blocked-0/");
    client.send(9, &produce_request("blocked", 0, batch().to_bytes())).expect("a connection");
    // The length of the fault: more than the session's timeout.
    std::thread::sleep(Duration::from_secs(4));
    assert_eq!(brokers(), 2);
    eventually("the hung broker's session expires", || brokers() == 1);
    disk.heal();
    eventually("it registers again", || brokers() == 2);
}
