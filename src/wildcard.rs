//! Chooses between IPv4 and IPv6 for the listeners on "every interface": the defaults of a server among
//! several machines, and addresses without a host, as in `:9092`.
//!
//! They get `[::]`, which accepts IPv4 too, only where the server's own name has no IPv4 address. A port that
//! last listened on `0.0.0.0` stays there, so that neither an upgrade nor a new DNS record opens it to
//! another network. One that was on `[::]` stays there while no name leads to this machine.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::path::Path;
use std::time::Duration;

use loggos_broker::BrokerOptions;
use loggos_coordinator::CoordinatorOptions;
use loggos_dial::Addresses;
use loggos_protocol::address::{self, host_and_port};
use loggos_runtime::data_dir::ADDRESSES_FILE;
use serde_json::Value;

use crate::config::{CommonOptions, EnsembleOptions, ServeOptions};
use crate::coordinator::coordinator_options;
use crate::endpoints::has_no_host;
use crate::error::StartError;

/// How long a start waits for each name. A resolver takes 5 s to pass over a dead name server.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(6);

/// Moves the listeners of `loggos serve` to IPv6, where that applies.
pub fn choose_for_server(options: &mut ServeOptions, broker: &mut BrokerOptions) -> Result<(), StartError> {
    let advertised = broker.replication_advertise.as_ref().or(broker.advertise.as_ref());
    let advertised = advertised.map(|(host, _)| host.clone());
    let mut chooser = Chooser::new(&options.common.data_dir, &options.ensemble, advertised)?;
    chooser.choose_shared(&mut options.common, &mut options.ensemble);

    let configs = crate::settings::resolved(&options.set)?;
    let has_open_host = match configs.get("listeners") {
        Some(list) => list.split(',').next().and_then(listener_address).is_some_and(has_no_host),
        None => {
            options.listen == BrokerOptions::default().listen
                || options.common.origins.wildcards.contains("listen")
        }
    };
    if has_open_host && broker.listen.ip().is_unspecified() {
        chooser.choose(&mut broker.listen);
    }
    if let Some(list) = broker.configs.get_mut("listeners") {
        *list = list.split(',').map(|entry| chooser.listener(entry)).collect::<Vec<_>>().join(",");
    }
    Ok(())
}

/// Moves the listeners of `loggos coordinator` to IPv6, where that applies.
pub fn choose_for_coordinator(
    common: &mut CommonOptions,
    ensemble: &mut EnsembleOptions,
) -> Result<(), StartError> {
    Chooser::new(&common.data_dir, ensemble, None)?.choose_shared(common, ensemble);
    Ok(())
}

/// The address in an entry of `listeners`, which is `NAME://HOST:PORT`.
fn listener_address(entry: &str) -> Option<&str> {
    Some(entry.split_once("://")?.1)
}

/// The addresses of the server's own name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OwnName {
    HasIpv4,
    OnlyIpv6,
    /// No name leads to this machine, perhaps because DNS or the network isn't up yet.
    Unknown,
}

struct Chooser {
    /// The hosts that may be this server's, the most telling first.
    hosts: Vec<String>,
    spans_machines: bool,
    /// The addresses that the server listened on when it last ran.
    saved: BTreeSet<SocketAddr>,
    /// Looked up only if a listener depends on it.
    own_name: Option<OwnName>,
}

impl Chooser {
    fn new(
        data_dir: &Path,
        ensemble: &EnsembleOptions,
        advertised: Option<String>,
    ) -> Result<Self, StartError> {
        let own = coordinator_options(data_dir, ensemble)?;
        let names = own.peer_advertise.clone().into_iter().chain(own.last_name()).chain(own.servers.clone());
        let named = names.filter_map(|name| Some(host_and_port(&name)?.0.to_owned()));
        let machine = loggos_runtime::host_address::host_name();

        let saved = std::fs::read(data_dir.join(ADDRESSES_FILE)).unwrap_or_default();
        Ok(Self {
            hosts: named.chain(advertised).chain([machine]).collect(),
            spans_machines: own.spans_machines(),
            saved: saved_addresses(&serde_json::from_slice(&saved).unwrap_or_default()),
            own_name: None,
        })
    }

    /// Chooses for the listeners that both roles have.
    fn choose_shared(&mut self, common: &mut CommonOptions, ensemble: &mut EnsembleOptions) {
        let wildcards = &common.origins.wildcards;
        if wildcards.contains("http-listen") {
            self.choose(&mut common.http_listen);
        }

        let default = CoordinatorOptions::default();
        let is_widened = |listen: SocketAddr, default: SocketAddr| self.spans_machines && listen == default;
        let has_widened_peers = is_widened(ensemble.peer_listen, default.peer_listen);
        let has_widened_clients = is_widened(ensemble.coordinator_listen, default.client_listen);
        if has_widened_peers || wildcards.contains("peer-listen") {
            self.choose(&mut ensemble.peer_listen);
        }
        if has_widened_clients {
            // A coordinator that is given a peer address no longer widens this default by itself.
            ensemble.coordinator_listen.set_ip(Ipv4Addr::UNSPECIFIED.into());
        }
        if has_widened_clients || wildcards.contains("coordinator-listen") {
            self.choose(&mut ensemble.coordinator_listen);
        }
    }

