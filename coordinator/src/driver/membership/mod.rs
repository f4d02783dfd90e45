//! Passes membership changes to the leader's engine, and detects this server's own removal.
//!
//! | file | job |
//! |---|---|
//! | `promotion_log` | logs why a member has no vote |
//! | `server_list` | memberships as text: ZooKeeper's `server.N=…` lines |
//!
//! A server that was down during its removal never applies the removal, so a server without a leader polls
//! its peers. If a peer has a leader and a membership that has removed this server, the removal is complete,
//! and this server's engine stops.

mod promotion_log;
mod server_list;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use loggos_protocol::zookeeper::{ErrorCode, Id};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::replica::{RECONFIG_DEADLINE, TreeReplica, clocks};
use crate::error::OperatorError;
use crate::paxos::ballot::ServerId;
use crate::paxos::event::{MembershipChangeId, PaxosEvent};
use crate::paxos::membership::{ChangeError, EnsembleConfig, EnsembleMember, MembershipChange, apply_change};
use crate::peer::calls::PeerContacts;
use crate::peer::handshake::{PeerRequest, PeerResponse, ReconfigRequest, ServerInfo};
use crate::peer::listener::PendingRequest;
use crate::peer::send_request;
use crate::tree::CONFIG;
use crate::watches::ConnectionId;
use promotion_log::PromotionLog;
pub(crate) use server_list::{config_text, summary};

/// The most requested membership changes that may wait for their outcome at a time.
const CHANGES_MAX: usize = 64;
/// The interval at which a server without a leader polls its peers. The poll shows whether the server was
/// removed while it was down.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// A peer's response to a request that this server has sent.
pub(super) enum PeerReply {
    /// The leader's response to a client's `reconfig`; `None` if it was lost.
    Reconfig(ConnectionId, Option<PeerResponse>),
    /// The membership and the leader, as reported by the peer at `address`.
    Info { address: String, info: Box<ServerInfo> },
}

/// What a server does after it was removed from the membership, once the ensemble runs without it.
pub(super) enum RemovalAction {
    JoinsAnew,
    /// The server waits to be stopped. An operator has removed it while it ran, probably to shut it down, and
    /// joining again would leave a dead member behind.
    AwaitsStop,
}

/// The client, operator or joining server that waits for the outcome of a membership change.
struct Requester {
    response: oneshot::Sender<PeerResponse>,
    /// A ZooKeeper client gets error codes; an operator or a joining server gets messages.
    is_client: bool,
}

/// Tracks the membership changes that wait for their outcome, and whether this server was removed.
pub(super) struct MembershipManager {
    info: ServerInfo,
    replies: mpsc::Sender<PeerReply>,
    changes: BTreeMap<MembershipChangeId, Requester>,
    last_id: MembershipChangeId,
    removed: bool,
    retired: bool,
    /// Whether this process has ever known a leader.
    has_served: bool,
    polled: Option<Instant>,
    promotion_log: PromotionLog,
}

impl MembershipManager {
    pub fn new(info: ServerInfo, replies: mpsc::Sender<PeerReply>) -> Self {
        Self {
            info,
            replies,
            changes: BTreeMap::new(),
            last_id: MembershipChangeId::default(),
            removed: false,
            retired: false,
            has_served: false,
            polled: None,
            promotion_log: PromotionLog::default(),
        }
    }

    pub const fn boot(&self) -> u64 {
        self.info.boot
    }

    /// Whether this server was removed from the membership. A removed server serves no clients, but may still
    /// vote.
    pub const fn is_removed(&self) -> bool {
        self.removed
    }

    /// Whether this server's removal is complete: the ensemble runs without it, and its engine gets no more
    /// events.
    pub const fn is_retired(&self) -> bool {
        self.retired
    }

