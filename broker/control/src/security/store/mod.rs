//! This broker's copy of the registry's ACLs, quotas, Kafka users and registry users (the accounts for the
//! ZooKeeper-protocol port), and the writes that change them.
//!
//! Watches keep the copy current within milliseconds. A caller that is about to deny a client calls
//! [`SecurityStore::refresh`] first, so a user or an ACL works on every broker as soon as its creation is
//! acknowledged.

mod state;
mod watcher;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures::StreamExt;
use futures::future::BoxFuture;
use loggos_boxed::boxed;
use loggos_protocol::acl::{Acl, AclEntry, ResourcePattern};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::quota::ClientEntity;
use loggos_protocol::registry::access::{self, AclRecord};
use loggos_protocol::registry::record::{ConfigRecord, Record};
use loggos_registry::{Registry, RegistryError};
use parking_lot::{RwLock, RwLockReadGuard};
use tokio::sync::{Mutex, Notify, watch};

use super::audit::AuditedChanges;
use super::authorizer::AuthorizerConfig;
use crate::controller::AdminError;
use loggos_config::Configs;
pub use state::SecurityState;
pub(super) use state::acl_entries;

/// How long a caller waits for the cached ACLs and users to be synced with the registry. After that, it
/// decides by the cache as it is.
const REFRESH_DEADLINE: Duration = Duration::from_secs(2);
/// How often to try a change that conflicts with other brokers' changes.
const ATTEMPTS: u64 = 20;
/// How many resource patterns' ACLs are written concurrently.
const WRITES: usize = 32;
/// The largest node of ACLs. ZooKeeper drops the connection of a client that sends a megabyte.
const NODE_BYTES_MAX: usize = 900_000;
/// The longest registry path of a user or client id.
const PATH_BYTES_MAX: usize = 8192;

/// A function that changes an entity's configs. It is called again after a write conflict.
pub type ConfigChange<'a> = &'a (dyn Fn(&mut Configs) -> Result<(), AdminError> + Sync);

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum AclChange {
    Create,
    Delete,
}

struct Shared {
    state: RwLock<SecurityState>,
    has_quotas: AtomicBool,
    version: watch::Sender<u64>,
    /// How many syncs with the registry callers have requested. Each caller increments this counter, and
    /// keeps the new value as its ticket. It then waits until `served` reaches the ticket.
    tickets: AtomicU64,
    /// The value that `tickets` had when the last completed sync with the registry began. Callers with a
    /// ticket up to this value can stop waiting.
    served: watch::Sender<u64>,
    refresh_requested: Notify,
    catch_up_requested: Notify,
    /// Held while this broker writes ACLs, quotas or credentials, so that its own compare-and-set writes
    /// don't conflict with each other.
    writing: Mutex<()>,
}

impl Shared {
    fn update(&self, change: impl FnOnce(&mut SecurityState)) {
        let mut state = self.state.write();
        change(&mut state);
        self.has_quotas.store(!state.quotas.is_empty(), Ordering::Release);
        drop(state);
        self.version.send_modify(|version| *version += 1);
    }
}

/// A handle to this broker's cached ACLs, users and quotas. Clones share the cache.
#[derive(Clone)]
pub struct SecurityStore {
    registry: Registry,
    shared: Arc<Shared>,
}

impl SecurityStore {
    /// Reads all ACLs, users and quotas. The returned future keeps the store current.
    pub(super) async fn load(
        registry: Registry,
        policy: AuthorizerConfig,
    ) -> Result<(Self, BoxFuture<'static, ()>), RegistryError> {
        let (watches, nodes) = watcher::load(&registry).await?;

        let state = SecurityState::new(policy, nodes);
        let shared = Arc::new(Shared {
            has_quotas: AtomicBool::new(!state.quotas.is_empty()),
            state: RwLock::new(state),
            version: watch::Sender::new(0),
            tickets: AtomicU64::new(0),
            served: watch::Sender::new(0),
            refresh_requested: Notify::new(),
            catch_up_requested: Notify::new(),
            writing: Mutex::new(()),
        });

        let watching = Box::pin(watcher::run(Arc::clone(&shared), registry.clone(), watches));
        Ok((Self { registry, shared }, watching))
    }

