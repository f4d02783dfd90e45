//! Clients can take neither a server's descriptors nor its memory.

use std::io::Write;
use std::net::TcpStream;

use bytes::{Bytes, BytesMut};
use loggos_harness::{Ensemble, STEADY, Server, eventually, http_get, loggos_ok};
use loggos_protocol::frame::put_frame;
use loggos_protocol::ids::{SessionId, Zxid};
use loggos_protocol::zookeeper::ConnectRequest;
use tempfile::TempDir;

use crate::support::tree_client::{OPEN, connect};

#[test]
fn leaked_connections_leave_descriptors_for_logs_and_probes() {
    let dir = TempDir::with_prefix("loggos-leaks-").expect("a temporary directory");
    let server = Server::start_limited(&dir.path().join("data"), &STEADY, Some(256));
    let request = ConnectRequest {
        protocol_version: 0,
        last_zxid_seen: Zxid::new(0),
        timeout_ms: 60_000,
        session: SessionId::new(0),
        password: Bytes::from_static(&[0; 16]),
        read_only: None,
    };
    let (mut payload, mut session) = (BytesMut::new(), BytesMut::new());
    request.encode(&mut payload);
    put_frame(&mut session, &payload);
    let (coordinator, http) =
        (server.addresses().coordinator.expect("a combined server"), server.addresses().http);
    let kinds = [
        (coordinator, &session[..]),
        (coordinator, b""),
        (http, b"GET /healthz HTTP/1.1\r\n\r\n"),
        (http, b""),
    ];
    for (address, greeting) in kinds {
        let leak = |_| {
            let mut stream = TcpStream::connect(address).expect("it listens");
            // The server may have closed it already.
            let _ = stream.write_all(greeting);
            stream
        };
        let _leaked: Vec<_> = (0..300).map(leak).collect();
        let topic = format!("t{}-{}", address.port(), greeting.len());
        loggos_ok(&["topic", "create", &topic, "--partitions", "4", "--bootstrap", &server.bootstrap()]);
        eventually("it is ready", || http_get(http, "/readyz").0 == 200);
    }
    assert!(!server.log().contains("Too many open files"), "{}", server.log());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn memory_stays_level_while_a_large_node_is_rewritten() {
    let ensemble = Ensemble::form(&["--lease-ms", "2000"]);
    let client = connect(&ensemble.addresses()).await;
    client.create("/state", b"", &OPEN).await.expect("a new node");
    for round in 0..400_u32 {
        // A write whose connection was lost weighs as much as any other.
        let _ = client.set_data("/state", &vec![round as u8; 500_000], None).await;
    }
    for node in &ensemble.nodes {
        let status = format!("/proc/{}/status", node.process.as_ref().expect("it runs").id());
        let status = std::fs::read_to_string(status).expect("a Linux");
        let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).expect("a line");
        let kib: u64 = line.trim_end_matches("kB").trim().parse().expect("a number");
        assert!(kib < 130 << 10, "{kib} KiB after 200 MB of writes");
    }
}
