//! Recovery at start, from the checkpoint, the journal after it, and segments that may hold more or less than
//! both (rules 6 and 7 of docs/decisions/0006). Nothing older than the checkpoint is scanned.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use loggos_protocol::ids::{Offset, Timestamp, TopicName};
use loggos_storage::disk::OpenMode;
use loggos_storage::journal::{Lsn, Replayed};

use crate::checkpoint::{Checkpoint, LogRecord};
use crate::commit::Commit;
use crate::entry::{self, Change, Replica};
use crate::epochs::Epochs;
use crate::open_files::OpenFiles;
use crate::producer_files;
use crate::producers::Producers;
use crate::replica_dir::{self, DELETED_SUFFIX, ReplicaFile};
use crate::restore::{Missing, Recovering, open_segments};
use crate::{Log, LogError, LogId, replay_fence};

/// An empty file that says that the directory's journal or checkpoint was corrupt. It is durable before
/// recovery changes anything that shows this, and stays until the broker has left the ISRs.
pub(super) const SUSPECT_FILE: &str = "suspect";

pub(super) enum Found {
    /// There has never been one.
    Nothing,
    /// It is corrupt, outdated or lost.
    Corrupt,
    Intact(Checkpoint),
}

pub(super) struct Recovery {
    files: Arc<OpenFiles>,
    path: PathBuf,
    logs: BTreeMap<Replica, Recovering>,
    /// The last replica to own each directory.
    owners: HashMap<PathBuf, Replica>,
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
    has_checkpoint: bool,
    /// The directories that the checkpoint doesn't describe. The journal does, unless something is corrupt.
    undescribed: Vec<PathBuf>,
    /// The segments have the effect of all journal entries before it.
    fence: Lsn,
    now: Timestamp,
}

