//! Authenticates a connection: serves the SASL requests, sets the connection's identity, and decides which
//! other requests reach the API.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use loggos_protocol::error::WireError;
use loggos_protocol::frame::put_frame;
use loggos_protocol::kafka::messages::{
    ApiVersionsResponse, SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest,
    SaslHandshakeResponse,
};
use loggos_protocol::kafka::{ApiKey, ErrorCode, Request, StrBytes, encode_response};
use loggos_trust::Mode;
use loggos_trust::password::Password;
use loggos_trust::sasl::{Mechanism, nonce};
use tokio::sync::watch;

use super::diagnosis;
use super::limits::{ConnectionSlot, HandshakePermits};
use super::login::{SaslAction, SaslEvent, SaslStateMachine};
use crate::api::{ApiConnection, BrokerContext};
use crate::authentication::{AuthenticationFailure, AuthenticationGrant, Authenticator, GrantBasis};
use crate::dialer::{CLIENT_ID_PREFIX, TOKEN_USER};
use crate::listeners::SecurityProtocol;
use crate::rejection_log::{self, ClientRejection, RejectionKind};
use crate::security::{ClientIdentity, Principal};

loggos_metrics::declare! {
    LOGINS_TOTAL: Counter(Count) = "loggos_logins_total",
        "Kafka clients that authenticated, by listener and mechanism";
}

/// The largest ordinary request before a login. Only a SASL message may be larger, and reading it takes one
/// of the permits that also limit concurrent TLS handshakes.
const SMALL_FRAME: usize = 16 << 10;
/// The least time between two logins on a connection.
const RELOGIN_PAUSE: Duration = Duration::from_millis(500);

/// What the connection does with a frame, given the state of its authentication.
pub(super) enum FrameDisposition {
    /// Pass the request to the API.
    Pass,
    Reply(Bytes),
    /// Close the connection, after this response if there is one. The reason is already logged.
    Close(Option<Bytes>),
}

/// The properties of a client's connection that are fixed before authentication begins.
#[derive(Clone, Copy)]
pub(super) struct AuthenticationContext<'a> {
    pub context: &'a BrokerContext,
    pub listener: &'a Authenticator,
    pub connection: &'a ApiConnection,
    pub address: SocketAddr,
    pub is_encrypted: bool,
}

/// The authentication state of one connection, which decides whether its requests reach the API.
pub(super) struct ConnectionAuthenticator<'a> {
    client: AuthenticationContext<'a>,
    /// The `client.id` of the connection's first request.
    pub client_id: Option<StrBytes>,
    login: SaslStateMachine,
    logged_in_at: Option<Instant>,
    /// The identity that the client has been granted; `None` until the client has logged in or is admitted
    /// without a login.
    grant: watch::Sender<Option<AuthenticationGrant>>,
    is_accepted: bool,
    /// Counts this connection against the connection limits; `None` for a server of the cluster, which is
    /// exempt.
    slot: Option<ConnectionSlot>,
    turn: Option<HandshakePermits>,
}

impl<'a> ConnectionAuthenticator<'a> {
    pub fn new(
        client: AuthenticationContext<'a>,
        slot: ConnectionSlot,
        certificate: Option<AuthenticationGrant>,
    ) -> Self {
        let mut gate = Self {
            client,
            client_id: None,
            login: SaslStateMachine::default(),
            logged_in_at: None,
            grant: watch::Sender::new(None),
            is_accepted: false,
            slot: Some(slot),
            turn: None,
        };

        let mechanism = if certificate.is_some() { "certificate" } else { "none" };
        let anonymous = match client.listener.settings.protocol {
            _ if gate.lacks_tls() => None,
            None => (gate.mode() != Mode::Required)
                .then(|| AuthenticationGrant::new(Principal::Guest, GrantBasis::OpenMode)),
            Some(protocol) => (!protocol.has_sasl())
                .then(|| AuthenticationGrant::new(Principal::anonymous(), GrantBasis::Fixed)),
        };
        gate.accept(certificate.or(anonymous), mechanism);
        gate
    }

