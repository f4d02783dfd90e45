//! Ownership of a bucket, rounds of snapshots, and garbage collection.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use loggos_harness::wire::Client;
use loggos_harness::zookeeper::ZooKeeper;
use loggos_harness::{DEADLINE, STEADY, Server, cluster, eventually, http_get};
use loggos_protocol::ids::{BrokerId, Offset, PartitionId, TopicId, TopicName};
use loggos_protocol::registry::record::Record;
use loggos_registry::{Op, Registry};
use loggos_tier::catalog::{self, Status};
use loggos_tier::pack::PackName;
use loggos_tier::snapshot::{self, PartitionSnapshot, Snapshot, SnapshotError};
use loggos_tier::store::{self, Store};
use loggos_tier::{Head, History, PartName, Stamp, TierError, heads, walk};
use tempfile::TempDir;
use tokio::runtime::Runtime;

use super::fixture::{EAGER, EARLIEST, EARLIEST_LOCAL, LATEST, Tiered, files};
use crate::support::doctor::{Doctor, Kind};
use crate::support::scratch::Scratch;

const FREQUENT: [&str; 2] = ["--set", "loggos.tier.snapshot.interval.ms=200"];
const FORGETFUL: [&str; 4] =
    ["--set", "loggos.tier.snapshot.interval.ms=200", "--set", "loggos.tier.snapshots.hours=0"];
const SCANNING: [&str; 2] = ["--set", "loggos.tier.orphan.scan.interval.ms=500"];
const REFUSED: &str = "uploads, evicts and collects nothing";

fn open(url: &str) -> Arc<dyn Store> {
    store::open(url).expect("a directory store")
}

fn with_registry<T>(coordinator: &str, work: impl AsyncFnOnce(&Registry) -> T) -> T {
    Runtime::new()
        .unwrap()
        .block_on(async { work(&Registry::connect(coordinator, DEADLINE).await.unwrap()).await })
}

fn coordinator(tiered: &Tiered) -> String {
    tiered.running().next().unwrap().addresses().coordinator.expect("a combined server").to_string()
}

fn request(tiered: &Tiered) -> Status {
    with_registry(&coordinator(tiered), async |registry| {
        catalog::request_snapshot(registry, catalog::Purpose::Check, DEADLINE).await.unwrap()
    })
}

/// Waits for a newest snapshot that `fits`.
fn snapshot_where(url: &str, what: &str, fits: impl Fn(&Snapshot) -> bool) -> Snapshot {
    let (store, mut found) = (open(url), None);
    eventually(what, || {
        let newest = snapshot::list(store.as_ref()).ok().and_then(|mut kept| kept.pop());
        found = newest.and_then(|newest| snapshot::load(store.as_ref(), newest.number).ok()).filter(&fits);
        found.is_some()
    });
    found.unwrap()
}

fn partition<'a>(snapshot: &'a Snapshot, topic: &str) -> Option<&'a PartitionSnapshot> {
    snapshot.topics.get(&TopicName::new(topic))?.partitions.get(&PartitionId::new(0))
}

fn exact_up_to(url: &str, topic: &str, end: i64) -> Snapshot {
    snapshot_where(url, "an exact snapshot has all records", |snapshot| {
        snapshot.inexact.is_empty() && partition(snapshot, topic).is_some_and(|one| one.tail.end.raw() == end)
    })
}

/// The offsets that a tail's batches cover.
fn tail_offsets(url: &str, PartitionSnapshot { head, tail, .. }: &PartitionSnapshot) -> Vec<i64> {
    let (batches, losses) = tail.read(head, &History::new(open(url))).unwrap();
    assert_eq!(losses, []);
    batches
        .iter()
        .flat_map(|batch| batch.header.base_offset.raw()..batch.header.next_offset().raw())
        .collect()
}

/// The claims, the kept snapshots, and what they reach.
fn reachable(store: &Arc<dyn Store>) -> Result<BTreeSet<String>, TierError> {
    let (header, history) =
        (snapshot::newest_header(store.as_ref())?.unwrap_or_default(), History::new(store.clone()));
    let mut names: BTreeSet<_> = header.claims.into_iter().map(snapshot::name).collect();
    for kept in header.kept {
        names.insert(snapshot::name(kept.number));
        for (_, _, one) in snapshot::load(store.as_ref(), kept.number)?.partitions() {
            names.extend(one.tail.packs.iter().map(|range| range.pack.to_string()));
            for head in one.tail.parts.iter().chain([&one.head]) {
                let parts = history.parts_from(head, head.start, usize::MAX)?;
                names.extend(parts.iter().map(|part| part.location.part.to_string()));
            }
        }
    }
    Ok(names)
}

