//! Forks of live topics and of snapshots.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};

use loggos_harness::wire::{Client, name, text};
use loggos_harness::{DEADLINE, Server, eventually, loggos_ok};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::CreateTopicsRequest;
use loggos_protocol::kafka::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};

use super::fixture::{EARLIEST, LATEST, Tiered, files, value};
use crate::support::doctor::{Doctor, Kind};
use crate::support::hints::{follow, run};
use crate::support::librdkafka;
use crate::support::scratch::Scratch;

/// Snapshots only on request, of which the last alone is kept.
const FORGETFUL: [&str; 6] = [
    "--set",
    "loggos.tier.snapshot.interval.ms=3600000",
    "--set",
    "loggos.tier.snapshots.newest=1",
    "--set",
    "loggos.tier.snapshots.hours=0",
];

/// The committed values of a topic.
fn read(tiered: &Tiered, topic: &str) -> Vec<String> {
    let lines = tiered.cli(&format!("consume {topic} --from beginning --stop-at-end --read-committed"));
    lines.lines().map(str::to_owned).collect()
}

fn values(offsets: std::ops::Range<i64>) -> Vec<String> {
    offsets.map(value).collect()
}

fn producer(tiered: &Tiered, transactional_id: Option<&str>) -> BaseProducer {
    match transactional_id {
        Some(id) => librdkafka::transactional(&tiered.bootstrap(), id),
        None => librdkafka::producer(&tiered.bootstrap(), "enable.idempotence=true"),
    }
}

/// Each value is its own key, up to a `=`.
fn send(producer: &BaseProducer, topic: &str, values: &[&str]) {
    for value in values {
        let key = value.split('=').next().unwrap_or_default();
        producer.send(BaseRecord::to(topic).key(key).payload(*value)).map_err(drop).expect("queued");
    }
    producer.flush(DEADLINE).expect("delivered");
}

fn parts_of(tiered: &Tiered, topic: &str) -> PathBuf {
    let described = tiered.cli(&format!("topic describe {topic}"));
    let id = described.lines().find_map(|line| line.strip_prefix("id ")).expect("an id");
    PathBuf::from(&tiered.url).join("parts").join(id)
}

/// The number of topics with heads.
fn heads(server: &Server) -> usize {
    let data_dir = server.data_dir().to_string_lossy();
    loggos_ok(&["registry", "ls", "/tier/heads", "--data-dir", &data_dir]).lines().count()
}

#[test]
fn a_fork_copies_nothing_and_outlives_its_source_and_garbage_collection() {
    let tiered = Tiered::lone(&FORGETFUL);
    tiered.cli("topic create a --partitions 1 --config retention.ms=30d --config segment.ms=2d");
    tiered.produce("a", 300);
    let output = tiered.cli("topic fork a b --config segment.ms=1d");
    assert!(output.starts_with("forked topic a as b: 1 partition, 303 kB shared"), "{output}");
    let described = tiered.cli("topic describe b");
    for config in ["retention.ms=2592000000", "segment.ms=86400000", "remote.storage.enable=true"] {
        assert!(described.contains(config), "{described}");
    }
    assert!(!described.contains("loggos.fork"), "{described}");
    let (of_a, of_b) = (parts_of(&tiered, "a"), parts_of(&tiered, "b"));
    assert_eq!(read(&tiered, "b"), values(0..300));
    assert!(files(of_b.clone()).is_empty());

    tiered.produce("a", 10);
    tiered.produce("b", 50);
    tiered.cli("topic fork b c");
    tiered.cli("topic delete-records b --before 320 --execute");
    assert_eq!([read(&tiered, "a"), read(&tiered, "b")], [values(0..310), values(320..350)]);

    let shared = files(of_a.clone());
    tiered.cli("topic fork a unused");
    tiered.cli("tier snapshot");
    assert_ne!(files(of_a.clone()), shared);
    for topic in ["a", "b", "unused"] {
        tiered.cli(&format!("topic delete {topic}"));
    }
    eventually("what no fork shares is collected", || {
        tiered.cli("tier snapshot");
        files(of_a.clone()) == shared
    });
    assert_eq!(read(&tiered, "c"), values(0..350));
    tiered.cli("tier verify");

    tiered.cli("topic delete c");
    eventually("the last fork takes the parts with it", || {
        tiered.cli("tier snapshot");
        tiered.objects("parts").is_empty()
    });
}

