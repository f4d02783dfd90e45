//! The status of a server and its ensemble, as operators see it.

use std::collections::BTreeMap;

use bytes::Bytes;
use loggos_protocol::network::NetworkProblem;
use loggos_protocol::registry::path::BROKER_SERVERS;
use serde::Serialize;

use super::Driver;
use crate::health::EnsembleHealth;
use crate::mode::ServerMode;
use crate::paxos::membership::{EnsembleMember, EnsembleRole, VoteProvenance};
use crate::tree::Tree;

#[derive(Clone, Debug, Serialize)]
pub struct MemberStatus {
    pub server: u16,
    pub role: EnsembleRole,
    pub leader: bool,
    pub peer: String,
    pub bulk_port: u16,
    /// The member's client address; empty for a witness, which only votes and serves no clients.
    pub client: String,
    /// The member's zone, or empty.
    pub zone: String,
    /// The id of the broker that last ran in the same process as the server at this member's peer address.
    pub broker: Option<i32>,
    /// Whether an operator has removed this server under a former id, so that it isn't promoted
    /// automatically.
    pub dismissed: bool,
}

impl MemberStatus {
    /// Whether the member counts towards a quorum.
    pub fn votes(&self) -> bool {
        self.role.votes()
    }
}

/// The status of a server and its ensemble, as that server sees it.
#[derive(Clone, Debug, Serialize)]
pub struct EnsembleStatus {
    #[serde(rename = "cell")]
    pub ensemble: String,
    /// The id of the brokers' cluster, if this server's tree has one.
    #[serde(skip)]
    pub cluster_id: Option<String>,
    pub server: u16,
    pub mode: ServerMode,
    /// The leader's id; 0 if none is known.
    pub leader: u16,
    /// The leader's client address.
    pub leader_client: String,
    /// The leader's ballot, as `round.server_id`.
    pub ballot: String,
    /// The remaining time of this server's leader lease; 0 if this server doesn't lead.
    pub lease_left_ms: u64,
    /// The measured network round trip between the servers, which this server adds to its election and resend
    /// timeouts; 0 on a fast network.
    pub round_trip_ms: u64,
    /// The last slot applied here.
    pub applied: u64,
    /// The last slot that was deleted from this server's log, because a snapshot covers it.
    pub log_floor: u64,
    /// The newest zxid here.
    pub zxid: i64,
    /// Whether votes may have been lost on this disk, and are not yet restored from the other servers.
    pub uncertain: bool,
    /// The number of Paxos votes (accepted proposals) that this server still holds. A witness, which has no
    /// log, keeps each vote until all voters with a tree have the value, so its count grows while one of them
    /// is down.
    pub votes_kept: usize,
    pub connections: usize,
    /// Sessions of the whole ensemble.
    pub sessions: usize,
    /// All members, ordered by id.
    pub members: Vec<MemberStatus>,
    /// Whether a membership change is in progress, so that a majority of the previous voters is still needed.
    /// A witness (a voter without a tree) applies no log, so it can't tell, and reports only its own removal.
    pub reconfiguring: bool,
    /// Whether this server has a leader, and has caught up with it.
    pub in_sync: bool,
    /// The leader's view of the members; `None` without a leader, or if the leader's version sends no report.
    pub health: Option<EnsembleHealth>,
    /// The entries of this server's `--servers` that belong to another ensemble.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub in_other_ensembles: Vec<String>,
    /// The entries of `--servers` that have not joined any ensemble.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub not_joined: Vec<String>,
    /// The closed ports and slow DNS lookups that members report, by the id of the reporting member.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub network_problems: BTreeMap<u16, Vec<NetworkProblem>>,
}

impl Driver {
    /// The server's mode, in ZooKeeper's terms.
    pub(super) fn mode(&self) -> ServerMode {
        let replica = &self.replica;
        let needs_former_voters = replica.leaderless.is_some() && replica.engine.is_changing();
        match replica.config().role(replica.identity.server) {
            _ if self.membership.is_removed() => ServerMode::Removed,
            Some(role) if !role.holds_state() && replica.leaderless.is_none() => ServerMode::Witness,
            _ if replica.config().members.len() <= 1 && !needs_former_voters => ServerMode::Standalone,
            _ if replica.leaderless.is_some() && replica.options.read_only => ServerMode::ReadOnly,
            _ if replica.leaderless.is_some() => ServerMode::Looking,
            _ if replica.view.leading => ServerMode::Leader,
            Some(EnsembleRole::Learner) => ServerMode::Observer,
            _ => ServerMode::Follower,
        }
    }

    pub(super) fn status(&self) -> EnsembleStatus {
        let replica = &self.replica;
        let engine = self.replica.engine.status();
        let lease_left = replica.lease_left().unwrap_or_default();
        let brokers = brokers_by_name(&replica.tree);
        let member = |member: &EnsembleMember| MemberStatus {
            server: member.id.raw(),
            role: member.role,
            leader: member.id == replica.view.leader,
            peer: member.peer.clone(),
            bulk_port: member.bulk_port,
            client: member.client.clone(),
            zone: member.zone.clone(),
            broker: brokers.get(member.peer.as_bytes()).copied(),
            dismissed: member.standing == VoteProvenance::Dismissed,
        };

        EnsembleStatus {
            ensemble: replica.identity.ensemble.to_string(),
            cluster_id: replica.tree.cluster_id(),
            server: replica.identity.server.raw(),
            mode: self.mode(),
            leader: replica.view.leader.raw(),
            leader_client: replica.leader().map(|leader| leader.client.clone()).unwrap_or_default(),
            ballot: replica.view.ballot.to_string(),
            lease_left_ms: u64::try_from(lease_left.as_millis()).unwrap_or(u64::MAX),
            round_trip_ms: u64::try_from(engine.round_trip.as_millis()).unwrap_or(u64::MAX),
            applied: replica.applied.raw(),
            log_floor: engine.floor.raw(),
            zxid: replica.tree.zxid().raw(),
            uncertain: engine.uncertain,
            votes_kept: engine.votes_kept,
            connections: self.clients.count(),
            sessions: replica.tree.session_count(),
            members: replica.config().members.iter().map(member).collect(),
            // A server that was removed reports the change as in progress until a peer has shown that it has
            // a leader, and a membership without this server. Until then this server's vote may be needed.
            reconfiguring: !self.membership.is_retired()
                && (self.membership.is_removed()
                    || (!self.storage.is_stateless() && replica.engine.is_changing())),
            in_sync: self.health.is_in_sync(replica),
            health: self.health.current(replica),
            in_other_ensembles: self.listed_servers.in_other_ensembles(replica),
            not_joined: self.listed_servers.not_joined(replica),
            network_problems: self.network.all(replica.identity.server),
        }
    }
}

fn brokers_by_name(tree: &Tree) -> BTreeMap<Bytes, i32> {
    let ids = tree.children(BROKER_SERVERS, &[]).map(|(ids, _)| ids).unwrap_or_default();
    ids.iter()
        .filter_map(|id| Some((tree.data(&format!("{BROKER_SERVERS}/{id}"))?, id.parse().ok()?)))
        .collect()
}
