//! Garbage collection. One rule deletes an object: no kept snapshot and no live head reaches it, and it can
//! no longer be committed. What is garbage once stays garbage, so a collection may take any time and run
//! beside later rounds, forks and a restore. It needs no clock.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, btree_map};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use loggos_protocol::ids::{LeaderEpoch, Offset, PartitionId, Timestamp, TopicId};

use crate::pack::{self, PackName};
use crate::round::PartitionKey;
use crate::snapshot::{self, Header, Snapshot};
use crate::store::StoreError;
use crate::{Entry, Head, History, PARTS, Page, PartName, TierError};

/// The dropped snapshots of one collection, and the orphans of one scan. The next ones go on.
const DROPPED_MAX: usize = 16;
const ORPHANS_MAX: usize = 100_000;
const DELETE_BATCH: usize = 1000;

/// The registry, read in the order of these fields after the collector's last call, while no snapshot was
/// pending and no round had begun.
#[derive(Clone, Debug, Default)]
pub struct Roots {
    /// The catalog's.
    pub newest: Header,
    /// The leader epochs of the partition states.
    pub epochs: BTreeMap<PartitionKey, LeaderEpoch>,
    /// The last heads of deleted topics. Their nodes are gone, so no fork can copy them any more.
    pub removed: Vec<(PartitionKey, Head)>,
    /// All heads, also those of unfinished forks.
    pub heads: BTreeMap<PartitionKey, Head>,
    /// With the ids under which running forks upload; those are read before the heads.
    pub topics: BTreeSet<TopicId>,
}

impl Roots {
    /// Whether a head may yet move to this part. A topic that is absent may be a new one, unless it
    /// `was_listed` before these roots were read.
    pub fn can_commit(&self, part: &PartName, was_listed: bool) -> bool {
        let key = (part.topic_id, part.partition);
        if part.stamp.generation != self.newest.generation {
            part.stamp.generation > self.newest.generation
        } else if self.topics.contains(&part.topic_id) {
            self.heads.get(&key).is_none_or(|head| part.stamp > head.stamp)
                && self.epochs.get(&key).is_none_or(|epoch| part.stamp.leader_epoch >= *epoch)
        } else {
            !was_listed
        }
    }
}

#[derive(Clone, Debug, Default)]
pub struct Outcome {
    pub deleted: u64,
    /// Why garbage is left.
    pub obstacle: Option<TierError>,
    /// Whether a scan has reached its end, and no other is needed to find all orphans.
    pub has_scanned: bool,
    /// Whether another call, with new roots, would delete more.
    pub has_more: bool,
    /// After a scan, the number of objects that are reached but absent.
    pub missing: Option<usize>,
}

/// What a snapshot reaches.
#[derive(Debug, Default)]
struct Holdings {
    heads: Vec<(PartitionKey, Head)>,
    packs: BTreeSet<PackName>,
}

impl Holdings {
    fn of(snapshot: &Snapshot) -> Self {
        let mut holdings = Self::default();
        for (topic_id, id, partition) in snapshot.partitions() {
            let heads = partition.tail.parts.into_iter().chain([partition.head]);
            holdings
                .heads
                .extend(heads.filter(|head| head.root.is_some()).map(|head| ((topic_id, id), head)));
            holdings.packs.extend(partition.tail.packs.iter().map(|range| range.pack));
        }
        holdings
    }
}

/// Remembers only what saves requests or scans, so a new one can take over at any time.
#[derive(Debug, Default)]
pub struct Collector {
    /// Of the kept snapshots.
    kept: BTreeMap<u64, Holdings>,
    /// Removed heads whose parts are yet to be deleted.
    removed: Vec<(PartitionKey, Head)>,
    /// The topics that had parts at the last scan.
    listed: BTreeSet<TopicId>,
    /// Whether that scan requested another, for the topics that it couldn't judge.
    repeats: bool,
    /// A manifest that it couldn't read.
    lost: Option<TierError>,
}

/// One collection.
struct Pass<'a> {
    history: &'a History,
    roots: &'a Roots,
    may_go_on: &'a dyn Fn() -> bool,
    outcome: Outcome,
}

