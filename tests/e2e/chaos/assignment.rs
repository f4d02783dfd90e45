//! Reads and changes the replicas of a topic's partitions, through whichever broker responds.

use std::time::Duration;

use loggos_harness::wire::{Client, name};
use loggos_harness::{Server, eventually};
use loggos_planner::messages::{Pin, Request, TAG};
use loggos_protocol::kafka::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use loggos_protocol::kafka::messages::metadata_response::MetadataResponsePartition;
use loggos_protocol::kafka::messages::{AlterPartitionReassignmentsRequest, BrokerId};
use loggos_protocol::tiering::Tagged;

use crate::support::metadata_check::metadata;

const TIMEOUT: Duration = Duration::from_secs(5);

/// A topic's partitions with their replicas, the preferred leader first.
#[derive(Clone)]
pub(super) struct Assignment {
    topic: &'static str,
    partitions: Vec<(i32, Vec<BrokerId>)>,
}

impl Assignment {
    pub(super) fn read(servers: &[Server], topic: &'static str) -> Self {
        let mut found = None;
        eventually("a broker describes the topic", || {
            found = describe(servers, topic);
            found.is_some()
        });
        let partitions = found.into_iter().flatten().map(|one| (one.partition_index, one.replica_nodes));
        Self { topic, partitions: partitions.collect() }
    }

    /// The three replicas that each partition has after the balancer's move. Those that it removes come last.
    pub(super) fn after_moves(mut self) -> Self {
        self.partitions.iter_mut().for_each(|(_, replicas)| replicas.truncate(3));
        self
    }

    pub(super) fn without(mut self, broker: i32) -> Self {
        self.partitions.iter_mut().for_each(|(_, replicas)| replicas.retain(|id| id.0 != broker));
        self
    }

    pub(super) fn preferring(mut self, broker: i32) -> Self {
        self.partitions.iter_mut().for_each(|(_, replicas)| replicas.sort_by_key(|id| id.0 != broker));
        self
    }

    /// Returns when the controller has accepted the reassignment.
    pub(super) fn start(&self, servers: &[Server]) {
        let partitions = self.partitions.iter().map(|(index, replicas)| {
            ReassignablePartition::default()
                .with_partition_index(*index)
                .with_replicas(Some(replicas.clone()))
        });
        let topic =
            ReassignableTopic::default().with_name(name(self.topic)).with_partitions(partitions.collect());

        // Otherwise the balancer could move a partition that had these replicas already.
        let terms = Request::Reassign { pin: Pin::Set, throttle: None, sets_factor: false };
        let request = AlterPartitionReassignmentsRequest::default()
            .with_timeout_ms(4_000)
            .with_topics(vec![topic])
            .with_unknown_tagged_field(TAG, terms.to_bytes());

        eventually("the reassignment is accepted", || {
            clients(servers).filter_map(|mut client| client.try_call(0, &request).ok()).any(|response| {
                let mut results = response.responses.iter().flat_map(|topic| &topic.partitions);
                response.error_code == 0 && results.all(|partition| partition.error_code == 0)
            })
        });
    }

    /// Waits until the partitions have these replicas, and their preferred leaders lead.
    pub(super) fn wait(&self, servers: &[Server]) {
        eventually("the reassignment is complete", || {
            describe(servers, self.topic).is_some_and(|found| {
                found.into_iter().all(|one| {
                    one.replica_nodes.first() == Some(&one.leader_id)
                        && self.partitions.contains(&(one.partition_index, one.replica_nodes))
                })
            })
        });
    }
}

fn clients(servers: &[Server]) -> impl Iterator<Item = Client> {
    servers.iter().filter_map(|server| Client::try_connect(server.addresses().kafka, TIMEOUT).ok())
}

fn describe(servers: &[Server], topic: &str) -> Option<Vec<MetadataResponsePartition>> {
    clients(servers)
        .filter_map(|mut client| metadata(&mut client, topic).ok()?.topics.pop())
        .find(|topic| topic.error_code == 0)
        .map(|topic| topic.partitions)
}
