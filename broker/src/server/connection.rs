//! Serves one connection: a TLS handshake if the first byte starts one, and then requests, until the client
//! disconnects, the broker stops, or the client's credentials are revoked.

use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::OptionFuture;
use loggos_sync::when_woken;
use loggos_trust::Mode;
use loggos_trust::stream::{Stream, starts_with_tls};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::authenticator::{AuthenticationContext, ConnectionAuthenticator};
use super::limits::ConnectionSlot;
use super::open_connections::OpenConnections;
use super::pipeline::{self, ConnectionEnd};
use super::sockets::AcceptedConnection;
use crate::api::{ApiConnection, BrokerContext, LocalEndpoint};
use crate::authentication::{AuthenticationGrant, Authenticator};
use crate::rejection_log::{self, ClientRejection, RejectionKind};
use crate::security::Principal;

/// The idle time after which the kernel sends TCP keepalive probes.
const KEEPALIVE: Duration = Duration::from_secs(60);
/// On a listener that requires a login, the timeout for each of these steps: receiving the client's first
/// byte, waiting for one of the limited permits for a TLS handshake, and the login itself.
const LOGIN_DEADLINE: Duration = Duration::from_secs(30);
/// For a connection that exceeds a connection limit: the time allowed for its first byte and TLS handshake,
/// and then the same time again for its login. The connection is kept only if it authenticates as a server of
/// the cluster.
const PROBATION_DEADLINE: Duration = Duration::from_secs(2);

/// What the connections of one listener share.
pub(super) struct ListenerContext {
    pub index: usize,
    pub authenticator: Arc<Authenticator>,
    pub context: Arc<BrokerContext>,
    pub open: Arc<OpenConnections>,
    pub stop: watch::Receiver<bool>,
}

impl ListenerContext {
    pub async fn serve(self: Arc<Self>, accepted: AcceptedConnection, slot: ConnectionSlot) {
        let AcceptedConnection { tcp, peer: address, local } = accepted;
        let keepalive = socket2::TcpKeepalive::new().with_time(KEEPALIVE);
        // Failing to set a socket option is no reason to reject the connection.
        let _ = tcp.set_nodelay(true);
        let _ = socket2::SockRef::from(&tcp).set_tcp_keepalive(&keepalive);

        let local = LocalEndpoint { address: local, listener: self.index };
        let round_trip = loggos_platform::socket::round_trip(tcp.as_fd());
        let Some((stream, certificate)) = Box::pin(self.open(tcp, address, &slot)).await else { return };
        let registered = self.open.register(stream);
        let stream = registered.stream.as_ref();

        let context = &self.context;
        let connection = &Arc::new(ApiConnection::new(address, local, round_trip));
        let client = AuthenticationContext {
            context,
            listener: &self.authenticator,
            connection,
            address,
            is_encrypted: stream.is_tls(),
        };
        let mut gate = ConnectionAuthenticator::new(client, slot, certificate);

        let supervisor = pin!(self.supervise(
            gate.grants(),
            gate.excess().cloned(),
            self.authenticator.admission(stream),
            stream.is_tls(),
        ));
        let end = tokio::select! {
            biased;
            end = when_woken(supervisor) => Some(end),
            served = pipeline::run(stream, &mut gate, context, connection) => served.err(),
        };

        // A handler on another thread may outlive this task, and must learn that the client is gone.
        connection.hang_up();
        match end {
            None => tracing::trace!(peer = %address, "connection closed"),
            Some(ConnectionEnd::Quiet(reason)) => {
                tracing::debug!(peer = %address, reason, "connection closed")
            }
            Some(ConnectionEnd::Rejected(reason)) => gate.log(&reason),
        }
    }

