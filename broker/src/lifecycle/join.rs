//! Joins the cluster at startup: finds the broker's id in its options, its data directory or the registry,
//! and registers it.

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

use super::deferred_logs;
use super::duplicate_id;
use super::identity::{Found, Identity, IdentityFiles, Rejection};
use super::incarnations::Incarnations;
use super::previous_session::PreviousSession;
use super::registration::Registration;
use super::replaced_directory::Distrusted;
use super::server_names::ServerNames;
use crate::balancer::DefaultMode;
use crate::error::{BrokerError, IdentityError};
use crate::listeners::ListenerSpec;
use crate::log::LogDir;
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
    pub dir: &'a Arc<LogDir>,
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
    let files = IdentityFiles::new(&options.data_dir);

    // A registry that has lost its data must get another id, or it would look as if all topics were deleted.
    let may_choose = options.local_coordinator.is_some() && start.dir.is_empty();
    let chosen = if may_choose { options.cluster_id.clone() } else { None };
    let fresh = chosen.unwrap_or_else(|| TopicId::new(uuid::Uuid::new_v4()).to_string());
    let cluster_id = registry.ensure_roots(&fresh).await?;
    if let Some(given) = options.cluster_id.as_ref().filter(|given| **given != cluster_id) {
        tracing::warn!(
            given,
            cluster_id,
            "the cluster keeps its id: --cluster-id is for a new one of combined servers"
        );
    }
    let balance_default = DefaultMode::read(registry, &options.configs).await?;

    // A lone server keeps the registry beside its logs, so a copy of its directory has the whole cluster.
    let is_alone =
        options.local_coordinator.as_ref().is_some_and(|local| local.address == options.coordinator)
            && registry.session().children(path::BROKER_LIVES).await?.len() <= 1;
    let mut found = files.load(is_alone)?;
    promote(&mut found, registry).await?;
    let server = options.local_coordinator.as_ref();
    let server_names = ServerNames::read(registry).await?;
    let inherited = server.and_then(|server| server_names.inherited_by(server));
    let id = match known_id(options, found.known.as_ref(), &cluster_id)?.or(*assigned).or(inherited) {
        Some(id) => id,
        None => *assigned.insert(registry.next_broker_id().await?),
    };

    let name = uuid::Uuid::new_v4().simple().to_string();
    let (incarnations, is_newcomer) =
        incarnations(&found, id, !start.dir.is_empty(), *assigned == Some(id), name);
    // A directory that never had this id yields to the broker that has it.
    if is_newcomer && found.rejection.is_some_and(|rejection| rejection.broker_id == id) {
        duplicate_id::give_precedence(registry, start.trust, id).await?;
    }

    // The directory learns the incarnation's name before the registry does. Otherwise a crash in between
    // would make it look like a replaced directory.
    let identity = Identity::new(id, cluster_id.clone(), incarnations);
    let mut registration = registration(start, identity.clone());
    registration.end_previous(registry).await?;
    files.prepare(&identity)?;
    registration.ignores_case = files.ignores_case();

    // Only the metadata shows which deferred logs must be recovered before the registration.
    let read_metadata = || Metadata::start(registry.clone(), cluster_id.clone(), &options.configs);
    let mut early_metadata = None;
    if start.dir.deferred_count() > 0 {
        let dir = Arc::clone(start.dir);
        let view = early_metadata.insert(read_metadata().await?).view();
        let recovering = tasks::spawn_blocking(move || deferred_logs::recover_contested(&dir, &view, id));
        if let Err(error) = renewing(registry, recovering).await.map_err(|_| BrokerError::Interrupted)? {
            let view = early_metadata.as_ref().map(Metadata::view);
            if view.is_some_and(|view| deferred_logs::must_stay_candidate(start.dir, &view, id)) {
                return Err(error.into());
            }
            tracing::error!(%error, "can't recover some logs; other replicas lead them where possible");
        }
    }

    let mut corrupt = Distrusted::at_start(start.dir);
    if let Some(view) = early_metadata.as_ref().map(Metadata::view) {
        // A log that is still deferred may prove corrupt, and must not be a candidate by then.
        for (topic, partition) in deferred_logs::contested(start.dir, &view, id) {
            corrupt.insert(view.names[&topic].clone(), topic, partition);
        }
    }
    if early_metadata.is_some()
        && !(corrupt.is_empty() && identity.incarnations.contains(&registry.number(id).await?.life))
    {
        // The registration changes partition states, which the first view must show.
        early_metadata = None;
    }

    let registered = registration.register(registry, &corrupt).await;
    if let Err(BrokerError::DuplicateId { .. }) = &registered {
        files.record_rejection(Rejection { broker_id: id });
    }
    let (epoch, session) = registered?;

    BrokerStates::note_start(registry, id, is_newcomer).await?;
    files.commit()?;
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
    start.dir.clear_suspicion()?;
    Ok(Joined { registration, epoch, session, metadata, balance_default })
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

