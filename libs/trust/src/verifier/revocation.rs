//! Certificate revocation lists from a file. The operator vouches for it as for a truststore, so signatures
//! are not verified. webpki's own reader refuses version 1, which `openssl ca` writes by default.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateRevocationListDer, UnixTime};
use x509_parser::{parse_x509_certificate, parse_x509_crl};

use crate::keystore::{Problem, StoreError, read_file};

/// The lists of `ssl.crl.location`, by their issuers' names.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct RevocationLists(BTreeMap<Vec<u8>, Revoked>);

#[derive(Debug, Default, PartialEq, Eq)]
struct Revoked {
    serials: BTreeSet<Vec<u8>>,
    /// In seconds since 1970.
    next_update: i64,
}

impl RevocationLists {
    /// Reads lists in PEM or DER.
    ///
    /// # Errors
    /// The file can't be read, is corrupt, or has no list.
    pub fn read(path: &Path) -> Result<Self, StoreError> {
        let unusable = |why: String| StoreError::Unusable {
            origin: format!("ssl.crl.location={}", path.display()),
            problem: Problem::Unreadable(why),
        };
        let bytes = read_file(path).map_err(|error| unusable(error.to_string()))?;
        Self::parse(&bytes).ok_or_else(|| unusable("expected revocation lists in PEM or DER".to_owned()))
    }

    pub(super) fn parse(bytes: &[u8]) -> Option<Self> {
        let mut decoded = Vec::new();
        for block in CertificateRevocationListDer::pem_slice_iter(bytes) {
            decoded.extend_from_slice(&block.ok()?);
        }

        let mut lists = Self::default();
        let mut rest = if decoded.is_empty() { bytes } else { &decoded[..] };
        while !rest.is_empty() {
            let (after, list) = parse_x509_crl(rest).ok()?;
            let revoked = lists.0.entry(list.issuer().as_raw().to_vec()).or_default();
            revoked.serials.extend(list.iter_revoked_certificates().map(|one| one.serial().to_bytes_be()));
            let next_update = list.next_update().map_or(i64::MAX, |time| time.timestamp());
            revoked.next_update = revoked.next_update.max(next_update);
            rest = after;
        }
        (!lists.0.is_empty()).then_some(lists)
    }

    /// As in Java and OpenSSL, a certificate passes only if its issuer has a current list.
    pub(super) fn check(&self, certificate: &[u8], now: UnixTime) -> Result<(), webpki::Error> {
        let (_, x509) = parse_x509_certificate(certificate).map_err(|_| webpki::Error::BadDer)?;
        match self.0.get(x509.issuer().as_raw()) {
            Some(list) if list.serials.contains(&x509.serial.to_bytes_be()) => {
                Err(webpki::Error::CertRevoked)
            }
            Some(list) if now.as_secs().cast_signed() <= list.next_update => Ok(()),
            _ => Err(webpki::Error::UnknownRevocationStatus),
        }
    }
}
