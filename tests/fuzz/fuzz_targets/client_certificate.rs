//! Any client certificate is checked without harm, and none passes whose signed part the authority has not
//! signed.
#![no_main]

use std::sync::LazyLock;

use libfuzzer_sys::fuzz_target;
use loggos_trust::verifier::ClientVerifier;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, KeyPair};
use rustls::pki_types::UnixTime;

/// Trusts an authority with the name of the seeds' issuer, and another key.
static VERIFIER: LazyLock<ClientVerifier> = LazyLock::new(|| {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, "root");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let root = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
    ClientVerifier::new(&[], &[root.der().clone()], None, true)
});

fuzz_target!(|data: &[u8]| {
    assert!(!VERIFIER.truststore_accepts(&[data.into(), data.into()], UnixTime::now()));
});
