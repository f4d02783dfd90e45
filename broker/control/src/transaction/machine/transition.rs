//! The rules of Kafka's transaction protocol: how each operation changes a transactional id's record, and
//! what the response is.
//!
//! ```text
//!            Add            End, Init, timeout           all markers acknowledged
//!  Empty ---------> Ongoing ------------------> Prepare --------------------------> Complete
//!    ^                 ^------------------------- Add ---------------------------------|
//!    '------------------------------------------- Init --------------------------------'
//! ```
//!
//! A record's `previous` field keeps the producer id and epoch from before the last epoch bump, as long as
//! the producer may not have heard of the bump. A request with that epoch counts as a retry, and bumps
//! nothing. The `Init` of a new producer instance clears `previous`, so the instance that it replaces is
//! fenced for good.

use loggos_protocol::ids::{ProducerEpoch, ProducerId, Timestamp};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::registry::transaction::TransactionState::{Complete, Empty, Ongoing, Prepare};
use loggos_protocol::registry::transaction::{Marker, Outcome, Participant, Producer, TransactionRecord};

use super::event::{InitProducerParams, TransactionOperation, TransactionResponse, TransactionVersion};

/// The most bytes that the list of a transaction's partitions and groups may take in its record: about 80,000
/// partitions.
const PARTICIPANTS_BYTES_MAX: usize = 480 << 10;

/// Why an operation can't be applied to a transaction's record, or not yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TransitionError {
    Error(ErrorCode),
    /// The request must wait until the previous transaction is complete.
    AwaitsMarkers,
    /// The request must wait until the coordinator has allocated a new producer id.
    AwaitsProducerId,
}

impl From<ErrorCode> for TransitionError {
    fn from(code: ErrorCode) -> Self {
        Self::Error(code)
    }
}

/// Applies operations to a transaction's record. Holds what the state transitions need besides the record.
pub struct TransactionTransition<'a> {
    pub now: Timestamp,
    /// An unused producer id, taken for a new transactional id or when the epochs are exhausted.
    pub spare: &'a mut Option<ProducerId>,
}

