//! The balancer keeps replicas where `loggos-planner` says that they belong (decision 0074). Every broker
//! runs a balancer, which accepts operators' requests and reports the status. Only the controller's balancer
//! begins moves, which are ordinary reassignments. It works in *rounds*: each round collects the brokers'
//! disk usage, plans, and begins the next few moves.
//!
//! | File | Job |
//! |---|---|
//! | `mod` | [`Balancer`], which gathers the inputs for planning |
//! | `rounds` | The controller's loop |
//! | `requests` | Operators' requests: a broker's state, and `loggos balance --execute` |
//! | [`report`], `reports` | A broker's disk and replica sizes (pure), and their collection |
//! | [`decision`] | What a round moves (pure) |
//! | [`history`] | Combines `absences`, `recent_moves` and `disk_quotas` (pure) |
//! | [`absences`] | The delay and the brokers' timeouts |
//! | [`recent_moves`] | The moves that must not be undone |
//! | [`disk_quotas`] | The limits of disks that their file systems don't show |
//! | [`stalls`] | The timeouts of replicas that don't advance (pure) |
//! | `status`, `progress` | What commands and the console show (pure) |

pub mod absences;
pub mod decision;
pub mod disk_quotas;
pub mod history;
mod progress;
pub mod recent_moves;
pub mod report;
mod reports;
mod requests;
mod rounds;
pub mod stalls;
mod status;

use std::sync::Arc;
use std::time::{Duration, Instant};

use loggos_boxed::boxed;
use loggos_config::{BrokerConfig, Configs, keys};
use loggos_planner::messages::{Query, Status};
use loggos_protocol::ids::BrokerId;
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::registry::path;
use loggos_registry::{Registry, RegistryError};
use parking_lot::Mutex;

use crate::controller::{Admin, AdminError};
use crate::metadata::{ClusterView, Metadata};
use crate::transaction::BrokerConnectionPool;
use decision::{BalancerDecision, BalancerInputs, BalancerSettings};
use disk_quotas::{DiskQuotaSample, InferredDiskQuotas};
use history::BalancerHistory;
use progress::ReassignmentTracker;
use report::BrokerDiskReports;
pub use reports::{DiskCondition, reserved_field};
use stalls::ReplicaStalls;

const MODE: &str = keys::broker::loggos_balance_mode.name;
/// How long the balancer waits for a broker's disk report (a DescribeLogDirs response) before it plans
/// without that report.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a status query waits for a broker's disk report. The time is short, so that a broker that doesn't
/// respond can't block the web console.
const STATUS_REPORT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the balancer's status is cached while the cluster's metadata is unchanged. The time that
/// computing the status took is added to this lifetime.
const STATUS_LIFETIME: Duration = Duration::from_millis(500);

/// The default of `loggos.balance.mode`. It depends on whether the cluster was created with a balancer, or
/// was upgraded from an older release or imported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DefaultMode {
    /// The mode is whatever the config says, or the config's normal default. This applies if the broker's
    /// startup configs set the mode, or if the cluster was created by a release that has the balancer.
    AsConfigured,
    /// The balancer is off by default: the cluster was upgraded from a release without a balancer, or
    /// imported, and its operator doesn't expect replicas to move.
    Off,
}

impl DefaultMode {
    /// Determines the default mode for a broker with these `startup` configs.
    #[boxed]
    pub async fn read(registry: &Registry, startup: &Configs) -> Result<Self, RegistryError> {
        if startup.contains_key(MODE) || registry.session().get(path::BALANCED_BY_DEFAULT).await?.is_some() {
            Ok(Self::AsConfigured)
        } else {
            Ok(Self::Off)
        }
    }

    /// Applies this default to a broker's configs, so that DescribeConfigs reports it too.
    pub fn apply_to(self, configs: BrokerConfig) -> BrokerConfig {
        if self == Self::AsConfigured {
            return configs;
        }

        let mut sources = configs.sources().clone();
        sources.startup.insert(MODE.to_owned(), "off".to_owned());
        BrokerConfig::new(sources)
    }
}

pub struct Balancer {
    me: BrokerId,
    registry: Registry,
    metadata: Metadata,
    admin: Admin,
    peers: BrokerConnectionPool,
    default_mode: DefaultMode,
    history: Mutex<BalancerHistory>,
    stalls: Arc<Mutex<ReplicaStalls>>,
    tracker: Arc<Mutex<ReassignmentTracker>>,
    /// The cached status. A query holds this lock while it computes a status, so that clients' queries
    /// together use one thread at most.
    last_status: tokio::sync::Mutex<Option<CachedBalancerStatus>>,
}

/// A balancer status that is served again until it expires or the view changes.
struct CachedBalancerStatus {
    status: Status,
    view_version: u64,
    expires_at: Instant,
}

/// A snapshot of the cluster, with the balancer's decision and status for that snapshot.
struct BalancerSnapshot {
    view: Arc<ClusterView>,
    decision: BalancerDecision,
    status: Status,
    planning_time: Duration,
}

