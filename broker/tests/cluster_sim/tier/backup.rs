//! Rounds of snapshots and garbage collection, as `broker/src/tier_tasks/backup` runs them. Time passes
//! between their steps, and a new controller may drop a round at any of them.

use std::collections::{BTreeMap, BTreeSet};

use loggos_config::planted::Bug;
use loggos_protocol::ids::{BrokerId, TopicName};
use loggos_registry::clock;
use loggos_tier::catalog::Catalog;
use loggos_tier::collect::{Collector, Roots};
use loggos_tier::ownership::{self, Verdict};
use loggos_tier::pack::{PackName, Packer};
use loggos_tier::round::{Draft, Keeping, PartitionKey, Report};
use loggos_tier::snapshot::{self, Header, Snapshot, TopicSnapshot};
use loggos_tier::{Head, History, PartName, TierError};
use rand::RngExt;

use super::restore::{Due, Fork};
use crate::invariant::Invariant::ReachableObjectsExist;
use crate::invariant::ensure;
use crate::registry::{TOPIC, TOPIC_ID};
use crate::world::{Event, PARTITIONS, World};

const CLUSTER_ID: &str = "first";
const KEEPING: Keeping = Keeping { newest: 2, hours: 0 };

#[derive(Default)]
pub struct Backup {
    pub(super) catalog: Catalog,
    round: Option<Round>,
    collector: Collector,
    /// The roots of the collection that is under way.
    collection: Option<Roots>,
    pub(super) forks: Vec<Fork>,
    /// The forks that were deleted since the last collection began.
    pub(super) deleted_forks: Vec<Fork>,
    /// The topic of a cluster that was restored while this one runs.
    pub(super) successor: Option<Fork>,
}

struct Round {
    step: Step,
    /// The topic's config and heads when the round began.
    is_tiered: bool,
    heads: BTreeMap<PartitionKey, Head>,
    draft: Draft,
    /// The brokers that pack, in turn. Unlike the draft's leaders, they include those of an untiered topic.
    leaders: Vec<BrokerId>,
    previous: Snapshot,
    reports: BTreeMap<BrokerId, Report>,
    /// `None` before the transactions are read, and after an unclean election.
    due: Option<Due>,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    ReadTransactions,
    Pack,
    Write,
    ReadRoots,
}

impl Backup {
    /// An unclean election may lose what the running round was to have.
    pub(super) fn excuse_round(&mut self) {
        self.round.iter_mut().for_each(|round| round.due = None);
    }
}

impl World {
    pub fn run_backup(&mut self) {
        let delay = self.rng.random_range(10..120);
        self.after(delay, Event::Backup);
        if self.rng.random_bool(0.4) {
            self.collect_garbage();
        }
        if !self.faults.has_quorum {
            return;
        }
        match self.rng.random_range(0..100) {
            _ if self.is_healing => {}
            0..3 => (self.tier.backup.round, self.tier.backup.collector) = Default::default(),
            3..15 => self.change_forks(),
            15 if self.now > self.plan.scenario.duration_ms() * 2 / 3 => self.restore_elsewhere(),
            _ => {}
        }
        let next = match self.tier.backup.round.take() {
            None => self.begin_round(),
            Some(round) => self.continue_round(round),
        };
        self.tier.backup.round = next.ok().flatten();
    }

