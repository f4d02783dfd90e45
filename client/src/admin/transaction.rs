//! Lists, describes and aborts transactions (KIP-664).

use std::collections::{BTreeMap, BTreeSet};

use loggos_boxed::boxed;
use loggos_protocol::acl::{Operation, Resource};
use loggos_protocol::ids::{
    BrokerId, Offset, ProducerEpoch, ProducerId, Timestamp, TopicPartition, TransactionalId,
};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::describe_producers_request::TopicRequest;
use loggos_protocol::kafka::messages::describe_producers_response::PartitionResponse;
use loggos_protocol::kafka::messages::describe_transactions_response::TransactionState;
use loggos_protocol::kafka::messages::write_txn_markers_request::{
    WritableTxnMarker, WritableTxnMarkerTopic,
};
use loggos_protocol::kafka::messages::{
    DescribeProducersRequest, DescribeTransactionsRequest, InitProducerIdRequest, ListTransactionsRequest,
    WriteTxnMarkersRequest,
};

use super::{Admin, BrokerAdmin, Results, only};
use crate::coordinator_link::Key;
use crate::error::ClientError;
use crate::wire::{check, indexes_by_topic, partition_of, wire_name, wire_text};

/// The states of a transaction that may hold consumers back.
pub const UNFINISHED_STATES: [&str; 3] = ["Ongoing", "PrepareCommit", "PrepareAbort"];

/// A transactional id in a list.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TransactionListing {
    /// The transactional id.
    pub id: TransactionalId,
    /// The broker that coordinates the id.
    pub coordinator: BrokerId,
    /// The producer id that the transactional id has now.
    pub producer_id: ProducerId,
    /// Kafka's name for the state of the id's latest transaction, such as `Ongoing`.
    pub state: String,
}

/// A transactional id as its coordinator describes it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TransactionDescription {
    /// The id with its coordinator, producer id and state.
    pub listing: TransactionListing,
    /// The producer's current epoch.
    pub producer_epoch: ProducerEpoch,
    /// The producer's `transaction.timeout.ms`.
    pub timeout_ms: i32,
    /// When the latest transaction began.
    pub started: Option<Timestamp>,
    /// The latest transaction's partitions that have no marker yet.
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
    /// The producer's latest epoch in the partition.
    pub producer_epoch: ProducerEpoch,
    /// The sequence number of the producer's last record.
    pub last_sequence: i32,
    /// The time of the producer's last write.
    pub last_timestamp: Timestamp,
    /// The coordinator epoch of the producer's last marker, or -1.
    pub coordinator_epoch: i32,
    /// The first offset of the producer's open transaction, if it has one.
    pub transaction_start: Option<Offset>,
}

impl Admin {
    /// The transactional ids that are in one of these states, or all if none is given. Sorted by id.
    #[boxed]
    pub async fn list_transactions(&self, states: &[&str]) -> Result<Vec<TransactionListing>, ClientError> {
        let mut found = BTreeMap::new();
        for listed in self.each_broker(|broker| broker.list_transactions(states, &[])).await?.into_values() {
            found.extend(listed?.into_iter().map(|listing| (listing.id.clone(), listing)));
        }
        Ok(found.into_values().collect())
    }

    /// Describes a transactional id.
    ///
    /// # Errors
    /// `Refused` with `TRANSACTIONAL_ID_NOT_FOUND` and others; `Unreachable`.
    #[boxed]
    pub async fn describe_transaction(
        &self,
        id: &TransactionalId,
    ) -> Result<TransactionDescription, ClientError> {
        let key = Key::Transaction(id.clone());
        let ids = std::slice::from_ref(id);
        self.on_coordinator(key, |broker| async move { only(broker.describe_transactions(ids).await?) }).await
    }

    /// Fences an id's producer and aborts its ongoing transaction, if it has one. Returns the description
    /// from before.
    ///
    /// # Errors
    /// As [`Admin::describe_transaction`].
    #[boxed]
    pub async fn fence_producer(&self, id: &TransactionalId) -> Result<TransactionDescription, ClientError> {
        // InitProducerId alone would create a mistyped id.
        let before = self.describe_transaction(id).await?;

        let request = &InitProducerIdRequest::default()
            .with_transactional_id(Some(wire_text(id.as_str()).into()))
            .with_transaction_timeout_ms(before.timeout_ms.min(self.timeout_ms()));
        self.on_coordinator(Key::Transaction(id.clone()), |broker| async move {
            let code = broker.call(request).await?.error_code;
            check(code, format_args!("fencing transactional id '{id}'"))
                .map_err(|error| error.needing(Operation::Write, Resource::transactional_id(id.as_str())))
        })
        .await?;
        Ok(before)
    }

    /// The active producers of these partitions.
    ///
    /// # Errors
    /// `UnknownPartition`, `NoLeader`, `Refused`, `Unreachable`.
    #[boxed]
    pub async fn describe_producers(
        &self,
        partitions: &[TopicPartition],
    ) -> Result<Vec<ActiveProducer>, ClientError> {
        let mut by_leader: BTreeMap<BrokerId, Vec<TopicPartition>> = BTreeMap::new();
        for partition in partitions {
            by_leader.entry(self.cluster.leader(partition).await?).or_default().push(partition.clone());
        }

        let mut producers = Vec::new();
        for (leader, partitions) in by_leader {
            for result in self.broker(leader).describe_producers(&partitions).await?.into_values() {
                producers.extend(result?);
            }
        }
        Ok(producers)
    }