    /// Handles a request from a peer or an operator. Returns the event to feed to the engine, if any.
    pub fn on_request(&mut self, replica: &TreeReplica, pending: PendingRequest) -> Option<PaxosEvent> {
        let PendingRequest { request, response } = pending;
        match request {
            PeerRequest::Info => {
                let config = EnsembleConfig::clone(replica.config());
                let leader = replica.view.leader;
                respond(
                    response,
                    PeerResponse::ServerInfo(Box::new(ServerInfo { config, leader, ..self.info.clone() })),
                )
            }
            // These requests never get here: `peer/listener` and `Driver::on_input` answer them.
            PeerRequest::Announcement { .. }
            | PeerRequest::Policy { .. }
            | PeerRequest::Unauthenticated
            | PeerRequest::Resolve { .. } => None,
            PeerRequest::Clock => respond(response, PeerResponse::json(&clocks().wall.raw())),
            PeerRequest::Seed { .. } => {
                respond(response, PeerResponse::Rejected("this server belongs to a coordinator".to_owned()))
            }
            _ if self.removed => respond(
                response,
                PeerResponse::Rejected("this server was removed from the coordinator".to_owned()),
            ),
            PeerRequest::Change(change @ (MembershipChange::Voters(_) | MembershipChange::Amend { .. }))
                if replica.view.leading && swaps_in_unready(replica, &change) =>
            {
                let why = "the new voter doesn't respond or hasn't caught up; see `loggos coordinator status` there";
                respond(response, PeerResponse::Rejected(why.to_owned()))
            }
            PeerRequest::Change(MembershipChange::Join { member })
                if has_responding_namesake(replica, &member) =>
            {
                let why =
                    format!("{} leads the joiner to itself, but that member still responds", member.peer);
                respond(response, PeerResponse::Rejected(why))
            }
            PeerRequest::Change(change) => {
                self.start_change(change, Requester { response, is_client: false })
            }
            _ if !replica.view.leading => respond(response, redirect(replica)),
            PeerRequest::Reconfig(request) => self.start_reconfig(replica, &request, response),
            PeerRequest::Transfer(Some(target)) if !replica.config().may_lead(target) => {
                let why = OperatorError::CannotLead { server: target.raw() }.to_string();
                respond(response, PeerResponse::Rejected(why))
            }
            PeerRequest::Transfer(target) => {
                respond(response, PeerResponse::Done);
                Some(PaxosEvent::Transfer(target))
            }
        }
    }

    /// Sends a client's `reconfig` to the leader, which may be this server. The response comes as a
    /// [`PeerReply`].
    pub fn submit(
        &mut self,
        replica: &TreeReplica,
        connection: ConnectionId,
        leader: String,
        request: ReconfigRequest,
    ) -> Option<PaxosEvent> {
        let identity = replica.identity;
        let replies = self.replies.clone();
        // Ignore a failed send, which only means that the server's main loop has ended.
        let reply = async move |response| drop(replies.send(PeerReply::Reconfig(connection, response)).await);

        if replica.view.leading {
            let (response, receiver) = oneshot::channel();
            tokio::spawn(async move {
                reply(timeout(RECONFIG_DEADLINE, receiver).await.ok().and_then(Result::ok)).await;
            });
            return self.start_reconfig(replica, &request, response);
        }

        let trust = replica.trust.clone();
        tokio::spawn(async move {
            let result = send_request(&trust, &leader, Some(identity), &PeerRequest::Reconfig(request)).await;
            reply(result.ok().map(|(response, _)| response)).await;
        });
        None
    }

