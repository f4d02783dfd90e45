//! Deletes a log directory's *stray logs*: removed replicas and truncated records that were set aside on
//! disk, and aren't served. A stray log is deleted once that is proven safe: its topic was deleted, or the
//! partition's leader has its batches. Other stray logs are kept until the replica is assigned to this broker
//! again, or an operator deletes them.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use loggos_client::connection::Connection;
use loggos_protocol::ids::{BrokerId, LeaderEpoch, Offset};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::FetchRequest;
use loggos_registry::Registry;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::Instant;

use crate::config::TopicConfig;
use crate::dialer::Dialer;
use crate::log::{DeletionReason, LeaderRead, LogId, Stray, StrayComparison, StrayKind};
use crate::log_dirs::OnlineDirectory;
use crate::metadata::{ClusterView, Metadata, PartitionView};
use crate::partition::ReplicaManager;
use crate::repair::{FETCH_TIMEOUT, FETCH_VERSION, request_for};
use crate::tasks::spawn_blocking;
use crate::tier_tasks::is_tiered;

/// The pause between attempts to delete the stray (set-aside) logs doubles from `PAUSE_MIN` to `PAUSE_MAX`,
/// and starts over with each new stray log.
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(300);
/// Once the pause between attempts to delete the stray (set-aside) logs is this long, each attempt lists them
/// from the disk again, instead of using the list in memory.
const LISTING_PAUSE_MIN: Duration = Duration::from_secs(8);
/// A stray (set-aside) log is deleted if the partition's leader has all its batches. That comparison can read
/// the whole log, so within one leader epoch it is repeated with exponential backoff between these bounds.
const COMPARISON_PAUSE_MIN: Duration = Duration::from_secs(1);
const COMPARISON_PAUSE_MAX: Duration = Duration::from_secs(24 * 60 * 60);

pub(crate) struct StraySweeper {
    pub registry: Registry,
    pub metadata: Metadata,
    pub table: Arc<ReplicaManager>,
    pub dir: Arc<OnlineDirectory>,
    pub dialer: Dialer,
}

/// When a stray (set-aside) log may next be compared with the partition's leader, to see whether the leader
/// has its batches. Applies only while the leader epoch is `epoch`.
struct ComparisonBackoff {
    epoch: LeaderEpoch,
    pause: Duration,
    due: Instant,
}

/// The connections to other brokers during one pass over the stray logs. `None` marks a broker that has
/// failed in this pass, and isn't tried again until the next.
type Connections = BTreeMap<BrokerId, Option<Connection>>;

impl StraySweeper {
    pub async fn run(self) {
        let new_strays = Arc::new(Notify::new());
        let listener = Arc::clone(&new_strays);
        self.dir.listen_for_strays(move || listener.notify_one());

        // Wait until the cluster metadata has been applied once. That puts the stray (set-aside) logs of
        // replicas that are assigned to this broker back into service, so that they aren't deleted here.
        let _ = self.table.applied().wait_for(|version| *version > 0).await;
        let mut attempts = BTreeMap::new();
        let mut pause = PAUSE_MIN;
        let mut lists_all = true;
        loop {
            let view = self.metadata.view();
            let left = self.sweep(&view, lists_all, &mut attempts).await;
            if left.is_empty() {
                new_strays.notified().await;
                pause = PAUSE_MIN;
                lists_all = false;
                continue;
            }

            // Records that an ordinary follower truncation has set aside are kept until their topic is
            // deleted. A metadata change announces that, so such records need no periodic check.
            let is_routine = |stray: &Stray| {
                !stray.needs_attention()
                    && stray.kind == StrayKind::Truncation
                    && stray.id.as_ref().is_some_and(|id| partition_of(&view, id).is_some())
            };
            let has_work = !left.iter().all(is_routine);
            let mut views = self.metadata.changes();
            tokio::time::sleep(PAUSE_MIN).await;
            (pause, lists_all) = tokio::select! {
                // Check again periodically, because an operator may have removed stray logs by hand.
                () = tokio::time::sleep(pause), if has_work => ((pause * 2).min(PAUSE_MAX), pause >= LISTING_PAUSE_MIN),
                () = new_strays.notified() => (PAUSE_MIN, false),
                true = async { views.wait_for(|now| has_news(&left, &view, now)).await.is_ok() } => (PAUSE_MIN, false),
            };
        }
    }

