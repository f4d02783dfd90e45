//! Runs the steps of a broker's start: reads the state of the disks and the registry, plans the start, opens
//! the log directories, and registers the broker. The broker id comes from the options, the directories or
//! the registry.
//!
//! An *incarnation*, called a *life* in the registry, is one registered run of a broker, with a random name.
//! A log directory whose identity file has the registry's latest name holds all records that its logs have
//! acknowledged. [`ReplicaInventory`] determines each replica's completeness, and [`IncarnationChange`] gives
//! the directories the new name.
//!
//! A registered broker can be elected. So before registering, the broker withdraws its incomplete replicas
//! from their ISRs, as `replaced_directory` describes.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::TryFutureExt;
use loggos_protocol::ids::{BrokerEpoch, BrokerId, TopicId};
use loggos_protocol::registry::endpoints::{Endpoint, Endpoints};
use loggos_registry::{Registry, stalls};
use loggos_trust::Trust;
use parking_lot::Mutex;

use super::age::{DirectoryAge, StopState};
use super::completeness::{LogCondition, ReplicaInventory};
use super::decision::{StartInspection, StartPlan, decide};
use super::directories::{self, OpenedDirectories, RegisteredDirectories};
use super::file_id::FileProvenance;
use super::identity::{DirectoryIdentity, DuplicateIdRejection, IdentityFiles};
use super::incarnation_change::{self, IncarnationChange};
use super::previous_session::PreviousSession;
use super::registration::BrokerRegistrant;
use super::replaced_directory::ReplicaWithdrawal;
use super::server_names::ServerNames;
use super::{deferred_logs, duplicate_id, inspection, outdated_brokers, replaced_directory};
use crate::balancer::DefaultMode;
use crate::config::agreement;
use crate::error::{BrokerError, DirectoryError};
use crate::listeners::ListenerSpec;
use crate::log::{LogDirOptions, StrayOrigin};
use crate::log_dirs::{LogDirs, OfflineDirectory, OnlineDirectory};
use crate::metadata::{BrokerStates, ClusterView, Metadata, TopicDefaults};
use crate::options::BrokerOptions;
use crate::{security_policy, tasks};

/// How long a start tries to read the registry, and then to join the cluster.
const JOIN_DEADLINE: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// If the start has loaded the cluster metadata before registering: how long it waits for that metadata to
/// show the registration, before it loads the metadata anew.
const VIEW_TIMEOUT: Duration = Duration::from_secs(5);
const RENEW_PAUSE: Duration = Duration::from_millis(100);

/// The result of joining the cluster: the broker's registration, its broker epoch and its metadata.
pub(crate) struct ClusterMembership {
    pub registration: BrokerRegistrant,
    pub registered: RegisteredDirectories,
    pub epoch: BrokerEpoch,
    /// The id of the session that holds the registration.
    pub session: i64,
    pub metadata: Metadata,
    pub balance_default: DefaultMode,
}

/// The options and credentials with which a broker joins its cluster.
pub(crate) struct StartupContext<'a> {
    pub options: &'a BrokerOptions,
    pub listeners: &'a [ListenerSpec],
    pub token_digest: String,
    pub trust: &'a Trust,
    pub log_options: LogDirOptions,
    /// The time after which one of several disks counts as hung.
    pub hang_timeout: Duration,
}

