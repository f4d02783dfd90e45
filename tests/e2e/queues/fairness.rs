//! Work reaches all members, and a limit falls on the group that uses it up.

use loggos_harness::share::{ACCEPT, Ack, Membership, REJECT, RELEASE, ack};
use loggos_harness::wire::name;
use loggos_harness::{Coordinator, cluster, eventually, until};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use loggos_protocol::kafka::messages::{AlterPartitionReassignmentsRequest, BrokerId};

use super::fixture::{Queue, attempt, values};
use crate::authorization::requests::{commit, metadata};

#[test]
fn a_group_config_makes_every_fetch_strict() {
    let queue = Queue::new("forced", &[("loggos.share.acquire.mode", "record_limit")]);
    queue.produce(0..100);
    let mut member = queue.join();
    member.limits.strict = false;
    assert_eq!(member.fetch(1).offsets(), [0]);
}

#[test]
fn a_backlog_in_one_partition_is_assigned_to_all_members() {
    let queue = Queue::with_topic("skewed", 3, &[], &[]);
    queue.produce(0..100);
    let mut first = queue.join();
    first.acquire(1);
    first.close();
    let mut members = [(); 6].map(|()| Membership::new(&queue.brokers, "skewed", "skewed"));
    members.iter_mut().for_each(Membership::join);
    eventually("each has the backlog", || {
        members.iter_mut().for_each(|member| assert_eq!(member.heartbeat(), ErrorCode::NONE));
        members.iter().all(|member| member.assigned.contains(&0))
    });
}

#[test]
fn a_group_that_uses_up_memory_and_share_partitions_stops_no_other() {
    let backoff = [("loggos.share.retry.backoff.ms", "600000")];
    let noisy =
        Queue::alone("noisy", &["loggos.share.state.max.bytes=4000", "loggos.group.offsets.max=2"], &backoff);
    let calm = Queue::on(&noisy.bootstrap, "calm", 1, &[], &backoff);
    let [mut failing, mut healthy] = [(&noisy, 50), (&calm, 1)].map(|(queue, failures)| {
        queue.produce(0..200);
        let mut member = queue.join();
        member.acquire(2 * failures);
        member.acknowledge(&[Ack {
            first: 0,
            last: 2 * failures as i64 - 1,
            types: [RELEASE, ACCEPT].repeat(failures),
        }]);
        member
    });
    assert_eq!((failing.poll(5).acquired, healthy.acquire(5)), (vec![], attempt(2..7, 1)));
    noisy.wait_for_finding("Group noisy has used up");
    assert!(!calm.cli("group describe calm").contains("too_many_waiting"));
    let response = calm.brokers.call_any(9, &commit("billing", "calm")).expect("a response");
    assert_eq!(response.topics[0].partitions[0].error_code, 0);
}

fn reassign(queue: &Queue, topic: &str, replicas: &[BrokerId]) {
    let partition = ReassignablePartition::default().with_replicas(Some(replicas.to_vec()));
    let moved = ReassignableTopic::default().with_name(name(topic)).with_partitions(vec![partition]);
    queue
        .brokers
        .call_any(0, &AlterPartitionReassignmentsRequest::default().with_topics(vec![moved]))
        .expect("a response");
    eventually("the replicas have moved", || {
        let found =
            &queue.brokers.call_any(12, &metadata(topic)).expect("a response").topics[0].partitions[0];
        found.replica_nodes == replicas && found.isr_nodes.len() == replicas.len()
    });
}

#[test]
fn locks_outlast_a_removed_replica_and_a_hanging_target_gets_one_letter_from_two_leaders_and_delays_no_other()
{
    let ensemble = Coordinator::start();
    // The target hangs only while its paused follower stays in the ISR.
    let options = ["--session-timeout-ms", "60000", "--set", "replica.lag.time.max.ms=600000"];
    let servers = cluster::brokers(&ensemble.address(), 3, &options);
    let queues = ["hanging", "healthy"].map(|name| Queue::on(&servers[0].bootstrap(), name, 1, &[], &[]));
    let ids = [0, 1, 2].map(|at| {
        until("the broker is known", || {
            let brokers = queues[0].brokers.call_any(12, &metadata("healthy")).ok()?.brokers;
            Some(
                brokers
                    .iter()
                    .find(|one| one.port == i32::from(servers[at].addresses().kafka.port()))?
                    .node_id,
            )
        })
    });
    let members = queues.each_ref().map(|queue| {
        reassign(queue, &queue.add_dead_letter_topic(1, true), &ids[..1]);
        reassign(queue, &queue.name, &ids[..1]);
        reassign(queue, &queue.name, &ids[..2]);
        queue.produce(0..1);
        let mut member = queue.join();
        member.acquire(1);
        reassign(queue, &queue.name, &ids[..1]);
        member
    });
    reassign(&queues[0], "dlq.hanging", &ids[..2]);
    servers[1].pause();
    for mut member in members {
        member.acknowledge(&[ack(0..=0, REJECT)]);
    }
    eventually("the other letter is written", || values(&queues[1].brokers.read("dlq.healthy", 0)) == ["0"]);
    servers[0].logs(&["can't write dead letters", "hanging"]);
    reassign(&queues[0], "hanging", &ids[2..]);
    servers[2].logs(&["can't write dead letters", "hanging"]);
    servers[1].resume();
    queues[0].wait_until_finished(1);
    assert_eq!(values(&queues[0].brokers.read("dlq.hanging", 0)), ["0"]);
}
