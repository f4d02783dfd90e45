//! Recovers a log directory at startup: from the checkpoint, the journal after the checkpoint, and the
//! segments, which may hold more or less than both (rules 6 and 7 of write-path.md). Nothing older than the
//! checkpoint is scanned.
//!
//! If there are very many logs, they are *deferred*: a log's directory is visited only after startup, unless
//! the replay needs it. An *adopted* log is a log that no checkpoint describes, so its state comes from a
//! scan of its segments. A *suspect* log may have lost its last records, and must not be elected while there
//! is another candidate.
//!
//! | file | job |
//! |---|---|
//! | `one_log`, `log_loader` | recovers one log from its files and its journal entries |
//! | `segment_files` | opens the segments that lie in a replica's directory |
//! | `truncated_copies` | the copies of truncated records in `aside/` |
//! | `inventory` | the replicas of a stopped log directory, read without a recovery |

pub mod inventory;
pub(super) mod log_loader;
mod one_log;
pub(super) mod segment_files;
pub(super) mod truncated_copies;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use loggos_protocol::ids::{Offset, Timestamp, TopicName};
use loggos_storage::disk::{OpenMode, is_full};
use loggos_storage::journal::{Lsn, Replayed};

use crate::checkpoint::{Checkpoint, LogCheckpoint};
use crate::files::open_files::OpenFiles;
use crate::files::parallel;
use crate::files::removal::{self, DeletionReason};
use crate::flush::group_commit::GroupCommitter;
use crate::flush::journal_entry::{self, LogChange, ReplicaIncarnation};
use crate::replica_dir::{self, ReplicaFile};
use crate::{Log, LogDirOptions, LogError, LogId};
use log_loader::LogLoader;
use one_log::{ListedSegments, LoadedLog};
pub(super) use one_log::{recover, scan};

/// The name of an empty file which says that the log directory's journal or checkpoint was corrupt, so that
/// its logs may lack acknowledged records. The file is made durable before recovery overwrites the evidence
/// of the corruption, and stays until the broker has left the ISRs.
pub(super) const SUSPECT_FILE: &str = "suspect";
/// The replay queues journal entries by log. Once all queues together have this many bytes, they are applied,
/// with several logs in parallel.
const PENDING_BYTES_MAX: usize = 8 << 20;

/// The state in which startup has found the checkpoint.
pub(super) enum CheckpointStatus {
    /// There has never been a checkpoint.
    Nothing,
    /// The checkpoint is corrupt, outdated or lost.
    Corrupt,
    Intact(Checkpoint),
}

/// The state of a log directory's recovery, from the checkpoint to the end of the journal.
pub(super) struct LogDirRecovery {
    files: Arc<OpenFiles>,
    path: PathBuf,
    /// Whether all work runs on the caller's thread.
    inline: bool,
    /// Whether the checkpoint lists so many logs that most are recovered only after startup.
    is_many: bool,
    logs: BTreeMap<ReplicaIncarnation, Box<LogLoader>>,
    /// The checkpoint's logs whose directories are not visited yet.
    deferred: BTreeMap<ReplicaIncarnation, LogCheckpoint>,
    /// The journal entries that were read for logs in `deferred`, whose directories must be opened before the
    /// entries can be applied.
    awaiting_load: BTreeMap<ReplicaIncarnation, Vec<LogChange>>,
    /// The size of the journal entries that are read and queued, but not applied to their logs yet.
    pending_bytes: usize,
    /// Whether recovery has had nothing to repair or truncate so far: every log was found as the checkpoint
    /// and the journal describe it, at most with further batches at its end.
    is_plain: bool,
    /// The last replica to own each directory. The key is not a `PathBuf`, because hashing a path by its
    /// components is slow.
    owners: HashMap<OsString, ReplicaIncarnation>,
    /// The logs that are as the checkpoint describes them: no journal entry and no step of recovery has
    /// changed their files.
    untouched: BTreeSet<ReplicaIncarnation>,
    changed: bool,
    /// Whether recovery has found something that only a new checkpoint can record: corruption, or that the
    /// journal was replaced by an empty one.
    needs_checkpoint: bool,
    is_suspect: bool,
    /// Whether journal entries may be lost. A missing checkpoint alone loses no entries.
    has_lost_entries: bool,
    /// An error during the replay that doesn't belong to a single log.
    failure: Option<LogError>,
    /// Whether the replay has stopped at an entry that a later version of Loggos wrote.
    is_newer: bool,
    has_checkpoint: bool,
    /// The subdirectories that belong to no log in the checkpoint. Unless something is corrupt, each replica
    /// among them was created since, and the journal has an entry for that.
    undescribed: Vec<PathBuf>,
    /// The segments in each directory of `undescribed`, by path. They are listed in parallel in advance, so
    /// that the replay needn't list a directory when it reaches the entry that creates its log.
    listed: HashMap<OsString, ListedSegments>,
    /// The replicas whose deletion the replay has met.
    deleted: BTreeSet<ReplicaIncarnation>,
    /// The replicas whose directories were moved to `stray/` because another log needed their path, each with
    /// its new path. A directory is moved back if the replay later reaches its replica's creation.
    displaced: BTreeMap<ReplicaIncarnation, PathBuf>,
    /// Whether the checkpoint covers everything, and the journal was replaced by a new, empty journal.
    has_new_journal: bool,
    /// The position of the last checkpoint, as recorded beside the journal (the replay fence). The segments
    /// reflect all journal entries before it, even if the checkpoint file is corrupt.
    fence: Lsn,
    now: Timestamp,
}

