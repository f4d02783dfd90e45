//! Processes each client's requests, and responds in the order of arrival. A read waits for the earlier
//! writes of the same client, but not for other clients' writes. Pings bypass the order.

use std::time::Instant;

use loggos_budget::Permit;
use loggos_protocol::ids::Zxid;
use loggos_protocol::registry::policy_path::{POLICY, POLICY_IN_FORCE};
use loggos_protocol::zookeeper::broker_session::TIMEOUT_MIN;
use loggos_protocol::zookeeper::code::{XID_AUTH, XID_PING, op};
use loggos_protocol::zookeeper::reply::encode_notification;
use loggos_protocol::zookeeper::{ErrorCode, Reply, Request, Stat};
use loggos_trust::PeerTls;

use super::client::{
    ConnectionStage, OutstandingRequest, OutstandingRequestState, ReplyContext, RequestResult,
    ZkClientConnection,
};
use super::{ClientWork, TreeReplica, ZkClientConnections};
use crate::client_log::ClientProblem;
use crate::ledger;
use crate::metrics;
use crate::tree::AppliedEntry;
use crate::watches::ConnectionId;
use crate::wire::request::{self, ClassifiedRequest, IncomingZkRequest, TreeReader, WriteRules};

/// With at least this many connections, a ping gets no immediate TCP ACK. The ACK travels with the ping's
/// response, which saves a packet.
const MANY_CLIENTS: usize = 1000;

impl ZkClientConnections {
    /// Keeps alive the session of a client whose socket isn't being read, because the memory budget for
    /// requests is used up. The client's pings can't arrive meanwhile.
    pub fn on_queued(&mut self, replica: &TreeReplica, connection: ConnectionId) {
        let Some(client) = self.connections.get(&connection) else { return };
        self.heard.insert(connection);
        if matches!(client.stage, ConnectionStage::Open) && client.login.keeps_session_alive(replica) {
            self.outputs.push_back(ClientWork::Touch(client.session));
        }
    }

    pub fn on_request(
        &mut self,
        replica: &TreeReplica,
        connection: ConnectionId,
        arrival: IncomingZkRequest,
    ) {
        if self.connections.len() < MANY_CLIENTS || !matches!(arrival.request, Ok(Request::Ping)) {
            self.heard.insert(connection);
        }

        let Some(client) = self.connections.get_mut(&connection) else { return };
        if let Some(delayed) = self.delayed.get_mut(&connection) {
            delayed.later.push(arrival);
            return;
        }
        match &mut client.stage {
            ConnectionStage::Open | ConnectionStage::ReadOnly => {}
            ConnectionStage::Opening(handshake) => {
                handshake.early.push(arrival);
                return;
            }
            ConnectionStage::Reconfiguring if matches!(arrival.request, Ok(Request::Ping)) => {}
            ConnectionStage::Reconfiguring => {
                self.hold(connection, arrival);
                return;
            }
            ConnectionStage::Closing => return,
        }

        client.received += 1;
        let IncomingZkRequest { header, mut request, at, permit } = arrival;
        let call = ReplyContext { xid: header.xid, op: header.op, at };
        let session = client.session;
        let read_only = client.is_read_only();
        let request = match client.login.authorize(replica, &mut request) {
            Ok(()) => request::classify(
                call.op,
                request,
                session,
                client.stamp,
                write_rules(replica),
                &client.login.ids,
            ),
            Err(reason) => {
                self.log.report(client.peer, &reason);
                ClassifiedRequest::Rejected { code: ErrorCode::NO_AUTH, last: false }
            }
        };

        if !matches!(request, ClassifiedRequest::Ping)
            && !read_only
            && client.login.keeps_session_alive(replica)
        {
            self.outputs.push_back(ClientWork::Touch(session));
        }
        self.dispatch(replica, connection, call, request, permit);
    }

