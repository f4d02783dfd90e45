//! The log, the registry and the faults.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use loggos_protocol::ids::{LeaderEpoch, Offset, Timestamp};
use loggos_share::{BaseChange, Now, Policy, Stored, Turn, Write};
use rand::prelude::*;

use super::leader::{Leader, MEMBERS};
use super::model::{Model, State};
use super::order::Order;
use super::{Bug, Invariant};
use crate::{range, time};

const FAULTY_STEPS: usize = 1500;
const CALM_ROUNDS: usize = 5000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Committed,
    Open,
    Aborted,
    /// A marker, or what compaction has left.
    Empty,
}

#[derive(Clone, Debug)]
pub struct Batch {
    pub offsets: Range<i64>,
    pub epoch: i32,
    pub kind: Kind,
}

/// What is known of a record since it was produced, reset or redriven.
#[derive(Clone, Copy, Default)]
pub struct Life {
    pub id: u64,
    pub deliveries: usize,
    pub first_claim: usize,
    pub is_confirmed: bool,
}

/// A write on its way to the registry.
#[derive(Clone)]
pub struct Request {
    pub claim: usize,
    pub write: Write,
    pub model: Model,
}

pub struct World {
    pub rng: StdRng,
    pub bug: Option<Bug>,
    pub policy: Policy,
    pub now: Now,
    pub is_clock_steady: bool,
    pub is_calm: bool,
    pub log: Vec<Batch>,
    pub log_start: i64,
    pub epoch: i32,
    /// The offset of each truncation, by the epoch that began with it.
    pub truncations: BTreeMap<i32, i64>,
    pub version: i32,
    pub node: Vec<u8>,
    pub base: Option<Vec<u8>>,
    pub stored_model: Model,
    /// The newest claim that has written.
    pub owner: usize,
    pub claims: usize,
    pub requests: Vec<Request>,
    /// The offsets with a letter since they last began archiving.
    pub letters: BTreeSet<i64>,
    pub lives: BTreeMap<i64, Life>,
    /// The number of keys; 0 in a run that never has order.
    pub keys: u64,
    pub order: Order,
    pub violations: BTreeMap<Invariant, String>,
    pub seen: BTreeSet<&'static str>,
}

impl World {
    pub fn simulate(seed: u64, bug: Option<Bug>) -> Self {
        // Large batches and long back-offs make the states that need a base.
        let batch_max = if seed % 4 == 3 { 400 } else { 6 };
        Self::run(Self::new(seed, bug), batch_max)
    }

    /// The group begins with order by key, which some faults switch off and on.
    pub fn simulate_ordered(seed: u64, bug: Option<Bug>) -> Self {
        let mut world = Self::new(seed, bug);
        world.policy.is_ordered = true;

        let (keys, batch_max) = if seed % 4 == 3 { (300, 30) } else { (world.rng.random_range(1..20), 6) };
        world.keys = keys;
        Self::run(world, batch_max)
    }

    fn run(mut world: Self, batch_max: i64) -> Self {
        let mut leaders = Vec::new();
        for _ in 0..FAULTY_STEPS {
            world.fault(&mut leaders, batch_max);
            world.step(&mut leaders);
        }
        world.is_calm = true;
        world
            .log
            .iter_mut()
            .filter(|batch| batch.kind == Kind::Open)
            .for_each(|batch| batch.kind = Kind::Aborted);
        for _ in 0..CALM_ROUNDS {
            if world.stored_model.open.is_empty() && world.stored_model.end == world.log_end() {
                return world;
            }
            world.pass(200);
            (0..20).for_each(|_| world.step(&mut leaders));
            if world.bug.is_some() && world.stored().lag(range(0..world.log_end())) == 0 {
                break;
            }
        }
        let Model { end, open, .. } = world.stored_model.clone();
        let is_done = open.is_empty() && end == world.log_end();
        world.check(is_done, Invariant::AllFinish, || format!("{} are open before {end}", open.len()));
        world
    }