impl Collector {
    /// Deletes the dropped snapshots, and what only they and the removed heads reach. If it `scans`, it also
    /// lists the store for orphans. It stops once `may_go_on` is false.
    pub fn collect(
        &mut self,
        history: &History,
        roots: &Roots,
        scans: bool,
        may_go_on: &dyn Fn() -> bool,
    ) -> Outcome {
        let mut pass = Pass { history, roots, may_go_on, outcome: Outcome::default() };
        self.removed.extend(roots.removed.iter().filter(|(_, head)| head.root.is_some()));
        let done = self.release(&mut pass).and_then(|()| if scans { self.scan(&mut pass) } else { Ok(()) });
        if let Err(error) = done {
            pass.outcome.has_more = !error.is_data_loss();
            pass.outcome.obstacle = Some(error);
        }
        Outcome { obstacle: pass.outcome.obstacle.or_else(|| self.lost.clone()), ..pass.outcome }
    }

    /// The live heads and those of the kept snapshots, the newest first.
    fn heads<'a>(&'a self, roots: &'a Roots) -> impl Iterator<Item = (&'a PartitionKey, &'a Head)> {
        debug_assert!(
            roots.newest.kept.iter().all(|summary| self.kept.contains_key(&summary.number)),
            "garbage is judged before every kept snapshot is read"
        );
        let kept = self.kept.values().rev().flat_map(|holdings| &holdings.heads);
        roots.heads.iter().filter(|(_, head)| head.root.is_some()).chain(kept.map(|(key, head)| (key, head)))
    }

    fn is_garbage(&self, pack: &PackName, roots: &Roots) -> bool {
        pack.number <= roots.newest.number && !self.kept.values().any(|kept| kept.packs.contains(pack))
    }

    fn release(&mut self, pass: &mut Pass<'_>) -> Result<(), TierError> {
        let store = pass.history.store().as_ref();
        let roots = pass.roots;
        let kept: BTreeSet<u64> = roots.newest.kept.iter().map(|summary| summary.number).collect();
        let mut dropped = snapshot::numbers(store)?;
        dropped.retain(|number| {
            *number < roots.newest.number && !kept.contains(number) && !roots.newest.claims.contains(number)
        });
        pass.outcome.has_more = dropped.len() > DROPPED_MAX;
        dropped.truncate(DROPPED_MAX);
        let mut released = Holdings { heads: self.removed.clone(), packs: BTreeSet::new() };
        for number in &dropped {
            let load = || snapshot::load(store, *number).map(|snapshot| Holdings::of(&snapshot));
            // A scan finds what a corrupt one had.
            let holdings = unless_lost(self.kept.remove(number).map_or_else(load, Ok))?.unwrap_or_default();
            released.heads.extend(holdings.heads);
            released.packs.extend(holdings.packs);
        }
        self.kept.retain(|number, _| kept.contains(number));
        for number in kept {
            if let btree_map::Entry::Vacant(vacant) = self.kept.entry(number) {
                vacant.insert(Holdings::of(&snapshot::load(store, number)?));
            }
        }
        debug_assert!(dropped.iter().all(|number| !self.kept.contains_key(number)), "a kept one is dropped");
        let mut manifests: BTreeMap<_, Manifest> = BTreeMap::new();
        for (key, head) in &released.heads {
            manifests.entry(Manifest::id(key, head)).or_default().released.push((key.0, *head));
        }
        for (key, head) in self.heads(roots) {
            if let Some(manifest) = manifests.get_mut(&Manifest::id(key, head)) {
                manifest.kept.push((key.0, head));
            }
        }
        let mut garbage = Vec::new();
        for manifest in manifests.into_values() {
            match manifest.garbage(pass.history) {
                Err(error) if error.is_data_loss() => pass.outcome.obstacle = Some(error),
                parts => garbage.extend(parts?),
            }
            garbage.retain(|part: &PartName| part.stamp.generation <= roots.newest.generation);
            if garbage.len() >= DELETE_BATCH || !(pass.may_go_on)() {
                pass.delete_parts(std::mem::take(&mut garbage))?;
            }
        }
        pass.delete_parts(garbage)?;
        self.removed.clear();
        pass.delete(released.packs.iter().filter(|pack| self.is_garbage(pack, roots)))?;
        assert!(!dropped.contains(&roots.newest.number), "the newest snapshot is collected");
        pass.delete(dropped.into_iter().map(snapshot::name))
    }

    fn scan(&mut self, pass: &mut Pass<'_>) -> Result<(), TierError> {
        let store = pass.history.store();
        let roots = pass.roots;
        let mut reached = Reached::default();
        let mut unknown = BTreeSet::new();
        let mut lost = None;
        // Heads with gaps go last, so that they don't hide a loss that another head hasn't accepted.
        let with_gaps = self.heads(roots).filter(|(_, head)| head.gaps.is_some());
        for (&(_, partition), head) in
            self.heads(roots).filter(|(_, head)| head.gaps.is_none()).chain(with_gaps)
        {
            pass.check()?;
            match reached.add(pass.history, head) {
                // Its other parts may be those of any topic that it was forked from.
                Err(error) if error.is_data_loss() => {
                    unknown.insert(partition);
                    lost = Some(error);
                }
                added => added?,
            }
        }
        let mut listed = BTreeSet::new();
        let mut orphans = Vec::new();
        let mut repeats = false;
        let mut missing = reached.starts.len() - reached.accepted.len();
        store.list(PARTS, &mut |object| {
            let Some(part) = PartName::parse(&object.name) else { return };
            listed.insert(part.topic_id);
            missing = missing.saturating_sub(usize::from(
                reached.start_of(&part).is_some() && !reached.accepted.contains(&part),
            ));
            if reached.start_of(&part).is_some() || unknown.contains(&part.partition) {
                return;
            }
            if roots.can_commit(&part, self.listed.contains(&part.topic_id)) {
                repeats |= !self.repeats && !roots.can_commit(&part, true);
            } else if orphans.len() < ORPHANS_MAX {
                orphans.push(part);
            }
        })?;
        let has_more = repeats || orphans.len() >= ORPHANS_MAX;
        self.listed = listed;
        self.repeats = repeats;
        self.lost = lost.or(reached.lost.clone());
        let packs = pack::list(store.as_ref())?;
        let numbers = snapshot::numbers(store.as_ref())?;
        let needed: BTreeSet<_> = self.kept.values().flat_map(|kept| &kept.packs).collect();
        missing += needed.into_iter().filter(|pack| !packs.contains_key(pack)).count();
        missing += self.kept.keys().filter(|number| !numbers.contains(number)).count();
        pass.outcome.missing = Some(missing.max(reached.lost.is_some().into()));
        pass.delete_parts(orphans)?;
        pass.delete(packs.keys().filter(|pack| self.is_garbage(pack, roots)))?;
        pass.outcome.has_scanned = !has_more;
        pass.outcome.has_more = pass.outcome.has_more || has_more;
        Ok(())
    }
}