/// The logs that recovery has found in a log directory, and what must be made durable before they are served.
pub(super) struct RecoveredLogs {
    pub(super) logs: BTreeMap<ReplicaIncarnation, Arc<Log>>,
    /// The logs that are not recovered yet. The journal has no entries for these logs.
    pub(super) deferred: BTreeMap<ReplicaIncarnation, LogCheckpoint>,
    /// The logs whose directories recovery hasn't changed, so that the next checkpoint needn't sync those
    /// directories.
    pub(super) untouched: BTreeSet<ReplicaIncarnation>,
    /// The subdirectories that belong to no log. Some may hold replicas, which are then kept but not served.
    pub(super) unowned: Vec<PathBuf>,
    /// Whether recovery has found or changed anything that still has to be made durable.
    pub(super) changed: bool,
    /// Whether nothing may be served before a new checkpoint, even on a full disk.
    pub(super) needs_checkpoint: bool,
    /// The logs whose files hold more, or less, than the last checkpoint and the journal say.
    pub(super) unrecorded: Vec<Arc<Log>>,
    /// For each log, the batches that were found only in its segments, and that neither the checkpoint nor
    /// the journal covers. `None` if recovery has also repaired or truncated something, so that journalling
    /// these batches wouldn't make everything durable.
    pub(super) tails: Option<Vec<UnjournalledTail>>,
}

/// The intact batches that a log's segments had after its last journal entry.
pub(super) struct UnjournalledTail {
    pub(super) log: Arc<Log>,
    /// Where the first of these batches lies: its segment's base offset, and its byte position.
    pub(super) from: (Offset, u64),
}

