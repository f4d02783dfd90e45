//! A log directory's [strays](crate::Stray), the replicas and truncated records that are kept on disk but not
//! served: moving replicas to `stray/`, listing strays, and deleting them.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use loggos_protocol::ids::{PartitionId, Timestamp, TopicId};
use loggos_sync::Mutex;

use super::{LogDir, LogDirState};
use crate::files::removal::{self, DeletionReason};
use crate::files::stray_tracker::StrayOrigin;
use crate::recovery::truncated_copies;
use crate::replica_dir::ReplicaFile;
use crate::stray::{Stray, StrayKind, StrayMetadata};
use crate::{Log, LogError, replica_dir};

type PartitionKey = (TopicId, PartitionId);

/// A log directory's list of its strays: replicas and truncated records that are kept on disk but not served.
#[derive(Default)]
pub(super) struct KnownStrays {
    /// The strays (records that are kept but not served) that were found so far. Never locked during I/O.
    known: Mutex<StrayIndex>,
    /// Held while strays (records that are kept but not served) are created, listed, restored or deleted.
    /// Taken before all other locks.
    pub changing: Mutex<()>,
    /// Whether the last attempt to move closed logs to the `stray/` directory failed, and so must be
    /// repeated.
    has_unmoved: AtomicBool,
}

/// A log directory's strays (records that are kept but not served), by path and by topic partition.
#[derive(Default)]
struct StrayIndex {
    by_path: BTreeMap<PathBuf, Stray>,
    /// For each topic partition, its keys in `by_path`. A path may have been reused for another partition
    /// since, so readers check the entry's id.
    paths: BTreeMap<PartitionKey, BTreeSet<PathBuf>>,
}

impl StrayIndex {
    fn insert(&mut self, stray: Stray) {
        if let Some(id) = &stray.id {
            self.paths.entry((id.topic_id, id.partition)).or_default().insert(stray.path.clone());
        }
        self.by_path.insert(stray.path.clone(), stray);
    }

    fn of(&self, key: PartitionKey) -> Vec<Stray> {
        let listed = self.paths.get(&key).into_iter().flatten().filter_map(|path| self.by_path.get(path));
        let is_of_key =
            |stray: &&Stray| stray.id.as_ref().is_some_and(|id| (id.topic_id, id.partition) == key);
        listed.filter(is_of_key).cloned().collect()
    }
}

impl KnownStrays {
    fn all(&self) -> Vec<Stray> {
        self.known.lock().by_path.values().cloned().collect()
    }

    pub(super) fn insert(&self, stray: Stray) {
        self.known.lock().insert(stray);
    }

    pub(super) fn contains(&self, stray: &Stray) -> bool {
        self.known.lock().by_path.get(&stray.path).is_some_and(|known| known.id == stray.id)
    }

    pub(super) fn forget(&self, path: &Path) {
        let mut known = self.known.lock();
        let Some(id) = known.by_path.remove(path).and_then(|stray| stray.id) else { return };

        let key = (id.topic_id, id.partition);
        if known.paths.get_mut(&key).is_some_and(|paths| paths.remove(path) && paths.is_empty()) {
            known.paths.remove(&key);
        }
    }
}

impl LogDir {
    /// The strays (replicas and truncated records that are kept but not served), from memory. Truncated
    /// records are included only after the first [listing](Self::list_strays). Never waits for the disk.
    pub fn strays(&self) -> Vec<Stray> {
        self.inner.strays.all()
    }

    /// Like [`LogDir::strays`], for one topic partition: its replicas and truncated records that are kept but
    /// not served.
    pub fn strays_of(&self, topic_id: TopicId, partition: PartitionId) -> Vec<Stray> {
        self.inner.strays.known.lock().of((topic_id, partition))
    }

    /// The stray (a replica or truncated records, kept but not served) whose directory is `path`, if any.
    pub fn stray_at(&self, path: &Path) -> Option<Stray> {
        self.inner.strays.known.lock().by_path.get(path).cloned()
    }

    /// Called once the broker has applied the cluster's metadata (the registry) for the first time since it
    /// started. Replicas that are set aside from now on were really unassigned, so they are no longer marked
    /// as set aside because of outdated metadata.
    pub fn settle_origin(&self) {
        self.inner.commit.keeping.origin.lock().is_registry_behind = false;
    }

