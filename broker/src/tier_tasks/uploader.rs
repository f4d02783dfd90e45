//! Uploads the logs of the partitions that this broker leads to remote storage. Partitions take *turns* of a
//! limited number of objects, and the objects in flight share a memory budget and a congestion window.
//!
//! A partition's *head* is the registry's pointer to its *parts*, the objects with its tiered records. A part
//! counts only once *committed*, by advancing the head past the part, which a deposed leader can't do. Local
//! retention deletes nothing beyond the head. So a turn may end at any point: uncommitted parts are only
//! garbage, and the next turn continues from the head.

use std::collections::{BTreeSet, VecDeque};
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::stream::FuturesOrdered;
use futures::{FutureExt, StreamExt};
use loggos_limits::Backoff;
use loggos_limits::TokenBucket;
use loggos_protocol::ids::{PartitionId, TopicId};
use loggos_registry::clock;
use loggos_tier::part::Built;
use loggos_tier::store::{self, StoreError};
use loggos_tier::{Head, LARGE_PART_BYTES, TierError};
use parking_lot::Mutex;
use tokio::task::JoinSet;

use super::memory::{self, PartReservation, UploadMemory};
use super::window::{PartPutResult, UploadSlot, UploadWindow};
use super::{RemoteLogManager, TaskError, WORK_DEADLINE, blocking, in_background, report};
use crate::partition::Partition;
use crate::partition::remote_log::{PartUpload, TieringError, UploadBacklog, UploadKind};
use crate::tasks;

loggos_metrics::declare! {
    TIER_UPLOADED_BYTES_TOTAL: Counter(Bytes) = "loggos_tier_uploaded_bytes_total",
        "Bytes of parts that this broker has uploaded";
    TIER_BACKLOG_BYTES: Gauge(Bytes) = "loggos_tier_backlog_bytes",
        "Bytes that are due for upload, in the partitions led here";
    TIER_STORE_BEHIND: Gauge(Number) = "loggos_tier_store_behind",
        "1 if the object store or the link holds up a backlog: uploads fail, or delay each other";
}

const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// The number of partitions that upload concurrently: fewer if the store throttles, and more if the memory
/// budget allows more uploads in flight than this.
const PARTITIONS: usize = 16;
/// The most objects that a partition uploads before the next partition gets its turn. `TURN_WINDOWS` raises
/// the limit when many uploads may be in flight.
const TURN_PARTS: usize = 16;
/// A partition may also upload this multiple of the congestion window (the allowed uploads in flight) in one
/// turn, divided by the number of waiting partitions. A turn ends by waiting for its last uploads. At this
/// length the network is idle only briefly, even if one partition has the whole backlog.
const TURN_WINDOWS: usize = 4;
/// Limits a partition's uploads that aren't recorded in the registry yet, as a multiple of the congestion
/// window (the allowed uploads in flight). The number is small, since a failed PUT makes all later objects
/// garbage.
const UNCOMMITTED_WINDOWS: usize = 2;
/// How often a PUT that the store refuses is retried. Giving up would waste the partition's later objects
/// that are already uploaded.
const PUT_RETRIES: u32 = 2;
/// The first and the longest pause after a partition's upload has failed. The pause doubles with each failure
/// of the store.
const BACKOFF: Backoff = Backoff::from_millis(100, 5_000);

struct Uploader {
    tier: Arc<RemoteLogManager>,
    memory: UploadMemory,
    window: Arc<UploadWindow>,
    quota: Mutex<TokenBucket>,
}

/// What an upload needs before its records are read from the log: memory, and a slot among the limited
/// uploads in flight.
struct Admission {
    memory: PartReservation,
    /// `None` for a small object, which hardly loads the network and needs no slot.
    slot: Option<UploadSlot>,
}

