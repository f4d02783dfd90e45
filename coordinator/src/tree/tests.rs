//! The tree's behaviour as clients and their test suites observe it.

use bytes::Bytes;
use loggos_protocol::ids::{SessionId, Zxid};
use loggos_protocol::zookeeper::{Acl, ErrorCode, EventType, Id, perms};
use proptest::prelude::*;

use super::{
    AppliedEntry, CommandResult, ConnectionFence, CreateKind, MultiOpResult, SessionStamp, Tree, TreeCommand,
    TreeEntry, TreeWrite, with_quotas,
};

struct Bench {
    tree: Tree,
    session: SessionId,
    begun: u8,
    time_ms: i64,
}

impl Bench {
    fn new() -> Self {
        let mut bench = Self { tree: Tree::default(), session: SessionId::new(0), begun: 0, time_ms: 1000 };
        bench.session = bench.begin();
        bench
    }

    fn begin(&mut self) -> SessionId {
        self.begun += 1;
        let password = [self.begun; 16];
        let fence = ConnectionFence(self.begun.into());
        let applied = self.apply(TreeCommand::CreateSession { timeout_ms: 1000, password, fence });
        applied.session().expect("a session")
    }

    fn apply(&mut self, command: TreeCommand) -> AppliedEntry {
        self.time_ms += 1;
        self.tree.apply(&TreeEntry { time_ms: self.time_ms, command })
    }

    fn write(&mut self, write: TreeWrite) -> Result<CommandResult, ErrorCode> {
        self.apply(self.command(vec![], write)).outcome
    }

    /// The command for `write` in the test's session, with the connection id and sequence number that the
    /// tree expects next.
    fn command(&self, ids: Vec<Id>, write: TreeWrite) -> TreeCommand {
        let stamp = self.tree.attachment(self.session).unwrap_or_default();
        TreeCommand::Write { session: self.session, stamp, ids, write }
    }

    fn create(&mut self, path: &str, kind: CreateKind) -> Result<String, ErrorCode> {
        match self.write(create(path, kind))? {
            CommandResult::Created { path, .. } => Ok(path),
            other => panic!("{other:?}"),
        }
    }
}

fn create(path: &str, kind: CreateKind) -> TreeWrite {
    TreeWrite::Create { path: path.to_owned(), data: Some(Bytes::from_static(b"x")), acl: Acl::open(), kind }
}

fn delete(path: &str, version: i32) -> TreeWrite {
    TreeWrite::Delete { path: path.to_owned(), version }
}

fn set(path: &str, version: i32) -> TreeWrite {
    TreeWrite::SetData { path: path.to_owned(), data: None, version }
}

use CreateKind::{Container, Ephemeral, Persistent, PersistentSequential, Ttl};

#[test]
fn the_first_error_is_the_one_that_zookeeper_gives() {
    let mut bench = Bench::new();
    bench.create("/a", Persistent).expect("new");
    bench.create("/a/e", Ephemeral).expect("new");
    assert_eq!(bench.create("/a", Persistent), Err(ErrorCode::NODE_EXISTS));
    assert_eq!(bench.create("/b/c", Persistent), Err(ErrorCode::NO_NODE));
    assert_eq!(bench.create("/a/e/c", Persistent), Err(ErrorCode::NO_CHILDREN_FOR_EPHEMERALS));
    assert_eq!(bench.create("/a/", Persistent), Err(ErrorCode::BAD_ARGUMENTS));
    let no_acl = TreeWrite::Create { path: "/x".to_owned(), data: None, acl: vec![], kind: Persistent };
    assert_eq!(bench.write(no_acl), Err(ErrorCode::INVALID_ACL));
    assert_eq!(bench.write(delete("/a", -1)), Err(ErrorCode::NOT_EMPTY));
    assert_eq!(bench.write(delete("/a", 7)), Err(ErrorCode::BAD_VERSION));
    assert_eq!(bench.write(delete("/zookeeper", -1)), Err(ErrorCode::BAD_ARGUMENTS));
    assert_eq!(bench.write(set("/a", 1)), Err(ErrorCode::BAD_VERSION));
    assert_eq!(bench.write(set("/none", -1)), Err(ErrorCode::NO_NODE));
    assert_eq!(bench.write(TreeWrite::Rejected(ErrorCode::BAD_ARGUMENTS)), Err(ErrorCode::BAD_ARGUMENTS));
}

