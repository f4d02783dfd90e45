//! SASL on a connection: the first login, and re-authentication before the session ends (KIP-368).
//!
//! As in Java's client, the first request after most of the session's lifetime logs in again, so an idle
//! connection costs nothing. No other request may be sent between the messages of a login.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use loggos_boxed::boxed;
use loggos_protocol::kafka::messages::{SaslAuthenticateRequest, SaslHandshakeRequest};
use loggos_protocol::kafka::{ErrorCode, KafkaRequest, StrBytes};
use loggos_trust::client::{Sasl, Security};
use tokio::sync::{Mutex, MutexGuard};
use tokio::time::{Instant, timeout_at};

use super::Connection;
use crate::deadline::deadline_after;
use crate::error::{ClientError, ConnectionError};

/// The share of its lifetime after which a session is renewed; random, so that connections don't renew
/// together.
const RENEWAL_SHARE: Range<f64> = 0.7..0.85;
/// Brokers reject logins that follow each other more closely.
const RENEWAL_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// Keeps the arithmetic on a broker's number in range.
const RENEWAL_INTERVAL_MAX: Duration = Duration::from_secs(365 * 86_400);

/// A login that expires.
#[derive(Debug)]
pub struct Session {
    security: Security,
    /// Locked while a request is queued, and for the whole of a renewal.
    renew_at: Mutex<Option<Instant>>,
}

/// Breaks the connection if a renewal is cancelled halfway.
struct Renewal<'a>(Option<&'a Connection>);

impl Drop for Renewal<'_> {
    fn drop(&mut self) {
        if let Some(connection) = self.0 {
            connection.disconnect("re-authentication was interrupted");
        }
    }
}

impl Connection {
    pub(super) async fn log_in(
        &mut self,
        security: &Security,
        sasl: &Sasl,
        deadline: Instant,
    ) -> Result<(), ClientError> {
        let renew_at = self.authenticate(sasl, deadline).await?;
        self.session = renew_at
            .map(|_| Arc::new(Session { security: security.clone(), renew_at: Mutex::new(renew_at) }));
        Ok(())
    }

    /// Renews the session if it is due. No other renewal begins while the result is held.
    pub(super) async fn hold_session(
        &self,
        timeout: Duration,
    ) -> Result<Option<MutexGuard<'_, Option<Instant>>>, ClientError> {
        let Some(session) = &self.session else { return Ok(None) };
        let deadline = deadline_after(timeout);
        let mut renew_at =
            timeout_at(deadline, session.renew_at.lock()).await.map_err(|_| self.shared.late(timeout))?;

        if renew_at.is_some_and(|at| at <= Instant::now()) {
            let sasl = session
                .security
                .settings()
                .sasl
                .ok_or_else(|| self.disconnect("the client config has changed"))?;

            let mut renewal = Renewal(Some(self));
            let renewed = self.authenticate(&sasl, deadline).await;
            *renew_at =
                renewed.map_err(|error| self.fail(ConnectionError::Reauthentication(Box::new(error))))?;
            renewal.0.take();
        }
        Ok(Some(renew_at))
    }

    /// Runs one exchange. Returns when to run the next, if the session expires.
    #[boxed]
    async fn authenticate(&self, sasl: &Sasl, deadline: Instant) -> Result<Option<Instant>, ClientError> {
        let no_token = |why: String| ClientError::Connect {
            address: self.address().to_owned(),
            reason: ConnectionError::NoToken(why),
        };
        let (mut exchange, mut message) = timeout_at(deadline, sasl.begin())
            .await
            .map_err(|_| no_token("no token from the issuer in time".to_owned()))?
            .map_err(|error| no_token(error.to_string()))?;
        self.select_mechanism(sasl, deadline).await?;

        loop {
            let request = SaslAuthenticateRequest::default().with_auth_bytes(message.into());
            let response = self.call_in_login(&request, deadline).await?;
            let reason = response.error_message.map(|reason| reason.to_string());
            ErrorCode::new(response.error_code).ok().map_err(|code| self.rejection(sasl, code, reason))?;

            match exchange.step(&response.auth_bytes) {
                Ok(Some(next)) => message = next,
                Ok(None) => return Ok(renewal_time(response.session_lifetime_ms)),
                Err(error) => {
                    let reason = Some(error.to_string());
                    return Err(self.rejection(sasl, ErrorCode::SASL_AUTHENTICATION_FAILED, reason));
                }
            }
        }
    }

    async fn select_mechanism(&self, sasl: &Sasl, deadline: Instant) -> Result<(), ClientError> {
        let request = SaslHandshakeRequest::default()
            .with_mechanism(StrBytes::from_static_str(sasl.mechanism().name()));
        let response = self.call_in_login(&request, deadline).await?;
        ErrorCode::new(response.error_code).ok().map_err(|code| {
            let offered: Vec<&str> = response.mechanisms.iter().map(StrBytes::as_str).collect();
            let remedy = match offered.is_empty() {
                true => "this port takes no login: set security.protocol to SSL or PLAINTEXT".to_owned(),
                false => format!("set sasl.mechanism to one of {}", offered.join(", ")),
            };
            self.rejection(sasl, code, Some(remedy))
        })
    }

    async fn call_in_login<T: KafkaRequest>(
        &self,
        request: &T,
        deadline: Instant,
    ) -> Result<T::Response, ClientError> {
        let remaining = deadline.saturating_duration_since(Instant::now());
        let version = self.agreed::<T>()?;
        let sent = self.enqueue(self.encode(request, version)?, remaining).await?;
        super::decode::<T>(sent.response().await?, version)
    }

    fn rejection(&self, sasl: &Sasl, code: ErrorCode, message: Option<String>) -> ClientError {
        let user = sasl.user().map(|user| format!(" as {user:?}")).unwrap_or_default();
        let what = format!("logging in to {}{user} with {}", self.address(), sasl.mechanism().name());
        ClientError::Refused { what, code, message }
    }
}

fn renewal_time(lifetime_ms: i64) -> Option<Instant> {
    let lifetime = Duration::from_millis(u64::try_from(lifetime_ms).ok().filter(|ms| *ms > 0)?);
    let interval = lifetime.mul_f64(rand::random_range(RENEWAL_SHARE));
    Some(Instant::now() + interval.clamp(RENEWAL_INTERVAL_MIN, RENEWAL_INTERVAL_MAX))
}