impl LogDirRecovery {
    /// Begins recovery by loading the checkpoint's logs. If the checkpoint is corrupt, the directories are
    /// scanned instead. If there is no checkpoint yet, the journal has everything.
    pub(super) fn begin(
        files: Arc<OpenFiles>,
        path: &Path,
        checkpoint: CheckpointStatus,
        fence: Lsn,
        now: Timestamp,
        LogDirOptions { inline, defer_from, .. }: LogDirOptions,
    ) -> Result<Self, LogError> {
        let failed = |error| LogError::io("list", path, error);
        let mut recovery = Self {
            files,
            path: path.to_owned(),
            inline,
            is_many: false,
            logs: BTreeMap::new(),
            deferred: BTreeMap::new(),
            awaiting_load: BTreeMap::new(),
            pending_bytes: 0,
            is_plain: true,
            listed: HashMap::new(),
            owners: HashMap::new(),
            untouched: BTreeSet::new(),
            changed: false,
            needs_checkpoint: false,
            is_suspect: false,
            has_lost_entries: false,
            failure: None,
            is_newer: false,
            has_checkpoint: matches!(checkpoint, CheckpointStatus::Intact(_)),
            undescribed: Vec::new(),
            deleted: BTreeSet::new(),
            displaced: BTreeMap::new(),
            has_new_journal: false,
            fence,
            now,
        };

        let is_corrupt = matches!(checkpoint, CheckpointStatus::Corrupt);
        let was_suspect = recovery.files.disk().exists(&path.join(SUSPECT_FILE)).map_err(failed)?;
        if let CheckpointStatus::Intact(checkpoint) = checkpoint {
            let is_many = checkpoint.logs.len() >= defer_from;
            recovery.is_many = is_many;
            let strays = replica_dir::moved_to_strays(recovery.files.disk().as_ref(), path);
            let mut due = Vec::new();
            let records = checkpoint.logs.into_iter().filter_map(|record| {
                let replica = record.id()?.replica();
                if strays.contains(&replica) {
                    // The replica was moved to `stray/`, and a crash came before the next checkpoint. Its
                    // files are not lost, so skip the log instead of reporting corruption.
                    return None;
                }

                recovery
                    .owners
                    .insert(replica_dir::path_of(path, &record.topic, record.partition).into(), replica);
                if !is_many || !record.integrity.is_sound() {
                    due.push(replica);
                }
                Some((replica, record))
            });
            recovery.deferred = records.collect();
            recovery.load(due)?;
        }

        let entries = recovery.files.disk().list_measuring(path, |_| false).map_err(failed)?;
        for entry in entries.into_iter().filter(|entry| entry.is_dir) {
            let log_path = path.join(&entry.name);
            let disk = recovery.files.disk().as_ref();
            if replica_dir::is_marked_deleted(disk, &log_path) {
                if let Err(error) = removal::remove_replica(disk, &log_path, DeletionReason::Decided) {
                    tracing::warn!(%error, dir = %log_path.display(), "can't remove a deleted replica's directory; retrying at the next start");
                }
            } else if !recovery.owners.contains_key(log_path.as_os_str()) {
                recovery.undescribed.push(log_path);
            }
        }

        // An earlier start has left the file that marks this log directory as damaged (`was_suspect`). The
        // file doesn't say what was damaged, and that start may have replaced lost journal files by empty
        // ones. So assume the worst: that journal entries are lost.
        if was_suspect {
            recovery.lose_entries()?;
        } else if is_corrupt {
            recovery.suspect()?;
        }

        // List the segments of the directories that the checkpoint doesn't know, in parallel, ahead of the
        // replay. Errors are ignored here, because the replay lists a directory again if it needs it, and
        // then meets the same error.
        let listed = parallel::map(&recovery.undescribed, inline, |dir| {
            let is_here = |identity: &ReplicaFile| {
                replica_dir::path_of(path, &identity.topic, identity.partition) == *dir
            };
            Some((dir.clone().into_os_string(), one_log::list(&recovery.files, dir, is_here).ok()??))
        });
        let listed = listed.flatten().collect();
        Ok(Self { listed, ..recovery })
    }

    /// Loads these logs from their directories, unless they are loaded already.
    fn load(&mut self, replicas: Vec<ReplicaIncarnation>) -> Result<(), LogError> {
        let records: Vec<_> = replicas.iter().filter_map(|replica| self.deferred.remove(replica)).collect();
        let is_many = self.is_many;
        let load = |record| one_log::load(&self.files, &self.path, record, is_many, self.now);
        let loaded: Vec<_> = parallel::map(records, self.inline, load).collect();

        for loaded in loaded {
            let LoadedLog { mut log, was_there, displaced } = loaded?;
            self.displaced.extend(displaced);
            log.pending = self.awaiting_load.remove(&log.id.replica()).unwrap_or_default();
            if was_there && log.pending.is_empty() {
                self.untouched.insert(log.id.replica());
            }
            self.is_plain &= was_there;
            self.logs.insert(log.id.replica(), log);
        }
        Ok(())
    }

    /// Like `load`, but during the replay. An error is kept, and reported when the replay ends.
    fn load_for_replay(&mut self, replicas: Vec<ReplicaIncarnation>) {
        let earlier_failure = self.failure.take();
        let loaded = self.load(replicas);
        self.failure = earlier_failure.or(loaded.err());
    }

