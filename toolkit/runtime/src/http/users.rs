//! The user of an HTTP request, and the Kafka clients that act as that user.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr};
use std::time::{Duration, Instant};

use axum::http::Extensions;
use loggos_client::Cluster;
use loggos_protocol::ids::TopicName;
use loggos_trust::principal::Principal;
use parking_lot::Mutex;

/// Users whose connections are kept.
const USERS_MAX: usize = 256;
/// How long a user's connections are reused. New ones follow a change of the cluster's security mode.
const REUSE: Duration = Duration::from_secs(60);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct User {
    pub principal: Principal,
    /// Where the request came from, which ACLs may depend on.
    pub host: IpAddr,
    /// The right to Describe on the cluster, for what doesn't pass through a broker.
    pub may_describe_cluster: bool,
    /// The right to Alter on the cluster, for what doesn't pass through a broker.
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
    /// The user of a port without logins.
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

/// The broker of this process makes no more clients.
#[derive(Debug, thiserror::Error)]
#[error("the broker is stopping")]
pub struct BrokerStopping;

/// How the routes reach their cluster.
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

/// The client that each user's requests share.
#[derive(Default)]
pub struct SharedClusters(Mutex<HashMap<User, (Cluster, Instant)>>);

impl SharedClusters {
    pub fn get(&self, backend: &dyn Backend, user: &User) -> Result<Cluster, BrokerStopping> {
        let mut clusters = self.0.lock();
        clusters.retain(|_, (_, made)| made.elapsed() < REUSE);
        if let Some((cluster, _)) = clusters.get(user) {
            return Ok(cluster.clone());
        }

        if clusters.len() >= USERS_MAX {
            clusters.clear();
        }
        let cluster = backend.connect(user)?;
        clusters.insert(user.clone(), (cluster.clone(), Instant::now()));
        Ok(cluster)
    }
}
