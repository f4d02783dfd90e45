//! One listener's TLS, built from its keystore and truststore and from the cluster's built-in CA. The
//! keystore and truststore are reloaded when their files or password files change. Open connections keep the
//! certificate that they began with.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::SystemTime;

use loggos_trust::Credentials;
use loggos_trust::keystore::{FileWatch, KeyPair, KeyStore, StoreError, TrustStore};
use loggos_trust::verifier::{ClientVerifier, RevocationLists, ServerCertificate};
use parking_lot::Mutex;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::ResolvesServerCert;
use rustls::sign::SingleCertAndKey;
use rustls::version::{TLS12, TLS13};
use rustls::{ConfigBuilder, ServerConfig, WantsVerifier};
use tokio::sync::watch;

use super::ReloadableConfigs;
use super::expiry::KeystoreCertificate;
use loggos_config::scope::Scope;
use loggos_config::{ClientAuth, Configs, ListenerConfig};

#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("ssl.enabled.protocols and ssl.cipher.suites leave nothing of TLSv1.2 and TLSv1.3 with {0}")]
    NoCipherSuite(String),
}

/// One listener's keystore and truststore, and the rustls config that is built from them.
pub(super) struct ListenerTls {
    listener: String,
    configs: Arc<ReloadableConfigs>,
    pub has_keystore: bool,
    /// The truststore's config name and file name, for error messages; `None` without a truststore.
    truststore: Option<String>,
    crl_file: Option<PathBuf>,
    builder: ConfigBuilder<ServerConfig, WantsVerifier>,
    client_auth: ClientAuth,
    current: Mutex<LoadedStores>,
    reloads: Mutex<Reloads>,
    changes: watch::Sender<()>,
}

/// The current contents of a listener's keystore, truststore and revocation lists.
#[derive(Default)]
struct LoadedStores {
    pair: Option<KeyPair>,
    trusted: Vec<CertificateDer<'static>>,
    revocations: Option<Arc<RevocationLists>>,
    /// Verifies client certificates against the truststore's CAs (`trusted`) alone, without the cluster's
    /// built-in CA.
    verifier: Option<Arc<ClientVerifier>>,
    /// The cached rustls config. It is rebuilt when a store changes, or when `credentials` (this server's
    /// keys from the cluster's secret) are replaced.
    config: Option<Arc<ServerConfig>>,
    credentials: Option<Arc<Credentials>>,
}

struct Reloads {
    files: FileWatch,
    /// The last reload's error. A failed reload is retried, since a certificate may merely not be valid yet,
    /// but the same error is logged only once.
    failure: Option<StoreError>,
}

impl ListenerTls {
    pub fn load(
        listener: &str,
        configs: &Arc<ReloadableConfigs>,
        client_auth: ClientAuth,
    ) -> Result<Self, TlsError> {
        let (keystore, truststore) = stores(&configs.start, listener)?;
        let files =
            keystore.iter().flat_map(KeyStore::files).chain(truststore.iter().flat_map(TrustStore::files));
        let config = Scope::new(&configs.start, listener).config();
        let crl_file = config.ssl_crl_location.as_ref().filter(|path| !path.is_empty()).map(PathBuf::from);
        let files = FileWatch::new(files.chain(crl_file.clone()).chain(configs.files()).collect());

        let tls = Self {
            listener: listener.to_owned(),
            configs: Arc::clone(configs),
            has_keystore: keystore.is_some(),
            truststore: truststore.map(|store| store.to_string()),
            crl_file,
            builder: builder(&config)?,
            client_auth,
            current: Mutex::default(),
            reloads: Mutex::new(Reloads { files, failure: None }),
            changes: watch::Sender::default(),
        };
        tls.read_stores()?;
        Ok(tls)
    }

    pub const fn has_truststore(&self) -> bool {
        self.truststore.is_some()
    }

    pub fn requires_certificate(&self) -> bool {
        self.client_auth == ClientAuth::Required
    }

