//! Time, events, the network, and the course of a run: faults, then peace until the cluster has healed.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use loggos_broker::config::Configs;
use loggos_broker::metadata::ClusterView;
use loggos_clock::Reference;
use loggos_protocol::ids::{BrokerId, PartitionId};
use loggos_protocol::kafka::messages::{FetchRequest, FetchResponse};
use loggos_registry::{Fate, clock};
use loggos_tier::heads::StoredHead;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::clients::Producer;
use crate::clocks::{self, WrongClock};
use crate::directories::Directory;
use crate::faults::{Faults, Scenario};
use crate::invariant::ensure;
use crate::oracle::History;
use crate::plan::Plan;
use crate::process::Process;
use crate::registry::{Registry, Write, topic};
use crate::tier::{self, HeadRequest, Tier};

pub const PARTITIONS: [PartitionId; 2] = [PartitionId::new(0), PartitionId::new(1)];
/// How long the cluster may take to heal once the faults have ended.
const HEALING_MS: i64 = 20_000;

/// How often each kind of thing happened.
pub type Counts = BTreeMap<&'static str, u64>;

/// What the seeds of `make test` must bring about.
pub const EXPECTED: &[&str] = &[
    "acknowledged",
    "acknowledged without a quorum",
    "aborted",
    "all followers silent",
    "one follower silent",
    "large response lost",
    "appended during a flush",
    "compacted",
    "direct read discarded",
    "read directly",
    "padded",
    "directory replaced",
    "directory returned",
    "elected from the ELR",
    "failed",
    "full",
    "hung",
    "idle fetch held",
    "power cut",
    "read",
    "read ahead",
    "reassigned",
    "recovered",
    "repaired",
    "snapshot restored",
    "truncated",
    "all disks lost",
    "commit fenced",
    "downloaded",
    "elected uncleanly",
    "evicted",
    "evicted batch retried",
    "expired",
    "looked up",
    "producers inherited",
    "read from the tier",
    "restarted from the tier",
    "tiered records deleted",
    "uploaded anew",
    "collected",
    "forked from a snapshot",
    "replaced as the owner",
    "restored",
    "restored inexactly",
];

#[derive(Debug)]
pub enum Event {
    Start(BrokerId),
    Produce(PartitionId),
    Consume,
    Operate,
    Fault,
    ClockStep,
    TransientTopic,
    /// A request at the coordinator: a write, or else a probe of the session that was sent at this time.
    Coordinator {
        from: Address,
        session: u64,
        sent: i64,
        write: Option<Box<Write>>,
    },
    Broker(Address, BrokerEvent),
    Head(Address, Box<HeadRequest>),
    /// An object appears in the store.
    Put(String, Bytes),
    StoreFault,
    /// The next step of snapshots, garbage collection and forks.
    Backup,
    /// The next step before a deletion of the tiered topic.
    Deletion,
}

#[derive(Debug)]
pub enum BrokerEvent {
    Tick,
    Flush,
    View(Arc<ClusterView>),
    Probed { session: u64, sent: i64, is_live: bool },
    Written(Box<Write>, Fate),
    Head(Box<HeadRequest>, Box<StoredHead>),
    Fetch { from: Address, connection: u64, request: Box<FetchRequest> },
    FetchTimeout { connection: u64, turn: i32 },
    Fetched { connection: u64, turn: i32, response: Box<FetchResponse> },
}

/// One process of a broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Address {
    pub broker: BrokerId,
    pub incarnation: u64,
}

/// Where the steps of a run go.
enum Trace {
    Off,
    Printed,
    Kept(RefCell<Vec<String>>),
}

pub struct World {
    pub rng: SmallRng,
    pub now: i64,
    pub plan: Plan,
    /// Off for the seeds that find bugs, whose course it would change.
    pub has_direct_reads: bool,
    pub registry: Registry,
    pub directories: BTreeMap<BrokerId, Directory>,
    /// Directories that no broker uses: old ones, and copies.
    pub spare_directories: Vec<(BrokerId, Directory)>,
    pub running: BTreeMap<BrokerId, Process>,
    pub faults: Faults,
    pub wrong_clock: Option<WrongClock>,
    pub producers: Vec<Producer>,
    pub histories: BTreeMap<PartitionId, History>,
    pub tier: Tier,
    pub min_in_sync: usize,
    pub is_compacted: bool,
    /// Whether the faults have ended.
    pub is_healing: bool,
    /// Whether producers only finish what they have begun.
    pub is_draining: bool,
    queue: BTreeMap<(i64, u64), Event>,
    serial: u64,
    /// The version of the view that brokers were last notified of.
    published: u64,
    counts: Counts,
    trace: Trace,
}

impl World {
    pub fn new(seed: u64) -> Self {
        Self::planned(Plan::of(seed))
    }

