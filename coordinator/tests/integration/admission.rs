//! Which clients a server admits and serves first: brokers before others, and no session of another ensemble.

use std::time::{Duration, Instant};

use loggos_coordinator::{CoordinationServer, CoordinatorHandle, CoordinatorOptions};
use loggos_protocol::ids::{SessionId, Zxid};
use loggos_protocol::zookeeper::broker_session::{declared_path, negotiated_ms};
use loggos_protocol::zookeeper::{ConnectRequest, ConnectResponse, ErrorCode, Request};
use tempfile::TempDir;
use zookeeper_client::Client;

use crate::support::ensemble::Ensemble;
use crate::support::raw::{Raw, connect_request};
use crate::support::{DEADLINE, EPHEMERAL, OPEN, within};

async fn start(connections_max: usize) -> (CoordinatorHandle, String, TempDir) {
    let (dir, any) = (tempfile::tempdir().expect("a directory"), "127.0.0.1:0".parse().expect("an address"));
    let options = CoordinatorOptions {
        data_dir: dir.path().to_owned(),
        client_listen: any,
        peer_listen: any,
        connections_max,
        ..CoordinatorOptions::default()
    };
    let handle = CoordinationServer::start(options).await.expect("it starts");
    let address = handle.client_addr().to_string();
    (handle, address, dir)
}

/// `None` if the server closes the connection without a response.
async fn connect(address: &str, request: &ConnectRequest) -> Option<(Raw, ConnectResponse)> {
    let mut raw = Raw::connect(address).await;
    raw.send_connect(request).await;
    let response = ConnectResponse::decode(raw.frame().await?).expect("a response");
    Some((raw, response))
}

fn broker() -> ConnectRequest {
    ConnectRequest { timeout_ms: negotiated_ms(50_000), ..connect_request() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leaked_sessions_and_silent_connections_keep_out_neither_brokers_nor_probes() {
    let (_handle, address, _dir) = start(4).await;
    let mut leaked = Vec::new();
    for _ in 0..4 {
        let patient = ConnectRequest { timeout_ms: 60_000, ..connect_request() };
        leaked.push(connect(&address, &patient).await.expect("within the limit").0);
    }
    assert!(connect(&address, &connect_request()).await.is_none(), "one too many");
    for _ in 0..50 {
        leaked.push(Raw::connect(&address).await);
    }
    assert!(connect(&address, &broker()).await.is_some());
    let mut probe = Raw::connect(&address).await;
    probe.send_bytes(b"ruok").await;
    assert_eq!(probe.text().await, "imok");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_brokers_write_overtakes_a_crowds_listings() {
    let (_handle, address, _dir) = start(1000).await;
    let client =
        Client::connector().with_session_timeout(DEADLINE).connect(&address).await.expect("a session");
    client.create("/many", b"", &OPEN).await.expect("a new node");
    for batch in 0..8 {
        let mut writer = client.new_multi_writer();
        for child in 0..1000 {
            writer.add_create(&format!("/many/{batch}-{child}"), b"", &OPEN).expect("a path");
        }
        writer.commit().await.expect("new nodes");
    }
    let (mut broker, _) = connect(&address, &broker()).await.expect("a session");

    // Listings after a `sync` become ready all at once.
    for first in [Request::WhoAmI, Request::Sync { path: "/".to_owned() }] {
        // On a busy machine the server may finish all listings before this task has sent the write.
        let mut attempts = 1;
        while !write_overtakes_listings(&address, &mut broker, &first).await {
            assert!(attempts < 3, "all listings came before the broker's write, after {first:?}");
            attempts += 1;
        }
    }
}

/// Has a crowd send `first` and listings of `/many`, and then `broker` a write.
async fn write_overtakes_listings(address: &str, broker: &mut Raw, first: &Request) -> bool {
    let list = || (2, Request::GetChildren { path: "/many".to_owned(), watch: false });
    let mut crowd = Vec::new();
    for _ in 0..50 {
        let patient = ConnectRequest { timeout_ms: 60_000, ..connect_request() };
        crowd.push(connect(address, &patient).await.expect("a session").0);
    }
    for raw in &mut crowd {
        raw.send(&[(1, first.clone()), list(), list()]).await;
    }
    crowd[0].reply().await;

    broker.send(&[(1, Request::Delete { path: "/absent".to_owned(), version: -1 })]).await;
    let (written, _) = broker.reply().await;
    assert_eq!(written.error, ErrorCode::NO_NODE);

    let mut last = Zxid::new(0);
    for (at, raw) in crowd.iter_mut().enumerate() {
        for _ in usize::from(at == 0)..3 {
            last = last.max(raw.reply().await.0.zxid);
        }
    }
    last >= written.zxid
}

fn of_another_ensemble() -> ConnectRequest {
    let (last_zxid_seen, session) = (Zxid::new(1 << 20), SessionId::new(0x4c << 56 | 77));
    ConnectRequest { last_zxid_seen, session, timeout_ms: 4000, ..connect_request() }
}

async fn expect_expired(address: &str) {
    let deadline = Instant::now() + DEADLINE;
    loop {
        if let Some((_, response)) = connect(address, &of_another_ensemble()).await {
            return assert_eq!((response.timeout_ms, response.session.raw()), (0, 0));
        }
        assert!(Instant::now() < deadline, "it never gets a response");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

mod system_tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn only_a_session_itself_declares_its_timeout() {
        let (handle, address, _dir) = start(1000).await;
        let (_silent, other) = connect(&address, &broker()).await.expect("a session");
        // The library pings too seldom for what this session declares.
        let client = Client::connector()
            .with_session_timeout(DEADLINE * 3)
            .connect(&address)
            .await
            .expect("a session");
        client.create(&declared_path(other.session), b"500", &OPEN).await.expect("a new node");
        let own = declared_path(SessionId::new(client.session_id().0));
        client.create(&own, b"1500", &EPHEMERAL).await.expect("a new node");
        let watcher = Client::connect(&address).await.expect("a session");
        if let (Some(_), gone) = watcher.check_and_watch_stat(&own).await.expect("a response") {
            within(gone.changed()).await;
        }
        assert_eq!(handle.operator().status().await.expect("it runs").sessions, 2, "the silent one lives");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn only_a_majority_knows_that_a_session_is_of_another_ensemble() {
        let mut ensemble = Ensemble::form(|_| {}).await;
        let leader = ensemble.leader().await;
        let follower = (leader + 1) % 3;
        expect_expired(&ensemble.address(follower)).await;
        ensemble.stop((leader + 2) % 3).await;
        ensemble.stop(leader).await;
        assert!(
            connect(&ensemble.address(follower), &of_another_ensemble()).await.is_none(),
            "it may only lag"
        );
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_lone_server_lets_a_foreign_session_look_for_its_ensemble_first() {
        let (_handle, address, _dir) = start(1000).await;
        assert!(connect(&address, &of_another_ensemble()).await.is_none());
        expect_expired(&address).await;
    }
}
