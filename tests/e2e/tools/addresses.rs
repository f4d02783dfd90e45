//! `loggos doctor` follows each advertised address, and finds the brokers from a coordinator's machine. What
//! takes several machines is in `tests/procedures`.

use loggos_harness::{ANY_PORT, STEADY, Server, eventually, free_address};

use crate::support::doctor::{Doctor, Kind};
use crate::support::scratch::Scratch;

#[test]
fn a_broker_with_a_copied_address_is_named_and_not_its_owner() {
    let first = Server::start(&[&["--broker-id", "1"], &STEADY[..]].concat());
    let coordinator = first.addresses().coordinator.expect("a combined server").to_string();
    let own = [&["--broker-id", "2", "--coordinator", &coordinator], &STEADY[..]].concat();
    let mut second = Server::start(&[&own[..], &["--advertise", &first.bootstrap()]].concat());

    let doctor = Doctor::of(&first);
    let copied = doctor.finds(Kind::Addresses);
    assert!(copied.finding.starts_with("Broker 2 "), "{}", copied.finding);

    second.stop();
    second.restart_with(&own);
    eventually("loopback on one machine is fine", || doctor.failed().is_empty());
}

#[test]
fn a_servers_tools_reach_a_broker_without_the_secret_while_the_cluster_is_open() {
    // A server with `--names` is exposed, and so has a secret.
    let first = Server::start(&[&["--broker-id", "1", "--names", "first.test"], &STEADY[..]].concat());
    let coordinator = first.addresses().coordinator.expect("a combined server").to_string();
    let second = Server::start(&[&["--broker-id", "2", "--coordinator", &coordinator], &STEADY[..]].concat());
    assert!(first.data_dir().join("secret").exists() && !second.data_dir().join("secret").exists());

    let doctor = Doctor::of(&first);
    eventually("both respond", || doctor.remarks(Kind::Addresses).finding.starts_with("2 brokers responded"));

    let scratch = Scratch::new();
    scratch.ok(&format!("topic create orders --partitions 2 {}", first.as_server()));
    for partition in 0..2 {
        scratch.produce(&format!("orders --partition {partition} {}", first.as_server()), "hello\n");
    }
}

#[test]
fn a_coordinator_without_a_broker_beside_it_is_healthy_until_its_brokers_stop() {
    let scratch = Scratch::new();
    let [clients, http] = [(); 2].map(|()| free_address().to_string());
    let _coordinator = scratch.start(&format!(
        "coordinator --data-dir data --coordinator-listen {clients} --http-listen {http} --peer-listen {ANY_PORT} \
         --bulk-listen {ANY_PORT}"
    ));
    eventually("it is up", || scratch.path("data/addresses.json").exists());

    let doctor = Doctor::with(&["--data-dir", &scratch.path("data").to_string_lossy()]);
    eventually("a coordinator needs no brokers", || doctor.failed().is_empty());

    let mut broker = Server::start(&[&["--coordinator", &clients], &STEADY[..]].concat());
    let reached = doctor.remarks(Kind::Addresses);
    assert!(reached.finding.starts_with("1 broker responded"), "{}", reached.finding);

    broker.stop();
    assert!(doctor.finds(Kind::Cluster).finding.contains("none of its brokers runs"));
}
