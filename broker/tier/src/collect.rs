//! Garbage collection. One rule deletes an object: no kept snapshot and no live head reaches it, and it can
//! no longer be committed. What is garbage once stays garbage, so a collection may take any time and run
//! beside later rounds, forks and a restore. It needs no clock.
//!
//! Garbage stays garbage because a later head or snapshot gets its parts only from a live head, from a kept
//! snapshot, or by a commit. A collection has two phases:
//!
//! 1. `release` starts from what was given up: dropped snapshots, and the heads of deleted topics. It deletes
//!    what those reach and nothing else does, without listing the parts.
//! 2. `scan` runs only on request. It lists the store for *orphans*, the garbage that no release has found,
//!    such as the upload of a deposed leader.
//!
//! An object that may be in use always stays. If something that stays is unreadable, whatever it might reach
//! stays too.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, btree_map};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use loggos_config::planted::Bug;
use loggos_protocol::ids::{LeaderEpoch, Offset, PartitionId, Timestamp, TopicId};

use crate::pack::{self, PackName};
use crate::round::PartitionKey;
use crate::snapshot::{self, Header, Snapshot};
use crate::store::StoreError;
use crate::{Entry, Head, History, PARTS, Page, PartName, TierError};

/// The most dropped snapshots that one collection deletes. The next collection goes on.
const DROPPED_MAX: usize = 16;
/// The most orphans that one scan deletes. The next scan goes on.
const ORPHANS_MAX: usize = 100_000;
const DELETE_BATCH: usize = 1000;

/// The registry, read in the order of these fields after the collector's last call, while no snapshot was
/// pending and no round had begun.
#[derive(Clone, Debug, Default)]
pub struct Roots {
    /// The header of the newest snapshot in the catalog. It lists the snapshots that are kept.
    pub newest: Header,
    /// The leader epochs of the partition states.
    pub epochs: BTreeMap<PartitionKey, LeaderEpoch>,
    /// The last heads of deleted topics. Their nodes are gone, so no fork can copy them any more.
    pub removed: Vec<(PartitionKey, Head)>,
    /// All heads, also those of unfinished forks.
    pub heads: BTreeMap<PartitionKey, Head>,
    /// The ids of all topics, and those under which running forks upload. The latter are read before the
    /// heads.
    pub topics: BTreeSet<TopicId>,
}

impl Roots {
    /// The roots that a round gives, without any heads and topics yet: the catalog's `newest` header, and the
    /// leader epochs in the round's `snapshot`.
    pub fn of_round(mut newest: Header, snapshot: &Snapshot) -> Self {
        if Bug::CollectsKeptSnapshots.is_planted() {
            newest.kept = Vec::from_iter(newest.kept.pop());
        }

        let epochs = snapshot.partitions().map(|(topic_id, id, state)| ((topic_id, id), state.leader_epoch));
        Self { newest, epochs: epochs.collect(), ..Self::default() }
    }

    /// Whether a head may yet move to this part. A topic that is absent may be a new one, unless it
    /// `was_listed` before these roots were read.
    pub fn can_commit(&self, part: &PartName, was_listed: bool) -> bool {
        if part.stamp.generation != self.newest.generation {
            // An earlier owner of the store can't move our heads. A later owner's parts aren't ours to judge.
            return part.stamp.generation > self.newest.generation;
        }

        if !self.topics.contains(&part.topic_id) {
            // A topic that had parts before the roots were read, and is absent from them, is deleted.
            return !was_listed;
        }

        // A head's stamp never falls, and the registry refuses the commit of a deposed leader.
        let key = (part.topic_id, part.partition);
        let is_after_head = self.heads.get(&key).is_none_or(|head| part.stamp > head.stamp);
        let may_still_lead = self.epochs.get(&key).is_none_or(|epoch| part.stamp.leader_epoch >= *epoch);
        is_after_head && may_still_lead && !Bug::CollectsRunningUploads.is_planted()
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
            for head in partition.tail.parts.into_iter().chain([partition.head]) {
                if head.root.is_some() {
                    holdings.heads.push(((topic_id, id), head));
                }
            }
            holdings.packs.extend(partition.tail.packs.iter().map(|range| range.pack));
        }
        holdings
    }
}

