//! `loggos restore`, after the loss of every data directory.

use std::time::Duration;

use loggos_client::{Message, TransactionError, TransactionalConfig, TransactionalProducer};
use loggos_harness::brokers::Brokers;
use loggos_harness::share::{ACCEPT, RELEASE, ack};
use loggos_harness::{DEADLINE, Minio, Server, StoreFault, StoreProxy, eventually, loggos, loggos_ok};
use loggos_registry::Registry;
use loggos_tier::snapshot;
use rand::RngExt;
use tempfile::TempDir;
use tokio::runtime::Runtime;

use super::fixture::{EAGER, EARLIEST, EARLIEST_LOCAL, LATEST, LATEST_TIERED, Tiered, files, value};
use super::transfers;
use crate::queues::fixture::{Queue, attempt};
use crate::support::random::seeded;
use crate::support::requests::create_on;
use crate::support::scratch::Scratch;

const FREQUENT: [&str; 4] =
    ["--set", "loggos.tier.snapshot.interval.ms=500", "--set", "group.consumer.heartbeat.interval.ms=100"];
/// On a busy machine, elections would interrupt the rounds, and a failed worker would keep its partition for
/// most of a deadline.
const UNDER_TRAFFIC: [&str; 6] = [
    "--lease-ms",
    "1500",
    "--set",
    "group.consumer.min.session.timeout.ms=10000",
    "--set",
    "group.consumer.session.timeout.ms=10000",
];
pub(super) const ON_REQUEST: [&str; 2] = ["--set", "loggos.tier.snapshot.interval.ms=3600000"];

/// A directory store that outlives its clusters, and its URL.
pub(super) fn store() -> (TempDir, String) {
    let dir = TempDir::with_prefix("loggos-store-").expect("a directory");
    let url = dir.path().display().to_string();
    (dir, url)
}

/// The command line that restores into the cluster of `server`, without waiting for the old owner.
fn restore(url: &str, server: &Server) -> String {
    format!("restore {url} --force {}", server.as_server())
}

/// A new cluster, restored by a command that says `words`.
pub(super) fn restored(count: usize, url: &str, options: &[&str], words: &[&str]) -> Tiered {
    let cluster = Tiered::start(count, Some(url), options);
    eventually("all brokers are live", || cluster.cli("broker list").lines().count() > count);
    Scratch::new().run(&restore(url, &cluster.servers[0]), 0, words);
    cluster
}

fn run(line: &str) -> String {
    loggos_ok(&line.split_whitespace().collect::<Vec<_>>())
}

pub(super) fn take_exact_snapshot(server: &Server) {
    let data_dir = server.data_dir().to_string_lossy();
    eventually("an exact snapshot", || {
        let output = loggos(&["tier", "snapshot", "--data-dir", &data_dir]);
        eprint!("{}", String::from_utf8_lossy(&output.stderr));
        output.status.success()
    });
}

/// A cluster that dies server by server may leave an inexact snapshot, which the restore passes over.
fn restored_with_transfers(count: usize, url: &str) -> Tiered {
    let cluster = Tiered::start(count, Some(url), &[&FREQUENT[..], &UNDER_TRAFFIC].concat());
    eventually("all brokers are live", || cluster.cli("broker list").lines().count() > count);
    let kept = snapshot::list(&*loggos_tier::store::open(url).expect("a store")).expect("snapshots");
    let output = loggos(&Vec::from_iter(restore(url, &cluster.servers[0]).split_whitespace()));
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(said.contains("groups: 1, transactional ids: 3") && said.contains("are served"), "{output:?}");
    assert!(output.status.success() || kept.last().is_some_and(|last| !last.is_exact), "{output:?}");
    cluster
}

/// Loses a cluster under traffic, and restores it into one of each of the sizes in turn.
fn transfers_balance(url: &str, sizes: impl IntoIterator<Item = usize>) {
    let (mut cluster, mut balanced) =
        (Tiered::start(3, Some(url), &[&FREQUENT[..], &UNDER_TRAFFIC].concat()), 0);
    transfers::create_topics(&cluster);
    let mut random = seeded("losses");
    for size in sizes {
        let traffic = transfers::start(&cluster);
        let committed = transfers::wait_for(&cluster, balanced + 10);
        take_exact_snapshot(&cluster.servers[0]);
        transfers::wait_for(&cluster, committed + random.random_range(0..30));
        drop(cluster);
        drop(traffic);
        cluster = restored_with_transfers(size, url);
        balanced = transfers::assert_balanced(&cluster);
        assert!(
            balanced >= committed,
            "{committed} transfers were committed before the snapshot, not {balanced}"
        );
        eprintln!("{balanced} transfers balance on {size} servers");
    }
}