#[test]
fn counters_and_numbers_are_zookeepers() {
    let mut bench = Bench::new();
    bench.create("/q", Persistent).expect("new");
    assert_eq!(bench.create("/q/n", PersistentSequential).as_deref(), Ok("/q/n0000000000"));
    assert_eq!(bench.create("/q/", PersistentSequential).as_deref(), Ok("/q/0000000001"));
    bench.write(delete("/q/n0000000000", -1)).expect("there");
    let stat = bench.tree.stat("/q").expect("there");
    assert_eq!((stat.cversion, stat.num_children, stat.version), (3, 1, 0));
    assert_eq!(stat.pzxid, bench.tree.zxid());
    assert_eq!(bench.create("/q/n", PersistentSequential).as_deref(), Ok("/q/n0000000002"));
    let before = bench.tree.zxid();
    bench.write(delete("/none", -1)).expect_err("isn't there");
    assert_eq!(bench.tree.zxid().raw(), before.raw() + 1, "a failed write takes a zxid");
}

#[test]
fn a_broker_learns_its_epoch_from_a_multi_as_kafka_does() {
    let mut bench = Bench::new();
    let parts =
        vec![create("/b", Ephemeral), TreeWrite::SetData { path: "/b".to_owned(), data: None, version: 0 }];
    let Ok(CommandResult::Parts(parts)) = bench.write(TreeWrite::Multi(parts)) else { panic!("a multi") };
    let MultiOpResult::Changed(stat) = &parts[1] else { panic!("{parts:?}") };
    assert_eq!((stat.czxid, stat.mzxid, stat.version), (bench.tree.zxid(), bench.tree.zxid(), 1));
    assert_eq!(stat.ephemeral_owner, bench.session);
}

#[test]
fn a_multi_is_all_or_nothing() {
    let mut bench = Bench::new();
    bench.create("/a", Persistent).expect("new");
    let before = (bench.tree.stat("/a"), bench.tree.node_count(), bench.tree.data_bytes());
    let parts = vec![create("/a/b", Ephemeral), delete("/a", -1), set("/a", -1)];
    let applied = bench.apply(bench.command(vec![], TreeWrite::Multi(parts)));
    let codes = [ErrorCode::OK, ErrorCode::NOT_EMPTY, ErrorCode::RUNTIME_INCONSISTENCY];
    assert_eq!(applied.outcome, Ok(CommandResult::Parts(codes.map(MultiOpResult::Failed).to_vec())));
    assert!(applied.events.is_empty());
    assert_eq!((bench.tree.stat("/a"), bench.tree.node_count(), bench.tree.data_bytes()), before);
    assert_eq!(bench.tree.ephemeral_count(), 0);
    assert_eq!(applied.zxid, bench.tree.zxid(), "the tree's zxid is that of the failed multi");
}

#[test]
fn a_multi_of_checks_and_sets_is_all_or_nothing() {
    let mut bench = Bench::new();
    bench.create("/a", Persistent).expect("new");
    let acl = Acl::open().into_iter().map(|acl| Acl { perms: perms::READ, ..acl }).collect();
    bench
        .write(TreeWrite::Create { path: "/read-only".to_owned(), data: None, acl, kind: Persistent })
        .expect("new");
    let before = bench.tree.stat("/a");
    let unwritable = ["/missing", "/read-only", "/a/", "/zookeeper/loggos/linger"].map(|path| set(path, -1));
    let stale = [set("/a", 7), TreeWrite::Check { path: "/a".to_owned(), version: 7 }];
    for failing in unwritable.into_iter().chain(stale) {
        for parts in [vec![set("/a", -1), failing.clone()], vec![failing.clone(), set("/a", -1)]] {
            bench.write(TreeWrite::Multi(parts)).expect("a result for each part");
            assert_eq!(bench.tree.stat("/a"), before, "{failing:?}");
        }
    }
}

