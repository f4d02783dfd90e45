//! Determines each replica's completeness: whether the broker's log directories still hold the records that
//! the broker acknowledged in an incarnation (decisions 0015 and 0078). Registration, elections and the
//! choice between copies depend only on this result. Pure.
//!
//! An *incarnation* is one registered run of a broker, with a random name. A directory *knows* an incarnation
//! if its identity file has that name. A partition *awaits* an incarnation if the broker has returned without
//! that incarnation's replica, whose records the next leader may need.
//!
//! A sound log in a directory that knows an incarnation has all that the broker had acknowledged then,
//! because of three rules:
//!
//! 1. Before directories learn of a new incarnation, all but one copy of each partition go to `stray/`.
//! 2. A replica gets a second directory only by a move, and takes no appends while it has two.
//! 3. A replica is neither created nor moved while its partition awaits an earlier incarnation.

use std::collections::{BTreeMap, BTreeSet};

use loggos_protocol::ids::{LeaderEpoch, TopicName};

use super::incarnations::{self, Incarnations};
use crate::log::{Log, LogDir};
use crate::log_dirs::ReplicaKey;

/// Whether a replica still has all the records that it acknowledged. Ordered from the least to the most
/// trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReplicaCompleteness {
    /// The records may be in a missing log directory. The partition waits for that directory.
    Absent,
    /// The replica may lack acknowledged records, and leads only if there is no other candidate.
    Unconfirmed,
    Complete,
}

/// A log's integrity, as recovery has found it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogCondition {
    #[default]
    Sound,
    /// The log is known to be the current copy of the replica, but lacks or may lack some records.
    Corrupt,
    /// Recovery had no reliable metadata to check the log against. So the log may have lost its last records,
    /// or be an outdated copy of the replica.
    Suspect,
}

/// The state of one partition's log in one log directory. Other directories may have further copies.
#[derive(Clone, Copy, Debug, Default)]
pub struct LocalCopy {
    pub condition: LogCondition,
    pub latest_epoch: Option<LeaderEpoch>,
}

/// What a starting broker has found in one log directory: the logs, and the incarnations (registered runs of
/// the broker) whose data the directory holds.
#[derive(Clone, Debug)]
pub struct DirectoryContents {
    pub incarnations: Incarnations,
    /// Whether the directory's journal or checkpoint was corrupt, so that whole logs may be lost.
    pub is_suspect: bool,
    pub copies: BTreeMap<ReplicaKey, LocalCopy>,
    /// The topics that have a corrupt or suspect log in this directory.
    pub unsound_topics: BTreeSet<TopicName>,
}

/// What a starting broker has found in all its open log directories. Decides for each replica whether the
/// broker still has all the records that it acknowledged in an earlier run.
#[derive(Clone, Debug, Default)]
pub struct ReplicaInventory {
    /// The contents of each open directory, by the directory's index.
    pub holdings: Vec<DirectoryContents>,
    /// Whether the broker has or had several log directories.
    pub is_shared: bool,
    /// Whether a directory of `--log-dirs` is offline.
    pub has_offline: bool,
    /// Whether the registry is older than the log directories, as after a restore from a backup. The broker
    /// may since have deleted replicas that this registry still assigns to the broker.
    pub is_registry_behind: bool,
}

impl DirectoryContents {
    /// The contents of a directory without logs.
    pub const fn of(incarnations: Incarnations) -> Self {
        Self { incarnations, is_suspect: false, copies: BTreeMap::new(), unsound_topics: BTreeSet::new() }
    }

    /// Lists the logs of the opened directory `dir`, with their condition. A log whose recovery was put off
    /// until after the start counts as sound, since only logs that the checkpoint shows as intact are put
    /// off.
    pub fn recovered(incarnations: Incarnations, dir: &LogDir) -> Self {
        let copies = dir.partitions().into_iter().map(|key| (key, LocalCopy::default())).collect();
        let mut holding = Self { is_suspect: dir.is_suspect(), copies, ..Self::of(incarnations) };
        dir.logs().iter().for_each(|log| holding.note(log));
        holding
    }

    fn note(&mut self, log: &Log) {
        let id = log.id();
        let key = (id.topic_id, id.partition);
        if log.is_closed() {
            // A closed log is no longer served, and is about to be moved to `stray/`. So it doesn't count as
            // a copy of the replica.
            self.copies.remove(&key);
            return;
        }

        self.copies
            .insert(key, LocalCopy { condition: LogCondition::Sound, latest_epoch: log.latest_epoch() });
        if log.integrity().is_suspect() {
            self.mark_unsound(&id.topic, key, LogCondition::Suspect);
        } else if self.is_suspect || log.integrity().is_corrupt() {
            self.mark_unsound(&id.topic, key, LogCondition::Corrupt);
        }
    }

