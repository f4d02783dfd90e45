//! The plan of a seed in which one thing goes wrong: an operator's mistake, or an accident of a disk or a
//! server. Such a seed has a few small records and no other faults, so it is short.
//!
//! | file | draws |
//! |---|---|
//! | this one | wrong parts, and accidents of a disk |
//! | `removed_nodes` | nodes of the registry vanish under running brokers |
//! | `lost_founder` | the only server whose default keeps the records leaves |
//! | `copied_cluster` | all servers start on copies of their files |

pub mod copied_cluster;
pub mod lost_founder;
pub mod removed_nodes;

use rand::prelude::*;
use rand::rngs::SmallRng;

use self::copied_cluster::CopiedCluster;
use self::lost_founder::{FOUNDER, LostFounder};
use self::removed_nodes::Removal;
use crate::differences::Differences;
use crate::kernel::agenda::Host;
use crate::layout::{DEFAULT_LOG_DIR, Layout};
use crate::plan::{Plan, REDUNDANT, TopicPlan};

#[derive(Debug)]
pub struct Mishap {
    pub kind: Kind,
    pub victim: Host,
    /// How the servers go down before it.
    pub stop: Stop,
    /// A server that goes down earlier, and so lacks the last records.
    pub laggard: Option<Host>,
}

#[derive(Debug)]
pub enum Kind {
    WrongParts(Swap),
    /// A disk is unmounted at a start, and returns with a corrupt journal or checkpoint.
    LateDisk,
    /// The operator moves a replica's directory to another log directory.
    MovedReplica,
    FailingReads,
    /// A disk fills while its server is down.
    FullDisk,
    RemovedNodes(Removal),
    LostFounder(LostFounder),
    CopiedCluster(CopiedCluster),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    Clean,
    Kill,
    PowerCut,
}

