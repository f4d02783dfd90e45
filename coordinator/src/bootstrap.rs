//! Forming or joining an ensemble at the first start.
//!
//! A server id belongs to one data directory for good. Each empty directory draws a token, and ids are
//! assigned to tokens, so a server that has lost its disk joins under a new id. With a list of servers, the
//! first one forms the ensemble once all others have responded that they are empty and have the same list. A
//! server that learns of an existing ensemble never forms another.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use loggos_trust::{Mode, Trust};

use crate::config::{CoordinatorOptions, host_and_port};
use crate::error::{CoordinatorError, LedgerError};
use crate::ledger::{Identity, IdentityFile};
use crate::paxos::ballot::{EnsembleId, ServerId};
use crate::paxos::membership::{Change, Config, Member, Role};
use crate::peer::handshake::{PeerRequest, PeerResponse, ServerInfo};
use crate::peer::listener::NEEDS_SECRET;
use crate::peer::send_request;

/// The interval at which the other servers are polled.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The interval between warnings while the ensemble can't be formed or joined.
const WARNING_INTERVAL: Duration = Duration::from_secs(5);
/// A new ensemble whose servers all run has its secret within this time.
const SECRET_TIMEOUT: Duration = Duration::from_secs(2);

/// This server's listen addresses and zone.
#[derive(Clone, Debug)]
pub(crate) struct Listening {
    pub peer: SocketAddr,
    pub bulk: SocketAddr,
    /// `None` on a witness.
    pub client: Option<SocketAddr>,
    pub zone: String,
}

impl Listening {
    /// This server as a member; `peer` is where the others reach it.
    pub fn member(&self, peer: String, token: u64) -> Member {
        let host = peer.rsplit_once(':').map_or(peer.as_str(), |(host, _)| host);
        let client = self.client.map(|client| advertised(host, client)).unwrap_or_default();
        let role = if self.is_witness() { Role::Witness } else { Role::Voter };
        let (id, bulk_port, zone) = (ServerId::NONE, self.bulk.port(), self.zone.clone());
        Member { id, role, peer, bulk_port, client, zone, token }
    }

    fn is_witness(&self) -> bool {
        self.client.is_none()
    }

    /// This server as the only member of a standalone ensemble.
    pub fn standalone(&self, token: u64) -> Member {
        let node = rustix::system::uname().nodename().to_string_lossy().into_owned();
        Member { id: ServerId::FIRST, ..self.member(advertised(&node, self.peer), token) }
    }

    /// This server's description for its peers, before it serves. The peer completes a client address that
    /// has no host.
    pub fn info(&self, options: &CoordinatorOptions, identity: &Identity) -> ServerInfo {
        ServerInfo {
            boot: rand::random(),
            token: identity.token,
            // A member that is still reading its ledger must not look like the founder of a second ensemble.
            ensemble: identity.ensemble,
            servers: options.servers.clone(),
            bulk_port: self.bulk.port(),
            client: self.client.map(|client| advertised("", client)).unwrap_or_default(),
            witness: self.is_witness(),
            zone: self.zone.clone(),
            ..ServerInfo::default()
        }
    }
}

/// A listener's address for peers that know its machine as `host`.
fn advertised(host: &str, listen: SocketAddr) -> String {
    if listen.ip().is_unspecified() { format!("{host}:{}", listen.port()) } else { listen.to_string() }
}

/// Forms or joins an ensemble, and stores the new identity.
pub(crate) async fn ensure_member(
    trust: &Trust,
    options: &CoordinatorOptions,
    listening: &Listening,
    info: &ServerInfo,
    file: IdentityFile,
) -> Result<IdentityFile, CoordinatorError> {
    if listening.is_witness() && options.join.is_none() && options.servers.is_empty() {
        return Err(CoordinatorError::Option {
            option: "--witness",
            why: "a witness holds nothing for itself: give --servers, the list that it stands in, or --join"
                .to_owned(),
        });
    }
    let mut joiner = Joiner { trust, listening, info, warned_at: None };
    joiner.wait_for_secret().await;
    let token = file.get().token;
    let identity = if let Some(target) = &options.join {
        joiner.join(target, token).await
    } else if options.servers.is_empty() {
        let config = Config::founding(vec![listening.standalone(token)]);
        founder(file.get(), ServerId::FIRST, config)
    } else {
        joiner.form(&options.servers, file.get()).await?
    };
    let incarnation = file.get().incarnation;
    store(file, Identity { incarnation, token, ..identity }).await
}