    /// Sets the `condition` (corrupt or suspect) of the log `key`, unless that log is already marked as
    /// either.
    pub fn mark_unsound(&mut self, topic: &TopicName, key: ReplicaKey, condition: LogCondition) {
        if let Some(copy) = self.copies.get_mut(&key).filter(|copy| copy.condition == LogCondition::Sound) {
            copy.condition = condition;
            self.unsound_topics.insert(topic.clone());
        }
    }
}

impl ReplicaInventory {
    /// Whether the replica `key` still has all the records that it acknowledged in `incarnation`. That is a
    /// run of this broker, as named by the registry: the run whose data the partition waits for, or else the
    /// last run.
    pub fn verdict(&self, incarnation: &str, key: ReplicaKey) -> ReplicaCompleteness {
        let name = incarnations::plain(incarnation);
        let of_copies = self.knowing(name).filter_map(|(_, one)| one.copies.get(&key));
        if let Some(best) = of_copies.map(|copy| self.verdict_on(name, copy.condition)).max() {
            return best;
        }

        if self.is_registry_behind || !self.is_whole(incarnation) {
            ReplicaCompleteness::Absent
        } else if self.holdings.iter().any(|one| one.is_suspect) {
            ReplicaCompleteness::Unconfirmed
        } else {
            // All log directories of that run of the broker are here, and none can have lost a log. None has
            // a log for this replica, so the replica never had a record to lose.
            ReplicaCompleteness::Complete
        }
    }

    /// The completeness of a log with this `condition`, in a log directory that holds the data of
    /// `incarnation` (a registered run of the broker).
    fn verdict_on(&self, incarnation: &str, condition: LogCondition) -> ReplicaCompleteness {
        match condition {
            LogCondition::Sound => ReplicaCompleteness::Complete,
            LogCondition::Suspect if self.may_return(incarnation) => ReplicaCompleteness::Absent,
            LogCondition::Suspect | LogCondition::Corrupt => ReplicaCompleteness::Unconfirmed,
        }
    }

    /// Whether a log directory that the broker used in the run `incarnation` is missing, but may come back.
    /// That is assumed if a configured directory is offline or lacks that run's data, and not if the operator
    /// has just removed the missing directory from `--log-dirs`.
    fn may_return(&self, incarnation: &str) -> bool {
        let has_stand_in = self.knowing(incarnation).count() < self.holdings.len();
        !self.is_whole(incarnation) && (self.has_offline || has_stand_in)
    }

    /// The topics whose replicas may lack records that the broker acknowledged in the run `incarnation`.
    /// `None` means that any topic may be affected.
    pub fn unconfirmed_topics(&self, incarnation: &str) -> Option<BTreeSet<TopicName>> {
        if self.is_registry_behind
            || !self.is_whole(incarnation)
            || self.holdings.iter().any(|one| one.is_suspect)
        {
            return None;
        }
        Some(self.holdings.iter().flat_map(|one| &one.unsound_topics).cloned().collect())
    }

    pub fn latest_epoch(&self, key: ReplicaKey) -> Option<LeaderEpoch> {
        self.holdings.iter().filter_map(|one| one.copies.get(&key)?.latest_epoch).max()
    }

    /// Forgets the logs that were found at startup. Called once the incomplete replicas have been withdrawn
    /// from their ISRs in the registry.
    ///
    /// If this process registers again after a session expiry, it needs no list of logs. The registry then
    /// names either this process's own incarnation (run), whose directories are all here, or an incarnation
    /// whose data no directory here has.
    pub fn settle(&mut self) {
        self.is_registry_behind = false;
        for holding in &mut self.holdings {
            *holding = DirectoryContents::of(holding.incarnations.clone());
        }
    }

    fn knowing(&self, incarnation: &str) -> impl Iterator<Item = (usize, &DirectoryContents)> {
        self.holdings.iter().enumerate().filter(move |(_, one)| one.incarnations.contains(incarnation))
    }

    /// Whether all the log directories that the broker used in the run `incarnation` are open here.
    pub fn is_whole(&self, incarnation: &str) -> bool {
        // An incarnation's name normally says how many directories the broker had. Directories that were
        // imported from Kafka have the empty name, so with several directories nothing shows that all are
        // here.
        if incarnation.is_empty() && self.is_shared {
            return false;
        }
        self.knowing(incarnation).count() == incarnations::directories_of(incarnation)
    }