#[test]
fn data_of_the_same_length_changes_no_clone_and_no_reply_and_is_rolled_back() {
    // Use data that is long enough for a read to share the node's memory instead of copying it.
    let data = |byte| Some(Bytes::from(vec![byte; 4096]));
    let fill = |byte| TreeWrite::SetData { path: "/a".to_owned(), data: data(byte), version: -1 };
    let mut bench = Bench::new();
    bench.create("/a", Persistent).expect("new");
    bench.write(fill(1)).expect("set");

    let clone = bench.tree.clone();
    bench.write(fill(2)).expect("set");
    assert_eq!(clone.data("/a"), data(1));

    let reply = bench.tree.data("/a");
    bench.write(fill(3)).expect("set");
    assert_eq!(reply, data(2));

    bench.write(fill(4)).expect("set");
    bench.write(TreeWrite::Multi(vec![fill(5), delete("/missing", -1)])).expect("a result for each part");
    assert_eq!(bench.tree.data("/a"), data(4));
}

#[test]
fn ephemerals_go_with_their_session_in_one_zxid() {
    let mut bench = Bench::new();
    bench.create("/a", Persistent).expect("new");
    bench.create("/a/one", Ephemeral).expect("new");
    bench.create("/a/two", Ephemeral).expect("new");
    let applied = bench.apply(TreeCommand::Expire { session: bench.session, epoch: 0 });
    let events: Vec<_> =
        applied.events.iter().map(|event| (event.event.event, event.event.path.as_str())).collect();
    let deleted = EventType::NodeDeleted;
    let children = EventType::NodeChildrenChanged;
    assert_eq!(events, [(deleted, "/a/one"), (children, "/a"), (deleted, "/a/two"), (children, "/a")]);
    assert_eq!(applied.ended, [bench.session]);
    assert_eq!(bench.create("/late", Persistent), Err(ErrorCode::SESSION_EXPIRED));
    let again = bench.apply(TreeCommand::Expire { session: bench.session, epoch: 0 });
    assert!(again.outcome.is_err() && again.ended.is_empty());
}

#[test]
fn acls_guard_reads_writes_and_events() {
    let mut bench = Bench::new();
    let me = Id { scheme: "digest".to_owned(), id: "me:hash".to_owned() };
    let acl = vec![Acl { perms: perms::ALL, id: me.clone() }];
    let write = TreeWrite::Create { path: "/mine".to_owned(), data: None, acl, kind: Persistent };
    let applied = bench.apply(bench.command(vec![], write));
    assert!(applied.events[0].readable_by(std::slice::from_ref(&me)) && !applied.events[0].readable_by(&[]));
    assert_eq!(bench.tree.get_data("/mine", &[]), Err(ErrorCode::NO_AUTH));
    assert_eq!(bench.tree.get_data("/mine", &[me]).map(|(data, _)| data), Ok(None));
    assert_eq!(bench.write(set("/mine", -1)), Err(ErrorCode::NO_AUTH));
}

#[test]
fn unused_containers_and_ttl_nodes_are_found_and_removed() {
    let mut bench = Bench::new();
    bench.create("/c", Container).expect("new");
    bench.create("/t", Ttl(5000)).expect("new");
    bench.create("/c/x", Persistent).expect("new");
    bench.write(delete("/c/x", -1)).expect("there");
    assert_eq!(bench.tree.removable(bench.time_ms, 10), ["/c"]);
    assert_eq!(bench.tree.removable(bench.time_ms + 6000, 10), ["/c", "/t"]);
    bench.apply(TreeCommand::Remove { path: "/t".to_owned() }).outcome.expect_err("not yet");
    bench.apply(TreeCommand::Remove { path: "/c".to_owned() }).outcome.expect("unused");
    assert_eq!(bench.tree.stat("/c"), None);
}

#[test]
fn a_container_that_holds_data_or_was_written_just_now_is_used() {
    let mut bench = Bench::new();
    let empty = |path: &str| TreeWrite::Create {
        path: path.to_owned(),
        data: None,
        acl: Acl::open(),
        kind: Container,
    };
    for path in ["/unused", "/new"] {
        bench.write(empty(path)).expect("new");
    }
    bench.create("/data", Container).expect("new");
    bench.time_ms += 299_000;
    bench.write(TreeWrite::SetData { path: "/new".to_owned(), data: None, version: -1 }).expect("there");
    assert_eq!(bench.tree.removable(bench.time_ms + 2000, 10), ["/unused"]);
    // Applying a `Remove` still deletes a container that has data, although the leader no longer proposes
    // that. So entries that earlier versions have logged replay with the same outcome.
    bench.time_ms += 2000;
    bench.apply(TreeCommand::Remove { path: "/data".to_owned() }).outcome.expect("older than five minutes");
}