/// Remembers only what saves requests or scans, so a new one can take over at any time.
#[derive(Debug, Default)]
pub struct Collector {
    /// What each kept snapshot reaches, by its number.
    kept: BTreeMap<u64, Holdings>,
    /// Removed heads whose parts are yet to be deleted.
    removed: Vec<(PartitionKey, Head)>,
    /// The topics that had parts at the last scan.
    topics_at_last_scan: BTreeSet<TopicId>,
    /// Whether the last scan requested another, for the topics that it couldn't judge.
    rescan_requested: bool,
    /// Why the last scan couldn't read a manifest, if so.
    unreadable_manifest: Option<TierError>,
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

        let mut result = self.release(&mut pass);
        if scans && result.is_ok() && !Bug::LeavesOrphans.is_planted() {
            result = self.scan(&mut pass);
        }

        let mut outcome = pass.outcome;
        if let Err(error) = result {
            outcome.has_more = !error.is_data_loss();
            outcome.obstacle = Some(error);
        }
        if outcome.obstacle.is_none() {
            outcome.obstacle.clone_from(&self.unreadable_manifest);
        }
        outcome
    }

    /// The live heads and those of the kept snapshots, the newest first.
    fn heads<'a>(&'a self, roots: &'a Roots) -> impl Iterator<Item = (&'a PartitionKey, &'a Head)> {
        debug_assert!(
            roots.newest.kept.iter().all(|summary| self.kept.contains_key(&summary.number)),
            "garbage is judged before every kept snapshot is read"
        );
        let kept = self.kept.values().rev().flat_map(|holdings| &holdings.heads);
        let live = roots.heads.iter().filter(|(key, head)| {
            head.root.is_some_and(|root| !Bug::CollectsForks.is_planted() || root.part.topic_id == key.0)
        });
        live.chain(kept.map(|(key, head)| (key, head)))
    }

    /// Only snapshots reach packs. A pack with a higher number than the newest snapshot belongs to a round
    /// that these roots don't know, and stays.
    fn is_garbage(&self, pack: &PackName, roots: &Roots) -> bool {
        pack.number <= roots.newest.number && !self.kept.values().any(|kept| kept.packs.contains(pack))
    }

    /// Deletes the dropped snapshots, and the parts and packs that only they and the removed heads reach.
    ///
    /// Such parts were committed already, so it only matters whether something still reaches them. Every
    /// kept snapshot is read before the first deletion, and a failure to read one ends the collection. The
    /// dropped snapshots go last, so that an interrupted collection finds them again.
    fn release(&mut self, pass: &mut Pass<'_>) -> Result<(), TierError> {
        let store = pass.history.store().as_ref();
        let roots = pass.roots;

        // Snapshots after the newest one are unknown to these roots, and claims record the store's owners.
        let kept: BTreeSet<u64> = roots.newest.kept.iter().map(|summary| summary.number).collect();
        let mut dropped = snapshot::numbers(store)?;
        dropped.retain(|number| {
            *number < roots.newest.number && !kept.contains(number) && !roots.newest.claims.contains(number)
        });
        pass.outcome.has_more = dropped.len() > DROPPED_MAX;
        dropped.truncate(DROPPED_MAX);

        let mut released = Holdings { heads: self.removed.clone(), packs: BTreeSet::new() };
        for number in &dropped {
            let holdings = match self.kept.remove(number) {
                Some(holdings) => holdings,
                None => {
                    // A scan finds what a corrupt snapshot had.
                    let Some(snapshot) = unless_lost(snapshot::load(store, *number))? else { continue };
                    Holdings::of(&snapshot)
                }
            };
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

        // Each released head is compared with the heads that stay and may share its parts.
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
                // A head that stays is unreadable, so all parts of this manifest stay.
                Err(error) if error.is_data_loss() => pass.outcome.obstacle = Some(error),
                parts => garbage.extend(parts?),
            }
            garbage.retain(|part: &PartName| part.stamp.generation <= roots.newest.generation);
            // If the collection must stop, `delete_parts` fails before it deletes anything.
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

    /// Lists the store, deletes the orphans, and counts the objects that are reached but absent.
    ///
    /// The listing is later than the roots, so it may have parts that were committed since. Those stay,
    /// because [`Roots::can_commit`] was true of them when the roots were read.
    fn scan(&mut self, pass: &mut Pass<'_>) -> Result<(), TierError> {
        let store = pass.history.store();
        let roots = pass.roots;

        let mut reached = Reached::default();
        let mut spared_partitions = BTreeSet::new();
        let mut unreadable_manifest = None;
        // Heads with gaps go last, so that they don't hide a loss that another head hasn't accepted.
        let with_gaps = self.heads(roots).filter(|(_, head)| head.gaps.is_some());
        let without_gaps = self.heads(roots).filter(|(_, head)| head.gaps.is_none());
        for (&(_, partition), head) in without_gaps.chain(with_gaps) {
            pass.check()?;
            match reached.add(pass.history, head) {
                // The head's unknown parts may be those of any topic that it was forked from. So all parts
                // with this partition number stay, whatever their topic.
                Err(error) if error.is_data_loss() => {
                    spared_partitions.insert(partition);
                    unreadable_manifest = Some(error);
                }
                added => added?,
            }
        }

        let mut listed_topics = BTreeSet::new();
        let mut orphans = Vec::new();
        let mut needs_rescan = false;
        // Each reached part counts as missing until it is listed, unless its loss is accepted.
        let mut missing = reached.starts.len() - reached.accepted.len();
        store.list(PARTS, &mut |object| {
            let Some(part) = PartName::parse(&object.name) else { return };
            listed_topics.insert(part.topic_id);

            let is_reached = reached.start_of(&part).is_some();
            if is_reached && !reached.accepted.contains(&part) {
                missing = missing.saturating_sub(1);
            }
            if is_reached || spared_partitions.contains(&part.partition) {
                return;
            }

            if roots.can_commit(&part, self.topics_at_last_scan.contains(&part.topic_id)) {
                // If the part stays only because its topic may be new, a scan with later roots can tell.
                // A rescan requests no further one, or new topics could keep scans running.
                let may_be_new_topic = !roots.can_commit(&part, true);
                needs_rescan |= may_be_new_topic && !self.rescan_requested;
            } else if orphans.len() < ORPHANS_MAX {
                orphans.push(part);
            }
        })?;

        let has_more = needs_rescan || orphans.len() >= ORPHANS_MAX;
        self.topics_at_last_scan = listed_topics;
        self.rescan_requested = needs_rescan;
        self.unreadable_manifest = unreadable_manifest.or(reached.lost.clone());

        let packs = pack::list(store.as_ref())?;
        let snapshots = snapshot::numbers(store.as_ref())?;
        let needed_packs: BTreeSet<_> = self.kept.values().flat_map(|kept| &kept.packs).collect();
        missing += needed_packs.into_iter().filter(|pack| !packs.contains_key(pack)).count();
        missing += self.kept.keys().filter(|number| !snapshots.contains(number)).count();
        if reached.lost.is_some() {
            // A corrupt part is listed, but counts as a loss all the same.
            missing = missing.max(1);
        }
        pass.outcome.missing = Some(missing);

        pass.delete_parts(orphans)?;
        pass.delete(packs.keys().filter(|pack| self.is_garbage(pack, roots)))?;
        pass.outcome.has_scanned = !has_more;
        pass.outcome.has_more |= has_more;
        Ok(())
    }
}

