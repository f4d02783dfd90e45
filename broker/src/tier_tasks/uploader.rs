//! Uploads the parts of the partitions that this broker leads. Partitions take turns, and the parts in flight
//! share a budget of memory.
//!
//! A partition's *head* is the registry's pointer to its *parts*, the objects with its tiered records. A part
//! counts only once it is *committed*, by moving the head over it, which a deposed leader can't do. Eviction
//! stops at the head. So a turn may end at any point: it leaves only garbage, and the next one goes on from
//! the head.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use loggos_limits::Backoff;
use loggos_limits::TokenBucket;
use loggos_registry::clock;
use loggos_tier::part::Built;
use loggos_tier::{Head, TierError};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::memory::{LARGE_BYTES, Memory, Reservation};
use super::{TaskError, Tier, WORK_DEADLINE, blocking, in_background, report};
use crate::partition::Partition;
use crate::partition::remote_log::{Backlog, TieringError, Upload, UploadKind};
use crate::tasks;

loggos_metrics::declare! {
    TIER_UPLOADED_BYTES_TOTAL: Counter(Bytes) = "loggos_tier_uploaded_bytes_total",
        "Bytes of parts that this broker has uploaded";
    TIER_BACKLOG_BYTES: Gauge(Bytes) = "loggos_tier_backlog_bytes",
        "Bytes that are due for upload, in the partitions led here";
}

const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Partitions that upload at once, unless the store throttles.
const PARTITIONS_MAX: usize = 16;
/// The parts of one turn.
const TURN_PARTS: usize = 16;
/// The pause after a failed turn doubles between these bounds.
const BACKOFF: Backoff = Backoff::from_millis(100, 5_000);

/// A large part that takes longer shows a saturated link, on which parallel ones only delay each other.
const SLOW_PUT: Duration = Duration::from_secs(10);

struct Uploader {
    /// Until the link has proved fast, each large part needs the one permit.
    is_link_fast: Arc<AtomicBool>,
    slow_link: Arc<Semaphore>,
    tier: Arc<Tier>,
    memory: Memory,
    quota: Mutex<TokenBucket>,
}

