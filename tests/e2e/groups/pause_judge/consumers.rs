//! Real consumers, with their defaults but for shorter intervals, and with the loops of their manuals.
//!
//! All consumers of another language share one process. It starts one at the line
//! `NAME TOPIC PROTOCOL HABIT POLICY`, and stops it at `NAME`. It prints `NAME PARTITION OFFSET` for each
//! record, and `NAME died CAUSE`. The name is the client id, and each group is named like its topic.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use loggos_client::{ConsumerError, GroupConfig, GroupConsumer, OffsetReset, Subscription};
use loggos_harness::{Java, Process, child_log, fetched, have, root};
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::error::KafkaResult;
use rdkafka::{Message, Offset, TopicPartitionList};

use crate::support::librdkafka;

const POLL: Duration = Duration::from_millis(200);
/// A loader that has collected so many records writes them only at a revocation, and slowly.
pub const LARGE_BATCH: usize = 200;
/// How long each half of such a batch takes. That is longer than a reset's command waits for the consumers.
const SLOW_WRITE: Duration = Duration::from_secs(17);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Client {
    Librdkafka,
    Java,
    Kafkajs,
    FranzGo,
    Loggos,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Protocol {
    Eager,
    Cooperative,
    /// KIP-848.
    Consumer,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Habit {
    AutoCommit,
    CommitSync,
    /// One map of offsets that is never cleared, and is committed after each poll and at each revocation.
    OffsetMap,
    /// Slow workers finish the fetched records, and commit them also after their partitions are revoked.
    Workers,
    /// Positions come from a database, and are committed only for monitoring. So a reset has no effect.
    Seeks,
    /// Collects records, writes them without polling, and commits twice. That may end long after a rewind.
    SlowLoader,
}

/// The `auto.offset.reset`. `Latest` sets nothing, since it is the default.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Policy {
    Latest,
    Earliest,
}

#[derive(Clone, Copy, Debug)]
pub struct Application(pub Client, pub Protocol, pub Habit);

/// A record's partition and offset.
pub type Position = (i32, i64);

/// What a running consumer has reported since it was last asked.
#[derive(Default)]
pub struct Report {
    pub records: BTreeSet<Position>,
    pub death: Option<String>,
}

/// By the consumer's name. One that has no entry is to stop.
#[derive(Clone, Default)]
struct Reports(Arc<Mutex<BTreeMap<String, Report>>>);

impl Reports {
    fn with<T>(&self, name: &str, change: impl FnOnce(&mut Report) -> T) -> Option<T> {
        self.0.lock().expect("no thread panics").get_mut(name).map(change)
    }

    fn runs(&self, name: &str) -> bool {
        self.with(name, |_| ()).is_some()
    }

    fn note_record(&self, name: &str, position: Position) {
        self.with(name, |report| report.records.insert(position));
    }

    fn note_death(&self, name: &str, cause: &str) {
        self.with(name, |report| report.death = Some(cause.to_owned()));
    }

    fn note_line(&self, line: &str) {
        let &[name, second, rest] = &Vec::from_iter(line.splitn(3, ' '))[..] else { return };
        if second == "died" {
            self.note_death(name, rest);
        } else if let (Ok(partition), Ok(offset)) = (second.parse(), rest.parse()) {
            self.note_record(name, (partition, offset));
        }
    }
}

pub struct Consumers {
    bootstrap: String,
    reports: Reports,
    processes: Mutex<BTreeMap<Client, Process>>,
}

impl Consumers {
    pub fn new(bootstrap: String) -> Self {
        Self { bootstrap, reports: Reports::default(), processes: Mutex::default() }
    }

    /// Starts a client's process if it needs one. Returns whether the client is installed.
    pub fn prepare(&self, client: Client) -> bool {
        let mut processes = self.processes.lock().expect("no thread panics");
        if matches!(client, Client::Librdkafka | Client::Loggos) || processes.contains_key(&client) {
            return true;
        }
        let Some(mut command) = command_of(client) else { return false };

        command.arg(&self.bootstrap).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(child_log());
        let mut process = Process::start(&mut command);
        let output = BufReader::new(process.stdout.take().expect("a pipe"));
        let reports = self.reports.clone();
        thread::spawn(move || output.lines().map_while(Result::ok).for_each(|line| reports.note_line(&line)));
        processes.insert(client, process);
        true
    }

    pub fn start(&self, name: &str, topic: &str, application: Application, policy: Policy) {
        let Application(client, protocol, habit) = application;
        self.reports.0.lock().expect("no thread panics").insert(name.to_owned(), Report::default());

        let linked = Linked {
            bootstrap: self.bootstrap.clone(),
            name: name.to_owned(),
            topic: topic.to_owned(),
            policy,
            reports: self.reports.clone(),
        };
        match client {
            Client::Librdkafka => {
                thread::spawn(move || linked.end(linked.librdkafka(protocol, habit)));
            }
            Client::Loggos => {
                let runtime =
                    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
                thread::spawn(move || linked.end(runtime.block_on(linked.loggos())));
            }
            _ => self.tell(client, &format!("{name} {topic} {protocol:?} {habit:?} {policy:?}")),
        }
    }

    pub fn take_report(&self, name: &str) -> Report {
        self.reports.with(name, std::mem::take).expect("it was started")
    }

    pub fn stop(&self, name: &str, client: Client) {
        self.reports.0.lock().expect("no thread panics").remove(name);
        self.tell(client, name);
    }

    fn tell(&self, client: Client, line: &str) {
        if let Some(process) = self.processes.lock().expect("no thread panics").get_mut(&client) {
            // The consumers of a process that has ended get no records, which fails their trials.
            let _ = writeln!(process.stdin.as_mut().expect("a pipe"), "{line}");
        }
    }
}

fn command_of(client: Client) -> Option<Command> {
    match client {
        Client::Java => {
            let mut command = Java::fetched("java")?.heap("256m").lean().log_level("error").command();
            command.arg("loggos.Consumers");
            Some(command)
        }
        Client::Kafkajs => {
            let mut command = Command::new("node");
            command.arg(root().join("tests/interop/node/consumers.js"));
            command.env("NODE_PATH", fetched("node/node_modules")?);
            have("node").then_some(command)
        }
        Client::FranzGo => Some(Command::new(fetched("go/consumers")?)),
        Client::Librdkafka | Client::Loggos => None,
    }
}

/// A consumer in this process.
struct Linked {
    bootstrap: String,
    name: String,
    topic: String,
    policy: Policy,
    reports: Reports,
}

impl Linked {
    fn end(&self, result: Result<(), impl ToString>) {
        if let Err(error) = result {
            self.reports.note_death(&self.name, &error.to_string());
        }
    }

    fn librdkafka(&self, protocol: Protocol, habit: Habit) -> KafkaResult<()> {
        let protocol = match protocol {
            Protocol::Eager => "heartbeat.interval.ms=300",
            Protocol::Cooperative => {
                "heartbeat.interval.ms=300 partition.assignment.strategy=cooperative-sticky"
            }
            Protocol::Consumer => "group.protocol=consumer",
        };
        let policy = if self.policy == Policy::Earliest { "auto.offset.reset=earliest" } else { "" };
        let intervals = "auto.commit.interval.ms=300 topic.metadata.refresh.interval.ms=2000";
        let commits = format!("enable.auto.commit={}", habit == Habit::AutoCommit);
        let settings = format!("client.id={} {intervals} {commits} {protocol} {policy}", self.name);

        let consumer = librdkafka::consumer(&self.bootstrap, &self.topic, &settings);
        consumer.subscribe(&[&self.topic])?;
        if habit == Habit::SlowLoader {
            return self.load(&consumer);
        }

        while self.reports.runs(&self.name) {
            if let Some(record) = consumer.poll(POLL).transpose()? {
                self.reports.note_record(&self.name, (record.partition(), record.offset()));
            }
        }
        Ok(())
    }

    fn load(&self, consumer: &BaseConsumer) -> KafkaResult<()> {
        let mut batch: Vec<Position> = Vec::new();
        while self.reports.runs(&self.name) {
            if let Some(record) = consumer.poll(POLL / 4).transpose()? {
                let position = (record.partition(), record.offset());
                self.reports.note_record(&self.name, position);
                batch.push(position);
                continue;
            }

            let is_large = batch.len() >= LARGE_BATCH;
            if batch.is_empty() || (is_large && consumer.assignment()?.count() > 0) {
                continue;
            }
            if is_large {
                thread::sleep(SLOW_WRITE);
                self.commit(consumer, &batch[..batch.len() / 2])?;
                thread::sleep(SLOW_WRITE);
            }

            self.commit(consumer, &batch)?;
            batch.clear();
        }
        Ok(())
    }

    fn commit(&self, consumer: &BaseConsumer, written: &[Position]) -> KafkaResult<()> {
        let mut positions = TopicPartitionList::new();
        for (partition, last) in BTreeMap::from_iter(written.iter().copied()) {
            positions.add_partition_offset(&self.topic, partition, Offset::Offset(last + 1))?;
        }

        // A rebalance refuses some of these commits, and their records are read again.
        let _ = consumer.commit(&positions, CommitMode::Sync);
        Ok(())
    }

    async fn loggos(&self) -> Result<(), ConsumerError> {
        let mut config = GroupConfig::new(&self.bootstrap, self.topic.as_str());
        config.fetch.cluster.client_id.clone_from(&self.name);
        config.auto_commit = Some(Duration::from_millis(300));
        if self.policy == Policy::Earliest {
            config.reset = OffsetReset::Earliest;
        }

        let mut consumer = GroupConsumer::new(config);
        consumer.subscribe(Subscription::topics([self.topic.as_str()])).await?;
        while self.reports.runs(&self.name) {
            for record in consumer.poll(100, POLL).await? {
                self.reports
                    .note_record(&self.name, (record.partition.partition.raw(), record.offset().raw()));
            }
        }
        consumer.close().await
    }
}
