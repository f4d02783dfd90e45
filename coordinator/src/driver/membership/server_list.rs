//! Memberships as text: renders ZooKeeper's server lines, and parses those of a `reconfig`. Pure.
//!
//! A line has a server's id and addresses: `server.4=host:2888:3888:participant;host:2181`. ZooKeeper accepts
//! any server with that id. Here an id belongs to one data directory and is assigned when it joins, so a line
//! can only change the role of a server that has joined, at the addresses that it announced. The error codes
//! follow `PrepRequestProcessor`, `QuorumPeer.QuorumServer` and `QuorumPeerConfig.parseDynamicConfig` of
//! ZooKeeper 3.9.
//!
//! A *witness* votes, but holds no tree. An *aspirant* is a witness without a vote, for which ZooKeeper has
//! no role. So a `reconfig` that doesn't name an aspirant leaves that aspirant in the ensemble.

use std::collections::BTreeMap;
use std::net::IpAddr;

use bytes::Bytes;
use loggos_protocol::address;
use loggos_protocol::ids::Zxid;
use loggos_protocol::zookeeper::ErrorCode;

use crate::paxos::ballot::ServerId;
use crate::paxos::membership::{EnsembleConfig, EnsembleMember, EnsembleRole};
use crate::peer::handshake::ReconfigRequest;

/// The fewest voters that a `reconfig` may leave, as in ZooKeeper with `standaloneEnabled`.
const VOTERS_MIN: usize = 2;

/// The members in one line, for the log.
pub(crate) fn summary(config: &EnsembleConfig) -> String {
    let member = |member: &EnsembleMember| format!("{} {} at {}", member.role.name(), member.id, member.peer);
    config.members.iter().map(member).collect::<Vec<_>>().join(", ")
}

/// The data of `/zookeeper/config`: a line per server, and the version. It is empty for a standalone server,
/// as in ZooKeeper, so that clients keep the addresses that they know. A witness (a voter without a tree) is
/// listed without a client address, which ZooKeeper allows too, so no client connects to it. Aspirants
/// (witnesses that have no vote yet) aren't listed.
pub(crate) fn config_text(config: &EnsembleConfig, zxid: Zxid) -> Bytes {
    if config.members.len() <= 1 {
        return Bytes::new();
    }

    let mut text = String::new();
    for member in &config.members {
        let kind = match member.role {
            EnsembleRole::Voter | EnsembleRole::Witness => "participant",
            EnsembleRole::Learner => "observer",
            EnsembleRole::Aspirant => continue,
        };
        text.push_str(&format!("server.{}={}:{}:{kind}", member.id, member.peer, member.bulk_port));
        if member.role.holds_state() {
            text.push_str(&format!(";{}", member.client));
        }
        text.push('\n');
    }
    text.push_str(&format!("version={:x}", zxid.raw()));
    text.into()
}

/// A parsed server line.
#[derive(Debug, PartialEq, Eq)]
struct Line {
    host: String,
    peer_port: u16,
    bulk_port: u16,
    votes: bool,
    client: Option<(Option<String>, u16)>,
}

