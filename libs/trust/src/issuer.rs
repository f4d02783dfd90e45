//! An OAuth issuer's current keys, from its JWKS endpoint, its discovery document or a file. While the issuer
//! is unreachable, the last keys stay in use.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use loggos_boxed::boxed;
use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use serde_json::Value;

use crate::https;
use crate::jwt::{Claims, KeySet, TokenError, Validator};
use crate::keystore::{StoreError, read_file};
use crate::text::{self, TextError};

/// How long one request to the issuer may take.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The least time between two fetches that tokens with unknown keys cause, and the pause after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// The largest document that is read from the issuer.
const DOCUMENT_BYTES: u64 = 1 << 20;

/// Reads the authorities of an issuer's certificate. None stands for the system's.
pub type Roots = Arc<dyn Fn() -> Result<Vec<CertificateDer<'static>>, StoreError> + Send + Sync>;

/// Where an issuer's keys are.
#[derive(Clone)]
pub struct KeySource {
    /// An `https:`, `http:` or `file:` URL; `None` to use the issuer's discovery document.
    pub jwks_url: Option<String>,
    /// Called for each fetch, so that a replaced truststore takes effect.
    pub roots: Roots,
    /// How often the keys are fetched.
    pub refresh_interval: Duration,
}

/// Validates the tokens of one issuer.
pub struct Issuer {
    validator: Validator,
    source: KeySource,
    keys: Mutex<Arc<KeySet>>,
    /// Held during a fetch. Has the time of the last one that a token caused.
    fetching: tokio::sync::Mutex<Option<Instant>>,
}

impl Issuer {
    /// An issuer whose keys are not fetched yet.
    pub fn new(validator: Validator, source: KeySource) -> Self {
        Self { validator, source, keys: Mutex::default(), fetching: tokio::sync::Mutex::default() }
    }

    /// What the issuer's tokens must say.
    pub const fn validator(&self) -> &Validator {
        &self.validator
    }

    /// Validates a token at `now`, in seconds since 1970. An unknown key makes it fetch the keys first.
    ///
    /// # Errors
    /// Why the token is rejected.
    #[boxed]
    pub async fn validate(&self, token: &str, now: i64) -> Result<Claims, TokenError> {
        let keys = self.keys();
        let outcome = self.validator.validate(token, &keys, now);
        if !outcome.as_ref().is_err_and(TokenError::depends_on_keys) {
            return outcome;
        }

        // Anybody can send a token with an unknown key, so these fetches are rate-limited. If the keys were
        // replaced during the wait for the lock, another task has just fetched them.
        let mut last = self.fetching.lock().await;
        if Arc::ptr_eq(&keys, &self.keys()) && last.is_none_or(|at| at.elapsed() >= RETRY_INTERVAL) {
            *last = Some(Instant::now());
            self.refresh().await;
        }
        drop(last);

        self.validator.validate(token, &self.keys(), now)
    }

    /// Fetches the keys now and at every interval. Never returns.
    #[boxed]
    pub async fn keep_fresh(&self) {
        loop {
            let fetching = self.fetching.lock().await;
            let is_refreshed = self.refresh().await;
            let pause = if is_refreshed { Duration::MAX } else { RETRY_INTERVAL };
            drop(fetching);
            tokio::time::sleep(pause.min(self.source.refresh_interval)).await;
        }
    }

    fn keys(&self) -> Arc<KeySet> {
        Arc::clone(&self.keys.lock())
    }

    async fn refresh(&self) -> bool {
        let source = self.source.clone();
        let issuer = self.validator.issuer.clone();
        let fetched = tokio::task::spawn_blocking(move || source.fetch(&issuer)).await;
        match fetched.unwrap_or_else(|error| Err(error.into())) {
            Ok(keys) => {
                *self.keys.lock() = Arc::new(keys);
                true
            }
            Err(error) => {
                tracing::warn!(
                    %error,
                    "can't fetch the OAuth issuer's keys; keeping the known ones and retrying"
                );
                false
            }
        }
    }
}

