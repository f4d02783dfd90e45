//! Calls to other brokers. Each call has a connection of its own: responses come in order, and a request that
//! waits for a marker must not delay that marker.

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

/// How long connecting may take, and for how long the connection may then be silent.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// A call that takes this long triggers a probe of the link.
const SUSPECT_AFTER: Duration = Duration::from_millis(750);

const PRODUCE_VERSION: i16 = 9;
/// The time for a Produce response to arrive after the leader's own timeout.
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

/// A pool of connections. There are at most three per broker, one for each kind of request.
pub struct BrokerConnectionPool {
    dialer: Dialer,
    metadata: Metadata,
    idle: Mutex<HashMap<BrokerId, Vec<Connection>>>,
}

impl BrokerConnectionPool {
    pub fn new(dialer: Dialer, metadata: Metadata) -> Self {
        Self { dialer, metadata, idle: Mutex::default() }
    }

    /// Sends a request; `None` if that fails. Gives up as soon as the broker loses its registration, or its
    /// link is found to be bad.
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
        // Give up only if the link turns bad during the call. A link that was bad before may still carry the
        // call, since small requests pass despite a wrong MTU.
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

/// Participants as the topics and partitions of a request, in the same order.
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
