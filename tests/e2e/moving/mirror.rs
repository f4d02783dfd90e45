//! `loggos mirror` reports no success that it did not have. Each situation takes the old cluster's address,
//! so that `make interop` repeats it with Apache Kafka.

use std::collections::BTreeMap;
use std::time::Duration;

use loggos_client::admin::{ConfigChange, ConfigOwner, NewTopic};
use loggos_client::{
    Admin, Cluster, ClusterConfig, ConsumerConfig, Isolation, Message, OffsetSpec, SimpleConsumer,
};
use loggos_harness::kafka::Kafka;
use loggos_harness::{DEADLINE, STEADY, Server, eventually, free_port, http_get, released_binary};
use loggos_protocol::batch::{Compression, Record};
use loggos_protocol::ids::{GroupId, Offset, PartitionId, Timestamp, TopicPartition};
use loggos_registry::clock;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use tokio::runtime::Runtime;

use crate::support::scratch::Scratch;
use crate::support::{librdkafka, zstd_producer};

const OPEN: &str = "loggos.append.offsets=assigned";

/// A cluster, and partition 0 of its topics.
struct Side {
    address: String,
    admin: Admin,
    runtime: Runtime,
}

fn first(topic: &str) -> TopicPartition {
    TopicPartition::new(topic, PartitionId::new(0))
}

fn pairs(text: &str) -> impl Iterator<Item = (String, String)> {
    text.split(' ').filter_map(|pair| pair.split_once('=')).map(|(key, value)| (key.into(), value.into()))
}

impl Side {
    fn at(address: String) -> Self {
        let admin = Admin::new(Cluster::new(ClusterConfig::new(&address)));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        Self { address, admin, runtime }
    }

    fn create(&self, topic: &str, configs: &str) {
        let configs = pairs(configs).collect();
        let new = NewTopic { name: topic.into(), partitions: Some(1), replication_factor: None, configs };
        self.runtime.block_on(self.admin.create_topic(&new)).expect("created");
        self.offset(topic, OffsetSpec::Latest);
    }

    fn alter(&self, topic: &str, configs: &str) {
        let changes = Vec::from_iter(pairs(configs).map(|(key, value)| ConfigChange::Set(key, value)));
        self.runtime
            .block_on(self.admin.alter_configs(&ConfigOwner::Topic(topic.into()), &changes))
            .expect("set");
        eventually("the configs apply", || self.has(topic, configs));
    }

    fn has(&self, topic: &str, configs: &str) -> bool {
        let found = self.runtime.block_on(self.admin.describe_configs(&ConfigOwner::Topic(topic.into())));
        let found = found.expect("configs");
        pairs(configs)
            .all(|(key, value)| found.iter().any(|one| one.name == key && one.value == Some(value.clone())))
    }

    fn consumer(&self, isolation: Isolation) -> SimpleConsumer {
        let config = ConsumerConfig { isolation, ..ConsumerConfig::default() };
        SimpleConsumer::with_cluster(self.admin.cluster().clone(), config)
    }

    fn offset(&self, topic: &str, spec: OffsetSpec) -> Offset {
        self.runtime
            .block_on(self.consumer(Isolation::ReadUncommitted).offset(&first(topic), spec))
            .expect("listed")
    }

    /// The committed records with their batches' codecs, and the end.
    fn read(&self, topic: &str) -> (Vec<Record>, Vec<Compression>, Offset) {
        let (consumer, partition) = (self.consumer(Isolation::ReadCommitted), first(topic));
        let (mut records, mut codecs, mut next) =
            (Vec::new(), Vec::new(), self.offset(topic, OffsetSpec::Earliest));
        loop {
            let raw = self.runtime.block_on(consumer.fetch_raw(&partition, next, 1 << 20, Duration::ZERO));
            let raw = raw.expect("fetched");
            records.extend(raw.records_from(next).expect("records"));
            codecs.extend(raw.batches.iter().map(|batch| batch.header.compression().expect("a codec")));
            codecs.dedup();
            next = raw.next;
            if next >= raw.readable_end {
                return (records, codecs, raw.high_watermark);
            }
        }
    }

