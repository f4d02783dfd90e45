//! The errors that end the mirror or one of its sources, and the trouble of single topics.

use loggos_client::{ClientError, ConsumerError};
use loggos_protocol::ids::{Offset, TopicName, TopicPartition};
use loggos_protocol::kafka::ErrorCode;
use loggos_runtime::client_config::ClientConfigError;
use loggos_runtime::config_file::ReadError;
use loggos_runtime::http::HttpError;
use loggos_runtime::telemetry::LogFilterError;
use tokio::task::JoinError;

use crate::plan::SelectionError;
use crate::recreated::{Recreated, choices};
use crate::settings::{APPEND_OFFSETS, GIVEN};
use crate::shape::ShapeError;

#[derive(Debug, thiserror::Error)]
pub enum MirrorError {
    #[error(transparent)]
    LogFilter(#[from] LogFilterError),
    #[error(transparent)]
    ConfigFile(#[from] ReadError),
    #[error(transparent)]
    ClientConfig(#[from] ClientConfigError),
    #[error("--from-config has no bootstrap.servers: name the source with --from")]
    NoSourceAddress,
    #[error("nothing to mirror: name a source with --from, or [[source]] in --config")]
    NoSource,
    #[error("the topics of '{0}' and '{1}' could get the same names: give each source a prefix of its own")]
    OverlappingPrefixes(String, String),
    #[error("--compression must be none, gzip, snappy, lz4 or zstd")]
    Compression,
    #[error(transparent)]
    Selection(#[from] SelectionError),
    #[error(transparent)]
    Http(#[from] HttpError),
    #[error("{name}: {source}")]
    Source { name: String, source: Box<SourceError> },
    #[error(transparent)]
    Task(#[from] JoinError),
}

/// Why a source can't be mirrored any further.
#[derive(Debug, thiserror::Error)]
pub enum SourceError {
    /// With `--once`, a failed login or an error that persists. Otherwise it is retried.
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error("can't join or stay in the consumer group of --group: {0}")]
    Group(#[source] ConsumerError),
    #[error(transparent)]
    Recreated(Recreated),
}

impl From<ConsumerError> for SourceError {
    fn from(error: ConsumerError) -> Self {
        match error {
            ConsumerError::Client(error) => Self::Client(error),
            error => Self::Group(error),
        }
    }
}

/// Why a topic's copy is not whole. It stops no other topic.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Trouble {
    #[error("topic {0}: {1}")]
    Topic(TopicName, #[source] ClientError),
    #[error("{0}: {1}")]
    Partition(TopicPartition, #[source] ClientError),
    #[error("{0}: {1}")]
    Shape(TopicPartition, #[source] ShapeError),
    #[error(
        "{target} is copied only up to offset {at}, which has no record in the source: a topic that is \
         open to producers would need an invented record there. In the target, close it with \
         `loggos topic alter {} --config {APPEND_OFFSETS}={GIVEN}`",
        .target.topic
    )]
    NeedsFence { target: TopicPartition, at: Offset },
    /// Another mirror was quicker, or the copy was opened. Reading its end again tells which.
    #[error("{0}: {1}")]
    Overtaken(TopicPartition, #[source] ClientError),
    #[error("the target rejects transaction markers for {0}: {1}")]
    NoMarkers(TopicPartition, #[source] ClientError),
    #[error("topic {0} is not ready in the target")]
    NotReady(TopicName),
    #[error("{0} has another writer")]
    Busy(TopicPartition),
    #[error("topic {0} was deleted in the source")]
    Deleted(TopicName),
    #[error("topic {0} can't be mirrored: with the prefix, its name is too long")]
    NameTooLong(TopicName),
    #[error("topic {0} would be mirrored onto itself: name another target, or a --prefix")]
    Itself(TopicName),
    #[error(transparent)]
    Recreated(Recreated),
    #[error(
        "{target} has records up to {end}, and its source only up to {goal}: it is no mirror of it; {}",
        choices(&.target.topic)
    )]
    TargetAhead { target: TopicPartition, end: Offset, goal: Offset },
    #[error(
        "{target} holds another record at {at} than its source: it is no mirror of it, or has another writer; {}",
        choices(&.target.topic)
    )]
    Diverged { target: TopicPartition, at: Offset },
    #[error(
        "{partition} was truncated in the source, as by an unclean election: offsets {from} to before {to} of the \
         copy {target} differ from the source's, and may exist nowhere else; save those that you need, then {}",
        choices(&.target.topic)
    )]
    Truncated { partition: TopicPartition, target: TopicPartition, from: Offset, to: Offset },
    #[error(
        "a record for offset {expected} of {target} was written at {found}: another producer writes there, and from \
         {expected} on the copy differs from its source; delete the copy, and the mirror creates it again"
    )]
    OtherWriter { target: TopicPartition, expected: Offset, found: Offset },
    #[error("{0} has records that its copy lacks, and the copy has been opened for producers")]
    Opened(TopicPartition),
    #[error("topic {0} came from the target and has new records: --reverse copies them back")]
    NeedsReverse(TopicName),
    #[error("topic {0} came from the target, but its original is no longer there")]
    NoOriginal(TopicName),
    #[error(
        "{0} and its original have both got records since the cut-over, so they can't go back at their offsets: \
         copy them with `loggos consume` and `loggos produce`"
    )]
    Forked(TopicPartition),
    #[error("{partition}: an open transaction holds back the offsets from {from} to before {to}")]
    OpenTransaction { partition: TopicPartition, from: Offset, to: Offset },
    #[error("{partition}: the source deleted offsets {from} to before {to} before they were mirrored")]
    Lost { partition: TopicPartition, from: Offset, to: Offset },
    #[error(
        "{target} keeps {keys} deleted keys, the first at offset {first}: the source removed their tombstones after \
         delete.retention.ms, before they were mirrored; delete the copy to mirror it anew"
    )]
    MissedDeletions { target: TopicPartition, keys: usize, first: Offset },
    #[error(
        "{target} will not keep its records as long as the source: {name} is {value} there and {planned} in the \
         source; change it, or accept it with --exclude-configs {name}"
    )]
    KeepsLess { target: TopicName, name: String, value: String, planned: String },
}

impl Trouble {
    /// Whether it lasts until somebody does something about it.
    pub fn is_lasting(&self) -> bool {
        match self {
            Self::Topic(_, error) | Self::Partition(_, error) => is_lasting(error),
            Self::Overtaken(..)
            | Self::NoMarkers(..)
            | Self::NotReady(_)
            | Self::Busy(_)
            | Self::Deleted(_)
            | Self::OpenTransaction { .. } => false,
            _ => true,
        }
    }
}

pub fn is_lasting(error: &ClientError) -> bool {
    match error {
        ClientError::UnknownPartition { .. } | ClientError::OffsetOutOfRange { .. } => false,
        // The next start finds out whether the copy has any of the truncated records.
        ClientError::Diverged { .. } => false,
        // Brokers also report transient storage trouble so.
        ClientError::Refused { code: ErrorCode::UNKNOWN_SERVER_ERROR, .. } => false,
        ClientError::Refused { code: ErrorCode::CORRUPT_MESSAGE, .. } => true,
        error => !error.retriable(),
    }
}