fn wait_until_without_orphans(url: &str, foreign: &[&str]) {
    let store = open(url);
    eventually("the store has exactly the reachable objects", || {
        let paths =
            ["parts", "packs", "snapshots"].into_iter().flat_map(|name| files(Path::new(url).join(name)));
        let found: BTreeSet<_> =
            paths.map(|path| path.strip_prefix(url).unwrap().display().to_string()).collect();
        let foreign = foreign.iter().map(ToString::to_string);
        reachable(&store).is_ok_and(|names| found == names.into_iter().chain(foreign).collect())
    });
}

fn copy(from: &Path, to: &Path) {
    for file in files(from.to_owned()) {
        let target = to.join(file.strip_prefix(from).unwrap());
        std::fs::create_dir_all(target.parent().unwrap()).unwrap();
        std::fs::copy(file, target).unwrap();
    }
}

#[test]
fn tails_are_packed_once_and_an_idle_cluster_writes_nothing() {
    let tiered = Tiered::lone(&FREQUENT);
    tiered.cli("topic create quiet --partitions 1");
    tiered.cli("topic create local --partitions 1 --config remote.storage.enable=false --config remote.log.delete.on.disable=true");
    tiered.produce("local", 10);
    for _ in 0..3 {
        let end = tiered.produce("quiet", 100);
        let snapshot = exact_up_to(&tiered.url, "quiet", end);
        assert_eq!(tail_offsets(&tiered.url, partition(&snapshot, "quiet").unwrap()), Vec::from_iter(0..end));
    }
    assert_eq!((tiered.objects("packs").len(), tiered.objects("parts").len()), (3, 0));

    let store = open(&tiered.url);
    let status =
        || with_registry(&coordinator(&tiered), async |registry| catalog::status(registry).await.unwrap());
    eventually("a round confirms the newest snapshot without writing one", || {
        let confirmed = status().exact_current;
        confirmed > snapshot::list(store.as_ref()).unwrap().last().map(|newest| newest.time)
    });
    let idle = snapshot::list(store.as_ref()).unwrap().pop().unwrap().number;
    assert_eq!(request(&tiered).obstacle, None);
    assert!(snapshot::list(store.as_ref()).unwrap().pop().unwrap().number > idle, "a request forces one");

    let newest = exact_up_to(&tiered.url, "quiet", 300);
    assert_eq!(partition(&newest, "local").unwrap().tail.end, Offset::ZERO);
    let nodes = snapshot::load_nodes(store.as_ref(), newest.header.number, None).unwrap();
    assert!(
        nodes.contains_key("/brokers/topics/quiet/partitions/0/state")
            && nodes.contains_key("/config/topics/local")
    );
    assert!(!nodes.keys().any(|path| path.starts_with("/brokers/ids/") || path.starts_with("/tier")));
    assert!(
        http_get(tiered.servers[0].addresses().http, "/metrics")
            .1
            .contains("\nloggos_tier_exact_snapshot_age_seconds ")
    );
}

/// pulsar#9962
#[test]
fn a_deleted_topics_objects_go_with_the_last_snapshot_that_has_them() {
    let tiered = Tiered::lone(&FREQUENT);
    tiered.create("gone", "");
    let end = tiered.produce("gone", 300);
    tiered.wait_until_evicted("gone");
    exact_up_to(&tiered.url, "gone", end);
    assert!(!tiered.objects("parts").is_empty());
    tiered.cli("topic delete gone");
    snapshot_where(&tiered.url, "a snapshot lacks the topic", |snapshot| {
        partition(snapshot, "gone").is_none()
    });
    wait_until_without_orphans(&tiered.url, &[]);
    tiered.cli("config set loggos.tier.snapshots.hours=0");
    eventually("its parts and packs are gone", || {
        tiered.objects("parts").is_empty() && tiered.objects("packs").is_empty()
    });
    with_registry(&coordinator(&tiered), async |registry| {
        assert_eq!(registry.session().latest_children(heads::HEADS).await.unwrap(), [""; 0]);
    });
}