    /// Sets the `origin` that is stored from now on with all records that are kept but no longer served
    /// (strays): the broker's current incarnation id, and whether outdated cluster metadata is why the
    /// records aren't served.
    pub fn set_origin(&self, origin: StrayOrigin) {
        *self.inner.commit.keeping.origin.lock() = origin;
    }

    /// Registers `listener`, which is called after a replica or truncated records were set aside as a stray,
    /// to be kept but not served. The listener must not block.
    pub fn listen_for_strays(&self, listener: impl Fn() + Send + Sync + 'static) {
        let _ = self.inner.commit.keeping.listener.set(Box::new(listener));
    }

    /// Reads the list of strays (replicas and truncated records that are kept but not served) from the disk
    /// again, since an operator may have removed or added some. Waits for the disk.
    pub fn list_strays(&self) -> Vec<Stray> {
        let inner = &self.inner;
        // List the saved copies of truncated records before taking the `changing` lock. There can be many,
        // and a leadership change, which may need that lock, must not wait for their listing.
        let truncations = truncated_copies::list(inner.disk.as_ref(), &inner.path);
        let _changing = inner.strays.changing.lock();
        let before = inner.strays.all();

        let (unmoved, others): (Vec<_>, Vec<_>) = before.into_iter().partition(|one| one.unmoved.is_some());
        let is_beside_logs = |stray: &Stray| stray.path.parent() == Some(&inner.path);
        let unowned = others.into_iter().filter(is_beside_logs).map(|stray| (stray.path, stray.since));

        let mut all = inner.find_replica_strays(unowned.collect());
        all.extend(unmoved);
        all.extend(truncations);

        let mut known = StrayIndex::default();
        all.iter().for_each(|stray| known.insert(stray.clone()));
        *inner.strays.known.lock() = known;
        all
    }

    /// Like [`LogDir::list_strays`], but cheaper: reads from the disk only those saved copies of truncated
    /// records that were created or removed since the last call. The rest comes from memory.
    pub fn refresh_strays(&self) -> Vec<Stray> {
        let inner = &self.inner;
        let changed = std::mem::take(&mut *inner.commit.keeping.changed_truncations.lock());
        for path in changed {
            inner.strays.forget(&path);
            if let Some(truncation) = truncated_copies::read(inner.disk.as_ref(), path) {
                inner.strays.insert(truncation);
            }
        }
        inner.strays.all()
    }

    /// Closes logs, and moves their files to `stray/`, where they are kept but not served. A log that can't
    /// be moved now stays closed in its place, and each later call retries the move. Returns whether all logs
    /// are moved. Waits for the disk.
    ///
    /// No deletion is journalled, because its replay could delete the files after an operator has moved them
    /// back.
    pub fn move_to_stray(&self, logs: &[Arc<Log>]) -> bool {
        let inner = &self.inner;
        if logs.is_empty() && !inner.strays.has_unmoved.load(Ordering::Acquire) {
            return true;
        }

        let _changing = inner.strays.changing.lock();
        for log in logs {
            inner.close_as_stray(log);
        }

        let mut unmoved = inner.strays.all();
        unmoved.retain(|stray| stray.unmoved.is_some());
        let moved = if unmoved.is_empty() { Ok(()) } else { inner.move_strays(&unmoved) };
        inner.strays.has_unmoved.store(moved.is_err(), Ordering::Release);

        if let Err(error) = &moved
            && let Some(log) = logs.first()
        {
            tracing::error!(
                log = %log.id(), logs = logs.len(), %error,
                "a stray replica can't be set aside: it stays unserved in its directory until it can"
            );
        }
        if moved.is_ok() || !logs.is_empty() {
            inner.commit.keeping.announce_stray();
        }
        moved.is_ok()
    }

