//! Repairs corruption (decision 0028): removes corrupt replicas from the ISR, and fetches their missing
//! records from other replicas.
//!
//! This module does the I/O. The decisions are made in `partition::repair`.

use std::collections::btree_map::{BTreeMap, Entry};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use loggos_client::connection::Connection;
use loggos_protocol::ids::{BrokerId, Offset, PartitionId, TopicId};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::corruption::REPAIR_TAG;
use loggos_protocol::kafka::messages::FetchRequest;
use loggos_protocol::kafka::messages::fetch_request::{FetchPartition, FetchTopic, ReplicaState};
use loggos_registry::Registry;
use tokio::sync::{mpsc, oneshot};

use crate::dialer::Dialer;
use crate::lifecycle::replaced_directory;
use crate::log::LogError;
use crate::log_dirs::OnlineDirectory;
use crate::metadata::Metadata;
use crate::partition::{Partition, RepairResponse, ReplicaManager};
use crate::tasks::spawn_blocking;

loggos_metrics::declare! {
    CORRUPT_PARTITIONS: Gauge(Count) = "loggos_broker_corrupt_partitions",
        "Partitions whose replica on this broker has corrupt or missing offsets";
    REPAIRS: Counter(Count) = "loggos_broker_mended_total", "Repairs of corrupt logs";
}

/// The most bytes that one repair fetch requests.
const CHUNK_BYTES: usize = 1 << 20;
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How often the corrupt or missing offsets that no other replica can supply are logged.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);
/// The pause before retrying to create a log whose directory could not be created.
const RETRY_PAUSE: Duration = Duration::from_secs(5);
pub(crate) const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
pub(crate) const FETCH_VERSION: i16 = 17;
/// Kafka's debugging replica id, with which a fetch may read from any replica. Repair fetches use it, and
/// also carry the tagged field `REPAIR_TAG`. A broker of an earlier release ignores that field, and serves
/// only what a consumer may see.
const DEBUGGING_REPLICA_ID: i32 = -2;

/// The task that repairs a log directory's corrupt logs, and retries the logs whose directories could not be
/// created.
pub struct CorruptionRepairTask {
    pub me: BrokerId,
    pub registry: Registry,
    pub metadata: Metadata,
    pub table: Arc<ReplicaManager>,
    pub dir: Arc<OnlineDirectory>,
    pub dialer: Dialer,
}

/// The connections to other brokers during one pass over the corrupt logs. `None` marks a broker that has
/// failed in this pass, and isn't tried again until the next.
type Connections = BTreeMap<BrokerId, Option<Connection>>;

