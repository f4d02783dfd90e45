//! The states of a transactional producer. Each call sets its state before it waits, so that any call can be
//! cancelled.

use std::borrow::Borrow;
use std::collections::BTreeSet;
use std::time::Duration;

use loggos_protocol::ids::{PartitionId, TopicName, TopicPartition, TransactionalId};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::registry::transaction::Outcome;

use super::error::TransactionError;
use super::requests::{Coordinators, Protocol, is_transient};
use crate::Security;
use crate::cluster::Cluster;
use crate::config::{Acks, ProducerConfig};
use crate::consumer::GroupOffsets;
use crate::error::ClientError;
use crate::message::Message;
use crate::producer::{Delivery, Producer, ProducerMetrics, Transactional};

/// The settings of a [`TransactionalProducer`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TransactionalConfig {
    /// Unique among running producers, and the same after a restart.
    pub id: TransactionalId,
    /// Batching and timeouts. `acks` and `idempotence` are ignored, and `max_block` also bounds the requests
    /// to coordinators, which get at least 3 s.
    pub producer: ProducerConfig,
    /// Brokers abort a transaction that is open for longer. Default: 60 s.
    pub timeout: Duration,
    /// Whether to use transaction protocol version 2 (KIP-890) if the cluster has it. Default: true.
    pub epoch_per_transaction: bool,
}

impl TransactionalConfig {
    /// The defaults, for this id on the cluster at these addresses.
    pub fn new(bootstrap: &str, id: impl Into<TransactionalId>) -> Self {
        Self {
            id: id.into(),
            producer: ProducerConfig::new(bootstrap),
            timeout: Duration::from_secs(60),
            epoch_per_transaction: true,
        }
    }
}

#[derive(Clone, Debug)]
enum TransactionState {
    Idle,
    Open,
    /// A record or offsets are being added. Another call finds this state only if that was cancelled.
    Adding,
    /// EndTxn may have been sent.
    Committing,
    MustAbort(ClientError),
    /// The producer has aborted by itself, but the caller must still acknowledge that.
    Aborted(ClientError),
    Fatal(ClientError),
}

/// Writes records and a group's offsets in transactions. One begins with the first `send` or `send_offsets`,
/// and ends with `commit` or `abort`. After any failure or cancellation it is committed whole or not at all.
/// A dropped producer's transaction times out.
///
/// ```no_run
/// # async fn example() -> Result<(), loggos_client::TransactionError> {
/// use loggos_client::{Message, TransactionalConfig, TransactionalProducer};
///
/// let mut producer = TransactionalProducer::init(TransactionalConfig::new("127.0.0.1:9092", "till-1")).await?;
/// producer.send("orders", Message::of("sandals")).await?;
/// producer.send("stock", Message::of("-1")).await?;
/// producer.commit().await
/// # }
/// ```
#[derive(Debug)]
pub struct TransactionalProducer {
    records: Producer,
    coordinators: Coordinators,
    state: TransactionState,
    /// In protocol version 1, the partitions that the coordinator knows.
    added: BTreeSet<TopicPartition>,
}

impl TransactionalProducer {
    /// Takes the transactional id over: fences its earlier producers, and ends their open transaction.
    ///
    /// # Errors
    /// `Retry`, `Fatal`.
    pub async fn init(config: TransactionalConfig) -> Result<Self, TransactionError> {
        Self::init_with_security(config, Security::plaintext()).await
    }

    /// As [`init`](Self::init), with TLS and a login as `security` says.
    ///
    /// # Errors
    /// `Retry`, `Fatal`.
    pub async fn init_with_security(
        config: TransactionalConfig,
        security: Security,
    ) -> Result<Self, TransactionError> {
        let TransactionalConfig { id, producer, timeout, epoch_per_transaction } = config;
        let classify = |error| {
            if is_transient(&error) { TransactionError::Retry(error) } else { TransactionError::Fatal(error) }
        };

        let cluster = Cluster::with_security(producer.cluster.clone(), security);
        let mut coordinators = Coordinators::new(cluster.clone(), id.clone(), timeout, producer.max_block);
        coordinators.init().await.map_err(classify)?;
        if epoch_per_transaction {
            coordinators.protocol = Protocol::of(&cluster).await.map_err(classify)?;
        }

        let transactional = Transactional { id, produce_version: coordinators.protocol.produce_version() };
        let records = Producer::start(
            cluster,
            ProducerConfig { acks: Acks::All, idempotence: true, ..producer },
            Some(transactional),
        );
        records.restart(coordinators.producer.id, coordinators.producer.epoch);
        Ok(Self { records, coordinators, state: TransactionState::Idle, added: BTreeSet::new() })
    }

