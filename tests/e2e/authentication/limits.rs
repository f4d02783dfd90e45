//! Limits on connections, and on what a client may send before its login.

use loggos_harness::wire::Client;
use loggos_harness::{Server, eventually};

use super::fixture::*;
use super::listeners::replicate;

#[test]
fn a_full_broker_rejects_clients_but_not_its_followers() {
    let first =
        first_broker(&set(&["max.connections.per.ip=0", "max.connections.per.ip.overrides=127.0.0.1:1"]));
    let mut only = Client::connect(&first);
    assert!(is_served(&mut only) && !is_served(&mut Client::connect(&first)));
    first.logs(&["1 connections are open", "max.connections.per.ip"]);
    let _second = second_broker(&first, &set(&[]));
    replicate(&mut only);
    drop(only);
    eventually("there is capacity again", || is_served(&mut Client::connect(&first)));
}

#[test]
fn frames_are_bounded_before_a_login() {
    let server = Server::start(&set(&[WITH_SASL, "sasl.server.max.receive.size=50000"]));
    let [mut fitting, mut large] = [(); 2].map(|()| connect(&server, "SASL_PLAINTEXT"));
    assert_eq!([handshake(&mut fitting, "PLAIN", 1), handshake(&mut large, "PLAIN", 0)], [0, 0]);
    assert_eq!(authenticate(&mut fitting, vec![b'x'; 40_000]).error_code, 58);
    assert!(large.call_raw(&[b'x'; 50_001]).is_err());
    server.logs(&["before a login", "50001 bytes", "sasl.server.max.receive.size"]);
}
