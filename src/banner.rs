//! The start-up banner, with the listeners, the advertised address and the next commands to type: on stdout
//! for people, and in `<data-dir>/addresses.json` for programs.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use loggos_broker::BrokerOptions;
use loggos_broker::listeners::ListenerSpec;
use loggos_runtime::data_dir::ADDRESSES_FILE;
use loggos_runtime::log_queue;
use loggos_storage::disk::{Disk, FsDisk};
use loggos_trust::{Mode, Trust};
use serde::Serialize;

use crate::endpoints::shown;
use crate::error::StartError;

/// The listeners of a running process.
#[derive(Serialize)]
pub struct Addresses {
    /// The listener for Kafka clients.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kafka: Option<SocketAddr>,
    /// The listeners of `--set listeners`; the first of that list is also `kafka`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub listeners: BTreeMap<String, SocketAddr>,
    /// The listener for ZooKeeper clients.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub coordinator: Option<SocketAddr>,
    /// The `--coordinator` of a broker without a coordination server in its process, for `loggos registry`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub external_coordinator: Option<String>,
    /// The listener for other coordination servers, which `--join` names.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub peer: Option<SocketAddr>,
    pub http: SocketAddr,
    /// The listener of `--api-listen`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub api: Option<SocketAddr>,
    pub pid: u32,
    /// The absolute paths of `--log-dirs` and `--journal-dir`, for `loggos doctor`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub log_dirs: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub journal_dir: Option<String>,
}

impl Addresses {
    /// Writes the addresses into the data directory. The file must survive a power cut: it shows that a
    /// server has run here, and a start on a full disk can't create it.
    pub fn save(&self, dir: &Path) -> Result<(), StartError> {
        let path: PathBuf = dir.join(ADDRESSES_FILE);
        let save = || -> std::io::Result<()> {
            let text = serde_json::to_string_pretty(self)? + "\n";
            let replace = || FsDisk.replace(&path, text.as_bytes());
            match loggos_runtime::data_dir::spend_reserves_on(dir, replace) {
                // The reserves are of no use. The old file has a block, though a reader may see it change.
                Err(error) if loggos_storage::disk::is_full(&error) && path.exists() => {
                    let mut file = std::fs::File::options().write(true).open(&path)?;
                    std::io::Write::write_all(&mut file, text.as_bytes())?;
                    file.set_len(text.len() as u64)
                }
                replaced => replaced,
            }
        };
        save().map_err(|source| StartError::Write { path, source })
    }
}

/// The advertised addresses, as one line.
pub fn describe_advertised(given: &BrokerOptions, listeners: &[ListenerSpec]) -> String {
    let named = |listener: &ListenerSpec| {
        let (host, port) = given.advertised(listener);
        format!("{} on {} ({})", shown(&host, port), listener.name, listener.protocol_name())
    };
    match listeners {
        [default] if default.protocol.is_none() => describe_default(given, default.listen),
        _ => format!("are given {}", listeners.iter().map(named).collect::<Vec<_>>().join(", ")),
    }
}

/// The advertised address of the default listener.
fn describe_default(given: &BrokerOptions, bound: SocketAddr) -> String {
    let (host, port) = given.registered(bound);
    let address = shown(&host, port);
    if given.advertise.is_some() {
        format!("are given {address}")
    } else if bound.ip().is_unspecified() && !given.has_peer_servers() {
        let mapped = if in_container() { ": through a mapped port only that helps" } else { "" };
        format!(
            "are given the address by which they reach this server, or in a cluster {address} (see --advertise{mapped})"
        )
    } else if bound.ip().is_loopback() {
        format!("are given {address}, which only this machine can dial (see --listen)")
    } else {
        format!("are given {address}")
    }
}

/// In a container, clients may use a mapped address that this process does not know.
fn in_container() -> bool {
    ["/.dockerenv", "/run/.containerenv"].iter().any(|sign| Path::new(sign).exists())
}

/// Prints a line of the banner behind the log's lines, because stdout often has the log's reader too.
macro_rules! say {
    ($($argument:tt)+) => {
        log_queue::print_to_stdout(format!($($argument)+) + "\n")
    };
}

