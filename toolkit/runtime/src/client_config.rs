//! `--client-config` and `--profile`: a cluster's addresses, TLS settings and login.

use std::path::{Path, PathBuf};

use clap::Args;
use loggos_client::{ClusterConfig, Security};
use loggos_protocol::address::host_and_port;
use loggos_trust::client::{ClientConfigFile, ConfigError};

pub const DEFAULT_BOOTSTRAP: &str = "127.0.0.1:9092";
/// The end of a profile's file name.
const EXTENSION: &str = ".properties";

/// A cluster, and how to connect to it.
#[derive(Clone, Debug)]
pub struct Target {
    /// The cluster's addresses, and the client's id.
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
pub enum ClientConfigError {
    #[error("client config {0}")]
    Invalid(#[from] ConfigError),
    #[error("there is no profile '{name}': {} doesn't exist{}", .file.display(), others(.file))]
    NoProfile { name: String, file: PathBuf },
}

/// The profiles beside `file`, as the end of a sentence.
fn others(file: &Path) -> String {
    let entries =
        file.parent().and_then(|directory| directory.read_dir().ok()).into_iter().flatten().flatten();
    let mut names: Vec<String> = entries
        .filter_map(|entry| Some(entry.file_name().to_str()?.strip_suffix(EXTENSION)?.to_owned()))
        .collect();
    names.sort();
    if names.is_empty() { String::new() } else { format!("; there are {}", names.join(", ")) }
}

/// The options that name a client config.
#[derive(Args, Clone, Debug, Default)]
#[group(skip)]
pub struct Source {
    /// Addresses, TLS and login, in a properties file for Java or librdkafka
    #[arg(long, short = 'F', env = "LOGGOS_CLIENT_CONFIG", value_name = "FILE")]
    #[arg(aliases = ["command-config", "consumer.config", "producer.config"])]
    client_config: Option<PathBuf>,

    /// Take the client config ~/.config/loggos/NAME.properties [default: $LOGGOS_PROFILE, or the profile
    /// `default` if it exists]
    #[arg(long, value_name = "NAME", conflicts_with = "client_config")]
    profile: Option<String>,
}

impl Source {
    pub const NONE: Self = Self { client_config: None, profile: None };

    /// Reads the file that an option or a variable names.
    pub fn read(&self) -> Result<Option<ClientConfigFile>, ClientConfigError> {
        // Not by clap, for which the variable would conflict with --client-config.
        let variable = || std::env::var("LOGGOS_PROFILE").ok().filter(|name| !name.is_empty());
        match (&self.client_config, self.profile.clone().or_else(variable)) {
            (Some(path), _) => read(Some(path)).map(Some),
            (None, Some(name)) => match profile_path(&name) {
                file if file.exists() => read(Some(&file)).map(Some),
                file => Err(ClientConfigError::NoProfile { name, file }),
            },
            (None, None) => Ok(None),
        }
    }
}

fn profile_path(name: &str) -> PathBuf {
    let named = std::env::var_os("XDG_CONFIG_HOME").map(PathBuf::from).filter(|path| path.is_absolute());
    let home = || std::env::home_dir().unwrap_or_else(|| "/".into()).join(".config");
    named.unwrap_or_else(home).join("loggos").join(format!("{name}{EXTENSION}"))
}

/// The profile `default`, unless `bootstrap` names a broker that the profile doesn't list. That broker may be
/// another cluster's, which must not get the password.
pub fn default_profile(bootstrap: &[String]) -> Result<Option<ClientConfigFile>, ClientConfigError> {
    let path = profile_path("default");
    if !path.exists() {
        return Ok(None);
    }

    let file = read(Some(&path))?;
    let listed = file.bootstrap().unwrap_or_default();
    let is_listed = |given: &String| listed.split(',').any(|address| address == given);
    if bootstrap.iter().all(is_listed) { Ok(Some(file)) } else { Ok(None) }
}

/// The [`default_profile`], if it also lists a broker on `host`. No other host must get its password.
pub fn default_profile_of_host(
    bootstrap: &[String],
    host: &str,
) -> Result<Option<ClientConfigFile>, ClientConfigError> {
    let is_on_host =
        |address: &str| host_and_port(address).is_some_and(|(own, _)| own.eq_ignore_ascii_case(host));
    let has_host =
        |file: &ClientConfigFile| file.bootstrap().is_some_and(|own| own.split(',').any(is_on_host));
    Ok(default_profile(bootstrap)?.filter(has_host))
}

/// Reads the file, if one is named.
pub fn read(path: Option<&Path>) -> Result<ClientConfigFile, ClientConfigError> {
    Ok(path.map(ClientConfigFile::read).transpose()?.unwrap_or_default())
}