impl Pass<'_> {
    fn check(&self) -> Result<(), TierError> {
        if (self.may_go_on)() {
            return Ok(());
        }
        Err(StoreError::Unavailable("this broker may no longer delete from it".to_owned()).into())
    }

    fn delete_parts(&mut self, parts: Vec<PartName>) -> Result<(), TierError> {
        let generation = self.roots.newest.generation;
        self.delete(parts.iter().inspect(|part| {
            assert!(part.stamp.generation <= generation, "a part of the store's next owner is collected");
        }))
    }

    /// Deletes objects in batches, and checks before each one that the collection may go on.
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
    /// Identifies a manifest by partition number and first upload time. Later heads, forks and restores
    /// preserve both, and a part never moves to another manifest. So heads with different ids share no part.
    const fn id(key: &PartitionKey, head: &Head) -> (PartitionId, Timestamp) {
        (key.1, head.written)
    }

    /// The parts that only released heads reach. It reads nothing unless their offsets suggest some.
    ///
    /// The first loop gathers candidates, and may find too few or too many. Safety rests on the second: it
    /// walks every kept head over the offsets of all candidates, and removes each part that it meets.
    fn garbage(mut self, history: &History) -> Result<BTreeSet<PartName>, TierError> {
        self.kept.sort_by_key(|(_, head)| head.start);
        let mut candidates = BTreeSet::new();
        // Empty at first, and then the least range with the offsets of all candidates.
        let mut span = Offset::new(i64::MAX)..Offset::ZERO;

        for (topic_id, head) in &self.released {
            // Offsets that a kept head of the same topic covers aren't worth reading. A fork may have other
            // parts at the same offsets, so its heads don't count here.
            let mut uncovered = head.start..head.end;
            for (_, kept) in self.kept.iter().filter(|(id, _)| id == topic_id) {
                if kept.start <= uncovered.start {
                    uncovered.start = uncovered.start.max(kept.end);
                } else if kept.end >= uncovered.end {
                    uncovered.end = uncovered.end.min(kept.start);
                }
            }

            // An interrupted collection may have deleted the head's pages; a scan finds the rest.
            let page = |entry: &Entry| history.page(&entry.location);
            unless_lost(visit_parts(page, head, &uncovered, |part| {
                span = span.start.min(part.start)..span.end.max(part.end);
                candidates.insert(part.location.part);
            }))?;
        }

        for (_, head) in self.kept {
            let page = |entry: &Entry| kept_page(history, entry, |_| ());
            visit_parts(page, head, &span, |part| {
                candidates.remove(&part.location.part);
            })?;
        }
        Ok(candidates)
    }
}

