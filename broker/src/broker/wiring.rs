//! Builds a registered broker's parts, connects them to each other and spawns their tasks.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use futures::FutureExt;
use loggos_control::quarantine::Quarantine;
use loggos_limits::TokenBucket;
use loggos_protocol::ids::BrokerId;
use loggos_registry::{Registry, clock};
use loggos_tier::store::Store;
use loggos_trust::Trust;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::AbortHandle;

use super::leader_changes::follow;
use crate::alter_log_dirs::LogDirMover;
use crate::api::{self, BrokerContext};
use crate::authentication::{Authentication, AuthenticationSettings};
use crate::balancer::Balancer;
use crate::controller::{Admin, Controller};
use crate::dialer::Dialer;
use crate::disk_health::{self, DiskDemotionTask, DiskWatchdog};
use crate::error::BrokerError;
use crate::group::ownership::group_coordinator::GroupCoordinator;
use crate::health::{self, ReplicaSync};
use crate::lifecycle::deferred_logs;
use crate::lifecycle::hung_disks::hang_timeout;
use crate::lifecycle::registration::{BrokerRegistrant, LeaseRenewer};
use crate::lifecycle::repaired_disks::RepairWatch;
use crate::listeners::ListenerSpec;
use crate::log::LogDirOptions;
use crate::log_dirs::OnlineDirectory;
use crate::metadata::{Metadata, TopicDefaults};
use crate::offsets_topic::OffsetsTopic;
use crate::options::BrokerOptions;
use crate::partition::{ReplicaManager, isr, replica_fetcher};
use crate::repair::CorruptionRepairTask;
use crate::security::Security;
use crate::security::audit::topic::TopicWriter;
use crate::server::OpenConnections;
use crate::share_delivery::{SharePartitionManager, ShareServices};
use crate::stats::StatsCollector;
use crate::strays::StraySweeper;
use crate::tasks::{self, SupervisedTasks};
use crate::tier_tasks::{BackupTasks, RemoteLogManager, TierStatusReporter};
use crate::transaction::{BrokerConnectionPool, TransactionCoordinator};
use crate::{cleaner, clock_skew, expiry, security_policy};

/// Starts a watchdog for each log directory. Returns the watchdogs, and the set of connections that they
/// close when a disk hangs.
pub(super) fn start_watchdogs(
    table: &Arc<ReplicaManager>,
) -> Result<(Vec<DiskWatchdog>, Arc<OpenConnections>), BrokerError> {
    let connections = Arc::new(OpenConnections::default());
    let start = |dir| {
        let to_close = Arc::clone(&connections);
        DiskWatchdog::start(table, dir, Box::new(move || to_close.close_all()))
            .map_err(|_| BrokerError::Interrupted)
    };
    Ok((table.dirs().open.iter().map(start).collect::<Result<_, _>>()?, connections))
}

/// The handles that a registered broker's tasks share.
#[derive(Clone)]
pub(super) struct BrokerComponents {
    pub(super) me: BrokerId,
    pub(super) trust: Trust,
    pub(super) registry: Registry,
    pub(super) metadata: Metadata,
    pub(super) admin: Admin,
    pub(super) balancer: Arc<Balancer>,
    pub(super) dialer: Dialer,
    pub(super) security: Arc<Security>,
    pub(super) table: Arc<ReplicaManager>,
}

impl BrokerComponents {
    fn peers(&self) -> BrokerConnectionPool {
        BrokerConnectionPool::new(self.dialer.clone(), self.metadata.clone())
    }

    /// Starts the tasks that make this broker a member of the cluster. Returns the handle of the task that
    /// runs for controller.
    pub(super) fn start_membership(
        &self,
        tasks: &mut SupervisedTasks,
        registration: BrokerRegistrant,
        session: i64,
    ) -> AbortHandle {
        let Self { me, registry, metadata, balancer, table, .. } = self.clone();
        let configs = table.configs().sources().startup.clone();
        let controller = Controller::new(me, registry.clone(), metadata.clone(), self.peers(), configs);
        let controlling = tasks.spawn("controller", controller.run());

        tasks.spawn("topic-defaults", TopicDefaults::keep_recorded(registry.clone(), metadata.clone()));
        tasks.spawn("session-renewal", registry.session().renewal_failed());
        let renewing = LeaseRenewer::new(registration, registry, metadata.clone(), table).run(session);
        tasks
            .spawn("lease", async { loggos_scheduler::on_coordination_thread(tasks::child(renewing)).await });

        tasks.spawn("lookups", crate::dns_lookups::run(me, metadata.clone()));
        tasks.spawn("clock-survey", clock_skew::start(me, metadata, self.peers()));
        tasks.spawn("balancer", balancer.run());
        controlling
    }