    pub fn planned(mut plan: Plan) -> Self {
        clock::VIRTUAL_MS.set(Some(0));
        clock::VIRTUAL_WALL.set((0, Reference::Unchecked));
        let Plan { seed, scenario, is_tiered, has_wrong_clock, .. } = plan;
        let mut rng = SmallRng::seed_from_u64(seed);
        let (count, factor, min_in_sync) = match scenario {
            _ if plan.is_lone => (1, 1, 1),
            Scenario::Storm => (rng.random_range(3..=4), rng.random_range(2..=3), rng.random_range(1..=2)),
            _ => (3, 3, 2),
        };
        let brokers: Vec<BrokerId> = (1..=count).map(BrokerId::new).collect();
        let assignment = |first| brokers.iter().copied().cycle().skip(first).take(factor).collect();
        let is_compacted = rng.random_bool(0.5);
        let mut configs = topic_configs(&mut plan, min_in_sync, is_compacted);
        let is_copy =
            plan.may_be_copy && (!is_tiered || (scenario != Scenario::Unclean && rng.random_bool(0.1)));
        if is_tiered {
            configs.extend(tier::topic_configs(scenario, is_compacted, &mut rng));
        }
        configs.extend(is_copy.then(|| ("loggos.append.offsets".to_owned(), "given".to_owned())));
        if has_wrong_clock && !is_tiered {
            configs.insert("retention.ms".to_owned(), clocks::RETENTION_MS.to_string());
        }
        let mut world = Self {
            wrong_clock: None,
            registry: Registry::new((0..PARTITIONS.len()).map(assignment).collect(), configs),
            directories: brokers
                .iter()
                .map(|broker| (*broker, Directory::of_new_broker(rng.random())))
                .collect(),
            spare_directories: Vec::new(),
            running: BTreeMap::new(),
            faults: Faults::new(
                brokers[rng.random_range(0..brokers.len())],
                scenario == Scenario::Storm && rng.random(),
            ),
            producers: Producer::all(is_compacted, is_copy),
            histories: PARTITIONS.map(|id| (id, History::default())).into(),
            tier: Tier::new(is_tiered),
            rng,
            now: 0,
            plan,
            has_direct_reads: !crate::FOUND.contains(&seed),
            min_in_sync,
            is_compacted,
            is_healing: false,
            is_draining: false,
            queue: BTreeMap::new(),
            serial: 0,
            published: 0,
            counts: Counts::new(),
            trace: Trace::Off,
        };
        if has_wrong_clock {
            world.wrong_clock = Some(WrongClock { broker: world.any(&brokers), ahead_ms: 0 });
            world.step_clock();
        }
        let first = brokers.into_iter().map(Event::Start).chain(PARTITIONS.map(Event::Produce));
        first.chain([Event::Consume, Event::Operate]).for_each(|event| world.after(0, event));
        world.after(scenario.calm_ms(), Event::Fault);
        if is_tiered {
            world.after(scenario.calm_ms(), Event::StoreFault);
            world.after(0, Event::Backup);
        }
        if world.plan.has_transient_topics {
            world.after(0, Event::TransientTopic);
        }
        world
    }

    pub fn tracing(mut self) -> Self {
        self.trace = Trace::Printed;
        self
    }

    pub fn trace(&self, text: std::fmt::Arguments<'_>) {
        match &self.trace {
            Trace::Off => {}
            Trace::Printed => eprintln!("{:>6} {text}", self.now),
            Trace::Kept(lines) => lines.borrow_mut().push(format!("{} {} {text}", self.now, self.serial)),
        }
    }

    pub fn count(&mut self, name: &'static str) {
        *self.counts.entry(name).or_default() += 1;
    }

    /// A number that is never given twice.
    pub const fn next_serial(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }

    pub fn after(&mut self, delay: i64, event: Event) {
        let key = (self.now + delay, self.next_serial());
        self.queue.insert(key, event);
    }

    /// Sends an event over a network that may delay it, and in a storm lose it.
    pub fn send(&mut self, event: Event) {
        let is_stormy = self.plan.scenario == Scenario::Storm && !self.is_healing;
        if is_stormy && self.faults.is_lossy && self.rng.random_bool(0.03) {
            return;
        }
        let is_late = is_stormy && self.rng.random_bool(0.05);
        let delay = self.rng.random_range(if is_late { 10..200 } else { 1..8 });
        self.after(delay, event);
    }

    pub fn reaches_coordinator(&self, broker: BrokerId) -> bool {
        self.faults.has_quorum && !self.faults.isolated.contains(&broker)
    }

    /// Sends a write to the coordinator, or without one a probe of the session.
    pub fn request(&mut self, broker: BrokerId, write: Option<Write>) {
        let Process { address, session, .. } = self.running[&broker];
        if self.reaches_coordinator(broker) {
            self.send(Event::Coordinator {
                from: address,
                session,
                sent: self.now,
                write: write.map(Box::new),
            });
        }
    }

    pub fn send_view(&mut self, broker: BrokerId) {
        if self.reaches_coordinator(broker) {
            let view = BrokerEvent::View(Arc::clone(&self.registry.view));
            self.send(Event::Broker(self.running[&broker].address, view));
        }
    }

    pub fn brokers(&self) -> Vec<BrokerId> {
        self.directories.keys().copied().collect()
    }

    pub fn any<T: Copy>(&mut self, among: &[T]) -> T {
        among[self.rng.random_range(0..among.len())]
    }

