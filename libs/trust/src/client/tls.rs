//! A client's TLS: its configuration from `ssl.*`, and the handshake.

use std::sync::Arc;
use std::time::SystemTime;

use rustls::pki_types::{CertificateDer, ServerName};
use rustls::sign::SingleCertAndKey;
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, SupportedProtocolVersion};
use tokio::net::TcpStream;

use super::error::SettingsError;
use super::properties::Properties;
use super::tls_error::TlsError;
use crate::keystore::{KeyStore, Lookup, TrustStore, system_certificates};
use crate::stream::Stream;
use crate::verifier::ServerVerifier;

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

/// Runs the handshake with the server at `address` (`host:port`).
pub async fn handshake(
    socket: TcpStream,
    config: Arc<ClientConfig>,
    address: &str,
) -> Result<Stream, TlsError> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    let name = ServerName::try_from(host.to_owned()).map_err(|_| TlsError::InvalidName(host.to_owned()))?;
    Stream::connect(socket, config, name).await.map_err(|error| TlsError::of_handshake(&error))
}
