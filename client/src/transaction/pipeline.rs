//! Consume, transform and produce, exactly once: each batch of input is one transaction with its output and
//! its offsets.

use std::sync::Arc;
use std::time::Duration;

use loggos_protocol::ids::{PartitionId, TopicName};
use loggos_protocol::kafka::ErrorCode;
use tokio::sync::{Mutex, OwnedMutexGuard};

use super::error::TransactionError;
use super::producer::{TransactionalProducer, is_fenced, is_rejected};
use crate::consumer::closing::{CLOSE_TIMEOUT, Closing};
use crate::consumer::{ConsumerError, Received, Subscription, TransactionalConsumer};
use crate::error::ClientError;
use crate::message::Message;

/// How long a batch waits for its first record.
const POLL_WAIT: Duration = Duration::from_millis(100);
/// The pause after a failure that the next batch is to recover from.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// A record that a transformation produces.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Output {
    /// The topic to write to.
    pub topic: TopicName,
    /// The partition to write to; with `None` the key decides.
    pub partition: Option<PartitionId>,
    /// The record.
    pub message: Message,
}

impl Output {
    /// A record for the partition that its key decides.
    pub fn new(topic: impl Into<TopicName>, message: Message) -> Self {
        Self { topic: topic.into(), partition: None, message }
    }
}

/// Turns a group's input into output exactly once. It sends the offsets, commits, aborts, rewinds, and delays
/// a rebalance until its transaction has ended. See the [crate's manual](crate#transactions) for an example.
#[derive(Debug)]
pub struct Pipeline {
    /// The most input records in a transaction. They must be transformed within the producer's `timeout`.
    /// Default: 1000.
    pub max_records: usize,
    consumer: TransactionalConsumer,
    producer: TransactionalProducer,
    /// The revoke hook waits for this lock.
    turn: Arc<Mutex<()>>,
    /// Held from a batch's poll until it is committed or rewound, also if the call in between is cancelled.
    unfinished: Option<OwnedMutexGuard<()>>,
}

/// Why a batch was not committed.
enum Failure<E> {
    Transform(E),
    Consumer(ConsumerError),
    Producer(TransactionError),
}

impl Pipeline {
    /// Joins the consumer's group as a reader of these topics. It replaces the consumer's revoke hook.
    ///
    /// # Errors
    /// `Closed`.
    pub async fn start(
        consumer: TransactionalConsumer,
        subscription: Subscription,
        producer: TransactionalProducer,
    ) -> Result<Self, ConsumerError> {
        let turn = Arc::new(Mutex::new(()));
        let waiting = Arc::clone(&turn);
        let wait_for_batch = move |_| {
            let turn = Arc::clone(&waiting);
            async move { drop(turn.lock().await) }
        };

        consumer.on_revoke(wait_for_batch).await?;
        consumer.subscribe(subscription).await?;
        Ok(Self { max_records: 1000, consumer, producer, turn, unfinished: None })
    }

    /// Transforms the next batch of input in one transaction, and returns how many records it has committed.
    /// Call it in a loop.
    ///
    /// It returns 0 if there was no input, or after a transient failure such as a rebalance or an outage. The
    /// next call recovers, as it does after a cancelled one. So `transform` may see a record more than once,
    /// but its output is committed once.
    ///
    /// # Errors
    /// The error of `transform`, and the failures that a retry would repeat. Unless the producer's error is
    /// `Fatal`, the next call reads the same batch again.
    pub async fn process<F, O, E>(&mut self, transform: impl FnMut(Received) -> F) -> Result<usize, E>
    where
        F: Future<Output = Result<O, E>>,
        O: IntoIterator<Item = Output>,
        E: From<ConsumerError> + From<TransactionError>,
    {
        let failure = match self.try_process(transform).await {
            Ok(count) => return Ok(count),
            Err(failure) => failure,
        };

        let error: E = match failure {
            Failure::Consumer(error) if is_transient_for_consumer(&error) => {
                warn_and_pause(&error).await;
                return Ok(0);
            }
            Failure::Producer(error) if is_transient(&error) => {
                warn_and_pause(&error).await;
                return Ok(0);
            }
            Failure::Transform(error) => error,
            Failure::Consumer(error) => error.into(),
            Failure::Producer(error) => error.into(),
        };

        // The caller may never call again, and an open transaction would hold the output's consumers back.
        drop(self.recover::<()>().await);
        Err(error)
    }

    /// Ends an unfinished transaction, and leaves the group. It takes at most 10 s.
    ///
    /// # Errors
    /// The error of the producer or the consumer. The brokers then end the transaction and the membership
    /// after their timeouts.
    pub async fn close(self) -> Result<(), crate::AnyError> {
        self.close_within(CLOSE_TIMEOUT).await
    }

