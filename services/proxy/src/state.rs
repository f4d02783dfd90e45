//! What the proxy keeps between requests: a client for each user, and its limits.

use std::sync::Arc;

use axum::http::Extensions;
use loggos_runtime::http::{Backend, SharedClusters, Slots, User};
use loggos_schema_registry::{Access, Store};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The bytes of the requests in flight, and likewise of the responses.
const IN_FLIGHT_BYTES: usize = 64 << 20;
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
    pub readers: Slots,
    pub requests: Memory,
    pub responses: Memory,
}

impl Proxy {
    pub fn new(server: Arc<dyn Server>, schemas: Store) -> Self {
        let readers = Slots::new(READERS_MAX.min(server.descriptors() / DESCRIPTORS_PER_READER));
        Self {
            server,
            schemas,
            clusters: SharedClusters::default(),
            readers,
            requests: Memory::default(),
            responses: Memory::default(),
        }
    }
}

/// A budget of bytes.
#[derive(Clone)]
pub struct Memory(Arc<Semaphore>);

impl Default for Memory {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(IN_FLIGHT_BYTES)))
    }
}

impl Memory {
    /// It never waits: requests that each held a part and waited for more would block each other.
    pub fn take(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.0).try_acquire_many_owned(u32::try_from(bytes).ok()?).ok()
    }
}
