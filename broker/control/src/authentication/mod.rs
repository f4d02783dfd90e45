//! Authenticates clients, for Kafka's listeners and the HTTP port alike. Authorization is in `security`.
//!
//! | file | job |
//! |---|---|
//! | `authenticator` | one listener's checks of certificates, passwords and tokens |
//! | `settings`, `tls` | a listener's configs; its certificates and their reload |
//! | `expiry` | reports when the keystores' certificates expire |
//! | `reloadable` | rereads the TLS passwords, keys and certificates that are given as `@FILE` |
//! | `users`, `revocations` | credentials and revoked certificates in the registry |
//! | `outcome` | the results of an authentication |

mod authenticator;
mod expiry;
mod outcome;
mod reloadable;
mod revocations;
mod settings;
mod tls;
mod users;

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures::future::join_all;
use loggos_boxed::boxed;
use loggos_protocol::facts::ExpiringCertificate;
use loggos_registry::Registry;
use loggos_trust::Trust;
use tokio::sync::Notify;

use crate::security::Security;
use authenticator::AuthenticatorContext;
pub use authenticator::{Authenticator, log_failed_handshake};
pub use outcome::GrantBasis;
pub use outcome::{AuthenticationFailure, AuthenticationGrant};
pub use reloadable::ReloadableConfigs;
pub use revocations::revoke_certificates;
pub use settings::AuthenticationConfigError;
pub use settings::AuthenticationSettings;
pub use users::{NAME_BYTES_MAX, credential_in};

/// How often the files of keystores and truststores are checked for changes.
const RELOAD_INTERVAL: Duration = Duration::from_secs(10);

pub struct Authentication {
    /// The authenticators of the listeners in order, and then the HTTP port's.
    all: Vec<Arc<Authenticator>>,
    shared: Arc<AuthenticatorContext>,
    /// The client of the metadata store (ZooKeeper protocol). If that store is an external service, the
    /// client may have a keystore of its own, which is reloaded and monitored with the listeners' keystores.
    registry: Registry,
    reload: Notify,
}

impl Authentication {
    /// Creates the authenticators. `settings` must come from `AuthenticationSettings::read_all`, which puts
    /// the HTTP port last.
    pub fn new(
        settings: Vec<AuthenticationSettings>,
        trust: Trust,
        security: Arc<Security>,
        registry: Registry,
    ) -> Self {
        let shared = Arc::new(AuthenticatorContext {
            users: users::CredentialCache::new(security.store.clone(), registry.clone(), trust.clone()),
            revocations: Default::default(),
            backoff: Default::default(),
            trust,
            security,
        });

        let all = settings
            .into_iter()
            .map(|settings| Arc::new(Authenticator { settings, shared: Arc::clone(&shared) }));
        Self { all: all.collect(), shared, registry, reload: Notify::new() }
    }

    pub fn listeners(&self) -> &[Arc<Authenticator>] {
        &self.all[..self.all.len() - 1]
    }

    pub fn http(&self) -> &Authenticator {
        &self.all[self.all.len() - 1]
    }

    /// Whether the configs of some Kafka listener let anonymous clients in.
    pub fn admits_anonymous(&self) -> bool {
        self.listeners().iter().any(|listener| listener.settings.admits_anonymous())
    }

    /// Wakes the background task, so that it checks the keystores and truststores for changes without waiting
    /// for its next interval.
    pub fn reload_certificates(&self) {
        self.reload.notify_one();
    }

    /// The keystores' certificates that expire soon, or have expired.
    pub fn expiring_certificates(&self) -> Vec<ExpiringCertificate> {
        let now = SystemTime::now();
        self.certificates().into_iter().filter_map(|certificate| certificate.into_fact(now)).collect()
    }

    /// The background task: reloads changed keystores and truststores, refreshes the OAuth issuers' signing
    /// keys, and follows the certificate revocations in the registry. Never returns.
    #[boxed]
    pub async fn run(self: Arc<Self>) {
        let issuers = self.all.iter().filter_map(|one| Some(one.settings.issuer.as_ref()?.keep_fresh()));
        let issuers = join_all(issuers.collect::<Vec<_>>());

        let revocations = async {
            // Don't read the revocations until this server has the cluster's secret. They apply only to
            // certificates from the cluster's built-in CA, which this server can't recognize without the
            // secret.
            let mut changes = self.shared.trust.changes();
            while self.shared.trust.credentials().is_none() && changes.changed().await.is_ok() {}
            self.shared.revocations.follow(&self.registry).await;
        };

        tokio::join!(issuers, revocations, self.follow_stores());
    }

    async fn follow_stores(self: &Arc<Self>) {
        if self.with_stores().next().is_none() && !self.registry.session().is_external() {
            return;
        }

        let mut reporter = expiry::CertificateExpiryReporter::default();
        loop {
            let this = Arc::clone(self);
            let mut reloading = tokio::task::spawn_blocking(move || this.reload_stores());
            // Keep updating the certificates' expiry metrics and warnings while the reload hangs, for example
            // on a stuck mount: the certificates in use still expire.
            while tokio::time::timeout(RELOAD_INTERVAL, &mut reloading).await.is_err() {
                self.report_expiry(&mut reporter);
            }

            self.report_expiry(&mut reporter);
            let _ = tokio::time::timeout(RELOAD_INTERVAL, self.reload.notified()).await;
        }
    }

    /// Reloads the keystores and truststores. Does blocking I/O.
    fn reload_stores(&self) {
        self.with_stores().for_each(tls::ListenerTls::reload);
        self.registry.session().reload_certificates();
    }

    fn report_expiry(&self, reporter: &mut expiry::CertificateExpiryReporter) {
        for certificate in self.certificates() {
            reporter.report(&certificate, SystemTime::now());
        }
    }

    fn certificates(&self) -> Vec<expiry::KeystoreCertificate> {
        let mut certificates = Vec::from_iter(self.with_stores().filter_map(tls::ListenerTls::certificate));
        if let Some((subject, lifetime)) = self.registry.session().keystore_certificate() {
            certificates.push(expiry::KeystoreCertificate { listener: None, subject, lifetime });
        }
        certificates
    }

    fn with_stores(&self) -> impl Iterator<Item = &tls::ListenerTls> {
        let all = self.all.iter().filter_map(|one| one.settings.tls.as_ref());
        all.filter(|tls| tls.has_keystore || tls.has_truststore())
    }
}