#[test]
fn an_unenforced_quota_is_reported() {
    let mut bench = Bench::new();
    let data = |text: &'static str| Some(Bytes::from_static(text.as_bytes()));
    for (path, text) in [
        ("/a", ""),
        ("/zookeeper/quota/a", ""),
        ("/zookeeper/quota/a/zookeeper_limits", "count=-1,bytes=-1=;byteHardLimit=-1;countHardLimit=1"),
        ("/zookeeper/quota/a/zookeeper_stats", ""),
    ] {
        let path = path.to_owned();
        let acl = Acl::open();
        bench.write(TreeWrite::Create { path, data: data(text), acl, kind: Persistent }).expect("new");
    }
    let mut write = |bind: bool, path: &str| {
        let ids = with_quotas(&[Id { scheme: "ip".to_owned(), id: "::1".to_owned() }], bind);
        let applied = bench.apply(bench.command(ids, create(path, Persistent)));
        (applied.outcome.map(|_| ()), applied.over_quota)
    };
    assert_eq!(write(true, "/a/b"), (Err(ErrorCode::QUOTA_EXCEEDED), None));
    assert_eq!(write(false, "/a/b"), (Ok(()), Some("/a".to_owned())));
    assert_eq!(write(false, "/a/b"), (Err(ErrorCode::NODE_EXISTS), None));
    assert_eq!(write(false, "/b"), (Ok(()), None));
}

#[test]
fn each_entry_of_a_session_takes_effect_once_in_order_or_never() {
    let mut bench = Bench::new();
    let stamp = |fence, number| SessionStamp { fence: ConnectionFence(fence), number };
    let session = bench.session;
    let entry =
        |stamp, path| TreeCommand::Write { session, stamp, ids: vec![], write: create(path, Persistent) };
    let zxid = bench.tree.zxid();
    assert!(bench.apply(entry(stamp(1, 2), "/two")).skipped, "a gap: the first is missing");
    assert!(!bench.apply(entry(stamp(1, 1), "/one")).skipped);
    assert!(bench.apply(entry(stamp(1, 1), "/one")).skipped, "a repetition");
    assert!(!bench.apply(entry(stamp(1, 2), "/two")).skipped);
    assert_eq!(bench.tree.zxid().raw(), zxid.raw() + 2, "what is skipped takes no zxid");
    let attach = |before, fence| TreeCommand::Attach {
        session,
        before: ConnectionFence(before),
        fence: ConnectionFence(fence),
    };
    assert_eq!(bench.apply(attach(1, 7)).outcome, Ok(CommandResult::Session(session)));
    assert_eq!(bench.apply(attach(1, 8)).outcome, Err(ErrorCode::SESSION_MOVED));
    assert!(bench.apply(entry(stamp(1, 3), "/late")).skipped, "sealed by the attachment");
    assert!(!bench.apply(entry(stamp(7, 1), "/three")).skipped);
    assert_eq!(bench.apply(attach(1, 7)).outcome, Ok(CommandResult::Session(session)), "a repetition");
    assert!(bench.apply(entry(stamp(7, 1), "/three")).skipped, "which doesn't count anew");
    let begin = TreeCommand::CreateSession { timeout_ms: 1000, password: [1; 16], fence: ConnectionFence(1) };
    let again = bench.apply(begin);
    assert_eq!((again.session(), again.skipped), (Some(session), true), "one password, one session");
    assert_eq!(bench.tree.stat("/late"), None);
}

#[test]
fn what_a_former_leader_decided_alone_has_no_effect() {
    let mut bench = Bench::new();
    bench.tree.lead(5, 2000);
    let old = bench.apply(TreeCommand::Expire { session: bench.session, epoch: 4 });
    assert!(old.skipped && old.ended.is_empty());
    assert_eq!(bench.apply(TreeCommand::Expire { session: bench.session, epoch: 5 }).ended, [bench.session]);
    assert_eq!(Tree::restore(&bench.tree.snapshot()).map(|tree| tree.epoch()), Ok(5));
}

