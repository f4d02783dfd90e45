//! `loggos migrate`: a move and the way back, what must stop a promotion, and Apache Kafka as the old cluster
//! (`make interop`).

use std::collections::BTreeMap;
use std::sync::mpsc;
use std::time::Duration;

use loggos_harness::kafka::Kafka;
use loggos_harness::{DEADLINE, STEADY, Server, eventually, loggos, root};
use rdkafka::Offset;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use rustix::process::Signal;
use serde_json::Value;

use crate::compaction::jvm::{Program, eventually_slow, java};
use crate::support::librdkafka;
use crate::support::scratch::{Running, Scratch};

/// The addresses of two clusters.
struct Move {
    old: String,
    new: String,
    dir: Scratch,
}

impl Move {
    fn new(old: String, new: &Server) -> Self {
        Self { old, new: new.bootstrap(), dir: Scratch::new() }
    }

    fn start(&self, step: &str) -> Running {
        self.dir.start(&format!("migrate {step} --from {} --to {}", self.old, self.new))
    }

    #[track_caller]
    fn run(&self, step: &str, code: i32, words: &[&str]) {
        self.start(step).ends(code, words);
    }

    /// Runs a tool against a cluster, and returns what it prints.
    fn tool(cluster: &str, line: &str) -> String {
        let line = format!("{line} --bootstrap {cluster}");
        String::from_utf8_lossy(&loggos(&line.split(' ').collect::<Vec<_>>()).stdout).into_owned()
    }

    #[track_caller]
    fn change(&self, cluster: &str, line: &str) {
        self.dir.ok(&format!("{line} --bootstrap {cluster}"));
    }

    #[track_caller]
    fn produce(&self, cluster: &str, topic: &str, lines: &str) {
        self.dir.produce(&format!("{topic} --key-separator : --bootstrap {cluster}"), lines);
    }

    #[track_caller]
    fn assert_same(&self, topic: &str, count: usize) {
        let here = records(&self.old, topic);
        assert_eq!(here.len(), count);
        assert_eq!(here, records(&self.new, topic));
    }
}

/// The committed records in a fixed order, without the mirror's placeholders.
fn records(cluster: &str, topic: &str) -> Vec<String> {
    let line = format!(
        "consume {topic} --from beginning --stop-at-end --isolation-level read_committed --format json"
    );
    let text = Move::tool(cluster, &line);
    let mut lines: Vec<_> =
        text.lines().filter(|line| !line.contains("loggos.mirror.gap")).map(str::to_owned).collect();
    lines.sort();
    lines
}

fn commit(cluster: &str, topic: &str, offset: i64) {
    librdkafka::commit(cluster, "readers", topic, 0, offset);
}

fn committed(cluster: &str, topic: &str) -> Offset {
    librdkafka::committed(cluster, "readers", topic, 0).expect("offsets")
}

/// Writes one record in a transaction that stays open.
fn open_transaction(cluster: &str, topic: &str) -> BaseProducer {
    let producer = librdkafka::transactional(cluster, "writer");
    producer.begin_transaction().expect("a transaction");
    producer.send(BaseRecord::to(topic).key("k").payload("v").partition(0)).expect("queued");
    producer.flush(DEADLINE).expect("acknowledged");
    producer
}

fn moves_and_returns(old: String) {
    let server = Server::start(&STEADY);
    let it = Move::new(old, &server);
    let (old, new) = (&it.old, &it.new);
    it.change(old, "topic create orders --config retention.ms=-1 --config flush.messages=7");
    it.change(old, "topic create state --partitions 3 --config cleanup.policy=compact");
    it.produce(old, "orders", "a:1\nb:2\nc:3\n");
    it.produce(old, "state", "a:1\nb:2\nc:3\nd:4\n");
    commit(old, "orders", 2);
    let transaction = open_transaction(old, "orders");

    it.run("plan", 0, &["flush.messages=7", "orders-0 has an open transaction from offset 3", "readers"]);
    assert!(
        !Move::tool(new, "topic list").contains("orders") && !Move::tool(new, "group list").contains("__")
    );
    let start = it.start("start");
    eventually("a topic is copied", || records(new, "state").len() == 4);
    drop(start);
    let start = it.start("start");
    it.run("promote --timeout 0s", 1, &["no topic was promoted", "open transaction"]);
    it.run("promote --topics state", 0, &["opened 1 topic"]);
    transaction.commit_transaction(DEADLINE).expect("committed");
    commit(old, "orders", 3);
    it.run("promote", 0, &["opened 1 topic", "offsets of 1 group"]);
    start.ends(0, &["all topics are promoted"]);
    it.run("promote", 0, &["promoted before"]);
    it.assert_same("orders", 4);
    assert_eq!(committed(new, "orders"), Offset::Offset(3));

    open_transaction(new, "orders").abort_transaction(DEADLINE).expect("aborted");
    it.produce(new, "orders", "d:4\n");
    it.change(new, "topic create later");
    it.produce(new, "later", "a:1\n");
    let follower = it.start("reverse --follow");
    eventually("a topic is copied back", || records(old, "later").len() == 1);
    it.run("reverse", 1, &["stop it first"]);
    drop(follower);
    open_transaction(new, "state").commit_transaction(DEADLINE).expect("committed");
    commit(new, "orders", 8);
    it.run("reverse", 0, &["closed 3 topics"]);
    it.run("status", 0, &["returned"]);
    it.assert_same("orders", 5);
    it.assert_same("state", 5);
    assert_eq!(committed(old, "orders"), Offset::Offset(8));

    it.produce(old, "orders", "e:5\n");
    it.run("promote", 0, &["opened 3 topics"]);
    it.assert_same("orders", 6);
}