    /// Does the TLS handshake, if the client starts one. Returns the stream, and the identity that the
    /// client's certificate grants. Returns `None` if the connection must be closed.
    async fn open(
        &self,
        tcp: TcpStream,
        address: SocketAddr,
        slot: &ConnectionSlot,
    ) -> Option<(Stream, Option<AuthenticationGrant>)> {
        let idle = self.context.table.configs().connections_max_idle;
        let is_open =
            self.context.trust.mode() != Mode::Required && self.authenticator.settings.admits_anonymous();
        let first_byte_timeout = if is_open { idle } else { idle.min(LOGIN_DEADLINE) };

        let opening = async {
            if !slot.delay.is_zero() {
                sleep(slot.delay).await;
            }

            let is_tls = timeout(first_byte_timeout, starts_with_tls(&tcp)).await.ok()?.ok()?;
            if !is_tls {
                return Some((tcp.into(), None));
            }

            let Ok(_turn) = timeout(LOGIN_DEADLINE, slot.turn()).await else {
                let remedy = "let clients keep their connections, or set max.connection.creation.rate";
                rejection_log::report(
                    address,
                    None,
                    &ClientRejection::new(
                        RejectionKind::Limit,
                        "too many TLS handshakes are waiting",
                        remedy,
                    ),
                );
                return None;
            };
            self.authenticator.accept_tls(tcp, address).await
        };

        tokio::select! {
            opened = opening => opened,
            () = sleep(PROBATION_DEADLINE), if slot.excess.is_some() => {
                rejection_log::report(address, None, slot.excess.as_ref()?);
                None
            }
            () = self.stopped() => None,
        }
    }

    /// Waits for a reason to close the connection, whatever its requests are doing.
    ///
    /// `grants` has the identity from the client's login, and `excess` the connection limit that the
    /// connection exceeds, if any. `admission` is the identity from the client certificate, if the listener
    /// requires one besides the login. Revoking either the certificate or the login closes the connection.
    async fn supervise(
        &self,
        mut grants: watch::Receiver<Option<AuthenticationGrant>>,
        excess: Option<ClientRejection>,
        admission: Option<AuthenticationGrant>,
        is_encrypted: bool,
    ) -> ConnectionEnd {
        loop {
            let grant = grants.borrow_and_update().clone();
            let end = async {
                match &grant {
                    None => ConnectionEnd::Rejected(login_overdue(excess.clone()).await),
                    Some(grant) => {
                        let withdrawn = |grant| self.authenticator.withdrawn(grant, is_encrypted);
                        tokio::select! {
                            why = withdrawn(grant) => withdrawal(grant, why),
                            Some(why) = OptionFuture::from(admission.as_ref().map(withdrawn)) => withdrawal(grant, why),
                        }
                    }
                }
            };

            tokio::select! {
                biased;
                () = self.stopped() => return ConnectionEnd::Quiet("the broker stops".to_owned()),
                Ok(()) = grants.changed() => {}
                end = end => return end,
            }
        }
    }

    pub async fn stopped(&self) {
        // A dropped sender also means that the broker has stopped.
        let _ = self.stop.clone().wait_for(|stop| *stop).await;
    }
}

async fn login_overdue(excess: Option<ClientRejection>) -> ClientRejection {
    sleep(if excess.is_some() { PROBATION_DEADLINE } else { LOGIN_DEADLINE }).await;
    excess.unwrap_or_else(|| {
        ClientRejection::new(RejectionKind::Sasl, "it did not log in in time", "check its security.protocol")
    })
}

fn withdrawal(grant: &AuthenticationGrant, why: &str) -> ConnectionEnd {
    match &grant.principal {
        // Don't log a rejection for another server. Its credentials are replaced routinely, and it reconnects
        // with its current certificate.
        Principal::Server => ConnectionEnd::Quiet(why.to_owned()),
        principal => {
            let what = format!("{} is disconnected, as {why}", principal.to_string().escape_debug());
            ConnectionEnd::Rejected(ClientRejection::new(
                RejectionKind::Revoked,
                what,
                "give it current credentials",
            ))
        }
    }
}