    /// Deletes `stray`, a replica or truncated records that were kept but not served. Does nothing if the
    /// stray was restored or deleted since it was listed. Waits for the disk.
    ///
    /// # Errors
    /// `Io`, and the errors of [`LogDir::delete`]. The stray then stays listed.
    pub fn drop_stray(&self, stray: &Stray, evidence: DeletionReason) -> Result<(), LogError> {
        let inner = &self.inner;
        let _changing = inner.strays.changing.lock();
        if !inner.strays.contains(stray) {
            return Ok(());
        }

        match &stray.unmoved {
            Some(log) => inner.delete(std::slice::from_ref(log), evidence)?,
            None => {
                let removed = inner.remove_stray(stray, evidence);
                removed.map_err(|error| LogError::io("remove", &stray.path, error))?;
            }
        }

        inner.strays.forget(&stray.path);
        inner.commit.erasure.request();
        tracing::info!(dir = %stray.path.display(), bytes = stray.bytes, ?evidence, "a stray is deleted");
        Ok(())
    }
}

impl LogDirState {
    /// Finds the replicas that are kept but not served: those in `stray/`, and those among `unowned`.
    /// `unowned` are the subdirectories of the log directory that belong to no log, each with the time at
    /// which it was found.
    pub(super) fn find_replica_strays(&self, unowned: Vec<(PathBuf, Timestamp)>) -> Vec<Stray> {
        let disk = self.disk.as_ref();
        let mut found = Vec::new();
        for path in replica_dir::strays(disk, &self.path) {
            let time = path.parent().and_then(Path::file_name).and_then(|name| name.to_str()?.parse().ok());
            found.extend(Stray::read(disk, path, StrayKind::Replica, Timestamp::new(time.unwrap_or(0))));
        }

        found.extend(self.find_unowned_strays(unowned));
        found
    }

    pub(super) fn find_unowned_strays(&self, unowned: Vec<(PathBuf, Timestamp)>) -> Vec<Stray> {
        let disk = self.disk.as_ref();
        let mut found = Vec::new();
        for (path, since) in unowned {
            let Some(mut stray) = Stray::read(disk, path, StrayKind::Replica, since) else { continue };
            let Some(id) = &stray.id else {
                // The directory has no readable `replica.json`, so it counts as a replica only if it is named
                // like one.
                if replica_dir::is_named_like_replica(&stray.path) {
                    found.push(stray);
                }
                continue;
            };

            // List the directory only if it has the name that the broker gave it: the replica's usual name,
            // or that of a deleted replica. Any other name is an operator's copy. Also skip a replica that
            // has become a served log meanwhile.
            stray.is_in_place =
                stray.path == replica_dir::path_of(&self.path, id.topic.as_str(), id.partition);
            let is_ours = stray.is_in_place || replica_dir::is_marked_deleted_by_name(&stray.path);
            if is_ours && !self.is_in_use(&id.replica()) {
                found.push(stray);
            }
        }
        found
    }

    fn close_as_stray(&self, log: &Arc<Log>) {
        log.flush();
        log.core.close();
        self.strays.insert(Stray {
            path: log.core.dir.clone(),
            id: Some(log.id().clone()),
            kind: StrayKind::Replica,
            bytes: log.size(),
            since: (self.clock)(),
            origin: self.commit.keeping.origin.lock().clone(),
            is_acknowledged: false,
            end: Some((log.latest_epoch(), log.log_end())),
            is_in_place: false,
            unmoved: Some(Arc::clone(log)),
        });
    }

    /// Moves the directories of the closed logs in `unmoved` to `stray/`, where they are kept but not served.
    /// After a crash, recovery finds each directory in its old place or in `stray/`.
    fn move_strays(&self, unmoved: &[Stray]) -> Result<(), LogError> {
        // Write a checkpoint first. The segments then hold all of the logs' records, and no journal replay
        // needs the directories that are about to be moved.
        self.checkpoint()?;

        let disk = self.disk.as_ref();
        let failed = |error| LogError::io("set a replica aside in", &self.path, error);
        let shelf = self.commit.reserve.spend_on(|| replica_dir::new_shelf(disk, &self.path, (self.clock)()));
        let shelf = shelf.map_err(failed)?;

        let mut failure = None;
        let mut moved = Vec::new();
        for (stray, log) in unmoved.iter().filter_map(|stray| Some((stray, stray.unmoved.as_ref()?))) {
            match self.move_stray(stray, log, &shelf) {
                Ok(path) => moved.push((stray, log, path)),
                Err(error) => failure = Some(error),
            }
        }
        // Sync the renames into `stray/` before the logs are dropped from the checkpoint below. Otherwise a
        // power cut could leave a directory in its old place, with no checkpoint that lists it.
        replica_dir::sync_shelf(disk, &shelf).map_err(failed)?;

        for (stray, log, path) in moved {
            self.forget_log(log);
            self.strays.forget(&stray.path);
            let Some(path) = path else { continue };

            tracing::warn!(
                log = %log.id(), dir = %path.display(),
                "this broker has no use for a replica, and no evidence that it may go: it is set aside"
            );
            self.strays.insert(Stray { path, unmoved: None, ..stray.clone() });
        }
        self.checkpoint()?;
        failure.map_or(Ok(()), |error| Err(failed(error)))
    }

