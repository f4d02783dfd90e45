//! Wires a broker's parts together, and starts and stops them in order.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::future::BoxFuture;
use loggos_protocol::ids::{BrokerEpoch, BrokerId};
use loggos_protocol::kafka::disk_health::DiskHealth;
use loggos_registry::Registry;
use loggos_registry::clock;
use loggos_storage::disk::FsDisk;
use loggos_tier::catalog::Purpose;
use loggos_trust::Trust;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::{oneshot, watch};
use tokio::task::AbortHandle;

use crate::api::{Context, SchemaValidator, Validation};
use crate::authentication::Reloadable;
use crate::authentication::{Authentication, Settings};
use crate::cleaner;
use crate::clock_survey;
use crate::cluster_policy;
use crate::config::{BrokerConfig, IGNORED_KEYS, Journal};
use crate::controller::{Admin, Controller};
use crate::dialer::{BrokerCredentials, Dialer};
use crate::disk_health::{self, SteppingAside, Watchdog};
use crate::error::BrokerError;
use crate::facts::Collector;
use crate::features::Feature;
use crate::group::ownership::table::Groups;
use crate::health::{self, ReplicaSync};
use crate::lifecycle::controlled_shutdown;
use crate::lifecycle::identity::{Identity, IdentityFiles};
use crate::lifecycle::join::{self, Joined, Startup};
use crate::lifecycle::registration::LeaseRenewer;
use crate::listeners::ListenerSpec;
use crate::log::{JournalMode, LogDir, LogDirOptions, LogError};
use crate::metadata::{Metadata, View};
use crate::offsets_topic::OffsetsTopic;
use crate::options::BrokerOptions;
use crate::partition::{Table, follower, isr};
use crate::repair;
use crate::security::audit::TopicWriter;
use crate::security::{Security, SecurityConfig};
use crate::server::{Descriptors, Listeners, OpenConnections};
use crate::share_delivery::{self, Shares};
use crate::tasks::{self, TaskFailure, Tasks};
use crate::tier_tasks::{Backup, Reporter, Tier};
use crate::transaction::{Peers, Transactions};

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
    id: BrokerId,
    identity: Identity,
    address: SocketAddr,
    listeners: Vec<ListenerSpec>,
    authentication: Arc<Authentication>,
    dialer: Dialer,
    registry: Registry,
    metadata: Metadata,
    admin: Admin,
    security: Arc<Security>,
    table: Arc<Table>,
    tier: Arc<Tier>,
    dir: Arc<LogDir>,
    validation: Arc<Validation>,
    watchdog: Watchdog,
    facts: Arc<Collector>,
    shares: Arc<Shares>,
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
    let configs = BrokerConfig::from_startup(options.startup_configs())?;
    if let Ok(bytes @ 1..) = usize::try_from(configs.queued_max_request_bytes) {
        loggos_budget::Budget::of_process().set_limit(bytes);
    }
    let store = options.store()?;
    for key in IGNORED_KEYS.iter().filter(|key| configs.sources().is_set(key)) {
        tracing::info!(target: "loggos_broker::config", config = %key.name, "config is accepted but has no effect: {}", key.doc);
    }
    let mut listeners = options.listeners()?;
    let expects_secret = options.local_coordinator.is_some() || trust.credentials().is_some();
    let reloadable = Arc::new(Reloadable::new(&configs.sources().startup, &options.config_files));
    let settings = Settings::read_all(&reloadable, &listeners, expects_secret)?;
    let credentials =
        BrokerCredentials::new(&reloadable, &listeners).map_err(BrokerError::InterBrokerListener)?;
    let security = SecurityConfig::read(&configs, &listeners, &trust)?;
    let sockets = Listeners::bind(&mut listeners)?;
    let address = listeners[0].listen;
    let configs = configs.with_addresses(address, &options.coordinator, options.session_timeout);
    let descriptors = Descriptors::of_process(&options);
    // Recovery and the connection to the ensemble run concurrently.
    let opening = open_logs(options.data_dir.clone(), log_options(&configs, descriptors));
    let connecting = cluster_policy::connect(&options, &trust);
    let (dir, registry) = join::connect_during(opening, connecting).await;
    let (dir, registry) = (Arc::new(dir?), registry?);
    let startup = Startup {
        options: &options,
        trust: &trust,
        listeners: &listeners,
        token_digest: credentials.token_digest(),
        dir: &dir,
    };
    let Joined { registration, epoch, session, metadata } = join::join(&startup, &registry).await?;
    let identity = registration.identity.clone();
    let id = identity.broker_id;
    let cluster_id = metadata.view().cluster_id.clone();
    let (security, securing) =
        Security::start(id, registry.clone(), cluster_id, security, trust.clone()).await?;
    let start = configs.sources().startup.clone();
    let table = Arc::new(Table::new(id, Arc::clone(&dir), configs, epoch));
    dir.run_blocking_with(block_in_place_if_possible);
    let connections = Arc::new(OpenConnections::default());
    let to_close = Arc::clone(&connections);
    let watchdog = Watchdog::start(&table, Box::new(move || to_close.close_all()))
        .map_err(|_| BrokerError::Interrupted)?;
    let admin = Admin::new(id, registry.clone(), metadata.clone(), start.clone());
    let lease_renewer =
        LeaseRenewer::new(registration, registry.clone(), metadata.clone(), Arc::clone(&table));
    let controlling =
        tasks.spawn("controller", Controller::new(id, registry.clone(), metadata.clone(), start).run());
    let dialer = Dialer::new(id, metadata.clone(), trust.clone(), credentials);
    let authentication =
        Arc::new(Authentication::new(settings, trust.clone(), Arc::clone(&security), registry.clone()));
    let is_standalone = options.local_coordinator.is_none();
    tasks.spawn("session-renewal", registry.session().renewal_failed());
    tasks.spawn("lease", lease_renewer.run(session));
    tasks.spawn("security", securing);
    let peers = Peers::new(dialer.clone(), metadata.clone());
    tasks.spawn("clock-survey", clock_survey::start(id, metadata.clone(), peers));
    tasks.spawn_finite("authentication", Arc::clone(&authentication).run(registry.clone()));
    tasks.spawn_finite(
        "security-policy",
        cluster_policy::follow(id, registry.clone(), trust.clone(), is_standalone),
    );
    tasks.spawn("topic-growth", admin.clone().grow_topics());
    spawn_disk_health(&mut tasks, &table, &metadata, &admin, &dialer, &watchdog);
    spawn_replicas(&mut tasks, id, &table, &metadata, &registry, &dialer);
    tasks.spawn("log-cleaner", cleaner::run(admin.clone(), Arc::clone(&table)));
    let tier = Tier::new(store, registry.clone(), Arc::clone(&table));
    tier.spawn(&mut tasks);
    let backup = Backup::new(Arc::clone(&tier), id, metadata.clone(), admin.clone(), trust.clone());
    tasks.spawn("backup", backup.run(options.tier.is_some()));
    tokio::join!(await_ready(&metadata, &table, id, epoch), clock_survey::await_first());
    let configured = Arc::clone(&table);
    let configs = Box::new(move || configured.configs());
    let lease = Arc::clone(table.lease());
    let holds = Box::new(move || lease.holds(clock::moment()));
    let groups = Arc::new(
        Groups::new(id, registry.groups(), metadata.clone(), configs, holds).with_admin(admin.clone()),
    );
    tasks.spawn("groups", Arc::clone(&groups).run());
    let (transactions, queue) = Transactions::new(
        id,
        registry.clone(),
        admin.clone(),
        Arc::clone(&groups),
        Peers::new(dialer.clone(), metadata.clone()),
    );
    let (shares, inbox) = Shares::new(Arc::clone(&table), Arc::clone(tier.cold()));
    let services = share_delivery::Services {
        registry: registry.clone(),
        admin: admin.clone(),
        groups: Arc::clone(&groups),
        peers: Peers::new(dialer.clone(), metadata.clone()),
    };
    tasks.spawn("share-groups", Arc::clone(&shares).run(inbox, services));
    let facts = Arc::new(Collector::new(
        registry.clone(),
        metadata.clone(),
        Arc::clone(&table),
        Arc::clone(tier.cold()),
        Arc::clone(&groups),
        Arc::clone(&shares),
    ));
    if let Err(reason) = admin.require(Feature::Transactions).await {
        tracing::info!(%reason, "transactions are not enabled yet");
    }
    let offsets_topic =
        Arc::new(OffsetsTopic::new(registry.clone(), metadata.clone(), admin.clone(), Arc::clone(&table)));
    tasks.spawn("offsets-topic", Arc::clone(&offsets_topic).run());
    let validation = Arc::new(Validation::default());
    let context = Arc::new(Context {
        me: id,
        trust: trust.clone(),
        metadata: metadata.clone(),
        validation: Arc::clone(&validation),
        departed: Arc::default(),
        consumer_sessions: Default::default(),
        far_followers: crate::api::FarFollowers::default(),
        registry: registry.clone(),
        admin: admin.clone(),
        security: Arc::clone(&security),
        table: Arc::clone(&table),
        tier_reporter: Reporter::new(Arc::clone(&tier), options.store_url(), options.tier.is_none()),
        tier: Arc::clone(&tier),
        facts: Arc::clone(&facts),
        backpressure: dir.backpressure(),
        disk_queue: tokio::sync::Mutex::default(),
        groups,
        shares: Arc::clone(&shares),
        offsets_topic,
        transactions: Arc::clone(&transactions),
        listeners: listeners.clone(),
        dialer: dialer.clone(),
        log_levels: options.log_levels,
    });
    tasks.spawn("departed-brokers", Arc::clone(&context.departed).follow(metadata.clone(), dialer.clone()));
    tasks.spawn("orphaned-transactions", crate::orphans::run(Arc::clone(&table), Arc::clone(&transactions)));
    tasks.spawn("transactions", transactions.run(queue, crate::api::local_markers(Arc::clone(&context))));
    let (stop, stopping) = watch::channel(false);
    let serving = sockets.serve(context, &authentication, descriptors, &connections, &stopping)?;
    let (has_served, served) = oneshot::channel();
    tasks.spawn("listeners", serving.map(|()| has_served.send(()).unwrap_or_default()));
    let auditing = TopicWriter::new(metadata.clone(), admin.clone(), dialer.clone());
    tasks.spawn("audit-log", auditing.run(Arc::clone(&security)));
    tasks.spawn("gauges", crate::gauges::run(Arc::clone(&table)));
    let (sync, replica_sync) = watch::channel(ReplicaSync::Unknown);
    tasks.spawn("health", health::run(id, metadata.clone(), Arc::clone(&table), Arc::clone(&facts), sync));
    tracing::info!(broker = %id, %address, "broker started");
    Ok(BrokerHandle {
        id,
        identity,
        address,
        listeners,
        authentication,
        dialer,
        registry,
        metadata,
        admin,
        security,
        table,
        tier,
        dir,
        validation,
        watchdog,
        facts,
        shares,
        replica_sync,
        stop,
        served,
        controlling,
        tasks,
    })
}

