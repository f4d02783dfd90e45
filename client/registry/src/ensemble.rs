//! The ensemble's servers, from `/zookeeper/config` and their `srvr` responses. Loggos' coordinator and
//! ZooKeeper use the same formats.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use futures::future::join_all;
use loggos_boxed::boxed;
use loggos_protocol::address::without_brackets;
use loggos_protocol::ids::{BrokerId, Zxid};
use loggos_protocol::network::NetworkProblem;
use loggos_protocol::registry::path::BROKER_SERVERS;

use super::{Registry, RegistryError, Session};

/// The coordination servers at one moment.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Ensemble {
    /// The ensemble's members.
    pub servers: Vec<EnsembleServer>,
    /// The round of the leader's ballot, or ZooKeeper's epoch; `None` if no leader responds.
    pub epoch: Option<i32>,
    /// The servers in any member's `--servers` that belong to another ensemble.
    pub in_other_ensembles: BTreeSet<String>,
    /// The servers in any member's `--servers` that have not joined.
    pub not_joined: BTreeSet<String>,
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
    /// The server's address for other servers, as `HOST:PORT`; a standalone server has none.
    pub peer: Option<String>,
    /// Whether the server has responded as a ZooKeeper, and not as one of Loggos'.
    pub is_zookeeper: bool,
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
    /// The closed ports and slow lookups that the server reports.
    pub network_problems: Vec<NetworkProblem>,
    /// The bytes that the registry takes in the server's memory, and the bytes of that memory.
    #[doc(hidden)]
    pub memory: Option<(u64, u64)>,
}

impl Registry {
    /// The peer address of the combined server in which each broker last ran.
    #[boxed]
    pub async fn broker_servers(&self) -> Result<BTreeMap<BrokerId, String>, RegistryError> {
        let children = self.session().children(BROKER_SERVERS).await?;
        let ids: Vec<BrokerId> =
            children.iter().filter_map(|id| id.parse().ok()).map(BrokerId::new).collect();
        if ids.is_empty() {
            return Ok(BTreeMap::new());
        }

        let paths: Vec<String> = ids.iter().map(|id| format!("{BROKER_SERVERS}/{id}")).collect();
        let nodes = ids.into_iter().zip(self.session().get_many(&paths).await?);
        Ok(nodes
            .filter_map(|(id, node)| Some((id, String::from_utf8_lossy(&node?.data).into_owned())))
            .collect())
    }

    /// How many of the ensemble's present members serve clients, which a witness doesn't.
    #[boxed]
    pub async fn serving_member_count(&self) -> Result<usize, RegistryError> {
        let config = self.session().membership().await?;
        let default_port = self.session().first_server().map(|(_, port)| port);
        let serving = members(&config, default_port).into_iter().filter(|server| server.address.is_some());
        // A standalone server lists no members.
        Ok(serving.count().max(1))
    }

    /// Queries the state of every server.
    #[boxed]
    pub async fn ensemble(&self) -> Result<Ensemble, RegistryError> {
        let config = self.session().membership().await?;
        let given = self.session().first_server();
        let session = self.session();
        let mut servers = members(&config, given.as_ref().map(|(_, port)| *port));
        if servers.is_empty() {
            // A standalone server lists no members.
            let standalone = EnsembleServer { votes: true, address: given, ..EnsembleServer::default() };
            let id =
                field(&standalone.query(session, "conf").await, "serverId=").and_then(|id| id.parse().ok());
            servers.push(EnsembleServer { id: id.unwrap_or_default(), ..standalone });
        }

        let peers = Vec::from_iter(servers.iter().filter_map(|server| server.peer.clone()));
        join_all(servers.iter_mut().map(|server| server.query_state(session, &peers))).await;
        let mut reports = join_all(servers.iter().map(|server| server.query_report(session))).await;
        for (server, report) in servers.iter_mut().zip(&reports) {
            let bytes = |key| field(report, key)?.parse::<u64>().ok().filter(|bytes| *bytes > 0);
            server.memory = bytes("zk_loggos_tree_bytes").zip(bytes("zk_loggos_memory_bytes"));
        }

        let in_other_ensembles = listed(&reports, "zk_loggos_listed_in_other_ensembles");
        let not_joined = listed(&reports, "zk_loggos_listed_not_joined");

        let Some(leader) = servers.iter().position(|server| server.leads) else {
            return Ok(Ensemble { servers, epoch: None, in_other_ensembles, not_joined });
        };

        let report = reports.swap_remove(leader);
        let epoch = servers[leader].epoch(&report);
        for server in &mut servers {
            server.silent_for = reported_time(&report, server.id, "silent");
            server.behind_for = reported_time(&report, server.id, "behind");
            server.zone = field(&report, &format!("zk_loggos_server_{}_zone", server.id)).map(str::to_owned);
            if let Some(json) = field(&report, &format!("zk_loggos_server_{}_network", server.id)) {
                server.network_problems = NetworkProblem::decode(json.as_bytes());
            }
        }
        Ok(Ensemble { servers, epoch, in_other_ensembles, not_joined })
    }
}