    fn producer(&self, configs: &str) -> BaseProducer {
        librdkafka::producer(&self.address, configs)
    }

    fn transactional(&self, id: &str) -> BaseProducer {
        let producer = self.producer(&format!("transactional.id={id} transaction.timeout.ms=300000"));
        producer.init_transactions(DEADLINE).expect("initialised");
        producer
    }

    fn write(&self, topic: &str, words: &str) {
        send(&self.producer(""), topic, words, clock::now().raw());
    }

    /// Commits or aborts each list of words, and waits for the markers.
    fn transact(&self, topic: &str, transactions: &[(&str, bool)]) {
        let producer = self.transactional(topic);
        for (words, commits) in transactions {
            producer.begin_transaction().expect("begun");
            send(&producer, topic, words, clock::now().raw());
            let end = self.offset(topic, OffsetSpec::Latest);
            if *commits {
                producer.commit_transaction(DEADLINE)
            } else {
                producer.abort_transaction(DEADLINE)
            }
            .expect("ended");
            eventually("the marker is there", || self.offset(topic, OffsetSpec::Latest) > end);
        }
    }

    fn commit(&self, group: &str, topic: &str, offset: i64) {
        let offsets = BTreeMap::from([(first(topic), Offset::new(offset))]);
        self.runtime
            .block_on(self.admin.set_group_offsets(&GroupId::new(group), &offsets))
            .expect("committed");
    }

    fn committed(&self, group: &str, topic: &str) -> Option<i64> {
        let offsets = self.runtime.block_on(self.admin.group_offsets(&GroupId::new(group))).expect("offsets");
        offsets.get(&first(topic)).map(|offset| offset.raw())
    }

    fn command(&self, target: &Self, topics: &str) -> String {
        format!("mirror --from {} --to {} --topics {topics}", self.address, target.address)
    }

    #[track_caller]
    fn once(&self, target: &Self, topics: &str, code: i32, words: &[&str]) {
        Scratch::new().run(&format!("{} --once", self.command(target, topics)), code, words);
    }
}

/// Sends words `key=value`, where `key=` is a tombstone.
fn send(producer: &BaseProducer, topic: &str, words: &str, time: i64) {
    for (key, value) in pairs(words) {
        let mut record = BaseRecord::<String, String>::to(topic).partition(0).key(&key).timestamp(time);
        record.payload = Some(&value).filter(|value| !value.is_empty());
        producer.send(record).map_err(|(error, _)| error).expect("queued");
    }
    producer.flush(DEADLINE).expect("flushed");
}

fn between(old: &[&str], new: &[&str], situation: impl Fn(&Side, &Side)) {
    let [old, new] = [old, new].map(|flags| Server::start(&[&STEADY[..], flags].concat()));
    situation(&Side::at(old.bootstrap()), &Side::at(new.bootstrap()));
}

fn there_and_back(old: &Side, new: &Side) {
    old.create("pay", "");
    old.transact("pay", &[("a=1 b=1", true), ("c=aborted", false), ("d=1", true)]);
    old.once(new, "pay", 0, &[]);
    old.transact("pay", &[("e=aborted", false)]);
    old.once(new, "pay", 0, &[]);
    assert_eq!((new.read("pay"), new.read("pay").2.raw()), (old.read("pay"), 9));
    new.once(old, "pay", 0, &["left alone"]);

    new.alter("pay", OPEN);
    new.transact("pay", &[("f=1", true), ("g=aborted h=aborted", false), ("i=1", true)]);
    new.commit("readers", "pay", 11);
    old.once(new, "pay", 0, &["opened"]);
    new.once(old, "pay --groups readers", 0, &[]);
    assert_eq!((old.read("pay"), old.committed("readers", "pay")), (new.read("pay"), Some(11)));

    // The original takes records again, and then the two have parted for good.
    old.write("pay", "j=old");
    assert_eq!(old.read("pay").0.len(), 6);
    new.write("pay", "j=new k=new");
    new.once(old, "pay", 1, &["pay-0", "both got records"]);
    old.once(new, "pay", 1, &["pay-0"]);
}