/// The operator starts servers on wrong parts, and later puts the right ones back.
#[derive(Debug)]
pub struct Swap {
    pub parts: Vec<WrongPart>,
    /// Whether the parts are the manual's backup of a lone server, which must then serve all of it.
    pub is_restore: bool,
    /// Whether the older parts are copied after a clean stop. Otherwise their servers run.
    pub copies_after_stop: bool,
    /// Whether the servers restart between the copy and the swap.
    pub restarts: bool,
    /// Whether a topic is created between the copy and the swap.
    pub creates_topic: bool,
    /// Whether a topic of the copy is deleted before the swap.
    pub deletes_topic: bool,
    /// Whether clients write to the servers that run on wrong parts.
    pub writes: bool,
    /// How the servers go down before the right parts return.
    pub second_stop: Stop,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WrongPart {
    pub host: Host,
    pub part: Part,
    pub flaw: Flaw,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    DataDir,
    Coordinator,
    /// The coordinators of all servers, if there are several.
    Registry,
    LogDir(&'static str),
    /// All below `--journal-dir`.
    Journal,
    /// The directory of the first topic's first partition.
    Replica,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flaw {
    Older,
    Empty,
    /// It is from another cluster, which has a topic of the same name.
    Foreign,
    Corrupt,
}

pub fn draw_plan(rng: &mut SmallRng) -> Plan {
    let founders = if rng.random() { 1 } else { REDUNDANT };
    let victim = rng.random_range(0..founders);
    let mut layout = Layout::draw_small(rng);

    let kind = match rng.random_range(0..20) {
        0..3 => Kind::LateDisk,
        3 => Kind::MovedReplica,
        4 => Kind::FailingReads,
        5 => Kind::FullDisk,
        _ => Kind::WrongParts(Swap::draw(rng, founders, victim, &layout)),
    };
    if matches!(kind, Kind::LateDisk | Kind::MovedReplica) {
        layout = Layout::of_two_disks();
    }

    let stop = kind.draw_stop(rng, founders);
    let has_laggard = founders > 1 && kind.draw_laggard(rng, victim);
    let laggard = has_laggard.then_some((victim + 1) % founders);

    // With a laggard or a second victim, a partition that moves to two servers could lose both.
    let may_move =
        founders > 1 && !has_laggard && kind.swap().is_some_and(|swap| swap.is_confined_to(victim));

    Plan {
        founders,
        lists_founders: founders > 1 && rng.random(),
        life: Vec::new(),
        load: None,
        topics: vec![draw_topic(rng, founders)],
        faults: Vec::new(),
        is_storm: false,
        has_tier: false,
        moves_replicas: may_move && rng.random(),
        moves_between_log_dirs: layout.has_several_log_dirs() && rng.random(),
        commits_offsets: false,
        planted_bug: None,
        layout,
        differences: Differences::default(),
        mishap: Some(Mishap { kind, victim, stop, laggard }),
        network_fault: None,
        full_link: None,
        tests_health_checks: false,
    }
}

/// Nothing but its deletion gives a server a reason to remove a record of this topic.
fn draw_topic(rng: &mut SmallRng, founders: usize) -> TopicPlan {
    let plain = TopicPlan::plain_for(founders, rng.random_range(1..=2));
    TopicPlan { segment_bytes: *[1_200, 200_000].choose(rng).unwrap(), ..plain }
}

impl Mishap {
    /// Whether even a lone server needs a name, because other servers or a ZooKeeper client must reach it.
    pub const fn needs_open_ports(&self) -> bool {
        matches!(self.kind, Kind::RemovedNodes(_) | Kind::LostFounder(_))
    }

    /// The configs with which a server first starts.
    pub fn configs_of(&self, host: Host) -> Vec<String> {
        let Kind::LostFounder(LostFounder { dissent, .. }) = self.kind else { return Vec::new() };
        dissent.configs_with(if host == FOUNDER { dissent.of_founder } else { dissent.of_others })
    }

    /// The server that alone has all records in right parts, beside a victim and a laggard.
    pub fn last_complete_server(&self) -> Option<Host> {
        if self.kind.swap().is_some_and(Swap::has_registry) {
            return None;
        }
        self.laggard.map(|laggard| (laggard + 1) % REDUNDANT)
    }
}

impl Kind {
    pub const fn swap(&self) -> Option<&Swap> {
        match self {
            Self::WrongParts(swap) => Some(swap),
            _ => None,
        }
    }

    fn draw_stop(&self, rng: &mut SmallRng, founders: usize) -> Stop {
        match self {
            // After a crash, a replica's newest records may be in the journal, and not in its directory.
            Self::MovedReplica => Stop::Clean,
            Self::WrongParts(swap) if has_part(&swap.parts, Part::Replica) => Stop::Clean,
            // The corrupt journal of a lone server would have had their only copy.
            Self::LateDisk if founders == 1 => Stop::Clean,
            Self::LateDisk | Self::FullDisk if rng.random() => Stop::PowerCut,
            _ => Stop::draw(rng),
        }
    }

    fn draw_laggard(&self, rng: &mut SmallRng, victim: Host) -> bool {
        match self {
            Self::LateDisk => true,
            Self::WrongParts(swap) => swap.may_have_laggard(victim) && rng.random(),
            _ => false,
        }
    }
}

impl Stop {
    fn draw(rng: &mut SmallRng) -> Self {
        *[Self::Clean, Self::Kill, Self::PowerCut].choose(rng).unwrap()
    }
}

fn has_part(parts: &[WrongPart], part: Part) -> bool {
    parts.iter().any(|wrong| wrong.part == part)
}

impl Swap {
    fn draw(rng: &mut SmallRng, founders: usize, victim: Host, layout: &Layout) -> Self {
        let is_lone = founders == 1;
        let is_restore = is_lone && rng.random_ratio(1, 5);
        let parts = if is_restore {
            WrongPart::of_backup(layout)
        } else {
            WrongPart::draw_one_or_two(rng, founders, victim, layout)
        };

        // A journal's copy from the run that crashed looks like a journal to which less was written. And a
        // server that crashes on a new journal needs that one again.
        let has_older_journal =
            parts.iter().any(|wrong| wrong.part == Part::Journal && wrong.flaw == Flaw::Older);
        let has_replica = has_part(&parts, Part::Replica);
        let second_stop = if has_older_journal || has_replica { Stop::Clean } else { Stop::draw(rng) };

        // Clients would meet another cluster, or write into the middle of a log that the operator takes away.
        let may_change_cluster = parts
            .iter()
            .any(|wrong| wrong.part.has_coordinator() && matches!(wrong.flaw, Flaw::Empty | Flaw::Foreign));
        let keeps_clients_away = may_change_cluster || (is_lone && has_replica);

        Self {
            parts,
            is_restore,
            copies_after_stop: is_restore || rng.random(),
            restarts: has_older_journal || rng.random_ratio(1, 3),
            creates_topic: rng.random(),
            deletes_topic: is_restore || rng.random_ratio(1, 4),
            writes: !keeps_clients_away && rng.random_ratio(2, 5),
            second_stop,
        }
    }

    /// The servers that get a wrong part.
    pub fn hosts(&self) -> Vec<Host> {
        let is_hit = |host: &Host| self.parts.iter().any(|wrong| wrong.hosts().contains(host));
        (0..REDUNDANT).filter(is_hit).collect()
    }

    pub fn has_flaw(&self, flaw: Flaw) -> bool {
        self.parts.iter().any(|wrong| wrong.flaw == flaw)
    }

    pub fn has_registry(&self) -> bool {
        has_part(&self.parts, Part::Registry)
    }

    pub fn is_only_registry(&self) -> bool {
        self.has_registry() && self.parts.len() == 1
    }

    /// Whether one server gets a wrong coordinator. Of several, the others must then keep their quorum.
    pub fn has_single_coordinator(&self) -> bool {
        has_part(&self.parts, Part::Coordinator) || has_part(&self.parts, Part::DataDir)
    }

    /// Whether no other server has wrong logs.
    fn is_confined_to(&self, victim: Host) -> bool {
        self.parts.iter().all(|wrong| wrong.host == victim)
    }

    fn may_have_laggard(&self, victim: Host) -> bool {
        self.is_confined_to(victim) && !self.has_single_coordinator()
    }

    /// Whether a log directory or a journal is corrupt. No server can tell that from corruption of the right
    /// one.
    pub fn has_corrupt_volume(&self) -> bool {
        let is_volume = |wrong: &&WrongPart| matches!(wrong.part, Part::LogDir(_) | Part::Journal);
        self.parts.iter().filter(is_volume).any(|wrong| wrong.flaw == Flaw::Corrupt)
    }

    /// Whether a server may refuse a part for another reason than its age.
    pub fn has_unusable_part(&self, is_lone: bool) -> bool {
        self.parts.iter().any(|wrong| match wrong.flaw {
            Flaw::Older => false,
            Flaw::Empty => wrong.part.has_coordinator() || wrong.part == Part::Journal,
            Flaw::Foreign => wrong.part != Part::Replica,
            Flaw::Corrupt => is_lone && wrong.part.has_coordinator(),
        })
    }
}

impl WrongPart {
    fn of_backup(layout: &Layout) -> Vec<Self> {
        let log_dirs = layout.log_dirs.iter().copied().map(Part::LogDir);
        let outside = log_dirs.filter(|log_dir| !Part::DataDir.may_contain(*log_dir));
        outside.chain([Part::DataDir]).map(|part| Self { host: 0, part, flaw: Flaw::Older }).collect()
    }

    fn draw_one_or_two(rng: &mut SmallRng, founders: usize, victim: Host, layout: &Layout) -> Vec<Self> {
        let first = Self::draw(rng, founders, victim, layout);
        let second_host = rng.random_range(0..founders);
        let second = Self::draw(rng, founders, second_host, layout);

        if first.goes_with(second) && rng.random_ratio(2, 3) { vec![first, second] } else { vec![first] }
    }

    fn draw(rng: &mut SmallRng, founders: usize, host: Host, layout: &Layout) -> Self {
        use Flaw::*;
        let log_dir = Part::LogDir(layout.log_dirs[rng.random_range(0..layout.log_dirs.len())]);
        let mut parts = vec![Part::DataDir, Part::Coordinator, log_dir, log_dir, Part::Replica];
        if layout.journal_dir.is_some() {
            parts.extend([Part::Journal; 2]);
        }
        parts.extend([if founders == 1 { Part::Coordinator } else { Part::Registry }; 2]);
        let part = *parts.choose(rng).unwrap();

        let flaws: &[Flaw] = if part == Part::Registry {
            &[Older, Older, Older, Older, Older, Older, Empty, Foreign]
        } else {
            &[Older, Older, Older, Empty, Foreign, Corrupt]
        };
        Self { host, part, flaw: *flaws.choose(rng).unwrap() }
    }

    fn goes_with(self, other: Self) -> bool {
        if self.part.has_coordinator() && other.part.has_coordinator() {
            return false;
        }
        if self.host == other.host {
            return !self.part.may_contain(other.part) && !other.part.may_contain(self.part);
        }

        // Two servers stop, and a single wrong coordinator is safe only beside a quorum.
        [self.part, other.part].iter().all(|part| !matches!(part, Part::DataDir | Part::Coordinator))
    }

    pub fn hosts(self) -> Vec<Host> {
        if self.part == Part::Registry { (0..REDUNDANT).collect() } else { vec![self.host] }
    }
}

impl Part {
    pub const fn has_coordinator(self) -> bool {
        matches!(self, Self::DataDir | Self::Coordinator | Self::Registry)
    }

    fn may_contain(self, other: Self) -> bool {
        match (self, other) {
            (Self::DataDir | Self::LogDir(_), Self::Replica) => true,
            (Self::DataDir, Self::LogDir(directory)) => directory == DEFAULT_LOG_DIR,
            _ => self == other,
        }
    }
}
