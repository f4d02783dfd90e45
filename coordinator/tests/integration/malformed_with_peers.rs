//! Malformed requests and handshakes. Each gets ZooKeeper 3.9's reaction as recorded in `malformed.txt`, and
//! the server keeps serving other clients. If the pinned ZooKeeper is installed it is tested too, and
//! `LOGGOS_MALFORMED=write` records its reactions again.

use std::fmt::Write as _;
use std::path::Path;

use bytes::{BufMut, Bytes, BytesMut};
use loggos_harness::zookeeper::ZooKeeper;
use loggos_protocol::ids::{SessionId, Zxid};
use loggos_protocol::zookeeper::code::{XID_PING, op};
use loggos_protocol::zookeeper::request::{Create, SetWatches};
use loggos_protocol::zookeeper::{Acl, ConnectResponse, ErrorCode, ReplyHeader, Request, jute::Reader};

use crate::support::Server;
use crate::support::raw::{Raw, connect_request};

/// The xid of the request that probes whether the connection is still served.
const PROBE: i32 = 4242;
/// The xid of the malformed request.
const ODD: i32 = 7;
const TEXT: &str = "tests/integration/malformed.txt";

/// A name, and what is sent in one frame.
type Case = (String, Vec<u8>);

fn frame(code: i32, body: &[u8]) -> Vec<u8> {
    let mut bytes = ODD.to_be_bytes().to_vec();
    bytes.put_i32(code);
    bytes.put_slice(body);
    bytes
}

fn body(request: &Request) -> Vec<u8> {
    let mut payload = BytesMut::new();
    request.encode(ODD, &mut payload);
    payload[8..].to_vec()
}

/// One valid request of each operation. None changes anything that another case sees.
fn sound() -> Vec<(&'static str, i32, Request)> {
    let path = || "/none/x".to_owned();
    let create = |code, flags, ttl_ms| {
        Request::Create(Create { op: code, path: path(), data: None, acl: Acl::open(), flags, ttl_ms })
    };
    let watches =
        || SetWatches { relative_zxid: Zxid::new(i64::MAX), exist: vec![path()], ..SetWatches::default() };
    let auth = Request::Auth { kind: 0, scheme: "digest".to_owned(), auth: Bytes::from_static(b"a:b") };
    vec![
        ("create", op::CREATE, create(op::CREATE, 0, None)),
        ("create2", op::CREATE2, create(op::CREATE2, 0, None)),
        ("createContainer", op::CREATE_CONTAINER, create(op::CREATE_CONTAINER, 4, None)),
        ("createTTL", op::CREATE_TTL, create(op::CREATE_TTL, 5, Some(1000))),
        ("delete", op::DELETE, Request::Delete { path: path(), version: 1 }),
        ("exists", op::EXISTS, Request::Exists { path: path(), watch: false }),
        ("getData", op::GET_DATA, Request::GetData { path: path(), watch: false }),
        ("setData", op::SET_DATA, Request::SetData { path: path(), data: None, version: 1 }),
        ("getACL", op::GET_ACL, Request::GetAcl { path: path() }),
        ("setACL", op::SET_ACL, Request::SetAcl { path: path(), acl: Acl::open(), version: 1 }),
        ("getChildren", op::GET_CHILDREN, Request::GetChildren { path: path(), watch: false }),
        ("getChildren2", op::GET_CHILDREN2, Request::GetChildren2 { path: path(), watch: false }),
        ("sync", op::SYNC, Request::Sync { path: path() }),
        ("check", op::CHECK, Request::Check { path: path(), version: 1 }),
        ("multi", op::MULTI, Request::Multi(vec![Request::Check { path: path(), version: 1 }])),
        (
            "multiRead",
            op::MULTI_READ,
            Request::MultiRead(vec![Request::GetData { path: path(), watch: false }]),
        ),
        ("checkWatches", op::CHECK_WATCHES, Request::CheckWatches { path: path(), kind: 1 }),
        ("removeWatches", op::REMOVE_WATCHES, Request::RemoveWatches { path: path(), kind: 1 }),
        ("auth", op::AUTH, auth),
        ("setWatches", op::SET_WATCHES, Request::SetWatches(watches())),
        ("setWatches2", op::SET_WATCHES2, Request::SetWatches2(watches())),
        ("getEphemerals", op::GET_EPHEMERALS, Request::GetEphemerals { prefix: path() }),
        ("getAllChildrenNumber", op::GET_ALL_CHILDREN_NUMBER, Request::GetAllChildrenNumber { path: path() }),
        ("addWatch", op::ADD_WATCH, Request::AddWatch { path: path(), mode: 0 }),
        ("sasl", op::SASL, Request::Sasl { token: Bytes::from_static(b"token") }),
        (
            "reconfig",
            op::RECONFIG,
            Request::Reconfig { joining: Some(path()), leaving: None, members: None, config: 1 },
        ),
    ]
}

