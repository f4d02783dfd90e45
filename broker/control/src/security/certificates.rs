//! Decides which certificates from the cluster's authority belong to Kafka users, and records the
//! certificates in use.
//!
//! The authority also certifies registry users, who may have a Kafka user's name. An *unmarked* certificate
//! is from a release that didn't state the kind of its user.

use std::collections::BTreeSet;
use std::time::Duration;

use loggos_registry::{Registry, RegistryError};
use loggos_trust::sasl::scram::Hash;
use loggos_trust::{Authority, Fingerprint, Subject};
use rustls::pki_types::CertificateDer;

use super::Security;
use super::audit::AuditedChange;

/// A registry user's certificate was issued within this many seconds of the time in the user's record.
const ISSUANCE_SECONDS: i64 = 60;
const RETRY_PAUSE: Duration = Duration::from_secs(1);

impl Security {
    /// The subject of a certificate chain. An unmarked certificate counts as a Kafka user's if it can't have
    /// been issued to a registry user.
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

    /// Whether a Kafka user exists. Even a user with a certificate has a password, which is random and never
    /// shown.
    fn has_credentials(&self, user: &str) -> bool {
        let configs = self.store.user_config(user).unwrap_or_default();
        Hash::ALL.iter().any(|hash| configs.contains_key(hash.mechanism().name()))
    }

    /// The latest time at which a registry user of this name can have been given an unmarked certificate.
    fn last_registry_certificate(&self, name: &str) -> i64 {
        let state = self.store.state();
        let current =
            state.registry_users.get(name).and_then(|data| self.registry_user(name, data)?.unmarked_since());
        let former = state.former_registry_users.get(name);
        // An unreadable node may have named any time, so no unmarked certificate of this name counts.
        let former = former.map(|data| String::from_utf8_lossy(data).parse().unwrap_or(i64::MAX));
        current.max(former).map_or(i64::MIN, |since| since.saturating_add(ISSUANCE_SECONDS))
    }

    /// Records each user's certificate at its first use, so that the certificate survives a replacement of
    /// the secret.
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
