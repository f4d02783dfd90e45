//! The course of a run: a time of faults, and then a calm in which everything must heal.

use loggos_protocol::ids::TransactionalId;
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::registry::transaction::{Outcome, Producer, TransactionRecord};
use loggos_registry::StoredTransaction;

use crate::history::Invariant;
use crate::job::{Instance, TIMEOUT_MS};
use crate::world::{BROKERS, PARTITIONS, Sim};
use crate::{broker, group};

const JOBS: [&str; 2] = ["first", "second"];
const FAULTS_MS: u64 = 20_000;
/// Longer than transactions and cached records live.
const CALM_MS: u64 = 60_000;

pub async fn scenario(sim: Sim) {
    // The first job's epochs are about to run out.
    let old = Producer::new(sim.serial() as i64, i16::MAX - sim.pick(1..12) as i16);
    let record = TransactionRecord::new(old, TIMEOUT_MS, sim.now().wall);
    sim.registry.borrow_mut().insert(JOBS[0].into(), StoredTransaction { record, version: 0 });
    sim.fault_rate.set(sim.pick(1..6));
    JOBS.into_iter().for_each(|id| sim.spawn(|sim| supervise(sim, id.into())));
    while sim.millis() < FAULTS_MS {
        sim.sleep(sim.pick(1..300)).await;
        inject(&sim);
    }
    sim.fault_rate.set(0);
    sim.sleep(CALM_MS).await;
    check_stable(&sim);
    let result = idle_and_abandon(&sim).await;
    sim.check(result == Ok(Outcome::Commit), Invariant::IdleProducerIsNotFenced, &result);
    (0..BROKERS).for_each(|index| broker::crash(&sim, index));
    sim.sleep(CALM_MS).await;
    check_stable(&sim);
}

fn inject(sim: &Sim) {
    let (victim, id) = (sim.index(BROKERS), TransactionalId::new(JOBS[sim.index(JOBS.len())]));
    match sim.pick(0..16) {
        0 => broker::crash(sim, victim),
        1 => sim.brokers[victim].borrow_mut().paused_until = sim.millis() + sim.pick(1..1500),
        2 => sim.partitions[sim.index(PARTITIONS)].borrow_mut().change_leader(sim),
        3 => sim.group.borrow_mut().guards = Default::default(),
        // A second process of a job, which makes a zombie of the first.
        4 => sim.spawn(|sim| async move { copy(&sim, id).await.unwrap_or_default() }),
        5..10 => sim.coordinator.set(victim),
        _ => sim.spawn(|sim| async move {
            let _ = group::fetch(sim, id).await;
        }),
    }
}

/// Restarts a job whenever it fails.
async fn supervise(sim: Sim, id: TransactionalId) {
    while sim.millis() < FAULTS_MS
        && let Err(code) = copy(&sim, id.clone()).await
    {
        if code == ErrorCode::PRODUCER_FENCED {
            sim.saw("fenced");
        }
        sim.sleep(sim.pick(1..500)).await;
    }
}

async fn copy(sim: &Sim, id: TransactionalId) -> Result<(), ErrorCode> {
    let mut instance = Instance::start(sim.clone(), id).await?;
    while sim.millis() < FAULTS_MS {
        instance.transact(Outcome::of(sim.pick(0..4) > 0)).await?;
    }
    Ok(())
}

/// A producer commits through one failover. Its successor commits, idles through another, commits again, and
/// dies in its next transaction.
async fn idle_and_abandon(sim: &Sim) -> Result<Outcome, ErrorCode> {
    let mut instance = Instance::start(sim.clone(), JOBS[0].into()).await?;
    let attempt = instance.begin();
    instance.write(attempt).await?;
    broker::crash(sim, sim.coordinator.get());
    let committed = instance.commit_once(attempt).await;
    sim.check(committed.is_ok(), Invariant::CommitAfterTakeover, &committed);

    let mut instance = Instance::start(sim.clone(), JOBS[0].into()).await?;
    for _ in 0..30 {
        let outcome = instance.transact(Outcome::Commit).await?;
        sim.check(outcome == Outcome::Commit, Invariant::NoAbortWithoutFaults, &sim.registry);
    }
    broker::crash(sim, sim.coordinator.get());
    sim.sleep(CALM_MS).await;
    let outcome = instance.transact(Outcome::Commit).await?;
    instance.write(instance.begin()).await?;
    Ok(outcome)
}

fn check_stable(sim: &Sim) {
    let are_finished = sim.registry.borrow().values().all(|stored| !stored.record.state.is_unfinished());
    let are_stable = sim.partitions.iter().all(|partition| partition.borrow().is_stable());
    sim.check(are_finished && are_stable, Invariant::EverythingBecomesStable, &sim.registry);
    for id in JOBS.map(TransactionalId::new) {
        match sim.group.borrow().stable_offset(&id) {
            Ok(offset) => sim.history.borrow_mut().check_copy(&id, offset),
            Err(code) => sim.check(false, Invariant::EverythingBecomesStable, &code),
        }
    }
}
