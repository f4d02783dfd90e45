//! A listener on IPv4's loopback or wildcard also takes the clients that know `localhost` as `::1`.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};

use loggos_harness::wire::Client;
use loggos_harness::{Addresses, DEADLINE, Server, loggos_ok};
use loggos_protocol::kafka::messages::MetadataRequest;
use tempfile::TempDir;

use super::advertised_addresses_as_root::advertised;

const WARNING: &str = "another program has [::1]";
const NO_IPV4_CLIENTS: &str = "--set=max.connections.per.ip.overrides=127.0.0.1:0";

fn has_ipv6() -> bool {
    let has_ipv6 = TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).is_ok();
    if !has_ipv6 {
        eprintln!("skipped: this machine has no ::1");
    }
    has_ipv6
}

fn on_ipv6(port: u16) -> SocketAddr {
    (Ipv6Addr::LOCALHOST, port).into()
}

fn is_served(address: SocketAddr) -> bool {
    let Ok(mut client) = Client::try_connect(address, DEADLINE) else { return false };
    client.try_call(4, &MetadataRequest::default()).is_ok()
}

#[test]
fn a_client_of_the_ipv6_loopback_is_served_as_one_of_127_0_0_1_and_a_taken_port_is_named() {
    if !has_ipv6() {
        return;
    }
    let mut server = Server::start(&[]);
    let port = server.addresses().kafka.port();
    assert_eq!(advertised(on_ipv6(port)), [server.bootstrap()]);
    assert!(!server.log().contains(WARNING));

    server.stop();
    let other_program = TcpListener::bind(on_ipv6(port)).unwrap();
    server.restart();
    server.logs(&[WARNING]);
    loggos_ok(&["topic", "list", "--bootstrap", &server.bootstrap()]);

    server.stop();
    drop(other_program);
    server.restart_with(&[NO_IPV4_CLIENTS]);
    assert!(!is_served(on_ipv6(port)));
    server.logs(&["127.0.0.1", "max.connections.per.ip"]);
}

#[test]
fn a_configured_listener_on_the_ipv6_loopback_keeps_its_port_and_its_clients_address() {
    if !has_ipv6() {
        return;
    }
    let dir = TempDir::new().unwrap();
    let addresses = Addresses::free();
    let port = addresses.kafka.port();
    let flags = [
        NO_IPV4_CLIENTS,
        &format!("--set=listeners=FOUR://127.0.0.1:{port},SIX://[::1]:{port}"),
        "--set=listener.security.protocol.map=FOUR:PLAINTEXT,SIX:PLAINTEXT",
        "--set=inter.broker.listener.name=FOUR",
    ];
    let mut server = Server::at(&dir.path().join("data"), addresses, Vec::new(), &flags);
    server.restart();

    assert!(is_served(on_ipv6(port)));
    assert!(!is_served((Ipv4Addr::LOCALHOST, port).into()));
    assert!(!server.log().contains(WARNING));
}
