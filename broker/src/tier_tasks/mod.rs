//! The background tasks of tiered storage (decision 0049). Produces, elections and local reads never wait for
//! these tasks. A *part* is an object in the store with a range of a partition's log, and a partition's
//! *head* is the registry node that points to its parts.
//!
//! | file | job |
//! |---|---|
//! | `mod` | [`RemoteLogManager`]: what the tasks share; commits of heads |
//! | `reconciliation` | follows the tiered partitions, and reads their heads |
//! | `uploader` | uploads parts, taking the partitions in turn |
//! | `memory`, `window` | how many parts the machine affords in flight, and how many the link carries |
//! | `downloader`, `cache_writeback` | download for remote reads, and flush the files that stay cached |
//! | `retention` | local and remote retention |
//! | `disabling` | keeps a topic's configs until its tiered records are deleted |
//! | `pre_deletion_snapshot` | the snapshots for which deletions and shutdowns wait |
//! | `deletion` | stops a topic's appends, so that its last snapshot has every record |
//! | `backup` | ownership of the bucket, snapshots and garbage collection |
//! | `fork` | creates a topic that shares another topic's parts; returns an undeleted topic's offsets |
//! | `status` | what tools and the console show |
//! | `peers` | asks other brokers for their tiering status |

mod backup;
mod cache_writeback;
mod deletion;
pub(crate) mod disabling;
mod downloader;
mod fork;
mod memory;
mod peers;
mod pre_deletion_snapshot;
mod reconciliation;
mod retention;
mod status;
mod uploader;
mod window;

use std::sync::Arc;
use std::time::Duration;

use loggos_protocol::ids::{LeaderEpoch, Timestamp};
use loggos_registry::{Registry, RegistryError};
use loggos_tier::store::Store;
use loggos_tier::{Head, History, heads};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::log::LogError;
use crate::partition::changes::ReplicaMap;
use crate::partition::remote_log::cold::ColdReads;
use crate::partition::remote_log::{TieringError, TieringObstacle};
use crate::partition::{Partition, ReplicaManager};
use crate::tasks::{self, SupervisedTasks};

pub use backup::{BackupTasks, is_tiered};
pub use deletion::TopicDeletionFence;
pub use fork::{ForkSource, Forker};
pub use peers::TierPeers;
pub use pre_deletion_snapshot::{PreDeletionSnapshot, SharedPreDeletionSnapshot, log_undo};
pub use status::{SnapshotRequestError, TierStatusReporter};

/// The most attempts to write a partition's head (the registry node that describes its remote log). The write
/// is conditional on the partition state's version, and the retries give this broker time to learn of a new
/// state.
const COMMIT_ATTEMPTS: usize = 5;
const COMMIT_PAUSE: Duration = Duration::from_millis(20);
/// The longest wait for blocking work. An object store on a local or mounted file system can hang, and has no
/// timeouts of its own.
const WORK_DEADLINE: Duration = Duration::from_secs(120);

/// Whether this cluster owns the object store, and so may write to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StoreOwnership {
    /// Not checked yet.
    Unknown,
    /// Not checked yet, because the store has failed with this error.
    Unreachable(String),
    Owner {
        generation: u32,
    },
    /// The cluster doesn't own the store, for this reason. Nothing is uploaded, deleted by local retention,
    /// or garbage-collected.
    Refused(String),
}