    /// Whether the current truststore accepts this client chain now.
    pub fn trusts(&self, chain: &[CertificateDer<'_>]) -> bool {
        let verifier = self.current.lock().verifier.clone();
        verifier.is_some_and(|verifier| verifier.truststore_accepts(chain, UnixTime::now()))
    }

    /// Notifies of each change of the truststore's certificates or of the revocation lists.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// The rustls config for a new connection. `None` if the listener has no certificate, or requires client
    /// certificates and trusts no authority.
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

    fn build(&self, loaded: &LoadedStores) -> Option<ServerConfig> {
        let certificates: Arc<dyn ResolvesServerCert> = match &loaded.pair {
            Some(pair) => Arc::new(SingleCertAndKey::from(Arc::clone(&pair.certified))),
            None => loaded.credentials.as_ref()?.certificates(),
        };

        let own = loaded.credentials.iter().flat_map(|credentials| credentials.authority().roots());
        let own: Vec<_> = own.cloned().collect();
        if self.requires_certificate() && own.is_empty() && loaded.trusted.is_empty() {
            return None;
        }

        let builder = match self.client_auth {
            ClientAuth::None => self.builder.clone().with_no_client_auth(),
            _ => self.builder.clone().with_client_cert_verifier(self.verifier(&own, loaded)),
        };
        Some(builder.with_cert_resolver(certificates))
    }

    fn verifier(&self, own: &[CertificateDer<'_>], loaded: &LoadedStores) -> Arc<ClientVerifier> {
        let verifier =
            ClientVerifier::new(own, &loaded.trusted, self.truststore.clone(), self.requires_certificate());
        Arc::new(verifier.with_revocations(loaded.revocations.clone()))
    }

    /// Reads the keystore, the truststore and the revocation lists, and applies each that is usable even if
    /// another fails. So a broken keystore can't delay the removal of a CA from the truststore.
    fn read_stores(&self) -> Result<(), StoreError> {
        let (keystore, truststore) = stores(&self.configs.current()?, &self.listener)?;

        let mut first_error: Option<StoreError> = None;
        if let Some(store) = keystore {
            match store.load(SystemTime::now()) {
                Ok(pair) => self.set_pair(pair),
                Err(error) => first_error = Some(error),
            }
        }
        if let Some(store) = truststore {
            match store.certificates() {
                Ok(trusted) => self.set_trusted(trusted),
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
        match self.crl_file.as_deref().map(RevocationLists::read).transpose() {
            Ok(lists) => self.set_revocations(lists.map(Arc::new)),
            Err(error) => first_error = first_error.or(Some(error)),
        }

        first_error.map_or(Ok(()), Err)
    }

    fn set_pair(&self, pair: KeyPair) {
        let mut current = self.current.lock();
        if current.pair.as_ref().is_none_or(|old| old.certified.cert != pair.certified.cert) {
            current.pair = Some(pair);
            current.config = None;
        }
    }

    fn set_trusted(&self, trusted: Vec<CertificateDer<'static>>) {
        let mut current = self.current.lock();
        if current.trusted != trusted {
            current.trusted = trusted;
            self.renew_verifier(&mut current);
        }
    }

    fn set_revocations(&self, revocations: Option<Arc<RevocationLists>>) {
        let mut current = self.current.lock();
        if current.revocations != revocations {
            current.revocations = revocations;
            self.renew_verifier(&mut current);
        }
    }

    fn renew_verifier(&self, current: &mut LoadedStores) {
        // Rebuild the verifier, and discard the cached rustls config. That also drops the config's TLS
        // session cache, so no client can resume a session that was verified by the old rules.
        current.verifier = Some(self.verifier(&[], current));
        current.config = None;
        self.changes.send_replace(());
    }

    /// Reads the stores again if their files have changed. Does blocking I/O.
    pub fn reload(&self) {
        let mut reloads = self.reloads.lock();
        let listener = &self.listener;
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
    }

    /// The keystore's own certificate, so that callers can check its host names.
    pub fn server_certificate(&self) -> Option<ServerCertificate> {
        let current = self.current.lock();
        current.pair.as_ref()?.certified.cert.first().cloned().map(ServerCertificate)
    }

    /// The keystore's certificate that new connections get.
    pub fn certificate(&self) -> Option<KeystoreCertificate> {
        let current = self.current.lock();
        let pair = current.pair.as_ref()?;
        let listener = Some(self.listener.clone());
        Some(KeystoreCertificate { listener, subject: pair.subject.clone(), lifetime: pair.lifetime })
    }
}

fn stores(configs: &Configs, listener: &str) -> Result<(Option<KeyStore>, Option<TrustStore>), StoreError> {
    let get = |name: &str| Scope::new(configs, listener).store_setting(name).map(str::to_owned);
    Ok((KeyStore::from_config(&get)?, TrustStore::from_config(&get)?))
}

/// The versions and cipher suites that both the configs and rustls allow.
fn builder(config: &ListenerConfig) -> Result<ConfigBuilder<ServerConfig, WantsVerifier>, TlsError> {
    let lists = |names: &[String], name: &str| {
        names.is_empty() || names.iter().any(|listed| listed.eq_ignore_ascii_case(name))
    };
    // rustls begins the names of TLS 1.3 suites with `TLS13_`, and Kafka's configs with `TLS_`.
    let name = |suite: &rustls::SupportedCipherSuite| {
        suite.suite().as_str().unwrap_or_default().replace("TLS13_", "TLS_")
    };

    let mut provider = default_provider();
    let supported: Vec<_> = provider.cipher_suites.iter().map(name).collect();
    provider.cipher_suites.retain(|suite| lists(&config.ssl_cipher_suites, &name(suite)));

    // Enable only TLS versions that have an allowed cipher suite. Otherwise a handshake could choose a
    // version without a suite, and then fail.
    let versions = [("TLSv1.3", &TLS13), ("TLSv1.2", &TLS12)].into_iter().filter(|(name, version)| {
        lists(&config.ssl_enabled_protocols, name)
            && provider.cipher_suites.iter().any(|suite| suite.version() == *version)
    });
    let versions: Vec<_> = versions.map(|(_, version)| version).collect();

    ServerConfig::builder_with_provider(provider.into())
        .with_protocol_versions(&versions)
        .map_err(|_| TlsError::NoCipherSuite(supported.join(", ")))
}