pub(super) struct Recovered {
    pub(super) logs: BTreeMap<Replica, Arc<Log>>,
    /// Those whose directories need no sync.
    pub(super) untouched: BTreeSet<Replica>,
    /// Whether anything is to be made durable.
    pub(super) changed: bool,
    /// Whether that needs a new checkpoint, because the last one and the journal don't cover all of it.
    pub(super) needs_checkpoint: bool,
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
    ) -> Result<Self, LogError> {
        let failed = |error| LogError::io("list", path, error);
        let mut recovery = Self {
            files,
            path: path.to_owned(),
            logs: BTreeMap::new(),
            owners: HashMap::new(),
            untouched: BTreeSet::new(),
            changed: false,
            kept: false,
            is_suspect: false,
            has_lost_entries: false,
            failure: None,
            has_checkpoint: matches!(checkpoint, Found::Intact(_)),
            undescribed: Vec::new(),
            fence,
            now,
        };
        let is_corrupt = matches!(checkpoint, Found::Corrupt);
        let was_suspect = recovery.files.disk().exists(&path.join(SUSPECT_FILE)).map_err(failed)?;
        if let Found::Intact(checkpoint) = checkpoint {
            for record in checkpoint.logs {
                recovery.load(record)?;
            }
        }
        for entry in
            recovery.files.disk().list(path).map_err(failed)?.into_iter().filter(|entry| entry.is_dir)
        {
            let log_path = path.join(&entry.name);
            if entry.name.ends_with(DELETED_SUFFIX) {
                if let Err(error) = recovery.files.disk().remove_dir_all(&log_path) {
                    tracing::warn!(%error, dir = %log_path.display(), "can't remove a deleted replica's directory; retrying at the next start");
                }
            } else if !recovery.owners.contains_key(&log_path) {
                recovery.undescribed.push(log_path);
            }
        }
        if was_suspect {
            recovery.lose_entries()?;
        } else if is_corrupt {
            recovery.suspect()?;
        }
        Ok(recovery)
    }

    /// Marks the log directory as suspect, and scans the directories that nothing describes.
    fn suspect(&mut self) -> Result<(), LogError> {
        self.mark_suspect()?;
        for log_path in std::mem::take(&mut self.undescribed) {
            if !self.owners.contains_key(&log_path) {
                self.adopt(&log_path)?;
            }
        }
        Ok(())
    }

    fn mark_suspect(&mut self) -> Result<(), LogError> {
        if std::mem::replace(&mut self.is_suspect, true) {
            return Ok(());
        }
        let (disk, path) = (self.files.disk(), self.path.join(SUSPECT_FILE));
        let made = disk.open(&path, OpenMode { create: true, ..OpenMode::default() });
        made.and_then(|_| disk.sync_dir(&self.path)).map_err(|error| LogError::io("create", &path, error))
    }

    /// Notes that the journal may lack entries here, of any log.
    pub(super) fn lose_entries(&mut self) -> Result<(), LogError> {
        self.suspect()?;
        self.has_lost_entries = true;
        self.logs.values_mut().for_each(Recovering::suspect);
        Ok(())
    }

    /// A log that the checkpoint describes.
    fn load(&mut self, record: LogRecord) -> Result<(), LogError> {
        let Some(id) = record.id() else { return Ok(()) };
        let dir = replica_dir::path_of(&self.path, id.topic.as_str(), id.partition);
        let segments = match open_segments(&self.files, &dir) {
            Ok(segments) => {
                self.untouched.insert(id.replica());
                segments
            }
            // Its deletion was in progress. If not, the journal has its content, or it is reported missing in
            // the end.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let made = replica_dir::create(self.files.disk().as_ref(), &self.path, &id);
                made.map_err(|error| LogError::io("make", &dir, error))?;
                Vec::new()
            }
            Err(error) => return Err(LogError::io("open", &dir, error)),
        };
        for (at, segment) in segments.iter().enumerate() {
            let end = segments.get(at + 1).map_or(Offset::new(i64::MAX), |next| next.base);
            let (first, max, is_timed) = record.times_of(segment.base..end);
            segment.set_times(first, max, is_timed);
        }
        let len =
            segments.iter().find(|segment| segment.base == record.active).map_or(0, |found| found.len());
        let missing = Missing { segment: record.active, from: len, upto: record.end };
        let producers = match record.producer_snapshot {
            Some(snapshot) => producer_files::load(self.files.disk().as_ref(), &dir, snapshot)?,
            None => Producers::from_inline(record.producers),
        };
        let lengths = record.lengths.iter().copied().map(Some).chain(std::iter::repeat(None));
        let closed = record
            .times
            .iter()
            .map(|(base, ..)| *base)
            .zip(lengths)
            .filter(|(base, _)| *base < record.active);
        let mut compaction = record.compaction;
        if record.exact_epochs_from.is_none() {
            // An earlier version wrote the checkpoint, and kept neither offset.
            (compaction.cleaned_before, compaction.removed_before) =
                (compaction.first_dirty, compaction.first_dirty);
        }
        let mut epochs = Epochs::new(record.epochs);
        epochs.inexact_before(record.exact_epochs_from.unwrap_or(record.end));
        let log = Recovering {
            end: record.end,
            compaction,
            location: (record.active, record.active_len),
            epochs,
            producers,
            producer_snapshot: record.producer_snapshot,
            missing: Vec::from_iter((len < record.active_len).then_some(missing)),
            closed: closed.collect(),
            integrity: record.integrity,
            ..Recovering::new(id, dir, segments, record.start, record.since)
        };
        self.insert(log);
        Ok(())
    }

    /// Scans a directory that only its `replica.json` describes, as all are when the checkpoint is corrupt.
    fn adopt(&mut self, log_path: &Path) -> Result<(), LogError> {
        let failed = |error| LogError::io("read", log_path, error);
        let identity = match ReplicaFile::read(self.files.disk().as_ref(), log_path) {
            // It isn't ours, like the `lost+found` of a file system.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => None,
            identity => identity.map_err(failed)?,
        };
        // A copy under another name isn't the replica.
        let is_here = |identity: &ReplicaFile| {
            replica_dir::path_of(&self.path, &identity.topic, identity.partition) == log_path
        };
        let known =
            identity.filter(is_here).and_then(|identity| Some((identity.replica()?.topic_id, identity)));
        let Some((topic_id, identity)) = known.filter(|(_, identity)| {
            identity.replica().is_some_and(|replica| !self.logs.contains_key(&replica))
        }) else {
            return self.keep_unidentified(log_path);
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
        segments.iter().for_each(|segment| segment.set_times(None, Timestamp::NONE, false));
        let start = segments.first().map_or(Offset::ZERO, |first| first.base);
        let since =
            replay_fence::read(self.files.disk().as_ref(), log_path).map_err(failed)?.unwrap_or_default();
        let mut log = Recovering::new(id, log_path.to_owned(), segments, start, since);
        log.adopt(self.now)?;
        self.kept = true;
        self.insert(log);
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
        let moved = disk.create_dir_all(&parent).and_then(|()| disk.rename(log_path, &to));
        moved
            .and_then(|()| [&parent, &strays, &self.path].into_iter().try_for_each(|dir| disk.sync_dir(dir)))
            .map_err(|error| LogError::io("set aside", log_path, error))?;
        tracing::error!(dir = %to.display(), "the checkpoint and replica.json of a replica are lost: it is set aside, and deleted in seven days");
        Ok(())
    }

    /// Replays a part of the journal.
    pub(super) fn replay(&mut self, replayed: Replayed) {
        match replayed {
            Replayed::Corruption { path, position } => {
                tracing::error!(path = %path.display(), position, "the journal is corrupt; recovering from the segments, whose logs may lack their last records");
                self.failure = self.failure.take().or(self.lose_entries().err());
            }
            Replayed::Group { entries, end } => {
                self.changed = true;
                for bytes in entries {
                    let Some((replica, change)) = entry::decode(&bytes) else {
                        tracing::error!(
                            "skipping a journal entry of an unknown kind; treating the journal as corrupt"
                        );
                        self.failure = self.failure.take().or(self.lose_entries().err());
                        continue;
                    };
                    if !self.is_applied(replica, &change, end) {
                        self.redo(replica, change);
                    }
                }
            }
        }
    }

    /// Whether the files and the known state have the effect of an entry in the group that ends at `lsn`.
    fn is_applied(&self, replica: Replica, change: &Change, lsn: Lsn) -> bool {
        let is_fenced = lsn <= self.fence;
        match (self.logs.get(&replica), change) {
            (Some(log), _) if log.since >= lsn => true,
            // A scan of the directories can't show these.
            (_, Change::LogStart(_) | Change::Delete) => false,
            (Some(log), _) => is_fenced && log.is_adopted,
            // The directory belongs to a later topic of this name.
            (None, Change::Create(topic)) if is_fenced => {
                let dir = replica_dir::path_of(&self.path, topic, replica.partition);
                self.owners.get(&dir).and_then(|owner| self.logs.get(owner)).is_some_and(|log| log.is_adopted)
            }
            (None, _) => false,
        }
    }

    fn redo(&mut self, replica: Replica, change: Change) {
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
        let now = self.now;
        let files = Arc::clone(&self.files);
        // An unknown log was deleted later, or its directory was lost with its creation.
        let Some(log) = self.logs.get_mut(&replica) else { return };
        if log.failure.is_some() {
            log.is_incomplete = true;
            return;
        }
        if log.has_diverged && !matches!(change, Change::LogStart(_)) {
            return;
        }
        let done = match change {
            Change::Append { segment, position, batch } => {
                log.append(&files, (segment, position), &batch, now)
            }
            Change::Reference { segment, position, header, time } => {
                log.reference((segment, position), header, time, now)
            }
            Change::Fragment { segment, position, bytes } => {
                log.fragment(&files, (segment, position), &bytes)
            }
            Change::Truncate { end, segment, position } => log.truncate(end, (segment, position), now),
            Change::LogStart(offset) => log.start_at(offset, now),
            Change::Create(_) | Change::Delete => Ok(()),
        };
        if let Err(error) = done {
            tracing::error!(%error, log = %log.id, "journal replay failed for a log; skipping its remaining entries");
            (log.failure, log.is_incomplete) = (Some(error), true);
        }
    }

    fn create(&mut self, replica: Replica, topic: &str) {
        if self.logs.contains_key(&replica) {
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
        if let Some(older) = self.owners.get(&dir) {
            self.logs.remove(older);
        }
        let mut segments = Vec::new();
        let disk = self.files.disk().as_ref();
        let found = ReplicaFile::read(disk, &dir).ok().flatten();
        let is_mine = found.and_then(|identity| identity.replica()) == Some(replica);
        let made = if is_mine {
            open_segments(&self.files, &dir).map(|found| segments = found)
        } else {
            replica_dir::clear(disk, &dir, |other| self.logs.contains_key(other))
                .and_then(|_| replica_dir::create(disk, &self.path, &id).map(|_| ()))
        };
        // Only where the checkpoint was removed by hand.
        let since = replay_fence::read(disk, &dir).ok().flatten().unwrap_or_default();
        let failure = made.err().map(|error| LogError::io("make", &dir, error));
        self.insert(Recovering { failure, ..Recovering::new(id, dir, segments, Offset::ZERO, since) });
    }

    fn insert(&mut self, log: Recovering) {
        self.owners.insert(log.dir.clone(), log.id.replica());
        self.logs.insert(log.id.replica(), log);
    }

    /// Examines what follows the flushed ends, and returns the logs.
    ///
    /// # Errors
    /// The disk's, including `Full` if it couldn't take the journal's entries, which must not be released
    /// then.
    pub(super) fn finish(mut self, commit: &Arc<Commit>) -> Result<Recovered, LogError> {
        if let Some(failure) = self.failure.take() {
            return Err(failure);
        }
        if !self.has_checkpoint {
            // A creation is in the journal before its directory is created, so the journal has lost these.
            let known = self.logs.len();
            for log_path in std::mem::take(&mut self.undescribed) {
                if !self.owners.contains_key(&log_path) {
                    self.adopt(&log_path)?;
                }
            }
            if self.logs.len() > known {
                self.lose_entries()?;
            }
        }
        let mut logs = BTreeMap::new();
        for (replica, mut log) in std::mem::take(&mut self.logs) {
            match log.failure.take() {
                Some(error @ (LogError::Full { .. } | LogError::Io { .. })) if log.is_incomplete => {
                    return Err(error);
                }
                // Its directory can't be created, and it had no records: it is created again on demand.
                Some(LogError::Full { .. } | LogError::Io { .. }) => continue,
                Some(error) => return Err(error),
                None => {}
            }
            // The name of a later segment, or its removal, is yet to be synced.
            if log
                .segments
                .last()
                .is_some_and(|last| last.len() == 0 || (last.base, last.len()) != log.location)
            {
                self.untouched.remove(&replica);
            }
            let end = log.end;
            if log.finish(&self.files, self.now)? {
                self.changed = true;
                self.untouched.remove(&replica);
            }
            self.kept |= log.end != end || log.integrity.certain_end.is_some();
            if let Some(segment) = log.segments.iter().find(|segment| segment.lost_from().is_some()) {
                return Err(LogError::Full { path: segment.path().to_owned() });
            }
            logs.insert(replica, log.into_log(&self.files, commit));
        }
        if self.has_lost_entries {
            // The next checkpoint must name a position that the journal has.
            commit.changes(Vec::new())?;
        }
        let Self { untouched, changed, kept, .. } = self;
        Ok(Recovered { logs, untouched, changed: changed || kept, needs_checkpoint: kept })
    }
}
