//! Transactions as an administrator handles them (KIP-664): what their coordinators and their partitions know, and how to abort one.

use std::collections::{BTreeMap, BTreeSet};

use loggos_protocol::ids::{
    BrokerId, Offset, PartitionId, ProducerEpoch, ProducerId, Timestamp, TopicName, TopicPartition,
    TransactionalId,
};
use loggos_protocol::kafka::messages::describe_producers_request::TopicRequest;
use loggos_protocol::kafka::messages::describe_producers_response::PartitionResponse;
use loggos_protocol::kafka::messages::write_txn_markers_request::{
    WritableTxnMarker, WritableTxnMarkerTopic,
};
use loggos_protocol::kafka::messages::{
    self, DescribeProducersRequest, DescribeTransactionsRequest, DescribeTransactionsResponse,
    InitProducerIdRequest, ListTransactionsRequest, WriteTxnMarkersRequest,
};
use loggos_protocol::kafka::{ErrorCode, KafkaRequest};

use super::Admin;
use super::coordinator::CoordinatorKey;
use crate::cluster::{Lane, wire_name, wire_text};
use crate::error::ClientError;

/// The states of a transaction that may hold consumers back.
pub const UNFINISHED_STATES: [&str; 3] = ["Ongoing", "PrepareCommit", "PrepareAbort"];

/// A transactional id in a list.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TransactionListing {
    /// The transactional id.
    pub id: TransactionalId,
    /// The broker that coordinates it.
    pub coordinator: BrokerId,
    /// Its current producer id.
    pub producer_id: ProducerId,
    /// Kafka's name for the state of its latest transaction, such as `Ongoing`.
    pub state: String,
}

/// A transactional id as its coordinator describes it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TransactionDescription {
    /// What a list shows of it.
    pub listing: TransactionListing,
    /// Its current epoch.
    pub producer_epoch: ProducerEpoch,
    /// The producer's `transaction.timeout.ms`.
    pub timeout_ms: i32,
    /// When its latest transaction began.
    pub started: Option<Timestamp>,
    /// That transaction's partitions that have no marker yet.
    pub partitions: Vec<TopicPartition>,
}

/// A producer as a partition's leader knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ActiveProducer {
    /// The partition.
    pub partition: TopicPartition,
    /// The producer's id.
    pub producer_id: ProducerId,
    /// Its latest epoch there.
    pub producer_epoch: ProducerEpoch,
    /// The sequence number of its last record.
    pub last_sequence: i32,
    /// The time of its last write.
    pub last_timestamp: Timestamp,
    /// The coordinator epoch of its last marker, or -1.
    pub coordinator_epoch: i32,
    /// The first offset of its open transaction, if it has one.
    pub transaction_start: Option<Offset>,
}

impl Admin {
    /// The transactional ids that are in one of these states, or all if none is given. Sorted by id.
    ///
    /// # Errors
    /// `Refused`, `Unreachable`.
    pub async fn list_transactions(&self, states: &[&str]) -> Result<Vec<TransactionListing>, ClientError> {
        let request = ListTransactionsRequest::default()
            .with_state_filters(states.iter().map(|state| wire_text(state)).collect());
        let mut found = BTreeMap::new();
        for &coordinator in self.cluster.refresh_all().await?.brokers.keys() {
            let response = self.call_broker(coordinator, &request).await?;
            ErrorCode::new(response.error_code)
                .ok()
                .map_err(|code| ClientError::refused("listing transactions", code))?;
            for listed in response.transaction_states {
                let id = TransactionalId::new(listed.transactional_id.as_str());
                let (producer_id, state) =
                    (ProducerId::new(listed.producer_id.0), listed.transaction_state.to_string());
                found.insert(id.clone(), TransactionListing { id, coordinator, producer_id, state });
            }
        }
        Ok(found.into_values().collect())
    }