#[test]
fn transfers_balance_after_three_servers_are_restored_into_one_and_that_into_three() {
    let (_dir, url) = store();
    transfers_balance(&url, [1, 3]);
}

fn many_restores() -> impl Iterator<Item = usize> {
    let count = loggos_seeds::number("LOGGOS_RESTORES").unwrap_or(10) as usize;
    std::iter::repeat_n(3, count)
}

#[test]
#[ignore = "takes minutes: make chaos"]
fn chaos_of_restores_from_a_directory() {
    let (_dir, url) = store();
    transfers_balance(&url, many_restores());
}

#[test]
#[ignore = "takes minutes, and needs MinIO: make chaos"]
fn chaos_of_restores_from_minio() {
    let Some(minio) = Minio::start() else { return };
    transfers_balance(&minio.url("restores"), many_restores());
}

#[test]
#[ignore = "takes minutes, and needs MinIO: make chaos"]
fn chaos_of_servers_and_minio_ends_in_a_restore_that_balances() {
    let Some(minio) = Minio::start() else { return };
    let (proxy, mut random) = (StoreProxy::start(minio.address()), seeded("faults"));
    let url = format!("{}&timeout=3s", proxy.url("chaos"));
    let mut cluster = Tiered::start(
        3,
        Some(&url),
        &[&FREQUENT[..], &["--set", "loggos.tier.orphan.scan.interval.ms=5000"]].concat(),
    );
    transfers::create_topics(&cluster);
    let seconds = loggos_seeds::number("LOGGOS_CHAOS_SECONDS").unwrap_or(120);
    let traffic = transfers::start(&cluster);
    let (began, mut committed) = (std::time::Instant::now(), 0);
    while began.elapsed().as_secs() < seconds {
        transfers::add_orders(&cluster);
        committed = transfers::wait_for(&cluster, committed + 10);
        let faults = [
            StoreFault::None,
            StoreFault::Throttle,
            StoreFault::Hang,
            StoreFault::Drop,
            StoreFault::LoseResponse,
        ];
        proxy.set(faults[random.random_range(0..faults.len())]);
        let victim = &mut cluster.servers[random.random_range(0..3)];
        if random.random() {
            victim.kill();
        } else {
            victim.stop();
        }
        std::thread::sleep(Duration::from_millis(random.random_range(0..6000)));
        victim.restart();
        proxy.set(StoreFault::None);
    }
    take_exact_snapshot(&cluster.servers[0]);
    drop((cluster, traffic));
    run(&format!("tier verify {url} --all"));
    let balanced = transfers::assert_balanced(&restored_with_transfers(3, &url));
    assert!(balanced >= committed, "{balanced} of {committed} transfers are restored");
}

async fn send(producer: &mut TransactionalProducer, value: &str) -> Result<(), TransactionError> {
    let delivery = producer.queue(&"seam".into(), None, Message::of(value.to_owned())).await?;
    delivery.await.expect("it is written");
    Ok(())
}

