//! Reports when the keystores' certificates expire: in metrics, in the log, and to `loggos doctor`.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use loggos_protocol::facts::ExpiringCertificate;
use loggos_protocol::ids::Timestamp;
use loggos_trust::keystore::Lifetime;

loggos_metrics::declare! {
    CERTIFICATE_EXPIRES_SECONDS: Gauge(Seconds) = "loggos_certificate_expires_seconds",
        "Seconds until the certificate in a keystore expires";
    CERTIFICATE_WARNING_SECONDS: Gauge(Seconds) = "loggos_certificate_warning_seconds",
        "How long before that expiry the warnings begin: a fifth of the certificate's life, at most 30 days";
}

/// The value of the metric label `listener` for the one certificate that belongs to no listener: the client
/// certificate with which this broker connects to an external ZooKeeper or coordinator.
const COORDINATOR_LABEL: &str = "coordinator";
/// The warning that a certificate expires is repeated when the time left has shrunk by this factor: at 30
/// days, about 7, about 2, and so on.
const REPEAT_FACTOR: u32 = 4;

/// A keystore's certificate whose expiry is monitored. Certificates from the cluster's built-in CA are
/// renewed automatically, and need no monitoring.
pub(super) struct KeystoreCertificate {
    /// The listener that serves the certificate; `None` for the client certificate with which this broker
    /// connects to an external ZooKeeper or coordinator.
    pub listener: Option<String>,
    pub subject: String,
    pub lifetime: Lifetime,
}

impl KeystoreCertificate {
    /// The report for `loggos doctor`; `None` unless the certificate is due for renewal.
    pub fn into_fact(self, now: SystemTime) -> Option<ExpiringCertificate> {
        if !self.lifetime.needs_renewal(now) {
            return None;
        }

        let mut fact = ExpiringCertificate::default();
        fact.listener = self.listener;
        fact.subject = self.subject;
        fact.expires = Timestamp::from_system(self.lifetime.not_after);
        Some(fact)
    }
}

/// Warns of expiring certificates. Remembers for each keystore the certificate's lifetime, and the time that
/// was left at the last warning.
#[derive(Default)]
pub(super) struct CertificateExpiryReporter(BTreeMap<Option<String>, (Lifetime, Duration)>);

impl CertificateExpiryReporter {
    /// Sets the certificate's metrics, and logs a warning if one is due.
    pub fn report(&mut self, certificate: &KeystoreCertificate, now: SystemTime) {
        let KeystoreCertificate { listener, subject, lifetime } = certificate;
        let left = lifetime.left(now);

        let labels = || [("listener", listener.as_deref().unwrap_or(COORDINATOR_LABEL).to_owned())];
        CERTIFICATE_EXPIRES_SECONDS.with(labels()).set(left.as_secs() as f64);
        CERTIFICATE_WARNING_SECONDS.with(labels()).set(lifetime.warning_period().as_secs() as f64);

        if !self.is_warning_due(certificate, now) {
            return;
        }
        self.0.insert(listener.clone(), (*lifetime, left));

        let state = match left.as_secs() {
            _ if left.is_zero() => "has expired".to_owned(),
            seconds @ ..7200 => format!("expires in {} min", seconds.div_ceil(60)),
            seconds => format!("expires in {} h", seconds / 3600),
        };
        let remedy = "replace the keystore, which needs no restart";
        match listener {
            Some(listener) => {
                tracing::warn!(listener, subject, "the listener's certificate {state}; {remedy}")
            }
            None => tracing::warn!(subject, "the --coordinator-config certificate {state}; {remedy}"),
        }
    }

    fn is_warning_due(&self, certificate: &KeystoreCertificate, now: SystemTime) -> bool {
        let lifetime = certificate.lifetime;
        match self.0.get(&certificate.listener) {
            Some((warned, left_then)) if *warned == lifetime => {
                !left_then.is_zero() && lifetime.left(now) <= *left_then / REPEAT_FACTOR
            }
            _ => lifetime.needs_renewal(now),
        }
    }
}
