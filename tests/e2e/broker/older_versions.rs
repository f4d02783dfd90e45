//! What an operator sees of clients that are older or newer than the broker. `make older-clients` compares
//! every older version with Kafka's.

use loggos_harness::wire::Client;
use loggos_harness::{STEADY, Server, eventually, http_get};

use crate::support::doctor::failed_checks;

/// Sends a request of the client `shipper`, and returns the response after its correlation id.
fn call(server: &Server, key: u8, version: u8, body: &[u8]) -> std::io::Result<Vec<u8>> {
    let frame = [&[0, key, 0, version, 0, 0, 0, 1, 0, 7][..], b"shipper", body].concat();
    Ok(Client::connect(server).call_raw(&frame)?.split_off(4))
}

/// Sends one message set to partition 0 of `t` in Produce 0, and returns the error code and the offset.
fn produce(server: &Server, set: &[u8]) -> (i16, i64) {
    let front = b"\xff\xff\0\0\xff\xff\0\0\0\x01\0\x01t\0\0\0\x01\0\0\0\0";
    let body = [&front[..], &(set.len() as i32).to_be_bytes(), set].concat();
    let response = call(server, 0, 0, &body).expect("a response");

    let (rest, offset) = response.split_last_chunk().expect("an offset");
    (i16::from_be_bytes(*rest.last_chunk().expect("an error code")), i64::from_be_bytes(*offset))
}

#[test]
fn converted_requests_are_counted_and_a_refused_client_is_named() {
    let server = Server::start(&[&["--broker-id", "1"], &STEADY[..]].concat());
    Client::connect(&server).create("t", &[1], &[]);

    let body = b"\0\0\xff\xff\xff\xff\0\0\0\x01v";
    let message = [&[0; 11][..], &[15], &crc32fast::hash(body).to_be_bytes(), body].concat();
    assert_eq!(produce(&server, &[&message[..], &message[..20]].concat()), (2, -1), "CORRUPT_MESSAGE");
    assert_eq!(produce(&server, &message), (0, 0));
    server.logs(&["CORRUPT_MESSAGE", "message set", "shipper"]);

    let http = server.addresses().http;
    let metrics = http_get(http, "/metrics").1;
    assert!(
        metrics.contains("loggos_converted_requests_total{api=\"Produce\",version=\"0\"} 2"),
        "{metrics}"
    );

    assert!(call(&server, 1, 99, &[]).is_err(), "the connection is closed");
    let is_named = |text: &str| {
        ["shipper", "at 127.0.0.1", "Fetch in version 99, served are 0 to"]
            .iter()
            .all(|part| text.contains(part))
    };
    let (_, findings) = failed_checks(&server, "finding");
    assert!(findings.iter().any(|finding| is_named(finding)), "{findings:?}");
    eventually("the console names the client", || is_named(&http_get(http, "/ui/").1));
}