    /// As [`close`](Self::close), with another timeout.
    pub async fn close_within(mut self, timeout: Duration) -> Result<(), crate::AnyError> {
        let closing = Closing::within(timeout);
        let what = match self.producer.is_committing() {
            true => "committing the last transaction",
            false => "aborting the last transaction",
        };
        let ended = closing.step(what, self.end_transaction()).await;

        // Lets the revoke hook finish.
        self.unfinished = None;
        let left = self.consumer.close_within(closing.time_left()).await;

        ended.map_err(TransactionError::Retry)??;
        Ok(left?)
    }

    async fn try_process<F, O, E>(
        &mut self,
        mut transform: impl FnMut(Received) -> F,
    ) -> Result<usize, Failure<E>>
    where
        F: Future<Output = Result<O, E>>,
        O: IntoIterator<Item = Output>,
    {
        self.recover().await?;

        let turn = Arc::clone(&self.turn).lock_owned().await;
        let polled = self.consumer.poll(self.max_records, POLL_WAIT).await;
        // A poll doesn't wait once it has a record, so a cancelled one has taken none. From here on, any
        // failure or cancellation makes the next call rewind.
        self.unfinished = Some(turn);
        let records = polled.map_err(Failure::Consumer)?;

        let count = records.len();
        for record in records {
            let outputs: Vec<Output> =
                transform(record).await.map_err(Failure::Transform)?.into_iter().collect();
            for Output { topic, partition, message } in outputs {
                // The commit waits for every record, and fails if one has failed.
                drop(self.producer.queue(&topic, partition, message).await.map_err(Failure::Producer)?);
            }
        }

        // Without records, the offsets may still have passed transaction markers.
        let offsets = self.consumer.take_offsets().await.map_err(Failure::Consumer)?;
        self.producer.send_offsets(&offsets).await.map_err(Failure::Producer)?;
        self.producer.commit().await.map_err(Failure::Producer)?;
        self.unfinished = None;
        Ok(count)
    }

    /// Ends the transaction that an earlier call has left, and goes on from what is committed.
    async fn recover<E>(&mut self) -> Result<(), Failure<E>> {
        if self.unfinished.is_some() {
            self.end_transaction().await.map_err(Failure::Producer)?;
            self.consumer.rewind().await.map_err(Failure::Consumer)?;
            self.unfinished = None;
        }
        Ok(())
    }

    async fn end_transaction(&mut self) -> Result<(), TransactionError> {
        // A commit with an unknown outcome may have taken effect, so it is completed. The abort then does
        // nothing, and a rewind finds the offsets that this transaction has committed.
        if self.producer.is_committing() {
            self.producer.commit().await?;
        }
        self.producer.abort().await
    }
}

async fn warn_and_pause(error: &(impl std::error::Error + Sync)) {
    tracing::warn!(%error, "a batch was not committed; it is processed again");
    tokio::time::sleep(RETRY_PAUSE).await;
}

fn is_transient_for_consumer(error: &ConsumerError) -> bool {
    match error {
        ConsumerError::Client(error) => is_transient_cause(error),
        error => error.retriable() || matches!(error, ConsumerError::NotAssigned { .. }),
    }
}

fn is_transient(error: &TransactionError) -> bool {
    match error {
        TransactionError::Retry(_) | TransactionError::CommitPending => true,
        TransactionError::Abort(cause) => is_transient_cause(cause),
        TransactionError::Fatal(_) => false,
    }
}

/// Whether an outage, a timeout or a rebalance is the cause.
fn is_transient_cause(error: &ClientError) -> bool {
    let transient = [
        ErrorCode::CONCURRENT_TRANSACTIONS,
        ErrorCode::FENCED_MEMBER_EPOCH,
        ErrorCode::ILLEGAL_GENERATION,
        ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER,
        ErrorCode::REBALANCE_IN_PROGRESS,
        ErrorCode::STALE_MEMBER_EPOCH,
        ErrorCode::UNKNOWN_MEMBER_ID,
        ErrorCode::UNKNOWN_PRODUCER_ID,
    ];
    let is_unwritten = matches!(error, ClientError::Undelivered { .. } | ClientError::OutcomeUnknown { .. });
    // A missing topic is retriable, but the producer has waited `max_block` for it already.
    let is_outage = error.retriable() && error.code() != Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
    is_outage
        || is_unwritten
        || is_fenced(error)
        || is_rejected(error)
        || error.code().is_some_and(|code| transient.contains(&code))
}