impl Balancer {
    pub fn new(
        me: BrokerId,
        registry: Registry,
        metadata: Metadata,
        admin: Admin,
        peers: BrokerConnectionPool,
        default_mode: DefaultMode,
    ) -> Self {
        Self {
            me,
            registry,
            metadata,
            admin,
            peers,
            default_mode,
            history: Mutex::new(BalancerHistory::new(Instant::now())),
            stalls: Arc::default(),
            tracker: Arc::default(),
            last_status: tokio::sync::Mutex::default(),
        }
    }

    /// Runs until the task is aborted.
    #[boxed]
    pub async fn run(self: Arc<Self>) {
        tokio::select! {
            () = self.follow_views() => {}
            () = self.run_rounds() => {}
        }
    }

    async fn follow_views(&self) {
        let mut views = self.metadata.changes();
        loop {
            self.observe();
            if views.changed().await.is_err() {
                return;
            }
        }
    }

    /// Updates the history from the newest metadata view, and returns both. The view is fetched under the
    /// history's lock, so that concurrent callers can't apply views out of order.
    fn observe(&self) -> (Arc<ClusterView>, BalancerHistory) {
        let mut history = self.history.lock();
        let view = self.metadata.view();
        history.observe(&view, Instant::now());
        (view, history.clone())
    }

    /// Updates the inferred disk quotas from the brokers' reports, and returns the quotas.
    fn observe_quotas(&self, view: &ClusterView, reports: &BrokerDiskReports) -> InferredDiskQuotas {
        let mut samples = Vec::new();
        for (id, report) in reports {
            let Some(broker) = view.brokers.get(id) else { continue };
            let Some(disk) = report.disk else { continue };
            let log_bytes = report.log_bytes();
            samples.push((
                *id,
                DiskQuotaSample { epoch: broker.epoch, disk, is_full: report.is_full, log_bytes },
            ));
        }

        let mut history = self.history.lock();
        for (id, sample) in samples {
            history.quotas.observe(id, sample);
        }
        history.quotas.clone()
    }

    /// The balancer's status for operators, computed from this broker's current metadata or briefly cached.
    #[boxed]
    pub async fn status(&self, query: Query) -> Result<Status, AdminError> {
        let view_version = self.metadata.view().version;
        let mut last_status = self.last_status.lock().await;

        if query.with_plan {
            let BalancerSnapshot { decision, status, .. } = self.survey(REPORT_TIMEOUT).await?;
            let plan = in_background(move || status::whole_plan(&decision.cluster)).await?;
            return Ok(Status { plan: Some(plan), ..status });
        }

        if query.with_topics {
            let BalancerSnapshot { view, decision, status, .. } = self.survey(STATUS_REPORT_TIMEOUT).await?;
            return Ok(Status { topics: status::topic_terms(&view, &decision.cluster), ..status });
        }

        if let Some(kept) = last_status.as_ref()
            && kept.view_version >= view_version
            && Instant::now() < kept.expires_at
        {
            return Ok(kept.status.clone());
        }

        let BalancerSnapshot { view, status, planning_time, .. } = self.survey(STATUS_REPORT_TIMEOUT).await?;
        let expires_at = Instant::now() + STATUS_LIFETIME + planning_time;
        *last_status =
            Some(CachedBalancerStatus { status: status.clone(), view_version: view.version, expires_at });
        Ok(status)
    }

    fn settings(&self, view: &ClusterView) -> BalancerSettings {
        BalancerSettings::from(&self.admin.broker_config(view))
    }

    async fn survey(&self, report_timeout: Duration) -> Result<BalancerSnapshot, AdminError> {
        let (view, mut history) = self.observe();
        let reports = reports::collect(&self.peers, &view, report_timeout).await;
        history.quotas = self.observe_quotas(&view, &reports);

        let settings = self.settings(&view);
        let is_mode_dynamic =
            [None, Some(self.me)].into_iter().any(|owner| view.dynamic_configs(owner).contains_key(MODE));
        let is_off_by_default = self.default_mode == DefaultMode::Off && !is_mode_dynamic;

        let stalls = Arc::clone(&self.stalls);
        let tracker = Arc::clone(&self.tracker);
        in_background(move || {
            let mut stalls = stalls.lock();
            let now = Instant::now();
            stalls.observe(&view, &reports, now);

            let inputs = BalancerInputs {
                view: &view,
                reports: &reports,
                history: &history,
                stalls: &stalls,
                settings,
                now,
            };
            let decision = decision::decide(inputs);
            let status =
                Status { is_off_by_default, ..status::describe(inputs, &decision, &mut tracker.lock()) };
            BalancerSnapshot { view, decision, status, planning_time: now.elapsed() }
        })
        .await
    }
}

/// Runs the planning `work` on a low-priority thread, so that it doesn't delay elections and requests. A
/// panic becomes an error and doesn't end the broker. That is safe because planning changes no state, and a
/// crash would only make the next controller panic on the same input.
async fn in_background<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, AdminError> {
    let planned = loggos_scheduler::spawn_blocking(work).await;
    planned.map_err(|error| {
        AdminError::new(ErrorCode::UNKNOWN_SERVER_ERROR, format!("planning failed: {error}"))
    })
}
