//! The errors of requests to brokers. They are `Clone`, because one broken connection or rejected batch fails
//! many callers.

use std::io;
use std::time::Duration;

use loggos_protocol::acl::{Operation, Resource, ResourceType};
use loggos_protocol::batch::BatchError;
use loggos_protocol::error::WireError;
use loggos_protocol::ids::{BrokerId, LeaderEpoch, Offset, TopicName, TopicPartition};
use loggos_protocol::kafka::ErrorCode;
#[cfg(feature = "security")]
use loggos_trust::client::TlsError;
use thiserror::Error;

pub use crate::error_text::explain;

/// A failed client operation.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ClientError {
    /// A connection could not be opened.
    #[error("can't connect to {address}: {reason}")]
    Connect {
        /// The broker's `host:port`.
        address: String,
        /// The cause.
        reason: ConnectionError,
    },
    /// The connection broke, so the outcome of a request in flight is unknown.
    #[error("the connection to {address} ended: {reason}")]
    Disconnected {
        /// The broker's `host:port`.
        address: String,
        /// The cause.
        reason: ConnectionError,
    },
    /// An operation timed out.
    #[error("{what} took longer than {} ms", after.as_millis())]
    Timeout {
        /// The operation that timed out.
        what: String,
        /// The timeout.
        after: Duration,
    },
    /// None of the known brokers is reachable.
    #[error("no broker can be reached: {last}")]
    Unreachable {
        /// The error of the last address that was tried.
        last: ConnectionError,
    },
    /// A request or a response violates Kafka's protocol.
    #[error(transparent)]
    Wire(#[from] WireError),
    /// A batch of records that can't be read.
    #[error(transparent)]
    Batch(#[from] BatchError),
    /// The broker returned an error code.
    #[error("{what}: {}", explain(*code, message.as_deref()))]
    Refused {
        /// The operation that was rejected.
        what: String,
        /// The error code.
        code: ErrorCode,
        /// The broker's error message, if any.
        message: Option<String>,
    },
    /// The broker has put a request off, because the client is over a quota. The client's own retries wait
    /// for it, however long that takes, except that a fetch may end in [`QuotaTooLow`](Self::QuotaTooLow).
    #[error("{address} throttles this client for {} ms, because it is over a quota", throttle_time.as_millis())]
    Throttled {
        /// The broker's `host:port`.
        address: String,
        /// How long to wait before the next attempt.
        throttle_time: Duration,
    },
    /// The broker has discarded even the smallest fetch because of a quota, as Apache Kafka does, for the
    /// request timeout and at least 30 s.
    #[error(
        "{address} throttles even a fetch of one batch: raise the quota consumer_byte_rate, or read as a user and \
         a client id that others don't share"
    )]
    QuotaTooLow {
        /// The broker's `host:port`.
        address: String,
    },
    /// The broker supports no version of this request that the client does.
    #[error("the broker at {address} does not serve {api} in a version that this client speaks")]
    Unsupported {
        /// The broker's `host:port`.
        address: String,
        /// Kafka's name of the request.
        api: &'static str,
    },
    /// The topic has no such partition.
    #[error("there is no partition {partition}")]
    UnknownPartition {
        /// The requested partition.
        partition: TopicPartition,
    },
    /// The partition exists, but has no leader now.
    #[error("partition {partition} has no leader at the moment")]
    NoLeader {
        /// The partition.
        partition: TopicPartition,
    },
    /// The offset is before the log start, or after the end.
    #[error(
        "offset {offset} of {partition} is out of range: records from {log_start} to before {end} are there"
    )]
    OffsetOutOfRange {
        /// The partition.
        partition: TopicPartition,
        /// The requested offset.
        offset: Offset,
        /// The log start offset.
        log_start: Offset,
        /// The high watermark.
        end: Offset,
    },
    /// The leader's log contradicts the leader epoch that a fetch has named (KIP-320), as after an unclean
    /// election.
    #[error("the log of {partition} before offset {offset} differs from the records that were fetched")]
    Diverged {
        /// The partition.
        partition: TopicPartition,
        /// The fetch offset.
        offset: Offset,
        /// The leader's last epoch up to the named one, or `NONE` if its whole log is newer.
        epoch: LeaderEpoch,
        /// Where that epoch ends in the leader's log.
        end: Offset,
        /// The log start offset.
        log_start: Offset,
    },
    /// The group has no offset for the partition, and the reset policy is `Fail`.
    #[error(
        "no offset is committed for {partition}, and none is to be chosen: seek, or set another reset policy"
    )]
    NoOffset {
        /// The partition.
        partition: TopicPartition,
    },
    /// A record exceeds the size limit of a request.
    #[error("a record of {bytes} bytes is larger than the {limit} allowed")]
    RecordTooLarge {
        /// The record's size in a batch.
        bytes: usize,
        /// The limit.
        limit: usize,
    },
    /// A record was sent but not acknowledged, so a retry could write it twice.
    #[error("whether the record was written to {partition} is not known: {reason}")]
    OutcomeUnknown {
        /// The partition.
        partition: TopicPartition,
        /// How the request failed.
        reason: String,
    },
    /// A record timed out, and was not written.
    #[error("a record for {partition} was not delivered within {} ms{}", after.as_millis(), because(last.as_deref()))]
    Undelivered {
        /// The partition.
        partition: TopicPartition,
        /// How long the record waited.
        after: Duration,
        /// The error of the last attempt to send the record.
        last: Option<String>,
    },
    /// The client was closed first.
    #[error("the client is closed")]
    Closed,
}