fn founder(now: &Identity, server: ServerId, config: Config) -> Identity {
    let ensemble = EnsembleId::new(rand::random::<u128>() | 1);
    Identity { ensemble, server, founding: config.clone(), entry: config, ..now.clone() }
}

/// Stores the identity, on a blocking thread.
async fn store(mut file: IdentityFile, identity: Identity) -> Result<IdentityFile, CoordinatorError> {
    let stored = tokio::task::spawn_blocking(move || file.store(identity).map(|()| file));
    match stored.await {
        Ok(file) => Ok(file?),
        Err(error) => {
            Err(LedgerError::io("write", std::path::Path::new("identity"), &std::io::Error::other(error))
                .into())
        }
    }
}

/// A server that belongs to no ensemble yet.
struct Joiner<'a> {
    trust: &'a Trust,
    listening: &'a Listening,
    info: &'a ServerInfo,
    warned_at: Option<Instant>,
}

impl Joiner<'_> {
    /// In mode `required` a server trusts no peer before it has the secret.
    async fn wait_for_secret(&mut self) {
        let since = Instant::now();
        while self.trust.mode() == Mode::Required && self.trust.credentials().is_none() {
            if since.elapsed() > SECRET_TIMEOUT {
                self.warn(&format!(
                    "a new ensemble makes its secret when all servers run with the same --servers; {NEEDS_SECRET}"
                ));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Polls the listed servers until an ensemble with this server is formed or found.
    async fn form(&mut self, servers: &[String], now: &Identity) -> Result<Identity, CoordinatorError> {
        tracing::info!(?servers, "waiting for the servers of a new ensemble");
        loop {
            let infos = self.poll_all(servers).await;
            let own = infos.iter().position(|info| info.as_ref().is_some_and(|c| c.boot == self.info.boot));
            if own.is_none() && infos.iter().all(Option::is_some) {
                return Err(CoordinatorError::NotListed { servers: servers.to_vec() });
            }
            if let Some((at, formed)) = formed(servers, &infos) {
                if let Some(identity) = adopted(formed, now.token) {
                    tracing::info!(cell = %identity.ensemble, server = %identity.server, "belongs to the ensemble");
                    return Ok(identity);
                }
                if let Some(own) = own {
                    let member = self.listening.member(servers[own].clone(), now.token);
                    self.warn(
                        "the ensemble exists and this data directory is empty, so it joins as a new server",
                    );
                    self.request_join(at, member).await;
                }
            } else if own == Some(0) {
                match founding(servers, &infos) {
                    Ok(members) => {
                        let config = Config::founding(members);
                        let identity = founder(now, ServerId::FIRST, config);
                        tracing::info!(cell = %identity.ensemble, servers = servers.len(), "forms an ensemble");
                        return Ok(identity);
                    }
                    Err(error) => self.warn(&error.to_string()),
                }
            } else {
                self.warn("waiting for the first server of the list to form the ensemble");
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Retries until the ensemble of `target` has admitted this server.
    async fn join(&mut self, target: &str, token: u64) -> Identity {
        tracing::info!(target, "requesting to join an ensemble");
        loop {
            match send_request(self.trust, target, None, &PeerRequest::Info).await {
                Ok((PeerResponse::ServerInfo(info), _)) if info.ensemble == EnsembleId::NONE => {
                    self.warn("the server named by --join belongs to no ensemble yet");
                }
                Ok((PeerResponse::ServerInfo(info), local)) => {
                    if let Some(identity) = adopted(&info, token) {
                        tracing::info!(cell = %identity.ensemble, server = %identity.server, "joined the ensemble");
                        return identity;
                    }
                    let host = match local.ip() {
                        std::net::IpAddr::V6(ip) => format!("[{ip}]"),
                        std::net::IpAddr::V4(ip) => ip.to_string(),
                    };
                    let member = self.listening.member(advertised(&host, self.listening.peer), token);
                    self.request_join(target, member).await;
                }
                Ok((PeerResponse::Rejected(why), _)) => self.warn(&why),
                Ok((_, _)) => self.warn("the server named by --join gave an unexpected response"),
                Err(error) => self.warn(&format!("the server named by --join is unreachable: {error}")),
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Sends one join request, and follows redirects to the leader.
    async fn request_join(&mut self, target: &str, member: Member) {
        let request = PeerRequest::Change(Change::Join { member });
        let mut at = target.to_owned();
        // The server that a redirect names may have lost the leadership since.
        for _ in 0..3 {
            match send_request(self.trust, &at, None, &request).await {
                Ok((PeerResponse::Redirect(leader), _)) if !leader.is_empty() => at = leader,
                Ok((PeerResponse::Rejected(why), _)) => {
                    return self.warn(&format!("the join was rejected: {why}"));
                }
                Ok((_, _)) => return,
                Err(error) => return self.warn(&format!("{at} is unreachable: {error}")),
            }
        }
    }

    fn warn(&mut self, why: &str) {
        if self.warned_at.is_none_or(|last| last.elapsed() > WARNING_INTERVAL) {
            self.warned_at = Some(Instant::now());
            tracing::warn!("this server is not in an ensemble yet and keeps trying: {why}");
        }
    }

    async fn poll_all(&mut self, servers: &[String]) -> Vec<Option<ServerInfo>> {
        let tasks: Vec<_> = servers
            .iter()
            .map(|server| {
                let (trust, server) = (self.trust.clone(), server.clone());
                tokio::spawn(async move { send_request(&trust, &server, None, &PeerRequest::Info).await })
            })
            .collect();
        let mut infos = Vec::new();
        for task in tasks {
            infos.push(match task.await {
                Ok(Ok((PeerResponse::ServerInfo(info), _))) => Some(*info),
                Ok(Ok((PeerResponse::Rejected(why), _))) => {
                    self.warn(&why);
                    None
                }
                _ => None,
            });
        }
        infos
    }
}

/// A server that belongs to an ensemble, with its address. One that knows a leader is preferred: another may
/// be left over from before a recovery.
fn formed<'a>(servers: &'a [String], infos: &'a [Option<ServerInfo>]) -> Option<(&'a str, &'a ServerInfo)> {
    let responses =
        servers.iter().zip(infos).filter_map(|(server, info)| Some((server.as_str(), info.as_ref()?)));
    responses
        .filter(|(_, info)| info.ensemble != EnsembleId::NONE)
        .min_by_key(|(_, info)| info.leader.is_none())
}

/// This directory's identity in the ensemble of `info`, if that ensemble has assigned an id to its token.
fn adopted(info: &ServerInfo, token: u64) -> Option<Identity> {
    let member = info.config.members.iter().find(|member| member.token == token)?;
    Some(Identity {
        ensemble: info.ensemble,
        server: member.id,
        founding: info.founding.clone(),
        entry: info.config.clone(),
        ..Identity::default()
    })
}

/// Why the listed servers can't form an ensemble yet.
#[derive(Debug, thiserror::Error)]
enum FoundingError {
    #[error("waiting for {server}")]
    Unavailable { server: String },
    #[error("{server} was started with another list: {}", list.join(","))]
    OtherList { server: String, list: Vec<String> },
    #[error("{server} reports a role that contradicts its client address")]
    AmbiguousRole { server: String },
    #[error("{witnesses} of {servers} servers are witnesses: most must be full servers")]
    TooManyWitnesses { witnesses: usize, servers: usize },
}

fn founding(servers: &[String], infos: &[Option<ServerInfo>]) -> Result<Vec<Member>, FoundingError> {
    let mut members = Vec::new();
    for (at, (server, info)) in servers.iter().zip(infos).enumerate() {
        let Some(info) = info else { return Err(FoundingError::Unavailable { server: server.clone() }) };
        if info.servers != servers {
            return Err(FoundingError::OtherList { server: server.clone(), list: info.servers.clone() });
        }
        if info.witness != info.client.is_empty() {
            return Err(FoundingError::AmbiguousRole { server: server.clone() });
        }
        let host = host_and_port(server).map_or("", |(host, _)| host);
        let client =
            if info.client.starts_with(':') { format!("{host}{}", info.client) } else { info.client.clone() };
        members.push(Member {
            id: ServerId::new(at as u16 + 1),
            role: if info.witness { Role::Witness } else { Role::Voter },
            peer: server.clone(),
            bulk_port: info.bulk_port,
            client,
            zone: info.zone.clone(),
            token: info.token,
        });
    }
    let witnesses = members.iter().filter(|member| member.role == Role::Witness).count();
    if witnesses * 2 >= members.len() {
        return Err(FoundingError::TooManyWitnesses { witnesses, servers: members.len() });
    }
    Ok(members)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn info(servers: &[String], token: u64) -> Option<ServerInfo> {
        let client = if token == 1 { ":2181" } else { "10.0.0.9:2181" }.to_owned();
        Some(ServerInfo {
            boot: token,
            token,
            servers: servers.to_vec(),
            bulk_port: 2889,
            client,
            ..ServerInfo::default()
        })
    }

    #[test]
    fn servers_that_agree_form_an_ensemble_and_tokens_get_ids() {
        let servers = ["a:2888", "b:2888", "c:2888"].map(str::to_owned).to_vec();
        let mut infos: Vec<_> = [1, 2, 3].map(|token| info(&servers, token)).into();
        let members = founding(&servers, &infos).expect("all agree");
        let clients: Vec<&str> = members.iter().map(|member| member.client.as_str()).collect();
        assert_eq!(clients, ["a:2181", "10.0.0.9:2181", "10.0.0.9:2181"]);
        let identity = founder(&Identity::default(), ServerId::FIRST, Config::founding(members));
        let formed = ServerInfo {
            ensemble: identity.ensemble,
            founding: identity.founding.clone(),
            config: identity.entry.clone(),
            ..ServerInfo::default()
        };
        assert_eq!(adopted(&formed, 3).map(|identity| identity.server), Some(ServerId::new(3)));
        assert_eq!(adopted(&formed, 4), None, "another directory at the same address is another server");
        infos[1] = None;
        assert!(founding(&servers, &infos).is_err_and(|error| error.to_string().contains("b:2888")));
        infos[1] = info(&servers[..2], 2);
        assert!(founding(&servers, &infos).is_err_and(|error| error.to_string().contains("another list")));
    }

    #[test]
    fn a_member_that_is_still_starting_is_no_founder() {
        let any = SocketAddr::from(([127, 0, 0, 1], 0));
        let listening = Listening { peer: any, bulk: any, client: Some(any), zone: String::new() };
        let info = |ensemble| {
            Some(
                listening.info(&CoordinatorOptions::default(), &Identity { ensemble, ..Identity::default() }),
            )
        };
        let servers = ["a:2888", "b:2888"].map(str::to_owned);
        assert!(formed(&servers, &[info(EnsembleId::NONE), info(EnsembleId::NONE)]).is_none());
        assert_eq!(
            formed(&servers, &[info(EnsembleId::NONE), info(EnsembleId::new(1))]).map(|(at, _)| at),
            Some("b:2888")
        );
    }

    #[test]
    fn a_witness_is_a_founder_without_clients_and_most_are_full_servers() {
        let servers = ["a:2888", "b:2888", "c:2888"].map(str::to_owned).to_vec();
        let mut infos: Vec<_> = [1, 2, 3].map(|token| info(&servers, token)).into();
        let make_witness = |info: &mut Option<ServerInfo>| {
            let info = info.as_mut().expect("a description");
            (info.witness, info.client) = (true, String::new());
        };
        make_witness(&mut infos[0]);
        let members = founding(&servers, &infos).expect("two full servers and a witness");
        assert_eq!((members[0].role, members[0].client.as_str()), (Role::Witness, ""));
        assert_eq!(members[1].role, Role::Voter);
        make_witness(&mut infos[1]);
        assert!(founding(&servers, &infos).is_err_and(|error| error.to_string().contains("full servers")));
    }
}
