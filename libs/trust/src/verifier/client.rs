//! Checks a client's certificate against a listener's truststore and the cluster's authority. Pure.

use std::sync::Arc;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, TrustAnchor, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, SignatureScheme,
};
use webpki::{EndEntityCert, KeyUsage};
use x509_parser::parse_x509_certificate;
use x509_parser::prelude::{X509Name, X509Version};

use super::revocation::RevocationLists;
use super::stand_in::{Algorithms, StandIn, readable};
use crate::keystore::root_store;

/// The client chooses the names in its certificate, so the log gets no more of each.
const NAME_CHARACTERS_MAX: usize = 200;

/// The verifier of one listener.
#[derive(Debug)]
pub struct ClientVerifier {
    /// The truststore's authorities, and then the cluster's.
    anchors: Vec<TrustAnchor<'static>>,
    /// How many of the `anchors` are the truststore's.
    foreign: usize,
    trusted: Vec<CertificateDer<'static>>,
    /// The truststore's setting and file.
    truststore: Option<String>,
    revocations: Option<Arc<RevocationLists>>,
    hints: Vec<DistinguishedName>,
    is_mandatory: bool,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ClientVerifier {
    /// Accepts the certificates of the cluster's `own` authorities and of the `trusted` ones, which come from
    /// the store that `truststore` describes. Unless `is_mandatory`, a client may also present none.
    pub fn new(
        own: &[CertificateDer<'_>],
        trusted: &[CertificateDer<'static>],
        truststore: Option<String>,
        is_mandatory: bool,
    ) -> Self {
        // As in Java: a client whose own certificate is trusted must not be able to issue others with its
        // key. Java exempts certificates before version 3 too, which can't say whether they are authorities.
        let authorities: Vec<_> = trusted.iter().filter(|one| may_issue(one)).cloned().collect();
        let own = root_store(own);
        let mut anchors = root_store(&authorities).roots;
        let foreign = anchors.len();
        let hints = [own.subjects(), root_store(trusted).subjects()].concat();
        anchors.extend(own.roots);

        Self {
            anchors,
            foreign,
            trusted: trusted.to_vec(),
            truststore,
            revocations: None,
            hints,
            is_mandatory,
            algorithms: rustls::crypto::aws_lc_rs::default_provider().signature_verification_algorithms,
        }
    }

    /// Also checks the chains of the truststore's authorities against these lists.
    #[must_use]
    pub fn with_revocations(self, revocations: Option<Arc<RevocationLists>>) -> Self {
        Self { revocations, ..self }
    }

    /// Whether the truststore, without the cluster's authority, accepts a chain at `now`.
    pub fn truststore_accepts(&self, chain: &[CertificateDer<'_>], now: UnixTime) -> bool {
        chain.split_first().is_some_and(|(leaf, intermediates)| {
            self.verify(leaf, intermediates, &self.anchors[..self.foreign], now).is_ok()
        })
    }

    fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        anchors: &[TrustAnchor<'_>],
        now: UnixTime,
    ) -> Result<(), webpki::Error> {
        self.verify_path(leaf, intermediates, anchors, now)?;

        let Some(lists) = &self.revocations else { return Ok(()) };
        // The cluster's authority publishes no lists.
        if self.verify_path(leaf, intermediates, &self.anchors[..self.foreign], now).is_err() {
            return Ok(());
        }

        let mut chain = std::iter::once(&leaf[..]).chain(intermediates.iter().map(|one| &one[..]));
        // A certificate in the truststore is trusted without its issuer, so that issuer needs no list.
        chain.try_for_each(|certificate| match lists.check(certificate, now) {
            Err(webpki::Error::UnknownRevocationStatus)
                if self.trusted.iter().any(|one| one[..] == *certificate) =>
            {
                Ok(())
            }
            status => status,
        })
    }

    fn verify_path(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        anchors: &[TrustAnchor<'_>],
        now: UnixTime,
    ) -> Result<(), webpki::Error> {
        let validate =
            |leaf: &CertificateDer<'_>, anchors: &[TrustAnchor<'_>], algorithms: Algorithms<'_>| {
                EndEntityCert::try_from(leaf)?
                    .verify_for_usage(
                        algorithms,
                        anchors,
                        intermediates,
                        now,
                        KeyUsage::client_auth(),
                        None,
                        None,
                    )
                    .map(drop)
            };

        let Err(error) = validate(leaf, anchors, self.algorithms.all) else { return Ok(()) };
        // A leaf in the truststore needs no path. The handshake still proves that the client has its key.
        if self.trusted.iter().any(|trusted| trusted == leaf) && may_log_in(leaf, now) {
            return Ok(());
        }

        // The cluster's authority issues no such certificates to clients.
        StandIn::of(leaf).ok_or(error)?.validate(self.algorithms.all, |leaf, algorithms| {
            validate(leaf, &self.anchors[..self.foreign], algorithms)
        })
    }

    fn rejection(&self, leaf: &[u8], cause: webpki::Error) -> CertificateRejection {
        let shown = |name: &X509Name<'_>| name.to_string().chars().take(NAME_CHARACTERS_MAX).collect();
        let names =
            parse_x509_certificate(leaf).map(|(_, x509)| (shown(x509.subject()), shown(x509.issuer())));
        let (subject, issuer) = names.unwrap_or_default();
        let truststore = self.truststore.clone().unwrap_or_else(|| "no truststore is set".to_owned());
        CertificateRejection { subject, issuer, truststore, cause }
    }
}

fn may_issue(certificate: &[u8]) -> bool {
    parse_x509_certificate(certificate)
        .is_ok_and(|(_, x509)| x509.is_ca() || x509.version() != X509Version::V3)
}

/// Whether a certificate is current, and not meant for other purposes only.
fn may_log_in(certificate: &[u8], now: UnixTime) -> bool {
    parse_x509_certificate(certificate).is_ok_and(|(_, x509)| {
        let validity = x509.validity().not_before.timestamp()..=x509.validity().not_after.timestamp();
        validity.contains(&now.as_secs().cast_signed())
            && x509
                .extended_key_usage()
                .is_ok_and(|usage| usage.is_none_or(|usage| usage.value.client_auth || usage.value.any))
    })
}

impl ClientCertVerifier for ClientVerifier {
    fn offer_client_auth(&self) -> bool {
        !self.hints.is_empty() || self.is_mandatory
    }

    fn client_auth_mandatory(&self) -> bool {
        self.is_mandatory
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.hints
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        match self.verify(leaf, intermediates, &self.anchors, now) {
            Ok(()) => Ok(ClientCertVerified::assertion()),
            Err(cause) => {
                Err(CertificateError::Other(OtherError(Arc::new(self.rejection(leaf, cause)))).into())
            }
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, &readable(certificate), signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, &readable(certificate), signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Why a client's certificate was rejected.
#[derive(Debug, thiserror::Error)]
#[error("{} (subject {subject:?}, issuer {issuer:?}; {truststore}; {cause})", self.advice().0)]
pub struct CertificateRejection {
    subject: String,
    issuer: String,
    truststore: String,
    cause: webpki::Error,
}

impl CertificateRejection {
    /// The rejection that caused a failed handshake.
    pub fn of(error: &Error) -> Option<&Self> {
        match error {
            Error::InvalidCertificate(CertificateError::Other(other)) => other.0.downcast_ref(),
            _ => None,
        }
    }

    /// What the operator can do.
    pub fn remedy(&self) -> &'static str {
        self.advice().1
    }

    fn advice(&self) -> (&'static str, &'static str) {
        use webpki::Error as Cause;
        match self.cause {
            Cause::UnknownIssuer | Cause::InvalidSignatureForPublicKey => (
                "its certificate is from an unknown authority",
                "add that authority, which needs CA:TRUE, or the certificate itself to the truststore, \
                 and let the client send its whole chain",
            ),
            Cause::CertRevoked => ("its certificate or an issuer's is revoked", "issue it a new one"),
            Cause::UnknownRevocationStatus => (
                "an issuer of its certificate has no current revocation list",
                "put that issuer's latest list into the file of ssl.crl.location",
            ),
            Cause::CertExpired { .. } => {
                ("its certificate or an issuer's has expired", "renew it, or check this server's clock")
            }
            Cause::CertNotValidYet { .. } => (
                "its certificate or an issuer's is not valid yet",
                "check the issuer's clock and this server's",
            ),
            Cause::RequiredEkuNotFoundContext(_) => {
                ("its certificate is not meant for clients", "issue it one with extendedKeyUsage=clientAuth")
            }
            Cause::CaUsedAsEndEntity => (
                "its certificate is only for signing certificates",
                "issue it one with basicConstraints=CA:FALSE",
            ),
            _ => (
                "its certificate is not valid",
                "issue it one with an RSA key of 2048 bits or more, ECDSA or Ed25519, signed with SHA-256 or better",
            ),
        }
    }
}