/// Prints the listeners, the data directory and the next commands to type.
pub fn announce(
    dir: &Path,
    addresses: &Addresses,
    advertised: Option<&str>,
    trust: &Trust,
    elapsed: Duration,
) {
    say!("Loggos {} is up, {} ms after its start", env!("CARGO_PKG_VERSION"), elapsed.as_millis());
    if let Some(kafka) = addresses.kafka {
        say!("  kafka        {kafka}");
    }
    if let Some(advertised) = advertised {
        say!("  clients      {advertised}");
    }
    match (addresses.coordinator, addresses.peer) {
        (Some(coordinator), _) => say!("  coordinator  {coordinator}   (ZooKeeper's protocol)"),
        (None, Some(peer)) => say!("  witness      {peer}   (for the other servers alone)"),
        (None, None) => {}
    }
    say!("  http         {}   (the console, /metrics /healthz /readyz)", addresses.http);
    say!("  data         {}", dir.display());

    let data_dir = if dir == Path::new("./loggos-data") {
        String::new()
    } else {
        format!(" --data-dir {}", loggos_protocol::printable::shell_word(&dir.to_string_lossy()))
    };
    announce_security(trust, &data_dir);

    let Some(kafka) = addresses.kafka.map(local_address) else { return };
    let is_default = kafka == SocketAddr::from((Ipv4Addr::LOCALHOST, 9092));
    let mut at = if is_default { String::new() } else { format!(" --bootstrap {kafka}") };
    if trust.mode() == Mode::Required {
        at += &data_dir;
        say!("Make a client:");
        // The data directory has the address. A loopback `--bootstrap` would go into the client's file.
        say!("  loggos user create NAME --produce TOPIC --consume TOPIC{data_dir}");
    }
    say!("Try, in another terminal:");
    say!("  loggos topic create orders --partitions 3{at}");
    say!("  echo hello | loggos produce orders{at}");
    say!("  loggos consume orders --from beginning{at}");
}

/// Prints what clients need. An open cluster is also logged as a warning, for the operator of a service.
fn announce_security(trust: &Trust, data_dir: &str) {
    match (trust.mode(), trust.credentials()) {
        (Mode::Required, Some(own)) if own.secret().is_witness() => {
            say!("  secured      the other servers need TLS and the cluster secret")
        }
        (Mode::Required, Some(own)) => {
            say!("  secured      clients need TLS and a login");
            say!("  authority    {}   (must be the same on every server)", own.authority().fingerprint());
        }
        (Mode::Open, _) => {
            let flag = if trust.options().secure {
                "`loggos security open` has overridden --secure"
            } else {
                "start a new cluster with --secure"
            };
            let risk = "anybody who can connect may read, write and delete everything";
            let remedy = format!("{flag}; secure this one with `loggos security required{data_dir}`");
            say!("  OPEN         {risk}:\n               {remedy}");
            tracing::warn!("this cluster is open, {risk}: {remedy}");
        }
        _ => {}
    }
}

/// The address at which this machine reaches a listener.
fn local_address(listener: SocketAddr) -> SocketAddr {
    let ip = listener.ip();
    SocketAddr::new(if ip.is_unspecified() { IpAddr::from(Ipv4Addr::LOCALHOST) } else { ip }, listener.port())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_line_shows_the_advertised_address() {
        let line = |advertise: Option<&str>, bound: &str| {
            let advertise = advertise.map(|host| (host.to_owned(), 9092));
            let given =
                BrokerOptions { advertise, host: Some("10.0.0.5".to_owned()), ..BrokerOptions::default() };
            describe_default(&given, bound.parse().expect("an address"))
        };
        assert_eq!(line(Some("b1.example"), "0.0.0.0:9000"), "are given b1.example:9092");
        assert_eq!(line(None, "192.0.2.1:9000"), "are given 192.0.2.1:9000");
        assert!(
            line(None, "0.0.0.0:9000")
                .contains("by which they reach this server, or in a cluster 10.0.0.5:9000")
        );
        assert!(line(None, "[::1]:9000").contains("[::1]:9000, which only this machine"));
    }
}