/// Every operation: truncated, extended, and with an invalid first string.
fn requests() -> Vec<Case> {
    let mut cases = Vec::new();
    for (name, code, request) in sound() {
        let whole = body(&request);
        let mut add = |what: &str, body: &[u8]| cases.push((format!("{name}, {what}"), frame(code, body)));
        add("sound", &whole);
        add("empty", &[]);
        add("two bytes", &whole[..2]);
        add("half", &whole[..whole.len() / 2]);
        add("without its last byte", &whole[..whole.len() - 1]);
        add("with three bytes more", &[&whole[..], &[1, 2, 3]].concat());
        // A leading string length is replaced by null, a negative value, and a huge one.
        for (what, length) in
            [("null", -1i32), ("less than nothing", -2), ("endless", i32::MAX), ("a megabyte", 1 << 20)]
        {
            add(&format!("{what} first"), &[&length.to_be_bytes()[..], &whole[4..]].concat());
        }
        let mut odd = whole.clone();
        if let Some(byte) = odd.get_mut(5) {
            *byte = 0xff;
        }
        add("no UTF-8", &odd);
        let mut nul = whole.clone();
        if let Some(byte) = nul.get_mut(5) {
            *byte = 0;
        }
        add("a NUL", &nul);
    }
    for code in [-2, -1, 0, 10, 23, 63, 99, 108, 1000, i32::MIN, i32::MAX] {
        cases.push((format!("operation {code}"), frame(code, &[0; 8])));
    }
    for length in 0..8 {
        cases.push((format!("a header of {length} bytes"), vec![0; length]));
    }
    for part in [op::NONE, op::GET_DATA, op::PING, op::MULTI, op::DELETE_CONTAINER, 77] {
        for (name, code) in [("multi", op::MULTI), ("multiRead", op::MULTI_READ)] {
            let mut body = part.to_be_bytes().to_vec();
            body.extend([0, 0xff, 0xff, 0xff, 0xff]);
            body.put_slice(&[0, 0, 0, 2, b'/', b'x', 0, 0, 0, 0]);
            body.put_slice(&[0xff, 0xff, 0xff, 0xff, 1, 0xff, 0xff, 0xff, 0xff]);
            cases.push((format!("{name} with a part {part}"), frame(code, &body)));
        }
    }
    for (what, acl_count) in
        [("null", -1i32), ("no", 0), ("less than no", -5), ("endless", i32::MAX), ("three of one", 3)]
    {
        let mut body = vec![0, 0, 0, 2, b'/', b'x', 0xff, 0xff, 0xff, 0xff];
        body.put_i32(acl_count);
        if acl_count > 0 {
            body.put_slice(&[0, 0, 0, 31, 0, 0, 0, 5]);
            body.put_slice(b"world");
            body.put_slice(&[0, 0, 0, 6]);
            body.put_slice(b"anyone");
        }
        body.put_i32(0);
        cases.push((format!("create with {what} ACL entries"), frame(op::CREATE, &body)));
    }
    for kind in [-1i32, 0, 6, 99] {
        let mut body = vec![0, 0, 0, 2, b'/', b'x'];
        body.put_i32(kind);
        for (name, code) in [
            ("checkWatches", op::CHECK_WATCHES),
            ("removeWatches", op::REMOVE_WATCHES),
            ("addWatch", op::ADD_WATCH),
        ] {
            cases.push((format!("{name} of kind {kind}"), frame(code, &body)));
        }
    }
    cases
}

/// The reaction to a frame: the reply's error, and whether the connection is still served.
async fn react_to_request(address: &str, payload: &[u8]) -> String {
    let (mut raw, _) = Raw::open(address).await;
    raw.send_payload(payload).await;
    let Some(frame) = raw.frame().await else { return "closed".to_owned() };
    let header = ReplyHeader::decode(&mut Reader::new(frame)).expect("a header");
    assert_eq!(header.xid, ODD, "a reply to something else");
    let error = name(header.error);
    if header.error != ErrorCode::UNIMPLEMENTED && header.error != ErrorCode::AUTH_FAILED {
        let mut probe = BytesMut::new();
        Request::Exists { path: "/".to_owned(), watch: false }.encode(PROBE, &mut probe);
        // The server may have closed by now.
        raw.try_send_payload(&probe).await;
    }
    match raw.frame().await {
        Some(_) => format!("{error}, served"),
        None => format!("{error}, closed"),
    }
}

fn name(code: ErrorCode) -> String {
    code.name().map_or_else(|| code.raw().to_string(), str::to_owned)
}

