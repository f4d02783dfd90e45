//! The tasks that find and repair corruption (docs/decisions/0028). The scrubber slowly rereads flushed data;
//! the repairer removes corrupt replicas from the ISR and fetches their missing records from other replicas.
//!
//! The decisions are in `partition::repair`.

use std::collections::btree_map::{BTreeMap, Entry};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use loggos_client::connection::Connection;
use loggos_protocol::ids::{BrokerId, Offset};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::corruption::REPAIR_TAG;
use loggos_protocol::kafka::messages::FetchRequest;
use loggos_protocol::kafka::messages::fetch_request::{FetchPartition, FetchTopic, ReplicaState};
use loggos_registry::Registry;
use tokio::sync::{mpsc, oneshot};

use crate::dialer::Dialer;
use crate::lifecycle::replaced_directory::{self, Distrusted};
use crate::log::{LogError, ScrubPosition, Scrubbed};
use crate::metadata::Metadata;
use crate::partition::{Partition, RepairResponse, Table};
use crate::tasks::spawn_blocking;

loggos_metrics::declare! {
    SCRUBBED_BYTES: Counter(Bytes) = "loggos_broker_scrubbed_bytes",
        "Bytes of logs that were read again to find corruption";
    CORRUPT_PARTITIONS: Gauge(Count) = "loggos_broker_corrupt_partitions",
        "Partitions whose replica on this broker has corrupt or missing offsets";
    REPAIRS: Counter(Count) = "loggos_broker_mended", "Repairs of corrupt logs";
}

/// Bytes read or fetched at once.
const CHUNK_BYTES: usize = 1 << 20;
/// A smaller read counts as this many bytes against the rate, because it costs as much.
const READ_COST_BYTES: usize = 64 << 10;
/// The scrubber's pause between two passes, and while it is disabled.
const PASS_PAUSE: Duration = Duration::from_secs(10);
/// How often it stores its position during a pass.
const SAVE_INTERVAL: Duration = Duration::from_secs(10);
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The interval per partition, which applies on a broker with many.
const CHECK_INTERVAL_PER_PARTITION: Duration = Duration::from_micros(50);
/// How often holes that can't be repaired are logged.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);
/// The pause before a directory that could not be created is retried.
const RETRY_PAUSE: Duration = Duration::from_secs(5);
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
const FETCH_VERSION: i16 = 17;
/// Kafka's debugging replica id, which reads from any replica. An earlier version ignores the tag, and serves
/// what a consumer may see.
const DEBUGGING_REPLICA_ID: i32 = -2;

/// Rereads all logs at `loggos.scrub.bytes.per.second`. A restart continues the pass.
pub async fn scrub(table: Arc<Table>) {
    let shared = Arc::clone(&table);
    let mut resumed = spawn_blocking(move || shared.dir().scrub_position()).await.ok().flatten();
    let mut scrubber = Scrubber { table, saved_at: Instant::now(), is_saved: resumed.is_some() };
    loop {
        let mut partitions = scrubber.table.all();
        partitions.sort_by_key(|partition| (partition.topic_id(), partition.id()));
        // The table is empty until the first view is applied.
        let resumed = resumed.take_if(|_| !partitions.is_empty());
        scrubber.saved_at = Instant::now();
        for partition in &partitions {
            let key = (partition.topic_id(), partition.id());
            match resumed {
                Some((topic, id, _)) if key < (topic, id) => {}
                Some((topic, id, offset)) if key == (topic, id) => scrubber.scrub(partition, offset).await,
                _ => scrubber.scrub(partition, Offset::ZERO).await,
            }
            tokio::task::coop::consume_budget().await;
        }
        if scrubber.is_saved && !partitions.is_empty() {
            scrubber.save(None).await;
        }
        let pause = if partitions.is_empty() { CHECK_INTERVAL } else { PASS_PAUSE };
        drop(partitions);
        tokio::time::sleep(pause).await;
    }
}

struct Scrubber {
    table: Arc<Table>,
    saved_at: Instant,
    is_saved: bool,
}

impl Scrubber {
    async fn scrub(&mut self, partition: &Partition, mut at: Offset) {
        // A log can grow faster than it is scrubbed.
        let (end, mut surveyed) = (partition.log().flushed_end(), None);
        while at.max(partition.log().log_start()) < end {
            let rate = self.table.configs().loggos_scrub_bytes_per_second;
            let Some(rate) = u64::try_from(rate).ok().filter(|rate| *rate > 0) else { return };
            let log = Arc::clone(partition.log());
            let scrubbed = spawn_blocking(move || {
                log.scrub(at, CHUNK_BYTES).and_then(|found| log.survey().map(|()| found))
            });
            match scrubbed.await {
                Ok(Ok(Scrubbed::Intact { next, bytes })) => {
                    at = next;
                    SCRUBBED_BYTES.increment(bytes as u64);
                    let cost = bytes.max(READ_COST_BYTES) as f64;
                    tokio::time::sleep(Duration::from_secs_f64(cost / rate as f64)).await;
                }
                // The survey has found the hole, which the next read passes over.
                Ok(Ok(Scrubbed::Corrupt(offset))) if surveyed.replace(offset) != Some(offset) => {}
                // It may have been truncated or deleted meanwhile; the next pass checks again.
                Ok(Ok(_) | Err(LogError::OutOfRange { .. } | LogError::Closed)) | Err(_) => return,
                Ok(Err(error)) => {
                    let (topic, partition) = (partition.topic(), partition.id());
                    return tracing::warn!(%topic, %partition, %error, "can't scrub a log; retrying in the next pass");
                }
            }
            if self.saved_at.elapsed() >= SAVE_INTERVAL {
                self.save(Some((partition.topic_id(), partition.id(), at))).await;
            }
        }
    }