/// The members that remain after the request, with their roles.
///
/// # Errors
/// As in ZooKeeper: `BAD_ARGUMENTS` for invalid lines or changed addresses, `MARSHALLING_ERROR` for malformed
/// numbers, `NEW_CONFIG_NO_QUORUM` for servers that have not joined.
pub(super) fn roles(
    request: &ReconfigRequest,
    now: &EnsembleConfig,
) -> Result<Vec<(ServerId, EnsembleRole)>, ErrorCode> {
    let mut next: BTreeMap<i64, Option<Line>> = BTreeMap::new();
    if let Some(members) = &request.members {
        next = parse_members(members)?.into_iter().map(|(id, line)| (id, Some(line))).collect();
    } else {
        next.extend(now.members.iter().map(|member| (i64::from(member.id.raw()), None)));
        for leaving in request.leaving.iter().flat_map(|text| pieces(text, ',')) {
            next.remove(&number(leaving)?);
        }
        for joining in request.joining.iter().flat_map(|text| pieces(text, ',')) {
            let (id, line) = entry(joining)?;
            if line.client.is_none() {
                return reject("a joining server needs three ports");
            }
            next.insert(id, Some(line));
        }
    }

    let is_aspirant = |member: &&EnsembleMember| member.role == EnsembleRole::Aspirant;
    next.retain(|id, line| line.is_some() || !known(now, *id).as_ref().is_some_and(is_aspirant));
    let aspirants: Vec<(ServerId, EnsembleRole)> = now
        .members
        .iter()
        .filter(is_aspirant)
        .filter(|member| !next.contains_key(&i64::from(member.id.raw())))
        .map(|member| (member.id, member.role))
        .collect();

    let voters = next.iter().filter(|(id, line)| match line {
        Some(line) => line.votes,
        None => known(now, **id).is_some_and(|member| member.role.votes()),
    });
    if voters.count() < VOTERS_MIN {
        return reject("fewer than two voters would be left");
    }

    next.into_iter()
        .map(|(id, line)| {
            let Some(member) = known(now, id) else {
                tracing::warn!(
                    server = id,
                    "a reconfig names an unknown server and is rejected; start it with --join first"
                );
                return Err(ErrorCode::NEW_CONFIG_NO_QUORUM);
            };
            let Some(line) = line else { return Ok((member.id, member.role)) };
            if !line.is_at(member) {
                return reject("a server's addresses are the ones that it announced when it joined");
            }
            let role = match (member.role.holds_state(), line.votes) {
                (true, true) => EnsembleRole::Voter,
                (true, false) => EnsembleRole::Learner,
                (false, true) => EnsembleRole::Witness,
                (false, false) => return reject("a witness votes, or leaves"),
            };
            Ok((member.id, role))
        })
        // Clients can't see aspirants (witnesses without a vote), so a `reconfig` that omits them keeps them.
        .chain(aspirants.into_iter().map(Ok))
        .collect()
}

/// Logs the reason why a `reconfig` is invalid, which the error code can't carry.
pub(super) fn invalid(why: &str) -> ErrorCode {
    tracing::warn!(why, "a client's reconfig is invalid; the membership stays as it is");
    ErrorCode::BAD_ARGUMENTS
}

fn reject<T>(why: &str) -> Result<T, ErrorCode> {
    Err(invalid(why))
}

fn known(config: &EnsembleConfig, id: i64) -> Option<&EnsembleMember> {
    config.member(ServerId::new(u16::try_from(id).ok()?))
}

/// The parts between separators, trimmed, without empty ones.
fn pieces(text: &str, separator: char) -> impl Iterator<Item = &str> {
    text.split(separator).map(str::trim).filter(|piece| !piece.is_empty())
}

fn number(text: &str) -> Result<i64, ErrorCode> {
    text.parse().map_err(|_| ErrorCode::MARSHALLING_ERROR)
}

/// Parses `server.NUMBER=…` of a joining server. The id is what follows the name's last dot.
fn entry(text: &str) -> Result<(i64, Line), ErrorCode> {
    let parts: Vec<&str> = pieces(text, '=').collect();
    let [name, address] = parts[..] else { return reject("not server.NUMBER=host:port:port;port") };
    let id = number(name.rsplit('.').next().unwrap_or_default())?;
    Ok((id, Line::parse(address)?))
}

/// Parses a whole membership: a properties file whose lines are separated by newlines or commas.
fn parse_members(text: &str) -> Result<BTreeMap<i64, Line>, ErrorCode> {
    let mut servers = BTreeMap::new();
    for line in text.split(['\n', ',']).map(str::trim).filter(|line| !line.is_empty()) {
        if line.starts_with(['#', '!']) {
            continue;
        }
        let (key, value) = line.split_once(['=', ':']).unwrap_or((line, ""));
        match key.trim() {
            // Ignore a version in the request, because the server assigns the new membership's version
            // itself.
            "version" => {}
            key => match key.strip_prefix("server.") {
                Some(id) => {
                    servers.insert(number(id)?, Line::parse(value.trim())?);
                }
                None => return reject("a membership consists of server.NUMBER=… lines"),
            },
        }
    }
    Ok(servers)
}