    /// Starts to process a client's decoded request, after the authorization check: proposes a write, queues
    /// a read, or prepares an error reply.
    fn dispatch(
        &mut self,
        replica: &TreeReplica,
        connection: ConnectionId,
        call: ReplyContext,
        request: ClassifiedRequest,
        permit: Option<Permit>,
    ) {
        let Some(client) = self.connections.get_mut(&connection) else { return };
        let read_only = client.is_read_only();
        let is_login = matches!(request, ClassifiedRequest::Auth { .. } | ClassifiedRequest::Sasl(_));
        let reject = |code| (OutstandingRequestState::Decided(Err(code)), false);

        let (state, last) = match request {
            ClassifiedRequest::Ping => {
                self.on_ping(replica, connection, call);
                return;
            }
            ClassifiedRequest::Command { last: true, .. } if read_only => {
                (OutstandingRequestState::Decided(Ok(Reply::Empty)), true)
            }
            ClassifiedRequest::Command { .. }
            | ClassifiedRequest::Reconfig(_)
            | ClassifiedRequest::Read(Request::Sync { .. })
                if read_only =>
            {
                reject(ErrorCode::NOT_READ_ONLY)
            }
            ClassifiedRequest::Command { entry, shape, last } => {
                client.stamp.number += 1;
                // Serve the client's earlier reads that were postponed for lack of time first, because they
                // must not see this later write.
                if client.is_deferred {
                    while self.respond_to_next(replica, connection) {}
                }
                self.propose(connection, entry);
                (OutstandingRequestState::Proposed(shape), last)
            }
            ClassifiedRequest::Reconfig(_) if !replica.options.reconfig => {
                reject(ErrorCode::RECONFIG_DISABLED)
            }
            // Reject `reconfig` on a standalone server, with the error that a standalone ZooKeeper returns.
            ClassifiedRequest::Reconfig(_) if replica.config().members.len() <= 1 => {
                reject(ErrorCode::UNIMPLEMENTED)
            }
            ClassifiedRequest::Reconfig(request) => {
                self.start_reconfig(replica, connection, call, request);
                return;
            }
            ClassifiedRequest::Auth { scheme, auth } => {
                let outcome = client.login.add_auth(replica, &scheme, &auth);
                self.after_login(replica, connection, scheme, outcome)
            }
            ClassifiedRequest::Sasl(token) => {
                let outcome = client.login.sasl(replica, &token);
                self.after_login(replica, connection, "sasl".to_owned(), outcome)
            }
            ClassifiedRequest::Read(Request::Sync { path }) => (
                OutstandingRequestState::Sync { id: self.request_barrier(connection), path, reached: false },
                false,
            ),
            ClassifiedRequest::Read(request) => (begin_read(replica, client, request), false),
            ClassifiedRequest::Malformed => {
                self.log.report(client.peer, &ClientProblem::Unreadable);
                self.disconnect(connection);
                return;
            }
            ClassifiedRequest::Rejected { code, last: false } => reject(code),
            ClassifiedRequest::Rejected { code, last: true } => {
                self.log.report(client.peer, &ClientProblem::Operation { code: call.op });
                (OutstandingRequestState::Decided(Err(code)), true)
            }
        };

        let pending = OutstandingRequest { call, state, last, _permit: permit };
        if is_login {
            self.respond_to_login(replica, connection, pending);
        } else {
            self.respond_in_turn(replica, connection, pending);
        }
    }

    fn on_ping(&mut self, replica: &TreeReplica, connection: ConnectionId, call: ReplyContext) {
        let Some(client) = self.connections.get_mut(&connection) else { return };
        if client.is_read_only() {
            client.reply(call, replica.tree.zxid(), &Ok(Reply::Empty));
            self.dirty.insert(connection);
        } else if client.login.keeps_session_alive(replica) {
            self.outputs.push_back(ClientWork::Ping { connection, session: client.session, at: call.at });
        } else {
            // The client has resumed a session but not logged in yet, and may have sent the ping ahead of its
            // login. A ping's response promises the session a full timeout, so the response waits until the
            // login.
            client.early_pings.push(call.at);
        }
    }

