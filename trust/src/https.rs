//! The blocking HTTP client for requests to a token issuer.

use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::CertificateDer;
use ureq::tls::{Certificate, RootCerts, TlsConfig};

use crate::keystore::system_certificates;

/// An agent that trusts `roots`, or the system's authorities if there are none. It follows no redirects, and returns
/// responses of every status.
pub fn agent(roots: &[CertificateDer<'static>], timeout: Duration) -> ureq::Agent {
    let roots = if roots.is_empty() { system_certificates() } else { roots.to_vec() };
    let roots: Vec<_> = roots.iter().map(|root| Certificate::from_der(root).to_owned()).collect();
    let tls = TlsConfig::builder()
        .root_certs(RootCerts::new_with_certs(&roots))
        .unversioned_rustls_crypto_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()));
    ureq::Agent::config_builder()
        .tls_config(tls.build())
        .timeout_global(Some(timeout))
        .http_status_as_error(false)
        .max_redirects(0)
        .build()
        .into()
}
