//! The producer: records into batches, batches to leaders, retries that keep each partition's order.
//!
//! | file | job |
//! |---|---|
//! | `partitioner` | which partition |
//! | `message_set` | sets of messages, as in 2011 |
//! | `accumulator`, `batch_queue` | which batch, and which batch when |
//! | `sender` | requests and responses: one task per broker, and a supervisor |
//!
//! One caller's records for one partition are written in the order of the calls.

mod accumulator;
mod batch_queue;
mod message_set;
mod partitioner;
mod sender;

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use loggos_boxed::boxed;
use loggos_protocol::ids::{Offset, PartitionId, ProducerEpoch, ProducerId, TopicName, TopicPartition};
use loggos_registry::clock;
use loggos_trust::client::Security;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::task::AbortHandle;
use tokio::time::{Instant, timeout, timeout_at};

use self::accumulator::{Rejected, Settings};
use self::batch_queue::GivenOffset;
use self::partitioner::Sticky;
use self::sender::{Shared, Waiter};
use crate::cluster::Cluster;
use crate::config::{IDEMPOTENT_IN_FLIGHT, ProducerConfig};
use crate::error::ClientError;
use crate::message::Message;
use crate::metadata::Metadata;

pub use self::message_set::{MessageSet, Partitioner, SetDelivery};
pub use self::partitioner::{murmur2, of_key};
pub(crate) use self::sender::Transactional;

/// Added to a flush's timeout, for the responses to the last requests.
const FLUSH_GRACE: Duration = Duration::from_secs(5);

/// Where a record was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordMeta {
    /// The partition.
    pub partition: PartitionId,
    /// The offset; -1 if the broker didn't report it, as with `Acks::None`.
    pub offset: Offset,
}

/// The future of a queued record's partition and offset. Dropping it doesn't cancel the record.
#[derive(Debug)]
#[must_use = "a record may fail after it was queued"]
pub struct Delivery {
    outcome: oneshot::Receiver<Result<RecordMeta, ClientError>>,
}

impl Delivery {
    /// The outcome, if it is ready; the delivery must not be used after that. Polling is no substitute: tokio
    /// reports "pending" once a task has taken 128 outcomes without yielding.
    pub fn try_outcome(&mut self) -> Option<Result<RecordMeta, ClientError>> {
        match self.outcome.try_recv() {
            Err(oneshot::error::TryRecvError::Empty) => None,
            received => Some(received.unwrap_or(Err(ClientError::Closed))),
        }
    }
}

impl Future for Delivery {
    type Output = Result<RecordMeta, ClientError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Poll::Ready(ready!(Pin::new(&mut self.outcome).poll(context)).unwrap_or(Err(ClientError::Closed)))
    }
}

/// Sends records to topics. Shared by reference; dropping it drops what is not yet written, see
/// [`Producer::close`].
#[derive(Debug)]
pub struct Producer {
    shared: Arc<Shared>,
    routing: Mutex<Routing>,
    closed: AtomicBool,
    supervisor: AbortHandle,
}

/// The data for choosing partitions, derived once per metadata snapshot.
#[derive(Debug)]
struct Routing {
    sticky: Sticky,
    metadata: Arc<Metadata>,
    topics: BTreeMap<TopicName, Partitions>,
}

#[derive(Debug)]
struct Partitions {
    count: i32,
    /// Partitions with a leader; all of them when none has one.
    available: Vec<PartitionId>,
}

impl Producer {
    /// A producer with its own cluster, which connects at the first record. Must be called within a tokio
    /// runtime, whose tasks do the sending.
    pub fn new(config: ProducerConfig) -> Self {
        Self::with_security(config, Security::plaintext())
    }

    /// As [`new`](Self::new), with TLS and a login as `security` says.
    pub fn with_security(config: ProducerConfig, security: Security) -> Self {
        Self::start(Cluster::with_security(config.cluster.clone(), security), config, None)
    }

