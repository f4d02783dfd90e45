//! Wires a broker's parts together, and starts and stops them in order.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::future::BoxFuture;
use loggos_control::quarantine::Quarantine;
use loggos_limits::TokenBucket;
use loggos_protocol::ids::{BrokerEpoch, BrokerId};
use loggos_protocol::kafka::disk_health::DiskHealth;
use loggos_registry::{Registry, clock};
use loggos_tier::catalog::Purpose;
use loggos_tier::store::Store;
use loggos_trust::Trust;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};
use tokio::task::AbortHandle;

use crate::api::{self, Context, SchemaValidator};
use crate::authentication::{Authentication, Reloadable, Settings};
use crate::balancer::Balancer;
use crate::blocking::blocking_if;
use crate::config::{BrokerConfig, IGNORED_KEYS, Journal};
use crate::controller::{Admin, Controller};
use crate::dialer::{BrokerCredentials, Dialer};
use crate::disk_health::{self, SteppingAside, Watchdog};
use crate::error::BrokerError;
use crate::facts::Collector;
use crate::features::Feature;
use crate::group::ownership::table::Groups;
use crate::health::{self, ReplicaSync};
use crate::lifecycle::clean_stop::CleanStop;
use crate::lifecycle::directories::{self, Opened, Registered};
use crate::lifecycle::hung_disks::hang_timeout;
use crate::lifecycle::join::{self, Joined, Startup};
use crate::lifecycle::late_disks::RepairWatch;
use crate::lifecycle::registration::{LeaseRenewer, Registration};
use crate::lifecycle::{controlled_shutdown, deferred_logs};
use crate::listeners::ListenerSpec;
use crate::log::{JournalMode, LogDirOptions};
use crate::log_dirs::{Directory, windows};
use crate::metadata::{Metadata, TopicDefaults, View};
use crate::mover::Mover;
use crate::offsets_topic::OffsetsTopic;
use crate::options::BrokerOptions;
use crate::partition::{Table, follower, isr};
use crate::repair::Repairer;
use crate::security::audit::topic::TopicWriter;
use crate::security::{Security, SecurityConfig};
use crate::server::{Descriptors, Listeners, OpenConnections};
use crate::share_delivery::{Services, Shares};
use crate::stop_check::StopCheck;
use crate::strays::StraySweeper;
use crate::tasks::{self, TaskFailure, Tasks};
use crate::tier_tasks::{Backup, Reporter, Tier};
use crate::transaction::{Peers, Transactions};
use crate::{cleaner, clock_survey, cluster_policy, expiry};

/// How long startup waits for each of leader elections, open logs and the lease.
const READY_DEADLINE: Duration = Duration::from_secs(10);
/// The pause before a failed change of the partition table is retried.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The pause between two checks for the first lease.
const LEASE_PAUSE: Duration = Duration::from_millis(1);
/// How long closing the session may take.
const CLOSE_SESSION_DEADLINE: Duration = Duration::from_millis(200);
/// How long the last requests may take at shutdown.
const STOP_DEADLINE: Duration = Duration::from_secs(10);

pub struct Broker;

pub struct BrokerHandle {
    /// Dropped first, so that a task which sees another field go is no failure.
    tasks: Tasks,
    context: Arc<Context>,
    registered: Registered,
    authentication: Arc<Authentication>,
    watchdogs: Vec<Watchdog>,
    /// A directory of several that works again.
    repaired: Arc<OnceLock<PathBuf>>,
    replica_sync: watch::Receiver<ReplicaSync>,
    stop: watch::Sender<bool>,
    /// Resolves when the last connection is closed.
    served: oneshot::Receiver<()>,
    controlling: AbortHandle,
}

impl Broker {
    /// Starts a broker: recovers its logs, registers, applies its partitions' roles and serves.
    /// `on_failure` must end the process: the broker would keep its lease without doing its work.
    ///
    /// The future is boxed so that it is compiled once, with this crate.
    pub fn start(
        options: BrokerOptions,
        trust: Trust,
        on_failure: fn(TaskFailure),
    ) -> BoxFuture<'static, Result<BrokerHandle, BrokerError>> {
        Box::pin(start(options, trust, Tasks::new(Box::new(on_failure))))
    }
}