impl Pass<'_> {
    fn check(&self) -> Result<(), TierError> {
        let stopped =
            || StoreError::Unavailable("this broker may no longer delete from it".to_owned()).into();
        if (self.may_go_on)() { Ok(()) } else { Err(stopped()) }
    }

    fn delete_parts(&mut self, parts: Vec<PartName>) -> Result<(), TierError> {
        let generation = self.roots.newest.generation;
        self.delete(parts.iter().inspect(|part| {
            assert!(part.stamp.generation <= generation, "a part of the store's next owner is collected");
        }))
    }

    fn delete(&mut self, names: impl IntoIterator<Item = impl ToString>) -> Result<(), TierError> {
        let mut names = names.into_iter().map(|name| name.to_string());
        loop {
            self.check()?;
            let batch: Vec<_> = names.by_ref().take(DELETE_BATCH).collect();
            if batch.is_empty() {
                return Ok(());
            }
            self.history.store().delete(&batch)?;
            self.outcome.deleted += batch.len() as u64;
        }
    }
}

/// The heads that may share parts, each with its topic.
#[derive(Debug, Default)]
struct Manifest<'a> {
    released: Vec<(TopicId, Head)>,
    kept: Vec<(TopicId, &'a Head)>,
}

impl Manifest<'_> {
    /// Later heads, forks and restores keep both, and a part is only ever in the manifest that it began in.
    const fn id(key: &PartitionKey, head: &Head) -> (PartitionId, Timestamp) {
        (key.1, head.written)
    }

    /// The parts that only released heads reach. It reads nothing unless their offsets suggest some.
    fn garbage(mut self, history: &History) -> Result<BTreeSet<PartName>, TierError> {
        self.kept.sort_by_key(|(_, head)| head.start);
        let mut parts = BTreeSet::new();
        let mut span = Offset::new(i64::MAX)..Offset::ZERO;
        for (topic_id, head) in &self.released {
            let mut rest = head.start..head.end;
            for (_, kept) in self.kept.iter().filter(|(id, _)| id == topic_id) {
                if kept.start <= rest.start {
                    rest.start = rest.start.max(kept.end);
                } else if kept.end >= rest.end {
                    rest.end = rest.end.min(kept.start);
                }
            }
            // An interrupted collection may have deleted its pages; a scan finds the rest.
            let page = |entry: &Entry| history.page(&entry.location);
            unless_lost(visit_parts(page, head, &rest, |part| {
                span = span.start.min(part.start)..span.end.max(part.end);
                parts.insert(part.location.part);
            }))?;
        }
        for (_, head) in self.kept {
            let page = |entry: &Entry| kept_page(history, entry, |_| ());
            visit_parts(page, head, &span, |part| {
                parts.remove(&part.location.part);
            })?;
        }
        Ok(parts)
    }
}

