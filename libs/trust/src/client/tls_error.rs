//! Why a client's TLS has failed, and what to change. Pure.

use std::io;

use rustls::{AlertDescription, CertificateError, Error};

use crate::stream::tls_error;

const USE_VALID_KEYSTORE: &str =
    "set ssl.keystore.location to a valid certificate from an authority that the server trusts";

/// A failure of a client's TLS. Each variant but the first holds the library's message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TlsError {
    /// This host is neither a DNS name nor an IP address.
    #[error("{0} is not a valid name for TLS")]
    InvalidName(String),
    /// The server has closed the connection in the handshake, or has responded in another protocol.
    #[error(
        "the TLS handshake failed ({0}); for a port without TLS, set security.protocol to PLAINTEXT or \
         SASL_PLAINTEXT"
    )]
    NoTls(String),
    /// The server's certificate lacks the name that was dialled.
    #[error(
        "{0}; connect by a name in the server's certificate, or add this one to it (loggos serve --names)"
    )]
    UncoveredName(String),
    /// No trusted authority has issued the server's certificate.
    #[error(
        "{0}; set ssl.truststore.location to the server's certificate authority (ca.pem in its data directory)"
    )]
    UntrustedServer(String),
    /// The server's certificate has expired.
    #[error("{0}; renew the server's certificate, or correct this machine's clock")]
    ServerCertificateExpired(String),
    /// The server requires a certificate, and the client has none.
    #[error("{0}; the server wants a client certificate: set ssl.keystore.location")]
    ClientCertificateRequired(String),
    /// The server says that the client's certificate has expired.
    #[error("{0}; {USE_VALID_KEYSTORE}")]
    ClientCertificateExpired(String),
    /// The server rejects the client's certificate for another reason.
    #[error("{0}; {USE_VALID_KEYSTORE}")]
    ClientCertificateRejected(String),
    /// Any other failure, for which no remedy is known.
    #[error("{0}")]
    Other(String),
}

impl TlsError {
    /// The failure of TLS behind an error of a client's connection; `None` if it has another cause.
    pub fn of(error: &io::Error) -> Option<Self> {
        use AlertDescription as Alert;
        use CertificateError as Certificate;

        let message = error.to_string();
        Some(match tls_error(error)? {
            Error::InvalidCertificate(
                Certificate::NotValidForName | Certificate::NotValidForNameContext { .. },
            ) => Self::UncoveredName(message),
            Error::InvalidCertificate(
                Certificate::UnknownIssuer | Certificate::BadSignature | Certificate::Other(_),
            ) => Self::UntrustedServer(message),
            Error::InvalidCertificate(Certificate::Expired | Certificate::ExpiredContext { .. }) => {
                Self::ServerCertificateExpired(message)
            }
            Error::AlertReceived(Alert::CertificateRequired) => Self::ClientCertificateRequired(message),
            Error::AlertReceived(Alert::CertificateExpired) => Self::ClientCertificateExpired(message),
            Error::AlertReceived(
                Alert::UnknownCA | Alert::BadCertificate | Alert::CertificateUnknown | Alert::DecryptError,
            ) => Self::ClientCertificateRejected(message),
            _ => Self::Other(message),
        })
    }

    /// Why a handshake has failed with this error.
    pub(super) fn of_handshake(error: &io::Error) -> Self {
        let is_other_protocol = matches!(tls_error(error), Some(Error::InvalidMessage(_)));
        match Self::of(error) {
            Some(failure) if !is_other_protocol => failure,
            _ => Self::NoTls(error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use rustls::InvalidMessage;
    use rustls::pki_types::UnixTime;

    use super::*;
    use crate::client::{Sasl, Security};

    fn failure(error: impl Into<Error>) -> TlsError {
        TlsError::of_handshake(&io::Error::other(error.into()))
    }

    #[test]
    fn only_optional_tls_without_a_login_gives_way_and_only_to_a_port_without_tls() {
        let config = crate::Credentials::new(crate::ClusterSecret::generate(), &[]).unwrap().client_config();
        let closed = TlsError::of_handshake(&io::ErrorKind::UnexpectedEof.into());
        let optional = Security::optional_tls(Arc::clone(&config));

        assert!(optional.allows_plaintext_after(&closed));
        assert!(optional.allows_plaintext_after(&failure(InvalidMessage::InvalidContentType)));
        assert!(!optional.allows_plaintext_after(&failure(CertificateError::UnknownIssuer)));
        assert!(!optional.with_sasl(Sasl::plain("user", "password")).allows_plaintext_after(&closed));
        assert!(!Security::tls(config).allows_plaintext_after(&closed));
    }

    #[test]
    fn an_expired_certificate_is_told_apart_by_its_side() {
        let at = |seconds| UnixTime::since_unix_epoch(Duration::from_secs(seconds));
        let with_dates = CertificateError::ExpiredContext { time: at(2), not_after: at(1) };
        let alert = Error::AlertReceived(AlertDescription::CertificateExpired);

        assert!(matches!(failure(CertificateError::Expired), TlsError::ServerCertificateExpired(_)));
        assert!(matches!(failure(with_dates), TlsError::ServerCertificateExpired(_)));
        assert!(matches!(failure(alert), TlsError::ClientCertificateExpired(_)));
        assert!(matches!(failure(CertificateError::UnknownIssuer), TlsError::UntrustedServer(_)));
    }
}