fn spawn_disk_health(
    tasks: &mut Tasks,
    table: &Arc<Table>,
    metadata: &Metadata,
    admin: &Admin,
    dialer: &Dialer,
    watchdog: &Watchdog,
) {
    let peers = Arc::new(Peers::new(dialer.clone(), metadata.clone()));
    let stepping_aside = SteppingAside {
        table: Arc::clone(table),
        metadata: metadata.clone(),
        admin: admin.clone(),
        peers: Arc::clone(&peers),
        shared: Arc::clone(&watchdog.shared),
    };
    tasks.spawn("disk-health", stepping_aside.run());
    tasks.spawn("log-starts", disk_health::follow_log_starts(Arc::clone(table), peers));
}

/// Starts the tasks that keep this broker's replicas current, intact and within their retention.
fn spawn_replicas(
    tasks: &mut Tasks,
    id: BrokerId,
    table: &Arc<Table>,
    metadata: &Metadata,
    registry: &Registry,
    dialer: &Dialer,
) {
    let repairer = repair::Repairer {
        me: id,
        registry: registry.clone(),
        metadata: metadata.clone(),
        table: Arc::clone(table),
        dialer: dialer.clone(),
    };
    tasks.spawn("leader-changes", follow(metadata.clone(), Arc::clone(table)));
    tasks.spawn("retention", expire(Arc::clone(table), registry.clone()));
    tasks.spawn("producer-expiry", expire_producers(Arc::clone(table)));
    tasks.spawn("scrubber", crate::scrubber::run(Arc::clone(table)));
    tasks.spawn("repair", repairer.run());
    tasks.spawn("producer-limit", crate::producer_limit::run(Arc::clone(table)));
    tasks.spawn("replica-fetchers", follower::run(id, metadata.clone(), Arc::clone(table), dialer.clone()));
    tasks.spawn("isr", isr::run(registry.clone(), metadata.clone(), Arc::clone(table)));
}

