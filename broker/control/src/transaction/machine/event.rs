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
    /// Add participants, beginning a transaction if necessary.
    Add(Producer, Vec<Participant>),
    /// Check that the ongoing transaction has this participant.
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
    /// The connection, if the request comes straight from the producer.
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
    /// For `Describe`, the transaction's record. Participants that already have their marker are left out.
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
    /// Nothing was written, because a node of the round had changed.
    Conflict,
    /// The write failed, or its response was lost.
    Unknown,
}

/// Where a transaction marker must be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum MarkerDestination {
    Leader(BrokerId),
    GroupCoordinator(BrokerId),
    /// The partition seems to be deleted. If the registry confirms the deletion, the partition needs no
    /// marker.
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
    /// The result of [`TransactionAction::SendMarkers`]: whether each participant has its marker, in order. A
    /// missing flag is `false`.
    Delivered(MarkerDestination, Vec<bool>),
}

/// An effect of the transaction coordinator's state machine, which the driver performs.
#[derive(Clone, Debug)]
pub enum TransactionAction {
    Reply(TransactionTicket, TransactionReply),
    /// Read these ids, linearizably.
    Read(Vec<TransactionalId>),
    /// Make these registry writes atomically.
    Write(Vec<TransactionWrite>),
    /// Get an unused producer id.
    AllocateProducerId(TransactionalId),
    /// Send these markers in one request.
    SendMarkers(MarkerDestination, Vec<MarkerDelivery>),
    Report(TransactionalId, TransactionNotice),
}

/// Something about a transactional id that the driver counts in metrics or logs for operators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransactionNotice {
    /// The transactional id was created.
    Created,
    Decided(Outcome),
    /// A transaction was aborted after this many milliseconds.
    TimedOut(i32),
    /// This participant has not acknowledged its marker for a long time.
    Stuck(Participant),
}
