//! A year in ten minutes: topics, groups, producers, transactional ids and connections come and go under
//! steady traffic, with retention times scaled down. Prints what a server costs after each month.
//!
//! Two servers get the same load. One is never restarted, so that its leaks show; the other is killed each
//! month, to time its recovery. The run fails if either exceeds the memory limit.
//!
//! `cargo bench -p loggos-benches --bench year -- loggos`

use std::path::Path;
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::Parser;
use loggos_benches::broker::{Broker, Extra, Kind};
use loggos_benches::kernel::{cpu_time, memory_mib};
use loggos_benches::table::{Figures, side_by_side};
use loggos_harness::brokers::{Brokers, batch_of, now, produce_request};
use loggos_harness::wire::{Client, name, text};
use loggos_harness::{DEADLINE, eventually, four_letter, until};
use loggos_protocol::batch::{BatchBuilder, BatchOptions, BatchProducer, RecordView};
use loggos_protocol::ids::{ProducerEpoch, ProducerId, Sequence};
use loggos_protocol::kafka::messages::fetch_request::{FetchPartition, FetchTopic};
use loggos_protocol::kafka::messages::{
    ConsumerGroupHeartbeatRequest, DeleteTopicsRequest, EndTxnRequest, FetchRequest, InitProducerIdRequest,
    TransactionalId,
};

const MONTHS: u32 = 12;
/// The end of each month has no load, to measure the idle CPU.
const IDLE: Duration = Duration::from_secs(5);
/// The topic that lasts, and whose offsets [`Client::commit`] commits.
const TOPIC: &str = "shared";
const PARTITIONS: [i32; 4] = [0, 1, 2, 3];
/// How many of the passing topics exist at once.
const LIVE_TOPICS: u32 = 200;
const SETTINGS: [(&str, &str); 9] = [
    ("log.retention.ms", "20000"),
    ("log.roll.ms", "5000"),
    ("log.retention.check.interval.ms", "5000"),
    ("loggos.checkpoint.interval.ms", "10000"),
    ("offsets.retention.minutes", "1"),
    ("offsets.retention.check.interval.ms", "10000"),
    ("producer.id.expiration.ms", "30000"),
    ("loggos.transaction.ids.max", "2000"),
    ("loggos.transaction.ids.min.idle.ms", "10000"),
];

/// One use of a server, on new connections. Its number is unique in the year.
type Job = fn(&Broker, u32);
/// Each job, with how many of it run in a second.
const JOBS: [(Job, u32); 5] = [(traffic, 10), (topic, 2), (group, 12), (producer, 50), (transaction, 15)];

#[derive(Parser)]
struct Options {
    /// The build to measure: loggos or baseline
    #[arg(value_enum, default_value_t = Kind::Loggos)]
    kind: Kind,
    /// Seconds of load in each month
    #[arg(long, default_value_t = 45)]
    month_seconds: u32,
    /// Resident MiB that a server may reach
    #[arg(long, default_value_t = 256.0)]
    limit_mib: f64,
    /// Cargo passes this to every bench
    #[arg(long, hide = true)]
    bench: bool,
}

fn connect(broker: &Broker) -> Client {
    Client::try_connect(broker.bootstrap.parse().expect("an address"), DEADLINE).expect("a connection")
}

/// Produces 100 KiB, and reads them back.
fn traffic(broker: &Broker, _: u32) {
    let offset = Brokers::new(&broker.bootstrap).produce(TOPIC, 1, &batch_of([&[7; 1024]; 100]));
    let partition = FetchPartition::default()
        .with_partition(1)
        .with_fetch_offset(offset)
        .with_partition_max_bytes(1 << 20);
    let topic = FetchTopic::default().with_topic(name(TOPIC)).with_partitions(vec![partition]);
    let request = FetchRequest::default().with_session_epoch(0).with_topics(vec![topic]);
    eventually("the records are read", || {
        let response = connect(broker).call(12, &request);
        response.responses[0].partitions[0].records.as_ref().is_some_and(|records| !records.is_empty())
    });
}

/// Creates and writes a topic, and deletes the oldest.
fn topic(broker: &Broker, number: u32) {
    let (brokers, topic) = (Brokers::new(&broker.bootstrap), format!("topic-{number}"));
    brokers.create(&topic, 2, 1, &[]);
    brokers.produce(&topic, 0, &batch_of(["value"]));
    let Some(oldest) = number.checked_sub(LIVE_TOPICS) else { return };
    let request = DeleteTopicsRequest::default()
        .with_timeout_ms(30_000)
        .with_topic_names(vec![name(&format!("topic-{oldest}"))]);
    assert_eq!(connect(broker).call(5, &request).responses[0].error_code, 0);
}

/// A new group gets offsets and a member. Every tenth member vanishes without leaving.
fn group(broker: &Broker, number: u32) {
    let (mut client, group) = (connect(broker), format!("group-{number}"));
    eventually("the offsets are committed", || client.commit(&group, &PARTITIONS) == [0; 4]);
    let member = ConsumerGroupHeartbeatRequest::default()
        .with_group_id(text(&group).into())
        .with_member_id(text("member"));
    let leave = member.clone().with_member_epoch(-1);
    let join = member
        .with_rebalance_timeout_ms(30_000)
        .with_subscribed_topic_names(Some(vec![name(TOPIC)]))
        .with_topic_partitions(Some(Vec::new()));
    eventually("the member joins", || client.call(1, &join).error_code == 0);
    if !number.is_multiple_of(10) {
        eventually("the member leaves", || client.call(1, &leave).error_code == 0);
    }
}