/// Reads a page of a head that stays, or a substitute if the page is lost. A substitute may list too many
/// parts, so it serves only to keep parts, and never to find garbage.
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

/// The parts that live heads and kept snapshots reach. Heads share most of their pages, which are read once.
#[derive(Debug, Default)]
struct Reached {
    /// For each part, by a hash of its name: the lowest start offset of a head that has reached it. All parts
    /// of its manifest from that offset up to this part are entered too.
    starts: BTreeMap<(u64, u64), Offset>,
    /// The parts whose loss a restore or a fork has accepted.
    accepted: BTreeSet<PartName>,
    /// Why a page is unreadable whose loss is not accepted.
    lost: Option<TierError>,
}

impl Reached {
    fn hash(part: &PartName) -> (u64, u64) {
        (part.random, BuildHasherDefault::<DefaultHasher>::default().hash_one(part))
    }

    fn start_of(&self, part: &PartName) -> Option<Offset> {
        self.starts.get(&Self::hash(part)).copied()
    }

    /// Whether all parts from offset `start` up to the part `last` are entered.
    fn has(&self, start: Offset, last: &PartName) -> bool {
        self.start_of(last).is_some_and(|known| known <= start)
    }

    /// Enters the parts that `head` reaches.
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

        // A page lies in the last part that it covers, so `has` tells whether the walk can skip the page.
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