    /// The names of the broker's incarnations (registered runs) whose log directories are all present. The
    /// broker's registration may list only these, since the controller elects this broker for each leaderless
    /// partition that waits for the data of a listed incarnation.
    pub fn whole_incarnations(&self) -> Vec<String> {
        let mut whole = Vec::new();
        for name in self.holdings.iter().flat_map(|one| one.incarnations.names()) {
            if self.is_whole(name) && !whole.contains(name) {
                whole.push(name.clone());
            }
        }
        whole
    }

    /// Finds two log directories of which one is a copy of the other, and returns their indexes. The proof is
    /// that both name the same incarnation (run of the broker), although that run had only one directory.
    pub fn clones(&self) -> Option<[usize; 2]> {
        let names = self.holdings.iter().flat_map(|one| one.incarnations.names());
        names.filter(|name| !name.is_empty() && incarnations::directories_of(name) == 1).find_map(|name| {
            let mut knowing = self.knowing(name);
            Some([knowing.next()?.0, knowing.next()?.0])
        })
    }

    /// The partitions that are in several directories, with those directories.
    pub fn duplicates(&self) -> BTreeMap<ReplicaKey, Vec<usize>> {
        let mut holders = BTreeMap::<_, Vec<_>>::new();
        for (dir, holding) in self.holdings.iter().enumerate() {
            for key in holding.copies.keys() {
                holders.entry(*key).or_default().push(dir);
            }
        }
        holders.retain(|_, dirs| dirs.len() > 1);
        holders
    }

    /// Whether each copy of the partition `key` is intact, and in a directory that holds the data of
    /// `needed`, an incarnation (registered run) of the broker.
    pub fn are_all_complete(&self, key: ReplicaKey, needed: &str) -> bool {
        self.holdings.iter().all(|one| {
            let is_known = one.incarnations.contains(incarnations::plain(needed));
            one.copies.get(&key).is_none_or(|copy| is_known && copy.condition == LogCondition::Sound)
        })
    }

    /// Chooses which of a partition's `copies` to keep, and returns the directory indexes of the other
    /// copies. Each copy is a directory index and a rank that breaks ties. `needed` is the incarnation (run
    /// of the broker) whose data the partition waits for, or else the broker's last incarnation.
    ///
    /// The most complete copy wins, and then the highest rank. Two complete copies come from an interrupted
    /// move between directories. Both have every acknowledged record, because a replica takes no appends
    /// while it is in two directories.
    pub fn keep_one<R: Ord + Copy>(
        &mut self,
        key: ReplicaKey,
        mut copies: Vec<(usize, R)>,
        needed: &str,
    ) -> Vec<usize> {
        let needed = incarnations::plain(needed);
        let verdict = |dir: usize| {
            let holding = &self.holdings[dir];
            let copy = holding.copies.get(&key)?;
            holding.incarnations.contains(needed).then(|| self.verdict_on(needed, copy.condition))
        };
        copies.sort_by_key(|(dir, rank)| (verdict(*dir), *rank));
        copies.pop();

        for (dir, _) in &copies {
            self.holdings[*dir].copies.remove(&key);
        }
        copies.into_iter().map(|(dir, _)| dir).collect()
    }
}

/// The value that occurs most often in `owners`; `None` in a tie or without values. Used to find the broker
/// that most of the log directories belong to.
pub fn most_common<T: Ord>(owners: impl Iterator<Item = T>) -> Option<T> {
    let mut counts = BTreeMap::<T, usize>::new();
    for owner in owners {
        *counts.entry(owner).or_default() += 1;
    }

    let most = *counts.values().max()?;
    counts.retain(|_, count| *count == most);
    if counts.len() == 1 { counts.into_keys().next() } else { None }
}

#[cfg(test)]
mod tests {
    use loggos_protocol::ids::{PartitionId, TopicId};
    use loggos_seeds::Seeds;
    use rand::prelude::*;

    use super::*;

    const DISKS: usize = 4;

    #[derive(Clone)]
    struct Disk {
        incarnations: Incarnations,
        /// For each log on the disk: the simulated times of its creation and of its last write.
        logs: BTreeMap<ReplicaKey, (u64, u64)>,
    }

    const BLANK: Disk = Disk { incarnations: Incarnations::none(), logs: BTreeMap::new() };

    /// A partition whose only replica is on this broker.
    #[derive(Default)]
    struct State {
        acknowledged: u64,
        awaited: Option<String>,
    }

    struct World {
        rng: StdRng,
        disks: [Disk; DISKS],
        registered: String,
        partitions: BTreeMap<ReplicaKey, State>,
        now: u64,
    }

    impl World {
        fn survive(&mut self) -> Option<()> {
            if self.rng.random_bool(0.03) { None } else { Some(()) }
        }

