//! The controller's elections and completions, and the balancer's round in steps, between which anything may
//! happen.

use std::collections::BTreeMap;
use std::time::Duration;

use loggos_control::balancer::decision::{self, BalancerInputs, BalancerSettings};
use loggos_control::balancer::history::BalancerHistory;
use loggos_control::balancer::report::BrokerDiskReports;
use loggos_control::balancer::stalls::ReplicaStalls;
use loggos_control::controller::election::LeaderAndIsr;
use loggos_control::controller::reassignment::{self, TopicSteps};
use loggos_control::controller::states::due_elections;
use loggos_control::metadata::ClusterView;
use loggos_planner::{Plan, Scope};
use loggos_protocol::ids::{BrokerEpoch, BrokerId, TopicName};
use loggos_seeds::reached;
use rand::RngExt;
use rand::seq::IndexedRandom;

use super::world::{Key, World};

pub const BROKER_TIMEOUT_TICKS: u64 = 25;
const SETTINGS: BalancerSettings = BalancerSettings {
    mode: Scope::Balance,
    delay: Duration::from_secs(5),
    broker_timeout: Duration::from_secs(BROKER_TIMEOUT_TICKS),
};

/// A round of one broker's balancer.
struct Round {
    broker: BrokerId,
    view: ClusterView,
    history: BalancerHistory,
    /// The world's surprises when the round began.
    surprises: u64,
    /// The writes that are left; `None` while it waits for the reports.
    writes: Option<BTreeMap<TopicName, TopicSteps>>,
}

pub struct Controller {
    /// The controller's round, and those of deposed controllers that have yet to notice.
    rounds: Vec<Round>,
    /// What each run of a broker has seen in its own rounds.
    stalls: BTreeMap<BrokerEpoch, ReplicaStalls>,
    pub move_count: usize,
    pub last_plan: Plan,
    /// Whether any move is a failure, as in a rolling restart.
    pub must_rest: bool,
}

impl Controller {
    pub fn new() -> Self {
        Self {
            rounds: Vec::new(),
            stalls: BTreeMap::new(),
            move_count: 0,
            last_plan: Plan::default(),
            must_rest: false,
        }
    }

    /// The controller loses its office, and its round carries on.
    pub fn depose(&self, world: &mut World) {
        reached("deposed within a round", self.rounds.len() as u64);
        world.view.controller = None;
    }

    pub fn tick(&mut self, world: &mut World) {
        for mut round in std::mem::take(&mut self.rounds) {
            let epoch = |view: &ClusterView| view.brokers.get(&round.broker).map(|broker| broker.epoch);
            if epoch(&world.view) != epoch(&round.view) {
                reached("died with writes left", round.writes.is_some().into());
            } else if world.random.random_bool(0.2) || self.advance(world, &mut round) {
                self.rounds.push(round);
            }
        }

        let Some(controller) = world.view.controller else {
            let live: Vec<BrokerId> = world.view.brokers.keys().copied().collect();
            world.view.controller = live.choose(&mut world.random).copied();
            return;
        };
        self.elect(world);
        complete_reassignments(world);

        if self.rounds.iter().all(|round| round.broker != controller) {
            world.observe();
            self.rounds.push(Round {
                broker: controller,
                view: world.view.clone(),
                history: world.history(controller).clone(),
                surprises: world.surprises,
                writes: None,
            });
        }
    }

    fn elect(&self, world: &mut World) {
        let view = world.view.clone();
        for due in view.topics.values().flat_map(|topic| due_elections(&view, topic, 1)) {
            let key = (due.state.topic, due.state.partition);
            let state = due.state.state;
            let elected = LeaderAndIsr {
                // The ISR has every record in this world, so a leader hands over as soon as it is told to.
                leader: state.successor.unwrap_or(state.leader),
                leader_epoch: state.leader_epoch,
                isr: state.isr,
                elr: state.elr,
            };
            world.write_state(&key, elected);
        }
    }

    /// Takes the round's next step. Returns whether it has more.
    fn advance(&mut self, world: &mut World, round: &mut Round) -> bool {
        let Some(writes) = &mut round.writes else {
            round.writes = Some(self.decide(world, round));
            return true;
        };

        let Some((name, write)) = writes.pop_first() else { return false };
        self.write(world, round, &name, write);
        true
    }

    fn decide(&mut self, world: &mut World, round: &Round) -> BTreeMap<TopicName, TopicSteps> {
        let mut reports = BrokerDiskReports::new();
        for broker in round.view.brokers.keys() {
            if world.is_live(*broker) && world.random.random_bool(0.95) {
                reports.insert(*broker, world.report(*broker));
            }
        }

        let Round { view, history, .. } = round;
        let stalls = self.stalls.entry(view.brokers[&round.broker].epoch).or_default();
        stalls.observe(view, &reports, world.now);

        let inputs =
            BalancerInputs { view, reports: &reports, history, stalls, settings: SETTINGS, now: world.now };
        self.last_plan = decision::decide(inputs).plan;
        for obstacle in &self.last_plan.obstacles {
            reached(format_args!("{:?}", obstacle.cause), 1);
        }

        let newest = &world.view;
        let is_current = newest.controller == Some(round.broker)
            && newest.brokers == view.brokers
            && newest.broker_states == view.broker_states;
        if is_current { decision::steps(view, &self.last_plan.moves) } else { BTreeMap::new() }
    }

    /// The registry's compare-and-set of a topic's node, and of the states that the steps change.
    fn write(&mut self, world: &mut World, round: &Round, name: &TopicName, write: TopicSteps) {
        let seen = &round.view.topics[name];
        let stored = &world.view.topics[name];
        let has_stale_state = write.steps.iter().any(|(id, step)| {
            step.state.is_some() && seen.partitions[id].state_version != stored.partitions[id].state_version
        });
        if seen.version != stored.version || has_stale_state {
            return reached("a write is refused", 1);
        }

        // The other rounds don't know of these copies.
        let is_surprised = round.surprises != world.surprises;
        if world.view.controller != Some(round.broker) || !self.rounds.is_empty() || is_surprised {
            world.surprises += 1;
        }

        assert!(!self.must_rest, "{:?} among {:?}", self.last_plan.moves, round.view.replica_counts);
        world.edit_topic(name, |topic| topic.placement = write.notes.clone());
        for (id, step) in write.steps {
            let before = &seen.partitions[&id];
            assert!(round.view.brokers.contains_key(&before.leader), "{name}-{id} moves without a leader");
            reached(&write.notes.reasons[&id], 1);
            reached("redirected", before.is_reassigning().into());

            let added: Vec<BrokerId> =
                step.assignment.adding.iter().copied().filter(|it| !before.replicas.contains(it)).collect();
            world.write_step(&(name.clone(), id), step);
            self.move_count += 1;
            for broker in added {
                assert!(is_surprised || !world.is_overfilled(broker), "{name}-{id} fills broker {broker}");
            }
        }
    }
}

fn complete_reassignments(world: &mut World) {
    let ready = world.partitions().filter_map(|(key, partition)| {
        let min_in_sync = world.view.min_in_sync(&world.view.topics[&key.0]);
        Some((key, reassignment::complete(partition, min_in_sync, |broker| world.is_live(broker))?))
    });
    let ready: Vec<(Key, _)> = ready.collect();

    for (key, step) in ready {
        world.write_step(&key, step);
    }
}
