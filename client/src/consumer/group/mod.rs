//! Members of groups that brokers run (KIP-848), and among them the usual consumer.
//!
//! | file | job |
//! |---|---|
//! | `heartbeat` | the task of every member |
//! | `reconciler` | starts, revokes and commits a [`GroupConsumer`]'s partitions |
//! | `hooks`, `handle` | the application's hooks, and what they and other tasks can call |
//! | `transactional`, `group_offsets` | a consumer whose offsets are committed in transactions |
//! | `membership` | a member that fetches its own records |
//! | `requests` | requests to the group coordinator |

mod group_offsets;
mod handle;
mod heartbeat;
mod hooks;
mod membership;
mod reconciler;
mod requests;
mod transactional;

use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::Stream;
use loggos_boxed::boxed;
use loggos_protocol::ids::{Offset, TopicPartition};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use self::heartbeat::{Command, Heartbeat};
use self::hooks::Callback;
use self::reconciler::{Reconciler, Request};
use self::requests::GroupCoordinator;
use super::closing::{CLOSE_TIMEOUT, Closing};
use super::error::ConsumerError;
use super::metrics::ConsumerMetrics;
use super::prefetch::{Offsets, Prefetch, Receiver};
use super::received::Received;
use crate::Security;
use crate::config::GroupConfig;
use crate::simple::OffsetSpec;

pub use self::group_offsets::GroupOffsets;
pub use self::handle::GroupHandle;
pub use self::heartbeat::Subscription;
pub use self::hooks::Revocation;
pub use self::membership::Membership;
pub use self::transactional::TransactionalConsumer;

/// A consumer in a broker-run group. Read it with [`poll`](Self::poll), [`recv`](Self::recv), or as a
/// `futures::Stream`.
///
/// Requesting more marks the earlier records as processed, and the automatic commit commits those. Use manual
/// commits with adapters that read ahead (`ready_chunks`, `buffered`).
///
/// A partition moves to another member only between two polls. A consumer that is not polled for
/// `rebalance_timeout` leaves the group until its next poll.
///
/// ```no_run
/// # async fn example() -> Result<(), loggos_client::ConsumerError> {
/// use loggos_client::{GroupConfig, GroupConsumer, Subscription};
///
/// let mut consumer = GroupConsumer::new(GroupConfig::new("127.0.0.1:9092", "billing"));
/// consumer.subscribe(Subscription::topics(["orders"])).await?;
/// loop {
///     let record = consumer.recv().await?;
///     println!("{} {:?}", record.offset(), record.payload());
/// }
/// # }
/// ```
#[derive(Debug)]
pub struct GroupConsumer {
    handle: GroupHandle,
    receiver: Receiver,
    heartbeat: Heartbeat<Request>,
    assignment: watch::Receiver<BTreeSet<TopicPartition>>,
    /// Whether the stream has yielded the error that ends it.
    ended: bool,
}

impl GroupConsumer {
    /// A consumer that has joined nothing yet. Must be called within a tokio runtime, whose tasks do the
    /// work.
    pub fn new(config: GroupConfig) -> Self {
        Self::with_security(config, Security::plaintext())
    }

    /// As [`new`](Self::new), with TLS and a login as `security` says.
    pub fn with_security(config: GroupConfig, security: Security) -> Self {
        Self::start(config, None, security, false)
    }

    /// A static member (KIP-345): if it returns under this name in time, it keeps its partitions without a
    /// rebalance.
    pub fn with_instance(config: GroupConfig, instance: impl Into<String>) -> Self {
        Self::with_instance_and_security(config, instance, Security::plaintext())
    }

    /// As [`with_instance`](Self::with_instance), with TLS and a login as `security` says.
    pub fn with_instance_and_security(
        config: GroupConfig,
        instance: impl Into<String>,
        security: Security,
    ) -> Self {
        Self::start(config, Some(instance.into()), security, false)
    }

    fn start(
        config: GroupConfig,
        instance: Option<String>,
        security: Security,
        is_transactional: bool,
    ) -> Self {
        let prefetch = Prefetch::start(config.clone(), security, false);
        let mut receiver = prefetch.receiver();
        receiver.advanced = is_transactional.then(BTreeMap::new);

        let (sender, assignment) = watch::channel(BTreeSet::new());
        let reconciler =
            Reconciler::new(Arc::clone(&prefetch), Arc::clone(&receiver.queue), sender, is_transactional);
        let broker = GroupCoordinator::new(prefetch.consumer.cluster().clone(), config.group, instance);
        let heartbeat = Heartbeat::start(broker, config.rebalance_timeout, config.auto_commit, reconciler);

        let handle = GroupHandle { prefetch, mailbox: heartbeat.mailbox.clone() };
        Self { handle, receiver, heartbeat, assignment, ended: false }
    }

    /// A handle with which hooks and other tasks can commit, seek and pause.
    pub fn handle(&self) -> GroupHandle {
        self.handle.clone()
    }

