//! Membership changes on their way through the leader, and the detection of this server's own removal.
//!
//! | file | job |
//! |---|---|
//! | `promotion_log` | logs why a member has no vote |
//! | `server_list` | memberships as text: ZooKeeper's `server.N=…` lines |
//!
//! A server that was away during its removal never applies it, so a server without a leader polls its peers.
//! Ids are assigned once and in ascending order: a membership that lacks this server and has assigned a
//! higher id has removed it. If the peer that reports it also has a leader, the removal is complete and this
//! server's engine stops.

mod promotion_log;
mod server_list;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use loggos_protocol::zookeeper::{ErrorCode, Id};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::replica::{RECONFIG_DEADLINE, Replica, clocks};
use crate::paxos::ballot::ServerId;
use crate::paxos::event::{Event, RequestId};
use crate::paxos::membership::{Change, ChangeError, Config, apply_change};
use crate::peer::handshake::{PeerRequest, PeerResponse, ReconfigRequest, ServerInfo};
use crate::peer::listener::PendingRequest;
use crate::peer::send_request;
use crate::tree::CONFIG;
use crate::watches::ConnectionId;
use promotion_log::PromotionLog;
pub(crate) use server_list::{config_text, role_name, summary};

/// The most changes that may wait for their outcome.
const CHANGES_MAX: usize = 64;
/// The interval at which a server without a leader polls its peers.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The response to a request of this server.
pub(super) enum PeerReply {
    /// The leader's response to a client's `reconfig`; `None` if it was lost.
    Reconfig(ConnectionId, Option<PeerResponse>),
    /// A peer's view of the ensemble.
    Info(Box<ServerInfo>),
}

/// The caller that waits for a change.
struct Requester {
    response: oneshot::Sender<PeerResponse>,
    /// A ZooKeeper client gets error codes; an operator or a joining server gets messages.
    is_client: bool,
}

/// The owner of pending changes and of this server's removal.
pub(super) struct Membership {
    info: ServerInfo,
    replies: mpsc::Sender<PeerReply>,
    changes: BTreeMap<RequestId, Requester>,
    last_id: RequestId,
    removed: bool,
    retired: bool,
    polled: Option<Instant>,
    promotion_log: PromotionLog,
}

impl Membership {
    pub fn new(info: ServerInfo, replies: mpsc::Sender<PeerReply>) -> Self {
        let (changes, last_id, promotion_log) = Default::default();
        Self { info, replies, changes, last_id, removed: false, retired: false, polled: None, promotion_log }
    }

    /// Whether this server was removed. It serves no clients then, but may still vote.
    pub const fn is_removed(&self) -> bool {
        self.removed
    }

    /// Whether the ensemble runs without this server, whose engine gets no more events.
    pub const fn is_retired(&self) -> bool {
        self.retired
    }

    /// Handles a request of a peer or an operator, and returns the event that the engine needs for it.
    pub fn on_request(&mut self, replica: &Replica, pending: PendingRequest) -> Option<Event> {
        let PendingRequest { request, response } = pending;
        match request {
            PeerRequest::Info => {
                let (config, leader) = (Config::clone(replica.config()), replica.view.leader);
                respond(
                    response,
                    PeerResponse::ServerInfo(Box::new(ServerInfo { config, leader, ..self.info.clone() })),
                )
            }
            // The listener and the driver handle these.
            PeerRequest::Announcement { .. } | PeerRequest::Policy { .. } | PeerRequest::Unauthenticated => {
                None
            }
            PeerRequest::Clock => respond(response, PeerResponse::json(&clocks().wall.raw())),
            PeerRequest::Seed { .. } => {
                respond(response, PeerResponse::Rejected("this server belongs to an ensemble".to_owned()))
            }
            _ if self.removed => respond(
                response,
                PeerResponse::Rejected("this server was removed from its ensemble".to_owned()),
            ),
            PeerRequest::Change(change @ (Change::Voters(_) | Change::Amend { .. }))
                if replica.view.leading && swaps_in_unready(replica, &change) =>
            {
                let why = "the new voter doesn't respond or hasn't caught up; see `loggos coordinator status` there";
                respond(response, PeerResponse::Rejected(why.to_owned()))
            }
            PeerRequest::Change(change) => {
                self.start_change(change, Requester { response, is_client: false })
            }
            _ if !replica.view.leading => respond(response, redirect(replica)),
            PeerRequest::Reconfig(request) => self.start_reconfig(replica, &request, response),
            PeerRequest::Transfer(Some(target)) if !replica.config().may_lead(target) => {
                let why = format!("server {target} can't lead: only a voter that holds the tree can");
                respond(response, PeerResponse::Rejected(why))
            }
            PeerRequest::Transfer(target) => {
                respond(response, PeerResponse::Done);
                Some(Event::Transfer(target))
            }
        }
    }