impl Line {
    /// Parses `host:port:port[:role][;[host:]port]`.
    fn parse(text: &str) -> Result<Self, ErrorCode> {
        let (servers, client) = match text.split_once(';') {
            Some((_, client)) if client.contains(';') => return reject("two semicolons in one server"),
            Some((servers, client)) => (servers, Some(client)),
            None => (text, None),
        };

        let parts = host_and_rest(servers);
        let (host, peer_port, bulk_port, role) = match parts[..] {
            [host, peer, bulk] => (host, port(peer)?, port(bulk)?, "participant"),
            [host, peer, bulk, role] => (host, port(peer)?, port(bulk)?, role),
            _ => return reject("a server is host:port:port, with or without its role"),
        };
        let votes = match role.to_ascii_lowercase().as_str() {
            "participant" => true,
            "observer" => false,
            _ => return reject("a server's role is participant or observer"),
        };

        let client = match client.map(host_and_rest).as_deref() {
            None => None,
            Some([only]) => Some((None, port(only)?)),
            Some([host, own]) => Some((Some((*host).to_owned()), port(own)?)),
            Some(_) => return reject("clients' address is [host:]port"),
        };
        Ok(Self { host: host.to_owned(), peer_port, bulk_port, votes, client })
    }

    /// Whether the line has the member's addresses.
    fn is_at(&self, member: &EnsembleMember) -> bool {
        let same = |host: &str, at: u16, announced: &str| {
            matches!(host_and_rest(announced)[..], [announced, own]
                if may_be_same_host(announced, host) && own.parse() == Ok(at))
        };
        let client = match &self.client {
            None => true,
            Some((Some(host), at)) if !matches!(host.as_str(), "0.0.0.0" | "::") => {
                same(host, *at, &member.client)
            }
            // The line names no client host, or a wildcard address, so only the client port must match.
            Some((_, at)) => address::split(&member.client).is_some_and(|(_, own)| own == *at),
        };
        client && self.bulk_port == member.bulk_port && same(&self.host, self.peer_port, &member.peer)
    }
}

/// Whether two host strings may name the same machine. A name and an IP address can't be compared as text, so
/// they count as equal: a line's id and ports identify its server anyway.
fn may_be_same_host(one: &str, other: &str) -> bool {
    match (one.parse::<IpAddr>(), other.parse::<IpAddr>()) {
        (Ok(one), Ok(other)) => one == other,
        (Err(_), Err(_)) => one.eq_ignore_ascii_case(other),
        _ => true,
    }
}

/// The parts between colons. The first may be an IPv6 address in brackets.
fn host_and_rest(text: &str) -> Vec<&str> {
    match text.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((host, rest)) => std::iter::once(host)
            .chain(rest.strip_prefix(':').into_iter().flat_map(|r| r.split(':')))
            .collect(),
        None => text.split(':').collect(),
    }
}

