//! A client's TLS: its configuration from `ssl.*`, the handshake, and what to change when that fails.

use std::io;
use std::sync::Arc;
use std::time::SystemTime;

use rustls::pki_types::{CertificateDer, ServerName};
use rustls::sign::SingleCertAndKey;
use rustls::version::{TLS12, TLS13};
use rustls::{AlertDescription, CertificateError, ClientConfig, Error, SupportedProtocolVersion};
use tokio::net::TcpStream;

use super::error::SettingsError;
use super::properties::Properties;
use crate::keystore::{KeyStore, Lookup, TrustStore, system_certificates};
use crate::stream::{Stream, tls_error};
use crate::verifier::ServerVerifier;

pub const USE_PLAINTEXT: &str =
    "for a port without TLS, set security.protocol to PLAINTEXT or SASL_PLAINTEXT";
const USE_COVERED_NAME: &str =
    "connect by a name in the server's certificate, or add this one to it (loggos serve --names)";

pub fn config(properties: &Properties) -> Result<Arc<ClientConfig>, SettingsError> {
    if properties
        .get("enable.ssl.certificate.verification")
        .is_some_and(|on| on.eq_ignore_ascii_case("false"))
    {
        return Err(SettingsError::NoVerification);
    }

    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let trusted = truststore(properties)?.unwrap_or_else(system_certificates);
    let verifier =
        ServerVerifier::new(trusted, checks_name(properties)?, provider.signature_verification_algorithms);
    let builder = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&versions(properties))
        .map_err(|_| SettingsError::Invalid {
            key: "ssl.enabled.protocols",
            expected: "a list with TLSv1.2 or TLSv1.3",
        })?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));

    let Some(keystore) = KeyStore::from_config(&|key| properties.get(key).map(str::to_owned))? else {
        return Ok(Arc::new(builder.with_no_client_auth()));
    };
    let pair = keystore.load(SystemTime::now())?;
    Ok(Arc::new(builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(pair.certified)))))
}

/// The certificates of the configured truststore; `None` if the system's are to be used.
pub fn truststore(properties: &Properties) -> Result<Option<Vec<CertificateDer<'static>>>, SettingsError> {
    read_truststore(&|key| properties.get(key).map(str::to_owned))
}

pub fn read_truststore(get: Lookup<'_>) -> Result<Option<Vec<CertificateDer<'static>>>, SettingsError> {
    // librdkafka's word for the system's authorities.
    let store =
        TrustStore::from_config(&|key| get(key).filter(|value| key != "ssl.ca.location" || value != "probe"));
    Ok(store?.map(|store| store.certificates()).transpose()?)
}

fn checks_name(properties: &Properties) -> Result<bool, SettingsError> {
    match properties.get("ssl.endpoint.identification.algorithm").map(str::to_lowercase).as_deref() {
        None | Some("https") => Ok(true),
        Some("" | "none") => Ok(false),
        Some(_) => Err(SettingsError::Invalid {
            key: "ssl.endpoint.identification.algorithm",
            expected: "https, none or empty",
        }),
    }
}

fn versions(properties: &Properties) -> Vec<&'static SupportedProtocolVersion> {
    let enabled = properties.any(&["ssl.enabled.protocols"]);
    let is_enabled = |number| enabled.is_none_or(|enabled| enabled.contains(number));
    [("1.3", &TLS13), ("1.2", &TLS12)]
        .into_iter()
        .filter(|(number, _)| is_enabled(*number))
        .map(|(_, version)| version)
        .collect()
}

/// Why a connection got no TLS.
#[derive(Debug, thiserror::Error)]
pub enum HandshakeError {
    #[error("{0} is not a valid name for TLS")]
    InvalidName(String),
    #[error("the TLS handshake failed ({0}); {USE_PLAINTEXT}")]
    NoTls(io::Error),
    #[error("{}", explain(.0))]
    Rejected(io::Error),
}