fn any_write() -> impl Strategy<Value = TreeWrite> {
    let path = prop_oneof![Just("/a"), Just("/b"), Just("/a/c"), Just("/a/d"), Just("/b/e")];
    let kind = prop_oneof![
        4 => Just(Persistent),
        2 => Just(Ephemeral),
        1 => Just(PersistentSequential),
        1 => Just(Container),
        1 => Just(Ttl(5)),
    ];
    let single = (path, kind, 0..5, -1..2i32).prop_map(|(path, kind, what, version)| match what {
        0 | 1 => create(path, kind),
        2 => delete(path, version),
        3 => set(path, version),
        _ => TreeWrite::Check { path: path.to_owned(), version },
    });
    prop_oneof![3 => single.clone(), 1 => prop::collection::vec(single, 0..4).prop_map(TreeWrite::Multi)]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn snapshots_and_entries_read_back(writes in prop::collection::vec((any_write(), 0..12u8), 0..60)) {
        let mut bench = Bench::new();
        for (write, dice) in writes {
            let command = match dice {
                0 => TreeCommand::Expire { session: bench.session, epoch: 0 },
                _ => bench.command(vec![], write),
            };
            let entry = TreeEntry { time_ms: bench.time_ms, command };
            let read = TreeEntry::decode(&entry.encode()).expect("ours");
            prop_assert_eq!(&read, &entry);
            bench.tree.apply(&read);
            if dice == 0 {
                bench.session = bench.begin();
            }
            let paths = bench.tree.ephemerals(bench.session, "/");
            prop_assert_eq!(paths.len(), bench.tree.ephemeral_count());
        }
        let restored = Tree::restore(&bench.tree.snapshot()).expect("whole");
        prop_assert_eq!(restored.digest(), bench.tree.digest());
        prop_assert_eq!(restored.zxid(), bench.tree.zxid());
        prop_assert_eq!(restored.data_bytes(), bench.tree.data_bytes());
        prop_assert_eq!(restored.ephemeral_count(), bench.tree.ephemeral_count());
    }

    #[test]
    fn children_are_those_whose_paths_say_so(
        made in prop::collection::vec(("[-/0ab]", "[-/0ab]{0,2}(/[0a])?", 0..24u8), 1..30),
        gone in prop::collection::vec(any::<prop::sample::Index>(), 0..8),
    ) {
        let mut bench = Bench::new();
        let mut all: Vec<String> = vec!["/".to_owned(), "/zookeeper".to_owned()];
        for (first, rest, below) in made {
            let path = format!("/{first}{rest}");
            let deep = (0..below).map(|number| format!("{path}/{number}"));
            for path in std::iter::once(path.clone()).chain(deep) {
                all.extend(bench.create(&path, CreateKind::Persistent));
            }
        }
        for index in gone {
            let path = index.get(&all).clone();
            if bench.write(delete(&path, -1)).is_ok() {
                all.retain(|other| *other != path);
            }
        }
        let restored = Tree::restore(&bench.tree.snapshot()).expect("whole");
        for path in &all {
            let mut names: Vec<&str> = all
                .iter()
                .filter_map(|other| super::path::split(other))
                .filter_map(|(parent, name)| (parent == path).then_some(name))
                .collect();
            names.sort_unstable();
            if path != "/zookeeper" {
                let (found, stat) = bench.tree.children(path, &[]).expect("open");
                prop_assert_eq!(&found, &names, "of {}", path);
                prop_assert_eq!(stat.num_children as usize, names.len());
                prop_assert_eq!(restored.children(path, &[]), Ok((found, stat)));
            }
        }
    }

    #[test]
    fn any_bytes_are_read_without_harm(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        let _ = TreeEntry::decode(&bytes);
        let _ = Tree::restore(&bytes);
    }
}

#[test]
fn a_corrupt_snapshot_is_rejected() {
    let mut bytes = Bench::new().tree.snapshot();
    assert_eq!(Tree::restore(&bytes).map(|tree| tree.zxid()), Ok(Zxid::new(1)));
    bytes[9] ^= 1;
    assert!(Tree::restore(&bytes).is_err());
}

