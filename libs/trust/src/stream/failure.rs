//! Explains a failed TLS handshake to the server's operator.

use std::io;

use rustls::{AlertDescription as Alert, CertificateError, Error};

use crate::verifier::CertificateRejection;

const TRUST: &str =
    "give it the authority's certificate: <data-dir>/ca.pem, unless the listener has a keystore";
const TRUST_OR_NAME: &str = "give it the authority's certificate (<data-dir>/ca.pem, unless the listener has a \
                             keystore), and check that the name it dials is in the server's (--names)";

/// The TLS error behind an I/O error of a stream.
pub fn tls_error(error: &io::Error) -> Option<&Error> {
    error.get_ref()?.downcast_ref()
}

/// Whether the client closed its connection during the handshake, without a complaint. Healthy clients do so
/// when they exit, and librdkafka also when it no longer needs a bootstrap server.
#[doc(hidden)]
pub fn has_hung_up(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), UnexpectedEof | ConnectionReset | ConnectionAborted | BrokenPipe)
}

/// What the client of a failed handshake did, and the remedy.
pub fn handshake_advice(error: &io::Error) -> (String, &'static str) {
    if let Some(rejection) = tls_error(error).and_then(CertificateRejection::of) {
        return (rejection.to_string(), rejection.remedy());
    }

    let (what, remedy) = match tls_error(error) {
        Some(Error::AlertReceived(Alert::UnknownCA | Alert::DecryptError)) => {
            ("it doesn't trust this server's certificate", TRUST)
        }
        Some(Error::AlertReceived(Alert::CertificateExpired)) => {
            ("it takes this server's certificate for expired", "check both clocks, and renew the keystore")
        }
        // OpenSSL sends its alert unencrypted when it rejects a certificate in TLS 1.3.
        Some(Error::AlertReceived(_) | Error::DecryptError) => {
            ("it rejected this server's certificate", TRUST_OR_NAME)
        }
        Some(Error::NoCertificatesPresented) => (
            "it presented no certificate",
            "give it a keystore from an authority in the truststore, or set ssl.client.auth=requested",
        ),
        Some(Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature)) => {
            (
                "its certificate is from an unknown authority",
                "add that authority to the truststore, and let the client send its whole chain",
            )
        }
        Some(Error::InvalidCertificate(_)) => {
            ("its certificate is not valid", "issue it a current certificate that allows clientAuth")
        }
        Some(Error::PeerIncompatible(_)) => (
            "it shares no TLS version or cipher suite with this server",
            "let it use TLS 1.2 or 1.3 with ECDHE and AES-GCM or ChaCha20",
        ),
        Some(_) => ("its TLS handshake is not valid", "check what lies between it and this server"),
        None if error.kind() == io::ErrorKind::TimedOut => {
            ("it did not finish the TLS handshake", "check what lies between it and this server")
        }
        None => ("it gave up the TLS handshake", TRUST_OR_NAME),
    };
    (format!("{what} ({error})"), remedy)
}