pub(super) async fn run(tier: Arc<Tier>) {
    let quota = Mutex::new(TokenBucket::paced(1.0, Instant::now()));
    let uploader = Arc::new(Uploader {
        tier,
        memory: Memory::new(),
        quota,
        is_link_fast: Arc::default(),
        slow_link: Arc::new(Semaphore::new(1)),
    });

    let tier = &uploader.tier;
    let mut turns = JoinSet::new();
    let mut queue = VecDeque::new();
    let mut queued = BTreeSet::new();
    let mut limit = PARTITIONS_MAX;
    let mut backoff = BACKOFF.first;
    let key = |partition: &Partition| (partition.topic_id(), partition.id());
    let mut check = Box::pin(tier.next_round(CHECK_INTERVAL));

    loop {
        while turns.len() < limit
            && let Some(partition) = queue.pop_front()
        {
            turns.spawn(tasks::child(Arc::clone(&uploader).turn(partition, backoff)));
        }

        tokio::select! {
            partitions = &mut check => {
                let due = due(tier, partitions).await;
                let is_owner = tier.generation().is_some();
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
                        limit = (limit + 1).min(PARTITIONS_MAX);
                        backoff = BACKOFF.first;
                    }
                    // The store has failed.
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

/// The partitions that have something to upload, except on hung disks.
async fn due(tier: &Tier, mut partitions: Vec<Arc<Partition>>) -> Vec<Arc<Partition>> {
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

/// The partitions with a due backlog, and its bytes. May wait for the disk.
fn with_backlog(mut partitions: Vec<Arc<Partition>>) -> (Vec<Arc<Partition>>, u64) {
    let mut total = 0;
    partitions.retain(|partition| {
        // A turn reports the error.
        let backlog = partition.remote.backlog(clock::now());
        total += backlog.as_ref().map_or(0, |backlog| backlog.due.map_or(0, |_| backlog.bytes));
        !backlog.is_ok_and(|backlog| backlog.due.is_none())
    });
    (partitions, total)
}

impl Uploader {
    /// Returns whether the partition uploaded anything, or whether a failure was the store's.
    async fn turn(
        self: Arc<Self>,
        partition: Arc<Partition>,
        backoff: Duration,
    ) -> (Arc<Partition>, Result<bool, bool>) {
        let error = match self.upload(&partition).await {
            Ok(has_uploaded) => {
                if has_uploaded && partition.remote.set_obstacle(None) {
                    tracing::info!(topic = %partition.topic(), partition = %partition.id(), "uploads go on");
                }
                return (partition, Ok(has_uploaded));
            }
            Err(error) => error,
        };

        report(&partition, "upload", &error);
        let is_outage = match &error {
            TaskError::Tiering(TieringError::Tier(error)) => !error.is_data_loss(),
            error => matches!(error, TaskError::Timeout),
        };
        tokio::time::sleep(backoff.mul_f64(rand::random_range(0.5..1.5))).await;
        (partition, Err(is_outage))
    }

    async fn upload(&self, partition: &Arc<Partition>) -> Result<bool, TaskError> {
        let Some(generation) = self.tier.generation() else { return Ok(false) };
        let leader = Arc::clone(partition);
        let history = Arc::clone(&self.tier.history);
        let begun = blocking(move || {
            let Backlog { bytes, due: Some(kind) } = leader.remote.backlog(clock::now())? else {
                return Ok(None);
            };
            let bytes = if kind == UploadKind::Rewrite { leader.log().size() } else { bytes };
            Ok::<_, TieringError>(
                Upload::begin(&leader, kind, generation, &history)?.map(|upload| (upload, kind, bytes)),
            )
        });
        let dir = self.tier.table.dirs().of(partition.log());
        let Some(begun) = dir.unless_hung(begun).await else { return Ok(false) };
        let Some((mut upload, kind, bytes)) = begun? else { return Ok(false) };

        let mut in_flight = VecDeque::new();
        let mut has_uploaded = false;

        // A rewrite replaces tiered records, and can be committed only as a whole.
        let parts_max = if kind == UploadKind::Rewrite { usize::MAX } else { TURN_PARTS };
        for _ in 0..parts_max {
            let mut memory = match tokio::time::timeout(WORK_DEADLINE, self.memory.reserve(bytes)).await {
                Ok(memory) => memory,
                Err(_) if in_flight.is_empty() => return Err(TaskError::Timeout),
                // On a slow link, the parts in flight still arrive.
                Err(_) => continue,
            };

            let began = Instant::now();
            let device = partition.log().device();
            let revoke_memory = memory.revoker();
            let next = in_background(WORK_DEADLINE, move || {
                loggos_scheduler::split_reads_if_busy(device);
                let built = upload.next(&mut memory.buffer, rand::random(), clock::now());
                built.map(|built| (upload, built, memory))
            });
            let Some(next) = dir.unless_hung(next).await else {
                // No further read begins on this disk, so it keeps at most one budget of buffers.
                revoke_memory();
                return Ok(false);
            };
            let built;
            (upload, built, memory) = next?;
            let Some(built) = built else { break };

            // The cluster no longer owns the store in the generation that these parts are named for.
            if self.tier.generation() != Some(generation) {
                break;
            }

            let pause = self.pause_after(device, began.elapsed(), built.content.len());
            in_flight.push_back((built.head, tokio::spawn(tasks::child(self.put(built, memory)))));
            tokio::time::sleep(pause).await;

            // Commits are in order and stop at the first error, so a head never reaches a missing part.
            while let Some((head, finished)) = in_flight.pop_front_if(|(_, put)| put.is_finished()) {
                has_uploaded |= self.commit(partition, &mut upload, head, finished.await).await?;
            }
        }

        for (head, put) in in_flight {
            has_uploaded |= self.commit(partition, &mut upload, head, put.await).await?;
        }
        Ok(has_uploaded)
    }

    /// All partitions share `remote.log.manager.copy.max.bytes.per.second`.
    fn pause_after(&self, device: loggos_scheduler::Device, took: Duration, bytes: usize) -> Duration {
        let mut quota = self.quota.lock();
        let now = Instant::now();
        quota.set_rate(self.tier.table.configs().remote_log_manager_copy_max_bytes_per_second as f64, now);
        quota.take(bytes as f64, now).max(loggos_scheduler::pause_after(device, took, bytes, None))
    }

    fn put(&self, built: Built, memory: Reservation) -> impl Future<Output = Result<(), TaskError>> + use<> {
        let history = Arc::clone(&self.tier.history);
        let is_large = built.content.len() as u64 >= LARGE_BYTES;
        let is_fast = Arc::clone(&self.is_link_fast);
        let slow_link = Arc::clone(&self.slow_link);
        let timeout = Upload::put_timeout(&history, WORK_DEADLINE);

        let put = in_background(timeout, move || {
            let Built { name, content, head, root } = built;
            let bytes = content.len() as u64;
            let put = history.store().put(&name.to_string(), content.clone());
            memory.release(content);
            put?;

            TIER_UPLOADED_BYTES_TOTAL.increment(bytes);
            if let Some(location) = head.root {
                history.remember(location, root);
            }
            Ok::<_, TierError>(())
        });

        async move {
            if !is_large {
                return put.await;
            }

            let mut permit = slow_link.acquire().await.ok();
            if is_fast.load(Ordering::Relaxed) {
                drop(permit.take());
            }

            let began = Instant::now();
            let outcome = put.await;
            is_fast.store(outcome.is_ok() && began.elapsed() < SLOW_PUT, Ordering::Relaxed);
            outcome
        }
    }

    /// Moves the head over an uploaded part, if it may; returns whether it did.
    async fn commit(
        &self,
        partition: &Partition,
        upload: &mut Upload,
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
