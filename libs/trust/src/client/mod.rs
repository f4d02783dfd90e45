//! How a client secures its connections, configured in Java's or librdkafka's words.
//!
//! | file | job |
//! |---|---|
//! | `properties`, `settings` | the syntax of a configuration file; its meaning |
//! | `reload` | follows changes of the file and its stores |
//! | `error` | what can be wrong with it |
//! | `tls`, `tls_error` | the handshake; why TLS fails |
//! | `login`, `token` | SASL; OAuth tokens |

mod error;
mod login;
pub mod properties;
mod reload;
mod settings;
mod tls;
mod tls_error;
mod token;

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;

use self::error::SettingsError;
pub use self::login::{Exchange, Sasl};
use self::properties::Properties;
use self::reload::{Origin, Reloader};
pub use self::settings::Settings;
pub use self::tls_error::TlsError;
pub use self::token::TokenError;
use crate::keystore::{StoreError, certificate_to_pem};

/// Why a client's configuration can't be used. The text names the setting to change.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct ConfigError {
    message: String,
    is_about_dates: bool,
}

impl ConfigError {
    /// An error with this text. `store` is its cause, if that is a keystore or a truststore.
    #[doc(hidden)]
    pub fn new(message: String, store: Option<&StoreError>) -> Self {
        Self { message, is_about_dates: store.is_some_and(StoreError::is_about_dates) }
    }

    /// Puts the file or the option in front of the text.
    #[doc(hidden)]
    #[must_use]
    pub fn in_source(self, source: impl fmt::Display) -> Self {
        Self { message: format!("{source}: {}", self.message), ..self }
    }

    /// Whether the keystore's certificate has expired or is not valid yet, so that a later attempt may
    /// succeed with the same settings.
    pub const fn is_about_dates(&self) -> bool {
        self.is_about_dates
    }

    fn of(error: SettingsError) -> Self {
        let store = if let SettingsError::Store(store) = &error { Some(store) } else { None };
        Self::new(error.to_string(), store)
    }
}

/// TLS and login of a client. The default is neither. Clones share tokens and TLS sessions.
#[derive(Clone)]
pub struct Security {
    settings: Arc<dyn Fn() -> Settings + Send + Sync>,
    /// Whether a broker that speaks no TLS is used without it.
    is_tls_optional: bool,
}

impl Security {
    fn new(settings: impl Fn() -> Settings + Send + Sync + 'static) -> Self {
        Self { settings: Arc::new(settings), is_tls_optional: false }
    }

    /// No TLS and no login.
    pub fn plaintext() -> Self {
        Self::new(Settings::default)
    }

    /// As a file for Java's clients or for librdkafka says. New connections follow changes of the file and
    /// its stores.
    ///
    /// # Errors
    /// The file or a store can't be read, or a setting is missing or invalid.
    pub fn from_file(path: impl AsRef<Path>) -> Result<Self, ConfigError> {
        ClientConfigFile::read(path.as_ref()).map(|file| file.security)
    }

    /// As [`from_file`](Self::from_file), from keys and values.
    pub fn from_properties(pairs: &[(&str, &str)]) -> Result<Self, ConfigError> {
        let mut properties = Properties::default();
        for (key, value) in pairs {
            properties.set(key, value);
        }
        Reloader::load(Origin::Given(properties)).map(Self::reloading).map_err(ConfigError::of)
    }

    /// TLS with this configuration.
    pub fn tls(config: Arc<rustls::ClientConfig>) -> Self {
        Self::tls_with(move || Some(Arc::clone(&config)))
    }

    /// TLS with a configuration that is chosen for each connection; `None` stands for plain TCP.
    pub fn tls_with(config: impl Fn() -> Option<Arc<rustls::ClientConfig>> + Send + Sync + 'static) -> Self {
        Self::new(move || Settings { tls: config(), sasl: None })
    }

    /// Sets the login, and keeps the TLS settings.
    #[must_use]
    pub fn with_sasl(self, sasl: Sasl) -> Self {
        Self::new(move || Settings { sasl: Some(sasl.clone()), ..self.settings() })
    }

    /// A server's TLS in an open cluster, where a standalone broker may lack the secret, and so TLS.
    #[doc(hidden)]
    pub fn optional_tls(config: Arc<rustls::ClientConfig>) -> Self {
        Self { is_tls_optional: true, ..Self::tls(config) }
    }

    /// Whether a connection that has failed with this error may be made again without TLS.
    #[doc(hidden)]
    pub fn allows_plaintext_after(&self, failure: &TlsError) -> bool {
        self.is_tls_optional && matches!(failure, TlsError::NoTls(_))
    }

    /// The settings for a connection made now.
    pub fn settings(&self) -> Settings {
        (self.settings)()
    }

    fn reloading(reloader: Reloader) -> Self {
        let reloader = Mutex::new(reloader);
        Self::new(move || reloader.lock().current())
    }
}

impl Default for Security {
    fn default() -> Self {
        Self::plaintext()
    }
}

impl fmt::Debug for Security {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Security").finish_non_exhaustive()
    }
}

/// A client's configuration file.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct ClientConfigFile {
    /// TLS and login.
    pub security: Security,
    /// Everything that the file said when it was read.
    pub properties: Properties,
}

impl ClientConfigFile {
    /// Reads the file and its stores; errors as [`Security::from_file`].
    pub fn read(path: &Path) -> Result<Self, ConfigError> {
        let loaded = Reloader::load(Origin::File(path.to_owned()));
        let loaded = loaded.map_err(|error| ConfigError::of(error).in_source(path.display()))?;
        Ok(Self { properties: loaded.properties.clone(), security: Security::reloading(loaded) })
    }

    /// `bootstrap.servers` as `a:9092,b:9092`, without protocols.
    pub fn bootstrap(&self) -> Option<String> {
        let servers = self.properties.any(&["bootstrap.servers", "metadata.broker.list"])?;
        let addresses = servers.split([',', ' ']).filter_map(|server| server.rsplit("://").next());
        Some(addresses.filter(|address| !address.is_empty()).collect::<Vec<_>>().join(","))
    }

    /// The truststore as PEM; `None` if the system's authorities are trusted.
    ///
    /// # Errors
    /// The store can't be read.
    pub fn trusted_pem(&self) -> Result<Option<String>, ConfigError> {
        let certificates = tls::truststore(&self.properties).map_err(ConfigError::of)?;
        Ok(certificates.map(|all| all.iter().map(|certificate| certificate_to_pem(certificate)).collect()))
    }
}
