//! The protocol as clients see it: the handshake, the order of replies, nulls, errors.

use bytes::Bytes;
use loggos_coordinator::{CoordinationServer, CoordinatorOptions};
use loggos_protocol::ids::{SessionId, Zxid};
use loggos_protocol::zookeeper::code::{XID_AUTH, XID_PING, XID_SET_WATCHES, op};
use loggos_protocol::zookeeper::request::{Create, SetWatches};
use loggos_protocol::zookeeper::{
    Acl, ConnectRequest, ConnectResponse, ErrorCode, EventType, Request, perms,
};

use crate::support::raw::{Raw, connect_request};
use crate::support::{Server, within};

fn create(path: String, data: Option<Bytes>) -> Request {
    Request::Create(Create { op: op::CREATE, path, data, acl: Acl::open(), flags: 0, ttl_ms: None })
}

#[tokio::test]
async fn null_data_stays_null_and_a_multi_sets_what_it_made() {
    let server = Server::start().await;
    let (mut raw, _) = Raw::open(server.address()).await;
    let path = server.subtree().to_owned();
    // As Kafka's brokers register: both in one, and the epoch is the czxid.
    let multi = Request::Multi(vec![
        create(path.clone(), None),
        Request::SetData { path: path.clone(), data: Some(Bytes::new()), version: 0 },
        Request::SetData { path: path.clone(), data: None, version: 1 },
    ]);
    raw.send(&[(1, multi), (2, Request::GetData { path: path.clone(), watch: false })]).await;
    let (header, _) = raw.reply().await;
    assert_eq!((header.xid, header.error), (1, ErrorCode::OK));
    let (read, mut body) = raw.reply().await;
    assert_eq!((read.xid, read.error, read.zxid), (2, ErrorCode::OK, header.zxid));
    assert_eq!(body.buffer(), Ok(None));
    let stat = body.stat().expect("a stat");
    assert_eq!((stat.czxid, stat.mzxid, stat.version, stat.data_length), (header.zxid, header.zxid, 2, 0));
    raw.send(&[(3, Request::Delete { path, version: -1 }), (4, Request::CloseSession)]).await;
    assert_eq!(raw.outcome().await, (3, ErrorCode::OK));
    assert_eq!(raw.outcome().await, (4, ErrorCode::OK));
    assert_eq!(raw.frame().await, None);
}

#[tokio::test]
async fn requests_that_come_before_the_session_exists_are_kept_and_auth_replies_are_in_order() {
    let server = Server::start().await;
    let mut raw = Raw::connect(server.address()).await;
    raw.send_connect(&ConnectRequest { password: Bytes::new(), ..connect_request() }).await;
    let path = server.subtree().to_owned();
    let auth = |scheme: &str| Request::Auth {
        kind: 0,
        scheme: scheme.to_owned(),
        auth: Bytes::from_static(b"me:secret"),
    };
    raw.send(&[
        (1, create(path.clone(), None)),
        (XID_AUTH, auth("digest")),
        (2, Request::Exists { path: path.clone(), watch: false }),
        (3, Request::Delete { path, version: 0 }),
        (XID_AUTH, auth("nonsense")),
        (4, Request::WhoAmI),
    ])
    .await;
    let response = ConnectResponse::decode(raw.frame().await.expect("a frame")).expect("a response");
    assert!(response.session.raw() > 0 && response.timeout_ms > 0, "{response:?}");
    assert_eq!(raw.outcome().await, (1, ErrorCode::OK));
    assert_eq!(raw.outcome().await, (XID_AUTH, ErrorCode::OK));
    assert_eq!(raw.outcome().await, (2, ErrorCode::OK));
    assert_eq!(raw.outcome().await, (3, ErrorCode::OK));
    // Rejected credentials end the connection, and later requests get no response.
    assert_eq!(raw.outcome().await, (XID_AUTH, ErrorCode::AUTH_FAILED));
    assert_eq!(raw.frame().await, None);
}

