//! Groups: Loggos (on its own coordinator and on a ZooKeeper) beside Apache Kafka, and registries on our
//! coordinator beside registries on a ZooKeeper; the same members and clients everywhere. Prints Markdown
//! tables of medians with ranges.
//!
//! `cargo bench -p loggos-benches --bench groups -- --runs 3 commits registry settle death`

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::{Duration, Instant};

use clap::Parser;
use futures::StreamExt;
use loggos_benches::broker::{self, Broker, Extra};
use loggos_benches::ensemble::{self, Ensemble};
use loggos_benches::kernel;
use loggos_benches::load::{self, Latencies, Shape, latencies};
use loggos_benches::member::{self, CommitLoad, Failure, Protocol};
use loggos_benches::table::{Figures, side_by_side};
use loggos_client::{
    ClusterConfig, ConsumerConnector, GroupConfig, GroupConsumer, Message, OffsetReset, Producer,
    ProducerConfig, StreamsConfig, Subscription,
};
use loggos_harness::Process;
use loggos_protocol::ids::{
    GroupId, LeaderEpoch, MemberId, Offset, PartitionId, Timestamp, TopicId, TopicName, TopicPartition,
};
use loggos_protocol::registry::group::{ConsumerRecord, OffsetRecord, RunBy};
use loggos_protocol::registry::path;
use loggos_registry::{Membership, Registry};
use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer};
use tokio::runtime::Runtime;
use tokio::time::timeout;

/// The topic whose partitions are shared.
const TOPIC: &str = "shared";
/// The longest wait.
const TIMEOUT: Duration = Duration::from_secs(120);
/// Commits in flight.
const IN_FLIGHT: usize = 64;
/// The session timeout, in all measurements of a member's death.
const SESSION: Duration = Duration::from_secs(6);
/// The heartbeat interval.
const INTERVAL: Duration = Duration::from_millis(500);

#[derive(Parser)]
struct Options {
    /// Systems to measure
    #[arg(default_values = ["commits", "registry", "settle", "death"],
          value_parser = ["commits", "registry", "settle", "death"])]
    what: Vec<String>,
    /// Runs of each
    #[arg(long, default_value_t = 3)]
    runs: usize,
    /// Seconds of each load
    #[arg(long, default_value_t = 5)]
    seconds: u64,
    /// Seconds of commits before the measurement, to warm up a JVM
    #[arg(long, default_value_t = 30)]
    warm: u64,
    /// Only these systems; may be repeated
    #[arg(long, value_enum, default_values_t = KINDS)]
    system: Vec<Kind>,
    /// Groups that commit, where there are many
    #[arg(long, default_value_t = 1000)]
    groups: usize,
    /// Members of the group in `settle`
    #[arg(long, default_value_t = 1000)]
    members: usize,
    /// Where the peers' jars are
    #[arg(long, env = "LOGGOS_PEERS", default_value = "target/peers")]
    peers: PathBuf,
    /// Run as the member that will be killed: kind, `host:port`, coordinator, group
    #[arg(long, hide = true, num_args = 4)]
    be: Option<Vec<String>>,
    /// Cargo passes this to every bench
    #[arg(long, hide = true)]
    bench: bool,
}

/// The system that coordinates the groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Kind {
    Loggos,
    #[value(name = "loggos-on-zookeeper")]
    LoggosOnZooKeeper,
    Kafka,
}

const KINDS: [Kind; 3] = [Kind::Loggos, Kind::LoggosOnZooKeeper, Kind::Kafka];