    /// Calls `lose_entries`, which marks all logs as possibly incomplete, from within the replay. An error is
    /// kept, and reported when the replay ends.
    fn lose_entries_in_replay(&mut self) {
        let earlier_failure = self.failure.take();
        let noted = self.lose_entries();
        self.failure = earlier_failure.or(noted.err());
    }

    /// Durably marks the log directory as suspect (it may lack acknowledged records), and recovers by a scan
    /// the replica directories that neither the checkpoint nor the journal has described.
    fn suspect(&mut self) -> Result<(), LogError> {
        self.mark_suspect()?;
        self.adopt_undescribed()
    }

    fn adopt_undescribed(&mut self) -> Result<(), LogError> {
        for log_path in std::mem::take(&mut self.undescribed) {
            if !self.owners.contains_key(log_path.as_os_str()) {
                self.adopt(&log_path)?;
                self.undescribed.push(log_path);
            }
        }
        Ok(())
    }

    fn mark_suspect(&mut self) -> Result<(), LogError> {
        if self.is_suspect {
            return Ok(());
        }
        self.is_suspect = true;

        let disk = self.files.disk();
        let path = self.path.join(SUSPECT_FILE);
        let made = disk.open(&path, OpenMode { create: true, ..OpenMode::default() });
        made.and_then(|_| disk.sync_dir(&self.path)).map_err(|error| LogError::io("create", &path, error))
    }

    /// Records that an empty journal has replaced one that was newer than the log directory, which had been
    /// closed cleanly. The replay won't find the checkpoint's position in the new journal, but that isn't
    /// corruption: no entry is needed.
    pub(super) fn begin_new_journal(&mut self) {
        self.has_new_journal = true;
        self.needs_checkpoint = true;
    }

    /// Records that journal entries of any log may be lost at this point of the replay. Every log is marked
    /// as suspect: it may lack acknowledged records after its current end.
    pub(super) fn lose_entries(&mut self) -> Result<(), LogError> {
        self.load(self.deferred.keys().copied().collect())?;
        self.redo_pending();
        self.suspect()?;
        self.has_lost_entries = true;
        for log in self.logs.values_mut() {
            log.suspect();
        }
        Ok(())
    }

    /// Recovers a log by scanning a directory that only its `replica.json` describes. With a corrupt
    /// checkpoint, that applies to all directories.
    fn adopt(&mut self, log_path: &Path) -> Result<(), LogError> {
        let failed = |error| LogError::io("read", log_path, error);
        self.listed.remove(log_path.as_os_str());
        let identity = match ReplicaFile::read(self.files.disk().as_ref(), log_path) {
            // Skip a directory that this process may not read. It doesn't belong to Loggos: an example is a
            // file system's `lost+found`.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => None,
            identity => identity.map_err(failed)?,
        };

        // Recover the directory as a log only if it has a `replica.json` that matches its name. Under another
        // name it is an operator's copy. Without that file it is kept, but not served.
        let is_here =
            |id: &LogId| replica_dir::path_of(&self.path, id.topic.as_str(), id.partition) == log_path;
        let Some(id) = identity.and_then(|identity| identity.log_id()).filter(is_here) else { return Ok(()) };
        if self.logs.contains_key(&id.replica()) {
            return Ok(());
        }

        self.mark_suspect()?;
        let log = one_log::adopt(&self.files, log_path, id, self.now)?;
        self.needs_checkpoint = true;
        self.insert(log);
        Ok(())
    }

    /// Handles the next item that was read from the journal: a group of entries that were written together,
    /// or a corrupt spot.
    pub(super) fn replay(&mut self, replayed: Replayed) {
        match replayed {
            _ if self.is_newer => {}
            Replayed::Corruption { .. } if self.has_new_journal => {}
            Replayed::Group { entries, .. } if entries.iter().any(|bytes| journal_entry::is_newer(bytes)) => {
                self.is_newer = true
            }
            Replayed::Corruption { path, position } => {
                tracing::error!(path = %path.display(), position, "the journal is corrupt; recovering from the segments, whose logs may lack their last records");
                self.lose_entries_in_replay();
            }
            Replayed::Group { entries, end } => {
                self.changed = true;
                for bytes in entries {
                    let Some((replica, change)) = journal_entry::decode(&bytes) else {
                        tracing::error!(
                            "skipping a malformed journal entry; treating the journal as corrupt"
                        );
                        self.lose_entries_in_replay();
                        continue;
                    };
                    if !self.is_applied(replica, &change, end) {
                        self.pending_bytes += bytes.len();
                        self.redo(replica, change);
                    }
                }

                if self.pending_bytes >= PENDING_BYTES_MAX {
                    self.redo_pending();
                }
            }
        }
    }