#[test]
fn topics_and_groups_move_and_return() {
    let old = Server::start(&STEADY);
    moves_and_returns(old.bootstrap());
}

#[test]
#[ignore = "needs Apache Kafka: make interop"]
fn apache_kafka_topics_and_groups_move_and_return() {
    let Some(kafka) = Kafka::start() else { return };
    moves_and_returns(kafka.address.to_string());
}

#[test]
fn topics_that_were_declared_in_the_new_cluster_are_filled_and_promoted() {
    let old = Server::start(&STEADY);
    let new = Server::start(&STEADY);
    let it = Move::new(old.bootstrap(), &new);
    for topic in ["started", "promoted"] {
        it.change(&it.old, &format!("topic create {topic}"));
        it.change(&it.new, &format!("topic create {topic}"));
        it.produce(&it.old, topic, "a:1\nb:2\n");
    }

    it.run("start --once --topics started", 0, &["copied"]);
    it.run("promote --quiet-for 100ms", 0, &["opened 2 topics"]);
    for topic in ["started", "promoted"] {
        it.assert_same(topic, 2);
        it.produce(&it.new, topic, "c:3\n");
    }
}

#[test]
fn a_share_group_blocks_a_promotion_until_its_start_is_set_and_never_the_way_back() {
    let (here, there) = (Server::start(&STEADY), Server::start(&STEADY));
    let it = Move::new(here.bootstrap(), &there);
    let (old, new) = (&it.old, &it.new);
    for (topic, group) in [("jobs", "workers"), ("mails", "mailers")] {
        it.produce(old, topic, "a:finished\nb:waiting\n");
        it.change(
            old,
            &format!("group reset-offsets {group} --share --topic {topic} --to-offset 1 --execute"),
        );
    }

    let promote = |flags: &str, code, words: &[&str]| {
        it.run(&format!("promote --quiet-for 100ms {flags}"), code, words);
    };
    let reset = "group reset-offsets workers --share --topic jobs:0 --to-offset 1 --execute";
    promote("--groups billing", 1, &["no topic was promoted", reset, "--ignore-share-group mailers"]);

    // A worker that joins too early begins at the end too.
    it.change(new, "group reset-offsets workers --share --topic jobs --to-latest --execute");
    promote("--topics jobs", 1, &["starts at 2 in the new cluster", reset]);

    it.change(new, reset);
    promote("--topics jobs", 0, &["opened 1 topic"]);
    assert_eq!(Move::tool(new, "consume jobs --share workers --max 1"), "waiting\n");
    promote("--ignore-share-group mailers", 0, &["opened 1 topic"]);

    it.change(new, "group reset-offsets auditors --share --topic jobs --to-earliest --execute");
    it.run("reverse --quiet-for 100ms", 0, &["auditors", "returned"]);
}

#[test]
fn conflicts_members_and_late_writes_are_failures() {
    let (here, there) = (Server::start(&STEADY), Server::start(&STEADY));
    let it = Move::new(here.bootstrap(), &there);
    let (old, new) = (&it.old, &it.new);
    for (cluster, topic, lines) in
        [(old, "orders", "a:1\n"), (old, "taken", "a:1\n"), (new, "taken", "b:2\n")]
    {
        it.change(cluster, &format!("topic create {topic}"));
        it.produce(cluster, topic, lines);
    }
    it.run("plan", 1, &["topic taken has records in the new cluster"]);
    it.run("promote", 1, &["no topic was promoted", "taken"]);
    it.run("promote --topics typo", 1, &["no topic is selected"]);
    it.run("reverse --topics taken", 1, &["taken-0 and its copy differ at offset 0"]);
    it.dir.run(&format!("migrate plan --from {old} --to {old}"), 2, &["the same cluster"]);

    let member = it.dir.start(&format!("consume orders --group readers --from beginning --bootstrap {old}"));
    eventually("the member reads", || member.log().contains('1'));
    it.run("promote --exclude taken --timeout 0s", 1, &["group readers still has members"]);
    member.signal(Signal::TERM);
    it.run("promote --exclude taken", 0, &["opened 1 topic"]);
    it.produce(old, "orders", "b:2\n");
    for step in ["status", "promote", "reverse"] {
        it.run(&format!("{step} --exclude taken"), 1, &["after its promotion", "offsets 1 to 1"]);
    }
}