/// Runs the handshake with the server at `address` (`host:port`).
pub async fn handshake(
    socket: TcpStream,
    config: Arc<ClientConfig>,
    address: &str,
) -> Result<Stream, HandshakeError> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    let name =
        ServerName::try_from(host.to_owned()).map_err(|_| HandshakeError::InvalidName(host.to_owned()))?;
    Stream::connect(socket, config, name).await.map_err(|error| match tls_error(&error) {
        None | Some(Error::InvalidMessage(_)) => HandshakeError::NoTls(error),
        Some(_) => HandshakeError::Rejected(error),
    })
}

/// An error of a client's connection, with the setting to change if it comes from TLS.
pub fn explain(error: &io::Error) -> String {
    use AlertDescription as Alert;
    use CertificateError::{BadSignature, NotValidForName, NotValidForNameContext, Other, UnknownIssuer};
    let remedy = match tls_error(error) {
        Some(Error::InvalidCertificate(NotValidForName | NotValidForNameContext { .. })) => USE_COVERED_NAME,
        Some(Error::InvalidCertificate(UnknownIssuer | BadSignature | Other(_))) => {
            "set ssl.truststore.location to the server's certificate authority (ca.pem in its data directory)"
        }
        Some(Error::InvalidCertificate(
            CertificateError::Expired | CertificateError::ExpiredContext { .. },
        )) => "renew the server's certificate, or correct this machine's clock",
        Some(Error::AlertReceived(Alert::CertificateRequired)) => {
            "the server wants a client certificate: set ssl.keystore.location"
        }
        Some(Error::AlertReceived(
            Alert::UnknownCA
            | Alert::BadCertificate
            | Alert::CertificateUnknown
            | Alert::CertificateExpired
            | Alert::DecryptError,
        )) => "set ssl.keystore.location to a valid certificate from an authority that the server trusts",
        _ => return error.to_string(),
    };
    format!("{error}; {remedy}")
}

/// Whether the text of a client's error says that a certificate has expired, its own or the server's. The
/// client's released errors have their cause only as text, so `loggos doctor` has nothing else to go by.
#[doc(hidden)]
pub fn reports_expired_certificate(text: &str) -> bool {
    let words = text.to_lowercase();
    words.contains("certificate") && words.contains("expired")
}

/// Whether the text of a client's error says that the server's certificate lacks the dialled name.
#[doc(hidden)]
pub fn reports_uncovered_name(text: &str) -> bool {
    text.contains(USE_COVERED_NAME)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rustls::pki_types::UnixTime;

    use super::*;
    use crate::keystore::Problem;

    #[test]
    fn only_optional_tls_without_a_login_gives_way_and_only_to_a_port_without_tls() {
        use crate::client::{Sasl, Security};

        let config = crate::Credentials::new(crate::ClusterSecret::generate(), &[]).unwrap().client_config();
        let no_tls = HandshakeError::NoTls(io::ErrorKind::UnexpectedEof.into()).to_string();
        let untrusted = io::Error::other(Error::InvalidCertificate(CertificateError::UnknownIssuer));
        let optional = Security::optional_tls(Arc::clone(&config));

        assert!(optional.allows_plaintext_after(&no_tls));
        assert!(!optional.allows_plaintext_after(&HandshakeError::Rejected(untrusted).to_string()));
        assert!(!optional.with_sasl(Sasl::plain("user", "password")).allows_plaintext_after(&no_tls));
        assert!(!Security::tls(config).allows_plaintext_after(&no_tls));
    }

    #[test]
    fn each_message_about_an_expired_certificate_is_recognised() {
        let explained = |error: Error| explain(&io::Error::other(error));
        let at = |seconds| UnixTime::since_unix_epoch(Duration::from_secs(seconds));
        let with_dates = CertificateError::ExpiredContext { time: at(2), not_after: at(1) };

        for text in [
            explained(Error::InvalidCertificate(CertificateError::Expired)),
            explained(Error::InvalidCertificate(with_dates)),
            explained(Error::AlertReceived(AlertDescription::CertificateExpired)),
            Problem::Expired { subject: "CN=app".to_owned(), date: "2020-01-31".to_owned() }.to_string(),
        ] {
            assert!(reports_expired_certificate(&text), "{text}");
        }

        let unknown_issuer = explained(Error::InvalidCertificate(CertificateError::UnknownIssuer));
        assert!(!reports_expired_certificate(&unknown_issuer), "{unknown_issuer}");
    }
}
