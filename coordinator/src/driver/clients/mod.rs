//! The connected ZooKeeper clients: their requests, their watches, and their proposed commands.
//!
//! | file | job |
//! |---|---|
//! | `client` | the state of one connection |
//! | `handshake` | creating sessions, and moving them to this server |
//! | `login` | who a client is, and whether it may send a request |
//! | `failed_logins` | auditing and delaying failed logins |
//! | `requests` | each client's requests and replies, in order |
//! | `reconfig` | a client's `reconfig`, in order with its other requests |
//! | `statistics` | counters for four-letter words |
//!
//! A command is kept until it is applied, and is proposed again after a change of leader or a timeout.
//! Duplicates are harmless, because each command carries its connection's id (the fence) and a sequence
//! number.
//!
//! A *fence* is a random number that identifies a session's connection. The tree stores each session's
//! current fence, applies a command only if it has that fence and the next sequence number, and marks any
//! other command as `skipped`. So each command takes effect at most once, in order, and never after its
//! session has moved.

mod client;
mod failed_logins;
mod handshake;
mod login;
mod reconfig;
mod requests;
mod statistics;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use bytes::Bytes;
use loggos_protocol::ids::{SessionId, Zxid};
use loggos_protocol::zookeeper::reply::encode_notification;
use loggos_trust::Backoff;

use super::TURN_TIME;
use super::replica::TreeReplica;
use crate::client_log::ClientProblemLogger;
use crate::metrics;
use crate::paxos::event::ReadId;
use crate::paxos::traffic::PAYLOAD_BYTES_MIN;
use crate::peer::handshake::ReconfigRequest;
use crate::tree::{AppliedEntry, ConnectionFence, TreeCommand};
use crate::watches::{ConnectionId, ZkWatchManager};
use client::{ConnectionStage, ZkClientConnection};
use failed_logins::DelayedLoginResponse;
use reconfig::PendingReconfig;
use statistics::ServerStats;

/// While this many client commands are proposed but not yet applied, the server stops reading requests from
/// clients other than brokers.
const UNAPPLIED_MAX: usize = 32 << 10;
/// A client's commands are proposed again after this long without progress: they may have been lost.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// Replaces `RETRY_AFTER` for large commands while the link to the leader has lost nothing. Such commands
/// most likely wait in a send queue, which duplicates would only lengthen.
const RETRY_LARGE_AFTER: Duration = Duration::from_secs(15);
/// The most client sockets that the server's main loop (the driver) writes to directly in one iteration. The
/// remaining replies are written by the connections' own tasks.
const DIRECT_WRITES_MAX: usize = 64;

/// Work that the client connections hand to other components: the Paxos engine, the session tracker or the
/// membership manager. The server's main loop passes each item on.
pub(super) enum ClientWork {
    /// A client sent a request, so its session's deadline must be extended.
    Touch(SessionId),
    /// A client's ping, which gets its response only after the leader has confirmed that it has extended the
    /// session. Completed by [`ZkClientConnections::respond_to_ping`].
    Ping { connection: ConnectionId, session: SessionId, at: Instant },
    /// A request for a read barrier: a wait until this server has applied all writes that were acknowledged
    /// so far. Completed by [`ZkClientConnections::on_barrier_reached`] or
    /// [`ZkClientConnections::on_barrier_rejected`].
    Barrier(ReadId),
    /// A `reconfig` to send to the leader. Completed by [`ZkClientConnections::on_reconfig_response`].
    Reconfig { connection: ConnectionId, leader: String, request: Box<ReconfigRequest> },
}

