//! `loggos import kafka` on directories that these tests write as Kafka 4 does.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use loggos_harness::schemas::Schemas;
use loggos_harness::{STEADY, Server, combined, eventually, loggos_ok};
use loggos_protocol::batch::{BatchBuilder, BatchOptions, BatchProducer, Marker, RecordView};
use loggos_protocol::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence, Timestamp, TopicId};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::registry::transaction::Producer;
use loggos_registry::clock;
use rustix::fs::{FlockOperation, fcntl_lock};

use crate::support::scratch::{Scratch, records, values};
use crate::transactions::raw::{self, COMMIT, OK, RawProducer, TOPIC};

const CLUSTER_ID: &str = "bW92aW5nLWluLWNhc2VzLg";
const LEADER_EPOCH: i32 = 4;
const OFFSETS: &str = "__consumer_offsets";
const TRANSACTIONS: &str = "__transaction_state";
const METADATA: &str = "__cluster_metadata";
const PREPARED: i64 = 5;
const OPEN: i64 = 6;
const MONTH_MS: i64 = 30 * 24 * 3_600_000;

fn compact(text: &str) -> Vec<u8> {
    [&[text.len() as u8 + 1][..], text.as_bytes()].concat()
}

fn classic(text: &str) -> Vec<u8> {
    [&[0, text.len() as u8][..], text.as_bytes()].concat()
}

fn ids(brokers: &[i32]) -> Vec<u8> {
    std::iter::once(brokers.len() as u8 + 1).chain(brokers.iter().flat_map(|id| id.to_be_bytes())).collect()
}

fn topic_id(name: &str) -> [u8; 16] {
    [name.len() as u8; 16]
}

/// Partition 0 of a topic.
#[derive(Default)]
struct Log {
    /// Each batch is a segment.
    segments: Vec<Vec<u8>>,
}

impl Log {
    fn append(&mut self, key: &[u8], value: &[u8], producer: Option<i64>, timestamp: Timestamp) {
        let (epoch, base_sequence) = (ProducerEpoch::new(3), Sequence::new(0));
        let producer = producer.map(|id| BatchProducer { id: ProducerId::new(id), epoch, base_sequence });
        let options = BatchOptions { transactional: producer.is_some(), producer, ..BatchOptions::default() };
        let mut builder = BatchBuilder::new(options);
        builder.push(&RecordView { timestamp, key: Some(key), value: Some(value), headers: &[] });
        self.push(builder.build());
    }

    fn push(&mut self, mut batch: loggos_protocol::batch::Batch) {
        batch.header.base_offset = Offset::new(self.segments.len() as i64);
        batch.header.leader_epoch = LeaderEpoch::new(LEADER_EPOCH);
        self.segments.push(batch.to_bytes().to_vec());
    }

    fn metadata(&mut self, kind: u8, fields: &[&[u8]]) {
        self.append(b"", &[&[1, kind, 0][..], &fields.concat(), &[0]].concat(), None, clock::now());
    }

    fn topic(&mut self, name: &str, replicas: &[i32], isr: &[i32]) {
        let (id, epoch) = (topic_id(name), LEADER_EPOCH.to_be_bytes());
        self.metadata(2, &[&compact(name), &id]);
        self.metadata(
            3,
            &[&[0; 4], &id, &ids(replicas), &ids(isr), &[1, 1], &isr[0].to_be_bytes(), &epoch, &[0; 4]],
        );
    }

    fn commit(&mut self, group: &str, offset: i64, producer: Option<i64>) {
        let key = [&[0, 1][..], &classic(group), &classic(TOPIC), &[0; 4]].concat();
        let value = [&[0, 2][..], &offset.to_be_bytes(), &[0, 0], &clock::now().raw().to_be_bytes()].concat();
        self.append(&key, &value, producer, clock::now());
    }