/// With redpanda#4840 and redpanda#7819.
#[test]
fn history_is_readable_from_the_log_start_and_no_aborted_record_appears_at_the_seam() {
    let ((_dir, url), runtime, scratch) = (store(), Runtime::new().expect("a runtime"), Scratch::new());
    let old = Tiered::start(1, Some(&url), &ON_REQUEST);
    let produce = |cluster: &Tiered, line: &str, input: &str| {
        scratch.produce(&format!("{line} -b {}", cluster.bootstrap()), input);
    };
    let producer = |cluster: &Tiered, id: &str| {
        let config = TransactionalConfig::new(&cluster.bootstrap(), id);
        runtime.block_on(TransactionalProducer::init(config)).expect("a producer")
    };
    old.create("history", "");
    old.produce("history", 300);
    old.wait_until_evicted("history");
    old.cli("topic delete-records history --before 42 --execute");
    old.alter("history", "local.retention.ms=-2");
    old.produce("history", 10);
    old.create("seam", "");
    let (mut aborted, mut open) = (producer(&old, "aborted"), producer(&old, "open"));
    produce(&old, "seam", "first\n");
    let written = runtime.block_on(async {
        send(&mut aborted, "aborted in a part").await?;
        send(&mut open, "open").await?;
        send(&mut aborted, "aborted in the tail").await?;
        aborted.abort().await?;
        send(&mut aborted, "committed").await?;
        aborted.commit().await
    });
    written.expect("transactions");
    eventually("a part ends within the aborted transaction", || old.offset("seam", LATEST_TIERED) == 1);
    old.cli(
        "topic create prices --partitions 1 --config cleanup.policy=compact --config local.retention.ms=1",
    );
    produce(&old, "prices -K :", "tea:1\nrum:2\n");
    eventually("the prices are in a part", || old.offset("prices", LATEST_TIERED) == 1);
    produce(&old, "prices -K :", "tea:3\n");
    old.cli("topic create local --partitions 1 --config remote.storage.enable=false");
    old.produce("local", 5);
    old.cli("group reset-offsets readers -t local -t history --to-latest --execute");
    take_exact_snapshot(&old.servers[0]);
    drop((old, aborted, open));

    let drill = Tiered::start(1, Some(&url), &ON_REQUEST);
    scratch.ok(&format!("restore {url} --read-only {}", drill.servers[0].as_server()));
    let rehearsed =
        |topic: &str| drill.cli(&format!("consume {topic} --from beginning --stop-at-end --read-committed"));
    assert_eq!(rehearsed("seam"), "first\ncommitted\n");
    assert!(rehearsed("prices").ends_with("2\n3\n") && rehearsed("history").lines().eq((42..310).map(value)));

    let new = restored(1, &url, &ON_REQUEST, &["come back empty: local", "readers in local-0 from 5 to 0"]);
    let read =
        |topic: &str| new.cli(&format!("consume {topic} --from beginning --stop-at-end --read-committed"));
    assert_eq!((new.offset("history", EARLIEST), new.produce("history", 5)), (42, 315));
    assert!(read("history").lines().eq((42..315).map(value)));
    assert_eq!(new.cli("consume history --group readers --stop-at-end").lines().count(), 5);
    let mut again = producer(&new, "open");
    runtime.block_on(async { send(&mut again, "last").await.and(again.commit().await) }).expect("a commit");
    eventually("the last commit is stable", || read("seam").contains("last"));
    assert_eq!(read("seam"), "first\ncommitted\nlast\n");
    assert!(read("prices").ends_with("2\n3\n"));
    assert_eq!(new.offset("prices", EARLIEST_LOCAL), 0);
    assert_eq!(new.offset("local", LATEST), 0);
}

#[test]
fn a_share_group_resumes_its_unfinished_records_with_its_configs() {
    let (_dir, url) = store();
    let old = Tiered::start(1, Some(&url), &ON_REQUEST);
    let limit = [("share.delivery.count.limit", "2")];
    let queues = [("tiered", "true"), ("local", "false")].map(|(name, is_tiered)| {
        let queue = Queue::on(&old.bootstrap(), name, 1, &[("remote.storage.enable", is_tiered)], &limit);
        queue.produce(0..1500);
        let mut member = queue.join();
        member.acquire(1500);
        // So many holes need a base.
        let acks: Vec<_> =
            (0..1500).map(|at| ack(at..=at, if at % 2 == 0 { RELEASE } else { ACCEPT })).collect();
        member.acknowledge(&acks);
        queue
    });
    take_exact_snapshot(&old.servers[0]);
    drop(old);

    let new = restored(1, &url, &ON_REQUEST, &["local in local-0 from 1500 to 0"]);
    let brokers = Brokers::new(&new.bootstrap());
    let [tiered, local] = queues.map(|queue| Queue { brokers: brokers.clone(), ..queue });
    assert_eq!(tiered.progress(), (0, 750));
    let mut member = tiered.join();
    assert_eq!(member.acquire(2), attempt([0, 2], 2));
    member.acknowledge(&[ack(0..=0, RELEASE)]);
    eventually("the restored limit archives the record", || tiered.progress() == (2, 749));
    local.produce(0..2);
    assert_eq!(local.join().acquire(2), attempt(0..2, 1));
}