    fn accept(&mut self, grant: Option<AuthenticationGrant>, mechanism: &'static str) {
        if grant.as_ref().is_some_and(|grant| grant.principal == Principal::Server) {
            self.slot = None;
        }

        // Refuse the identity if the connection exceeds a connection limit. A server of the cluster is never
        // refused here, because dropping `slot` above has exempted it from the limits.
        let grant = if self.excess().is_none() { grant } else { None };
        let principal = grant.as_ref().map_or(Principal::Unauthenticated, |grant| grant.principal.clone());
        let AuthenticationContext { connection, listener, is_encrypted, .. } = self.client;
        let listener = listener.settings.name.clone();
        if grant.is_some() && mechanism != "none" {
            tracing::debug!(client = %self.client.address, %principal, mechanism, "client authenticated");
            LOGINS_TOTAL.with([("listener", listener.clone()), ("mechanism", mechanism.into())]).increment(1);
        }

        connection.set_identity(ClientIdentity { principal, listener, mechanism, is_encrypted });
        self.is_accepted = grant.is_some();
        self.turn = None;
        if grant.is_some() {
            self.grant.send_replace(grant);
        }
    }

    pub const fn address(&self) -> SocketAddr {
        self.client.address
    }

    pub fn grants(&self) -> watch::Receiver<Option<AuthenticationGrant>> {
        self.grant.subscribe()
    }

    /// The rejection that names the connection limit which this connection exceeds, if any. Such a connection
    /// is kept only if it authenticates as a server of the cluster.
    pub fn excess(&self) -> Option<&ClientRejection> {
        self.slot.as_ref()?.excess.as_ref()
    }

    /// Whether the peer is an admitted client: it has logged in or needs no login, and isn't a server of the
    /// cluster. Only the requests of such clients reserve memory in the shared budget. Servers are exempt
    /// because clients' requests may hold all the memory while they wait for a server's request, such as a
    /// follower's Fetch. Logins have their own limits.
    pub const fn is_accepted_client(&self) -> bool {
        self.is_accepted && self.slot.is_some()
    }

    /// The size limit of a request from a client that still has to log in. `None` once the client is
    /// admitted, when `socket.request.max.bytes` applies instead.
    pub fn frame_limit(&self) -> Option<usize> {
        if self.is_accepted {
            return None;
        }

        let limit = self.client.listener.settings.frame_limit;
        if self.login.mechanism().is_some() { Some(limit) } else { Some(limit.min(SMALL_FRAME)) }
    }

    /// Waits until a frame of `bytes` may be read into memory. Only a large frame before a login has to wait:
    /// it takes one of the permits that also limit concurrent TLS handshakes.
    pub async fn reserve(&mut self, bytes: usize) {
        let needs_turn = !self.is_accepted && bytes > SMALL_FRAME && self.turn.is_none();
        if needs_turn && let Some(slot) = &self.slot {
            self.turn = Some(Box::pin(slot.turn()).await);
        }
    }

    /// Whether the next frame is a bare SASL message without a Kafka header, as clients send after a version
    /// 0 SaslHandshake. Such a frame must go to [`raw_message`](Self::raw_message).
    pub const fn expects_raw(&self) -> bool {
        self.login.expects_raw()
    }

    /// Whether a request can go straight to its handler, without the slower [`inspect`](Self::inspect): the
    /// client is admitted, its SASL session hasn't expired, and `key` isn't a SASL request.
    #[inline]
    pub fn is_open_for(&self, key: ApiKey) -> bool {
        self.is_accepted && !is_sasl(key) && self.login.permits(Instant::now).is_ok()
    }

    pub async fn inspect(&mut self, request: &Request) -> Result<FrameDisposition, WireError> {
        let key = request.header.key();
        let is_for_login = is_sasl(key) || key == ApiKey::ApiVersions;
        if let Some(excess) = self.excess()
            && !(is_for_login && self.may_try_token())
        {
            self.log(excess);
            return Ok(FrameDisposition::Close(None));
        }
        if self.lacks_tls() {
            self.log_mismatch(RejectionKind::Plaintext, "it speaks without TLS");
            return Ok(FrameDisposition::Close(diagnosis::tls_required(&request.header)));
        }

        match (key, self.login.permits(Instant::now)) {
            (ApiKey::SaslHandshake, _) => self.handshake(request).await,
            (ApiKey::SaslAuthenticate, _) => self.authenticate(request).await,
            (ApiKey::ApiVersions, Err(failure)) if failure.code == ErrorCode::ILLEGAL_SASL_STATE => {
                let response = ApiVersionsResponse::default().with_error_code(failure.code.raw());
                Ok(self.fail(&failure, Some(encode_response(&request.header, &response)?)).await)
            }
            (ApiKey::ApiVersions, _) => Ok(FrameDisposition::Pass),
            (_, Err(failure)) => Ok(self.fail(&failure, None).await),
            (_, Ok(())) => {
                // The client needs a login but hasn't begun one. Pass the request on anyway: the API layer
                // refuses it, where possible with an authorization error, which client libraries show to
                // their user.
                self.log_mismatch(RejectionKind::Sasl, "it has not logged in");
                Ok(FrameDisposition::Pass)
            }
        }
    }