/// The id from the options or the data directory; `None` if a new one must be assigned.
fn known_id(
    options: &BrokerOptions,
    known: Option<&Identity>,
    cluster_id: &str,
) -> Result<Option<BrokerId>, BrokerError> {
    let Some(known) = known else { return Ok(options.broker_id) };
    if known.cluster_id != cluster_id {
        let theirs = known.cluster_id.clone();
        let ours = cluster_id.to_owned();
        return Err(BrokerError::OtherCluster { path: options.data_dir.clone(), theirs, ours });
    }

    match options.broker_id {
        Some(requested) if requested != known.broker_id => {
            let source = IdentityError::OtherId { stored: known.broker_id, requested };
            Err(BrokerError::Identity { path: IdentityFiles::new(&options.data_dir).file(), source })
        }
        _ => Ok(Some(known.broker_id)),
    }
}

/// The incarnations of broker `id` that a directory holds, including the new one called `name`; and whether
/// the directory was never registered, or is a copy of one that was.
fn incarnations(
    found: &Found,
    id: BrokerId,
    has_logs: bool,
    is_new: bool,
    name: String,
) -> (Incarnations, bool) {
    let of = |identity: &Option<Identity>| {
        let own = identity.as_ref().filter(|identity| identity.broker_id == id);
        own.map_or_else(Incarnations::none, |identity| identity.incarnations.clone())
    };
    let mut known = of(&found.known);
    let next = of(&found.next);

    // Before incarnations had names, the file was written before the registration, so without a log it proves
    // nothing.
    if !has_logs && known.is_unnamed() {
        known = Incarnations::none();
    }

    let is_newcomer = known.is_empty();
    if next.is_begun() {
        // It was prepared, and the registration may have succeeded.
        return (next, is_newcomer);
    }

    if is_newcomer && is_new {
        known = Incarnations::of_new_id();
    }
    known.begin(name);
    (known, is_newcomer)
}

fn registration(start: &Startup<'_>, identity: Identity) -> Registration {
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
    let session_file = PreviousSession::open(&options.data_dir).map(|file| Arc::new(Mutex::new(file)));
    let local_coordinator = options.local_coordinator.as_ref().map(|local| local.server);
    Registration {
        has_tier_store: options.tier.is_some(),
        ignores_case: false,
        identity,
        endpoints,
        trust: start.trust.clone(),
        replication,
        rack,
        session_file,
        local_coordinator,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity(id: i32, names: &[&str]) -> Option<Identity> {
        let mut incarnations = Incarnations::none();
        names.iter().for_each(|name| incarnations.begin((*name).to_owned()));
        Some(Identity::new(BrokerId::new(id), "cluster".to_owned(), incarnations))
    }

    #[test]
    fn a_directory_holds_the_incarnations_that_it_was_registered_with() {
        let of = |known, next, has_logs| {
            let found = Found { known, next, rejection: None };
            let (incarnations, is_newcomer) =
                incarnations(&found, BrokerId::new(1), has_logs, false, "new".to_owned());
            (incarnations.names().join(","), is_newcomer)
        };
        let expected = |text: &str, is_newcomer| (text.to_owned(), is_newcomer);
        assert_eq!(of(None, None, false), expected("new", true));
        assert_eq!(of(None, identity(1, &["a"]), false), expected("a", true), "prepared, and back");
        assert_eq!(of(identity(1, &["a"]), identity(1, &["a", "b"]), true), expected("a,b", false));
        assert_eq!(of(identity(1, &["a"]), None, false), expected("a,new", false));
        assert_eq!(of(identity(1, &["a"]), identity(2, &["b"]), false), expected("a,new", false));
        assert_eq!(of(identity(1, &[""]), None, true), expected(",new", false));
        assert_eq!(
            of(identity(1, &[""]), None, false),
            expected("new", true),
            "it was written and then rejected"
        );
    }
}
