//! A client's TLS: its configuration from `ssl.*`, the handshake, and what to change when that fails.

use std::io;
use std::sync::Arc;
use std::time::SystemTime;

use rustls::pki_types::{CertificateDer, ServerName};
use rustls::sign::SingleCertAndKey;
use rustls::version::{TLS12, TLS13};
use rustls::{AlertDescription, CertificateError, ClientConfig, Error, SupportedProtocolVersion};
use tokio::net::TcpStream;

use super::properties::Properties;
use super::verifier::Verifier;
use crate::keystore::{KeyStore, Lookup, TrustStore, system_certificates};
use crate::stream::{Stream, tls_error};

pub fn config(properties: &Properties) -> Result<Arc<ClientConfig>, String> {
    if properties
        .get("enable.ssl.certificate.verification")
        .is_some_and(|on| on.eq_ignore_ascii_case("false"))
    {
        return Err("enable.ssl.certificate.verification=false is not supported: \
                    set ssl.ca.location to the server's certificate or its authority"
            .to_owned());
    }
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let trusted = truststore(properties)?.unwrap_or_else(system_certificates);
    let verifier =
        Verifier::new(trusted, checks_name(properties)?, provider.signature_verification_algorithms);
    let builder = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&versions(properties))
        .map_err(|_| "ssl.enabled.protocols must include TLSv1.2 or TLSv1.3")?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let keystore = KeyStore::from_config(&|key| properties.get(key).map(str::to_owned));
    let pair = keystore.and_then(|store| store.map(|store| store.load(SystemTime::now())).transpose());
    Ok(Arc::new(match pair.map_err(|error| error.to_string())? {
        Some(pair) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(pair.certified))),
        None => builder.with_no_client_auth(),
    }))
}

/// The certificates of the configured truststore; `None` if the system's are to be used.
pub fn truststore(properties: &Properties) -> Result<Option<Vec<CertificateDer<'static>>>, String> {
    read_truststore(&|key| properties.get(key).map(str::to_owned))
}

pub fn read_truststore(get: Lookup<'_>) -> Result<Option<Vec<CertificateDer<'static>>>, String> {
    // librdkafka's word for the system's authorities.
    let store =
        TrustStore::from_config(&|key| get(key).filter(|value| key != "ssl.ca.location" || value != "probe"));
    store
        .and_then(|store| store.map(|store| store.certificates()).transpose())
        .map_err(|error| error.to_string())
}

fn checks_name(properties: &Properties) -> Result<bool, String> {
    match properties.get("ssl.endpoint.identification.algorithm").map(str::to_lowercase).as_deref() {
        None | Some("https") => Ok(true),
        Some("" | "none") => Ok(false),
        Some(_) => Err("ssl.endpoint.identification.algorithm must be https, none or empty".to_owned()),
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

/// Runs the handshake with the server at `address` (`host:port`).
pub async fn handshake(
    socket: TcpStream,
    config: Arc<ClientConfig>,
    address: &str,
) -> Result<Stream, String> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    let name =
        ServerName::try_from(host.to_owned()).map_err(|_| format!("{host} is not a valid name for TLS"))?;
    Stream::connect(socket, config, name).await.map_err(|error| match tls_error(&error) {
        None | Some(Error::InvalidMessage(_)) => format!(
            "the TLS handshake failed ({error}); for a port without TLS, set security.protocol to PLAINTEXT or SASL_PLAINTEXT"
        ),
        Some(_) => explain(&error),
    })
}

/// An error of a client's connection, with the setting to change if it comes from TLS.
pub fn explain(error: &io::Error) -> String {
    use AlertDescription as Alert;
    use CertificateError::{BadSignature, NotValidForName, NotValidForNameContext, Other, UnknownIssuer};
    let remedy = match tls_error(error) {
        Some(Error::InvalidCertificate(NotValidForName | NotValidForNameContext { .. })) => {
            "connect by a name in the server's certificate, or add this one to it (loggos serve --names)"
        }
        // rustls does not export the type of this error.
        Some(Error::InvalidCertificate(Other(other)))
            if other.to_string().contains("UnsupportedCertVersion") =>
        {
            "the server's certificate is X.509 version 1: sign it again with a subjectAltName"
        }
        Some(Error::InvalidCertificate(UnknownIssuer | BadSignature | Other(_))) => {
            "set ssl.truststore.location to the server's certificate authority (ca.pem in its data directory)"
        }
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