/// Removes a node and all below it in one write, and returns the writes that put them back.
async fn remove_by_hand(registry: &Registry, root: &str) -> Vec<Op> {
    let session = registry.session();
    let mut paths = vec![root.to_owned()];
    let mut backup = Vec::new();
    while let Some(path) = paths.get(backup.len()).cloned() {
        paths.extend(session.children(&path).await.unwrap().iter().map(|child| format!("{path}/{child}")));
        backup.push(Op::create(&path, session.get(&path).await.unwrap().unwrap().data));
    }

    let removals: Vec<_> = paths.into_iter().rev().map(|path| Op::Delete { path, version: None }).collect();
    session.multi(&removals).await.unwrap();
    backup
}

#[test]
fn a_topic_whose_nodes_vanish_keeps_its_history_and_offsets_until_an_operator_gives_them_up() {
    let tiered = Tiered::lone(&[&FORGETFUL[..], &SCANNING].concat());
    let server = &tiered.servers[0];
    tiered.create("orders", "");
    let end = tiered.produce("orders", 300);
    tiered.wait_until_evicted("orders");
    tiered.cli("group reset-offsets billing --topic orders:0 --to-offset 123 --execute");
    let remove = || {
        with_registry(&coordinator(&tiered), async |registry| {
            remove_by_hand(registry, "/brokers/topics/orders").await
        })
    };

    let backup = remove();
    assert!(Doctor::of(server).finds(Kind::TierGarbage).finding.contains("vanished"));
    with_registry(&coordinator(&tiered), async |registry| registry.session().multi(&backup).await.unwrap());
    eventually("the topic is back", || tiered.cli("topic list").contains("orders"));
    tiered.assert_history("orders", 0..end);
    assert!(tiered.cli("group describe billing").contains("123"));
    Doctor::of(server).no_longer_finds(Kind::TierGarbage);

    remove();
    let found = Doctor::of(server).finds(Kind::TierGarbage);
    let command = found.command("registry set").trim_start_matches("loggos ");
    Scratch::new().ok(&format!("{command} --coordinator {}", coordinator(&tiered)));
    found.goes();
    eventually("its parts are gone", || tiered.objects("parts").is_empty());
}

#[test]
fn removed_heads_cost_no_tiered_record_even_after_a_leader_has_begun_anew() {
    let mut tiered = Tiered::lone(&[&FORGETFUL[..], &SCANNING].concat());
    tiered.create("orders", "");
    let end = tiered.produce("orders", 300);
    tiered.wait_until_evicted("orders");
    // A periodic snapshot may be older than the heads, and then has all records without them.
    tiered.cli("tier snapshot");
    let parts = tiered.objects("parts");
    let snapshot = format!("tier snapshot --bootstrap {}", tiered.bootstrap());
    let refusal = ["heads of the topic orders were removed"];

    with_registry(&coordinator(&tiered), async |registry| remove_by_hand(registry, "/tier/heads").await);
    Scratch::new().run(&snapshot, 1, &refusal);

    tiered.servers[0].kill();
    tiered.servers[0].restart();
    tiered.produce("orders", 300);
    tiered.wait_until_evicted("orders");
    Scratch::new().run(&snapshot, 1, &refusal);
    assert!(parts.iter().all(|part| tiered.objects("parts").contains(part)));

    tiered.cli("topic fork orders rescued --at now");
    tiered.cli("topic delete orders");
    tiered.cli("tier snapshot");
    tiered.assert_history("rescued", 0..end);
}

#[test]
fn no_orphans_remain_after_retention_a_failover_and_deletions() {
    let mut tiered = Tiered::three(&[&FORGETFUL[..], &SCANNING].concat());
    let store = open(&tiered.url);
    for (topic, configs) in [("kept", ""), ("short", "retention.bytes=150000"), ("gone", ""), ("off", "")] {
        tiered.create(topic, configs);
        tiered.produce(topic, 200);
    }
    tiered.wait_until_evicted("kept");
    let id = exact_up_to(&tiered.url, "kept", 200).topics[&TopicName::new("kept")].id;
    // What a deposed leader, a topic deleted long ago and a failed round leave, and what other programs do.
    let stamp = Stamp { generation: 1, sequence: 1000, ..Stamp::default() };
    let part = |topic_id| PartName { topic_id, partition: PartitionId::new(0), stamp, random: 7 }.to_string();
    let pack = PackName { number: 1, broker: BrokerId::new(9), random: 7 }.to_string();
    let foreign = ["parts/notes.txt", "packs/1-1-notes", "snapshots/latest"];
    for name in [part(id), part(TopicId::from_bytes([7; 16])), pack].iter().map(String::as_str).chain(foreign)
    {
        store.put(name, "content".into()).unwrap();
    }
    let leader = tiered.leader("kept");
    tiered.servers[leader].kill();
    for topic in ["kept", "short", "gone", "short"] {
        tiered.produce(topic, 200);
        tiered.wait_until_evicted(topic);
    }
    tiered.cli("topic delete gone");
    tiered.alter("off", "remote.storage.enable=false remote.log.delete.on.disable=true");
    eventually("retention has deleted records", || tiered.offset("short", EARLIEST) > 0);
    snapshot_where(&tiered.url, "a snapshot has the changes", |snapshot| {
        partition(snapshot, "gone").is_none()
            && partition(snapshot, "off").is_some_and(|off| off.head.root.is_none())
    });
    eventually("only two topics have parts", || {
        BTreeSet::from_iter(tiered.objects("parts").iter().filter_map(|path| path.parent())).len() == 3
    });
    wait_until_without_orphans(&tiered.url, &foreign);
    assert_eq!(tiered.cli("consume kept --from beginning --stop-at-end").lines().count(), 400);
}