        /// Simulates a broker's start on the disks `listed`, with the same steps as `lifecycle::join`.
        /// Returns `None` if a simulated crash interrupts the start.
        fn start(&mut self, listed: &[usize]) -> Option<()> {
            let name = incarnations::name(&self.now.to_string(), listed.len());
            let holding = |disk: &usize| {
                let Disk { mut incarnations, logs } = self.disks[*disk].clone();
                incarnations.begin(name.clone());
                let copies = logs.into_keys().map(|key| (key, LocalCopy::default())).collect();
                DirectoryContents { copies, ..DirectoryContents::of(incarnations) }
            };
            let holdings = listed.iter().map(holding).collect();
            let mut inventory = ReplicaInventory { holdings, is_shared: true, ..ReplicaInventory::default() };
            assert_eq!(inventory.clones(), None);

            for (key, dirs) in inventory.duplicates() {
                let copies = dirs.iter().map(|dir| (*dir, self.disks[listed[*dir]].logs[&key].0)).collect();
                let needed = self.partitions[&key].awaited.as_ref().unwrap_or(&self.registered);
                for dir in inventory.keep_one(key, copies, needed) {
                    self.disks[listed[dir]].logs.remove(&key);
                    self.survive()?;
                }
            }
            for disk in listed {
                self.disks[*disk].incarnations.begin(name.clone());
                self.survive()?;
            }

            for (key, state) in &mut self.partitions {
                if inventory.verdict(&self.registered, *key) == ReplicaCompleteness::Absent {
                    state.awaited.get_or_insert_with(|| self.registered.clone());
                }
            }
            self.survive()?;
            self.registered = name;
            self.survive()?;

            for (key, state) in &mut self.partitions {
                state
                    .awaited
                    .take_if(|awaited| inventory.verdict(awaited, *key) == ReplicaCompleteness::Complete);
            }
            Some(())
        }

        /// Simulates a running broker. For each partition: creates the log if needed, asserts that it has the
        /// last acknowledged write, writes to it, and may move it to another disk. Returns `None` after a
        /// simulated crash.
        fn serve(&mut self, listed: &[usize]) -> Option<()> {
            for key in Vec::from_iter(self.partitions.keys().copied()) {
                self.now += 2;
                let is_awaited = self.partitions[&key].awaited.is_some();
                if is_awaited {
                    continue;
                }

                let other = *listed.choose(&mut self.rng)?;
                let home = listed.iter().copied().find(|disk| self.disks[*disk].logs.contains_key(&key));
                let home = home.unwrap_or(other);
                let (_, written) = self.disks[home].logs.entry(key).or_insert((self.now, 0));
                let state = self.partitions.get_mut(&key)?;
                assert_eq!(*written, state.acknowledged, "a leader lacks acknowledged records");
                *written = self.now;
                state.acknowledged = self.now;

                if other != home {
                    self.disks[other].logs.insert(key, (self.now + 1, self.now));
                    self.survive()?;
                    self.disks[home].logs.remove(&key);
                }
            }
            Some(())
        }
    }

    #[test]
    fn no_replica_leads_without_its_records_and_each_returns_with_its_disk() {
        let seeds = Seeds::first(200);
        seeds.run(seeds.all(), |seed| {
            let rng = StdRng::seed_from_u64(seed);
            let registered = "first".to_owned();
            let mut world =
                World { rng, disks: [BLANK; DISKS], registered, partitions: BTreeMap::new(), now: 0 };
            let mut backups = [BLANK; DISKS];
            let destroys = seed % 2 == 0;

            for round in 0..12 {
                world.now += 1;
                let mut listed = Vec::from_iter(0..DISKS);
                listed.shuffle(&mut world.rng);
                listed.truncate(world.rng.random_range(1..=DISKS));
                if world.start(&listed).is_some() {
                    world.partitions.insert((TopicId::NONE, PartitionId::new(round)), State::default());
                    if world.serve(&listed).is_some() {
                        listed.iter().for_each(|disk| world.disks[*disk].incarnations.complete());
                    }
                }

                let disk = world.rng.random_range(0..DISKS);
                match world.rng.random_range(0..5) {
                    0 if destroys => world.disks[disk] = BLANK,
                    1 if destroys => world.disks[disk] = backups[disk].clone(),
                    _ => {
                        backups[disk] = world.disks[disk].clone();
                        backups[disk].incarnations = world.disks[disk].incarnations.clone().in_copy();
                    }
                }
            }

            let all = Vec::from_iter(0..DISKS);
            world.now += 1;
            if world.start(&all).and_then(|()| world.serve(&all)).is_some() && !destroys {
                assert!(world.partitions.values().all(|state| state.awaited.is_none()));
            }
        });
    }