    /// Deletes each stray (set-aside) log whose deletion is proven safe, and returns those that are left.
    /// With `lists_all`, lists them from the disk again first. `attempts` has the backoff of each log's
    /// comparison with the leader.
    async fn sweep(
        &self,
        view: &ClusterView,
        lists_all: bool,
        attempts: &mut BTreeMap<PathBuf, ComparisonBackoff>,
    ) -> Vec<Stray> {
        let dir = Arc::clone(&self.dir);
        let listing = spawn_blocking(move || {
            dir.move_to_stray(&[]);
            let known = dir.refresh_strays();
            if lists_all { dir.list_strays() } else { known }
        });
        let strays = listing.await.unwrap_or_default();

        let ids = strays.iter().filter_map(|stray| Some(stray.id.as_ref()?.topic_id));
        let unknown: BTreeSet<_> = ids.filter(|id| view.topic_by_id(*id).is_none()).collect();
        let deleted = view.deleted.among(self.registry.session(), &unknown).await.unwrap_or_else(|error| {
            tracing::debug!(%error, "can't read the deleted topics; retrying");
            BTreeMap::new()
        });

        let mut connections = Connections::new();
        for stray in strays {
            let Some(id) = &stray.id else { continue };
            let deletion = deleted.get(&id.topic_id);
            if let Some(evidence) = deletion.and_then(|deletion| DeletionReason::of_deletion(id, *deletion)) {
                self.drop_stray(stray, evidence).await;
                continue;
            }

            let Some(partition) = partition_of(view, id) else { continue };
            if stray.kind != StrayKind::Replica || self.awaits_adoption(id, partition) {
                continue;
            }
            if let Some(evidence) = DeletionReason::of_empty_stray(&stray) {
                self.drop_stray(stray, evidence).await;
            } else if stray.bytes > 0 && is_due(attempts, &stray, partition) {
                self.compare(stray, view, &mut connections).await;
            }
        }

        let left = self.dir.strays();
        let paths: BTreeSet<_> = left.iter().map(|stray| &stray.path).collect();
        attempts.retain(|path, _| paths.contains(path));
        left
    }

    fn awaits_adoption(&self, id: &LogId, partition: &PartitionView) -> bool {
        partition.replicas.contains(&self.table.me())
            && self.table.get_by_id(id.topic_id, id.partition).is_none()
    }

    async fn drop_stray(&self, stray: Stray, evidence: DeletionReason) {
        let dir = Arc::clone(&self.dir);
        if let Ok(Err(error)) = spawn_blocking(move || dir.drop_stray(&stray, evidence)).await {
            tracing::warn!(%error, "a stray replica can't be removed; retrying");
        }
    }

    /// Deletes a stray (set-aside) replica if the partition's leader has all its batches. The comparison runs
    /// on a blocking thread, and this task fetches from the leader for it.
    async fn compare(&self, stray: Stray, view: &ClusterView, connections: &mut Connections) {
        let Some(id) = stray.id.clone() else { return };
        let Some((topic, partition)) = view.topic_by_id(id.topic_id).zip(partition_of(view, &id)) else {
            return;
        };
        let is_leader_alone = partition.isr.len() <= 1;
        let unclean_epoch = partition.unclean_epoch;
        let is_compacted = TopicConfig::new(&topic.configs, &self.table.configs()).cleanup_policy.compact;

        let (requests, mut requested) = mpsc::channel(1);
        let dir = Arc::clone(&self.dir);
        let compared = spawn_blocking(move || {
            let read = &mut |offset| {
                let (respond, response) = oneshot::channel();
                requests.blocking_send((offset, respond)).ok()?;
                response.blocking_recv().ok()?
            };
            dir.drop_if_held(&stray, StrayComparison { is_leader_alone, is_compacted, unclean_epoch, read })
        });

        while let Some((offset, respond)) = requested.recv().await {
            let local = request_for(id.topic_id, id.partition, offset);
            let mut read = self.read(connections, partition.leader, &local).await;
            if is_tiered(topic) && read.as_ref().is_some_and(|read| offset < read.log_start) {
                read = self.read(connections, partition.leader, &from_tier(local)).await;
                // Correct `log_start`, which tells the comparison which records the leader has deleted. If
                // the fetch from tiered storage has returned records, the leader still has `offset`. If it is
                // empty, the offset was out of range, so retention has removed it there too.
                if let Some(read) = &mut read {
                    read.log_start =
                        if read.records.is_empty() { read.log_start.max(offset.next()) } else { offset };
                }
            }
            let _ = respond.send(read);
        }
        if let Ok(Err(error)) = compared.await {
            tracing::warn!(log = %id, %error, "can't compare a stray replica with its leader; retrying");
        }
    }

