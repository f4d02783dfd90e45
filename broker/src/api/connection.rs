//! The state that the requests of one connection share.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::task::Poll;
use std::time::Duration;

use futures::FutureExt;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::LocalEndpoint;
use super::departed_brokers::KnownSilences;
use super::fetch::backlog::ConsumerBacklog;
use super::fetch::interruption::FetchInterrupter;
use super::fetch::pipeline::FetchPipeline;
use super::fetch::session_cache::FetchSessions;
use super::request_order::RequestOrder;
use crate::group::ClientConnection;
use crate::lazy_timer::LazyTimer;
use crate::partition::ProducerOrder;
use crate::security::{ClientIdentity, ConnectionThrottle};
use crate::share_delivery::{ShareSession, ShareSessionGuard};
use crate::stats::clients::ConnectionStats;

/// The state that the request handlers keep for one client connection. The socket itself belongs to the
/// `server` module.
pub struct ApiConnection {
    pub(super) peer: SocketAddr,
    pub(super) local: LocalEndpoint,
    /// Whether the client is still connected, and so still waits for responses.
    pub(super) presence: ClientConnection,
    identity: Mutex<Arc<ClientIdentity>>,
    pub(super) throttle: Mutex<ConnectionThrottle>,
    pub(super) client: Arc<ConnectionStats>,
    pub(super) knows_silent: KnownSilences,
    /// Whether this broker, being cut off from the cluster, has sent a response that should make the client
    /// switch to another broker.
    pub(super) is_sent_away: AtomicBool,
    /// Whether the client has fetched with a rack id, and so may be reading from a follower.
    pub(super) is_rack_consumer: AtomicBool,
    pub(super) order: RequestOrder,
    pub(crate) producer_order: Arc<ProducerOrder>,
    pub(super) fetch_sessions: FetchSessions,
    pub(super) fetch_pipeline: FetchPipeline,
    pub(crate) overtaking: FetchInterrupter,
    pub(super) backlog: ConsumerBacklog,
    timer: Mutex<LazyTimer>,
    share_sessions: Mutex<Vec<ShareSessionGuard>>,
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
            identity: Mutex::default(),
            throttle: Mutex::default(),
            client: Arc::default(),
            knows_silent: KnownSilences::default(),
            is_sent_away: AtomicBool::new(false),
            is_rack_consumer: AtomicBool::new(false),
            order: RequestOrder::default(),
            producer_order: Arc::default(),
            fetch_sessions: FetchSessions::default(),
            fetch_pipeline: FetchPipeline::default(),
            overtaking: FetchInterrupter::default(),
            backlog: ConsumerBacklog::new(round_trip),
            timer: Mutex::default(),
            share_sessions: Mutex::default(),
        }
    }

    #[inline]
    pub fn identity(&self) -> Arc<ClientIdentity> {
        Arc::clone(&self.identity.lock())
    }

    /// Sets the identity for the requests that begin from now on.
    pub fn set_identity(&self, identity: ClientIdentity) {
        self.client.set_user(identity.principal.to_string());
        *self.identity.lock() = Arc::new(identity);
    }

    /// Awaits `work`, but not beyond `deadline`. All calls share the connection's one timer, which is enough
    /// because a connection awaits its Produce responses one at a time.
    pub(super) fn until(
        &self,
        deadline: Instant,
        mut work: impl Future<Output = ()> + Unpin,
    ) -> impl Future<Output = ()> {
        poll_fn(move |task| match work.poll_unpin(task) {
            Poll::Ready(()) => Poll::Ready(()),
            Poll::Pending => self.timer.lock().poll_until(deadline, task),
        })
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