    /// Describes a transactional id.
    ///
    /// # Errors
    /// `Refused` with `TRANSACTIONAL_ID_NOT_FOUND` and others; `Unreachable`.
    pub async fn describe_transaction(
        &self,
        id: &TransactionalId,
    ) -> Result<TransactionDescription, ClientError> {
        let request = DescribeTransactionsRequest::default()
            .with_transactional_ids(vec![wire_text(id.as_str()).into()]);
        let code = |response: &DescribeTransactionsResponse| {
            response
                .transaction_states
                .first()
                .map_or(ErrorCode::UNKNOWN_SERVER_ERROR.raw(), |state| state.error_code)
        };
        let what = format!("describing transactional id '{id}'");
        let (coordinator, response) =
            self.ask_coordinator(CoordinatorKey::Transaction(id), &what, &request, code).await?;
        let found = response.transaction_states.into_iter().next().unwrap_or_default();
        let partitions = found
            .topics
            .iter()
            .flat_map(|topic| topic.partitions.iter().map(|index| partition_of(&topic.topic, *index)));
        let (producer_id, state) =
            (ProducerId::new(found.producer_id.0), found.transaction_state.to_string());
        Ok(TransactionDescription {
            listing: TransactionListing { id: id.clone(), coordinator, producer_id, state },
            producer_epoch: ProducerEpoch::new(found.producer_epoch),
            timeout_ms: found.transaction_timeout_ms,
            started: (found.transaction_start_time_ms >= 0)
                .then_some(Timestamp::new(found.transaction_start_time_ms)),
            partitions: partitions.collect(),
        })
    }

