//! What a seed draws before the start. Each run has only a few kinds of faults and clients, so that these
//! meet often and no other hides their effect.

use std::time::Duration;

use rand::prelude::*;
use rand::rngs::SmallRng;

use crate::differences::Differences;
use crate::full_link::FullLink;
use crate::kernel::agenda::Host;
use crate::layout::Layout;
use crate::mishap::Mishap;
use crate::network_fault::NetworkFault;

pub const SERVERS_MAX: usize = 5;
/// From so many servers on, a cluster survives the loss of one, and its topics have as many replicas.
pub const REDUNDANT: usize = 3;
/// The topic that is too large for a small disk.
pub const BALLAST: &str = "ballast";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    Stop,
    Kill,
    KillOfAll,
    PowerCut,
    PowerCutOfAll,
    Pause,
    Isolation,
    CutLink,
    ResetConnections,
    FullDisk,
    FailedDisk,
    SlowDisk,
    HungDisk,
    WrongClock,
    EmptyDisk,
    CopiedDirectory,
    RestoredSnapshot,
    FlippedBit,
    UnusableCoordinator,
    StoreOutage,
    EmptyDirectory,
    MissingDirectory,
    AddedDirectory,
    RemovedDirectory,
    SwappedDisks,
    MissingJournal,
    MovedJournal,
}

impl Fault {
    /// These leave on each disk what was flushed to it.
    const TRANSIENT: [Self; 13] = [
        Self::Stop,
        Self::Kill,
        Self::KillOfAll,
        Self::PowerCut,
        Self::PowerCutOfAll,
        Self::Pause,
        Self::ResetConnections,
        Self::FullDisk,
        Self::FailedDisk,
        Self::SlowDisk,
        Self::HungDisk,
        Self::Isolation,
        Self::CutLink,
    ];

    /// These last for as long as the simulation likes.
    const LASTING: [Self; 11] = [
        Self::Stop,
        Self::Kill,
        Self::PowerCut,
        Self::Pause,
        Self::FullDisk,
        Self::FailedDisk,
        Self::SlowDisk,
        Self::HungDisk,
        Self::Isolation,
        Self::CutLink,
        Self::CutLink,
    ];

    /// A cluster survives these on one server at a time.
    const OF_ONE_REPLICA: [Self; 6] = [
        Self::WrongClock,
        Self::EmptyDisk,
        Self::CopiedDirectory,
        Self::RestoredSnapshot,
        Self::FlippedBit,
        Self::UnusableCoordinator,
    ];

    /// Whether it can hold a replica back while its broker stays registered.
    pub const fn stalls_replicas(self) -> bool {
        use Fault::*;
        matches!(self, FullDisk | FailedDisk | SlowDisk | HungDisk | MissingDirectory | CutLink | StoreOutage)
    }

    /// How many servers it takes, and so whether a cluster that grows or shrinks can suffer it now.
    pub fn servers_min(self) -> usize {
        match self {
            Self::Isolation | Self::CutLink => 2,
            Self::EmptyDirectory | Self::RemovedDirectory => REDUNDANT,
            _ if Self::OF_ONE_REPLICA.contains(&self) => REDUNDANT,
            _ => 1,
        }
    }
}

/// A step in the cluster's life.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    Join,
    /// An operator retires a server that runs, and then destroys its machine.
    Retirement,
    /// A machine dies for good, and a new one gets its name.
    Replacement,
    /// A machine dies for good, and the others rebuild its replicas. Three servers first get a fourth.
    Loss,
    /// Each server restarts in turn, on the current binary.
    RollingRestart,
    /// An operator puts a server into maintenance, and ends that.
    Maintenance,
    /// A server stops cleanly, and returns after the balancer's timeout.
    Outage,
}

impl Change {
    pub fn servers_after(self, servers: usize) -> usize {
        match self {
            Self::Join => servers + 1,
            Self::Retirement => servers - 1,
            Self::Loss => REDUNDANT.max(servers - 1),
            Self::Replacement | Self::RollingRestart | Self::Maintenance | Self::Outage => servers,
        }
    }

