//! A transactional producer's requests to the coordinators of its id and of groups. Each is retried until
//! `max_block` has passed.

use std::time::Duration;

use loggos_protocol::acl::{Operation, Resource};
use loggos_protocol::ids::{GroupId, TopicPartition, TransactionalId};
use loggos_protocol::kafka::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use loggos_protocol::kafka::messages::{
    self, AddOffsetsToTxnRequest, AddPartitionsToTxnRequest, ApiVersionsRequest, EndTxnRequest,
    InitProducerIdRequest, TxnOffsetCommitRequest,
};
use loggos_protocol::kafka::{ErrorCode, KafkaRequest};
use loggos_protocol::registry::transaction::{Outcome, Producer};

use crate::cluster::Cluster;
use crate::consumer::GroupOffsets;
use crate::coordinator_link::{CoordinatorLink, Key};
use crate::error::ClientError;
use crate::wire::{millis, wire_name, wire_text};

/// The first version of ApiVersions that lists features.
const FEATURES_VERSION: i16 = 3;
/// Later versions of AddPartitionsToTxn are for brokers.
const ADD_PARTITIONS_VERSION: i16 = 3;
/// The pause while the last transaction's markers are written, as in Java's client.
const MARKERS_PAUSE: Duration = Duration::from_millis(20);
/// A `max_block` that only means "don't wait for buffer space" must still leave time for a response.
const BLOCK_MIN: Duration = Duration::from_secs(3);

/// The transaction protocol. Brokers infer it from the versions of the requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Protocol {
    /// The producer adds partitions and groups, and keeps its epoch (KIP-98).
    V1,
    /// Brokers add them, and each transaction ends with an epoch bump (KIP-890).
    V2,
}

impl Protocol {
    pub(super) const fn produce_version(self) -> i16 {
        match self {
            Self::V1 => 11,
            Self::V2 => 12,
        }
    }

    /// The version of EndTxn and TxnOffsetCommit.
    const fn version(self) -> i16 {
        match self {
            Self::V1 => 4,
            Self::V2 => 5,
        }
    }

    /// The newest protocol that the cluster has finalized.
    pub(super) async fn of(cluster: &Cluster) -> Result<Self, ClientError> {
        let request = ApiVersionsRequest::default()
            .with_client_software_name(wire_text("loggos"))
            .with_client_software_version(wire_text(env!("CARGO_PKG_VERSION")));
        let features = cluster.call_any(&request, Some(FEATURES_VERSION)).await?.finalized_features;

        let is_v2 = features
            .iter()
            .any(|feature| feature.name.as_str() == "transaction.version" && feature.max_version_level >= 2);
        Ok(if is_v2 { Self::V2 } else { Self::V1 })
    }
}

/// Whether a request may succeed later as it is.
pub(super) fn is_transient(error: &ClientError) -> bool {
    error.retriable() || error.code() == Some(ErrorCode::CONCURRENT_TRANSACTIONS)
}

#[derive(Debug)]
pub(super) struct Coordinators {
    pub id: TransactionalId,
    /// `NONE` before the first `init`.
    pub producer: Producer,
    pub protocol: Protocol,
    cluster: Cluster,
    timeout: Duration,
    max_block: Duration,
    /// The link for the id, and one for each group.
    links: Vec<CoordinatorLink>,
}

impl Coordinators {
    pub(super) const fn new(
        cluster: Cluster,
        id: TransactionalId,
        timeout: Duration,
        max_block: Duration,
    ) -> Self {
        Self {
            id,
            producer: Producer::NONE,
            protocol: Protocol::V1,
            cluster,
            timeout,
            max_block,
            links: Vec::new(),
        }
    }

    /// Gets the next epoch. The first call fences the id's earlier producers, and ends their transaction.
    pub(super) async fn init(&mut self) -> Result<(), ClientError> {
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(self.wire_id()))
            .with_transaction_timeout_ms(millis(self.timeout))
            .with_producer_id(self.producer.id.raw().into())
            .with_producer_epoch(self.producer.epoch.raw());