#[test]
fn undelete_finds_the_deleted_topic_whatever_has_taken_its_name() {
    let tiered = Tiered::lone(&FORGETFUL[..2]);
    let at = &tiered.bootstrap();
    tiered.create("a", "");
    tiered.produce("a", 20);
    tiered.cli("tier snapshot");
    assert!(run(at, "topic undelete a", 1).1.contains("No kept snapshot has a deleted topic"));

    let (_, deleted) = run(at, "topic delete a", 0);
    follow(at, &deleted);
    assert_eq!(read(&tiered, "a"), values(0..20));

    // Snapshots have the topic that a producer has created again.
    tiered.cli("topic delete a");
    tiered.create("a", "");
    tiered.produce("a", 3);
    tiered.cli("tier snapshot");
    follow(at, &run(at, "topic undelete a", 1).1);
    assert_eq!(read(&tiered, "a-restored"), values(0..20));

    // Its deletion frees the name, and makes it the last deleted one.
    tiered.cli("topic delete a");
    let (_, hint) = run(at, "topic undelete a", 0);
    follow(at, &hint);
    assert_eq!([read(&tiered, "a"), read(&tiered, "a-earlier")], [values(0..3), values(0..20)]);

    let (_, warning) = run(at, "topic fork a-restored copy --at now", 0);
    assert!(warning.contains("older than --at"), "{warning}");
}

#[test]
fn a_snapshot_undeletes_a_topic_and_its_deleted_records() {
    let (tiered, scratch) = (Tiered::lone(&FORGETFUL[..2]), Scratch::new());
    let at = format!("--bootstrap {}", tiered.bootstrap());
    tiered.create("a", "retention.ms=30d");
    tiered.produce("a", 200);
    tiered.wait_until_evicted("a");
    tiered.cli("tier snapshot");
    let before = loggos_registry::clock::now();
    tiered.cli("topic delete-records a --before 150 --execute");
    tiered.cli("tier snapshot");
    tiered.cli("topic delete a");
    tiered.cli("tier snapshot");

    scratch.run(&format!("topic fork a b {at}"), 1, &["There is no topic 'a'", "--at"]);
    scratch.run(&format!("topic fork a b --at 1h {at}"), 1, &["No kept snapshot"]);
    scratch.run(&format!("topic fork a a --at now {at}"), 0, &["forked topic a as a", "at snapshot"]);
    scratch.ok(&format!("topic fork a earlier --at @{before} {at}"));
    assert_eq!([read(&tiered, "a"), read(&tiered, "earlier")], [values(150..200), values(0..200)]);
    assert!(tiered.cli("topic describe a").contains("retention.ms=2592000000"));
    assert_eq!((tiered.produce("a", 5), tiered.offset("a", EARLIEST)), (205, 150));
}

#[test]
fn an_undeleted_topic_has_the_committed_records_that_were_in_no_part() {
    let tiered = Tiered::lone(&[]);
    let (producer, topics) = (producer(&tiered, Some("id")), ["delete", "compact"]);
    for policy in topics {
        tiered.cli(&format!("topic create {policy} --partitions 1 --config cleanup.policy={policy}"));
    }
    let begin = |value| {
        producer.begin_transaction().expect("begun");
        topics.iter().for_each(|topic| send(&producer, topic, &[value]));
    };
    begin("committed");
    producer.commit_transaction(DEADLINE).expect("committed");
    begin("aborted");
    producer.abort_transaction(DEADLINE).expect("aborted");
    begin("open");
    tiered.cli("tier snapshot");
    assert!(tiered.objects("parts").is_empty());
    for topic in topics {
        tiered.cli(&format!("topic delete {topic}"));
        tiered.cli(&format!("topic fork {topic} {topic} --at now"));
        assert_eq!(read(&tiered, topic), ["committed"], "{topic}");
    }
}

#[test]
fn a_fork_has_no_aborted_record_and_ends_before_an_open_transaction() {
    let tiered = Tiered::lone(&[]);
    let producer = producer(&tiered, Some("id"));
    for (topic, policy) in [("log", "delete"), ("table", "compact")] {
        tiered.cli(&format!("topic create {topic} --partitions 1 --config cleanup.policy={policy}"));
        let begin = |topic: &str, value| {
            producer.begin_transaction().expect("begun");
            send(&producer, topic, &[value]);
        };
        begin(topic, "committed");
        producer.commit_transaction(DEADLINE).expect("committed");
        begin(topic, "aborted");
        producer.abort_transaction(DEADLINE).expect("aborted");
        begin(topic, "open");
        let fork = format!("{topic}-fork");
        let output = tiered.cli(&format!("topic fork {topic} {fork}"));
        assert!(output.contains("ends before the first transaction that is open"), "{output}");
        producer.commit_transaction(DEADLINE).expect("committed");

        // The same producer begins with sequence 0 again, which is no retry.
        begin(&fork, "own");
        producer.commit_transaction(DEADLINE).expect("committed");
        eventually("the fork has its own record", || read(&tiered, &fork).len() > 1);
        assert_eq!(
            [read(&tiered, &fork), read(&tiered, topic)],
            [["committed", "own"], ["committed", "open"]]
        );
    }
}