#[test]
fn ephemeral_nodes_linger_when_their_session_expires_with_a_lock_delay() {
    let mut bench = Bench::new();
    let other = bench.session;
    bench.session = bench.begin();
    let set_linger = |data: &'static [u8]| TreeWrite::SetData {
        path: "/zookeeper/loggos/linger".to_owned(),
        data: Some(Bytes::from_static(data)),
        version: -1,
    };
    for wrong in [&b"60001"[..], b"-1", b"", b"soon"] {
        assert_eq!(bench.write(set_linger(wrong)), Err(ErrorCode::BAD_ARGUMENTS));
    }
    bench.write(set_linger(b"500")).expect("a valid setting");
    assert_eq!(bench.tree.setting(bench.session, super::SessionSetting::Linger).0, "500");
    assert_eq!(bench.tree.setting(other, super::SessionSetting::Linger).0, "0");
    for path in ["/a", "/b"] {
        bench.create(path, CreateKind::Ephemeral).expect("a node");
    }
    let dead = bench.session;
    let epoch = bench.tree.epoch();
    let applied = bench.apply(TreeCommand::Expire { session: dead, epoch });
    assert_eq!((applied.events, applied.ended), (vec![], vec![dead]));
    let ends = bench.time_ms + 500;
    assert_eq!(bench.tree.stat("/a").expect("it lingers").ephemeral_owner, dead);
    bench.session = other;
    assert_eq!(bench.create("/a/x", CreateKind::Persistent), Err(ErrorCode::NO_CHILDREN_FOR_EPHEMERALS));
    assert_eq!(bench.create("/a", CreateKind::Ephemeral), Err(ErrorCode::NODE_EXISTS));
    bench.tree = Tree::restore(&bench.tree.snapshot()).expect("a snapshot");
    // `/b` outlives its expired session because of the lock-delay. A client with the delete permission can
    // still delete it before the delay ends.
    bench.write(TreeWrite::Delete { path: "/b".to_owned(), version: -1 }).expect("gone");
    assert_eq!(["/a", "/b"].map(|path| bench.tree.lingers_until(path, dead)), [Some(ends), None]);
    let early = bench.apply(TreeCommand::Remove { path: "/a".to_owned() });
    assert_eq!(early.outcome, Err(ErrorCode::NOT_EMPTY));
    bench.time_ms = ends;
    bench.apply(TreeCommand::Remove { path: "/a".to_owned() }).outcome.expect("it goes");
    assert_eq!((bench.tree.stat("/a"), bench.tree.lingering().count()), (None, 0));
}

#[test]
fn after_a_rewind_new_nodes_get_its_time_and_old_ones_keep_their_ttl() {
    let mut bench = Bench::new();
    bench.time_ms = 86_400_000;
    bench.create("/ttl", CreateKind::Ttl(500)).expect("a node");
    bench.time_ms = 1999;
    let zxid = bench.tree.zxid();
    assert_eq!(bench.apply(TreeCommand::decode(&TreeCommand::Rewind.encode()).expect("valid")).zxid, zxid);
    bench.tree = Tree::restore(&bench.tree.snapshot()).expect("a snapshot");
    bench.create("/new", CreateKind::Ttl(500)).expect("a node");
    assert_eq!(bench.tree.stat("/new").expect("it exists").ctime_ms, 2001);
    assert_eq!(
        [2501, 2502, 86_400_100, 86_401_000].map(|now| bench.tree.removable(now, 9).len()),
        [0, 1, 1, 2]
    );
}

#[test]
fn a_closed_session_leaves_nothing_to_linger() {
    let mut bench = Bench::new();
    let data = Some(Bytes::from_static(b"500"));
    bench
        .write(TreeWrite::SetData { path: "/zookeeper/loggos/linger".to_owned(), data, version: -1 })
        .expect("a valid setting");
    bench.create("/a", CreateKind::Ephemeral).expect("a node");
    let stamp = bench.tree.attachment(bench.session).expect("a session");
    bench.apply(TreeCommand::Close { session: bench.session, stamp }).outcome.expect("closed");
    assert_eq!(bench.tree.stat("/a"), None);
}