impl BrokerHandle {
    pub const fn kafka_addr(&self) -> SocketAddr {
        self.address
    }

    /// Its listeners, with the ports that they have bound.
    pub fn listeners(&self) -> &[ListenerSpec] {
        &self.listeners
    }

    pub fn authentication(&self) -> Arc<Authentication> {
        Arc::clone(&self.authentication)
    }

    /// Supplies the schemas. Until then, batches for topics with validation get a retriable error.
    pub fn validate_with(&self, validator: Arc<dyn SchemaValidator>) {
        self.validation.validator.get_or_init(|| validator);
    }

    pub fn dialer(&self) -> Dialer {
        self.dialer.clone()
    }

    pub const fn broker_id(&self) -> BrokerId {
        self.id
    }

    pub fn security(&self) -> Arc<Security> {
        Arc::clone(&self.security)
    }

    /// Its facts. Drop them before the shutdown: they hold the session.
    pub fn facts(&self) -> Arc<Collector> {
        Arc::clone(&self.facts)
    }

    pub fn disk_health(&self) -> watch::Receiver<DiskHealth> {
        self.table.disk_health()
    }

    pub fn replica_sync(&self) -> ReplicaSync {
        self.replica_sync.borrow().clone()
    }

    /// Why its log directory is offline. Only a new start recovers it.
    pub fn disk_failure(&self) -> Option<LogError> {
        self.dir.failure()
    }