#[tokio::test]
async fn a_session_needs_its_password_and_moves_with_it() {
    let server = Server::start().await;
    let (mut first, own) = Raw::open(server.address()).await;
    for (session, password) in [(own.session, [9; 16]), (SessionId::new(1), own.password)] {
        let mut thief = Raw::connect(server.address()).await;
        let password = Bytes::copy_from_slice(&password);
        thief.send_connect(&ConnectRequest { session, password, ..connect_request() }).await;
        let rejected = ConnectResponse::decode(thief.frame().await.expect("a frame")).expect("a response");
        assert_eq!(rejected, ConnectResponse::refused(Some(false)));
        assert_eq!(thief.frame().await, None);
    }
    first.send(&[(XID_PING, Request::Ping)]).await;
    assert_eq!(first.outcome().await, (XID_PING, ErrorCode::OK));

    let mut second = Raw::connect(server.address()).await;
    let password = Bytes::copy_from_slice(&own.password);
    let request = ConnectRequest { session: own.session, password, read_only: None, ..connect_request() };
    second.send_connect(&request).await;
    let moved = ConnectResponse::decode(second.frame().await.expect("a frame")).expect("a response");
    assert_eq!((moved.session, moved.password, moved.read_only), (own.session, own.password, None));
    assert_eq!(first.frame().await, None, "the old connection is closed");
    second.send(&[(1, create(server.subtree().to_owned(), None))]).await;
    assert_eq!(second.outcome().await, (1, ErrorCode::OK));
}

mod system_tests {
    use super::*;

    #[tokio::test]
    async fn a_client_that_has_seen_the_future_is_not_served() {
        let server = Server::start().await;
        let mut raw = Raw::connect(server.address()).await;
        raw.send_connect(&ConnectRequest { last_zxid_seen: Zxid::new(i64::MAX), ..connect_request() }).await;
        assert_eq!(raw.frame().await, None);
    }
}

#[tokio::test]
async fn a_malformed_body_is_rejected_and_an_unknown_operation_ends_the_connection() {
    let server = Server::start().await;
    let (mut raw, _) = Raw::open(server.address()).await;
    let mut truncated = 5i32.to_be_bytes().to_vec();
    truncated.extend(op::GET_DATA.to_be_bytes());
    truncated.extend([0, 0]);
    raw.send_payload(&truncated).await;
    if server.is_ours() {
        assert_eq!(raw.outcome().await, (5, ErrorCode::MARSHALLING_ERROR));
        let mut unknown = 6i32.to_be_bytes().to_vec();
        unknown.extend(999i32.to_be_bytes());
        raw.send_payload(&unknown).await;
        assert_eq!(raw.outcome().await, (6, ErrorCode::UNIMPLEMENTED));
        assert_eq!(raw.frame().await, None);
    }
}

#[tokio::test]
async fn watches_that_are_set_again_fire_for_what_was_missed() {
    let server = Server::start().await;
    let (mut raw, _) = Raw::open(server.address()).await;
    let root = server.subtree().to_owned();
    let path = |name: &str| format!("{root}/{name}");
    raw.send(&[(1, create(root.clone(), None)), (2, create(path("same"), None))]).await;
    raw.reply().await;
    let (seen, _) = raw.reply().await;
    raw.send(&[(3, create(path("changed"), None)), (4, create(path("made"), None))]).await;
    raw.reply().await;
    raw.reply().await;
    let watches = SetWatches {
        relative_zxid: seen.zxid,
        data: vec![path("gone"), path("changed"), path("same")],
        exist: vec![path("made"), path("absent")],
        child: vec![root.clone(), path("same")],
        ..SetWatches::default()
    };
    raw.send(&[(XID_SET_WATCHES, Request::SetWatches(watches))]).await;
    for (event, name) in [
        (EventType::NodeDeleted, path("gone")),
        (EventType::NodeDataChanged, path("changed")),
        (EventType::NodeCreated, path("made")),
        (EventType::NodeChildrenChanged, root.clone()),
    ] {
        let (header, mut body) = raw.reply().await;
        assert_eq!((header.xid, header.zxid), (-1, Zxid::new(-1)));
        assert_eq!((body.int(), body.int()), (Ok(event as i32), Ok(3)));
        assert_eq!(body.string(), Ok(name));
    }
    assert_eq!(raw.outcome().await, (XID_SET_WATCHES, ErrorCode::OK));
    // The other watches are set: the event precedes the reply to the change that caused it.
    raw.send(&[(5, create(path("absent"), None))]).await;
    let (header, mut body) = raw.reply().await;
    assert_eq!((header.xid, body.int()), (-1, Ok(EventType::NodeCreated as i32)));
    assert_eq!(raw.outcome().await, (5, ErrorCode::OK));
}