    pub(super) fn start_authentication(
        &self,
        tasks: &mut SupervisedTasks,
        settings: Vec<AuthenticationSettings>,
        options: &BrokerOptions,
    ) -> Arc<Authentication> {
        let Self { me, trust, registry, security, .. } = self.clone();
        let authentication =
            Arc::new(Authentication::new(settings, trust.clone(), security, registry.clone()));
        tasks.spawn_finite("authentication", authentication.clone().run());

        let is_standalone = options.local_coordinator.is_none();
        tasks.spawn_finite("security-policy", security_policy::follow(me, registry, trust, is_standalone));
        authentication
    }

    pub(super) fn start_disk_health(&self, tasks: &mut SupervisedTasks, watchdogs: &[DiskWatchdog]) {
        let watching = disk_health::blocked_threads::run(self.table.clone(), Handle::current());
        tasks.spawn("canary", loggos_scheduler::on_coordination_thread(watching.boxed()));

        for (dir, watchdog) in self.table.dirs().open.iter().cloned().zip(watchdogs) {
            let Self { metadata, admin, table, .. } = self.clone();
            let peers = Arc::new(self.peers());
            let shared = watchdog.shared.clone();
            tasks.spawn(
                "log-starts",
                disk_health::follow_log_starts(table.clone(), dir.clone(), peers.clone()),
            );
            tasks.spawn("disk-health", DiskDemotionTask { table, dir, metadata, admin, peers, shared }.run());
        }
    }

    pub(super) fn await_repairs(
        &self,
        tasks: &mut SupervisedTasks,
        options: &BrokerOptions,
        log_options: LogDirOptions,
    ) -> Arc<OnceLock<PathBuf>> {
        let repaired = Arc::new(OnceLock::new());
        if options.log_dirs.len() > 1 {
            let table = self.table.clone();
            let hang_timeout = hang_timeout(table.configs().loggos_disk_timeout);
            let watch = RepairWatch::new(options, log_options, hang_timeout, self.registry.clone());
            let repaired = repaired.clone();
            tasks.spawn_finite("disk-repairs", async move {
                watch.run(table.dirs(), &repaired).await;
            });
        }
        repaired
    }

    /// Starts the tasks that keep this broker's replicas current, intact and within their retention.
    pub(super) fn start_replicas(&self, tasks: &mut SupervisedTasks, session_timeout: Duration) {
        let Self { me, registry, metadata, dialer, table, .. } = self.clone();
        let throttle = Arc::new(Mutex::new(TokenBucket::paced(0.0, Instant::now())));
        for dir in &table.dirs().open {
            self.start_directory(tasks, dir.clone(), throttle.clone());
        }
        if table.dirs().are_several() {
            tasks.spawn("dir-balancer", crate::dir_balancer::run(table.clone()));
        }

        tasks.spawn("offline-replicas", table.clone().report_offline(registry.clone(), metadata.clone()));
        tasks.spawn("producer-limit", crate::producer_limit::run(table.clone()));
        tasks.spawn("replica-fetchers", replica_fetcher::run(me, metadata.clone(), table.clone(), dialer));
        tasks.spawn("isr", isr::run(registry, metadata, table, session_timeout));
    }

    /// Starts the background tasks for the log directory `dir`, such as retention and compaction. These tasks
    /// block on the disk, so each directory gets its own, and a slow disk doesn't delay the others.
    fn start_directory(
        &self,
        tasks: &mut SupervisedTasks,
        dir: Arc<OnlineDirectory>,
        throttle: Arc<Mutex<TokenBucket>>,
    ) {
        let Self { me, registry, metadata, admin, dialer, table, .. } = self.clone();
        tasks.spawn("leader-changes", follow(metadata.clone(), table.clone(), dir.clone()));
        tasks.spawn_finite("log-recovery", deferred_logs::run(table.clone(), dir.clone()));
        tasks.spawn("retention", expiry::expire_records(table.clone(), dir.clone(), registry.clone()));
        tasks.spawn("producer-expiry", expiry::expire_producers(table.clone(), dir.clone()));
        tasks.spawn("scrubber", crate::scrubber::run(table.clone(), dir.clone()));
        tasks.spawn("log-cleaner", cleaner::run(table.clone(), dir.clone()));
        if table.dirs().are_several() {
            tasks.spawn("disk-space", crate::gauges::measure_space(dir.clone()));
            tasks.spawn(
                "mover",
                LogDirMover { table: table.clone(), target: dir.clone(), admin, throttle }.run(),
            );
        }

        let sweeper = StraySweeper {
            registry: registry.clone(),
            metadata: metadata.clone(),
            table: table.clone(),
            dir: dir.clone(),
            dialer: dialer.clone(),
        };
        tasks.spawn("strays", sweeper.run());
        tasks.spawn("repair", CorruptionRepairTask { me, registry, metadata, table, dir, dialer }.run());
    }

