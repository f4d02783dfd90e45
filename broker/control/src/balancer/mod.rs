//! The balancer keeps replicas where `loggos-planner` says that they belong (decision 0074). Every broker
//! runs a balancer, which accepts operators' requests and reports the status. Only the controller's balancer
//! begins moves, which are ordinary reassignments.
//!
//! | File | Job |
//! |---|---|
//! | `mod` | [`Balancer`], and its survey of the cluster |
//! | `rounds` | The controller's loop |
//! | `requests` | Brokers' states, and balancing once |
//! | [`report`], `reports` | A broker's disk and replica sizes (pure), and their collection |
//! | [`decision`] | What a round moves (pure) |
//! | [`history`] | What is observed over time: the next three (pure) |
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
/// How long a round or a plan waits for a broker's report.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a status query waits for a broker's report. A silent broker must not block the console.
const STATUS_REPORT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a status is cached while the view is unchanged. The time that planning took is added.
const STATUS_LIFETIME: Duration = Duration::from_millis(500);

/// The default of `loggos.balance.mode`, which depends on how the cluster began.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DefaultMode {
    /// The config's own value applies: the broker's configs set the mode, or the cluster was created by a
    /// release with a balancer.
    AsConfigured,
    /// The balancer is off, because nobody has asked an upgraded or imported cluster to move its replicas.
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
    /// The cached status. The lock also serializes clients' queries, so that together they use one thread at
    /// most.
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

    /// The newest view, and the history up to it. The lock keeps an older view from being observed later.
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

    /// The status as of this broker's current view.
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

/// Runs planning on a low-priority thread, which elections and requests preempt. A panic fails only this plan
/// and not the broker: planning changes nothing, and the next controller would panic on the same input.
async fn in_background<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, AdminError> {
    let planned = loggos_scheduler::spawn_blocking(work).await;
    planned.map_err(|error| {
        AdminError::new(ErrorCode::UNKNOWN_SERVER_ERROR, format!("planning failed: {error}"))
    })
}
