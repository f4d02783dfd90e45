//! The ordering guarantees on three servers: a client reads its own writes, never sees an older state on any
//! server, and after `sync` sees all acknowledged writes.

use bytes::Bytes;
use loggos_protocol::ids::{SessionId, Zxid};
use loggos_protocol::zookeeper::code::op;
use loggos_protocol::zookeeper::request::Create;
use loggos_protocol::zookeeper::{Acl, ConnectRequest, ConnectResponse, ErrorCode, Request};

use crate::support::ensemble::Ensemble;
use crate::support::raw::{Raw, connect_request};

/// How often each situation is made.
const ROUNDS: i32 = 30;

fn create(path: &str) -> Request {
    let (path, data) = (path.to_owned(), Some(Bytes::from_static(b"0")));
    Request::Create(Create { op: op::CREATE, path, data, acl: Acl::open(), flags: 0, ttl_ms: None })
}

fn set(path: &str, value: i32) -> Request {
    Request::SetData { path: path.to_owned(), data: Some(value.to_string().into()), version: -1 }
}

fn get(path: &str) -> Request {
    Request::GetData { path: path.to_owned(), watch: false }
}

/// The next reply's zxid, and the number that was read.
async fn number(raw: &mut Raw) -> (Zxid, i32) {
    let (header, mut body) = raw.reply().await;
    assert_eq!(header.error, ErrorCode::OK, "xid {}", header.xid);
    let data = body.buffer().expect("data").expect("not null");
    let text = std::str::from_utf8(&data).expect("text");
    (header.zxid, text.parse().expect("a number"))
}

async fn done(raw: &mut Raw) -> Zxid {
    let (header, _) = raw.reply().await;
    assert_eq!(header.error, ErrorCode::OK, "xid {}", header.xid);
    header.zxid
}

/// The session comes back, on another connection.
async fn resume(address: &str, session: &ConnectResponse, seen: Zxid) -> Raw {
    let mut raw = Raw::connect(address).await;
    let request = ConnectRequest {
        last_zxid_seen: seen,
        session: session.session,
        password: Bytes::copy_from_slice(&session.password),
        ..connect_request()
    };
    raw.send_connect(&request).await;
    let frame = raw.frame().await.expect("a response, once the server has caught up with the client");
    let response = ConnectResponse::decode(frame).expect("a response");
    assert_eq!(response.session, session.session, "the session lives");
    raw
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_reads_its_own_writes_in_the_order_of_its_requests() {
    let ensemble = Ensemble::form(|_| {}).await;
    let follower = (ensemble.leader().await + 1) % 3;
    let (mut raw, _) = Raw::open(&ensemble.address(follower)).await;
    raw.send(&[(1, create("/own"))]).await;
    done(&mut raw).await;
    for round in 0..ROUNDS {
        let (one, two) = (2 * round + 1, 2 * round + 2);
        // In one write, without waiting for a response.
        raw.send(&[(10, set("/own", one)), (11, get("/own")), (12, set("/own", two)), (13, get("/own"))])
            .await;
        let first = done(&mut raw).await;
        let (read, value) = number(&mut raw).await;
        assert_eq!((read, value), (first, one), "the read stands between the two writes");
        let second = done(&mut raw).await;
        assert!(second > first);
        assert_eq!(number(&mut raw).await, (second, two));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_that_moves_never_sees_the_state_go_back() {
    let ensemble = Ensemble::form(|_| {}).await;
    // Others write meanwhile, so that servers are not equally far.
    let (mut other, _) = Raw::open(&ensemble.address(ensemble.leader().await)).await;
    other.send(&[(1, create("/other")), (2, create("/mine"))]).await;
    done(&mut other).await;
    done(&mut other).await;
    let (mut raw, session) = Raw::open(&ensemble.address(0)).await;
    let mut seen = Zxid::new(0);
    for round in 0..ROUNDS {
        let burst: Vec<(i32, Request)> = (0..20).map(|n| (n, set("/other", n))).collect();
        other.send(&burst).await;
        raw.send(&[(1, set("/mine", round)), (2, get("/other"))]).await;
        for _ in 0..2 {
            let (header, _) = raw.reply().await;
            assert_eq!(header.error, ErrorCode::OK);
            assert!(header.zxid >= seen, "{} after {seen}", header.zxid);
            seen = header.zxid;
        }
        drop(raw);
        raw = resume(&ensemble.address((round as usize + 1) % 3), &session, seen).await;
        raw.send(&[(3, get("/mine"))]).await;
        let (zxid, value) = number(&mut raw).await;
        assert_eq!(value, round, "its own last write");
        assert!(zxid >= seen, "{zxid} after {seen}");
        seen = zxid;
        for _ in 0..burst.len() {
            done(&mut other).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sync_shows_all_earlier_acknowledged_writes() {
    let ensemble = Ensemble::form(|_| {}).await;
    let leader = ensemble.leader().await;
    let (mut writer, _) = Raw::open(&ensemble.address((leader + 1) % 3)).await;
    let (mut reader, _) = Raw::open(&ensemble.address((leader + 2) % 3)).await;
    writer.send(&[(1, create("/fresh"))]).await;
    done(&mut writer).await;
    for round in 1..=ROUNDS {
        writer.send(&[(2, set("/fresh", round))]).await;
        let written = done(&mut writer).await;
        reader.send(&[(3, Request::Sync { path: "/fresh".to_owned() }), (4, get("/fresh"))]).await;
        done(&mut reader).await;
        let (zxid, value) = number(&mut reader).await;
        assert_eq!(value, round, "acknowledged before the sync was sent");
        assert!(zxid >= written);
    }
}

mod system_tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn what_was_sent_before_a_session_moved_has_taken_effect_or_never_will() {
        let ensemble = Ensemble::form(|_| {}).await;
        let follower = (ensemble.leader().await + 1) % 3;
        let (mut raw, session) = Raw::open(&ensemble.address(follower)).await;
        raw.send(&[(1, create("/sealed"))]).await;
        let mut seen = done(&mut raw).await;
        for round in 0..ROUNDS {
            let base = (round + 1) * 1000;
            let burst: Vec<(i32, Request)> = (0..100).map(|n| (n, set("/sealed", base + n))).collect();
            raw.send(&burst).await;
            // No response is read, so the connection is left with all its requests in flight.
            let mut next = resume(&ensemble.address((follower + round as usize) % 3), &session, seen).await;
            next.send(&[(1, get("/sealed"))]).await;
            let (zxid, first) = number(&mut next).await;
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
            next.send(&[(2, Request::Sync { path: "/sealed".to_owned() }), (3, get("/sealed"))]).await;
            done(&mut next).await;
            let (later, second) = number(&mut next).await;
            assert_eq!(first, second, "nothing of the old connection arrives late");
            assert!(later >= zxid && zxid >= seen);
            (raw, seen) = (next, later);
        }
        assert_ne!(session.session, SessionId::new(0));
    }
}
