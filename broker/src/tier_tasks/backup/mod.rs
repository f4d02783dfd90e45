//! Writes snapshots that make the object store a backup of the cluster, and collects the store's garbage.
//!
//! | file | job |
//! |---|---|
//! | `mod` | [`BackupTasks`]: what the tasks share, and the registry nodes that they poll |
//! | `ownership` | checks that the bucket is this cluster's, and claims an empty one |
//! | `rounds` | the controller writes snapshots |
//! | `packs` | each leader uploads its records that are not tiered yet, for a snapshot |
//! | `losses` | each leader looks for lost objects after a listing of the store has missed some |
//! | `collection` | the controller collects garbage |

mod collection;
mod losses;
mod ownership;
mod packs;
mod rounds;

use std::sync::Arc;
use std::time::Duration;

use loggos_protocol::ids::{BrokerId, Timestamp, TopicName};
use loggos_registry::{RegistryError, clock};
use loggos_tier::TierError;
use loggos_tier::catalog::{
    self, CATALOG, Catalog, PIN_REQUEST, Purpose, REQUEST, ROUND, Round, STATUS, Status,
};
use loggos_tier::ownership::Refusal;
use loggos_tier::snapshot::{self, Snapshot};
use loggos_tier::store::{Retrying, Store, StoreError};
use loggos_trust::Trust;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::{RemoteLogManager, StoreOwnership, TaskError, blocking};
use crate::config::keys::topic::remote_storage_enable;
use crate::metadata::{Metadata, TopicView};
use crate::partition::remote_log::TieringError;

loggos_metrics::declare! {
    TIER_SNAPSHOT_AGE_SECONDS: Gauge(Seconds) = "loggos_tier_snapshot_age_seconds",
        "Time since the newest snapshot in the tier was last known to be current";
    TIER_EXACT_SNAPSHOT_AGE_SECONDS: Gauge(Seconds) = "loggos_tier_exact_snapshot_age_seconds",
        "Time since the newest exact snapshot in the tier was last known to be current";
    TIER_MISSING_OBJECTS: Gauge(Count) = "loggos_tier_missing_objects",
        "Objects that a partition or a kept snapshot needs, and that the tier's last listing lacked";
}

const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, thiserror::Error)]
enum BackupError {
    #[error(transparent)]
    Task(#[from] TaskError),
    #[error("a request to the registry failed: {0}")]
    Registry(#[from] RegistryError),
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error("the controller has not claimed the store yet")]
    Unclaimed,
    #[error("a restore is running")]
    Restoring,
    #[error("the controller lacks the secret that seals the snapshots of a secured cluster")]
    NoSecret,
    #[error(
        "the heads of the topic {0} were removed from the registry, so only the last snapshot reaches its tiered \
         records. Put the registry's backup back; or fork the topic with `--at now`, and then delete it"
    )]
    RemovedHeads(TopicName),
}

impl BackupError {
    const fn is_store_full(&self) -> bool {
        matches!(
            self,
            Self::Task(TaskError::Tiering(TieringError::Tier(TierError::Store(StoreError::Full(_)))))
        )
    }
}

/// The registry nodes that coordinate backups, as last read: the list of snapshots (`catalog`), the status,
/// the snapshot in progress (`round`), and the requests for a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct BackupNodes {
    catalog: Catalog,
    status: Status,
    round: Round,
    /// The version of the registry node that is written to request a snapshot. Each request raises the
    /// version, which so numbers the requests.
    request: i32,
    purpose: Purpose,
    /// The version of the registry node that is written to request a *pinned* snapshot, which is kept so that
    /// a deletion can be undone. The version numbers those requests.
    pin_request: i32,
}

/// The state that the tasks for ownership, snapshots and garbage collection share.
pub struct BackupTasks {
    tier: Arc<RemoteLogManager>,
    me: BrokerId,
    metadata: Metadata,
    trust: Trust,
    seen: watch::Sender<BackupNodes>,
    /// Locked during a check of whether this cluster owns the object store, so that an earlier check's result
    /// never replaces a later result.
    checked: tokio::sync::Mutex<ownership::OwnershipCheckState>,
    /// A cache of the previous snapshot, on which the latest snapshot was built.
    previous: Mutex<Arc<Snapshot>>,
}

impl BackupTasks {
    pub fn new(tier: Arc<RemoteLogManager>, me: BrokerId, metadata: Metadata, trust: Trust) -> Self {
        Self {
            tier,
            me,
            metadata,
            trust,
            seen: watch::Sender::default(),
            checked: Default::default(),
            previous: Mutex::default(),
        }
    }

