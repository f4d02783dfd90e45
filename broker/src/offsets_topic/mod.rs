//! Serves `__consumer_offsets` on demand (decision 0038). The topic is created for its first reader, and its
//! leader copies offset commits from the registry into the topic only while there are readers.
//!
//! | file | job |
//! |---|---|
//! | `mod` | [`OffsetsTopic`]: what readers' requests call |
//! | `writer` | the task that appends the registry's changes |

mod writer;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use loggos_protocol::kafka::ErrorCode;
use loggos_registry::Registry;
use tokio::sync::{Mutex, Notify, watch};
use tokio::time::timeout;

use crate::controller::{Admin, AdminError, TopicPlacement, TopicSpec};
use crate::metadata::Metadata;
use crate::partition::{Partition, ReplicaManager};

pub(crate) use crate::group::offsets_topic::{ID, NAME, PARTITION, TOPIC, listed, listed_by_id, placeholder};

/// How long a request waits for the topic to be created, and again for the topic to catch up.
const DEADLINE: Duration = Duration::from_secs(10);
const LEADER_POLL: Duration = Duration::from_millis(10);

pub(crate) struct OffsetsTopic {
    registry: Registry,
    metadata: Metadata,
    admin: Admin,
    table: Arc<ReplicaManager>,
    creating: Mutex<()>,
    has_reader: Notify,
    /// How many requests have asked to wait until `__consumer_offsets` has all earlier offset commits.
    /// `completed` is how many of those waits are over.
    requested: AtomicU64,
    completed: watch::Sender<u64>,
}

impl OffsetsTopic {
    pub(crate) fn new(
        registry: Registry,
        metadata: Metadata,
        admin: Admin,
        table: Arc<ReplicaManager>,
    ) -> Self {
        let (creating, has_reader, requested) = Default::default();
        Self {
            registry,
            metadata,
            admin,
            table,
            creating,
            has_reader,
            requested,
            completed: watch::Sender::new(0),
        }
    }

    /// If `name` is `__consumer_offsets`, creates that topic unless it exists. Metadata responses list the
    /// topic even before that, so that clients try to read it. After a failure, the next request tries again.
    pub(crate) async fn create_if_named(&self, name: &str) {
        if name != TOPIC {
            return;
        }
        if let Ok(Err(error)) = timeout(DEADLINE, self.create()).await
            && error.code != ErrorCode::TOPIC_ALREADY_EXISTS
        {
            tracing::warn!(topic = TOPIC, %error, "can't create the topic for its first reader");
        }
    }

    /// Records that a client reads `__consumer_offsets`. That starts, or keeps running, the task that copies
    /// offset commits from the registry into the topic.
    pub(crate) async fn note_reader(&self) {
        self.create_if_named(TOPIC).await;
        self.has_reader.notify_one();
    }

    /// Records that the topic has a reader, and waits until the topic contains all earlier offset commits.
    pub(crate) async fn catch_up(&self) {
        self.create_if_named(TOPIC).await;
        let request = self.requested.fetch_add(1, Ordering::AcqRel) + 1;
        self.has_reader.notify_one();
        if !self.registry.session().is_connected() {
            return;
        }

        let mut completed = self.completed.subscribe();
        let _ = timeout(DEADLINE, completed.wait_for(|completed| *completed >= request)).await;
    }

    async fn create(&self) -> Result<(), AdminError> {
        let _creating = self.creating.lock().await;
        let Some(shown) = placeholder(&self.metadata.view()) else { return Ok(()) };

        let placement = TopicPlacement::Automatic { partitions: 1, factor: -1 };
        let spec =
            TopicSpec { name: NAME.clone(), placement, configs: shown.configs.clone(), is_internal: true };
        let mut checked = self.admin.check_topic(&spec).await?;
        checked.topic.id = ID;

        // Metadata responses have listed this topic with a leader before it existed. Make that broker the
        // real leader, since clients are already sending their requests there.
        let leader = shown.partitions[&PARTITION].leader;
        for replicas in checked.topic.replicas.values_mut() {
            let at = replicas.iter().position(|replica| *replica == leader).unwrap_or(0);
            replicas.swap(0, at);
            replicas[0] = leader;
        }

        self.admin.create_topic(&checked).await?;
        tracing::info!(topic = TOPIC, "created the topic for its first reader");

        self.metadata.wait_for(DEADLINE, |view| view.topics.contains_key(&*NAME)).await;
        while leader == self.table.me()
            && !self.led().is_some_and(|partition| partition.replica.knows_high_watermark())
        {
            tokio::time::sleep(LEADER_POLL).await;
        }
        Ok(())
    }

    /// The topic's only partition, if this broker leads it.
    fn led(&self) -> Option<Arc<Partition>> {
        self.table.get(&NAME, PARTITION).filter(|partition| partition.leads())
    }
}
