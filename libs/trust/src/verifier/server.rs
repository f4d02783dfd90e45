//! Checks a server's certificate. Its common name counts if it has no alternative names. Pure.

use std::net::IpAddr;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use x509_parser::prelude::{GeneralName, X509Certificate};

use super::stand_in::{Algorithms, StandIn, readable};
use crate::keystore::root_store;

/// Verifies a server's chain, and optionally its name.
#[derive(Debug)]
pub struct ServerVerifier {
    trusted: Vec<CertificateDer<'static>>,
    roots: RootCertStore,
    checks_name: bool,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerVerifier {
    /// A verifier that trusts these authorities or certificates.
    pub fn new(
        trusted: Vec<CertificateDer<'static>>,
        checks_name: bool,
        algorithms: WebPkiSupportedAlgorithms,
    ) -> Self {
        Self { roots: root_store(&trusted), trusted, checks_name, algorithms }
    }

    /// webpki applies an authority's name constraints to alternative names only.
    fn constrains_names(&self, intermediates: &[CertificateDer<'_>]) -> bool {
        let intermediates = root_store(intermediates);
        self.roots.roots.iter().chain(&intermediates.roots).any(|issuer| issuer.name_constraints.is_some())
    }
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let (_, x509) =
            x509_parser::parse_x509_certificate(leaf).map_err(|_| CertificateError::BadEncoding)?;
        let validity = x509.validity().not_before.timestamp()..=x509.validity().not_after.timestamp();
        let is_trusted_itself = self.trusted.iter().any(|trusted| trusted == leaf)
            && validity.contains(&now.as_secs().cast_signed());
        if !is_trusted_itself {
            let validate = |leaf: &CertificateDer<'_>, algorithms: Algorithms<'_>| {
                let parsed = ParsedCertificate::try_from(leaf)?;
                verify_server_cert_signed_by_trust_anchor(
                    &parsed,
                    &self.roots,
                    intermediates,
                    now,
                    algorithms,
                )
            };
            match StandIn::of(leaf) {
                Some(stand_in) => stand_in.validate(self.algorithms.all, validate)?,
                None => validate(leaf, self.algorithms.all)?,
            }
        }

        let named_by_subject = has_only_common_name(&x509, name) && !self.constrains_names(intermediates);
        if self.checks_name && !named_by_subject {
            verify_server_name(&ParsedCertificate::try_from(&readable(leaf))?, name)?;
        }
        Ok(ServerCertVerified::assertion())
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

/// The certificate that a listener shows, for questions about its names.
#[derive(Clone, Debug)]
pub struct ServerCertificate(pub CertificateDer<'static>);

impl ServerCertificate {
    /// Whether a client that verifies names accepts the certificate from `host`.
    pub fn covers(&self, host: &str) -> bool {
        let Ok(name) = ServerName::try_from(host.trim_matches(['[', ']'])) else { return false };
        let Ok((_, x509)) = x509_parser::parse_x509_certificate(&self.0) else { return false };
        if has_only_common_name(&x509, &name) {
            return true;
        }

        let readable = readable(&self.0);
        ParsedCertificate::try_from(&readable).is_ok_and(|parsed| verify_server_name(&parsed, &name).is_ok())
    }

    /// The host names and IP addresses that the certificate covers.
    pub fn names(&self) -> Vec<String> {
        let Ok((_, x509)) = x509_parser::parse_x509_certificate(&self.0) else { return Vec::new() };
        let Ok(Some(alternatives)) = x509.subject_alternative_name() else {
            return Vec::from_iter(common_name(&x509).map(str::to_owned));
        };

        let text = |name: &GeneralName<'_>| match name {
            GeneralName::DNSName(name) => Some((*name).to_owned()),
            GeneralName::IPAddress(bytes) => ip_address(bytes).map(|address| address.to_string()),
            _ => None,
        };
        alternatives.value.general_names.iter().filter_map(text).collect()
    }
}

fn ip_address(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

fn common_name<'a>(certificate: &'a X509Certificate<'_>) -> Option<&'a str> {
    certificate.subject().iter_common_name().last()?.as_str().ok()
}

fn has_only_common_name(certificate: &X509Certificate<'_>, name: &ServerName<'_>) -> bool {
    let ServerName::DnsName(name) = name else { return false };
    matches!(certificate.subject_alternative_name(), Ok(None))
        && common_name(certificate).is_some_and(|common| common.eq_ignore_ascii_case(name.as_ref()))
}
