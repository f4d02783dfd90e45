//! Finds bugs of `broker/config/src/planted.rs`. No seed is pinned, because any change of the server gives
//! each seed another course. A seed's plan stays, so the search skips the seeds that can't show a bug.

use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::plan::{Cleanup, Fault, Flush, Plan};
use crate::scenario;
use crate::world::World;

const ATTEMPTS: usize = 40;

/// Requires a run that fails with one of the `symptoms`.
fn find(bug: &'static str, can_show: impl Fn(&Plan) -> bool, symptoms: &[&str]) {
    let is_strict = |plan: &Plan| {
        plan.topics.iter().all(|topic| topic.flush != Flush::Lazy && topic.cleanup == Cleanup::Never)
    };
    // Further log directories, a life and a load make a run slower, and no bug needs them. A copy has no
    // idempotent producers.
    let worlds = (0..)
        .map(|seed| World::new(seed, false))
        .filter(|world| !world.plan.layout.has_several_log_dirs())
        .filter(|world| world.plan.life.is_empty() && world.plan.load.is_none())
        .filter(|world| world.plan.topics.iter().all(|topic| !topic.is_copy))
        .filter(|world| is_strict(&world.plan) && can_show(&world.plan));

    for (attempt, mut world) in worlds.take(ATTEMPTS).enumerate() {
        world.plan.planted_bug = Some(bug);
        let Err(panic) = catch_unwind(AssertUnwindSafe(|| scenario::run(&world))) else { continue };

        let message = panic.downcast_ref::<String>().map_or("", String::as_str);
        if symptoms.iter().any(|symptom| message.contains(symptom)) {
            eprintln!("{bug} was found after {attempt} other seeds");
            return;
        }
    }
    panic!("{ATTEMPTS} seeds have missed {bug}");
}

#[test]
#[ignore = "make planted"]
fn a_batch_that_is_never_served_is_found() {
    find("WithholdsLargeBatches", |plan| plan.founders == 1, &["gets no records"]);
}

#[test]
#[ignore = "make planted"]
fn a_batch_that_overtakes_another_is_found() {
    let can_show = |plan: &Plan| plan.founders == 1 && plan.faults == [Fault::FullDisk];
    find("IgnoresRefusedBatches", can_show, &["the oldest batch", "overtaken"]);
}

#[test]
#[ignore = "make planted"]
fn an_acknowledgement_before_the_flush_is_found() {
    find("CountsSentRecords", |plan| plan.founders == 3, &["but flushed on"]);
}

#[test]
#[ignore = "make planted"]
fn trust_in_a_replaced_directory_is_found() {
    let can_show = |plan: &Plan| plan.faults == [Fault::CopiedDirectory];
    find("TrustsAnyDirectory", can_show, &["has changed", "gone back"]);
}

fn has_ordered_queue(plan: &Plan) -> bool {
    plan.topics.iter().any(|topic| topic.is_ordered) && !plan.faults.contains(&Fault::WrongClock)
}

#[test]
#[ignore = "make planted"]
fn a_job_that_overtakes_another_of_its_key_is_found() {
    find("IgnoresKeys", has_ordered_queue, &["of its key"]);
}

#[test]
#[ignore = "make planted"]
fn a_lock_that_ends_with_its_leader_is_found() {
    find("SendsUnstoredLocks", |plan| plan.founders == 3 && has_ordered_queue(plan), &["of its key"]);
}

#[test]
#[ignore = "make planted"]
fn an_excerpt_that_lacks_a_record_is_found() {
    find("SendsWrongExcerpts", has_ordered_queue, &["lacks the acquired offset"]);
}
