//! The rule against a model of uploads, elections, retention, deletions, forks and snapshots.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use loggos_protocol::ids::{BrokerId, TopicName};
use loggos_seeds::assert_bugs_are_caught;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::history::tests::batch;
use crate::pack::{Packer, Tail};
use crate::part::Builder;
use crate::round::{Draft, Keeping};
use crate::snapshot::{PartitionSnapshot, TopicSnapshot};
use crate::store::Store;
use crate::store_sim::MemoryStore;
use crate::{Page, ownership};

const PARTITION: PartitionId = PartitionId::new(0);
const FOREIGN: [&str; 4] = ["notes.txt", "packs/notes.txt", "parts/a/0/notes.txt", "snapshots/1.bak"];

/// Topics of one partition each.
struct Cluster {
    random: StdRng,
    store: Arc<MemoryStore>,
    newest: Header,
    heads: BTreeMap<PartitionKey, Head>,
    /// Of the topics that exist.
    epochs: BTreeMap<PartitionKey, LeaderEpoch>,
    removed: Vec<(PartitionKey, Head)>,
    /// Uploads that aren't committed, each with the head that it continues.
    uploads: Vec<(PartitionKey, Head, Head)>,
    collector: Collector,
    now: i64,
}

impl Cluster {
    fn new(seed: u64) -> Self {
        let store = Arc::new(MemoryStore::default());
        FOREIGN.iter().for_each(|name| store.put(name, Bytes::new()).unwrap());
        ownership::claim(store.as_ref(), &Header::default(), "first", 1, Timestamp::NONE).unwrap();
        Self {
            random: StdRng::seed_from_u64(seed),
            newest: snapshot::load_header(store.as_ref(), 1).unwrap(),
            store,
            heads: BTreeMap::new(),
            epochs: BTreeMap::new(),
            removed: Vec::new(),
            uploads: Vec::new(),
            collector: Collector::default(),
            now: 0,
        }
    }

    fn history(&self) -> History {
        History::new(self.store.clone())
    }

    fn create(&mut self, head: Head) -> PartitionKey {
        let key = (TopicId::from_bytes(self.random.random()), PARTITION);
        self.heads.insert(key, head);
        self.epochs.insert(key, head.stamp.leader_epoch.next());
        key
    }

    fn delete(&mut self, key: PartitionKey) {
        self.epochs.remove(&key);
        self.removed.extend(self.heads.remove(&key).map(|head| (key, head)));
    }

    /// Uploads the next part, or the whole log anew.
    fn upload(&mut self, key: PartitionKey, is_rewrite: bool) {
        let base = self.heads[&key];
        let head = if is_rewrite { base.emptied(base.start) } else { base };
        let root = Page::clone(&self.history().root(&head).unwrap());
        let writer = (self.newest.generation, self.epochs[&key]);
        let mut builder = Builder { topic_id: key.0, partition: key.1, writer, head, root };
        let batches: Vec<u8> =
            (head.end.raw()..base.end.raw() + 2).flat_map(|at| batch(Offset::new(at))).collect();
        let built =
            builder.push(batches, Vec::new(), None, self.random.random(), Timestamp::new(self.now)).unwrap();
        self.store.put(&built.name.to_string(), built.content).unwrap();
        self.uploads.push((key, base, built.head));
    }

    fn commit(&mut self, index: usize) {
        let (key, base, head) = self.uploads.swap_remove(index);
        if self.epochs.get(&key) == Some(&head.stamp.leader_epoch) && self.heads[&key] == base {
            self.heads.insert(key, head);
        }
    }

    fn append(&mut self, key: PartitionKey, is_rewrite: bool) {
        self.upload(key, is_rewrite);
        self.commit(self.uploads.len() - 1);
    }

    fn kept(&self) -> Vec<Snapshot> {
        self.newest
            .kept
            .iter()
            .map(|kept| snapshot::load(self.store.as_ref(), kept.number).unwrap())
            .collect()
    }

    fn snapshot(&mut self, hours: u32) {
        let mut draft = Draft::default();
        let name = PackName {
            number: self.newest.number + 1,
            broker: BrokerId::new(1),
            random: self.random.random(),
        };
        let mut packer = Packer::new(self.store.as_ref(), name);
        let previous = self.kept().pop().unwrap_or_default();
        for (key, head) in &self.heads {
            let mut tail = Tail::empty(head);
            let before = previous.by_key().get(key).map(|before| before.tail.packs.clone());
            tail.packs = before.filter(|_| self.random.random_bool(0.5)).unwrap_or_default();
            tail.packs.push(packer.push(b"batches", head.end..head.end).unwrap());
            let partition = PartitionSnapshot { leader_epoch: self.epochs[key], head: *head, tail };
            let topic = TopicSnapshot {
                id: key.0,
                is_tiered: true,
                partitions: [(key.1, partition)].into(),
                ..TopicSnapshot::default()
            };
            draft.snapshot.topics.insert(TopicName::new(key.0.to_string()), topic);
        }
        packer.flush().unwrap();
        draft.snapshot.header.time = Timestamp::new(self.now);
        draft.number_after(&self.newest, None, Keeping { newest: 2, hours });
        self.newest = draft.snapshot.header.clone();
        self.store
            .create(&snapshot::name(self.newest.number), draft.snapshot.encode(&draft.nodes, None))
            .unwrap();
    }

