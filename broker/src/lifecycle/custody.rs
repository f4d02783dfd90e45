//! Which replicas a broker's log directories still hold of an incarnation (decision 0078). Pure.
//!
//! An *incarnation* is one registered run of a broker, with a random name. A directory *knows* it if its
//! identity file has that name. A partition *awaits* it if the broker has returned without the replica that
//! it had then, whose records the next leader may need.
//!
//! A directory *vouches* for a replica of an incarnation if it knows that incarnation and has a log of the
//! partition. That log has all that the broker had acknowledged, because of three rules:
//!
//! 1. Before directories learn of a new incarnation, all but one copy of each partition are set aside.
//! 2. A replica gets a second directory only by a move, and takes no appends while it has two.
//! 3. A replica is neither created nor moved while its partition awaits an earlier incarnation.

use std::collections::{BTreeMap, BTreeSet};

use super::incarnations::{self, Incarnations};
use crate::log_dirs::PartitionKey;

/// What a start has found in one directory.
#[derive(Clone, Debug)]
pub struct Holding {
    pub incarnations: Incarnations,
    pub partitions: BTreeSet<PartitionKey>,
}

#[derive(Clone, Debug)]
pub struct Custody {
    /// Those of the open directories, by their index.
    pub holdings: Vec<Holding>,
    /// Whether a directory is or was one of several.
    pub is_shared: bool,
}

impl Custody {
    fn knowing(&self, incarnation: &str) -> impl Iterator<Item = (usize, &Holding)> {
        self.holdings.iter().enumerate().filter(move |(_, one)| one.incarnations.contains(incarnation))
    }

    /// Whether all directories of an incarnation are here. Then a replica that none has never had a record.
    pub fn is_whole(&self, incarnation: &str) -> bool {
        // An import's incarnation has no name, so nothing says how many directories it had.
        if incarnation.is_empty() && self.is_shared {
            return false;
        }
        self.knowing(incarnation).count() == incarnations::directories_of(incarnation)
    }

    /// The incarnations that a registration may name, since the controller elects whatever awaits them.
    pub fn whole_incarnations(&self) -> Vec<String> {
        let mut whole = Vec::new();
        for name in self.holdings.iter().flat_map(|one| one.incarnations.names()) {
            if self.is_whole(name) && !whole.contains(name) {
                whole.push(name.clone());
            }
        }
        whole
    }

    pub fn vouches(&self, incarnation: &str, key: PartitionKey) -> bool {
        self.knowing(incarnation).any(|(_, one)| one.partitions.contains(&key))
    }

    /// Two directories that know an incarnation which had only one, so that one is a copy of the other.
    pub fn clones(&self) -> Option<[usize; 2]> {
        let names = self.holdings.iter().flat_map(|one| one.incarnations.names());
        names.filter(|name| !name.is_empty() && incarnations::directories_of(name) == 1).find_map(|name| {
            let mut knowing = self.knowing(name);
            Some([knowing.next()?.0, knowing.next()?.0])
        })
    }

    /// The partitions that are in several directories, with those directories.
    pub fn duplicates(&self) -> BTreeMap<PartitionKey, Vec<usize>> {
        let mut holders = BTreeMap::<_, Vec<_>>::new();
        for (dir, holding) in self.holdings.iter().enumerate() {
            for key in &holding.partitions {
                holders.entry(*key).or_default().push(dir);
            }
        }
        holders.retain(|_, dirs| dirs.len() > 1);
        holders
    }

    /// Keeps one of a partition's `copies`, each a directory and its log's incarnation, and returns the other
    /// directories. `needed` is the broker's incarnation that the partition awaits, or else its last.
    ///
    /// A copy whose directory knows `needed` wins. Two such copies are from an interrupted move, and both
    /// have every acknowledged record (rule 2). The move's target stays: its log has the higher incarnation.
    pub fn keep_one(&mut self, key: PartitionKey, mut copies: Vec<(usize, u64)>, needed: &str) -> Vec<usize> {
        copies.sort_by_key(|(dir, created)| (self.holdings[*dir].incarnations.contains(needed), *created));
        copies.pop();

        for (dir, _) in &copies {
            self.holdings[*dir].partitions.remove(&key);
        }
        copies.into_iter().map(|(dir, _)| dir).collect()
    }
}

