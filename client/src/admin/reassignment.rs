//! Leader elections on request, and partition reassignments.

use std::collections::BTreeMap;

use loggos_boxed::boxed;
use loggos_protocol::ids::{BrokerId, TopicPartition};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use loggos_protocol::kafka::messages::elect_leaders_request::TopicPartitions;
use loggos_protocol::kafka::messages::{
    self, AlterPartitionReassignmentsRequest, ElectLeadersRequest, ElectLeadersResponse,
    ListPartitionReassignmentsRequest,
};

use super::{Admin, BrokerAdmin};
use crate::error::ClientError;
use crate::wire::{by_topic, check_with, indexes_by_topic, millis, partition_of};

/// The type of a leader election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Election {
    /// Elects the first replica in the list.
    Preferred,
    /// Elects any live replica if no in-sync one is alive. Records may be lost.
    Unclean,
}

/// A reassignment in progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reassignment {
    /// All replicas of the partition, with those being added and removed.
    pub replicas: Vec<BrokerId>,
    /// The replicas being added.
    pub adding: Vec<BrokerId>,
    /// The replicas being removed.
    pub removing: Vec<BrokerId>,
}

/// The outcome for one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// The partition.
    pub partition: TopicPartition,
    /// The broker's error code for the partition.
    pub code: ErrorCode,
    /// The broker's error message.
    pub message: Option<String>,
}

impl Admin {
    /// Elects leaders for `partitions`, with an outcome for each.
    #[boxed]
    pub async fn elect_leaders(
        &self,
        partitions: &[TopicPartition],
        election: Election,
    ) -> Result<Vec<Outcome>, ClientError> {
        let topics = indexes_by_topic(partitions, |name, indexes| {
            TopicPartitions::default().with_topic(name).with_partitions(indexes)
        });
        let request = ElectLeadersRequest::default()
            .with_election_type(i8::from(election == Election::Unclean))
            .with_topic_partitions(Some(topics))
            .with_timeout_ms(self.timeout_ms());

        let code = |response: &ElectLeadersResponse| (response.error_code, None);
        let response = self.call("electing leaders", &request, code).await?;

        let results = response.replica_election_results.iter().flat_map(|topic| {
            topic.partition_result.iter().map(|result| Outcome {
                partition: partition_of(&topic.topic, result.partition_id),
                code: ErrorCode::new(result.error_code),
                message: result.error_message.as_ref().map(ToString::to_string),
            })
        });
        Ok(results.collect())
    }

    /// Reassigns partitions to the given replicas, with an outcome for each. `None` cancels a reassignment.
    #[boxed]
    pub async fn reassign(
        &self,
        moves: &BTreeMap<TopicPartition, Option<Vec<BrokerId>>>,
    ) -> Result<Vec<Outcome>, ClientError> {
        let entries = moves.iter().map(|(id, replicas)| {
            let replicas = replicas.as_ref().map(|ids| ids.iter().map(|id| id.raw().into()).collect());
            let entry = ReassignablePartition::default().with_partition_index(id.partition.raw());
            (id, entry.with_replicas(replicas))
        });
        let topics = by_topic(entries, |name, partitions| {
            ReassignableTopic::default().with_name(name).with_partitions(partitions)
        });
        let request = AlterPartitionReassignmentsRequest::default()
            .with_topics(topics)
            .with_timeout_ms(self.timeout_ms());

        let response = self.call("moving partitions", &request, error_of!()).await?;
        let results = response.responses.iter().flat_map(|topic| {
            topic.partitions.iter().map(|result| Outcome {
                partition: partition_of(&topic.name, result.partition_index),
                code: ErrorCode::new(result.error_code),
                message: result.error_message.as_ref().map(ToString::to_string),
            })
        });
        Ok(results.collect())
    }

    /// The reassignments in progress.
    #[boxed]
    pub async fn reassignments(&self) -> Result<BTreeMap<TopicPartition, Reassignment>, ClientError> {
        self.on_controller(BrokerAdmin::reassignments).await
    }
}

impl BrokerAdmin<'_> {
    /// The reassignments in progress.
    #[boxed]
    pub async fn reassignments(self) -> Result<BTreeMap<TopicPartition, Reassignment>, ClientError> {
        let request = ListPartitionReassignmentsRequest::default()
            .with_topics(None)
            .with_timeout_ms(millis(self.timeout));
        let response = self.call(&request).await?;
        check_with(response.error_code, response.error_message, "listing reassignments")?;

        let moving = response.topics.iter().flat_map(|topic| {
            topic.partitions.iter().map(|moving| {
                let reassignment = Reassignment {
                    replicas: brokers(&moving.replicas),
                    adding: brokers(&moving.adding_replicas),
                    removing: brokers(&moving.removing_replicas),
                };
                (partition_of(&topic.name, moving.partition_index), reassignment)
            })
        });
        Ok(moving.collect())
    }
}

fn brokers(ids: &[messages::BrokerId]) -> Vec<BrokerId> {
    ids.iter().map(|id| BrokerId::new(id.0)).collect()
}
