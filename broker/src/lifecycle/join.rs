//! How a broker joins its cluster: who it is, by its options, its data directory or the ensemble, and its registration.
//! Called by `broker` at a start.

use std::sync::Arc;
use std::time::{Duration, Instant};

use loggos_protocol::ids::{BrokerEpoch, BrokerId, TopicId};
use loggos_protocol::registry::endpoints::{Endpoint, Endpoints};
use loggos_protocol::registry::path;
use loggos_registry::Registry;
use loggos_registry::stalls;
use loggos_trust::Trust;
use parking_lot::Mutex;

use super::duplicate_id;
use super::identity::{Found, Identity, IdentityFiles, Refused};
use super::incarnations::Lives;
use super::previous_session::LastLife;
use super::registration::Registration;
use super::replaced_directory::Distrusted;
use crate::error::BrokerError;
use crate::listeners::ListenerSpec;
use crate::log::LogDir;
use crate::metadata::Metadata;
use crate::options::BrokerOptions;

/// How long a start tries to join the cluster.
const JOIN_DEADLINE: Duration = Duration::from_secs(60);
/// Pause before the ensemble is asked again.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// A broker that is known to its ensemble.
pub struct Joined {
    /// Its registration.
    pub registration: Registration,
    /// The life that begins.
    pub epoch: BrokerEpoch,
    /// The session in which it lasts.
    pub session: i64,
    /// Its view of the cluster.
    pub metadata: Metadata,
}

/// The local facts that a start begins with.
pub struct Start<'a> {
    /// The options.
    pub options: &'a BrokerOptions,
    /// Where it listens.
    pub listeners: &'a [ListenerSpec],
    /// The digest of its token.
    pub token_digest: String,
    /// Its security mode and credentials.
    pub trust: &'a Trust,
    /// Its logs, recovered.
    pub dir: &'a LogDir,
}

