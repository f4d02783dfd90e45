//! One seed: faults at random, and then calm in which every record must arrive.

use std::sync::Arc;
use std::time::Duration;

use loggos_seeds::{Seeds, assert_bugs_are_caught};
use rand::RngExt;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::applications::{below, consume, produce, read, up_to};
use super::model::{BROKERS, Model, World};
use super::oracle::{Audience, Invariant, Oracle};
use super::simulate;
use crate::OffsetReset;
use crate::consumer::planted::{Bug, PLANTED};

const FAULTS: usize = 12;
const CALM: Duration = Duration::from_secs(120);

fn run(seed: u64, bug: Option<Bug>) -> Oracle {
    PLANTED.set(bug);
    simulate(seed, |world| async move {
        let mut tasks = JoinSet::new();
        let reset = [OffsetReset::Earliest, OffsetReset::Latest][below(&world, 2) as usize];
        // A recreated topic has no offsets, so `Latest` rightly makes a later member skip its records.
        let has_newcomers = reset == OffsetReset::Earliest || below(&world, 2) == 0;
        let has_recreations = reset == OffsetReset::Earliest || !has_newcomers;
        for slot in 0..=below(&world, 3) {
            tasks.spawn(consume(Arc::clone(&world), slot, reset, has_newcomers));
        }
        tasks.spawn(read(Arc::clone(&world)));
        sleep(Duration::from_secs(1)).await;
        let noise = [0.0, 0.01, 0.05][below(&world, 3) as usize];
        set_weather(&mut world.lock(), true, noise);
        let producer = tokio::spawn(produce(Arc::clone(&world)));
        for _ in 0..FAULTS {
            sleep(up_to(&world, 4000)).await;
            match below(&world, 30) {
                0 | 1 if has_recreations => recreate_topic(&world).await,
                _ => inject(&mut world.lock()),
            }
        }
        set_weather(&mut world.lock(), false, 0.0);
        let calm = async {
            producer.await.expect("no panic");
            end_of_stalls(&world).await;
            caught_up(&world).await;
            world.lock().paused = None;
            caught_up(&world).await;
        };
        let has_caught_up = timeout(CALM, calm).await.is_ok();
        assert!(tasks.try_join_next().is_none(), "an application has panicked");
        let model = &mut *world.lock();
        let behind = behind(model);
        model.oracle.require(has_caught_up, Invariant::Progress, || format!("unread: {behind:?}"));
        model.oracle.check_results(&model.logs);
        std::mem::take(&mut model.oracle)
    })
}

fn set_weather(model: &mut Model, is_stormy: bool, noise: f64) {
    model.is_stormy = is_stormy;
    model.noise = noise;
}

fn inject(model: &mut Model) {
    let index = model.rng.random_range(0..model.logs.len());
    let broker = model.rng.random_range(0..BROKERS);
    let until = Instant::now() + Duration::from_millis(model.rng.random_range(0..12_000));
    let silence = |model: &mut Model, name: String| {
        model.silent.entry(name).and_modify(|known| *known = until.max(*known)).or_insert(until);
    };
    match model.rng.random_range(0..10) {
        0 => model.logs[index].elect(broker, 0),
        1 | 2 => model.logs[index].elect(broker, model.rng.random_range(1..5)),
        3 => model.add_partition(),
        4 => model.coordinator = broker,
        5 => model.group.rotation += 1,
        6 => model.paused = model.paused.xor(Some(index as i32)),
        7 => silence(model, broker.to_string()),
        _ => {
            let owner = model.group.owner(&(model.topic_id, index as i32)).unwrap_or("producer").to_owned();
            silence(model, owner);
        }
    }
}

async fn end_of_stalls(world: &World) {
    let last = world.lock().silent.values().copied().max();
    sleep_until(last.unwrap_or_else(Instant::now)).await;
}

async fn recreate_topic(world: &World) {
    world.lock().logs.clear();
    world.lock().group.offsets.clear();
    sleep(up_to(world, [1, 3000][below(world, 2) as usize])).await;
    world.lock().create_topic();
}

/// The partitions that each audience has not read to their ends.
fn behind(model: &Model) -> Vec<(Audience, i32)> {
    let mut behind = Vec::new();
    for (index, log) in (0..).zip(&model.logs) {
        for audience in [Audience::Group, Audience::Reader] {
            if model.paused != Some(index) && model.oracle.frontier(audience, log) < log.end() {
                behind.push((audience, index));
            }
        }
    }
    behind
}

async fn caught_up(world: &World) {
    let is_over = |model: &Model| model.oracle.violation.is_some() || behind(model).is_empty();
    while !is_over(&world.lock()) {
        sleep(Duration::from_secs(1)).await;
    }
}

#[test]
fn nothing_is_skipped_and_no_partition_has_two_owners() {
    let seeds = Seeds::first(16);
    let processed = seeds.run(seeds.all(), |seed| {
        let oracle = run(seed, None);
        assert_eq!(oracle.violation, None);
        oracle.processed.len()
    });
    assert!(!seeds.has_defaults() || processed.iter().sum::<usize>() > 100 * processed.len());
}

#[test]
fn a_seed_replays_exactly() {
    assert_eq!(format!("{:?}", run(1, None)), format!("{:?}", run(1, None)));
}

#[test]
fn planted_bugs_are_found() {
    let bugs = [
        (Bug::AddedPartitionStartsAtItsEnd, Invariant::CommitFollowsProcessing, 4),
        (Bug::DeliveryContinuesAfterCorruption, Invariant::NothingSkipped, 1),
        (Bug::FetchOmitsLastEpoch, Invariant::NothingSkipped, 0),
        (Bug::PausedRecordsFillTheQueue, Invariant::Progress, 13),
        (Bug::RevocationIgnoresProcessing, Invariant::OneOwner, 1),
        (Bug::LeaseNeverEnds, Invariant::OneOwner, 0),
        (Bug::FetchOmitsTopicId, Invariant::NothingSkipped, 14),
    ];
    assert_bugs_are_caught(
        &bugs,
        |_| 0..500,
        |bug, invariant, seed| run(seed, Some(bug)).violation.is_some_and(|(broken, _)| broken == invariant),
    );
}
