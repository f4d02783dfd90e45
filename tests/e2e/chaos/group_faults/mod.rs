//! Groups of every kind under one fault after another: three combined servers are killed and paused, and
//! members are killed, leave and join. `LOGGOS_GROUP_CHAOS_SECONDS` sets the duration, and
//! `LOGGOS_GROUP_CHAOS_SEED` the order of the faults, but not their timing.

mod member;
mod verdict;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use loggos_client::{
    ClusterConfig, ConsumerConfig, Message, OffsetSpec, Producer, ProducerConfig, SimpleConsumer,
};
use loggos_harness::combined::{cluster, in_sync};
use loggos_harness::{Server, eventually, loggos_ok};
use loggos_protocol::ids::{PartitionId, TopicName};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tempfile::TempDir;
use tokio::runtime::Runtime;

use self::member::{Kind, Member, SESSION};
use self::verdict::{Report, judge};

const TOPIC: &str = "storm";
const PARTITIONS: i32 = 6;
/// The default duration.
const SECONDS: u64 = 40;
/// Between two records.
const PACE: Duration = Duration::from_millis(4);
/// Members of a group.
const MEMBERS: std::ops::RangeInclusive<usize> = 1..=3;
/// The time for a group to catch up at the end, on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(180);

/// Records, numbered, and what was acknowledged of them.
struct Traffic {
    over: Arc<AtomicBool>,
    acknowledged: Arc<Mutex<BTreeMap<(i32, i64), u64>>>,
    thread: JoinHandle<u64>,
}

impl Traffic {
    fn start(bootstrap: &str) -> Self {
        let over = Arc::new(AtomicBool::new(false));
        let acknowledged = Arc::new(Mutex::new(BTreeMap::new()));
        let (ended, known) = (Arc::clone(&over), Arc::clone(&acknowledged));
        let cluster = ClusterConfig::new(bootstrap);
        let thread = std::thread::spawn(move || {
            let produce = async {
                let producer = Producer::new(ProducerConfig { cluster, ..ProducerConfig::default() });
                let (mut waiting, mut number) = (tokio::task::JoinSet::new(), 0);
                while !ended.load(Ordering::Acquire) {
                    let partition = PartitionId::new((number % PARTITIONS as u64) as i32);
                    let message = Message::of(number.to_string());
                    let queued = producer.queue(&TopicName::from(TOPIC), Some(partition), message).await;
                    let (delivery, known) = (queued.expect("queued"), Arc::clone(&known));
                    waiting.spawn(async move {
                        let at = delivery.await.expect("acknowledged");
                        let position = (at.partition.raw(), at.offset.raw());
                        known.lock().expect("unharmed").insert(position, number);
                    });
                    while waiting
                        .try_join_next()
                        .is_some_and(|done| done.map_or_else(|e| panic!("{e}"), |()| true))
                    {
                    }
                    number += 1;
                    tokio::time::sleep(PACE).await;
                }
                producer.close().await.expect("flushed");
                while let Some(done) = waiting.join_next().await {
                    done.expect("acknowledged");
                }
                number
            };
            Runtime::new().expect("a runtime").block_on(produce)
        });
        Self { over, acknowledged, thread }
    }

    /// The value at each partition and offset.
    fn end(self) -> BTreeMap<(i32, i64), u64> {
        self.over.store(true, Ordering::Release);
        let sent = self.thread.join().expect("the producer ends well");
        let acknowledged = std::mem::take(&mut *self.acknowledged.lock().expect("unharmed"));
        assert_eq!(acknowledged.len() as u64, sent, "every record was acknowledged, at an offset of its own");
        acknowledged
    }
}

/// A group's current and former members.
struct Group {
    kind: Kind,
    members: Vec<Member>,
    gone: Vec<Member>,
}

impl Group {
    fn reports(&self) -> Vec<Vec<Report>> {
        self.gone.iter().chain(&self.members).map(Member::reports).collect()
    }

    fn count(&self) -> usize {
        self.gone.iter().chain(&self.members).map(Member::count).sum()
    }
}

struct Chaos {
    rng: SmallRng,
    servers: Vec<Server>,
    bootstrap: String,
    coordinator: String,
    groups: Vec<Group>,
    events: BTreeMap<&'static str, usize>,
}

impl Chaos {
    fn note(&mut self, what: &'static str, whom: impl std::fmt::Display) {
        *self.events.entry(what).or_default() += 1;
        eprintln!("group chaos: {what} {whom}");
    }

    fn pause(&mut self, millis: std::ops::Range<u64>) {
        std::thread::sleep(Duration::from_millis(self.rng.random_range(millis)));
    }

    fn start_member(&mut self, group: usize) {
        let member = Member::start(self.groups[group].kind, &self.bootstrap, &self.coordinator);
        self.groups[group].members.push(member);
    }

    /// A fault of one combined server; with two down there would be no quorum to take over.
    fn lose_server(&mut self, victim: usize) {
        eventually("all replicas are in sync", || in_sync(&self.bootstrap, 3));
        if self.rng.random_bool(0.75) {
            self.note("kill server", victim);
            self.servers[victim].kill();
            self.pause(100..2_500);
            self.servers[victim].restart();
        } else {
            self.note("pause server", victim);
            self.servers[victim].pause();
            self.pause(100..4_000);
            self.servers[victim].resume();
        }
    }

