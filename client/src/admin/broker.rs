//! Batched calls to one broker, with a result per item. The retrying methods of [`Admin`] are built on them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use loggos_boxed::boxed;
use loggos_protocol::acl::{Operation, Resource};
use loggos_protocol::ids::{BrokerId, Offset, Timestamp, TopicPartition};
use loggos_protocol::kafka::messages::ListOffsetsRequest;
use loggos_protocol::kafka::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use loggos_protocol::kafka::{ErrorCode, KafkaRequest};

use super::Admin;
use crate::cluster::{Cluster, Lane};
use crate::config::Isolation;
use crate::connection::Connection;
use crate::error::ClientError;
use crate::wire::{by_topic, check, millis, partition_of};

/// The ListOffsets timestamp for the start of a partition.
pub const EARLIEST: Timestamp = Timestamp::new(-2);
/// The ListOffsets timestamp for the end of a partition.
pub const LATEST: Timestamp = Timestamp::new(-1);

/// A result for each item or broker of a batched call.
pub type Results<K, V> = BTreeMap<K, Result<V, ClientError>>;

/// Admin calls to one broker. They are not retried, and a call fails as a whole only if its request does.
#[derive(Clone, Copy, Debug)]
pub struct BrokerAdmin<'a> {
    cluster: &'a Cluster,
    /// `None` for any broker.
    pub(super) id: Option<BrokerId>,
    pub(super) timeout: Duration,
}

impl Admin {
    /// Batched calls to the broker `id`, which must be in the cached metadata.
    pub fn broker(&self, id: BrokerId) -> BrokerAdmin<'_> {
        BrokerAdmin::new(&self.cluster, Some(id))
    }

    /// Runs `call` on all live brokers in parallel. Fails only if the metadata can't be refreshed.
    pub async fn each_broker<'a, T, F: Future<Output = Result<T, ClientError>>>(
        &'a self,
        call: impl Fn(BrokerAdmin<'a>) -> F,
    ) -> Result<Results<BrokerId, T>, ClientError> {
        let ids: Vec<BrokerId> = self.cluster.refresh_all().await?.brokers.keys().copied().collect();
        let calls: Vec<F> = ids.iter().map(|id| call(self.broker(*id))).collect();
        Ok(ids.into_iter().zip(join_all(calls).await).collect())
    }
}

impl<'a> BrokerAdmin<'a> {
    pub(crate) fn new(cluster: &'a Cluster, id: Option<BrokerId>) -> Self {
        Self { cluster, id, timeout: cluster.config().request_timeout }
    }

    /// Replaces the cluster's request timeout.
    #[must_use]
    pub const fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// The broker's id.
    pub fn id(self) -> BrokerId {
        self.id.unwrap_or(BrokerId::NONE)
    }

    #[boxed]
    pub(crate) async fn connection(self) -> Result<Arc<Connection>, ClientError> {
        match self.id {
            Some(id) => self.cluster.connection(id, Lane::Control).await,
            None => self.cluster.any().await,
        }
    }

    /// Sends any request. Error codes in the response are left to the caller.
    pub async fn call<T: KafkaRequest>(self, request: &T) -> Result<T::Response, ClientError> {
        self.connection().await?.call(request, self.timeout).await
    }

    /// The offset and timestamp of the first record at or after `at`, which may be [`EARLIEST`] or
    /// [`LATEST`], in partitions that this broker leads. The offset is -1 where no record is that new.
    #[boxed]
    pub async fn list_offsets(
        self,
        partitions: &[TopicPartition],
        at: Timestamp,
        isolation: Isolation,
    ) -> Result<Results<TopicPartition, (Offset, Timestamp)>, ClientError> {
        let entry = ListOffsetsPartition::default().with_timestamp(at.raw());
        let topics = by_topic(
            partitions.iter().map(|id| (id, entry.clone().with_partition_index(id.partition.raw()))),
            |name, partitions| ListOffsetsTopic::default().with_name(name).with_partitions(partitions),
        );
        let request = ListOffsetsRequest::default()
            .with_replica_id((-1).into())
            .with_isolation_level(i8::from(isolation == Isolation::ReadCommitted))
            .with_topics(topics)
            .with_timeout_ms(millis(self.timeout));

        let mut results = Results::new();
        for topic in self.call(&request).await?.topics {
            for found in topic.partitions {
                let id = partition_of(&topic.name, found.partition_index);
                let result = check(found.error_code, format_args!("listing the offsets of {id}"))
                    .map_err(|error| error.needing(Operation::Describe, Resource::topic(id.topic.as_str())));
                let listed = (Offset::new(found.offset), Timestamp::new(found.timestamp));
                results.insert(id, result.map(|()| listed));
            }
        }
        Ok(results)
    }
}

/// The result of a batch of one. A response without it is an error too.
pub(crate) fn only<K, V>(results: Results<K, V>) -> Result<V, ClientError> {
    let missing = || Err(ClientError::refused("an empty response", ErrorCode::UNKNOWN_SERVER_ERROR));
    results.into_values().next().unwrap_or_else(missing)
}