/// All ZooKeeper client connections of this server, with their watches and pending requests.
#[derive(Default)]
pub(super) struct ZkClientConnections {
    connections: BTreeMap<ConnectionId, ZkClientConnection>,
    by_session: BTreeMap<SessionId, ConnectionId>,
    /// The connections whose `CreateSession` or `Attach` entry is proposed but not yet applied, by the random
    /// connection id (fence) in that entry.
    opening: BTreeMap<ConnectionFence, ConnectionId>,
    /// Connections whose client has seen a zxid that this server hasn't applied yet, with that zxid and the
    /// deadline of the wait.
    ahead: Vec<(ConnectionId, Zxid, Instant)>,
    /// Sessions that seem to belong to another ensemble, each with its client's last zxid and the time of its
    /// first connect to this server; oldest first.
    foreign: VecDeque<(SessionId, Zxid, Instant)>,
    reconfigs: BTreeMap<ConnectionId, PendingReconfig>,
    /// The connections whose response to a failed login is being delayed, to slow down password guessing.
    delayed: BTreeMap<ConnectionId, DelayedLoginResponse>,
    backoff: Backoff,
    watches: ZkWatchManager,
    /// The connection that waits for each read barrier in progress. A barrier waits until this server has
    /// caught up with the leader, for a `sync` or a session handshake.
    barriers: BTreeMap<ReadId, ConnectionId>,
    /// The read barriers (waits to catch up with the leader) that have failed because the leader was lost or
    /// has changed. They are requested again at the next tick that has a leader.
    rejected_barriers: Vec<ReadId>,
    last_barrier: ReadId,
    /// The number of unapplied commands of all connections.
    unapplied: usize,
    /// Clients' log entries, to be proposed to Paxos together at the end of this iteration of the server's
    /// main loop.
    proposals: Vec<Bytes>,
    outputs: VecDeque<ClientWork>,
    /// Connections whose next read could be served, but was postponed to a later iteration of the main loop,
    /// because this iteration's time for clients other than brokers ran out.
    deferred: VecDeque<ConnectionId>,
    /// Until when clients other than brokers are served in this iteration of the main loop; `None` until the
    /// iteration serves the first such client.
    turn_ends: Option<Instant>,
    /// Connections for which frames were queued in this iteration of the main loop, and must be flushed at
    /// its end.
    dirty: BTreeSet<ConnectionId>,
    /// Connections that have sent a request in this iteration of the main loop. Those that get no reply in
    /// this iteration are sent a TCP ACK at its end.
    heard: BTreeSet<ConnectionId>,
    /// Whether this server was removed from its ensemble, and so rejects all clients.
    stopped: bool,
    /// The start of the last leaderless period that was logged, so that each period is logged once.
    logged_leaderless: Option<Instant>,
    statistics: ServerStats,
    log: ClientProblemLogger,
}

impl ZkClientConnections {
    pub fn new(log: ClientProblemLogger) -> Self {
        Self { log, watches: ZkWatchManager::within(loggos_budget::fitted(usize::MAX, 2)), ..Self::default() }
    }

    pub fn count(&self) -> usize {
        self.connections.len()
    }

    pub fn watch_count(&self) -> usize {
        self.watches.count()
    }

    /// The sessions that are connected here.
    pub fn sessions(&self) -> impl Iterator<Item = SessionId> {
        self.by_session.keys().copied()
    }

    pub const fn has_capacity(&self) -> bool {
        self.unapplied < UNAPPLIED_MAX
    }

    /// Whether this iteration of the main loop has time left for clients other than brokers. The first call
    /// in an iteration starts the timer.
    pub fn has_time(&mut self) -> bool {
        let now = Instant::now();
        now < *self.turn_ends.get_or_insert(now + TURN_TIME)
    }

    /// Whether any client's reads were postponed to a later iteration of the main loop, for lack of time.
    pub fn has_deferred(&self) -> bool {
        !self.deferred.is_empty()
    }

    /// Whether every command that the connected clients have proposed is applied to the tree.
    pub const fn is_idle(&self) -> bool {
        self.unapplied == 0
    }

    pub fn next_output(&mut self) -> Option<ClientWork> {
        self.outputs.pop_front()
    }

    pub fn take_proposals(&mut self) -> Vec<Bytes> {
        std::mem::take(&mut self.proposals)
    }

    /// Ends an iteration of the main loop: sends the frames that were queued for clients. A client that has
    /// sent a request and gets no reply yet is sent a TCP ACK at once.
    pub fn flush(&mut self) {
        self.turn_ends = None;
        let dirty = std::mem::take(&mut self.dirty);
        let heard = std::mem::take(&mut self.heard);
        let outbox = |id| self.connections.get(id).map(|client| &client.outbox);

        let mut outboxes = dirty.iter().filter_map(outbox);
        for outbox in outboxes.by_ref().take(DIRECT_WRITES_MAX) {
            outbox.flush_directly();
        }
        for outbox in outboxes {
            outbox.flush();
        }

        for outbox in heard.iter().filter(|id| !dirty.contains(id)).filter_map(outbox) {
            outbox.acknowledge();
        }
    }

    pub fn on_closed(&mut self, connection: ConnectionId) {
        self.release(connection);
        if let Some(client) = self.connections.remove(&connection) {
            self.statistics.keep_packets(&client);
        }
    }

