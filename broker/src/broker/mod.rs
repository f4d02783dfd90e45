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
use crate::stats::Collector;
use crate::stop_check::StopCheck;
use crate::tasks::{SupervisedTasks, TaskFailure};

pub struct Broker;

pub struct BrokerHandle {
    /// The first field, so that the tasks are dropped first. A task that ended because another field was
    /// dropped would count as a failure.
    tasks: SupervisedTasks,
    context: Arc<BrokerContext>,
    registered: RegisteredDirectories,
    authentication: Arc<Authentication>,
    watchdogs: Vec<DiskWatchdog>,
    /// With several log directories: an offline directory whose disk works again.
    repaired: Arc<OnceLock<PathBuf>>,
    replica_sync: watch::Receiver<ReplicaSync>,
    stop: watch::Sender<bool>,
    /// Resolves when the last connection is closed.
    served: oneshot::Receiver<()>,
    controlling: AbortHandle,
}

impl Broker {
    /// Starts a broker: recovers its logs, registers, applies its partitions' roles and serves clients.
    /// `on_failure` is called if a task fails, and must end the process. Otherwise the broker would keep its
    /// lease without doing its work.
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

    /// Supplies the schemas. Until then, batches for topics with validation get a retriable error.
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
    pub fn facts(&self) -> Arc<Collector> {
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

    /// An offline log directory that a restart would recover if its disk works, and the file on which the
    /// directory failed.
    pub fn disk_failure(&self) -> Option<(PathBuf, Option<PathBuf>)> {
        let dirs = self.context.table.dirs();
        if let ([only], []) = (&dirs.open[..], &dirs.offline[..]) {
            let failure = only.failure()?;
            return Some((only.path().to_owned(), failure.failed_path().map(PathBuf::from)));
        }

        // Don't ask for a restart while a disk hangs: the threads stuck on that disk would keep all
        // directories locked against the next start.
        if dirs.open.iter().any(|dir| dir.isolation().is_hung()) {
            return None;
        }
        Some((self.repaired.get()?.clone(), None))
    }

    /// Whether the registry has gone back to a state older than this broker has seen. The broker then follows
    /// the registry again only after a restart.
    pub fn has_outlived_registry(&self) -> bool {
        self.context.metadata.has_gone_back()
    }

    /// Whether the coordinator has recently confirmed this broker's session.
    pub fn has_lease(&self) -> bool {
        self.context.table.lease().holds(clock::moment())
    }

    /// Whether this broker has no session because the coordinator serves another cluster, or no cluster.
    pub fn has_cluster_mismatch(&self) -> bool {
        self.context.registry.session().cluster_mismatch().is_some()
    }

    pub fn partitions(&self) -> usize {
        self.context.table.all().len()
    }
}
