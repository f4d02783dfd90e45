//! Where a client gets its OAuth token: a fixed text, a file, or an issuer's token endpoint (RFC 6749,
//! section 4.4).

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use loggos_boxed::boxed;
use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use serde_json::Value;
use tokio::time::Instant;

use crate::https;
use crate::keystore::read_text;
use crate::password::Password;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const RESPONSE_LIMIT: u64 = 1 << 20;
/// A token is replaced after this share of its lifetime, so that a re-authentication always gets a new one.
const REFRESH_SHARE: f64 = 0.5;
/// How long a login waits for a new token while the current one is valid.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause after a failed request.
const RETRY_BACKOFF: Duration = Duration::from_secs(1);
/// Assumed if the issuer does not send `expires_in`.
const DEFAULT_LIFETIME_SECONDS: u32 = 60;

/// Why there is no token.
#[derive(Clone, Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say it")]
pub enum TokenError {
    #[error("no token in {}: {cause}", .path.display())]
    File { path: PathBuf, cause: Arc<std::io::Error> },
    #[error("no token from {url}: {cause}")]
    Endpoint { url: String, cause: Arc<RequestError> },
    #[error("the issuer has not responded")]
    Pending,
}

#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    #[error(transparent)]
    Failed(ureq::Error),
    #[error(
        "{0}; set https.ca.location, or ssl.truststore.location in sasl.jaas.config, to the issuer's authority"
    )]
    Untrusted(ureq::Error),
    #[error(
        "{status}, {reason:?}; check the client's id, secret and scope, and sasl.oauthbearer.header.urlencode"
    )]
    Rejected { status: ureq::http::StatusCode, reason: String },
}

impl From<ureq::Error> for RequestError {
    fn from(error: ureq::Error) -> Self {
        if https::is_untrusted(&error) { Self::Untrusted(error) } else { Self::Failed(error) }
    }
}

#[derive(Clone, Debug)]
pub enum TokenSource {
    Fixed(Password),
    /// Read at every login, as another program renews it.
    File(PathBuf),
    Endpoint(Arc<TokenEndpoint>),
}

impl TokenSource {
    #[boxed]
    pub async fn token(&self) -> Result<Password, TokenError> {
        match self {
            Self::Fixed(token) => Ok(token.clone()),
            Self::File(path) => {
                read_text(path).map_err(|error| TokenError::File { path: path.clone(), cause: error.into() })
            }
            Self::Endpoint(endpoint) => endpoint.token().await,
        }
    }

    /// Has the token replaced soon, after a server has rejected it.
    pub fn rejected(&self) {
        if let Self::Endpoint(endpoint) = self {
            let mut cache = endpoint.cache.lock();
            cache.refresh_at = cache.refresh_at.min(Instant::now() + RETRY_BACKOFF);
        }
    }
}

/// The client credentials grant.
#[derive(Debug)]
pub struct Grant {
    pub url: String,
    pub client_id: String,
    pub client_secret: Password,
    /// Whether id and secret are form-encoded, as RFC 6749 demands and not every issuer expects.
    pub encodes_credentials: bool,
    pub scope: Option<String>,
    /// The issuer's authorities; the system's if empty.
    pub roots: Vec<CertificateDer<'static>>,
}

/// Shares one token among all connections of a client.
#[derive(Debug)]
pub struct TokenEndpoint {
    grant: Grant,
    cache: Mutex<Cache>,
    /// Held for the one request in flight.
    requesting: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Debug)]
struct Cache {
    token: Result<Password, TokenError>,
    refresh_at: Instant,
    expires_at: Instant,
}

impl TokenEndpoint {
    pub fn new(grant: Grant) -> Self {
        let now = Instant::now();
        let cache = Cache { token: Err(TokenError::Pending), refresh_at: now, expires_at: now };
        Self { grant, cache: Mutex::new(cache), requesting: Arc::default() }
    }

    /// Waits for the lookup of the issuer's name, unless a login can do with the current token.
    pub async fn await_lookup(&self, timeout: Duration) {
        if !self.has_valid_token() {
            https::await_lookup(&self.grant.url, timeout).await;
        }
    }

