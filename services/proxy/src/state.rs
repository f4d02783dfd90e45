//! What the proxy keeps between requests: a client for each user, and its limits.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use axum::http::Extensions;
use loggos_client::BrokerId;
use loggos_runtime::http::{Backend, SharedClusters, Slots, User};
use loggos_schema_registry::{Access, Store};
use parking_lot::Mutex;

use crate::idle_fetchers::IdleFetchers;
use crate::memory::{BODIES_BYTES, IN_FLIGHT_BYTES, Memory};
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
    pub shares: AddressShares,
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
            requests: Memory::new(BODIES_BYTES),
            responses: Memory::default(),
            unread_fetches: Memory::default(),
            shares: AddressShares::default(),
        }
    }
}

/// What the requests of one user from one address have in common. A quota may apply to each address apart.
pub struct AddressShare {
    /// The address's part of [`Proxy::requests`].
    pub requests: Memory,
    /// The part that all addresses of a user with a login have together. A body counts against all three.
    pub user_requests: Option<Memory>,
    /// Each broker applies a quota by itself.
    pacers: Mutex<BTreeMap<BrokerId, Arc<Pacer>>>,
}

impl AddressShare {
    pub fn pacer(&self, broker: BrokerId) -> Arc<Pacer> {
        Arc::clone(self.pacers.lock().entry(broker).or_default())
    }

    /// Whether a batch is in flight, or a throttle time has yet to end.
    fn is_pacing(&self) -> bool {
        self.pacers.lock().values().any(|pacer| Arc::strong_count(pacer) > 1 || pacer.is_throttled())
    }
}

/// The user's name, if there is a login, and the address.
type ShareKey = (Option<String>, IpAddr);

#[derive(Default)]
pub struct AddressShares(Mutex<HashMap<ShareKey, Arc<AddressShare>>>);

impl AddressShares {
    pub fn of(&self, user_name: Option<String>, address: IpAddr) -> Arc<AddressShare> {
        let key = (user_name, address);
        let mut shares = self.0.lock();
        if let Some(share) = shares.get(&key) {
            return Arc::clone(share);
        }

        // An idle share equals a new share.
        shares.retain(|_, share| Arc::strong_count(share) > 1 || share.is_pacing());

        let half = || Memory::new(IN_FLIGHT_BYTES / 2);
        let user_requests = match shares.iter().find(|((name, _), _)| *name == key.0) {
            Some((_, of_other_address)) => of_other_address.user_requests.clone(),
            None => key.0.is_some().then(half),
        };
        let share =
            Arc::new(AddressShare { requests: Memory::default(), user_requests, pacers: Mutex::default() });
        shares.insert(key, Arc::clone(&share));
        share
    }
}
