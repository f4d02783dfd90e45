//! Authenticates one listener's clients by certificate, password or token, and checks whether an earlier
//! authentication is still valid.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures::future::OptionFuture;
use loggos_boxed::boxed;
use loggos_protocol::kafka::ErrorCode;
use loggos_registry::clock;
use loggos_trust::password::Password;
use loggos_trust::sasl::{Mechanism, SaslError};
use loggos_trust::stream::{Stream, handshake_advice, has_hung_up};
use loggos_trust::{Backoff, Mode, SERVER_ALPN, Subject, Trust, principal};
use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use rustls::server::ClientHello;
use tokio::net::TcpStream;
use tokio::sync::watch;

use super::outcome::{AuthenticationFailure, AuthenticationGrant, GrantBasis};
use super::revocations::CertificateRevocations;
use super::settings::AuthenticationSettings;
use super::tls::ListenerTls;
use super::users::CredentialCache;
use crate::listeners::SecurityProtocol;
use crate::rejection_log::{self, ClientRejection, RejectionKind};
use crate::security::{Principal, Security};

/// The shortest lifetime of a SASL session that began with an OAuth token. A token that has expired, but is
/// accepted within the allowed clock skew, gets this lifetime.
const SESSION_MIN_MS: i64 = 1000;
/// The longest lifetime of a SASL session that began with an OAuth token. Clients overflow when they compute
/// with a much longer lifetime.
const SESSION_MAX_MS: i64 = i32::MAX as i64;

/// The state that the authenticators of all listeners share.
pub(super) struct AuthenticatorContext {
    pub trust: Trust,
    pub security: Arc<Security>,
    pub users: CredentialCache,
    pub revocations: CertificateRevocations,
    pub backoff: Mutex<Backoff>,
}

pub struct Authenticator {
    pub settings: AuthenticationSettings,
    pub(super) shared: Arc<AuthenticatorContext>,
}

impl Authenticator {
    /// Performs the TLS handshake with a client, and checks the client's certificate. A failure is logged.
    #[boxed]
    pub async fn accept_tls(
        &self,
        tcp: TcpStream,
        peer: SocketAddr,
    ) -> Option<(Stream, Option<AuthenticationGrant>)> {
        let (stream, is_internal) =
            self.handshake(tcp).await.inspect_err(|reason| rejection_log::report(peer, None, reason)).ok()?;

        match self.check_certificate(stream.peer_certificates(), is_internal).await {
            // On SASL_SSL a certificate only lets the client proceed to the SASL login, and gives it no
            // principal.
            Ok(_) if !is_internal && self.settings.protocol == Some(SecurityProtocol::SaslSsl) => {
                Some((stream, None))
            }
            Ok(grant) => Some((stream, grant)),
            Err(failure) => {
                self.reject(peer, None, "certificate", &failure).await;
                None
            }
        }
    }

    /// Performs the TLS handshake. Also returns whether the connection is internal: the peer has requested,
    /// by ALPN, the TLS config that the cluster's servers use among themselves. Every listener offers that
    /// config besides its own.
    async fn handshake(&self, tcp: TcpStream) -> Result<(Stream, bool), ClientRejection> {
        let credentials = self.shared.trust.credentials();
        let public = self.settings.tls.as_ref().and_then(|tls| tls.config(credentials.as_ref()));
        let internal = credentials.map(|credentials| credentials.server_config());
        let fallback = public.clone().or_else(|| internal.clone()).ok_or_else(|| self.no_tls())?;

        let accepting = loggos_scheduler::in_background(Box::pin(async move {
            let is_internal = AtomicBool::new(false);
            let choose = |hello: &ClientHello<'_>| {
                let requests_internal = hello.alpn().into_iter().flatten().any(|name| name == SERVER_ALPN);
                let chosen = if requests_internal { internal.as_ref() } else { None };
                is_internal.store(chosen.is_some(), Ordering::Relaxed);
                Arc::clone(chosen.unwrap_or(&fallback))
            };
            let accepted = Stream::accept_with(tcp, &choose).await;
            (accepted, is_internal.load(Ordering::Relaxed))
        }));