/// A page of a head that stays. A substitute may list too much, so it never names garbage.
fn kept_page(history: &History, entry: &Entry, on_loss: impl Fn(&TierError)) -> Result<Arc<Page>, TierError> {
    match history.page(&entry.location) {
        Err(error) if error.is_data_loss() => {
            on_loss(&error);
            history.substitute(entry)?.map(Arc::new).ok_or(error)
        }
        page => page,
    }
}

/// Visits a head's parts that overlap `offsets`.
fn visit_parts(
    page: impl Fn(&Entry) -> Result<Arc<Page>, TierError>,
    head: &Head,
    offsets: &Range<Offset>,
    mut visit: impl FnMut(&Entry),
) -> Result<(), TierError> {
    let overlaps = |start, end| offsets.start.max(start) < offsets.end.min(end);
    if overlaps(head.start, head.end) {
        History::walk_pages::<(), _>(head, page, |entry| {
            let is_within = overlaps(entry.start, entry.end);
            if is_within && entry.level == 0 {
                visit(entry);
            }
            ControlFlow::Continue(is_within)
        })?;
    }
    Ok(())
}

fn unless_lost<T>(result: Result<T, TierError>) -> Result<Option<T>, TierError> {
    match result {
        Err(error) if error.is_data_loss() => Ok(None),
        other => other.map(Some),
    }
}

/// The parts that heads reach, by a hash of their names. Each has an offset from which its manifest is
/// entered up to it, so that shared pages are read once.
#[derive(Debug, Default)]
struct Reached {
    starts: BTreeMap<(u64, u64), Offset>,
    /// Those whose loss a restore or a fork has accepted.
    accepted: BTreeSet<PartName>,
    /// Why a page in any other is unreadable.
    lost: Option<TierError>,
}

impl Reached {
    fn hash(part: &PartName) -> (u64, u64) {
        (part.random, BuildHasherDefault::<DefaultHasher>::default().hash_one(part))
    }

    fn start_of(&self, part: &PartName) -> Option<Offset> {
        self.starts.get(&Self::hash(part)).copied()
    }

    fn has(&self, start: Offset, last: &PartName) -> bool {
        self.start_of(last).is_some_and(|known| known <= start)
    }

    fn add(&mut self, history: &History, head: &Head) -> Result<(), TierError> {
        if head.root.is_none_or(|root| self.has(head.start, &root.part)) {
            return Ok(());
        }
        let is_accepted =
            |entry: &Entry| head.skips(entry.end) && head.gaps.is_some_and(|gaps| gaps.is_exact());
        let lost = Cell::new(self.lost.take());
        let page = |entry: &Entry| {
            kept_page(history, entry, |error| {
                if !is_accepted(entry) {
                    lost.set(Some(error.clone()));
                }
            })
        };
        // A page lies in the last part that it covers.
        let entered = History::walk_pages::<(), _>(head, page, |entry| {
            let is_new = !self.has(entry.start.max(head.start), &entry.location.part);
            if entry.level == 0 {
                if is_accepted(entry) && self.start_of(&entry.location.part).is_none() {
                    self.accepted.insert(entry.location.part);
                }
                let start = self.starts.entry(Self::hash(&entry.location.part)).or_insert(head.start);
                *start = head.start.min(*start);
            }
            ControlFlow::Continue(is_new)
        });
        self.lost = lost.into_inner();
        entered.map(drop)
    }
}

#[cfg(test)]
mod tests;