    /// Whether the coordinator has recently confirmed its session.
    pub fn has_lease(&self) -> bool {
        self.table.lease().holds(clock::moment())
    }

    pub fn partitions(&self) -> usize {
        self.table.all().len()
    }

    /// Shuts down: transfers leadership, stops serving, closes the session, flushes and checkpoints.
    pub fn shutdown(self) -> BoxFuture<'static, ()> {
        Box::pin(self.end())
    }

    async fn end(self) {
        self.security.audit.flush().await;
        // In a cluster the snapshot needs this broker as a leader. Alone, it can follow the last request.
        let is_alone = self.metadata.view().brokers.keys().all(|broker| *broker == self.id);
        if !is_alone {
            self.tier.snapshot_before(Purpose::Shutdown).await;
        }
        // The next controller can take over at once.
        self.controlling.abort();
        controlled_shutdown::run(self.id, &self.admin, &self.metadata, &self.table).await;
        self.tasks.begin_shutdown();
        self.shares.begin_shutdown();
        self.stop.send_replace(true);
        let _ = tokio::time::timeout(STOP_DEADLINE, self.served).await;
        if is_alone {
            self.tier.snapshot_before(Purpose::Shutdown).await;
        }
        // Ending the tasks drops their handles on the session.
        self.tasks.shutdown().await;
        self.shares.report();
        if let Err(error) = self.registry.resign().await {
            tracing::debug!(%error, "the controller's node is left to expire");
        }
        if let Err(error) = self.registry.deregister_broker(self.id).await {
            tracing::debug!(%error, "the registration is left to expire");
        }
        drop((self.authentication, self.dialer, self.tier, self.shares));
        drop((self.facts, self.metadata, self.admin, self.security, self.table));
        self.registry.end(CLOSE_SESSION_DEADLINE).await;
        let (dir, identity, watchdog) = (self.dir, self.identity, self.watchdog);
        let closed = tasks::spawn_blocking(move || {
            watchdog.stop();
            close(&dir, &identity);
        });
        if closed.await.is_err() {
            tracing::error!("closing the logs failed; the next start recovers them from the journal");
        }
    }
}