        match accepting.await {
            // The peer is an ordinary client, and this listener has no TLS config for clients. The handshake
            // was begun only to see whether the peer is another server of the cluster.
            (_, false) if public.is_none() => Err(self.no_tls()),
            (Ok(stream), is_internal) => Ok((stream, is_internal)),
            (Err(error), _) => Err(handshake_failure(&error)),
        }
    }

    fn no_tls(&self) -> ClientRejection {
        let remedy = match self.settings.protocol {
            Some(protocol) if !protocol.has_tls() => {
                format!("set security.protocol={} there", protocol.name())
            }
            Some(_) => "this server has no secret yet; give it --secret or ssl.keystore.location".to_owned(),
            None => "set security.protocol=PLAINTEXT there, or start this server with --secure".to_owned(),
        };
        ClientRejection::new(
            RejectionKind::Tls,
            format_args!("it speaks TLS, which listener {} doesn't", self.settings.name),
            remedy,
        )
    }

    /// Maps a certificate chain that the handshake has verified to a principal; `None` if the chain names no
    /// principal on this listener.
    ///
    /// With `is_internal` (the peer has requested the TLS config for connections between servers), only a
    /// server's certificate is accepted. Otherwise, a certificate from the cluster's built-in CA must be a
    /// server's, or a user's that isn't revoked. Only certificates from other CAs go through
    /// `ssl.principal.mapping.rules`.
    async fn check_certificate(
        &self,
        chain: Vec<CertificateDer<'static>>,
        is_internal: bool,
    ) -> Result<Option<AuthenticationGrant>, AuthenticationFailure> {
        let principal = match (self.identify(&chain), chain.first()) {
            (Some(Subject::Server), _) => Principal::Server,
            (Some(Subject::User { name, issued_at }), _) if !is_internal => {
                self.shared.revocations.loaded().await;
                if !self.shared.revocations.allows(&name, issued_at) {
                    let remedy = "issue another with loggos user create --certificate";
                    return Err(AuthenticationFailure::new("its certificate is revoked", remedy).of(&name));
                }
                Principal::user(&name)
            }
            _ if is_internal => {
                return Err(AuthenticationFailure::new(
                    "it has no server certificate",
                    "give it the cluster's secret",
                ));
            }
            (Some(subject), _) => {
                let what = format_args!("its certificate is that of {subject}, and doesn't count here");
                let failure =
                    AuthenticationFailure::new(what, "issue one with loggos user renew NAME --certificate");
                return Err(AuthenticationFailure {
                    user: subject.user_name().map(str::to_owned),
                    ..failure
                });
            }
            (_, Some(leaf)) if self.settings.protocol != Some(SecurityProtocol::SaslSsl) => {
                return Ok(Some(AuthenticationGrant::new(
                    self.map_subject(leaf)?,
                    GrantBasis::Truststore(chain),
                )));
            }
            _ => return Ok(None),
        };
        Ok(Some(AuthenticationGrant::by_certificate(principal, chain)))
    }

    /// The subject of a certificate chain; `None` unless the chain is valid now and was issued by the
    /// cluster's built-in CA.
    fn identify(&self, chain: &[CertificateDer<'_>]) -> Option<Subject> {
        self.shared.security.identify(chain)
    }

    /// Maps a certificate from one of the truststore's authorities to a user.
    fn map_subject(&self, leaf: &[u8]) -> Result<Principal, AuthenticationFailure> {
        // Check the dates again: a resumed TLS session skips the verification, and may outlive the
        // certificate.
        let is_valid = self.settings.tls.as_ref().is_some_and(ListenerTls::has_truststore)
            && principal::validity(leaf)
                .is_some_and(|seconds| seconds.contains(&(clock::now().raw() / 1000)));
        let subject = match principal::subject(leaf) {
            Some(subject) if is_valid => subject,
            _ => return Err(AuthenticationFailure::new("its certificate is not valid", "issue it another")),
        };

        let user = self.settings.mapping.apply(&subject).ok_or_else(|| {
            AuthenticationFailure::new(
                format_args!("no rule names a user for '{subject}'"),
                "extend ssl.principal.mapping.rules",
            )
        })?;
        Ok(Principal::user(&user))
    }

    /// Checks a user's plain password. A user who is listed in the listener's JAAS config must have the
    /// password given there. Any other user's password is checked against the user's SCRAM credentials.
    #[boxed]
    pub async fn check_password(
        &self,
        user: &str,
        password: Password,
    ) -> Result<AuthenticationGrant, AuthenticationFailure> {
        if !self.settings.mechanisms.contains_key(&Mechanism::Plain) {
            return Err(AuthenticationFailure::new(
                "it sent a password",
                "add PLAIN to sasl.enabled.mechanisms",
            ));
        }

        match self.settings.fixed_users.get(user) {
            Some(fixed) if *fixed == password => {
                Ok(AuthenticationGrant::new(Principal::user(user), GrantBasis::Fixed))
            }
            Some(_) => Err(AuthenticationFailure::from(SaslError::WrongProof).of(user)),
            None if self.settings.has_only_fixed_users => {
                Err(AuthenticationFailure::from(SaslError::WrongProof).of(user))
            }
            None => self.shared.users.check_password(user, password).await,
        }
    }

    #[boxed]
    pub async fn check_token(&self, token: &str) -> Result<AuthenticationGrant, AuthenticationFailure> {
        let remedy = "set sasl.oauthbearer.expected.issuer and .audience";
        let issuer = self
            .settings
            .issuer
            .as_ref()
            .ok_or_else(|| AuthenticationFailure::new("no OAuth issuer is set", remedy))?;

        let claims = issuer
            .validate(token, clock::now().raw() / 1000)
            .await
            .map_err(|error| AuthenticationFailure::new(&error, error.remedy()))?;

        let left_ms = claims.expires.saturating_mul(1000).saturating_sub(clock::now().raw());
        let left = Duration::from_millis(left_ms.clamp(SESSION_MIN_MS, SESSION_MAX_MS).unsigned_abs());
        Ok(AuthenticationGrant {
            expires: Some(Instant::now() + left),
            ..AuthenticationGrant::new(Principal::user(&claims.subject), GrantBasis::Fixed)
        })
    }

    pub fn users(&self) -> &CredentialCache {
        &self.shared.users
    }

    /// Logs and audits a failed authentication. Then sleeps for the client IP address's backoff, which delays
    /// the response and so slows down password guessing. Every failed authentication must call this method.
    #[boxed]
    pub async fn reject(
        &self,
        peer: SocketAddr,
        client_id: Option<&str>,
        mechanism: &str,
        failure: &AuthenticationFailure,
    ) {
        let AuthenticationFailure { what, remedy, user, code } = failure;
        let for_user = user.as_ref().map(|user| format!(" for user '{user}'")).unwrap_or_default();
        let kind = if *code == ErrorCode::SASL_AUTHENTICATION_FAILED {
            RejectionKind::Login
        } else {
            RejectionKind::Sasl
        };
        rejection_log::report(
            peer,
            client_id,
            &ClientRejection::new(kind, format_args!("{what}{for_user}"), remedy),
        );
        self.shared.security.audit.login_failed(peer, &self.settings.name, mechanism, user.as_deref());

        let delay = self.shared.backoff.lock().failed(peer.ip(), self.settings.failure_delay, Instant::now());
        tokio::time::sleep(delay).await;
    }

    /// Why a client's earlier authentication is no longer valid; `None` if it still is.
    pub fn withdrawal(&self, grant: &AuthenticationGrant) -> Option<&'static str> {
        match &grant.basis {
            GrantBasis::Fixed => None,
            GrantBasis::OpenMode => self.mode_change(),
            GrantBasis::Credential(hash, credential) => {
                let is_current =
                    self.users().credential(grant.principal.name(), *hash).as_ref() == Some(credential);
                (!is_current).then_some("its password was changed or deleted")
            }
            GrantBasis::Certificate(chain) => match self.identify(chain) {
                Some(Subject::Server) => None,
                Some(Subject::User { name, issued_at })
                    if self.shared.revocations.allows(&name, issued_at) =>
                {
                    None
                }
                _ => Some("its certificate is no longer valid"),
            },
            GrantBasis::Truststore(chain) => {
                let is_trusted = self.settings.tls.as_ref().is_some_and(|tls| tls.trusts(chain));
                (!is_trusted).then_some("the truststore no longer accepts its certificate")
            }
        }
    }

    fn mode_change(&self) -> Option<&'static str> {
        (self.shared.trust.mode() == Mode::Required).then_some("the cluster now requires TLS and a login")
    }

    /// The result of checking the client's certificate, on a SASL_SSL listener that requires a certificate
    /// besides the login; `None` on other listeners. The result carries no principal. It serves to close the
    /// connection when the certificate becomes invalid.
    pub fn admission(&self, stream: &Stream) -> Option<AuthenticationGrant> {
        let is_required = self.settings.protocol == Some(SecurityProtocol::SaslSsl)
            && self.settings.tls.as_ref().is_some_and(ListenerTls::requires_certificate);
        if !is_required {
            return None;
        }

        let chain = stream.peer_certificates();
        if chain.is_empty() {
            return None;
        }
        let basis =
            if self.identify(&chain).is_some() { GrantBasis::Certificate } else { GrantBasis::Truststore };
        Some(AuthenticationGrant::new(Principal::Unauthenticated, basis(chain)))
    }

    /// Waits until the authentication `grant` expires or becomes invalid, as after a password change. Serves
    /// to end a streaming response, during which the client can't log in again.
    #[boxed]
    pub async fn ended(&self, grant: &AuthenticationGrant, is_encrypted: bool) {
        let withdrawn = self.withdrawn(grant, is_encrypted);
        match grant.expires {
            Some(expiry) => _ = tokio::time::timeout_at(expiry.into(), withdrawn).await,
            None => _ = withdrawn.await,
        }
    }

    /// Waits until a connection that was authenticated with `grant` must be closed, and returns the reason:
    /// the password or certificate is no longer valid, or the cluster has begun to require TLS and logins.
    #[boxed]
    pub async fn withdrawn(&self, grant: &AuthenticationGrant, is_encrypted: bool) -> &'static str {
        let AuthenticatorContext { trust, security, revocations, .. } = &*self.shared;
        let mut modes = trust.changes();
        let mut users = security.store.changes();
        let mut revoked = revocations.changes();
        let mut reloads = match grant.basis {
            GrantBasis::Truststore(_) => self.settings.tls.as_ref().map(ListenerTls::changes),
            _ => None,
        };
        let needs_open_mode = !is_encrypted && self.settings.protocol.is_none();

        loop {
            if let Some(why) = self.withdrawal(grant) {
                return why;
            }
            if needs_open_mode && let Some(why) = self.mode_change() {
                return why;
            }

            // No channel can close, because `self` keeps all senders alive.
            tokio::select! {
                _ = modes.changed() => {}
                _ = users.changed(), if matches!(grant.basis, GrantBasis::Credential(..)) => {}
                _ = revoked.changed(), if matches!(grant.basis, GrantBasis::Certificate(_)) => {}
                Some(_) = OptionFuture::from(reloads.as_mut().map(watch::Receiver::changed)) => {}
            }
        }
    }
}

fn handshake_failure(error: &std::io::Error) -> ClientRejection {
    let (what, remedy) = handshake_advice(error);
    let kind = if has_hung_up(error) { RejectionKind::HungUp } else { RejectionKind::Tls };
    ClientRejection::new(kind, what, remedy)
}

/// Logs a failed TLS handshake as a rejected client. For callers that accept TLS connections themselves,
/// without an [`Authenticator`].
pub fn log_failed_handshake(peer: SocketAddr, error: &std::io::Error) {
    rejection_log::report(peer, None, &handshake_failure(error));
}