    fn new(seed: u64, bug: Option<Bug>) -> Self {
        let (mut rng, is_large) = (StdRng::seed_from_u64(seed), seed % 4 == 3);
        let policy = Policy {
            extra_attempts: 0,
            turn: Turn { position: 0, brokers: 1 },
            lock_ms: 3000,
            delivery_limit: rng.random_range(2..=6),
            max_locks: if is_large { 800 } else { rng.random_range(3..30) },
            allows_renewal: true,
            backoff_ms: if is_large { 5000 } else { [0, 400][rng.random_range(0..2)] },
            backoff_max_ms: 8000,
            has_dead_letters: rng.random_bool(0.7),
            waiting_max: if is_large { 1000 } else { 20 },
            is_ordered: false,
            ordered_fetch_max: if is_large { 500 } else { 10 },
        };
        Self {
            is_clock_steady: rng.random(),
            rng,
            bug,
            policy,
            now: time(1_000_000_000, 0),
            is_calm: false,
            log: Vec::new(),
            log_start: 0,
            epoch: 0,
            truncations: BTreeMap::new(),
            version: 0,
            node: Stored::starting_at(Offset::ZERO).encode(),
            base: None,
            stored_model: Model::default(),
            owner: 0,
            claims: 0,
            requests: Vec::new(),
            letters: BTreeSet::new(),
            lives: BTreeMap::new(),
            keys: 0,
            order: Order::default(),
            violations: BTreeMap::new(),
            seen: BTreeSet::new(),
        }
    }

    pub fn check(&mut self, holds: bool, invariant: Invariant, what: impl FnOnce() -> String) {
        if !holds {
            self.violations.entry(invariant).or_insert_with(what);
        }
    }

    /// Whether a fault of this probability happens.
    pub fn fails(&mut self, probability: f64) -> bool {
        !self.is_calm && self.rng.random_bool(probability)
    }

    pub fn log_end(&self) -> i64 {
        self.log.last().map_or(0, |batch| batch.offsets.end)
    }

    /// The batch with this offset, unless a transaction before it is open.
    pub fn stable_batch(&self, offset: i64) -> Option<Batch> {
        let mut stable = self.log.iter().take_while(|batch| batch.kind != Kind::Open);
        stable.find(|batch| batch.offsets.contains(&offset)).cloned()
    }

    pub fn epoch_before(&self, offset: i64) -> LeaderEpoch {
        let batch = self.log.iter().find(|batch| batch.offsets.contains(&(offset - 1)));
        batch.map_or(LeaderEpoch::NONE, |batch| LeaderEpoch::new(batch.epoch))
    }

    pub fn stored(&self) -> Stored {
        Stored::decode(&self.node, self.base.as_deref())
            .expect("it was written whole")
            .expect("it has a start")
    }

    fn pass(&mut self, ms: i64) {
        self.now = time(self.now.wall.raw() + ms, self.now.monotonic.0 + ms);
    }

    fn fault(&mut self, leaders: &mut Vec<Leader>, batch_max: i64) {
        let ms = self.rng.random_range(0..40);
        self.pass(ms);
        let at = self.rng.random_range(0..self.log.len().max(1));
        let later =
            self.log.get(at).map(|batch| batch.offsets.start).filter(|start| *start >= self.log_start);
        match (self.rng.random_range(0..1000), later) {
            (0..60, _) if self.log_end() < 5000 => {
                let kind = [Kind::Open, Kind::Empty].get(self.rng.random_range(0..12)).copied();
                let offsets = self.log_end()..self.log_end() + self.rng.random_range(1..=batch_max);
                self.log.push(Batch { offsets, epoch: self.epoch, kind: kind.unwrap_or(Kind::Committed) });
            }
            (60..90, _) => {
                let outcome = if self.rng.random() { Kind::Committed } else { Kind::Aborted };
                self.log
                    .iter_mut()
                    .find(|batch| batch.kind == Kind::Open)
                    .into_iter()
                    .for_each(|open| open.kind = outcome);
            }
            (90..94, Some(_)) => self.log[at].kind = Kind::Empty,
            (94..96, Some(start)) => self.log_start = start + self.rng.random_range(0..2),
            (96..102, _) => self.epoch += 1,
            (102..104, Some(start)) if start > self.log_start => {
                self.epoch += 1;
                self.log.truncate(at);
                self.lives.split_off(&start);
                self.order.truncate(start);
                self.truncations.insert(self.epoch, start);
            }
            (104..108, _) if !self.is_clock_steady => {
                self.now.wall = Timestamp::new(self.now.wall.raw() + self.rng.random_range(-60_000..60_000))
            }
            (108, Some(start)) => self.reset(leaders, start),
            (109..112, _) => drop(leaders.pop()),
            (112..118, _) if self.keys > 0 && (!self.policy.is_ordered || self.rng.random_bool(0.2)) => {
                self.policy.is_ordered = !self.policy.is_ordered;
                self.order.begin_anew();
                self.seen.insert("switched");
            }
            _ => {}
        }
    }

