//! Turns a server's options into its [`Trust`]: whether others can reach it, and the names for its
//! certificate.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use loggos_runtime::data_dir;
use loggos_runtime::private_file::security_files;
use loggos_trust::{Trust, TrustOptions};
use rustls::pki_types::ServerName;

use crate::config::CommonOptions;
use crate::error::StartError;

/// How a server is reached.
#[derive(Default)]
pub struct Reach {
    pub listeners: Vec<SocketAddr>,
    /// The hosts that its options name.
    pub hosts: Vec<String>,
    /// Whether its ensemble has servers on other machines.
    pub spans_machines: bool,
    /// Whether a listener is configured for TLS or SASL, which calls for a secret even on loopback.
    pub has_secured_listener: bool,
}

/// Opens the security state of the data directory.
pub fn open(common: &CommonOptions, mut reach: Reach, coordinator_config: &str) -> Result<Trust, StartError> {
    let given = || common.names.iter().map(|name| normalized(name)).filter(|name| !name.is_empty());
    if let Some(bad) = given().find(|name| ServerName::try_from(name.as_str()).is_err()) {
        return Err(StartError::CertificateName(bad));
    }

    reach.listeners.push(common.http_listen);
    let listening = || reach.listeners.iter().map(SocketAddr::ip);
    let is_exposed = reach.spans_machines
        || reach.has_secured_listener
        || given().next().is_some()
        || listening().any(|ip| !ip.is_loopback());

    let addresses =
        listening().filter(|ip| !ip.is_unspecified()).chain(loggos_platform::machine::addresses());
    let machine = loggos_runtime::host_address::host_name();
    let hosts = reach.hosts.iter().chain(&common.http_host).map(String::as_str);
    let hosts = hosts.chain([&machine, "localhost", "127.0.0.1", "::1"]).map(normalized);
    let names: BTreeSet<String> =
        hosts.chain(given()).chain(addresses.map(|ip: IpAddr| ip.to_string())).collect();

    let options = TrustOptions {
        files: Some(security_files(&common.data_dir)),
        secret_file: (!common.secret.is_empty()).then(|| common.secret.clone().into()),
        coordinator_config: (!coordinator_config.is_empty()).then(|| coordinator_config.into()),
        secure: common.secure,
        // A server writes this file once it is up. Until then, a wrong `--secret` can still be corrected.
        is_unused: !common.data_dir.join(data_dir::ADDRESSES_FILE).exists(),
        is_exposed,
        names: names.into_iter().collect(),
    };

    // This is a secret in place of its path. The error about a missing file would print it.
    if common.secret.starts_with("loggos-") && common.secret.contains(':') {
        return Err(StartError::InlineSecret);
    }
    Trust::open(options).map_err(StartError::Secret)
}

fn normalized(host: &str) -> String {
    host.trim().trim_matches(['[', ']']).trim_end_matches('.').to_ascii_lowercase()
}