/// Joins the cluster; an ensemble that is being formed, elects a leader, or loses us again on a machine that stands still
/// is asked again, and the next session is to last longer.
pub async fn join(start: &Start<'_>, registry: &Registry) -> Result<Joined, BrokerError> {
    let (deadline, mut attempts, mut given) = (Instant::now() + JOIN_DEADLINE, 1, None);
    loop {
        match once(start, registry, &mut given).await {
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

/// Finds out who this broker is, and registers it. May be done again after a failure half-way: the data directory is
/// nobody's before the registration has succeeded. `given` is the number that the ensemble gave us the last time.
async fn once(
    start: &Start<'_>,
    registry: &Registry,
    given: &mut Option<BrokerId>,
) -> Result<Joined, BrokerError> {
    let options = start.options;
    let fresh = TopicId::new(uuid::Uuid::new_v4()).to_string();
    let cluster_id = registry.ensure_roots(&fresh).await?;
    let home = IdentityFiles::new(&options.data_dir);
    let is_alone = options.beside.as_ref().is_some_and(|beside| beside.address == options.coordinator)
        && registry.session().children(path::BROKER_LIVES).await?.len() <= 1;
    let mut found = home.look(is_alone)?;
    promote(&mut found, registry).await?;
    let id = match number(options, found.known.as_ref(), &cluster_id)? {
        Some(id) => id,
        None => match *given {
            Some(id) => id,
            None => *given.insert(registry.next_broker_id().await?),
        },
    };
    let name = uuid::Uuid::new_v4().simple().to_string();
    let (lives, is_guest) = lives(&found, id, (!start.dir.logs().is_empty(), *given == Some(id)), name);
    // A directory that never had this id yields to the broker that has it.
    if is_guest && found.refused.is_some_and(|refused| refused.broker_id == id) {
        duplicate_id::give_precedence(registry, start.trust, id).await?;
    }
    let identity = Identity::new(id, cluster_id.clone(), lives);
    let registration = registration(start, identity.clone());
    registration.end_last(registry).await?;
    home.prepare(&identity)?;
    let registered = registration.register(registry, &Distrusted::at_start(start.dir)).await;
    if let Err(BrokerError::Taken { .. }) = &registered {
        home.refuse(Refused { broker_id: id });
    }
    let (epoch, session) = registered?;
    home.settle()?;
    let metadata = Metadata::start(registry.clone(), cluster_id, &options.configs).await?;
    start.dir.clear_suspicion()?;
    Ok(Joined { registration, epoch, session, metadata })
}

/// A registration that was taken, and whose process ended before it could say so in the directory, counts.
async fn promote(found: &mut Found, registry: &Registry) -> Result<(), BrokerError> {
    if let (None, Some(next)) = (&found.known, &found.next)
        && !next.lives.last().is_empty()
        && registry.number(next.broker_id).await?.life == next.lives.last()
    {
        found.known = found.next.clone();
    }
    Ok(())
}

/// The number that the options say or the data directory remembers; `None` where a new one is due.
fn number(
    options: &BrokerOptions,
    known: Option<&Identity>,
    cluster_id: &str,
) -> Result<Option<BrokerId>, BrokerError> {
    let Some(known) = known else { return Ok(options.broker_id) };
    if known.cluster_id != cluster_id {
        let (theirs, ours) = (known.cluster_id.clone(), cluster_id.to_owned());
        return Err(BrokerError::OtherCluster { path: options.data_dir.clone(), theirs, ours });
    }
    match options.broker_id {
        Some(asked) if asked != known.broker_id => {
            let reason = format!(
                "it belongs to broker {}, and --broker-id says {asked}; leave the option out, or give another --data-dir",
                known.broker_id
            );
            Err(BrokerError::Identity { path: IdentityFiles::new(&options.data_dir).file(), reason })
        }
        _ => Ok(Some(known.broker_id)),
    }
}

/// The lives that a directory holds of broker `id`, with the one of this `name` that begins; and whether it has never been
/// registered, or is a copy of who was.
fn lives(found: &Found, id: BrokerId, (has_logs, is_new): (bool, bool), name: String) -> (Lives, bool) {
    let of = |identity: &Option<Identity>| {
        let own = identity.as_ref().filter(|identity| identity.broker_id == id);
        own.map_or_else(Lives::none, |identity| identity.lives.clone())
    };
    let (mut known, next) = (of(&found.known), of(&found.next));
    // Before lives had names a directory was marked before it was registered: without any log it proves nothing.
    if !has_logs && known.is_unnamed() {
        known = Lives::none();
    }
    let is_guest = known.is_empty();
    if next.is_begun() {
        // It was prepared, and perhaps the registry has taken it.
        return (next, is_guest);
    }
    if is_guest && is_new {
        known = Lives::of_new_number();
    }
    known.begin(name);
    (known, is_guest)
}

fn registration(start: &Start<'_>, identity: Identity) -> Registration {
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
    let (replication, rack) = (options.replication_advertise.clone(), options.rack.clone());
    let life = LastLife::open(&options.data_dir).map(|life| Arc::new(Mutex::new(life)));
    let beside = options.beside.as_ref().map(|beside| beside.server);
    Registration { identity, endpoints, trust: start.trust.clone(), replication, rack, life, beside }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity(id: i32, names: &[&str]) -> Option<Identity> {
        let mut lives = Lives::none();
        names.iter().for_each(|name| lives.begin((*name).to_owned()));
        Some(Identity::new(BrokerId::new(id), "cluster".to_owned(), lives))
    }

    #[test]
    fn a_directory_answers_for_what_it_was_registered_with() {
        let of = |known, next, has_logs| {
            let found = Found { known, next, refused: None };
            let (lives, is_guest) = lives(&found, BrokerId::new(1), (has_logs, false), "new".to_owned());
            (lives.names().join(","), is_guest)
        };
        let said = |text: &str, is_guest| (text.to_owned(), is_guest);
        assert_eq!(of(None, None, false), said("new", true));
        assert_eq!(of(None, identity(1, &["a"]), false), said("a", true), "prepared, and back");
        assert_eq!(of(identity(1, &["a"]), identity(1, &["a", "b"]), true), said("a,b", false));
        assert_eq!(of(identity(1, &["a"]), None, false), said("a,new", false));
        assert_eq!(of(identity(1, &["a"]), identity(2, &["b"]), false), said("a,new", false));
        assert_eq!(of(identity(1, &[""]), None, true), said(",new", false));
        assert_eq!(of(identity(1, &[""]), None, false), said("new", true), "it was marked and then refused");
    }
}
