//! How a session secures its connections: as a server of the cluster, or as a properties file says.

use std::path::Path;
use std::time::SystemTime;

use loggos_dial::{Addresses, PeerCheck};
use loggos_trust::client::properties::{Properties, PropertiesError};
use loggos_trust::keystore::{KeyStore, StoreError, TrustStore, certificate_to_pem, system_certificates};
use loggos_trust::password::Password;
use loggos_trust::{ClusterSecret, Credentials, Mode, Trust};
use tokio::sync::watch;
use zookeeper_client as zk;

/// TLS and login of a session. The default is neither.
#[derive(Clone, Debug, Default)]
pub struct RegistrySecurity {
    certificates: Option<zk::TlsDynamicCerts>,
    /// Whether each server is tried both with and without TLS.
    is_tls_optional: bool,
    /// `user:password`.
    digest: Option<Password>,
    /// The server whose identity is presented to Loggos' coordinator.
    pub(crate) server: Option<Trust>,
    /// The server whose mode decides the ACLs of new nodes in an external ZooKeeper.
    pub(super) external: Option<Trust>,
}

/// Why a ZooKeeper client's properties file can't be used.
#[derive(Debug, thiserror::Error)]
enum FileError {
    #[error(transparent)]
    Read(#[from] std::io::Error),
    #[error(transparent)]
    Syntax(#[from] PropertiesError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Tls(#[from] zk::Error),
    #[error("set zookeeper.client.secure to true or false; `loggos registry user create` writes such a file")]
    SecureUnset,
    #[error("set both digest.username and digest.password")]
    IncompleteDigest,
}

impl RegistrySecurity {
    /// Reads the properties of a ZooKeeper client, as `loggos registry user create` writes them:
    /// `zookeeper.client.secure`, `zookeeper.ssl.trustStore.*`, `zookeeper.ssl.keyStore.*`, and
    /// `digest.username` with `digest.password`.
    ///
    /// # Errors
    /// A message that names the file and the setting.
    pub fn from_file(path: impl AsRef<Path>) -> Result<Self, String> {
        Self::read(path.as_ref()).map_err(|error| format!("{}: {error}", path.as_ref().display()))
    }

    fn read(path: &Path) -> Result<Self, FileError> {
        let properties = &Properties::parse(&std::fs::read(path)?)?;
        let secure = properties.any(&["zookeeper.client.secure", "zookeeper.ssl.client.enable"]);
        let certificates = match secure.map(str::to_ascii_lowercase).as_deref() {
            Some("true") => Some(stores(properties)?),
            Some("false") => None,
            _ => return Err(FileError::SecureUnset),
        };

        let digest = match (properties.get("digest.username"), properties.get("digest.password")) {
            (Some(user), Some(password)) => Some(format!("{user}:{password}").into()),
            (None, None) => None,
            _ => return Err(FileError::IncompleteDigest),
        };
        Ok(Self { certificates: certificates.map(zk::TlsDynamicCerts::new), digest, ..Self::default() })
    }

    /// For a server, or a tool with its secret. With `awaits_secret`, a session that begins without the
    /// secret can move to TLS later, and keeps its ephemeral nodes when it does.
    ///
    /// # Errors
    /// A message about the config file for an external ZooKeeper.
    pub fn of_server(trust: &Trust, awaits_secret: bool) -> Result<Self, String> {
        if let Some(path) = &trust.options().coordinator_config {
            let security = Self::from_file(path).map_err(|why| format!("--coordinator-config: {why}"))?;
            return Ok(Self { external: Some(trust.clone()), ..security });
        }

        let (certificates, is_tls_optional) = match trust.credentials() {
            Some(own) => (server_certificates(&own), false),
            // The library's list of servers is fixed, and needs certificates from the start. No server
            // accepts these.
            None if awaits_secret && trust.mode() == Mode::Open => {
                let placeholder =
                    Credentials::new(ClusterSecret::generate(), &[]).map_err(|error| error.to_string())?;
                (server_certificates(&placeholder), true)
            }
            None => return Ok(Self::default()),
        };

        let certificates = Some(zk::TlsDynamicCerts::new(certificates));
        Ok(Self { certificates, is_tls_optional, server: Some(trust.clone()), ..Self::default() })
    }

    pub(super) const fn has_tls(&self) -> bool {
        self.certificates.is_some()
    }

    /// The addresses that a session may use. It checks whose registry it has reached, but only after its
    /// login.
    pub(super) const fn accepted_addresses(&self) -> Addresses {
        let has_tls = self.has_tls() && !self.is_tls_optional;
        PeerCheck::Ids { has_tls, sends_secret: self.digest.is_some() }.accepted_addresses()
    }

    /// Connects to `host:port,…[/chroot]`.
    pub(super) async fn connect(
        &self,
        mut connector: zk::Connector,
        cluster: &str,
    ) -> Result<zk::Client, zk::Error> {
        if let Some(digest) = &self.digest {
            connector = connector.with_auth("digest", digest.expose().as_bytes());
        }
        let Some(certificates) = self.certificates.clone() else { return connector.connect(cluster).await };

        self.refresh();
        let mut servers = String::new();
        if self.is_tls_optional && self.server.as_ref().is_some_and(|trust| trust.credentials().is_none()) {
            let hosts = cluster.split('/').next().unwrap_or_default();
            servers.extend(hosts.split(',').map(|host| format!("tcp://{host},")));
        }

        connector
            .with_tls(zk::TlsOptions::new().with_certs(certificates))
            .secure_connect(&(servers + cluster))
            .await
    }

    /// Keeps a server's certificates current for reconnects, until the session that counts `generations` is
    /// dropped.
    pub(super) async fn follow_secret(self, mut generations: watch::Receiver<u64>) {
        let Some(mut changes) = self.server.as_ref().map(Trust::changes) else { return };
        loop {
            self.refresh();
            tokio::select! {
                _ = changes.changed() => {}
                _ = generations.wait_for(|_| false) => return,
            }
        }
    }

    fn refresh(&self) {
        if let Some(certificates) = &self.certificates
            && let Some(own) = self.server.as_ref().and_then(Trust::credentials)
        {
            certificates.update(server_certificates(&own));
        }
    }
}

fn server_certificates(own: &Credentials) -> zk::TlsCerts {
    let build = || {
        let identity = zk::TlsIdentity::from_pem(&own.identity().chain_pem, &own.identity().key_pem)?;
        zk::TlsCerts::builder()
            .with_ca(zk::TlsCa::from_pem(own.authority().pem())?)
            .with_identity(identity)
            .build()
    };
    build().expect("the authority writes valid PEM")
}

fn stores(properties: &Properties) -> Result<zk::TlsCerts, FileError> {
    let get = |key: &str| properties.get(&format!("zookeeper.{key}")).map(str::to_owned);
    let roots = TrustStore::from_config(&get)?
        .map_or_else(|| Ok(system_certificates()), |store| store.certificates())?;
    let roots: String = roots.iter().map(|root| certificate_to_pem(root)).collect();
    let mut builder = zk::TlsCerts::builder().with_ca(zk::TlsCa::from_pem(&roots)?);

    if let Some(store) = KeyStore::from_config(&get)? {
        let pair = store.load(SystemTime::now())?;
        let chain: String =
            pair.certified.cert.iter().map(|certificate| certificate_to_pem(certificate)).collect();
        let label = match pair.key {
            rustls::pki_types::PrivateKeyDer::Pkcs1(_) => "RSA PRIVATE KEY-----",
            rustls::pki_types::PrivateKeyDer::Sec1(_) => "EC PRIVATE KEY-----",
            _ => "PRIVATE KEY-----",
        };
        // PEM differs only in its label, so the encoder of certificates serves for the key.
        let key = certificate_to_pem(pair.key.secret_der()).replace("CERTIFICATE-----", label);
        builder = builder.with_identity(zk::TlsIdentity::from_pem(&chain, &key)?);
    }
    Ok(builder.build()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_password_goes_to_a_remembered_address_without_tls() {
        let own = Credentials::new(ClusterSecret::generate(), &[]).expect("credentials");
        let accepted = |digest: Option<&str>, has_tls: bool, is_tls_optional: bool| {
            let security = RegistrySecurity {
                certificates: has_tls.then(|| zk::TlsDynamicCerts::new(server_certificates(&own))),
                is_tls_optional,
                digest: digest.map(|digest| digest.to_owned().into()),
                ..RegistrySecurity::default()
            };
            security.accepted_addresses()
        };

        let login = Some("user:password");
        assert_eq!(accepted(login, false, false), Addresses::Current);
        assert_eq!(accepted(login, true, true), Addresses::Current, "a server may be tried without TLS");
        assert_eq!(accepted(login, true, false), Addresses::Remembered);
        assert_eq!(accepted(None, false, false), Addresses::Remembered);
    }
}
