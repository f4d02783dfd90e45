//! Compaction on the simulated disk. `model` has the invariants: offsets stay contiguous, each key's latest
//! committed record stays, nothing deleted or aborted comes back, and a tombstone lasts for
//! `delete.retention.ms`.

mod model;
mod replica;
mod world;

use std::path::Path;

use loggos_log::LogError;
use loggos_protocol::ids::Offset;
use loggos_seeds::assert_bugs_are_caught;

use model::{DELETE_RETENTION_MS, Outcome, ensure, fetch, latest};
use replica::{Bug, LOG_PATH, has_file};
use world::{KEYS, World};

fn run(seed: u64, bug: Option<Bug>) -> Outcome {
    let mut world = World::new(seed, bug)?;
    (0..300).try_for_each(|_| world.step())?;
    world.catch_up()
}

/// A leader with so many batches and no open transaction.
fn filled(batches: usize, bug: Option<Bug>) -> Outcome<World> {
    let mut world = World::new(1, bug)?;
    (0..batches).try_for_each(|_| world.append())?;
    world.model.open.clone().into_keys().try_for_each(|producer| world.end_transaction(producer))?;
    world.wait(DELETE_RETENTION_MS);
    Ok(world)
}

fn crash_at_each_step(bug: Option<Bug>) -> Outcome {
    for step in 1.. {
        let World { leader, model, now, .. } = filled(20, bug)?;
        let bounds = leader.prepare(true, now)?;
        leader.crash_in(step);
        let _ = leader.clean(bounds, false, &mut |_| {});
        if !leader.disk.has_crashed() {
            return ensure(step > 12, "the pass did nothing");
        }
        let replica = leader.after_crash(step)?;
        model.check(&replica.log, now).map_err(|error| format!("step {step}: {error}"))?;
        ensure(
            !has_file(&replica.disk, ".cleaned") && !has_file(&replica.disk, ".swap"),
            "a file is left over",
        )?;
        replica.clean(replica.prepare(true, now)?, false, &mut |_| {})?;
        model.check(&replica.log, now)?;
    }
    Ok(())
}

#[test]
fn replicas_that_clean_by_themselves_keep_the_invariants() {
    let seeds = super::seeds(super::SEEDS);
    seeds.run(seeds.all(), |seed| run(seed, None).unwrap());
}

#[test]
fn a_crash_at_each_step_of_a_pass_loses_nothing() -> Outcome {
    crash_at_each_step(None)
}

#[test]
fn deliberate_bugs_are_found() {
    let bugs = [
        (Bug::HorizonIgnored, "a tombstone went early", 2),
        (Bug::StableOffsetIgnored, "the latest value is lost", 0),
        (Bug::LaggingReplicaIgnored, "a deleted key is back", 11),
    ];
    let breaks =
        |bug, violation, seed| run(seed, Some(bug)).is_err_and(|error| error.to_string() == violation);
    assert_bugs_are_caught(&bugs, |_| 0..60, breaks);
    let error = crash_at_each_step(Some(Bug::SwapNotSynced)).expect_err("a loss");
    assert!(error.to_string().contains("missing"), "{error}");
}

#[test]
fn with_more_keys_than_the_map_holds_the_size_still_follows_the_live_keys() -> Outcome {
    let mut world = filled(150, None)?;
    let mut backlogs = 0;
    while let Some(cleaned) = world.leader.clean(world.leader.prepare(true, world.now)?, true, &mut |_| {})? {
        backlogs += u32::from(cleaned.has_backlog());
        world.wait(DELETE_RETENTION_MS);
    }
    let read = world.model.check(&world.leader.log, world.now)?;
    assert!(backlogs > 10, "{backlogs}");
    assert_eq!(latest(read.iter()).len(), read.len(), "each key is there once");
    assert!(read.iter().all(|record| record.value.is_some() || record.offset.next() == world.model.end));
    assert!(world.leader.log.size() < u64::from(KEYS) * 200, "{}", world.leader.log.size());
    world.catch_up()
}

#[test]
fn a_slice_outlives_its_segment() -> Outcome {
    let World { leader, model, now, .. } = filled(40, None)?;
    let slice = leader.log.read(Offset::ZERO, model.end, (4096, true))?.ok_or("no slice")?;
    let before = slice.read()?;
    leader.clean(leader.prepare(true, now)?, false, &mut |_| drop(model.check(&leader.log, now).unwrap()))?;
    assert_eq!(slice.read()?, before);
    Ok(())
}

#[test]
fn a_truncation_or_retention_during_a_pass_cancels_it() -> Outcome {
    for (read, truncates) in (0..6).flat_map(|read| [(read, true), (read, false)]) {
        let World { leader, model, now, .. } = filled(30, None)?;
        let (log, mut reads) = (&leader.log, 0..);
        leader.clean(leader.prepare(true, now)?, false, &mut |_| match reads.next() {
            number if number != Some(read) => {}
            _ if truncates => log.truncate_to(Offset::new(9)).unwrap(),
            _ => assert!(log.retention().delete_records_before(model.end.plus(-1)).is_ok()),
        })?;
        assert!(log.size() <= 900, "removed records are back after read {read}");
        let restarted = leader.after_crash(read)?.log;
        assert_eq!((restarted.log_start(), restarted.log_end()), (log.log_start(), log.log_end()));
    }
    Ok(())
}

#[test]
fn corruption_is_reported_and_never_rewritten() -> Outcome {
    // In the first batch's offset, length and records.
    for position in [7, 9, 66] {
        let World { leader, now, .. } = filled(20, None)?;
        let (bounds, size) = (leader.prepare(true, now)?, leader.log.size());
        leader.disk.rot(&Path::new(LOG_PATH).join("00000000000000000000.log"), position);
        assert!(matches!(leader.clean(bounds, false, &mut |_| {}), Err(LogError::Corrupt { .. })));
        assert_eq!(leader.log.size(), size);
    }
    Ok(())
}

#[test]
fn a_follower_can_start_inside_a_batch() -> Outcome {
    let World { leader, follower, now, .. } = filled(20, None)?;
    let batches = fetch(&leader.log, Offset::ZERO, 900)?;
    let start =
        batches.iter().find(|batch| batch.header.record_count > 1).ok_or("no batch")?.header.last_offset();
    follower.log.restart_at(start)?;
    follower.log.append_as_follower(&batches, now)?;
    assert_eq!(fetch(&follower.after_crash(0)?.log, start, 1)?[0].header.base_offset, start);
    Ok(())
}
