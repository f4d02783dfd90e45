//! Decides which certificates from the cluster's built-in CA belong to Kafka users, and records the
//! certificates in use.
//!
//! That CA also issues certificates to *registry users* (clients of the ZooKeeper-protocol port), who may
//! have the same name as a Kafka user. An *unmarked* certificate is from an older release, which didn't state
//! in the certificate which kind of user it is for.

use std::collections::BTreeSet;
use std::time::Duration;

use loggos_registry::{Registry, RegistryError};
use loggos_trust::sasl::scram::Hash;
use loggos_trust::{Authority, Fingerprint, Subject};
use rustls::pki_types::CertificateDer;

use super::Security;
use super::audit::AuditedChange;

/// The record of a registry user (a client of the ZooKeeper-protocol port) has a timestamp. That user's
/// certificate is assumed to have been issued at most this many seconds later.
const ISSUANCE_SECONDS: i64 = 60;
const RETRY_PAUSE: Duration = Duration::from_secs(1);

impl Security {
    /// The subject of a certificate chain from the cluster's built-in CA. A certificate from an older release
    /// (`UnmarkedUser`) doesn't say whether it is for a Kafka user or for a user of the ZooKeeper-protocol
    /// port. It counts as a Kafka user's if that user exists, and it was issued later than any such
    /// certificate for a ZooKeeper-protocol user of the same name.
    pub(crate) fn identify(&self, chain: &[CertificateDer<'_>]) -> Option<Subject> {
        Some(match self.trust.credentials()?.authority().identify(chain)? {
            Subject::UnmarkedUser { name, issued_at }
                if self.has_credentials(&name) && issued_at > self.last_registry_certificate(&name) =>
            {
                Subject::User { name, issued_at }
            }
            subject => subject,
        })
    }

    /// Whether a Kafka user exists, judged by its SCRAM credentials. Even a user who logs in by certificate
    /// has credentials, for a random password that is never shown.
    fn has_credentials(&self, user: &str) -> bool {
        let configs = self.store.user_config(user).unwrap_or_default();
        Hash::ALL.iter().any(|hash| configs.contains_key(hash.mechanism().name()))
    }

    /// The latest time, in seconds, at which a present or former user of the ZooKeeper-protocol port with
    /// this name can have been given a certificate that doesn't state its kind of user. `i64::MIN` if there
    /// was no such user.
    fn last_registry_certificate(&self, name: &str) -> i64 {
        let state = self.store.state();
        let current =
            state.registry_users.get(name).and_then(|data| self.registry_user(name, data)?.unmarked_since());
        let former = state.former_registry_users.get(name);
        // A former user's node holds the time of that user's certificate. If the node is unreadable, assume
        // the latest possible time, so that no ambiguous certificate of this name is accepted as a Kafka
        // user's.
        let former = former.map(|data| String::from_utf8_lossy(data).parse().unwrap_or(i64::MAX));
        current.max(former).map_or(i64::MIN, |since| since.saturating_add(ISSUANCE_SECONDS))
    }

    /// Stores each user's certificate in the registry when it is first used, and audits that use. A stored
    /// certificate stays valid when the cluster's secret, from which the built-in CA derives, is replaced.
    pub(super) async fn record_certificates(&self, registry: &Registry) {
        let mut policies = self.trust.changes();
        let mut recorded = BTreeSet::new();
        loop {
            let credentials = self.trust.credentials();
            let recording = async {
                let Some(authority) = credentials.as_deref().map(|own| own.authority()) else {
                    return std::future::pending().await;
                };
                let mut seen = authority.seen();
                loop {
                    if let Err(error) = self.record_new(registry, authority, &mut recorded).await {
                        tracing::debug!(%error, "can't record a certificate; retrying");
                        tokio::time::sleep(RETRY_PAUSE).await;
                    } else if seen.changed().await.is_err() {
                        return;
                    }
                }
            };

            tokio::select! {
                () = recording => {}
                _ = policies.changed() => {}
            }
        }
    }

    async fn record_new(
        &self,
        registry: &Registry,
        authority: &Authority,
        recorded: &mut BTreeSet<Fingerprint>,
    ) -> Result<(), RegistryError> {
        let mut new = authority.seen().borrow().clone();
        new.retain(|fingerprint, _| !recorded.contains(fingerprint));

        for (fingerprint, certificate) in new {
            let is_first_use = registry.record_certificate(&certificate).await?;
            if is_first_use && let Some(subject) = authority.identify(&[certificate.into()]) {
                let after = Some(format!("SHA-256 {fingerprint}"));
                let change = AuditedChange::new(&format!("certificate of {subject}"), None, after);
                self.audit.observed(format!("first use of a certificate of {subject}"), change);
            }
            recorded.insert(fingerprint);
        }
        Ok(())
    }
}
