//! Forms a new ensemble, or joins an existing ensemble.
//!
//! | file | job |
//! |---|---|
//! | `join` | joins a running ensemble: a new server, or an unusable member |
//! | `own_name` | finds the name by which the others reach this server |
//!
//! A server id belongs to one data directory forever. Each empty directory draws a random token, and ids are
//! assigned to tokens, so a server that has lost its disk joins under a new id. With `--servers`, the first
//! listed server forms the ensemble once all others have responded that they are empty and have the same
//! list. A server that learns of an existing ensemble never forms another. If a server has an imported tree
//! (a `seed`), all servers except witnesses (which hold no tree) must have that tree first.

mod join;
pub(crate) mod own_name;

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use loggos_protocol::address::{self, host_and_port};
use loggos_protocol::sentences::NO_MEMBER_YET;
use loggos_storage::disk::FsDisk;
use loggos_trust::{Mode, Trust};

use crate::config::{CoordinatorOptions, WaitingObserver};
use crate::error::{CoordinatorError, LedgerError};
use crate::ledger::{IdentityFile, StoredServerIdentity, remove_seed, seed_path, write_seed};
use crate::paxos::ballot::{EnsembleId, ServerId};
use crate::paxos::membership::{EnsembleConfig, EnsembleMember, EnsembleRole, VoteProvenance};
use crate::peer::exchange::SecureJoinCheck;
use crate::peer::handshake::{PeerRequest, PeerResponse, SeedId, ServerInfo};
use crate::peer::listener::{ListenerState, NEEDS_SECRET, PeerListenerContext};
use crate::peer::send_request;
use crate::seed::Seed;
pub(crate) use join::rejoin;

/// The interval at which the other servers are polled.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The interval between warnings while the ensemble can't be formed or joined.
const WARNING_INTERVAL: Duration = Duration::from_secs(5);
/// How long to wait for the cluster secret before warning. A new ensemble whose servers all run has its
/// secret sooner.
const SECRET_TIMEOUT: Duration = Duration::from_secs(2);

/// This server's listen addresses and zone.
#[derive(Clone, Debug)]
pub(crate) struct ListenAddresses {
    pub peer: SocketAddr,
    /// The name from `--peer-advertise`, if any.
    pub given_name: Option<String>,
    pub bulk: SocketAddr,
    /// The client address; `None` on a witness, which only votes and serves no clients.
    pub client: Option<SocketAddr>,
    pub zone: String,
}

impl ListenAddresses {
    /// This server's record for the membership, still without an id. `peer` is the address at which the
    /// others reach this server, and `token` is the random number that identifies its data directory.
    pub fn member(&self, peer: String, token: u64) -> EnsembleMember {
        let host = address::host(&peer);
        let client = self.client.map(|client| advertised(host, client)).unwrap_or_default();
        let role = if self.is_witness() { EnsembleRole::Witness } else { EnsembleRole::Voter };
        let id = ServerId::NONE;
        let bulk_port = self.bulk.port();
        let zone = self.zone.clone();
        EnsembleMember { id, role, peer, bulk_port, client, zone, token, standing: VoteProvenance::Ordinary }
    }

    fn is_witness(&self) -> bool {
        self.client.is_none()
    }

    /// The peer address (`host:port`) of a standalone server: `--peer-advertise`, or else derived from the
    /// listen address and host name, since no peer can tell the server how it is reached.
    fn lone_name(&self) -> String {
        self.given_name.clone().unwrap_or_else(|| advertised(&own_name::host_name(), self.peer))
    }

