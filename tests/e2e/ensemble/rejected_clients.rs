//! ZooKeeper clients whose connection is closed for who they are or what they send: the log has the client,
//! the reason and the remedy, and is not flooded by port probes.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use loggos_harness::{ANY_PORT, DEADLINE, Process, coordinator_command, eventually, free_port};
use tempfile::TempDir;

struct Coordinator {
    _process: Process,
    address: String,
    dir: TempDir,
}

impl Coordinator {
    fn start(extra: &[&str]) -> Self {
        let dir = TempDir::with_prefix("loggos-closed-").expect("a temporary directory");
        let address = format!("127.0.0.1:{}", free_port());
        let log = std::fs::File::create(dir.path().join("log")).expect("a file");
        let mut command = coordinator_command(&[], &dir.path().join("data"), &address, ANY_PORT, ANY_PORT);
        let watched = std::fs::File::open(dir.path().join("log")).expect("a file");
        let _process = Process::start(command.args(extra).stderr(log)).watching(watched);
        let coordinator = Self { _process, address, dir };
        eventually("it serves", || coordinator.log_lines("the coordinator serves") == 1);
        coordinator
    }

    /// Sends something, and waits until the connection is closed; returns the client's address.
    fn closes(&self, bytes: &[u8]) -> String {
        let mut client = TcpStream::connect(&self.address).expect("it listens");
        let own = client.local_addr().expect("an address").to_string();
        client.set_read_timeout(Some(DEADLINE)).expect("a deadline");
        // It may be closed before all is sent.
        let _ = client.write_all(bytes);
        let mut rest = Vec::new();
        let _ = client.read_to_end(&mut rest);
        own
    }

    /// How many lines of the log hold this.
    fn log_lines(&self, text: &str) -> usize {
        let log = std::fs::read_to_string(self.dir.path().join("log")).expect("a log");
        log.lines().filter(|line| line.contains(text)).count()
    }
}

/// A connect request for this session.
fn connect(session: i64) -> Vec<u8> {
    let body =
        [&[0; 12][..], &10_000_i32.to_be_bytes(), &session.to_be_bytes(), &16_i32.to_be_bytes(), &[0; 17]];
    let body = body.concat();
    [&u32::try_from(body.len()).expect("short").to_be_bytes()[..], &body].concat()
}

#[test]
fn the_log_names_a_rejected_client_and_the_reason() {
    let coordinator = Coordinator::start(&["--connections-per-address", "3"]);
    let long = [connect(0), 1_500_000_u32.to_be_bytes().to_vec(), vec![0; 4096]].concat();
    for (sent, reason) in [
        (long, "1500000 bytes"),
        (b"GET / HTTP/1.1\r\nHost: here\r\n\r\n".to_vec(), "speaks HTTP"),
        (vec![0x16, 3, 1, 2, 0, 1, 0, 1, 0xfc], "speaks TLS"),
        (b"SSH-2.0-OpenSSH\r\n".to_vec(), "SSH-"),
        (connect(0x4c00), "session 0x4c00"),
        // Kafka's ApiVersions.
        ([&[0, 0, 0, 10, 0, 18, 0, 0, 0, 0, 0, 1, 0, 0][..]].concat(), "Kafka client"),
    ] {
        let client = coordinator.closes(&sent);
        eventually(reason, || coordinator.log_lines(reason) == 1);
        assert_eq!(coordinator.log_lines(&client), 1, "{reason}");
    }
    let held: Vec<TcpStream> =
        (0..3).map(|_| TcpStream::connect(&coordinator.address).expect("it listens")).collect();
    for _ in 0..20 {
        coordinator.closes(&[]);
    }
    eventually("the limit is logged", || coordinator.log_lines("--connections-per-address") == 1);
    drop(held);
}

#[test]
fn port_probes_are_not_logged_and_health_checks_rarely() {
    let coordinator = Coordinator::start(&[]);
    for _ in 0..200 {
        drop(TcpStream::connect(&coordinator.address).expect("it listens"));
    }
    let until = Instant::now() + Duration::from_secs(1);
    while Instant::now() < until {
        coordinator.closes(b"GET /healthz HTTP/1.0\r\n\r\n");
    }
    eventually("the first is logged", || coordinator.log_lines("speaks HTTP") == 1);
    assert_eq!(coordinator.log_lines("a client's connection"), 1);
}