#[test]
fn a_transactional_topic_moves_there_and_back_at_its_offsets() {
    between(&[], &[], there_and_back);
}

#[test]
fn a_declared_topic_gets_no_filler_and_goes_on_once_its_user_has_closed_it() {
    between(&[], &[], |old, new| {
        old.create("pay", "");
        new.create("pay", "");
        old.write("pay", "a=1");
        old.once(new, "pay", 0, &[]);

        old.transact("pay", &[("b=1", true), ("c=1", true)]);
        old.once(new, "pay", 1, &["`loggos topic alter pay --config loggos.append.offsets=given`"]);
        assert_eq!(new.read("pay").0, old.read("pay").0[..2]);
        assert!(new.has("pay", OPEN));

        new.alter("pay", "loggos.append.offsets=given");
        old.once(new, "pay", 0, &[]);
        assert_eq!(new.read("pay"), old.read("pay"));
    });
}

#[test]
fn a_running_mirror_lets_go_of_an_opened_copy_and_returns_only_on_request() {
    between(&[], &[], |old, new| {
        let dir = Scratch::new();
        old.create("t", "");
        let forth = dir.start(&old.command(new, "t"));
        eventually("it runs", || forth.log().contains("mirroring"));
        // An ordinary producer waits for the empty copy to be opened.
        let early = new.producer("enable.idempotence=true retry.backoff.max.ms=100");
        early
            .send(BaseRecord::<(), _>::to("t").payload("early"))
            .map_err(|(error, _)| error)
            .expect("queued");
        assert!(early.flush(Duration::from_secs(1)).is_err());
        old.write("t", "a=1");
        eventually("it is copied", || new.read("t") == old.read("t"));
        new.alter("t", OPEN);
        early.flush(DEADLINE).expect("flushed");
        assert_eq!(new.read("t").0[1].value.as_deref(), Some(&b"early"[..]));
        let unasked = dir.start(&new.command(old, "t"));
        eventually("it names the flag", || unasked.log().contains("--reverse"));
        let _back = dir.start(&format!("{} --reverse", new.command(old, "t")));
        new.write("t", "b=1");
        eventually("it is back", || new.read("t") == old.read("t"));
        eventually("the first has let go", || forth.log().contains("left alone"));
        assert!(
            old.has("t", "loggos.append.offsets=given") && !forth.log().contains("ERROR"),
            "{}",
            forth.log()
        );
    });
}

fn open_transaction(old: &Side, new: &Side) {
    let (dir, http) = (Scratch::new(), format!("127.0.0.1:{}", free_port()));
    old.create("held", "");
    let stopped = old.transactional("stopped");
    stopped.begin_transaction().expect("begun");
    send(&stopped, "held", "a=undecided", clock::now().raw());
    old.write("held", "b=1 c=1");
    let once = dir.start(&format!("{} --once --http-listen {http}", old.command(new, "held")));
    eventually("it waits", || once.log().contains("open transaction"));
    assert!(http_get(http.parse().expect("an address"), "/status").1.replace(' ', "").contains("\"lag\":3"));
    stopped.abort_transaction(DEADLINE).expect("aborted");
    once.ends(0, &[]);
    assert_eq!(new.read("held"), old.read("held"));
}

#[test]
fn once_waits_for_what_lies_behind_an_open_transaction() {
    between(&[], &[], open_transaction);
}