pub(crate) fn because(last: Option<&str>) -> String {
    last.map(|last| format!(", at last: {last}")).unwrap_or_default()
}

impl ClientError {
    /// A rejection with an error code and no message.
    pub fn refused(what: impl Into<String>, code: ErrorCode) -> Self {
        Self::Refused { what: what.into(), code, message: None }
    }

    /// Names the missing right, if this is a denial for that type of resource without a message. Many
    /// responses have no field for a message.
    #[doc(hidden)]
    #[must_use]
    pub fn needing(mut self, operation: Operation, resource: Resource<'_>) -> Self {
        let denial = match resource.resource_type {
            ResourceType::Topic => ErrorCode::TOPIC_AUTHORIZATION_FAILED,
            ResourceType::Group => ErrorCode::GROUP_AUTHORIZATION_FAILED,
            ResourceType::TransactionalId => ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
            _ => ErrorCode::CLUSTER_AUTHORIZATION_FAILED,
        };

        if let Self::Refused { code, message, .. } = &mut self
            && *code == denial
            && message.as_deref().is_none_or(str::is_empty)
        {
            *message = Some(format!("this user may not {} {resource}", operation.word()));
        }
        self
    }

    /// The error that Metadata reports for a topic. `may_create` is whether the request would create it.
    pub(crate) fn of_topic(topic: &TopicName, code: ErrorCode, may_create: bool) -> Self {
        let message = (code == ErrorCode::TOPIC_AUTHORIZATION_FAILED).then(|| match may_create {
            true => format!(
                "this user may not write topic {topic}, or it is absent and the user may not create it"
            ),
            false => {
                format!("this user may not describe topic {topic}, which the rights read and write include")
            }
        });
        Self::Refused { what: format!("topic '{topic}'"), code, message }
    }

    /// The rejection of a client that has not tried to log in.
    pub(crate) fn login_required(address: &str) -> Self {
        let message = "the cluster requires TLS and a login: use a client config with security.protocol=SASL_SSL, \
                       as `loggos user create` writes it";
        Self::Refused {
            what: format!("connecting to {address}"),
            code: ErrorCode::SASL_AUTHENTICATION_FAILED,
            message: Some(message.to_owned()),
        }
    }