    /// The description that this server gives to peers while it is still starting. If the client address has
    /// no host, the peer adds the host at which it has reached this server.
    pub fn info(&self, options: &CoordinatorOptions, identity: &StoredServerIdentity) -> ServerInfo {
        ServerInfo {
            boot: rand::random(),
            token: identity.token,
            // Report the stored ensemble id already during startup. Otherwise the peers would take a member
            // that is still reading its log for an empty server, with which they may form a second ensemble.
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
    shared: &PeerListenerContext,
    options: &CoordinatorOptions,
    listening: &ListenAddresses,
    info: &ServerInfo,
    mut file: IdentityFile,
    seed: Option<Seed>,
) -> Result<IdentityFile, CoordinatorError> {
    if listening.is_witness() && options.join.is_none() && options.servers.is_empty() {
        return Err(CoordinatorError::Option {
            option: "--witness",
            why: "a witness holds nothing for itself: give --servers, the list that it stands in, or --join"
                .to_owned(),
        });
    }
    if seed.is_some() && options.join.is_some() {
        return Err(CoordinatorError::ImportedTree { path: seed_path(&options.data_dir) });
    }

    let dir = options.data_dir.as_path();
    let mut joiner = Joiner::new(shared, options, listening, info, seed);
    joiner.wait_for_secret().await;

    let token = file.get().token;
    let identity = if let Some(target) = &options.join {
        joiner.join(target, token).await?
    } else if options.servers.is_empty() {
        let config = EnsembleConfig::founding(vec![EnsembleMember {
            id: ServerId::FIRST,
            ..listening.member(listening.lone_name(), token)
        }]);
        founder(file.get(), ServerId::FIRST, config)
    } else {
        joiner.form(&options.servers, file.get()).await?
    };

    let incarnation = file.get().incarnation;
    let seed = joiner.seed;
    let path = dir.to_owned();
    let store = move || {
        // Install the seed (an imported tree) as the first snapshot before storing the identity. After a
        // crash in between, the server is no member yet, and the next start installs the seed again.
        if let Some(seed) = &seed {
            seed.install(&path, &identity.founding)?;
        }
        file.store(StoredServerIdentity { incarnation, token, ..identity })?;

        // The seed (imported tree) is now the ledger's first snapshot, so the seed file is no longer needed.
        if seed.is_some() {
            remove_seed(&FsDisk, &path)?;
        }
        Ok(file)
    };
    on_disk(dir, store).await
}

fn founder(now: &StoredServerIdentity, server: ServerId, config: EnsembleConfig) -> StoredServerIdentity {
    let ensemble = EnsembleId::new(rand::random::<u128>() | 1);
    StoredServerIdentity { ensemble, server, founding: config.clone(), entry: config, ..now.clone() }
}

/// Runs `work` on a blocking thread.
pub(crate) async fn on_disk<T: Send + 'static>(
    path: &Path,
    work: impl FnOnce() -> Result<T, LedgerError> + Send + 'static,
) -> Result<T, CoordinatorError> {
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => Ok(result?),
        Err(error) => Err(LedgerError::Corrupt { path: path.to_owned(), why: error.to_string() }.into()),
    }
}

/// A server that belongs to no ensemble yet.
struct Joiner<'a> {
    trust: &'a Trust,
    shared: &'a PeerListenerContext,
    dir: &'a Path,
    listening: &'a ListenAddresses,
    info: &'a ServerInfo,
    seed: Option<Seed>,
    on_waiting: &'a WaitingObserver,
    /// When the reason for waiting was last logged, and that reason.
    logged: Option<(Instant, String)>,
    /// Why a listed server did not respond to the latest poll.
    poll_error: Option<String>,
}

impl<'a> Joiner<'a> {
    fn new(
        shared: &'a PeerListenerContext,
        options: &'a CoordinatorOptions,
        listening: &'a ListenAddresses,
        info: &'a ServerInfo,
        seed: Option<Seed>,
    ) -> Self {
        Self {
            trust: &shared.exchange.trust,
            shared,
            dir: &options.data_dir,
            listening,
            info,
            seed,
            on_waiting: &options.on_waiting,
            logged: None,
            poll_error: None,
        }
    }

