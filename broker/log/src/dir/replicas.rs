//! Creates and deletes the logs of a log directory. Each change is journalled first, and only then applied to
//! the replicas' directories.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use loggos_protocol::ids::{PartitionId, TopicId, TopicName};
use loggos_storage::journal::{Claim, Order};

use super::{LogDir, LogDirState};
use crate::files::removal::{self, DeletionReason};
use crate::flush::journal_entry::{self, LogChange, ReplicaIncarnation};
use crate::flush::journal_reservation::JournalReservation;
use crate::replica_dir::ReplicaFile;
use crate::{Log, LogError, LogId, TopicConfig, replica_dir};

/// The most logs that are deleted with one journal write. The limit makes their entries fit into the space
/// that the journal keeps free for deletions, even if its files have the smallest size.
const DELETED_AT_ONCE: usize = 2000;

impl LogDir {
    /// All logs of the directory, except for those whose recovery was [deferred](Self::deferred) at startup
    /// and is still pending.
    pub fn logs(&self) -> Vec<Arc<Log>> {
        let mut logs: Vec<_> = self.inner.logs.read().values().cloned().collect();
        logs.retain(|log| !self.inner.deferred.contains(&log.id().replica()));
        logs
    }

    /// Whether the directory has no logs. Logs that are not recovered yet count too.
    pub fn is_empty(&self) -> bool {
        self.inner.deferred.replicas.read().is_empty() && self.inner.logs.read().is_empty()
    }

    /// The topic partitions of all logs in the directory, including logs that are not recovered yet.
    pub fn partitions(&self) -> BTreeSet<(TopicId, PartitionId)> {
        let mut all = BTreeSet::from_iter(self.deferred());
        all.extend(self.inner.logs.read().keys().map(|replica| (replica.topic_id, replica.partition)));
        all
    }

    /// Whether the directory has a log of this topic partition, even a log that is not recovered yet, or is
    /// closed and not yet deleted.
    pub fn holds(&self, topic_id: TopicId, partition: PartitionId) -> bool {
        self.is_deferred(topic_id, partition)
            || self.inner.logs.read().range(ReplicaIncarnation::all_of(topic_id, partition)).next().is_some()
    }

    /// Whether `log` belongs, or belonged, to this directory.
    #[inline]
    pub fn owns(&self, log: &Log) -> bool {
        Arc::ptr_eq(&self.inner.files, &log.core.files)
    }

    /// The open log of a topic partition. `None` also while the log is not recovered yet.
    pub fn log(&self, topic_id: TopicId, partition: PartitionId) -> Option<Arc<Log>> {
        if self.is_deferred(topic_id, partition) {
            return None;
        }
        let logs = self.inner.logs.read();
        logs.range(ReplicaIncarnation::all_of(topic_id, partition))
            .map(|(_, log)| log)
            .rfind(|log| !log.is_closed())
            .cloned()
    }

    /// Creates empty logs, all with one journal write. If one log's directory can't be created, the other
    /// logs are still created, and that error is returned. Waits for the disk.
    ///
    /// # Errors
    /// `Full`, `Io` for a replica's directory, and errors that take the log directory offline.
    pub fn create(
        &self,
        requested: &[(TopicId, TopicName, PartitionId)],
        config: &TopicConfig,
    ) -> Result<Vec<Arc<Log>>, LogError> {
        self.inner.commit.with_room(Claim::Ordinary, |room| self.try_create(room, requested, config))
    }

