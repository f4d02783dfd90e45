//! Waits until the cluster does what a healthy one must do.

use std::time::Duration;

use futures::future::join_all;

use super::cursor::EARLIEST;
use super::transactions::Protocol;
use super::{
    admin, consumer, dead_letters, divergence, groups, key_order, log_dirs, placement, producer, queue,
    routing, transactions,
};
use crate::kernel::agenda::Host;
use crate::oracle::PartitionId;
use crate::plan::{Cleanup, REDUNDANT, TopicPlan};
use crate::world::{LIVENESS_TIMEOUT, World};

/// Longer than any `loggos.balance.delay.ms`, and the moves that follow it.
const BALANCING_TIME: Duration = Duration::from_secs(4);

pub fn partitions(world: &World) -> Vec<(TopicPlan, PartitionId)> {
    world.oracle().histories.iter().map(|(id, history)| (history.topic.clone(), *id)).collect()
}

pub async fn write_everywhere(world: &World) {
    join_all(partitions(world).iter().map(|(topic, id)| producer::write_one(world, topic, *id))).await;
}

/// Returns once every partition has taken a record, and has served all its records.
pub async fn write_and_read_everywhere(world: &World) {
    join_all(partitions(world).iter().map(|(topic, id)| write_and_read(world, topic, *id))).await;
}

async fn write_and_read(world: &World, topic: &TopicPlan, partition: PartitionId) {
    producer::write_one(world, topic, partition).await;

    // A fault may delete a topic of its own meanwhile.
    while world.oracle().histories.contains_key(&partition) {
        if consumer::read_from_leader(world, topic, partition).await.is_some() {
            return;
        }
        world.pause(20..250).await;
    }
}

/// Requires that every partition takes a record, and that all replicas are in sync.
pub async fn await_recovery(world: &World) {
    // A log directory without replicas could stay offline unnoticed.
    if world.plan.layout.has_several_log_dirs() {
        for broker in world.members() {
            let online = world.retry(async || log_dirs::online(world, broker).await);
            world.require("all log directories to be online", LIVENESS_TIMEOUT, online).await;
        }
    }

    world.require("writes to resume", LIVENESS_TIMEOUT, write_everywhere(world)).await;
    let in_sync = world.retry(async || admin::healthy_replicas(world).await);
    world.require("all replicas to be in sync", LIVENESS_TIMEOUT, in_sync).await;

    if world.members().len() >= REDUNDANT {
        for (topic, id) in partitions(world).into_iter().filter(|(topic, _)| topic.replicas.is_none()) {
            world
                .require("a topic to finish its growth", LIVENESS_TIMEOUT, await_growth(world, &topic, id))
                .await;
        }
    }
}

/// Waits until a partition that took the default needs two replicas in sync, or is deleted.
async fn await_growth(world: &World, topic: &TopicPlan, partition: PartitionId) {
    while world.oracle().is_growing(partition) {
        if admin::grown(world, topic).await.is_some() {
            world.oracle().note_grown(partition);
        } else {
            world.pause(20..250).await;
        }
    }
}

/// Requires that the balancer gives each server its share, where nothing keeps it from that.
pub async fn await_balance(world: &World) {
    let plan = &world.plan;
    let members = world.members();
    let has_unfit_server = members.iter().any(|host| world.cluster().is_unfit(*host));
    if has_unfit_server || !plan.differences.zones.is_empty() {
        placement::watch(world, BALANCING_TIME).await;
        return;
    }

    // Evening out brings no partition back to a broker that it has left, until a broker comes or goes.
    let may_have_left = plan.is_storm && plan.faults.iter().any(|fault| fault.stalls_replicas());
    if admin::expected_factor(world, members.len()).is_some() && !may_have_left {
        let even = world.retry(async || admin::even_replicas(world).await);
        world.require("each server to get its share of the replicas", LIVENESS_TIMEOUT, even).await;
    }
}

/// Returns once a partition has taken a record, with this broker's replica in sync.
pub async fn write_through(world: &World, topic: &TopicPlan, partition: PartitionId, broker: Host) {
    let attempt = async || {
        producer::write_one(world, topic, partition).await;
        let metadata = routing::metadata(world, broker).await?;
        metadata.partition(partition)?.in_sync.contains(&broker).then_some(())
    };
    world.retry(attempt).await;
}

