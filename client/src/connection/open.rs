//! From an address to a usable connection: TCP, TLS, API versions, login.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use loggos_boxed::boxed;
use loggos_dial::{Addresses, DialError, Dialled, Unconfirmed};
use loggos_protocol::kafka::messages::ApiVersionsRequest;
use loggos_protocol::kafka::{ErrorCode, StrBytes, VersionRange};
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;
use tokio::time::Instant;

use super::{Connection, IDLE_LIMIT, Responder};
use crate::Security;
use crate::deadline::deadline_after;
use crate::error::{ClientError, ConnectionError};

/// The idle time before TCP keepalive probes start. They stop firewalls from dropping a silent connection.
const KEEPALIVE_TIME: Duration = Duration::from_secs(60);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);
/// The version of ApiVersions that is tried first. A broker that lacks it returns an error (KIP-511).
const API_VERSIONS_FIRST: i16 = 3;

/// How long the steps of opening a connection may take.
#[derive(Clone, Copy)]
pub(crate) enum OpenTimeout {
    /// All steps end by this deadline.
    Deadline(Instant),
    /// The lookups have `lookup`, and the other steps then have `connect`.
    AfterLookup { lookup: Duration, connect: Duration },
}

impl OpenTimeout {
    fn for_lookup(self) -> Duration {
        match self {
            Self::Deadline(deadline) => remaining(deadline),
            Self::AfterLookup { lookup, .. } => lookup,
        }
    }

    /// The deadline of the other steps, if the lookups end now.
    fn after_lookup(self) -> Instant {
        match self {
            Self::Deadline(deadline) => deadline,
            Self::AfterLookup { connect, .. } => deadline_after(connect),
        }
    }
}

impl Connection {
    /// Connects to `address` (`host:port`) and negotiates API versions, before `deadline`.
    ///
    /// # Errors
    /// `Connect` if that fails; another error if the broker's response is invalid.
    #[boxed]
    pub async fn open(address: &str, client_id: &str, deadline: Instant) -> Result<Self, ClientError> {
        Self::open_with_security(address, client_id, &Security::plaintext(), deadline).await
    }

    /// As [`open`](Self::open), with TLS and a login as `security` says.
    ///
    /// # Errors
    /// Also `Refused` when the login fails.
    #[boxed]
    pub async fn open_with_security(
        address: &str,
        client_id: &str,
        security: &Security,
        deadline: Instant,
    ) -> Result<Self, ClientError> {
        Self::open_expecting(address, client_id, security, None, deadline).await
    }

    /// As [`open_with_security`](Self::open_with_security). While DNS lookups are slow or fail, it connects
    /// to the name's last good address, if the `expected` broker is still there. The login precedes that
    /// check.
    ///
    /// # Errors
    /// As [`open_with_security`](Self::open_with_security).
    #[boxed]
    pub async fn open_expecting(
        address: &str,
        client_id: &str,
        security: &Security,
        expected: Option<&Responder>,
        deadline: Instant,
    ) -> Result<Self, ClientError> {
        Self::open_within(address, client_id, security, expected, OpenTimeout::Deadline(deadline)).await
    }

    /// As [`open_expecting`](Self::open_expecting), with either kind of timeout.
    pub(crate) async fn open_within(
        address: &str,
        client_id: &str,
        security: &Security,
        expected: Option<&Responder>,
        timeout: OpenTimeout,
    ) -> Result<Self, ClientError> {
        let failed = |reason: ConnectionError| ClientError::Connect { address: address.to_owned(), reason };
        #[cfg(test)]
        if let Some(stream) = super::in_memory::dial(address, client_id) {
            let halves = tokio::io::split(stream.map_err(|error| failed(error.into()))?);
            let connection = Self::start(halves, address, client_id, IDLE_LIMIT);
            return connection.with_versions(timeout.after_lookup()).await;
        }

        let not_dialled = |error: DialError| failed(ConnectionError::Dial(error.step.to_string()));
        let accepted = if expected.is_some() { Addresses::Remembered } else { Addresses::Current };
        let resolved =
            loggos_dial::resolve(address, accepted, timeout.for_lookup()).await.map_err(not_dialled)?;

        // A login may have to connect to a token issuer, whose lookup is as slow as the broker's.
        #[cfg(feature = "security")]
        if let Some(sasl) = security.settings().sasl {
            sasl.await_issuer_lookup(timeout.for_lookup()).await;
        }

        let deadline = timeout.after_lookup();
        let Dialled { socket, unconfirmed } =
            resolved.connect(remaining(deadline)).await.map_err(not_dialled)?;
        configure(&socket).map_err(|error| failed(error.into()))?;

        let connection = Self::over(socket, address, client_id, security, deadline).await?;
        if let Some((unconfirmed, expected)) = unconfirmed.zip(expected) {
            connection.check_responder(expected, deadline).await?;
            connection.close_if_refuted(unconfirmed);
        }
        Ok(connection)
    }

