//! Compares the intended ensemble, `--servers`, with the actual membership. A member uses that list only to
//! find its own name, so without this check nothing would show that a listed server has founded a separate
//! ensemble, or has never joined.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use loggos_trust::Trust;
use tokio::task::JoinSet;

use super::health::HealthReports;
use super::replica::TreeReplica;
use crate::paxos::ballot::{EnsembleId, ServerId};
use crate::paxos::membership::EnsembleConfig;
use crate::peer::exchange::{SecurityAnnouncement, announcement_of};
use crate::peer::handshake::{PeerRequest, PeerResponse, ServerInfo};
use crate::peer::send_request;

/// The interval between probes of listed servers that are not members, or are silent members.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// A server in `--servers` that has left the ensemble and doesn't respond is probed only once in this many
/// probe intervals, because it may stay in the list for years.
const FORMER_MEMBER_ROUNDS: u64 = 30;
/// A member is probed once it has been silent for this long. A shorter silence may only be a restart.
const SILENT_MS: u64 = 5000;

/// What a probe has found at an address in `--servers`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ListedServerStatus {
    /// A server of this ensemble. A server that is still starting reports no id.
    Own(ServerId),
    OtherEnsemble,
    /// A member of some ensemble that has a different cluster secret, and so doesn't answer this server's
    /// `Info` requests.
    OtherSecret,
    /// No response, or a server that is yet to join.
    Nobody,
}

impl ListedServerStatus {
    fn of_info(info: &ServerInfo, own: EnsembleId) -> Self {
        if info.ensemble == own {
            return Self::Own(info.server);
        }

        // Don't report an ensemble as foreign if `loggos coordinator recover` has made one of the two from
        // the other: the servers of the old ensemble join the new ensemble automatically.
        let is_related = own.succeeds(info.ensemble) || info.ensemble.succeeds(own);
        if info.ensemble == EnsembleId::NONE || is_related { Self::Nobody } else { Self::OtherEnsemble }
    }

    fn of_announcement(announcement: &SecurityAnnouncement, own_secret_ids: &[String]) -> Self {
        let shares_secret = announcement.secret_ids.iter().any(|id| own_secret_ids.contains(id));
        if announcement.is_member && announcement.has_secret() && !shares_secret {
            Self::OtherSecret
        } else {
            Self::Nobody
        }
    }
}

/// The latest results of the probes, by listed name.
#[derive(Default)]
struct ProbeResults {
    found: BTreeMap<String, ListedServerStatus>,
    /// The id of the member that this process has found at each address in `--servers`. `--servers` may spell
    /// a name differently from the membership.
    aliases: BTreeMap<String, ServerId>,
    /// The peer addresses in the ensemble's first membership. These servers count as having joined, even if
    /// they were removed since.
    founders: BTreeSet<String>,
}

impl ProbeResults {
    fn member(&self, name: &str, config: &EnsembleConfig) -> Option<ServerId> {
        let namesake = config.members.iter().find(|member| member.peer == name);
        namesake.or_else(|| config.member(*self.aliases.get(name)?)).map(|member| member.id)
    }

    fn record(&mut self, name: String, found: ListedServerStatus) {
        if let ListedServerStatus::Own(server) = found {
            self.aliases.insert(name.clone(), server);
        }
        self.found.insert(name, found);
    }

    fn is_in_other_ensemble(&self, name: &str, config: &EnsembleConfig) -> bool {
        match self.found.get(name) {
            Some(ListedServerStatus::OtherEnsemble) => true,
            // A different cluster secret proves another ensemble only if the address is not a member's. A
            // member may merely have missed a replacement of the secret.
            Some(ListedServerStatus::OtherSecret) => self.member(name, config).is_none(),
            Some(ListedServerStatus::Own(_) | ListedServerStatus::Nobody) | None => false,
        }
    }

    fn has_not_joined(&self, name: &str, config: &EnsembleConfig) -> bool {
        self.is_absent(name, config) && !self.has_ever_joined(name)
    }