    fn transaction(&mut self, name: &str, producer: i64, state: u8) {
        let (key, now) = ([&[0, 0][..], &classic(name)].concat(), clock::now().raw().to_be_bytes());
        let partition = |topic| [&classic(topic)[..], &[0, 0, 0, 1], &[0; 4]].concat();
        let head =
            [&[0, 0][..], &producer.to_be_bytes(), &[0, 3], &600_000i32.to_be_bytes(), &[state]].concat();
        let value = [&head[..], &[0, 0, 0, 2], &partition(TOPIC), &partition(OFFSETS), &now, &now].concat();
        self.append(&key, &value, None, clock::now());
    }

    /// Writes a replica that lacks the last `lag` batches.
    fn write(&self, log_dir: &Path, topic: &str, lag: usize) {
        let dir = log_dir.join(format!("{topic}-0"));
        fs::create_dir_all(&dir).expect("a directory");
        let text = format!("version: 0\ntopic_id: {}", TopicId::from_bytes(topic_id(topic)));
        fs::write(dir.join("partition.metadata"), text).expect("a file");
        for (offset, bytes) in self.segments[..self.segments.len() - lag].iter().enumerate() {
            fs::write(dir.join(format!("{offset:020}.log")), bytes).expect("a file");
        }
    }
}

/// A cluster that was killed with one transaction prepared and one open. Both have a pending offset.
struct Kafka {
    metadata: Log,
    records: Log,
    offsets: Log,
    transactions: Log,
}

impl Kafka {
    /// The last broker alone has the transactions, and the last two are in sync for the rest.
    fn new(brokers: &[i32]) -> Self {
        let [mut metadata, mut records, mut offsets, mut transactions] = [(); 4].map(|()| Log::default());
        let last = |count: usize| &brokers[brokers.len().saturating_sub(count)..];
        for id in brokers {
            metadata.metadata(27, &[&id.to_be_bytes(), &[0; 17], &[1, 1]]);
        }
        metadata.topic(TOPIC, brokers, last(2));
        metadata.topic(OFFSETS, last(2), last(2));
        metadata.topic(TRANSACTIONS, last(1), last(1));
        metadata
            .metadata(4, &[&[32], &compact("plain"), &compact("consumer.session.timeout.ms"), &compact("1")]);
        metadata.metadata(
            18,
            &[&[9; 16], &[2], &compact(TOPIC), &[3], &compact("User:a"), &compact("*"), &[3, 3]],
        );
        metadata.metadata(4, &[&[2], &compact(TOPIC), &compact("max.message.bytes"), &compact("54321")]);
        records.append(b"k", b"old", None, Timestamp::new(clock::now().raw() - MONTH_MS));
        for (value, producer) in [("prepared", PREPARED), ("open", OPEN)] {
            // The marker of an earlier transaction, which the next one must not be taken to repeat.
            let (producer_id, producer_epoch) = (ProducerId::new(producer), ProducerEpoch::new(3));
            let marker =
                Marker { producer_id, producer_epoch, committed: true, coordinator_epoch: LEADER_EPOCH };
            records.push(marker.to_batch(clock::now()));
            records.append(b"k", value.as_bytes(), Some(producer), clock::now());
            offsets.commit(value, 1, None);
            offsets.commit(value, 2, Some(producer));
            transactions.transaction(value, producer, if producer == PREPARED { 2 } else { 1 });
        }
        records.append(b"k", b"last", None, clock::now());
        offsets.commit("plain", 3, None);
        offsets.commit("plain", 4, None);
        Self { metadata, records, offsets, transactions }
    }
}

fn log_dir(scratch: &Scratch, name: &str, node: i32) -> PathBuf {
    fs::create_dir_all(scratch.path(name)).expect("a directory");
    scratch.write(
        &format!("{name}/meta.properties"),
        format!("#\nversion=1\nnode.id={node}\ncluster.id={CLUSTER_ID}\n"),
    );
    scratch.path(name)
}

