//! `--client-config` and its kin: where a cluster is and how to log in, for the tools, the agent, the mirror and the load.

use std::path::Path;

use loggos_client::{ClusterConfig, Security};
use loggos_trust::client::ClientConfigFile;

/// Where brokers are looked for if nothing names them.
pub const DEFAULT_BOOTSTRAP: &str = "127.0.0.1:9092";

/// A cluster, and how to connect to it.
#[derive(Clone, Debug)]
pub struct Target {
    /// Its addresses, and the client's id.
    pub cluster: ClusterConfig,
    /// TLS and login.
    pub security: Security,
}

impl Target {
    /// As a file says, except that `bootstrap` wins over its addresses.
    pub fn new(file: &ClientConfigFile, bootstrap: Option<&str>) -> Self {
        let mut cluster =
            ClusterConfig::new(bootstrap.or(file.bootstrap().as_deref()).unwrap_or(DEFAULT_BOOTSTRAP));
        if let Some(id) = file.properties.any(&["client.id"]) {
            id.clone_into(&mut cluster.client_id);
        }
        Self { cluster, security: file.security.clone() }
    }
}

/// Reads the file, if one is named; the error is a sentence.
pub fn read(path: Option<&Path>) -> Result<ClientConfigFile, String> {
    let file = path.map(ClientConfigFile::read).transpose();
    file.map(Option::unwrap_or_default).map_err(|error| format!("client config {error}"))
}