/// First frames.
fn handshakes() -> Vec<Case> {
    let mut whole = BytesMut::new();
    connect_request().encode(&mut whole);
    let whole = whole.to_vec();
    let mut cases: Vec<Case> = vec![("sound".to_owned(), whole.clone())];
    for length in [0, 1, 4, 20, 28, 30, 43, 44] {
        cases.push((format!("its first {length} bytes"), whole[..length].to_vec()));
    }
    let changed = |at: usize, bytes: &[u8]| {
        let mut changed = whole.clone();
        changed[at..at + bytes.len()].copy_from_slice(bytes);
        changed
    };
    cases.push(("with three bytes more".to_owned(), [&whole[..], &[1, 2, 3]].concat()));
    cases.push(("version 9".to_owned(), changed(0, &9i32.to_be_bytes())));
    cases.push(("a time-out of -5".to_owned(), changed(12, &(-5i32).to_be_bytes())));
    cases.push(("an endless time-out".to_owned(), changed(12, &i32::MAX.to_be_bytes())));
    cases.push(("a password of -2 bytes".to_owned(), changed(24, &(-2i32).to_be_bytes())));
    cases.push(("an endless password".to_owned(), changed(24, &i32::MAX.to_be_bytes())));
    cases.push(("a session that never was".to_owned(), changed(16, &77i64.to_be_bytes())));
    for (what, length) in [("no", 0usize), ("a short", 3), ("a long", 60)] {
        let mut payload = BytesMut::new();
        let password = Bytes::from(vec![1; length]);
        connect_request_with(password).encode(&mut payload);
        cases.push((format!("{what} password"), payload.to_vec()));
    }
    cases
}

fn connect_request_with(password: Bytes) -> loggos_protocol::zookeeper::ConnectRequest {
    loggos_protocol::zookeeper::ConnectRequest { password, session: SessionId::new(0), ..connect_request() }
}

async fn react_to_handshake(address: &str, payload: &[u8]) -> String {
    let mut raw = Raw::connect(address).await;
    raw.send_payload(payload).await;
    if payload.len() < 28 {
        // It may wait for the rest: nothing more comes.
        raw.hang_up().await;
    }
    let Some(frame) = raw.frame().await else { return "closed".to_owned() };
    let response = ConnectResponse::decode(frame).expect("a response");
    let session = if response.session.raw() == 0 { "no session" } else { "a session" };
    let read_only = response.read_only.map_or("nothing of".to_owned(), |read_only| read_only.to_string());
    format!("{session} for {} ms, {read_only} read-only", response.timeout_ms)
}

async fn reactions(address: &str) -> String {
    let mut text = String::new();
    for (name, payload) in handshakes() {
        writeln!(text, "handshake: {name}: {}", react_to_handshake(address, &payload).await).expect("text");
    }
    for (name, payload) in requests() {
        writeln!(text, "{name}: {}", react_to_request(address, &payload).await).expect("text");
    }
    let (mut other, _) = Raw::open(address).await;
    other.send(&[(XID_PING, Request::Ping)]).await;
    assert_eq!(other.outcome().await, (XID_PING, ErrorCode::OK), "the others are served on");
    text
}

/// The deliberate difference: SASL is rejected, where an unconfigured ZooKeeper accepts it without effect.
fn is_different(ours: &str) -> bool {
    ours.starts_with("sasl, ") && ours.ends_with(": AUTH_FAILED, closed")
}

fn compare(reactions: &str, expected: &str, whose: &str) {
    let differing: Vec<String> = reactions
        .lines()
        .zip(expected.lines())
        .filter(|(ours, theirs)| ours != theirs && !is_different(ours))
        .map(|(ours, theirs)| format!("{ours}\n    {whose}: {theirs}"))
        .collect();
    assert!(
        differing.is_empty(),
        "{} of {}:\n{}",
        differing.len(),
        expected.lines().count(),
        differing.join("\n")
    );
    assert_eq!(reactions.lines().count(), expected.lines().count());
}

#[tokio::test]
async fn malformed_bytes_get_what_zookeeper_gives() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(TEXT);
    if let Some(zookeeper) = ZooKeeper::start_pinned() {
        let theirs = reactions(&zookeeper.address()).await;
        if std::env::var("LOGGOS_MALFORMED").is_ok_and(|mode| mode == "write") {
            std::fs::write(&path, &theirs).expect("a file");
        }
        let kept = std::fs::read_to_string(&path).expect("the text");
        assert_eq!(theirs, kept, "ZooKeeper itself says something else than {TEXT}");
    }
    let server = Server::start_of_our_own(|_| {}).await;
    let expected = std::fs::read_to_string(&path).expect("the text");
    compare(&reactions(server.address()).await, &expected, "ZooKeeper");
}