pub(super) async fn run(tier: Arc<RemoteLogManager>) {
    let quota = Mutex::new(TokenBucket::paced(1.0, Instant::now()));
    let parts_max = memory::affordable_parts();
    let partitions_max = PARTITIONS.max(parts_max);
    let memory = UploadMemory::new(parts_max);
    let window = UploadWindow::new(parts_max);
    let uploader = Arc::new(Uploader { tier, memory, window, quota });

    let tier = &uploader.tier;
    let mut turns = JoinSet::new();
    let mut queue = VecDeque::new();
    let mut queued = BTreeSet::<(TopicId, PartitionId)>::new();
    let mut limit = partitions_max;
    let mut backoff = BACKOFF.first;
    let key = |partition: &Partition| (partition.topic_id(), partition.id());
    let mut check = Box::pin(tier.next_round(CHECK_INTERVAL));

    loop {
        while turns.len() < limit
            && let Some(partition) = queue.pop_front()
        {
            // The most objects that this partition uploads before the next partition's turn. The waiting
            // partitions share the allowed uploads in flight, so the more partitions wait, the shorter a
            // turn.
            let parts_max = TURN_PARTS.max(TURN_WINDOWS * uploader.window.parts() / queued.len());
            turns.spawn(tasks::child(Arc::clone(&uploader).turn(partition, parts_max, backoff)));
        }

        tokio::select! {
            partitions = &mut check => {
                let due = due(tier, partitions).await;
                let is_owner = tier.generation().is_some();
                // The gauge says whether the store is what holds up the uploads. That is always so for a
                // cluster that may not write to the store, and so tries no upload.
                let is_store_behind = !is_owner || uploader.window.is_store_behind();
                TIER_STORE_BEHIND.set(f64::from(is_store_behind && !due.is_empty()));

                for partition in due {
                    if is_owner && queued.insert(key(&partition)) {
                        queue.push_back(partition);
                    }
                }
                check = Box::pin(tier.next_round(CHECK_INTERVAL));
            }
            Some(Ok((partition, outcome))) = turns.join_next() => {
                match outcome {
                    Ok(_) => {
                        limit = (limit + 1).min(partitions_max);
                        backoff = BACKOFF.first;
                    }
                    // The object store has failed, so halve the number of partitions that upload at once, and
                    // back off.
                    Err(true) => {
                        limit = limit.div_ceil(2);
                        backoff = BACKOFF.after(backoff);
                    }
                    Err(false) => {}
                }
                if outcome == Ok(true) {
                    queue.push_back(partition);
                } else {
                    queued.remove(&key(&partition));
                }
            }
        }
    }
}

/// The partitions that have an upload due, except for partitions on hung disks.
async fn due(tier: &RemoteLogManager, mut partitions: Vec<Arc<Partition>>) -> Vec<Arc<Partition>> {
    let mut due = Vec::new();
    let mut total = 0;
    for dir in &tier.table.dirs().open {
        let own: Vec<_> = partitions.extract_if(.., |partition| dir.owns(partition.log())).collect();
        if own.is_empty() {
            continue;
        }

        let measuring = async move { tasks::spawn_blocking(move || with_backlog(own)).await.ok() };
        let (found, bytes) = dir.unless_hung(measuring).await.flatten().unwrap_or_default();
        due.extend(found);
        total += bytes;
    }

    TIER_BACKLOG_BYTES.set(total as f64);
    due
}

/// The partitions that have an upload due, and the total bytes of their backlogs. May wait for the disk.
fn with_backlog(mut partitions: Vec<Arc<Partition>>) -> (Vec<Arc<Partition>>, u64) {
    let mut total = 0;
    partitions.retain(|partition| {
        // Keep a partition whose backlog can't be measured, so that its upload attempt reports the error.
        let backlog = partition.remote.backlog(clock::now());
        total += backlog.as_ref().map_or(0, |backlog| backlog.due.map_or(0, |_| backlog.bytes));
        !backlog.is_ok_and(|backlog| backlog.due.is_none())
    });
    (partitions, total)
}

