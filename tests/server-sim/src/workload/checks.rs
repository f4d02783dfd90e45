//! Waits until the cluster does what a healthy one must do.

use futures::future::join_all;

use super::{admin, consumer, dead_letters, divergence, log_dirs, producer, queue};
use crate::kernel::agenda::Host;
use crate::oracle::PartitionId;
use crate::plan::TopicPlan;
use crate::world::{LIVENESS_TIMEOUT, World};

pub fn partitions(world: &World) -> Vec<(TopicPlan, PartitionId)> {
    world.oracle().histories.iter().map(|(id, history)| (history.topic.clone(), *id)).collect()
}

pub async fn write_everywhere(world: &World) {
    join_all(partitions(world).iter().map(|(topic, id)| producer::write_one(world, topic, *id))).await;
}

/// Requires that every partition takes a record, and that all replicas are in sync.
pub async fn await_recovery(world: &World) {
    // A log directory without replicas could stay offline unnoticed.
    if world.plan.layout.has_several_log_dirs() {
        for broker in 0..world.plan.servers {
            let online = world.retry(async || log_dirs::online(world, broker).await);
            world.require("all log directories to be online", LIVENESS_TIMEOUT, online).await;
        }
    }

    world.require("writes to resume", LIVENESS_TIMEOUT, write_everywhere(world)).await;
    let in_sync = world.retry(async || admin::healthy_replicas(world).await);
    world.require("all replicas to be in sync", LIVENESS_TIMEOUT, in_sync).await;
}

/// Returns once a partition has taken a record, with this broker's replica in sync.
pub async fn write_through(world: &World, topic: &TopicPlan, partition: PartitionId, broker: Host) {
    let attempt = async || {
        producer::write_one(world, topic, partition).await;
        let replicas = admin::in_sync_replicas(world, partition, broker).await?;
        replicas.contains(&broker).then_some(())
    };
    world.retry(attempt).await;
}

/// Requires that all moves between log directories end.
pub async fn await_moves(world: &World) {
    for broker in 0..world.plan.servers {
        let settled = world.retry(async || log_dirs::settled(world, broker).await);
        world.require("the moves between log directories", LIVENESS_TIMEOUT, settled).await;
    }
}

/// Requires that every replica serves every committed record.
pub async fn read_everything(world: &World) {
    let read_replicas = async || {
        let replicas = admin::healthy_replicas(world).await?;
        for broker in 0..world.plan.servers {
            let mut own = partitions(world);
            own.retain(|(_, id)| replicas.contains(&(*id, broker)));
            consumer::read_back(world, &own, broker).await?;
        }
        Some(())
    };
    world.require("every replica to serve its records", LIVENESS_TIMEOUT, world.retry(read_replicas)).await;
}

pub async fn drain_queues(world: &World) {
    for (topic, id) in partitions(world).into_iter().filter(|(topic, _)| topic.is_queue) {
        let drained = async {
            while !world.oracle().histories[&id].is_all_delivered() {
                queue::work(world, &topic, id).await;
                world.pause(10..100).await;
            }
        };
        world.require("a queue to deliver every record", LIVENESS_TIMEOUT, drained).await;
    }
}

pub async fn await_dead_letters(world: &World) {
    for topic in world.plan.topics.iter().filter(|topic| topic.has_dead_letters) {
        let complete = world.retry(async || dead_letters::check(world, topic).await);
        world.require("a letter for every record that is given up", LIVENESS_TIMEOUT, complete).await;
    }
}

pub async fn probe_divergence(world: &World) {
    for (topic, id) in partitions(world) {
        let probed = world.retry(async || divergence::probe(world, &topic, id).await);
        world.require("a leader to validate epochs", LIVENESS_TIMEOUT, probed).await;
    }
}

pub async fn wake_waiting_fetches(world: &World) {
    for (topic, id) in partitions(world) {
        let woken = world.retry(async || consumer::await_new_record(world, &topic, id).await);
        world.require("a fetch at the end", LIVENESS_TIMEOUT, woken).await;
    }
}