fn whatever_the_source_holds(old: &Side, new: &Side) {
    let configs =
        "message.timestamp.type=LogAppendTime segment.ms=7200000 unclean.leader.election.enable=true";
    old.create("appended", configs);
    old.write("appended", "a=1 b=1");
    old.create("odd", "max.message.bytes=3000000 message.timestamp.after.max.ms=999999999 flush.ms=5");
    let (large, tomorrow) = ("x".repeat(2_000_000), clock::now().raw() + 86_400_000);
    let message = Message::of(large.clone()).with_key("a").with_timestamp(Timestamp::new(tomorrow));
    zstd_producer::produce(&old.address, "odd", [message]);
    for codec in ["none", "gzip"] {
        let producer = old.producer(&format!("compression.type={codec} message.max.bytes=3000000"));
        send(&producer, "odd", &format!("a={large}"), tomorrow);
    }
    old.alter("odd", "max.message.bytes=1000 message.timestamp.after.max.ms=0");
    old.create("__heartbeat.db", "");
    old.once(
        new,
        "appended,odd,.*beat.db",
        0,
        &["left behind: topic odd: flush.ms=5", "topic __heartbeat.db"],
    );
    old.once(new, "__heartbeat.db", 0, &["created"]);
    assert_eq!(new.read("odd").1, [Compression::Zstd, Compression::None, Compression::Gzip]);
    assert!(new.read("odd") == old.read("odd") && new.has("appended", configs));
    assert_eq!(new.read("appended"), old.read("appended"));

    old.alter("appended", "retention.ms=86400000");
    old.runtime.block_on(old.admin.delete_records(&first("appended"), Offset::new(1))).expect("deleted");
    old.once(new, "appended", 0, &[]);
    assert!(new.has("appended", "retention.ms=86400000"));
    assert_eq!(new.offset("appended", OffsetSpec::Earliest), Offset::new(1));
}

#[test]
fn a_copy_takes_whatever_its_source_holds_and_follows_its_changes() {
    between(&[], &[], whatever_the_source_holds);
}

#[test]
fn a_copy_keeps_its_records_as_long_as_its_source() {
    between(&["--set", "log.retention.hours=-1"], &["--set", "log.retention.bytes=1000000"], |old, new| {
        old.create("ledger", "");
        old.once(new, "ledger", 0, &[]);
        assert!(new.has("ledger", "retention.ms=-1 retention.bytes=-1"));
        new.alter("ledger", "retention.ms=3600000");
        old.once(new, "ledger", 1, &["retention.ms is 3600000 there and -1"]);
        old.once(new, "ledger --exclude-configs retention.ms", 0, &[]);
    });
}

#[test]
fn replicas_come_along_or_are_named() {
    let [old, new] = [(); 2].map(|()| loggos_harness::cluster::Cluster::combined(&STEADY));
    let single = Server::start(&STEADY);
    old.create("t", 1);
    let [from, to, small] = [old.bootstrap(), new.bootstrap(), single.bootstrap()].map(Side::at);
    from.once(&to, "t", 0, &[]);
    eventually("it has three replicas", || new.in_sync("t") == Some(3));
    assert!(to.has("t", "min.insync.replicas=2"));
    from.once(&small, "t", 0, &["replication factor 3", "min.insync.replicas=2"]);
}

#[test]
fn one_topics_trouble_stops_no_other_and_no_group() {
    between(&[], &[], |old, new| {
        old.create("bad", "");
        new.create("bad", "max.message.bytes=100");
        old.write("bad", &format!("a={}", "x".repeat(200)));
        old.create("good", "");
        old.write("good", "a=1 b=1");
        old.commit("readers", "good", 1);
        Scratch::new().ok(&format!("quota set app --produce 1000000 --bootstrap {}", old.address));
        old.once(new, "bad,good --groups .*", 1, &["bad-0", "max.message.bytes", "left behind: quotas"]);
        assert_eq!((new.read("good"), new.committed("readers", "good")), (old.read("good"), Some(1)));
    });
}