    fn has_valid_token(&self) -> bool {
        self.cache.lock().expires_at > Instant::now() + REFRESH_TIMEOUT
    }

    async fn token(self: &Arc<Self>) -> Result<Password, TokenError> {
        let timeout = if self.has_valid_token() { REFRESH_TIMEOUT } else { 2 * REQUEST_TIMEOUT };
        // After a timeout, the cache has the best result that there is.
        let _ = tokio::time::timeout(timeout, self.refresh_if_due()).await;
        self.cache.lock().token.clone()
    }

    async fn refresh_if_due(self: &Arc<Self>) {
        let turn = Arc::clone(&self.requesting).lock_owned().await;
        if self.cache.lock().refresh_at <= Instant::now() {
            let endpoint = Arc::clone(self);
            // The task outlives a caller that times out, so the next attempt finds a slow issuer's token.
            let refresh = tokio::task::spawn_blocking(move || {
                endpoint.refresh();
                drop(turn);
            });
            // It fails only when the runtime stops.
            let _ = refresh.await;
        }
    }

    fn refresh(&self) {
        let requested_at = Instant::now();
        let outcome = self
            .grant
            .request()
            .map_err(|error| TokenError::Endpoint { url: self.grant.url.clone(), cause: error.into() });

        let mut cache = self.cache.lock();
        let now = Instant::now();
        cache.refresh_at = now + RETRY_BACKOFF;
        match outcome {
            Ok((token, lifetime)) => {
                let refresh_at = requested_at + lifetime.mul_f64(REFRESH_SHARE);
                *cache = Cache { token: Ok(token), refresh_at, expires_at: requested_at + lifetime };
            }
            Err(error) if now < cache.expires_at => tracing::warn!("{error}; the current token stays in use"),
            Err(error) => cache.token = Err(error),
        }
    }
}

impl Grant {
    /// A token and its lifetime.
    fn request(&self) -> Result<(Password, Duration), RequestError> {
        let encode = |text: &str| match self.encodes_credentials {
            true => form_urlencoded::byte_serialize(text.as_bytes()).collect(),
            false => text.to_owned(),
        };
        let basic =
            BASE64_STANDARD.encode([&self.client_id, self.client_secret.expose()].map(encode).join(":"));
        let scope = self.scope.as_deref().map(|scope| ("scope", scope));
        let mut response = https::agent(&self.roots, REQUEST_TIMEOUT)
            .post(&self.url)
            .header("Authorization", format!("Basic {basic}"))
            .header("Accept", "application/json")
            .send_form([("grant_type", "client_credentials")].into_iter().chain(scope))?;

        let body = response.body_mut().with_config().limit(RESPONSE_LIMIT).read_to_vec();
        let body: Value = serde_json::from_slice(&body?).unwrap_or_default();
        let token = if response.status().is_success() { body["access_token"].as_str() } else { None };
        let Some(token) = token else {
            let reason =
                body["error_description"].as_str().or(body["error"].as_str()).unwrap_or("no access_token");
            return Err(RequestError::Rejected { status: response.status(), reason: reason.to_owned() });
        };

        // Some issuers send the number as a string.
        let seconds =
            body["expires_in"].to_string().trim_matches('"').parse().unwrap_or(DEFAULT_LIFETIME_SECONDS);
        Ok((token.into(), Duration::from_secs(seconds.into())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_token_serves_until_it_expires_while_the_issuer_is_away() {
        let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let url = format!("http://{}/token", silent.local_addr().expect("an address"));
        let grant = Grant {
            url,
            client_id: "a".into(),
            client_secret: "b".into(),
            encodes_credentials: false,
            scope: None,
            roots: Vec::new(),
        };
        let endpoint = Arc::new(TokenEndpoint::new(grant));
        let now = Instant::now();
        *endpoint.cache.lock() =
            Cache { token: Ok("old".into()), refresh_at: now, expires_at: now + Duration::from_secs(3600) };
        assert_eq!(endpoint.token().await.ok(), Some("old".into()));

        endpoint.cache.lock().expires_at = now;
        drop(silent);
        assert!(endpoint.token().await.is_err_and(|error| error.to_string().contains("no token from")));
    }
}