    /// A command is applied: notifies its watchers, then responds to its client if that is connected here.
    pub fn on_applied(&mut self, replica: &TreeReplica, command: &TreeCommand, mut applied: AppliedEntry) {
        self.notify_watchers(&applied);

        let ended = std::mem::take(&mut applied.ended);
        let mut responded = None;
        match command {
            TreeCommand::Write { session, stamp, .. } | TreeCommand::Close { session, stamp }
                if !applied.skipped =>
            {
                responded =
                    self.by_session.get(session).copied().filter(|id| self.has_fence(*id, stamp.fence));
                if let Some(connection) = responded {
                    self.on_write_applied(replica, connection, applied);
                }
            }
            TreeCommand::CreateSession { fence, .. } | TreeCommand::Attach { fence, .. } => {
                self.on_handshake_applied(replica, *fence, &applied);
            }
            _ => {}
        }

        for session in ended {
            // Disconnect the client of each session that has ended, except the client that has closed its own
            // session with this command, which must still get the reply.
            if let Some(connection) = self.by_session.remove(&session)
                && Some(connection) != responded
            {
                self.disconnect(connection);
            }
        }
    }

    /// Queues the watch events of an applied entry. ZooKeeper guarantees that a client gets them before any
    /// reply that reflects the entry.
    pub fn notify_watchers(&mut self, applied: &AppliedEntry) {
        let mut count = 0;
        for event in &applied.events {
            for connection in self.watches.fire(event.event.event, &event.event.path) {
                let Some(client) = self.connections.get(&connection) else { continue };
                if event.readable_by(&client.login.ids) {
                    client.outbox.queue(|out| encode_notification(out, applied.zxid, &event.event));
                    self.dirty.insert(connection);
                    count += 1;
                }
            }
        }
        metrics::NOTIFICATIONS.increment(count);
    }

    /// Continues the `sync` or handshake that waited for a read barrier. This server has now applied all
    /// writes that were acknowledged before the barrier was requested.
    pub fn on_barrier_reached(&mut self, replica: &TreeReplica, id: ReadId) {
        let Some(connection) = self.barriers.remove(&id) else { return };
        let Some(client) = self.connections.get_mut(&connection) else { return };
        if let ConnectionStage::Opening(handshake) = &mut client.stage {
            handshake.synced = true;
            self.on_handshake_synced(replica, connection);
        } else {
            client.reach_barrier(id);
            self.respond_to_ready(replica, connection);
        }
    }

    pub fn on_barrier_rejected(&mut self, id: ReadId) {
        self.rejected_barriers.push(id);
    }

    /// Handles the clients' timeouts and retries. `lossless_for` is for how long no write that was forwarded
    /// to the leader can have been lost, such as by a broken connection.
    pub fn tick(&mut self, replica: &TreeReplica, lossless_for: Duration) {
        if replica.is_isolated() {
            let clients = self.disconnect_if(|client| !client.is_read_only());
            if clients > 0 && self.logged_leaderless != replica.leaderless {
                self.logged_leaderless = replica.leaderless;
                tracing::warn!(
                    clients,
                    "no leader for 3 s: disconnecting clients so that they try another server"
                );
            }
        }

        self.expire_handshakes(replica);
        self.resume_delayed(replica);
        self.tick_reconfigs(replica);

        if !replica.view.leader.is_none() {
            self.outputs.extend(self.rejected_barriers.drain(..).map(ClientWork::Barrier));
            self.propose_again(|client| is_overdue(client, lossless_for));
        }
    }

    /// Proposes all unapplied commands again, because a new leader may have none of them.
    pub fn propose_all_again(&mut self) {
        self.propose_again(|_| true);
    }

    /// Ends the connections whose login is missing or no longer valid.
    pub fn disconnect_revoked(&mut self, replica: &TreeReplica) {
        let log = self.log.clone();
        self.disconnect_if(|client| {
            let Some(reason) = client.login.revocation(replica) else { return false };
            log.report(client.peer, &reason);
            true
        });
    }

    /// The addresses of the clients that security mode `required` would reject. A broker that runs in the
    /// same process as a coordination server is left out, because it switches to TLS automatically.
    pub fn unauthenticated(&self, replica: &TreeReplica) -> BTreeSet<IpAddr> {
        let is_unauthenticated = |client: &&ZkClientConnection| {
            !client.login.is_authenticated() && replica.tree.server_beside(client.session) == 0
        };
        self.connections
            .values()
            .filter(is_unauthenticated)
            .map(|client| client.peer.ip().to_canonical())
            .collect()
    }

