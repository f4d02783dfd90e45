//! Sends requests to other brokers. Concurrent requests never share a connection, because a connection's
//! responses come in order. A request that waits for a transaction marker must not block the WriteTxnMarkers
//! request that delivers it.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use loggos_boxed::boxed;
use loggos_client::ClientError;
use loggos_client::connection::Connection;
use loggos_protocol::ids::{BrokerId, PartitionId, TopicPartition};
use loggos_protocol::kafka::messages::{DescribeLogDirsRequest, DescribeLogDirsResponse};
use loggos_protocol::kafka::{ErrorCode, KafkaRequest, StrBytes, messages, produce};
use loggos_protocol::registry::transaction::Participant;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::controller::LogDirsSource;
use crate::dialer::{Dialer, LinkSymptom};
use crate::metadata::{ClusterView, Metadata, TopicView};

/// How long connecting to another broker may take, and how long that broker may then send nothing before the
/// request fails.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// If a request to another broker takes this long, the network path to that broker is reported as suspect,
/// and gets tested.
const SUSPECT_AFTER: Duration = Duration::from_millis(750);

const PRODUCE_VERSION: i16 = 9;
/// How much longer than a Produce request's own timeout this broker waits, so that the leader's response has
/// time to arrive.
const PRODUCE_MARGIN: Duration = Duration::from_millis(500);

#[derive(Debug, thiserror::Error)]
pub enum PeerError {
    #[error("the broker is not registered or doesn't respond")]
    NoResponse,
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error("{0}")]
    Rejected(ErrorCode),
}

/// A pool of connections to other brokers. Each request in flight has its own connection, which is reused
/// afterwards.
pub struct BrokerConnectionPool {
    dialer: Dialer,
    metadata: Metadata,
    idle: Mutex<HashMap<BrokerId, Vec<Connection>>>,
}

impl BrokerConnectionPool {
    pub fn new(dialer: Dialer, metadata: Metadata) -> Self {
        Self { dialer, metadata, idle: Mutex::default() }
    }

    /// Sends a request to another broker; `None` if that fails. Gives up as soon as that broker's
    /// registration in ZooKeeper ends, or the cluster finds that the network path between the two brokers is
    /// faulty.
    pub async fn call<T: KafkaRequest>(
        &self,
        broker: BrokerId,
        request: &T,
        version: i16,
    ) -> Option<T::Response> {
        let result = self.call_within(broker, request, version, CALL_TIMEOUT).await;
        result
            .inspect_err(|error| tracing::debug!(%broker, %error, "a request to another broker failed"))
            .ok()
    }

    /// Sends one batch to a partition's leader, and waits until all in-sync replicas have it.
    #[boxed]
    pub async fn produce(
        &self,
        topic: &TopicView,
        partition: PartitionId,
        batch: Bytes,
        timeout: Duration,
    ) -> Result<(), PeerError> {
        let leader = topic.partitions.get(&partition).ok_or(PeerError::NoResponse)?.leader;
        let target = TopicPartition::new(topic.name.clone(), partition);
        let request = produce::request([(&target, batch)], timeout);

        let response = self.call_within(leader, &request, PRODUCE_VERSION, timeout + PRODUCE_MARGIN).await?;
        let result = produce::only_result(response).ok_or(PeerError::NoResponse)?;
        ErrorCode::new(result.error_code).ok().map_err(PeerError::Rejected)
    }

    async fn call_within<T: KafkaRequest>(
        &self,
        broker: BrokerId,
        request: &T,
        version: i16,
        timeout: Duration,
    ) -> Result<T::Response, PeerError> {
        let epoch_in = |view: &ClusterView| view.brokers.get(&broker).map(|known| known.epoch);
        let epoch = epoch_in(&self.metadata.view()).ok_or(PeerError::NoResponse)?;
        // The cluster's metadata marks faulty network paths between brokers as cut. Give up only if the path
        // becomes cut during this call. A path that was cut before may still carry the call: with a wrong
        // MTU, for example, small requests get through.
        let is_cut = |view: &ClusterView| view.is_cut(self.dialer.me(), broker);
        let was_cut = is_cut(&self.metadata.view());
        let is_lost = |view: &ClusterView| epoch_in(view) != Some(epoch) || (is_cut(view) && !was_cut);

        let call = async {
            let idle = self.idle.lock().get_mut(&broker).and_then(Vec::pop);
            let connection = match idle.filter(|connection| !connection.is_broken()) {
                Some(connection) => connection,
                None => {
                    let opened = self.dialer.connect(broker, Instant::now() + timeout).await;
                    opened.inspect_err(|_| self.dialer.suspect(broker, LinkSymptom::NoConnection))?
                }
            };
            let response = connection.call_at(request, version, timeout).await?;
            self.idle.lock().entry(broker).or_default().push(connection);
            Ok(response)
        };
        let giving_up = async {
            if self.metadata.wait_for(SUSPECT_AFTER, is_lost).await.is_none() {
                self.dialer.suspect(broker, LinkSymptom::Silence);
                self.metadata.wait_for(Duration::MAX, is_lost).await;
            }
        };
        let result = tokio::select! {
            result = call => result,
            () = giving_up => Err(PeerError::NoResponse),
        };

        if result.is_err() {
            self.idle.lock().remove(&broker);
        }
        result
    }
}

impl LogDirsSource for BrokerConnectionPool {
    fn describe_log_dirs<'a>(
        &'a self,
        broker: BrokerId,
        request: &'a DescribeLogDirsRequest,
        version: i16,
    ) -> BoxFuture<'a, Option<DescribeLogDirsResponse>> {
        Box::pin(self.call(broker, request, version))
    }
}

/// Converts a transaction's partitions and groups to a request's list of topics with partition indexes,
/// keeping their order. A group is encoded as a special topic name.
pub(super) fn wire_topics<'a>(
    participants: impl Iterator<Item = &'a Participant>,
) -> Vec<(messages::TopicName, Vec<i32>)> {
    let mut topics: Vec<(messages::TopicName, Vec<i32>)> = Vec::new();
    for (topic, partition) in participants.map(Participant::to_wire) {
        match topics.last_mut() {
            Some((name, partitions)) if name.as_str() == topic => partitions.push(partition),
            _ => topics.push((messages::TopicName(StrBytes::from_string(topic)), vec![partition])),
        }
    }
    topics
}