    /// Fails if the replay has failed. The journal must then not be reopened for writing, because that
    /// replaces its lost files, and would hide a loss that could not be recorded.
    pub(super) fn check_replay(&self, journal: &Path) -> Result<(), LogError> {
        if self.is_newer {
            return Err(LogError::NewerFormat { path: journal.to_owned() });
        }
        self.failure.clone().map_or(Ok(()), Err)
    }

    /// Whether a journal entry can be skipped, because the files and the known state already reflect it.
    /// `lsn` is the journal position at the end of the write that contained the entry.
    ///
    /// A log that was recovered by a scan, without a checkpoint (`is_adopted`), skips the entries up to
    /// `fence`, the position of the last checkpoint, because the scan has found their effect. Repeating such
    /// an entry could do harm: an old truncation would remove batches that were since synced directly in
    /// their segments, without the journal.
    fn is_applied(&self, replica: ReplicaIncarnation, change: &LogChange, lsn: Lsn) -> bool {
        let is_fenced = lsn <= self.fence;
        match (self.logs.get(&replica), change) {
            (Some(log), _) if log.since >= lsn => true,
            (None, _) if let Some(record) = self.deferred.get(&replica) => record.since >= lsn,
            // A scan of the directories can't show a moved log start or a deletion, so always replay those
            // entries.
            (_, LogChange::LogStart(_) | LogChange::Delete) => false,
            (Some(log), _) => is_fenced && log.is_adopted,
            // Skip a creation from before the last checkpoint if a scan has already found a log at this path.
            // That log belongs to a later topic of the same name.
            (None, LogChange::Create(topic)) if is_fenced => {
                let dir = replica_dir::path_of(&self.path, topic, replica.partition);
                self.owners
                    .get(dir.as_os_str())
                    .and_then(|owner| self.logs.get(owner))
                    .is_some_and(|log| log.is_adopted)
            }
            (None, _) => false,
        }
    }

    fn redo(&mut self, replica: ReplicaIncarnation, change: LogChange) {
        assert!(!self.is_newer, "nothing is replayed after an entry of a later version");
        if self.deferred.contains_key(&replica) {
            if !matches!(change, LogChange::Create(_) | LogChange::Delete) {
                self.awaiting_load.entry(replica).or_insert_with(|| Vec::with_capacity(1)).push(change);
                return;
            }
            self.load_for_replay(vec![replica]);
        }

        self.untouched.remove(&replica);
        if let LogChange::Create(topic) = change {
            self.create(replica, &topic);
            return;
        }
        if change == LogChange::Delete {
            self.delete(replica);
            return;
        }

        // Queue the entry for its log. An entry of an unknown log is skipped: either the log was deleted
        // later, or both its directory and the journal entry that created it are lost.
        if let Some(log) = self.logs.get_mut(&replica) {
            if log.pending.is_empty() {
                log.pending.reserve_exact(1);
            }
            log.pending.push(change);
        }
    }

    fn delete(&mut self, replica: ReplicaIncarnation) {
        self.deleted.insert(replica);
        let Some(gone) = self.logs.remove(&replica) else { return };
        if gone.lacks_directory {
            return;
        }

        if let Err(error) =
            replica_dir::remove(self.files.disk().as_ref(), &gone.dir, DeletionReason::Decided)
        {
            tracing::error!(%error, log = %gone.id, "can't remove a deleted log's directory; recovery continues without it");
        }
    }