impl TransactionTransition<'_> {
    /// Applies an operation to a transactional id's record, which is `None` for an unknown id. An error
    /// leaves the record unchanged, with one exception: `Init` aborts an ongoing transaction, and then
    /// returns `AwaitsMarkers`.
    pub(super) fn apply(
        &mut self,
        record: &mut Option<TransactionRecord>,
        operation: &TransactionOperation,
    ) -> Result<TransactionResponse, TransitionError> {
        let Some(known) = record else {
            let producer = record.insert(self.create(operation)?).producer;
            return Ok(TransactionResponse { producer, record: None });
        };

        match operation {
            TransactionOperation::Init(init) => self.init(known, init)?,
            TransactionOperation::Add(producer, participants) => self.add(known, *producer, participants)?,
            TransactionOperation::Verify(producer, participant) => verify(known, *producer, participant)?,
            TransactionOperation::End(producer, outcome, protocol) => {
                self.end(known, *producer, *outcome, *protocol)?
            }
            TransactionOperation::Describe => {
                return Ok(TransactionResponse {
                    producer: known.producer,
                    record: Some(Box::new(known.clone())),
                });
            }
        }
        Ok(TransactionResponse { producer: known.producer, record: None })
    }

    /// Aborts an ongoing transaction that has timed out, and bumps the producer epoch. The producer isn't
    /// fenced for good: it can get the new epoch with InitProducerId, and continue.
    pub(super) fn time_out(&mut self, record: &mut TransactionRecord) -> Result<(), TransitionError> {
        let fence = self.bump(record, Some(record.producer))?;
        record.timed_out = true;
        decide(record, fence, Outcome::Abort);
        Ok(())
    }

    fn create(&mut self, operation: &TransactionOperation) -> Result<TransactionRecord, TransitionError> {
        match operation {
            TransactionOperation::Init(init) if init.may_create => {
                let mut record = TransactionRecord::new(self.new_producer()?, init.timeout_ms, self.now);
                record.previous = init.expected;
                Ok(record)
            }
            TransactionOperation::Init(_) => Err(ErrorCode::POLICY_VIOLATION.into()),
            TransactionOperation::Describe => Err(ErrorCode::TRANSACTIONAL_ID_NOT_FOUND.into()),
            _ => Err(ErrorCode::INVALID_PRODUCER_ID_MAPPING.into()),
        }
    }

    fn init(
        &mut self,
        record: &mut TransactionRecord,
        init: &InitProducerParams,
    ) -> Result<(), TransitionError> {
        let is_retry = init.expected.is_some() && init.expected == record.previous;
        if !is_retry && init.expected.is_some_and(|expected| expected != record.producer) {
            return Err(ErrorCode::PRODUCER_FENCED.into());
        }

        match record.state {
            Prepare(_) => return Err(TransitionError::AwaitsMarkers),
            Ongoing => {
                let fence = self.bump(record, init.expected)?;
                decide(record, fence, Outcome::Abort);
                return Err(TransitionError::AwaitsMarkers);
            }
            Empty | Complete(_) if is_retry => {}
            Empty | Complete(_) => {
                self.bump(record, init.expected)?;
                record.state = Empty;
                record.started = Timestamp::NONE;
            }
        }

        record.timeout_ms = init.timeout_ms;
        Ok(())
    }

    fn add(
        &self,
        record: &mut TransactionRecord,
        producer: Producer,
        added: &[Participant],
    ) -> Result<(), TransitionError> {
        check_producer(record, producer)?;
        if matches!(record.state, Prepare(_)) {
            return Err(TransitionError::AwaitsMarkers);
        }

        let new: Vec<_> = added.iter().filter(|one| !record.participants.contains(one)).collect();
        for &participant in &new {
            record.participants.insert(participant.clone());
        }
        if record.participants.weight() > PARTICIPANTS_BYTES_MAX {
            for &participant in &new {
                record.participants.remove(participant);
            }
            return Err(ErrorCode::POLICY_VIOLATION.into());
        }

        if record.state != Ongoing && !new.is_empty() {
            // A new transaction begins, and gets the next sequence number. Markers carry this number in their
            // coordinator epoch field, so it wraps to 0 instead of becoming negative.
            record.number = record.number.wrapping_add(1) & i32::MAX;
            record.state = Ongoing;
            record.started = self.now;
            // The producer has now used its current epoch, so it knows of the last bump. Forget the epoch
            // before that, so that requests with it are fenced instead of treated as retries.
            record.previous = None;
        }
        Ok(())
    }

    fn end(
        &mut self,
        record: &mut TransactionRecord,
        producer: Producer,
        outcome: Outcome,
        protocol: TransactionVersion,
    ) -> Result<(), TransitionError> {
        if record.previous == Some(producer) {
            return Ok(end_after_bump(record, outcome, protocol)?);
        }
        check_producer(record, producer)?;

        match (protocol, record.state) {
            (TransactionVersion::V1, Ongoing) => decide(record, producer, outcome),
            (TransactionVersion::V1, state) if state.outcome() == Some(outcome) => {}
            (TransactionVersion::V2, Ongoing) => {
                let fence = self.bump(record, Some(producer))?;
                decide(record, fence, outcome);
            }
            (TransactionVersion::V2, Prepare(_)) => return Err(TransitionError::AwaitsMarkers),
            // Accept an abort without an ongoing transaction: the producer can't know whether any of its
            // writes arrived.
            (TransactionVersion::V2, _) if outcome == Outcome::Abort => {
                self.bump(record, Some(producer))?;
                record.state = Complete(outcome);
                record.started = self.now;
            }
            _ => return Err(ErrorCode::INVALID_TXN_STATE.into()),
        }
        Ok(())
    }

    /// Bumps the producer epoch. `previous` is the producer id and epoch with which the request that caused
    /// the bump may be retried, if any. Returns the producer id and epoch that markers must carry to fence
    /// the old epoch.
    fn bump(
        &mut self,
        record: &mut TransactionRecord,
        previous: Option<Producer>,
    ) -> Result<Producer, TransitionError> {
        let epoch = record.producer.epoch.raw().saturating_add(1);
        let fence = Producer { id: record.producer.id, epoch: ProducerEpoch::new(epoch) };
        // At the highest epoch, switch to a new producer id. No client may get that epoch, because no later
        // epoch could fence it.
        let next = if epoch == i16::MAX { self.new_producer()? } else { fence };
        assert!(
            next != record.producer && next.epoch.raw() < i16::MAX,
            "{next:?} is no fresh, fenceable epoch"
        );

        record.producer = next;
        record.previous = previous;
        record.timed_out = false;
        Ok(fence)
    }

    fn new_producer(&mut self) -> Result<Producer, TransitionError> {
        let id = self.spare.take().ok_or(TransitionError::AwaitsProducerId)?;
        Ok(Producer { id, epoch: ProducerEpoch::new(0) })
    }
}