async fn start(options: BrokerOptions, trust: Trust, mut tasks: Tasks) -> Result<BrokerHandle, BrokerError> {
    // A wrong option or a taken port fails the start before it touches the logs.
    let configs = read_configs(&options)?;
    let store = options.store()?;
    let mut listeners = options.listeners()?;
    let (settings, credentials) = read_authentication(&options, &configs, &listeners, &trust)?;
    let security = SecurityConfig::read(&configs, &listeners, &trust)?;
    let sockets = Listeners::bind(&mut listeners)?;
    let address = listeners[0].listen;
    let configs = configs.with_addresses(address, &options.coordinator, options.session_timeout);
    let descriptors = Descriptors::of_process(&options);
    let log_options = log_options(&configs, descriptors, options.log_dirs.len());

    let hang_timeout = hang_timeout(configs.loggos_disk_timeout);
    let token_digest = credentials.token_digest();
    let startup = Startup {
        options: &options,
        trust: &trust,
        listeners: &listeners,
        token_digest,
        log_options,
        hang_timeout,
    };
    let (Opened { dirs, unfinished_moves }, registry, joined) =
        join::join(&startup, cluster_policy::connect(&options, &trust)).await?;
    let Joined { registration, registered, epoch, session, metadata, balance_default } = joined;
    let me = registration.identity.broker_id;
    // No task may see this broker's own topic defaults in place of the cluster's.
    let configs = metadata.view().broker_config(me, &balance_default.apply_to(configs).sources().startup);
    dirs.warn_of_unknown(&configs.cordoned_log_dirs);

    let (security, securing) = Security::start(me, registry.clone(), security, trust.clone()).await?;
    let admin = Admin::new(me, registry.clone(), metadata.clone(), configs.sources().startup.clone())
        .with_declared_topics(options.declared_topics.clone());
    tasks.spawn_finite("declared-topics", admin.clone().publish_declared_topics());
    let dialer = Dialer::new(me, metadata.clone(), trust.clone(), credentials);
    let peers = Peers::new(dialer.clone(), metadata.clone());
    let balancer = Arc::new(Balancer::new(
        me,
        registry.clone(),
        metadata.clone(),
        admin.clone(),
        peers,
        balance_default,
    ));

    let table = Arc::new(Table::new(me, dirs, configs, epoch));
    for (dir, moves) in table.dirs().open.iter().zip(unfinished_moves) {
        dir.run_blocking_with(|work| blocking_if(true, work));
        moves.into_iter().for_each(|key| table.request_move(key, dir));
    }
    let (watchdogs, connections) = start_watchdogs(&table)?;
    let wiring = Wiring { me, trust, registry, metadata, admin, balancer, dialer, security, table };

    let controlling = wiring.start_membership(&mut tasks, registration, session);
    tasks.spawn("security", securing);
    let authentication = wiring.start_authentication(&mut tasks, settings, &options);
    wiring.start_disk_health(&mut tasks, &watchdogs);
    let repaired = wiring.await_repairs(&mut tasks, &options, log_options);
    wiring.start_replicas(&mut tasks, options.session_timeout);
    let tier = wiring.start_tier(&mut tasks, store, &options);
    tokio::join!(await_ready(&wiring.metadata, &wiring.table, me, epoch), clock_survey::await_first());
    let context = wiring.start_coordinators(&mut tasks, tier, listeners, options).await;

    let (stop, stopping) = watch::channel(false);
    let serving = sockets.serve(context.clone(), &authentication, descriptors, &connections, &stopping)?;
    let (has_served, served) = oneshot::channel();
    tasks.spawn("listeners", serving.map(|()| has_served.send(()).unwrap_or_default()));
    tasks.spawn("links", crate::links::task(&context, stopping.clone()));
    let replica_sync = start_monitoring(&mut tasks, &context);

    tracing::info!(broker = %me, %address, "broker started");
    Ok(BrokerHandle {
        tasks,
        context,
        registered,
        authentication,
        watchdogs,
        repaired,
        replica_sync,
        stop,
        served,
        controlling,
    })
}

fn read_configs(options: &BrokerOptions) -> Result<BrokerConfig, BrokerError> {
    let configs = BrokerConfig::from_startup(options.startup_configs())?;
    if let Ok(bytes @ 1..) = usize::try_from(configs.queued_max_request_bytes) {
        loggos_budget::Budget::of_process().set_limit(bytes);
    }

    for key in IGNORED_KEYS.iter().filter(|key| configs.sources().is_set(key)) {
        tracing::info!(target: "loggos_broker::config", config = %key.name, "config is accepted but has no effect: {}", key.doc);
    }

    Ok(configs)
}