#[test]
fn a_commit_whose_marker_a_fork_lacks_survives_its_producer_s_next_abort() {
    let tiered = Tiered::lone(&[]);
    tiered.cli("topic create a --partitions 1");
    let [first, second] = ["first", "second"].map(|id| producer(&tiered, Some(id)));
    for (producer, value) in [(&first, "committed"), (&second, "open")] {
        producer.begin_transaction().expect("begun");
        send(producer, "a", &[value]);
    }
    first.commit_transaction(DEADLINE).expect("committed");
    tiered.cli("topic fork a b");
    first.begin_transaction().expect("begun");
    send(&first, "b", &["aborted"]);
    first.abort_transaction(DEADLINE).expect("aborted");

    tiered.cli("topic fork b c --config cleanup.policy=compact");
    assert_eq!([read(&tiered, "b"), read(&tiered, "c")], [["committed"], ["committed"]]);
}

#[test]
fn a_compacted_fork_is_downloaded_and_cleaned_on_its_own() {
    let tiered = Tiered::lone(&[]);
    let producer = producer(&tiered, None);
    tiered.create("a", "cleanup.policy=compact min.compaction.lag.ms=1h");
    send(&producer, "a", &["x=1", "y=1", "x=2"]);
    tiered.cli("topic fork a b --config min.compaction.lag.ms=0 --config max.compaction.lag.ms=200");
    send(&producer, "b", &["y=2"]);
    eventually("the fork is compacted", || read(&tiered, "b") == ["x=2", "y=2"]);
    assert_eq!(read(&tiered, "a"), ["x=1", "y=1", "x=2"]);
}

#[test]
fn a_producer_s_first_batch_to_a_fork_is_no_retry_of_its_batch_to_the_source() {
    let tiered = Tiered::lone(&[]);
    let producer = librdkafka::producer(&tiered.bootstrap(), "enable.idempotence=true");
    for policy in ["compact", "delete"] {
        let fork = format!("{policy}-fork");
        tiered.create(policy, &format!("cleanup.policy={policy}"));
        send(&producer, policy, &["x=1"]);
        tiered.cli(&format!("topic fork {policy} {fork}"));
        send(&producer, &fork, &["y=2"]);
        assert_eq!(read(&tiered, &fork), ["x=1", "y=2"]);
    }
}