    pub(crate) fn start(
        cluster: Cluster,
        config: ProducerConfig,
        transactional: Option<Transactional>,
    ) -> Self {
        let idempotent = config.is_idempotent();
        let max_in_flight = config.max_in_flight.clamp(1, IDEMPOTENT_IN_FLIGHT);
        let settings = Settings {
            compression: config.compression,
            level: config.level,
            linger: config.linger,
            batch_bytes: config.batch_bytes,
            record_limit: config.max_request_bytes,
            buffer_bytes: config.buffer_bytes,
            in_flight: if idempotent { max_in_flight } else { 1 },
            idempotent,
            transactional: transactional.is_some(),
            delivery_timeout: config.delivery_timeout,
            backoff: config.cluster.retry_backoff,
            backoff_max: config.cluster.retry_backoff_max,
        };
        let routing = Routing {
            sticky: Sticky::new(config.batch_bytes),
            metadata: Arc::default(),
            topics: BTreeMap::new(),
        };
        let shared = Arc::new(Shared::new(cluster, config, settings, transactional));
        let supervisor = tokio::spawn(sender::supervise(Arc::clone(&shared))).abort_handle();
        Self { shared, routing: Mutex::new(routing), closed: AtomicBool::new(false), supervisor }
    }

    /// The cluster, for metadata lookups.
    pub fn cluster(&self) -> &Cluster {
        &self.shared.cluster
    }

    /// Why queued records are still waiting, if an attempt to send them has failed.
    pub fn last_error(&self) -> Option<String> {
        let of_batch = self.shared.accumulator.lock().last_error().map(ToString::to_string);
        of_batch.or_else(|| self.shared.last_failure.lock().clone())
    }

    /// Sends one record, waits until it is written, and returns its partition and offset. For throughput,
    /// queue many records with [`send`](Self::send) or [`queue`](Self::queue) before waiting.
    ///
    /// # Errors
    /// Those of [`send_and_wait`](Self::send_and_wait).
    pub async fn send_one(
        &self,
        topic: impl Into<TopicName>,
        message: Message,
    ) -> Result<RecordMeta, ClientError> {
        self.send_and_wait(&topic.into(), None, message).await
    }

    /// Queues `message` for `partition`, or for the one that the partitioner chooses, and returns the future
    /// of its offset. Waits only while the topic is unknown or the buffer is full.
    ///
    /// # Errors
    /// `Closed`, `RecordTooLarge`, `UnknownPartition`; `Undelivered` if the buffer stays full for
    /// `max_block`; those of [`Cluster::topic`].
    pub async fn queue(
        &self,
        topic: &TopicName,
        partition: Option<PartitionId>,
        message: impl Borrow<Message>,
    ) -> Result<Delivery, ClientError> {
        self.queue_if(topic, (partition, None), message.borrow()).await
    }

    /// As [`queue`](Self::queue), for a topic with `loggos.append.offsets=given`. The record gets this
    /// offset, or is rejected with `INVALID_RECORD` if the partition's next offset differs.
    ///
    /// # Errors
    /// Those of [`queue`](Self::queue).
    pub async fn queue_at(
        &self,
        partition: &TopicPartition,
        offset: Offset,
        message: impl Borrow<Message>,
    ) -> Result<Delivery, ClientError> {
        self.queue_after_gap(partition, offset..offset, message).await
    }

    /// The longest gap that [`queue_after_gap`](Self::queue_after_gap) leaves.
    pub const GAP_MAX: i64 = GivenOffset::SKIPPED_MAX as i64;

    /// As [`queue_at`](Self::queue_at), for a partition that ends at `gap.start`: the record gets the offset
    /// `gap.end`, and those before it stay without a record. The record is rejected with `INVALID_RECORD` if
    /// the gap exceeds [`GAP_MAX`](Self::GAP_MAX), and by brokers of version 0.1.0.
    ///
    /// # Errors
    /// Those of [`queue`](Self::queue).
    pub async fn queue_after_gap(
        &self,
        partition: &TopicPartition,
        gap: std::ops::Range<Offset>,
        message: impl Borrow<Message>,
    ) -> Result<Delivery, ClientError> {
        let skipped = gap.end.raw().saturating_sub(gap.start.raw()).clamp(0, Self::GAP_MAX) as i32;
        let at = GivenOffset { offset: gap.end, skipped };
        self.queue_if(&partition.topic, (Some(partition.partition), Some(at)), message.borrow()).await
    }

