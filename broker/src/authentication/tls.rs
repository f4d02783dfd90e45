//! One listener's TLS: its keystore and truststore, reloaded when their files change, with the cluster's authority
//! beside them. Open connections keep the certificate that they began with.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use loggos_trust::Credentials;
use loggos_trust::keystore::{FileWatch, KeyPair, KeyStore, StoreError, TrustStore};
use parking_lot::Mutex;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::CertificateDer;
use rustls::server::{ResolvesServerCert, WebPkiClientVerifier};
use rustls::sign::SingleCertAndKey;
use rustls::version::{TLS12, TLS13};
use rustls::{ConfigBuilder, RootCertStore, ServerConfig, WantsVerifier};

use crate::config::scope::Scope;

/// A warning is logged when a certificate has no more than so many days left.
const WARNING_DAYS: [u64; 4] = [0, 1, 7, 30];
const DAY_SECONDS: u64 = 24 * 3600;

pub(super) struct Tls {
    listener: String,
    keystore: Option<KeyStore>,
    truststore: Option<TrustStore>,
    builder: ConfigBuilder<ServerConfig, WantsVerifier>,
    /// `required`, `requested` or `none`.
    client_auth: String,
    current: Mutex<Loaded>,
    reloads: Mutex<Reloads>,
}

#[derive(Default)]
struct Loaded {
    pair: Option<KeyPair>,
    trusted: Vec<CertificateDer<'static>>,
    /// Built on demand, for `credentials`.
    config: Option<Arc<ServerConfig>>,
    credentials: Option<Arc<Credentials>>,
    warned_days: Option<u64>,
}

struct Reloads {
    files: FileWatch,
    /// A failed reload is repeated, as a certificate may only be not valid yet, but logged once.
    failure: Option<StoreError>,
}

impl Tls {
    pub fn load(listener: &str, scope: Scope<'_>, client_auth: &str) -> Result<Self, String> {
        let get = |name: &str| scope.store_setting(name).map(str::to_owned);
        let keystore = KeyStore::from_config(&get).map_err(|error| error.to_string())?;
        let truststore = TrustStore::from_config(&get).map_err(|error| error.to_string())?;
        let files =
            keystore.iter().flat_map(KeyStore::files).chain(truststore.iter().flat_map(TrustStore::files));
        let tls = Self {
            listener: listener.to_owned(),
            reloads: Mutex::new(Reloads { files: FileWatch::new(files.collect()), failure: None }),
            keystore,
            truststore,
            builder: builder(scope)?,
            client_auth: client_auth.to_ascii_lowercase(),
            current: Mutex::default(),
        };
        tls.read_stores().map_err(|error| error.to_string())?;
        Ok(tls)
    }

    pub const fn has_keystore(&self) -> bool {
        self.keystore.is_some()
    }

    pub const fn has_truststore(&self) -> bool {
        self.truststore.is_some()
    }

    pub fn requires_certificate(&self) -> bool {
        self.client_auth == "required"
    }

    /// The config for a new connection; `None` without a certificate, or without an authority for required ones.
    pub fn config(&self, credentials: Option<&Arc<Credentials>>) -> Option<Arc<ServerConfig>> {
        let mut current = self.current.lock();
        if current.config.is_none()
            || current.credentials.as_ref().map(Arc::as_ptr) != credentials.map(Arc::as_ptr)
        {
            current.credentials = credentials.cloned();
            current.config = self.build(&current).map(Arc::new);
        }
        current.config.clone()
    }