    fn has_left(&self, name: &str, config: &EnsembleConfig) -> bool {
        self.is_absent(name, config) && self.has_ever_joined(name)
    }

    fn is_absent(&self, name: &str, config: &EnsembleConfig) -> bool {
        self.found.get(name) == Some(&ListedServerStatus::Nobody) && self.member(name, config).is_none()
    }

    fn has_ever_joined(&self, name: &str) -> bool {
        self.aliases.contains_key(name) || self.founders.contains(name)
    }
}

/// Probes the servers in `--servers`. Nothing is sent while all of them are members that respond.
pub(super) struct ListedServers {
    results: ProbeResults,
    probes: JoinSet<(String, ListedServerStatus)>,
    probed_at: Option<Instant>,
    rounds: u64,
}

impl ListedServers {
    pub fn new(founding: &EnsembleConfig) -> Self {
        let founders = founding.members.iter().map(|founder| founder.peer.clone()).collect();
        Self {
            results: ProbeResults { founders, ..ProbeResults::default() },
            probes: JoinSet::new(),
            probed_at: None,
            rounds: 0,
        }
    }

    /// The listed servers that belong to another ensemble.
    pub fn in_other_ensembles(&self, replica: &TreeReplica) -> Vec<String> {
        let listed = replica.options.servers.iter();
        listed.filter(|name| self.results.is_in_other_ensemble(name, replica.config())).cloned().collect()
    }

    /// The other servers in `--servers` that have not joined, as far as this server knows.
    pub fn not_joined(&self, replica: &TreeReplica) -> Vec<String> {
        let listed = replica.options.servers.iter();
        listed.filter(|name| self.results.has_not_joined(name, replica.config())).cloned().collect()
    }

    /// Collects the probes' results, and starts the next round of probes if it is due.
    pub fn tick(&mut self, replica: &TreeReplica, health: &HealthReports) {
        while let Some(outcome) = self.probes.try_join_next() {
            let Ok((name, found)) = outcome else { continue };
            self.record(name, found, replica.config());
        }

        let is_due = self.probed_at.is_none_or(|at| at.elapsed() >= PROBE_INTERVAL);
        if is_due && self.probes.is_empty() {
            self.probed_at = Some(Instant::now());
            self.rounds += 1;
            self.begin_probes(replica, health);
        }
    }

    fn record(&mut self, name: String, found: ListedServerStatus, config: &EnsembleConfig) {
        let was_known = self.results.is_in_other_ensemble(&name, config);
        self.results.record(name.clone(), found);

        if !was_known && self.results.is_in_other_ensemble(&name, config) {
            tracing::error!(
                server = name,
                "a server in --servers belongs to another cluster, and clusters never merge; `loggos doctor` \
                 shows the remedy"
            );
        }
    }

    fn begin_probes(&mut self, replica: &TreeReplica, health: &HealthReports) {
        let health = health.current(replica);
        let is_silent = |server: ServerId| {
            let member = health.as_ref().and_then(|health| health.member(server.raw()));
            member.is_some_and(|member| member.silent_ms >= SILENT_MS)
        };

        for name in &replica.options.servers {
            if let Some(server) = self.results.member(name, replica.config())
                && !is_silent(server)
            {
                self.results.record(name.clone(), ListedServerStatus::Own(server));
                continue;
            }
            if self.results.has_left(name, replica.config())
                && !self.rounds.is_multiple_of(FORMER_MEMBER_ROUNDS)
            {
                continue;
            }

            let name = name.clone();
            let trust = replica.trust.clone();
            let ensemble = replica.identity.ensemble;
            self.probes.spawn(async move {
                let found = probe(&trust, &name, ensemble).await;
                (name, found)
            });
        }
    }
}