    fn is_owner(&mut self) -> Result<bool, TierError> {
        let (store, catalog) = (self.tier.store.as_ref(), &mut self.tier.backup.catalog);
        match ownership::check(store, CLUSTER_ID, catalog)? {
            Verdict::Owner => {}
            Verdict::Created(header) => *catalog = Catalog::of(header),
            Verdict::Unclaimed => {
                let token = *catalog.pending.get_or_insert(self.rng.random());
                ownership::claim(store, &Header::default(), CLUSTER_ID, token, clock::now())?;
                return Ok(false);
            }
            Verdict::Refused(refusal) => {
                assert!(self.tier.backup.successor.is_some(), "the only cluster is refused: {refusal}");
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Reads the heads.
    fn begin_round(&mut self) -> Result<Option<Round>, TierError> {
        if !self.is_owner()? {
            return Ok(None);
        }
        let previous = snapshot::load(self.tier.store.as_ref(), self.tier.backup.catalog.newest.number)?;
        Ok(Some(Round {
            step: Step::ReadTransactions,
            is_tiered: self.is_tiering_enabled(),
            heads: PARTITIONS.map(|id| ((TOPIC_ID, id), self.tier.head(id))).into(),
            draft: Draft::default(),
            leaders: Vec::new(),
            previous,
            reports: BTreeMap::new(),
            due: None,
        }))
    }

    fn continue_round(&mut self, mut round: Round) -> Result<Option<Round>, TierError> {
        self.trace(format_args!("the round is at {:?}", round.step));
        match round.step {
            Step::ReadTransactions => {
                self.read_transactions(&mut round);
                round.step = Step::Pack;
            }
            Step::Pack => match round.leaders.iter().find(|id| !round.reports.contains_key(id)) {
                Some(&leader) => {
                    let report = self.pack(leader, &round.previous).unwrap_or_default();
                    round.reports.insert(leader, report);
                }
                None => round.step = Step::Write,
            },
            Step::Write => {
                self.write_snapshot(&mut round);
                round.step = Step::ReadRoots;
            }
            Step::ReadRoots => {
                if self.is_owner()? && self.tier.backup.catalog.newest == round.draft.snapshot.header {
                    round
                        .due
                        .iter()
                        .for_each(|due| self.check_restore(round.draft.snapshot.header.number, due));
                    self.read_roots(&round.draft.snapshot);
                }
                return Ok(None);
            }
        }
        Ok(Some(round))
    }

    fn read_transactions(&self, Round { is_tiered, heads, draft, leaders, due, .. }: &mut Round) {
        (draft.nodes, draft.snapshot.header.time) = (self.transaction_nodes(), clock::now());
        *due = Some(PARTITIONS.map(|id| self.histories[&id].commitment()));

        let topic = TopicSnapshot { id: TOPIC_ID, is_tiered: *is_tiered, ..TopicSnapshot::default() };
        let states = PARTITIONS.map(|id| (id, Some(self.registry.states[&id].clone())));
        draft.add_topic(TopicName::new(TOPIC), topic, heads, states.into());

        *leaders = PARTITIONS.map(|id| self.registry.states[&id].leader).to_vec();
        leaders.retain(|leader| *leader != BrokerId::NONE);
    }

    fn pack(&mut self, broker: BrokerId, previous: &Snapshot) -> Option<Report> {
        let is_able = self.reaches_coordinator(broker) && !self.is_hung(broker);
        let process =
            self.running.get(&broker).filter(|process| is_able && process.paused_until <= self.now)?;
        let name = PackName { number: previous.header.number + 1, broker, random: self.rng.random() };
        let (mut packer, mut report) = (Packer::new(self.tier.store.as_ref(), name), Report::default());
        for partition in process.partitions() {
            let before = previous.by_key().remove(&(TOPIC_ID, partition.id()));
            report
                .tails
                .extend(partition.remote.pack_tail(before, &mut packer, self.rng.random_bool(0.03)).ok()?);
        }
        packer.flush().ok().map(|()| report)
    }

    fn write_snapshot(&mut self, round: &mut Round) {
        if Bug::ReadsTransactionsAfterTails.is_planted() {
            self.read_transactions(round);
        }
        let Round { draft, previous, reports, .. } = round;
        draft.complete(previous, reports, &self.transaction_nodes());
        let catalog = &mut self.tier.backup.catalog;
        draft.number_after(&catalog.newest, None, KEEPING);
        draft.snapshot.header.token = *catalog.pending.get_or_insert(self.rng.random());
        self.trace(format_args!("{:?}", draft.snapshot));
        self.put(snapshot::name(draft.snapshot.header.number), draft.snapshot.encode(&draft.nodes, None));
    }

    fn read_roots(&mut self, snapshot: &Snapshot) {
        let heads = PARTITIONS.map(|id| ((TOPIC_ID, id), self.tier.head(id)));
        let backup = &mut self.tier.backup;
        if backup.collection.is_some() {
            return;
        }
        let roots = Roots {
            removed: backup.deleted_forks.drain(..).flat_map(|fork| fork.keyed_heads()).collect(),
            heads: backup.forks.iter().flat_map(Fork::keyed_heads).chain(heads).collect(),
            topics: backup.forks.iter().map(|fork| fork.id).chain([TOPIC_ID]).collect(),
            ..Roots::of_round(backup.catalog.newest.clone(), snapshot)
        };
        backup.collection = Some(roots);
    }

    /// It never learns of a successor, which is the worst case.
    fn collect_garbage(&mut self) {
        let Some(roots) = self.tier.backup.collection.take() else { return };
        let scans = self.is_healing || self.rng.random();
        let history = History::new(self.tier.store.clone());
        let outcome = self.tier.backup.collector.collect(&history, &roots, scans, &|| true);
        self.trace(format_args!("{outcome:?}"));
        if outcome.deleted > 0 {
            self.count("collected");
        }
        let (reached, objects) = (self.reached(), self.tier.store.intact.objects.lock().clone());
        let lost: Vec<_> = reached.iter().filter(|name| !objects.contains_key(*name)).collect();
        ensure!(ReachableObjectsExist, lost.is_empty(), "reachable objects are collected: {lost:?}");
    }

    /// The objects that a head or a kept snapshot reaches.
    fn reached(&self) -> BTreeSet<String> {
        let (Backup { catalog, forks, successor, .. }, history) =
            (&self.tier.backup, self.tier.store.history());
        let mut heads = PARTITIONS.map(|id| self.tier.head(id)).to_vec();
        heads.extend(forks.iter().chain(successor).flat_map(|fork| fork.heads));
        let mut reached: BTreeSet<_> = catalog.newest.claims.iter().copied().map(snapshot::name).collect();
        for kept in &catalog.newest.kept {
            reached.insert(snapshot::name(kept.number));
            let snapshot =
                ReachableObjectsExist.require(snapshot::load(history.store().as_ref(), kept.number));
            for (.., one) in snapshot.partitions() {
                heads.extend(one.tail.parts.into_iter().chain([one.head]));
                reached.extend(one.tail.packs.iter().map(|range| range.pack.to_string()));
            }
        }
        let parts = heads
            .iter()
            .flat_map(|head| ReachableObjectsExist.require(history.parts_from(head, head.start, usize::MAX)));
        reached.extend(parts.map(|part| part.location.part.to_string()));
        reached
    }

    /// 3: once the faults have ended, the store keeps only what is reached or may yet be committed.
    pub fn check_collected(&self) -> Result<(), String> {
        if !self.tier.is_used {
            return Ok(());
        }
        self.check_forks();
        let may_be_committed = |part: PartName| {
            part.topic_id == TOPIC_ID
                && part.stamp > self.tier.head(part.partition).stamp
                && part.stamp.leader_epoch == self.registry.states[&part.partition].leader_epoch
        };
        let (reached, objects) = (self.reached(), self.tier.store.intact.objects.lock().clone());
        let is_orphan =
            |name: &String| !reached.contains(name) && !PartName::parse(name).is_some_and(may_be_committed);
        let orphan = objects.into_keys().find(is_orphan).filter(|_| self.tier.backup.successor.is_none());
        orphan.map_or(Ok(()), |name| Err(format!("{name} is not collected")))
    }
}
