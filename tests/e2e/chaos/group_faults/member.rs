//! Members in their own processes, so that they can be killed: this test binary, started again for one
//! ignored test. A member prints each record at once, with the time; nothing else of it runs in between.

use std::io::{BufRead, BufReader, Read};
use std::process::{ChildStdin, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures::StreamExt;
use loggos_client::{
    ConsumerConnector, ConsumerError, GroupConfig, GroupConsumer, OffsetReset, Received, StreamsConfig,
    Subscription,
};
use loggos_harness::{DEADLINE, Process, child_log, eventually};
use rdkafka::ClientContext;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerContext, Rebalance};
use rdkafka::message::Message;

use super::verdict::Report;
use super::{PARTITIONS, TOPIC};
use crate::support::librdkafka;

/// Passes the member's kind, group, brokers and coordinator to its process.
const VARIABLE: &str = "LOGGOS_GROUP_CHAOS_MEMBER";
/// How often offsets are committed.
const COMMIT_EVERY: Duration = Duration::from_millis(200);
/// The session timeout.
pub const SESSION: Duration = Duration::from_secs(6);

/// A member's client and group protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// librdkafka in a classic group: each rebalance revokes all partitions.
    Eager,
    /// librdkafka in a classic group: only the partitions that move are revoked.
    Cooperative,
    /// librdkafka by KIP-848.
    Consumer,
    /// The Rust client by KIP-848.
    Everyday,
    /// The Rust client's message streams, on the registries.
    Streams,
}

impl Kind {
    /// All of them.
    pub const ALL: [Self; 5] =
        [Self::Eager, Self::Cooperative, Self::Consumer, Self::Everyday, Self::Streams];

    /// The name, which is its group's too.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Eager => "eager",
            Self::Cooperative => "cooperative",
            Self::Consumer => "consumer",
            Self::Everyday => "everyday",
            Self::Streams => "streams",
        }
    }
}

/// A member, as the test sees it.
pub struct Member {
    child: Process,
    input: Option<ChildStdin>,
    reports: Arc<Mutex<Vec<Report>>>,
}

impl Member {
    pub fn start(kind: Kind, bootstrap: &str, coordinator: &str) -> Self {
        let mut child = Process::start(
            Command::new(std::env::current_exe().expect("a path"))
                .args(["--exact", "chaos::group_faults::member::one_member", "--ignored", "--nocapture"])
                .env(VARIABLE, format!("{} {bootstrap} {coordinator}", kind.name()))
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .stderr(child_log()),
        );
        let reports = Arc::new(Mutex::new(Vec::new()));
        let (mine, pipe) = (Arc::clone(&reports), child.stdout.take().expect("a pipe"));
        std::thread::spawn(move || {
            for line in BufReader::new(pipe).lines().map_while(Result::ok) {
                if let Some(reports) = Report::parse(&line) {
                    mine.lock().expect("unharmed").push(reports);
                }
            }
        });
        Self { input: child.stdin.take(), child, reports }
    }

    /// Its reports so far, in order.
    pub fn reports(&self) -> Vec<Report> {
        self.reports.lock().expect("unharmed").clone()
    }

    /// How many records it has reported.
    pub fn count(&self) -> usize {
        self.reports.lock().expect("unharmed").len()
    }

    /// SIGKILL.
    pub fn kill(&mut self) {
        self.child.kill();
    }

    /// It commits, leaves its group, and ends.
    pub fn leave(&mut self) {
        drop(self.input.take());
        eventually("a member leaves", || self.child.exit_status().is_some());
    }
}

/// The process of one member, until its input ends.
#[test]
#[ignore = "one member, in a process that the chaos of groups starts and kills"]
fn one_member() {
    let Ok(text) = std::env::var(VARIABLE) else { return };
    let words: Vec<&str> = text.split(' ').collect();
    let [name, bootstrap, coordinator] = words[..] else { panic!("{text}") };
    let kind = Kind::ALL.into_iter().find(|kind| kind.name() == name).expect("a kind");
    let over = Arc::new(AtomicBool::new(false));
    let ended = Arc::clone(&over);
    std::thread::spawn(move || {
        let _ = std::io::stdin().read_to_end(&mut Vec::new());
        ended.store(true, Ordering::Release);
    });
    // libtest has printed an unfinished line.
    println!();
    match kind {
        Kind::Everyday => one_thread().block_on(everyday(bootstrap, &over)),
        Kind::Streams => one_thread().block_on(streams(bootstrap, coordinator, &over)),
        Kind::Eager | Kind::Cooperative | Kind::Consumer => librdkafka(kind, bootstrap, &over),
    }
}

fn micros() -> u128 {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_micros()
}

