//! Detects from the other brokers' metadata that a silent broker has been replaced. Every wait for a specific
//! broker goes through here.

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use loggos_boxed::boxed;
use loggos_protocol::ids::{BrokerId, TopicName, TopicPartition};
use loggos_protocol::kafka::KafkaRequest;
use tokio::time::sleep;

use crate::cluster::Cluster;
use crate::connection::{Connection, Pending, Sent, decode};
use crate::error::{ClientError, ConnectionError};
use crate::metadata::Metadata;

/// The interval of metadata refreshes while a broker is silent.
pub const FAILOVER_CHECK: Duration = Duration::from_millis(200);
const REPLACED: &str = "another broker has replaced it";

impl Cluster {
    /// Resolves once `broker` leads none of `partitions`, and another leads some. Race it against a request
    /// that takes up to `usual`, since a stalled broker may never respond. Returns that request's error.
    #[boxed]
    pub async fn leader_replaced(
        &self,
        broker: BrokerId,
        partitions: &[&TopicPartition],
        usual: Duration,
    ) -> ClientError {
        let topics = || Vec::from_iter(partitions.iter().map(|at| at.topic.clone()).collect::<BTreeSet<_>>());
        let may_lead = |known: &Metadata| {
            let leaders = || partitions.iter().filter_map(|at| known.leader(&at.topic, at.partition));
            leaders().next().is_none() || leaders().any(|id| id == broker)
        };

        self.unless_replaced(std::future::pending::<()>(), usual, topics, may_lead).await;
        ClientError::Disconnected {
            address: format!("broker {broker}"),
            reason: ConnectionError::ClosedByClient(REPLACED),
        }
    }

    /// Waits for `work`, which normally takes `usual`. When it is late, `topics` are refreshed, and the
    /// result is `None` once the metadata fails `is_current`.
    pub(crate) async fn unless_replaced<F: Future>(
        &self,
        work: F,
        usual: Duration,
        topics: impl Fn() -> Vec<TopicName>,
        is_current: impl Fn(&Metadata) -> bool,
    ) -> Option<F::Output> {
        let mut work = pin!(work);
        let mut delay = usual.saturating_add(FAILOVER_CHECK);
        loop {
            let recheck = async {
                sleep(delay).await;
                self.refresh(&topics()).await
            };
            tokio::select! {
                biased;
                output = &mut work => return Some(output),
                metadata = recheck => if metadata.is_ok_and(|metadata| !is_current(&metadata)) {
                    return None;
                },
            }
            delay = FAILOVER_CHECK;
        }
    }

    /// Waits for a response as `unless_replaced` does. The connection to a replaced broker is closed, as it
    /// may never respond.
    pub(crate) async fn response_unless_replaced<T: KafkaRequest>(
        &self,
        connection: &Connection,
        pending: Pending<T>,
        usual: Duration,
        topics: impl Fn() -> Vec<TopicName> + Sync,
        is_current: impl Fn(&Metadata) -> bool + Sync,
    ) -> Result<T::Response, ClientError> {
        let frame = self.frame_unless_replaced(connection, pending.sent, usual, &topics, &is_current).await?;
        decode::<T>(frame, pending.version)
    }

    #[boxed]
    async fn frame_unless_replaced(
        &self,
        connection: &Connection,
        sent: Sent,
        usual: Duration,
        topics: &(dyn Fn() -> Vec<TopicName> + Sync),
        is_current: &(dyn Fn(&Metadata) -> bool + Sync),
    ) -> Result<Bytes, ClientError> {
        let response = self.unless_replaced(sent.response(), usual, topics, is_current).await;
        match response {
            Some(response) => response,
            None => Err(connection.disconnect(REPLACED)),
        }
    }
}