    async fn handshake(&mut self, request: &Request) -> Result<FrameDisposition, WireError> {
        let mechanism_name = request.decode::<SaslHandshakeRequest>()?.mechanism;
        let mut offered = self.offered();
        if self.may_try_token() && !offered.contains(&Mechanism::Plain) {
            offered.push(Mechanism::Plain);
        }
        let names = offered.iter().map(|mechanism| StrBytes::from_static_str(mechanism.name())).collect();
        let response = SaslHandshakeResponse::default().with_mechanisms(names);
        let reply = |code: ErrorCode| encode_response(&request.header, &response.with_error_code(code.raw()));

        if offered.is_empty() {
            self.log_mismatch(RejectionKind::Sasl, "it wants to log in by SASL");
            return Ok(FrameDisposition::Close(Some(reply(ErrorCode::ILLEGAL_SASL_STATE)?)));
        }

        if let Some(last) = self.logged_in_at {
            tokio::time::sleep_until((last + RELOGIN_PAUSE).into()).await;
        }

        Ok(match self.login.handshake(&mechanism_name, request.header.version, &offered) {
            Ok(()) => FrameDisposition::Reply(reply(ErrorCode::NONE)?),
            Err(failure) => self.fail(&failure, Some(reply(failure.code)?)).await,
        })
    }

    async fn authenticate(&mut self, request: &Request) -> Result<FrameDisposition, WireError> {
        let message = request.decode::<SaslAuthenticateRequest>()?.auth_bytes;
        let response = SaslAuthenticateResponse::default().with_error_message(None);
        match self.exchange(&message).await {
            Ok((reply, expires)) => {
                let left =
                    if request.header.version >= 1 { expires.map(|end| end - Instant::now()) } else { None };
                let left_ms = left.map_or(0, |left| left.as_millis().clamp(1, i32::MAX as u128) as i64);
                let response = response.with_auth_bytes(reply.into()).with_session_lifetime_ms(left_ms);
                Ok(FrameDisposition::Reply(encode_response(&request.header, &response)?))
            }
            Err(failure) => {
                let error_message = diagnosis::failed_login(failure.code, self.login.mechanism());
                let response = response
                    .with_error_code(failure.code.raw())
                    .with_error_message(Some(error_message.into()));
                Ok(self.fail(&failure, Some(encode_response(&request.header, &response)?)).await)
            }
        }
    }

    /// Handles a bare SASL message without a Kafka header, as clients send after SaslHandshake version 0.
    pub async fn raw_message(&mut self, message: &[u8]) -> FrameDisposition {
        match self.exchange(message).await {
            Ok((reply, _)) => {
                let mut frame = BytesMut::new();
                put_frame(&mut frame, &reply);
                FrameDisposition::Reply(frame.freeze())
            }
            Err(failure) => self.fail(&failure, None).await,
        }
    }

    /// Feeds a SASL message to the login state machine and performs its actions until there is a reply. The
    /// final reply comes with the session's expiry.
    async fn exchange(
        &mut self,
        message: &[u8],
    ) -> Result<(Vec<u8>, Option<Instant>), AuthenticationFailure> {
        let listener = self.client.listener;
        if message.len() > listener.settings.frame_limit {
            return Err(AuthenticationFailure::new(
                "its SASL message is too large",
                "raise sasl.server.max.receive.size",
            ));
        }

        let mut event = SaslEvent::Message(message);
        loop {
            event = match self.login.step(event) {
                SaslAction::LookUp { user, hash } => {
                    listener.users().sync(&user).await;
                    let found = listener.users().credential(&user, hash);
                    let decoy = listener.users().decoy(&user, hash);
                    SaslEvent::Found {
                        is_decoy: found.is_none(),
                        credential: found.unwrap_or(decoy),
                        nonce: nonce(),
                    }
                }
                SaslAction::CheckPassword { user, password } => {
                    SaslEvent::Checked(self.check_password(&user, password).await)
                }
                SaslAction::CheckToken(token) => {
                    SaslEvent::Checked(listener.check_token(token.expose()).await)
                }
                SaslAction::Challenge(reply) => return Ok((reply, None)),
                SaslAction::Succeed(reply, grant) => {
                    return self.logged_in(grant).map(|expires| (reply, expires));
                }
                SaslAction::Fail(failure) => return Err(failure),
            };
        }
    }

