//! Switches a share group's order by key, and shows the oracle the jobs of its members.

use std::time::Duration;

use super::queue;
use crate::oracle::{History, Job};
use crate::plan::{Fault, TopicPlan};
use crate::world::{LIVENESS_TIMEOUT, World};

/// A crash doesn't end the locks of such a group, so they are short.
pub const LOCK: Duration = Duration::from_secs(2);
const ORDER: &str = "loggos.share.delivery.order";

/// Switches the order on while no fault keeps a broker from learning that, and begins the checks.
pub async fn switch_on(world: &World, topic: &TopicPlan) {
    let fetch_records_max = if world.one_in(3) { "1" } else { "10" };
    let configs = [
        (ORDER, "key".to_owned()),
        ("share.record.lock.duration.ms", LOCK.as_millis().to_string()),
        ("loggos.share.order.max.fetch.records", fetch_records_max.to_owned()),
    ];
    let configured = world.retry(async || queue::set_configs(world, topic, &configs).await);
    world.require("the order by key", LIVENESS_TIMEOUT, configured).await;

    world.sleep(Duration::from_millis(500)).await;
    restart_checks(world, topic, Some(world.now()));
}

/// In some runs, switches the order off and on amid the faults. Nobody knows which broker follows which then.
pub async fn switch(world: &World, topic: &TopicPlan) {
    if world.one_in(4) {
        world.pause(1_000..8_000).await;
        restart_checks(world, topic, None);
        world.reach("queue: the order is switched");

        for order in ["none", "key", "none", "key"] {
            queue::set_configs(world, topic, &[(ORDER, order.to_owned())]).await;
            world.pause(100..2_000).await;
        }
    }
    std::future::pending().await
}

fn restart_checks(world: &World, topic: &TopicPlan, since: Option<Duration>) {
    let mut oracle = world.oracle();
    for partition in oracle.partitions_of(topic) {
        if let Some(history) = oracle.binding(partition) {
            history.key_order.restart(since);
        }
    }
}

/// A member gets a record that it has requested at this time.
pub fn begin_job(world: &World, history: &mut History, job: Job, requested_at: Duration) {
    let now = world.now();
    // A response that comes after its lock has expired is a worker that outlasts its lock.
    if !history.key_order.covers(requested_at) || now >= job.deadline || history.may_be_deleted(job.offset) {
        return;
    }

    // A clock that is ahead shortens the stored locks, and a deleted record counts as finished.
    let has_wrong_clock = world.plan.faults.contains(&Fault::WrongClock);
    let deleted_end = history.requested_start;
    history.key_order.end_jobs(|job| has_wrong_clock || job.deadline <= now || job.offset < deleted_end);

    world.reach("queue: a job in its key's order");
    if let Some(breach) = history.key_order.begin_job(job) {
        panic!("{history}: {breach}");
    }
}
