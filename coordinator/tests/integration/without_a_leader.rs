//! The responses of a server that can't serve: one that waits for its ensemble to form, and one that has lost
//! its peers.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use loggos_coordinator::{CoordinationServer, CoordinatorOptions};
use loggos_harness::free_address;
use loggos_protocol::zookeeper::{ConnectRequest, ConnectResponse, ErrorCode, Request};

use crate::support::ensemble::Ensemble;
use crate::support::raw::{Raw, connect_request};
use crate::support::{DEADLINE, OPEN};

const NOT_SERVING: &str = "This ZooKeeper instance is not currently serving requests\n";

async fn send_word(address: &str, word: &str) -> String {
    let mut raw = Raw::connect(address).await;
    raw.send_bytes(word.as_bytes()).await;
    raw.text().await
}

/// Polls until the word's output is `expected`.
async fn wait_for_output(address: &str, word: &str, expected: &str) {
    let deadline = Instant::now() + DEADLINE;
    loop {
        let output = send_word(address, word).await;
        if output == expected {
            return;
        }
        assert!(Instant::now() < deadline, "{word}: {output}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Stops two servers of three, and returns the index of the third.
async fn survivor(ensemble: &mut Ensemble) -> usize {
    let leader = ensemble.leader().await;
    ensemble.stop((leader + 1) % 3).await;
    ensemble.stop((leader + 2) % 3).await;
    leader
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn monitors_see_that_a_server_has_lost_the_others() {
    let mut ensemble = Ensemble::form(|_| {}).await;
    let left = survivor(&mut ensemble).await;
    let address = ensemble.address(left);
    wait_for_output(&address, "srvr", NOT_SERVING).await;
    for word in ["stat", "mntr", "conf", "cons", "wchs", "dirs", "crst", "srst", "hash"] {
        assert_eq!(send_word(&address, word).await, NOT_SERVING, "{word}");
    }
    assert_eq!([send_word(&address, "ruok").await, send_word(&address, "isro").await], ["imok", "null"]);
    assert!(send_word(&address, "envi").await.starts_with("Environment:"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_only_server_rejects_sync() {
    let mut ensemble = Ensemble::form(|options| options.read_only = true).await;
    let left = survivor(&mut ensemble).await;
    let address = ensemble.address(left);
    wait_for_output(&address, "isro", "ro").await;
    assert!(send_word(&address, "srvr").await.contains("\nMode: read-only\n"));
    let mut raw = Raw::connect(&address).await;
    raw.send_connect(&ConnectRequest { read_only: Some(true), ..connect_request() }).await;
    let opened = ConnectResponse::decode(raw.frame().await.expect("a frame")).expect("a response");
    assert_eq!(opened.read_only, Some(true));
    let root = || "/".to_owned();
    raw.send(&[(1, Request::Sync { path: root() }), (2, Request::Exists { path: root(), watch: false })])
        .await;
    assert_eq!(raw.outcome().await, (1, ErrorCode::NOT_READ_ONLY));
    assert_eq!(raw.outcome().await, (2, ErrorCode::OK));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn probes_get_a_response_while_the_ensemble_forms() {
    let dir = tempfile::tempdir().expect("a directory");
    let addresses = [(); 4].map(|()| free_address());
    let options = CoordinatorOptions {
        data_dir: dir.path().to_owned(),
        client_listen: addresses[0],
        peer_listen: addresses[1],
        bulk_listen: Some(SocketAddr::from((Ipv4Addr::LOCALHOST, 0))),
        servers: [1, 2, 3].map(|at| addresses[at].to_string()).to_vec(),
        ..CoordinatorOptions::default()
    };
    let starting = tokio::spawn(CoordinationServer::start(options));
    let address = addresses[0].to_string();
    let deadline = Instant::now() + DEADLINE;
    while tokio::net::TcpStream::connect(&address).await.is_err() {
        assert!(Instant::now() < deadline, "it doesn't listen");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert_eq!(send_word(&address, "ruok").await, "imok");
    assert_eq!(send_word(&address, "srvr").await, NOT_SERVING);
    assert!(!starting.is_finished(), "the others aren't there");
    starting.abort();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_voter_whose_promise_is_gone_never_votes_under_its_id_again() {
    let mut ensemble = Ensemble::form(|_| {}).await;
    let leader = ensemble.leader().await;
    let client = zookeeper_client::Client::connect(&ensemble.address(leader)).await.expect("a session");
    client.create("/node", b"", &OPEN).await.expect("a write");
    ensemble.stop(leader).await;
    let promise = ensemble.data_dir(leader).join("promise");
    std::fs::remove_file(&promise).expect("it has promised");
    ensemble.start(leader).await;
    assert_eq!(ensemble.server_id(leader).await, 4);
}