    /// Moves one closed log's directory into `shelf`, a `stray/<time>` directory, and returns the new path.
    /// `None` if an earlier attempt or an operator has already moved it.
    fn move_stray(&self, stray: &Stray, log: &Log, shelf: &Path) -> io::Result<Option<PathBuf>> {
        let disk = self.disk.as_ref();
        if !disk.exists(&stray.path)? {
            return Ok(None);
        }

        // Wait until compaction or repair has finished replacing any segment files of the log. Otherwise that
        // work could continue in the directory of a new topic with the same name.
        drop(log.segments.lock_files().map_err(io::Error::other)?);

        let record = self.recorded.lock().get(&log.id().replica()).map(|known| known.record.clone());
        let note = StrayMetadata { origin: stray.origin.clone(), is_acknowledged: false, record };
        let target = shelf.join(stray.path.file_name().unwrap_or_default());
        self.commit.reserve.spend_on(|| note.write(disk, &stray.path))?;
        // Sync the directory before renaming it, so that no power cut leaves it moved but without the
        // `stray.json` that was just written.
        disk.sync_dir(&stray.path)?;

        self.commit.reserve.spend_on(|| disk.rename(&stray.path, &target))?;
        Ok(Some(target))
    }

    /// Removes a closed log from the directory's logs, and so from the next checkpoint. The log's files stay.
    pub(super) fn forget_log(&self, log: &Log) {
        assert!(log.is_closed(), "a forgotten log takes no appends");
        let _structure = self.structure.lock();
        self.logs.write().remove(&log.id().replica());
        self.recorded.lock().remove(&log.id().replica());
        self.is_checkpoint_outdated.store(true, Ordering::Release);
    }

    fn remove_stray(&self, stray: &Stray, evidence: DeletionReason) -> io::Result<()> {
        let disk = self.disk.as_ref();
        let Some(parent) = stray.path.parent().filter(|parent| *parent != self.path) else {
            // The directory to delete lies directly in the log directory, where a new log could take its
            // path. The lock prevents that from now on, and the identity check shows that it hasn't happened
            // since the directory was listed.
            let _structure = self.structure.lock();
            let owner = ReplicaFile::read(disk, &stray.path)?.and_then(|identity| identity.log_id());
            if !self.strays.contains(stray) || owner != stray.id {
                return Ok(());
            }
            return removal::remove_replica(disk, &stray.path, evidence);
        };

        removal::remove_replica(disk, &stray.path, evidence)?;
        if stray.kind == StrayKind::Replica {
            // Remove the `stray/<time>` directory if it is empty now. The lock excludes the creation of a
            // log, which may be moving an old replica out of its way into that directory.
            let _structure = self.structure.lock();
            disk.remove_dir_if_empty(parent);
        }
        Ok(())
    }

    /// Updates the list of strays (replicas that are kept but not served) after `path` was freed for a new
    /// log. `moved_to` is where the replica that lay at `path` is now, if it was kept.
    pub(super) fn note_cleared(&self, path: &Path, moved_to: Option<PathBuf>) {
        self.strays.forget(path);

        let Some(moved_to) = moved_to else { return };
        if let Some(stray) = Stray::read(self.disk.as_ref(), moved_to, StrayKind::Replica, (self.clock)()) {
            self.strays.insert(stray);
            self.commit.keeping.announce_stray();
        }
    }
}