    /// Responds to the requester of a membership change that the engine has completed or rejected.
    pub fn on_outcome(
        &mut self,
        replica: &TreeReplica,
        id: MembershipChangeId,
        outcome: Result<(), ChangeError>,
    ) {
        let Some(Requester { response, is_client }) = self.changes.remove(&id) else { return };
        let failed = |code: ErrorCode| PeerResponse::Failed(code.raw());
        let result = match outcome {
            Ok(()) if is_client => PeerResponse::Configured(replica.config_version().raw()),
            Ok(()) => PeerResponse::Done,
            Err(ChangeError::NotLeader { .. }) => redirect(replica),
            Err(ChangeError::InProgress) if is_client => failed(ErrorCode::RECONFIG_IN_PROGRESS),
            Err(ChangeError::NoQuorum) if is_client => failed(ErrorCode::NEW_CONFIG_NO_QUORUM),
            Err(ChangeError::Invalid(why)) if is_client => failed(server_list::invalid(why)),
            Err(error) => PeerResponse::Rejected(error.to_string()),
        };
        respond(response, result);
    }

    /// Checks whether the latest membership has removed this server, and returns true if so.
    pub fn check_removal(&mut self, replica: &TreeReplica) -> bool {
        if replica.config().has_removed(replica.identity.server) {
            self.mark_removed();
        }
        self.removed
    }

    /// On the leader, logs why members have no vote yet. On a server that has had no leader for a while,
    /// polls the peers to learn whether this server was removed or its peers have moved.
    pub fn tick(&mut self, replica: &TreeReplica, calls: &PeerContacts) {
        self.promotion_log.tick(&replica.engine, clocks().at);
        self.has_served |= replica.leaderless.is_none();

        let polled_lately = self.polled.is_some_and(|last| last.elapsed() < POLL_INTERVAL);
        if !replica.is_isolated() || polled_lately || self.retired {
            return;
        }

        self.polled = Some(Instant::now());
        let identity = replica.identity;
        let others = replica.config().members.iter().filter(|member| member.id != identity.server);
        // Poll the addresses in `--servers` and `--join` too. They may lead to servers that have moved or
        // joined while this server was down.
        let named =
            others.map(|member| &member.peer).chain(&replica.options.servers).chain(&replica.options.join);
        for address in named.cloned().chain(calls.addresses()).collect::<BTreeSet<String>>() {
            let trust = replica.trust.clone();
            let replies = self.replies.clone();
            tokio::spawn(async move {
                if let Ok((PeerResponse::ServerInfo(info), _)) =
                    send_request(&trust, &address, Some(identity), &PeerRequest::Info).await
                {
                    drop(replies.send(PeerReply::Info { address, info }).await);
                }
            });
        }
    }

    /// Checks whether the membership that `peer` reports proves that the ensemble runs without this server.
    /// If so, stops this server's part in Paxos, and returns what the server does next.
    pub fn retire_if_removed(&mut self, replica: &TreeReplica, peer: &ServerInfo) -> Option<RemovalAction> {
        let own = replica.identity.server;
        // A peer without a leader may still need this server's vote to complete the removal.
        if peer.leader.is_none() || !peer.config.has_removed(own) || replica.leaderless.is_none() {
            return None;
        }

        self.retired = true;
        self.mark_removed();
        if !self.has_served || peer.config.has_replaced(own) {
            return Some(RemovalAction::JoinsAnew);
        }
        Some(RemovalAction::AwaitsStop)
    }

    fn mark_removed(&mut self) {
        if !self.removed {
            self.removed = true;
            tracing::warn!(
                server = %self.info.server,
                "this server was removed from the coordinator and serves no more ZooKeeper clients. It joins anew without \
                 a vote, at the latest at its next start"
            );
        }
    }

    /// Starts a membership change that this server itself has decided on, so nobody waits for the outcome.
    pub fn start_own_change(&mut self, change: MembershipChange) -> PaxosEvent {
        self.last_id.0 += 1;
        PaxosEvent::Reconfigure { id: self.last_id, change }
    }

    fn start_reconfig(
        &mut self,
        replica: &TreeReplica,
        request: &ReconfigRequest,
        response: oneshot::Sender<PeerResponse>,
    ) -> Option<PaxosEvent> {
        match validate(replica, request) {
            Ok(change) => self.start_change(change, Requester { response, is_client: true }),
            Err(code) => respond(response, PeerResponse::Failed(code.raw())),
        }
    }