    /// Draws a life, and returns it with the number of servers at its largest.
    fn draw_life(rng: &mut SmallRng, founders: usize) -> (Vec<Self>, usize) {
        use Change::*;
        let mut life = Vec::new();
        let mut servers = founders;
        let mut largest = founders;

        for _ in 0..rng.random_range(1..=2) + REDUNDANT.saturating_sub(founders) {
            let possible: &[Self] = match servers {
                1 => &[Join],
                2 => &[Join, Join, Join, Retirement],
                REDUNDANT => &[Join, Join, Replacement, Loss, Loss, RollingRestart],
                SERVERS_MAX => &[Retirement, Retirement, Replacement, Loss],
                _ => &[Join, Retirement, Retirement, Retirement, Replacement, Loss, Loss],
            };
            let change = *possible.choose(rng).unwrap();

            servers = change.servers_after(servers);
            largest = largest.max(servers);
            life.push(change);
        }
        (life, largest)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flush {
    EachAppend,
    ByCountOrTime,
    /// Records are exposed before their flush, and survive a kill but no power cut.
    Lazy,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cleanup {
    Never,
    BySize,
    ByTime,
    Compaction,
    DeleteRecords,
    /// The topic is deleted and created again.
    Recreation,
}

/// A bulk load. Its batches bypass the journal, and on a fast disk the page cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Load {
    /// A few MiB during the faults. The servers are told that their disks are fast.
    Bursts,
    /// Enough for a server to measure by itself that its disk is fast, as a release build must.
    Heavy,
}

/// The protocols that the members of a group speak.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocols {
    Classic,
    Consumer,
    /// Each member draws one, so the group migrates back and forth.
    Both,
}

#[derive(Clone, Debug)]
pub struct TopicPlan {
    pub name: String,
    pub partitions: i32,
    /// `None` leaves the factor and `min.insync.replicas` to the cluster, which raises both as it grows.
    pub replicas: Option<usize>,
    /// The least `min.insync.replicas` that it ever has.
    pub min_in_sync: usize,
    pub flush: Flush,
    pub cleanup: Cleanup,
    /// `retention.ms` with [`Cleanup::ByTime`], and `delete.retention.ms` with [`Cleanup::Compaction`].
    pub retention: Duration,
    pub has_transactions: bool,
    pub group: Option<Protocols>,
    pub is_queue: bool,
    pub has_dead_letters: bool,
    /// Whether its share group keeps each key's order, apart from a while in some runs.
    pub is_ordered: bool,
    /// Whether it is a mirror's copy, whose batches bring their offsets.
    pub is_copy: bool,
    pub is_tiered: bool,
    /// The largest value of a record.
    pub value_bytes: usize,
    pub segment_bytes: usize,
}

impl TopicPlan {
    fn draw(rng: &mut SmallRng, number: usize, founders: usize, has_tier: bool) -> Self {
        use Cleanup::*;
        let cleanups =
            [Never, Never, BySize, ByTime, Compaction, Compaction, DeleteRecords, Recreation, Recreation];
        let cleanup = *cleanups.choose(rng).unwrap();
        let flush =
            *[Flush::EachAppend, Flush::EachAppend, Flush::ByCountOrTime, Flush::Lazy].choose(rng).unwrap();
        let value_bytes = *[100, 100, 3_000, 30_000, 200_000].choose(rng).unwrap();
        let protocols = *[Protocols::Classic, Protocols::Consumer, Protocols::Both].choose(rng).unwrap();
        let is_redundant = founders >= REDUNDANT;

        Self {
            name: format!("topic-{number}"),
            partitions: rng.random_range(1..=3),
            replicas: is_redundant.then_some(REDUNDANT),
            min_in_sync: if is_redundant { 2 } else { 1 },
            flush,
            cleanup,
            retention: Duration::from_millis(*[500, 3_000].choose(rng).unwrap()),
            group: (cleanup != Recreation && rng.random_ratio(1, 3)).then_some(protocols),
            has_transactions: cleanup != Recreation && flush != Flush::Lazy && rng.random_ratio(1, 3),
            is_queue: matches!(cleanup, Never | DeleteRecords)
                && flush != Flush::Lazy
                && rng.random_ratio(1, 3),
            has_dead_letters: false,
            is_ordered: false,
            is_copy: false,
            is_tiered: has_tier && flush != Flush::Lazy,
            value_bytes,
            segment_bytes: (value_bytes + 100) * *[6, 30, 1_000].choose(rng).unwrap(),
        }
    }

    /// A topic with three replicas, small records and no cleanup.
    pub fn plain(partitions: i32) -> Self {
        Self {
            name: "topic-0".to_owned(),
            partitions,
            replicas: Some(REDUNDANT),
            min_in_sync: 2,
            flush: Flush::EachAppend,
            cleanup: Cleanup::Never,
            retention: Duration::MAX,
            has_transactions: false,
            group: None,
            is_queue: false,
            has_dead_letters: false,
            is_ordered: false,
            is_copy: false,
            is_tiered: false,
            value_bytes: 100,
            segment_bytes: 200_000,
        }
    }