    fn logged_in(&mut self, grant: AuthenticationGrant) -> Result<Option<Instant>, AuthenticationFailure> {
        let listener = self.client.listener;
        let now = Instant::now();
        if let Some(why) = listener.withdrawal(&grant) {
            return Err(AuthenticationFailure::new(why, "let it log in again"));
        }

        let mechanism = if grant.principal == Principal::Server { None } else { self.login.mechanism() };
        let lifetime = mechanism.and_then(|mechanism| *listener.settings.mechanisms.get(&mechanism)?);
        self.logged_in_at = Some(now);
        self.accept(Some(grant), mechanism.map_or("broker token", Mechanism::name));

        let latest_expiry = lifetime.and_then(|lifetime| now.checked_add(lifetime));
        Ok(self.login.limit(latest_expiry))
    }

    async fn check_password(
        &self,
        user: &str,
        password: Password,
    ) -> Result<AuthenticationGrant, AuthenticationFailure> {
        if user != TOKEN_USER && self.offered().contains(&Mechanism::Plain) {
            return self.client.listener.check_password(user, password).await;
        }

        if self.may_try_token() && self.client.context.dialer.is_registered(&password).await {
            return Ok(AuthenticationGrant::new(Principal::Server, GrantBasis::OpenMode));
        }

        Err(AuthenticationFailure::new(
            "it calls itself a broker but is not registered",
            "a real one retries when it has a session again",
        ))
    }

    async fn fail(&self, failure: &AuthenticationFailure, reply: Option<Bytes>) -> FrameDisposition {
        let mechanism = self.login.mechanism().map_or("none", Mechanism::name);
        self.client.listener.reject(self.client.address, self.client_id.as_deref(), mechanism, failure).await;
        FrameDisposition::Close(reply)
    }

    /// The SASL mechanisms offered to this client. PLAIN and OAUTHBEARER send secrets, so without TLS they
    /// are offered only in local mode (where only this machine can connect) or on a listener with an
    /// explicitly configured protocol.
    fn offered(&self) -> Vec<Mechanism> {
        let settings = &self.client.listener.settings;
        let takes_secrets =
            self.client.is_encrypted || settings.protocol.is_some() || self.mode() == Mode::Local;
        settings
            .mechanisms
            .keys()
            .copied()
            .filter(|mechanism| takes_secrets || mechanism.scram().is_some())
            .collect()
    }

    /// Whether the peer may try to log in as another broker, with that broker's secret token as its
    /// SASL/PLAIN password. The `client.id` prefix checked here proves nothing: the proof is the token, whose
    /// digest is in that broker's registration.
    fn may_try_token(&self) -> bool {
        self.client.listener.settings.is_inter_broker
            && self.mode() != Mode::Required
            && self.client_id.as_ref().is_some_and(|id| id.starts_with(CLIENT_ID_PREFIX))
    }

    fn lacks_tls(&self) -> bool {
        let protocol = self.client.listener.settings.protocol;
        !self.client.is_encrypted && protocol.map_or(self.mode() == Mode::Required, SecurityProtocol::has_tls)
    }

    fn mode(&self) -> Mode {
        self.client.context.trust.mode()
    }

    fn log_mismatch(&self, kind: RejectionKind, what: &str) {
        let protocol = self.client.listener.settings.protocol.unwrap_or(SecurityProtocol::SaslSsl).name();
        self.log(&ClientRejection::new(kind, what, format_args!("set security.protocol={protocol} there")));
    }

    pub fn log(&self, reason: &ClientRejection) {
        rejection_log::report(self.client.address, self.client_id.as_deref(), reason);
    }
}

const fn is_sasl(key: ApiKey) -> bool {
    matches!(key, ApiKey::SaslHandshake | ApiKey::SaslAuthenticate)
}
