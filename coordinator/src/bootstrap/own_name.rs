//! Finds the name (`host:port`) by which the other servers reach this server.
//!
//! A host name and an IP address can't be compared as text. So a server connects to a name, and concludes
//! that the name is its own if the response has its own `boot`.
//!
//! `boot` is a random number that each process draws at startup, and reports in its `Info` response.

use std::time::Duration;

use loggos_dial::Addresses;
use loggos_protocol::address::{self, host_and_port};
use loggos_trust::Trust;
use tokio::time::timeout;

use super::{ListenAddresses, WARNING_INTERVAL};
use crate::config::{CoordinatorOptions, has_loopback_host, ip_of};
use crate::error::CoordinatorError;
use crate::ledger::StoredServerIdentity;
use crate::paxos::membership::{EnsembleConfig, EnsembleMember};
use crate::peer::exchange::request_data;
use crate::peer::handshake::{HostResolution, PeerRequest, PeerResponse, ServerInfo};
use crate::peer::send_request;

/// How long a restarting server waits for a response from each peer address that it tries while it looks for
/// its own. DNS often lags, and other machines may be down.
const RESTART_TIMEOUT: Duration = Duration::from_millis(300);
/// A probe without a timeout beyond that of the request itself.
const NO_TIMEOUT: Duration = Duration::MAX;

/// Which server responds when this server connects to a peer address (`host:port`).
pub(super) enum NameProbeResult {
    ThisServer,
    Another(Box<ServerInfo>),
    Nobody,
}

/// Finds the peer address (`host:port`) at which the others reach this server, by connecting to candidates
/// and checking who responds. The server's peer port must already be open.
pub(crate) struct NameFinder<'a> {
    pub trust: &'a Trust,
    pub listening: &'a ListenAddresses,
    pub boot: u64,
}