    /// As [`Producer::with_partitioner`].
    #[must_use]
    pub fn with_partitioner(
        self,
        partitioner: impl Fn(&TopicName, &Message, i32) -> Option<PartitionId> + Send + Sync + 'static,
    ) -> Self {
        Self { records: self.records.with_partitioner(partitioner), ..self }
    }

    /// The totals so far, aborted records included.
    pub fn metrics(&self) -> ProducerMetrics {
        self.records.metrics()
    }

    /// The cluster, for metadata lookups.
    pub fn cluster(&self) -> &Cluster {
        self.records.cluster()
    }

    /// Adds a record to the transaction, in the partition that its key decides. `commit` waits for it, and
    /// fails if it does.
    ///
    /// # Errors
    /// `Abort`, `Fatal`, `CommitPending`.
    pub async fn send(
        &mut self,
        topic: impl Into<TopicName>,
        message: impl Borrow<Message>,
    ) -> Result<(), TransactionError> {
        self.queue(&topic.into(), None, message).await.map(drop)
    }

    /// As [`send`](Self::send), with an optional partition. Returns the future of the record's offset, which
    /// need not be awaited.
    ///
    /// # Errors
    /// `Abort`, `Fatal`, `CommitPending`.
    pub async fn queue(
        &mut self,
        topic: &TopicName,
        partition: Option<PartitionId>,
        message: impl Borrow<Message>,
    ) -> Result<Delivery, TransactionError> {
        self.check()?;
        self.state = TransactionState::Adding;
        match self.add_and_queue(topic, partition, message.borrow()).await {
            Ok(delivery) => {
                self.state = TransactionState::Open;
                Ok(delivery)
            }
            Err(error) => Err(self.fail(error).await),
        }
    }

    /// Adds a group's offsets to the transaction.
    ///
    /// # Errors
    /// `Abort`, also when the member has lost its partitions; `Fatal`, `CommitPending`.
    pub async fn send_offsets(&mut self, consumed: &GroupOffsets) -> Result<(), TransactionError> {
        self.check()?;
        if consumed.offsets.is_empty() {
            return Ok(());
        }

        self.state = TransactionState::Adding;
        if let Err(error) = self.coordinators.send_offsets(consumed).await {
            return Err(self.fail(error).await);
        }
        self.state = TransactionState::Open;
        Ok(())
    }

    /// Waits until all records are written, and commits. Without a transaction it does nothing.
    ///
    /// # Errors
    /// `Retry` and `Fatal`, after which the outcome is not known; `Abort`.
    pub async fn commit(&mut self) -> Result<(), TransactionError> {
        if !self.is_committing() {
            self.check()?;
            if matches!(self.state, TransactionState::Idle) {
                return Ok(());
            }

            // EndTxn follows only once every record is written: a record that fails also fails the
            // transaction, and the flush waits for all of them.
            let flushed = self.records.flush().await;
            if let Some(error) = self.records.failure().or(flushed.err()) {
                return Err(self.fail(error).await);
            }
            self.state = TransactionState::Committing;
        }

        match self.coordinators.end(Outcome::Commit).await {
            Ok(()) => {
                self.finish(self.coordinators.protocol == Protocol::V2);
                Ok(())
            }
            Err(error) if is_transient(&error) => Err(TransactionError::Retry(error)),
            // Only these say that the transaction was not committed.
            Err(error) if is_fenced(&error) || is_rejected(&error) => Err(self.fail(error).await),
            Err(error) => Err(self.give_up(error)),
        }
    }

    /// Discards the transaction's records and offsets. Without a transaction it does nothing.
    ///
    /// # Errors
    /// `Retry`, `Fatal`, `CommitPending`.
    pub async fn abort(&mut self) -> Result<(), TransactionError> {
        let why = match self.state.clone() {
            TransactionState::Idle | TransactionState::Aborted(_) => {
                self.state = TransactionState::Idle;
                return Ok(());
            }
            TransactionState::Committing => return Err(TransactionError::CommitPending),
            TransactionState::Fatal(error) => return Err(TransactionError::Fatal(error)),
            TransactionState::Open | TransactionState::Adding => {
                abortable("the transaction is being aborted")
            }
            TransactionState::MustAbort(error) => error,
        };

        self.state = TransactionState::MustAbort(why.clone());
        self.records.fail_transaction(why);
        match self.abort_and_bump().await {
            Ok(()) => {
                self.finish(true);
                Ok(())
            }
            Err(error) if is_transient(&error) => Err(TransactionError::Retry(error)),
            Err(error) => Err(self.give_up(error)),
        }
    }