    /// Removes the directories of deleted replicas that a crash has left, and returns the other directories
    /// that no log owns.
    fn unowned(&mut self) -> Vec<PathBuf> {
        let disk = self.files.disk().as_ref();
        let is_owned =
            |dir: &PathBuf| self.owners.get(dir.as_os_str()).is_some_and(|one| self.logs.contains_key(one));
        let mut unowned = std::mem::take(&mut self.undescribed);
        unowned.retain(|dir| !is_owned(dir));

        // A directory counts as deleted if the journal has the deletion of the replica in its `replica.json`,
        // and it has that replica's usual or deleted name. The name matters, because an operator's copy under
        // another name has the same `replica.json`.
        let is_deleted = |dir: &Path| {
            let Ok(Some(identity)) = ReplicaFile::read(disk, dir) else { return false };
            let is_ours = replica_dir::path_of(&self.path, &identity.topic, identity.partition) == dir
                || replica_dir::is_marked_deleted_by_name(dir);
            is_ours && identity.replica().is_some_and(|replica| self.deleted.contains(&replica))
        };
        unowned.retain(|dir| {
            !is_deleted(dir) || replica_dir::remove(disk, dir, DeletionReason::Decided).is_err()
        });

        let displaced = self.displaced.iter().filter(|(replica, _)| self.deleted.contains(replica));
        for (_, dir) in displaced {
            let _ = removal::remove_replica(disk, dir, DeletionReason::Decided);
        }
        unowned
    }

    fn redo_pending(&mut self) {
        if self.pending_bytes > 0 {
            self.pending_bytes = 0;
            self.load_for_replay(self.awaiting_load.keys().copied().collect());
            let mut logs: Vec<_> = self.logs.values_mut().filter(|log| !log.pending.is_empty()).collect();
            parallel::for_each(&mut logs, self.inline, |log| one_log::redo(&self.files, log, self.now));
        }
    }

    fn create(&mut self, replica: ReplicaIncarnation, topic: &str) {
        // Do nothing if the log exists already, or if loading the checkpoint's logs has failed. After such a
        // failure, an existing log could be missing from `logs`, and would be mistaken for a new log.
        if self.logs.contains_key(&replica) || self.failure.is_some() {
            return;
        }

        let id = LogId {
            topic_id: replica.topic_id,
            topic: TopicName::new(topic),
            partition: replica.partition,
            incarnation: replica.incarnation,
        };
        let dir = replica_dir::path_of(&self.path, topic, replica.partition);

        // Forget any earlier log at the same path. That log must have been deleted before this one was
        // created, even if the replayed part of the journal doesn't show the deletion.
        if let Some(older) = self.owners.get(dir.as_os_str()) {
            self.logs.remove(older);
            self.deferred.remove(older);
        }

        let disk = self.files.disk().as_ref();
        let listed = match self.listed.remove(dir.as_os_str()).filter(|listed| listed.replica == replica) {
            Some(listed) => Ok(Some(listed)),
            None => one_log::list(&self.files, &dir, |identity| identity.replica() == Some(replica)),
        };
        let made = listed.and_then(|listed| {
            if listed.is_some() {
                return Ok(listed);
            }

            // Move away whatever replica lies at this path, and remember where to. It may belong to a later
            // topic of the same name, whose creation follows in the journal and then moves the directory
            // back.
            let occupant = ReplicaFile::read(disk, &dir)?.and_then(|identity| identity.replica());
            let in_use = |other: &ReplicaIncarnation| {
                self.logs.contains_key(other) || self.deferred.contains_key(other)
            };
            let moved_to = replica_dir::clear(disk, &dir, self.now, in_use)?;
            self.displaced.extend(occupant.zip(moved_to));

            let Some(stray) = self.displaced.remove(&replica) else {
                replica_dir::create(disk, &self.path, &id)?;
                return Ok(None);
            };
            disk.rename(&stray, &dir)?;
            disk.sync_dir(&self.path)?;
            if let Some(shelf) = stray.parent() {
                disk.sync_dir(shelf)?;
                disk.remove_dir_if_empty(shelf);
            }
            one_log::list(&self.files, &dir, |_| true)
        });

        // On a full disk the log can do without its directory for now: if the journal has a log's creation,
        // it has all the log's records, unless the journal is corrupt.
        let lacks_directory = !self.is_suspect && made.as_ref().is_err_and(is_full);
        let (listed, failure) = match made {
            Ok(listed) => (listed, None),
            Err(_) if lacks_directory => (None, None),
            Err(error) => (None, Some(LogError::io("make", &dir, error))),
        };
        let (segments, since) = listed.map(|listed| (listed.segments, listed.since)).unwrap_or_default();
        self.insert(Box::new(LogLoader {
            failure,
            lacks_directory,
            ..LogLoader::new(id, dir, segments, Offset::ZERO, since)
        }));
    }

