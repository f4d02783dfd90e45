//! Recovery at start, from the checkpoint, the journal after it, and segments that may hold more or less than
//! both (rules 6 and 7 of write-path.md). Nothing older than the checkpoint is scanned.
//!
//! A *deferred* log is one of very many: its directory is visited after the start, unless the replay needs
//! it. An *adopted* log is one that no checkpoint describes, so its state comes from a scan of its segments.
//! A *suspect* log may have lost its end, and must not be elected while there is another candidate.

mod one_log;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use loggos_protocol::ids::{Offset, Timestamp, TopicName};
use loggos_storage::disk::OpenMode;
use loggos_storage::journal::{Lsn, Replayed};

use crate::checkpoint::{Checkpoint, LogRecord};
use crate::commit::Commit;
use crate::entry::{self, Change, Replica};
use crate::open_files::OpenFiles;
use crate::replica_dir::{self, DELETED_SUFFIX, ReplicaFile};
use crate::restore::{Recovering, open_segments};
use crate::{Log, LogDirOptions, LogError, LogId, parallel, replay_fence};
use one_log::Listed;
pub(super) use one_log::recover;

/// An empty file that says that the directory's journal or checkpoint was corrupt. It is durable before
/// recovery changes anything that shows this, and stays until the broker has left the ISRs.
pub(super) const SUSPECT_FILE: &str = "suspect";
/// So many bytes of journal entries are sorted by log, and then replayed together.
const PENDING_BYTES_MAX: usize = 8 << 20;

/// What a start has found of the checkpoint.
pub(super) enum Found {
    /// There has never been a checkpoint.
    Nothing,
    /// The checkpoint is corrupt, outdated or lost.
    Corrupt,
    Intact(Checkpoint),
}

pub(super) struct Recovery {
    files: Arc<OpenFiles>,
    path: PathBuf,
    /// Whether everything happens in the caller's thread.
    inline: bool,
    logs: BTreeMap<Replica, Box<Recovering>>,
    /// The checkpoint's logs whose directories are not visited yet.
    deferred: BTreeMap<Replica, LogRecord>,
    /// The journal entries that were read for deferred logs.
    awaiting_load: BTreeMap<Replica, Vec<Change>>,
    /// The bytes of the journal that were read since the pending entries were last replayed.
    pending_bytes: usize,
    /// Whether the logs were all found as the checkpoint and the journal describe them, or longer.
    is_plain: bool,
    /// The last replica to own each directory. A path would be hashed by its components, which is slow.
    owners: HashMap<OsString, Replica>,
    /// The logs that are as the checkpoint describes them.
    untouched: BTreeSet<Replica>,
    changed: bool,
    /// Whether batches were kept that the journal doesn't hold: the next replay must begin after them.
    kept: bool,
    is_suspect: bool,
    /// Whether journal entries may be lost. A missing checkpoint alone loses none.
    has_lost_entries: bool,
    /// What went wrong during the replay, other than with one log.
    failure: Option<LogError>,
    /// Whether the replay has stopped at an entry of a later version.
    is_newer: bool,
    has_checkpoint: bool,
    /// The directories that the checkpoint doesn't describe. The journal does, unless something is corrupt.
    undescribed: Vec<PathBuf>,
    /// The undescribed directories that are listed ahead of the journal entry that creates them.
    listed: HashMap<OsString, Listed>,
    /// The segments have the effect of all journal entries before it.
    fence: Lsn,
    now: Timestamp,
}

pub(super) struct Recovered {
    pub(super) logs: BTreeMap<Replica, Arc<Log>>,
    /// The logs that are not recovered yet, for which the journal has nothing.
    pub(super) deferred: BTreeMap<Replica, LogRecord>,
    /// The logs whose directories need no sync.
    pub(super) untouched: BTreeSet<Replica>,
    /// Whether anything is to be made durable.
    pub(super) changed: bool,
    /// Whether a new checkpoint is needed, because the last one and the journal don't cover all changes.
    pub(super) needs_checkpoint: bool,
    /// All batches that neither the checkpoint nor the journal covers; `None` if recovery has also repaired
    /// or truncated something.
    pub(super) tails: Option<Vec<Tail>>,
}

/// The intact batches that a log's segments had after its last journal entry.
pub(super) struct Tail {
    pub(super) log: Arc<Log>,
    /// The segment and position of the first batch.
    pub(super) from: (Offset, u64),
}