    pub fn disconnect_all(&mut self) {
        self.disconnect_if(|_| true);
    }

    /// Makes read-only clients reconnect, so that they can write again.
    pub fn disconnect_read_only(&mut self) {
        self.disconnect_if(ZkClientConnection::is_read_only);
    }

    /// Disconnects all clients, and rejects new ones. A client with a pending `reconfig` gets its reply
    /// first.
    pub fn stop_serving(&mut self) {
        if !self.stopped {
            self.stopped = true;
            self.disconnect_if(|client| !matches!(client.stage, ConnectionStage::Reconfiguring));
        }
    }

    /// Closes every connection after its queued frames.
    pub fn close_all(&self) {
        for client in self.connections.values() {
            client.outbox.close();
        }
    }

    fn has_fence(&self, connection: ConnectionId, fence: ConnectionFence) -> bool {
        self.connections.get(&connection).is_some_and(|client| client.stamp.fence == fence)
    }

    fn request_barrier(&mut self, connection: ConnectionId) -> ReadId {
        self.last_barrier.0 += 1;
        self.barriers.insert(self.last_barrier, connection);
        self.outputs.push_back(ClientWork::Barrier(self.last_barrier));
        self.last_barrier
    }

    /// Proposes a client's entry, and keeps it until it is applied.
    fn propose(&mut self, connection: ConnectionId, entry: Bytes) {
        let Some(client) = self.connections.get_mut(&connection) else { return };
        if client.unapplied.is_empty() {
            client.progress = Instant::now();
        }
        client.unapplied.push_back(entry.clone());
        self.unapplied += 1;
        self.proposals.push(entry);
    }

    fn propose_again(&mut self, is_due: impl Fn(&ZkClientConnection) -> bool) {
        if self.is_idle() {
            return;
        }

        for client in self.connections.values_mut() {
            if !client.unapplied.is_empty() && is_due(client) {
                client.progress = Instant::now();
                self.proposals.extend(client.unapplied.iter().cloned());
            }
        }
    }

    /// Drops the oldest of the log entries that are kept for a connection's retries, because that entry has
    /// been applied.
    fn pop_applied(&mut self, connection: ConnectionId) {
        let Some(client) = self.connections.get_mut(&connection) else { return };
        if client.unapplied.pop_front().is_some() {
            self.unapplied -= 1;
            client.progress = Instant::now();
        }
    }

    /// Drops a connection's pending work. Entries that were proposed may still take effect.
    fn release(&mut self, connection: ConnectionId) {
        self.watches.remove_connection(connection);
        self.reconfigs.remove(&connection);
        self.delayed.remove(&connection);
        self.ahead.retain(|(id, ..)| *id != connection);

        let Some(client) = self.connections.get_mut(&connection) else { return };
        self.unapplied -= client.unapplied.len();
        client.unapplied.clear();
        client.pending.clear();
        self.opening.remove(&client.stamp.fence);
        if self.by_session.get(&client.session) == Some(&connection) {
            self.by_session.remove(&client.session);
        }
    }

    /// Closes a connection without sending its queued frames. The client may resume its session.
    fn disconnect(&mut self, connection: ConnectionId) {
        self.release(connection);
        if let Some(client) = self.connections.get_mut(&connection) {
            client.stage = ConnectionStage::Closing;
            client.outbox.abort();
        }
    }

    /// Disconnects the clients that match, and returns how many there were.
    fn disconnect_if(&mut self, matches: impl Fn(&ZkClientConnection) -> bool) -> usize {
        let ids: Vec<_> =
            self.connections.iter().filter(|(_, client)| matches(client)).map(|(id, _)| *id).collect();
        for id in &ids {
            self.disconnect(*id);
        }
        ids.len()
    }
}

/// Whether a client's unapplied commands have waited for so long that they may have been lost.
fn is_overdue(client: &ZkClientConnection, lossless_for: Duration) -> bool {
    let waited = client.progress.elapsed();
    if waited < RETRY_AFTER {
        return false;
    }

    let bytes: usize = client.unapplied.iter().map(Bytes::len).sum();
    bytes < PAYLOAD_BYTES_MIN || lossless_for < RETRY_LARGE_AFTER || waited >= RETRY_LARGE_AFTER
}