#[test]
fn a_dead_leader_makes_snapshots_inexact_and_the_last_exact_one_stays() {
    let dir = TempDir::with_prefix("loggos-tiering-").unwrap();
    let url = dir.path().display().to_string();
    let options = [&["--tier", &url], &EAGER[..], &FORGETFUL].concat();
    // A new controller would lose a round, so only the leader's session may expire.
    let steady = [&["--tier", &url], &STEADY[..], &FORGETFUL].concat();
    let mut tiered = Tiered {
        servers: vec![Server::start(&[&steady[..], &["--broker-id", "1"]].concat())],
        url: url.clone(),
        dir,
    };
    let ensemble = coordinator(&tiered);
    tiered
        .servers
        .push(Server::start(&[&options[..], &["--broker-id", "2", "--coordinator", &ensemble]].concat()));
    // Snapshots expire only while another broker confirms the controller's clock.
    tiered.servers.extend(cluster::brokers(&ensemble, 1, &steady));
    Client::connect(&tiered.servers[0]).create("lone", &[2], &[]);
    let end = tiered.produce("lone", 100);
    exact_up_to(&tiered.url, "lone", end);
    tiered.servers[1].kill();
    for _ in 0..4 {
        assert!(request(&tiered).inexact[0].starts_with("lone-0: "));
    }
    let inexact = snapshot_where(&tiered.url, "an inexact snapshot", |snapshot| !snapshot.inexact.is_empty());
    assert_eq!(tail_offsets(&tiered.url, partition(&inexact, "lone").unwrap()), Vec::from_iter(0..end));
    snapshot_where(&tiered.url, "the last exact snapshot and the newest three are kept", |snapshot| {
        snapshot.header.kept.iter().map(|kept| kept.is_exact).eq([true, false, false, false])
    });
    tiered.servers[1].restart();
    exact_up_to(&tiered.url, "lone", tiered.produce("lone", 100));
}

#[test]
fn a_second_cluster_on_a_bucket_changes_nothing_there() {
    let first = Tiered::lone(&FREQUENT);
    let cluster_id = snapshot_where(&first.url, "a snapshot", |_| true).header.cluster_id;
    let second = Tiered::start(1, Some(&first.url), &[&FORGETFUL[..], &SCANNING].concat());
    for tiered in [&second, &first] {
        tiered.create("events", "");
        tiered.produce("events", 100);
    }
    second.servers[0].logs(&[REFUSED, "another cluster", &cluster_id]);
    first.wait_until_evicted("events");
    assert!(request(&second).obstacle.unwrap().contains("another cluster"));
    wait_until_without_orphans(&first.url, &[]);
    assert_eq!(second.offset("events", EARLIEST_LOCAL), 0);
    assert_eq!(second.servers[0].log().matches(REFUSED).count(), 1);
}

#[test]
fn of_a_cluster_and_its_clone_only_one_goes_on() {
    let mut original = Tiered::lone(&FREQUENT);
    original.create("events", "");
    exact_up_to(&original.url, "events", original.produce("events", 100));
    original.servers[0].stop();
    let dir = TempDir::with_prefix("loggos-clone-").unwrap();
    copy(original.servers[0].data_dir(), dir.path());
    original.servers[0].restart();
    (0..2).for_each(|_| assert_eq!(request(&original).obstacle, None));
    let clone = Server::start_in(dir.path(), &[&["--tier", &original.url], &EAGER[..], &FREQUENT].concat());
    clone.logs(&[REFUSED, "a clone of the cluster"]);
    assert_eq!(request(&original).obstacle, None);
}

