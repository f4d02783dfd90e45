//! The backup on a bad day: drills, wrong deletions and restores, lost objects and a lost bucket.

use std::fs;
use std::os::unix::fs::FileExt;
use std::time::Duration;

use loggos_client::{Message, TransactionalConfig, TransactionalProducer};
use loggos_harness::brokers::batch_of;
use loggos_harness::wire::Client;
use loggos_harness::{eventually, loggos, until};
use loggos_protocol::kafka::ErrorCode;
use loggos_registry::clock;
use tokio::runtime::Runtime;

use super::fixture::{EARLIEST, EARLIEST_LOCAL, Tiered, files, value};
use super::restore::{ON_REQUEST, restored, store, take_exact_snapshot};
use crate::support::doctor::{Doctor, Kind};
use crate::support::hints;
use crate::support::scratch::Scratch;

/// Snapshots only on request, each of which displaces the one before.
const SPARING: [&str; 4] = [ON_REQUEST[0], ON_REQUEST[1], "--set", "loggos.tier.snapshots.newest=1"];

fn run(cluster: &Tiered, line: &str, code: i32, words: &[&str]) {
    Scratch::new().run(&format!("{line} {}", cluster.servers[0].as_server()), code, words);
}

fn assert_has(cluster: &Tiered, topic: &str, offsets: impl Iterator<Item = i64>) {
    let read = cluster.cli(&format!("consume {topic} --from beginning --stop-at-end"));
    assert!(read.lines().eq(offsets.map(value)), "{topic} has {} records", read.lines().count());
}

/// Requests snapshots, and with them listings, until the last one is whole.
fn wait_until_repaired(cluster: &Tiered) {
    eventually("the backup is repaired", || {
        loggos(&["tier", "snapshot", "-b", &cluster.bootstrap()]).status.success()
            && loggos(&["tier", "verify", &cluster.url]).status.success()
    });
}

#[test]
fn a_drill_writes_nothing_and_a_restore_refuses_a_running_owner() {
    let mut production = Tiered::lone(&["--set", "loggos.tier.snapshot.interval.ms=500"]);
    production.cli("topic create orders --partitions 1");
    production.produce("orders", 10);
    take_exact_snapshot(&production.servers[0]);
    let (mut drill, line) =
        (Tiered::start(1, Some(&production.url), &[]), format!("restore {}", production.url));
    run(&drill, &line, 1, &["is running", "--read-only"]);
    take_exact_snapshot(&production.servers[0]);
    production.servers[0].kill();

    let objects = files(production.url.clone().into());
    run(&drill, &format!("{line} --read-only"), 0, &["never writes"]);
    run(&drill, &format!("{line} --force"), 1, &["another --read-only"]);
    drill.alter("orders", "local.retention.ms=1");
    drill.produce("orders", 5);
    drill.servers[0].stop();
    drill.servers[0].restart();
    assert_has(&drill, "orders", 0..15);
    drill.cli("topic delete orders");
    run(&drill, "tier snapshot", 1, &["--read-only"]);
    assert_eq!(files(production.url.clone().into()), objects);
}

#[test]
fn a_deletion_a_clean_stop_and_a_wrong_restore_have_a_way_back() {
    let (_dir, url) = store();
    let mut old = Tiered::start(1, Some(&url), &[&SPARING[..], &["--set", "log.retention.ms=-1"]].concat());
    take_exact_snapshot(&old.servers[0]);
    old.cli("topic create orders --partitions 1");
    old.produce("orders", 10);
    old.cli("topic delete orders");
    let early = clock::now();
    (0..2).for_each(|_| take_exact_snapshot(&old.servers[0]));
    old.cli("topic fork orders orders --at now");
    old.produce("orders", 10);
    assert_eq!(old.servers[0].stop(), Some(0));
    let right = clock::now();

    for (at, end) in [(early, 10), (right, 20)] {
        let new = Tiered::start(
            1,
            Some(&url),
            &[&SPARING[..], &["--set", "loggos.tier.snapshots.hours=0"]].concat(),
        );
        run(&new, &format!("restore {url} --force --at @{at}"), 0, &["get retention.ms=-1: orders"]);
        (0..2).for_each(|_| take_exact_snapshot(&new.servers[0]));
        assert_has(&new, "orders", 0..end);
    }
}

