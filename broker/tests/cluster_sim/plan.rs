//! What a seed decides beside the course of its run: the kind of topic, the configs, and which faults occur.
//!
//! A fresh seed draws all of that. A lower seed has a fixed plan, by its range, so that the seeds which show
//! planted or former bugs keep their course when a plan gets a new choice.

use std::fmt::Debug;
use std::hash::{DefaultHasher, Hash, Hasher};

use loggos_broker::partition::Acks;
use loggos_broker::partition::failure_detector::FollowerTimeouts;
use loggos_seeds::FRESH_SEEDS;
use rand::prelude::*;
use rand::rngs::SmallRng;

use crate::faults::Scenario;

pub struct Plan {
    pub seed: u64,
    pub scenario: Scenario,
    /// Whether the cluster has one broker, which keeps its leader epochs over a clean stop.
    pub is_lone: bool,
    pub is_tiered: bool,
    /// Whether the topic is a mirror's copy; a tiered one only sometimes.
    pub may_be_copy: bool,
    pub has_wrong_clock: bool,
    /// Whether plain producers draw their `acks` from [`Plan::draw_acks`].
    pub mixes_acks: bool,
    pub has_transient_topics: bool,
    /// Whether the faulty broker is restored from its first snapshot, and not from its latest.
    pub keeps_first_snapshot: bool,
    /// `None` for a fixed plan.
    rng: Option<SmallRng>,
}

impl Plan {
    pub fn of(seed: u64) -> Self {
        if seed < FRESH_SEEDS.start {
            return Self::fixed(seed);
        }

        let mut plan = Self::plain(seed);
        plan.is_tiered = plan.one_in(3);
        plan.scenario = Scenario::of(seed, plan.is_tiered);
        plan.may_be_copy = plan.is_tiered || plan.one_in(10);
        plan.has_wrong_clock = (plan.is_tiered || !plan.may_be_copy) && plan.one_in(8);
        plan
    }

    /// As [`Plan::of`], but no fresh seed draws tiering, a copy or a wrong clock.
    pub fn plain(seed: u64) -> Self {
        if seed < FRESH_SEEDS.start {
            return Self::fixed(seed);
        }

        // The world's own generator starts from `seed`.
        let mut rng = SmallRng::seed_from_u64(!seed);
        Self {
            seed,
            scenario: Scenario::of(seed, false),
            is_lone: false,
            is_tiered: false,
            may_be_copy: false,
            has_wrong_clock: false,
            mixes_acks: rng.random(),
            has_transient_topics: rng.random(),
            keeps_first_snapshot: rng.random(),
            rng: Some(rng),
        }
    }

    /// As [`Plan::plain`], on one broker.
    pub fn lone(seed: u64) -> Self {
        Self { scenario: Scenario::Storm, is_lone: true, ..Self::plain(seed) }
    }

    fn fixed(seed: u64) -> Self {
        let is_tiered = seed >= crate::FIRST_TIERED;
        Self {
            seed,
            scenario: Scenario::of(seed, is_tiered),
            is_lone: false,
            is_tiered,
            may_be_copy: seed >= crate::COPY_SEEDS.start,
            has_wrong_clock: crate::WRONG_CLOCK_SEEDS.iter().any(|seeds| seeds.contains(&seed)),
            mixes_acks: false,
            has_transient_topics: false,
            keeps_first_snapshot: false,
            rng: None,
        }
    }

    /// Whether followers are silent long before they lag, as on the default timeouts.
    pub fn judges_by_progress(&self) -> bool {
        let has_link_faults =
            self.scenario == Scenario::Network || (self.scenario == Scenario::Storm && self.rng.is_some());
        has_link_faults && !self.is_tiered && (self.seed / 4).is_multiple_of(2)
    }

    pub fn timeouts(&self) -> FollowerTimeouts {
        if self.judges_by_progress() {
            return FollowerTimeouts { lag_ms: 30_000, silence_ms: 400 };
        }

        let lag_ms = self.scenario.lag_ms();
        FollowerTimeouts { lag_ms, silence_ms: 2 * lag_ms }
    }

    /// Never true in a fixed plan.
    pub fn one_in(&mut self, count: u32) -> bool {
        self.rng.as_mut().is_some_and(|rng| rng.random_ratio(1, count))
    }

    /// Any of `values`, anew at each call. A fixed plan takes the first.
    pub fn vary<T: Copy>(&mut self, values: &[T]) -> T {
        match &mut self.rng {
            Some(rng) => *values.choose(rng).unwrap(),
            None => values[0],
        }
    }

    pub fn draw_acks(&mut self) -> Acks {
        self.vary(&[Acks::All, Acks::Leader, Acks::Leader, Acks::None])
    }

    /// Whether this kind of fault occurs in the run. Faults mask each other, as a crash ends a pause, so a
    /// fresh seed leaves out a third of the kinds.
    pub fn has_fault(&self, kind: impl Debug) -> bool {
        let mut hasher = DefaultHasher::new();
        (self.seed, format!("{kind:?}")).hash(&mut hasher);
        self.rng.is_none() || !hasher.finish().is_multiple_of(3)
    }
}