#[test]
fn a_broker_with_another_directory_uploads_and_evicts_nothing() {
    let mut tiered = Tiered::lone(&[&["--broker-id", "1"][..], &FREQUENT].concat());
    snapshot_where(&tiered.url, "a snapshot", |_| true);
    let other = tiered.dir.path().join("other").display().to_string();
    let options = [&["--tier", &other], &EAGER[..], &FREQUENT].concat();
    tiered.servers.extend(cluster::brokers(&coordinator(&tiered), 1, &options));
    tiered.servers[1].logs(&[REFUSED, "all brokers need the same --tier"]);
    let mut client = Client::connect(&tiered.servers[0]);
    for (topic, broker) in [("there", 11), ("here", 1)] {
        client.create(topic, &[broker], &[("local.retention.ms", "1")]);
        tiered.produce(topic, 100);
    }
    tiered.wait_until_evicted("here");
    let inexact = request(&tiered).inexact;
    assert!(
        matches!(&inexact[..], [one] if one.starts_with("there-0: broker 11: this broker's store lacks")),
        "{inexact:?}"
    );
    assert_eq!((tiered.offset("there", EARLIEST_LOCAL), files(other.into()).len()), (0, 0));
}

#[test]
fn ownership_is_not_assumed_during_an_outage_at_the_start_and_returns_after_it() {
    let mut tiered = Tiered::lone(&FREQUENT);
    tiered.create("events", "");
    exact_up_to(&tiered.url, "events", 0);
    tiered.servers[0].stop();
    let (snapshots, aside) = (Path::new(&tiered.url).join("snapshots"), tiered.dir.path().join("aside"));
    std::fs::rename(&snapshots, &aside).unwrap();
    std::fs::write(&snapshots, "no directory").unwrap();
    tiered.servers[0].restart();
    tiered.produce("events", 100);
    tiered.servers[0].logs(&[REFUSED, "unavailable"]);
    assert!(request(&tiered).obstacle.is_some() && tiered.objects("parts").is_empty());
    std::fs::remove_file(&snapshots).unwrap();
    std::fs::rename(&aside, &snapshots).unwrap();
    tiered.wait_until_evicted("events");
    exact_up_to(&tiered.url, "events", tiered.offset("events", LATEST));
}

#[test]
fn securing_a_cluster_seals_its_snapshots_and_drops_those_in_the_clear() {
    let dir = TempDir::with_prefix("loggos-tiering-").unwrap();
    let (url, scratch) = (dir.path().join("store").display().to_string(), Scratch::new());
    let secret = dir.path().join("secret").display().to_string();
    std::fs::write(&secret, loggos_trust::ClusterSecret::generate().to_text().as_bytes()).unwrap();
    // Replacing the secret can interrupt a round, whose pack only a scan collects.
    let server =
        Server::start(&[&["--tier", &url, "--secret", &secret], &STEADY[..], &FREQUENT, &SCANNING].concat());
    let (store, own) = (open(&url), server.as_server());
    scratch.ok(&format!("user create shop --produce orders {own}"));
    snapshot_where(&url, "a snapshot in the clear", |snapshot| snapshot.header.secret_id.is_none());
    scratch.ok(&format!("security required --yes {own}"));
    scratch.ok(&format!("secret replace --yes {own}"));
    let secret = || server.credentials().secret().clone();
    let sealed = snapshot_where(&url, "all kept snapshots are sealed", |snapshot| {
        snapshot.header.secret_id == Some(secret().ids()[0].clone())
            && snapshot.header.kept.iter().all(|kept| kept.is_sealed)
    });
    wait_until_without_orphans(&url, &[]);
    let mut nodes = None;
    eventually("the newest snapshot is opened", || {
        // A snapshot may be collected while it is listed.
        let number = snapshot::list(store.as_ref())
            .unwrap_or_default()
            .pop()
            .map_or(sealed.header.number, |newest| newest.number);
        let is_sealed =
            matches!(snapshot::load_nodes(store.as_ref(), number, None), Err(SnapshotError::Sealed { .. }));
        nodes = snapshot::load_nodes(store.as_ref(), number, Some(&secret())).ok().filter(|_| is_sealed);
        nodes.is_some()
    });
    assert!(nodes.unwrap().contains_key("/config/users/shop"));
}