    /// A plain topic that leaves its replicas to a cluster with fewer than three founders.
    pub fn plain_for(founders: usize, partitions: i32) -> Self {
        if founders >= REDUNDANT {
            return Self::plain(partitions);
        }
        Self { replicas: None, min_in_sync: 1, ..Self::plain(partitions) }
    }

    /// The topic of a bulk load. Nobody reads it meanwhile, so its appends may avoid the page cache.
    pub fn of_load(&self) -> Self {
        Self {
            name: "load".to_owned(),
            flush: Flush::EachAppend,
            cleanup: Cleanup::Never,
            has_transactions: false,
            group: None,
            is_queue: false,
            has_dead_letters: false,
            is_ordered: false,
            is_copy: false,
            is_tiered: false,
            value_bytes: 300_000,
            segment_bytes: 3 << 20,
            ..self.clone()
        }
    }

    pub fn of_ballast(&self) -> Self {
        Self { name: BALLAST.to_owned(), partitions: 1, ..self.of_load() }
    }

    pub fn configs(&self) -> Vec<(&'static str, String)> {
        let flush: &[_] = match self.flush {
            Flush::EachAppend => &[],
            Flush::ByCountOrTime => &[("flush.messages", "5"), ("flush.ms", "20")],
            Flush::Lazy => &[("flush.messages", "10000"), ("loggos.expose", "appended")],
        };
        let mut configs: Vec<_> = flush.iter().map(|(name, value)| (*name, (*value).to_owned())).collect();
        configs.push(("internal.segment.bytes", self.segment_bytes.to_string()));
        if self.replicas.is_some() {
            configs.push(("min.insync.replicas", self.min_in_sync.to_string()));
        }
        configs.push(("remote.storage.enable", self.is_tiered.to_string()));
        if self.is_copy {
            configs.push(("loggos.append.offsets", "given".to_owned()));
        }
        if self.is_tiered {
            configs.push(("local.retention.ms", "500".to_owned()));
        }

        let retention_ms = self.retention.as_millis().to_string();
        match self.cleanup {
            Cleanup::BySize => configs.push(("retention.bytes", (2 * self.segment_bytes).to_string())),
            Cleanup::ByTime => configs.push(("retention.ms", retention_ms)),
            Cleanup::Compaction => {
                configs.push(("cleanup.policy", "compact".to_owned()));
                configs.push(("max.compaction.lag.ms", "1000".to_owned()));
                configs.push(("delete.retention.ms", retention_ms));
            }
            _ => {}
        }
        configs
    }
}

#[derive(Debug)]
pub struct Plan {
    /// The number of servers at the start.
    pub founders: usize,
    /// Whether the founders have each other in `--servers`. Otherwise they join the first.
    pub lists_founders: bool,
    pub life: Vec<Change>,
    pub load: Option<Load>,
    pub layout: Layout,
    pub differences: Differences,
    pub topics: Vec<TopicPlan>,
    pub faults: Vec<Fault>,
    /// Whether two faults may overlap. Otherwise the cluster recovers from each before the next.
    pub is_storm: bool,
    pub has_tier: bool,
    pub moves_replicas: bool,
    pub moves_between_log_dirs: bool,
    pub commits_offsets: bool,
    pub planted_bug: Option<&'static str>,
    /// A seed with a mishap has no faults and no clients but those of the mishap.
    pub mishap: Option<Mishap>,
    /// A seed with such a fault has no other, and only the steady clients.
    pub network_fault: Option<NetworkFault>,
    /// A seed with full links has no fault, and only the clients that fill them.
    pub full_link: Option<FullLink>,
    /// Whether each fault lasts until the health checks must know of it.
    pub tests_health_checks: bool,
}

impl Plan {
    pub fn draw(rng: &mut SmallRng) -> Self {
        let founders = *[1, 1, 1, 1, 1, 1, 2, 3, 3, 3, 3, 3, 4, 4, 5].choose(rng).unwrap();
        let has_life = founders > REDUNDANT || rng.random_ratio(2, 5);
        let (life, largest) =
            if has_life { Change::draw_life(rng, founders) } else { (Vec::new(), founders) };
        let is_storm = largest > 1 && rng.random_ratio(2, 5);
        let has_tier = rng.random_ratio(1, 4);
        let loads: &[Load] = if largest == 1 { &[Load::Bursts, Load::Heavy] } else { &[Load::Bursts] };
        let load = rng.random_ratio(1, 8).then_some(*loads.choose(rng).unwrap());

        let mut possible = Fault::TRANSIENT.to_vec();
        if !is_storm {
            possible.extend(Fault::OF_ONE_REPLICA.repeat(2));
        }
        possible.retain(|fault| fault.servers_min() <= largest);
        if has_tier {
            possible.extend([Fault::StoreOutage; 3]);
        }
        possible.shuffle(rng);
        possible.truncate(rng.random_range(1..=4));

        let mut plan = Self {
            founders,
            lists_founders: [3, 5].contains(&founders) && rng.random(),
            life,
            load,
            topics: (0..rng.random_range(1..=2))
                .map(|number| TopicPlan::draw(rng, number, founders, has_tier))
                .collect(),
            faults: possible,
            is_storm,
            has_tier,
            moves_replicas: is_storm && founders >= REDUNDANT && rng.random(),
            commits_offsets: rng.random_ratio(1, 3),
            planted_bug: None,
            mishap: None,
            network_fault: None,
            full_link: None,
            tests_health_checks: false,
            differences: Differences::default(),
            layout: Layout::draw(rng),
            moves_between_log_dirs: rng.random_ratio(2, 3),
        };
        plan.moves_between_log_dirs &= plan.layout.has_several_log_dirs();
        plan.add_faults_of_layout(rng, largest);
        plan.add_dead_letters_and_copies(rng);
        plan
    }