/// Starts a broker up to its registration. Nothing in a log directory changes before the start is planned and
/// allowed.
pub(crate) async fn join(
    start: &StartupContext<'_>,
    connecting: impl Future<Output = Result<Registry, BrokerError>>,
) -> Result<(OpenedDirectories, Registry, ClusterMembership), BrokerError> {
    let mut surveyed = inspection::disks(start.options, start.hang_timeout, &[]).await?;
    decide(&surveyed)?;
    let registry = connecting.await?;
    retrying(start, &registry, || security_policy::adopt(start.options, start.trust, &registry)).await?;

    let mut failed = Vec::new();
    loop {
        let mut plan = plan(start, &registry, surveyed).await?;

        // Check for brokers of old versions only after `plan`, which refuses a registry that belongs to
        // another cluster or to Apache Kafka. Otherwise the start could wait for that cluster's brokers to
        // leave.
        let find_outdated = || outdated_brokers::find(&registry, plan.broker_id).err_into();
        if retrying(start, &registry, find_outdated).await?.is_some() {
            renewing(&registry, outdated_brokers::await_departure(&registry, plan.broker_id)).await?;
            // The cluster may have changed during the wait, so plan the start again.
            surveyed =
                renewing(&registry, inspection::disks(start.options, start.hang_timeout, &failed)).await?;
            continue;
        }

        let opening = directories::open(start.options, &mut plan, start.log_options, start.hang_timeout);
        let opened = renewing(&registry, opening).await?;

        let joined = register(start, &registry, &plan, &opened.dirs).await;
        let Err(BrokerError::Directory(DirectoryError::Unprepared { path, source })) = &joined else {
            return Ok((opened, registry, joined?));
        };

        // A log directory has failed before the registration. Begin the start again without that directory,
        // because the name that identifies this run of the broker encodes the number of its directories.
        failed.push(OfflineDirectory { path: path.clone(), cause: source.to_string() });
        let closing = tasks::spawn_blocking(move || drop(opened));
        renewing(&registry, closing).await.map_err(|_| BrokerError::Interrupted)?;
        surveyed = renewing(&registry, inspection::disks(start.options, start.hang_timeout, &failed)).await?;
    }
}

/// Keeps the registry session alive during `work`. A broker's session timeout is below a second, and nothing
/// else renews the session before the registration.
async fn renewing<T>(registry: &Registry, work: impl Future<Output = T>) -> T {
    let renewals = async {
        loop {
            tokio::time::sleep(RENEW_PAUSE).await;
            let _ = registry.session().touch().await;
        }
    };
    tokio::select! {
        done = work => done,
        never = renewals => never,
    }
}

/// The retry state of a starting broker's registry calls. They fail while the ensemble forms or elects a
/// leader, or if this machine stalls until its session expires. Each retry asks for a longer session timeout.
struct JoinRetries<'a> {
    registry: &'a Registry,
    session_timeout: Duration,
    deadline: Instant,
    attempts: u32,
}

impl<'a> JoinRetries<'a> {
    fn new(start: &StartupContext<'_>, registry: &'a Registry) -> Self {
        let deadline = Instant::now() + JOIN_DEADLINE;
        Self { registry, session_timeout: start.options.session_timeout, deadline, attempts: 1 }
    }

    /// Waits before the next attempt, or returns `error` if it isn't retriable or the deadline has passed.
    async fn after(&mut self, error: BrokerError) -> Result<(), BrokerError> {
        match error {
            BrokerError::Registry(error) if error.retriable() && Instant::now() < self.deadline => {
                tracing::warn!(%error, "this broker can't join the cluster yet; retrying");
            }
            error => return Err(error),
        }

        self.attempts += 1;
        self.registry.session().ask_for(stalls::stretched(self.session_timeout, self.attempts));
        tokio::time::sleep(RETRY_PAUSE).await;
        Ok(())
    }
}

/// Runs `step`, and repeats it after each retriable registry error until `JOIN_DEADLINE`. `step` must be safe
/// to repeat after any failure.
pub(crate) async fn retrying<T, F: Future<Output = Result<T, BrokerError>>>(
    start: &StartupContext<'_>,
    registry: &Registry,
    step: impl Fn() -> F,
) -> Result<T, BrokerError> {
    let mut retries = JoinRetries::new(start, registry);
    loop {
        match step().await {
            Ok(done) => return Ok(done),
            Err(error) => retries.after(error).await?,
        }
    }
}

/// Adds the registry's state to what was read from the disks, and plans the start.
async fn plan(
    start: &StartupContext<'_>,
    registry: &Registry,
    mut surveyed: StartInspection,
) -> Result<StartPlan, BrokerError> {
    let remembered =
        retrying(start, registry, || inspection::registry(start.options, registry, &surveyed)).await?;

    // Tie the session to this cluster id, so that a reconnection can't reach another cluster's registry, for
    // which the plan would be wrong.
    if let Some(cluster_id) = &remembered.cluster_id {
        registry.session().bind_to_cluster(cluster_id);
    }
    surveyed.registry = Some(remembered);
    let plan = decide(&surveyed)?;

    if plan.is_registry_behind() {
        tracing::error!(
            "this broker's logs have gone on without this registry, which is an old copy or back from before one. \
             Nothing that it doesn't know is deleted; see loggos doctor"
        );
    }
    let mut identities = plan.open.iter().filter_map(|dir| dir.found.known.as_ref());
    if identities.any(|known| known.provenance == FileProvenance::Copy && known.incarnations.is_begun()) {
        tracing::warn!(
            "this data directory was copied from a running server; serving it without the writes made after the copy"
        );
    }
    Ok(plan)
}

