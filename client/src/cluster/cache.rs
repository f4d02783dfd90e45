//! Looks topics and leaders up in the cached metadata, after a refresh if they are missing or too old.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use loggos_boxed::boxed;
use loggos_protocol::ids::{BrokerId, PartitionId, TopicName, TopicPartition};
use loggos_protocol::kafka::ErrorCode;
use tokio::sync::watch;
use tokio::time::Instant;

use super::Cluster;
use crate::deadline::deadline_after;
use crate::error::ClientError;
use crate::metadata::{LeaderHint, Metadata, TopicMetadata};

/// How long an unknown topic is retried, because a new one may not have reached all brokers yet.
const UNKNOWN_TOPIC_TIMEOUT: Duration = Duration::from_secs(5);

impl Cluster {
    /// The cached metadata.
    pub fn known(&self) -> Arc<Metadata> {
        Arc::clone(&self.inner.metadata.lock())
    }

    /// Signals each change of the cached metadata.
    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.inner.changes.subscribe()
    }

    /// Applies leader hints (KIP-951), and returns the partitions whose leader has changed.
    pub(crate) fn apply_hints<'a>(
        &self,
        hints: impl Iterator<Item = LeaderHint<'a>>,
    ) -> BTreeSet<(&'a str, i32)> {
        let hints: Vec<_> = hints.filter(|hint| hint.leader >= 0 && self.known().accepts(hint)).collect();
        if hints.is_empty() {
            return BTreeSet::new();
        }

        // The signal may precede the change, because those that it wakes read the metadata under this lock.
        let mut known = self.inner.metadata.lock();
        self.inner.changes.send_replace(());
        let metadata = Arc::make_mut(&mut known);

        let mut moved = BTreeSet::new();
        for hint in hints {
            if metadata.apply_hint(&hint) {
                moved.insert((hint.topic, hint.partition));
            }
        }
        moved
    }

    /// A topic's metadata, from the cache unless that is too old.
    ///
    /// # Errors
    /// The broker's error code, after retries if it is retriable; `Unreachable`.
    #[boxed]
    pub async fn topic(&self, topic: &TopicName) -> Result<TopicMetadata, ClientError> {
        self.topic_until(topic, deadline_after(self.inner.config.request_timeout)).await
    }

    /// As [`topic`](Self::topic), with a deadline.
    #[boxed]
    pub async fn topic_until(
        &self,
        topic: &TopicName,
        deadline: Instant,
    ) -> Result<TopicMetadata, ClientError> {
        self.with_topic(topic, deadline).await?.require_topic(topic).cloned()
    }

    /// Metadata that has `topic`, from the cache unless that is too old.
    pub(crate) async fn with_topic(
        &self,
        topic: &TopicName,
        deadline: Instant,
    ) -> Result<Arc<Metadata>, ClientError> {
        let known = self.known();
        if known.require_topic(topic).is_ok() && !self.is_old(topic) {
            return Ok(known);
        }
        self.refresh_topic(topic, deadline).await
    }

    /// Refreshes until the metadata has `topic`. No error has an unknown outcome.
    #[boxed]
    pub(crate) async fn refresh_topic(
        &self,
        topic: &TopicName,
        deadline: Instant,
    ) -> Result<Arc<Metadata>, ClientError> {
        let unknown_deadline = deadline_after(UNKNOWN_TOPIC_TIMEOUT);
        let mut retry =
            self.retry("fetching metadata").read_only().when(ClientError::retriable).until(deadline);
        loop {
            let error = match retry.attempt(self.refresh(std::slice::from_ref(topic))).await {
                Ok(known) => match known.require_topic(topic) {
                    Ok(_) => return Ok(known),
                    Err(ClientError::Refused { code, .. }) => {
                        ClientError::of_topic(topic, code, self.inner.config.auto_create_topics)
                    }
                    Err(error) => error,
                },
                Err(error) if error.outcome_unknown() => ClientError::Unreachable { last: error.into() },
                Err(error) => error,
            };

            match error.code() {
                Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) if Instant::now() >= unknown_deadline => {
                    return Err(error);
                }
                Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION | ErrorCode::LEADER_NOT_AVAILABLE) => {
                    retry.poll_again(error, self.inner.config.retry_backoff).await?;
                }
                _ => retry.failed(error).await?,
            }
        }
    }

    /// The partitions of a topic; errors as [`topic`](Self::topic).
    #[boxed]
    pub async fn partitions(&self, topic: &TopicName) -> Result<Vec<PartitionId>, ClientError> {
        Ok(self.topic(topic).await?.partitions.into_keys().collect())
    }

    /// A partition's leader according to the cached metadata.
    ///
    /// # Errors
    /// As [`topic`](Self::topic); `UnknownPartition`, `NoLeader`.
    #[boxed]
    pub async fn leader(&self, partition: &TopicPartition) -> Result<BrokerId, ClientError> {
        let deadline = deadline_after(self.inner.config.request_timeout);
        self.with_topic(&partition.topic, deadline).await?.require_leader(partition)
    }
}