#[derive(Debug, thiserror::Error)]
pub enum TaskError {
    #[error(transparent)]
    Tiering(#[from] TieringError),
    #[error("can't commit to the registry: {0}")]
    Registry(#[from] RegistryError),
    #[error("the leader or the head has changed")]
    Overtaken,
    #[error("the disk or the object store didn't respond in time")]
    Timeout,
}

impl TaskError {
    /// Whether the error results from an ordinary change of the leader or the log start.
    const fn is_expected(&self) -> bool {
        matches!(
            self,
            Self::Overtaken
                | Self::Tiering(TieringError::Log(LogError::Closed | LogError::OutOfRange { .. }))
        )
    }
}

/// This broker's object store and tiered partitions, which the background tasks share, as in Kafka's
/// `RemoteLogManager`.
pub struct RemoteLogManager {
    history: Arc<History>,
    cold: Arc<ColdReads>,
    registry: Registry,
    table: Arc<ReplicaManager>,
    ownership: watch::Sender<StoreOwnership>,
    /// The time at which the object store was last listed, if that listing lacked expected objects. A leader
    /// then deletes local segments only after checking that none of its objects are lost.
    incomplete_listing: Mutex<Option<Timestamp>>,
    /// This broker's replicas that may have a remote log: their topic is tiered, or its tiered records are
    /// still being deleted.
    partitions: Mutex<ReplicaMap>,
    /// Whether `partitions` has any replica. The tasks sleep otherwise.
    is_used: watch::Sender<bool>,
}

impl RemoteLogManager {
    pub fn new(store: Arc<dyn Store>, registry: Registry, table: Arc<ReplicaManager>) -> Arc<Self> {
        let history = Arc::new(History::new(store));
        // Until the ownership check has shown that this is the cluster's store, a missing object must not
        // count as lost: the store may just be the wrong one.
        history.set_right_store(false);
        Arc::new(Self {
            cold: ColdReads::new(Arc::clone(&history), table.dir()),
            history,
            registry,
            table,
            ownership: watch::Sender::new(StoreOwnership::Unknown),
            incomplete_listing: Mutex::default(),
            partitions: Mutex::default(),
            is_used: watch::Sender::new(false),
        })
    }

    /// Starts the tasks, which run until they are aborted.
    pub(crate) fn spawn(self: &Arc<Self>, tasks: &mut SupervisedTasks) {
        tasks.spawn("tier-settling", reconciliation::run(Arc::clone(self)));
        tasks.spawn("tier-uploader", uploader::run(Arc::clone(self)));
        tasks.spawn("tier-downloader", downloader::run(Arc::clone(self)));
        tasks.spawn("tier-retention", retention::run(Arc::clone(self)));
    }

    pub const fn cold(&self) -> &Arc<ColdReads> {
        &self.cold
    }

    /// This broker's replicas that may have a remote log: their topic is tiered, or its tiered records are
    /// still being deleted.
    pub fn partitions(&self) -> Vec<Arc<Partition>> {
        self.partitions.lock().values().cloned().collect()
    }

    /// Sleeps for `pause`, and then until this broker has replicas with a remote log. Returns those replicas,
    /// except for replicas on hung disks.
    async fn next_round(&self, pause: Duration) -> Vec<Arc<Partition>> {
        tokio::time::sleep(pause).await;
        let _ = self.is_used.subscribe().wait_for(|is_used| *is_used).await;
        self.partitions().into_iter().filter(|partition| !partition.log().isolation().is_hung()).collect()
    }

    /// If this cluster owns the object store, and so may write to it: the cluster's number among the store's
    /// successive owners.
    fn generation(&self) -> Option<u32> {
        match *self.ownership.borrow() {
            StoreOwnership::Owner { generation } => Some(generation),
            _ => None,
        }
    }

    /// Updates a partition's *head*, the registry node that describes its remote log, as the leader of
    /// `epoch`. `change` maps the latest head to the new head, or returns `None` to give up.
    ///
    /// The commit checks the versions of the head and of the partition's state, so a deposed leader changes
    /// nothing. After an error, reading the head shows whether the commit has happened.
    ///
    /// # Errors
    /// `Overtaken`, and the registry's errors. The head may have changed despite an error.
    pub async fn change_head(
        &self,
        partition: &Partition,
        epoch: LeaderEpoch,
        change: impl Fn(Head) -> Option<Head>,
    ) -> Result<(), TaskError> {
        for _ in 0..COMMIT_ATTEMPTS {
            let commit = partition.remote.propose(epoch, &change).ok_or(TaskError::Overtaken)?;
            let leader = &commit.leader;

            let latest = match heads::commit(&self.registry, leader, commit.version, commit.head).await {
                Ok(committed) => committed,
                Err(error) if error.retriable() || matches!(error, RegistryError::Refused { .. }) => {
                    tokio::time::sleep(COMMIT_PAUSE).await;
                    let read = heads::read(&self.registry, &[(leader.topic_id, leader.partition)]).await?;
                    read.first().copied().ok_or(TaskError::Overtaken)?
                }
                Err(error) => return Err(error.into()),
            };

            if partition.remote.conclude(&commit, latest) {
                return Ok(());
            }
        }
        Err(TaskError::Overtaken)
    }
}

/// Runs work that waits for the disk or the store.
async fn blocking<T: Send + 'static, E: Into<TieringError> + Send + 'static>(
    work: impl FnOnce() -> Result<T, E> + Send + 'static,
) -> Result<T, TaskError> {
    join(WORK_DEADLINE, tasks::spawn_blocking(work)).await
}

/// Runs bulk work that waits for the disk or the store on a background thread, which has a lower priority
/// than clients' requests. Fails after `timeout`.
async fn in_background<T: Send + 'static, E: Into<TieringError> + Send + 'static>(
    timeout: Duration,
    work: impl FnOnce() -> Result<T, E> + Send + 'static,
) -> Result<T, TaskError> {
    join(timeout, tasks::spawn_in_background(work)).await
}

async fn join<T, E: Into<TieringError>>(
    timeout: Duration,
    work: JoinHandle<Result<T, E>>,
) -> Result<T, TaskError> {
    match tokio::time::timeout(timeout, work).await {
        Ok(Ok(done)) => done.map_err(|error| TaskError::Tiering(error.into())),
        _ => Err(TaskError::Timeout),
    }
}

/// Records and logs why a partition's tiering makes no progress, unless the cause is an ordinary change of
/// the leader or the log start. `what` names the step that has failed.
fn report(partition: &Partition, what: &str, error: &TaskError) {
    let topic = partition.topic();
    let id = partition.id();
    if !error.is_expected()
        && partition.remote.set_obstacle(Some(TieringObstacle::Task(format!("can't {what}: {error}"))))
    {
        tracing::warn!(%topic, partition = %id, %error, "tiered storage can't {what}; retrying");
    }
}