/// Broker 7, with the `log.dirs` a and b, and the `metadata.log.dir` m.
fn single_broker(scratch: &Scratch) -> Kafka {
    let kafka = Kafka::new(&[7]);
    kafka.records.write(&log_dir(scratch, "a", 7), TOPIC, 0);
    kafka.records.write(&log_dir(scratch, "a", 7), "deleted", 0);
    kafka.offsets.write(&log_dir(scratch, "b", 7), OFFSETS, 0);
    kafka.transactions.write(&log_dir(scratch, "b", 7), TRANSACTIONS, 0);
    kafka.metadata.write(&log_dir(scratch, "m", 7), METADATA, 0);
    kafka
}

/// The content of all files below these directories.
pub fn contents(dirs: &[PathBuf]) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = dirs.iter().flat_map(|dir| fs::read_dir(dir).expect("a directory")).flatten();
    let (below, files): (Vec<_>, Vec<_>) = paths.map(|entry| entry.path()).partition(|path| path.is_dir());
    let mut all = if below.is_empty() { BTreeMap::new() } else { contents(&below) };
    all.extend(files.into_iter().map(|path| (path.clone(), fs::read(path).expect("a file"))));
    all
}

/// Waits until one of the servers, the group's coordinator, responds with this.
fn await_offset(servers: &[Server], group: &str, expected: Result<i64, ErrorCode>) {
    eventually(group, || servers.iter().any(|server| raw::offset(server, group, true) == expected));
}

fn committed(server: &Server) -> String {
    let line = format!(
        "consume {TOPIC} --from beginning --stop-at-end --isolation-level read_committed --bootstrap"
    );
    loggos_ok(&[&line.split(' ').collect::<Vec<_>>()[..], &[server.bootstrap().as_str()]].concat())
}

#[test]
fn a_broker_goes_on_with_its_transactions_and_leaves_the_originals_alone() {
    let scratch = Scratch::new();
    single_broker(&scratch);
    let originals = ["a", "b", "m"].map(|name| scratch.path(name));
    let before = contents(&originals);
    let said = [
        "broker 7",
        CLUSTER_ID,
        "(2 unfinished)",
        "deleted-0",
        "configs of group plain",
        "authorizer.class.name",
    ];
    scratch.run("import kafka a b m --data-dir new", 0, &said);
    let settings = ["--set", "log.retention.check.interval.ms=10"];
    let servers = [Server::start_in(&scratch.path("new"), &settings)];
    let [server] = &servers;
    server.logs(&["imported with ACLs (1), which would not be enforced"]);
    server.logs(&["log.retention.ms is -1", TOPIC]);
    await_offset(&servers, "plain", Ok(4));
    await_offset(&servers, "prepared", Ok(2));
    await_offset(&servers, "open", Err(ErrorCode::UNSTABLE_OFFSET_COMMIT));
    eventually("the prepared transaction is committed", || committed(server) == "old\nprepared\n");
    let mut open = RawProducer::resume(server, "open", Producer::new(OPEN, 3));
    assert_eq!(open.end(3, COMMIT), OK);
    eventually("the open one too", || committed(server) == "old\nprepared\nopen\nlast\n");
    await_offset(&servers, "open", Ok(2));
    assert_eq!(RawProducer::start(server, "prepared").producer, Producer::new(PREPARED, 4));
    let bootstrap = server.bootstrap();
    scratch.run(&format!("topic describe {TOPIC} --bootstrap {bootstrap}"), 0, &["54321"]);
    scratch.run(&format!("acl list --bootstrap {bootstrap}"), 0, &["User:a"]);
    scratch.produce(&format!("{TOPIC} --bootstrap {bootstrap}"), "new\n");
    scratch.ok(&format!("topic delete {TOPIC} --bootstrap {bootstrap}"));
    drop(servers);
    assert!(contents(&originals) == before, "Kafka's files have changed");
}

