//! A certificate authority whose P-256 key is derived from the cluster secret, and so is the same on every
//! server.
//!
//! During a rotation the previous authority cross-signs the current one, and every chain includes that
//! certificate. A peer that trusts either authority accepts the chain. The authority of a replaced secret
//! goes on cross-signing in the same way, but servers accept only those of its certificates that are pinned
//! in the secret.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use rcgen::{
    BasicConstraints, Certificate, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose,
    IsCa, Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData, SanType, SerialNumber,
    date_time_ymd,
};
use rustls::RootCertStore;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::CertifiedKey;
use tokio::sync::watch;
use x509_parser::extensions::GeneralName;
use zeroize::Zeroizing;

use super::error::TrustError;
use super::sealing::{self, Key};
use super::secret::ClusterSecret;
use super::subject::{Fingerprint, Subject};

/// The DNS name that marks a server's certificate. Users' certificates have no DNS names.
pub(super) const SERVER_NAME: &str = "server.loggos.invalid";
/// The URIs that mark the kind of a user's certificate. The subject has only the name, since ACLs match it.
const KAFKA_USER: &str = "urn:loggos:kafka-user";
const REGISTRY_USER: &str = "urn:loggos:registry-user";
/// The most users' certificates that are tracked.
const SEEN_MAX: usize = 10_000;
const DAY: Duration = Duration::from_secs(24 * 3600);
/// Certificates are valid from this long before they are issued, for clocks that are behind.
const BACKDATING: Duration = DAY.saturating_mul(30);
/// Browsers reject server certificates that are valid much longer.
const SERVER_LIFETIME: Duration = DAY.saturating_mul(90);
const CLIENT_LIFETIME: Duration = DAY.saturating_mul(365);

/// A certificate with its private key.
#[derive(Clone)]
pub struct IssuedCertificate {
    /// The certificate, followed by the cross-signed authorities, if any.
    pub chain_pem: String,
    /// The key in PKCS#8.
    pub key_pem: String,
    pub(super) certified: Arc<CertifiedKey>,
}

impl IssuedCertificate {
    /// The certificate itself, in DER.
    pub fn leaf(&self) -> &[u8] {
        &self.certified.cert[0]
    }
}

impl fmt::Debug for IssuedCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("IssuedCertificate").finish_non_exhaustive()
    }
}

/// Issues and verifies the certificates of one cluster.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    cross_signed: Vec<Certificate>,
    roots: Vec<CertificateDer<'static>>,
    pem: String,
    fingerprint: String,
    pub(super) root_store: Arc<RootCertStore>,
    /// Accepts clients with a certificate of this authority, or without any.
    pub(super) verifier: Arc<dyn ClientCertVerifier>,
    /// A verifier that, unlike `verifier`, accepts no superseded authority.
    trusted: Arc<dyn ClientCertVerifier>,
    pinned: BTreeSet<Fingerprint>,
    seen: watch::Sender<BTreeMap<Fingerprint, Vec<u8>>>,
}

impl fmt::Debug for Authority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.fingerprint)
    }
}

impl Authority {
    pub(super) fn new(secret: &ClusterSecret) -> Result<Self, TrustError> {
        let (seeds, trusted_count) = secret.authority_seeds();
        let keys = seeds.iter().map(key_from_seed).collect::<Result<Vec<_>, _>>()?;

        let pinned = secret.pinned().clone();
        // A pinned certificate must pass the handshake, so its superseded authority becomes a root there.
        // That admits nobody else, because `identify` checks the pin.
        let accepted_count = if pinned.is_empty() { trusted_count } else { keys.len() };
        let certificates = keys[..accepted_count].iter().map(|key| root_params(key).self_signed(key));
        let certificates = certificates.collect::<Result<Vec<_>, _>>()?;

        let cross_signed = keys.iter().zip(&keys[1..]).map(|(key, earlier)| {
            root_params(key).signed_by(key, &Issuer::new(root_params(earlier), earlier))
        });
        let cross_signed = cross_signed.collect::<Result<_, _>>()?;

        let roots: Vec<_> = certificates.iter().map(|root| root.der().clone()).collect();
        let root_store = store_of(&roots[..trusted_count])?;
        let key = keys.into_iter().next().expect("a secret has a current key");
        Ok(Self {
            fingerprint: format!("SHA256:{}", key_hash(&key)),
            issuer: Issuer::new(root_params(&key), key),
            pem: certificates[..trusted_count].iter().map(Certificate::pem).collect(),
            verifier: client_verifier(store_of(&roots)?),
            trusted: client_verifier(Arc::clone(&root_store)),
            seen: watch::Sender::default(),
            cross_signed,
            roots,
            root_store,
            pinned,
        })
    }