#[test]
fn a_restore_brings_back_what_is_intact_and_lists_the_rest() {
    let ((_dir, url), scratch) = (store(), Scratch::new());
    let old = Tiered::start(1, Some(&url), &ON_REQUEST);
    old.create("history", "");
    old.create("table", "cleanup.policy=compact");
    for round in 0..3 {
        old.produce("history", 10);
        scratch.produce(&format!("table -K : -b {}", old.bootstrap()), format!("{round}:{}\n", value(round)));
        ["history", "table"].iter().for_each(|topic| old.wait_until_uploaded(topic));
    }
    old.cli("topic create quiet --partitions 1");
    old.cli("topic create skipped --partitions 1");
    old.produce("quiet", 5);
    take_exact_snapshot(&old.servers[0]);
    let (packs, parts) = (old.objects("packs"), old.objects("parts"));
    old.produce("quiet", 5);
    take_exact_snapshot(&old.servers[0]);
    drop(old);
    let is_second = |part: &&std::path::PathBuf| part.to_string_lossy().rsplit('-').nth(1) == Some("2");
    parts.iter().filter(|part| !is_second(part)).chain(&packs).for_each(|lost| drop(fs::remove_file(lost)));

    let new = Tiered::start(1, Some(&url), &ON_REQUEST);
    let missing = [
        "history-0, offsets 0-9",
        "history-0, offsets 20-29",
        "table-0, offsets 2-2",
        "quiet-0, offsets 0-4",
    ];
    run(&new, &format!("restore {url} --dry-run --topic skip*"), 0, &["Topics: 1"]);
    for option in ["--dry-run", "--force", ""] {
        run(&new, &format!("restore {url} --skip-topic skipped {option}"), 1, &missing);
    }
    assert_eq!(new.cli("topic list"), "history\nquiet\ntable\n");
    new.produce("history", 5);
    new.wait_until_evicted("history");
    assert_has(&new, "history", (10..20).chain(30..35));
    assert_has(&new, "table", 1..2);
    assert_has(&new, "quiet", 5..10);
    run(&new, "topic fork table copy --at now", 1, &["table-0, offsets 0-0"]);
    new.cli("topic fork table copy --at now --config loggos.fork.partial=true");
    assert_has(&new, "copy", 1..2);
}

#[test]
fn a_paused_topic_sets_a_restore_back_only_if_it_splits_a_transaction() {
    let mut old = Tiered::lone(&ON_REQUEST);
    old.cli("topic create orders --partitions 1");
    old.cli("topic create debug --partitions 1 --config remote.log.copy.disable=true");
    old.produce("debug", 1);
    old.produce("orders", 10);
    take_exact_snapshot(&old.servers[0]);
    let (new, line) = (Tiered::start(1, Some(&old.url), &[]), format!("restore {} --dry-run", old.url));
    run(&new, &line, 0, &["Never uploaded: debug-0, offsets 0-0"]);
    Runtime::new().expect("a runtime").block_on(async {
        let mut producer = TransactionalProducer::init(TransactionalConfig::new(&old.bootstrap(), "id"))
            .await
            .expect("a producer");
        for topic in ["orders", "debug"] {
            let delivery = producer.queue(&topic.into(), None, Message::of(value(10))).await.expect("queued");
            delivery.await.expect("written");
        }
        producer.commit().await.expect("committed");
    });
    run(&old, "tier snapshot", 1, &["inexact"]);
    old.servers[0].kill();
    run(&new, &line, 1, &["orders-0, offsets 10-"]);
    run(&new, &format!("{line} --at now"), 1, &["parts of transactions"]);
    run(&new, &format!("{line} --skip-topic debug"), 0, &["Topics: 1"]);
}