#[tokio::test]
async fn watches_that_are_set_again_reveal_nothing_of_an_unreadable_node() {
    let server = Server::start().await;
    let (mut raw, _) = Raw::open(server.address()).await;
    let path = server.subtree().to_owned();
    let mut acl = Acl::open();
    acl[0].perms &= !perms::READ;
    let unreadable = Create { op: op::CREATE, path: path.clone(), data: None, acl, flags: 0, ttl_ms: None };
    raw.send(&[(1, Request::Create(unreadable))]).await;
    assert_eq!(raw.outcome().await, (1, ErrorCode::OK));

    let watches = SetWatches {
        data: vec![path.clone()],
        exist: vec![path.clone()],
        child: vec![path],
        ..SetWatches::default()
    };
    raw.send(&[(XID_SET_WATCHES, Request::SetWatches(watches))]).await;

    // An event would precede this response.
    assert_eq!(raw.outcome().await, (XID_SET_WATCHES, ErrorCode::OK));
}

#[tokio::test]
async fn a_client_that_sends_far_ahead_gets_every_reply_in_order() {
    const REQUESTS: i32 = 3000;
    let server = Server::start().await;
    let (mut raw, _) = Raw::open(server.address()).await;
    let path = server.subtree().to_owned();
    raw.send(&[(1, create(path.clone(), None))]).await;
    raw.reply().await;
    let requests: Vec<(i32, Request)> = (0..REQUESTS)
        .map(|number| match number % 2 {
            0 => (number, Request::SetData { path: path.clone(), data: None, version: number / 2 }),
            _ => (number, Request::Exists { path: path.clone(), watch: false }),
        })
        .collect();
    raw.send(&requests).await;
    for number in 0..REQUESTS {
        let (header, mut body) = raw.reply().await;
        assert_eq!((header.xid, header.error), (number, ErrorCode::OK));
        assert_eq!(body.stat().expect("a stat").version, number / 2 + 1);
    }
}

#[tokio::test]
async fn large_requests_far_ahead_all_complete_and_block_no_other_client() {
    const REQUESTS: i32 = 24;
    let server = Server::start().await;
    let (mut raw, _) = Raw::open(server.address()).await;
    let path = server.subtree().to_owned();
    raw.send(&[(1, create(path.clone(), None))]).await;
    raw.reply().await;
    let data = Some(Bytes::from(vec![b'x'; 1_000_000]));
    let send = async {
        let (mut greedy, _) = Raw::open(server.address()).await;
        for number in 0..REQUESTS {
            greedy
                .send(&[(
                    number,
                    Request::SetData { path: path.clone(), data: data.clone(), version: number },
                )])
                .await;
        }
        for number in 0..REQUESTS {
            assert_eq!(greedy.outcome().await, (number, ErrorCode::OK));
        }
    };
    let others = async {
        for number in 0..REQUESTS {
            raw.send(&[(number, Request::Exists { path: path.clone(), watch: false })]).await;
            assert_eq!(raw.outcome().await, (number, ErrorCode::OK));
        }
    };
    tokio::join!(send, others);
}

