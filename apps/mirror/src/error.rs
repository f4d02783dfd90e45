//! The errors that end the mirror, one of its sources, or a session.

use loggos_client::{ClientError, ConsumerError};
use loggos_protocol::ids::{Offset, TopicName, TopicPartition};
use loggos_runtime::client_config::ClientConfigError;
use loggos_runtime::config_file::ReadError;
use loggos_runtime::http::HttpError;
use loggos_runtime::telemetry::LogFilterError;
use tokio::task::JoinError;

use crate::plan::{GAP_LIMIT, SelectionError};
use crate::recreated::{Recreated, choices};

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
    /// With `--once`, a failed login or an error that persists.
    #[error(transparent)]
    Client(ClientError),
    #[error("{0}; raise max.message.bytes of the target's topic")]
    RecordTooLarge(#[source] ClientError),
    #[error("the group doesn't take this mirror: {0}")]
    Group(#[source] ConsumerError),
    #[error(transparent)]
    Recreated(Recreated),
    #[error(
        "{target} has records up to {end}, and {partition} only up to {goal}: it is no mirror of it; {}",
        choices(&.target.topic)
    )]
    TargetAhead { partition: TopicPartition, target: TopicPartition, end: Offset, goal: Offset },
    #[error(
        "{target} holds another record at {at} than {partition}: it is no mirror of it, or has another writer; {}",
        choices(&.target.topic)
    )]
    Diverged { partition: TopicPartition, target: TopicPartition, at: Offset },
    #[error(
        "the source of {target} begins at {first}: offsets can be kept where no more than {} are missing",
        GAP_LIMIT
    )]
    StartTooHigh { target: TopicPartition, first: Offset },
    #[error(
        "{partition} has no record at {gap} offsets from {from} on: no more than {} can be filled",
        GAP_LIMIT
    )]
    GapTooLong { partition: TopicPartition, gap: i64, from: Offset },
    #[error(
        "a record for offset {expected} of {target} was written at {found}: another producer writes there, and from \
         {expected} on it is no mirror any more; delete the topic and let the mirror make it again"
    )]
    OtherWriter { target: TopicPartition, expected: Offset, found: Offset },
}

/// A deletion after which a new session starts from the current metadata.
#[derive(Debug, thiserror::Error)]
pub enum TopicDeleted {
    #[error("topic {0} was deleted in the source")]
    InSource(TopicName),
    #[error("topic {0} was deleted in the target and is made anew")]
    InTarget(TopicName),
    #[error("topic {0} was deleted and created again in the source; its old copy is deleted and made anew")]
    Replaced(TopicName),
}

#[derive(Debug)]
pub enum SessionError {
    Retriable(ClientError),
    Deleted(TopicDeleted),
    Fatal(SourceError),
}

impl From<ClientError> for SessionError {
    fn from(error: ClientError) -> Self {
        match error {
            ClientError::RecordTooLarge { .. } => Self::Fatal(SourceError::RecordTooLarge(error)),
            error => Self::Retriable(error),
        }
    }
}

impl From<ConsumerError> for SessionError {
    fn from(error: ConsumerError) -> Self {
        match error {
            ConsumerError::Client(error) => error.into(),
            error => Self::Fatal(SourceError::Group(error)),
        }
    }
}