async fn register(
    start: &StartupContext<'_>,
    registry: &Registry,
    plan: &StartPlan,
    dirs: &LogDirs,
) -> Result<ClusterMembership, BrokerError> {
    let mut retries = JoinRetries::new(start, registry);
    let mut succession = None;
    loop {
        match try_register(start, registry, plan, dirs, &mut succession).await {
            Ok(joined) => return Ok(joined),
            Err(error) => retries.after(error).await?,
        }
    }
}

/// One attempt to register the broker. Safe to repeat after any failure, because the log directories'
/// `broker.json` names the new run only after the registration has succeeded. `planned` carries the broker id
/// and the name of the new run from one attempt to the next.
async fn try_register(
    start: &StartupContext<'_>,
    registry: &Registry,
    plan: &StartPlan,
    dirs: &LogDirs,
    planned: &mut Option<IncarnationChange>,
) -> Result<ClusterMembership, BrokerError> {
    let options = start.options;
    let cluster_id = enter_cluster(options, registry, plan).await?;
    if !registry.transactions_enabled().await? {
        registry.enable_transactions().await?;
    }
    let balance_default = DefaultMode::read(registry, &options.configs).await?;

    let server = options.local_coordinator.as_ref();
    let server_names = ServerNames::read(registry).await?;
    let succession = match planned {
        Some(succession) => succession,
        None => {
            let inherited = server.and_then(|server| server_names.inherited_by(server));
            let (id, is_new) = broker_id(registry, plan.broker_id.or(inherited), dirs).await?;
            planned.insert(IncarnationChange::plan(dirs, plan, id, &cluster_id, is_new))
        }
    };

    let id = succession.identities[0].broker_id;
    // These directories have never run under this id, and an earlier start was rejected because another
    // broker had the id. That broker may only be restarting, so give it time to register first.
    let was_rejected =
        plan.open.iter().any(|dir| dir.found.rejection == Some(DuplicateIdRejection { broker_id: id }));
    if succession.is_newcomer && was_rejected {
        duplicate_id::give_precedence(registry, start.trust, id).await?;
    }

    renewing(registry, succession.bring_back(dirs, plan)).await?;
    // If a partition is in several log directories, remove all copies but one first. The steps below mark
    // every directory as current, which would make an outdated copy look as if it had all acknowledged
    // records.
    renewing(registry, succession.remove_duplicates(dirs, registry)).await?;

    let files: Vec<_> = dirs.open.iter().map(|dir| IdentityFiles::new(dir.path())).collect();
    let mut registration = registration(start, succession.identities[0].clone());
    registration.end_previous(registry).await?;
    TopicDefaults::prepare_registration(registry, &cluster_id, &registration.topic_defaults).await?;
    // Write the name of the new incarnation (this run) to the log directories before the registry gets it. In
    // the other order, a crash in between would leave the registry with a name that no directory has, as if
    // the disks had been replaced.
    succession.prepare(dirs, plan)?;
    registration.ignores_case = files.iter().any(IdentityFiles::ignores_case);

    // If the recovery of some logs was deferred, load the cluster metadata now. Only the metadata shows which
    // of those replicas could be elected, and so must be recovered before the broker registers.
    let read_metadata = || Metadata::start(registry.clone(), cluster_id.clone());
    let mut early_metadata = None;
    if dirs.deferred_count() > 0 {
        early_metadata = Some(read_metadata().await?);
    }
    registration.inventory = renewing(registry, inventory(succession, dirs, early_metadata.as_ref())).await?;
    if early_metadata.is_some() {
        let unconfirmed = registration.inventory.unconfirmed_topics(&registry.number(id).await?.life);
        if unconfirmed.is_none_or(|topics| !topics.is_empty()) {
            // Registering will withdraw incomplete replicas from their ISRs. Drop the metadata that was
            // loaded early, so that the broker starts from metadata that shows those changes.
            early_metadata = None;
        }
    }

    // Keeping the leader epochs without elections is safe if the last shutdown has flushed every offset, and
    // no replica has lost records since. A log that is not recovered yet takes its end offset from the
    // checkpoint, and so reuses no offset even if it proves corrupt.
    let are_all_complete =
        ReplicaWithdrawal::due(id, &plan.remembered.incarnation, &registration.inventory).is_none();
    if are_all_complete {
        registration.continued_epoch = plan.continued_epoch;
    }

    let registered = registration.register(registry, &plan.remembered.incarnation).await;
    if let Err(BrokerError::DuplicateId { .. }) = &registered {
        files.iter().for_each(|files| files.record_rejection(DuplicateIdRejection { broker_id: id }));
    }
    let (epoch, session) = registered?;

    BrokerStates::note_start(registry, id, succession.is_newcomer).await?;
    incarnation_change::commit(&files)?;
    let age = begin_incarnation(plan, dirs, succession.incarnation());
    server_names.record(registry, id, server).await?;

    let is_registered = |view: &ClusterView| view.brokers.get(&id).is_some_and(|me| me.epoch == epoch);
    let metadata = match early_metadata {
        Some(early_metadata)
            if renewing(registry, early_metadata.wait_for(VIEW_TIMEOUT, is_registered)).await.is_some() =>
        {
            early_metadata
        }
        _ => read_metadata().await?,
    };
    // With this broker's registration, the brokers may now agree on the defaults for topic configs. Store the
    // agreed values in the registry, where the next broker to register must find them.
    metadata.view().topic_defaults.record(registry).await?;
    // Apply changed defaults for topic configs to the cluster only if the same broker was restarted with
    // them, which is an operator's deliberate change. A new server that takes over the broker id may simply
    // lack the old settings.
    if plan.is_restart() {
        let changed = metadata.view().topic_defaults.changed_by_restart(id, &plan.remembered.topic_defaults);
        renewing(registry, TopicDefaults::apply_change(registry, &metadata, &changed)).await?;
    }

    // A leaderless partition may wait for this broker's replica from an earlier run. If the log directory
    // with that replica is back, make the replica electable, even while other directories of that run are
    // still missing.
    let incarnation = succession.incarnation();
    replaced_directory::reclaim(registry, &metadata.view(), id, incarnation, &registration.inventory).await?;
    // The incomplete replicas have now been withdrawn from their ISRs in the registry, so remove each
    // directory's marker file that says that its logs may have lost records. After a crash before this point,
    // the next start just repeats the withdrawal.
    dirs.open.iter().try_for_each(|dir| dir.clear_suspicion())?;
    registration.inventory.settle();
    if registration.continued_epoch.take().is_some() {
        tracing::info!("the last stop was clean; the partitions keep their leader epochs");
    }

    let registered =
        RegisteredDirectories { identities: succession.identities.clone(), age, is_lone: plan.is_lone };
    Ok(ClusterMembership { registration, registered, epoch, session, metadata, balance_default })
}