/// Requires that all moves between log directories end.
pub async fn await_moves(world: &World) {
    for broker in world.members() {
        let settled = world.retry(async || log_dirs::settled(world, broker).await);
        world.require("the moves between log directories", LIVENESS_TIMEOUT, settled).await;
    }
}

/// Requires that every replica serves every committed record.
pub async fn read_everything(world: &World) {
    let read_replicas = async || {
        let replicas = admin::healthy_replicas(world).await?;
        for broker in world.members() {
            let mut own = partitions(world);
            own.retain(|(_, id)| replicas.contains(&(*id, broker)));
            consumer::read_back(world, &own, broker).await?;
        }
        Some(())
    };
    world.require("every replica to serve its records", LIVENESS_TIMEOUT, world.retry(read_replicas)).await;
}

/// Requires that a transaction with offsets commits in each version of the protocol.
pub async fn commit_transactions(world: &World) {
    for topic in world.plan.topics.iter().filter(|topic| topic.has_transactions) {
        // This first sees what the faults have left, which the new transactions overwrite.
        let checked = world.retry(async || transactions::check_offsets(world, topic).await);
        world.require("a transactional group's offsets", LIVENESS_TIMEOUT, checked).await;

        for protocol in [Protocol::Version1, Protocol::Version2] {
            let committed = world.retry(async || transactions::commit_one(world, topic, protocol).await);
            world.require("a transaction with offsets", LIVENESS_TIMEOUT, committed).await;
        }
    }
}

/// Lets the cleaner finish, and then requires that each replica has each key's last record, or nothing of a
/// deleted key.
pub async fn check_compaction(world: &World) {
    let mut compacted = partitions(world);
    compacted
        .retain(|(topic, id)| topic.cleanup == Cleanup::Compaction && world.oracle().binding(*id).is_some());
    if !compacted.is_empty() {
        world.pause(0..4_000).await;
    }

    for (topic, id) in compacted {
        // Reads end at the last known record. One that nobody has acknowledged may be a key's successor.
        world.require("a write", LIVENESS_TIMEOUT, producer::write_one(world, &topic, id)).await;

        let read_tables = async || {
            let metadata = routing::any_metadata(world).await?;
            let partition = metadata.partition(id)?;
            // Only a leader reads from the tier.
            let brokers = if topic.is_tiered { vec![partition.leader?] } else { partition.in_sync.clone() };

            for broker in brokers {
                let first = consumer::read_table(world, &topic, id, broker).await?;
                let second = consumer::read_table(world, &topic, id, broker).await?;
                world.oracle().check_tables(id, [first, second]);
            }
            Some(())
        };
        world.require("a compacted partition's records", LIVENESS_TIMEOUT, world.retry(read_tables)).await;
    }
}

/// Requires a reason for each gap that any fetch has found.
pub fn check_removals(world: &World) {
    for (_, id) in partitions(world) {
        let Some(tombstones) = world.oracle().binding(id).map(|history| history.removed_tombstones()) else {
            continue;
        };
        world.oracle().check_removals(id);
        if tombstones > 0 {
            world.reach("compaction: a partition has lost tombstones");
        }
    }
}

pub async fn settle_groups(world: &World) {
    join_all(
        world
            .plan
            .topics
            .iter()
            .filter(|topic| topic.group.is_some())
            .map(|topic| groups::settle(world, topic)),
    )
    .await;
}

/// Requires that `retention.ms` deletes all records of a partition that gets no more.
pub async fn await_expiry(world: &World) {
    for (topic, id) in partitions(world).into_iter().filter(|(topic, _)| topic.cleanup == Cleanup::ByTime) {
        let Some(end) = world.oracle().binding(id).map(|history| history.end()) else { continue };
        let expired = world.retry(async || {
            let (cursor, _) = consumer::seek(world, &topic, id, EARLIEST).await?;
            (cursor.position >= end).then_some(())
        });
        world.require("records to expire", LIVENESS_TIMEOUT, expired).await;
        world.reach("retention: all records have expired");
    }
}

pub async fn drain_queues(world: &World) {
    for topic in world.plan.topics.iter().filter(|topic| topic.is_ordered) {
        key_order::switch_on(world, topic).await;
    }

    for (topic, id) in partitions(world).into_iter().filter(|(topic, _)| topic.is_queue) {
        let drained = async {
            while !world.oracle().histories[&id].is_all_delivered() {
                queue::work(world, &topic, id, queue::Manner::Steady).await;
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
