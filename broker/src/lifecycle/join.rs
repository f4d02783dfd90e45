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
/// How long the start waits for a view that was opened before the registration to show the registration.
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

        // Plan before checking versions, because planning refuses the registries of other clusters and of
        // Apache Kafka.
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

        // An incarnation's name encodes the number of its directories, so begin the start again without the
        // failed directory.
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

/// Retries while the ensemble forms, elects a leader or expires the session of a stalled machine, each time
/// with a longer session timeout.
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

/// Runs a step of the start that uses the registry, and may be repeated after any failure.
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

    // Bind the session, so that no reconnection reaches another cluster's registry than the plan assumes.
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

/// One attempt to register. Can be repeated after any failure, because the directories have no new owner
/// until the registration succeeds. `planned` keeps the id and the incarnation of an earlier attempt.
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
    // A directory that never had this id gives precedence to the broker that had the id.
    let was_rejected =
        plan.open.iter().any(|dir| dir.found.rejection == Some(DuplicateIdRejection { broker_id: id }));
    if succession.is_newcomer && was_rejected {
        duplicate_id::give_precedence(registry, start.trust, id).await?;
    }

    renewing(registry, succession.bring_back(dirs, plan)).await?;
    // If a partition is in several directories, move all copies but one to `stray/` first. Otherwise the new
    // incarnation's name would make an outdated copy look current.
    renewing(registry, succession.remove_duplicates(dirs, registry)).await?;

    let files: Vec<_> = dirs.open.iter().map(|dir| IdentityFiles::new(dir.path())).collect();
    let mut registration = registration(start, succession.identities[0].clone());
    registration.end_previous(registry).await?;
    TopicDefaults::prepare_registration(registry, &cluster_id, &registration.topic_defaults).await?;
    // The directories learn the incarnation's name before the registry does. Otherwise a crash in between
    // would make the directories look replaced.
    succession.prepare(dirs, plan)?;
    registration.ignores_case = files.iter().any(IdentityFiles::ignores_case);

    // Only the metadata shows which deferred logs must be recovered before the registration.
    let read_metadata = || Metadata::start(registry.clone(), cluster_id.clone());
    let mut early_metadata = None;
    if dirs.deferred_count() > 0 {
        early_metadata = Some(read_metadata().await?);
    }
    registration.custody = renewing(registry, custody(succession, dirs, early_metadata.as_ref())).await?;
    if early_metadata.is_some() {
        let unconfirmed = registration.custody.unconfirmed_topics(&registry.number(id).await?.life);
        if unconfirmed.is_none_or(|topics| !topics.is_empty()) {
            // The registration changes partition states, which the first view must show.
            early_metadata = None;
        }
    }

    // Keeping the leader epochs is safe if the stop has flushed every offset, and no replica has lost an
    // offset since. A deferred log takes its end from the checkpoint, and so reuses no offset even if it
    // proves corrupt.
    let are_all_complete =
        ReplicaWithdrawal::due(id, &plan.remembered.incarnation, &registration.custody).is_none();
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
    // This start may have completed the brokers' agreement on topic defaults, which the next broker to
    // register must find.
    metadata.view().topic_defaults.record(registry).await?;
    // Only a restart with other topic defaults is an operator's deliberate change. A replacement broker may
    // simply lack the old defaults.
    if plan.is_restart() {
        let changed = metadata.view().topic_defaults.changed_by_restart(id, &plan.remembered.topic_defaults);
        renewing(registry, TopicDefaults::apply_change(registry, &metadata, &changed)).await?;
    }

    // A partition may wait for a replica of an earlier incarnation. If that replica's directory is back, the
    // replica has the awaited records and can be elected, even while other directories are still missing.
    let incarnation = succession.incarnation();
    replaced_directory::reclaim(registry, &metadata.view(), id, incarnation, &registration.custody).await?;
    // The registry now reflects the incomplete replicas. A crash before this point only makes the next start
    // write the same states again.
    dirs.open.iter().try_for_each(|dir| dir.clear_suspicion())?;
    registration.custody.settle();
    if registration.continued_epoch.take().is_some() {
        tracing::info!("the last stop was clean; the partitions keep their leader epochs");
    }

    let registered =
        RegisteredDirectories { identities: succession.identities.clone(), age, is_lone: plan.is_lone };
    Ok(ClusterMembership { registration, registered, epoch, session, metadata, balance_default })
}

/// Creates the cluster if the registry has none, and returns the cluster id. Binds all later sessions to that
/// cluster.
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
        // The broker's id may be in a directory that is offline.
        (None, Some(offline)) => Err(DirectoryError::UnknownId(offline.path.clone()).into()),
        (None, None) => Ok((registry.next_broker_id().await?, true)),
    }
}

/// The directories' contents, after recovering the deferred logs that could be elected according to
/// `metadata`.
async fn custody(
    succession: &IncarnationChange,
    dirs: &LogDirs,
    metadata: Option<&Metadata>,
) -> Result<ReplicaInventory, BrokerError> {
    let Some(metadata) = metadata else { return Ok(succession.custody(dirs)) };
    let id = succession.identities[0].broker_id;
    for dir in &dirs.open {
        recover_contested(dir, metadata, id).await?;
    }

    // A contested log that is still deferred may prove corrupt later, and so must not stay electable.
    let mut custody = succession.custody(dirs);
    let view = metadata.view();
    for (dir, holding) in dirs.open.iter().zip(&mut custody.holdings) {
        for key in deferred_logs::contested(dir, &view, id) {
            holding.mark_unsound(&view.names[&key.0], key, LogCondition::Corrupt);
        }
    }
    Ok(custody)
}

/// Writes the new incarnation's age to the directories after the registration, and returns the age. Waits for
/// the disks.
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

/// Recovers the deferred logs that could be elected.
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
        custody: ReplicaInventory::default(),
        continued_epoch: None,
        endpoints,
        trust: start.trust.clone(),
        replication,
        rack,
        session_file,
        local_coordinator,
    }
}