fn decide(record: &mut TransactionRecord, producer: Producer, outcome: Outcome) {
    assert_eq!(record.state, Ongoing, "a transaction is decided only once");
    record.state = Prepare(Marker { producer, number: record.number, outcome });

    // Keep in `commits_since` the sequence number of the first transaction in the current unbroken run of
    // commits; an abort clears it. If a partition loses a marker in an unclean election, this can prove that
    // the transaction was committed.
    record.commits_since =
        (outcome == Outcome::Commit).then(|| record.commits_since.unwrap_or(record.number));
}

/// Handles an EndTxn that carries the producer's epoch from before the last bump. The request is a retry
/// whose response was lost, or tries to end a transaction that has timed out.
fn end_after_bump(
    record: &TransactionRecord,
    outcome: Outcome,
    protocol: TransactionVersion,
) -> Result<(), ErrorCode> {
    match (protocol, record.state.outcome()) {
        (TransactionVersion::V2, Some(decided)) if decided == outcome => Ok(()),
        // The request asks for the opposite of the decided outcome. If the cause is a timeout, fall through
        // to `PRODUCER_FENCED` instead, from which Kafka Streams recovers.
        (TransactionVersion::V2, Some(_)) if !record.timed_out => Err(ErrorCode::INVALID_TXN_STATE),
        // Accept a repeated commit of protocol version 1 too. After a restart, Flink repeats a commit through
        // a new client, which speaks version 1 until it is initialized.
        (TransactionVersion::V1, Some(Outcome::Commit)) if outcome == Outcome::Commit => Ok(()),
        _ => Err(ErrorCode::PRODUCER_FENCED),
    }
}

fn check_producer(record: &TransactionRecord, producer: Producer) -> Result<(), ErrorCode> {
    if producer == record.producer {
        Ok(())
    } else if producer.id == record.producer.id || record.previous == Some(producer) {
        Err(ErrorCode::PRODUCER_FENCED)
    } else {
        Err(ErrorCode::INVALID_PRODUCER_ID_MAPPING)
    }
}

/// Checks that `producer` has an ongoing transaction that includes `participant`, a partition or a group.
///
/// # Errors
/// `INVALID_PRODUCER_ID_MAPPING`, `PRODUCER_FENCED`, `TRANSACTION_ABORTABLE`.
pub fn verify(
    record: &TransactionRecord,
    producer: Producer,
    participant: &Participant,
) -> Result<(), ErrorCode> {
    check_producer(record, producer)?;
    let is_enlisted = record.state == Ongoing && record.participants.contains(participant);
    if is_enlisted { Ok(()) } else { Err(ErrorCode::TRANSACTION_ABORTABLE) }
}
