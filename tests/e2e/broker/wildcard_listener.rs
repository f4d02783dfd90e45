//! A broker that listens on all interfaces without an advertised address: it advertises to each client the
//! address that the client connected to.

use std::net::{IpAddr, SocketAddr};

use loggos_harness::wire::{Client, text};
use loggos_harness::{Addresses, DEADLINE, Server};
use loggos_protocol::kafka::messages::{DescribeClusterRequest, FindCoordinatorRequest, MetadataRequest};
use tempfile::TempDir;

/// A broker beside `first` that listens everywhere.
fn everywhere(dir: &TempDir, first: &Server, extra: &[&str]) -> Server {
    let any = |ip: [u8; 4]| SocketAddr::from((ip, 0));
    let addresses = Addresses { kafka: any([0; 4]), coordinator: None, http: any([127, 0, 0, 1]) };
    let coordinator = first.addresses().coordinator.expect("a combined server").to_string();
    let own = ["--coordinator", &coordinator, "--broker-id", "11"];
    let mut server = Server::at(dir.path(), addresses, Vec::new(), &[&own, extra].concat());
    server.restart();
    server
}

/// Broker 11's address as advertised to a client that connects to `own`, in each response that names brokers.
fn advertised(server: &Server, own: [u8; 4]) -> Vec<String> {
    let address = SocketAddr::new(IpAddr::from(own), server.addresses().kafka.port());
    let mut client = Client::try_connect(address, DEADLINE).expect("it listens there");
    let mut advertised = Vec::new();
    let metadata = client.call(12, &MetadataRequest::default().with_topics(Some(Vec::new())));
    advertised.extend(metadata.brokers.iter().map(|one| (one.node_id.0, one.host.to_string(), one.port)));
    let cluster = client.call(1, &DescribeClusterRequest::default());
    advertised.extend(cluster.brokers.iter().map(|one| (one.broker_id.0, one.host.to_string(), one.port)));
    // It coordinates one of these groups.
    let keys = (0..64).map(|number| text(&format!("group-{number}"))).collect();
    let found = client.call(4, &FindCoordinatorRequest::default().with_coordinator_keys(keys));
    let own = found.coordinators.iter().find(|one| one.node_id.0 == 11).expect("it runs some groups");
    advertised.push((own.node_id.0, own.host.to_string(), own.port));
    advertised.retain(|(id, _, _)| *id == 11);
    assert_eq!(advertised.len(), 3, "{advertised:?}");
    advertised.into_iter().map(|(_, host, port)| format!("{host}:{port}")).collect()
}

#[test]
fn a_client_gets_the_address_that_it_connected_to() {
    let first = Server::start(&[]);
    let dir = TempDir::with_prefix("loggos-reached-").expect("a temporary directory");
    let server = everywhere(&dir, &first, &[]);
    let port = server.addresses().kafka.port();
    for own in [[127, 0, 0, 1], [127, 0, 0, 2]] {
        let expected = format!("{}:{port}", IpAddr::from(own));
        assert_eq!(advertised(&server, own), vec![expected; 3]);
    }
}

#[test]
fn a_configured_address_is_advertised_to_all_clients() {
    let first = Server::start(&[]);
    let dir = TempDir::with_prefix("loggos-reached-").expect("a temporary directory");
    let server = everywhere(&dir, &first, &["--advertise", "broker.example:9092"]);
    assert_eq!(advertised(&server, [127, 0, 0, 2]), vec!["broker.example:9092"; 3]);
}