/// The owner that more directories name than any other, if there is one.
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
        is_shared: bool,
        /// When each log was created, and its last write.
        logs: BTreeMap<PartitionKey, (u64, u64)>,
    }

    const BLANK: Disk = Disk { incarnations: Incarnations::none(), is_shared: false, logs: BTreeMap::new() };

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
        partitions: BTreeMap<PartitionKey, State>,
        now: u64,
    }

    impl World {
        fn survive(&mut self) -> Option<()> {
            if self.rng.random_bool(0.03) { None } else { Some(()) }
        }

        /// The steps of `join`; `None` after a crash.
        fn start(&mut self, listed: &[usize]) -> Option<()> {
            let name = incarnations::name(&self.now.to_string(), listed.len());
            let holding = |disk: &usize| {
                let Disk { mut incarnations, logs, .. } = self.disks[*disk].clone();
                incarnations.begin(name.clone());
                Holding { incarnations, partitions: logs.into_keys().collect() }
            };
            let mut custody = Custody { holdings: listed.iter().map(holding).collect(), is_shared: true };
            assert_eq!(custody.clones(), None);

            for (key, dirs) in custody.duplicates() {
                let copies = dirs.iter().map(|dir| (*dir, self.disks[listed[*dir]].logs[&key].0)).collect();
                let needed = self.partitions[&key].awaited.as_ref().unwrap_or(&self.registered);
                for dir in custody.keep_one(key, copies, needed) {
                    self.disks[listed[dir]].logs.remove(&key);
                    self.survive()?;
                }
            }
            for disk in listed {
                self.disks[*disk].incarnations.begin(name.clone());
                self.disks[*disk].is_shared |= listed.len() > 1;
                self.survive()?;
            }

            for (key, state) in &mut self.partitions {
                if !custody.is_whole(&self.registered) && !custody.vouches(&self.registered, *key) {
                    state.awaited.get_or_insert_with(|| self.registered.clone());
                }
            }
            self.survive()?;
            self.registered = name;
            self.survive()?;

            let named = custody.whole_incarnations();
            for (key, state) in &mut self.partitions {
                state.awaited.take_if(|awaited| named.contains(awaited) || custody.vouches(awaited, *key));
            }
            Some(())
        }

        /// Creates, checks, writes and moves each replica; `None` after a crash.
        fn serve(&mut self, listed: &[usize]) -> Option<()> {
            for key in Vec::from_iter(self.partitions.keys().copied()) {
                self.now += 2;
                let is_awaited = self.partitions[&key].awaited.is_some();
                if is_awaited && self.disks[listed[0]].is_shared {
                    continue;
                }

                let other = *listed.choose(&mut self.rng)?;
                let home = listed.iter().copied().find(|disk| self.disks[*disk].logs.contains_key(&key));
                let home = home.unwrap_or(other);
                let (_, written) = self.disks[home].logs.entry(key).or_insert((self.now, 0));
                if is_awaited {
                    continue;
                }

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
        let holdings = vec![Holding { incarnations: Incarnations::of_new_id(), partitions: [own].into() }];
        let part = Custody { holdings, is_shared: true };

        assert!(part.whole_incarnations().is_empty());
        assert!(part.vouches("", own) && !part.vouches("", other));
        assert!(Custody { is_shared: false, ..part }.is_whole(""));
    }

    #[test]
    fn a_tie_names_no_owner() {
        assert_eq!(most_common([1, 2, 1].into_iter()), Some(1));
        assert_eq!(most_common([1, 2].into_iter()), None);
    }
}
