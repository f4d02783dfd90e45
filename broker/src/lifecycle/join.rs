//! Joins the cluster at startup: finds the broker's id in its options, its data directory or the registry,
//! and registers it.
//!
//! An *incarnation*, in the registry a *life*, is one registered run of a broker, with a random name. A log
//! directory whose identity file has the registry's latest name holds what its logs have acknowledged. An
//! incarnation is *whole* if all of its directories are here. [`Custody`] lists what each directory holds,
//! and [`Succession`] gives the directories the new name.
//!
//! A registered broker can be elected. So the registration first withdraws the replicas that are corrupt, or
//! that no directory holds any more, as `replaced_directory` describes.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use loggos_protocol::ids::{BrokerEpoch, BrokerId, TopicId};
use loggos_protocol::registry::endpoints::{Endpoint, Endpoints};
use loggos_protocol::registry::path;
use loggos_registry::Registry;
use loggos_registry::stalls;
use loggos_trust::Trust;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::custody::Custody;
use super::deferred_logs;
use super::duplicate_id;
use super::identity::{Found, Identity, IdentityFiles, Rejection};
use super::previous_session::PreviousSession;
use super::registration::Registration;
use super::replaced_directory::{self, Distrusted};
use super::server_names::ServerNames;
use super::succession::{self, Succession};
use crate::balancer::DefaultMode;
use crate::error::{BrokerError, DirectoryError, IdentityError};
use crate::listeners::ListenerSpec;
use crate::log_dirs::{Directory, LogDirs};
use crate::metadata::{BrokerStates, Metadata, View};
use crate::options::BrokerOptions;
use crate::tasks;

/// How long a start tries to join the cluster.
const JOIN_DEADLINE: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// How long a view from before the registration may take to show it.
const VIEW_TIMEOUT: Duration = Duration::from_secs(5);
const RENEW_PAUSE: Duration = Duration::from_millis(100);
/// Nodes that Kafka makes, and Loggos doesn't.
const KAFKAS_NODES: [&str; 3] = ["/feature", "/log_dir_event_notification", "/migration"];

pub struct Joined {
    pub registration: Registration,
    /// That of each open log directory.
    pub identities: Vec<Identity>,
    pub epoch: BrokerEpoch,
    /// The session of its registration.
    pub session: i64,
    pub metadata: Metadata,
    pub balance_default: DefaultMode,
}

/// What a broker knows before it joins.
pub struct Startup<'a> {
    pub options: &'a BrokerOptions,
    pub listeners: &'a [ListenerSpec],
    pub token_digest: String,
    pub trust: &'a Trust,
    pub dirs: &'a LogDirs,
}

/// Connects while the logs are recovered, and keeps the session until then: a broker's lasts for less than a
/// second, and nothing renews it before the registration.
pub async fn connect_during<T, E>(
    recovering: impl Future<Output = T>,
    connecting: impl Future<Output = Result<Registry, E>>,
) -> (T, Result<Registry, E>) {
    let (done, recovered) = oneshot::channel::<()>();
    let recovering = async {
        let _done = done;
        recovering.await
    };
    let connecting = async {
        let registry = connecting.await?;
        let _ = renewing(&registry, recovered).await;
        Ok(registry)
    };
    tokio::join!(recovering, connecting)
}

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