    fn choose(&mut self, listen: &mut SocketAddr) {
        if self.needs_ipv6(listen.port()) {
            listen.set_ip(Ipv6Addr::UNSPECIFIED.into());
        }
    }

    /// An entry of `listeners`, with `[::]` where that applies.
    fn listener(&mut self, entry: &str) -> String {
        if let Some((name, listen)) = entry.split_once("://")
            && let Some(("" | "*", port)) = address::split(listen.trim())
            && self.needs_ipv6(port)
        {
            return format!("{name}://[::]:{port}");
        }
        entry.to_owned()
    }

    fn needs_ipv6(&mut self, port: u16) -> bool {
        if self.saved.contains(&SocketAddr::from((Ipv4Addr::UNSPECIFIED, port))) {
            return false;
        }

        match *self.own_name.get_or_insert_with(|| look_up(&self.hosts)) {
            OwnName::HasIpv4 => false,
            OwnName::OnlyIpv6 => true,
            OwnName::Unknown => self.saved.contains(&SocketAddr::from((Ipv6Addr::UNSPECIFIED, port))),
        }
    }
}

/// All addresses in the file that a server has saved.
fn saved_addresses(saved: &Value) -> BTreeSet<SocketAddr> {
    match saved {
        Value::Object(listeners) => listeners.values().flat_map(saved_addresses).collect(),
        Value::String(listen) => listen.parse::<SocketAddr>().into_iter().collect(),
        _ => BTreeSet::new(),
    }
}

fn look_up(hosts: &[String]) -> OwnName {
    // All lookups start now, so that slow ones overlap.
    for host in hosts {
        loggos_dial::watch(host);
    }

    let addresses = hosts.iter().map(|host| {
        let found = loggos_dial::lookup_blocking(host, 0, Addresses::Current, LOOKUP_TIMEOUT);
        found.unwrap_or_default().iter().map(SocketAddr::ip).collect::<Vec<IpAddr>>()
    });
    // Only an address of this machine can be bound.
    first_own(addresses, |ip| UdpSocket::bind((ip, 0)).is_ok())
}

/// The first name that leads to this machine, given the addresses of each.
fn first_own(names: impl Iterator<Item = Vec<IpAddr>>, is_own: impl Fn(IpAddr) -> bool) -> OwnName {
    let reaches_other_machines = |ip: &IpAddr| match ip {
        IpAddr::V4(ip) => !ip.is_loopback(),
        IpAddr::V6(ip) => !ip.is_loopback() && !ip.is_unicast_link_local(),
    };

    for mut addresses in names {
        addresses.retain(reaches_other_machines);
        if addresses.iter().any(|ip| is_own(*ip)) {
            return if addresses.iter().any(IpAddr::is_ipv4) { OwnName::HasIpv4 } else { OwnName::OnlyIpv6 };
        }
    }
    OwnName::Unknown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_servers_own_name_decides() {
        let decide = |names: &[&str]| {
            let parse = |name: &&str| name.split_whitespace().map(|ip| ip.parse().unwrap()).collect();
            first_own(names.iter().map(parse), |ip| ip.to_string().ends_with('1'))
        };

        assert_eq!(decide(&["10.0.0.2", "", "fd00::1"]), OwnName::OnlyIpv6);
        assert_eq!(decide(&["127.0.1.1 fd00::1"]), OwnName::OnlyIpv6, "Debian adds a loopback address");
        assert_eq!(decide(&["fd00::1 10.0.0.1"]), OwnName::HasIpv4);
        assert_eq!(decide(&["fd00::2", "10.0.0.1", "fd00::1"]), OwnName::HasIpv4);
        assert_eq!(decide(&["::1 fe80::1"]), OwnName::Unknown);
    }

    #[test]
    fn a_port_that_was_on_ipv4_stays_there_and_so_does_an_explicit_address() {
        let saved = serde_json::json!({"peer": "[::]:2888", "listeners": {"OLD": "0.0.0.0:9092"}, "pid": 7});
        let mut chooser = Chooser {
            hosts: Vec::new(),
            spans_machines: true,
            saved: saved_addresses(&saved),
            own_name: Some(OwnName::OnlyIpv6),
        };

        assert_eq!(chooser.listener("OLD://:9092"), "OLD://:9092");
        assert_eq!(chooser.listener("NEW://:9094"), "NEW://[::]:9094");
        assert_eq!(chooser.listener("GIVEN://0.0.0.0:9095"), "GIVEN://0.0.0.0:9095");

        chooser.own_name = Some(OwnName::Unknown);
        assert_eq!([2888, 9094].map(|port| chooser.needs_ipv6(port)), [true, false]);
    }
}