    /// Whether a PEM file has exactly the trusted roots. Their bytes can't be compared, since signatures are
    /// random.
    pub(super) fn is_in(&self, pem: &[u8]) -> bool {
        let Ok(roots) = CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>() else {
            return false;
        };
        store_of(&roots).is_ok_and(|store| store.roots == self.root_store.roots)
    }

    /// The trusted root certificates as PEM: the content of `ca.pem`.
    pub fn pem(&self) -> &str {
        &self.pem
    }

    /// The roots for clients' TLS handshakes. Only [`identify`](Self::identify) says whether a certificate
    /// counts.
    pub fn roots(&self) -> &[CertificateDer<'static>] {
        &self.roots
    }

    /// The hash of the current public key, as `SHA256:…`.
    pub fn fingerprint(&self) -> &str {
        &self.fingerprint
    }

    /// Issues a Kafka user's certificate for one year.
    pub fn issue_client(&self, user: &str) -> Result<IssuedCertificate, TrustError> {
        self.issue_user(user, Some(KAFKA_USER))
    }

    /// Issues a registry user's certificate for one year.
    pub fn issue_registry_client(&self, user: &str) -> Result<IssuedCertificate, TrustError> {
        self.issue_user(user, Some(REGISTRY_USER))
    }

    /// Issues a certificate without a kind, as older versions did.
    #[doc(hidden)]
    pub fn issue_unmarked_client(&self, user: &str) -> Result<IssuedCertificate, TrustError> {
        self.issue_user(user, None)
    }

    fn issue_user(&self, user: &str, kind: Option<&str>) -> Result<IssuedCertificate, TrustError> {
        let mut params = expiring(named(user), CLIENT_LIFETIME);
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        if let Some(kind) = kind {
            params.subject_alt_names = vec![SanType::URI(kind.try_into()?)];
        }
        self.issue(params)
    }

    /// Verifies a client's chain; `None` unless it is valid now and from this authority. The TLS handshake
    /// must have proved that the client has its key.
    pub fn identify(&self, chain: &[CertificateDer<'_>]) -> Option<Subject> {
        let (leaf, intermediates) = chain.split_first()?;
        let now = UnixTime::now();
        let fingerprint = Fingerprint::of(leaf);

        // A former holder of a replaced secret can still sign with its authority. So a chain that only such
        // an authority vouches for names a subject only if its leaf is pinned in the current secret.
        if self.trusted.verify_client_cert(leaf, intermediates, now).is_err() {
            self.verifier.verify_client_cert(leaf, intermediates, now).ok()?;
            if !self.pinned.contains(&fingerprint) {
                return Some(Subject::Superseded);
            }
        }

        let subject = subject_of(leaf)?;
        if subject != Subject::Server {
            self.seen.send_if_modified(|seen| {
                let is_new = seen.len() < SEEN_MAX && !seen.contains_key(&fingerprint);
                if is_new {
                    seen.insert(fingerprint, leaf.to_vec());
                }
                is_new
            });
        }
        Some(subject)
    }

    /// The users' certificates that it has identified, in DER. A replacement of the secret pins those that
    /// are known.
    pub fn seen(&self) -> watch::Receiver<BTreeMap<Fingerprint, Vec<u8>>> {
        self.seen.subscribe()
    }

    /// The certificate that servers show each other. No wrong clock makes it invalid.
    pub(super) fn issue_identity(&self) -> Result<IssuedCertificate, TrustError> {
        let mut params = server_params(&[])?;
        // Of the certificates with `SERVER_NAME`, only this one can log in.
        params.extended_key_usages.push(ExtendedKeyUsagePurpose::ClientAuth);
        self.issue(params)
    }

    /// The certificate that a server shows its clients.
    pub(super) fn issue_server(&self, names: &[String]) -> Result<IssuedCertificate, TrustError> {
        self.issue(expiring(server_params(names)?, SERVER_LIFETIME))
    }

    fn issue(&self, mut params: CertificateParams) -> Result<IssuedCertificate, TrustError> {
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let leaf = params.signed_by(&key, &self.issuer)?;

        let chain = || std::iter::once(&leaf).chain(&self.cross_signed);
        let certified = CertifiedKey::from_der(
            chain().map(|certificate| certificate.der().clone()).collect(),
            PrivateKeyDer::Pkcs8(key.serialize_der().into()),
            &provider(),
        )?;
        let chain_pem = chain().map(Certificate::pem).collect();
        Ok(IssuedCertificate { chain_pem, key_pem: key.serialize_pem(), certified: Arc::new(certified) })
    }
}

fn subject_of(leaf: &[u8]) -> Option<Subject> {
    let (_, leaf) = x509_parser::parse_x509_certificate(leaf).ok()?;
    let names = leaf.subject_alternative_name().ok()?;
    let has = |name| names.as_ref().is_some_and(|names| names.value.general_names.contains(&name));
    if has(GeneralName::DNSName(SERVER_NAME)) {
        return Some(Subject::Server);
    }

    let name = leaf.subject().iter_common_name().next()?.as_str().ok()?.to_owned();
    let issued_at = leaf.validity().not_before.timestamp().saturating_add_unsigned(BACKDATING.as_secs());
    Some(if has(GeneralName::URI(KAFKA_USER)) {
        Subject::User { name, issued_at }
    } else if has(GeneralName::URI(REGISTRY_USER)) {
        Subject::RegistryUser { name, issued_at }
    } else {
        Subject::UnmarkedUser { name, issued_at }
    })
}

fn store_of(roots: &[CertificateDer<'_>]) -> Result<Arc<RootCertStore>, rustls::Error> {
    let mut store = RootCertStore::empty();
    roots.iter().try_for_each(|root| store.add(root.clone()))?;
    Ok(Arc::new(store))
}

fn client_verifier(roots: Arc<RootCertStore>) -> Arc<dyn ClientCertVerifier> {
    let builder = WebPkiClientVerifier::builder_with_provider(roots, provider());
    builder.allow_unauthenticated().build().expect("there is a root certificate")
}

pub(super) fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::aws_lc_rs::default_provider())
}

