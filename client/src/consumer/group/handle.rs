//! The part of a group consumer that other tasks and hooks can use.

use std::collections::BTreeSet;
use std::sync::Arc;

use loggos_boxed::boxed;
use loggos_protocol::ids::{Offset, TopicPartition};
use loggos_protocol::kafka::ErrorCode;
use tokio::time::Instant;

use super::heartbeat::Command;
use super::reconciler::Request;
use super::requests::is_transient;
use crate::consumer::error::ConsumerError;
use crate::consumer::mailbox::{Mailbox, Reply};
use crate::consumer::metrics::ConsumerMetrics;
use crate::consumer::prefetch::{Cursor, Offsets, Positions, Prefetch, check_committed};
use crate::deadline::deadline_after;
use crate::simple::OffsetSpec;

/// Commits, seeks and pauses for a [`GroupConsumer`](crate::GroupConsumer) while another task polls it. It
/// does not keep the consumer in its group. Each method fails as the consumer's method of that name does.
#[derive(Clone, Debug)]
pub struct GroupHandle {
    pub(super) prefetch: Arc<Prefetch>,
    pub(super) mailbox: Mailbox<Command<Request>>,
}

impl GroupHandle {
    /// Commits the records that were delivered before the consumer's latest poll. In a rebalance's revoke
    /// hook, those are all records of the revoked partitions.
    #[boxed]
    pub async fn commit(&self) -> Result<(), ConsumerError> {
        // The polling task may still be working on what its latest poll has delivered.
        self.prefetch.store(|progress| progress.processed);
        self.commit_stored(self.prefetch.cursors()).await
    }

    /// As [`GroupConsumer::commit_offsets`](crate::GroupConsumer::commit_offsets).
    #[boxed]
    pub async fn commit_offsets(&self, offsets: Offsets) -> Result<(), ConsumerError> {
        let cursors = self.prefetch.store_offsets(&offsets)?;
        self.commit_stored(cursors.clone()).await?;
        // A commit leaves out the partitions that were released meanwhile, and still succeeds.
        check_committed(&cursors)
    }

    /// As [`GroupConsumer::seek`](crate::GroupConsumer::seek).
    #[boxed]
    pub async fn seek(&self, partition: &TopicPartition, spec: OffsetSpec) -> Result<Offset, ConsumerError> {
        let cursor = self.prefetch.cursor(partition)?;
        let offset = self.prefetch.consumer.offset(partition, spec).await?;
        cursor.seek(offset);
        Ok(offset)
    }

    /// Stops fetching and delivering a partition until it is resumed.
    pub fn pause(&self, partition: &TopicPartition) -> Result<(), ConsumerError> {
        let cursor = self.prefetch.cursor(partition)?;
        cursor.update(|progress| progress.is_paused = true);
        Ok(())
    }

    /// Resumes a paused partition.
    pub fn resume(&self, partition: &TopicPartition) -> Result<(), ConsumerError> {
        let cursor = self.prefetch.cursor(partition)?;
        cursor.update(|progress| progress.is_paused = false);
        Ok(())
    }

    /// The consumer's counters and its lag.
    pub fn metrics(&self) -> ConsumerMetrics {
        self.prefetch.metrics()
    }

    pub(super) async fn commit_stored(&self, cursors: Vec<Arc<Cursor>>) -> Result<(), ConsumerError> {
        self.commit_stored_until(cursors, self.request_deadline()).await
    }

    /// Gives up at `deadline`, or at the request timeout if that is earlier.
    pub(super) async fn commit_stored_until(
        &self,
        mut cursors: Vec<Arc<Cursor>>,
        deadline: Instant,
    ) -> Result<(), ConsumerError> {
        cursors.retain(|cursor| cursor.progress().uncommitted().is_some());
        if cursors.is_empty() && !self.mailbox.is_closed() {
            return Ok(());
        }

        // The request holds cursors, which the member's task reads at each attempt. So a retry neither writes
        // an outdated offset, nor one of a partition that the member has released.
        let deadline = deadline.min(self.request_deadline());
        self.retrying("committing offsets", deadline, |reply| Request::Commit(cursors.clone(), reply)).await
    }

    #[boxed]
    pub(super) async fn committed(
        &self,
        partitions: BTreeSet<TopicPartition>,
    ) -> Result<Positions, ConsumerError> {
        let request = |reply| Request::Committed(partitions.clone(), reply);
        self.retrying("fetching committed offsets", self.request_deadline(), request).await
    }

    fn request_deadline(&self) -> Instant {
        deadline_after(self.prefetch.consumer.cluster().config().request_timeout)
    }

    /// The retries wait here, so that the member's task sends heartbeats in between.
    async fn retrying<T>(
        &self,
        operation: &'static str,
        deadline: Instant,
        request: impl Fn(Reply<T>) -> Request,
    ) -> Result<T, ConsumerError> {
        let attempt = || async {
            match self.mailbox.call(|reply| Command::Request(request(reply))).await {
                Err(ConsumerError::Client(error)) => Err(error),
                other => Ok(other),
            }
        };

        let retry = self.prefetch.consumer.cluster().retry(operation).until(deadline);
        retry
            .when(|error| is_transient(error) && error.code() != Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION))
            .run(attempt)
            .await?
    }
}