impl Kind {
    const fn name(self) -> &'static str {
        match self {
            Self::Loggos => "loggos",
            Self::LoggosOnZooKeeper => "loggos on ZooKeeper",
            Self::Kafka => "kafka",
        }
    }

    /// Starts it, with a heartbeat interval of [`INTERVAL`] and a session timeout of [`SESSION`].
    fn start(self, options: &Options) -> Result<Running, Failure> {
        let (session, interval) = (SESSION.as_millis().to_string(), INTERVAL.as_millis().to_string());
        let settings = [
            ("group.consumer.session.timeout.ms", session.as_str()),
            ("group.consumer.heartbeat.interval.ms", interval.as_str()),
            ("group.consumer.min.session.timeout.ms", "1000"),
            ("group.consumer.min.heartbeat.interval.ms", "100"),
            ("group.consumer.max.session.timeout.ms", "60000"),
        ];
        // Loggos lacks the configs with which Kafka bounds these settings.
        let (ours, theirs) = (&settings[..2], &settings[..]);
        let start = |kind, settings, coordinator: Option<&str>| {
            Broker::start_with(kind, &options.peers, Extra { settings, coordinator, ..Extra::default() })
        };
        Ok(match self {
            Self::Loggos => {
                let broker = start(&broker::Kind::Loggos, ours, None)?;
                Running { coordinator: broker.coordinator(), broker, _ensemble: None }
            }
            Self::LoggosOnZooKeeper => {
                let ensemble = Ensemble::start(ensemble::Kind::ZooKeeper, 1, &options.peers)?;
                let addresses = ensemble.addresses();
                let broker = start(&broker::Kind::Loggos, ours, Some(&addresses))?;
                Running { broker, coordinator: Some(addresses), _ensemble: Some(ensemble) }
            }
            Self::Kafka => Running {
                broker: start(&broker::Kind::Kafka, theirs, None)?,
                coordinator: None,
                _ensemble: None,
            },
        })
    }
}

struct Running {
    broker: Broker,
    coordinator: Option<String>,
    _ensemble: Option<Ensemble>,
}

impl Running {
    fn cpu(&self) -> Duration {
        let ensemble = self._ensemble.as_ref().map(Ensemble::cpu_time).unwrap_or_default();
        kernel::cpu_time(self.broker.pid()) + ensemble
    }

    fn create(&self, partitions: i32) -> Result<(), Failure> {
        let shape = Shape { topic: TOPIC.to_owned(), partitions, record_bytes: 100, linger_ms: 5 };
        Ok(load::create_topic(&self.broker.bootstrap, &shape)?)
    }
}

#[expect(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a bench reports on stdout, and its progress on stderr"
)]
fn main() {
    let options = Options::parse();
    let runtime = Runtime::new().expect("a runtime");
    if let Some(words) = &options.be {
        runtime.block_on(be(&words[0], &words[1], &words[2], &words[3]));
        return;
    }
    let names: Vec<_> = options.system.iter().map(|kind| kind.name()).collect();
    for what in &options.what {
        let mut figures: Vec<_> = names.iter().map(|_| Figures::default()).collect();
        for run in 0..options.runs {
            for (kind, figures) in options.system.iter().copied().zip(&mut figures) {
                eprintln!("{what}, run {} of {}: {}", run + 1, options.runs, kind.name());
                let measured = match what.as_str() {
                    "commits" => commits(kind, &options, &runtime, figures),
                    "registry" => registries(kind, &options, &runtime, figures),
                    "settle" => settle(kind, &options, &runtime, figures),
                    "death" => death(kind, &options, &runtime, figures),
                    other => Err(format!("'{other}' can't be measured").into()),
                };
                if let Err(error) = measured {
                    eprintln!("{what}, {}: {error}", kind.name());
                }
            }
        }
        println!("{}", side_by_side(&names, &figures));
    }
}

fn note(figures: &mut Figures, name: &str, all: &Latencies, time: Duration, cpu: Duration) {
    let count = all.len().max(1) as f64;
    figures.note(format!("{name}: commits/s"), count / time.as_secs_f64());
    for (label, quantile) in [("p50", 0.5), ("p99", 0.99)] {
        figures.note(format!("{name}: {label} ms"), all.value_at_quantile(quantile) as f64 / 1e3);
    }
    figures.note(format!("{name}: servers' CPU µs"), cpu.as_secs_f64() * 1e6 / count);
}