#[tokio::test]
async fn what_can_t_start_says_which_option_is_wrong() {
    let dir = tempfile::tempdir().expect("a directory");
    let free = "127.0.0.1:0".parse().expect("an address");
    let options = CoordinatorOptions {
        data_dir: dir.path().to_owned(),
        client_listen: free,
        peer_listen: free,
        ..CoordinatorOptions::default()
    };
    let handle = within(CoordinationServer::start(options.clone())).await.expect("starts");
    let taken = CoordinatorOptions { client_listen: handle.client_addr(), ..options.clone() };
    let error = within(CoordinationServer::start(taken)).await.expect_err("the port is taken").to_string();
    let address = handle.client_addr();
    let message =
        format!("--coordinator-listen: {address} is in use; stop what listens there, or give another port");
    assert_eq!(error, message);
    within(handle.shutdown()).await;
    let servers = vec!["a:1".to_owned(), "b:1".to_owned()];
    let rejected = within(CoordinationServer::start(CoordinatorOptions { servers, ..options })).await;
    assert!(rejected.expect_err("no ensemble yet").to_string().starts_with("--servers: "));
}

#[tokio::test]
async fn frames_that_can_t_be_end_their_connection_and_no_other() {
    let server = Server::start().await;
    let (mut other, _) = Raw::open(server.address()).await;
    for length in [-1i32, i32::MIN, 1_048_576, i32::MAX] {
        let (mut raw, _) = Raw::open(server.address()).await;
        raw.send_bytes(&length.to_be_bytes()).await;
        assert_eq!(raw.frame().await, None, "{length}");
        // Nor may a handshake be so long.
        let mut raw = Raw::connect(server.address()).await;
        raw.send_bytes(&length.to_be_bytes()).await;
        assert_eq!(raw.frame().await, None, "{length}");
    }
    other.send(&[(XID_PING, Request::Ping)]).await;
    assert_eq!(other.outcome().await, (XID_PING, ErrorCode::OK));
}

#[tokio::test]
async fn one_address_gets_so_many_connections_and_they_come_back() {
    let server = Server::start_of_our_own(|options| options.connections_per_address = 2).await;
    let (one, _) = Raw::open(server.address()).await;
    let (_two, _) = Raw::open(server.address()).await;
    let mut third = Raw::connect(server.address()).await;
    third.send_connect(&connect_request()).await;
    assert_eq!(third.frame().await, None, "turned away");
    drop(one);
    // The server learns of the end by itself.
    let again = async {
        loop {
            let mut raw = Raw::connect(server.address()).await;
            raw.send_connect(&connect_request()).await;
            if raw.frame().await.is_some() {
                break;
            }
        }
    };
    within(again).await;
}

#[tokio::test]
async fn a_session_says_how_long_its_nodes_shall_linger_and_sees_its_own_setting() {
    let server = Server::start_of_our_own(|_| {}).await;
    let (mut one, _) = Raw::open(server.address()).await;
    let (mut two, _) = Raw::open(server.address()).await;
    let path = || "/zookeeper/loggos/linger".to_owned();
    let set_linger = |text: &'static str| Request::SetData {
        path: path(),
        data: Some(Bytes::from_static(text.as_bytes())),
        version: -1,
    };
    one.send(&[
        (1, set_linger("700")),
        (2, set_linger("never")),
        (3, Request::GetData { path: path(), watch: false }),
    ])
    .await;
    assert_eq!(one.outcome().await, (1, ErrorCode::OK));
    assert_eq!(one.outcome().await, (2, ErrorCode::BAD_ARGUMENTS));
    let (_, mut body) = one.reply().await;
    assert_eq!(body.buffer(), Ok(Some(Bytes::from_static(b"700"))));
    two.send(&[(1, Request::GetData { path: path(), watch: false })]).await;
    assert_eq!(two.reply().await.1.buffer(), Ok(Some(Bytes::from_static(b"0"))));
    two.send(&[(2, Request::GetChildren { path: "/zookeeper".to_owned(), watch: false })]).await;
    let (_, mut body) = two.reply().await;
    assert_eq!(body.strings(), Ok(vec!["config".to_owned(), "quota".to_owned()]), "it stands in no list");
}

