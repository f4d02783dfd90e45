//! Several listeners, and replication over each kind.

use loggos_client::Security;
use loggos_harness::eventually;
use loggos_harness::wire::{Client, batch};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::*;
use loggos_trust::client::Sasl;

use super::fixture::*;

/// Has a record acknowledged by brokers 1 and 2.
pub fn replicate(client: &mut Client) {
    client.create("copied", &[1, 2], &[("min.insync.replicas", "2")]);
    eventually("both replicas have it", || client.produce("copied", batch().to_bytes()) == ErrorCode::NONE);
}

#[test]
fn metadata_advertises_the_listener_of_the_request() {
    let map = "listener.security.protocol.map=IN:PLAINTEXT,OUT:PLAINTEXT";
    let both = "listeners=IN://127.0.0.1:0,OUT://127.0.0.1:0";
    let first = first_broker(&set(&[both, map, "advertised.listeners=OUT://outside.invalid:19092"]));
    let second = second_broker(&first, &set(&["listeners=IN://127.0.0.1:0", map]));
    connect(&first, "IN").create("far", &[2], &[]);
    let advertised = |name| {
        let response = connect(&first, name).call(9, &MetadataRequest::default().with_topics(None));
        let brokers: Vec<_> =
            response.brokers.iter().map(|broker| format!("{}:{}", broker.host, broker.port)).collect();
        (brokers, ErrorCode::new(response.topics[0].partitions[0].error_code))
    };
    eventually("the leader is known", || {
        advertised("IN") == (vec![first.bootstrap(), second.bootstrap()], ErrorCode::NONE)
    });
    assert_eq!(advertised("OUT"), (vec!["outside.invalid:19092".to_owned()], ErrorCode::LISTENER_NOT_FOUND));
    assert_eq!(handshake(&mut connect(&first, "OUT"), "PLAIN", 1), 34);
}

#[test]
fn brokers_need_no_user_on_a_listener_with_logins_and_a_made_up_token_fails() {
    for protocol in ["SASL_PLAINTEXT", "SASL_SSL"] {
        let listeners = format!("listeners=PLAINTEXT://127.0.0.1:0,{protocol}://127.0.0.1:0");
        let inter_broker = format!("security.inter.broker.protocol={protocol}");
        let options = set(&[&listeners, &inter_broker, "sasl.enabled.mechanisms=SCRAM-SHA-512"]);
        let first = first_broker(&options);
        let _second = second_broker(&first, &[&options[..], &["--secret", &first.secret_file()]].concat());
        replicate(&mut Client::connect(&first));
        let made_up = Security::plaintext().with_sasl(Sasl::plain("loggos:broker", "guess"));
        assert!(Secured::open(listener(&first, protocol), &made_up).is_err());
    }
}