impl NameFinder<'_> {
    /// The peer address (`host:port`) that this server, a restarting member of `config`, announces to its
    /// peers.
    pub async fn of_member(
        &self,
        identity: &StoredServerIdentity,
        config: &EnsembleConfig,
        options: &CoordinatorOptions,
    ) -> Result<String, CoordinatorError> {
        let Some(own) = config.member(identity.server) else { return Ok(self.listening.lone_name()) };
        let listed = &options.servers;
        let given = self.listening.given_name.as_ref();
        if config.was_always_alone() && (listed.is_empty() || given.is_some()) {
            return Ok(self.listening.lone_name());
        }

        self.check_for_twin(identity, config).await?;
        if let Some(given) = given {
            if *given != own.peer && matches!(self.check_given_name(given).await?, NameProbeResult::Nobody) {
                tracing::warn!(name = given, "this server can't reach itself at its --peer-advertise");
            }
            return Ok(given.clone());
        }
        if listed.contains(&own.peer) {
            return Ok(self.entry_in(listed, &own.peer).await);
        }

        loop {
            if let Some(name) = self.search(own, config, options).await {
                return Ok(name);
            }
            if listed.is_empty() {
                // No address that was tried leads to this server. Keep the address from the membership
                // anyway, since a port mapping may work only from outside.
                tracing::warn!(
                    name = own.peer,
                    "this server's name doesn't lead to it: mend that DNS entry, or restart with --peer-advertise"
                );
                return Ok(own.peer.clone());
            }

            tracing::warn!(
                name = own.peer,
                "waiting until this server's name, or one in --servers, leads to it"
            );
            tokio::time::sleep(WARNING_INTERVAL).await;
        }
    }

    /// Refuses to start a copy of a running server, even if the original has moved since the copy was made.
    async fn check_for_twin(
        &self,
        identity: &StoredServerIdentity,
        config: &EnsembleConfig,
    ) -> Result<(), CoordinatorError> {
        let known: Vec<String> = config.members.iter().map(|member| member.peer.clone()).collect();
        let mut probed = self.probe_all(known.clone(), RESTART_TIMEOUT).await;

        let mut moved_to = Vec::new();
        for (_, found) in &probed {
            if let NameProbeResult::Another(peer) = found
                && peer.ensemble == identity.ensemble
                && let Some(own) = peer.config.member(identity.server)
                && !known.contains(&own.peer)
            {
                moved_to.push(own.peer.clone());
            }
        }
        probed.extend(self.probe_all(moved_to, RESTART_TIMEOUT).await);

        for (name, found) in probed {
            if let NameProbeResult::Another(twin) = found
                && (twin.ensemble, twin.server) == (identity.ensemble, identity.server)
            {
                return Err(CoordinatorError::RunsElsewhere { server: identity.server.raw(), name });
            }
        }
        Ok(())
    }

    /// This server's entry in the `--servers` list `listed`. The list contains `recorded`, this server's
    /// address in the membership, but the result may be another entry if two machines have swapped names.
    async fn entry_in(&self, listed: &[String], recorded: &str) -> String {
        // If `recorded` has this machine's host name, keep it without probing the list. While DNS lags,
        // another server's name can lead to an IP address that this machine has taken over, and mislead the
        // probe.
        if self.is_named_after_this_machine(recorded) {
            return recorded.to_owned();
        }

        let names = [&[recorded.to_owned()], listed].concat();
        first_own(self.probe_all(names, RESTART_TIMEOUT).await).unwrap_or_else(|| {
            tracing::warn!(
                name = recorded,
                "no name in --servers leads to this server yet; it keeps its own"
            );
            recorded.to_owned()
        })
    }

    /// Searches for the peer address at which the others reach this server, the member `own`, when neither
    /// `--peer-advertise` nor `--servers` determines it. `None` if no address is found.
    async fn search(
        &self,
        own: &EnsembleMember,
        config: &EnsembleConfig,
        options: &CoordinatorOptions,
    ) -> Option<String> {
        // Version 0.3.0 let a replacement join by its IP address, without replacing the voter that has its
        // host name. Such a non-voter takes the voter's name now.
        let voters = config.members.iter().filter(|voter| voter.role.votes() && !own.role.votes());
        let candidates = voters.map(|voter| &voter.peer).chain(&options.servers).cloned().collect();
        if let Some(name) = self.first_own(candidates).await {
            return Some(name);
        }

        // Version 0.3.0 also recorded every joiner by its IP address. Switch to the host name, because a
        // replacement would not have the same IP address.
        if ip_of(&own.peer).is_some()
            && let Some(target) = options.join.as_ref().filter(|target| ip_of(target).is_none())
            && let Some(name) = self.as_seen_by(target, config).await.filter(|name| ip_of(name).is_none())
        {
            return Some(name);
        }

        if matches!(self.probe(&own.peer).await, NameProbeResult::ThisServer) {
            return Some(own.peer.clone());
        }
        self.after_move(own, config).await
    }

    /// Finds a new peer address for this server, the member `own`, whose address in the membership no longer
    /// leads to it: the same host with the current port, or else the address that another member sees.
    async fn after_move(&self, own: &EnsembleMember, config: &EnsembleConfig) -> Option<String> {
        let at_new_port = address::with_port(&own.peer, self.listening.peer.port());
        if at_new_port != own.peer && matches!(self.probe(&at_new_port).await, NameProbeResult::ThisServer) {
            return Some(at_new_port);
        }
        if config.members.len() == 1 {
            return Some(self.listening.lone_name());
        }

        for other in config.members.iter().filter(|other| other.id != own.id) {
            let Some(name) = self.as_seen_by(&other.peer, config).await else { continue };
            // DNS may only lag, so a host name is never given up for an IP address.
            let loses_host_name = ip_of(&own.peer).is_none() && ip_of(&name).is_some();
            if !loses_host_name && has_loopback_host(&name) == has_loopback_host(&own.peer) {
                return Some(name);
            }
        }
        None
    }

    /// This server's peer address (`host:port`) as the server at `peer` can reach it. Unless the listener is
    /// bound to one IP address, the host is this machine's host name, if `peer` is a host name too and the
    /// members resolve this machine's name. Otherwise it is the IP address from which this machine connects
    /// to `peer`. `None` if `peer` doesn't respond.
    pub(super) async fn as_seen_by(&self, peer: &str, config: &EnsembleConfig) -> Option<String> {
        let listen = self.listening.peer;
        if !listen.ip().is_unspecified() {
            return Some(listen.to_string());
        }

        let (_, local) = send_request(self.trust, peer, None, &PeerRequest::Info).await.ok()?;
        if ip_of(peer).is_none() && !local.ip().is_loopback() && self.is_known_by_host_name(config).await {
            return Some(address::join(&host_name(), listen.port()));
        }
        Some(address::join(&local.ip().to_string(), listen.port()))
    }

    /// Whether every responding member resolves this machine's host name to this machine.
    async fn is_known_by_host_name(&self, config: &EnsembleConfig) -> bool {
        let names = config.members.iter().map(|member| member.peer.clone()).collect();
        let mut resolutions = Vec::new();
        for (peer, found) in self.probe_all(names, NO_TIMEOUT).await {
            if matches!(found, NameProbeResult::Another(_)) {
                resolutions.push(self.resolve_at(&peer, host_name()).await);
            }
        }
        !resolutions.is_empty() && resolutions.iter().all(|found| *found == Some(HostResolution::Caller))
    }

    /// The host name of a member that `peer` resolves and this machine doesn't. This server could never
    /// connect to that member, which no health check shows while a third server leads.
    pub(super) async fn unresolved_member<'m>(
        &self,
        peer: &str,
        members: &'m [EnsembleMember],
    ) -> Option<&'m str> {
        for member in members {
            let Some((host, port)) = host_and_port(&member.peer) else { continue };
            let is_unknown = loggos_dial::lookup(host, port, Addresses::Current, NO_TIMEOUT).await.is_err();
            if is_unknown && self.resolve_at(peer, host.to_owned()).await == Some(HostResolution::Elsewhere) {
                return Some(host);
            }
        }
        None
    }

    /// Asks `peer` how it resolves `host`; `None` if `peer` doesn't respond, or its version doesn't know the
    /// request.
    async fn resolve_at(&self, peer: &str, host: String) -> Option<HostResolution> {
        let data = request_data(self.trust, peer, &PeerRequest::Resolve { host }).await.ok()?;
        serde_json::from_slice(&data).ok()
    }

    /// The name of a member that doesn't respond, and has this machine's host name and this server's port.
    pub(super) async fn silent_namesake<'m>(&self, members: &'m [EnsembleMember]) -> Option<&'m str> {
        for EnsembleMember { peer: name, .. } in members {
            if self.is_named_after_this_machine(name)
                && !matches!(self.probe(name).await, NameProbeResult::Another(_))
            {
                return Some(name);
            }
        }
        None
    }

    fn is_named_after_this_machine(&self, name: &str) -> bool {
        let first_label = |host: &str| host.split('.').next().map(str::to_ascii_lowercase);
        let own = (first_label(&host_name()), self.listening.peer.port());
        ip_of(name).is_none()
            && host_and_port(name).is_some_and(|(host, port)| (first_label(host), port) == own)
    }

    /// Whether `peer`'s DNS shows that a joiner's `--peer-advertise` is mistyped, or is a stopped member's
    /// name. The joiner could not correct the name later: that needs the cluster secret, which an ensemble in
    /// security mode `open` sends only to the name under which a server has joined.
    pub(super) async fn is_mistaken(&self, name: &str, peer: &str, members: &[EnsembleMember]) -> bool {
        let (host, _) = host_and_port(name).unwrap_or_default();
        match self.resolve_at(peer, host.to_owned()).await {
            Some(HostResolution::Nowhere) => true,
            Some(HostResolution::Elsewhere) => {
                self.trust.credentials().is_none() && members.iter().any(|member| member.peer == name)
            }
            Some(HostResolution::Caller) | None => false,
        }
    }

    /// Refuses a `--peer-advertise` at which another server responds, as happens with a copied config file.
    pub(super) async fn check_given_name(&self, name: &str) -> Result<NameProbeResult, CoordinatorError> {
        match self.probe(name).await {
            NameProbeResult::Another(_) => Err(CoordinatorError::NameTaken { name: name.to_owned() }),
            found => Ok(found),
        }
    }

    /// The first of `names` that leads to this server.
    pub(super) async fn first_own(&self, names: Vec<String>) -> Option<String> {
        first_own(self.probe_all(names, NO_TIMEOUT).await)
    }

    /// Probes all names at once, because each dead machine costs a timeout. The results keep their order.
    async fn probe_all(&self, names: Vec<String>, limit: Duration) -> Vec<(String, NameProbeResult)> {
        let mut probes = Vec::new();
        for name in names.clone() {
            let trust = self.trust.clone();
            let boot = self.boot;
            probes.push(tokio::spawn(async move {
                timeout(limit, probe(&trust, boot, &name)).await.unwrap_or(NameProbeResult::Nobody)
            }));
        }

        let mut results = Vec::new();
        for (name, probe) in names.into_iter().zip(probes) {
            results.push((name, probe.await.unwrap_or(NameProbeResult::Nobody)));
        }
        results
    }

    pub(super) async fn probe(&self, name: &str) -> NameProbeResult {
        probe(self.trust, self.boot, name).await
    }
}

fn first_own(probed: Vec<(String, NameProbeResult)>) -> Option<String> {
    probed.into_iter().find(|(_, found)| matches!(found, NameProbeResult::ThisServer)).map(|(name, _)| name)
}

async fn probe(trust: &Trust, boot: u64, name: &str) -> NameProbeResult {
    match send_request(trust, name, None, &PeerRequest::Info).await {
        Ok((PeerResponse::ServerInfo(info), _)) if info.boot == boot => NameProbeResult::ThisServer,
        Ok((PeerResponse::ServerInfo(info), _)) => NameProbeResult::Another(info),
        _ => NameProbeResult::Nobody,
    }
}

pub(super) fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}