#[tokio::test]
async fn a_write_that_the_ledger_can_t_hold_is_rejected_and_the_next_one_is_not() {
    let server = Server::start_of_our_own(|options| options.frame_limit = 32 << 20).await;
    let (mut raw, _) = Raw::open(server.address()).await;
    let path = server.subtree().to_owned();
    let long = Bytes::from(vec![0; 17 << 20]);
    raw.send(&[(1, create(path.clone(), Some(long))), (2, create(path, None))]).await;
    assert_eq!(raw.outcome().await, (1, ErrorCode::MARSHALLING_ERROR));
    assert_eq!(raw.outcome().await, (2, ErrorCode::OK));
}

#[tokio::test]
async fn a_client_with_too_many_identities_is_disconnected() {
    let server = Server::start_of_our_own(|_| {}).await;
    // Too many, besides the address, and too long ones.
    for (width, admitted) in [(1, 63), (3000, 1)] {
        let (mut raw, _) = Raw::open(server.address()).await;
        for number in 0..=admitted {
            let auth = Bytes::from(format!("{number:0width$}:secret"));
            raw.send(&[(XID_AUTH, Request::Auth { kind: 0, scheme: "digest".to_owned(), auth })]).await;
            let expected = if number < admitted { ErrorCode::OK } else { ErrorCode::AUTH_FAILED };
            assert_eq!(raw.outcome().await, (XID_AUTH, expected), "number {number} of {width} bytes");
        }
        assert_eq!(raw.frame().await, None);
    }
}

#[tokio::test]
async fn a_multi_read_reply_is_limited_to_what_a_client_accepts() {
    let server = Server::start_of_our_own(|_| {}).await;
    let (mut raw, _) = Raw::open(server.address()).await;
    let path = server.subtree().to_owned();
    raw.send(&[(1, create(path.clone(), Some(Bytes::from(vec![0; 1_000_000]))))]).await;
    assert_eq!(raw.outcome().await, (1, ErrorCode::OK));
    for (parts, expected) in [(5, ErrorCode::MARSHALLING_ERROR), (4, ErrorCode::OK)] {
        let read = Request::GetData { path: path.clone(), watch: false };
        raw.send(&[(2, Request::MultiRead(vec![read; parts]))]).await;
        assert_eq!(raw.outcome().await, (2, expected), "{parts} parts");
    }
}

#[tokio::test]
async fn hard_quotas_reject_only_where_they_are_enforced() {
    for (enforced, third) in [(false, ErrorCode::OK), (true, ErrorCode::QUOTA_EXCEEDED)] {
        let server = Server::start_of_our_own(|options| options.enforce_quota = enforced).await;
        let (mut raw, _) = Raw::open(server.address()).await;
        let limits = Some(Bytes::from_static(b"count=-1,bytes=-1=;byteHardLimit=-1;countHardLimit=2"));
        raw.send(&[
            (1, create("/full".to_owned(), None)),
            (2, create("/zookeeper/quota/full".to_owned(), None)),
            (3, create("/zookeeper/quota/full/zookeeper_limits".to_owned(), limits)),
            (4, create("/zookeeper/quota/full/zookeeper_stats".to_owned(), None)),
            (5, create("/full/2".to_owned(), None)),
            (6, create("/full/3".to_owned(), None)),
        ])
        .await;
        for xid in 1..=5 {
            assert_eq!(raw.outcome().await, (xid, ErrorCode::OK));
        }
        assert_eq!(raw.outcome().await, (6, third), "enforced: {enforced}");
    }
}