    /// Fences an id's producer and aborts its ongoing transaction, if it has one. Returns the description from before.
    ///
    /// # Errors
    /// As [`Admin::describe_transaction`].
    pub async fn fence_producer(&self, id: &TransactionalId) -> Result<TransactionDescription, ClientError> {
        // InitProducerId alone would create a mistyped id.
        let before = self.describe_transaction(id).await?;
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(wire_text(id.as_str()).into()))
            .with_transaction_timeout_ms(before.timeout_ms.min(self.timeout_ms()));
        let what = format!("fencing transactional id '{id}'");
        self.ask_coordinator(CoordinatorKey::Transaction(id), &what, &request, |response| {
            response.error_code
        })
        .await?;
        Ok(before)
    }

    /// The producers that these partitions remember.
    ///
    /// # Errors
    /// `UnknownPartition`, `NoLeader`, `Refused`, `Unreachable`.
    pub async fn describe_producers(
        &self,
        partitions: &[TopicPartition],
    ) -> Result<Vec<ActiveProducer>, ClientError> {
        let mut by_leader: BTreeMap<BrokerId, BTreeMap<&TopicName, Vec<i32>>> = BTreeMap::new();
        for wanted in partitions {
            let leader = self.cluster.leader(wanted).await?;
            by_leader
                .entry(leader)
                .or_default()
                .entry(&wanted.topic)
                .or_default()
                .push(wanted.partition.raw());
        }
        let mut producers = Vec::new();
        for (leader, topics) in by_leader {
            let topics = topics.into_iter().map(|(name, ids)| {
                TopicRequest::default().with_name(wire_name(name)).with_partition_indexes(ids)
            });
            let request = DescribeProducersRequest::default().with_topics(topics.collect());
            for topic in self.call_broker(leader, &request).await?.topics {
                for described in &topic.partitions {
                    producers.extend(producers_in(&topic.name, described)?);
                }
            }
        }
        Ok(producers)
    }

    /// The open transactions in these partitions that no coordinator is going to end. The caller must be allowed to describe all
    /// transactional ids, or else healthy transactions are reported too.
    ///
    /// # Errors
    /// As [`Admin::describe_producers`].
    pub async fn find_hanging_transactions(
        &self,
        partitions: &[TopicPartition],
    ) -> Result<Vec<ActiveProducer>, ClientError> {
        let mut suspects = self.describe_producers(partitions).await?;
        suspects.retain(|producer| producer.transaction_start.is_some());
        if suspects.is_empty() {
            return Ok(suspects);
        }
        for listed in self.list_transactions(&UNFINISHED_STATES).await? {
            if suspects.iter().any(|open| open.producer_id == listed.producer_id) {
                let covered = self.describe_transaction(&listed.id).await?.partitions;
                suspects.retain(|open| {
                    open.producer_id != listed.producer_id || !covered.contains(&open.partition)
                });
            }
        }
        // Transactions that ended meanwhile are not hanging.
        let partitions: BTreeSet<_> = suspects.iter().map(|open| open.partition.clone()).collect();
        let mut still_open = self.describe_producers(&Vec::from_iter(partitions)).await?;
        still_open.retain(|now| {
            suspects.iter().any(|open| {
                (&open.partition, open.transaction_start) == (&now.partition, now.transaction_start)
            })
        });
        Ok(still_open)
    }

    /// Aborts a hanging transaction in one partition, bypassing the coordinator. A transaction that is not hanging would lose its
    /// atomicity: use [`Admin::fence_producer`] for that.
    ///
    /// # Errors
    /// As [`Admin::describe_producers`].
    pub async fn abort_transaction(&self, open: &ActiveProducer) -> Result<(), ClientError> {
        let topic = WritableTxnMarkerTopic::default()
            .with_name(wire_name(&open.partition.topic))
            .with_partition_indexes(vec![open.partition.partition.raw()]);
        let marker = WritableTxnMarker::default()
            .with_producer_id(open.producer_id.raw().into())
            .with_producer_epoch(open.producer_epoch.raw())
            .with_coordinator_epoch(open.coordinator_epoch.max(0))
            .with_topics(vec![topic]);
        let leader = self.cluster.leader(&open.partition).await?;
        let response =
            self.call_broker(leader, &WriteTxnMarkersRequest::default().with_markers(vec![marker])).await?;
        let result = response
            .markers
            .iter()
            .flat_map(|marker| &marker.topics)
            .find_map(|topic| topic.partitions.first());
        let code = result.map_or(ErrorCode::UNKNOWN_SERVER_ERROR, |result| ErrorCode::new(result.error_code));
        code.ok().map_err(|code| {
            ClientError::refused(format!("aborting a transaction in {}", open.partition), code)
        })
    }

    async fn call_broker<T: KafkaRequest>(
        &self,
        broker: BrokerId,
        request: &T,
    ) -> Result<T::Response, ClientError> {
        self.cluster
            .connection(broker, Lane::Control)
            .await?
            .call(request, self.cluster.config().request_timeout)
            .await
    }
}

fn partition_of(topic: &messages::TopicName, index: i32) -> TopicPartition {
    TopicPartition { topic: TopicName::new(topic.as_str()), partition: PartitionId::new(index) }
}

fn producers_in(
    topic: &messages::TopicName,
    described: &PartitionResponse,
) -> Result<Vec<ActiveProducer>, ClientError> {
    let partition = partition_of(topic, described.partition_index);
    let refused = |code| ClientError::refused(format!("describing the producers of {partition}"), code);
    ErrorCode::new(described.error_code).ok().map_err(refused)?;
    let producers = described.active_producers.iter().map(|state| ActiveProducer {
        partition: partition.clone(),
        producer_id: ProducerId::new(state.producer_id.0),
        producer_epoch: ProducerEpoch::new(i16::try_from(state.producer_epoch).unwrap_or(-1)),
        last_sequence: state.last_sequence,
        last_timestamp: Timestamp::new(state.last_timestamp),
        coordinator_epoch: state.coordinator_epoch,
        transaction_start: (state.current_txn_start_offset >= 0)
            .then_some(Offset::new(state.current_txn_start_offset)),
    });
    Ok(producers.collect())
}