    /// Handles the `outcome` of an `addauth` or SASL request. Returns the reply, and whether the connection
    /// closes after that reply. After a success, also handles the pings that waited for the login.
    fn after_login(
        &mut self,
        replica: &TreeReplica,
        connection: ConnectionId,
        scheme: String,
        outcome: RequestResult,
    ) -> (OutstandingRequestState, bool) {
        let has_failed = outcome.is_err();
        let Some(client) = self.connections.get_mut(&connection) else {
            return (OutstandingRequestState::Decided(outcome), has_failed);
        };

        if has_failed {
            self.statistics.auth_failures += 1;
            self.log.report(client.peer, &ClientProblem::Credentials { scheme });
        } else if !client.is_read_only() && client.login.keeps_session_alive(replica) {
            let session = client.session;
            self.outputs.push_back(ClientWork::Touch(session));
            for at in client.early_pings.drain(..) {
                self.outputs.push_back(ClientWork::Ping { connection, session, at });
            }
        }
        (OutstandingRequestState::Decided(outcome), has_failed)
    }

    /// Responds to a ping that arrived at `at`, now that the leader has confirmed that it has extended the
    /// session.
    pub fn respond_to_ping(&mut self, replica: &TreeReplica, connection: ConnectionId, at: Instant) {
        let call = ReplyContext { xid: XID_PING, op: op::PING, at };
        let state = OutstandingRequestState::Decided(Ok(Reply::Empty));
        self.respond(replica, connection, OutstandingRequest { call, state, last: false, _permit: None });
    }

    /// Completes a client's oldest write, which was just applied. The reply may still have to wait for an
    /// earlier `sync`.
    ///
    /// Acknowledging the write is safe: only chosen entries are applied, and a majority has those on disk.
    /// The outcome belongs to the first proposed request, because the tree applies a connection's entries in
    /// order.
    pub(super) fn on_write_applied(
        &mut self,
        replica: &TreeReplica,
        connection: ConnectionId,
        applied: AppliedEntry,
    ) {
        self.pop_applied(connection);
        let Some(client) = self.connections.get_mut(&connection) else { return };
        if let Some(path) = applied.over_quota {
            self.log.report(client.peer, &ClientProblem::OverQuota { path });
        }

        for pending in &mut client.pending {
            if let OutstandingRequestState::Proposed(shape) = &pending.state {
                pending.state =
                    OutstandingRequestState::Applied(request::write_reply(shape, applied.outcome));
                self.respond_to_ready(replica, connection);
                return;
            }
        }
    }

    /// Responds to a client's pending requests in order, until a request isn't ready or this iteration of the
    /// main loop has no time left for reads.
    pub(super) fn respond_to_ready(&mut self, replica: &TreeReplica, connection: ConnectionId) {
        while let Some(client) = self.connections.get(&connection)
            && let Some(next) = client.pending.front().filter(|next| next.is_ready())
        {
            // A read may be postponed if the main loop is short of time, but not while a later write of the
            // same client is in progress: the read would then see that write.
            let may_wait =
                matches!(next.state, OutstandingRequestState::Read(_)) && client.unapplied.is_empty();
            if may_wait && !client.is_broker && !self.has_time() {
                self.defer(connection);
                return;
            }
            self.respond_to_next(replica, connection);
        }

        self.submit_reconfig(replica, connection);
    }

    /// Responds to a client's oldest request, if it is ready.
    fn respond_to_next(&mut self, replica: &TreeReplica, connection: ConnectionId) -> bool {
        let Some(client) = self.connections.get_mut(&connection) else { return false };
        let Some(next) = client.pending.pop_front_if(|next| next.is_ready()) else { return false };
        self.respond(replica, connection, next);
        true
    }

    fn defer(&mut self, connection: ConnectionId) {
        if let Some(client) = self.connections.get_mut(&connection)
            && !client.is_deferred
        {
            client.is_deferred = true;
            self.deferred.push_back(connection);
        }
    }

    /// Serves the client whose reads were postponed first, when an earlier iteration of the main loop ran out
    /// of time.
    pub fn resume_deferred(&mut self, replica: &TreeReplica) {
        let Some(connection) = self.deferred.pop_front() else { return };
        if let Some(client) = self.connections.get_mut(&connection) {
            client.is_deferred = false;
            self.respond_to_ready(replica, connection);
        }
    }