#[test]
fn refusals_and_dry_runs_change_nothing_and_the_old_cluster_stops_uploading() {
    let ((_dir, url), (_other_dir, other_url), scratch) = (store(), store(), Scratch::new());
    let old = Tiered::start(1, Some(&url), &ON_REQUEST);
    old.cli("topic create orders --partitions 1");
    old.produce("orders", 10);
    take_exact_snapshot(&old.servers[0]);
    let (mut new, objects) = (Server::start(&EAGER), files(url.clone().into()));
    scratch.run(&restore(&other_url, &new), 1, &["has no snapshot"]);
    scratch.run(&restore(&url, &old.servers[0]), 1, &["needs a new cluster"]);
    scratch.run(&restore(&url, &new), 1, &["has no --tier"]);
    new = Server::start(&[&EAGER[..], &["--tier", &other_url]].concat());
    scratch.run(&restore(&url, &new), 1, &[&format!("has --tier {other_url}")]);
    new = Server::start(&[&EAGER[..], &["--tier", &url]].concat());
    let line = restore(&url, &new);
    run(&format!("topic create early {}", new.as_server()));
    scratch.run(&line, 1, &["has topics (early)"]);
    run(&format!("topic delete early {}", new.as_server()));
    eventually("the topic is gone", || {
        run(&format!("registry ls /brokers/topics {}", new.as_server())).is_empty()
    });
    scratch.run(&format!("{line} --at 1h"), 1, &["no kept snapshot is that old"]);
    scratch.run(&format!("{line} --at yesterday"), 2, &["is no time"]);
    scratch.run(&format!("{line} --dry-run"), 0, &["Topics: 1, partitions: 1", "Nothing was changed"]);
    let pack = old.objects("packs").pop().expect("a pack");
    let intact = std::fs::read(&pack).expect("a pack");
    std::fs::write(&pack, vec![0; intact.len()]).expect("writable");
    scratch.run(&format!("{line} --dry-run"), 1, &["orders-0, offsets 0-9", "is corrupt"]);
    std::fs::write(&pack, intact).expect("writable");
    assert_eq!(files(url.clone().into()), objects);
    assert_eq!(run(&format!("registry ls /brokers/topics {}", new.as_server())), "");

    scratch.run(&line, 0, &["All partitions are served"]);
    scratch.run(&line, 0, &["already"]);
    take_exact_snapshot(&new);
    scratch.run(&format!("tier snapshot -b {}", old.bootstrap()), 1, &["owns it now"]);
    assert_eq!(run(&format!("consume orders --stop-at-end {}", new.as_server())).lines().count(), 10);
}

#[test]
fn an_inexact_snapshot_is_restored_with_its_short_partitions_listed_and_lowers_offsets() {
    let ((_dir, url), scratch) = (store(), Scratch::new());
    let (first, mut second) = Server::pair(&[&["--tier", &url], &ON_REQUEST[..], &EAGER[..]].concat());
    let here = format!("-b {}", first.bootstrap());
    eventually("both brokers are live", || run(&format!("broker list {here}")).lines().count() > 2);
    create_on(&first, "orders", &[2], "1");
    scratch.produce(&format!("orders {here}"), "1\n2\n");
    take_exact_snapshot(&first);
    scratch.produce(&format!("orders {here}"), "3\n");
    run(&format!("group reset-offsets readers -t orders --to-latest --execute {here}"));
    second.kill();
    scratch.run(&format!("tier snapshot {here}"), 1, &["inexact"]);
    drop(first);
    let new = Tiered::start(1, Some(&url), &ON_REQUEST);
    let line = restore(&url, &new.servers[0]);
    scratch.run(&format!("{line} --dry-run"), 1, &["groups: 1", "orders-0, any offsets from 2 on"]);
    scratch.run(&line, 1, &["orders-0, any offsets from 2 on", "readers in orders-0 from 3 to 2"]);
    assert_eq!(new.cli("consume orders --stop-at-end"), "1\n2\n");
}

