//! A running broker: the function that starts it, and the handle through which the process queries and stops
//! it.
//!
//! | module | responsibility |
//! |---|---|
//! | `startup` | the order of a start |
//! | `startup_configs` | reads the configs that a start needs |
//! | `wiring` | builds the broker's parts, and spawns their tasks |
//! | `leader_changes` | the task that applies the metadata to a log directory's partitions |
//! | `shutdown` | the order of a shutdown |

mod leader_changes;
mod shutdown;
mod startup;
mod startup_configs;
mod wiring;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use futures::future::BoxFuture;
use loggos_protocol::ids::BrokerId;
use loggos_protocol::kafka::disk_health::DiskHealth;
use loggos_registry::clock;
use loggos_trust::Trust;
use tokio::sync::{oneshot, watch};
use tokio::task::AbortHandle;

use crate::api::{BrokerContext, SchemaValidator};
use crate::authentication::Authentication;
use crate::dialer::Dialer;
use crate::disk_health::DiskWatchdog;
use crate::error::BrokerError;
use crate::health::ReplicaSync;
use crate::lifecycle::directories::RegisteredDirectories;
use crate::listeners::ListenerSpec;
use crate::options::BrokerOptions;
use crate::security::Security;
use crate::stats::StatsCollector;
use crate::stop_check::StopCheck;
use crate::tasks::{SupervisedTasks, TaskFailure};

pub struct Broker;

pub struct BrokerHandle {
    /// The broker's background tasks. This must be the first field, so that the tasks are dropped first. If
    /// another field were dropped before them, a task could end by itself, which would be reported as a
    /// failure.
    tasks: SupervisedTasks,
    context: Arc<BrokerContext>,
    registered: RegisteredDirectories,
    authentication: Arc<Authentication>,
    watchdogs: Vec<DiskWatchdog>,
    /// Set to the path of an offline log directory once its disk works again, so that a restart would recover
    /// it. Only used with several log directories.
    repaired: Arc<OnceLock<PathBuf>>,
    replica_sync: watch::Receiver<ReplicaSync>,
    stop: watch::Sender<bool>,
    /// Resolves when the last connection is closed.
    served: oneshot::Receiver<()>,
    controlling: AbortHandle,
}

impl Broker {
    /// Starts a broker: recovers its logs, registers, makes its replicas leaders or followers, and serves
    /// clients. `on_failure` is called if a task fails, and must end the process. Otherwise the broker would
    /// stay registered, and keep its leaderships, without doing its work.
    ///
    /// The future is boxed so that it is compiled once, with this crate.
    pub fn start(
        options: BrokerOptions,
        trust: Trust,
        on_failure: fn(TaskFailure),
    ) -> BoxFuture<'static, Result<BrokerHandle, BrokerError>> {
        Box::pin(startup::start(options, trust, SupervisedTasks::new(Box::new(on_failure))))
    }
}

impl BrokerHandle {
    pub fn kafka_addr(&self) -> SocketAddr {
        self.context.listeners[0].listen
    }

    /// The broker's listeners, with the ports that they have bound.
    pub fn listeners(&self) -> &[ListenerSpec] {
        &self.context.listeners
    }

    pub fn authentication(&self) -> Arc<Authentication> {
        Arc::clone(&self.authentication)
    }

    /// Sets the validator that checks produced records against their schemas. Until it is set, batches for
    /// topics that require schema validation get a retriable error.
    pub fn validate_with(&self, validator: Arc<dyn SchemaValidator>) {
        self.context.validation.validator.get_or_init(|| validator);
    }

    pub fn dialer(&self) -> Dialer {
        self.context.dialer.clone()
    }

    pub fn broker_id(&self) -> BrokerId {
        self.context.me
    }

    pub fn cluster_id(&self) -> String {
        self.context.metadata.view().cluster_id.clone()
    }

    pub fn security(&self) -> Arc<Security> {
        Arc::clone(&self.context.security)
    }

    /// The collector of the broker's statistics. Drop the collector before the shutdown, because it keeps the
    /// coordinator session open.
    pub fn facts(&self) -> Arc<StatsCollector> {
        Arc::clone(&self.context.facts)
    }

    pub fn disk_health(&self) -> watch::Receiver<DiskHealth> {
        self.context.table.disk_health()
    }

    pub fn replica_sync(&self) -> ReplicaSync {
        self.replica_sync.borrow().clone()
    }

    pub fn stop_check(&self) -> StopCheck {
        StopCheck {
            me: self.context.me,
            metadata: self.context.metadata.clone(),
            table: Arc::downgrade(&self.context.table),
            dialer: self.dialer(),
        }
    }

    /// A failed log directory that a restart may bring back, and the file whose I/O failed, if known. With a
    /// single log directory, that is the directory as soon as it fails. With several, it is an offline
    /// directory whose disk works again.
    pub fn disk_failure(&self) -> Option<(PathBuf, Option<PathBuf>)> {
        let dirs = self.context.table.dirs();
        if let ([only], []) = (&dirs.open[..], &dirs.offline[..]) {
            let failure = only.failure()?;
            return Some((only.path().to_owned(), failure.failed_path().map(PathBuf::from)));
        }

        // Report no directory while any disk hangs, because the caller would restart the broker. The threads
        // stuck on that disk would keep the locks of all log directories, and the next start would fail.
        if dirs.open.iter().any(|dir| dir.isolation().is_hung()) {
            return None;
        }
        Some((self.repaired.get()?.clone(), None))
    }

    /// Whether the registry (the cluster's metadata) has been rolled back to a state older than this broker
    /// has seen. The broker then applies no further metadata until it restarts.
    pub fn has_outlived_registry(&self) -> bool {
        self.context.metadata.has_gone_back()
    }

    /// Whether the ZooKeeper-protocol coordinator has confirmed this broker's session so recently that the
    /// session can't have expired.
    pub fn has_lease(&self) -> bool {
        self.context.table.lease().holds(clock::moment())
    }

    /// Whether this broker has no session because the ZooKeeper-protocol coordinator that it connects to
    /// holds another cluster's metadata, or no cluster's.
    pub fn has_cluster_mismatch(&self) -> bool {
        self.context.registry.session().cluster_mismatch().is_some()
    }

    pub fn partitions(&self) -> usize {
        self.context.table.all().len()
    }
}
