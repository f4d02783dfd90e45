//! A group consumer whose offsets are committed in a producer's transactions (KIP-447).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use loggos_protocol::ids::TopicPartition;

use super::group_offsets::GroupOffsets;
use super::heartbeat::{Command, Subscription};
use super::reconciler::Request;
use super::{GroupConsumer, Revocation};
use crate::Security;
use crate::config::{GroupConfig, Isolation, OffsetReset};
use crate::consumer::error::ConsumerError;
use crate::consumer::metrics::ConsumerMetrics;
use crate::consumer::prefetch::{Cursor, CursorState};
use crate::consumer::received::Received;

/// A consumer in a broker-run group that reads only committed records and never commits by itself. Its
/// offsets go into the transactions of a [`TransactionalProducer`](crate::TransactionalProducer). A
/// [`Pipeline`](crate::Pipeline) drives both.
#[derive(Debug)]
pub struct TransactionalConsumer(GroupConsumer);

impl TransactionalConsumer {
    /// A consumer that has joined nothing yet. It ignores `auto_commit` and `isolation`. Must be called
    /// within a tokio runtime.
    pub fn new(config: GroupConfig) -> Self {
        Self::with_security(config, Security::plaintext())
    }

    /// As [`new`](Self::new), with TLS and a login as `security` says.
    pub fn with_security(mut config: GroupConfig, security: Security) -> Self {
        config.auto_commit = None;
        config.fetch.isolation = Isolation::ReadCommitted;
        Self(GroupConsumer::start(config, None, security, true))
    }

    /// As [`GroupConsumer::subscribe`].
    pub async fn subscribe(&self, subscription: Subscription) -> Result<(), ConsumerError> {
        self.0.subscribe(subscription).await
    }

    /// As [`GroupConsumer::on_revoke`]. A hook that waits for the open transaction spares it the abort.
    pub async fn on_revoke<F>(
        &self,
        hook: impl FnMut(Revocation) -> F + Send + Sync + 'static,
    ) -> Result<(), ConsumerError>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.0.on_revoke(hook).await
    }

    /// As [`GroupConsumer::poll`].
    pub async fn poll(&mut self, count: usize, max_wait: Duration) -> Result<Vec<Received>, ConsumerError> {
        self.0.poll(count, max_wait).await
    }

    /// As [`GroupConsumer::assignment`].
    pub fn assignment(&self) -> BTreeSet<TopicPartition> {
        self.0.assignment()
    }

    /// As [`GroupConsumer::metrics`].
    pub fn metrics(&self) -> ConsumerMetrics {
        self.0.metrics()
    }

    /// The cursors that polls have moved since the last call.
    fn take_advanced(&mut self) -> Vec<Arc<Cursor>> {
        match &mut self.0.receiver.advanced {
            Some(advanced) => std::mem::take(advanced).into_values().collect(),
            None => Vec::new(),
        }
    }

    /// The offsets after all records that were polled since the last call or [`rewind`](Self::rewind).
    ///
    /// # Errors
    /// `NotAssigned` if one of those partitions was revoked meanwhile; `Closed`. Abort the transaction, and
    /// rewind.
    pub async fn take_offsets(&mut self) -> Result<GroupOffsets, ConsumerError> {
        let delivered = self.take_advanced();
        let offsets =
            delivered.iter().map(|cursor| (cursor.partition.clone(), cursor.progress().delivered)).collect();
        let identified = self
            .0
            .heartbeat
            .mailbox
            .call(|reply| Command::Request(Request::Identify(offsets, reply)))
            .await?;

        // Checked after the epoch is known: the broker would accept a later epoch for a partition that has
        // moved.
        match delivered.iter().find(|cursor| cursor.progress().state >= CursorState::Closed) {
            Some(cursor) => Err(ConsumerError::NotAssigned { partition: cursor.partition.clone() }),
            None => Ok(identified),
        }
    }

    /// Goes back to the committed offsets, or to where a partition without one started. Call it after an
    /// abort, until it succeeds.
    ///
    /// # Errors
    /// `Client`, which is mostly retriable; `Closed`.
    pub async fn rewind(&mut self) -> Result<(), ConsumerError> {
        let cursors = self.0.handle.prefetch.cursors();
        let committed =
            self.0.handle.committed(cursors.iter().map(|cursor| cursor.partition.clone()).collect()).await?;

        self.take_advanced();
        for cursor in cursors {
            // Without automatic commits, polling does not move `stored`: it is still where reading began.
            let start = cursor.progress().stored;
            let position = committed.get(&cursor.partition).copied().unwrap_or(start);
            if position.is_set() {
                cursor.update(|progress| progress.seek_with_epoch(position.offset, position.epoch));
            }

            // The aborted transaction may have had the start, which another lookup would not find again.
            if !committed.contains_key(&cursor.partition)
                && self.0.handle.prefetch.config.reset == OffsetReset::Latest
            {
                cursor.deliver_position();
            }
        }
        Ok(())
    }

    /// Leaves the group, which reassigns the partitions at once. It takes at most 10 s.
    ///
    /// # Errors
    /// As [`GroupConsumer::close`].
    pub async fn close(self) -> Result<(), ConsumerError> {
        self.0.close().await
    }

    /// As [`close`](Self::close), with another timeout.
    pub async fn close_within(self, timeout: Duration) -> Result<(), ConsumerError> {
        self.0.close_within(timeout).await
    }
}
