//! The addresses advertised to clients and other brokers, and the ports of several servers on one machine.
//! Needs root for hosts of its own.

use std::net::{Ipv4Addr, SocketAddr};

use loggos_harness::wire::Client;
use loggos_harness::{Addresses, DEADLINE, Server, eventually, wrapped};
use loggos_protocol::kafka::messages::{DescribeClusterRequest, FindCoordinatorRequest, MetadataRequest};
use tempfile::TempDir;

use crate::support::network::Network;

/// A server in a host's namespace, on these ports of all its addresses.
fn server(network: &Network, host: usize, dir: &TempDir, ports: [u16; 2], extra: &[&str]) -> Server {
    let at = |port| SocketAddr::from((Ipv4Addr::UNSPECIFIED, port));
    let [kafka, coordinator] = ports;
    let addresses = Addresses { kafka: at(kafka), coordinator: Some(at(coordinator)), http: at(0) };
    let data = dir.path().join(format!("data{host}-{kafka}"));
    let mut server = Server::at(&data, addresses, network.wrapper(host), extra);
    server.restart();
    server
}

/// The addresses that the broker at `address` advertises to a client, in each response that names brokers.
pub(super) fn advertised(address: SocketAddr) -> Vec<String> {
    let mut client = Client::try_connect(address, DEADLINE).expect("the broker listens");
    let metadata = client.try_call(4, &MetadataRequest::default().with_topics(None)).expect("a response");
    let requested = FindCoordinatorRequest::default().with_key("group".into());
    let found = client.try_call(2, &requested).expect("a response");
    let mut advertised: Vec<String> =
        metadata.brokers.iter().map(|broker| format!("{}:{}", broker.host.as_str(), broker.port)).collect();
    assert!(
        advertised.contains(&format!("{}:{}", found.host.as_str(), found.port)),
        "one response says the other"
    );
    let cluster = client.call(1, &DescribeClusterRequest::default());
    let described = cluster.brokers.iter().map(|broker| format!("{}:{}", broker.host.as_str(), broker.port));
    assert_eq!(described.collect::<Vec<_>>(), advertised);

    advertised.sort();
    advertised
}

/// Runs a tool on a host; returns its output.
fn run(network: &Network, host: usize, arguments: &[&str]) -> String {
    let output = wrapped(&network.wrapper(host)).args(arguments).output().expect("the tool starts");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).expect("text")
}

#[test]
fn a_wildcard_listener_goes_by_the_clients_address_only_until_it_has_a_peer() {
    let Some(network) = Network::make(2) else { return };
    let dir = TempDir::with_prefix("loggos-endpoints-").expect("a temporary directory");
    let mut first = server(&network, 0, &dir, [9092, 2181], &[]);
    let outside = SocketAddr::new(network.hosts[0].parse().expect("an address"), 9092);
    assert_eq!(advertised(outside), [outside.to_string()]);
    let inside = run(&network, 0, &["broker", "list", "--bootstrap", "127.0.0.1:9092"]);
    assert!(inside.contains(" 127.0.0.1:9092 "), "{inside}");

    // Another broker and its clients get the first one's address as seen from their host.
    let ensemble = format!("{}:2181", network.hosts[0]);
    let mut second = server(&network, 1, &dir, [9092, 2181], &["--coordinator", &ensemble]);
    let elsewhere = SocketAddr::new(network.hosts[1].parse().expect("an address"), 9092);
    let both = [outside.to_string(), elsewhere.to_string()];
    assert_eq!(advertised(elsewhere), both);
    assert_eq!(advertised(outside), both);
    let topic = ["topic", "create", "copied", "--replication-factor", "2", "--bootstrap", "127.0.0.1:9092"];
    run(&network, 1, &topic);
    let describe = ["topic", "describe", "copied", "--bootstrap", &both[0]];
    eventually("they copy from one another", || {
        let described = run(&network, 1, &describe);
        let isr = described
            .lines()
            .find(|line| line.starts_with("0 "))
            .and_then(|row| row.split_whitespace().nth(4));
        isr.is_some_and(|isr| isr.split(',').count() == 2)
    });

    second.stop();
    let inside = run(&network, 0, &["broker", "list", "--bootstrap", "127.0.0.1:9092"]);
    assert!(inside.contains(&format!(" {outside} ")), "the address outlasts the peer: {inside}");

    first.stop();
    first.restart_with(&["--advertise", "localhost:9092"]);
    assert_eq!(advertised(outside), ["localhost:9092"]);
}

#[test]
fn a_second_server_on_one_machine_finds_a_port_for_peers_and_keeps_it() {
    let Some(network) = Network::make(1) else { return };
    let dir = TempDir::with_prefix("loggos-endpoints-").expect("a temporary directory");
    let peer = |server: &Server| {
        let text = std::fs::read_to_string(server.data_dir().join("addresses.json")).expect("it is up");
        let addresses: serde_json::Value = serde_json::from_str(&text).expect("JSON");
        addresses["peer"].as_str().expect("an address").to_owned()
    };
    let usual = ["--peer-listen", "127.0.0.1:2888"];
    let mut first = server(&network, 0, &dir, [9092, 2181], &usual);
    let mut second = server(&network, 0, &dir, [9093, 2182], &usual);
    assert_eq!(peer(&first), "127.0.0.1:2888");
    let taken = peer(&second);
    assert_ne!(taken, "127.0.0.1:2888");
    // Other servers may know the port by now.
    first.stop();
    second.stop();
    second.restart();
    assert_eq!(peer(&second), taken);
    first.restart();
    assert_eq!(peer(&first), "127.0.0.1:2888");
    // A server that joins by that address finds it.
    let third =
        server(&network, 0, &dir, [9094, 2183], &["--peer-listen", "127.0.0.1:2999", "--join", &taken]);
    let http = format!("127.0.0.1:{}", second.addresses().http.port());
    let status = run(&network, 0, &["coordinator", "members", "--http", &http]);
    assert!(status.contains(&taken) && status.contains("127.0.0.1:2999"), "{status}");
    drop(third);
}
