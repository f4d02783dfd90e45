//! Idempotent producers write and groups read while the servers of `random_faults` fail or are upgraded. No
//! acknowledged record is lost, duplicated or reordered, every group has its offsets, and no broker reports
//! an impossible state.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;

use loggos_harness::cluster::segments;
use loggos_harness::{binary, eventually, released_binary};

use super::compacted_transactions::{self, CompactedTransactions};
use super::log_dirs::Moves;
use super::random_faults::{PARTITIONS, World};
use super::schedule::{has_disk_faults, is_drawn, planned_faults, planned_faults_with_store};
use super::share_consumers::{ShareConsumers, TARGET_CONFIG};
use super::transient_topics::TransientTopics;
use crate::support::chaos_workload::{Group, Producers, Target};
use crate::support::downgrade::upgrade_and_downgrade;
use crate::support::metadata_check::{MetadataCheck, log_dirs_agree};
use crate::support::replica_files::{joined, same};
use crate::tiering::fixture::local_bytes;

const TOPIC: &str = "chaos";

/// The steps that have panicked. Later steps still run, so that a failure shows whether anything was lost.
#[derive(Default)]
struct Failures(Vec<&'static str>);

impl Failures {
    fn step<T>(&mut self, name: &'static str, step: impl FnOnce() -> T) -> Option<T> {
        catch_unwind(AssertUnwindSafe(step)).inspect_err(|_| self.0.push(name)).ok()
    }
}

/// The clients of a run. Each workload includes those before it.
#[derive(Clone, Copy, PartialEq)]
enum Workload {
    Groups,
    /// Transactions and share groups.
    Queues,
}

/// Runs `faults` under the workload. They are given a check that counts the acknowledged records.
fn survive(
    mut world: World,
    seed: u64,
    workload: Workload,
    faults: impl FnOnce(&mut World, &dyn Fn() -> u64),
) {
    world.create(TOPIC);
    let target =
        Target { bootstrap: world.bootstrap.clone(), topic: TOPIC.to_owned(), partitions: PARTITIONS };
    let addresses: Vec<_> = world.servers.iter().map(|server| server.addresses().kafka).collect();
    let transactions = (workload == Workload::Queues).then(|| CompactedTransactions::start(&mut world));
    let mut queues = Vec::new();
    if workload == Workload::Queues {
        for (topic, target) in [(TOPIC, "dlq.chaos"), (compacted_transactions::TOPIC, "dlq.ledger")] {
            world.create_with(target, &[TARGET_CONFIG]);
            queues.push(ShareConsumers::start(&world.bootstrap, topic, target, 23));
        }
    }
    let truth = MetadataCheck::watch(&addresses, TOPIC);
    let producers = Producers::start(&target, Some(world.logs()));
    let groups = ["classic", "consumer"].map(|protocol| Group::start(&target, protocol, seed));
    let transient = is_drawn().then(|| TransientTopics::start(&world.bootstrap, seed));
    let moves = is_drawn().then(|| Moves::start(addresses.clone(), seed));
    let progress = || {
        producers.assert_unharmed();
        transactions.iter().for_each(CompactedTransactions::assert_unharmed);
        queues.iter().for_each(ShareConsumers::assert_unharmed);
        producers.acknowledged()
    };
    let mut failures = Failures::default();
    failures.step("the faults", || faults(&mut world, &progress));
    failures.step("the moves", || moves.map(Moves::end));
    failures.step("healing", || world.heal());
    failures.step("the transient topics", || transient.map(|topics| topics.end(&world)));
    let ends = failures.step("the records", || producers.end());
    failures.step("the transactions", || transactions.map(CompactedTransactions::end));
    failures.step("the groups", || ends.map(|ends| groups.map(|group| group.end(&ends))));
    failures.step("the share groups", || queues.into_iter().for_each(ShareConsumers::end));
    failures.step("the metadata", || truth.end_after_disk_faults(&world.harmed_disks));
    failures.step("the replicas", || {
        world.wait_in_sync();
        if world.is_tiered() {
            let is_evicted = || world.servers.iter().all(|server| local_bytes(server, TOPIC) == 0);
            return eventually("all replicas have evicted everything", is_evicted);
        }
        log_dirs_agree(&world.servers, TOPIC, PARTITIONS as usize);
        eventually("all replicas are the same, byte by byte", || {
            let copies: Vec<_> = world.servers.iter().map(|server| joined(segments(server, TOPIC))).collect();
            same(&copies, PARTITIONS as usize)
        });
    });
    count_moves(&world);
    assert!(failures.0.is_empty(), "failed, as reported above: {}", failures.0.join(", "));
}

/// Tells the report how many moves the balancer has begun.
fn count_moves(world: &World) {
    for file in world.servers.iter().filter_map(|server| server.log_file.as_ref()) {
        let log = std::fs::read(file).expect("a server's log");
        let moves = String::from_utf8_lossy(&log).matches("the balancer moves a partition").count();
        eprintln!("chaos: {moves} moves in {}", file.display());
        loggos_seeds::reached("moved by the balancer", moves as u64);
    }
}

fn chaos(servers: usize) {
    let Some(world) = World::make(servers) else { return };
    let (seed, events) = planned_faults(servers);
    let workload = if has_disk_faults() { Workload::Queues } else { Workload::Groups };
    survive(world, seed, workload, |world, progress| world.run(&events, progress));
}

#[test]
#[ignore = "minutes of faults: make chaos"]
fn chaos_of_three_servers_loses_nothing() {
    chaos(3);
}

#[test]
#[ignore = "minutes of faults: make chaos"]
fn chaos_of_five_servers_loses_nothing() {
    chaos(5);
}

#[test]
#[ignore = "minutes of faults: make chaos"]
fn chaos_of_tiered_topics_loses_nothing() {
    let Some(world) = World::tiered(3) else { return };
    let (seed, events) = planned_faults_with_store(3);
    survive(world, seed, Workload::Queues, |world, progress| {
        eventually("the cluster owns its store", || world.is_tiered());
        world.run(&events, progress);
    });
}

#[test]
#[ignore = "needs a released binary: make upgrades"]
fn upgrade_a_released_cluster_upgrades_one_server_at_a_time() {
    replace_under_load((0..3).map(|server| (server, binary())).collect());
}

#[test]
#[ignore = "needs a released binary: make upgrades"]
fn upgrade_of_two_of_three_servers_can_be_taken_back() {
    let Some(released) = released_binary() else { return };
    replace_under_load(upgrade_and_downgrade(&released, &[0, 1]));
}

#[test]
#[ignore = "needs a released binary: make upgrades"]
fn upgrade_of_all_servers_can_be_taken_back() {
    let Some(released) = released_binary() else { return };
    replace_under_load(upgrade_and_downgrade(&released, &[0, 1, 2]));
}

/// Starts three servers of the last release, and restarts one at a time with another binary.
fn replace_under_load(restarts: Vec<(usize, PathBuf)>) {
    let Some(world) = World::released(3) else { return };
    survive(world, 0, Workload::Queues, |world, progress| {
        let work = || {
            let goal = progress() + 3_000;
            eventually("the producers write", || progress() >= goal);
        };
        for (replaced, program) in restarts {
            work();
            let server = &mut world.servers[replaced];
            assert_eq!(server.stop(), Some(0), "a clean stop");
            server.binary = program;
            world.heal();
            // Each version takes over from the other after a crash too.
            for victim in [replaced, (replaced + 1) % 3] {
                work();
                world.servers[victim].kill();
                work();
                world.heal();
            }
        }
    });
}