/// Creates the cluster if the registry has none, and returns the cluster id. From then on, the registry
/// client refuses to connect to any other cluster.
async fn enter_cluster(
    options: &BrokerOptions,
    registry: &Registry,
    plan: &StartPlan,
) -> Result<String, BrokerError> {
    let fresh = plan.cluster_id.clone().unwrap_or_else(|| TopicId::new(uuid::Uuid::new_v4()).to_string());
    let cluster_id = registry.ensure_roots(&fresh).await?;
    registry.session().bind_to_cluster(&cluster_id);

    // Another server may have created the cluster since this start read the registry.
    for dir in &plan.open {
        if let Some(known) = dir.found.known.as_ref().filter(|known| known.cluster_id != cluster_id) {
            let theirs = known.cluster_id.clone();
            return Err(BrokerError::OtherCluster { path: dir.path.clone(), theirs, ours: cluster_id });
        }
    }

    if let Some(given) = options.cluster_id.as_ref().filter(|given| **given != cluster_id) {
        tracing::warn!(
            given,
            cluster_id,
            "the cluster keeps its id: --cluster-id is for a new one of combined servers"
        );
    }
    Ok(cluster_id)
}

/// Returns the `known` broker id or allocates a new id, together with whether the id is new.
async fn broker_id(
    registry: &Registry,
    known: Option<BrokerId>,
    dirs: &LogDirs,
) -> Result<(BrokerId, bool), BrokerError> {
    match (known, dirs.offline.first()) {
        (Some(id), _) => Ok((id, false)),
        // Don't allocate a new id while a log directory is offline, since that directory may hold the
        // broker's existing id.
        (None, Some(offline)) => Err(DirectoryError::UnknownId(offline.path.clone()).into()),
        (None, None) => Ok((registry.next_broker_id().await?, true)),
    }
}