fn producer(broker: &Broker, _: u32) {
    produce_once(&mut connect(broker), None);
}

/// A new transactional id ends one transaction. Every tenth aborts.
fn transaction(broker: &Broker, number: u32) {
    let (mut client, id) = (connect(broker), TransactionalId(text(&format!("transaction-{number}"))));
    let producer = produce_once(&mut client, Some(id.clone()));
    let request = EndTxnRequest::default()
        .with_transactional_id(id)
        .with_producer_id(producer.id.raw().into())
        .with_producer_epoch(producer.epoch.raw())
        .with_committed(!number.is_multiple_of(10));
    eventually("the transaction ends", || client.call(5, &request).error_code == 0);
}

/// Writes one record under a new producer id.
fn produce_once(client: &mut Client, id: Option<TransactionalId>) -> BatchProducer {
    let init = InitProducerIdRequest::default()
        .with_transactional_id(id.clone())
        .with_transaction_timeout_ms(60_000);
    let response = until("a producer id", || Some(client.call(4, &init)).filter(|init| init.error_code == 0));
    let producer = BatchProducer {
        id: ProducerId::new(response.producer_id.0),
        epoch: ProducerEpoch::new(response.producer_epoch),
        base_sequence: Sequence::new(0),
    };
    let request = produce_request(TOPIC, 0, first_batch(producer, id.is_some())).with_transactional_id(id);
    eventually("the record is written", || {
        client.call(12, &request).responses[0].partition_responses[0].error_code == 0
    });
    producer
}

fn first_batch(producer: BatchProducer, transactional: bool) -> Bytes {
    let mut batch = BatchBuilder::new(BatchOptions {
        producer: Some(producer),
        transactional,
        ..BatchOptions::default()
    });
    batch.push(&RecordView { timestamp: now(), value: Some(b"value"), ..RecordView::default() });
    batch.build().to_bytes()
}

fn run_month(broker: &Broker, (job, rate): (Job, u32), month: u32, seconds: u32) {
    let (began, count) = (Instant::now(), rate * seconds);
    for index in 0..count {
        sleep((Duration::from_secs(index.into()) / rate).saturating_sub(began.elapsed()));
        job(broker, month * count + index);
    }
}

fn note_idle_costs(broker: &Broker, figures: &mut Figures) {
    let before = cpu_time(broker.pid());
    sleep(IDLE);
    figures
        .note("without load, % of a core", (cpu_time(broker.pid()) - before).div_duration_f64(IDLE) * 100.0);
    figures.note("resident MiB", memory_mib(broker.pid()).0);
    let coordinator = broker.coordinator().expect("Loggos' own coordinator");
    let report = four_letter(coordinator.parse().expect("an address"), "mntr");
    let value = |key| report.lines().find_map(|line| line.strip_prefix(key)?.trim().parse::<f64>().ok());
    figures.note("registry nodes", value("zk_znode_count").expect("a count"));
    figures.note("registry KiB", value("zk_approximate_data_size").expect("a size") / 1024.0);
}

#[expect(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a bench reports on stdout, its progress on stderr"
)]
fn main() -> std::io::Result<()> {
    let Options { kind, month_seconds, limit_mib, .. } = Options::parse();
    let start =
        || Broker::start_with(&kind, Path::new(""), Extra { settings: &SETTINGS, ..Extra::default() });
    let (lasting, mut restarted) = (start()?, start()?);
    for broker in [&lasting, &restarted] {
        Brokers::new(&broker.bootstrap).create(TOPIC, PARTITIONS.len() as i32, 1, &[]);
    }
    let mut months = Vec::new();
    for month in 0..MONTHS {
        let (mut figures, began) = (Figures::default(), Instant::now());
        scope(|threads| {
            for broker in [&lasting, &restarted] {
                for job in JOBS {
                    threads.spawn(move || run_month(broker, job, month, month_seconds));
                }
            }
        });
        figures.note("the load took, s", began.elapsed().as_secs_f64());
        note_idle_costs(&lasting, &mut figures);
        let peak = memory_mib(lasting.pid()).1.max(memory_mib(restarted.pid()).1);
        eprintln!("month {}: at most {peak:.0} MiB", month + 1);
        assert!(peak <= limit_mib, "a server has exceeded {limit_mib} MiB");
        let killed = Instant::now();
        restarted.restart()?;
        traffic(&restarted, 0);
        figures.note("from a kill to a record read back, ms", killed.elapsed().as_secs_f64() * 1000.0);
        months.push(figures);
    }
    let names: Vec<String> = (1..=MONTHS).map(|month| month.to_string()).collect();
    println!("{}", side_by_side(&names.iter().map(String::as_str).collect::<Vec<_>>(), &months));
    Ok(())
}
