//! What a seed draws before the start. Each run has only a few kinds of faults and clients, so that these
//! meet often and no other hides their effect.

use rand::prelude::*;
use rand::rngs::SmallRng;

use crate::layout::Layout;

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

    /// A cluster survives these on one server at a time.
    const OF_ONE_REPLICA: [Self; 5] =
        [Self::WrongClock, Self::EmptyDisk, Self::CopiedDirectory, Self::RestoredSnapshot, Self::FlippedBit];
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
    Compaction,
    DeleteRecords,
    /// The topic is deleted and created again.
    Recreation,
}

#[derive(Clone, Debug)]
pub struct TopicPlan {
    pub name: String,
    pub partitions: i32,
    pub replicas: usize,
    pub min_in_sync: usize,
    pub flush: Flush,
    pub cleanup: Cleanup,
    pub has_transactions: bool,
    pub is_queue: bool,
    pub has_dead_letters: bool,
    /// Whether it is a mirror's copy, whose batches bring their offsets.
    pub is_copy: bool,
    pub is_tiered: bool,
    /// The largest value of a record.
    pub value_bytes: usize,
    pub segment_bytes: usize,
}

impl TopicPlan {
    fn draw(rng: &mut SmallRng, number: usize, replicas: usize, has_tier: bool) -> Self {
        use Cleanup::*;
        let cleanup =
            *[Never, Never, BySize, Compaction, DeleteRecords, Recreation, Recreation].choose(rng).unwrap();
        let flush =
            *[Flush::EachAppend, Flush::EachAppend, Flush::ByCountOrTime, Flush::Lazy].choose(rng).unwrap();
        let value_bytes = *[100, 100, 3_000, 30_000, 200_000].choose(rng).unwrap();

        Self {
            name: format!("topic-{number}"),
            partitions: rng.random_range(1..=3),
            replicas,
            min_in_sync: replicas.min(2),
            flush,
            cleanup,
            has_transactions: cleanup != Recreation && flush != Flush::Lazy && rng.random_ratio(1, 3),
            is_queue: matches!(cleanup, Never | DeleteRecords)
                && flush != Flush::Lazy
                && rng.random_ratio(1, 3),
            has_dead_letters: false,
            is_copy: false,
            is_tiered: has_tier && flush != Flush::Lazy,
            value_bytes,
            segment_bytes: (value_bytes + 100) * *[6, 30, 1_000].choose(rng).unwrap(),
        }
    }

    pub fn configs(&self) -> Vec<(&'static str, String)> {
        let flush: &[_] = match self.flush {
            Flush::EachAppend => &[],
            Flush::ByCountOrTime => &[("flush.messages", "5"), ("flush.ms", "20")],
            Flush::Lazy => &[("flush.messages", "10000"), ("loggos.expose", "appended")],
        };
        let mut configs: Vec<_> = flush.iter().map(|(name, value)| (*name, (*value).to_owned())).collect();
        configs.push(("internal.segment.bytes", self.segment_bytes.to_string()));
        configs.push(("min.insync.replicas", self.min_in_sync.to_string()));
        configs.push(("remote.storage.enable", self.is_tiered.to_string()));
        if self.is_copy {
            configs.push(("loggos.append.offsets", "given".to_owned()));
        }
        if self.is_tiered {
            configs.push(("local.retention.ms", "500".to_owned()));
        }

        match self.cleanup {
            Cleanup::BySize => configs.push(("retention.bytes", (2 * self.segment_bytes).to_string())),
            Cleanup::Compaction => configs.push(("cleanup.policy", "compact".to_owned())),
            _ => {}
        }
        configs
    }
}

#[derive(Debug)]
pub struct Plan {
    pub servers: usize,
    pub layout: Layout,
    pub topics: Vec<TopicPlan>,
    pub faults: Vec<Fault>,
    /// Whether two faults may overlap. Otherwise the cluster recovers from each before the next.
    pub is_storm: bool,
    pub has_tier: bool,
    pub moves_replicas: bool,
    pub moves_between_log_dirs: bool,
    pub commits_offsets: bool,
    pub planted_bug: Option<&'static str>,
}

impl Plan {
    pub fn draw(rng: &mut SmallRng) -> Self {
        let servers = if rng.random_ratio(2, 5) { 1 } else { 3 };
        let is_storm = servers > 1 && rng.random();
        let has_tier = rng.random_ratio(1, 4);

        let mut possible = Fault::TRANSIENT.to_vec();
        if servers == 1 {
            possible.retain(|fault| !matches!(fault, Fault::Isolation | Fault::CutLink));
        } else if !is_storm {
            possible.extend(Fault::OF_ONE_REPLICA.repeat(2));
        }
        if has_tier {
            possible.extend([Fault::StoreOutage; 3]);
        }
        possible.shuffle(rng);
        possible.truncate(rng.random_range(1..=4));

        let mut plan = Self {
            servers,
            topics: (0..rng.random_range(1..=2))
                .map(|number| TopicPlan::draw(rng, number, servers, has_tier))
                .collect(),
            faults: possible,
            is_storm,
            has_tier,
            moves_replicas: is_storm && rng.random(),
            commits_offsets: rng.random_ratio(1, 3),
            planted_bug: None,
            layout: Layout::draw(rng),
            moves_between_log_dirs: rng.random_ratio(2, 3),
        };
        plan.moves_between_log_dirs &= plan.layout.has_several_log_dirs();
        plan.add_faults_of_layout(rng);
        plan.add_dead_letters_and_copies(rng);
        plan
    }

    fn add_dead_letters_and_copies(&mut self, rng: &mut SmallRng) {
        // Letters are read only at the end, so flipped bits could pile up in all of their replicas.
        let flips_bits = self.faults.contains(&Fault::FlippedBit);
        for topic in &mut self.topics {
            topic.has_dead_letters = topic.is_queue && !flips_bits && rng.random_ratio(2, 3);
            topic.is_copy = !topic.is_queue && !topic.has_transactions && rng.random_ratio(1, 6);
        }
    }

    fn add_faults_of_layout(&mut self, rng: &mut SmallRng) {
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
        if self.layout.first_listed > 1 && self.servers > 1 && !self.is_storm {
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