#[test]
fn the_guide_works_in_place_and_a_rehearsal_does_not_start() {
    let scratch = Scratch::new();
    let mut kafka = single_broker(&scratch);
    kafka.metadata.metadata(4, &[&[2], &compact(TOPIC), &compact("flush.ms"), &compact("600000")]);
    kafka.metadata.metadata(27, &[&8i32.to_be_bytes(), &[0; 17], &[1, 1]]);
    kafka.metadata.metadata(29, &[&8i32.to_be_bytes()]);
    kafka.metadata.write(&scratch.path("m"), METADATA, 0);
    let address = loggos_harness::free_address();
    let settings = format!("node.id=7\nlog.dirs=a,b\nmetadata.log.dir=m\nlisteners=PLAINTEXT://{address}");
    scratch.write("server.properties", &settings);
    scratch.write("ranger.properties", format!("{settings}\nauthorizer.class.name=Ranger"));
    let lock = fs::File::create(scratch.path("b/.lock")).expect("a file");
    fcntl_lock(&lock, FlockOperation::NonBlockingLockExclusive).expect("Kafka's lock");
    let import = "import kafka --config server.properties --data-dir";
    scratch.run("config check server.properties", 0, &["loggos import kafka"]);
    scratch.run(&format!("{import} new --dry-run"), 0, &["Space needed", "flush.ms=600000"]);
    scratch.run(
        "import kafka --config ranger.properties --data-dir a/b --dry-run",
        1,
        &["Ranger", "in-place"],
    );
    assert!(!scratch.path("new").exists());
    drop(lock);

    scratch.ok(&format!("{import} new"));
    kafka.records.append(b"k", b"later", None, clock::now());
    kafka.records.write(&scratch.path("a"), TOPIC, 0);
    let serve = "serve --config server.properties --coordinator-listen 127.0.0.1:0 --peer-listen 127.0.0.1:0 \
                 --http-listen 127.0.0.1:0";
    scratch.run(&format!("{serve} --data-dir new"), 2, &["has changed since the import"]);
    scratch.ok(&format!("{import} a"));
    scratch.run(&format!("{import} a"), 1, &["is not empty"]);
    let server = scratch.start(serve);
    eventually("it is up", || server.log().contains(" is up"));
    scratch.produce(&format!("{TOPIC} --bootstrap {address}"), "new\n");
    let consume = format!("consume {TOPIC} --from 6 --stop-at-end --isolation-level read_uncommitted");
    scratch.run(&format!("{consume} --bootstrap {address}"), 0, &["later\nnew"]);
    assert!(!server.log().contains("log.retention.ms is -1"));
    drop(server);
    for part in ["broker", "coordinator"] {
        fs::rename(scratch.path("a").join(part), scratch.path(part)).expect("the way back");
    }
    scratch.run(serve, 2, &["a log directory of Apache Kafka"]);
}

/// [`single_broker`] with the topic `other` in b, which Kafka was moving to a.
fn two_disks(scratch: &Scratch) -> Log {
    let mut kafka = single_broker(scratch);
    kafka.metadata.topic("other", &[7], &[7]);
    kafka.metadata.write(&scratch.path("m"), METADATA, 0);

    let mut other = Log::default();
    for value in ["one", "two", "three"] {
        other.append(b"k", value.as_bytes(), None, clock::now());
    }
    other.write(&scratch.path("b"), "other", 0);
    for checkpoint in ["replication", "recovery-point"] {
        scratch.write(&format!("b/{checkpoint}-offset-checkpoint"), "0\n1\nother 0 3\n");
    }

    other.write(&scratch.path("a"), "other", 2);
    fs::rename(scratch.path("a/other-0"), scratch.path("a/other-0.0123abcd-future")).expect("renamed");
    other
}

const SERVE: &str =
    "serve --coordinator-listen 127.0.0.1:0 --peer-listen 127.0.0.1:0 --http-listen 127.0.0.1:0";