fn read_authentication(
    options: &BrokerOptions,
    configs: &BrokerConfig,
    listeners: &[ListenerSpec],
    trust: &Trust,
) -> Result<(Vec<Settings>, BrokerCredentials), BrokerError> {
    let expects_secret = options.local_coordinator.is_some() || trust.credentials().is_some();
    let reloadable = Arc::new(Reloadable::new(&configs.sources().startup, &options.config_files));
    let settings = Settings::read_all(&reloadable, listeners, expects_secret)?;
    let credentials =
        BrokerCredentials::new(&reloadable, listeners).map_err(BrokerError::InterBrokerListener)?;
    Ok((settings, credentials))
}

/// Starts each disk's watchdog, and returns them with the connections that they may close.
fn start_watchdogs(table: &Arc<Table>) -> Result<(Vec<Watchdog>, Arc<OpenConnections>), BrokerError> {
    let connections = Arc::new(OpenConnections::default());
    let start = |dir| {
        let to_close = Arc::clone(&connections);
        Watchdog::start(table, dir, Box::new(move || to_close.close_all()))
            .map_err(|_| BrokerError::Interrupted)
    };
    Ok((table.dirs().open.iter().map(start).collect::<Result<_, _>>()?, connections))
}

/// The handles that a registered broker's tasks share.
#[derive(Clone)]
struct Wiring {
    me: BrokerId,
    trust: Trust,
    registry: Registry,
    metadata: Metadata,
    admin: Admin,
    balancer: Arc<Balancer>,
    dialer: Dialer,
    security: Arc<Security>,
    table: Arc<Table>,
}

impl Wiring {
    fn peers(&self) -> Peers {
        Peers::new(self.dialer.clone(), self.metadata.clone())
    }

    /// Starts the tasks of a cluster's member, and returns the one that stands for controller.
    fn start_membership(&self, tasks: &mut Tasks, registration: Registration, session: i64) -> AbortHandle {
        let Self { me, registry, metadata, balancer, table, .. } = self.clone();
        let configs = table.configs().sources().startup.clone();
        let controller = Controller::new(me, registry.clone(), metadata.clone(), configs);
        let controlling = tasks.spawn("controller", controller.run());

        tasks.spawn("topic-defaults", TopicDefaults::keep_recorded(registry.clone(), metadata.clone()));
        tasks.spawn("session-renewal", registry.session().renewal_failed());
        let renewing = LeaseRenewer::new(registration, registry, metadata.clone(), table).run(session);
        tasks
            .spawn("lease", async { loggos_scheduler::on_coordination_thread(tasks::child(renewing)).await });

        tasks.spawn("lookups", crate::lookups::run(me, metadata.clone()));
        tasks.spawn("clock-survey", clock_survey::start(me, metadata, self.peers()));
        tasks.spawn("balancer", balancer.run());
        controlling
    }

    fn start_authentication(
        &self,
        tasks: &mut Tasks,
        settings: Vec<Settings>,
        options: &BrokerOptions,
    ) -> Arc<Authentication> {
        let Self { me, trust, registry, security, .. } = self.clone();
        let authentication =
            Arc::new(Authentication::new(settings, trust.clone(), security, registry.clone()));
        tasks.spawn_finite("authentication", authentication.clone().run(registry.clone()));

        let is_standalone = options.local_coordinator.is_none();
        tasks.spawn_finite("security-policy", cluster_policy::follow(me, registry, trust, is_standalone));
        authentication
    }

    fn start_disk_health(&self, tasks: &mut Tasks, watchdogs: &[Watchdog]) {
        let watching = disk_health::canary::run(self.table.clone(), Handle::current());
        tasks.spawn("canary", loggos_scheduler::on_coordination_thread(watching.boxed()));

        for (dir, watchdog) in self.table.dirs().open.iter().cloned().zip(watchdogs) {
            let Self { metadata, admin, table, .. } = self.clone();
            let peers = Arc::new(self.peers());
            let shared = watchdog.shared.clone();
            tasks.spawn(
                "log-starts",
                disk_health::follow_log_starts(table.clone(), dir.clone(), peers.clone()),
            );
            tasks.spawn("disk-health", SteppingAside { table, dir, metadata, admin, peers, shared }.run());
        }
    }

