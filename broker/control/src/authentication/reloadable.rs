//! Rereads the static broker configs that hold a TLS password, key or certificate, where the operator gave
//! the value as `@FILE` (read from that file). So a keystore or truststore can be replaced together with its
//! password, without a restart.

use std::collections::BTreeMap;
use std::path::PathBuf;

use loggos_trust::keystore::{Problem, StoreError, read_text};

use loggos_config::keys::listener;
use loggos_config::{Configs, Key};

/// The configs that are read again if their value comes from a file: those with the password or content of a
/// keystore or truststore. `sasl.jaas.config` is among them, because it configures the truststore for
/// connecting to the OAuth issuer.
const FOLLOWED: [&Key; 7] = [
    listener::ssl_keystore_password,
    listener::ssl_key_password,
    listener::ssl_truststore_password,
    listener::ssl_keystore_key,
    listener::ssl_keystore_certificate_chain,
    listener::ssl_truststore_certificates,
    listener::sasl_jaas_config,
];

/// The broker's startup configs, with the files from which TLS passwords and stores are read again.
pub struct ReloadableConfigs {
    /// The configs' values when the broker started.
    pub start: Configs,
    files: BTreeMap<String, PathBuf>,
}

impl ReloadableConfigs {
    pub fn new(start: &Configs, files: &BTreeMap<String, PathBuf>) -> Self {
        let followed = files.iter().map(|(name, path)| (name.to_ascii_lowercase(), path.clone()));
        let files = followed.filter(|(name, _)| FOLLOWED.iter().any(|key| name.ends_with(key.name)));
        Self { start: start.clone(), files: files.collect() }
    }

    pub fn files(&self) -> impl Iterator<Item = PathBuf> {
        self.files.values().cloned()
    }

    /// The startup configs, in which each TLS password, key or certificate that came from a file is read from
    /// that file again. Does blocking I/O.
    pub fn current(&self) -> Result<Configs, StoreError> {
        let mut configs = self.start.clone();
        // Reread only regular files: a pipe can't be read twice, and a file may be deleted once the server is
        // up.
        for (name, path) in self.files.iter().filter(|(_, path)| path.is_file()) {
            let value = read_text(path).map_err(|error| StoreError::Unusable {
                origin: format!("{name}=@{}", path.display()),
                problem: Problem::Unreadable(error.to_string()),
            })?;
            configs.insert(name.clone(), value.expose().to_owned());
        }
        Ok(configs)
    }
}