/// OffsetCommit of one offset each. Brokers that make commits durable do so before they respond.
fn commits(kind: Kind, options: &Options, runtime: &Runtime, figures: &mut Figures) -> Result<(), Failure> {
    let running = kind.start(options)?;
    running.create(IN_FLIGHT as i32)?;
    let run = |load, time| runtime.block_on(member::commits(&running.broker.bootstrap, TOPIC, load, time));
    let busy = CommitLoad { groups: 1, in_flight: IN_FLIGHT, connections: IN_FLIGHT };
    let many_groups = CommitLoad { groups: options.groups, ..busy };
    run(many_groups, Duration::from_secs(options.warm))?;
    let time = Duration::from_secs(options.seconds);
    let lone = CommitLoad { groups: 1, in_flight: 1, connections: 1 };
    for load in [
        lone,
        CommitLoad { connections: 1, ..busy },
        CommitLoad { connections: 8, ..busy },
        busy,
        many_groups,
    ] {
        let before = running.cpu();
        let all = run(load, time)?;
        let name = format!(
            "{} groups, {} under way on {} connections",
            load.groups, load.in_flight, load.connections
        );
        note(figures, &name, &all, time, running.cpu() - before);
    }
    Ok(())
}

/// Commits of members that run their group themselves: no broker, one fenced `multi` each.
fn registries(
    kind: Kind,
    options: &Options,
    runtime: &Runtime,
    figures: &mut Figures,
) -> Result<(), Failure> {
    let kind = match kind {
        Kind::Loggos => ensemble::Kind::Loggos,
        Kind::LoggosOnZooKeeper => ensemble::Kind::ZooKeeper,
        Kind::Kafka => return Ok(()),
    };
    let time = Duration::from_secs(options.seconds);
    for servers in [1, 3] {
        let ensemble = Ensemble::start(kind, servers, &options.peers)?;
        for (groups, in_flight) in [(1, 1), (options.groups, IN_FLIGHT)] {
            let before = ensemble.cpu_time();
            let all = runtime.block_on(members_commit(&ensemble.addresses(), groups, in_flight, time))?;
            let name = format!("{servers} servers, {groups} groups, {in_flight} under way");
            note(figures, &name, &all, time, ensemble.cpu_time() - before);
        }
    }
    Ok(())
}

async fn members_commit(
    addresses: &str,
    groups: usize,
    in_flight: usize,
    time: Duration,
) -> Result<Latencies, Failure> {
    const SESSIONS: usize = 8;
    let mut registries = Vec::new();
    for _ in 0..SESSIONS.min(in_flight) {
        registries.push(Registry::connect(addresses, Duration::from_secs(10)).await?);
    }
    registries[0].session().create_if_absent(path::GROUPS, b"").await?;
    let mut members = Vec::new();
    for number in 0..groups {
        let group = GroupId::new(format!("g{number}-{in_flight}"));
        let member = Membership { consumer: MemberId::new(format!("{group}_bench-0-0")), group };
        let registry = registries[number % registries.len()].clone();
        registry.mark_group(&member.group, RunBy::Members).await?;
        let streams = BTreeMap::from([(TOPIC.to_owned(), 1)]);
        registry.register_consumer(&member, &ConsumerRecord::new(streams, "static", 0)).await?;
        members.push((registry, member));
    }
    let (members, offset) = (Arc::new(members), Arc::new(AtomicI64::new(1)));
    let commit = |turn: usize| {
        let (members, offset) = (Arc::clone(&members), Arc::clone(&offset));
        async move {
            let (registry, member) = &members[turn % members.len()];
            let at = (Offset::new(offset.fetch_add(1, Ordering::Relaxed)), LeaderEpoch::NONE);
            let record = OffsetRecord::new(TopicId::NONE, at, String::new(), Timestamp::new(1));
            let partition = TopicPartition::new(TOPIC, PartitionId::new(0));
            registry.commit_as(member, &BTreeMap::from([(partition, record)])).await
        }
    };
    // Each group commits once beforehand, so that the common case is measured.
    let first: Vec<_> = futures::stream::iter((0..groups).map(commit)).buffer_unordered(64).collect().await;
    first.into_iter().collect::<Result<Vec<()>, _>>()?;
    let end = Instant::now() + time;
    let mut all = latencies();
    let tasks = (0..in_flight).map(|task| {
        let commit = &commit;
        async move {
            let (mut mine, mut turn) = (latencies(), task);
            while Instant::now() < end {
                let began = Instant::now();
                commit(turn).await?;
                mine.saturating_record(began.elapsed().as_micros() as u64);
                turn += in_flight;
            }
            Ok::<_, Failure>(mine)
        }
    });
    for mine in futures::future::try_join_all(tasks).await? {
        all.add(&mine)?;
    }
    Ok(all)
}