#[test]
fn a_killed_restore_keeps_the_backup_and_can_be_repeated() {
    const TOPICS: usize = 20;
    let ((_dir, url), runtime, scratch) = (store(), Runtime::new().expect("a runtime"), Scratch::new());
    let old = Tiered::start(1, Some(&url), &ON_REQUEST);
    let topics: Vec<_> = (0..TOPICS).map(|number| format!("topic{number}")).collect();
    for topic in &topics {
        old.cli(&format!("topic create {topic} --partitions 1"));
        old.produce(topic, 3);
    }
    old.cli(&format!("group reset-offsets readers -t {} --to-offset 2 --execute", topics.join(" -t ")));
    take_exact_snapshot(&old.servers[0]);
    drop(old);
    let forgetful = ["--set", "loggos.tier.snapshots.newest=1", "--set", "loggos.tier.snapshots.hours=0"];
    let new = Tiered::start(1, Some(&url), &[&FREQUENT[..], &forgetful].concat());
    let (line, backup) = (restore(&url, &new.servers[0]), files(url.clone().into()));
    let coordinator = new.servers[0].addresses().coordinator.expect("a combined server").to_string();
    let registry = runtime.block_on(Registry::connect(&coordinator, DEADLINE)).expect("a session");
    let node = |path: &str| runtime.block_on(registry.session().get_latest(path)).expect("a read");
    let claims = new.objects("snapshots").len();
    for step in ["part", "claim", "/tier/restore", "/consumers/readers", "/brokers/topics/topic0"] {
        let (running, began) = (scratch.start(&line), std::time::Instant::now());
        while !match step {
            "claim" => new.objects("snapshots").len() > claims,
            "part" => !new.objects("parts").is_empty(),
            path => node(path).is_some(),
        } {
            assert!(began.elapsed() < DEADLINE, "no {step}");
            std::thread::sleep(Duration::from_millis(1));
        }
        drop(running);
        // Time for a round, which must not take place.
        std::thread::sleep(Duration::from_millis(600));
        let is_intact = backup.iter().all(|object| object.exists());
        let catalog = node("/tier/catalog").map(|node| String::from_utf8_lossy(&node.data).into_owned());
        let is_finished = catalog.is_some_and(|catalog| catalog.contains(r#""is_restoring":false"#));
        eprintln!("killed at {step}; finished: {is_finished}");
        assert!(is_intact || is_finished, "the backup has lost objects after {step}");
    }
    scratch.run(&line, 0, &["All partitions are served"]);
    let unread = new.cli("consume -r ^topic --group readers --from beginning --stop-at-end");
    assert_eq!(unread, format!("{}\n", value(2)).repeat(TOPICS));
}

#[test]
fn a_secured_cluster_comes_back_only_secured_and_with_its_users_and_acls() {
    let ((_dir, url), scratch) = (store(), Scratch::new());
    let tier = [&["--tier", &url], &ON_REQUEST[..]].concat();
    let old = Server::secured(&tier);
    for line in ["topic create orders", "topic create salaries", "quota set shop --produce 10MB/s"] {
        scratch.ok(&format!("{line} {}", old.as_server()));
    }
    scratch.ok(&format!("user create shop --consume orders {}", old.as_server()));
    scratch.produce(&format!("orders {}", old.as_server()), "tea\n");
    old.audits(&["shop"]);
    take_exact_snapshot(&old);
    std::fs::copy(old.secret_file(), scratch.path("secret")).expect("a copy");
    drop(old);
    let secret = scratch.path("secret").display().to_string();
    let with_secret = [&tier[..], &["--secret", &secret]].concat();
    for (server, refusal) in [
        (Server::start(&tier), "this command has no secret"),
        (Server::secured(&tier), "this cluster has another"),
        (Server::start(&with_secret), "would leave its data open"),
    ] {
        scratch.run(&restore(&url, &server), 1, &[refusal]);
    }
    let new = Server::secured(&with_secret);
    scratch.ok(&format!("user create clerk --consume orders {}", new.as_server()));
    scratch.run(&format!("restore {url} -F clerk.properties"), 1, &["only an administrator"]);
    let as_server = new.as_server();
    scratch.run(&format!("restore {url} --force {as_server}"), 0, &["__loggos_audit_1"]);
    let shop = format!("--stop-at-end -F shop.properties -b {}", new.bootstrap());
    scratch.run(&format!("consume orders {shop}"), 0, &["tea"]);
    scratch.run(&format!("consume salaries {shop}"), 1, &[]);
    scratch.run("consume orders --stop-at-end -F clerk.properties", 0, &["tea"]);
    scratch.run(&format!("quota list {as_server}"), 0, &["shop"]);
    scratch.run(&format!("consume __loggos_audit_1 --stop-at-end {as_server}"), 0, &["shop"]);
}