    pub fn run(mut self) -> Counts {
        self.run_to_end();
        self.counts
    }

    pub fn run_for_trace(mut self) -> Vec<String> {
        self.trace = Trace::Kept(RefCell::default());
        self.run_to_end();
        self.trace(format_args!("{:?}", self.counts));

        let Trace::Kept(lines) = self.trace else { unreachable!("a run keeps its kind of trace") };
        lines.into_inner()
    }

    fn run_to_end(&mut self) {
        self.trace(format_args!("{:?}: {:?}", self.plan.scenario, topic(&self.registry.view).configs));
        self.run_until(self.plan.scenario.duration_ms());
        self.is_healing = true;
        self.heal();
        let (since, deadline) = (self.now, self.now + HEALING_MS);
        loop {
            self.run_until(self.now + 100);
            self.is_draining = self.histories.values().all(|history| history.acknowledged_at > since);
            if let Err(reason) = self.check_healed() {
                ensure!(ClusterHeals, self.now < deadline, "{reason}");
            } else if let Err(reason) = self.check_collected() {
                ensure!(OrphansAreCollected, self.now < deadline, "{reason}");
            } else {
                return;
            }
        }
    }

    pub fn run_until(&mut self, end: i64) {
        while self.now < end {
            let ((time, _), event) = self.queue.pop_first().expect("clients never rest");
            self.now = time;
            clock::VIRTUAL_MS.set(Some(time));
            if self.faults.has_quorum {
                self.registry.expire(time);
            }
            self.handle(event);
            if self.published != self.registry.view.version {
                self.publish();
            }
        }
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Start(broker) => self.on_clock_of(broker, |world| world.start(broker)),
            Event::ClockStep => self.step_clock(),
            Event::TransientTopic => self.create_or_delete_topic(),
            Event::Produce(partition) => self.produce(partition),
            Event::Consume => self.consume(),
            Event::Operate => self.operate(),
            Event::Fault if self.is_healing => {}
            Event::Fault => self.inject_fault(),
            Event::Put(name, content) => self.apply_put(&name, content),
            Event::Backup => self.run_backup(),
            Event::Deletion => self.run_deletion(),
            Event::StoreFault => self.change_store_fault(),
            Event::Coordinator { .. } | Event::Head(..) if !self.faults.has_quorum => {}
            Event::Head(from, request) => self.serve_head(from, request),
            Event::Coordinator { from, session, sent, write } => {
                self.at_coordinator(from, (session, sent), write)
            }
            Event::Broker(to, event) => match self.running.get(&to.broker) {
                Some(process) if process.address != to => {}
                Some(process) if process.paused_until > self.now => {
                    let delay = process.paused_until - self.now + self.rng.random_range(0..3);
                    self.after(delay, Event::Broker(to, event));
                }
                Some(_) => self.on_clock_of(to.broker, |world| world.at_broker(to.broker, event)),
                None => {}
            },
        }
    }

    fn at_coordinator(&mut self, from: Address, (session, sent): (u64, i64), write: Option<Box<Write>>) {
        let is_live = self.registry.touch(session, self.now);
        let response = match write.filter(|_| is_live) {
            Some(write) => {
                let fate = self.write(&write);
                BrokerEvent::Written(write, fate)
            }
            None => BrokerEvent::Probed { session, sent, is_live },
        };
        if self.reaches_coordinator(from.broker) {
            self.send(Event::Broker(from, response));
        }
    }

    pub fn write(&mut self, write: &Write) -> Fate {
        let (kind, is_notable) = match write {
            Write::State(due, _) => {
                let before = self.registry.partition(due.state.partition);
                ("elected from the ELR", before.elr.replicas.contains(&due.state.state.leader))
            }
            Write::Reassign { .. } => ("reassigned", true),
        };
        let fate = self.registry.write(write);
        if is_notable && fate == Fate::Written {
            self.count(kind);
        }
        fate
    }

    /// Fires every broker's watches.
    fn publish(&mut self) {
        self.published = self.registry.view.version;
        let live: BTreeSet<i32> = self.registry.view.brokers.keys().map(|broker| broker.raw()).collect();
        self.trace(format_args!("live {live:?} {:?}", self.registry.states));
        for broker in self.running.keys().copied().collect::<Vec<_>>() {
            self.send_view(broker);
        }
        self.check_candidates();
    }
}

fn topic_configs(plan: &mut Plan, min_in_sync: usize, is_compacted: bool) -> Configs {
    let min_in_sync = min_in_sync.to_string();
    let configs = [
        ("min.insync.replicas", min_in_sync.as_str()),
        ("cleanup.policy", if is_compacted { "compact" } else { "delete" }),
        ("loggos.expose", "flushed"),
        ("segment.bytes", plan.vary(&["1200", "1200", "14", "300", "5000"])),
        ("index.interval.bytes", plan.vary(&["300", "0", "4096"])),
        ("retention.ms", "-1"),
        ("delete.retention.ms", "200"),
        ("min.cleanable.dirty.ratio", plan.vary(&["0.1", "0", "0.5"])),
    ];
    configs.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}