/// Flushes everything and marks a clean shutdown: later copies of the directory are complete.
fn close(dir: &LogDir, identity: &Identity) {
    dir.close();
    if dir.failure().is_some() {
        return;
    }
    // The identity file is in the log directory.
    if let Err(error) = IdentityFiles::new(dir.path()).complete(identity) {
        tracing::warn!(%error, "can't record the clean shutdown; copies of this data directory will count as incomplete");
    }
}

/// Lets another thread take over this one's tasks while `work` waits for the disk.
fn block_in_place_if_possible(work: &mut dyn FnMut()) {
    if Handle::try_current().is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread) {
        tokio::task::block_in_place(work);
    } else {
        work();
    }
}

fn log_options(configs: &BrokerConfig, descriptors: Descriptors) -> LogDirOptions {
    LogDirOptions {
        journal: match configs.loggos_journal {
            Journal::Direct => JournalMode::Journal,
            Journal::None => JournalMode::None,
        },
        bypass_bytes: None,
        journal_bytes: configs.loggos_journal_bytes,
        checkpoint_interval: configs.loggos_checkpoint_interval,
        open_files: descriptors.segments(0),
        inline: false,
    }
}

async fn open_logs(path: PathBuf, options: LogDirOptions) -> Result<LogDir, BrokerError> {
    let began = Instant::now();
    let open = move || {
        if LogDir::is_blank(&FsDisk, &path) {
            IdentityFiles::new(&path).clear_incarnations()?;
        }
        LogDir::open(Arc::new(FsDisk), &path, options, clock::now).map_err(BrokerError::from)
    };
    let dir = tasks::spawn_blocking(open).await.map_err(|_| BrokerError::Interrupted)??;
    tracing::info!(
        logs = dir.logs().len(),
        elapsed_ms = began.elapsed().as_millis() as u64,
        "logs recovered"
    );
    Ok(dir)
}

async fn follow(metadata: Metadata, table: Arc<Table>) {
    let mut views = metadata.changes();
    loop {
        let view = Arc::clone(&views.borrow_and_update());
        let (table_for_task, applied) = (Arc::clone(&table), Arc::clone(&view));
        let done = tasks::spawn_blocking(move || table_for_task.apply(&applied)).await;
        match done {
            Ok(Ok(())) => {}
            Ok(Err(error)) => {
                if error.takes_offline() {
                    tracing::error!(%error, "can't create or delete partitions: the log directory is offline; check the disk");
                } else {
                    tracing::warn!(%error, "can't create or delete partitions; retrying");
                }
                tokio::time::sleep(RETRY_PAUSE).await;
                continue;
            }
            Err(_) => return,
        }
        if views.changed().await.is_err() {
            return;
        }
    }
}

/// Waits until this broker's partitions have leaders elected in this broker epoch.
async fn await_ready(metadata: &Metadata, table: &Table, me: BrokerId, epoch: BrokerEpoch) {
    let is_ready = |view: &View| {
        view.controller.is_some()
            && view.brokers.contains_key(&me)
            && view
                .topics
                .values()
                .flat_map(|topic| topic.partitions.values())
                .all(|partition| partition.leader != me || !partition.is_older_than(epoch))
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

async fn expire(table: Arc<Table>, registry: Registry) {
    loop {
        tokio::time::sleep(table.configs().log_retention_check_interval).await;
        share_delivery::holds::refresh(&registry, &table, &table.all()).await;
        let table = Arc::clone(&table);
        let _ = tasks::spawn_blocking(move || table.expire()).await;
    }
}

async fn expire_producers(table: Arc<Table>) {
    loop {
        let configs = table.configs();
        let interval = configs.producer_id_expiration_check_interval;
        tokio::time::sleep(interval.min(configs.log_retention_check_interval)).await;
        let table = Arc::clone(&table);
        let _ = tasks::spawn_blocking(move || table.expire_producers()).await;
    }
}