/// All members join at once, a partition for each.
fn settle(kind: Kind, options: &Options, runtime: &Runtime, figures: &mut Figures) -> Result<(), Failure> {
    let members = options.members;
    let running = kind.start(options)?;
    running.create(i32::try_from(members)?)?;
    for protocol in [Protocol::Classic, Protocol::Consumer] {
        let name = format!("{members} members, {}", protocol.name());
        let before = running.cpu();
        let interval = 2 * INTERVAL;
        let stable =
            runtime.block_on(member::settle(&running.broker.bootstrap, TOPIC, members, protocol, interval));
        let took = stable.map_err(|error| format!("{name}: {error}"))?;
        figures.note(format!("{name}: settled after s"), took.as_secs_f64());
        figures.note(format!("{name}: servers' CPU s"), (running.cpu() - before).as_secs_f64());
    }
    Ok(())
}

/// The client of the member that is killed, and of its successor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Successor {
    /// librdkafka.
    Classic,
    /// The Rust client, by KIP-848.
    Consumer,
    /// The Rust client's streams, on the registries.
    Streams,
}

impl Successor {
    const fn name(self) -> &'static str {
        match self {
            Self::Classic => "classic",
            Self::Consumer => "KIP-848",
            Self::Streams => "message streams",
        }
    }
}

/// The time from a member's kill to the first record of its partition at the other member.
fn death(kind: Kind, options: &Options, runtime: &Runtime, figures: &mut Figures) -> Result<(), Failure> {
    let running = kind.start(options)?;
    running.create(2)?;
    let stop = Arc::new(AtomicBool::new(false));
    let traffic = {
        let (bootstrap, stop) = (running.broker.bootstrap.clone(), Arc::clone(&stop));
        runtime.spawn(async move { traffic(&bootstrap, &stop).await })
    };
    for successor in [Successor::Classic, Successor::Consumer, Successor::Streams] {
        let coordinator = running.coordinator.as_deref();
        if successor == Successor::Streams && coordinator.is_none() {
            continue;
        }
        let took = inherit(successor, &running.broker.bootstrap, coordinator.unwrap_or("none"), runtime)?;
        figures.note(
            format!("{}: from a kill to the first record at the heir, s", successor.name()),
            took.as_secs_f64(),
        );
    }
    stop.store(true, Ordering::Release);
    runtime.block_on(traffic)??;
    Ok(())
}

