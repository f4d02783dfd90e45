//! Why a connection to a broker could not be opened, or has ended. Pure.

use std::io;
use std::time::Duration;

use loggos_protocol::ids::BrokerId;
#[cfg(feature = "security")]
use loggos_trust::client::TlsError;

use crate::error::ClientError;

/// The cause of a [`ClientError`] about a connection.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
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