    fn start_change(&mut self, change: MembershipChange, requester: Requester) -> Option<PaxosEvent> {
        if self.changes.len() >= CHANGES_MAX {
            return respond(
                requester.response,
                PeerResponse::Rejected("too many changes are under way".to_owned()),
            );
        }

        self.last_id.0 += 1;
        self.changes.insert(self.last_id, requester);
        Some(PaxosEvent::Reconfigure { id: self.last_id, change })
    }
}

/// Responds without involving the engine. The caller may have stopped waiting.
fn respond(to: oneshot::Sender<PeerResponse>, response: PeerResponse) -> Option<PaxosEvent> {
    drop(to.send(response));
    None
}

fn redirect(replica: &TreeReplica) -> PeerResponse {
    PeerResponse::Redirect(replica.leader().map(|member| member.peer.clone()).unwrap_or_default())
}

/// Validates a client's `reconfig`, and returns the membership change that it requests. The checks run in
/// ZooKeeper's order, so that the same error code results.
fn validate(replica: &TreeReplica, request: &ReconfigRequest) -> Result<MembershipChange, ErrorCode> {
    if replica.engine.is_changing() {
        return Err(ErrorCode::RECONFIG_IN_PROGRESS);
    }
    if request.version != -1 && request.version != replica.config_version().raw() {
        return Err(ErrorCode::BAD_VERSION);
    }

    let roles = server_list::roles(request, replica.config())?;
    let ids: Vec<Id> = request.identities.iter().cloned().map(|(scheme, id)| Id { scheme, id }).collect();
    replica.tree.may_write(CONFIG, &ids)?;
    Ok(MembershipChange::Roles(roles))
}

/// Whether a member at the joiner's address still responds, so that the joiner would replace a live server. A
/// stale DNS entry or a cloned `/etc/hosts` can cause that.
fn has_responding_namesake(replica: &TreeReplica, joiner: &EnsembleMember) -> bool {
    let responding = replica.engine.members_within(clocks().at, u64::MAX);
    let mut namesakes = replica.config().members.iter().filter(|member| member.peer == joiner.peer);
    namesakes.any(|member| member.token != joiner.token && responding.contains(&member.id))
}

/// Whether `change` would take the vote from a voter that responds and has caught up, and give a vote to a
/// server that is silent or lags.
fn swaps_in_unready(replica: &TreeReplica, change: &MembershipChange) -> bool {
    // Let an invalid change pass here, because the Paxos engine rejects it later with a more precise reason.
    let Ok(next) = apply_change(replica.config(), change) else { return false };
    let voters = next.voters();

    let config = replica.config();
    let live = replica.engine.live_members(clocks().at);
    let is_unready = |id: &ServerId| config.role(*id).is_some_and(|role| !role.votes()) && !live.contains(id);
    config.voters().difference(&voters).any(|id| live.contains(id)) && voters.iter().any(is_unready)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::membership::EnsembleRole;

    #[test]
    fn a_membership_from_before_a_server_came_does_not_remove_it() {
        let member = |id: u16| EnsembleMember {
            id: ServerId::new(id),
            role: EnsembleRole::Voter,
            peer: String::new(),
            bulk_port: 0,
            client: String::new(),
            zone: String::new(),
            token: 0,
            standing: Default::default(),
        };
        let before = EnsembleConfig::founding(vec![member(1), member(2), member(3)]);
        let with = EnsembleConfig::founding(vec![member(1), member(2), member(3), member(4)]);
        let after = EnsembleConfig { members: before.members.clone(), next_id: with.next_id };
        let four = ServerId::new(4);
        assert!(!before.has_removed(four) && !with.has_removed(four));
        assert!(after.has_removed(four) && !after.has_removed(ServerId::new(1)));
    }
}
