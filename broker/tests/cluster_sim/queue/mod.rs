//! A share group on the simulated cluster. Each broker runs the production `SharePartitionManager` over its
//! logs, beside the scenario's faults, with retention, clean stops and members that stay away.
//!
//! | file | job |
//! |---|---|
//! | `mod` | the course of a run, and its planted bugs |
//! | `server` | a broker's tasks, and the members that are connected to it |
//! | `books` | the share partitions' nodes, and the oracle |
//! | `order` | the oracle of the order by key |
//!
//! `LOGGOS_SEED` replays one seed, and `LOGGOS_SEEDS` is a number or a range of them.

mod books;
mod order;
mod server;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use loggos_config::planted::{self, Bug};
use loggos_protocol::ids::{BrokerId, GroupId, PartitionId};
use loggos_seeds::{Seeds, assert_bugs_are_caught};
use rand::RngExt;
use tokio::runtime::{Builder, Runtime};

use crate::faults::Scenario;
use crate::invariant::{Invariant, ensure};
use crate::plan::Plan;
use crate::registry::TOPIC;
use crate::world::{PARTITIONS, World};
use books::Books;
use order::Order;
use server::Server;

const STEP_MS: i64 = 20;
const FAULTS_MS: i64 = 3_000;
const SETTLING_MS: i64 = 30_000;
/// The locks of a group with order by key, which a crash doesn't end.
const ORDERED_LOCK_MS: i64 = 600;

struct Queue {
    world: World,
    /// Only for the check of a slice, which a fetch awaits.
    runtime: Runtime,
    group: GroupId,
    is_held: bool,
    has_members: bool,
    /// Whether the dead-letter topic takes letters.
    has_target: bool,
    books: BTreeMap<PartitionId, Books>,
    /// The lost records in the writes of each process that have been applied.
    lost: BTreeMap<u64, u64>,
    /// Writes on their way to the registry, which outlive their process.
    writes: Vec<server::InFlight>,
    seen: BTreeSet<&'static str>,
}

impl Queue {
    fn new(mut world: World) -> Self {
        let (group, is_held) = (GroupId::new("workers"), world.rng.random_bool(0.4));
        let configs = [
            ("share.delivery.count.limit", world.any(&["2", "3"])),
            ("share.record.lock.duration.ms", "60000"),
            ("loggos.share.retry.backoff.ms", world.any(&["0", "100"])),
            ("loggos.share.extra.attempts", if is_held { "0" } else { "1" }),
            ("loggos.share.retention.hold.topics", if is_held { TOPIC } else { "" }),
            ("loggos.share.retention.hold.ms", "60000"),
            ("loggos.share.retention.hold.bytes", "1048576"),
            ("errors.deadletterqueue.topic.name", world.any(&["", "dlq", "dlq"])),
            ("errors.deadletterqueue.copy.record.enable", "true"),
        ];
        let configs = configs.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        Arc::make_mut(&mut world.registry.view).group_configs.insert(group.clone(), configs);
        // Compaction removes superseded records by design, which the oracle would take for losses.
        world.is_compacted = false;
        world.registry.set_config("cleanup.policy", "delete");
        world.registry.set_config("retention.ms", "400");
        Self {
            world,
            runtime: Builder::new_current_thread().build().unwrap(),
            group,
            is_held,
            has_members: true,
            has_target: true,
            books: PARTITIONS.map(|id| (id, Books::new())).into(),
            lost: BTreeMap::new(),
            writes: Vec::new(),
            seen: BTreeSet::new(),
        }
    }

    /// A group that keeps each key's order, on a topic whose records outlast several locks.
    fn ordered(world: World) -> Self {
        let mut queue = Self::new(world);
        let view = Arc::make_mut(&mut queue.world.registry.view);
        let configs = view.group_configs.get_mut(&queue.group).unwrap();
        configs.insert("loggos.share.delivery.order".to_owned(), "key".to_owned());
        configs.insert("loggos.share.order.max.fetch.records".to_owned(), "10".to_owned());
        configs.insert("share.record.lock.duration.ms".to_owned(), ORDERED_LOCK_MS.to_string());

        queue.world.registry.set_config("retention.ms", "2000");
        queue.books.values_mut().for_each(|books| books.order = Some(Order::default()));
        queue
    }