    fn build(&self, loaded: &Loaded) -> Option<ServerConfig> {
        let certificates: Arc<dyn ResolvesServerCert> = match &loaded.pair {
            Some(pair) => Arc::new(SingleCertAndKey::from(Arc::clone(&pair.certified))),
            None => loaded.credentials.as_ref()?.certificates(),
        };
        let mut roots = RootCertStore::empty();
        let own = loaded.credentials.iter().flat_map(|credentials| credentials.authority().roots());
        roots.add_parsable_certificates(own.chain(&loaded.trusted).cloned());
        let asks = self.client_auth != "none" && !roots.is_empty();
        let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), default_provider().into());
        let verifier = match (self.requires_certificate(), asks) {
            (true, _) => verifier.build().ok()?,
            (false, true) => verifier.allow_unauthenticated().build().ok()?,
            (false, false) => WebPkiClientVerifier::no_client_auth(),
        };
        Some(self.builder.clone().with_client_cert_verifier(verifier).with_cert_resolver(certificates))
    }

    fn read_stores(&self) -> Result<(), StoreError> {
        let pair = self.keystore.as_ref().map(|store| store.load(SystemTime::now())).transpose()?;
        let trusted = self.truststore.as_ref().map(TrustStore::certificates).transpose()?.unwrap_or_default();
        *self.current.lock() = Loaded { pair, trusted, ..Loaded::default() };
        Ok(())
    }

    /// Reads the stores again if their files have changed, and reports the certificate's remaining time. Blocks.
    pub fn reload(&self) {
        let (mut reloads, listener) = (self.reloads.lock(), &self.listener);
        if reloads.files.changed() || reloads.failure.is_some() {
            let failure = self.read_stores().err();
            match &failure {
                None => tracing::info!(listener, "reloaded the listener's certificates"),
                Some(_) if failure == reloads.failure => {}
                Some(error) => {
                    tracing::error!(listener, %error, "can't reload the listener's certificates; keeping the old ones")
                }
            }
            reloads.failure = failure;
        }
        self.report_expiry();
    }

    fn report_expiry(&self) {
        let Loaded { pair: Some(pair), warned_days, .. } = &mut *self.current.lock() else { return };
        let left = pair.not_after.duration_since(SystemTime::now()).unwrap_or(Duration::ZERO).as_secs();
        metrics::gauge!("loggos_certificate_expires_seconds", "listener" => self.listener.clone())
            .set(left as f64);
        let days = WARNING_DAYS.into_iter().find(|days| left <= days * DAY_SECONDS);
        if std::mem::replace(warned_days, days) != days && days.is_some() {
            let when =
                if left == 0 { "has expired".to_owned() } else { format!("expires in {} h", left / 3600) };
            tracing::warn!(
                listener = self.listener,
                subject = pair.subject,
                "the listener's certificate {when}; replace the keystore, which needs no restart"
            );
        }
    }
}

/// The versions and cipher suites that both the configs and rustls allow.
fn builder(scope: Scope<'_>) -> Result<ConfigBuilder<ServerConfig, WantsVerifier>, String> {
    let lists = |config, name: &str| {
        let names = scope.list(config);
        names.is_empty() || names.iter().any(|listed| listed.eq_ignore_ascii_case(name))
    };
    let name = |suite: &rustls::SupportedCipherSuite| {
        suite.suite().as_str().unwrap_or_default().replace("TLS13_", "TLS_")
    };
    let mut provider = default_provider();
    let supported: Vec<_> = provider.cipher_suites.iter().map(name).collect();
    provider.cipher_suites.retain(|suite| lists("ssl.cipher.suites", &name(suite)));
    // A version without a suite would be negotiated, and then fail.
    let versions = [("TLSv1.3", &TLS13), ("TLSv1.2", &TLS12)].into_iter().filter(|(name, version)| {
        lists("ssl.enabled.protocols", name)
            && provider.cipher_suites.iter().any(|suite| suite.version() == *version)
    });
    let versions: Vec<_> = versions.map(|(_, version)| version).collect();
    ServerConfig::builder_with_provider(provider.into()).with_protocol_versions(&versions).map_err(|_| {
        let supported = supported.join(", ");
        format!("ssl.enabled.protocols and ssl.cipher.suites leave nothing of TLSv1.2 and TLSv1.3 with {supported}")
    })
}