    fn roots(&mut self) -> Roots {
        Roots {
            newest: self.newest.clone(),
            epochs: self.epochs.clone(),
            removed: std::mem::take(&mut self.removed),
            heads: self.heads.clone(),
            topics: self.epochs.keys().map(|key| key.0).collect(),
        }
    }

    fn collect(&mut self, scans: bool) -> Outcome {
        let history = self.history();
        let roots = self.roots();
        self.collector.collect(&history, &roots, scans, &|| true)
    }

    /// The objects that have to exist; it panics if a page is missing.
    fn needed(&self) -> BTreeSet<String> {
        let holdings: Vec<_> = self.kept().iter().map(Holdings::of).collect();
        let heads = holdings
            .iter()
            .flat_map(|kept| kept.heads.iter().map(|(_, head)| head))
            .chain(self.heads.values());
        let history = self.history();
        let parts = heads.flat_map(|head| history.parts_from(head, head.start, usize::MAX).unwrap());
        let numbers =
            self.newest.kept.iter().map(|kept| kept.number).chain(self.newest.claims.iter().copied());
        (parts.map(|part| part.location.part.to_string()))
            .chain(holdings.iter().flat_map(|kept| &kept.packs).map(ToString::to_string))
            .chain(numbers.map(snapshot::name))
            .chain(FOREIGN.map(str::to_owned))
            .collect()
    }

    fn objects(&self) -> BTreeSet<String> {
        self.store.objects.lock().keys().cloned().collect()
    }

    fn step(&mut self, has_faults: bool) {
        self.now += self.random.random_range(0..2) * 600_000;
        let Some(key) = self.epochs.keys().copied().choose(&mut self.random) else {
            self.create(Head::default());
            return;
        };
        match self.random.random_range(0..20) {
            0 => drop(self.create(Head::default())),
            1 | 2 => self.delete(key),
            3 => drop(self.create(self.heads[&key])),
            4 => {
                let heads: Vec<_> = self.kept().iter().flat_map(|kept| Holdings::of(kept).heads).collect();
                if let Some((_, head)) = heads.into_iter().choose(&mut self.random) {
                    self.create(head);
                }
            }
            5 | 6 => {
                let head = self.heads[&key];
                self.heads.insert(key, head.starting_at(head.start.plus(self.random.random_range(0..9))));
            }
            7 => {
                // Without faults no two manifests begin at one time, which would leave garbage to a scan.
                self.now += i64::from(!has_faults);
                self.append(key, true);
            }
            8 => drop(self.epochs.insert(key, self.epochs[&key].next())),
            9 | 10 if has_faults => self.upload(key, false),
            11 | 12 if !self.uploads.is_empty() => {
                let index = self.random.random_range(0..self.uploads.len());
                self.commit(index);
            }
            _ => self.append(key, false),
        }
    }
}

/// A deliberate bug in what the collector is told.
#[derive(Clone, Copy, Debug)]
enum Bug {
    ForgetsOlderSnapshots,
    ForgetsForks,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Invariant {
    NeededObjectsStay,
    AllOthersAreDeleted,
}

const SEEDS: std::ops::Range<u64> = 0..40;

/// Returns the invariant that the run breaks.
fn run_model(seed: u64, bug: Option<Bug>) -> Option<Invariant> {
    let mut cluster = Cluster::new(seed);
    let mut roots = None;
    for _ in 0..120 {
        cluster.step(true);
        match cluster.random.random_range(0..8) {
            0 => cluster.snapshot(2),
            1 if roots.is_none() => roots = Some(cluster.roots()),
            // The collection runs long after its roots were read, and may be interrupted.
            2 | 3 => {
                let Some(mut roots) = roots.take() else { continue };
                match bug {
                    Some(Bug::ForgetsOlderSnapshots) => {
                        roots.newest.kept = roots.newest.kept.pop().into_iter().collect()
                    }
                    Some(Bug::ForgetsForks) => {
                        roots
                            .heads
                            .retain(|key, head| head.root.is_none_or(|root| root.part.topic_id == key.0));
                    }
                    None => {}
                }
                let history = cluster.history();
                let scans = cluster.random.random_bool(0.5);
                let calls = std::cell::Cell::new(cluster.random.random_range(0..60));
                cluster.collector.collect(&history, &roots, scans, &|| calls.replace(calls.get() - 1) > 0);
                let lacks_a_page = |head: &Head| history.parts_from(head, head.start, usize::MAX).is_err();
                if cluster.heads.values().any(lacks_a_page) || !cluster.needed().is_subset(&cluster.objects())
                {
                    return Some(Invariant::NeededObjectsStay);
                }
            }
            4 if cluster.random.random_ratio(1, 5) => cluster.collector = Collector::default(),
            _ => {}
        }
    }
    cluster.epochs.values_mut().for_each(|epoch| *epoch = epoch.next());
    (0..3).for_each(|_| drop(cluster.collect(true)));
    (cluster.objects() != cluster.needed()).then_some(Invariant::AllOthersAreDeleted)
}

#[test]
fn it_deletes_nothing_that_is_needed_and_in_the_end_all_else() {
    SEEDS.for_each(|seed| assert_eq!(run_model(seed, None), None, "seed {seed}"));
}

#[test]
fn the_model_catches_planted_bugs() {
    let bugs = [
        (Bug::ForgetsOlderSnapshots, Invariant::NeededObjectsStay, 2),
        (Bug::ForgetsForks, Invariant::NeededObjectsStay, 26),
    ];
    assert_bugs_are_caught(
        &bugs,
        |_| SEEDS,
        |bug, invariant, seed| run_model(seed, Some(bug)) == Some(invariant),
    );
}

mod system_tests {
    use super::*;

