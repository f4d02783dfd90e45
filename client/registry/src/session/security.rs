//! How a session secures its connections: as a server of the cluster, or as a properties file says.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use loggos_dial::{Addresses, PeerCheck};
use loggos_trust::client::ConfigError;
use loggos_trust::keystore::Lifetime;
use loggos_trust::password::Password;
use loggos_trust::{ClusterSecret, Credentials, Mode, Trust};
use tokio::sync::watch;
use zookeeper_client as zk;

use super::Session;
use super::certificates::{Certificates, FileCertificates, FileError, PropertiesFile};

/// How often a properties file and its stores are checked for changes.
const RELOAD_INTERVAL: Duration = Duration::from_secs(10);

/// TLS and login of a session. The default is neither.
#[derive(Clone, Debug, Default)]
pub struct RegistrySecurity {
    certificates: Option<zk::TlsDynamicCerts>,
    /// Where `certificates` come from, unless they are a server's own.
    file: Option<Arc<FileCertificates>>,
    /// Whether each server is tried both with and without TLS.
    is_tls_optional: bool,
    /// `user:password`.
    digest: Option<Password>,
    /// The server whose identity is presented to Loggos' coordinator.
    pub(crate) server: Option<Trust>,
    /// The server whose mode decides the ACLs of new nodes in an external ZooKeeper.
    pub(super) external: Option<Trust>,
}

impl RegistrySecurity {
    /// Reads the properties of a ZooKeeper client, as `loggos registry user create` writes them:
    /// `zookeeper.client.secure`, `zookeeper.ssl.trustStore.*`, `zookeeper.ssl.keyStore.*`, and
    /// `digest.username` with `digest.password`. A session follows changes of the stores and of their
    /// settings within 10 s.
    ///
    /// # Errors
    /// A message that names the file and the setting.
    pub fn from_file(path: impl AsRef<Path>) -> Result<Self, String> {
        Self::for_file(path.as_ref()).map_err(|error| error.to_string())
    }

    /// As [`from_file`](Self::from_file), with an error that has a type.
    pub fn for_file(path: &Path) -> Result<Self, ConfigError> {
        Self::read(path).map_err(|error| ConfigError::from(error).in_source(path.display()))
    }

    fn read(path: &Path) -> Result<Self, FileError> {
        let file = PropertiesFile::read(path)?;
        let has_tls = file.has_tls()?;

        let properties = &file.properties;
        let digest = match (properties.get("digest.username"), properties.get("digest.password")) {
            (Some(user), Some(password)) => Some(format!("{user}:{password}").into()),
            (None, None) => None,
            _ => return Err(FileError::IncompleteDigest),
        };
        if !has_tls {
            return Ok(Self { digest, ..Self::default() });
        }

        let file = Arc::new(FileCertificates::load(path, file)?);
        Ok(Self { certificates: Some(file.dynamic.clone()), file: Some(file), digest, ..Self::default() })
    }

    /// For a server, or a tool with its secret. With `awaits_secret`, a session that begins without the
    /// secret can move to TLS later, and keeps its ephemeral nodes when it does.
    ///
    /// # Errors
    /// The config file for an external ZooKeeper can't be used.
    pub fn for_server(trust: &Trust, awaits_secret: bool) -> Result<Self, ConfigError> {
        if let Some(path) = &trust.options().coordinator_config {
            let security = Self::for_file(path).map_err(|error| error.in_source("--coordinator-config"))?;
            return Ok(Self { external: Some(trust.clone()), ..security });
        }

        let (certificates, is_tls_optional) = match trust.credentials() {
            Some(own) => (server_certificates(&own), false),
            // The library's list of servers is fixed, and needs certificates from the start. No server
            // accepts these.
            None if awaits_secret && trust.mode() == Mode::Open => {
                let placeholder = Credentials::new(ClusterSecret::generate(), &[])
                    .map_err(|error| ConfigError::new(error.to_string(), None))?;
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

    /// Whether each connect sends a digest password without TLS.
    #[doc(hidden)]
    pub const fn exposes_password(&self) -> bool {
        self.digest.is_some() && !self.has_tls()
    }

    /// Whether its certificates are those of a properties file.
    pub(super) const fn has_certificate_files(&self) -> bool {
        self.file.is_some()
    }

    /// The certificates of the next connection; `None` without TLS, or while a server awaits its secret.
    pub(super) fn current_certificates(&self) -> Option<Certificates> {
        if let Some(file) = &self.file {
            return Some(file.current());
        }
        let own = self.server.as_ref()?.credentials()?;
        Some(Certificates::of_server(&own))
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

    /// Keeps the certificates current for reconnects, until the session that counts `generations` is dropped.
    pub(super) async fn follow_certificates(self, mut generations: watch::Receiver<u64>) {
        let following = futures::future::join(self.follow_secret(), self.follow_file());
        tokio::select! {
            _ = following => {}
            _ = generations.wait_for(|_| false) => {}
        }
    }

    async fn follow_secret(&self) {
        let Some(mut changes) = self.server.as_ref().map(Trust::changes) else { return };
        self.refresh();
        while changes.changed().await.is_ok() {
            self.refresh();
        }
    }

    async fn follow_file(&self) {
        while self.file.is_some() {
            tokio::time::sleep(RELOAD_INTERVAL).await;
            self.reload_file().await;
        }
    }

    /// Reads the properties file and its stores again, if they have changed.
    pub(super) async fn reload_file(&self) {
        let Some(file) = self.file.clone() else { return };
        // This thread renews leases, and a mount can hang. The task fails only when the runtime stops.
        let _ = tokio::task::spawn_blocking(move || file.reload()).await;
    }

    fn refresh(&self) {
        if let Some(certificates) = &self.certificates
            && let Some(own) = self.server.as_ref().and_then(Trust::credentials)
        {
            certificates.update(server_certificates(&own));
        }
    }
}

impl Session {
    /// Reads the properties file and its stores again now, if they have changed. Blocks.
    #[doc(hidden)]
    pub fn reload_certificates(&self) {
        if let Some(file) = &self.security().file {
            file.reload();
        }
    }

    /// The subject and lifetime of the certificate in the properties file's keystore, if it has one.
    #[doc(hidden)]
    pub fn keystore_certificate(&self) -> Option<(String, Lifetime)> {
        self.security().file.as_ref()?.subject_and_lifetime()
    }
}

fn server_certificates(own: &Credentials) -> zk::TlsCerts {
    Certificates::of_server(own).for_library().expect("the authority writes valid PEM")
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