    async fn queue_if(
        &self,
        topic: &TopicName,
        (partition, at): (Option<PartitionId>, Option<GivenOffset>),
        message: &Message,
    ) -> Result<Delivery, ClientError> {
        if self.closed.load(Ordering::Acquire) {
            return Err(ClientError::Closed);
        }
        let max_block = self.shared.config.max_block;
        let deadline = Instant::now() + max_block;
        let partition = match self.route(topic, partition, message) {
            Some(partition) => partition,
            None => self.refresh_and_route(topic, partition, message, deadline).await?,
        };
        let target = TopicPartition { topic: topic.clone(), partition };
        let (sender, outcome) = oneshot::channel();
        let mut waiter = match self.push((&target, at), message, sender)? {
            None => return Ok(Delivery { outcome }),
            Some(waiter) => waiter,
        };
        loop {
            let mut freed = std::pin::pin!(self.shared.freed.notified());
            // Registered before the attempt, so that space freed in between isn't missed.
            freed.as_mut().enable();
            waiter = match self.push((&target, at), message, waiter)? {
                None => return Ok(Delivery { outcome }),
                Some(waiter) => waiter,
            };
            self.shared.wake();
            if timeout_at(deadline, freed).await.is_err() {
                let last = Some("the buffer is full".to_owned());
                return Err(ClientError::Undelivered { partition: target, after: max_block, last });
            }
        }
    }

    /// Calls [`queue`](Self::queue), and waits for the offset.
    ///
    /// # Errors
    /// Those of `queue`, and why the record wasn't written.
    pub async fn send_and_wait(
        &self,
        topic: &TopicName,
        partition: Option<PartitionId>,
        message: impl Borrow<Message>,
    ) -> Result<RecordMeta, ClientError> {
        self.queue(topic, partition, message).await?.await
    }

    /// Queues a record. Returns the waiter if the buffer is full.
    fn push(
        &self,
        target: (&TopicPartition, Option<GivenOffset>),
        message: &Message,
        waiter: Waiter,
    ) -> Result<Option<Waiter>, ClientError> {
        let view = message.view(clock::now());
        let pushed = self.shared.accumulator.lock().push(self.shared.now(), target, &view, waiter);
        match pushed {
            Ok(pushed) => {
                if pushed.number == 1 {
                    self.shared.wake_supervisor.notify_one();
                }
                if pushed.wake {
                    self.shared.wake();
                }
                Ok(None)
            }
            Err(Rejected::Full(waiter)) => Ok(Some(waiter)),
            Err(Rejected::TooLarge(_, error) | Rejected::Failed(error)) => Err(error),
        }
    }

    /// The partition, if the topic is known.
    fn route(&self, topic: &TopicName, fixed: Option<PartitionId>, message: &Message) -> Option<PartitionId> {
        let mut routing = self.routing.lock();
        let known = self.shared.cluster.known();
        if !Arc::ptr_eq(&known, &routing.metadata) {
            routing.metadata = known;
            routing.topics.clear();
        }
        let Routing { sticky, metadata, topics } = &mut *routing;
        if !topics.contains_key(topic) {
            topics.insert(topic.clone(), partitions_of(metadata, topic)?);
        }
        let partitions = topics.get(topic)?;
        match (fixed, &message.key) {
            (Some(fixed), _) => (0..partitions.count).contains(&fixed.raw()).then_some(fixed),
            (None, Some(key)) => Some(of_key(key, partitions.count)),
            (None, None) => {
                let bytes = message.value.as_ref().map_or(0, bytes::Bytes::len);
                sticky.choose(topic, &partitions.available, bytes.max(1), crate::random::random() as usize)
            }
        }
    }