async fn traffic(bootstrap: &str, stop: &AtomicBool) -> Result<(), Failure> {
    let cluster = ClusterConfig::new(bootstrap);
    let producer = Producer::new(ProducerConfig { cluster, ..ProducerConfig::default() });
    let mut partition = 0;
    while !stop.load(Ordering::Acquire) {
        let to = Some(PartitionId::new(partition));
        // The consumers observe the outcome.
        drop(producer.queue(&TopicName::from(TOPIC), to, Message::of("something")).await?);
        partition = 1 - partition;
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    Ok(producer.close().await?)
}

fn inherit(
    successor: Successor,
    bootstrap: &str,
    coordinator: &str,
    runtime: &Runtime,
) -> Result<Duration, Failure> {
    let group = format!("death-{}", rand::random::<u32>());
    let mut victim = Process::spawn(
        Command::new(std::env::current_exe()?)
            .args(["--be", successor.name(), bootstrap, coordinator, &group])
            .stdin(Stdio::null()),
    )?;
    let mut reader = Reader::start(successor, bootstrap, coordinator, &group, runtime)?;
    // Wait until the partitions are split: for a while this member gets records of only one.
    let began = Instant::now();
    let (mut mine, mut since) = (None, Instant::now());
    // A random delay, so that the kill is not in phase with the heartbeats.
    let calm = SESSION / 2 + INTERVAL.mul_f64(rand::random());
    while since.elapsed() < calm {
        if began.elapsed() > TIMEOUT {
            return Err("they don't share".into());
        }
        if let Some(partition) = reader.next(runtime)? {
            if mine != Some(partition) {
                (mine, since) = (Some(partition), Instant::now());
            }
        } else {
            since = Instant::now();
        }
    }
    victim.kill();
    let killed = Instant::now();
    while killed.elapsed() < TIMEOUT {
        if reader.next(runtime)?.is_some_and(|partition| Some(partition) != mine) {
            return Ok(killed.elapsed());
        }
    }
    Err("nobody inherits".into())
}

/// A consumer of any of the clients.
enum Reader {
    Classic(BaseConsumer),
    Consumer(Box<GroupConsumer>),
    Streams { _connector: ConsumerConnector, streams: Vec<loggos_client::MessageStream> },
}

fn config(bootstrap: &str, group: &str) -> GroupConfig {
    GroupConfig { reset: OffsetReset::Latest, ..GroupConfig::new(bootstrap, group) }
}

impl Reader {
    fn start(
        successor: Successor,
        bootstrap: &str,
        coordinator: &str,
        group: &str,
        runtime: &Runtime,
    ) -> Result<Self, Failure> {
        match successor {
            Successor::Classic => {
                let consumer: BaseConsumer = ClientConfig::new()
                    .set("bootstrap.servers", bootstrap)
                    .set("group.id", group)
                    .set("session.timeout.ms", SESSION.as_millis().to_string())
                    .set("heartbeat.interval.ms", INTERVAL.as_millis().to_string())
                    .create()?;
                consumer.subscribe(&[TOPIC])?;
                Ok(Self::Classic(consumer))
            }
            Successor::Consumer => runtime.block_on(async {
                let consumer = GroupConsumer::new(config(bootstrap, group));
                consumer.subscribe(Subscription::topics([TOPIC])).await?;
                Ok(Self::Consumer(Box::new(consumer)))
            }),
            Successor::Streams => runtime.block_on(async {
                let config = StreamsConfig {
                    group: config(bootstrap, group),
                    session_timeout: SESSION,
                    ..StreamsConfig::new(bootstrap, coordinator, group)
                };
                let connector = ConsumerConnector::connect(config).await?;
                let streams = connector.create_message_streams(TOPIC, 1).await?;
                Ok(Self::Streams { _connector: connector, streams })
            }),
        }
    }

    /// The partition of the next record; none if it doesn't come soon.
    fn next(&mut self, runtime: &Runtime) -> Result<Option<i32>, Failure> {
        const SOON: Duration = Duration::from_millis(200);
        match self {
            Self::Classic(consumer) => {
                use rdkafka::Message;
                Ok(consumer.poll(SOON).and_then(Result::ok).map(|message| message.partition()))
            }
            Self::Consumer(consumer) => {
                match runtime.block_on(async { timeout(SOON, consumer.recv()).await }) {
                    Ok(record) => Ok(Some(record?.partition.partition.raw())),
                    Err(_) => Ok(None),
                }
            }
            Self::Streams { streams, .. } => {
                match runtime.block_on(async { timeout(SOON, streams[0].next()).await }) {
                    Ok(record) => Ok(Some(record.ok_or("it ended")??.partition.partition.raw())),
                    Err(_) => Ok(None),
                }
            }
        }
    }
}

/// The member that will be killed.
async fn be(name: &str, bootstrap: &str, coordinator: &str, group: &str) {
    let (bootstrap, coordinator, group) = (bootstrap.to_owned(), coordinator.to_owned(), group.to_owned());
    let successor = [Successor::Classic, Successor::Consumer, Successor::Streams]
        .into_iter()
        .find(|successor| successor.name() == name);
    let successor = successor.expect("a member");
    let reading = tokio::task::spawn_blocking(move || {
        let runtime = Runtime::new().expect("a runtime");
        let mut reader =
            Reader::start(successor, &bootstrap, &coordinator, &group, &runtime).expect("it begins");
        loop {
            reader.next(&runtime).expect("it goes on");
        }
    });
    reading.await.expect("it is killed");
}