    pub(super) fn start_tier(
        &self,
        tasks: &mut SupervisedTasks,
        store: Arc<dyn Store>,
        options: &BrokerOptions,
    ) -> Arc<RemoteLogManager> {
        let Self { me, trust, registry, metadata, table, .. } = self.clone();
        let tier = RemoteLogManager::new(store, registry, table);
        tier.spawn(tasks);
        let backup = BackupTasks::new(tier.clone(), me, metadata, trust);
        tasks.spawn("backup", backup.run(options.tier.is_some()));
        tier
    }

    fn start_groups(&self, tasks: &mut SupervisedTasks) -> Arc<GroupCoordinator> {
        let Self { me, registry, metadata, table, .. } = self.clone();
        let lease = table.lease().clone();
        let holds = Box::new(move || lease.holds(clock::moment()));
        let configs = Box::new(move || table.configs());

        let groups = GroupCoordinator::new(me, registry.groups(), metadata, configs, holds)
            .with_quarantine(Quarantine::catching(tasks::fail_points()));
        let groups = Arc::new(groups);
        tasks.spawn("groups", groups.clone().run());
        tasks.spawn("coordinator-memory", crate::coordinator_memory::run(registry, groups.clone()));
        groups
    }

    fn start_shares(
        &self,
        tasks: &mut SupervisedTasks,
        tier: &RemoteLogManager,
        groups: Arc<GroupCoordinator>,
    ) -> Arc<SharePartitionManager> {
        let Self { registry, admin, table, .. } = self.clone();
        let (shares, inbox) =
            SharePartitionManager::new(table, tier.cold().clone(), groups.quarantine.clone());
        let services = ShareServices { registry, admin, groups, peers: self.peers() };
        tasks.spawn("share-groups", shares.clone().run(inbox, services));
        shares
    }

    /// Starts the group coordinator, share delivery and the transaction coordinator, and builds the handlers'
    /// context.
    pub(super) async fn start_coordinators(
        self,
        tasks: &mut SupervisedTasks,
        tier: Arc<RemoteLogManager>,
        listeners: Vec<ListenerSpec>,
        authentication: Arc<Authentication>,
        options: BrokerOptions,
    ) -> Arc<BrokerContext> {
        let groups = self.start_groups(tasks);
        let shares = self.start_shares(tasks, &tier, groups.clone());
        let peers = self.peers();
        let cold = tier.cold().clone();
        let Self { me, trust, registry, metadata, admin, balancer, dialer, security, table } = self;
        let (transactions, queue) =
            TransactionCoordinator::new(me, registry.clone(), admin.clone(), groups.clone(), peers);

        let facts = StatsCollector::new(
            registry.clone(),
            table.clone(),
            cold,
            groups.clone(),
            shares.clone(),
            authentication,
        )
        .with_external_coordinator(options.external_coordinator());

        let offsets_topic =
            OffsetsTopic::new(registry.clone(), metadata.clone(), admin.clone(), table.clone());
        let context = Arc::new(BrokerContext {
            me,
            trust,
            metadata: metadata.clone(),
            validation: Arc::default(),
            departed: Arc::default(),
            consumer_sessions: Default::default(),
            far_followers: Default::default(),
            confirmation_needed: Default::default(),
            registry,
            admin,
            balancer,
            security,
            table: table.clone(),
            tier_reporter: TierStatusReporter::new(tier.clone(), options.store_url(), options.tier.is_none()),
            tier,
            facts: Arc::new(facts),
            groups,
            shares,
            offsets_topic: Arc::new(offsets_topic),
            transactions: transactions.clone(),
            listeners,
            is_clustered: options.has_peer_servers().into(),
            dialer: dialer.clone(),
            log_levels: options.log_levels,
        });

        tasks.spawn("offsets-topic", context.offsets_topic.clone().run());
        tasks.spawn("departed-brokers", context.departed.clone().follow(metadata, dialer));
        tasks.spawn("orphaned-transactions", crate::hanging_transactions::run(table, transactions.clone()));
        tasks.spawn("transactions", transactions.run(queue, api::local_markers(context.clone())));
        context
    }
}

pub(super) fn start_monitoring(
    tasks: &mut SupervisedTasks,
    context: &BrokerContext,
) -> watch::Receiver<ReplicaSync> {
    let BrokerContext { me, metadata, admin, dialer, security, table, facts, .. } = context;
    let auditing = TopicWriter::new(metadata.clone(), admin.clone(), dialer.clone());
    tasks.spawn("audit-log", auditing.run(security.clone()));
    tasks.spawn("gauges", crate::gauges::run(table.clone(), context.groups.quarantine.clone()));

    let (sync, replica_sync) = watch::channel(ReplicaSync::Unknown);
    tasks.spawn("health", health::run(*me, metadata.clone(), table.clone(), facts.clone(), sync));
    replica_sync
}