fn report_record(partition: i32, offset: i64, value: &[u8]) {
    println!("record {partition} {offset} {} {}", String::from_utf8_lossy(value).trim_end(), micros());
}

/// Reports that a new tenure begins.
fn report_change() {
    println!("change {}", micros());
}

/// One thread, so that no other task of the client runs between receiving a record and reporting it.
fn one_thread() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime")
}

async fn until(over: &AtomicBool) {
    while !over.load(Ordering::Acquire) {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

fn received(next: Option<Result<Received, ConsumerError>>) {
    match next.expect("it goes on") {
        Ok(record) => {
            report_record(record.partition.partition.raw(), record.offset().raw(), record.payload())
        }
        Err(error) => panic!("{error}"),
    }
}

fn config(bootstrap: &str, kind: Kind) -> GroupConfig {
    let config = GroupConfig::new(bootstrap, kind.name());
    GroupConfig { reset: OffsetReset::Earliest, auto_commit: Some(COMMIT_EVERY), ..config }
}

async fn everyday(bootstrap: &str, over: &AtomicBool) {
    let mut consumer = GroupConsumer::new(config(bootstrap, Kind::Everyday));
    let mut changes = consumer.assignments();
    consumer.subscribe(Subscription::topics([TOPIC])).await.expect("subscribed");
    loop {
        tokio::select! {
            biased;
            Some(_) = changes.next() => report_change(),
            () = until(over) => break,
            next = consumer.next() => received(next),
        }
    }
    // If the brokers are down, the session expires.
    let _ = consumer.commit().await;
    let _ = consumer.close().await;
}

async fn streams(bootstrap: &str, coordinator: &str, over: &AtomicBool) {
    let config = StreamsConfig {
        group: config(bootstrap, Kind::Streams),
        session_timeout: SESSION,
        ..StreamsConfig::new(bootstrap, coordinator, Kind::Streams.name())
    };
    let deadline = tokio::time::Instant::now() + DEADLINE;
    let connector = loop {
        match ConsumerConnector::connect(config.clone()).await {
            Ok(connector) => break connector,
            Err(error) => assert!(tokio::time::Instant::now() < deadline, "{error}"),
        }
    };
    let mut changes = connector.assignments();
    let mut streams = connector.create_message_streams(TOPIC, 1).await.expect("a stream");
    loop {
        tokio::select! {
            biased;
            Some(_) = changes.next() => report_change(),
            () = until(over) => break,
            next = streams[0].next() => received(next),
        }
    }
    let _ = connector.commit().await;
    let _ = connector.close().await;
}

/// Reports rebalances, which happen only while a thread polls.
struct Changes;

impl ClientContext for Changes {
    fn log(&self, _: RDKafkaLogLevel, facility: &str, output: &str) {
        eprintln!("{} {} {facility}: {output}", micros(), std::process::id());
    }
}

impl ConsumerContext for Changes {
    fn pre_rebalance(&self, _: &BaseConsumer<Self>, _: &Rebalance<'_>) {
        report_change();
    }
}

fn librdkafka(kind: Kind, bootstrap: &str, over: &AtomicBool) {
    let mut config = librdkafka::config(
        bootstrap,
        "auto.offset.reset=earliest enable.auto.offset.store=false reconnect.backoff.ms=20 \
         reconnect.backoff.max.ms=200",
    );
    config
        .set("group.id", kind.name())
        .set("auto.commit.interval.ms", COMMIT_EVERY.as_millis().to_string())
        // A paused broker never responds.
        .set("socket.timeout.ms", "4000");
    match kind {
        Kind::Consumer => config.set("group.protocol", "consumer"),
        Kind::Eager => config.set("partition.assignment.strategy", "range"),
        _ => config.set("partition.assignment.strategy", "cooperative-sticky"),
    };
    if kind != Kind::Consumer {
        config.set("session.timeout.ms", SESSION.as_millis().to_string()).set("heartbeat.interval.ms", "300");
    }
    if std::env::var_os("LOGGOS_E2E_LOG").is_some() {
        config.set("debug", "cgrp,consumer,topic");
    }
    let consumer: BaseConsumer<Changes> = config.create_with_context(Changes).expect("a consumer");
    consumer.subscribe(&[TOPIC]).expect("subscribed");
    while !over.load(Ordering::Acquire) {
        // These are connection errors, from which the client recovers by itself.
        let Some(Ok(message)) = consumer.poll(Duration::from_millis(50)) else { continue };
        assert!((0..PARTITIONS).contains(&message.partition()));
        report_record(message.partition(), message.offset(), message.payload().unwrap_or_default());
        // It fails if the partition was just revoked; the next owner then reads the record again.
        let _ = consumer.store_offset_from_message(&message);
    }
}