/// Lists the logs in all directories, with their condition. `metadata` is given if the recovery of some logs
/// was deferred. Those of them whose replicas could be elected are then recovered first.
async fn inventory(
    succession: &IncarnationChange,
    dirs: &LogDirs,
    metadata: Option<&Metadata>,
) -> Result<ReplicaInventory, BrokerError> {
    let Some(metadata) = metadata else { return Ok(succession.inventory(dirs)) };
    let id = succession.identities[0].broker_id;
    for dir in &dirs.open {
        recover_contested(dir, metadata, id).await?;
    }

    // A log that could be elected in place of another replica, but is still not recovered, may prove corrupt
    // later. Mark it as corrupt now, so that it leaves the ISR.
    let mut inventory = succession.inventory(dirs);
    let view = metadata.view();
    for (dir, holding) in dirs.open.iter().zip(&mut inventory.holdings) {
        for key in deferred_logs::contested(dir, &view, id) {
            holding.mark_unsound(&view.names[&key.0], key, LogCondition::Corrupt);
        }
    }
    Ok(inventory)
}

/// After the registration, writes `age.json` to each log directory, with the name of the new incarnation
/// (this run) and no recorded stop. Returns what was written. Blocks on disk I/O.
fn begin_incarnation(plan: &StartPlan, dirs: &LogDirs, incarnation: &str) -> DirectoryAge {
    let age = DirectoryAge {
        incarnation: incarnation.to_owned(),
        registrations: plan.remembered.registrations.saturating_add(1),
        stop: StopState::None,
        coordinator: plan.coordinator,
        clean_stop: None,
    };
    let is_registry_behind = plan.is_registry_behind();
    for dir in &dirs.open {
        dir.set_origin(StrayOrigin { incarnation: incarnation.to_owned(), is_registry_behind });
        if let Err(error) = age.write(dir.path()) {
            tracing::warn!(%error, dir = dir.name, "can't record a log directory's age; an old copy of it may go unnoticed");
        }
    }
    age
}

/// Recovers those of the not yet recovered logs in `dir` whose replicas could be elected. A failure is an
/// error only if such a log may have acknowledged records that no live leader has.
async fn recover_contested(
    dir: &Arc<OnlineDirectory>,
    metadata: &Metadata,
    id: BrokerId,
) -> Result<(), BrokerError> {
    let own = Arc::clone(dir);
    let view = metadata.view();
    let recovering = tasks::spawn_blocking(move || deferred_logs::recover_contested(&own, &view, id));
    if let Err(error) = recovering.await.map_err(|_| BrokerError::Interrupted)? {
        if deferred_logs::must_stay_candidate(dir, &metadata.view(), id) {
            return Err(error.into());
        }
        tracing::error!(%error, "can't recover some logs; other replicas lead them where possible");
    }
    Ok(())
}

fn registration(start: &StartupContext<'_>, identity: DirectoryIdentity) -> BrokerRegistrant {
    let options = start.options;
    let endpoint = |listener: &ListenerSpec| {
        let (host, port) = options.advertised(listener);
        Endpoint { name: listener.name.clone(), protocol: listener.protocol_name().to_owned(), host, port }
    };
    let named =
        start.listeners.iter().find(|listener| listener.is_inter_broker && listener.protocol.is_some());
    let endpoints = Endpoints {
        listeners: start.listeners.iter().map(endpoint).collect(),
        inter_broker: named.map(|listener| listener.name.clone()),
        token_digest: Some(start.token_digest.clone()),
    };

    let replication = options.replication_advertise.clone();
    let rack = options.rack.clone();
    let session_file = PreviousSession::open(options.state_dir()).map(|file| Arc::new(Mutex::new(file)));
    let local_coordinator = options.local_coordinator.as_ref().map(|local| local.server);
    BrokerRegistrant {
        topic_defaults: agreement::published(&options.startup_configs()),
        has_tier_store: options.tier.is_some(),
        ignores_case: false,
        identity,
        inventory: ReplicaInventory::default(),
        continued_epoch: None,
        endpoints,
        trust: start.trust.clone(),
        replication,
        rack,
        session_file,
        local_coordinator,
    }
}
