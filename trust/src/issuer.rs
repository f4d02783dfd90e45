//! An OAuth issuer's current keys, from its JWKS endpoint, its discovery document or a file. While the issuer is
//! unreachable, the last keys stay in use.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use serde_json::Value;

use crate::jwt::{Claims, KeySet, TokenError, Validator};
use crate::keystore::{read_file, system_certificates};

/// How long one request to the issuer may take.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The least time between two fetches that tokens with unknown keys cause, and the pause after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// The largest document that is read from the issuer.
const DOCUMENT_BYTES: u64 = 1 << 20;

/// Where an issuer's keys are.
#[derive(Clone, Debug)]
pub struct KeySource {
    /// An `https:`, `http:` or `file:` URL; `None` to ask the issuer's discovery document.
    pub jwks_url: Option<String>,
    /// Authorities to trust besides the system's.
    pub roots: Vec<CertificateDer<'static>>,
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

    /// Validates a token at `now`, in seconds since 1970. An unknown key makes it fetch the keys first.
    ///
    /// # Errors
    /// Why the token is rejected.
    pub async fn validate(&self, token: &str, now: i64) -> Result<Claims, TokenError> {
        let keys = self.keys();
        let outcome = self.validator.validate(token, &keys, now);
        if outcome != Err(TokenError::UnknownKey) {
            return outcome;
        }
        let mut last = self.fetching.lock().await;
        if Arc::ptr_eq(&keys, &self.keys()) && last.is_none_or(|at| at.elapsed() >= RETRY_INTERVAL) {
            *last = Some(Instant::now());
            self.refresh().await;
        }
        drop(last);
        self.validator.validate(token, &self.keys(), now)
    }

    /// Fetches the keys now and at every interval. Never returns.
    pub async fn keep_fresh(&self) {
        loop {
            let fetching = self.fetching.lock().await;
            let pause = if self.refresh().await { Duration::MAX } else { RETRY_INTERVAL };
            drop(fetching);
            tokio::time::sleep(pause.min(self.source.refresh_interval)).await;
        }
    }

    fn keys(&self) -> Arc<KeySet> {
        Arc::clone(&self.keys.lock())
    }

    async fn refresh(&self) -> bool {
        let (source, issuer) = (self.source.clone(), self.validator.issuer.clone());
        let fetched = tokio::task::spawn_blocking(move || source.fetch(&issuer)).await;
        match fetched.unwrap_or_else(|error| Err(error.to_string())) {
            Ok(keys) => {
                *self.keys.lock() = Arc::new(keys);
                true
            }
            Err(error) => {
                tracing::warn!(
                    error,
                    "can't fetch the OAuth issuer's keys; keeping the known ones and retrying"
                );
                false
            }
        }
    }
}

impl KeySource {
    fn fetch(&self, issuer: &str) -> Result<KeySet, String> {
        let url = self.jwks_url.clone().map_or_else(|| self.discover(issuer), Ok)?;
        KeySet::from_json(&self.get(&url)?).ok_or_else(|| format!("{url} has no list of keys"))
    }

    fn discover(&self, issuer: &str) -> Result<String, String> {
        let url = format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/'));
        // The document may point neither to a local file nor away from TLS.
        let scheme = if issuer.starts_with("http://") { "http" } else { "https://" };
        let found =
            self.get(&url)?["jwks_uri"].as_str().filter(|uri| uri.starts_with(scheme)).map(str::to_owned);
        found.ok_or_else(|| format!("{url} has no jwks_uri that starts with {scheme}"))
    }

    fn get(&self, url: &str) -> Result<Value, String> {
        let document =
            self.read(url).and_then(|bytes| Ok(serde_json::from_str(&crate::text::decode(&bytes)?)?));
        document.map_err(|error| format!("{url}: {error}"))
    }

    fn read(&self, url: &str) -> Result<Vec<u8>, Box<dyn std::error::Error>> {
        if let Some(path) = url.strip_prefix("file:") {
            return Ok(read_file(path.strip_prefix("//").unwrap_or(path).as_ref())?.to_vec());
        }
        let roots = [self.roots.clone(), system_certificates()].concat();
        let mut response = crate::https::agent(&roots, REQUEST_TIMEOUT).get(url).call()?;
        if !response.status().is_success() {
            return Err(format!("the answer is {}", response.status()).into());
        }
        Ok(response.body_mut().with_config().limit(DOCUMENT_BYTES).read_to_vec()?)
    }
}
