//! What the proxy keeps between requests: a client for each user, and its limits.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use axum::http::Extensions;
use loggos_client::BrokerId;
use loggos_runtime::http::{Backend, SharedClusters, Slots, User};
use loggos_schema_registry::{Access, Store};
use parking_lot::Mutex;

use crate::idle_fetchers::IdleFetchers;
use crate::memory::{IN_FLIGHT_BYTES, Memory};
use crate::pacer::Pacer;

/// Callers' addresses whose metadata is kept: as many as a port takes connections.
const ADDRESSES_MAX: usize = 2_048;
/// Polls and streams at a time.
const READERS_MAX: usize = 1_000;
/// A low limit of open files allows fewer readers, so that they don't take the descriptors of the logs.
const DESCRIPTORS_PER_READER: usize = 20;

/// The server that the proxy runs in.
pub trait Server: Send + Sync {
    fn backend(&self) -> &dyn Backend;

    fn access(&self, request: &Extensions, user: &User) -> Access;

    /// The process's limit of open files.
    fn descriptors(&self) -> usize;
}

pub struct Proxy {
    pub server: Arc<dyn Server>,
    pub schemas: Store,
    pub clusters: SharedClusters,
    pub idle_fetchers: IdleFetchers,
    pub readers: Slots,
    pub requests: Memory,
    pub responses: Memory,
    /// The records that waiting fetchers hold and no reader has taken. They are apart from `responses`, so
    /// that idle fetchers never make a poll fail.
    pub unread_fetches: Memory,
    pub shares: UserShares,
}

impl Proxy {
    pub fn new(server: Arc<dyn Server>, schemas: Store) -> Self {
        let readers_max = READERS_MAX.min(server.descriptors() / DESCRIPTORS_PER_READER);
        Self {
            server,
            schemas,
            clusters: SharedClusters::new(ADDRESSES_MAX),
            idle_fetchers: IdleFetchers::new(readers_max),
            readers: Slots::new(readers_max),
            requests: Memory::default(),
            responses: Memory::default(),
            unread_fetches: Memory::default(),
            shares: UserShares::default(),
        }
    }
}

/// What all requests of one user with a login have in common, from whichever host they come.
pub struct UserShare {
    /// The user's half of [`Proxy::requests`]. A body counts against both.
    pub requests: Memory,
    /// Each broker applies a quota by itself.
    pacers: Mutex<BTreeMap<BrokerId, Arc<Pacer>>>,
}

impl Default for UserShare {
    fn default() -> Self {
        Self { requests: Memory::new(IN_FLIGHT_BYTES / 2), pacers: Mutex::default() }
    }
}

impl UserShare {
    pub fn pacer(&self, broker: BrokerId) -> Arc<Pacer> {
        Arc::clone(self.pacers.lock().entry(broker).or_default())
    }

    /// Whether a batch is in flight, or a throttle time has yet to end.
    fn is_pacing(&self) -> bool {
        self.pacers.lock().values().any(|pacer| Arc::strong_count(pacer) > 1 || pacer.is_throttled())
    }
}

/// The shares by the users' names.
#[derive(Default)]
pub struct UserShares(Mutex<HashMap<String, Arc<UserShare>>>);

impl UserShares {
    /// `None` without a login, because anonymous callers can't be distinguished.
    pub fn of(&self, user: &User) -> Option<Arc<UserShare>> {
        let name = user.name()?;
        let mut shares = self.0.lock();
        if !shares.contains_key(&name) {
            // An idle share equals a new share.
            shares.retain(|_, share| Arc::strong_count(share) > 1 || share.is_pacing());
        }
        Some(Arc::clone(shares.entry(name).or_default()))
    }
}
