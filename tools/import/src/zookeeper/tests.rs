//! Random histories, written as a server writes them: with a snapshot taken while transactions are applied.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use bytes::{BufMut, Bytes, BytesMut};
use loggos_coordinator::tree::{ImportedNode, ImportedNodeKind};
use loggos_protocol::ids::{SessionId, Zxid};
use loggos_protocol::zookeeper::code::op;
use loggos_protocol::zookeeper::jute::Writer;
use loggos_protocol::zookeeper::{Acl, ErrorCode, Id, perms};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::database::{DIGEST_VERSION, Database, lifetime_of, owner_of};
use super::format::VERSION;
use super::replay::{self, Files, Warning};
use super::{FormatError, ReadError, access, snapshot, txn_log};

const SEEDS: u64 = 40;
const PATHS: [&str; 8] = ["/a", "/a/a", "/a/a/a", "/a/b", "/b", "/b/a", "/b/b", "/c"];

fn encode(write: impl FnOnce(&mut Writer<'_>)) -> BytesMut {
    let mut out = BytesMut::new();
    write(&mut Writer::new(&mut out));
    out
}

fn header(magic: [u8; 4]) -> BytesMut {
    encode(|out| {
        out.int(i32::from_be_bytes(magic));
        out.int(VERSION);
        out.long(0);
    })
}

fn seal(file: &mut BytesMut) {
    let checksum = adler2::adler32_slice(&file[..]);
    file.put_i64(checksum.into());
    Writer::new(file).string("/");
}

fn acl(scheme: &str, id: &str) -> Vec<Acl> {
    vec![Acl { perms: perms::READ, id: Id { scheme: scheme.to_owned(), id: id.to_owned() } }]
}

/// A server that writes its files to memory.
struct Server {
    rng: SmallRng,
    database: Database,
    next_zxid: i64,
    files: BTreeMap<PathBuf, BytesMut>,
    /// The log that is being written.
    log: Option<PathBuf>,
}

impl Server {
    fn new(seed: u64) -> Self {
        let rng = SmallRng::seed_from_u64(seed);
        let database = Database::initial();
        Self { rng, database, next_zxid: 1, files: BTreeMap::new(), log: None }
    }

    /// The type and the fields of a transaction that is valid now.
    fn random_change(&mut self, session: SessionId) -> (i32, BytesMut) {
        let path = PATHS[self.rng.random_range(0..PATHS.len())];
        let choice = self.rng.random_range(0..10);
        let data = self.rng.random::<[u8; 2]>();
        let database = &self.database;
        let acl = acl("ip", &format!("10.0.0.{}", data[0]));
        let parent = path.rsplit_once('/').map(|(parent, _)| if parent.is_empty() { "/" } else { parent });
        let parent = database.node(parent.expect("a slash"));
        let parent = parent.filter(|node| !matches!(node.lifetime, ImportedNodeKind::Ephemeral(_)));
        let mut fields = BytesMut::new();
        let mut out = Writer::new(&mut fields);
        let kind = match (database.node(path), parent, choice) {
            _ if !database.sessions.contains_key(&session) => {
                out.int(4000);
                op::CREATE_SESSION
            }
            (_, _, 0) => {
                let own = database
                    .nodes
                    .iter()
                    .filter(|(_, node)| node.lifetime == ImportedNodeKind::Ephemeral(session));
                out.strings(&own.map(|(path, _)| path.clone()).collect::<Vec<_>>());
                op::CLOSE_SESSION
            }
            (None, Some(parent), _) => {
                let kind = [op::CREATE, op::CREATE2, op::CREATE_CONTAINER, op::CREATE_TTL][choice % 4];
                out.string(path);
                out.buffer((choice > 2).then_some(&data[..]));
                out.acl(&acl);
                if matches!(kind, op::CREATE | op::CREATE2) {
                    out.bool(choice > 5);
                }
                out.int(parent.creates + 1);
                if kind == op::CREATE_TTL {
                    out.long(1000);
                }
                kind
            }
            (Some(_), _, 1..=4) if database.children(path).is_empty() => {
                out.string(path);
                op::DELETE
            }
            (Some(node), _, 5 | 6) => {
                out.string(path);
                out.acl(&acl);
                out.int(node.aversion + 1);
                op::SET_ACL
            }
            (Some(node), ..) => {
                out.string(path);
                out.buffer(Some(&data[..]));
                out.int(node.version + 1);
                op::SET_DATA
            }
            (None, None, _) => {
                out.int(-101);
                txn_log::ERROR
            }
        };
        (kind, fields)
    }

    fn commit(&mut self, session: SessionId, kind: i32, fields: &[u8]) {
        let zxid = self.next_zxid;
        self.next_zxid += 1;
        let mut body = encode(|out| {
            out.long(session.raw());
            out.int(0);
            out.long(zxid);
            out.long(zxid * 10);
            out.int(kind);
        });
        body.put_slice(fields);
        self.database.apply(txn_log::decode(body.clone().freeze()).expect("a transaction"));
        body.put_i32(DIGEST_VERSION);
        body.put_i64(self.database.digest(str::to_owned));
        let name = self.log.get_or_insert_with(|| format!("log.{zxid:x}").into());
        let file = self.files.entry(name.clone()).or_insert_with(|| header(txn_log::MAGIC));
        file.put_i64(adler2::adler32_slice(&body).into());
        Writer::new(file).buffer(Some(&body[..]));
        file.put_u8(txn_log::END_OF_ENTRY);
    }

    fn run(&mut self, transactions: usize) {
        for _ in 0..transactions {
            let session = SessionId::new(self.rng.random_range(1..4));
            let (kind, fields) = self.random_change(session);
            self.commit(session, kind, &fields);
        }
    }

    /// Writes a snapshot, with `pace` transactions before each node.
    fn snapshot(&mut self, pace: usize) -> PathBuf {
        let name = PathBuf::from(format!("snapshot.{:x}", self.database.zxid.raw()));
        let acls: Vec<_> = self.database.nodes.values().map(|node| node.acl.clone()).collect();
        let mut file = header(snapshot::MAGIC);
        let mut out = Writer::new(&mut file);
        out.length(self.database.sessions.len());
        for (session, timeout_ms) in &self.database.sessions {
            out.long(session.raw());
            out.int(*timeout_ms);
        }
        out.length(acls.len());
        for (key, acl) in (1..).zip(&acls) {
            out.long(key);
            out.acl(acl);
        }
        let mut pending = vec!["/".to_owned()];
        while let Some(path) = pending.pop() {
            self.run(pace);
            let Some(node) = self.database.node(&path) else { continue };
            let prefix = path.trim_end_matches('/');
            pending.extend(self.database.children(&path).iter().map(|name| format!("{prefix}/{name}")));
            out.string(prefix);
            out.buffer(node.data.as_deref());
            out.long((1..).zip(&acls).find(|(_, acl)| **acl == node.acl).map_or(1000, |(key, _)| key));
            [node.czxid.raw(), node.mzxid.raw(), node.ctime_ms, node.mtime_ms]
                .into_iter()
                .for_each(|field| out.long(field));
            [node.version, node.creates, node.aversion].into_iter().for_each(|field| out.int(field));
            out.long(owner_of(node.lifetime));
            out.long(node.pzxid.raw());
        }
        out.string("/");
        seal(&mut file);
        file.put_i64(self.database.zxid.raw());
        file.put_i32(DIGEST_VERSION);
        file.put_i64(self.database.digest(str::to_owned));
        seal(&mut file);
        file.put_i64(self.database.zxid.raw());
        seal(&mut file);
        self.files.insert(name.clone(), file);
        name
    }

    /// Writes a whole log, and returns its name.
    fn fill_log(&mut self) -> PathBuf {
        self.run(30);
        self.log.take().expect("a log")
    }

    fn next_epoch(&mut self) {
        self.next_zxid = (((self.next_zxid >> 32) + 1) << 32) + 1;
    }

    fn file(&mut self, name: &Path) -> &mut BytesMut {
        self.files.get_mut(name).expect("a file")
    }

    fn restore(&self, without_logs: bool) -> Result<(Database, Vec<Warning>), ReadError> {
        let list = |prefix: &str| {
            let named = |path: &PathBuf| Some((super::directory::zxid_in(path, prefix)?, path.clone()));
            self.files.keys().filter_map(named).collect::<BTreeMap<_, _>>().into_iter().collect()
        };
        let files = Files { snapshots: list("snapshot."), logs: list("log.") };
        let mut warnings = Vec::new();
        let read = |path: &Path| Ok(Bytes::copy_from_slice(&self.files[path]));
        replay::restore(&files, &read, without_logs, &mut warnings).map(|database| (database, warnings))
    }

    /// Checks that the files give the server's state, and returns the warnings.
    #[track_caller]
    fn check(&self) -> Vec<Warning> {
        let (found, warnings) = self.restore(false).expect("complete files");
        assert_eq!(state(&found), state(&self.database));
        warnings
    }
}

fn state(database: &Database) -> (&BTreeMap<String, ImportedNode>, &BTreeMap<SessionId, i32>, Zxid) {
    (&database.nodes, &database.sessions, database.zxid)
}

#[test]
fn a_fuzzy_snapshot_and_the_logs_give_the_last_state() {
    for seed in 0..SEEDS * 5 {
        let mut server = Server::new(seed);
        let first = server.fill_log();
        server.run(20);
        server.snapshot(seed as usize % 8);
        server.files.remove(&first);
        assert!(server.check().is_empty(), "seed {seed}");
        server.fill_log();
        server.next_epoch();
        server.fill_log();
        assert!(server.check().is_empty(), "seed {seed}");
        server.database.into_tree(0).expect("a valid tree");
    }
}

#[test]
fn a_missing_log_is_refused_also_at_the_end_of_an_epoch() {
    for seed in 0..SEEDS {
        let mut server = Server::new(seed);
        server.snapshot(0);
        let logs = [server.fill_log(), server.fill_log(), server.fill_log()];
        server.next_epoch();
        server.fill_log();
        for name in logs {
            let file = server.files.remove(&name).expect("a log");
            assert!(matches!(server.restore(true), Err(ReadError::Gap { .. })), "seed {seed}, {name:?}");
            server.files.insert(name, file);
        }
    }
}

#[test]
fn a_snapshot_needs_its_logs_unless_it_is_a_consistent_backup() {
    for (pace, is_alone) in [(0, true), (0, false), (3, true)] {
        let mut server = Server::new(1);
        if !is_alone {
            server.snapshot(0);
        }
        server.run(30);
        server.snapshot(pace);
        server.files.retain(|name, _| name.to_string_lossy().starts_with("snapshot"));
        match (pace, is_alone) {
            (0, true) => assert!(matches!(server.check()[..], [Warning::SnapshotOnly(30)])),
            (0, false) => {
                assert!(matches!(server.restore(false), Err(ReadError::NoLogs(30))));
                assert_eq!(state(&server.restore(true).expect("accepted").0), state(&server.database));
            }
            _ => assert!(matches!(server.restore(true), Err(ReadError::LogsEndEarly { .. }))),
        }
    }
}

#[test]
fn an_incomplete_snapshot_is_replaced_by_the_logs() {
    let mut server = Server::new(2);
    server.snapshot(0);
    let log = server.fill_log();
    let newest = server.snapshot(0);
    server.file(&newest).truncate(100);
    assert!(matches!(server.check()[..], [Warning::Snapshot(..)]));
    server.files.remove(&log);
    assert!(matches!(server.restore(true), Err(ReadError::LogsEndEarly { last: 0, needed: 30 })));
}

#[test]
fn a_torn_last_entry_is_left_out() {
    let mut server = Server::new(3);
    server.run(10);
    let before = server.database.clone();
    let name = server.log.clone().expect("a log");
    let start = server.file(&name).len();
    server.run(1);
    server.database = before;
    let whole = server.file(&name).clone();
    for (len, padding) in (start..whole.len()).flat_map(|len| [(len, 0), (len, 5000)]) {
        *server.file(&name) = BytesMut::from(&whole[..len]);
        server.file(&name).put_bytes(0, padding);
        assert!(
            server.check().iter().all(|warning| matches!(warning, Warning::TornTail(_, at) if *at == start))
        );
    }
}

#[test]
fn unknown_versions_and_types_are_named() {
    let mut server = Server::new(4);
    for name in [server.snapshot(0), server.fill_log()] {
        server.file(&name)[7] = 9;
        let message = server.restore(false).expect_err("an unknown version").to_string();
        assert!(message.starts_with(&format!("{} has format version 9", name.display())), "{message}");
        server.file(&name)[7] = 2;
    }
    let body = [&[0; 28][..], &77_i32.to_be_bytes()].concat();
    assert_eq!(txn_log::decode(body.into()).err(), Some(FormatError::TransactionType(77)));
}

#[test]
fn a_multi_applies_all_parts_or_none() {
    let create = |path: &str, creates: i32| {
        let fields = encode(|out| {
            out.string(path);
            out.buffer(None);
            out.acl(&Acl::open());
            out.bool(true);
            out.int(creates);
        });
        (op::CREATE, fields)
    };
    let mut server = Server::new(5);
    let session = SessionId::new(1);
    for parts in
        [[create("/a", 1), create("/b", 2)], [create("/c", 3), (txn_log::ERROR, encode(|out| out.int(-101)))]]
    {
        let fields = encode(|out| {
            out.length(parts.len());
            for (kind, fields) in &parts {
                out.int(*kind);
                out.buffer(Some(&fields[..]));
            }
        });
        server.commit(session, op::MULTI, &fields);
    }
    assert_eq!(server.database.children("/"), ["a", "b", "zookeeper"]);
    // Without the paths, as before ZooKeeper 3.6.
    server.commit(session, op::CLOSE_SESSION, &[]);
    assert_eq!(server.database.children("/"), ["zookeeper"]);
    assert!(server.check().is_empty());
}

#[test]
fn a_mutated_file_is_refused_or_changes_nothing() {
    for seed in 0..SEEDS {
        let mut server = Server::new(seed);
        server.run(20);
        let names = [server.snapshot(2), server.fill_log()];
        for name in names.iter().cycle().take(30) {
            let whole = server.file(name).clone();
            // A corrupt length or end of the last entry looks like a torn write.
            let at = server.rng.random_range(0..whole.len() - 150);
            let mask = server.rng.random_range(1..=u8::MAX);
            server.file(name)[at] ^= mask;
            super::fuzz(server.file(name));
            super::fuzz(&server.file(name)[at.min(28)..]);
            if let Ok((found, _)) = server.restore(false) {
                assert_eq!(state(&found), state(&server.database), "seed {seed}, {name:?}, byte {at}");
            }
            *server.file(name) = whole;
        }
    }
}

#[test]
fn acls_that_cannot_be_checked_admit_nobody() {
    let mut database = Database::initial();
    let node =
        ImportedNode { acl: acl("custom", "anyone").into(), ..ImportedNode::persistent(b"", Zxid::new(1)) };
    database.insert("/private".to_owned(), node);
    let expected = r#"ACLs of the unknown scheme "custom" admit nobody (nodes: 1, first: /private)"#;
    assert_eq!(access::warnings(&database), [expected]);
    let tree = database.into_tree(7).expect("a tree");
    assert_eq!(tree.get_data("/private", &[]).err(), Some(ErrorCode::NO_AUTH));
    assert_eq!(tree.zxid().raw(), 8 << 32);
}

#[test]
fn a_session_of_server_255_is_no_ttl() {
    let session = SessionId::new(0xff00_1234_5678_0001_u64.cast_signed());
    for lifetime in [
        ImportedNodeKind::Persistent,
        ImportedNodeKind::Container,
        ImportedNodeKind::Ttl(1),
        ImportedNodeKind::Ephemeral(session),
    ] {
        assert_eq!(lifetime_of(owner_of(lifetime)), lifetime);
    }
}
