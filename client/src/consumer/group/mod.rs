//! Members of groups that brokers run (KIP-848), and among them the usual consumer.
//!
//! | file | job |
//! |---|---|
//! | `heartbeat` | the task of every member |
//! | `reconciler` | starts, revokes and commits a [`GroupConsumer`]'s partitions |
//! | `revocation` | the hook that runs before a partition is revoked |
//! | `transactional`, `group_offsets` | a consumer whose offsets are committed in transactions |
//! | `membership` | a member that fetches its own records |
//! | `requests` | requests to the group coordinator |

mod group_offsets;
mod heartbeat;
mod membership;
mod reconciler;
mod requests;
mod revocation;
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
use tokio::time::{Instant, timeout_at};

use self::heartbeat::{Command, Heartbeat};
use self::reconciler::{Reconciler, Request};
use self::requests::GroupCoordinator;
use self::revocation::Callback;
use super::error::ConsumerError;
use super::prefetch::{Offsets, Prefetch, Receiver};
use super::received::Received;
use crate::Security;
use crate::config::GroupConfig;
use crate::simple::OffsetSpec;

pub use self::group_offsets::GroupOffsets;
pub use self::heartbeat::Subscription;
pub use self::membership::Membership;
pub use self::revocation::Revocation;
pub use self::transactional::TransactionalConsumer;

