//! What the console keeps between requests: a connection to the cluster for each user, its actions, and its
//! limits.

use std::net::SocketAddr;
use std::time::Duration;

use loggos_client::{Cluster, ClusterConfig};
use loggos_coordinator::Operator;
use loggos_inspect::SeenCommits;
use loggos_protocol::facts::Points;
pub use loggos_runtime::http::{Backend, BrokerStopping, User};
use loggos_runtime::http::{SharedClusters, Slots};
use loggos_schema_registry::Store;
use loggos_trust::Trust;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::action_memory::ActionMemory;
use crate::options::Policy;

/// Searches and exports at a time. Each buffers about 10 MiB.
const SEARCHES_MAX: usize = 4;
/// Live tails at a time.
const TAILS_MAX: usize = 8;
/// Requests that are worked on at a time; others wait.
const REQUESTS_MAX: usize = 8;
/// Browsers' addresses whose metadata is kept. Each has all topics.
const ADDRESSES_MAX: usize = 256;

/// How a console reaches the coordination servers.
#[derive(Default)]
pub struct Ensemble {
    /// The server in this process.
    pub operator: Option<Operator>,
    /// `host:port,…[/chroot]`.
    pub connect_string: Option<String>,
    /// The cluster's security mode.
    pub trust: Trust,
}

pub struct Console {
    pub(crate) backend: Box<dyn Backend>,
    pub(crate) policy: Policy,
    pub(crate) is_on_loopback: bool,
    pub(crate) ensemble: Ensemble,
    pub(crate) schemas: Store,
    pub(crate) seen: SeenCommits,
    /// The bytes that reassignments had left to copy when pages last showed them, in a cluster without a
    /// balancer.
    pub(crate) move_history: Mutex<Points>,
    pub(crate) actions: ActionMemory,
    pub(crate) searches: Slots,
    pub(crate) tails: Slots,
    pub(crate) requests: Semaphore,
    clusters: SharedClusters,
}

/// The settings of the console's clients.
pub fn cluster_config(bootstrap: Vec<String>) -> ClusterConfig {
    ClusterConfig {
        bootstrap,
        client_id: "loggos-console".to_owned(),
        // A page must not wait out the back-off of a broker that is down.
        retry_backoff: Duration::from_millis(25),
        retry_backoff_max: Duration::from_millis(100),
        ..ClusterConfig::default()
    }
}

impl Console {
    /// A console that is served at `address`. It connects at the first request.
    pub fn new(
        backend: Box<dyn Backend>,
        policy: Policy,
        address: SocketAddr,
        ensemble: Ensemble,
        schemas: Store,
    ) -> Self {
        Self {
            backend,
            policy,
            is_on_loopback: address.ip().is_loopback(),
            ensemble,
            schemas,
            seen: SeenCommits::default(),
            move_history: Mutex::default(),
            actions: ActionMemory::default(),
            searches: Slots::new(SEARCHES_MAX),
            tails: Slots::new(TAILS_MAX),
            requests: Semaphore::new(REQUESTS_MAX),
            clusters: SharedClusters::new(ADDRESSES_MAX),
        }
    }

    /// The client that a user's pages share.
    pub fn shared_cluster(&self, user: &User) -> Result<Cluster, BrokerStopping> {
        self.clusters.get(&*self.backend, user)
    }
}