    /// Whether the outcome of the last `commit` is not known yet.
    pub(super) const fn is_committing(&self) -> bool {
        matches!(self.state, TransactionState::Committing)
    }

    /// Whether more can be added to the transaction.
    fn check(&self) -> Result<(), TransactionError> {
        match &self.state {
            TransactionState::Idle | TransactionState::Open => Ok(()),
            TransactionState::Adding => {
                Err(TransactionError::Abort(abortable("a call that adds to the transaction was cancelled")))
            }
            TransactionState::Committing => Err(TransactionError::CommitPending),
            TransactionState::MustAbort(error) | TransactionState::Aborted(error) => {
                Err(TransactionError::Abort(error.clone()))
            }
            TransactionState::Fatal(error) => Err(TransactionError::Fatal(error.clone())),
        }
    }

    async fn add_and_queue(
        &mut self,
        topic: &TopicName,
        mut partition: Option<PartitionId>,
        message: &Message,
    ) -> Result<Delivery, ClientError> {
        if self.coordinators.protocol == Protocol::V1 {
            let index = self.records.choose_partition(topic, partition, message).await?;
            let chosen = TopicPartition::new(topic.clone(), index);
            partition = Some(chosen.partition);
            if !self.added.contains(&chosen) {
                self.coordinators.add_partition(&chosen).await?;
                self.added.insert(chosen);
            }
        }

        self.records.queue(topic, partition, message).await
    }

    /// Every abort ends in a new epoch, so that none of its requests can arrive in the next transaction.
    async fn abort_and_bump(&mut self) -> Result<(), ClientError> {
        // Waiting records have failed already. `Producer::restart` needs those in flight resolved too.
        self.records.flush().await?;
        let ended = self.coordinators.end(Outcome::Abort).await;
        if self.coordinators.protocol == Protocol::V2 {
            return ended;
        }

        match ended {
            // The transaction may have timed out or never begun. If the producer is fenced, the bump fails
            // too.
            Err(error) if !is_fenced(&error) && !is_rejected(&error) => Err(error),
            _ => self.coordinators.init().await,
        }
    }

    fn finish(&mut self, has_new_epoch: bool) {
        self.state = TransactionState::Idle;
        self.added.clear();
        if has_new_epoch {
            self.records.restart(self.coordinators.producer.id, self.coordinators.producer.epoch);
        }
    }

    /// Fails the transaction. A timeout and a newer producer cause the same errors, and only an abort
    /// distinguishes them.
    async fn fail(&mut self, error: ClientError) -> TransactionError {
        let is_permanent = matches!(
            error.code(),
            Some(ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED | ErrorCode::INVALID_PRODUCER_ID_MAPPING)
        );
        if is_permanent || error.is_login_failure() {
            return self.give_up(error);
        }

        self.state = TransactionState::MustAbort(error.clone());
        self.records.fail_transaction(error.clone());
        if is_fenced(&error) {
            match self.abort().await {
                Ok(()) => self.state = TransactionState::Aborted(error.clone()),
                Err(fatal @ TransactionError::Fatal(_)) => return fatal,
                // The state is still `MustAbort`, so the caller's `abort` tries again.
                Err(_) => {}
            }
        }
        TransactionError::Abort(error)
    }

    fn give_up(&mut self, error: ClientError) -> TransactionError {
        self.state = TransactionState::Fatal(error.clone());
        self.records.fail_transaction(error.clone());
        TransactionError::Fatal(error)
    }
}

fn abortable(why: &str) -> ClientError {
    ClientError::refused(why, ErrorCode::TRANSACTION_ABORTABLE)
}

pub(super) const fn is_fenced(error: &ClientError) -> bool {
    matches!(error.code(), Some(ErrorCode::PRODUCER_FENCED | ErrorCode::INVALID_PRODUCER_EPOCH))
}

/// Whether the coordinator has no such open transaction.
pub(super) const fn is_rejected(error: &ClientError) -> bool {
    matches!(error.code(), Some(ErrorCode::INVALID_TXN_STATE | ErrorCode::TRANSACTION_ABORTABLE))
}