/// A consumer in a broker-run group. Read it with [`poll`](Self::poll), [`recv`](Self::recv), or as a
/// `futures::Stream`.
///
/// Requesting more marks the earlier records as processed, and the automatic commit commits those. Use manual
/// commits with adapters that read ahead (`ready_chunks`, `buffered`).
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
    prefetch: Arc<Prefetch>,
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
        let prefetch = Prefetch::start(&config, security);
        let mut receiver = prefetch.receiver();
        receiver.is_transactional = is_transactional;
        let (sender, assignment) = watch::channel(BTreeSet::new());
        let reconciler =
            Reconciler::new(Arc::clone(&prefetch), Arc::clone(&receiver.queue), sender, is_transactional);
        let broker = GroupCoordinator::new(prefetch.consumer.cluster().clone(), config.group, instance);
        let heartbeat = Heartbeat::start(broker, config.rebalance_timeout, config.auto_commit, reconciler);
        Self { prefetch, receiver, heartbeat, assignment, ended: false }
    }

    /// Joins the group with this subscription, or replaces the current one.
    ///
    /// # Errors
    /// `Closed`.
    #[boxed]
    pub async fn subscribe(&self, subscription: Subscription) -> Result<(), ConsumerError> {
        self.heartbeat.mailbox.send(Command::Subscribe(Some(subscription))).await
    }

    /// Sets a hook that runs before partitions go to another member, and at [`close`](Self::close). Their
    /// delivery has stopped by then, but they stay this member's until the hook's future is done, for at most
    /// `rebalance_timeout`. So the application can finish their records and commit. Partitions that are lost
    /// are reported afterwards. No new partition starts during the hook.
    ///
    /// # Errors
    /// `Closed`.
    pub async fn on_revoke<F>(
        &self,
        mut hook: impl FnMut(Revocation) -> F + Send + Sync + 'static,
    ) -> Result<(), ConsumerError>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let callback = Callback(Box::new(move |revocation| Box::pin(hook(revocation))));
        self.heartbeat.mailbox.send(Command::Request(Request::OnRevoke(callback))).await
    }

    /// Waits for the next record.
    ///
    /// # Errors
    /// `Client` with the error that has stopped a partition until a seek, or ended the membership; `Closed`.
    pub async fn recv(&mut self) -> Result<Received, ConsumerError> {
        self.receiver.acknowledge();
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
        let first = match timeout_at(Instant::now() + max_wait, self.recv()).await {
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
        Some(self.prefetch.cursor(partition).ok()?.progress().position.0)
    }

    /// The high watermark or last stable offset, as of the last response. The lag is this minus the position.
    pub fn end(&self, partition: &TopicPartition) -> Option<Offset> {
        self.prefetch.cursor(partition).ok()?.progress().end
    }

    /// Stops fetching and delivering a partition until it is resumed.
    ///
    /// # Errors
    /// `NotAssigned`.
    pub fn pause(&self, partition: &TopicPartition) -> Result<(), ConsumerError> {
        self.prefetch.cursor(partition)?.progress().paused = true;
        Ok(())
    }

    /// Resumes a paused partition.
    ///
    /// # Errors
    /// `NotAssigned`.
    pub fn resume(&self, partition: &TopicPartition) -> Result<(), ConsumerError> {
        self.prefetch.cursor(partition)?.resume();
        self.prefetch.wake();
        Ok(())
    }

    /// Moves a partition's position to `spec`, and returns the offset. The next commit stores it.
    ///
    /// # Errors
    /// `NotAssigned`; `Client` if the offset lookup fails.
    pub async fn seek(&self, partition: &TopicPartition, spec: OffsetSpec) -> Result<Offset, ConsumerError> {
        let cursor = self.prefetch.cursor(partition)?;
        let offset = self.prefetch.consumer.offset(partition, spec).await?;
        cursor.seek(offset);
        self.prefetch.wake();
        Ok(offset)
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
            offsets.insert(partition.clone(), self.prefetch.consumer.offset(partition, *spec).await?);
        }
        Ok(offsets)
    }

    /// The group's committed offsets for some partitions.
    ///
    /// # Errors
    /// `Client`, `Closed`.
    pub async fn committed(&self, partitions: BTreeSet<TopicPartition>) -> Result<Offsets, ConsumerError> {
        self.heartbeat.mailbox.call(|reply| Command::Request(Request::Committed(partitions, reply))).await
    }

    /// Commits all delivered records, the latest included, and waits for the broker's response.
    ///
    /// # Errors
    /// `Client`, and the next commit includes this one; `Fenced`; `Closed`.
    #[boxed]
    pub async fn commit(&self) -> Result<(), ConsumerError> {
        self.prefetch.mark_processed();
        self.heartbeat.mailbox.call(|reply| Command::Request(Request::Commit(None, reply))).await
    }

    /// Commits as [`commit`](Self::commit) does, without waiting. A failure is logged.
    ///
    /// # Errors
    /// `Closed`.
    pub async fn commit_soon(&self) -> Result<(), ConsumerError> {
        self.prefetch.mark_processed();
        self.heartbeat.mailbox.send(Command::Request(Request::CommitInBackground)).await
    }

    /// Commits exactly these offsets. Each is that of the *next* record to read: `record.offset().next()`.
    /// Reading positions do not move. Set `auto_commit` to `None`, or automatic commits overwrite them.
    ///
    /// # Errors
    /// `NotAssigned` or `Invalid` (a negative offset), and nothing is committed; those of
    /// [`commit`](Self::commit).
    pub async fn commit_offsets(&self, offsets: Offsets) -> Result<(), ConsumerError> {
        self.heartbeat.mailbox.call(|reply| Command::Request(Request::Commit(Some(offsets), reply))).await
    }

    /// Commits the processed records and leaves the group, which reassigns the partitions at once.
    ///
    /// # Errors
    /// `Client`; the group then waits for the member's session to end.
    #[boxed]
    pub async fn close(self) -> Result<(), ConsumerError> {
        self.heartbeat.mailbox.call(Command::Leave).await
    }
}

/// Yields records as they arrive. An error stops one partition and the others continue, except that an error
/// that ends the membership is the last item.
impl Stream for GroupConsumer {
    type Item = Result<Received, ConsumerError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.receiver.acknowledge();
        let polled = self.receiver.poll_next(context).map_err(ConsumerError::from);
        if !matches!(polled, Poll::Ready(None)) || self.ended {
            return polled;
        }
        self.ended = true;
        let fatal = self.heartbeat.failure.get().cloned();
        Poll::Ready(fatal.map(Err))
    }
}