    /// The open transactions in these partitions that no coordinator is going to end. The caller must be
    /// allowed to describe all transactional ids, or else healthy transactions are reported too.
    ///
    /// # Errors
    /// As [`Admin::describe_producers`].
    #[boxed]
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

    /// Aborts a hanging transaction in one partition, bypassing the coordinator. A transaction that is not
    /// hanging would lose its atomicity: use [`Admin::fence_producer`] for that.
    ///
    /// # Errors
    /// As [`Admin::describe_producers`].
    #[boxed]
    pub async fn abort_transaction(&self, open: &ActiveProducer) -> Result<(), ClientError> {
        let topic = WritableTxnMarkerTopic::default()
            .with_name(wire_name(&open.partition.topic))
            .with_partition_indexes(vec![open.partition.partition.raw()]);
        // A marker's default result is an abort.
        let marker = WritableTxnMarker::default()
            .with_producer_id(open.producer_id.raw().into())
            .with_producer_epoch(open.producer_epoch.raw())
            .with_coordinator_epoch(open.coordinator_epoch.max(0))
            .with_topics(vec![topic]);

        let leader = self.cluster.leader(&open.partition).await?;
        let response =
            self.broker(leader).call(&WriteTxnMarkersRequest::default().with_markers(vec![marker])).await?;

        let result = response
            .markers
            .iter()
            .flat_map(|marker| &marker.topics)
            .find_map(|topic| topic.partitions.first());
        let code = result.map_or(ErrorCode::UNKNOWN_SERVER_ERROR.raw(), |result| result.error_code);
        check(code, format_args!("aborting a transaction in {}", open.partition))
            .map_err(|error| error.needing(Operation::Alter, Resource::CLUSTER))
    }
}

impl BrokerAdmin<'_> {
    /// The transactional ids that this broker coordinates, filtered by state and by producer id. An empty
    /// filter selects all.
    #[boxed]
    pub async fn list_transactions(
        self,
        states: &[&str],
        producers: &[ProducerId],
    ) -> Result<Vec<TransactionListing>, ClientError> {
        let request = ListTransactionsRequest::default()
            .with_state_filters(states.iter().map(|state| wire_text(state)).collect())
            .with_producer_id_filters(producers.iter().map(|id| id.raw().into()).collect());
        let response = self.call(&request).await?;
        check(response.error_code, "listing transactions")?;

        let listings = response.transaction_states.iter().map(|listed| TransactionListing {
            id: TransactionalId::new(listed.transactional_id.as_str()),
            coordinator: self.id(),
            producer_id: ProducerId::new(listed.producer_id.0),
            state: listed.transaction_state.to_string(),
        });
        Ok(listings.collect())
    }

    /// Describes transactional ids that this broker coordinates.
    #[boxed]
    pub async fn describe_transactions(
        self,
        ids: &[TransactionalId],
    ) -> Result<Results<TransactionalId, TransactionDescription>, ClientError> {
        let ids = ids.iter().map(|id| wire_text(id.as_str()).into()).collect();
        let response = self.call(&DescribeTransactionsRequest::default().with_transactional_ids(ids)).await?;
        let results = response.transaction_states.iter().map(|found| {
            let id = TransactionalId::new(found.transactional_id.as_str());
            let result = check(found.error_code, format_args!("describing transactional id '{id}'"))
                .map_err(|error| error.needing(Operation::Describe, Resource::transactional_id(id.as_str())));
            (id.clone(), result.map(|()| description_of(id, self.id(), found)))
        });
        Ok(results.collect())
    }

    /// The active producers of partitions that this broker leads.
    #[boxed]
    pub async fn describe_producers(
        self,
        partitions: &[TopicPartition],
    ) -> Result<Results<TopicPartition, Vec<ActiveProducer>>, ClientError> {
        let topics = indexes_by_topic(partitions, |name, indexes| {
            TopicRequest::default().with_name(name).with_partition_indexes(indexes)
        });

        let mut results = Results::new();
        for topic in self.call(&DescribeProducersRequest::default().with_topics(topics)).await?.topics {
            for described in &topic.partitions {
                let partition = partition_of(&topic.name, described.partition_index);
                results.insert(partition.clone(), producers_in(&partition, described));
            }
        }
        Ok(results)
    }
}

fn description_of(
    id: TransactionalId,
    coordinator: BrokerId,
    found: &TransactionState,
) -> TransactionDescription {
    let partitions = found
        .topics
        .iter()
        .flat_map(|topic| topic.partitions.iter().map(|index| partition_of(&topic.topic, *index)));
    let producer_id = ProducerId::new(found.producer_id.0);
    let state = found.transaction_state.to_string();
    TransactionDescription {
        listing: TransactionListing { id, coordinator, producer_id, state },
        producer_epoch: ProducerEpoch::new(found.producer_epoch),
        timeout_ms: found.transaction_timeout_ms,
        started: (found.transaction_start_time_ms >= 0)
            .then_some(Timestamp::new(found.transaction_start_time_ms)),
        partitions: partitions.collect(),
    }
}

fn producers_in(
    partition: &TopicPartition,
    described: &PartitionResponse,
) -> Result<Vec<ActiveProducer>, ClientError> {
    check(described.error_code, format_args!("describing the producers of {partition}"))
        .map_err(|error| error.needing(Operation::Read, Resource::topic(partition.topic.as_str())))?;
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