    /// Returns what has happened.
    fn run(mut self) -> BTreeSet<&'static str> {
        let mut servers = BTreeMap::new();
        while self.world.now < FAULTS_MS {
            self.has_members ^= self.world.rng.random_bool(0.02);
            self.has_target ^= self.world.rng.random_bool(0.02);
            self.step(&mut servers);
        }
        (self.world.is_healing, self.world.is_draining, self.has_target) = (true, true, true);
        self.has_members |= self.is_held;
        self.world.heal();
        // Without members, retention deletes the rest, and all of it must be counted.
        while let Some((id, books)) = self.books.iter().find(|(_, books)| !books.is_settled()) {
            ensure!(QueueSettles, self.world.now < SETTLING_MS, "{id} stays at {:?}", books.stored());
            self.step(&mut servers);
        }
        self.seen
    }

    fn step(&mut self, servers: &mut BTreeMap<BrokerId, Server>) {
        self.world.run_until(self.world.now + STEP_MS);
        for broker in self.world.brokers() {
            let before = servers.remove(&broker);
            let Some(process) = self.world.running.get(&broker) else { continue };
            let mut server =
                before.filter(|one| one.address == process.address).unwrap_or_else(|| Server::new(process));
            if process.paused_until <= self.world.now && !self.world.is_hung(broker) {
                self.serve(&mut server);
                let may_stop = self.world.plan.scenario == Scenario::Storm
                    && !self.world.is_healing
                    && !self.world.faults.disk_faults.contains_key(&broker);
                if may_stop && self.world.rng.random_bool(0.004) {
                    self.stop(&mut server);
                }
            }
            servers.insert(broker, server);
        }
        self.apply_writes();
    }
}

#[test]
fn every_record_of_a_queue_is_accounted_for() {
    let seeds = Seeds::first(13);
    let runs = seeds.run(seeds.all(), |seed| {
        let world = World::planned(Plan::plain(seed));
        let seen = Queue::new(if seeds.is_replay() { world.tracing() } else { world }).run();
        seen.iter().for_each(|name| loggos_seeds::reached(name, 1));
        seen
    });
    let seen = BTreeSet::from_iter(runs.into_iter().flatten());
    let expected = ["accepted", "dead-lettered", "dropped", "expired", "fenced", "repeated", "stopped"];
    assert!(!seeds.has_defaults() || seen == expected.into(), "only these happened: {seen:?}");
}

#[test]
fn a_queue_keeps_the_order_of_each_key() {
    let seeds = Seeds::first(6);
    let runs = seeds.run(seeds.all(), |seed| {
        let world = World::planned(Plan::plain(seed));
        let seen = Queue::ordered(if seeds.is_replay() { world.tracing() } else { world }).run();
        seen.iter().for_each(|name| loggos_seeds::reached(name, 1));
        seen
    });
    assert!(
        !seeds.has_defaults() || runs.iter().any(|seen| seen.contains("excerpt")),
        "no run had an excerpt"
    );
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "planted bugs need debug assertions")]
fn every_deliberate_bug_of_the_order_is_found() {
    let bugs = [
        (Bug::IgnoresKeys, Invariant::OneJobOfAKey, 0),
        (Bug::SendsUnstoredLocks, Invariant::OneJobOfAKey, 4),
        (Bug::SendsWholeBatches, Invariant::OnlyAcquiredRecordsAreSent, 0),
        (Bug::SendsWrongExcerpts, Invariant::AcquiredRecordsAreSent, 0),
    ];
    assert_bugs_are_caught(
        &bugs,
        |_| 0..100,
        |bug, invariant: Invariant, seed| {
            invariant.is_broken_by(|| planted::with(Some(bug), || Queue::ordered(World::new(seed)).run()))
        },
    );
}

#[test]
fn expired_records_stay_finished_under_a_leader_that_still_has_them() {
    for seed in [72, 896] {
        Queue::new(World::new(seed)).run();
    }
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "planted bugs need debug assertions")]
fn every_deliberate_bug_of_queues_is_found() {
    let bugs = [
        (Bug::CountsOwnStop, Invariant::OnlyFailuresUseAttempts, 12),
        (Bug::NeverSweeps, Invariant::QueueSettles, 2),
        (Bug::IgnoresHolds, Invariant::HeldRecordsStay, 0),
        (Bug::ConfirmsUnsentLetters, Invariant::LossesAreCounted, 2),
        (Bug::ForgetsPendingLetters, Invariant::LettersAreUnique, 8),
    ];
    assert_bugs_are_caught(
        &bugs,
        |_| 0..100,
        |bug, invariant: Invariant, seed| {
            invariant.is_broken_by(|| planted::with(Some(bug), || Queue::new(World::new(seed)).run()))
        },
    );
}