/// Joins the cluster. Retries while the ensemble forms, elects a leader or expires the session of a stalled
/// machine, each time with a longer session timeout.
pub async fn join(start: &Startup<'_>, registry: &Registry) -> Result<Joined, BrokerError> {
    let deadline = Instant::now() + JOIN_DEADLINE;
    let mut attempts = 1;
    let mut assigned = None;
    loop {
        match try_join(start, registry, &mut assigned).await {
            Err(BrokerError::Registry(error)) if error.retriable() && Instant::now() < deadline => {
                tracing::warn!(%error, "this broker can't join the cluster yet; retrying");
                attempts += 1;
                let timeout = stalls::stretched(start.options.session_timeout, attempts);
                registry.session().ask_for(timeout);
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            other => return other,
        }
    }
}

/// Finds this broker's id and registers it. Can be repeated after any failure, because the data directory has
/// no owner until the registration succeeds. `assigned` is the id that the registry assigned in an earlier
/// attempt.
async fn try_join(
    start: &Startup<'_>,
    registry: &Registry,
    assigned: &mut Option<BrokerId>,
) -> Result<Joined, BrokerError> {
    let options = start.options;
    reject_kafkas_tree(registry).await?;
    let dirs = &start.dirs.open;
    let files: Vec<_> = dirs.iter().map(|dir| IdentityFiles::new(dir.path())).collect();

    let cluster_id = enter_cluster(start, registry, &files).await?;
    let balance_default = DefaultMode::read(registry, &options.configs).await?;

    // A lone server keeps the registry beside its logs, so a copy of its directory has the whole cluster.
    let is_alone =
        options.local_coordinator.as_ref().is_some_and(|local| local.address == options.coordinator)
            && registry.session().children(path::BROKER_LIVES).await?.len() <= 1;
    let mut found = Vec::new();
    let mut known = options.broker_id;
    for (dir, files) in dirs.iter().zip(&files) {
        let mut own = files.load(is_alone)?;
        promote(&mut own, registry).await?;
        known = known_id(dir.path(), known, own.known.as_ref(), &cluster_id)?;
        found.push(own);
    }

    let server = options.local_coordinator.as_ref();
    let server_names = ServerNames::read(registry).await?;
    let inherited = server.and_then(|server| server_names.inherited_by(server));
    let id = match known.or(*assigned).or(inherited) {
        Some(id) => id,
        // The broker's id may be in a directory that is offline.
        None if let Some(offline) = start.dirs.offline.first() => {
            return Err(DirectoryError::UnknownId(offline.path.clone()).into());
        }
        None => *assigned.insert(registry.next_broker_id().await?),
    };

    let mut succession = Succession::plan(start.dirs, &found, id, &cluster_id, *assigned == Some(id))?;
    // A directory that never had this id yields to the broker that has it.
    if succession.is_newcomer && found.iter().any(|one| one.rejection == Some(Rejection { broker_id: id })) {
        duplicate_id::give_precedence(registry, start.trust, id).await?;
    }

    // Of a partition in several directories, all copies but one are set aside first. Otherwise the new name
    // would make an outdated copy look current.
    renewing(registry, succession.remove_duplicates(start.dirs, registry)).await?;
    let mut registration = registration(start, succession.identities[0].clone(), succession.custody.clone());
    registration.end_previous(registry).await?;
    // The directories learn the incarnation's name before the registry does. Otherwise a crash in between
    // would make them look replaced.
    succession.prepare(start.dirs, &found)?;
    registration.ignores_case = files.iter().any(IdentityFiles::ignores_case);
    let Succession { identities, custody, is_newcomer } = succession;

    // Only the metadata shows which deferred logs must be recovered before the registration.
    let read_metadata = || Metadata::start(registry.clone(), cluster_id.clone(), &options.configs);
    let mut early_metadata = None;
    if start.dirs.deferred_count() > 0 {
        early_metadata = Some(read_metadata().await?);
    }

    let mut corrupt = Distrusted::default();
    for dir in dirs {
        if let Some(metadata) = &early_metadata {
            renewing(registry, recover_contested(dir, metadata, id, &mut corrupt)).await?;
        }
        corrupt.add_directory(dir, dirs.iter().map(|dir| &***dir));
    }
    if early_metadata.is_some() && !(corrupt.is_empty() && custody.is_whole(&registry.number(id).await?.life))
    {
        // The registration changes partition states, which the first view must show.
        early_metadata = None;
    }

    let registered = registration.register(registry, &corrupt).await;
    if let Err(BrokerError::DuplicateId { .. }) = &registered {
        files.iter().for_each(|files| files.record_rejection(Rejection { broker_id: id }));
    }
    let (epoch, session) = registered?;

    BrokerStates::note_start(registry, id, is_newcomer).await?;
    succession::commit(&files)?;
    server_names.record(registry, id, server).await?;

    let is_registered = |view: &View| view.brokers.get(&id).is_some_and(|me| me.epoch == epoch);
    let metadata = match early_metadata {
        Some(early_metadata)
            if renewing(registry, early_metadata.wait_for(VIEW_TIMEOUT, is_registered)).await.is_some() =>
        {
            early_metadata
        }
        _ => read_metadata().await?,
    };
    // The registration has left the ISRs. A crash before this only makes the next start do that again.
    dirs.iter().try_for_each(|dir| dir.clear_suspicion())?;

    // A partition may wait for a replica of an earlier incarnation. If that replica's directory is back, it
    // has the awaited records and can be elected, even while other directories are still missing.
    let incarnation = identities[0].incarnations.last();
    replaced_directory::reclaim(registry, &metadata.view(), id, incarnation, &custody).await?;
    // A later registration finds this incarnation whole, or one that no directory here knows.
    // Neither case needs the start's lists of partitions, which would be outdated by then.
    registration.custody.holdings.iter_mut().for_each(|holding| holding.partitions.clear());
    Ok(Joined { registration, identities, epoch, session, metadata, balance_default })
}

/// Binds the session to the directories' cluster, or else to the tree's, which it founds if there is none.
/// Returns the cluster's id. Nothing is written to a tree that a directory doesn't belong to.
async fn enter_cluster(
    start: &Startup<'_>,
    registry: &Registry,
    files: &[IdentityFiles],
) -> Result<String, BrokerError> {
    let options = start.options;
    let dirs = &start.dirs.open;

    // A registry that has lost its data must get another id, or it would look as if all topics were deleted.
    let may_choose = options.local_coordinator.is_some()
        && start.dirs.offline.is_empty()
        && dirs.iter().all(|dir| dir.is_empty());
    let chosen = if may_choose { options.cluster_id.clone() } else { None };

    let found = registry.cluster_id().await?;
    for (dir, files) in dirs.iter().zip(files) {
        let Some(known) = files.load(false)?.known else { continue };
        let path = dir.path().to_owned();
        match found.as_ref().or(chosen.as_ref()) {
            Some(id) if *id == known.cluster_id => {}
            Some(id) => {
                return Err(BrokerError::OtherCluster { path, theirs: known.cluster_id, ours: id.clone() });
            }
            None => return Err(BrokerError::NoCluster { path, theirs: known.cluster_id }),
        }
    }

    let fresh = chosen.unwrap_or_else(|| TopicId::new(uuid::Uuid::new_v4()).to_string());
    let cluster_id = registry.ensure_roots(&fresh).await?;
    registry.session().bind_to_cluster(&cluster_id);
    if let Some(given) = options.cluster_id.as_ref().filter(|given| **given != cluster_id) {
        tracing::warn!(
            given,
            cluster_id,
            "the cluster keeps its id: --cluster-id is for a new one of combined servers"
        );
    }
    Ok(cluster_id)
}

/// Recovers the deferred logs that could be elected, and adds those that stay deferred to `corrupt`.
async fn recover_contested(
    dir: &Arc<Directory>,
    metadata: &Metadata,
    id: BrokerId,
    corrupt: &mut Distrusted,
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

    // A log that is still deferred may prove corrupt, and must not be a candidate by then.
    let view = metadata.view();
    for (topic, partition) in deferred_logs::contested(dir, &view, id) {
        corrupt.insert(view.names[&topic].clone(), topic, partition);
    }
    Ok(())
}

/// Refuses a tree that Apache Kafka has used and no Loggos broker has. A broker that registered there would
/// become Kafka's controller, and stop its producers.
pub(crate) async fn reject_kafkas_tree(registry: &Registry) -> Result<(), BrokerError> {
    let session = registry.session();
    if session.get_many(&KAFKAS_NODES.map(str::to_owned)).await?.iter().all(Option::is_none) {
        return Ok(());
    }

    let ids = session.children(path::BROKER_LIVES).await?;
    let paths: Vec<_> = ids.iter().map(|id| format!("{}/{id}", path::BROKER_LIVES)).collect();
    // The node is made before the first attempt, and its version counts the registrations.
    let has_registered = session.get_many(&paths).await?.iter().flatten().any(|lives| lives.version > 0);
    if has_registered { Ok(()) } else { Err(BrokerError::KafkasTree) }
}

/// Accepts a registration that succeeded although its process ended before it could record that.
async fn promote(found: &mut Found, registry: &Registry) -> Result<(), BrokerError> {
    if let (None, Some(next)) = (&found.known, &found.next)
        && !next.incarnations.last().is_empty()
        && registry.number(next.broker_id).await?.life == next.incarnations.last()
    {
        found.known = found.next.clone();
    }
    Ok(())
}

/// The `requested` id or that of the log directory at `path`; `None` if a new one must be assigned.
fn known_id(
    path: &Path,
    requested: Option<BrokerId>,
    known: Option<&Identity>,
    cluster_id: &str,
) -> Result<Option<BrokerId>, BrokerError> {
    let Some(known) = known else { return Ok(requested) };
    if known.cluster_id != cluster_id {
        let theirs = known.cluster_id.clone();
        let ours = cluster_id.to_owned();
        return Err(BrokerError::OtherCluster { path: path.to_owned(), theirs, ours });
    }

    match requested {
        Some(requested) if requested != known.broker_id => {
            let source = IdentityError::OtherId { stored: known.broker_id, requested };
            Err(BrokerError::Identity { path: IdentityFiles::new(path).file(), source })
        }
        _ => Ok(Some(known.broker_id)),
    }
}

fn registration(start: &Startup<'_>, identity: Identity, custody: Custody) -> Registration {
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
    Registration {
        has_tier_store: options.tier.is_some(),
        ignores_case: false,
        identity,
        custody,
        endpoints,
        trust: start.trust.clone(),
        replication,
        rack,
        session_file,
        local_coordinator,
    }
}