    fn lose_member(&mut self, group: usize) {
        let victim = self.rng.random_range(0..self.groups[group].members.len());
        let mut member = self.groups[group].members.swap_remove(victim);
        let name = self.groups[group].kind.name();
        if self.rng.random_bool(0.6) {
            self.note("kill member of", name);
            member.kill();
        } else {
            self.note("leave", name);
            member.leave();
        }
        self.groups[group].gone.push(member);
        if self.groups[group].members.len() < *MEMBERS.start() || self.rng.random_bool(0.7) {
            self.pause(0..1_000);
            self.start_member(group);
        }
    }

    fn join(&mut self, group: usize) {
        if self.groups[group].members.len() < *MEMBERS.end() {
            self.note("join", self.groups[group].kind.name());
            self.start_member(group);
        }
    }

    /// Waits until all members read again, so that the next fault hits a working group.
    fn progress(&self, group: usize) {
        let group = &self.groups[group];
        let enough = group.count() + 20;
        eventually(&format!("'{}' reads on", group.kind.name()), || group.count() >= enough);
    }
}

#[test]
#[ignore = "minutes of faults: make chaos"]
fn groups_of_every_kind_lose_nothing_while_servers_and_members_are_lost_in_turn() {
    let seed = loggos_seeds::number("LOGGOS_GROUP_CHAOS_SEED").unwrap_or_else(loggos_seeds::base_seed);
    let seconds = loggos_seeds::number("LOGGOS_GROUP_CHAOS_SECONDS").unwrap_or(SECONDS);
    eprintln!("group chaos: LOGGOS_GROUP_CHAOS_SEED={seed} LOGGOS_GROUP_CHAOS_SECONDS={seconds}");
    let dir = TempDir::with_prefix("loggos-groups-").expect("a temporary directory");
    let session = format!("group.consumer.session.timeout.ms={}", SESSION.as_millis());
    let settings = ["--set", &session, "--set", "group.consumer.heartbeat.interval.ms=300"];
    let servers = cluster(&dir, &settings);
    let all = |address: fn(&Server) -> String| servers.iter().map(address).collect::<Vec<_>>().join(",");
    let bootstrap = all(Server::bootstrap);
    let coordinator = all(|server| server.addresses().coordinator.expect("combined").to_string());
    loggos_ok(&["topic", "create", TOPIC, "--partitions", "6", "--bootstrap", &bootstrap]);
    // If a partition is revoked during its ListOffsets request, librdkafka goes on fetching it, and can hand
    // out those old records when it gets the partition back. With committed offsets it sends no such request.
    for group in [Kind::Eager, Kind::Cooperative, Kind::Consumer].map(Kind::name) {
        loggos_ok(&[
            "group",
            "reset-offsets",
            group,
            "-t",
            TOPIC,
            "--to-earliest",
            "--execute",
            "-b",
            &bootstrap,
        ]);
    }
    let groups = Kind::ALL.map(|kind| Group { kind, members: Vec::new(), gone: Vec::new() });
    let mut chaos = Chaos {
        rng: SmallRng::seed_from_u64(seed),
        servers,
        bootstrap: bootstrap.clone(),
        coordinator,
        groups: groups.into(),
        events: BTreeMap::new(),
    };
    let traffic = Traffic::start(&bootstrap);
    for group in 0..chaos.groups.len() {
        chaos.start_member(group);
        chaos.start_member(group);
        chaos.progress(group);
    }
    let end = Instant::now() + Duration::from_secs(seconds);
    for turn in 0.. {
        if Instant::now() > end {
            break;
        }
        let group = turn % chaos.groups.len();
        match turn % 3 {
            0 => chaos.lose_server(turn / 3 % chaos.servers.len()),
            1 => chaos.lose_member(group),
            _ => chaos.join(group),
        }
        if chaos.rng.random_bool(0.5) {
            chaos.progress(group);
        }
        chaos.pause(0..1_500);
    }
    let acknowledged = traffic.end();
    let consumer = SimpleConsumer::new(ConsumerConfig {
        cluster: ClusterConfig::new(&bootstrap),
        ..ConsumerConfig::default()
    });
    let runtime = Runtime::new().expect("a runtime");
    let ends = runtime.block_on(consumer.offsets(&TopicName::from(TOPIC), OffsetSpec::Latest)).expect("ends");
    let ends: BTreeMap<i32, i64> = ends.into_iter().map(|(at, end)| (at.raw(), end.raw())).collect();
    eprintln!("group chaos: {:?}, {} records acknowledged", chaos.events, acknowledged.len());
    let deadline = Instant::now() + TIMEOUT;
    for group in &chaos.groups {
        let name = group.kind.name();
        let summary = loop {
            match judge(&group.reports(), &ends, &acknowledged) {
                Ok(summary) => break summary,
                // It may still be catching up, and a real violation stays visible.
                Err(error) => assert!(Instant::now() < deadline, "'{name}': {error}"),
            }
            std::thread::sleep(Duration::from_millis(200));
        };
        eprintln!("group chaos: '{name}' {summary:?} by {} members", group.reports().len());
    }
}