#[test]
fn a_refused_fork_says_why_and_leaves_nothing() {
    let (tiered, scratch) = (Tiered::lone(&[]), Scratch::new());
    let refused = |arguments: &str, why: &str| {
        scratch.run(&format!("topic fork {arguments} --bootstrap {}", tiered.bootstrap()), 1, &[why]);
    };
    tiered.cli("topic create local --config remote.storage.enable=false");
    tiered.cli("topic create a --partitions 1");
    tiered.produce("a", 1);
    tiered.cli("topic fork a taken");
    refused("local b", "is not tiered");
    refused("a taken", "already exists");
    refused("a b --config remote.storage.enable=false", "A fork is tiered");
    refused("a b --config colour=red", "colour");
    refused("a b --replication-factor 2", "replication factor");

    let mut client = Client::connect(&tiered.servers[0]);
    for (configs, partitions, expected) in [
        (&[("loggos.fork.of", "a")][..], 1, ErrorCode::NONE),
        (&[("loggos.fork.of", "a")], 2, ErrorCode::INVALID_CONFIG),
        (&[("loggos.fork.of", "../a")], -1, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
        (&[("loggos.fork.of", "a"), ("loggos.fork.at", "noon")], -1, ErrorCode::INVALID_CONFIG),
        (&[("loggos.fork.at", "1")], -1, ErrorCode::INVALID_CONFIG),
    ] {
        let config = |&(key, value)| {
            CreatableTopicConfig::default().with_name(text(key)).with_value(Some(text(value)))
        };
        let topic = CreatableTopic::default()
            .with_name(name("b"))
            .with_num_partitions(partitions)
            .with_replication_factor(-1)
            .with_configs(configs.iter().map(config).collect());
        let request = CreateTopicsRequest::default().with_topics(vec![topic]).with_validate_only(true);
        assert_eq!(ErrorCode::new(client.call(4, &request).topics[0].error_code), expected, "{configs:?}");
    }

    tiered.alter("a", "remote.log.copy.disable=true");
    tiered.produce("a", 1);
    refused("a b", "paused");
    let (parts, aside) = (parts_of(&tiered, "a"), tiered.dir.path().join("aside"));
    fs::rename(&parts, &aside).expect("moved");
    fs::write(&parts, "no directory").expect("written");
    tiered.alter("a", "remote.log.copy.disable=false");
    refused("a b", "The last records of a-0 are not tiered: can't upload");
    let stuck = Doctor::of(&tiered.servers[0]).finds(Kind::TierObstacle);
    assert!(stuck.finding.contains("Tiered storage is stuck in a-0"), "{}", stuck.finding);
    assert_eq!((tiered.cli("topic list").as_str(), heads(&tiered.servers[0])), ("a\nlocal\ntaken\n", 2));

    fs::remove_file(&parts).and_then(|()| fs::rename(&aside, &parts)).expect("moved back");
    stuck.goes();
    tiered.cli("topic fork a b");
    assert_eq!(read(&tiered, "b"), values(0..2));
}

#[test]
fn a_busy_topic_is_forked_in_a_cluster_and_the_fork_survives_its_leader() {
    let mut tiered = Tiered::three(&[]);
    tiered.cli("topic create a --partitions 6 --config local.retention.ms=1");
    let (producer, is_done) = (producer(&tiered, None), AtomicBool::new(false));
    let round = |round: usize| {
        for partition in 0..6 {
            let value = format!("{partition} {round}");
            let record = BaseRecord::<(), _>::to("a").partition(partition).payload(&value);
            producer.send(record).map_err(drop).expect("queued");
        }
        producer.flush(DEADLINE).expect("delivered");
    };
    (0..5).for_each(round);
    let forked = std::thread::scope(|scope| {
        scope.spawn(|| (5..).take_while(|_| !is_done.load(Ordering::Relaxed)).for_each(round));
        let forked = loggos_harness::loggos(&["topic", "fork", "a", "b", "--bootstrap", &tiered.bootstrap()]);
        is_done.store(true, Ordering::Relaxed);
        forked
    });
    assert!(forked.status.success(), "{forked:?}");
    let rounds = |tiered: &Tiered| {
        let mut next: BTreeMap<String, usize> = BTreeMap::new();
        for line in read(tiered, "b") {
            let (partition, round) = line.split_once(' ').expect("two words");
            let next = next.entry(partition.to_owned()).or_default();
            assert_eq!(round, next.to_string());
            *next += 1;
        }
        next
    };
    let before = rounds(&tiered);
    assert!(before.len() == 6 && before.values().all(|rounds| *rounds >= 5), "{before:?}");
    let (leader, end) = (tiered.leader("b"), tiered.offset("b", LATEST));
    tiered.servers[leader].kill();
    assert_eq!((tiered.offset("b", LATEST), rounds(&tiered)), (end, before));
    assert_eq!(tiered.produce("b", 1), end + 1);
}

#[test]
fn a_fork_needs_read_on_its_source_and_a_snapshot_an_administrator() {
    let scratch = Scratch::new();
    let server = Server::secured(&["--tier", &scratch.path("store").to_string_lossy()]);
    let admin = server.as_server();
    for topic in ["public", "private"] {
        scratch.ok(&format!("topic create {topic} --config local.retention.ms=1 {admin}"));
        scratch.produce(&format!("{topic} {admin}"), format!("of {topic}\n"));
    }
    scratch.ok(&format!("user create ann --consume public --consume ann-* --produce ann-* {admin}"));
    let ann = "--client-config ann.properties";
    scratch.run(&format!("topic fork private ann-1 {ann}"), 1, &["may not read", "private"]);
    scratch.run(&format!("topic fork public bob-1 {ann}"), 1, &["may not create", "bob-1"]);
    scratch.ok(&format!("topic fork public ann-1 {ann}"));
    server.audits(&["ann", "fork topic public as ann-1"]);
    scratch.run(&format!("tier snapshot {ann}"), 1, &["may not alter"]);
    scratch.run(&format!("tier status {ann}"), 1, &["may not describe the cluster"]);

    // The configs of a deleted topic are in the sealed part of a snapshot.
    scratch.run(&format!("tier snapshot {admin}"), 0, &["is exact"]);
    scratch.ok("tier verify store");
    let before = loggos_registry::clock::now();
    let status: serde_json::Value =
        serde_json::from_str(&loggos_ok(&Vec::from_iter(format!("tier status --json {admin}").split(' '))))
            .expect("JSON");
    let exact = format!("--at @{} --exact", status["last_exact_snapshot"]["time"]);
    scratch.ok(&format!("topic delete-records public --before now --execute {admin}"));
    scratch.run(&format!("topic fork public ann-erased {exact} {ann}"), 1, &["needs delete or alter"]);
    scratch.run(&format!("topic fork public ann-erased --at @{before} {ann}"), 0, &["needs delete or alter"]);
    assert_eq!(
        loggos_ok(&Vec::from_iter(
            format!("consume ann-erased --from beginning --stop-at-end {admin}").split(' ')
        )),
        ""
    );
    for topic in ["public", "private"] {
        scratch.ok(&format!("topic delete {topic} {admin}"));
    }
    scratch.run(&format!("topic fork private ann-2 --at now {ann}"), 1, &["may not read", "private"]);
    scratch.run(&format!("topic fork public ann-2 --at @{before} {ann}"), 1, &["alter on the cluster"]);
    scratch.ok(&format!("topic fork public ann-2 --at @{before} {admin}"));
    scratch.run(&format!("consume ann-2 --from beginning --stop-at-end {ann}"), 0, &["of public"]);
}

#[test]
fn a_names_new_owner_gets_no_deleted_records_of_the_former_owner() {
    let scratch = Scratch::new();
    let server = Server::secured(&["--tier", &scratch.path("store").to_string_lossy()]);
    let admin = server.as_server();
    let [payroll, shop] = ["payroll", "shop"].map(|user| {
        scratch.ok(&format!("user create {user} --produce {user}-* --consume {user}-* {admin}"));
        format!("--client-config {user}.properties")
    });
    scratch.ok(&format!("acl allow payroll all topic team-* {admin}"));
    for topic in ["team-deleted", "team-emptied"] {
        scratch.ok(&format!("topic create {topic} --config remote.storage.enable=true {payroll}"));
        scratch.produce(&format!("{topic} {payroll}"), "salary\n");
    }
    // The snapshot of this deletion is pinned, and has the records of both topics.
    scratch.ok(&format!("topic delete team-deleted {payroll}"));
    let then = format!("--at @{}", loggos_registry::clock::now());
    scratch.ok(&format!("topic delete-records team-emptied --before now --execute {payroll}"));

    scratch.ok(&format!("acl allow shop all topic team-* {admin}"));
    let refusal = &["alter on the cluster"];
    scratch.run(&format!("topic undelete team-deleted --as shop-1 {shop}"), 1, refusal);
    scratch.run(&format!("topic fork team-deleted shop-1 {then} {shop}"), 1, refusal);
    scratch.run(&format!("topic fork team-emptied shop-1 {then} {shop}"), 0, &["lacks the records"]);

    // Deleting a topic gives no right on what it had before, nor on its name's earlier topics.
    scratch.ok(&format!("topic create team-deleted --config remote.storage.enable=true {shop}"));
    for topic in ["team-deleted", "team-emptied"] {
        scratch.ok(&format!("topic delete {topic} {shop}"));
        scratch.run(&format!("topic fork {topic} shop-2 {then} {shop}"), 1, refusal);
    }
    scratch.ok(&format!("topic undelete team-emptied --as shop-2 {shop}"));

    // A right on the topic at the time is not enough once somebody else has deleted it.
    scratch.run(&format!("topic fork team-emptied payroll-1 {then} {payroll}"), 1, refusal);
    scratch.ok(&format!("topic fork team-deleted payroll-1 {then} {payroll}"));
    scratch.run(&format!("consume payroll-1 --from beginning --stop-at-end {payroll}"), 0, &["salary"]);

    scratch.ok(&format!("acl allow shop alter cluster {admin}"));
    scratch.ok(&format!("topic fork team-deleted shop-3 {then} {shop}"));
}

#[test]
fn topics_that_are_deleted_at_once_all_keep_their_deleter() {
    let scratch = Scratch::new();
    let server = Server::secured(&["--tier", &scratch.path("store").to_string_lossy()]);
    let admin = server.as_server();
    scratch.ok(&format!("user create shop --produce shop-* {admin}"));
    scratch.ok(&format!("acl allow shop all topic shop-* {admin}"));

    let at_once = |command: &str, options: &str| {
        std::thread::scope(|threads| {
            for number in 0..16 {
                let line = format!("topic {command} shop-{number} {options} --client-config shop.properties");
                let scratch = &scratch;
                threads.spawn(move || scratch.ok(&line));
            }
        });
    };
    at_once("create", "--config remote.storage.enable=true");
    at_once("delete", "");
    at_once("undelete", "");
}