    async fn read(
        &self,
        connections: &mut Connections,
        leader: BrokerId,
        request: &FetchRequest,
    ) -> Option<LeaderRead> {
        let connection = match connections.entry(leader) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(unknown) => {
                unknown.insert(self.dialer.connect(leader, Instant::now() + FETCH_TIMEOUT).await.ok())
            }
        };

        let Ok(mut response) = connection.as_mut()?.call_at(request, FETCH_VERSION, FETCH_TIMEOUT).await
        else {
            *connection = None;
            return None;
        };

        let data = response.responses.pop()?.partitions.pop()?;
        let records = match ErrorCode::new(data.error_code) {
            // An empty response to a fetch from tiered storage means that the download didn't finish in time.
            ErrorCode::NONE if request.min_bytes > 0 => data.records.filter(|records| !records.is_empty())?,
            ErrorCode::NONE => data.records.unwrap_or_default(),
            ErrorCode::OFFSET_OUT_OF_RANGE => Bytes::new(),
            _ => return None,
        };
        let log_start = Offset::new(data.log_start_offset);
        Some(LeaderRead { log_start, high_watermark: Offset::new(data.high_watermark), records })
    }
}

/// Turns a fetch with the repair tag, which reads only the leader's local log, into a consumer's fetch, which
/// the leader also serves from tiered storage.
fn from_tier(mut request: FetchRequest) -> FetchRequest {
    request.unknown_tagged_fields.clear();
    request.with_min_bytes(1).with_max_wait_ms(FETCH_TIMEOUT.as_millis() as i32 / 2)
}

fn partition_of<'a>(view: &'a ClusterView, id: &LogId) -> Option<&'a PartitionView> {
    view.topic_by_id(id.topic_id)?.partitions.get(&id.partition)
}

/// Whether a stray (set-aside) replica should now be compared with the partition's leader, to see if it can
/// be deleted. If so, records the attempt in `attempts`, so that the next one waits twice as long.
fn is_due(
    attempts: &mut BTreeMap<PathBuf, ComparisonBackoff>,
    stray: &Stray,
    partition: &PartitionView,
) -> bool {
    if partition.leader == BrokerId::NONE {
        return false;
    }

    let now = Instant::now();
    let epoch = partition.leader_epoch;
    let pause = match attempts.get(&stray.path).filter(|last| last.epoch == epoch) {
        Some(last) if now < last.due => return false,
        Some(last) => (last.pause * 2).min(COMPARISON_PAUSE_MAX),
        None => COMPARISON_PAUSE_MIN,
    };
    attempts.insert(stray.path.clone(), ComparisonBackoff { epoch, pause, due: now + pause });
    true
}

/// Whether the metadata has changed from `before` to `now` in a way that may allow deleting one of `strays`,
/// the set-aside logs: its topic was deleted, or, for a whole replica, its partition has a new leader epoch.
fn has_news(strays: &[Stray], before: &ClusterView, now: &ClusterView) -> bool {
    if now.topic_changes(before).next().is_none() {
        return false;
    }

    strays.iter().any(|stray| {
        let Some(id) = &stray.id else { return false };
        let epoch_in = |view| partition_of(view, id).map(|partition| partition.leader_epoch);
        match stray.kind {
            StrayKind::Replica => epoch_in(before) != epoch_in(now),
            StrayKind::Truncation => epoch_in(before).is_some() && epoch_in(now).is_none(),
        }
    })
}