#[test]
fn acls_and_quotas_follow_into_a_secured_cluster_and_passwords_are_named() {
    let (here, there) = (Server::start(&STEADY), Server::secured(&[]));
    let it = Move::new(here.bootstrap(), &there);
    it.dir.ok(&format!("user create mover --admin {}", there.as_server()));
    for line in ["topic create orders", "acl allow shop write topic orders", "quota set shop --produce 1MB/s"]
    {
        it.change(&it.old, line);
    }
    it.change(&it.old, "user create till --output till.properties");
    it.run(
        "plan --to-config mover.properties",
        0,
        &["ACL allow User:shop", "`loggos user create` for: till"],
    );
    let start = it.start("start --to-config mover.properties");
    let list = |what: &str| {
        let data_dir = there.data_dir().to_string_lossy();
        String::from_utf8_lossy(&loggos(&[what, "list", "--data-dir", &data_dir]).stdout).into_owned()
    };
    eventually("they are copied", || list("acl").contains("shop") && list("quota").contains("shop"));
    it.change(&it.old, "acl delete allow shop write topic orders");
    eventually("the ACL is deleted", || !list("acl").contains("shop"));
    assert!(list("acl").contains("mover"));
    start.signal(Signal::TERM);
    start.ends(0, &["resumes"]);
}

#[test]
fn resets_and_revocations_follow_until_the_promotion_and_a_lost_cluster_fails_over() {
    let (mut here, there) = (Server::start(&STEADY), Server::start(&STEADY));
    let it = Move::new(here.bootstrap(), &there);
    let (old, new) = (&it.old, &it.new);
    for topic in ["orders", "bills", "retired", "again"] {
        it.change(old, &format!("topic create {topic}"));
        it.produce(old, topic, "a:1\nb:2\nc:3\n");
    }
    let acl = |cluster: &str, verb: &str, user: &str| {
        it.change(cluster, &format!("acl {verb} {user} write topic orders"))
    };
    let users = ["former", "fenced", "expelled"];
    users.iter().for_each(|user| acl(old, "allow", user));
    commit(old, "orders", 3);
    commit(old, "bills", 3);
    it.run("start --once", 0, &[]);
    commit(old, "orders", 2);
    acl(old, "delete allow", "former");
    it.run("promote --topics orders", 0, &[]);
    assert_eq!(committed(new, "orders"), Offset::Offset(2));

    acl(old, "delete allow", "fenced");
    acl(new, "delete allow", "expelled");
    for line in ["topic delete retired", "topic delete again"] {
        it.change(old, line);
    }
    eventually("the name is free", || loggos(&["topic", "create", "again", "-b", old]).status.success());
    it.run(
        "start --once",
        1,
        &["deleted in the old cluster", "retired", "topic again was deleted and created"],
    );
    let acls = Move::tool(new, "acl list");
    assert_eq!(users.map(|user| acls.contains(user)), [false, true, false]);
    commit(new, "orders", 1);
    it.run("reverse --topics orders", 0, &[]);
    assert_eq!(committed(old, "orders"), Offset::Offset(1));
    it.change(old, "group delete readers");
    it.run("promote --topics bills", 0, &["deleted the offset of group readers"]);

    it.run("failover --topics again --yes", 1, &["still serves"]);
    assert_eq!(here.stop(), Some(0));
    it.run("failover", 1, &["retired-0", "--yes"]);
    it.run("failover --topics retired --yes", 0, &["opened 1 topic"]);
    it.produce(new, "retired", "d:4\n");
    assert_eq!(records(new, "retired").len(), 4);
}