fn port(text: &str) -> Result<u16, ErrorCode> {
    text.trim().parse().map_err(|_| invalid("a port is a number up to 65535"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn member(id: u16, role: EnsembleRole) -> EnsembleMember {
        EnsembleMember {
            id: ServerId::new(id),
            role,
            peer: format!("host{id}:2888"),
            bulk_port: 3888,
            client: format!("10.0.0.{id}:2181"),
            zone: String::new(),
            token: 0,
            standing: Default::default(),
        }
    }

    fn ensemble() -> EnsembleConfig {
        let [a, b, c] = [1, 2, 3].map(|id| member(id, EnsembleRole::Voter));
        EnsembleConfig::founding(vec![a, b, c, member(7, EnsembleRole::Learner)])
    }

    fn reconfig(joining: &str, leaving: &str, members: &str) -> Result<Vec<(u16, EnsembleRole)>, ErrorCode> {
        let some = |text: &str| (!text.is_empty()).then(|| text.to_owned());
        let request = ReconfigRequest {
            joining: some(joining),
            leaving: some(leaving),
            members: some(members),
            version: -1,
            identities: Vec::new(),
        };
        let found = roles(&request, &ensemble())?;
        Ok(found.into_iter().map(|(id, role)| (id.raw(), role)).collect())
    }

    #[test]
    fn servers_come_and_go_one_by_one() {
        use EnsembleRole::{Learner, Voter};
        let all = [(1, Voter), (2, Voter), (3, Voter), (7, Learner)];
        assert_eq!(reconfig("", "9", "").as_deref(), Ok(&all[..]), "removing a non-member is no error");
        assert_eq!(reconfig("", "3, 7", "").as_deref(), Ok(&all[..2]));
        let joined = reconfig("server.7=host7:2888:3888;2181", "1", "");
        assert_eq!(joined.as_deref(), Ok(&[(2, Voter), (3, Voter), (7, Voter)][..]));
        let observer = reconfig("server.3=HOST3:2888:3888:observer;10.0.0.3:2181", "", "");
        assert_eq!(observer.as_deref(), Ok(&[(1, Voter), (2, Voter), (3, Learner), (7, Learner)][..]));
    }

    #[test]
    fn a_whole_membership_is_as_the_config_node_shows_it() {
        use EnsembleRole::{Learner, Voter};
        let text = "server.1=host1:2888:3888:participant;10.0.0.1:2181\n\
                    server.7=host7:2888:3888:participant;0.0.0.0:2181,server.2=host2:2888:3888:observer\n\
                    version=100000000";
        let expected = [(1, Voter), (2, Learner), (7, Voter)];
        assert_eq!(reconfig("", "", text).as_deref(), Ok(&expected[..]));
    }

    #[test]
    fn invalid_requests_get_zookeepers_errors() {
        for (joining, leaving, members) in [
            ("some thing", "", ""),
            ("server.7=host7:2888:3888", "", ""),
            ("server.7=host7:2888;2181", "", ""),
            ("server.7=host7:2888:3888:king;2181", "", ""),
            ("server.7=host7:2888:x;2181", "", ""),
            ("server.7=elsewhere:2888:3888;2181", "", ""),
            ("server.7=host7:2888:3888;10.0.0.8:2181", "", ""),
            ("", "1,2", ""),
            ("", "", "weight.1=3"),
            ("", "", "server.1=host1:2888:3888:participant;2181"),
        ] {
            let found = reconfig(joining, leaving, members);
            assert_eq!(found, Err(ErrorCode::BAD_ARGUMENTS), "{joining} {leaving} {members}");
        }
        assert_eq!(reconfig("server.x=a:1:2;3", "", ""), Err(ErrorCode::MARSHALLING_ERROR));
        assert_eq!(reconfig("", "one", ""), Err(ErrorCode::MARSHALLING_ERROR));
        let unknown = reconfig("server.9=host9:2888:3888;2181", "", "");
        assert_eq!(unknown, Err(ErrorCode::NEW_CONFIG_NO_QUORUM), "it must join first");
    }

    proptest! {
        #[test]
        fn any_text_is_read_without_harm(joining in ".{0,60}", leaving in ".{0,20}", members in ".{0,80}") {
            let _ = reconfig(&joining, &leaving, &members);
        }

        #[test]
        fn a_line_of_the_config_node_reads_back(host in "[a-z0-9.-]{1,20}|\\[[0-9a-f:]{2,20}\\]", peer in 1u16.., bulk in 1u16.., client in 1u16.., votes: bool) {
            let role = if votes { "participant" } else { "observer" };
            let line = Line::parse(&format!("{host}:{peer}:{bulk}:{role};{host}:{client}")).expect("a line");
            let member = EnsembleMember {
                id: ServerId::new(1),
                role: EnsembleRole::Voter,
                peer: format!("{host}:{peer}"),
                bulk_port: bulk,
                client: format!("{host}:{client}"),
                zone: String::new(),
                token: 0, standing: Default::default(),
            };
            prop_assert!(line.is_at(&member));
            prop_assert_eq!(line.votes, votes);
        }
    }

    #[test]
    fn the_config_node_says_what_java_clients_parse() {
        let member = |id: u16, role| EnsembleMember {
            id: ServerId::new(id),
            role,
            peer: format!("host{id}:2888"),
            bulk_port: 2889,
            client: format!("host{id}:2181"),
            zone: String::new(),
            token: 0,
            standing: Default::default(),
        };
        let alone = EnsembleConfig::founding(vec![member(1, EnsembleRole::Voter)]);
        assert!(config_text(&alone, Zxid::new(1)).is_empty());
        let two =
            EnsembleConfig::founding(vec![member(1, EnsembleRole::Voter), member(12, EnsembleRole::Learner)]);
        let text = "server.1=host1:2888:2889:participant;host1:2181\n\
                    server.12=host12:2888:2889:observer;host12:2181\nversion=1f";
        assert_eq!(config_text(&two, Zxid::new(31)), text);
        let mut small = vec![
            member(1, EnsembleRole::Voter),
            member(2, EnsembleRole::Witness),
            member(3, EnsembleRole::Aspirant),
        ];
        small.iter_mut().skip(1).for_each(|member| member.client.clear());
        let text = "server.1=host1:2888:2889:participant;host1:2181\n\
                    server.2=host2:2888:2889:participant\nversion=1";
        assert_eq!(config_text(&EnsembleConfig::founding(small), Zxid::new(1)), text);
    }
}