    #[test]
    fn a_part_of_an_import_vouches_only_for_its_own_replicas() {
        let [own, other] = [0, 1].map(|id| (TopicId::NONE, PartitionId::new(id)));
        let copies = [(own, LocalCopy::default())].into();
        let holdings = vec![DirectoryContents { copies, ..DirectoryContents::of(Incarnations::of_new_id()) }];
        let part = ReplicaInventory { holdings, is_shared: true, ..ReplicaInventory::default() };

        assert!(part.whole_incarnations().is_empty());
        assert_eq!(
            [own, other].map(|key| part.verdict("", key)),
            [ReplicaCompleteness::Complete, ReplicaCompleteness::Absent]
        );
        assert!(ReplicaInventory { is_shared: false, ..part }.is_whole(""));
    }

    const KEY: ReplicaKey = (TopicId::NONE, PartitionId::new(0));
    const NAME: &str = "last+2";

    /// In a test of a broker that last ran with two log directories: the state of the second directory.
    #[derive(Clone, Copy, Debug, PartialEq)]
    enum Sibling {
        Here,
        Suspect,
        Offline,
        Replaced,
        Unlisted,
    }

    fn holding(knows: bool, copy: Option<LogCondition>) -> DirectoryContents {
        let mut holding = DirectoryContents::of(Incarnations::none());
        holding.incarnations.begin(if knows { NAME } else { "other" }.to_owned());
        holding.copies.extend(copy.map(|condition| (KEY, LocalCopy { condition, latest_epoch: None })));
        holding
    }

    /// Checks `ReplicaInventory::verdict` against the table of replica completeness, which is the second
    /// table in docs/internals/starts.md.
    #[test]
    fn each_combination_has_the_verdict_of_the_table() {
        use LogCondition::{Corrupt, Sound, Suspect};
        let siblings =
            [Sibling::Here, Sibling::Suspect, Sibling::Offline, Sibling::Replaced, Sibling::Unlisted];

        for (sibling, copy) in siblings
            .iter()
            .flat_map(|one| [None, Some(Sound), Some(Corrupt), Some(Suspect)].map(|copy| (*one, copy)))
        {
            for [knows, is_registry_behind, is_given_up] in
                (0..8).map(|bits| [1, 2, 4].map(|bit| bits & bit != 0))
            {
                let mut holdings = vec![holding(knows, copy)];
                holdings.extend(match sibling {
                    Sibling::Here => Some(holding(true, None)),
                    Sibling::Suspect => Some(DirectoryContents { is_suspect: true, ..holding(true, None) }),
                    Sibling::Replaced => Some(holding(false, None)),
                    Sibling::Offline | Sibling::Unlisted => None,
                });
                let has_offline = sibling == Sibling::Offline;
                let inventory =
                    ReplicaInventory { holdings, is_shared: true, has_offline, is_registry_behind };

                let expected = match (copy, sibling) {
                    _ if !knows => ReplicaCompleteness::Absent,
                    (Some(Sound), _) => ReplicaCompleteness::Complete,
                    (Some(Suspect), Sibling::Offline | Sibling::Replaced) => ReplicaCompleteness::Absent,
                    (Some(Corrupt | Suspect), _) => ReplicaCompleteness::Unconfirmed,
                    (None, _) if is_registry_behind || is_given_up => ReplicaCompleteness::Absent,
                    (None, Sibling::Here) => ReplicaCompleteness::Complete,
                    (None, Sibling::Suspect) => ReplicaCompleteness::Unconfirmed,
                    (None, _) => ReplicaCompleteness::Absent,
                };
                let name = if is_given_up { incarnations::without_replica(NAME) } else { NAME.to_owned() };
                assert_eq!(inventory.verdict(&name, KEY), expected, "{name}: {inventory:?}");
            }
        }
    }

    #[test]
    fn an_unconfirmed_copy_never_beats_a_complete_one() {
        for unsound in [LogCondition::Corrupt, LogCondition::Suspect] {
            let holdings = vec![holding(true, Some(LogCondition::Sound)), holding(true, Some(unsound))];
            let mut inventory = ReplicaInventory { holdings, is_shared: true, ..ReplicaInventory::default() };
            assert_eq!(inventory.keep_one(KEY, vec![(0, 1), (1, 2)], NAME), [1]);
        }
    }

    #[test]
    fn a_tie_names_no_owner() {
        assert_eq!(most_common([1, 2, 1].into_iter()), Some(1));
        assert_eq!(most_common([1, 2].into_iter()), None);
    }
}