#[test]
fn each_disk_is_imported_in_place_and_the_first_start_needs_all() {
    let scratch = Scratch::new();
    two_disks(&scratch);
    let address = loggos_harness::free_address();
    let settings = format!("node.id=7\nlog.dirs=a,b\nmetadata.log.dir=m\nlisteners=PLAINTEXT://{address}");
    scratch.write("server.properties", settings);

    scratch.run(
        "import kafka --config server.properties --data-dir a",
        0,
        &["-future", "--log-dirs", "b/broker"],
    );
    let inode = |dir: &str| {
        scratch.path(&format!("{dir}/other-0/{:020}.log", 0)).metadata().expect("a segment").ino()
    };
    assert_eq!(inode("b/broker"), inode("b"));
    assert!(!scratch.path("a/broker/other-0").exists() && !scratch.path("m/broker").exists());

    let serve = format!("{SERVE} --config server.properties");
    scratch.run(&format!("{serve} --log-dirs a/broker"), 2, &["needs all imported log directories"]);
    let server = scratch.start(&serve);
    eventually("it is up", || server.log().contains(" is up"));
    assert_eq!(values(&records(&address.to_string(), "other", 3)), ["one", "two", "three"]);
}

#[test]
fn an_import_into_named_log_directories_counts_whole_or_not_at_all() {
    let scratch = Scratch::new();
    let other = two_disks(&scratch);
    let import = |dirs: &str, code, said: &str| {
        scratch.run(&format!("import kafka a b m --data-dir new --log-dirs {dirs}"), code, &[said]);
    };
    import("x,y --dry-run", 0, "Space needed");
    import("x,x/y", 1, "overlaps");
    import("x,b", 1, "must stay unchanged");

    other.write(&scratch.path("a"), "other", 0);
    import("x,y", 1, "both have other-0");
    fs::remove_dir_all(scratch.path("a/other-0")).expect("removed");

    scratch.write(&format!("b/other-0/{:020}.log", 1), [0xff; 100]);
    import("x,y", 1, "00001.log");
    assert!(["new", "x", "y"].iter().all(|name| !scratch.path(name).exists()));
    other.write(&scratch.path("b"), "other", 0);

    // A crash before the last rename leaves the log directories without the data directory.
    import("x,y", 0, "--log-dirs");
    fs::rename(scratch.path("new"), scratch.path(".new.import-in-progress")).expect("renamed");
    scratch.run(
        &format!("{SERVE} --listen 127.0.0.1:0 --data-dir new --log-dirs x,y"),
        2,
        &["has not finished"],
    );
    import("x,y", 0, "--log-dirs");

    let dirs = format!("{},{}", scratch.path("y").display(), scratch.path("x").display());
    let server = Server::start_in(&scratch.path("new"), &["--log-dirs", &dirs]);
    assert_eq!(values(&records(&server.bootstrap(), "other", 3)), ["one", "two", "three"]);
    eventually("the other directory is served", || committed(&server) == "old\nprepared\n");
}

