//! Finds the certificate chain of a private key, and checks that peers can accept it (P).

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rustls::crypto::aws_lc_rs::sign::any_supported_type;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use x509_parser::prelude::{ASN1Time, X509Certificate, X509Version};

use super::contents::Contents;

/// A certificate that was just issued by a machine whose clock is this much ahead is accepted.
const CLOCK_SKEW: Duration = Duration::from_secs(60);

/// A private key with its certificate chain.
#[derive(Debug)]
pub struct KeyPair {
    /// Both, as rustls takes them. The chain begins with the key's own certificate.
    pub certified: Arc<CertifiedKey>,
    /// The key.
    pub key: PrivateKeyDer<'static>,
    /// When the first certificate of the chain expires.
    pub not_after: SystemTime,
    /// The subject of the key's certificate, for messages.
    pub subject: String,
}

struct Certificate<'a> {
    der: &'a CertificateDer<'static>,
    x509: X509Certificate<'a>,
}

impl KeyPair {
    /// The first key of a store that has a valid certificate.
    ///
    /// # Errors
    /// A sentence about what is wrong with the first key.
    pub fn select(contents: &Contents, now: SystemTime) -> Result<Self, String> {
        let mut certificates =
            contents.certificates.iter().map(Certificate::parse).collect::<Result<Vec<_>, _>>()?;
        if certificates.is_empty() {
            return Err("it has no certificate: add the certificate chain to the key".to_owned());
        }
        // A store may hold a certificate beside its renewal.
        certificates.sort_by_key(|certificate| certificate.check_time(now).is_err());
        let pairs = contents.keys.iter().map(|key| Self::of_key(key, &certificates, now));
        let no_key = || Err("it has certificates but no private key; is it a truststore?".to_owned());
        pairs.min_by_key(Result::is_err).unwrap_or_else(no_key)
    }

    fn of_key(key: &PrivateKeyDer<'_>, all: &[Certificate<'_>], now: SystemTime) -> Result<Self, String> {
        let signer = any_supported_type(key).map_err(
            |_| "the private key must be RSA of 2048 bits or more, P-256, P-384, P-521 or Ed25519",
        )?;
        let fits = |one: &&Certificate<'_>| signer.public_key().as_deref() == Some(one.x509.public_key().raw);
        let leaf = all.iter().find(fits).ok_or("the private key does not belong to the certificate")?;
        let subject = leaf.x509.subject().to_string();
        if leaf.x509.version() != X509Version::V3 {
            return Err(format!(
                "the certificate of {subject} is X.509 version 1: sign it again with \
                 `openssl x509 -req ... -extfile <(echo subjectAltName=DNS:HOST)`"
            ));
        }
        let chain = leaf.chain(all);
        chain.iter().try_for_each(|certificate| certificate.check_time(now))?;
        let not_after = chain.iter().map(|one| one.not_after()).fold(leaf.not_after(), SystemTime::min);
        let chain = chain.iter().map(|certificate| certificate.der.clone()).collect();
        Ok(Self {
            certified: Arc::new(CertifiedKey::new(chain, signer)),
            key: key.clone_key(),
            not_after,
            subject,
        })
    }
}

impl<'a> Certificate<'a> {
    fn parse(der: &'a CertificateDer<'static>) -> Result<Self, String> {
        let parsed = x509_parser::parse_x509_certificate(der);
        parsed.map(|(_, x509)| Self { der, x509 }).map_err(|_| "a certificate is damaged".to_owned())
    }

    /// This certificate and its issuers, without the root, which the peer must have anyway.
    fn chain<'s>(&'s self, all: &'s [Self]) -> Vec<&'s Self> {
        let (mut chain, mut last) = (vec![self], self);
        while let Some(issuer) = all.iter().find(|one| {
            one.issued(last) && !one.issued(one) && chain.iter().all(|taken| taken.der != one.der)
        }) {
            chain.push(issuer);
            last = issuer;
        }
        chain
    }

    fn issued(&self, other: &Self) -> bool {
        self.x509.subject().as_raw() == other.x509.issuer().as_raw()
    }

    fn not_after(&self) -> SystemTime {
        system_time(self.x509.validity().not_after)
    }

    fn check_time(&self, now: SystemTime) -> Result<(), String> {
        let (subject, validity) = (self.x509.subject(), self.x509.validity());
        if now > self.not_after() {
            return Err(format!("the certificate of {subject} expired on {}", validity.not_after));
        }
        if now + CLOCK_SKEW < system_time(validity.not_before) {
            return Err(format!("the certificate of {subject} is not valid before {}", validity.not_before));
        }
        Ok(())
    }
}

fn system_time(time: ASN1Time) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(time.timestamp().try_into().unwrap_or(0))
}