    /// Sends a client's `reconfig` to the leader, which may be this server. The response comes as a
    /// [`PeerReply`].
    pub fn submit(
        &mut self,
        replica: &Replica,
        connection: ConnectionId,
        leader: String,
        request: ReconfigRequest,
    ) -> Option<Event> {
        let (identity, replies) = (replica.identity, self.replies.clone());
        // Sending fails only after the driver has ended.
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

    /// The engine has finished or rejected a change.
    pub fn on_outcome(&mut self, replica: &Replica, id: RequestId, outcome: Result<(), ChangeError>) {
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

    /// Looks for this server in the latest membership. True if it was removed.
    pub fn check_removal(&mut self, replica: &Replica) -> bool {
        if removes(replica.config(), replica.identity.server) {
            self.mark_removed();
        }
        self.removed
    }

    /// Logs overdue promotions, and polls the peers while this server is isolated.
    pub fn tick(&mut self, replica: &Replica) {
        self.promotion_log.tick(&replica.engine, clocks().at);
        let polled_lately = self.polled.is_some_and(|last| last.elapsed() < POLL_INTERVAL);
        if !replica.is_isolated() || polled_lately || self.retired {
            return;
        }
        self.polled = Some(Instant::now());
        let identity = replica.identity;
        for member in replica.config().members.iter().filter(|member| member.id != identity.server) {
            let (trust, peer, replies) = (replica.trust.clone(), member.peer.clone(), self.replies.clone());
            tokio::spawn(async move {
                if let Ok((PeerResponse::ServerInfo(info), _)) =
                    send_request(&trust, &peer, Some(identity), &PeerRequest::Info).await
                {
                    drop(replies.send(PeerReply::Info(info)).await);
                }
            });
        }
    }

    /// Retires this server if a peer's view proves that its removal is complete. True if it is retired.
    pub fn retire_if_removed(&mut self, replica: &Replica, peer: &ServerInfo) -> bool {
        let own = replica.identity;
        // A peer without a leader may still need this server's vote to complete the removal.
        let complete =
            peer.ensemble == own.ensemble && !peer.leader.is_none() && removes(&peer.config, own.server);
        if complete && replica.leaderless.is_some() {
            self.retired = true;
            self.mark_removed();
        }
        self.retired
    }

    fn mark_removed(&mut self) {
        if !std::mem::replace(&mut self.removed, true) {
            tracing::error!(
                server = %self.info.server,
                "this server was removed from its ensemble and serves no more clients. Stop it once the removal is \
                 complete; to join again, start it on an empty directory"
            );
        }
    }

    fn start_reconfig(
        &mut self,
        replica: &Replica,
        request: &ReconfigRequest,
        response: oneshot::Sender<PeerResponse>,
    ) -> Option<Event> {
        match validate(replica, request) {
            Ok(change) => self.start_change(change, Requester { response, is_client: true }),
            Err(code) => respond(response, PeerResponse::Failed(code.raw())),
        }
    }

    fn start_change(&mut self, change: Change, requester: Requester) -> Option<Event> {
        if self.changes.len() >= CHANGES_MAX {
            return respond(
                requester.response,
                PeerResponse::Rejected("too many changes are under way".to_owned()),
            );
        }
        self.last_id.0 += 1;
        self.changes.insert(self.last_id, requester);
        Some(Event::Reconfigure { id: self.last_id, change })
    }
}

/// Responds without involving the engine. The caller may have stopped waiting.
fn respond(to: oneshot::Sender<PeerResponse>, response: PeerResponse) -> Option<Event> {
    drop(to.send(response));
    None
}

fn redirect(replica: &Replica) -> PeerResponse {
    PeerResponse::Redirect(replica.leader().map(|member| member.peer.clone()).unwrap_or_default())
}

/// The change that a `reconfig` requests. The checks are in ZooKeeper's order.
fn validate(replica: &Replica, request: &ReconfigRequest) -> Result<Change, ErrorCode> {
    if replica.engine.is_changing() {
        return Err(ErrorCode::RECONFIG_IN_PROGRESS);
    }
    if request.version != -1 && request.version != replica.config_version().raw() {
        return Err(ErrorCode::BAD_VERSION);
    }
    let roles = server_list::roles(request, replica.config())?;
    let ids: Vec<Id> = request.identities.iter().cloned().map(|(scheme, id)| Id { scheme, id }).collect();
    replica.tree.may_write(CONFIG, &ids)?;
    Ok(Change::Roles(roles))
}

/// Whether a live voter would be replaced by a server that is not live.
fn swaps_in_unready(replica: &Replica, change: &Change) -> bool {
    // The engine rejects an invalid change, with the reason.
    let Ok(next) = apply_change(replica.config(), change) else { return false };
    let voters = next.voters();

    let (config, live) = (replica.config(), replica.engine.live_members(clocks().at));
    let is_unready = |id: &ServerId| config.role(*id).is_some_and(|role| !role.votes()) && !live.contains(id);
    config.voters().difference(&voters).any(|id| live.contains(id)) && voters.iter().any(is_unready)
}

/// Whether `server` was a member before `config`, and is none in it.
fn removes(config: &Config, server: ServerId) -> bool {
    config.member(server).is_none() && config.next_id > server
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::membership::{Member, Role};

    #[test]
    fn a_membership_from_before_a_server_came_does_not_remove_it() {
        let member = |id: u16| Member {
            id: ServerId::new(id),
            role: Role::Voter,
            peer: String::new(),
            bulk_port: 0,
            client: String::new(),
            zone: String::new(),
            token: 0,
        };
        let before = Config::founding(vec![member(1), member(2), member(3)]);
        let with = Config::founding(vec![member(1), member(2), member(3), member(4)]);
        let after = Config { members: before.members.clone(), next_id: with.next_id };
        let four = ServerId::new(4);
        assert!(!removes(&before, four) && !removes(&with, four));
        assert!(removes(&after, four) && !removes(&after, ServerId::new(1)));
    }
}