    fn try_create(
        &self,
        room: &JournalReservation<'_>,
        requested: &[(TopicId, TopicName, PartitionId)],
        config: &TopicConfig,
    ) -> Result<Vec<Arc<Log>>, LogError> {
        let inner = &self.inner;
        inner.commit.check_space()?;

        let mut incarnation = inner.structure.lock();
        // Each new log gets a higher incarnation, the number by which journal entries tell a partition's logs
        // apart. After a restart, only the numbers of existing logs are known. Starting from the clock keeps
        // new numbers above those of deleted logs, whose entries the journal may still hold.
        *incarnation = (*incarnation).max((inner.clock)().raw().unsigned_abs());
        let mut made = Vec::with_capacity(requested.len());
        let mut entries = Vec::with_capacity(requested.len());
        let mut failure = None;
        let closed = inner.closed_paths();

        for (topic_id, topic, partition) in requested {
            *incarnation += 1;
            let id = LogId {
                topic_id: *topic_id,
                topic: topic.clone(),
                partition: *partition,
                incarnation: *incarnation,
            };
            // Move away whatever lies at the log's path before the creation is journalled. If that failed
            // afterwards, the journal's replay would fail to create the log in the same way.
            if let Err(error) = inner.clear(&id, &closed) {
                failure.get_or_insert(error);
                continue;
            }
            entries.push(journal_entry::change(&id, &LogChange::Create(topic.as_str().to_owned())));
            made.push(id);
        }

        if !entries.is_empty() {
            // Write these entries ahead of the entries that wait in the journal's queue. That is safe,
            // because no queued entry concerns the new logs.
            room.write(entries, Order::First)?;
        }

        let mut logs = Vec::with_capacity(made.len());
        let config = Arc::new(config.clone());
        for id in made {
            let path = match replica_dir::create(inner.disk.as_ref(), &inner.path, &id) {
                Ok(path) => path,
                Err(error) => {
                    failure.get_or_insert(inner.creation_failed(&id, error));
                    continue;
                }
            };

            let replica = id.replica();
            let log = Log::assemble(
                id,
                path,
                Arc::clone(&inner.files),
                Arc::clone(&inner.commit),
                Arc::clone(&config),
            );
            let earlier = inner.logs.write().insert(replica, Arc::clone(&log));
            assert!(earlier.is_none(), "an incarnation is never reused");
            logs.push(log);
        }
        failure.map_or(Ok(logs), Err)
    }

    /// Deletes logs. The deletions are first made durable with one journal write. The logs' paths are free
    /// when this call returns, and their files are removed in the background. Waits for the disk.
    ///
    /// # Errors
    /// `Full`, after which the call can be repeated, and errors that take the directory offline. The logs are
    /// closed even after an error.
    pub fn delete(&self, logs: &[Arc<Log>], evidence: DeletionReason) -> Result<(), LogError> {
        self.inner.delete(logs, evidence)
    }
}

impl LogDirState {
    pub(super) fn delete(&self, logs: &[Arc<Log>], evidence: DeletionReason) -> Result<(), LogError> {
        for log in logs {
            let LogId { topic, topic_id, partition, .. } = log.id();
            tracing::debug!(%topic, %topic_id, %partition, ?evidence, "deleting a log");
            log.core.close();
        }

        for logs in logs.chunks(DELETED_AT_ONCE) {
            self.commit.with_room(Claim::Reserve, |room| self.try_delete(room, logs))?;
        }
        Ok(())
    }

    pub(super) fn closed_paths(&self) -> BTreeSet<PathBuf> {
        self.logs.read().values().filter(|log| log.is_closed()).map(|log| log.core.dir.clone()).collect()
    }