    /// Waits until this server has the cluster secret, if the security mode is `required`. In that mode a
    /// server trusts no peer before it has the secret.
    async fn wait_for_secret(&mut self) {
        let since = Instant::now();
        while self.trust.mode() == Mode::Required && self.trust.credentials().is_none() {
            if since.elapsed() > SECRET_TIMEOUT {
                self.warn(&format!(
                    "a new coordinator makes its secret when all servers run with the same --servers; {NEEDS_SECRET}"
                ));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// A server with `--secure` waits for the cluster's mode before it asks to join. If it had to exit as a
    /// member, the ensemble could be left with a dead voter.
    fn may_join(&self) -> bool {
        self.shared.exchange.join_check() == SecureJoinCheck::Allowed
    }

    /// Polls the listed servers until an ensemble with this server is formed or found.
    async fn form(
        &mut self,
        servers: &[String],
        now: &StoredServerIdentity,
    ) -> Result<StoredServerIdentity, CoordinatorError> {
        tracing::info!(?servers, "waiting for the servers of a new coordinator");
        loop {
            let infos = self.poll_all(servers).await;
            let own = infos.iter().position(|info| info.as_ref().is_some_and(|c| c.boot == self.info.boot));
            if own.is_none() && infos.iter().all(Option::is_some) {
                return Err(CoordinatorError::NotListed { servers: servers.to_vec() });
            }

            if let Some((at, formed)) = formed(servers, &infos) {
                if let Some(identity) = adopted(formed, now.token) {
                    tracing::info!(cell = %identity.ensemble, server = %identity.server, "belongs to the coordinator");
                    return Ok(identity);
                }
                if self.seed.is_some() {
                    // This server would have to join an existing ensemble, and lose its imported tree. Don't
                    // fail yet if the peer reports no members: that peer is still starting, and may yet list
                    // this server as a founder.
                    if !formed.config.members.is_empty() {
                        return Err(CoordinatorError::ImportedTree { path: seed_path(self.dir) });
                    }
                } else if let Some(own) = own {
                    self.warn(
                        "the coordinator exists and this data directory is empty, so it joins as a new server",
                    );
                    if self.may_join()
                        && let Some(name) = self.name_in(formed, at, Some(&servers[own])).await?
                    {
                        self.request_join(at, self.listening.member(name, now.token)).await;
                    }
                } else {
                    self.warn("the coordinator exists, but no name in --servers leads to this server");
                }
            } else if let Some((from, id)) = self.missing_seed(servers, &infos) {
                self.copy_seed(from, id).await?;
            } else if own == Some(0) {
                match founding(servers, &infos) {
                    Ok(members) => {
                        let config = EnsembleConfig::founding(members);
                        let identity = founder(now, ServerId::FIRST, config);
                        tracing::info!(cell = %identity.ensemble, servers = servers.len(), "forms a coordinator");
                        return Ok(identity);
                    }
                    Err(error) => self.warn(&error.to_string()),
                }
            } else {
                self.warn("waiting for the first server of the list to form the coordinator");
            }

            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// The seed (imported tree) that this server must copy, and a server that has it. Nothing is copied while
    /// any listed server is silent, because that server may have formed the ensemble with the present seeds.
    fn missing_seed<'s>(
        &self,
        servers: &'s [String],
        infos: &[Option<ServerInfo>],
    ) -> Option<(&'s str, SeedId)> {
        let all_agree = infos.iter().all(|info| info.as_ref().is_some_and(|info| info.servers == servers));
        if !all_agree || self.listening.is_witness() {
            return None;
        }

        let is_newer = |id: &SeedId| self.seed.as_ref().is_none_or(|own| own.id.zxid < id.zxid);
        newest_seed(servers, infos).filter(|(_, id)| is_newer(id))
    }

    async fn copy_seed(&mut self, from: &str, id: SeedId) -> Result<(), CoordinatorError> {
        let seed = match Seed::fetch(self.trust, from, id).await {
            Ok(seed) => seed,
            Err(error) => {
                self.warn(&format!("can't copy the imported tree of {from}: {error}"));
                return Ok(());
            }
        };

        let dir = self.dir.to_owned();
        let state = seed.state.clone();
        on_disk(self.dir, move || write_seed(&FsDisk, &dir, &state)).await?;

        *self.shared.state.write() = ListenerState::joining(self.info, Some(seed.clone().into_parts()));
        match self.seed.replace(seed) {
            Some(_) => tracing::warn!(
                from,
                "another server's imported tree has a higher zxid, and replaces this one's"
            ),
            None => tracing::info!(from, "copied the imported tree"),
        }
        Ok(())
    }

    fn warn(&mut self, why: &str) {
        self.logged.take_if(|(at, _)| at.elapsed() > WARNING_INTERVAL);
        let (_, logged) = self.logged.get_or_insert_with(|| {
            let cause = self.poll_error.as_ref().map(|error| format!(" ({error})")).unwrap_or_default();
            tracing::warn!("{NO_MEMBER_YET}: {why}{cause}");
            (Instant::now(), format!("{why}{cause}"))
        });

        // Add the last error of the task that shares the cluster secret, because that error may explain the
        // wait. For instance, all requests here fail if a peer has a different secret.
        let reason = match self.shared.exchange.problem() {
            Some(problem) => format!("{NO_MEMBER_YET}: {problem}; {logged}"),
            None => format!("{NO_MEMBER_YET}: {logged}"),
        };
        self.on_waiting.report(&reason);
    }

    async fn poll_all(&mut self, servers: &[String]) -> Vec<Option<ServerInfo>> {
        let tasks: Vec<_> = servers
            .iter()
            .map(|server| {
                let trust = self.trust.clone();
                let server = server.clone();
                tokio::spawn(async move { send_request(&trust, &server, None, &PeerRequest::Info).await })
            })
            .collect();

        self.poll_error = None;
        let mut infos = Vec::new();
        for task in tasks {
            infos.push(match task.await {
                Ok(Ok((PeerResponse::ServerInfo(info), _))) => Some(*info),
                Ok(Ok((PeerResponse::Rejected(why), _))) => {
                    self.warn(&why);
                    None
                }
                Ok(Err(error)) => {
                    self.poll_error.get_or_insert(error.to_string());
                    None
                }
                _ => None,
            });
        }
        infos
    }
}

/// A listed server that already belongs to an ensemble, with its address. A server that knows a leader is
/// preferred, since the others may be left over from before a recovery.
fn formed<'a>(servers: &'a [String], infos: &'a [Option<ServerInfo>]) -> Option<(&'a str, &'a ServerInfo)> {
    let responses =
        servers.iter().zip(infos).filter_map(|(server, info)| Some((server.as_str(), info.as_ref()?)));
    responses
        .filter(|(_, info)| info.ensemble != EnsembleId::NONE)
        .min_by_key(|(_, info)| info.leader.is_none())
}

/// Among the servers' seeds (imported trees), the one with the highest zxid, and a server that has it.
fn newest_seed<'a>(servers: &'a [String], infos: &[Option<ServerInfo>]) -> Option<(&'a str, SeedId)> {
    let seeds =
        servers.iter().zip(infos).filter_map(|(server, info)| Some((server.as_str(), info.as_ref()?.seed?)));
    seeds.max_by_key(|(_, id)| id.zxid)
}

/// The identity to store in this data directory, if the membership in a peer's `info` has a member with
/// `token`, the random number by which this directory has asked for a server id.
fn adopted(info: &ServerInfo, token: u64) -> Option<StoredServerIdentity> {
    let member = info.config.members.iter().find(|member| member.token == token)?;
    Some(StoredServerIdentity {
        ensemble: info.ensemble,
        server: member.id,
        founding: info.founding.clone(),
        entry: info.config.clone(),
        ..StoredServerIdentity::default()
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
    #[error("waiting for {server} to copy the imported tree of {from}")]
    SeedMissing { server: String, from: String },
    #[error(
        "{server} and {other} have different imported trees; delete coordinator/imported-tree in all data directories \
         but one, and restart those servers"
    )]
    OtherSeed { server: String, other: String },
    #[error("{witnesses} of {servers} servers are witnesses: most must be full servers")]
    TooManyWitnesses { witnesses: usize, servers: usize },
}

fn founding(servers: &[String], infos: &[Option<ServerInfo>]) -> Result<Vec<EnsembleMember>, FoundingError> {
    let mut members = Vec::new();
    for (at, (server, info)) in servers.iter().zip(infos).enumerate() {
        let Some(info) = info else { return Err(FoundingError::Unavailable { server: server.clone() }) };
        if info.servers != servers {
            return Err(FoundingError::OtherList { server: server.clone(), list: info.servers.clone() });
        }
        if info.witness != info.client.is_empty() {
            return Err(FoundingError::AmbiguousRole { server: server.clone() });
        }
        if let Some((from, newest)) = newest_seed(servers, infos)
            && !info.witness
            && info.seed != Some(newest)
        {
            if info.seed.is_some_and(|own| own.zxid == newest.zxid) {
                return Err(FoundingError::OtherSeed { server: server.clone(), other: from.to_owned() });
            }
            return Err(FoundingError::SeedMissing { server: server.clone(), from: from.to_owned() });
        }

        let host = host_and_port(server).map_or("", |(host, _)| host);
        let client =
            if info.client.starts_with(':') { format!("{host}{}", info.client) } else { info.client.clone() };
        members.push(EnsembleMember {
            id: ServerId::new(at as u16 + 1),
            role: if info.witness { EnsembleRole::Witness } else { EnsembleRole::Voter },
            peer: server.clone(),
            bulk_port: info.bulk_port,
            client,
            zone: info.zone.clone(),
            token: info.token,
            standing: VoteProvenance::Ordinary,
        });
    }

    let witnesses = members.iter().filter(|member| member.role == EnsembleRole::Witness).count();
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
        let identity =
            founder(&StoredServerIdentity::default(), ServerId::FIRST, EnsembleConfig::founding(members));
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
    fn an_ensemble_forms_only_when_all_full_servers_have_the_newest_seed() {
        let servers = ["a:2888", "b:2888", "c:2888"].map(str::to_owned).to_vec();
        let form = |seeds: [Option<(i64, u64)>; 3]| {
            let infos = (1..).zip(seeds).map(|(token, seed)| {
                let seed = seed.map(|(zxid, digest)| SeedId { zxid, digest });
                info(&servers, token).map(|info| ServerInfo { seed, ..info })
            });
            founding(&servers, &infos.collect::<Vec<_>>())
        };
        let old = Some((1, 7));
        let new = Some((2, 8));
        let other = Some((2, 9));
        assert!(form([new, new, new]).is_ok());
        assert!(matches!(form([None, None, new]), Err(FoundingError::SeedMissing { .. })));
        assert!(matches!(form([new, old, new]), Err(FoundingError::SeedMissing { .. })));
        assert!(matches!(form([new, other, new]), Err(FoundingError::OtherSeed { .. })));
    }

    #[test]
    fn a_member_that_is_still_starting_is_no_founder() {
        let any = SocketAddr::from(([127, 0, 0, 1], 0));
        let listening = ListenAddresses {
            peer: any,
            given_name: None,
            bulk: any,
            client: Some(any),
            zone: String::new(),
        };
        let info = |ensemble| {
            Some(listening.info(
                &CoordinatorOptions::default(),
                &StoredServerIdentity { ensemble, ..StoredServerIdentity::default() },
            ))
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
            info.witness = true;
            info.client = String::new();
        };
        make_witness(&mut infos[0]);
        let members = founding(&servers, &infos).expect("two full servers and a witness");
        assert_eq!((members[0].role, members[0].client.as_str()), (EnsembleRole::Witness, ""));
        assert_eq!(members[1].role, EnsembleRole::Voter);
        make_witness(&mut infos[1]);
        assert!(founding(&servers, &infos).is_err_and(|error| error.to_string().contains("full servers")));
    }
}