    fn await_repairs(
        &self,
        tasks: &mut Tasks,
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
    fn start_replicas(&self, tasks: &mut Tasks, session_timeout: Duration) {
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
        tasks.spawn("replica-fetchers", follower::run(me, metadata.clone(), table.clone(), dialer));
        tasks.spawn("isr", isr::run(registry, metadata, table, self.peers(), session_timeout));
    }

    /// Each log directory has its own of the tasks that wait for a disk.
    fn start_directory(&self, tasks: &mut Tasks, dir: Arc<Directory>, throttle: Arc<Mutex<TokenBucket>>) {
        let Self { me, registry, metadata, admin, dialer, table, .. } = self.clone();
        tasks.spawn("leader-changes", follow(metadata.clone(), table.clone(), dir.clone()));
        tasks.spawn_finite("log-recovery", deferred_logs::run(table.clone(), dir.clone()));
        tasks.spawn("retention", expiry::expire_records(table.clone(), dir.clone(), registry.clone()));
        tasks.spawn("producer-expiry", expiry::expire_producers(table.clone(), dir.clone()));
        tasks.spawn("scrubber", crate::scrubber::run(table.clone(), dir.clone()));
        tasks.spawn("log-cleaner", cleaner::run(admin.clone(), table.clone(), dir.clone()));
        if table.dirs().are_several() {
            tasks.spawn("disk-space", crate::gauges::measure_space(dir.clone()));
            tasks.spawn("mover", Mover { table: table.clone(), target: dir.clone(), admin, throttle }.run());
        }

        let sweeper = StraySweeper {
            registry: registry.clone(),
            metadata: metadata.clone(),
            table: table.clone(),
            dir: dir.clone(),
            dialer: dialer.clone(),
        };
        tasks.spawn("strays", sweeper.run());
        tasks.spawn("repair", Repairer { me, registry, metadata, table, dir, dialer }.run());
    }

    fn start_tier(&self, tasks: &mut Tasks, store: Arc<dyn Store>, options: &BrokerOptions) -> Arc<Tier> {
        let Self { me, trust, registry, metadata, admin, table, .. } = self.clone();
        let tier = Tier::new(store, registry, table);
        tier.spawn(tasks);
        let backup = Backup::new(tier.clone(), me, metadata, admin, trust);
        tasks.spawn("backup", backup.run(options.tier.is_some()));
        tier
    }

    fn start_groups(&self, tasks: &mut Tasks) -> Arc<Groups> {
        let Self { me, registry, metadata, admin, table, .. } = self.clone();
        let lease = table.lease().clone();
        let holds = Box::new(move || lease.holds(clock::moment()));
        let configs = Box::new(move || table.configs());

        let groups = Groups::new(me, registry.groups(), metadata, configs, holds)
            .with_admin(admin)
            .with_quarantine(Quarantine::catching(tasks::fail_points()));
        let groups = Arc::new(groups);
        tasks.spawn("groups", groups.clone().run());
        groups
    }

    fn start_shares(&self, tasks: &mut Tasks, tier: &Tier, groups: Arc<Groups>) -> Arc<Shares> {
        let Self { registry, admin, table, .. } = self.clone();
        let (shares, inbox) = Shares::new(table, tier.cold().clone(), groups.quarantine.clone());
        let services = Services { registry, admin, groups, peers: self.peers() };
        tasks.spawn("share-groups", shares.clone().run(inbox, services));
        shares
    }

    /// Starts groups, share delivery and transactions, which complete what the handlers need.
    async fn start_coordinators(
        self,
        tasks: &mut Tasks,
        tier: Arc<Tier>,
        listeners: Vec<ListenerSpec>,
        options: BrokerOptions,
    ) -> Arc<Context> {
        let groups = self.start_groups(tasks);
        let shares = self.start_shares(tasks, &tier, groups.clone());
        let peers = self.peers();
        let cold = tier.cold().clone();
        let Self { me, trust, registry, metadata, admin, balancer, dialer, security, table } = self;
        let (transactions, queue) =
            Transactions::new(me, registry.clone(), admin.clone(), groups.clone(), peers);

        let facts = Collector::new(
            registry.clone(),
            metadata.clone(),
            table.clone(),
            cold,
            groups.clone(),
            shares.clone(),
        )
        .with_external_coordinator(options.external_coordinator());

        if let Err(reason) = admin.require(Feature::Transactions).await {
            tracing::info!(%reason, "transactions are not enabled yet");
        }

        let offsets_topic =
            OffsetsTopic::new(registry.clone(), metadata.clone(), admin.clone(), table.clone());
        let context = Arc::new(Context {
            me,
            trust,
            metadata: metadata.clone(),
            validation: Arc::default(),
            departed: Arc::default(),
            consumer_sessions: Default::default(),
            far_followers: Default::default(),
            registry,
            admin,
            balancer,
            security,
            table: table.clone(),
            tier_reporter: Reporter::new(tier.clone(), options.store_url(), options.tier.is_none()),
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
        tasks.spawn("orphaned-transactions", crate::orphans::run(table, transactions.clone()));
        tasks.spawn("transactions", transactions.run(queue, api::local_markers(context.clone())));
        context
    }
}

fn start_monitoring(tasks: &mut Tasks, context: &Context) -> watch::Receiver<ReplicaSync> {
    let Context { me, metadata, admin, dialer, security, table, facts, .. } = context;
    let auditing = TopicWriter::new(metadata.clone(), admin.clone(), dialer.clone());
    tasks.spawn("audit-log", auditing.run(security.clone()));
    tasks.spawn("gauges", crate::gauges::run(table.clone(), context.groups.quarantine.clone()));

    let (sync, replica_sync) = watch::channel(ReplicaSync::Unknown);
    tasks.spawn("health", health::run(*me, metadata.clone(), table.clone(), facts.clone(), sync));
    replica_sync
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

    pub fn security(&self) -> Arc<Security> {
        Arc::clone(&self.context.security)
    }

    /// The collector of the broker's facts. Drop it before the shutdown: it holds the session.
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
        StopCheck { me: self.context.me, metadata: self.context.metadata.clone(), dialer: self.dialer() }
    }

    /// An offline log directory that a restart recovers if its disk works, and the file on which it failed.
    pub fn disk_failure(&self) -> Option<(PathBuf, Option<PathBuf>)> {
        let dirs = self.context.table.dirs();
        if let ([only], []) = (&dirs.open[..], &dirs.offline[..]) {
            let failure = only.failure()?;
            return Some((only.path().to_owned(), failure.failed_path().map(PathBuf::from)));
        }

        // The threads that a hung disk holds would keep all directories locked against the next start.
        if dirs.open.iter().any(|dir| dir.isolation().is_hung()) {
            return None;
        }
        Some((self.repaired.get()?.clone(), None))
    }

    /// Whether the registry has proved older than this broker, which follows it again only after a restart.
    pub fn has_outlived_registry(&self) -> bool {
        self.context.metadata.has_gone_back()
    }

    /// Whether the coordinator has recently confirmed its session.
    pub fn has_lease(&self) -> bool {
        self.context.table.lease().holds(clock::moment())
    }

    /// Whether it has no session because the coordinator serves another cluster, or none.
    pub fn has_cluster_mismatch(&self) -> bool {
        self.context.registry.session().cluster_mismatch().is_some()
    }

    pub fn partitions(&self) -> usize {
        self.context.table.all().len()
    }

    /// Shuts down: transfers leadership, stops serving, closes the session, flushes and checkpoints.
    pub fn shutdown(self) -> BoxFuture<'static, ()> {
        Box::pin(self.end())
    }

    async fn end(mut self) {
        let Context { me, registry, metadata, admin, security, table, tier, shares, .. } = &*self.context;
        security.audit.flush().await;

        // In a cluster the snapshot needs this broker as a leader. Alone, it can follow the last request.
        let is_alone = metadata.view().brokers.keys().all(|broker| broker == me);
        // An older registry is not worth a snapshot, and no view would show a handover in it.
        let is_current = !metadata.has_gone_back();
        if !is_alone && is_current {
            tier.snapshot_before(Purpose::Shutdown).await;
        }

        if is_current {
            controlled_shutdown::run(*me, admin, metadata, table, || self.controlling.abort()).await;
        }
        self.controlling.abort();

        self.tasks.begin_shutdown();
        shares.begin_shutdown();
        self.stop.send_replace(true);
        let _ = tokio::time::timeout(STOP_DEADLINE, self.served).await;
        if is_alone && is_current {
            tier.snapshot_before(Purpose::Shutdown).await;
        }

        // Ending the tasks drops their handles on the session.
        let ending = self.tasks.shutdown();
        if table.dirs().are_several() {
            // A task can't be aborted while it waits for a hung disk.
            let _ = tokio::time::timeout(STOP_DEADLINE, ending).await;
        } else {
            ending.await;
        }
        shares.report();

        // Taken while the view still shows the registration.
        let clean_stop = CleanStop::of(&metadata.view(), *me, table.epoch());
        if let Err(error) = registry.resign().await {
            tracing::debug!(%error, "the controller's node is left to expire");
        }
        let deregistered = registry.deregister_broker(*me).await;
        if let Err(error) = &deregistered {
            tracing::debug!(%error, "the registration is left to expire");
        }

        if metadata.has_gone_back() {
            self.registered.outlive_registry();
        } else if deregistered.is_ok() {
            self.registered.record_stop(table.dirs(), registry).await;
        }

        let registry = registry.clone();
        let table = Arc::clone(table);
        drop((self.authentication, self.context));
        registry.end(CLOSE_SESSION_DEADLINE).await;

        let stops = self.watchdogs.into_iter().map(|watchdog| move || watchdog.stop()).collect();
        let hang_timeout = hang_timeout(table.configs().loggos_disk_timeout);
        directories::close(table.dirs(), self.registered, clean_stop, stops, hang_timeout).await;
    }
}

fn log_options(configs: &BrokerConfig, descriptors: Descriptors, dirs: usize) -> LogDirOptions {
    LogDirOptions {
        journal: match configs.loggos_journal {
            Journal::Direct => JournalMode::Journal,
            Journal::None => JournalMode::None,
        },
        bypass_bytes: fixed_bypass_bytes(),
        is_bandwidth_scarce: false,
        journal_bytes: configs.loggos_journal_bytes,
        checkpoint_interval: configs.loggos_checkpoint_interval,
        open_files: descriptors.segments(0),
        window_bytes_max: windows::bytes_max(dirs),
        defer_from: deferred_logs::DEFER_FROM,
        inline: false,
    }
}

/// In a debug build, `LOGGOS_BYPASS_BYTES` sets the bypass threshold, and the disk then counts as fast.
/// The load of a test is too light to reach direct writes otherwise.
fn fixed_bypass_bytes() -> Option<usize> {
    if !cfg!(debug_assertions) {
        return None;
    }
    std::env::var("LOGGOS_BYPASS_BYTES").ok()?.parse().ok()
}

/// Applies the latest metadata to the partitions of `dir`, whenever it or the broker epoch changes.
async fn follow(metadata: Metadata, table: Arc<Table>, dir: Arc<Directory>) {
    let mut views = metadata.changes();
    let mut epochs = table.epochs();
    loop {
        let view = Arc::clone(&views.borrow_and_update());
        let table_for_task = Arc::clone(&table);
        let own = Arc::clone(&dir);
        let done = tasks::spawn_blocking(move || table_for_task.apply_in(&own, &view)).await;
        match done {
            Ok(Ok(())) => {}
            Ok(Err(error)) => {
                if error.takes_offline() {
                    tracing::error!(%error, "can't create or delete partitions: the log directory is offline; check the disk");
                } else {
                    tracing::warn!(%error, "can't create or delete partitions; retrying");
                }
                // Only a restart recovers a failed directory, which until then just follows the roles.
                if dir.failure().is_none() {
                    tokio::time::sleep(RETRY_PAUSE).await;
                    continue;
                }
            }
            Err(_) => return,
        }

        tokio::select! {
            changed = views.changed() => if changed.is_err() { return },
            _ = epochs.changed() => {}
        }
    }
}

/// Waits until none of this broker's partitions needs an election because of its restart.
async fn await_ready(metadata: &Metadata, table: &Table, me: BrokerId, epoch: BrokerEpoch) {
    let is_ready = |view: &View| {
        let leads_since = view.leads_since(me, epoch);
        view.controller.is_some()
            && view.brokers.contains_key(&me)
            && view
                .topics
                .values()
                .flat_map(|topic| topic.partitions.values())
                .all(|partition| partition.leader != me || !partition.is_older_than(leads_since))
    };
    let Some(view) = metadata.wait_for(READY_DEADLINE, is_ready).await else {
        tracing::warn!("timed out waiting for leader elections; serving the partitions that have a leader");
        return;
    };

    let mut applied = table.applied();
    let applied = applied.wait_for(|version| *version >= view.version);
    if tokio::time::timeout(READY_DEADLINE, applied).await.is_err() {
        tracing::warn!("timed out opening partitions; serving those that are open");
    }

    let leased = tokio::time::timeout(READY_DEADLINE, async {
        while !table.lease().holds(clock::moment()) {
            tokio::time::sleep(LEASE_PAUSE).await;
        }
    });
    if leased.await.is_err() {
        tracing::warn!("the coordinator doesn't respond; this broker leads no partition until it does");
    }
}
