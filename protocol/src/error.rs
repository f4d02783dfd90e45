//! Errors in bytes from the wire or the disk, grouped by how the reader can react.
//!
//! `kafka::error_code` maps these to Kafka's codes. None is worth a retry with the same bytes.

use thiserror::Error;

pub use crate::batch::{BatchError, InvalidBatch};

/// An invalid length prefix. The connection must be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum FrameError {
    /// The length is below zero.
    #[error("a frame announces {length} bytes")]
    Negative {
        /// The length in the prefix.
        length: i32,
    },
    /// The length exceeds the reader's limit.
    #[error("a frame announces {length} bytes, more than the {limit} allowed")]
    Oversize {
        /// The length in the prefix, in bytes.
        length: usize,
        /// The reader's limit, in bytes.
        limit: usize,
    },
}

/// A defect of a request or a response. The connection must be closed unless the variant says otherwise.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum WireError {
    /// The bytes end before the message, or hold what its schema forbids.
    #[error("malformed {what}: {reason}")]
    Malformed {
        /// Which message or part of it.
        what: &'static str,
        /// Where it broke, for the log.
        reason: String,
    },
    /// An element count that would cost more memory than any valid message.
    #[error("{what} holds more elements than allowed")]
    TooManyElements {
        /// Which message.
        what: &'static str,
    },
    /// An API key that Kafka has never had, or that is not served.
    #[error("API key {key} is not known")]
    UnknownKey {
        /// The key.
        key: i16,
    },
    /// A version outside the key's range. Only ApiVersions gets a response.
    #[error("version {version} of API key {key} is not supported")]
    UnsupportedVersion {
        /// The key.
        key: i16,
        /// The requested version.
        version: i16,
        /// The request's correlation id, for the response.
        correlation_id: i32,
    },
    /// A value that this version of the message can't encode, which is a bug of the sender.
    #[error("{what} cannot be written at version {version}: {reason}")]
    Unwritable {
        /// Which message.
        what: &'static str,
        /// The requested version.
        version: i16,
        /// The encoder's message.
        reason: String,
    },
}
