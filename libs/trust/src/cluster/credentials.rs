//! One server's certificates and TLS configurations. They exist only in memory.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, DigitallySignedStruct, ServerConfig, SignatureScheme};

use super::authority::{Authority, IssuedCertificate, SERVER_NAME, provider};
use super::error::TrustError;
use super::secret::ClusterSecret;

/// The ALPN protocol by which a server requests another's certificate from the cluster's authority.
pub const SERVER_ALPN: &[u8] = b"loggos";
/// A server certificate is issued again at this age.
const REISSUE_AFTER: Duration = Duration::from_secs(24 * 3600);
/// The most server certificates that are cached, one for each name that clients request.
const CACHED_MAX: usize = 64;

/// The name that every server's certificate has.
pub fn any_server() -> ServerName<'static> {
    ServerName::try_from(SERVER_NAME).expect("it is a DNS name")
}

/// What a holder of the cluster secret needs to accept and to open TLS connections.
#[derive(Debug)]
pub struct Credentials {
    secret: ClusterSecret,
    certificates: Arc<ServerCertificates>,
    server_config: Arc<ServerConfig>,
    client_config: Arc<ClientConfig>,
}

impl Credentials {
    /// The credentials of a server that clients reach by these host names and addresses.
    pub fn new(secret: ClusterSecret, names: &[String]) -> Result<Self, TrustError> {
        let authority = Authority::new(&secret)?;
        let identity = authority.issue_identity()?;
        let client_config = client_config(&authority, &identity)?;

        let verifier = Arc::clone(&authority.verifier);
        let names =
            names.iter().filter(|name| ServerName::try_from(name.as_str()).is_ok()).cloned().collect();
        let certificates =
            Arc::new(ServerCertificates { authority, identity, names, cache: Mutex::default() });

        let mut server_config = ServerConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(Arc::clone(&certificates) as _);
        server_config.send_tls13_tickets = 0;
        Ok(Self { secret, certificates, server_config: Arc::new(server_config), client_config })
    }

    /// The credentials of a tool that can read a server's secret.
    pub fn load(secret_file: &Path) -> Result<Self, TrustError> {
        Self::new(ClusterSecret::read(secret_file)?, &[])
    }

    /// The secret that the credentials are derived from.
    pub const fn secret(&self) -> &ClusterSecret {
        &self.secret
    }

    /// The certificate authority.
    pub fn authority(&self) -> &Authority {
        &self.certificates.authority
    }

    /// The certificate that proves its holder to be a server of the cluster.
    pub fn identity(&self) -> &IssuedCertificate {
        &self.certificates.identity
    }

    /// Server certificates that fit the name that a client requests.
    pub fn certificates(&self) -> Arc<dyn ResolvesServerCert> {
        Arc::clone(&self.certificates) as _
    }

    /// Accepts clients with or without a certificate; [`Authority::identify`] says who they are.
    pub fn server_config(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.server_config)
    }

    /// Connects as a server to any server of the cluster, whatever its name.
    pub fn client_config(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.client_config)
    }
}

fn client_config(
    authority: &Authority,
    identity: &IssuedCertificate,
) -> Result<Arc<ClientConfig>, TrustError> {
    let verifier = WebPkiServerVerifier::builder_with_provider(Arc::clone(&authority.root_store), provider());
    let verifier = AnyServer(verifier.build().expect("there is a root certificate"));
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(&identity.certified))));
    config.alpn_protocols = vec![SERVER_ALPN.to_vec()];
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config))
}

/// Issues server certificates on demand. A client that sends a name (SNI) gets a certificate that includes
/// it.
#[derive(Debug)]
struct ServerCertificates {
    authority: Authority,
    identity: IssuedCertificate,
    names: Vec<String>,
    /// The oldest first.
    cache: Mutex<VecDeque<Cached>>,
}

#[derive(Debug)]
struct Cached {
    extra_name: Option<String>,
    issued: SystemTime,
    certified: Arc<CertifiedKey>,
}

impl ResolvesServerCert for ServerCertificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        if hello.alpn().is_some_and(|mut protocols| protocols.any(|protocol| protocol == SERVER_ALPN)) {
            return Some(Arc::clone(&self.identity.certified));
        }

        let requested = hello.server_name().map(|name| name.trim_end_matches('.').to_owned());
        let extra_name = requested.filter(|name| !self.names.contains(name));
        let mut cache = self.cache.lock();
        cache.retain(|cached| cached.issued.elapsed().is_ok_and(|age| age < REISSUE_AFTER));
        if let Some(cached) = cache.iter().find(|cached| cached.extra_name == extra_name) {
            return Some(Arc::clone(&cached.certified));
        }

        let certified =
            self.authority.issue_server(&[&self.names, extra_name.as_slice()].concat()).ok()?.certified;
        if cache.len() == CACHED_MAX {
            cache.pop_front();
        }
        cache.push_back(Cached { extra_name, issued: SystemTime::now(), certified: Arc::clone(&certified) });
        Some(certified)
    }
}

/// Verifies a chain as usual, but against the name that all servers have instead of the dialled one.
#[derive(Debug)]
struct AnyServer(Arc<WebPkiServerVerifier>);

impl ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _dialled: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.0.verify_server_cert(leaf, intermediates, &any_server(), ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0.verify_tls12_signature(message, leaf, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0.verify_tls13_signature(message, leaf, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}