    /// The ACLs and quotas. Changes wait while the guard is held.
    pub fn state(&self) -> RwLockReadGuard<'_, SecurityState> {
        self.shared.state.read()
    }

    pub fn has_quotas(&self) -> bool {
        self.shared.has_quotas.load(Ordering::Acquire)
    }

    /// A user's credentials and quotas.
    pub fn user_config(&self, user: &str) -> Option<Configs> {
        self.state().users.get(user).cloned()
    }

    /// The credentials and quotas of all users.
    pub fn user_configs(&self) -> BTreeMap<String, Configs> {
        self.state().users.clone()
    }

    /// The new connections per second that an address may open.
    pub fn connection_creation_rate(&self, address: IpAddr) -> Option<f64> {
        self.state().connection_creation_rate(address)
    }

    /// A counter that increases with each change of the state.
    pub fn version(&self) -> u64 {
        *self.shared.version.borrow()
    }

    pub fn changes(&self) -> watch::Receiver<u64> {
        self.shared.version.subscribe()
    }

    /// Waits until the cached ACLs, users and quotas have every change that the registry acknowledged before
    /// this call, or until `REFRESH_DEADLINE`. Unauthorized clients can trigger this call, so all callers
    /// share at most ten ZooKeeper syncs a second.
    #[boxed]
    pub async fn refresh(&self) {
        self.request_sync(&self.shared.refresh_requested).await;
    }

    /// Like [`SecurityStore::refresh`] without the rate limit, for authorized requests. Returns whether the
    /// registry responded.
    #[boxed]
    pub async fn catch_up(&self) -> bool {
        self.request_sync(&self.shared.catch_up_requested).await
    }

    async fn request_sync(&self, requested: &Notify) -> bool {
        // Take a ticket, and wait until the watcher task has served it. That task reads `tickets` before each
        // sync with the registry, so only a sync that begins after this increment counts for this caller.
        let ticket = self.shared.tickets.fetch_add(1, Ordering::SeqCst) + 1;
        requested.notify_one();
        let mut served = self.shared.served.subscribe();
        tokio::time::timeout(REFRESH_DEADLINE, served.wait_for(|served| *served >= ticket)).await.is_ok()
    }

    /// Changes an entity's configs by compare-and-set, and waits until this broker's copy has the change.
    #[boxed]
    pub async fn alter_entity(
        &self,
        entity: &ClientEntity,
        change: ConfigChange<'_>,
        log: &AuditedChanges,
    ) -> Result<(), AdminError> {
        let path = access::entity_path(entity);
        if path.len() > PATH_BYTES_MAX {
            return Err(AdminError::new(ErrorCode::INVALID_REQUEST, "The name is too long."));
        }

        let _writing = self.shared.writing.lock().await;
        let mut attempt = 0;
        loop {
            // The node may exist without data: a user's node is created empty as the parent of that user's
            // per-client-id quotas. Treat it as having no configs, but keep its version for the write.
            let node = self.registry.session().get_latest(&path).await?;
            let before = match node.as_ref().filter(|node| !node.data.is_empty()) {
                Some(node) => ConfigRecord::from_bytes(&node.data).map_err(RegistryError::from)?.config,
                None => Configs::new(),
            };

            let mut configs = before.clone();
            change(&mut configs)?;
            if configs == before {
                break;
            }

            self.registry.create_parents(&path).await?;
            match self.registry.set_configs(&path, &configs, node.map(|node| node.version)).await {
                Err(RegistryError::Conflict) if back_off(&mut attempt).await => {}
                written => {
                    written?;
                    log.configs(entity, &before, &configs);
                    break;
                }
            }
        }

        self.catch_up().await;
        Ok(())
    }

    /// Creates or deletes ACLs, atomically for each pattern, and waits until this broker's copy has the
    /// change. Returns the failures.
    #[boxed]
    pub async fn alter_acls(
        &self,
        change: AclChange,
        acls: Vec<Acl>,
        log: &AuditedChanges,
    ) -> BTreeMap<ResourcePattern, AdminError> {
        let mut patterns: BTreeMap<ResourcePattern, BTreeSet<AclEntry>> = BTreeMap::new();
        for Acl { pattern, entry } in acls {
            patterns.entry(pattern).or_default().insert(entry);
        }

        let _writing = self.shared.writing.lock().await;
        let writes = futures::stream::iter(patterns).map(|(pattern, entries)| async move {
            self.alter_pattern(change, &pattern, &entries, log).await.err().map(|error| (pattern, error))
        });
        let failures = writes.buffer_unordered(WRITES).filter_map(std::future::ready).collect().await;

        if let Err(error) = self.registry.purge_acl_notifications().await {
            tracing::debug!(%error, "old ACL notifications are left for the next change");
        }
        self.catch_up().await;
        failures
    }

    async fn alter_pattern(
        &self,
        change: AclChange,
        pattern: &ResourcePattern,
        entries: &BTreeSet<AclEntry>,
        log: &AuditedChanges,
    ) -> Result<(), AdminError> {
        let mut attempt = 0;
        loop {
            let (before, version) = self.registry.acls(pattern).await?;
            let before = BTreeSet::from_iter(before);
            let after = if change == AclChange::Create { &before | entries } else { &before - entries };
            if after == before {
                return Ok(());
            }

            let record = AclRecord::new(after.iter().cloned().collect());
            if change == AclChange::Create && record.to_bytes().len() > NODE_BYTES_MAX {
                let message = format!("The ACLs of {pattern} would exceed {NODE_BYTES_MAX} bytes.");
                return Err(AdminError::new(ErrorCode::POLICY_VIOLATION, message));
            }

            match self.registry.set_acls(pattern, &record, version).await {
                Err(RegistryError::Conflict) if back_off(&mut attempt).await => {}
                written => {
                    written?;
                    log.acls(pattern, &before, &after);
                    return Ok(());
                }
            }
        }
    }
}

/// Pauses for a random, growing time. Returns whether another attempt is allowed.
async fn back_off(attempt: &mut u64) -> bool {
    *attempt += 1;
    tokio::time::sleep(Duration::from_millis(rand::random_range(0..*attempt * 20))).await;
    *attempt < ATTEMPTS
}