        let response = self
            .send(None, "getting a producer epoch", &request, i16::MAX, |response| response.error_code)
            .await?;
        self.producer = Producer::new(response.producer_id.0, response.producer_epoch);
        Ok(())
    }

    pub(super) async fn add_partition(&mut self, partition: &TopicPartition) -> Result<(), ClientError> {
        let topic = AddPartitionsToTxnTopic::default()
            .with_name(wire_name(&partition.topic))
            .with_partitions(vec![partition.partition.raw()]);
        let request = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(self.wire_id())
            .with_v3_and_below_producer_id(self.producer.id.raw().into())
            .with_v3_and_below_producer_epoch(self.producer.epoch.raw())
            .with_v3_and_below_topics(vec![topic]);

        let code = |response: &messages::AddPartitionsToTxnResponse| {
            let results =
                response.results_by_topic_v3_and_below.iter().flat_map(|topic| &topic.results_by_partition);
            first_error(results.map(|result| result.partition_error_code))
        };
        self.send(None, &format!("adding {partition}"), &request, ADD_PARTITIONS_VERSION, code)
            .await
            .map_err(|error| error.needing(Operation::Write, Resource::topic(partition.topic.as_str())))
            .map(drop)
    }

    pub(super) async fn send_offsets(&mut self, consumed: &GroupOffsets) -> Result<(), ClientError> {
        let what = format!("sending offsets of group '{}'", consumed.group);
        let group = messages::GroupId(wire_text(consumed.group.as_str()));
        if self.protocol == Protocol::V1 {
            let request = AddOffsetsToTxnRequest::default()
                .with_transactional_id(self.wire_id())
                .with_producer_id(self.producer.id.raw().into())
                .with_producer_epoch(self.producer.epoch.raw())
                .with_group_id(group.clone());
            self.send(None, &what, &request, i16::MAX, |response| response.error_code).await?;
        }

        let request = TxnOffsetCommitRequest::default()
            .with_transactional_id(self.wire_id())
            .with_producer_id(self.producer.id.raw().into())
            .with_producer_epoch(self.producer.epoch.raw())
            .with_group_id(group)
            .with_member_id(wire_text(&consumed.member))
            .with_generation_id_or_member_epoch(consumed.epoch)
            .with_group_instance_id(consumed.instance.as_deref().map(wire_text))
            .with_topics(consumed.request_topics());

        let code = |response: &messages::TxnOffsetCommitResponse| {
            first_error(
                response
                    .topics
                    .iter()
                    .flat_map(|topic| &topic.partitions)
                    .map(|partition| partition.error_code),
            )
        };
        self.send(Some(&consumed.group), &what, &request, self.protocol.version(), code).await.map(drop)
    }

    pub(super) async fn end(&mut self, outcome: Outcome) -> Result<(), ClientError> {
        let request = EndTxnRequest::default()
            .with_transactional_id(self.wire_id())
            .with_producer_id(self.producer.id.raw().into())
            .with_producer_epoch(self.producer.epoch.raw())
            .with_committed(outcome == Outcome::Commit);

        let what = if outcome == Outcome::Commit { "committing" } else { "aborting" };
        let response =
            self.send(None, what, &request, self.protocol.version(), |response| response.error_code).await?;
        if self.protocol == Protocol::V2 {
            self.producer = Producer::new(response.producer_id.0, response.producer_epoch);
        }
        Ok(())
    }

    fn wire_id(&self) -> messages::TransactionalId {
        wire_text(self.id.as_str()).into()
    }

    /// Sends a request to the coordinator of `group`, or else of the id. `code` finds the response's error.
    async fn send<T: KafkaRequest>(
        &mut self,
        group: Option<&GroupId>,
        what: &str,
        request: &T,
        max_version: i16,
        code: impl Fn(&T::Response) -> i16,
    ) -> Result<T::Response, ClientError> {
        let Self { id, cluster, links, max_block, .. } = self;
        let key = group.map_or_else(|| Key::Transaction(id.clone()), |group| Key::Group(group.clone()));
        let index = links.iter().position(|link| link.key == key).unwrap_or(links.len());
        if index == links.len() {
            links.push(CoordinatorLink::new(key));
        }
        let link = &mut links[index];

        let timeout = cluster.config().request_timeout;
        // A request whose response was lost is safe to repeat. It carries the same producer id and epoch, by
        // which the coordinator recognises it, and the first InitProducerId only bumps the epoch again.
        let mut retry =
            cluster.retry("a request of a transaction").within(BLOCK_MIN.max(*max_block)).refreshing(&[]);
        loop {
            let error = match retry.attempt(link.send(cluster, request, max_version, timeout)).await {
                Ok(response) => match ErrorCode::new(code(&response)) {
                    ErrorCode::NONE => return Ok(response),
                    code => {
                        let error = ClientError::refused(format!("{what} for transactional id '{id}'"), code);
                        let error = error.needing(Operation::Write, Resource::transactional_id(id.as_str()));
                        match group {
                            Some(group) => error.needing(Operation::Read, Resource::group(group.as_str())),
                            None => error,
                        }
                    }
                },
                Err(error) => error,
            };

            if error.code() == Some(ErrorCode::CONCURRENT_TRANSACTIONS) {
                retry.poll_again(error, MARKERS_PAUSE).await?;
            } else if error.code() == Some(ErrorCode::UNKNOWN_TOPIC_ID) {
                // The offsets are those of a deleted topic.
                return Err(error);
            } else {
                link.invalidate();
                retry.failed(error).await?;
            }
        }
    }
}

fn first_error(mut codes: impl Iterator<Item = i16>) -> i16 {
    codes.find(|code| *code != 0).unwrap_or(0)
}