    /// The consumer's counters and its lag.
    pub fn metrics(&self) -> ConsumerMetrics {
        self.handle.metrics()
    }

    /// Joins the group with this subscription, or replaces the current one.
    ///
    /// # Errors
    /// `Closed`.
    #[boxed]
    pub async fn subscribe(&self, subscription: Subscription) -> Result<(), ConsumerError> {
        self.heartbeat.mailbox.send(Command::Subscribe(Some(subscription))).await
    }

    /// Sets a hook that gets newly assigned partitions. They are fetched only once its future is done, so it
    /// can load their state, and seek with a [`handle`](Self::handle). Set it before subscribing.
    ///
    /// # Errors
    /// `Closed`.
    pub async fn on_assign<F>(
        &self,
        hook: impl FnMut(BTreeSet<TopicPartition>) -> F + Send + Sync + 'static,
    ) -> Result<(), ConsumerError>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.heartbeat.mailbox.send(Command::Request(Request::OnAssign(Callback::new(hook)))).await
    }

    /// Sets a hook that runs before partitions go to another member, and at [`close`](Self::close). Their
    /// delivery has stopped by then, and the consumer has been polled after their last record. They stay this
    /// member's until the hook's future is done, so it can commit with a [`handle`](Self::handle). It is
    /// cancelled after `rebalance_timeout`, or at the timeout of `close`. Partitions that are lost are
    /// reported afterwards. No new partition starts during the hook.
    ///
    /// # Errors
    /// `Closed`.
    pub async fn on_revoke<F>(
        &self,
        hook: impl FnMut(Revocation) -> F + Send + Sync + 'static,
    ) -> Result<(), ConsumerError>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.heartbeat.mailbox.send(Command::Request(Request::OnRevoke(Callback::new(hook)))).await
    }

    /// Waits for the next record.
    ///
    /// # Errors
    /// `Client` with the error that has stopped a partition until a seek, or ended the membership; `Closed`.
    pub async fn recv(&mut self) -> Result<Received, ConsumerError> {
        match std::future::poll_fn(|context| self.receiver.poll_next(context)).await {
            Some(record) => record.map_err(ConsumerError::from),
            None => Err(self.heartbeat.failure.get().cloned().unwrap_or(ConsumerError::Closed)),
        }
    }

    /// Returns up to `count` records, waiting up to `max_wait` for the first.
    ///
    /// # Errors
    /// Those of [`recv`](Self::recv), if no record precedes the error.
    pub async fn poll(&mut self, count: usize, max_wait: Duration) -> Result<Vec<Received>, ConsumerError> {
        // A yield within the timeout could use it up although records are queued.
        if self.receiver.take_yield(Instant::now()) {
            tokio::task::yield_now().await;
        }

        let first = match timeout(max_wait, self.recv()).await {
            Err(_) => return Ok(Vec::new()),
            Ok(first) => first?,
        };

        let mut records = vec![first];
        while records.len() < count {
            match self.receiver.try_next() {
                Some(Ok(record)) => records.push(record),
                // The partition has stopped; the next call returns the error.
                Some(Err(error)) => {
                    self.receiver.deferred = Some(error);
                    break;
                }
                None => break,
            }
        }
        Ok(records)
    }

    /// The partitions that are assigned to this member.
    pub fn assignment(&self) -> BTreeSet<TopicPartition> {
        self.assignment.borrow().clone()
    }

    /// A stream of assignment changes, which may be coalesced. By then a revoked partition delivers no more
    /// records, and its offset is committed unless the member was fenced.
    pub fn assignments(&self) -> impl Stream<Item = BTreeSet<TopicPartition>> + Send + Unpin + use<> {
        Box::pin(futures::stream::unfold(self.assignment.clone(), |mut assignment| async move {
            assignment.changed().await.ok()?;
            let now = assignment.borrow_and_update().clone();
            Some((now, assignment))
        }))
    }

    /// The offset of the next record to deliver.
    pub fn position(&self, partition: &TopicPartition) -> Option<Offset> {
        self.handle.prefetch.cursor(partition).ok()?.position()
    }

    /// The high watermark or last stable offset, as of the last response. The lag is this minus the position.
    pub fn end(&self, partition: &TopicPartition) -> Option<Offset> {
        self.handle.prefetch.cursor(partition).ok()?.progress().end
    }

    /// Stops fetching and delivering a partition until it is resumed.
    ///
    /// # Errors
    /// `NotAssigned`.
    pub fn pause(&self, partition: &TopicPartition) -> Result<(), ConsumerError> {
        self.handle.pause(partition)
    }

    /// Resumes a paused partition.
    ///
    /// # Errors
    /// `NotAssigned`.
    pub fn resume(&self, partition: &TopicPartition) -> Result<(), ConsumerError> {
        self.handle.resume(partition)
    }

    /// Moves a partition's position to `spec`, and returns the offset. The next automatic commit or
    /// [`commit`](Self::commit) stores it.
    ///
    /// # Errors
    /// `NotAssigned`; `Client` if the offset lookup fails.
    pub async fn seek(&self, partition: &TopicPartition, spec: OffsetSpec) -> Result<Offset, ConsumerError> {
        self.handle.seek(partition, spec).await
    }

    /// Looks up offsets in any partitions, assigned or not.
    ///
    /// # Errors
    /// `Client`.
    pub async fn offsets_for(
        &self,
        specs: &BTreeMap<TopicPartition, OffsetSpec>,
    ) -> Result<Offsets, ConsumerError> {
        let mut offsets = Offsets::new();
        for (partition, spec) in specs {
            offsets.insert(partition.clone(), self.handle.prefetch.consumer.offset(partition, *spec).await?);
        }
        Ok(offsets)
    }

    /// The group's committed offsets for some partitions.
    ///
    /// # Errors
    /// `Client`, `Closed`.
    pub async fn committed(&self, partitions: BTreeSet<TopicPartition>) -> Result<Offsets, ConsumerError> {
        let committed = self.handle.committed(partitions).await?;
        Ok(committed.into_iter().map(|(partition, position)| (partition, position.offset)).collect())
    }

    /// Commits all delivered records, the latest included, and waits for the broker's response. Transient
    /// failures are retried until the request timeout.
    ///
    /// # Errors
    /// `Client`, and the next commit includes this one; `Fenced` if the records' partitions were lost;
    /// `Closed`.
    #[boxed]
    pub async fn commit(&self) -> Result<(), ConsumerError> {
        self.handle.prefetch.store(|progress| progress.delivered);
        let cursors = self.handle.prefetch.cursors();
        self.handle.prefetch.report_lost(self.handle.commit_stored(cursors).await)
    }

    /// Commits as [`commit`](Self::commit) does, without waiting. A failure is logged.
    ///
    /// # Errors
    /// `Closed`.
    pub async fn commit_soon(&self) -> Result<(), ConsumerError> {
        self.handle.prefetch.store(|progress| progress.delivered);
        self.heartbeat.mailbox.send(Command::Request(Request::CommitInBackground)).await
    }

    /// Commits exactly these offsets. Each is that of the *next* record to read: `record.offset().next()`.
    /// Reading positions do not move. Set `auto_commit` to `None`, or automatic commits overwrite them.
    ///
    /// # Errors
    /// `NotAssigned` or `Invalid` (a negative offset), and nothing is committed; those of
    /// [`commit`](Self::commit).
    pub async fn commit_offsets(&self, offsets: Offsets) -> Result<(), ConsumerError> {
        self.handle.commit_offsets(offsets).await
    }

    /// Commits the processed records and leaves the group, which reassigns the partitions at once. It takes
    /// at most 10 s, the revoke hook included.
    ///
    /// # Errors
    /// As [`close_within`](Self::close_within).
    pub async fn close(self) -> Result<(), ConsumerError> {
        self.close_within(CLOSE_TIMEOUT).await
    }

    /// As [`close`](Self::close), with another timeout.
    ///
    /// # Errors
    /// Those of [`commit`](Self::commit), where a `Timeout` names the offsets; their records may be read
    /// again. Otherwise `Client` if leaving failed; the group then waits for the member's session to end.
    #[boxed]
    pub async fn close_within(self, timeout: Duration) -> Result<(), ConsumerError> {
        let closing = Closing::within(timeout);
        let Self { handle, receiver, heartbeat, .. } = self;
        let is_transactional = receiver.advanced.is_some();
        // No poll follows, so the drain must not wait for one. The last records don't count as processed.
        drop(receiver);

        // Taken before the first wait: a partition that is lost meanwhile must fail the commit.
        let mut cursors = handle.prefetch.cursors();
        if is_transactional {
            cursors.clear();
        }

        let drain = heartbeat.mailbox.call(|reply| Command::Request(Request::Drain(reply)));
        match closing.step("waiting for the revoke hook or the coordinator", drain).await {
            Ok(drained) => drained?,
            // The hook may not have saved its work, so neither the commit nor the leave may follow.
            Err(timeout) => return Err(closing.name_failed_commit(&cursors, timeout.into())),
        }

        let committed = handle.commit_stored_until(cursors.clone(), closing.deadline).await;
        let committed = committed.map_err(|error| closing.name_failed_commit(&cursors, error));

        // The member also leaves after a failed commit: the next owner then repeats records, and skips none.
        let left = closing.step("leaving the group", heartbeat.mailbox.call(Command::Leave)).await;
        committed?;
        left?
    }
}

/// Yields records as they arrive. An error stops one partition and the others continue, except that an error
/// that ends the membership is the last item.
impl Stream for GroupConsumer {
    type Item = Result<Received, ConsumerError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let polled = self.receiver.poll_next(context).map_err(ConsumerError::from);
        if !matches!(polled, Poll::Ready(None)) || self.ended {
            return polled;
        }

        self.ended = true;
        let fatal = self.heartbeat.failure.get().cloned();
        Poll::Ready(fatal.map(Err))
    }
}