#[test]
fn lost_objects_and_a_lost_bucket_are_uploaded_again_from_the_disk() {
    let (_dir, url) = store();
    let old = Tiered::start(1, Some(&url), &ON_REQUEST);
    old.cli("topic create orders --partitions 1 --config segment.ms=1000");
    for _ in 0..2 {
        old.produce("orders", 10);
        old.wait_until_uploaded("orders");
    }
    old.cli("topic create quiet --partitions 1");
    old.produce("quiet", 5);
    take_exact_snapshot(&old.servers[0]);
    run(&old, "tier reset --execute", 1, &["isn't lost"]);
    for directory in ["packs", "parts", "snapshots"] {
        fs::remove_file(old.objects(directory).pop().expect("an object")).expect("removed");
        wait_until_repaired(&old);
    }

    ["snapshots", "packs", "parts"]
        .iter()
        .flat_map(|directory| old.objects(directory))
        .for_each(|lost| drop(fs::remove_file(lost)));
    run(&old, "tier snapshot", 1, &["loggos tier reset"]);
    // The records are overdue for eviction when the store returns.
    old.alter("orders", "local.retention.ms=1");
    run(&old, "tier reset", 0, &["Nothing was changed"]);
    run(&old, "tier reset --execute", 0, &["uploads what its disks have"]);
    wait_until_repaired(&old);
    drop(old);
    let new = restored(1, &url, &ON_REQUEST, &[]);
    assert_has(&new, "orders", 0..20);
    assert_has(&new, "quiet", 0..5);
}

#[test]
fn a_restore_lists_a_corrupt_part_and_the_loss_of_the_newest_snapshot() {
    let mut old = Tiered::lone(&ON_REQUEST);
    old.create("orders", "");
    for _ in 0..2 {
        old.produce("orders", 10);
        old.wait_until_uploaded("orders");
    }
    (0..2).for_each(|_| take_exact_snapshot(&old.servers[0]));
    old.servers[0].kill();
    let part = old.objects("parts").remove(0);
    let mut content = fs::read(&part).expect("a part");
    content[100] ^= 1;
    fs::write(part, content).expect("written");
    let (new, line) = (Tiered::start(1, Some(&old.url), &ON_REQUEST), format!("restore {}", old.url));
    run(&new, &format!("{line} --dry-run --quick"), 0, &["was not read"]);
    fs::remove_file(old.objects("snapshots").pop().expect("a snapshot")).expect("removed");
    Scratch::new().run(&format!("tier verify {} --quick", old.url), 1, &["snapshots/"]);
    for option in ["--dry-run", "--force"] {
        run(&new, &format!("{line} {option}"), 1, &["orders-0, offsets 0-9", "a later snapshot"]);
    }
    assert_has(&new, "orders", 10..20);
}

#[test]
fn records_that_are_deleted_or_expired_before_the_next_round_can_be_forked() {
    let cluster = Tiered::lone(&SPARING);
    take_exact_snapshot(&cluster.servers[0]);
    for (topic, mistake) in
        [("a", "delete-records a --before 10 --execute"), ("b", "alter b --config retention.ms=1")]
    {
        cluster.cli(&format!("topic create {topic} --partitions 1"));
        cluster.produce(topic, 10);
        cluster.cli(&format!("topic {mistake}"));
        let then = clock::now();
        eventually("the records are gone", || cluster.offset(topic, EARLIEST) == 10);
        (0..2).for_each(|_| take_exact_snapshot(&cluster.servers[0]));
        cluster.cli(&format!("topic fork {topic} {topic}-again --at @{then}"));
        assert_has(&cluster, &format!("{topic}-again"), 0..10);
    }
}

#[test]
fn an_owner_takes_its_store_back_once_the_restored_cluster_has_stopped() {
    let often = ["--set", "loggos.tier.snapshot.interval.ms=500"];
    let mut production = Tiered::lone(&often);
    production.create("orders", "");
    production.produce("orders", 10);
    production.wait_until_evicted("orders");
    take_exact_snapshot(&production.servers[0]);
    let trial = restored(1, &production.url, &often, &[]);
    trial.cli("topic delete orders");
    take_exact_snapshot(&trial.servers[0]);
    run(&production, "tier snapshot", 1, &["owns it now"]);
    production.produce("orders", 10);
    run(&production, "tier reset --execute", 1, &["stop it"]);
    let refused = Doctor::of(&production.servers[0]).finds(Kind::TierRefused);
    drop(trial);
    refused.run_with("tier reset", "--execute");
    refused.goes();
    production.wait_until_evicted("orders");
    wait_until_repaired(&production);
    production.servers[0].kill();
    assert_has(&restored(1, &production.url, &ON_REQUEST, &[]), "orders", 0..20);
}

