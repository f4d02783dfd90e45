//! The events and actions of the transaction coordinator.

use std::time::{Duration, Instant};

use loggos_protocol::ids::{BrokerId, ProducerId, Timestamp, TransactionalId};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::registry::transaction::{Marker, Outcome, Participant, Producer, TransactionRecord};
use loggos_registry::{StoredTransaction, TransactionWrite};

use crate::group::ClientConnection;

/// The current time on both clocks, as input to the transaction coordinator's state machine.
#[derive(Clone, Copy, Debug)]
pub struct TransactionTime {
    /// The monotonic time, for deadlines.
    pub instant: Instant,
    /// The wall-clock time, for records that other brokers read.
    pub wall: Timestamp,
}

/// Identifies a request to the transaction coordinator, so that the reply can be matched with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TransactionTicket(pub u64);

/// The transaction protocol that an EndTxn request follows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransactionVersion {
    /// The epoch stays the same from one transaction to the next (KIP-98).
    V1,
    /// Each transaction ends with an epoch bump (KIP-890).
    V2,
}

/// An InitProducerId request, by which a producer asks for a new epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InitProducerParams {
    pub timeout_ms: i32,
    /// A running producer's current id and epoch (KIP-360); `None` for a new producer.
    pub expected: Option<Producer>,
    /// Whether there is capacity for another transactional id.
    pub may_create: bool,
}

/// What a request asks the transaction coordinator to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransactionOperation {
    /// Abort any ongoing transaction and bump the epoch.
    Init(InitProducerParams),
    /// Add partitions or groups to the transaction, beginning one if necessary (AddPartitionsToTxn,
    /// AddOffsetsToTxn).
    Add(Producer, Vec<Participant>),
    /// Check that the ongoing transaction includes this partition or group (KIP-890).
    Verify(Producer, Participant),
    /// Commit or abort the transaction (EndTxn).
    End(Producer, Outcome, TransactionVersion),
    Describe,
}

/// A request to the transaction coordinator about one transactional id.
#[derive(Clone, Debug)]
pub struct TransactionRequest {
    pub id: TransactionalId,
    pub operation: TransactionOperation,
    /// The client's connection, if the producer itself sent the request; `None` if a broker asks on the
    /// producer's behalf.
    pub connection: Option<ClientConnection>,
    /// How long the request may wait for the last transaction's markers before it gets
    /// `CONCURRENT_TRANSACTIONS`.
    pub max_wait: Duration,
}

/// The transaction coordinator's response to a successful request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionResponse {
    /// The producer id and epoch to use from now on.
    pub producer: Producer,
    /// For `Describe`, the transactional id's record. Partitions and groups that already have their marker
    /// are left out.
    pub record: Option<Box<TransactionRecord>>,
}

/// The transaction coordinator's response, or the error code for the client.
pub type TransactionReply = Result<TransactionResponse, ErrorCode>;

/// The result of reading a transactional id's record: `Ok(None)` if the id is unknown.
pub type ReadResult = Result<Option<StoredTransaction>, ErrorCode>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteResult {
    /// The record is durable.
    Durable,
    /// Nothing was written, because the znode of at least one transactional id in the batch didn't have the
    /// expected version.
    Conflict,
    /// The write failed or its response was lost, so the record may or may not be stored.
    Unknown,
}

/// Where a transaction marker must be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum MarkerDestination {
    Leader(BrokerId),
    GroupCoordinator(BrokerId),
    /// The partition is missing from this broker's metadata. If the registry confirms that it was deleted,
    /// the partition needs no marker.
    Deleted,
}

/// A transaction marker that must be delivered to one participant: a partition or a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MarkerDelivery {
    pub id: TransactionalId,
    pub marker: Marker,
    pub participant: Participant,
}

/// An input of the transaction coordinator's state machine. Every action except `Reply` and `Report` must be
/// followed by the event with its result.
#[derive(Clone, Debug)]
pub enum TransactionEvent {
    Request(TransactionTicket, TransactionRequest),
    /// A scan of the registry has found an unfinished transaction.
    Found(TransactionalId),
    /// The result of [`TransactionAction::Read`].
    Read(Vec<(TransactionalId, ReadResult)>),
    /// The result of [`TransactionAction::Write`].
    Written(Vec<TransactionalId>, WriteResult),
    /// The result of [`TransactionAction::AllocateProducerId`]; `None` if that failed.
    Allocated(TransactionalId, Option<ProducerId>),
    /// The result of [`TransactionAction::SendMarkers`]: for each marker, in order, whether it was delivered.
    /// If the list is shorter, the remaining markers weren't delivered.
    Delivered(MarkerDestination, Vec<bool>),
}

/// An effect of the transaction coordinator's state machine, which does no I/O itself. The task in `driver`
/// performs the effect.
#[derive(Clone, Debug)]
pub enum TransactionAction {
    Reply(TransactionTicket, TransactionReply),
    /// Read these transactional ids' records from the registry, linearizably.
    Read(Vec<TransactionalId>),
    /// Make these registry writes atomically.
    Write(Vec<TransactionWrite>),
    /// Get an unused producer id.
    AllocateProducerId(TransactionalId),
    /// Send these markers in one request.
    SendMarkers(MarkerDestination, Vec<MarkerDelivery>),
    Report(TransactionalId, TransactionNotice),
}

/// An occurrence for a transactional id that is counted in metrics, or logged for operators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransactionNotice {
    /// The transactional id was created.
    Created,
    Decided(Outcome),
    /// A transaction was aborted because it exceeded its timeout, which was this many milliseconds.
    TimedOut(i32),
    /// This partition or group has not acknowledged its transaction marker for a long time.
    Stuck(Participant),
}