impl Uploader {
    /// Uploads up to `parts_max` objects of one partition, and sleeps for about `backoff` after a failure.
    /// `Ok` says whether anything was uploaded, and `Err` whether the failure was an outage of the store.
    async fn turn(
        self: Arc<Self>,
        partition: Arc<Partition>,
        parts_max: usize,
        backoff: Duration,
    ) -> (Arc<Partition>, Result<bool, bool>) {
        let error = match self.upload(&partition, parts_max).await {
            Ok(has_uploaded) => {
                if has_uploaded && partition.remote.set_obstacle(None) {
                    tracing::info!(topic = %partition.topic(), partition = %partition.id(), "uploads go on");
                }
                return (partition, Ok(has_uploaded));
            }
            Err(error) => error,
        };

        report(&partition, "upload", &error);
        if matches!(&error, TaskError::Tiering(TieringError::Tier(_)) | TaskError::Timeout) {
            // Count the store as the cause of the backlog. A failed PUT does that too, but this also covers a
            // failed read of the remote log's index, after which no PUT is tried.
            self.window.blame_store();
        }

        let is_outage = match &error {
            TaskError::Tiering(TieringError::Tier(error)) => !error.is_data_loss(),
            error => matches!(error, TaskError::Timeout),
        };
        tokio::time::sleep(backoff.mul_f64(rand::random_range(0.5..1.5))).await;
        (partition, Err(is_outage))
    }

    async fn upload(&self, partition: &Arc<Partition>, parts_max: usize) -> Result<bool, TaskError> {
        let Some(generation) = self.tier.generation() else { return Ok(false) };
        let leader = Arc::clone(partition);
        let history = Arc::clone(&self.tier.history);
        let begun = blocking(move || {
            let UploadBacklog { bytes, due: Some(kind) } = leader.remote.backlog(clock::now())? else {
                return Ok(None);
            };
            let bytes = if kind == UploadKind::Rewrite { leader.log().size() } else { bytes };
            Ok::<_, TieringError>(
                PartUpload::begin(&leader, kind, generation, &history)?.map(|upload| (upload, kind, bytes)),
            )
        });
        let dir = self.tier.table.dirs().of(partition.log());
        let Some(begun) = dir.unless_hung(begun).await else { return Ok(false) };
        let Some((mut upload, kind, bytes)) = begun? else { return Ok(false) };

        // The uploads are recorded in the registry in order, and only up to the first failure, so the
        // registry never refers to a missing object.
        let mut in_flight = FuturesOrdered::new();
        let mut has_uploaded = false;

        // An upload that replaces existing objects (a rewrite) can be recorded only as a whole, and so has no
        // limit on its objects.
        let parts_max = if kind == UploadKind::Rewrite { usize::MAX } else { parts_max };
        for _ in 0..parts_max {
            while in_flight.len() >= UNCOMMITTED_WINDOWS * self.window.parts()
                && let Some((head, put)) = in_flight.next().await
            {
                has_uploaded |= self.commit(partition, &mut upload, head, put).await?;
            }
            if partition.config().remote_log_copy_disable {
                break;
            }

            // Wait for memory and an upload slot for the next object. On a slow network that takes long, so
            // record the finished uploads in the registry meanwhile.
            let mut admitting = pin!(self.admit(bytes));
            let admission = loop {
                tokio::select! {
                    biased;
                    Some((head, put)) = in_flight.next() => {
                        has_uploaded |= self.commit(partition, &mut upload, head, put).await?;
                    }
                    admission = &mut admitting => break admission,
                }
            };
            let Admission { memory, slot } = match admission {
                Some(admission) => admission,
                None if in_flight.is_empty() => return Err(TaskError::Timeout),
                // No memory became free in time. Try again, since on a slow network the uploads in flight may
                // still finish.
                None => continue,
            };

            let began = Instant::now();
            let device = partition.log().device();
            let revoke_memory = memory.revoker();
            let next = in_background(WORK_DEADLINE, move || {
                loggos_scheduler::read_in_background(device);
                let built = upload.next(rand::random(), clock::now());
                built.map(|built| (upload, built, memory))
            });
            let Some(next) = dir.unless_hung(next).await else {
                // The disk hangs, so give the read's memory back to the budget, for the other disks' uploads.
                // No further read begins on this disk, so its hung reads hold at most one budget's worth of
                // buffers.
                revoke_memory();
                return Ok(false);
            };
            let built;
            let memory;
            (upload, built, memory) = next?;
            let Some(built) = built else { break };

            // Stop if this cluster has lost, or lost and regained, the ownership of the store since the
            // upload began. The objects' names carry the old owner's number.
            if self.tier.generation() != Some(generation) {
                break;
            }

            let head = built.head;
            let pause = self.pause_after(device, began.elapsed(), built.content.len());
            let put = tokio::spawn(tasks::child(self.put(built, Admission { memory, slot })));
            in_flight.push_back(put.map(move |put| (head, put)));
            // Skip a pause of zero, because even that would sleep until the timer's next tick.
            if !pause.is_zero() {
                tokio::time::sleep(pause).await;
            }
        }

        while let Some((head, put)) = in_flight.next().await {
            has_uploaded |= self.commit(partition, &mut upload, head, put).await?;
        }
        Ok(has_uploaded)
    }

