//! The state of one client connection, and the encoding of its replies.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use loggos_budget::Permit;
use loggos_protocol::ids::{SessionId, Timestamp, Zxid};
use loggos_protocol::zookeeper::reply::encode_reply;
use loggos_protocol::zookeeper::{ConnectRequest, ConnectResponse, ErrorCode, Reply, Request};

use super::login::ClientAuthState;
use crate::driver::replica::clocks;
use crate::paxos::event::ReadId;
use crate::tree::SessionStamp;
use crate::wire::four_letter::LastOperation;
use crate::wire::outbox::ClientOutbox;
use crate::wire::request::{ClientTransport, IncomingZkRequest, ReplyShape};

/// The result of a client's request: a reply, or a ZooKeeper error code.
pub(super) type RequestResult = Result<Reply, ErrorCode>;

/// The state that the server's main loop keeps for one ZooKeeper client connection.
pub(super) struct ZkClientConnection {
    pub outbox: Arc<ClientOutbox>,
    pub peer: SocketAddr,
    pub session: SessionId,
    pub timeout: Duration,
    pub stage: ConnectionStage,
    /// The stamp for this connection's next log entry: a random number that identifies the connection (its
    /// fence), and a sequence number. The tree uses both to skip duplicate and outdated entries.
    pub stamp: SessionStamp,
    pub login: ClientAuthState,
    /// Requests without a response, oldest first; empty unless a write or a `sync` is in progress.
    pub pending: VecDeque<OutstandingRequest>,
    /// Arrival times of the pings whose response waits until the client has logged in. Bounded by the
    /// connection's limit on outstanding requests.
    pub early_pings: Vec<Instant>,
    /// Whether the client's reads were postponed to a later iteration of the server's main loop, because the
    /// time for clients other than brokers was used up.
    pub is_deferred: bool,
    /// Whether the client is a broker. Brokers are served before other clients.
    pub is_broker: bool,
    /// This client's log entries that were proposed to Paxos and aren't applied to the tree yet, oldest
    /// first. They are kept so that they can be proposed again.
    pub unapplied: VecDeque<Bytes>,
    /// When an entry of `unapplied` was last applied, or all were last proposed. Retries are timed from here.
    pub progress: Instant,
    pub received: u64,
    pub sent: u64,
    pub connected_at: Timestamp,
    pub last: LastOperation,
    /// Whether the connect request had the read-only flag. The response must match.
    has_read_only_flag: bool,
}

/// The stage of a client connection, which decides how the client's requests are handled.
pub(super) enum ConnectionStage {
    /// The client's session is being created or moved here.
    Opening(PendingConnect),
    Open,
    /// The client waits for the outcome of a `reconfig`; its later requests are held back.
    Reconfiguring,
    /// The client is in ZooKeeper's read-only mode: it reads the local tree while there is no leader.
    ReadOnly,
    /// The connection is being closed, and the client's further requests are ignored.
    Closing,
}

/// A connect request that waits for its response.
pub(super) struct PendingConnect {
    /// The session to resume, or 0.
    pub session: SessionId,
    pub password: Bytes,
    pub at: Instant,
    /// Whether this server has caught up with the leader since the connect request arrived, as by a `sync`.
    /// From then on, a session that this server doesn't know doesn't exist.
    pub synced: bool,
    /// Requests that the client sent without waiting for the response.
    pub early: Vec<IncomingZkRequest>,
}

/// The header of a client's request, and its arrival time: what is needed to send the reply.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReplyContext {
    pub xid: i32,
    pub op: i32,
    pub at: Instant,
}

/// A client's request that waits for its response.
pub(super) struct OutstandingRequest {
    pub call: ReplyContext,
    pub state: OutstandingRequestState,
    /// Whether the connection closes after the reply.
    pub last: bool,
    pub _permit: Option<Permit>,
}

/// How far an outstanding request has been processed.
pub(super) enum OutstandingRequestState {
    /// A write that isn't applied yet.
    Proposed(ReplyShape),
    Applied(RequestResult),
    Sync {
        id: ReadId,
        path: String,
        reached: bool,
    },
    /// A read, which is evaluated once all earlier requests of the client have their responses.
    Read(Request),
    /// A result that doesn't depend on the tree.
    Decided(RequestResult),
}

impl OutstandingRequest {
    /// Whether the response can be sent as soon as the client's earlier requests have theirs.
    pub const fn is_ready(&self) -> bool {
        !matches!(
            self.state,
            OutstandingRequestState::Proposed(_) | OutstandingRequestState::Sync { reached: false, .. }
        )
    }
}

impl ZkClientConnection {
    pub fn new(
        outbox: Arc<ClientOutbox>,
        transport: &ClientTransport,
        login: ClientAuthState,
        timeout: Duration,
        connect: &ConnectRequest,
    ) -> Self {
        let session = connect.session;
        let password = connect.password.clone();
        let at = Instant::now();
        Self {
            outbox,
            peer: transport.peer,
            is_deferred: false,
            is_broker: transport.is_broker,
            session: SessionId::new(0),
            timeout,
            stage: ConnectionStage::Opening(PendingConnect {
                session,
                password,
                at,
                synced: false,
                early: Vec::new(),
            }),
            stamp: SessionStamp::default(),
            login,
            pending: VecDeque::new(),
            early_pings: Vec::new(),
            unapplied: VecDeque::new(),
            progress: at,
            received: 1,
            sent: 0,
            connected_at: clocks().wall,
            last: LastOperation::default(),
            has_read_only_flag: connect.read_only.is_some(),
        }
    }

    pub const fn is_read_only(&self) -> bool {
        matches!(self.stage, ConnectionStage::ReadOnly)
    }

    /// Queues a successful connect response, and enters `stage`.
    pub fn accept_session(&mut self, session: SessionId, password: [u8; 16], stage: ConnectionStage) {
        self.session = session;
        self.stage = stage;

        let timeout_ms = i32::try_from(self.timeout.as_millis()).unwrap_or(i32::MAX);
        let read_only = self.has_read_only_flag.then_some(self.is_read_only());
        let response = ConnectResponse { protocol_version: 0, timeout_ms, session, password, read_only };
        self.outbox.queue(|out| response.encode(out));
        self.sent += 1;
    }

    /// Responds that the session has expired, and closes.
    pub fn reject_session(&mut self) {
        let response = ConnectResponse::refused(self.has_read_only_flag.then_some(false));
        self.outbox.queue(|out| response.encode(out));
        self.close();
    }

    /// Closes the connection after its queued frames.
    pub fn close(&mut self) {
        self.stage = ConnectionStage::Closing;
        self.outbox.close();
    }

    pub fn reach_barrier(&mut self, barrier: ReadId) {
        for pending in &mut self.pending {
            if let OutstandingRequestState::Sync { id, reached, .. } = &mut pending.state {
                *reached |= *id == barrier;
            }
        }
    }

    /// Queues a reply, and returns its length.
    pub fn reply(&mut self, call: ReplyContext, zxid: Zxid, outcome: &RequestResult) -> usize {
        let mut bytes = 0;
        self.outbox.queue(|out| {
            let before = out.len();
            encode_reply(out, call.xid, zxid, outcome.as_ref().map_err(|code| *code));
            bytes = out.len() - before;
        });

        self.outbox.complete_request();
        self.sent += 1;
        self.note_last(call, zxid);
        bytes
    }

    /// Records the last operation, for the four-letter word `cons`.
    pub fn note_last(&mut self, call: ReplyContext, zxid: Zxid) {
        self.last.note(call.op, call.xid, zxid.raw(), clocks().wall.raw(), call.at.elapsed());
    }
}
