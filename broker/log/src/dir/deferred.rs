//! Defers the recovery of logs until after their log directory is open, so that startup needn't visit every
//! log (write-path.md).
//!
//! The journal has no entries for a deferred log, and nothing can be appended to such a log. So its entry in
//! the checkpoint file stays true, and each new checkpoint repeats that entry.

use std::collections::{BTreeMap, BTreeSet};

use loggos_protocol::ids::{PartitionId, TopicId};
use loggos_sync::{Mutex, RwLock};

use super::{LogDir, LogDirState};
use crate::checkpoint::LogCheckpoint;
use crate::files::parallel;
use crate::flush::journal_entry::ReplicaIncarnation;
use crate::{CapturedLogState, LogError, LogId, recovery};

/// The logs of a log directory whose recovery is deferred until after startup.
pub(super) struct DeferredLogs {
    /// The replicas that are not served yet, because their recovery was put off at startup. A replica that
    /// has since been recovered, and only waits for a checkpoint, is both here and in the log directory's
    /// `logs`.
    pub replicas: RwLock<BTreeSet<ReplicaIncarnation>>,
    pub recovering: Mutex<()>,
    /// The ids of the topics that had a log whose recovery was put off at startup, by topic name.
    topics: BTreeMap<String, BTreeSet<TopicId>>,
}

impl DeferredLogs {
    pub(super) fn new(records: &BTreeMap<ReplicaIncarnation, LogCheckpoint>) -> Self {
        let mut topics = BTreeMap::<_, BTreeSet<_>>::new();
        for (replica, record) in records {
            topics.entry(record.topic.clone()).or_default().insert(replica.topic_id);
        }
        Self { replicas: RwLock::new(records.keys().copied().collect()), recovering: Mutex::new(()), topics }
    }

    pub(super) fn contains(&self, replica: &ReplicaIncarnation) -> bool {
        self.replicas.read().contains(replica)
    }
}

/// Turns the checkpoint entries of the logs that are not recovered yet into their "state at the last
/// checkpoint". `changes` is 0 here and starts at 1 in a recovered log, so a log counts as changed once it is
/// recovered, and the next checkpoint records it anew.
pub(super) fn recorded(
    records: BTreeMap<ReplicaIncarnation, LogCheckpoint>,
) -> BTreeMap<ReplicaIncarnation, CapturedLogState> {
    records.into_iter().map(|(replica, record)| (replica, CapturedLogState { record, changes: 0 })).collect()
}

impl LogDirState {
    /// Whether the `<topic>-<partition>` path of the new log `id` belongs to an existing log whose recovery
    /// was deferred at startup. That log owns the path whatever lies there. Otherwise its recovery would take
    /// over the directory of a new topic with the same name, and its deletion would remove that directory.
    pub(super) fn is_reserved(&self, id: &LogId) -> bool {
        self.deferred.topics.get(id.topic.as_str()).into_iter().flatten().any(|topic_id| {
            let replicas = || ReplicaIncarnation::all_of(*topic_id, id.partition);
            // Check the unrecovered replicas before `logs`. A replica that is being recovered enters `logs`
            // before it leaves `deferred`, so this order can't miss it.
            let is_deferred = self.deferred.replicas.read().range(replicas()).next().is_some();
            is_deferred || self.logs.read().range(replicas()).next().is_some()
        })
    }
}

impl LogDir {
    pub fn deferred_count(&self) -> usize {
        self.inner.deferred.replicas.read().len()
    }

    /// The topic partitions whose logs are not recovered yet, in order.
    pub fn deferred(&self) -> Vec<(TopicId, PartitionId)> {
        self.inner.deferred.replicas.read().iter().map(|one| (one.topic_id, one.partition)).collect()
    }

    pub fn is_deferred(&self, topic_id: TopicId, partition: PartitionId) -> bool {
        self.inner
            .deferred
            .replicas
            .read()
            .range(ReplicaIncarnation::all_of(topic_id, partition))
            .next()
            .is_some()
    }

    /// Recovers those of the logs of `partitions` whose recovery was deferred at startup and hasn't happened
    /// yet. Waits for the disk.
    ///
    /// # Errors
    /// The first disk error. The logs that had an error stay deferred, and the other logs are recovered.
    pub fn recover(&self, partitions: &[(TopicId, PartitionId)]) -> Result<(), LogError> {
        let inner = &self.inner;
        let DeferredLogs { replicas, recovering, .. } = &inner.deferred;
        let _recovering = recovering.lock();
        if *inner.stop.lock() {
            return Err(LogError::Closed);
        }

        let mut due = BTreeSet::new();
        for &(topic_id, partition) in partitions {
            due.extend(replicas.read().range(ReplicaIncarnation::all_of(topic_id, partition)).copied());
        }
        let (mut unrecorded, due): (Vec<_>, Vec<_>) =
            due.into_iter().partition(|replica| inner.logs.read().contains_key(replica));

        let recovered = parallel::map(due, inner.options.inline, |replica| {
            inner.commit.reserve.spend_on(|| {
                let record = inner.recorded.lock()[&replica].record.clone();
                recovery::recover(&inner.files, &inner.path, record, (inner.clock)())
            })
        });

        let mut failure = None;
        for result in recovered {
            let (log, needs_checkpoint) = match result {
                Ok(recovered) => recovered,
                Err(error) => {
                    failure.get_or_insert(error);
                    continue;
                }
            };

            let replica = log.id.replica();
            let log = log.into_log(&inner.files, &inner.commit);
            inner.logs.write().insert(replica, log.clone());
            // If recovery found the log damaged, queue it for repair again. An earlier request may have been
            // dropped, because the log wasn't in the log directory's `logs` yet.
            log.integrity.request_repair();
            if needs_checkpoint {
                unrecorded.push(replica);
            } else {
                replicas.write().remove(&replica);
            }
        }

        // Write a checkpoint before serving the `unrecorded` logs, in which recovery has changed something or
        // kept batches that may be unsynced. A recovered log counts as flushed to its end, so all of it must
        // be durable.
        if !unrecorded.is_empty()
            && let Err(error) = inner.checkpoint()
        {
            // If the checkpoint failed on a full disk, a log can still be served for reads. The exception is
            // a suspect log (one that may lack acknowledged records), because only a checkpoint stores that
            // mark.
            let is_servable = |replica: &ReplicaIncarnation| {
                let Some(log) = inner.logs.read().get(replica).cloned() else { return false };
                !log.integrity.is_suspect() && inner.postpone_checkpoint(&[log]).is_ok()
            };
            let count = unrecorded.len();
            unrecorded.retain(|replica| matches!(error, LogError::Full { .. }) && is_servable(replica));
            if unrecorded.len() < count {
                failure.get_or_insert(error);
            }
            inner.commit.want_checkpoint();
        }

        for replica in &unrecorded {
            replicas.write().remove(replica);
        }
        failure.map_or(Ok(()), Err)
    }
}
