//! What the console keeps between requests: a connection to the cluster for each user, and its limits.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use axum::http::Extensions;
use loggos_client::{Cluster, ClusterConfig};
use loggos_coordinator::Operator;
use loggos_inspect::SeenCommits;
use loggos_protocol::facts::Points;
use loggos_protocol::ids::TopicName;
use loggos_trust::Trust;
use loggos_trust::principal::Principal;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::options::Policy;
use crate::slots::Slots;

/// Searches and exports at a time. Each buffers about 10 MiB.
const SEARCHES_MAX: usize = 4;
/// Live tails at a time.
const TAILS_MAX: usize = 8;
/// Requests that are worked on at a time; others wait.
const REQUESTS_MAX: usize = 8;
/// Users whose connections are kept.
const USERS_MAX: usize = 64;
/// How long a user's connections are reused. New ones follow a change of the cluster's security mode.
const REUSE: Duration = Duration::from_secs(60);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct User {
    pub principal: Principal,
    /// Where the request came from, which ACLs may depend on.
    pub host: IpAddr,
    /// The rights on the cluster, for what doesn't pass through a broker.
    pub may_describe_cluster: bool,
    /// Likewise, for Alter.
    pub may_alter_cluster: bool,
}

impl User {
    /// A user without rights.
    pub const UNAUTHENTICATED: Self = Self {
        principal: Principal::Unauthenticated,
        host: IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        may_describe_cluster: false,
        may_alter_cluster: false,
    };
    /// The user of a console without logins.
    pub const GUEST: Self = Self {
        principal: Principal::Guest,
        host: IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        may_describe_cluster: true,
        may_alter_cluster: true,
    };

    /// The principal, if the user has logged in.
    pub fn name(&self) -> Option<String> {
        matches!(self.principal, Principal::User(_) | Principal::Server).then(|| self.principal.to_string())
    }
}

/// The broker of an embedded console makes no more clients.
#[derive(Debug, thiserror::Error)]
#[error("the broker is stopping")]
pub struct BrokerStopping;

/// How a console reaches its cluster.
pub trait Backend: Send + Sync {
    fn user(&self, request: &Extensions) -> User;

    /// A new client that acts for a user.
    fn connect(&self, user: &User) -> Result<Cluster, BrokerStopping>;

    /// Whether the user may still read a topic. Brokers decide each fetch; this decides about records that
    /// were fetched.
    fn may_read(&self, _user: &User, _topic: &TopicName) -> bool {
        true
    }

    /// Makes a new client use other addresses than the advertised ones, if it has to.
    fn redirect(&self, _cluster: &Cluster) {}
}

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
    pub(crate) seen: SeenCommits,
    /// The bytes that reassignments had left to copy when pages last showed them.
    pub(crate) move_history: Mutex<Points>,
    pub(crate) searches: Slots,
    pub(crate) tails: Slots,
    pub(crate) requests: Semaphore,
    clusters: Mutex<HashMap<User, (Cluster, Instant)>>,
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
    pub fn new(backend: Box<dyn Backend>, policy: Policy, address: SocketAddr, ensemble: Ensemble) -> Self {
        Self {
            backend,
            policy,
            is_on_loopback: address.ip().is_loopback(),
            ensemble,
            seen: SeenCommits::default(),
            move_history: Mutex::default(),
            searches: Slots::new(SEARCHES_MAX),
            tails: Slots::new(TAILS_MAX),
            requests: Semaphore::new(REQUESTS_MAX),
            clusters: Mutex::default(),
        }
    }

    /// The client that a user's pages share.
    pub fn shared_cluster(&self, user: &User) -> Result<Cluster, BrokerStopping> {
        let mut clusters = self.clusters.lock();
        clusters.retain(|_, (_, made)| made.elapsed() < REUSE);
        if let Some((cluster, _)) = clusters.get(user) {
            return Ok(cluster.clone());
        }
        if clusters.len() >= USERS_MAX {
            clusters.clear();
        }
        let cluster = self.backend.connect(user)?;
        clusters.insert(user.clone(), (cluster.clone(), Instant::now()));
        Ok(cluster)
    }
}