    pub(super) fn respond_in_turn(
        &mut self,
        replica: &TreeReplica,
        connection: ConnectionId,
        pending: OutstandingRequest,
    ) {
        let Some(client) = self.connections.get_mut(&connection) else { return };
        if pending.last {
            client.stage = ConnectionStage::Closing;
        }
        if client.pending.is_empty() && pending.is_ready() {
            self.respond(replica, connection, pending);
        } else {
            client.pending.push_back(pending);
        }
    }

    /// Queues the reply to a request that is ready.
    pub(super) fn respond(
        &mut self,
        replica: &TreeReplica,
        connection: ConnectionId,
        pending: OutstandingRequest,
    ) {
        let Some(client) = self.connections.get_mut(&connection) else { return };
        let OutstandingRequest { call, state, last, _permit } = pending;
        let is_write = matches!(state, OutstandingRequestState::Applied(_));
        let is_read = matches!(state, OutstandingRequestState::Read(_));
        let zxid = match state {
            OutstandingRequestState::Decided(_) if call.xid == XID_AUTH => Zxid::new(0),
            OutstandingRequestState::Decided(Err(ErrorCode::UNIMPLEMENTED)) => Zxid::new(-1),
            _ => replica.tree.zxid(),
        };

        let outcome = match state {
            OutstandingRequestState::Proposed(_) => {
                unreachable!("a write gets its response only after it is applied")
            }
            OutstandingRequestState::Applied(outcome) | OutstandingRequestState::Decided(outcome) => outcome,
            OutstandingRequestState::Sync { path, .. } => Ok(Reply::Path(path)),
            OutstandingRequestState::Read(request) => {
                let mut reader = TreeReader {
                    tree: &replica.tree,
                    watches: &mut self.watches,
                    connection,
                    session: client.session,
                    ids: &client.login.ids,
                    missed: Vec::new(),
                };
                let outcome = reader.read(request);
                metrics::NOTIFICATIONS.increment(reader.missed.len() as u64);
                for event in reader.missed {
                    // These are the watch events that the client missed while it was disconnected, found by
                    // `setWatches`. Their zxids are unknown, so send -1.
                    client.outbox.queue(|out| encode_notification(out, Zxid::new(-1), &event));
                }
                outcome
            }
        };

        let bytes = client.reply(call, zxid, &outcome);
        if is_read && let Some(reason) = ClientProblem::of_response(bytes) {
            self.log.report(client.peer, &reason);
        }
        self.statistics.record(is_write, call.at, bytes);
        self.dirty.insert(connection);
        if last {
            client.close();
        }
    }
}

fn write_rules(replica: &TreeReplica) -> WriteRules {
    // Allow the `sasl` and `x509` ACL schemes only once every server knows them. Versions that don't know
    // them have no TLS between servers either, so mandatory peer TLS proves that no such version runs.
    let login_schemes = replica.trust.peer_tls() == PeerTls::Required;
    let entry_bytes_max = ledger::entry_bytes_max(replica.options.ledger_file_bytes);
    WriteRules { quotas_bind: replica.options.enforce_quota, login_schemes, entry_bytes_max }
}

/// Starts a read. Two virtual nodes, the security policy in force and the minimum session timeout, are
/// answered from this server's own state instead of the tree.
fn begin_read(
    replica: &TreeReplica,
    client: &ZkClientConnection,
    request: Request,
) -> OutstandingRequestState {
    match request {
        Request::GetData { path, .. } if path == POLICY_IN_FORCE && client.login.is_super() => {
            // While the cluster secret is being replaced, return the policy node from the tree, because only
            // that copy has the new secret encrypted for the brokers. Otherwise encrypt the policy in force.
            let record = replica.trust.policy().and_then(|policy| match policy.secret.is_replacing() {
                true => replica.tree.data(POLICY),
                false => Some(policy.seal().into()),
            });
            OutstandingRequestState::Decided(Ok(Reply::Data(record, Stat::default())))
        }
        Request::GetData { path, .. } if path == TIMEOUT_MIN => {
            let text = replica.options.session_min.as_millis().to_string();
            OutstandingRequestState::Decided(Ok(Reply::Data(Some(text.into()), Stat::default())))
        }
        request => OutstandingRequestState::Read(request),
    }
}