    /// Three equal servers with one topic, and no fault yet.
    pub fn of_three_servers(topic: TopicPlan) -> Self {
        Self {
            founders: REDUNDANT,
            lists_founders: true,
            life: Vec::new(),
            load: None,
            layout: Layout::of_one_disk(),
            differences: Differences::default(),
            topics: vec![topic],
            faults: Vec::new(),
            is_storm: false,
            has_tier: false,
            moves_replicas: false,
            moves_between_log_dirs: false,
            commits_offsets: false,
            planted_bug: None,
            mishap: None,
            network_fault: None,
            full_link: None,
            tests_health_checks: false,
        }
    }

    pub fn draw_for_health_checks(rng: &mut SmallRng) -> Self {
        let count: usize = rng.random_range(1..=3);
        Self {
            faults: (0..count).map(|_| *Fault::LASTING.choose(rng).unwrap()).collect(),
            is_storm: rng.random_ratio(1, 3),
            layout: Layout::draw_small(rng),
            tests_health_checks: true,
            ..Self::of_three_servers(TopicPlan::plain(rng.random_range(1..=3)))
        }
    }

    /// Whether the seed tests a promise that names a time. Its servers then have the current binary, and no
    /// drawn configs.
    pub const fn has_default_timeouts(&self) -> bool {
        self.network_fault.is_some() || self.full_link.is_some() || self.tests_health_checks
    }

    /// The machine on which the operator runs commands. All before it may become servers.
    pub fn operator_host(&self) -> Host {
        let may_join = |change: &&Change| matches!(change, Change::Join | Change::Loss);
        self.founders + self.life.iter().filter(may_join).count()
    }

    pub fn client_host(&self) -> Host {
        self.operator_host() + 1
    }

    fn add_dead_letters_and_copies(&mut self, rng: &mut SmallRng) {
        // Letters are read only at the end, so flipped bits could pile up in all of their replicas.
        let flips_bits = self.faults.contains(&Fault::FlippedBit);
        for topic in &mut self.topics {
            topic.has_dead_letters = topic.is_queue && !flips_bits && rng.random_ratio(2, 3);
            topic.is_copy = !topic.is_queue && !topic.has_transactions && rng.random_ratio(1, 6);
        }
        for topic in self.topics.iter_mut().filter(|topic| topic.is_queue) {
            topic.is_ordered = rng.random();
        }
    }

    fn add_faults_of_layout(&mut self, rng: &mut SmallRng, largest: usize) {
        use Fault::*;
        let mut possible = Vec::new();
        if self.layout.journal_dir.is_some() {
            possible.push(MissingJournal);
        }
        if self.layout.journal_dir.is_some() && !self.is_storm {
            possible.push(MovedJournal);
        }
        if self.layout.first_listed > 1 {
            possible.extend([
                MissingDirectory,
                MissingDirectory,
                SwappedDisks,
                FailedDisk,
                HungDisk,
                FullDisk,
            ]);
        }
        if self.layout.first_listed > 1 && largest >= REDUNDANT && !self.is_storm {
            possible.extend([EmptyDirectory, RemovedDirectory].repeat(3));
        }
        // In a storm a new disk could go missing before its first use, which no server can notice.
        if self.layout.first_listed < self.layout.log_dirs.len() && !self.is_storm {
            possible.push(AddedDirectory);
        }

        possible.shuffle(rng);
        possible.truncate(2);
        self.faults.extend(possible);
    }
}
