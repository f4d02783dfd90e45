//! The errors of a transactional producer, by what its caller must do next.

use thiserror::Error;

use crate::error::ClientError;

/// Why a call of a [`TransactionalProducer`](super::TransactionalProducer) failed, and what to do about it.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum TransactionError {
    /// Repeat the call. If it was `commit`, the transaction may be committed already.
    #[error("{0}; retry")]
    Retry(ClientError),
    /// The transaction can't be committed. Call `abort`, after which the producer can be used again.
    #[error("{0}; abort the transaction")]
    Abort(ClientError),
    /// Give up: the producer is fenced, or lacks a permission or a valid config. A new one with the same id
    /// ends its transaction.
    #[error("{0}; the producer can't go on")]
    Fatal(ClientError),
    /// The outcome of the last `commit` is not known, and no other call is possible before it is repeated.
    #[error("the last commit has not finished; retry it")]
    CommitPending,
}