#[test]
fn a_lost_part_is_uploaded_again_although_a_later_batch_is_corrupt_on_the_disk() {
    let cluster = Tiered::lone(&ON_REQUEST);
    cluster.cli("topic create orders --partitions 1 --config segment.ms=1000");
    for _ in 0..3 {
        cluster.produce("orders", 2);
        cluster.wait_until_uploaded("orders");
    }
    let (rotten, mut segments) = (value(3), files(cluster.servers[0].data_dir().join("broker")));
    segments.retain(|path| {
        path.extension().is_some_and(|end| end == "log") && path.to_string_lossy().contains("orders-0")
    });
    let position_in =
        |path| fs::read(path).ok()?.windows(rotten.len()).position(|bytes| bytes == rotten.as_bytes());
    let (path, position) = until("a segment has the record", || {
        segments.iter().find_map(|path| Some((path, position_in(path)?)))
    });
    let segment = fs::File::options().write(true).open(path).expect("a segment");
    segment.write_all_at(b"rot", position as u64).expect("written");
    fs::remove_file(cluster.objects("parts").remove(0)).expect("removed");
    wait_until_repaired(&cluster);
    eventually("the corrupt batch is evicted", || cluster.offset("orders", EARLIEST_LOCAL) >= 4);
    assert_has(&cluster, "orders", 0..6);
}

#[test]
fn the_undo_that_a_command_prints_has_all_partitions_or_fails() {
    let (cluster, scratch) = (Tiered::lone(&SPARING), Scratch::new());
    let at = format!("--bootstrap {}", cluster.bootstrap());
    take_exact_snapshot(&cluster.servers[0]);

    let mut undos = Vec::new();
    for (topic, mistake) in
        [("a", "delete-records a --before end --execute"), ("b", "alter b --config retention.ms=1")]
    {
        cluster.cli(&format!("topic create {topic} --partitions 4"));
        let records: String = (0..40).map(|key| format!("{key}:value\n")).collect();
        scratch.produce(&format!("{topic} -K : {at}"), records);

        let line = format!("topic {mistake} {at}");
        let said = String::from_utf8(loggos(&Vec::from_iter(line.split(' '))).stderr).expect("text");
        let undo =
            said.split('`').find_map(|quote| quote.strip_prefix("loggos ")).expect("an undo").to_owned();
        eventually("the records are gone", || {
            cluster.cli(&format!("consume {topic} --from beginning --stop-at-end")).is_empty()
        });
        (0..2).for_each(|_| take_exact_snapshot(&cluster.servers[0]));

        cluster.cli(&undo);
        assert_eq!(
            cluster.cli(&format!("consume {topic}-restored --from beginning --stop-at-end")).lines().count(),
            40
        );
        undos.push(undo.replace("-restored", "-late"));
    }
    cluster.servers[0].logs(&["config changed", "topics/b", "retention.ms", "(default)"]);
    cluster.servers[0].logs(&["retention deleted", "offsets=0-", "rule=retention.ms=1", "newest_timestamp="]);

    run(
        &cluster,
        "config set loggos.tier.snapshots.hours=0 --dry-run",
        0,
        &["Older snapshots are forgotten"],
    );
    run(&cluster, "config set loggos.tier.snapshots.hours=0", 0, &["Older snapshots are forgotten"]);
    (0..2).for_each(|_| take_exact_snapshot(&cluster.servers[0]));
    undos.iter().for_each(|undo| run(&cluster, undo, 1, &["No kept snapshot of that very time"]));
}

