//! The ensemble's servers, from `/zookeeper/config` and their `srvr` responses. Loggos' coordinator and
//! ZooKeeper use the same formats.

use std::net::IpAddr;
use std::time::Duration;

use futures::future::join_all;
use loggos_boxed::boxed;
use loggos_protocol::address::without_brackets;
use loggos_protocol::ids::Zxid;

use super::{Registry, RegistryError, RegistrySecurity};

/// The coordination servers at one moment.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Ensemble {
    /// The ensemble's members.
    pub servers: Vec<EnsembleServer>,
    /// The round of the leader's ballot, or ZooKeeper's epoch; `None` if no leader responds.
    pub epoch: Option<i32>,
}

/// A server of the ensemble.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct EnsembleServer {
    /// The server's id.
    pub id: i32,
    /// Whether the server is a voter.
    pub votes: bool,
    /// The server's address for clients; a witness has none.
    pub address: Option<(String, u16)>,
    /// Whether the server reports being the leader.
    pub leads: bool,
    /// The server's last applied zxid; `None` if it doesn't respond or isn't serving.
    pub zxid: Option<Zxid>,
    /// For how long the server has not responded to the leader; `None` if the leader doesn't report that.
    pub silent_for: Option<Duration>,
    /// For how long the server has been behind the leader; `None` if the leader doesn't report that.
    pub behind_for: Option<Duration>,
    /// The server's zone; `None` if it has none, or the leader doesn't report that.
    pub zone: Option<String>,
}

impl Registry {
    /// Queries the state of every server.
    #[boxed]
    pub async fn ensemble(&self) -> Result<Ensemble, RegistryError> {
        let config = self.session().membership().await?;
        let given = self.session().first_server();
        let security = self.session().security();
        let mut servers = members(&config, given.as_ref().map(|(_, port)| *port));
        if servers.is_empty() {
            // A standalone server lists no members.
            let standalone = EnsembleServer { votes: true, address: given, ..EnsembleServer::default() };
            let id =
                field(&standalone.query(security, "conf").await, "serverId=").and_then(|id| id.parse().ok());
            servers.push(EnsembleServer { id: id.unwrap_or_default(), ..standalone });
        }

        join_all(servers.iter_mut().map(|server| server.query_state(security))).await;
        let Some(leader) = servers.iter().find(|server| server.leads) else {
            return Ok(Ensemble { servers, epoch: None });
        };

        let report = leader.query(security, "mntr").await;
        let epoch = leader.epoch(&report);
        for server in &mut servers {
            server.silent_for = reported_time(&report, server.id, "silent");
            server.behind_for = reported_time(&report, server.id, "behind");
            server.zone = field(&report, &format!("zk_loggos_server_{}_zone", server.id)).map(str::to_owned);
        }
        Ok(Ensemble { servers, epoch })
    }
}

impl EnsembleServer {
    async fn query_state(&mut self, security: &RegistrySecurity) {
        let response = self.query(security, "srvr").await;
        self.leads = matches!(field(&response, "Mode:"), Some("leader" | "standalone"));
        self.zxid =
            field(&response, "Zxid: 0x").and_then(|hex| i64::from_str_radix(hex, 16).ok()).map(Zxid::new);
    }

    /// The epoch of a leader whose response to `mntr` is `report`.
    fn epoch(&self, report: &str) -> Option<i32> {
        match field(report, "zk_loggos_ballot") {
            Some(ballot) => ballot.split('.').next()?.parse().ok(),
            None => i32::try_from(self.zxid?.raw() >> 32).ok(),
        }
    }

    /// The server's response to a four-letter word; empty if there is none.
    async fn query(&self, security: &RegistrySecurity, word: &str) -> String {
        let Some((host, port)) = &self.address else { return String::new() };
        security.four_letter_word(host, *port, word).await
    }
}

/// A server's time called `name` in the leader's response to `mntr`.
fn reported_time(report: &str, server: i32, name: &str) -> Option<Duration> {
    let millis = field(report, &format!("zk_loggos_server_{server}_{name}_ms"))?;
    millis.parse().ok().map(Duration::from_millis)
}

/// The rest of the line that begins with `name`.
fn field<'a>(response: &'a str, name: &str) -> Option<&'a str> {
    response.lines().find_map(|line| line.strip_prefix(name)).map(str::trim)
}

/// Reads lines like `server.4=host:2888:3888:participant;host:2181`. A ZooKeeper that is configured by
/// `clientPort` lists no client addresses at all: its servers are taken to have `default_port`.
pub(crate) fn members(config: &str, default_port: Option<u16>) -> Vec<EnsembleServer> {
    let default_port = if config.contains(';') { None } else { default_port };
    let member = |line: &str| {
        let (id, rest) = line.strip_prefix("server.")?.split_once('=')?;
        let (peer, client) = rest.split_once(';').unwrap_or((rest, ""));
        let (peers, role) = peer.rsplit_once(':')?;
        let peer_host = peers.split('|').next()?.rsplitn(3, ':').last()?;

        let (host, port) = client.rsplit_once(':').unwrap_or(("", client));
        let host = without_brackets(host);
        let peer_host = without_brackets(peer_host);
        let is_any = host.is_empty() || host.parse().is_ok_and(|address: IpAddr| address.is_unspecified());
        let host = if is_any { peer_host } else { host };
        let address = port.parse().ok().or(default_port).map(|port| (host.to_owned(), port));

        Some(EnsembleServer {
            id: id.parse().ok()?,
            votes: role != "observer",
            address,
            ..EnsembleServer::default()
        })
    };
    config.lines().filter_map(member).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_are_read_as_both_kinds_of_ensemble_list_them() {
        let read = |config| {
            let servers = members(config, Some(7)).into_iter();
            servers.map(|server| (server.id, server.votes, server.address)).collect::<Vec<_>>()
        };
        let at = |host: &str, port| Some((host.to_owned(), port));
        let config = "server.1=a:1:2:participant;b:3\nserver.2=[::1]:1:2:observer;0.0.0.0:4\n\
                      server.3=witness:1:2:participant\nversion=0";
        assert_eq!(read(config), [(1, true, at("b", 3)), (2, false, at("::1", 4)), (3, true, None)]);
        assert_eq!(read("server.1=a:1:2|b:1:2:participant"), [(1, true, at("a", 7))]);
        assert_eq!(read(""), []);
    }
}