#[test]
fn a_mirrors_copy_with_a_prefix_is_an_orphan_only_once_its_original_is_deleted() {
    let (here, there) = (Server::start(&STEADY), Server::start(&STEADY));
    let it = Move::new(here.bootstrap(), &there);
    for topic in ["orders", "bills"] {
        it.change(&it.old, &format!("topic create {topic}"));
        it.produce(&it.old, topic, "a:1\n");
    }
    let route = format!("--from {} --to {}", it.old, it.new);
    it.dir.ok(&format!("mirror {route} --topics orders --prefix eu. --once"));

    let is_called_deleted = || {
        let line = format!("migrate start --once --exclude orders {route}");
        let output = loggos(&line.split(' ').collect::<Vec<_>>());
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stdout).contains("deleted in the old cluster")
    };
    assert!(!is_called_deleted());
    it.run("failover --yes", 1, &["left to their mirror", "eu.orders", "still serves"]);
    it.run("failover --topics eu.orders --yes", 1, &["without a prefix"]);

    it.change(&it.old, "topic delete orders");
    eventually("the copy is an orphan", is_called_deleted);
    it.run("failover --yes", 0, &["eu.orders-0", "opened 1 topic"]);
}

/// The values that `Counting.java` has committed, each a count and a number.
fn counts(cluster: &str) -> Vec<(usize, usize)> {
    let parse = |line: &String| {
        let record: Value = serde_json::from_str(line).expect("JSON");
        let (count, number) =
            record["value"].as_str().and_then(|text| text.split_once(' ')).expect("two numbers");
        (count.parse().expect("a count"), number.parse().expect("a number"))
    };
    records(cluster, "counts").iter().map(parse).collect()
}

/// Runs the application from an empty state directory under traffic, and stops it before its producer.
/// `meanwhile` runs once it has worked. Returns the next number.
fn work_on(it: &Move, cluster: &str, first: usize, meanwhile: impl FnOnce()) -> usize {
    let producer = librdkafka::producer(cluster, "enable.idempotence=true");
    let (stop, stopped) = mpsc::channel::<()>();
    let traffic = std::thread::spawn(move || {
        let mut next = first;
        while stopped.recv_timeout(Duration::from_millis(5)) == Err(mpsc::RecvTimeoutError::Timeout) {
            let number = next.to_string();
            producer.send(BaseRecord::to("events").key(&number).payload(&number)).expect("queued");
            producer.poll(Duration::ZERO);
            next += 1;
        }
        producer.flush(DEADLINE).expect("acknowledged");
        next
    });
    let mut application = counting(it, cluster, first);
    eventually_slow("the application works", || counts(cluster).len() > first + 500);
    meanwhile();
    application.signal(Signal::TERM);
    application.finish();
    let written = records(cluster, "events").len();
    eventually_slow("events are left for the next cluster", || records(cluster, "events").len() > written);
    drop(stop);
    traffic.join().expect("the producer ends")
}

fn counting(it: &Move, cluster: &str, first: usize) -> Program {
    let source = root().join("tests/interop/streams/Counting.java");
    Program::start(java("streams").arg(source).arg(cluster).arg(it.dir.path(&format!("state{first}"))))
}

#[test]
#[ignore = "needs Apache Kafka and Kafka Streams: make interop"]
fn apache_kafka_streams_moves_there_and_back_and_handles_each_record_once() {
    let Some(kafka) = Kafka::start() else { return };
    let server = Server::start(&STEADY);
    let it = Move::new(kafka.address.to_string(), &server);
    for topic in ["events", "counts"] {
        it.change(&it.old, &format!("topic create {topic} --partitions 3"));
    }
    let kill_and_restart = |running: &mut Running, step: &str, from: &str, to: &str| {
        running.signal(Signal::KILL);
        *running = it.start(step);
        let written = records(from, "events").len();
        eventually_slow("copying goes on", || records(to, "events").len() > written);
    };
    let mut start = it.start("start");
    let sent = work_on(&it, &it.old, 0, || kill_and_restart(&mut start, "start", &it.old, &it.new));
    it.run("promote", 0, &["opened 4 topics"]);
    start.ends(0, &[]);

    let mut follower = it.start("reverse --follow");
    let sent =
        work_on(&it, &it.new, sent, || kill_and_restart(&mut follower, "reverse --follow", &it.new, &it.old));
    follower.signal(Signal::TERM);
    follower.ends(0, &[]);
    it.run("reverse", 0, &["closed 4 topics"]);

    let sent = work_on(&it, &it.old, sent, || ());
    let _application = counting(&it, &it.old, sent);
    eventually_slow("all is handled", || {
        counts(&it.old).iter().filter(|(_, number)| *number < sent).count() >= sent
    });
    let mut found = counts(&it.old);
    found.sort_by_key(|(_, number)| *number);
    assert!(found.iter().map(|(_, number)| *number).eq(0..sent), "each number has one result");
    found.sort_unstable();
    let mut last = BTreeMap::new();
    for (count, number) in found {
        assert_eq!(last.insert(number % 10, count).unwrap_or(0) + 1, count, "the store counts {number} once");
    }
}