    async fn check_responder(&self, expected: &Responder, deadline: Instant) -> Result<(), ClientError> {
        let response = self.call(&Responder::request(), remaining(deadline)).await;
        let response = response.map_err(|error| not_connected(self.address(), error))?;
        if expected.has_sent(&response) {
            return Ok(());
        }

        Err(ClientError::Connect {
            address: self.address().to_owned(),
            reason: ConnectionError::UnconfirmedAddress,
        })
    }

    /// Ends this connection as soon as a lookup shows that its name leads elsewhere.
    fn close_if_refuted(&self, unconfirmed: Unconfirmed) {
        let shared = Arc::clone(&self.shared);
        let confirming = tokio::spawn(async move {
            if !unconfirmed.is_still_valid().await {
                shared
                    .fail(shared.disconnected(ConnectionError::ClosedByClient("its name has a new address")));
            }
        });
        self.tasks.confirming.get_or_init(|| confirming.abort_handle());
    }

    #[cfg(not(feature = "security"))]
    async fn over(
        socket: TcpStream,
        address: &str,
        client_id: &str,
        _: &Security,
        deadline: Instant,
    ) -> Result<Self, ClientError> {
        Self::start(socket.into_split(), address, client_id, IDLE_LIMIT).with_versions(deadline).await
    }

    #[cfg(feature = "security")]
    async fn over(
        socket: TcpStream,
        address: &str,
        client_id: &str,
        security: &Security,
        deadline: Instant,
    ) -> Result<Self, ClientError> {
        let settings = security.settings();
        let failed = |reason| ClientError::Connect { address: address.to_owned(), reason };
        let stream = tokio::time::timeout_at(deadline, settings.wrap(socket, address))
            .await
            .map_err(|_| failed(ConnectionError::HandshakeTimeout))?
            .map_err(|error| failed(ConnectionError::Tls(error)))?;

        let mut connection =
            Self::start(stream.into_split(), address, client_id, IDLE_LIMIT).with_versions(deadline).await?;
        if let Some(sasl) = &settings.sasl {
            connection
                .log_in(security, sasl, deadline)
                .await
                .map_err(|error| not_connected(address, error))?;
        }
        Ok(connection)
    }

    async fn with_versions(mut self, deadline: Instant) -> Result<Self, ClientError> {
        let versions = self.negotiate(remaining(deadline)).await;
        self.versions = Arc::new(versions.map_err(|error| not_connected(self.address(), error))?);
        Ok(self)
    }

    async fn negotiate(&self, timeout: Duration) -> Result<BTreeMap<i16, VersionRange>, ClientError> {
        let request = ApiVersionsRequest::default()
            .with_client_software_name(StrBytes::from_static_str("loggos"))
            .with_client_software_version(StrBytes::from_static_str(env!("CARGO_PKG_VERSION")));

        let mut response = self.call_at(&request, API_VERSIONS_FIRST, timeout).await?;
        if ErrorCode::new(response.error_code) == ErrorCode::UNSUPPORTED_VERSION {
            response = self.call_at(&ApiVersionsRequest::default(), 0, timeout).await?;
        }

        ErrorCode::new(response.error_code).ok().map_err(|code| match code {
            ErrorCode::SASL_AUTHENTICATION_FAILED => ClientError::login_required(self.address()),
            _ => ClientError::refused("negotiating API versions", code),
        })?;

        let keys = response.api_keys.iter();
        Ok(keys
            .map(|key| (key.api_key, VersionRange { min: key.min_version, max: key.max_version }))
            .collect())
    }
}

fn remaining(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now())
}

fn configure(socket: &TcpStream) -> io::Result<()> {
    socket.set_nodelay(true)?;
    let keepalive = TcpKeepalive::new().with_time(KEEPALIVE_TIME).with_interval(KEEPALIVE_INTERVAL);
    SockRef::from(socket).set_tcp_keepalive(&keepalive)
}

/// None of the caller's requests has been sent yet, so no outcome is unknown.
fn not_connected(address: &str, error: ClientError) -> ClientError {
    let reason = match error {
        ClientError::Timeout { .. } => ConnectionError::NoResponse,
        ClientError::Disconnected { reason, .. } => reason,
        other => return other,
    };
    ClientError::Connect { address: address.to_owned(), reason }
}
