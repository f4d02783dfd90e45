//! The state that the requests of one connection share.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::task::Poll;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, Sleep, sleep_until};

use super::LocalEndpoint;
use super::departed_brokers::KnownSilences;
use super::fetch::backlog::ConsumerBacklog;
use super::fetch::interruption::FetchInterrupter;
use super::fetch::pipeline::FetchPipeline;
use super::fetch::session_cache::FetchSessions;
use super::request_order::RequestOrder;
use crate::group::ClientConnection;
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
    timer: Mutex<Option<Pin<Box<Sleep>>>>,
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

    pub fn identity(&self) -> Arc<ClientIdentity> {
        Arc::clone(&self.identity.lock())
    }

    /// Sets the identity for the requests that begin from now on.
    pub fn set_identity(&self, identity: ClientIdentity) {
        self.client.set_user(identity.principal.to_string());
        *self.identity.lock() = Arc::new(identity);
    }

    /// Awaits `work`, and returns `None` if `deadline` passes first.
    ///
    /// All calls share the connection's one timer, which is enough because a connection awaits its Produce
    /// responses one at a time. If an earlier call has set the timer to fire before `deadline`, the timer is
    /// reset only once it fires, because setting a timer takes a lock that all threads share.
    pub(super) fn until<T>(
        &self,
        deadline: Instant,
        mut work: impl Future<Output = T> + Unpin,
    ) -> impl Future<Output = Option<T>> {
        poll_fn(move |task| {
            if let Poll::Ready(done) = Pin::new(&mut work).poll(task) {
                return Poll::Ready(Some(done));
            }

            let mut timer = self.timer.lock();
            let timer = timer.get_or_insert_with(|| Box::pin(sleep_until(deadline)));
            if timer.deadline() < deadline && timer.as_mut().poll(task).is_pending() {
                return Poll::Pending;
            }
            if timer.deadline() != deadline {
                timer.as_mut().reset(deadline);
            }
            timer.as_mut().poll(task).map(|()| None)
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