/// The P-256 key whose scalar is the seed without its top bit, which keeps it below the order of the group.
fn key_from_seed(seed: &Key) -> Result<KeyPair, rcgen::Error> {
    // RFC 5915: a sequence of the version 1 and an octet string of 32 bytes.
    const HEAD: [u8; 7] = [0x30, 0x25, 0x02, 0x01, 0x01, 0x04, 0x20];
    let der = Zeroizing::new([&HEAD[..], &[seed[0] & 0x7f], &seed[1..]].concat());
    let key = EcdsaKeyPair::from_private_key_der(&ECDSA_P256_SHA256_ASN1_SIGNING, &der).ok();
    let pkcs8 = key.and_then(|key| key.to_pkcs8v1().ok()).ok_or(rcgen::Error::CouldNotParseKeyPair)?;
    KeyPair::try_from(pkcs8.as_ref())
}

fn key_hash(key: &KeyPair) -> String {
    STANDARD_NO_PAD.encode(digest(&SHA256, &key.subject_public_key_info()))
}

/// Parameters of a certificate that never expires.
fn named(common_name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params.serial_number = Some(SerialNumber::from_slice(&sealing::random::<16>()));
    params.use_authority_key_identifier_extension = true;
    params.not_before = date_time_ymd(1970, 1, 1);
    params.not_after = date_time_ymd(9999, 1, 1);
    params
}

fn expiring(mut params: CertificateParams, lifetime: Duration) -> CertificateParams {
    let now = SystemTime::now();
    params.not_before = (now - BACKDATING).max(SystemTime::UNIX_EPOCH).into();
    params.not_after = (now + lifetime).into();
    params
}

/// Each key has its own subject, so that a truststore can hold the authorities of several clusters.
fn root_params(key: &KeyPair) -> CertificateParams {
    let id: String = key_hash(key).chars().filter(char::is_ascii_alphanumeric).take(12).collect();
    let mut params = named(&format!("Loggos CA {id}"));
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

fn server_params(names: &[String]) -> Result<CertificateParams, rcgen::Error> {
    let mut params = named("Loggos server");
    params.subject_alt_names =
        CertificateParams::new([names, &[SERVER_NAME.to_owned()]].concat())?.subject_alt_names;
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    Ok(params)
}
