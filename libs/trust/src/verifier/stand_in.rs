//! Lets webpki validate a leaf certificate that it rejects for its form: version 1, or `CA:TRUE`. Pure.
//!
//! webpki gets a copy that says version 3 and `CA:FALSE`, and is otherwise the same. When it verifies the
//! issuer's signature of that copy, the original's bytes are verified instead. So webpki still checks the
//! path, the dates, the key's purpose and the issuers' constraints.

use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm,
};
use rustls::server::ParsedCertificate;
use x509_parser::oid_registry::OID_X509_EXT_BASIC_CONSTRAINTS;
use x509_parser::prelude::X509Version;

use crate::asn1::{self, EXPLICIT_0, SEQUENCE};

const VERSION_3: &[u8] = b"\xa0\x03\x02\x01\x02";

pub type Algorithms<'a> = &'a [&'a dyn SignatureVerificationAlgorithm];

#[derive(Debug)]
pub struct StandIn<'a> {
    certificate: CertificateDer<'static>,
    /// The signed part of the copy.
    rewritten: Vec<u8>,
    /// The signed part of the original.
    signed: &'a [u8],
}

impl<'a> StandIn<'a> {
    /// `None` if the certificate needs none, is malformed, or is an authority's whose key may not sign a
    /// handshake.
    pub fn of(original: &'a [u8]) -> Option<Self> {
        let ([], x509) = x509_parser::parse_x509_certificate(original).ok()? else { return None };
        if x509.version() == X509Version::V3 && !x509.is_ca() {
            return None;
        }

        let ((_, parts), _) = asn1::split(original)?;
        let ((_, fields), signature) = asn1::split(parts)?;
        let unversioned = match asn1::split(fields)? {
            ((EXPLICIT_0, _), rest) => rest,
            _ => fields,
        };

        let mut fields = unversioned.to_vec();
        if x509.is_ca() {
            if x509.key_usage().ok()?.is_some_and(|usage| !usage.value.digital_signature()) {
                return None;
            }
            let constraints = x509.get_extension_unique(&OID_X509_EXT_BASIC_CONSTRAINTS).ok()??.value;
            // Both slices borrow from `original`, so their distance locates the extension in the copy. Its
            // first field is the flag: a BOOLEAN (tag 1) of length 1. No length changes when it is cleared.
            let offset = constraints.as_ptr().addr().checked_sub(unversioned.as_ptr().addr())?;
            let [SEQUENCE, _, 0x01, 0x01, is_authority, ..] = fields.get_mut(offset..)? else { return None };
            *is_authority = 0;
        }

        let rewritten = asn1::der(SEQUENCE, &[VERSION_3, &fields].concat());
        Some(Self {
            certificate: asn1::der(SEQUENCE, &[&rewritten, signature].concat()).into(),
            rewritten,
            signed: &parts[..parts.len() - signature.len()],
        })
    }

    /// Runs a path validation with the copy, and with algorithms that verify the original in its place.
    pub fn validate<T>(
        &self,
        algorithms: Algorithms<'_>,
        validation: impl FnOnce(&CertificateDer<'_>, Algorithms<'_>) -> T,
    ) -> T {
        let redirected: Vec<_> =
            algorithms.iter().map(|algorithm| Redirected { algorithm: *algorithm, stand_in: self }).collect();
        let algorithms: Vec<_> =
            redirected.iter().map(|one| one as &dyn SignatureVerificationAlgorithm).collect();
        validation(&self.certificate, &algorithms)
    }
}

/// The certificate in a form whose key and names rustls can read. This validates nothing.
pub fn readable<'a>(certificate: &'a CertificateDer<'_>) -> CertificateDer<'a> {
    let stand_in = ParsedCertificate::try_from(certificate).err().and_then(|_| StandIn::of(certificate));
    stand_in.map_or_else(|| certificate.as_ref().into(), |stand_in| stand_in.certificate)
}

#[derive(Debug)]
struct Redirected<'a> {
    algorithm: &'a dyn SignatureVerificationAlgorithm,
    stand_in: &'a StandIn<'a>,
}

impl SignatureVerificationAlgorithm for Redirected<'_> {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let message = if message == self.stand_in.rewritten { self.stand_in.signed } else { message };
        self.algorithm.verify_signature(key, message, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.signature_alg_id()
    }
}