    #[test]
    fn without_faults_it_needs_no_scan() {
        for seed in 0..12 {
            let mut cluster = Cluster::new(seed);
            for _ in 0..60 {
                cluster.step(false);
                cluster.snapshot(2);
                assert!(cluster.collect(false).obstacle.is_none(), "seed {seed}");
                assert_eq!(cluster.objects(), cluster.needed(), "seed {seed}");
            }
        }
    }
}

/// A topic of 40 parts, which all snapshots have.
fn with_history() -> (Cluster, PartitionKey) {
    let mut cluster = Cluster::new(1);
    let key = cluster.create(Head::default());
    (0..40).for_each(|_| cluster.append(key, false));
    (0..2).for_each(|_| cluster.snapshot(0));
    (cluster, key)
}

#[test]
fn a_growing_topic_costs_no_read_of_its_manifest() {
    let (mut cluster, key) = with_history();
    cluster.collect(false);
    cluster.append(key, false);
    cluster.snapshot(0);
    let reads = cluster.store.reads.load(Ordering::Relaxed);
    assert!(cluster.collect(false).deleted > 0);
    assert_eq!(cluster.store.reads.load(Ordering::Relaxed) - reads, 1, "only the new snapshot");
}

#[test]
fn a_fork_that_no_snapshot_has_keeps_the_parts_of_its_deleted_source() {
    let (mut cluster, key) = with_history();
    let head = cluster.heads[&key];
    cluster.delete(key);
    (0..2).for_each(|_| cluster.snapshot(0));
    // Its topic doesn't exist yet.
    cluster.heads.insert((TopicId::from_bytes([1; 16]), PARTITION), head);
    (0..2).for_each(|_| drop(cluster.collect(true)));
    assert_eq!(cluster.objects(), cluster.needed());
}

#[test]
fn a_manifest_or_snapshot_that_is_corrupt_stops_deletion() {
    for is_snapshot in [false, true] {
        let (mut cluster, key) = with_history();
        cluster.create(cluster.heads[&key]);
        let root = cluster.heads[&key].root.unwrap().part.to_string();
        cluster.delete(key);
        (0..2).for_each(|_| cluster.snapshot(0));
        let name = if is_snapshot { snapshot::name(cluster.newest.number - 1) } else { root };
        cluster.store.put(&name, Bytes::from_static(b"corrupt")).unwrap();
        let parts =
            |cluster: &Cluster| cluster.objects().iter().filter(|name| name.starts_with(PARTS)).count();
        let before = parts(&cluster);
        for _ in 0..3 {
            assert!(cluster.collect(true).obstacle.is_some_and(|error| error.is_data_loss()));
        }
        assert_eq!(parts(&cluster), before);
    }
}

#[test]
fn a_replaced_owner_deletes_nothing_that_its_successor_needs() {
    let (mut cluster, key) = with_history();
    let head = cluster.heads[&key];
    cluster.delete(key);
    cluster.snapshot(0);
    let history = cluster.history();
    let old_roots = cluster.roots();
    let mut old = Collector::default();
    cluster.newest =
        ownership::claim_for_restore(cluster.store.as_ref(), "second", 2, Timestamp::NONE).unwrap();
    cluster.heads.insert(key, head);
    cluster.epochs.insert(key, LeaderEpoch::new(1));
    cluster.append(key, false);
    cluster.snapshot(1);
    (0..3).for_each(|_| drop(old.collect(&history, &old_roots, true, &|| true)));
    assert!(cluster.needed().is_subset(&cluster.objects()));
}

#[test]
fn a_lost_page_keeps_no_deleted_records_in_the_store() {
    let (mut cluster, key) = with_history();
    let head = cluster.heads[&key];
    let parts = cluster.history().parts_from(&head, head.start, usize::MAX).unwrap();
    cluster.heads.insert(key, head.starting_at(parts[20].start));
    (0..2).for_each(|_| cluster.snapshot(0));
    let mut needed = cluster.needed();
    let lost = parts[26].location.part.to_string();
    assert!(needed.remove(&lost) && !needed.contains(&parts[0].location.part.to_string()));
    cluster.store.delete(&[lost]).unwrap();
    assert_eq!(cluster.collect(true).missing, Some(1));
    assert_eq!(cluster.objects(), needed);
}
