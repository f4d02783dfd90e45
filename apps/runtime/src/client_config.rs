//! `--client-config`: a cluster's addresses, TLS settings and login.

use std::path::Path;

use loggos_client::{ClusterConfig, Security};
use loggos_trust::client::{ClientConfigFile, ConfigError};

pub const DEFAULT_BOOTSTRAP: &str = "127.0.0.1:9092";

/// A cluster, and how to connect to it.
#[derive(Clone, Debug)]
pub struct Target {
    /// Its addresses, and the client's id.
    pub cluster: ClusterConfig,
    pub security: Security,
}

impl Target {
    /// The settings of `file`; `bootstrap` overrides its addresses.
    pub fn new(file: &ClientConfigFile, bootstrap: Option<&str>) -> Self {
        let mut cluster =
            ClusterConfig::new(bootstrap.or(file.bootstrap().as_deref()).unwrap_or(DEFAULT_BOOTSTRAP));
        if let Some(id) = file.properties.any(&["client.id"]) {
            id.clone_into(&mut cluster.client_id);
        }
        Self { cluster, security: file.security.clone() }
    }
}

#[derive(Debug, thiserror::Error)]
#[error("client config {0}")]
pub struct ClientConfigError(#[from] ConfigError);

/// Reads the file, if one is named.
pub fn read(path: Option<&Path>) -> Result<ClientConfigFile, ClientConfigError> {
    Ok(path.map(ClientConfigFile::read).transpose()?.unwrap_or_default())
}