impl Recovery {
    /// Loads the checkpoint's logs. If it is corrupt, the directories are scanned; if there is none yet, the
    /// journal has everything.
    pub(super) fn begin(
        files: Arc<OpenFiles>,
        path: &Path,
        checkpoint: Found,
        fence: Lsn,
        now: Timestamp,
        LogDirOptions { inline, defer_from, .. }: LogDirOptions,
    ) -> Result<Self, LogError> {
        let failed = |error| LogError::io("list", path, error);
        let mut recovery = Self {
            files,
            path: path.to_owned(),
            inline,
            logs: BTreeMap::new(),
            deferred: BTreeMap::new(),
            awaiting_load: BTreeMap::new(),
            pending_bytes: 0,
            is_plain: true,
            listed: HashMap::new(),
            owners: HashMap::new(),
            untouched: BTreeSet::new(),
            changed: false,
            kept: false,
            is_suspect: false,
            has_lost_entries: false,
            failure: None,
            is_newer: false,
            has_checkpoint: matches!(checkpoint, Found::Intact(_)),
            undescribed: Vec::new(),
            fence,
            now,
        };

        let is_corrupt = matches!(checkpoint, Found::Corrupt);
        let was_suspect = recovery.files.disk().exists(&path.join(SUSPECT_FILE)).map_err(failed)?;
        if let Found::Intact(checkpoint) = checkpoint {
            let is_many = checkpoint.logs.len() >= defer_from;
            let strays = replica_dir::moved_to_strays(recovery.files.disk().as_ref(), path);
            let mut due = Vec::new();
            let records = checkpoint.logs.into_iter().filter_map(|record| {
                let replica = record.id()?.replica();
                if strays.contains(&replica) {
                    // A crash may have come between its move and its deletion in the journal. Its files are
                    // not lost, so the log is neither corrupt nor needed.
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
            if entry.name.ends_with(DELETED_SUFFIX) {
                if let Err(error) = recovery.files.disk().remove_dir_all(&log_path) {
                    tracing::warn!(%error, dir = %log_path.display(), "can't remove a deleted replica's directory; retrying at the next start");
                }
            } else if !recovery.owners.contains_key(log_path.as_os_str()) {
                recovery.undescribed.push(log_path);
            }
        }

        // The file doesn't say what an earlier start found, and that start may have replaced lost journal
        // files.
        if was_suspect {
            recovery.lose_entries()?;
        } else if is_corrupt {
            recovery.suspect()?;
        }

        // An error is met again by the replay, if the directory is needed.
        let listed = parallel::map(&recovery.undescribed, inline, |dir| {
            let is_here = |identity: &ReplicaFile| {
                replica_dir::path_of(path, &identity.topic, identity.partition) == *dir
            };
            Some((dir.clone().into_os_string(), one_log::list(&recovery.files, dir, is_here).ok()??))
        });
        let listed = listed.flatten().collect();
        Ok(Self { listed, ..recovery })
    }

    /// Visits the directories of these logs, unless that is done.
    fn load(&mut self, replicas: Vec<Replica>) -> Result<(), LogError> {
        let records: Vec<_> = replicas.iter().filter_map(|replica| self.deferred.remove(replica)).collect();
        let loaded: Vec<_> =
            parallel::map(records, self.inline, |record| one_log::load(&self.files, &self.path, record))
                .collect();

        for loaded in loaded {
            let (mut log, was_there) = loaded?;
            log.pending = self.awaiting_load.remove(&log.id.replica()).unwrap_or_default();
            if was_there && log.pending.is_empty() {
                self.untouched.insert(log.id.replica());
            }
            self.is_plain &= was_there;
            self.logs.insert(log.id.replica(), log);
        }
        Ok(())
    }

    /// Like `load`, during the replay, whose end reports an error.
    fn load_for_replay(&mut self, replicas: Vec<Replica>) {
        let earlier_failure = self.failure.take();
        let loaded = self.load(replicas);
        self.failure = earlier_failure.or(loaded.err());
    }

    /// Like `lose_entries`, during the replay, whose end reports an error.
    fn lose_entries_in_replay(&mut self) {
        let earlier_failure = self.failure.take();
        let noted = self.lose_entries();
        self.failure = earlier_failure.or(noted.err());
    }

    /// Marks the log directory as suspect, and scans the directories that nothing describes.
    fn suspect(&mut self) -> Result<(), LogError> {
        self.mark_suspect()?;
        self.adopt_undescribed()
    }

    fn adopt_undescribed(&mut self) -> Result<(), LogError> {
        for log_path in std::mem::take(&mut self.undescribed) {
            if !self.owners.contains_key(log_path.as_os_str()) {
                self.adopt(&log_path)?;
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

    /// Notes that the journal may lack entries here, of any log.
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

    /// Scans a directory that only its `replica.json` describes, as all are when the checkpoint is corrupt.
    fn adopt(&mut self, log_path: &Path) -> Result<(), LogError> {
        let failed = |error| LogError::io("read", log_path, error);
        self.listed.remove(log_path.as_os_str());
        let identity = match ReplicaFile::read(self.files.disk().as_ref(), log_path) {
            // It isn't ours, like the `lost+found` of a file system.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => None,
            identity => identity.map_err(failed)?,
        };

        // A copy under another name isn't the replica.
        let is_here = |identity: &ReplicaFile| {
            replica_dir::path_of(&self.path, &identity.topic, identity.partition) == log_path
        };
        let Some(identity) = identity.filter(is_here) else { return self.keep_unidentified(log_path) };
        let topic_id = match identity.replica() {
            Some(replica) if !self.logs.contains_key(&replica) => replica.topic_id,
            _ => return self.keep_unidentified(log_path),
        };

        self.mark_suspect()?;
        let id = LogId {
            topic_id,
            topic: TopicName::new(identity.topic.as_str()),
            partition: identity.partition,
            incarnation: identity.incarnation,
        };

        let segments = open_segments(&self.files, log_path).map_err(failed)?;
        // The version that wrote the indexes is unknown.
        for segment in &segments {
            segment.set_times(None, Timestamp::NONE, false);
        }
        let start = segments.first().map_or(Offset::ZERO, |first| first.base);
        let since =
            replay_fence::read(self.files.disk().as_ref(), log_path).map_err(failed)?.unwrap_or_default();

        let mut log = Recovering::new(id, log_path.to_owned(), segments, start, since);
        log.adopt(self.now)?;
        self.kept = true;
        self.insert(Box::new(log));
        Ok(())
    }

    /// Moves a directory whose `replica.json` is lost to the strays, where no new replica of its name removes
    /// it.
    fn keep_unidentified(&self, log_path: &Path) -> Result<(), LogError> {
        let disk = self.files.disk().as_ref();
        if !self.is_suspect || !replica_dir::is_replica_with_records(disk, log_path) {
            return Ok(());
        }

        let strays = self.path.join(replica_dir::STRAYS);
        let parent = strays.join(self.now.to_string());
        let to = parent.join(log_path.file_name().unwrap_or_default());
        let failed = |error| LogError::io("set aside", log_path, error);
        disk.create_dir_all(&parent).map_err(failed)?;
        disk.rename(log_path, &to).map_err(failed)?;
        for dir in [&parent, &strays, &self.path] {
            disk.sync_dir(dir).map_err(failed)?;
        }

        tracing::error!(dir = %to.display(), "the checkpoint and replica.json of a replica are lost: it is set aside, and deleted in seven days");
        Ok(())
    }

    /// Replays a part of the journal.
    pub(super) fn replay(&mut self, replayed: Replayed) {
        match replayed {
            _ if self.is_newer => {}
            Replayed::Group { entries, .. } if entries.iter().any(|bytes| entry::is_newer(bytes)) => {
                self.is_newer = true
            }
            Replayed::Corruption { path, position } => {
                tracing::error!(path = %path.display(), position, "the journal is corrupt; recovering from the segments, whose logs may lack their last records");
                self.lose_entries_in_replay();
            }
            Replayed::Group { entries, end } => {
                self.changed = true;
                for bytes in entries {
                    let Some((replica, change)) = entry::decode(&bytes) else {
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

    /// Fails if the replay has. The journal must not resume then: that replaces its lost files, and would
    /// hide a loss that could not be recorded.
    pub(super) fn check_replay(&self, journal: &Path) -> Result<(), LogError> {
        if self.is_newer {
            return Err(LogError::NewerFormat { path: journal.to_owned() });
        }
        self.failure.clone().map_or(Ok(()), Err)
    }

    /// Whether the files and the known state have the effect of an entry in the group that ends at `lsn`.
    ///
    /// An adopted log skips the entries before the fence, because its scan has found their effect. Repeating
    /// one could do harm: an old truncation would remove batches that have bypassed the journal since.
    fn is_applied(&self, replica: Replica, change: &Change, lsn: Lsn) -> bool {
        let is_fenced = lsn <= self.fence;
        match (self.logs.get(&replica), change) {
            (Some(log), _) if log.since >= lsn => true,
            (None, _) if let Some(record) = self.deferred.get(&replica) => record.since >= lsn,
            // A scan of the directories can't show these.
            (_, Change::LogStart(_) | Change::Delete) => false,
            (Some(log), _) => is_fenced && log.is_adopted,
            // The directory belongs to a later topic of this name.
            (None, Change::Create(topic)) if is_fenced => {
                let dir = replica_dir::path_of(&self.path, topic, replica.partition);
                self.owners
                    .get(dir.as_os_str())
                    .and_then(|owner| self.logs.get(owner))
                    .is_some_and(|log| log.is_adopted)
            }
            (None, _) => false,
        }
    }

    fn redo(&mut self, replica: Replica, change: Change) {
        assert!(!self.is_newer, "nothing is replayed after an entry of a later version");
        if self.deferred.contains_key(&replica) {
            if !matches!(change, Change::Create(_) | Change::Delete) {
                self.awaiting_load.entry(replica).or_insert_with(|| Vec::with_capacity(1)).push(change);
                return;
            }
            self.load_for_replay(vec![replica]);
        }

        self.untouched.remove(&replica);
        if let Change::Create(topic) = change {
            self.create(replica, &topic);
            return;
        }
        if change == Change::Delete {
            if let Some(gone) = self.logs.remove(&replica)
                && let Err(error) = replica_dir::remove(self.files.disk().as_ref(), &gone.dir)
            {
                tracing::error!(%error, log = %gone.id, "can't remove a deleted log's directory; recovery continues without it");
            }
            return;
        }

        // An unknown log was deleted later, or its directory was lost with its creation.
        if let Some(log) = self.logs.get_mut(&replica) {
            if log.pending.is_empty() {
                log.pending.reserve_exact(1);
            }
            log.pending.push(change);
        }
    }

    fn redo_pending(&mut self) {
        if self.pending_bytes > 0 {
            self.pending_bytes = 0;
            self.load_for_replay(self.awaiting_load.keys().copied().collect());
            let mut logs: Vec<_> = self.logs.values_mut().filter(|log| !log.pending.is_empty()).collect();
            parallel::for_each(&mut logs, self.inline, |log| one_log::redo(&self.files, log, self.now));
        }
    }

    fn create(&mut self, replica: Replica, topic: &str) {
        // After a failed load, a known log would pass for a new one.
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

        // An older incarnation of the same name was deleted, in the journal or before it.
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
            if listed.is_none() {
                replica_dir::clear(disk, &dir, |other| {
                    self.logs.contains_key(other) || self.deferred.contains_key(other)
                })?;
                replica_dir::create(disk, &self.path, &id)?;
            }
            Ok(listed)
        });

        let (listed, failure) = match made {
            Ok(listed) => (listed, None),
            Err(error) => (None, Some(LogError::io("make", &dir, error))),
        };
        let (segments, since) = listed.map(|listed| (listed.segments, listed.since)).unwrap_or_default();
        self.insert(Box::new(Recovering {
            failure,
            ..Recovering::new(id, dir, segments, Offset::ZERO, since)
        }));
    }

    fn insert(&mut self, log: Box<Recovering>) {
        self.owners.insert(log.dir.clone().into(), log.id.replica());
        self.logs.insert(log.id.replica(), log);
    }

    /// Examines what follows the flushed ends, and returns the logs.
    ///
    /// # Errors
    /// The disk's, including `Full` if it couldn't take the journal's entries, which must not be released
    /// then.
    pub(super) fn finish(mut self, commit: &Arc<Commit>) -> Result<Recovered, LogError> {
        self.redo_pending();
        if let Some(failure) = self.failure.take() {
            return Err(failure);
        }

        if !self.has_checkpoint {
            // A creation is in the journal before its directory is created, so the journal has lost these.
            let known = self.logs.len();
            self.adopt_undescribed()?;
            if self.logs.len() > known {
                self.lose_entries()?;
            }
        }

        let mut found = Vec::with_capacity(self.logs.len());
        for (replica, mut log) in std::mem::take(&mut self.logs) {
            match log.failure.take() {
                Some(error @ (LogError::Full { .. } | LogError::Io { .. })) if log.is_incomplete => {
                    return Err(error);
                }
                // Its directory can't be created, and it had no records: it is created again on demand.
                Some(LogError::Full { .. } | LogError::Io { .. }) => {
                    self.is_plain = false;
                    continue;
                }
                Some(error) => return Err(error),
                None => {}
            }

            log.check_restored()?;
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
        for (log, (end, location), has_changed) in finished {
            let replica = log.id.replica();
            let has_tail = log.end != end;
            if has_changed {
                self.changed = true;
                self.untouched.remove(&replica);
            }
            self.is_plain &= !has_changed && log.integrity.is_sound();
            self.kept |= has_tail || log.integrity.certain_end.is_some();

            one_log::check_written(&log)?;
            let log = log.into_log(&self.files, commit);
            if has_tail {
                tails.push(Tail { log: Arc::clone(&log), from: location });
            }
            logs.push((replica, log));
        }

        if self.has_lost_entries {
            assert!(self.is_suspect, "a loss is marked on the disk before the journal continues");
            // The next checkpoint must name a position that the journal has.
            commit.drain_journal()?;
        }

        let Self { deferred, untouched, changed, kept, is_plain, is_suspect, .. } = self;
        Ok(Recovered {
            logs: logs.into_iter().collect(),
            deferred,
            untouched,
            changed: changed || kept,
            needs_checkpoint: kept,
            tails: (is_plain && !is_suspect).then_some(tails),
        })
    }
}
