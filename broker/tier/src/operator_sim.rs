//! An operator deletes, pauses, forks, drills and restores at wrong times, while objects vanish and hours
//! pass. Rounds, pins, claims, collection, repairs and restores are the production code; logs are a model.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use loggos_protocol::batch::{self, Batch, BatchBuilder, BatchOptions, RecordView};
use loggos_protocol::ids::{
    BrokerId, LeaderEpoch, Offset, PartitionId, Timestamp, TopicId, TopicName, TopicPartition,
};
use loggos_seeds::{Seeds, assert_bugs_are_caught};
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};

use crate::choice::{self, Missing, Wanted};
use crate::collect::{Collector, Roots};
use crate::decisions::Decisions;
use crate::pack::{self, PackName, Packer, Tail};
use crate::part::Builder;
use crate::round::{Draft, Keeping, LedTail, PartitionKey, Report};
use crate::snapshot::{self, Header, PAUSED, PartitionSnapshot, Rest, SNAPSHOTS, TopicSnapshot};
use crate::store::Store;
use crate::store_sim::MemoryStore;
use crate::tails::{Conversion, Converted, Converter};
use crate::{Head, History, Stamp, loss, ownership};

const PARTITION: PartitionId = PartitionId::new(0);
const LEADER: BrokerId = BrokerId::new(1);
const EPOCH: LeaderEpoch = LeaderEpoch::new(0);
const KEEPING: Keeping = Keeping { newest: 2, hours: 2 };
const PROMISED_MS: i64 = KEEPING.hours as i64 * 3_600_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bug {
    DeletionPinsNothing,
    RestorePinsNothing,
    DrillUploads,
    HidesLosses,
    ReusesLostPacks,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Invariant {
    PromisedSnapshotsStay,
    DefaultIsNewest,
    DrillsWriteNothing,
    RecordsAreTheOriginals,
    AllMissingIsListed,
    OnlyVanishedIsMissing,
    DisksRepairTheStore,
}

fn ensure(holds: bool, invariant: Invariant) -> Result<(), Invariant> {
    if holds { Ok(()) } else { Err(invariant) }
}

/// Each record is known by its timestamp.
type Records = BTreeMap<Offset, Timestamp>;
type Topics = BTreeMap<TopicName, Topic>;

#[derive(Clone, Default)]
struct Topic {
    id: TopicId,
    records: Records,
    head: Head,
    local_start: Offset,
    end: Offset,
    is_paused: bool,
    is_leaderless: bool,
}

impl Topic {
    fn uploads(&self) -> bool {
        !self.is_paused && !self.is_leaderless
    }

    fn batches_from(&self, start: Offset) -> Vec<u8> {
        let batches = self.records.range(start..).map(|(&offset, &timestamp)| {
            let mut builder = BatchBuilder::new(BatchOptions::default());
            builder.push(&RecordView { timestamp, ..RecordView::default() });
            let mut batch = builder.build();
            batch.header.base_offset = offset;
            batch.header.leader_epoch = EPOCH;
            batch.to_bytes()
        });
        batches.flatten().collect()
    }
}

fn batches_in(bytes: Bytes) -> impl Iterator<Item = Batch> {
    batch::split(bytes).map_while(Result::ok)
}

/// What a consumer gets.
fn consume(history: &History, Converted { head, tail, .. }: &Converted) -> Result<Records, Invariant> {
    let mut batches = tail.as_ref().map(|tail| tail.read(history).unwrap()).unwrap_or_default();
    for part in history.parts_from(head, head.start, usize::MAX).map_err(|_| Invariant::AllMissingIsListed)? {
        match history.body(&part) {
            Ok(body) => batches.extend(batches_in(body.batches)),
            Err(_) => ensure(head.skips(part.end), Invariant::AllMissingIsListed)?,
        }
    }
    let headers = batches
        .iter()
        .map(|batch| batch.header)
        .filter(|one| one.record_count > 0 && one.base_offset >= head.start);
    Ok(headers.map(|one| (one.base_offset, one.max_timestamp)).collect())
}

struct World {
    random: StdRng,
    bug: Option<Bug>,
    now: i64,
    store: Arc<MemoryStore>,
    newest: Header,
    topics: Topics,
    collector: Collector,
    removed: Vec<(PartitionKey, Head)>,
    /// The topics at each snapshot.
    past: BTreeMap<u64, Topics>,
    /// The snapshots that the guide promises, each with the end of that promise.
    promised: BTreeMap<u64, i64>,
    /// The records of the objects that have vanished, and how many of those were parts.
    vanished: BTreeSet<Timestamp>,
    vanished_parts: usize,
}

impl World {
    fn new(seed: u64, bug: Option<Bug>) -> Self {
        let store = Arc::new(MemoryStore::default());
        ownership::claim(&*store, &Header::default(), "first", 1, Timestamp::NONE).unwrap();
        Self {
            random: StdRng::seed_from_u64(seed),
            bug,
            now: 0,
            newest: snapshot::load_header(&*store, 1).unwrap(),
            store,
            topics: Topics::new(),
            collector: Collector::default(),
            removed: Vec::new(),
            past: BTreeMap::new(),
            promised: BTreeMap::new(),
            vanished: BTreeSet::new(),
            vanished_parts: 0,
        }
    }

    fn history(&self) -> History {
        History::new(self.store.clone())
    }

    fn tick(&mut self) -> Timestamp {
        self.now += 1;
        Timestamp::new(self.now)
    }

    fn add(&mut self, topic: Topic) {
        let id = TopicId::from_bytes(self.random.random());
        let head = Head { stamp: Stamp::default(), ..topic.head };
        self.topics.insert(TopicName::new(id.to_string()), Topic { id, head, ..topic });
    }

    fn upload(&mut self, topic: &mut Topic, repair_start: Option<Offset>) {
        let (head, root) = match repair_start {
            Some(start) => self.history().truncated(&topic.head, start).unwrap(),
            None => (topic.head, self.history().root_to_continue(&topic.head).unwrap()),
        };
        let writer = (self.newest.generation, EPOCH);
        let mut builder = Builder { topic_id: topic.id, partition: PARTITION, writer, head, root };
        if let Some(built) =
            builder.push(topic.batches_from(head.end), Vec::new(), None, self.random.random(), self.tick())
        {
            self.store.put(&built.name.to_string(), built.content).unwrap();
            topic.head = built.head;
        }
    }

    fn round(&mut self, is_for_shutdown: bool) {
        let mut draft = Draft { is_for_shutdown, ..Draft::default() };
        draft.snapshot.header.time = self.tick();
        let store = &*self.store;
        let number = self.newest.number + 1;
        let previous = snapshot::load(store, number - 1).unwrap();
        let packs = pack::list(store).unwrap();
        let mut packer = Packer::new(store, PackName { number, broker: LEADER, random: 0 });
        let mut report = Report::default();
        for (name, topic @ &Topic { id, head, end, .. }) in &self.topics {
            let partitions =
                [(PARTITION, PartitionSnapshot { leader_epoch: EPOCH, head, tail: Tail::empty(&head) })]
                    .into();
            draft.snapshot.topics.insert(
                name.clone(),
                TopicSnapshot { id, is_tiered: true, partitions, ..TopicSnapshot::default() },
            );
            let before = previous.by_key().remove(&(id, PARTITION)).map(|before| &before.tail);
            let before = before.filter(|tail| {
                tail.is_within(&packs) || topic.is_paused || self.bug == Some(Bug::ReusesLostPacks)
            });
            let reused_end = before.map(|tail| tail.reusable_end(head.end, 0));
            let mut led = LedTail {
                topic_id: id,
                partition: PARTITION,
                leader_epoch: EPOCH,
                last_epoch: EPOCH,
                head: Some(head),
                reused_end,
                ..LedTail::default()
            };
            let first = reused_end.unwrap_or(head.end);
            if first < end && topic.is_paused {
                led.shortfall = Some(PAUSED.to_owned());
                led.rest = Some(Rest { end, has_transactions: false });
            } else if first < end {
                led.added.push(packer.push(&topic.batches_from(first), first..end).unwrap());
            }
            report.tails.extend((!topic.is_leaderless).then_some(led));
        }
        packer.flush().unwrap();
        draft.add_tails(&previous, &[(LEADER, report)].into());
        if self.bug == Some(Bug::DeletionPinsNothing) {
            draft.deletions = Default::default();
        }
        draft.number_after(&self.newest, None, KEEPING);
        store.create(&snapshot::name(number), draft.snapshot.encode(&draft.nodes, None)).unwrap();
        self.newest = draft.snapshot.header;
        self.past.insert(number, self.topics.clone());
    }

    /// Returns whether it has missed objects.
    fn collect(&mut self, scans: bool) -> bool {
        let roots = Roots {
            newest: self.newest.clone(),
            epochs: BTreeMap::new(),
            removed: std::mem::take(&mut self.removed),
            heads: self.topics.values().map(|topic| ((topic.id, PARTITION), topic.head)).collect(),
            topics: self.topics.values().map(|topic| topic.id).collect(),
        };
        self.collector.collect(&self.history(), &roots, scans, &|| true).missing > Some(0)
    }

    /// After a listing, the next snapshot has all that the disks have.
    fn repair(&mut self) -> Result<(), Invariant> {
        let has_missed = self.collect(true);
        for (name, mut topic) in
            self.topics.clone().into_iter().filter(|(_, topic)| has_missed && topic.uploads())
        {
            let losses =
                loss::unaccepted(&topic.head, loss::find(&self.history(), &topic.head, false).unwrap());
            if let Some(loss) = losses.iter().find(|loss| loss.offsets.end > topic.local_start) {
                let start = loss.offsets.start.max(topic.local_start);
                self.upload(&mut topic, Some(start));
                self.topics.insert(name, topic);
            }
        }
        self.round(false);
        let restored = self.drill(Wanted::Consistent)?;
        let is_repaired = self.topics.iter().filter(|(_, topic)| topic.uploads()).all(|(name, topic)| {
            topic.records.range(topic.local_start..).eq(restored[name].records.range(topic.local_start..))
        });
        ensure(is_repaired, Invariant::DisksRepairTheStore)
    }

    fn drill(&mut self, wanted: Wanted) -> Result<Topics, Invariant> {
        let before = self.store.objects.lock().clone();
        let restored = self.convert(wanted, self.bug != Some(Bug::DrillUploads), None)?;
        ensure(*self.store.objects.lock() == before, Invariant::DrillsWriteNothing).map(|()| restored)
    }

    /// Restores all topics, or the source of a fork, and compares them with what the snapshot was to have.
    fn convert(
        &mut self,
        wanted: Wanted,
        is_read_only: bool,
        source: Option<&TopicName>,
    ) -> Result<Topics, Invariant> {
        let selects = |name: &TopicName| source.is_none_or(|source| source == name);
        let choice = choice::choose(&*self.store, &self.newest.kept, wanted, &selects, None)
            .map_err(|_| Invariant::PromisedSnapshotsStay)?;
        ensure(
            wanted != Wanted::Consistent || self.newest.kept.last() == Some(&choice.summary),
            Invariant::DefaultIsNewest,
        )?;
        let decisions = Arc::new(Decisions::of(&choice.snapshot, &choice.nodes).unwrap());
        let converter = Converter { history: Arc::new(self.history()), decisions, is_read_only };
        let mut restored = Topics::new();
        for (name, then) in self.past[&choice.summary.number].iter().filter(|(name, _)| selects(name)) {
            let conversion = Conversion {
                partition: TopicPartition::new(name.clone(), PARTITION),
                old: choice.snapshot.topics[name].partitions[&PARTITION].clone(),
                topic_id: source.map_or(then.id, |_| TopicId::from_bytes(self.random.random())),
                writer: (self.newest.generation + u32::from(source.is_none()), EPOCH),
                reads_all: true,
            };
            let mut converted = converter.convert(&conversion, self.random.random()).unwrap();
            converted.losses.retain(|_| self.bug != Some(Bug::HidesLosses));
            let records = consume(&converter.history, &converted)?;
            let is_original =
                |(offset, time): (_, &Timestamp)| then.records.get(offset).is_none_or(|known| known == time);
            ensure(records.iter().all(is_original), Invariant::RecordsAreTheOriginals)?;
            for (offset, time) in then.records.iter().filter(|(offset, _)| !records.contains_key(offset)) {
                let lists = |one: &Missing| matches!(one, Missing::Records(at, loss) if at.topic == *name && loss.offsets.contains(offset));
                let is_short = (then.is_leaderless && choice.missing.iter().any(lists))
                    || (then.is_paused && choice.paused.iter().any(lists));
                ensure(
                    is_short || converted.losses.iter().any(|loss| loss.offsets.contains(offset)),
                    Invariant::AllMissingIsListed,
                )?;
                // Two lost parts may hide an intact one between them.
                ensure(
                    is_short || self.vanished.contains(time) || self.vanished_parts > 1,
                    Invariant::OnlyVanishedIsMissing,
                )?;
            }
            let Converted { mut head, .. } = converted;
            if conversion.old.head.root.is_none() {
                // The converter reads the real clock.
                head.written = Timestamp::new(self.now);
            }
            restored.insert(
                name.clone(),
                Topic {
                    id: then.id,
                    records,
                    head,
                    local_start: head.end,
                    end: head.end,
                    ..Topic::default()
                },
            );
        }
        Ok(restored)
    }

    fn restore(&mut self, wanted: Wanted) -> Result<(), Invariant> {
        self.topics = self.convert(wanted, false, None)?;
        let kept = self.newest.kept.clone();
        let now = self.tick();
        self.promised.extend(kept.iter().map(|one| (one.number, self.now + PROMISED_MS)));
        self.newest = ownership::claim_for_restore(&*self.store, &now.to_string(), 1, now).unwrap();
        if self.bug == Some(Bug::RestorePinsNothing) {
            self.newest.kept = kept;
        }
        (self.collector, self.removed) = Default::default();
        Ok(())
    }

    fn vanish(&mut self) {
        let mut objects = self.store.objects.lock();
        let name =
            objects.keys().filter(|name| !name.starts_with(SNAPSHOTS)).choose(&mut self.random).cloned();
        let Some((name, content)) = name.and_then(|name| objects.remove_entry(&name)) else { return };
        self.vanished.extend(batches_in(content).map(|batch| batch.header.max_timestamp));
        self.vanished_parts += usize::from(name.starts_with(crate::PARTS));
    }

    fn promise_newest(&mut self) {
        self.promised.insert(self.newest.number, self.now + PROMISED_MS);
    }

    fn change(&mut self, name: TopicName) {
        let mut topic = self.topics[&name].clone();
        match self.random.random_range(0..24) {
            0 => {
                self.round(false);
                self.promise_newest();
                self.topics.remove(&name);
                return self.removed.push(((topic.id, PARTITION), topic.head));
            }
            1 if topic.head.start < topic.end => {
                self.round(false);
                self.promise_newest();
                let start =
                    Offset::new(self.random.random_range(topic.head.start.raw()..topic.end.raw())).next();
                topic.head = topic.head.deleting_before(start);
                topic.local_start = topic.local_start.max(start);
                topic.records.retain(|offset, _| *offset >= start);
            }
            2 => topic.is_paused = true,
            3 => topic.is_leaderless = true,
            4..7 => {
                topic.is_paused = false;
                topic.is_leaderless = false;
            }
            7 | 8 => {
                topic.local_start =
                    Offset::new(self.random.random_range(topic.local_start.raw()..=topic.head.end.raw()))
            }
            _ => {
                for _ in 0..2 {
                    topic.records.insert(topic.end, self.tick());
                    topic.end = topic.end.next();
                }
                if topic.uploads() && self.random.random_bool(0.6) {
                    self.upload(&mut topic, None);
                }
            }
        }
        self.topics.insert(name, topic);
    }

    fn step(&mut self) -> Result<(), Invariant> {
        self.now += self.random.random_range(0..300_000);
        let any = *self.newest.kept.iter().choose(&mut self.random).unwrap();
        let wanted = if self.random.random() { Wanted::Consistent } else { Wanted::UpTo(any.time) };
        match (self.random.random_range(0..50), self.topics.keys().choose(&mut self.random).cloned()) {
            (0, _) | (_, None) => self.add(Topic::default()),
            (1, _) => self.restore(wanted)?,
            (2, _) => drop(self.drill(wanted)?),
            (3, _) => {
                if let Some(source) = self.past[&any.number].keys().choose(&mut self.random).cloned() {
                    self.convert(Wanted::UpTo(any.time), false, Some(&source))?
                        .into_values()
                        .for_each(|fork| self.add(fork));
                }
            }
            (4, _) => self.vanish(),
            (5 | 6, _) => self.repair()?,
            (7, _) => {
                self.round(true);
                self.promise_newest();
            }
            (8..16, _) => {
                self.round(false);
                self.collect(false);
            }
            (_, Some(name)) => self.change(name),
        }
        self.promised.retain(|_, until| *until > self.now);
        ensure(
            self.promised.keys().all(|number| self.newest.kept.iter().any(|one| one.number == *number)),
            Invariant::PromisedSnapshotsStay,
        )
    }
}

fn run(seed: u64, bug: Option<Bug>) -> Result<(), Invariant> {
    let mut world = World::new(seed, bug);
    world.round(false);
    (0..100).try_for_each(|_| world.step())?;
    world.promised.clone().into_keys().try_for_each(|number| world.drill(Wanted::Number(number)).map(drop))
}

#[test]
fn what_is_promised_is_restored_and_all_that_is_missing_is_listed() {
    let seeds = Seeds::first(20);
    seeds.run(seeds.all(), |seed| assert_eq!(run(seed, None), Ok(()), "seed {seed}"));
}

#[test]
fn the_oracle_catches_planted_bugs() {
    let bugs = [
        (Bug::DeletionPinsNothing, Invariant::PromisedSnapshotsStay, 0),
        (Bug::RestorePinsNothing, Invariant::PromisedSnapshotsStay, 0),
        (Bug::DrillUploads, Invariant::DrillsWriteNothing, 0),
        (Bug::HidesLosses, Invariant::AllMissingIsListed, 0),
        (Bug::ReusesLostPacks, Invariant::DisksRepairTheStore, 45),
    ];
    assert_bugs_are_caught(&bugs, |_| 0..200, |bug, invariant, seed| run(seed, Some(bug)) == Err(invariant));
}