    /// Runs the backup tasks until aborted. `has_option` is whether the broker was started with `--tier`. If
    /// not, and if no backup was ever made, first sleeps until a topic is tiered.
    pub async fn run(self, has_option: bool) {
        if !has_option
            && !matches!(self.tier.registry.session().get(CATALOG).await, Ok(Some(_)))
            && self.metadata.wait_for_topic(is_tiered).await.is_none()
        {
            return;
        }

        tokio::join!(
            self.follow(),
            self.guard_ownership(),
            self.pack_for_rounds(),
            self.lead_rounds(),
            self.show_liveness(),
            self.check_for_losses()
        );
    }

    async fn follow(&self) {
        let began = clock::now();
        loop {
            match self.read().await {
                Ok(seen) => {
                    self.note_listing(&seen.status);
                    self.seen.send_replace(seen);
                }
                Err(error) => tracing::debug!(%error, "can't read the catalog of snapshots"),
            }
            set_gauges(&self.seen.borrow(), began);
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn note_listing(&self, status: &Status) {
        *self.tier.incomplete_listing.lock() = status.collection.missing.map(|(time, _)| time);
    }

    async fn read(&self) -> Result<BackupNodes, RegistryError> {
        // Read `PIN_REQUEST` after `REQUEST`. A requester writes them in the opposite order, so whoever sees
        // the snapshot request also sees the request to pin (keep) that snapshot.
        let paths = [CATALOG, STATUS, ROUND, REQUEST, PIN_REQUEST].map(str::to_owned);
        let nodes = self.tier.registry.session().get_many(&paths).await?;
        let node = |index: usize| nodes.get(index).and_then(Option::as_ref);
        Ok(BackupNodes {
            catalog: catalog::decode(node(0))?.0,
            status: catalog::decode(node(1))?.0,
            round: catalog::decode(node(2))?.0,
            request: node(3).map_or(0, |node| node.version),
            purpose: node(3).map(|node| Purpose::decode(&node.data)).unwrap_or_default(),
            pin_request: node(4).map_or(0, |node| node.version),
        })
    }

    /// Loads snapshot `number`, on which the next snapshot is built, from the cache or the store. Returns an
    /// empty snapshot for `None`.
    async fn previous(&self, number: Option<u64>) -> Result<Arc<Snapshot>, BackupError> {
        let Some(number) = number else { return Ok(Arc::default()) };
        let mut previous = Arc::clone(&self.previous.lock());
        if previous.header.number != number {
            previous = Arc::new(self.on_store(move |store| snapshot::load(store, number)).await?);
            *self.previous.lock() = Arc::clone(&previous);
        }
        Ok(previous)
    }

    /// Returns a function that tells blocking work whether this cluster still owns the object store. The
    /// function holds only a watch receiver, so work that outlives the broker doesn't keep the broker's
    /// coordinator session open.
    fn is_owner(&self) -> impl Fn() -> bool + Send + use<> {
        let ownership = self.tier.ownership.subscribe();
        move || ownership.has_changed().is_ok() && matches!(*ownership.borrow(), StoreOwnership::Owner { .. })
    }

    fn is_controller(&self) -> bool {
        self.metadata.view().controller == Some(self.me)
    }

    fn interval(&self) -> Duration {
        self.tier.table.configs().loggos_tier_snapshot_interval
    }

    /// Runs work that waits for the store.
    async fn on_store<T: Send + 'static>(
        &self,
        work: impl FnOnce(&dyn Store) -> Result<T, TierError> + Send + 'static,
    ) -> Result<T, BackupError> {
        let store = Retrying::briefly(Arc::clone(self.tier.history.store()));
        Ok(blocking(move || work(&store)).await?)
    }
}

/// Updates the gauges for the snapshots' age and for missing objects. If no suitable snapshot exists, the age
/// counts from the oldest kept snapshot or from `began`, the start of this task, whichever is earlier.
fn set_gauges(seen: &BackupNodes, began: Timestamp) {
    let first = seen.catalog.newest.kept.first().map_or(began, |oldest| oldest.time.min(began));
    let age = |time: Option<Timestamp>| {
        clock::now().raw().saturating_sub(time.unwrap_or(first).raw()).max(0) as f64 / 1000.0
    };
    TIER_MISSING_OBJECTS.set(seen.status.collection.missing.map_or(0.0, |(_, count)| count as f64));
    TIER_SNAPSHOT_AGE_SECONDS.set(age(seen.status.current));
    TIER_EXACT_SNAPSHOT_AGE_SECONDS.set(age(seen.status.exact_current));
}

pub fn is_tiered(topic: &TopicView) -> bool {
    remote_storage_enable.is_enabled(&topic.configs)
}