    /// Whether a broker rejected the login, or the lack of one.
    pub const fn is_login_failure(&self) -> bool {
        matches!(
            self.code(),
            Some(
                ErrorCode::SASL_AUTHENTICATION_FAILED
                    | ErrorCode::UNSUPPORTED_SASL_MECHANISM
                    | ErrorCode::ILLEGAL_SASL_STATE
            )
        )
    }

    /// The first cause, if a connection could not be opened or has ended.
    pub fn connection_error(&self) -> Option<&ConnectionError> {
        let cause = match self {
            Self::Connect { reason, .. } | Self::Disconnected { reason, .. } => reason,
            Self::Unreachable { last } => last,
            _ => return None,
        };

        match cause {
            ConnectionError::Attempt(error) => error.connection_error().or(Some(cause)),
            _ => Some(cause),
        }
    }

    /// The broker's error code, if it returned one.
    pub const fn code(&self) -> Option<ErrorCode> {
        match self {
            Self::Refused { code, .. } => Some(*code),
            _ => None,
        }
    }

    /// Whether a retry may succeed.
    pub const fn retriable(&self) -> bool {
        match self {
            Self::Connect { .. }
            | Self::Disconnected { .. }
            | Self::Timeout { .. }
            | Self::Unreachable { .. }
            | Self::Throttled { .. }
            | Self::QuotaTooLow { .. }
            | Self::NoLeader { .. } => true,
            Self::Refused { code, .. } => code.retriable(),
            _ => false,
        }
    }

    /// Whether a read may be retried. Reads are idempotent, and brokers also report transient storage trouble
    /// as `UNKNOWN_SERVER_ERROR`. Corrupt records need an operator, so that error goes to the caller, as in
    /// Java.
    pub const fn retriable_read(&self) -> bool {
        match self.code() {
            Some(ErrorCode::UNKNOWN_SERVER_ERROR) => true,
            Some(ErrorCode::CORRUPT_MESSAGE) => false,
            _ => self.retriable(),
        }
    }

    /// Whether metadata must be refreshed before a retry.
    pub const fn stale_metadata(&self) -> bool {
        match self {
            Self::Connect { .. }
            | Self::Disconnected { .. }
            | Self::Timeout { .. }
            | Self::Unreachable { .. }
            | Self::NoLeader { .. } => true,
            Self::Refused { code, .. } => code.stale_metadata(),
            _ => false,
        }
    }

    /// Whether the request may have taken effect despite the error.
    ///
    /// For a record, this covers all attempts. The final rejection of another request keeps its code and
    /// speaks of the last attempt: a deletion whose first response was lost reports "not found".
    pub const fn outcome_unknown(&self) -> bool {
        match self {
            Self::Disconnected { .. } | Self::Timeout { .. } | Self::OutcomeUnknown { .. } => true,
            Self::Refused { code, .. } => matches!(
                *code,
                ErrorCode::REQUEST_TIMED_OUT
                    | ErrorCode::NOT_ENOUGH_REPLICAS_AFTER_APPEND
                    | ErrorCode::NETWORK_EXCEPTION
                    | ErrorCode::UNKNOWN_SERVER_ERROR
            ),
            _ => false,
        }
    }
}