/// Finds out who responds at `name`. A server with another secret fails the TLS handshake, but announces its
/// secret's id to anybody, and describes itself without TLS if its cluster's security mode is `open`.
async fn probe(trust: &Trust, name: &str, own: EnsembleId) -> ListedServerStatus {
    if let Some(info) = request_info(trust, name).await {
        return ListedServerStatus::of_info(&info, own);
    }

    let Ok(announcement) = announcement_of(name, false).await else { return ListedServerStatus::Nobody };
    if !announcement.is_required
        && !announcement.is_supplied
        && let Some(info) = request_info(&Trust::default(), name).await
    {
        return ListedServerStatus::of_info(&info, own);
    }

    let own_secret_ids = trust.policy().map(|policy| policy.secret.ids()).unwrap_or_default();
    ListedServerStatus::of_announcement(&announcement, &own_secret_ids)
}

async fn request_info(trust: &Trust, name: &str) -> Option<Box<ServerInfo>> {
    match send_request(trust, name, None, &PeerRequest::Info).await {
        Ok((PeerResponse::ServerInfo(info), _)) => Some(info),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::membership::{EnsembleMember, EnsembleRole, VoteProvenance};

    fn lone(name: &str) -> EnsembleConfig {
        EnsembleConfig::founding(vec![EnsembleMember {
            id: ServerId::FIRST,
            role: EnsembleRole::Voter,
            peer: name.to_owned(),
            bulk_port: 0,
            client: String::new(),
            zone: String::new(),
            token: 0,
            standing: VoteProvenance::Ordinary,
        }])
    }

    #[test]
    fn neither_an_empty_server_nor_one_from_before_a_recovery_is_in_another_ensemble() {
        let before_recovery = EnsembleId::new((7 << 64) | 1);
        let own = EnsembleId::new((7 << 64) | (1 << 32) | 1);
        let found =
            |ensemble| ListedServerStatus::of_info(&ServerInfo { ensemble, ..ServerInfo::default() }, own);

        assert_eq!(found(own), ListedServerStatus::Own(ServerId::NONE));
        assert_eq!(found(EnsembleId::NONE), ListedServerStatus::Nobody);
        assert_eq!(found(before_recovery), ListedServerStatus::Nobody);
        assert_eq!(found(EnsembleId::new((8 << 64) | 1)), ListedServerStatus::OtherEnsemble);
    }

    #[test]
    fn a_server_that_joins_with_a_wrong_secret_is_in_no_ensemble() {
        let found = |is_member, id: &str| {
            let announced = SecurityAnnouncement {
                is_member,
                secret_ids: vec![id.to_owned()],
                ..SecurityAnnouncement::default()
            };
            ListedServerStatus::of_announcement(&announced, &["own".to_owned()])
        };

        assert_eq!(found(true, "other"), ListedServerStatus::OtherSecret);
        assert_eq!(found(false, "other"), ListedServerStatus::Nobody);
        assert_eq!(found(true, "own"), ListedServerStatus::Nobody);
    }

    #[test]
    fn only_a_name_that_was_never_a_members_has_not_joined() {
        let config = lone("member:2888");
        let mut results =
            ProbeResults { founders: ["retired:2888".to_owned()].into(), ..ProbeResults::default() };
        results.record("alias:2888".to_owned(), ListedServerStatus::Own(ServerId::FIRST));
        assert!(!results.has_not_joined("absent:2888", &config), "it is not probed yet");

        let names = ["member:2888", "alias:2888", "retired:2888", "absent:2888"];
        for name in names {
            results.record(name.to_owned(), ListedServerStatus::Nobody);
        }
        assert_eq!(names.map(|name| results.has_not_joined(name, &config)), [false, false, false, true]);
        assert_eq!(names.map(|name| results.has_left(name, &config)), [false, false, true, false]);

        for name in names {
            results.record(name.to_owned(), ListedServerStatus::OtherSecret);
        }
        assert_eq!(names.map(|name| results.is_in_other_ensemble(name, &config)), [false, false, true, true]);
    }
}