    async fn save(&mut self, position: Option<ScrubPosition>) {
        let table = Arc::clone(&self.table);
        let _ = spawn_blocking(move || table.dir().set_scrub_position(position)).await;
        (self.saved_at, self.is_saved) = (Instant::now(), position.is_some());
    }
}

/// Repairs corrupt logs, and retries the logs whose directories could not be created.
pub struct Repairer {
    pub me: BrokerId,
    pub registry: Registry,
    pub metadata: Metadata,
    pub table: Arc<Table>,
    pub dialer: Dialer,
}

/// The connections of one round; `None` for a broker that has failed in it.
type Connections = BTreeMap<BrokerId, Option<Connection>>;

impl Repairer {
    pub async fn run(self) {
        let (mut tried, mut report_at) = (Instant::now(), Instant::now());
        let mut pause = CHECK_INTERVAL;
        loop {
            tokio::time::sleep(pause).await;
            if tried.elapsed() >= RETRY_PAUSE {
                let table = Arc::clone(&self.table);
                let _ = spawn_blocking(move || table.retry()).await;
                tried = Instant::now();
            }
            let mut partitions = self.table.all();
            pause = CHECK_INTERVAL.max(CHECK_INTERVAL_PER_PARTITION.mul_f64(partitions.len() as f64));
            partitions
                .retain(|partition| partition.log().needs_repair() && partition.log().failure().is_none());
            self.leave_isr(&partitions).await;
            let mut connections = Connections::new();
            for partition in &partitions {
                self.repair(partition, &mut connections).await;
            }
            if !partitions.is_empty() {
                self.table.notify(&partitions);
            }
            partitions.retain(|partition| !partition.log().holes().is_empty());
            CORRUPT_PARTITIONS.set(partitions.len() as f64);
            if !partitions.is_empty() && Instant::now() >= report_at {
                partitions.iter().for_each(|partition| report(partition));
                report_at = Instant::now() + REPORT_INTERVAL;
            }
        }
    }

    async fn leave_isr(&self, partitions: &[Arc<Partition>]) {
        for partition in partitions.iter().filter(|partition| partition.log().needs_survey()) {
            let log = Arc::clone(partition.log());
            if let Ok(Err(error)) = spawn_blocking(move || log.survey()).await {
                tracing::debug!(%error, "can't survey a segment; retrying");
            }
        }
        let due = partitions.iter().filter(|partition| partition.must_leave());
        let corrupt = Distrusted::of(due.map(|partition| partition.log()));
        if let Err(error) = replaced_directory::distrust_running(&self.registry, self.me, &corrupt).await {
            tracing::warn!(%error, "can't remove a corrupt replica from the ISR; retrying");
        }
    }

    /// Runs a repair on another thread, and sends its fetches.
    async fn repair(&self, partition: &Arc<Partition>, connections: &mut Connections) {
        let (requests, mut requested) = mpsc::channel(1);
        let (me, table, shared) = (self.me, Arc::clone(&self.table), Arc::clone(partition));
        let repaired = spawn_blocking(move || {
            shared.repair(me, table.dir(), &mut |source, offset| {
                let (respond, response) = oneshot::channel();
                let _ = requests.blocking_send((source, offset, respond));
                response.blocking_recv().unwrap_or(RepairResponse::failed(ErrorCode::NETWORK_EXCEPTION))
            })
        });
        while let Some((source, offset, respond)) = requested.recv().await {
            let _ = respond.send(self.fetch(connections, source, partition, offset).await);
        }
        let (topic, partition) = (partition.topic(), partition.id());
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
            Some(connection) => {
                connection.call_at(&request(partition, offset), FETCH_VERSION, FETCH_TIMEOUT).await.ok()
            }
            None => None,
        };
        let Some(data) = response.and_then(|mut response| response.responses.pop()?.partitions.pop()) else {
            *connection = None;
            return RepairResponse::failed(ErrorCode::NETWORK_EXCEPTION);
        };
        let (error, log_start) = (ErrorCode::new(data.error_code), Offset::new(data.log_start_offset));
        RepairResponse { error, log_start, records: data.records.unwrap_or_default() }
    }
}

fn request(partition: &Partition, offset: Offset) -> FetchRequest {
    let requested = FetchPartition::default()
        .with_partition(partition.id().raw())
        .with_fetch_offset(offset.raw())
        .with_partition_max_bytes(CHUNK_BYTES as i32);
    FetchRequest::default()
        .with_replica_state(ReplicaState::default().with_replica_id(DEBUGGING_REPLICA_ID.into()))
        .with_max_bytes(CHUNK_BYTES as i32)
        .with_topics(vec![
            FetchTopic::default().with_topic_id(partition.topic_id().raw()).with_partitions(vec![requested]),
        ])
        .with_unknown_tagged_field(REPAIR_TAG, Bytes::new())
}

fn report(partition: &Partition) {
    let holes = partition.log().holes();
    let offsets: Vec<_> =
        holes.iter().map(|hole| format!("{} to {}", hole.start, hole.end.plus(-1))).collect();
    tracing::error!(
        topic = %partition.topic(), partition = %partition.id(), offsets = offsets.join(", "),
        "these offsets are corrupt or missing, and no other replica has supplied them; see loggos doctor"
    );
}