/// One write sets a transaction and an offset to the same number, among more offsets than one request holds.
fn walks_are_exact_while_transactions_run(coordinator: &str) {
    with_registry(coordinator, async |registry| {
        let session = registry.session();
        let parent = format!("/consumers/{}/offsets/t", "g".repeat(1000));
        let busy = [format!("{parent}/0"), "/transactions/ff/id".to_owned()];
        for path in &busy {
            session.create_path(path).await.unwrap();
        }
        for batch in Vec::from_iter(1..1200).chunks(300) {
            let ops: Vec<_> = batch
                .iter()
                .map(|at| Op::create(format!("{parent}/{at}"), vec![b'0'; 20_000 / at]))
                .collect();
            session.multi(&ops).await.unwrap();
        }
        let commit = async |number: u32| {
            let set = |path: &String| Op::Set {
                path: path.clone(),
                data: number.to_string().into(),
                version: None,
            };
            session.multi(&busy.each_ref().map(set)).await.unwrap();
        };
        let transact = async {
            for number in 0..u32::MAX {
                commit(number).await;
            }
        };
        let walk = async {
            for _ in 0..3 {
                let draft = walk::draft(session).await.unwrap();
                assert_eq!(draft.snapshot.inexact, []);
                assert_eq!(draft.nodes[&busy[0]], draft.nodes[&busy[1]]);
                assert_eq!(draft.nodes.keys().filter(|path| path.starts_with(&parent)).count(), 1201);
            }
        };
        tokio::select! { () = transact => {}, () = walk => {} }

        // Together they exceed a response.
        for at in 0..6 {
            session.create_path("/config/users").await.unwrap();
            session.create_if_absent(&format!("/config/users/{at}"), &vec![1; 900_000]).await.unwrap();
        }
        let head = heads::path(TopicId::from_bytes([1; 16]), PartitionId::new(0));
        session.create_path(&heads::topic_path(TopicId::from_bytes([1; 16]))).await.unwrap();
        session.create_if_absent(&head, &Head::default().to_bytes()).await.unwrap();
        assert_eq!(walk::draft(session).await.unwrap().nodes["/config/users/5"].len(), 900_000);
        assert_eq!(walk::all_heads(session).await.unwrap().len(), 1);
    });
}

#[test]
fn a_walk_is_exact_while_transactions_run() {
    let server = Server::start(&[]);
    walks_are_exact_while_transactions_run(&format!("{}/own", server.addresses().coordinator.unwrap()));
}

#[test]
#[ignore = "needs ZooKeeper: make interop"]
fn interop_snapshots_on_an_external_zookeeper_are_exact() {
    let Some(zookeeper) = ZooKeeper::start() else { return };
    walks_are_exact_while_transactions_run(&format!("{}/own", zookeeper.address()));
    let dir = TempDir::with_prefix("loggos-tiering-").unwrap();
    let url = dir.path().display().to_string();
    let servers =
        cluster::brokers(&zookeeper.address(), 2, &[&["--tier", &url], &EAGER[..], &FORGETFUL].concat());
    let tiered = Tiered { servers, url, dir };
    tiered.create("events", "");
    let end = tiered.produce("events", 200);
    tiered.wait_until_evicted("events");
    exact_up_to(&tiered.url, "events", end);
    tiered.cli("topic delete events");
    eventually("its parts are gone", || tiered.objects("parts").is_empty());
}

#[test]
#[ignore = "takes a minute: make chaos"]
fn chaos_of_a_snapshot_of_ten_thousand_partitions() {
    let tiered = Tiered::lone(&["--set", "loggos.tier.snapshot.interval.ms=3600000"]);
    (0..10).for_each(|at| drop(tiered.cli(&format!("topic create wide{at} --partitions 1000"))));
    tiered.cli("perf produce wide0 --records 20000 --size 100");
    eventually(
        "a snapshot is exact",
        || matches!(request(&tiered), Status { obstacle: None, inexact, .. } if inexact.is_empty()),
    );
    let snapshot = snapshot_where(&tiered.url, "a snapshot", |snapshot| snapshot.inexact.is_empty());
    assert_eq!(snapshot.partitions().count(), 10_000);
    assert_eq!(snapshot.partitions().map(|(_, _, one)| one.tail.end.raw()).sum::<i64>(), 20_000);
    let began = std::time::Instant::now();
    request(&tiered);
    let bytes = tiered.objects("snapshots").pop().unwrap().metadata().unwrap().len();
    eprintln!("a round took {:?}, and its snapshot has {bytes} bytes", began.elapsed());
}