#[test]
fn mirrors_in_a_group_exit_after_a_trailing_marker() {
    between(&[], &[], |old, new| {
        old.create("t", "");
        old.transact("t", &[("a=1", true)]);
        let (dir, line) = (Scratch::new(), format!("{} --once --group crew", old.command(new, "t")));
        [dir.start(&line), dir.start(&line)].into_iter().for_each(|mirror| mirror.ends(0, &[]));
        assert_eq!(new.read("t"), old.read("t"));
    });
}

#[test]
fn deletions_that_expired_unread_are_reported() {
    between(&["--set", "log.cleaner.backoff.ms=100"], &[], |old, new| {
        let (dir, load) =
            (Scratch::new(), format!("load t --to lake --format jsonl --bootstrap {}", old.address));
        let compact = |words: &str, left: usize| {
            old.write("t", words);
            eventually("it is compacted", || old.read("t").0.len() == left);
        };
        old.create("t", "cleanup.policy=compact max.compaction.lag.ms=1 delete.retention.ms=1");
        compact("gone=1 hot=1 hot=2", 2);
        old.once(new, "t", 0, &[]);
        dir.ok(&load);
        compact("hot=3 hot=4", 2);
        old.once(new, "t", 0, &[]);
        compact("gone= hot=5", 1);
        for _ in 0..2 {
            old.once(new, "t", 1, &["t-0 keeps 1 deleted keys", "delete.retention.ms"]);
        }
        dir.run(&load, 1, &["delete.retention.ms", "--rewind"]);
        dir.ok(&format!("{load} --rewind beginning"));
    });
}

#[test]
#[ignore = "needs Apache Kafka: make interop"]
fn apache_kafka_is_left_and_returned_to() {
    let Some(kafka) = Kafka::start() else { return };
    let server = Server::start(&STEADY);
    let (old, new) = (Side::at(kafka.address.to_string()), Side::at(server.bootstrap()));
    for situation in [there_and_back, open_transaction, whatever_the_source_holds] {
        situation(&old, &new);
    }
}

#[test]
#[ignore = "needs the released binary: make upgrades"]
fn upgrade_mirrors_and_brokers_of_the_last_release_work_with_ours() {
    let Some(released) = released_binary() else { return };
    between(&[], &[], |old, new| {
        let theirs = |topics: &str| {
            let line = format!("{} --once", old.command(new, topics));
            let status =
                std::process::Command::new(&released).args(line.split(' ')).status().expect("it runs");
            assert!(status.success());
        };
        old.create("t", "");
        old.once(new, "t", 0, &[]);
        for _ in 0..2 {
            old.transact("t", &[("a=1", true)]);
            theirs("t");
            assert_eq!(new.read("t").0, old.read("t").0);
        }
        old.once(new, "t", 0, &[]);
        assert_eq!(new.read("t").2, old.read("t").2);

        let dir = Scratch::new();
        let [kafka, coordinator, http, peer, bulk] = [(); 5].map(|()| format!("127.0.0.1:{}", free_port()));
        let listeners = format!(
            "--listen {kafka} --coordinator-listen {coordinator} --http-listen {http} --peer-listen {peer} \
             --bulk-listen {bulk}"
        );
        let mut serve = std::process::Command::new(&released);
        serve.args(["serve", "--data-dir"]).arg(dir.path("data")).args(listeners.split(' '));
        let _broker = loggos_harness::Process::start_watched(&mut serve);
        eventually("it is up", || std::net::TcpStream::connect(&kafka).is_ok());
        let earlier = Side::at(kafka);
        old.once(&earlier, "t", 0, &[]);
        assert_eq!(earlier.read("t"), old.read("t"));
        earlier.once(new, "t --prefix again.", 0, &[]);
        assert_eq!(new.read("again.t"), old.read("t"));
    });
}