    fn insert(&mut self, log: Box<LogLoader>) {
        self.owners.insert(log.dir.clone().into(), log.id.replica());
        self.logs.insert(log.id.replica(), log);
    }

    /// Ends recovery: examines the bytes after each log's flushed end, and returns the logs.
    ///
    /// # Errors
    /// Disk errors, including `Full` if the disk has dropped bytes that recovery wrote.
    pub(super) fn finish(mut self, commit: &Arc<GroupCommitter>) -> Result<RecoveredLogs, LogError> {
        self.redo_pending();
        if let Some(failure) = self.failure.take() {
            return Err(failure);
        }

        if !self.has_checkpoint {
            // There was no checkpoint, so scan the replica directories that the replay hasn't created. A
            // creation is journalled before its directory is made, so finding a replica this way shows that
            // the journal has lost entries.
            let known = self.logs.len();
            self.adopt_undescribed()?;
            if self.logs.len() > known {
                self.lose_entries()?;
            }
        }

        let unowned = self.unowned();
        let mut found = Vec::with_capacity(self.logs.len());
        for (replica, mut log) in std::mem::take(&mut self.logs) {
            match log.failure.take() {
                Some(error @ (LogError::Full { .. } | LogError::Io { .. })) if log.is_incomplete => {
                    return Err(error);
                }
                // The log's directory can't be created, but the log had no records. The log is created again
                // on demand.
                Some(LogError::Full { .. } | LogError::Io { .. }) => {
                    self.is_plain = false;
                    continue;
                }
                Some(error) => return Err(error),
                None => {}
            }

            if one_log::needs_directory_sync(&log) {
                self.untouched.remove(&replica);
            }
            self.is_plain &= !log.has_scanned;
            found.push(log);
        }

        let finished = parallel::map(found, self.inline, |mut log| {
            let before = (log.end, log.location);
            log.finish(&self.files, self.now).map(|has_changed| (log, before, has_changed))
        });
        let finished: Vec<_> = finished.collect::<Result<_, _>>()?;

        let mut logs = Vec::with_capacity(finished.len());
        let mut tails = Vec::new();
        let mut unrecorded = Vec::new();
        for (log, (end, location), has_changed) in finished {
            let replica = log.id.replica();
            let has_tail = log.end != end;
            if has_changed {
                self.changed = true;
                self.untouched.remove(&replica);
            }
            let has_postponed = log.has_postponed();
            let is_unrecorded = has_tail || has_changed || has_postponed || log.has_scanned;
            let is_log_suspect = log.integrity.certain_end.is_some();
            self.is_plain &= !has_changed && !has_postponed && log.integrity.is_sound();
            self.changed |= is_unrecorded || is_log_suspect;
            self.needs_checkpoint |= (self.is_suspect && is_log_suspect) || log.has_unrecorded_corruption();

            one_log::check_written(&log)?;
            let log = log.into_log(&self.files, commit);
            if has_tail {
                tails.push(UnjournalledTail { log: Arc::clone(&log), from: location });
            }
            if is_unrecorded {
                unrecorded.push(Arc::clone(&log));
            }
            logs.push((replica, log));
        }

        assert!(self.is_suspect || !self.has_lost_entries, "a loss is marked before the journal continues");
        if self.has_lost_entries || self.has_new_journal {
            // Make the journal write something now. It is new or has lost entries, and the next checkpoint
            // must name a position that really exists in it.
            commit.drain_journal()?;
        }

        let Self {
            deferred,
            untouched,
            changed,
            needs_checkpoint,
            is_plain,
            is_suspect,
            has_new_journal,
            ..
        } = self;
        Ok(RecoveredLogs {
            logs: logs.into_iter().collect(),
            deferred,
            untouched,
            unowned,
            changed: changed || needs_checkpoint,
            needs_checkpoint,
            unrecorded,
            tails: (is_plain && !is_suspect && !has_new_journal).then_some(tails),
        })
    }
}
