//! Tracks which of this broker's partitions are tiered, and reads their heads. A new leader's head is read at
//! once, since the leader can't serve before. All heads are read periodically, since followers need them to
//! compact their logs and to erase deleted records.
//!
//! A partition's *head* is the registry's pointer to its *parts*, the objects with its tiered records. A new
//! leader serves only once *settled*: its log continues the head, so that no tiered offset is assigned to
//! another record. After a clean election that is true already. Otherwise `RemoteLogReconciler` restarts the
//! log, and downloads a compacted log. After any failure the leader stays unsettled, so the next pass tries
//! again.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use loggos_protocol::ids::{PartitionId, TopicId};
use loggos_protocol::registry::record::Record;
use loggos_registry::{RegistryError, clock};
use loggos_tier::heads;
use loggos_tier::tails::PendingTail;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::{RemoteLogManager, TaskError, blocking, report};
use crate::partition::Partition;
use crate::partition::changes::ReplicaMap;
use crate::partition::remote_log::{ReconciliationStep, RemoteLogReconciler};
use crate::tasks;

const REFRESH_INTERVAL: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The most logs of new leaders that are emptied and restarted at the remote log's end concurrently.
/// Concurrent restarts share the writes to the log directory's journal.
const RESTARTS_MAX: usize = 32;
/// The most compacted logs that are downloaded concurrently, each with one remote object in memory.
const DOWNLOADS_MAX: usize = 4;

pub(super) async fn run(tier: Arc<RemoteLogManager>) {
    let changes = tier.table.subscribe();
    let mut applied = tier.table.applied();
    let restarts = Semaphore::new(RESTARTS_MAX);
    let downloads = Semaphore::new(DOWNLOADS_MAX);
    let (finished, mut settled) = tokio::sync::mpsc::unbounded_channel();
    // The unbounded channel holds at most one message per partition: a partition stays in `busy`, and isn't
    // sent again, until its reconciliation has finished.
    let (jobs, mut queued) = tokio::sync::mpsc::unbounded_channel();

    let settle_all = async {
        let mut running = FuturesUnordered::new();
        loop {
            tokio::select! {
                Some((partition, settler)) = queued.recv() => {
                    running.push(settle(&tier, partition, settler, &restarts, &downloads));
                }
                Some(key) = running.next() => drop(finished.send(key)),
                else => return,
            }
        }
    };

    let follow = async {
        let mut busy = BTreeSet::new();
        let mut refreshed = Instant::now();
        loop {
            applied.mark_unchanged();
            track(&tier, changes.take());
            while let Ok(key) = settled.try_recv() {
                busy.remove(&key);
            }

            let mut partitions = tier.partitions();
            let is_refresh = refreshed.elapsed() >= REFRESH_INTERVAL;
            partitions.retain(|partition| {
                (is_refresh || partition.remote.unsettled_epoch().is_some())
                    && !busy.contains(&key(partition))
            });
            if is_refresh {
                refreshed = Instant::now();
            }
            for (partition, settler) in read(&tier, partitions).await.unwrap_or_default() {
                busy.insert(key(&partition));
                let _ = jobs.send((partition, settler));
            }

            let is_used = *tier.is_used.borrow();
            tokio::select! {
                changed = applied.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(RETRY_PAUSE), if is_used => {}
            }
        }
    };

    tokio::select! { () = settle_all => {}, () = follow => {} }
}

fn key(partition: &Partition) -> (TopicId, PartitionId) {
    (partition.topic_id(), partition.id())
}

fn track(tier: &RemoteLogManager, changed: ReplicaMap) {
    let mut partitions = tier.partitions.lock();
    for (key, partition) in changed {
        if partition.remote.has_head() && !partition.is_closed() {
            partitions.insert(key, partition);
        } else {
            partitions.remove(&key);
        }
    }

    let is_used = !partitions.is_empty();
    tier.is_used.send_if_modified(|was_used| std::mem::replace(was_used, is_used) != is_used);
}

/// Reads the partitions' heads (the registry nodes that describe their remote logs). Returns the new leaders
/// whose local logs must change to match their remote logs.
pub(super) async fn read(
    tier: &RemoteLogManager,
    partitions: Vec<Arc<Partition>>,
) -> Result<Vec<(Arc<Partition>, RemoteLogReconciler)>, RegistryError> {
    if partitions.is_empty() {
        return Ok(Vec::new());
    }

    // Note the new leaders' epochs before reading the remote logs' state from the registry. A leader may rely
    // only on a state that was read after its election, since the previous leader could change the state
    // until then.
    let epochs: Vec<_> = partitions.iter().map(|partition| partition.remote.unsettled_epoch()).collect();
    let keys: Vec<_> = partitions.iter().map(|partition| key(partition)).collect();
    let heads = heads::read(&tier.registry, &keys).await;
    let heads =
        heads.inspect_err(|error| tracing::debug!(%error, "can't read the heads of tiered partitions"))?;

    let unsettled = move || {
        let all = partitions.into_iter().zip(epochs).zip(heads);
        let unsettled = all.filter_map(|((partition, epoch), stored)| {
            let settler = RemoteLogReconciler::after_read(&partition.remote, epoch, stored)?;
            Some((partition, settler))
        });
        unsettled.collect()
    };
    // Use a blocking thread, since a log's epoch cache is locked while its writer waits for the disk.
    Ok(tasks::spawn_blocking(unsettled).await.unwrap_or_default())
}

async fn settle(
    tier: &RemoteLogManager,
    partition: Arc<Partition>,
    settler: RemoteLogReconciler,
    restarts: &Semaphore,
    downloads: &Semaphore,
) -> (TopicId, PartitionId) {
    let turns = if partition.config().cleanup_policy.compact { downloads } else { restarts };
    let _turn = turns.acquire().await;

    let settled: Result<(), TaskError> = async {
        loop {
            let settling = settler.clone();
            let history = Arc::clone(&tier.history);
            match blocking(move || settling.settle(&history, clock::now())).await? {
                ReconciliationStep::Done => return Ok(()),
                ReconciliationStep::Downloading => {}
                ReconciliationStep::LacksTail => load_tail(tier, &partition, settler.clone()).await?,
            }
            if let Some(flushed) = partition.replica.flushed() {
                let _ = tokio::time::timeout(super::WORK_DEADLINE, flushed).await;
            }
        }
    }
    .await;

    if let Err(error) = settled {
        report(&partition, "bring a new leader's log up to the tier", &error);
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    key(&partition)
}

async fn load_tail(
    tier: &RemoteLogManager,
    partition: &Partition,
    settler: RemoteLogReconciler,
) -> Result<(), TaskError> {
    let node =
        tier.registry.session().get_latest(&PendingTail::path(partition.topic_id(), partition.id())).await?;
    let tail =
        PendingTail::from_bytes(&node.ok_or(RegistryError::Absent)?.data).map_err(RegistryError::from)?;
    let history = tier.history.retrying();
    blocking(move || settler.append_tiered(&tail.read(&history)?, clock::now())).await
}