impl EnsembleServer {
    /// Queries the server's mode and zxid. It counts as silent if another ensemble than that of `peers`
    /// responds at its address, whose leader would otherwise hide the real one's report.
    async fn query_state(&mut self, session: &Session, peers: &[String]) {
        let response = self.query(session, "srvr").await;
        let version = field(&response, "Zookeeper version:");
        self.is_zookeeper = version.is_some_and(|name| !name.contains("loggos"));

        // Each ZooKeeper may spell the members differently, and a sole member has no others to compare.
        let is_comparable = version.is_some() && !self.is_zookeeper && peers.len() > 1;
        if is_comparable && self.shows_other_ensemble(&self.query(session, "conf").await, peers) {
            return;
        }

        self.leads = matches!(field(&response, "Mode:"), Some("leader" | "standalone"));
        self.zxid =
            field(&response, "Zxid: 0x").and_then(|hex| i64::from_str_radix(hex, 16).ok()).map(Zxid::new);
    }

    /// Whether the response to `conf` from its address lists none of the other `peers`. A member that lags
    /// behind a change of the membership still knows some of them.
    fn shows_other_ensemble(&self, conf: &str, peers: &[String]) -> bool {
        let mut listed = members(conf, None).into_iter().filter_map(|member| member.peer);
        let is_other_member = |peer: String| peers.contains(&peer) && self.peer.as_ref() != Some(&peer);
        field(conf, "serverId=").is_some() && !listed.any(is_other_member)
    }

    /// The response to `mntr`. A server that didn't serve `srvr` costs no second timeout.
    async fn query_report(&self, session: &Session) -> String {
        if self.zxid.is_none() {
            return String::new();
        }
        self.query(session, "mntr").await
    }

    /// The epoch of a leader whose response to `mntr` is `report`.
    fn epoch(&self, report: &str) -> Option<i32> {
        match field(report, "zk_loggos_ballot") {
            Some(ballot) => ballot.split('.').next()?.parse().ok(),
            None => i32::try_from(self.zxid?.raw() >> 32).ok(),
        }
    }

    /// The server's response to a four-letter word; empty if there is none.
    async fn query(&self, session: &Session, word: &str) -> String {
        let Some((host, port)) = &self.address else { return String::new() };
        session.four_letter_word(host, *port, word).await
    }
}

/// A server's time called `name` in the leader's response to `mntr`.
fn reported_time(report: &str, server: i32, name: &str) -> Option<Duration> {
    let millis = field(report, &format!("zk_loggos_server_{server}_{name}_ms"))?;
    millis.parse().ok().map(Duration::from_millis)
}

/// The servers that any of these responses to `mntr` lists under `name`.
fn listed(reports: &[String], name: &str) -> BTreeSet<String> {
    let lists = reports.iter().filter_map(|report| field(report, name));
    lists.flat_map(|list| list.split(',')).map(str::to_owned).collect()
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
        let first_peer = peers.split('|').next()?;
        let peer_address = first_peer.rsplit_once(':').map(|(address, _)| address);
        let peer_host = first_peer.rsplitn(3, ':').last()?;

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
            peer: peer_address.map(str::to_owned),
            ..EnsembleServer::default()
        })
    };
    config.lines().filter_map(member).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_responder_that_knows_no_other_member_is_of_another_ensemble() {
        let peers = ["a:1", "b:1", "c:1"].map(str::to_owned);
        let server = EnsembleServer { peer: Some("a:1".to_owned()), ..EnsembleServer::default() };
        let with = |other: &str| {
            format!("serverId=1\nserver.1=a:1:2:participant;a:3\nserver.2={other}:1:2:participant;{other}:3")
        };

        assert!(server.shows_other_ensemble("serverId=1\n", &peers), "it is standalone");
        assert!(server.shows_other_ensemble(&with("x"), &peers));
        assert!(!server.shows_other_ensemble(&with("b"), &peers));
        assert!(!server.shows_other_ensemble("", &peers), "no response is no evidence");
    }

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
        assert_eq!(members(config, None)[1].peer.as_deref(), Some("[::1]:1"));
    }
}