#[test]
fn the_undelete_of_a_topic_that_was_deleted_during_an_outage_fails() {
    let cluster = Tiered::lone(&ON_REQUEST);
    cluster.cli("topic create orders --partitions 1");
    cluster.produce("orders", 10);
    take_exact_snapshot(&cluster.servers[0]);
    cluster.produce("orders", 10);

    let away = cluster.dir.path().join("away");
    fs::rename(&cluster.url, &away).expect("unmounted");
    cluster.cli("topic delete orders");
    fs::rename(&away, &cluster.url).expect("mounted");

    run(&cluster, "topic undelete orders", 1, &["could not be taken", "topic fork orders"]);
    take_exact_snapshot(&cluster.servers[0]);
    run(&cluster, "topic undelete orders", 1, &["could not be taken", "topic fork orders"]);
    cluster.cli("topic fork orders older --at now");
    assert_has(&cluster, "older", 0..10);
}

#[test]
fn an_undo_names_the_offsets_that_are_in_neither_topic() {
    let cluster = Tiered::lone(&ON_REQUEST);
    cluster.cli("topic create orders --partitions 1");
    cluster.produce("orders", 10);
    let (_, said) = hints::run(&cluster.bootstrap(), "topic alter orders --config retention.ms=1", 0);
    let undo = said.split('`').find(|quote| quote.contains("topic fork")).expect("an undo");

    cluster.produce("orders", 5);
    cluster.cli("topic alter orders --partitions 2");
    Scratch::new().produce(&format!("orders --partition 1 -b {}", cluster.bootstrap()), "a\nb\n");
    eventually("the records are gone", || {
        cluster.cli("consume orders --from beginning --stop-at-end").is_empty()
    });

    let gaps = ["in neither", "ordinary expiry", "orders-0, offsets 10-14", "orders-1, offsets 0-1"];
    run(&cluster, undo.trim_start_matches("loggos "), 1, &gaps);
    assert_has(&cluster, "orders-restored", 0..10);
}

#[test]
fn the_undelete_of_a_topic_whose_leader_has_not_confirmed_its_end_fails() {
    let mut cluster = Tiered::three(&ON_REQUEST);
    cluster.cli("topic create orders --partitions 1 --replication-factor 1 --config min.insync.replicas=1");
    cluster.produce("orders", 10);
    take_exact_snapshot(&cluster.servers[0]);
    let leader = cluster.leader("orders");
    assert_eq!(cluster.servers[leader].stop(), Some(0));

    let (_, said) = hints::run(&cluster.bootstrap(), "topic delete orders", 0);
    assert!(said.contains("may be missing"), "{said}");
    let (_, said) = hints::run(&cluster.bootstrap(), "topic undelete orders", 1);
    assert!(said.contains("orders-0, any offsets from 10 on"), "{said}");
    assert_has(&cluster, "orders", 0..10);
}

#[test]
fn an_undelete_has_every_record_that_a_running_producer_was_acknowledged() {
    let cluster = Tiered::lone(&ON_REQUEST);
    cluster.cli("topic create orders --partitions 1");
    take_exact_snapshot(&cluster.servers[0]);
    let mut client = Client::connect(&cluster.servers[0]);

    let mut acknowledged = 0;
    let refusal = std::thread::scope(|scope| {
        scope.spawn(|| cluster.cli("topic delete orders"));
        loop {
            let code = client.produce("orders", batch_of([value(acknowledged).as_str()]));
            if !code.is_none() {
                break code;
            }
            acknowledged += 1;
        }
    });

    assert_eq!(refusal, ErrorCode::NOT_ENOUGH_REPLICAS);
    cluster.cli("topic undelete orders");
    assert_has(&cluster, "orders", 0..acknowledged);
}

#[test]
fn a_deletion_that_another_overtakes_casts_no_doubt_on_the_undelete() {
    let cluster = Tiered::lone(&ON_REQUEST);
    cluster.cli("topic create orders --partitions 1");
    cluster.produce("orders", 10);
    take_exact_snapshot(&cluster.servers[0]);

    // Some of these begin while the first waits for its snapshot, and then find the topic gone.
    let bootstrap = cluster.bootstrap();
    std::thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| loggos(&["topic", "delete", "orders", "-b", &bootstrap]));
            std::thread::sleep(Duration::from_millis(50));
        }
    });

    cluster.cli("topic undelete orders");
    assert_has(&cluster, "orders", 0..10);
}