#[test]
fn imported_schemas_keep_their_ids_and_are_adopted() {
    let (scratch, mut metadata, mut schemas) = (Scratch::new(), Log::default(), Log::default());
    metadata.metadata(27, &[&7i32.to_be_bytes(), &[0; 17], &[1, 1]]);
    metadata.topic("_schemas", &[7], &[7]);
    metadata.metadata(4, &[&[2], &compact("_schemas"), &compact("cleanup.policy"), &compact("compact")]);
    let key = br#"{"keytype":"SCHEMA","subject":"a","version":1,"magic":1}"#;
    schemas.append(key, br#"{"subject":"a","version":1,"id":21,"schema":"\"int\""}"#, None, clock::now());
    metadata.write(&log_dir(&scratch, "a", 7), METADATA, 0);
    schemas.write(&log_dir(&scratch, "a", 7), "_schemas", 0);
    scratch.run("import kafka a --data-dir new", 0, &["loggos schema adopt"]);
    let server = Server::start_in(&scratch.path("new"), &STEADY);
    scratch.run(&format!("schema adopt {}", server.as_server()), 0, &["start after 21"]);
    let api = Schemas::of(&server);
    assert_eq!((api.register("a", "\"int\""), api.register("a", "\"long\"")), (21, 22));
}

#[test]
fn a_secured_server_enforces_the_imported_acls() {
    let scratch = Scratch::new();
    single_broker(&scratch);
    scratch.ok("import kafka a b m --data-dir new");
    let server = Server::start_in(&scratch.path("new"), &["--secure"]);
    assert!(!server.log().contains("would not be enforced"));
    scratch.run(&format!("why a read {TOPIC} --data-dir new"), 0, &["yes"]);
}

#[test]
fn what_would_be_incomplete_is_refused_and_leaves_nothing() {
    let scratch = Scratch::new();
    let mut kafka = single_broker(&scratch);
    let refused = |paths: &str, words: &[&str]| {
        scratch.run(&format!("import kafka {paths} --data-dir new"), 1, words);
        let names =
            fs::read_dir(scratch.path("")).expect("a directory").flatten().map(|entry| entry.file_name());
        assert!(!names.into_iter().any(|name| name.to_string_lossy().contains("new")));
    };
    refused("a b", &["metadata.log.dir"]);
    refused("a m", &["__consumer_offsets-0", "all of its log.dirs"]);
    refused("a b m a/deleted-0", &["neither one of Kafka's log.dirs"]);
    refused("a b m a/meta.properties", &["nor a complete file from --summarize"]);
    let lock = fs::File::create(scratch.path("b/.lock")).expect("a file");
    fcntl_lock(&lock, FlockOperation::NonBlockingLockExclusive).expect("Kafka's lock");
    refused("a b m", &["Kafka is running", &std::process::id().to_string()]);
    drop(lock);
    let segment = scratch.path(&format!("a/{TOPIC}-0/{:020}.log", 2));
    fs::write(&segment, [0xff; 100]).expect("a file");
    refused("a b m", &["00002.log"]);
    kafka.records.write(&scratch.path("a"), TOPIC, 0);
    // A migration to KRaft that was rolled back has left an obsolete metadata log.
    kafka.metadata.write(&log_dir(&scratch, "z", 7), METADATA, 0);
    scratch.write("z/meta.properties", format!("version=0\nbroker.id=7\ncluster.id={CLUSTER_ID}\n"));
    refused("z", &["metadata is missing"]);
    scratch.run("import kafka a b m --data-dir a/new", 1, &["must stay unchanged"]);
    scratch.ok("import kafka a b m m --data-dir full");
    scratch.run("import kafka a b m --data-dir full", 1, &["is not empty"]);
    kafka.metadata.metadata(4, &[&[2], &compact(TOPIC), &compact("remote.storage.enable"), &compact("true")]);
    kafka.metadata.write(&scratch.path("m"), METADATA, 0);
    refused("a b m", &["tiered storage"]);
    kafka.metadata.metadata(77, &[]);
    kafka.metadata.write(&scratch.path("m"), METADATA, 0);
    refused("a b m", &["metadata record type 77 is unknown"]);
}

#[test]
fn a_cluster_is_imported_machine_by_machine() {
    let (scratch, kafka) = (Scratch::new(), Kafka::new(&[1, 2, 3]));
    for (node, lag) in [(1, 2), (2, 0), (3, 1)] {
        let dir = log_dir(&scratch, &format!("kafka{node}"), node);
        kafka.metadata.write(&dir, METADATA, lag);
        kafka.records.write(&dir, TOPIC, if node == 1 { 3 } else { 0 });
        if node > 1 {
            kafka.offsets.write(&dir, OFFSETS, lag);
        }
        if node == 3 {
            kafka.transactions.write(&dir, TRANSACTIONS, 0);
        }
        scratch.ok(&format!("import kafka kafka{node} --summarize s{node}"));
    }
    scratch.run("import kafka kafka1 s2 --data-dir new", 1, &["controller 3", "broker 3", "--summarize"]);
    scratch.run(
        "import kafka kafka1 s2 --without 3 --data-dir new",
        1,
        &["__transaction_state-0", "would be lost"],
    );
    scratch.run("import kafka kafka1 kafka2 kafka3 --data-dir new", 1, &["--broker-id"]);
    scratch.run("import kafka kafka1 s1 s2 s3 --data-dir new1", 0, &["--servers"]);
    scratch.ok("import kafka kafka2 s1 s3 --data-dir new2");
    scratch.ok("import kafka kafka1 kafka2 kafka3 --broker-id 3 --data-dir new3");
    let ports = "--listen 127.0.0.1:0 --coordinator-listen 127.0.0.1:0 --peer-listen 127.0.0.1:0 --http-listen 127.0.0.1:0";
    scratch.run(&format!("serve --data-dir new2 {ports}"), 2, &["the same --servers"]);

    let mut servers = combined::form_with(&["new1", "new2", "new3"].map(|name| scratch.path(name)), &[]);
    await_offset(&servers, "plain", Ok(4));
    await_offset(&servers, "prepared", Ok(2));
    let describe = ["topic", "describe", TOPIC, "--bootstrap", &servers[0].bootstrap()];
    eventually("broker 1 has caught up", || {
        let described = loggos_ok(&describe);
        let row = described.lines().find(|line| line.starts_with('0')).unwrap_or_default();
        described.contains("54321")
            && row.split_whitespace().nth(4).is_some_and(|isr| isr.split(',').count() == 3)
    });
    assert_eq!(servers[1].stop(), Some(0));
    assert_eq!(values(&records(&servers[0].bootstrap(), TOPIC, 2))[..2], ["old", "prepared"]);
    kafka.metadata.write(&scratch.path("kafka1"), METADATA, 0);
    scratch.run("import kafka kafka1 s1 s2 s3 --data-dir new", 1, &["summarize and import again"]);
}

#[test]
fn a_divergent_replica_truncates_its_links_and_not_the_originals() {
    let (scratch, kafka) = (Scratch::new(), Kafka::new(&[1, 2, 3]));
    let now = clock::now();
    let log = |runs: [(&str, i32, usize); 2]| {
        let mut log = Log::default();
        for (value, epoch) in runs.into_iter().flat_map(|(value, epoch, count)| vec![(value, epoch); count]) {
            log.append(b"k", value.as_bytes(), None, now);
            log.segments.last_mut().expect("appended")[12..16].copy_from_slice(&epoch.to_be_bytes());
        }
        log
    };
    let originals = [1, 2, 3].map(|node| log_dir(&scratch, &format!("kafka{node}"), node));
    for (dir, tail) in originals.iter().zip([("diverged", 2, 5), ("agreed", 3, 2), ("agreed", 3, 2)]) {
        kafka.metadata.write(dir, METADATA, 0);
        log([("common", 1, 2), tail]).write(dir, TOPIC, 0);
    }
    originals[1..].iter().for_each(|dir| Log::default().write(dir, OFFSETS, 0));
    Log::default().write(&originals[2], TRANSACTIONS, 0);
    let before = contents(&originals);
    for node in 1..=3 {
        scratch.ok(&format!("import kafka kafka1 kafka2 kafka3 --broker-id {node} --data-dir new{node}"));
    }
    let _servers = combined::form_with(&["new1", "new2", "new3"].map(|name| scratch.path(name)), &[]);
    let stored = |node: i32| {
        let dir = scratch.path(&format!("new{node}/broker/{TOPIC}-0"));
        (0..7)
            .flat_map(|base| fs::read(dir.join(format!("{base:020}.log"))).unwrap_or_default())
            .collect::<Vec<_>>()
    };
    eventually("broker 1 has the leader's batches", || stored(1) == stored(2));
    assert!(String::from_utf8_lossy(&stored(1)).contains("agreed"));
    assert!(contents(&originals) == before);
}
