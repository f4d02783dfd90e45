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

    /// A client that acts for a user, on the connections of `shared`.
    fn share(&self, shared: &Cluster, _user: &User) -> Result<Cluster, BrokerStopping> {
        Ok(shared.clone())
    }

    /// Whether the user may still read a topic. Brokers decide each fetch; this decides about records that
    /// were fetched.
    fn may_read(&self, _user: &User, _topic: &TopicName) -> bool {
        true
    }

    /// Makes a new client use other addresses than the advertised ones, if it has to.
    fn redirect(&self, _cluster: &Cluster) {}
}

/// The connections that each user's requests share, from whichever address they come.
pub struct SharedClusters {
    users: Mutex<HashMap<Principal, UserClusters>>,
    /// The most addresses, of all users, whose metadata is kept.
    addresses_max: usize,
}

struct UserClusters {
    /// Owns the connections, and sends no request itself.
    connections: Cluster,
    /// Each address has its own client id and metadata, because ACLs may depend on it.
    by_address: HashMap<IpAddr, Cluster>,
    made_at: Instant,
}

impl SharedClusters {
    /// Requests from more than `addresses_max` addresses share the connections too, but fetch their metadata.
    pub fn new(addresses_max: usize) -> Self {
        Self { users: Mutex::default(), addresses_max }
    }

    /// A client for one HTTP request, which names the user and the user's address to the brokers.
    pub fn get(&self, backend: &dyn Backend, user: &User) -> Result<Cluster, BrokerStopping> {
        let mut users = self.users.lock();
        let current = users.get(&user.principal).filter(|clusters| clusters.is_current());
        if let Some(cluster) = current.and_then(|clusters| clusters.by_address.get(&user.host)) {
            return Ok(cluster.for_request_from(user.host));
        }

        users.retain(|_, clusters| clusters.is_current());
        if !users.contains_key(&user.principal) {
            make_room(&mut users);
            users.insert(user.principal.clone(), UserClusters::connect(backend, user)?);
        }

        let addresses: usize = users.values().map(|clusters| clusters.by_address.len()).sum();
        let clusters = users.get_mut(&user.principal).expect("the user was inserted");
        let cluster = backend.share(&clusters.connections, user)?;
        if addresses < self.addresses_max {
            clusters.by_address.insert(user.host, cluster.clone());
        }
        Ok(cluster.for_request_from(user.host))
    }
}

impl UserClusters {
    fn connect(backend: &dyn Backend, user: &User) -> Result<Self, BrokerStopping> {
        // Brokers list a connection under the client id of its handshake, which must not blame one address.
        let anywhere = User { host: Ipv4Addr::UNSPECIFIED.into(), ..user.clone() };
        let connections = backend.connect(&anywhere)?;
        Ok(Self { connections, by_address: HashMap::new(), made_at: Instant::now() })
    }

    fn is_current(&self) -> bool {
        self.made_at.elapsed() < REUSE
    }
}

/// Drops the oldest user if there are too many. Requests in flight keep that user's connections open.
fn make_room(users: &mut HashMap<Principal, UserClusters>) {
    if users.len() >= USERS_MAX
        && let Some((oldest, _)) = users.iter().min_by_key(|(_, clusters)| clusters.made_at)
    {
        let oldest = oldest.clone();
        users.remove(&oldest);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use loggos_client::ClusterConfig;

    use super::*;

    #[derive(Default)]
    struct CountingBackend {
        connects: AtomicUsize,
    }

    impl Backend for CountingBackend {
        fn user(&self, _: &Extensions) -> User {
            User::GUEST
        }

        fn connect(&self, _: &User) -> Result<Cluster, BrokerStopping> {
            self.connects.fetch_add(1, Ordering::Relaxed);
            Ok(Cluster::new(ClusterConfig::new("127.0.0.1:0")))
        }

        fn share(&self, shared: &Cluster, user: &User) -> Result<Cluster, BrokerStopping> {
            Ok(shared.sharing_connections(format!("{} {}", user.principal, user.host)))
        }
    }

    #[test]
    fn clients_grow_with_the_users_and_what_is_kept_is_bounded() {
        let backend = CountingBackend::default();
        let clusters = SharedClusters::new(100);
        let call = |name: usize, address: u32| {
            let host = Ipv4Addr::from_bits(address).into();
            let user = User { principal: Principal::user(&name.to_string()), host, ..User::GUEST };
            let cluster = clusters.get(&backend, &user).expect("a client");
            assert_eq!(cluster.config().client_id, format!("{} {host}", user.principal));
        };

        for address in (0..300).chain(0..300) {
            call(0, address);
        }
        assert_eq!(backend.connects.load(Ordering::Relaxed), 1);
        assert_eq!(clusters.users.lock()[&Principal::user("0")].by_address.len(), 100);

        for name in 1..=USERS_MAX {
            call(name, 1);
        }
        assert_eq!(clusters.users.lock().len(), USERS_MAX);
    }
}