    /// Alters the offsets of the group, whose members have left.
    fn reset(&mut self, leaders: &mut [Leader], start: i64) {
        leaders.iter_mut().for_each(|leader| leader.lose_members(self));
        self.node = Stored { end_epoch: self.epoch_before(start), ..Stored::starting_at(Offset::new(start)) }
            .encode();
        (self.version, self.base) = (self.version + 1, None);
        self.stored_model = Model { end: start, open: BTreeMap::new(), epoch: self.epoch };
        self.lives.clear();
        self.order.begin_anew();
        self.letters.clear();
    }

    fn step(&mut self, leaders: &mut Vec<Leader>) {
        if !leaders.iter().any(|leader| leader.epoch == self.epoch) && !self.fails(0.97) {
            leaders.push(Leader::load(self));
        }
        if leaders.len() > 2 {
            leaders.remove(0);
        }
        if !self.requests.is_empty() && !self.fails(0.5) {
            let at = self.rng.random_range(0..self.requests.len());
            let request =
                if self.fails(0.2) { self.requests[at].clone() } else { self.requests.swap_remove(at) };
            if !self.fails(0.1) && self.apply(&request) && !self.fails(0.2) {
                leaders.iter_mut().for_each(|leader| leader.respond(self, &request));
            }
        }
        let member = self.rng.random_range(0..MEMBERS);
        leaders.retain_mut(|leader| leader.step(self, member));
    }

    fn apply(&mut self, Request { claim, write, model }: &Request) -> bool {
        let has_version = write.version == self.version || self.bug == Some(Bug::WriteWithoutVersion);
        if !has_version || write.is_claim && model.epoch != self.epoch {
            return false;
        }
        self.check(*claim >= self.owner, Invariant::StoredState, || format!("claim {claim} was replaced"));
        if write.version != self.version {
            // Its node might not fit the base, and the invariant is broken or about to be.
            return false;
        }
        (self.owner, self.version, self.node) = (*claim, self.version + 1, write.node.clone());
        match (&write.base, self.base.is_some()) {
            (BaseChange::Create(base), false) | (BaseChange::Set(base), true) => {
                self.base = Some(base.clone())
            }
            (BaseChange::Delete, true) => self.base = None,
            (BaseChange::None, true) => drop(self.seen.insert("changes to a base")),
            (BaseChange::None, false) => {}
            (change, _) => panic!("the registry refuses {change:?}"),
        }
        self.seen.extend(self.base.as_ref().map(|_| "base"));
        let stored = self.stored();
        let is_equal = write.node.len() <= 1024 && model.equals(&stored, self.log_start..self.log_end());
        self.check(is_equal, Invariant::StoredState, || format!("{stored:?} differs from {model:?}"));
        let before = std::mem::replace(&mut self.stored_model, model.clone());
        let is_archiving =
            |model: &Model, offset: i64| matches!(model.state(offset), Some(State::Archiving(_)));
        for &offset in
            before.open.keys().filter(|offset| **offset < model.end && is_archiving(&before, **offset))
        {
            let has_letter = model.state(offset).is_some() || self.letters.contains(&offset);
            self.check(has_letter, Invariant::Letters, || format!("{offset} was archived without a letter"));
        }
        self.letters.retain(|offset| is_archiving(&before, *offset) || !is_archiving(model, *offset));
        true
    }
}