impl CorruptionRepairTask {
    pub async fn run(self) {
        let mut tried = Instant::now();
        let mut report_at = Instant::now();
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            if tried.elapsed() >= RETRY_PAUSE {
                let table = Arc::clone(&self.table);
                let dir = Arc::clone(&self.dir);
                let _ = spawn_blocking(move || table.retry(&dir)).await;
                tried = Instant::now();
            }

            let mut partitions = self.table.awaiting_repair(&self.dir);
            // Remove the corrupt replicas from their ISRs first. A repair may have to truncate a log, and
            // refuses to do so while the replica could still be elected.
            self.leave_isr(&partitions).await;

            let mut connections = Connections::new();
            for partition in &partitions {
                self.repair(partition, &mut connections).await;
            }
            if !partitions.is_empty() {
                // Wake the replica fetchers: they skip a corrupt replica, and no metadata change tells them
                // that it is repaired.
                self.table.notify(&partitions);
            }

            partitions.retain(|partition| !partition.log().integrity().holes().is_empty());
            self.dir.corrupt_logs.store(partitions.len(), Ordering::Relaxed);
            let counts = self.table.dirs().open.iter().map(|dir| dir.corrupt_logs.load(Ordering::Relaxed));
            CORRUPT_PARTITIONS.set(counts.sum::<usize>() as f64);
            if !partitions.is_empty() && Instant::now() >= report_at {
                partitions.iter().for_each(|partition| report(partition));
                report_at = Instant::now() + REPORT_INTERVAL;
            }
        }
    }

    async fn leave_isr(&self, partitions: &[Arc<Partition>]) {
        for partition in partitions.iter().filter(|partition| partition.log().integrity().needs_survey()) {
            let log = Arc::clone(partition.log());
            if let Ok(Err(error)) = spawn_blocking(move || log.repairer().survey()).await {
                tracing::debug!(%error, "can't survey a segment; retrying");
            }
        }

        let due = partitions.iter().filter(|partition| partition.must_leave());
        let corrupt: Vec<_> = due.map(|partition| Arc::clone(partition.log())).collect();
        if let Err(error) = replaced_directory::distrust_running(&self.registry, self.me, &corrupt).await {
            tracing::warn!(%error, "can't remove a corrupt replica from the ISR; retrying");
        }
    }

    /// Repairs a partition on a blocking thread, and sends the fetches that the repair asks for.
    async fn repair(&self, partition: &Arc<Partition>, connections: &mut Connections) {
        let (requests, mut requested) = mpsc::channel(1);
        let me = self.me;
        let dir = Arc::clone(&self.dir);
        let shared = Arc::clone(partition);
        let repaired = spawn_blocking(move || {
            shared.repair(me, &dir, &mut |source, offset| {
                let (respond, response) = oneshot::channel();
                let _ = requests.blocking_send((source, offset, respond));
                response.blocking_recv().unwrap_or(RepairResponse::failed(ErrorCode::NETWORK_EXCEPTION))
            })
        });

        while let Some((source, offset, respond)) = requested.recv().await {
            let _ = respond.send(self.fetch(connections, source, partition, offset).await);
        }

        let topic = partition.topic();
        let partition = partition.id();
        match repaired.await {
            Ok(Ok(true)) => {
                REPAIRS.increment(1);
                tracing::warn!(%topic, %partition, "repaired a corrupt log");
            }
            Ok(Ok(false) | Err(LogError::Closed)) | Err(_) => {}
            Ok(Err(error)) => {
                tracing::error!(%topic, %partition, %error, "can't repair a corrupt log; retrying")
            }
        }
    }

    async fn fetch(
        &self,
        connections: &mut Connections,
        source: BrokerId,
        partition: &Partition,
        offset: Offset,
    ) -> RepairResponse {
        if !self.metadata.view().brokers.contains_key(&source) {
            return RepairResponse::failed(ErrorCode::BROKER_NOT_AVAILABLE);
        }

        let connection = match connections.entry(source) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => new
                .insert(self.dialer.connect(source, tokio::time::Instant::now() + FETCH_TIMEOUT).await.ok()),
        };
        let response = match connection {
            Some(connection) => connection
                .call_at(&repair_request(partition, offset), FETCH_VERSION, FETCH_TIMEOUT)
                .await
                .ok(),
            None => None,
        };
        let Some(data) = response.and_then(|mut response| response.responses.pop()?.partitions.pop()) else {
            *connection = None;
            return RepairResponse::failed(ErrorCode::NETWORK_EXCEPTION);
        };

        RepairResponse::from(data)
    }
}

/// The fetch for another replica's records from `offset` on.
pub fn repair_request(partition: &Partition, offset: Offset) -> FetchRequest {
    request_for(partition.topic_id(), partition.id(), offset)
}

pub(crate) fn request_for(topic_id: TopicId, partition: PartitionId, offset: Offset) -> FetchRequest {
    let requested = FetchPartition::default()
        .with_partition(partition.raw())
        .with_fetch_offset(offset.raw())
        .with_partition_max_bytes(CHUNK_BYTES as i32);
    FetchRequest::default()
        .with_replica_state(ReplicaState::default().with_replica_id(DEBUGGING_REPLICA_ID.into()))
        .with_max_bytes(CHUNK_BYTES as i32)
        .with_topics(vec![
            FetchTopic::default().with_topic_id(topic_id.raw()).with_partitions(vec![requested]),
        ])
        .with_unknown_tagged_field(REPAIR_TAG, Bytes::new())
}

fn report(partition: &Partition) {
    let holes = partition.log().integrity().holes();
    let offsets: Vec<_> =
        holes.iter().map(|hole| format!("{} to {}", hole.start, hole.end.plus(-1))).collect();
    tracing::error!(
        topic = %partition.topic(), partition = %partition.id(), offsets = offsets.join(", "),
        "these offsets are corrupt or missing, and no other replica has supplied them; see loggos doctor"
    );
}