#[derive(Debug, thiserror::Error)]
enum FetchError {
    #[error("{url}: {problem}")]
    Document { url: String, problem: Problem },
    #[error(transparent)]
    Interrupted(#[from] tokio::task::JoinError),
}

/// What is wrong with one of the issuer's documents.
#[derive(Debug, thiserror::Error)]
enum Problem {
    #[error(transparent)]
    Truststore(#[from] StoreError),
    #[error(transparent)]
    File(#[from] io::Error),
    #[error(transparent)]
    Request(ureq::Error),
    #[error("{0}; set ssl.truststore.location=\"FILE\" in sasl.jaas.config to the issuer's authority")]
    Untrusted(ureq::Error),
    #[error("the response is {0}")]
    Status(ureq::http::StatusCode),
    #[error(transparent)]
    Text(#[from] TextError),
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error("it has no usable key: RSA, EC or Ed25519, for verifying signatures")]
    NoUsableKey,
    #[error("it has no jwks_uri that starts with {0}")]
    NoKeysUrl(&'static str),
    #[error(
        "it names the issuer {found}, not {expected:?}: correct sasl.oauthbearer.expected.issuer, \
         or set sasl.oauthbearer.jwks.endpoint.url"
    )]
    OtherIssuer { found: Value, expected: String },
}

impl From<ureq::Error> for Problem {
    fn from(error: ureq::Error) -> Self {
        if https::is_untrusted(&error) { Self::Untrusted(error) } else { Self::Request(error) }
    }
}

impl KeySource {
    fn fetch(&self, issuer: &str) -> Result<KeySet, FetchError> {
        let url = match &self.jwks_url {
            Some(url) => url.clone(),
            None => self.discover(issuer)?,
        };
        self.get(url, |document| KeySet::from_json(document).ok_or(Problem::NoUsableKey))
    }

    fn discover(&self, issuer: &str) -> Result<String, FetchError> {
        let url = format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/'));
        self.get(url, |document| keys_url(document, issuer))
    }

    fn get<T>(&self, url: String, take: impl Fn(&Value) -> Result<T, Problem>) -> Result<T, FetchError> {
        let taken = self.read(&url).and_then(|bytes| take(&serde_json::from_str(&text::decode(&bytes)?)?));
        taken.map_err(|problem| FetchError::Document { url, problem })
    }

    fn read(&self, url: &str) -> Result<Vec<u8>, Problem> {
        if let Some(path) = url.strip_prefix("file:") {
            return Ok(read_file(path.trim_prefix("//").as_ref())?.to_vec());
        }

        let mut response = https::agent(&(self.roots)()?, REQUEST_TIMEOUT).get(url).call()?;
        if !response.status().is_success() {
            return Err(Problem::Status(response.status()));
        }
        Ok(response.body_mut().with_config().limit(DOCUMENT_BYTES).read_to_vec()?)
    }
}

/// The URL of the keys in an issuer's discovery document (RFC 8414).
fn keys_url(document: &Value, issuer: &str) -> Result<String, Problem> {
    let found = &document["issuer"];
    if !found.is_null() && found != issuer {
        return Err(Problem::OtherIssuer { found: found.clone(), expected: issuer.to_owned() });
    }

    // The document may point neither to a local file nor away from TLS.
    let scheme = if issuer.starts_with("http://") { "http" } else { "https://" };
    let url = document["jwks_uri"].as_str().filter(|url| url.starts_with(scheme));
    url.map(str::to_owned).ok_or(Problem::NoKeysUrl(scheme))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_discovery_document_must_be_the_expected_issuers_and_keep_to_tls() {
        let url = |issuer, keys| keys_url(&json!({"issuer": issuer, "jwks_uri": keys}), "https://id.invalid");
        assert_eq!(url("https://id.invalid", "https://id.invalid/keys").unwrap(), "https://id.invalid/keys");
        assert!(matches!(
            url("https://id.invalid/", "https://id.invalid/keys"),
            Err(Problem::OtherIssuer { .. })
        ));
        assert!(matches!(url("https://id.invalid", "http://id.invalid/keys"), Err(Problem::NoKeysUrl(_))));
    }
}