/// The cause of a [`ClientError`] about a connection.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ConnectionError {
    /// The config has no bootstrap address.
    #[error("no address is given")]
    NoAddress,
    /// The metadata lacks this broker.
    #[error("broker {0} is not in the cluster")]
    UnknownBroker(BrokerId),
    /// The DNS lookup or the TCP connect has failed, as the message says.
    #[error("{0}")]
    Dial(String),
    /// The broker's remembered address can't be confirmed.
    #[error("its DNS lookup is slow or fails, and another broker may have its last address by now")]
    UnconfirmedAddress,
    /// The socket has failed.
    #[error("{message}")]
    Io {
        /// The kind of the system's error.
        kind: io::ErrorKind,
        /// The system's message.
        message: String,
    },
    /// TLS has failed, in the handshake or later.
    #[cfg(feature = "security")]
    #[error(transparent)]
    Tls(TlsError),
    /// The server doesn't finish the TLS handshake.
    #[error("the TLS handshake got no response in time")]
    HandshakeTimeout,
    /// The login has no OAuth token, as the message says.
    #[error("{0}")]
    NoToken(String),
    /// The server responds to nothing on a new connection.
    #[error("it accepts the connection, but doesn't respond")]
    NoResponse,
    /// The broker has stopped reading requests.
    #[error("it read no bytes for {} s", .0.as_secs())]
    WriteTimeout(Duration),
    /// The server expects TLS, and the client has none.
    #[error(
        "this port speaks TLS: if it is a broker's, use a client config with security.protocol=SASL_SSL or SSL"
    )]
    TlsPort,
    /// The server speaks HTTP.
    #[error("this is an HTTP port, such as the console's; use a broker's Kafka port, 9092 by default")]
    HttpPort,
    /// A response violates Kafka's protocol, as the message says.
    #[error("{0}")]
    InvalidResponse(String),
    /// Something listens at the address, and has closed the connection before any response.
    #[error(
        "it closed the connection without a response, as the coordinator's port (ZooKeeper's protocol) and some \
         TLS ports do, or a broker that accepts no more clients; use a broker's Kafka port, 9092 by default, and \
         for TLS a client config with security.protocol=SSL or SASL_SSL"
    )]
    ClosedWithoutResponse,
    /// The broker has closed the connection at the first request that needs a login.
    #[error("the broker closed it at the first request; if it wants a login, set security.protocol=SASL_SSL")]
    ClosedAtFirstRequest,
    /// The broker has closed the connection later.
    #[error("the broker closed it")]
    ClosedByBroker,
    /// The client has closed the connection, for the reason in the message.
    #[error("{0}")]
    ClosedByClient(&'static str),
    /// The client has closed the connection, after it was unused for so long.
    #[error("it was idle for {} s", .0.as_secs())]
    Idle(Duration),
    /// The session of the login could not be renewed.
    #[error("re-authentication failed: {0}")]
    Reauthentication(Box<ClientError>),
    /// The session of a message stream with the coordinator has failed, as the message says.
    #[error("{0}")]
    Coordinator(String),
    /// The last attempt has failed with this error.
    #[error(transparent)]
    Attempt(Box<ClientError>),
}

impl From<io::Error> for ConnectionError {
    fn from(error: io::Error) -> Self {
        #[cfg(feature = "security")]
        if let Some(failure) = TlsError::of(&error) {
            return Self::Tls(failure);
        }
        Self::Io { kind: error.kind(), message: error.to_string() }
    }
}

impl From<ClientError> for ConnectionError {
    fn from(error: ClientError) -> Self {
        Self::Attempt(Box::new(error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cause_of_the_last_attempt_is_that_of_an_unreachable_cluster() {
        let attempt = ClientError::Connect { address: "a:1".to_owned(), reason: ConnectionError::HttpPort };
        let unreachable = ClientError::Unreachable { last: attempt.into() };

        assert_eq!(unreachable.connection_error(), Some(&ConnectionError::HttpPort));
        assert!(unreachable.to_string().starts_with("no broker can be reached: can't connect to a:1: this"));
        assert_eq!(ClientError::Closed.connection_error(), None);
    }

    #[test]
    fn a_denial_names_the_right_on_its_type_of_resource() {
        let explained = |code| {
            let error =
                ClientError::refused("committing", code).needing(Operation::Read, Resource::group("g"));
            error.needing(Operation::AlterConfigs, Resource::topic("t")).to_string()
        };

        assert!(explained(ErrorCode::GROUP_AUTHORIZATION_FAILED).contains("may not read group g; "));
        assert!(explained(ErrorCode::TOPIC_AUTHORIZATION_FAILED).contains("may not alter-configs topic t; "));
        assert!(!explained(ErrorCode::NON_EMPTY_GROUP).contains("may not"));
    }
}
