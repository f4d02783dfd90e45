//! The client's view of a cluster: partition leaders, and the connections to them.
//!
//! The metadata is a snapshot that each refresh replaces. Concurrent refreshes are coalesced, and consecutive
//! ones are at least the retry backoff apart.
//!
//! | file | job |
//! |---|---|
//! | `cache` | looks topics and leaders up in the cached metadata |
//! | `refresh` | fetches metadata |
//! | `any_broker` | sends a request to whichever broker responds first |
//! | `pool` | the connections for each broker and lane |
//! | `lane_slots` | which of those connections a server's caller gets |

mod any_broker;
mod cache;
mod lane_slots;
mod pool;
mod refresh;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use loggos_limits::Backoff;
use loggos_protocol::address;
use loggos_protocol::ids::{BrokerId, TopicName};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;

use crate::Security;
use crate::config::ClusterConfig;
use crate::deadline::bounded;
use crate::error::ClientError;
use crate::random::random;
use crate::warnings::Warnings;
use lane_slots::{CallerRequest, LaneSlots};

pub use crate::metadata::{Metadata, Node, PartitionMetadata, TopicMetadata};

/// The purpose of a connection. Each broker has one of each, because it responds in request order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lane {
    /// Metadata, offsets and administration.
    Control,
    /// Produce requests.
    Produce,
    /// Fetch requests, which may wait for records.
    Fetch,
}

/// A cluster; clones share metadata and connections.
#[derive(Clone, Debug)]
pub struct Cluster {
    inner: Arc<Inner>,
    /// See [`Cluster::for_request_from`].
    request: Option<CallerRequest>,
}

#[derive(Debug)]
struct Inner {
    config: ClusterConfig,
    security: Security,
    metadata: Mutex<Arc<Metadata>>,
    changes: watch::Sender<()>,
    refreshed: Mutex<BTreeMap<TopicName, Instant>>,
    /// One refresh at a time.
    refreshing: Semaphore,
    pool: Arc<ConnectionPool>,
    /// `None` once warnings are muted.
    warnings: Mutex<Option<Warnings>>,
}

/// What the clusters of [`Cluster::sharing_connections`] have in common.
#[derive(Debug, Default)]
struct ConnectionPool {
    /// The client id of the handshakes, under which brokers list the connections.
    client_id: String,
    /// The broker that last won a `call_any`. It is tried first next time.
    last_responder: Mutex<Option<String>>,
    slots: Mutex<BTreeMap<(String, Lane), LaneSlots>>,
    /// Numbers the requests of a server's callers.
    requests: AtomicU64,
    redirect: OnceLock<Redirect>,
}

/// See [`Cluster::redirect`].
struct Redirect(Box<dyn Fn(BrokerId) -> Option<String> + Send + Sync>);

impl Redirect {
    fn apply(&self, node: &mut Node) -> Option<()> {
        let address = (self.0)(node.id)?;
        let (host, port) = address::split(&address)?;
        node.port = port.into();
        node.host = address::without_brackets(host).to_owned();
        Some(())
    }
}

impl std::fmt::Debug for Redirect {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Redirect")
    }
}

impl Cluster {
    /// A cluster that connects on first use.
    pub fn new(config: ClusterConfig) -> Self {
        Self::with_security(config, Security::plaintext())
    }

    /// As [`new`](Self::new), with TLS and a login as `security` says.
    pub fn with_security(config: ClusterConfig, security: Security) -> Self {
        let pool = ConnectionPool { client_id: config.client_id.clone(), ..ConnectionPool::default() };
        Self::on_pool(config, security, Arc::new(pool))
    }

    /// A cluster whose requests carry `client_id`, and use this cluster's connections. It has metadata of its
    /// own, because a server's client id names a user and an address, which decide what a broker shows.
    #[doc(hidden)]
    #[must_use]
    pub fn sharing_connections(&self, client_id: String) -> Self {
        let config = ClusterConfig { client_id, ..self.inner.config.clone() };
        let pool = Arc::clone(&self.inner.pool);
        Self { request: self.request, ..Self::on_pool(config, self.inner.security.clone(), pool) }
    }

    /// This cluster, for one request that a server has got from `address`. No other address uses that
    /// request's connections while it waits for them. Calls that overlap share one connection to each broker
    /// for each [`Lane`].
    #[doc(hidden)]
    #[must_use]
    pub fn for_request_from(&self, address: IpAddr) -> Self {
        let number = self.inner.pool.requests.fetch_add(1, Ordering::Relaxed);
        Self { inner: Arc::clone(&self.inner), request: Some(CallerRequest { address, number }) }
    }

    fn on_pool(config: ClusterConfig, security: Security, pool: Arc<ConnectionPool>) -> Self {
        let inner = Inner {
            config,
            security,
            metadata: Mutex::default(),
            changes: watch::Sender::new(()),
            refreshed: Mutex::default(),
            refreshing: Semaphore::new(1),
            pool,
            warnings: Mutex::new(Some(Warnings::default())),
        };
        Self { inner: Arc::new(inner), request: None }
    }

    /// The cluster's connection settings.
    pub fn config(&self) -> &ClusterConfig {
        &self.inner.config
    }

    /// The TLS and login settings of the cluster's connections.
    pub fn security(&self) -> &Security {
        &self.inner.security
    }

    /// Whether the client has TLS or SASL, and so may be a user whose denials are audited.
    #[cfg(feature = "security")]
    pub(crate) fn may_log_in(&self) -> bool {
        let settings = self.inner.security.settings();
        settings.tls.is_some() || settings.sasl.is_some()
    }

    #[cfg(not(feature = "security"))]
    pub(crate) const fn may_log_in(&self) -> bool {
        false
    }

    /// Dials each broker at the `host:port` that `address` returns, if any, instead of its advertised one.
    /// Call it once, before the first request.
    pub fn redirect(&self, address: impl Fn(BrokerId) -> Option<String> + Send + Sync + 'static) {
        self.inner.pool.redirect.get_or_init(|| Redirect(Box::new(address)));
    }

    /// The backoff after `failures` in a row: exponential, with 20% jitter.
    pub fn backoff(&self, failures: u32) -> Duration {
        let config = &self.inner.config;
        let backoff = Backoff { first: config.retry_backoff, max: config.retry_backoff_max };
        bounded(backoff.delay(failures)) * (800 + random() % 400) / 1000
    }

    /// Logs failures at debug level only, for a program that reports them itself.
    pub fn mute_warnings(&self) {
        *self.inner.warnings.lock() = None;
    }

    /// Whether the caller reports failures itself.
    pub(crate) fn is_muted(&self) -> bool {
        self.inner.warnings.lock().is_none()
    }

    /// Logs a failure that no caller sees: once as a warning if its cause persists, and else at debug level.
    pub(crate) fn warn(&self, operation: &'static str, error: &ClientError) {
        self.warn_for_topic(operation, None, error);
    }

    pub(crate) fn warn_for_topic(
        &self,
        operation: &'static str,
        topic: Option<&TopicName>,
        error: &ClientError,
    ) {
        let now = Instant::now().into_std();
        let is_new = match self.inner.warnings.lock().as_mut() {
            Some(warnings) => warnings.admit(operation, topic, error, now),
            None => false,
        };

        match is_new {
            true => tracing::warn!(%error, "{operation} failed"),
            false => tracing::debug!(%error, "{operation} failed"),
        }
    }
}