    fn try_delete(&self, room: &JournalReservation<'_>, logs: &[Arc<Log>]) -> Result<(), LogError> {
        let _structure = self.structure.lock();
        // Skip logs that an earlier call has deleted, because their paths may belong to a new topic by now.
        let logs: Vec<_> = logs.iter().filter(|log| self.has_log(log)).collect();
        if logs.is_empty() {
            return Ok(());
        }

        // Wait until compaction or repair has finished replacing any segment files of these logs. Otherwise
        // that work could continue in the directory of a new topic with the same name.
        for log in &logs {
            drop(log.segments.lock_files()?);
        }

        // Write the deletions ahead of the journal's queue, which may hold appends to these logs. That is
        // safe, because a replay skips the entries of logs that no longer exist.
        let entries = logs.iter().map(|log| journal_entry::change(log.id(), &LogChange::Delete)).collect();
        room.write(entries, Order::First)?;
        self.commit.erasure.request();

        let mut renamed = Vec::with_capacity(logs.len());
        for log in logs {
            assert!(log.is_closed(), "a deleted log takes no appends");
            self.logs.write().remove(&log.id().replica());
            self.recorded.lock().remove(&log.id().replica());

            if log.core.lacks_directory() {
                continue;
            }

            let dir = &log.core.dir;
            match self.commit.reserve.spend_on(|| replica_dir::mark_deleted(self.disk.as_ref(), dir)) {
                Ok(path) => renamed.extend(path),
                Err(error) => {
                    let LogId { topic, partition, .. } = log.id();
                    tracing::error!(%topic, %partition, dir = %dir.display(), %error, "can't remove a deleted replica's directory; retrying");
                    self.remover.unrenamed.lock().push((dir.clone(), log.id().replica()));
                }
            }
        }
        self.remover.remove(renamed, self.options.inline);
        Ok(())
    }

    /// Whether `log` is still one of the directory's logs. A deletion makes this false before it renames the
    /// log's directory.
    pub(super) fn has_log(&self, log: &Log) -> bool {
        self.logs.read().contains_key(&log.id().replica())
    }

    pub(super) fn is_in_use(&self, replica: &ReplicaIncarnation) -> bool {
        self.deferred.contains(replica) || self.logs.read().contains_key(replica)
    }

    /// Frees the `<topic>-<partition>` path for the new log `id`. Fails if the path is in `closed`, the paths
    /// of closed logs, which are yet to be moved or removed with all their content. The caller holds the
    /// `structure` lock.
    pub(super) fn clear(&self, id: &LogId, closed: &BTreeSet<PathBuf>) -> Result<(), LogError> {
        let path = replica_dir::path_of(&self.path, id.topic.as_str(), id.partition);
        if self.is_reserved(id) || closed.contains(&path) {
            let why = "the log of an earlier topic of this name is yet to be recovered or set aside";
            return Err(self.creation_failed(id, io::Error::new(io::ErrorKind::AlreadyExists, why)));
        }

        let in_use = |replica: &ReplicaIncarnation| self.is_in_use(replica);
        let cleared = replica_dir::clear(self.disk.as_ref(), &path, (self.clock)(), in_use);
        let moved_to = cleared.map_err(|error| self.creation_failed(id, error))?;
        self.note_cleared(&path, moved_to);
        Ok(())
    }

    fn creation_failed(&self, id: &LogId, error: io::Error) -> LogError {
        let dir = replica_dir::path_of(&self.path, id.topic.as_str(), id.partition);
        let topic = &id.topic;
        let partition = id.partition;
        tracing::error!(%topic, %partition, dir = %dir.display(), %error, "can't create a replica's directory; retrying");

        let error = LogError::io("make", &dir, error);
        // Report only a full disk to the log directory as a whole. Other errors may concern just this
        // replica's path, and must not take the directory offline.
        if matches!(error, LogError::Full { .. }) {
            self.commit.note(&error);
        }
        error
    }

    /// Retries the removal of deleted replicas' directories that failed earlier.
    pub(super) fn remove_leftovers(&self) {
        let _structure = self.structure.lock();
        let disk = self.disk.as_ref();
        self.remover
            .failed
            .lock()
            .retain(|path| removal::remove_replica(disk, path, DeletionReason::Decided).is_err());

        self.remover.unrenamed.lock().retain(|(path, deleted)| match ReplicaFile::read(disk, path) {
            Ok(Some(identity)) if identity.replica() == Some(*deleted) => {
                removal::remove_replica(disk, path, DeletionReason::Decided).is_err()
            }
            // The directory no longer identifies itself as the deleted replica. Stop retrying, because a new
            // topic with the same name may have the path by now.
            Ok(_) => false,
            Err(_) => true,
        });
    }
}
