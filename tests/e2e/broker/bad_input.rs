//! Bytes that no client should send: each gets a clear response or a closed connection, and other clients are
//! not affected.

use std::io::{Read, Write};
use std::net::TcpStream;

use loggos_harness::{DEADLINE, Server, eventually, loggos_ok};

fn connect(server: &Server) -> TcpStream {
    let socket = TcpStream::connect(server.addresses().kafka).expect("the broker listens");
    socket.set_read_timeout(Some(DEADLINE)).expect("a timeout");
    socket
}

/// Sends `bytes`, and returns what the broker sent before it closed the connection.
fn received_before_close(server: &Server, bytes: &[u8]) -> Vec<u8> {
    let mut socket = connect(server);
    let _ = socket.write_all(bytes);
    let mut response = Vec::new();
    let _ = socket.read_to_end(&mut response);
    response
}

fn frame(api_key: i16, api_version: i16, body: &[u8]) -> Vec<u8> {
    let mut payload = Vec::new();
    payload.extend(api_key.to_be_bytes());
    payload.extend(api_version.to_be_bytes());
    payload.extend(7_i32.to_be_bytes());
    payload.extend((-1_i16).to_be_bytes());
    payload.extend(body);
    let mut frame = (payload.len() as i32).to_be_bytes().to_vec();
    frame.extend(payload);
    frame
}

#[test]
fn torn_oversized_and_foreign_frames_close_only_their_own_connection() {
    let server = Server::start(&[]);
    assert!(received_before_close(&server, &(-1_i32).to_be_bytes()).is_empty(), "a negative length");
    assert!(received_before_close(&server, &i32::MAX.to_be_bytes()).is_empty(), "more than we take");
    assert!(received_before_close(&server, b"GET / HTTP/1.1\r\n\r\n").is_empty(), "another protocol");
    assert!(received_before_close(&server, &frame(999, 0, &[])).is_empty(), "an API that nobody knows");
    assert!(received_before_close(&server, &frame(3, 9, &[0xff; 40])).is_empty(), "a body that isn't one");
    let mut torn = frame(3, 1, &[0, 0, 0, 0]);
    torn.truncate(torn.len() - 2);
    let mut socket = connect(&server);
    socket.write_all(&torn).expect("half a frame");
    socket.shutdown(std::net::Shutdown::Write).expect("a half-close");
    let mut rest = Vec::new();
    socket.read_to_end(&mut rest).expect("the broker closes too");
    assert!(rest.is_empty());
    loggos_ok(&["topic", "list", "--bootstrap", &server.bootstrap()]);
}

#[test]
fn a_closed_connection_is_logged_with_its_reason_at_a_limited_rate() {
    let server = Server::start(&[]);
    let tls_hello = [0x16, 3, 1, 2, 0, 1, 0, 1, 0xfc, 3, 3];
    let new = frame(19, 99, &[0; 8]);
    for (what, sent, remedy) in [
        ("TLS", &tls_hello[..], "security.protocol=PLAINTEXT"),
        ("HTTP", b"GET /metrics HTTP/1.1\r\n\r\n", "--http-listen"),
        ("CreateTopics in version 99", &new, "negotiate"),
        ("SASL", &frame(36, 0, &[0; 4]), "security.protocol=PLAINTEXT"),
        ("announces 2147483647 bytes", &i32::MAX.to_be_bytes(), "socket.request.max.bytes"),
        ("malformed", &frame(3, 9, &[0xff; 40]), "follows the protocol"),
    ] {
        received_before_close(&server, sent);
        let line = || server.log().lines().find(|line| line.contains(what)).map(str::to_owned);
        eventually(what, || line().is_some());
        let line = line().expect("it was there");
        assert!(line.contains("client=127.0.0.1:") && line.contains(remedy), "{line}");
    }
    for _ in 0..50 {
        received_before_close(&server, &tls_hello);
    }
    // The last one has been processed once another kind of rejection is logged.
    received_before_close(&server, &frame(3, 99, &[]));
    assert!(server.log().matches("TLS").count() <= 2, "{}", server.log());
}

#[test]
fn an_unsupported_mechanism_gets_code_33() {
    let server = Server::start(&[]);
    let mut socket = connect(&server);
    socket.write_all(&frame(17, 1, b"\0\x06GSSAPI")).expect("a request");
    let mut response = [0_u8; 14];
    socket.read_exact(&mut response).expect("a response");
    assert_eq!(response[8..10], 33_i16.to_be_bytes(), "UNSUPPORTED_SASL_MECHANISM");
}

#[test]
fn an_unknown_version_of_api_versions_gets_code_35_in_version_0() {
    let server = Server::start(&[]);
    let mut socket = connect(&server);
    socket.write_all(&frame(18, 99, &[])).expect("a request");
    let mut head = [0_u8; 10];
    socket.read_exact(&mut head).expect("a response");
    assert_eq!(head[4..8], 7_i32.to_be_bytes(), "the correlation id");
    assert_eq!(head[8..10], 35_i16.to_be_bytes(), "UNSUPPORTED_VERSION");
}
