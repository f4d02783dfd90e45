//! The task that keeps this broker's copy of the ACLs, users and quotas current.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt};
use loggos_protocol::registry::access;
use loggos_protocol::registry::policy_path::{FORMER_REGISTRY_USERS, REGISTRY_USERS};
use loggos_registry::{Registry, RegistryError, TreeWatch};
use tokio::time::Instant;

use super::Shared;
use super::state::{SecurityNodes, SecurityState};

const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The least time between two ZooKeeper syncs that recheck a denied client's ACLs or credentials. It limits
/// the load that such clients can put on the registry.
const REFRESH_INTERVAL: Duration = Duration::from_millis(100);

/// The subtrees that store the present and the former accounts for the server's ZooKeeper-protocol port.
const REGISTRY_USER_ROOTS: [&str; 2] = [REGISTRY_USERS, FORMER_REGISTRY_USERS];

/// The ZooKeeper watches on the ACLs, users and quotas.
pub(super) struct SecurityWatches {
    /// One stream for each watched subtree. It yields the paths that change, and `None` once the watch has
    /// ended.
    events: Vec<BoxStream<'static, Option<String>>>,
    /// Whether the ZooKeeper ensemble is too old for persistent watches, so that changes must be polled.
    is_polling: bool,
}

/// Sets the watches on the ACLs, users and quotas, and then reads all their nodes. In this order, no change
/// is missed.
pub(super) async fn load(registry: &Registry) -> Result<(SecurityWatches, SecurityNodes), RegistryError> {
    let session = registry.session();
    session.sync().await?;

    let mut watches = SecurityWatches { events: Vec::new(), is_polling: false };
    for root in access::ROOTS.into_iter().chain(REGISTRY_USER_ROOTS) {
        let watch = session.watch_tree(root).await?;
        watches.is_polling |= watch.is_polling();
        let next = |mut watch: TreeWatch| async move { Some((watch.changed().await, watch)) };
        watches.events.push(stream::unfold(watch, next).boxed());
    }

    let mut paths = registry.access_paths().await?;
    for root in REGISTRY_USER_ROOTS {
        paths.extend(session.children(root).await?.iter().map(|name| format!("{root}/{name}")));
    }
    Ok((watches, registry.nodes(paths).await?))
}

/// Keeps the cached ACLs, users and quotas current, and syncs with the registry when callers request that.
/// Runs until the task is aborted.
pub(super) async fn run(shared: Arc<Shared>, registry: Registry, mut watches: SecurityWatches) {
    loop {
        follow(&shared, &registry, watches).await;
        watches = reload(&shared, &registry).await;
    }
}

/// Applies watch events to the cached ACLs, users and quotas. Returns (always `None`) only when changes may
/// have been missed, as after a lost connection. The caller then reads everything again.
async fn follow(shared: &Shared, registry: &Registry, mut watches: SecurityWatches) -> Option<()> {
    let mut next_refresh = Instant::now();
    loop {
        let refresh = async {
            tokio::time::sleep_until(next_refresh).await;
            shared.refresh_requested.notified().await;
        };
        let changed = tokio::select! {
            (event, ..) = futures::future::select_all(watches.events.iter_mut().map(StreamExt::next)) => Some(event??),
            () = refresh => None,
            () = shared.catch_up_requested.notified() => None,
        };

        // If no path has changed, a caller has requested a sync with the registry. Note the latest request
        // number (`tickets`) now: the sync satisfies all requests that were made before it begins.
        let ticket = changed.is_none().then(|| shared.tickets.load(Ordering::SeqCst));
        if ticket.is_some() {
            if watches.is_polling {
                // This ZooKeeper has no persistent watches, so a sync would deliver no events. Return after a
                // pause, so that the caller reads everything again, which also satisfies the waiting
                // requests.
                tokio::time::sleep(REFRESH_INTERVAL).await;
                return None;
            }
            // ZooKeeper delivers the watch events of all earlier writes before the reply to `sync`.
            registry.session().sync().await.ok()?;
            next_refresh = Instant::now() + REFRESH_INTERVAL;
        }

        let mut paths = BTreeSet::from_iter(changed);
        for events in &mut watches.events {
            // Take all events that have already arrived. Poll outside Tokio's cooperative budget, which could
            // otherwise make a ready stream look empty.
            while let Some(event) = tokio::task::unconstrained(events.next()).now_or_never() {
                paths.insert(event??);
            }
        }
        if !paths.is_empty() {
            let nodes = registry.nodes(paths.into_iter().collect()).await.ok()?;
            shared.update(|state| state.apply(nodes));
        }

        if let Some(ticket) = ticket {
            shared.served.send_replace(ticket);
        }
    }
}

/// Reads all ACLs, users and quotas again with new watches, retrying until that succeeds. The old cache stays
/// in force until then.
async fn reload(shared: &Shared, registry: &Registry) -> SecurityWatches {
    let mut is_logged = false;
    loop {
        // Note the latest sync request's number before `load` syncs. A request that arrives later may need
        // changes that this read misses, so it must not be marked as served.
        let ticket = shared.tickets.load(Ordering::SeqCst);
        match load(registry).await {
            Ok((watches, nodes)) => {
                let policy = shared.state.read().authorizer.policy().clone();
                let mut other = SecurityState::new(policy, nodes);
                shared.update(|state| std::mem::swap(state, &mut other));
                shared.served.send_replace(ticket);
                return watches;
            }
            Err(error) if !error.retriable() && !is_logged => {
                is_logged = true;
                tracing::warn!(%error, "can't read ACLs, users and quotas; keeping the known ones and retrying");
            }
            Err(_) => {}
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}
