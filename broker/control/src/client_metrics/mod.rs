//! The metrics that clients push to brokers (KIP-714).
//!
//! | file | job |
//! |---|---|
//! | `subscription` | which metrics are requested from which clients |
//! | `instances` | each client's state in the protocol, and its latest values |
//! | `otlp` | the pushed payload |
//! | `software` | the client versions that must not push |
//!
//! Subscriptions are stored in the registry. Values stay in the memory of the broker that received them.

mod instances;
mod otlp;
mod software;
pub mod subscription;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use loggos_boxed::boxed;
use loggos_protocol::facts::ClientName;
use loggos_protocol::registry::path::{self, CLIENT_METRICS_CONFIGS as ROOT};
use loggos_registry::{Registry, RegistryError};
use parking_lot::{Mutex, MutexGuard};

pub use instances::{ClientInstances, TelemetryPush};
pub use otlp::ClientMetricValues;
pub use otlp::decode;
pub use software::TelemetryOffer;
use subscription::ClientMetricsSubscription;

use loggos_config::Configs;

/// How long subscriptions are cached. A change made through another broker takes up to this long to apply.
const CACHE_AGE: Duration = Duration::from_secs(5);
/// The timeout for refreshing the subscriptions. It is short, because the connection's later requests wait
/// behind the refresh.
const REFRESH_DEADLINE: Duration = Duration::from_millis(250);

/// One broker's client metrics subscriptions, and the values that its clients have pushed.
pub struct ClientMetrics {
    registry: Registry,
    started: Instant,
    cache: Mutex<Cache>,
    instances: Mutex<ClientInstances>,
}

struct Cache {
    read_at: Option<Instant>,
    subscriptions: Arc<[ClientMetricsSubscription]>,
    /// Whether `subscriptions` were created by an operator; false if it holds only the built-in default
    /// subscription.
    is_subscribed: bool,
}

impl Cache {
    fn is_stale(&self) -> bool {
        self.read_at.is_none_or(|at| at.elapsed() > CACHE_AGE)
    }
}

impl ClientMetrics {
    pub fn new(registry: Registry) -> Self {
        let cache = Cache {
            read_at: None,
            subscriptions: subscription::parse_all(&BTreeMap::new()).into(),
            is_subscribed: false,
        };
        Self { registry, started: Instant::now(), cache: Mutex::new(cache), instances: Mutex::default() }
    }

    /// The latest values of each client id, with its instances combined.
    pub fn by_client_id(&self) -> BTreeMap<String, ClientMetricValues> {
        self.grouped(|name| name.client_id)
    }

    /// The latest values of each client id and host, with its instances combined.
    pub fn by_name(&self) -> BTreeMap<ClientName, ClientMetricValues> {
        self.grouped(|name| name)
    }

    fn grouped<K: Ord>(&self, key: fn(ClientName) -> K) -> BTreeMap<K, ClientMetricValues> {
        let mut groups = BTreeMap::<K, BTreeMap<String, Vec<f64>>>::new();
        let reports = self.instances().reports(self.now());
        for report in reports {
            let group = groups.entry(key(report.name)).or_default();
            for (metric, value) in report.metrics {
                group.entry(metric).or_default().push(value);
            }
        }

        groups.into_iter().map(|(key, samples)| (key, otlp::combine_all(samples))).collect()
    }

    pub fn now(&self) -> Duration {
        self.started.elapsed()
    }

    pub fn instances(&self) -> MutexGuard<'_, ClientInstances> {
        self.instances.lock()
    }

    /// Reads all subscriptions from the registry into the cache. Returns their configs, keyed by subscription
    /// name.
    #[boxed]
    pub async fn reload(&self) -> Result<BTreeMap<String, Configs>, RegistryError> {
        self.registry.session().sync().await?;

        let mut stored = BTreeMap::new();
        for child in self.registry.session().children(ROOT).await? {
            let (configs, _) = self.registry.configs_at(&format!("{ROOT}/{child}")).await?;
            // Skip a node without configs: Kafka's tool deletes a subscription by deleting all its configs.
            if !configs.is_empty()
                && let Some(name) = path::client_metrics_of(&child)
            {
                stored.insert(name, configs);
            }
        }

        let subscriptions = subscription::parse_all(&stored).into();
        *self.cache.lock() =
            Cache { read_at: Some(Instant::now()), subscriptions, is_subscribed: !stored.is_empty() };
        Ok(stored)
    }

    /// Whether an operator had created a subscription when the registry was last read.
    pub fn is_subscribed(&self) -> bool {
        self.cache.lock().is_subscribed
    }

    /// Whether [`Self::subscriptions`] would read the registry again.
    pub fn is_stale(&self) -> bool {
        self.cache.lock().is_stale()
    }

    /// The current subscriptions, or the last known subscriptions while the registry does not respond.
    #[boxed]
    pub async fn subscriptions(&self) -> Arc<[ClientMetricsSubscription]> {
        let is_stale = {
            let mut cache = self.cache.lock();
            let is_stale = cache.is_stale();
            if is_stale && cache.read_at.is_some() {
                // Mark the cache as fresh, so that only this request reloads it and other requests use the
                // old values.
                cache.read_at = Some(Instant::now());
            }
            is_stale
        };

        if is_stale {
            let reloaded = tokio::time::timeout(REFRESH_DEADLINE, self.reload()).await;
            if !matches!(reloaded, Ok(Ok(_))) {
                tracing::debug!("can't read the client metrics subscriptions; using the last known ones");
            }
        }
        Arc::clone(&self.cache.lock().subscriptions)
    }
}