    /// Waits for the upload slot and the memory for a partition's next object. `bytes` is how much the
    /// partition has yet to upload. `None` if no memory has become free in time, as when the store hangs.
    async fn admit(&self, bytes: u64) -> Option<Admission> {
        // Take the upload slot before the memory, so that no object sits in memory while waiting for a slow
        // network. The wait for a slot needs no deadline, because each holder of a slot has a deadline.
        let slot = if bytes >= LARGE_PART_BYTES as u64 { Some(self.window.enter().await) } else { None };
        let memory = tokio::time::timeout(WORK_DEADLINE, self.memory.reserve(bytes)).await.ok()?;
        Some(Admission { memory, slot })
    }

    /// How long to pause after reading `bytes` for an upload, which `took` so long. The pause leaves the disk
    /// time for other work, and enforces `remote.log.manager.copy.max.bytes.per.second` across all
    /// partitions.
    fn pause_after(&self, device: loggos_scheduler::Device, took: Duration, bytes: usize) -> Duration {
        let mut quota = self.quota.lock();
        let now = Instant::now();
        quota.set_rate(self.tier.table.configs().remote_log_manager_copy_max_bytes_per_second as f64, now);
        quota.take(bytes as f64, now).max(loggos_scheduler::pause_after(device, took, bytes, None))
    }

    /// Writes one object to the store. Retries keep the upload slot and the memory in `admission`, and so add
    /// no request in flight. After a timeout the slot is free at once, but the memory only when the hung
    /// thread returns.
    fn put(&self, built: Built, admission: Admission) -> impl Future<Output = Result<(), TaskError>> + use<> {
        let Admission { memory, slot } = admission;
        let history = Arc::clone(&self.tier.history);
        let window = Arc::clone(&self.window);
        let timeout = PartUpload::put_timeout(&history, WORK_DEADLINE);
        let bytes = built.content.len();
        let began_alone = slot.as_ref().is_some_and(|slot| slot.began_alone);

        let refusals = Arc::clone(&window);
        let put = in_background(timeout, move || {
            let Built { name, content, head, root } = built;
            let mut attempts = 0;
            let put = store::retry(PUT_RETRIES, || {
                // A retry means that the store has refused the previous attempt. Report that failure, so that
                // fewer uploads are allowed in flight.
                if attempts > 0 {
                    refusals.note(PartPutResult::Failed);
                }
                attempts += 1;

                let began = Instant::now();
                history.store().put(&name.to_string(), content.clone())?;
                Ok::<_, StoreError>(began.elapsed())
            });
            // Return the buffer to its pool before releasing the memory, so that the next upload can reuse
            // the buffer.
            drop(content);
            drop(memory);
            let took = put?;

            TIER_UPLOADED_BYTES_TOTAL.increment(bytes as u64);
            if let Some(location) = head.root {
                history.remember(location, root);
            }
            Ok::<_, TierError>(took)
        });

        async move {
            let outcome = put.await;

            match outcome {
                Ok(took) => window.note(PartPutResult::Done { bytes, took, began_alone }),
                Err(_) => window.note(PartPutResult::Failed),
            }
            drop(slot);
            outcome.map(drop)
        }
    }

    /// Records an uploaded object in the registry, if that is allowed yet. `head` describes the remote log
    /// with that object, and `put` is the upload's result. Returns whether the registry was updated.
    async fn commit(
        &self,
        partition: &Partition,
        upload: &mut PartUpload,
        head: Head,
        put: Result<Result<(), TaskError>, tokio::task::JoinError>,
    ) -> Result<bool, TaskError> {
        let put = put.map_err(|_| TaskError::Overtaken)?;
        if !upload.may_commit(&head, put)? {
            return Ok(false);
        }

        self.tier.change_head(partition, upload.epoch(), upload.change_to(head)).await?;
        upload.committed(head);
        Ok(true)
    }
}