    async fn refresh_and_route(
        &self,
        topic: &TopicName,
        partition: Option<PartitionId>,
        message: &Message,
        deadline: Instant,
    ) -> Result<PartitionId, ClientError> {
        self.shared.cluster.topic_until(topic, deadline).await?;
        let mut routed = self.route(topic, partition, message);
        if routed.is_none() {
            // The topic may have gained partitions since the last refresh.
            self.shared.cluster.refresh(std::slice::from_ref(topic)).await?;
            routed = self.route(topic, partition, message);
        }
        self.shared.wake_supervisor.notify_one();
        let requested = partition.unwrap_or(PartitionId::new(0));
        routed.ok_or_else(|| ClientError::UnknownPartition {
            partition: TopicPartition { topic: topic.clone(), partition: requested },
        })
    }

    /// Sends everything that was queued before this call, and waits until each record is written or has
    /// failed. Each [`Delivery`] says which.
    ///
    /// # Errors
    /// `Timeout` after the delivery timeout plus the request timeout, which means that a broker is stuck.
    #[boxed]
    pub async fn flush(&self) -> Result<(), ClientError> {
        let to = self.shared.accumulator.lock().flush();
        self.shared.wake();
        let config = &self.shared.config;
        let max_wait = config.delivery_timeout + config.cluster.request_timeout + FLUSH_GRACE;
        let resolved = async {
            loop {
                let mut resolved = std::pin::pin!(self.shared.freed.notified());
                resolved.as_mut().enable();
                if self.shared.accumulator.lock().is_resolved_to(to) {
                    return;
                }
                resolved.await;
            }
        };
        timeout(max_wait, resolved)
            .await
            .map_err(|_| ClientError::Timeout { what: "a flush".to_owned(), after: max_wait })
    }

    /// Why a batch was last retried, if any was since the previous call. Its records are still on their way.
    pub fn take_retry_reason(&self) -> Option<ClientError> {
        self.shared.retry_reason.lock().take()
    }

    /// Accepts no more records, and flushes the queued ones; errors as [`flush`](Self::flush).
    #[boxed]
    pub async fn close(&self) -> Result<(), ClientError> {
        self.closed.store(true, Ordering::Release);
        let flushed = self.flush().await;
        self.supervisor.abort();
        flushed
    }
}

/// What a [`TransactionalProducer`](crate::TransactionalProducer) needs of the producer inside it.
impl Producer {
    /// The partition that `message` is to be written to.
    pub(crate) async fn choose_partition(
        &self,
        topic: &TopicName,
        fixed: Option<PartitionId>,
        message: &Message,
    ) -> Result<PartitionId, ClientError> {
        match self.route(topic, fixed, message) {
            Some(partition) => Ok(partition),
            None => {
                self.refresh_and_route(topic, fixed, message, Instant::now() + self.shared.config.max_block)
                    .await
            }
        }
    }

    /// Begins an epoch. No record may be buffered or in flight.
    pub(crate) fn restart(&self, id: ProducerId, epoch: ProducerEpoch) {
        self.shared.accumulator.lock().restart(id, epoch);
    }

    /// Why the transaction has failed, if it has.
    pub(crate) fn failure(&self) -> Option<ClientError> {
        self.shared.accumulator.lock().failure().cloned()
    }

    /// Fails the buffered records, and takes no more in this epoch.
    pub(crate) fn fail_transaction(&self, why: ClientError) {
        let failed = self.shared.accumulator.lock().fail_transaction(why);
        self.shared.fail(failed);
    }
}

impl Drop for Producer {
    fn drop(&mut self) {
        self.supervisor.abort();
    }
}

fn partitions_of(metadata: &Metadata, topic: &TopicName) -> Option<Partitions> {
    let known =
        metadata.topics.get(topic).filter(|known| known.error.is_none() && !known.partitions.is_empty())?;
    let led = known.partitions.iter().filter(|(_, partition)| partition.leader.is_some());
    let mut available: Vec<PartitionId> = led.map(|(number, _)| *number).collect();
    if available.is_empty() {
        available = known.partitions.keys().copied().collect();
    }
    Some(Partitions { count: i32::try_from(known.partitions.len()).ok()?, available })
}

#[cfg(test)]
mod accumulator_tests;
