//! The state that the requests of one connection share.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use loggos_budget::Lane;
use loggos_protocol::kafka::{ApiKey, StrBytes};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::LocalEndpoint;
use super::departed_brokers::KnownSilences;
use super::fetch::backlog::ConsumerBacklog;
use super::fetch::interruption::FetchInterrupter;
use super::fetch::pipeline::FetchPipeline;
use super::fetch::session_cache::FetchSessions;
use super::names::detached;
use super::request_order::RequestOrder;
use crate::delegation;
use crate::group::ClientConnection;
use crate::lazy_timer::LazyTimer;
use crate::partition::{AckTicket, ProducerOrder};
use crate::security::{ClientAccess, ClientIdentity, ConnectionThrottle, Security};
use crate::share_delivery::{ShareSession, ShareSessionGuard};
use crate::stats::clients::ConnectionStats;

/// The state that the request handlers keep for one client connection. The socket itself belongs to the
/// `server` module.
pub struct ApiConnection {
    pub(super) peer: SocketAddr,
    pub(super) local: LocalEndpoint,
    /// Whether the client is still connected, and so still waits for responses.
    pub(super) presence: ClientConnection,
    login: Mutex<ConnectionLogin>,
    pub(super) throttle: Mutex<ConnectionThrottle>,
    pub(super) client: Arc<ConnectionStats>,
    pub(super) knows_silent: KnownSilences,
    /// Whether this broker, being cut off from the cluster, has sent a response that should make the client
    /// switch to another broker.
    pub(super) is_sent_away: AtomicBool,
    /// Whether the client has sent AddPartitionsToTxn, and so names topics in its Metadata requests.
    pub(super) has_added_partitions: AtomicBool,
    /// Whether the connection is to be closed once the response to AddOffsetsToTxn has been sent.
    pub(super) closes_after_add_offsets: AtomicBool,
    /// Whether the client has fetched with a rack id, and so may be reading from a follower.
    pub(super) is_rack_consumer: AtomicBool,
    /// Whether a Produce request has waited for a slow codec, which the next one will probably do too.
    has_slow_codec: AtomicBool,
    pub(super) order: RequestOrder,
    pub(crate) producer_order: Arc<ProducerOrder>,
    pub(super) fetch_sessions: FetchSessions,
    pub(super) fetch_pipeline: FetchPipeline,
    pub(crate) overtaking: FetchInterrupter,
    pub(super) backlog: ConsumerBacklog,
    timer: Mutex<LazyTimer>,
    /// The ticket of an answered Produce, whose memory serves the next one.
    spare_ticket: Mutex<Option<AckTicket>>,
    share_sessions: Mutex<Vec<ShareSessionGuard>>,
}

#[derive(Default)]
struct ConnectionLogin {
    identity: Arc<ClientIdentity>,
    /// What `identity` and the client id of the latest request have given. It holds no decisions, so a change
    /// of the ACLs can't outdate it.
    access: Option<Arc<ClientAccess>>,
}

impl Drop for ApiConnection {
    fn drop(&mut self) {
        self.hang_up();
    }
}

impl ApiConnection {
    pub fn new(peer: SocketAddr, local: LocalEndpoint, round_trip: Option<Duration>) -> Self {
        Self {
            peer,
            local,
            presence: ClientConnection::default(),
            login: Mutex::default(),
            throttle: Mutex::default(),
            client: Arc::default(),
            knows_silent: KnownSilences::default(),
            is_sent_away: AtomicBool::new(false),
            has_added_partitions: AtomicBool::new(false),
            closes_after_add_offsets: AtomicBool::new(false),
            is_rack_consumer: AtomicBool::new(false),
            has_slow_codec: AtomicBool::new(false),
            order: RequestOrder::default(),
            producer_order: Arc::default(),
            fetch_sessions: FetchSessions::default(),
            fetch_pipeline: FetchPipeline::default(),
            overtaking: FetchInterrupter::default(),
            backlog: ConsumerBacklog::new(round_trip),
            timer: Mutex::default(),
            spare_ticket: Mutex::default(),
            share_sessions: Mutex::default(),
        }
    }

    #[inline]
    pub fn identity(&self) -> Arc<ClientIdentity> {
        Arc::clone(&self.login.lock().identity)
    }

    /// The client that has sent a request with `client_id`. The requests of a connection share it while their
    /// login and client id stay the same.
    #[inline]
    pub(super) fn access(&self, security: &Arc<Security>, client_id: Option<&StrBytes>) -> Arc<ClientAccess> {
        let mut login = self.login.lock();
        if let Some(access) = &login.access
            && access.client_id() == client_id.map_or("", StrBytes::as_str)
        {
            return Arc::clone(access);
        }

        std::hint::cold_path();
        let client_id = client_id.map(detached);
        let (identity, address) =
            delegation::sender(Arc::clone(&login.identity), self.peer, client_id.as_deref());
        Arc::clone(login.access.insert(Arc::new(ClientAccess::new(security, identity, address, client_id))))
    }

    /// Sets the identity for the requests that begin from now on.
    pub fn set_identity(&self, identity: ClientIdentity) {
        self.client.set_user(identity.principal.to_string());
        *self.login.lock() = ConnectionLogin { identity: Arc::new(identity), access: None };
    }

    /// Whether the connection is to be closed after the response to a request with `key`.
    #[inline]
    pub(crate) fn closes_after(&self, key: ApiKey) -> bool {
        key == ApiKey::AddOffsetsToTxn && self.closes_after_add_offsets.load(Ordering::Relaxed)
    }

    pub(super) fn note_slow_codec(&self) {
        self.has_slow_codec.store(true, Ordering::Relaxed);
    }

    /// The lane of the memory budget in which the next Produce request queues.
    #[inline]
    pub(crate) fn take_produce_lane(&self) -> Lane {
        if !self.has_slow_codec.load(Ordering::Relaxed) {
            return Lane::Produce;
        }

        self.has_slow_codec.store(false, Ordering::Relaxed);
        Lane::SlowCodec
    }

    /// A ticket for a Produce with so many `batches`.
    #[inline]
    pub(super) fn take_ticket(&self, batches: usize) -> AckTicket {
        let spare = self.spare_ticket.lock().take();
        spare.map_or_else(|| AckTicket::new(batches), |spare| spare.renewed(batches))
    }

    #[inline]
    pub(super) fn return_ticket(&self, ticket: AckTicket) {
        if ticket.is_reusable() {
            *self.spare_ticket.lock() = Some(ticket);
        }
    }

    /// Waits for `ticket`, but not beyond `deadline`. All calls share the connection's one timer, which is
    /// enough because a connection awaits its Produce responses one at a time.
    #[inline]
    pub(super) fn poll_ticket(
        &self,
        ticket: &mut AckTicket,
        deadline: Instant,
        task: &mut Context<'_>,
    ) -> Poll<()> {
        match Pin::new(ticket).poll(task) {
            Poll::Ready(()) => Poll::Ready(()),
            Poll::Pending => self.timer.lock().poll_until(deadline, task),
        }
    }

    /// Makes a share session end with this connection.
    pub(super) fn keep_share_session(&self, guard: ShareSessionGuard) -> Arc<ShareSession> {
        let session = Arc::clone(&guard.session);
        let mut guards = self.share_sessions.lock();
        guards.retain(|known| !known.session.has_ended());
        guards.push(guard);
        session
    }

    /// Notes that the client is gone, and ends its share sessions by dropping their guards.
    pub fn hang_up(&self) {
        self.presence.close();
        self.share_sessions.lock().clear();
    }
}
