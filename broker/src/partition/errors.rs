//! Why a partition refuses an append, and Kafka's codes for its log's errors.

use loggos_protocol::kafka::ErrorCode;

use super::append_policy::BatchRejection;
use crate::log::{LogError, SequenceError};

const FENCED: &str = "the topic is a mirror's copy; to allow producers, set loggos.append.offsets=assigned";

#[derive(Clone, Copy, Debug)]
pub enum AppendError {
    /// The topic is a mirror's destination, and the batch comes from another producer.
    Fenced(ErrorCode),
    /// The topic is about to be deleted. Appends are refused so that the final backup snapshot in the object
    /// store has every record.
    TopicDeletion,
    Other(ErrorCode),
}

impl AppendError {
    pub const fn code(self) -> ErrorCode {
        match self {
            Self::Fenced(code) | Self::Other(code) => code,
            // Every client retries this code, so no record fails if the topic isn't deleted after all.
            Self::TopicDeletion => ErrorCode::NOT_ENOUGH_REPLICAS,
        }
    }
}

impl From<AppendError> for BatchRejection {
    fn from(error: AppendError) -> Self {
        match error {
            AppendError::Fenced(code) => {
                Self { remedy: Some("the producer waits for the cut-over"), ..Self::new(code, FENCED) }
            }
            AppendError::TopicDeletion => Self {
                remedy: Some("the producer retries until the deletion has ended"),
                ..Self::new(error.code(), "the topic is being deleted")
            },
            AppendError::Other(code) => code.into(),
        }
    }
}

/// Kafka's code for a log error.
pub fn code_of(error: &LogError) -> ErrorCode {
    match error {
        LogError::Full { .. }
        | LogError::Io { .. }
        | LogError::Journal(_)
        | LogError::JournalMissing { .. }
        | LogError::NewerFormat { .. } => ErrorCode::KAFKA_STORAGE_ERROR,
        LogError::Corrupt { .. } | LogError::Missing { .. } => ErrorCode::CORRUPT_MESSAGE,
        LogError::OutOfRange { .. } => ErrorCode::OFFSET_OUT_OF_RANGE,
        LogError::Sequence(SequenceError::OutOfOrder { .. }) => ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER,
        LogError::Sequence(SequenceError::Fenced { .. }) => ErrorCode::INVALID_PRODUCER_EPOCH,
        LogError::Sequence(SequenceError::TransactionOpen { .. }) => ErrorCode::INVALID_TXN_STATE,
        LogError::Sequence(SequenceError::CoordinatorFenced { .. }) => {
            ErrorCode::TRANSACTION_COORDINATOR_FENCED
        }
        LogError::Gap { .. } => ErrorCode::UNKNOWN_SERVER_ERROR,
        // An ordinary producer has written to a mirror's destination topic. Every client retries this code,
        // so the producer can wait until the topic is cut over to accept producers.
        LogError::OffsetNotGiven => ErrorCode::NOT_ENOUGH_REPLICAS,
        LogError::NotNext { .. } => ErrorCode::INVALID_RECORD,
        LogError::Closed => ErrorCode::NOT_LEADER_OR_FOLLOWER,
    }
}
