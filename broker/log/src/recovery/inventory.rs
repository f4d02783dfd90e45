//! Lists the replicas in a stopped broker's log directory as recovery would find them, without changing any
//! log.
//!
//! A replica's offsets come from the checkpoint, the journal after the checkpoint, and the batches that
//! follow in the segments. For a replica that the checkpoint doesn't describe, such as one that is kept in
//! `stray/` without being served, the last segment is read.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use loggos_protocol::batch::BatchHeader;
use loggos_protocol::ids::{LeaderEpoch, Offset, PartitionId, ProducerId, TopicName};
use loggos_storage::disk::{Disk, OpenMode};
use loggos_storage::journal::{Journal, JournalError, JournalOptions, Lsn, Replayed};
use serde::{Deserialize, Serialize};

use crate::checkpoint::{Checkpoint, LogCheckpoint};
use crate::epochs::LeaderEpochCache;
use crate::files::open_files::OpenFiles;
use crate::files::replay_fence;
use crate::flush::journal_entry::{self, LogChange, ReplicaIncarnation};
use crate::recovery::SUSPECT_FILE;
use crate::replica_dir::{self, ReplicaFile};
use crate::segment::{LOG_SUFFIX, Segment, SegmentScanner, is_corruption, swap};
use crate::{LogError, producer_store};

/// The cluster allocates producer ids below this value, through its metadata store. Higher ids are drawn at
/// random by their producers.
const ALLOCATED_PRODUCER_IDS: ProducerId = ProducerId::new(1 << 53);
/// The names that the journal can have in a log directory, either as a directory or as a file that points to
/// one elsewhere. The second name counts only if a move of the journal has already removed the first.
const JOURNAL_NAMES: [&str; 2] = ["journal", "journal.moving-in"];
const LINK_BYTES_MAX: u64 = 64 << 10;
const OPEN_FILES_MAX: usize = 16;

/// The replicas in a stopped broker's log directory.
#[derive(Debug, Default)]
pub struct LogDirInventory {
    pub replicas: Vec<FoundReplica>,
    /// The directories that have records, but no file that gives their topic id.
    pub unidentified: Vec<PathBuf>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FoundReplica {
    pub topic: TopicName,
    pub topic_id: String,
    pub partition: PartitionId,
    /// A number that tells the logs of one partition apart. It is higher for a replica that was created
    /// later.
    pub incarnation: u64,
    pub start: Offset,
    pub end: Offset,
    /// The leader epoch of the last record, if there is one.
    pub last_epoch: Option<LeaderEpoch>,
    /// The highest leader epoch that the replica knows, with or without records.
    pub highest_epoch: LeaderEpoch,
    /// The highest producer id in the replica among the ids that the cluster allocates. Ids that producers
    /// have drawn at random don't count.
    pub highest_producer_id: ProducerId,
    /// Whether the replica is only kept on disk (a stray), and is not one of the logs that the directory
    /// serves.
    pub is_stray: bool,
    /// Whether the replica may lack records before `end`, or may have lost later records.
    pub is_corrupt: bool,
    /// Whether the checkpoint shows that the log was compacted.
    pub is_compacted: bool,
}

/// Lists the replicas in `log_dir`. `journal_dir` is needed only if the journal's volume has a new path.
///
/// # Errors
/// `JournalMissing`, `NewerFormat`, and `Io`, with `WouldBlock` inside if a process holds the directory.
pub fn read(
    disk: &Arc<dyn Disk>,
    log_dir: &Path,
    journal_dir: Option<&Path>,
) -> Result<LogDirInventory, LogError> {
    let failed = |error: io::Error| LogError::io("read", log_dir, error);
    let _lock = disk.lock(&log_dir.join("lock")).map_err(|error| LogError::io("lock", log_dir, error))?;

    let journal = find_journal(disk.as_ref(), log_dir, journal_dir)?;
    let fence = match &journal {
        Some(journal) => replay_fence::read(disk.as_ref(), journal).map_err(failed)?,
        None => None,
    };
    let mut checkpoint = match Checkpoint::read(disk.as_ref(), log_dir) {
        Ok(found) => found,
        Err(error) if is_corruption(&error) => None,
        Err(error) => return Err(failed(error)),
    };

    // `fence` is the position of the last checkpoint, as recorded beside the journal. If the checkpoint file
    // is older, the log directory is an old copy, so use neither that file nor the journal. The journal's
    // entries are for a later state, and would make the old copy look complete.
    let is_journal_ahead = checkpoint.take_if(|checkpoint| Some(checkpoint.lsn) < fence).is_some();

    // Choose where the replay starts. Each checkpoint also leaves a `fence` file beside the journal. If both
    // are missing, no checkpoint was ever written, and the replay starts at the beginning. If only the
    // checkpoint is missing, the position is unknown.
    let from = match &checkpoint {
        Some(checkpoint) => Some(checkpoint.lsn),
        None if fence.is_none() => Some(Lsn::default()),
        None => None,
    };
    let was_suspect = disk.exists(&log_dir.join(SUSPECT_FILE)).map_err(failed)?;
    let mut reader = InventoryReader {
        files: OpenFiles::new(Arc::clone(disk), log_dir, OPEN_FILES_MAX, 0),
        log_dir,
        logs: BTreeMap::new(),
        unidentified: Vec::new(),
        is_suspect: was_suspect || from.is_none() || journal.is_none(),
    };

    let has_checkpoint = checkpoint.is_some();
    if let Some(checkpoint) = checkpoint {
        reader.add_described(checkpoint.logs)?;
    }
    reader.add_undescribed(has_checkpoint)?;
    if let Some(journal) = &journal
        && !is_journal_ahead
    {
        reader.replay(journal, from, fence.unwrap_or_default())?;
    }
    reader.finish()
}

/// The fields that are needed from `<log dir>/journal` when that is a file which points to a journal under
/// `--journal-dir`.
#[derive(Deserialize)]
struct JournalLinkTarget {
    journal_dir: PathBuf,
    id: u64,
}

/// The directory of the journal's files; `None` if the log directory has no journal.
fn find_journal(
    disk: &dyn Disk,
    log_dir: &Path,
    journal_dir: Option<&Path>,
) -> Result<Option<PathBuf>, LogError> {
    let entries = disk.list(log_dir).map_err(|error| LogError::io("list", log_dir, error))?;
    let named = JOURNAL_NAMES.iter().find_map(|name| entries.iter().find(|entry| entry.name == *name));
    let Some(entry) = named else { return Ok(None) };

    // Test for a directory by listing it, because a symbolic link to a directory doesn't have `is_dir` set.
    let path = log_dir.join(&entry.name);
    if disk.list(&path).is_ok() {
        return Ok(Some(path));
    }

    let failed = |error: io::Error| LogError::io("read", &path, error);
    let file = disk.open(&path, OpenMode { read_only: true, ..OpenMode::default() }).map_err(failed)?;
    let mut bytes = vec![0; file.len().map_err(failed)?.min(LINK_BYTES_MAX) as usize];
    file.read_exact_at(&mut bytes, 0).map_err(failed)?;
    let Ok(link) = serde_json::from_slice::<JournalLinkTarget>(&bytes) else {
        return Err(LogError::Corrupt { path, position: 0 });
    };

    let name = format!("journal-{}", link.id);
    let stored = link.journal_dir.join(&name);
    let mut targets = [Some(stored.clone()), journal_dir.map(|dir| dir.join(&name))].into_iter().flatten();
    match targets.find(|target| disk.list(target).is_ok_and(|files| !files.is_empty())) {
        Some(target) => Ok(Some(target)),
        None => Err(LogError::JournalMissing { log_dir: log_dir.to_owned(), path: stored }),
    }
}

/// Collects the replicas of a stopped log directory from its checkpoint, journal and segments.
struct InventoryReader<'a> {
    files: Arc<OpenFiles>,
    log_dir: &'a Path,
    /// The replicas that lie directly in the log directory, and not in its subdirectory `stray/`.
    logs: BTreeMap<ReplicaIncarnation, TrackedReplica>,
    unidentified: Vec<PathBuf>,
    /// Whether the checkpoint or journal entries may be lost.
    is_suspect: bool,
}

impl InventoryReader<'_> {
    fn disk(&self) -> &dyn Disk {
        self.files.disk().as_ref()
    }

    fn add_described(&mut self, records: Vec<LogCheckpoint>) -> Result<(), LogError> {
        // Skip the replicas that were moved to `stray/`. The checkpoint still lists such a replica if a crash
        // came right after the move.
        let moved = replica_dir::moved_to_strays(self.disk(), self.log_dir);
        for record in records {
            let Some(id) = record.id() else { continue };
            if moved.contains(&id.replica()) {
                continue;
            }

            let dir = replica_dir::path_of(self.log_dir, &record.topic, record.partition);
            let mut log = TrackedReplica::new(id.replica(), &record.topic, dir);
            log.load(self.disk(), record)?;
            self.logs.insert(id.replica(), log);
        }
        Ok(())
    }

    /// Adds the replica directories that the checkpoint doesn't list. If there is a checkpoint, those
    /// replicas count as strays (kept but not served), unless the journal later turns out to have their
    /// creation.
    fn add_undescribed(&mut self, has_checkpoint: bool) -> Result<(), LogError> {
        let described = BTreeSet::from_iter(self.logs.values().map(|log| log.dir.clone()));
        let entries = self.disk().list(self.log_dir);
        for entry in entries.map_err(|error| LogError::io("list", self.log_dir, error))? {
            let dir = self.log_dir.join(&entry.name);
            if !entry.is_dir || described.contains(&dir) {
                continue;
            }
            if let Some((replica, mut log)) = self.read_directory(dir)? {
                log.found.is_stray = has_checkpoint;
                self.logs.insert(replica, log);
            }
        }
        Ok(())
    }

    /// Reads the replica in `dir` from its files alone. `None` if the directory doesn't hold a replica.
    fn read_directory(
        &mut self,
        dir: PathBuf,
    ) -> Result<Option<(ReplicaIncarnation, TrackedReplica)>, LogError> {
        if replica_dir::is_marked_deleted(self.disk(), &dir) {
            return Ok(None);
        }

        let identity = match ReplicaFile::read(self.disk(), &dir) {
            // Skip a directory that this process may not read. It doesn't belong to Loggos: an example is a
            // file system's `lost+found`.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => None,
            read => read.map_err(|error| LogError::io("read", &dir, error))?,
        };
        let Some((replica, identity)) = identity.and_then(|identity| Some((identity.replica()?, identity)))
        else {
            let has_records = || replica_dir::record_bytes(self.disk(), &dir).is_ok_and(|bytes| bytes > 0);
            if replica_dir::is_named_like_replica(&dir) && has_records() {
                self.unidentified.push(dir);
            }
            return Ok(None);
        };

        // Skip a directory whose name doesn't match the topic and partition in its `replica.json`. It is only
        // an operator's copy of the replica.
        if !dir.ends_with(format!("{}-{}", identity.topic, identity.partition)) {
            return Ok(None);
        }

        let mut log = TrackedReplica::new(replica, &identity.topic, dir);
        log.scan_last_segment(&self.files).map_err(|error| LogError::io("scan", &log.dir, error))?;
        Ok(Some((replica, log)))
    }

    /// Applies the journal's entries after position `from` to the replicas' offsets in memory. Entries up to
    /// `fence`, the position of the last checkpoint, are skipped, because the segments already reflect them.
    fn replay(&mut self, journal: &Path, from: Option<Lsn>, fence: Lsn) -> Result<(), LogError> {
        let disk = Arc::clone(self.files.disk());
        let options = JournalOptions { direct: false, ..JournalOptions::default() };
        let mut is_newer = false;

        // A successful `replay` returns a closure that would reopen the journal for writing. That closure is
        // dropped below, so the journal is only read.
        let replayed = Journal::replay(disk, journal, options, from, &mut |replayed| match replayed {
            Replayed::Corruption { .. } => self.is_suspect = true,
            Replayed::Group { end, .. } if end <= fence => {}
            Replayed::Group { end, entries } => {
                for bytes in entries {
                    is_newer |= journal_entry::is_newer(&bytes);
                    match journal_entry::decode(&bytes) {
                        Some((replica, change)) => self.apply(replica, change, end),
                        None => self.is_suspect = true,
                    }
                }
            }
        });
        match replayed.map(drop) {
            Err(JournalError::Id { .. }) => self.is_suspect = true,
            other => other?,
        }

        if is_newer {
            return Err(LogError::NewerFormat { path: journal.to_owned() });
        }
        Ok(())
    }

    /// Applies one journal entry to the replica's state in memory. `lsn` is the journal position at the end
    /// of the write that contained the entry.
    fn apply(&mut self, replica: ReplicaIncarnation, change: LogChange, lsn: Lsn) {
        match change {
            LogChange::Create(topic) => {
                let dir = replica_dir::path_of(self.log_dir, &topic, replica.partition);
                let log =
                    self.logs.entry(replica).or_insert_with(|| TrackedReplica::new(replica, &topic, dir));
                log.found.is_stray = false;
            }
            LogChange::Delete => {
                self.logs.remove(&replica);
            }
            change => {
                if let Some(log) = self.logs.get_mut(&replica)
                    && log.since < lsn
                {
                    log.apply(change);
                }
            }
        }
    }

    fn finish(mut self) -> Result<LogDirInventory, LogError> {
        let mut replicas = Vec::new();
        for mut log in std::mem::take(&mut self.logs).into_values() {
            log.found.is_corrupt |= self.is_suspect;
            let skips_corruption = log.found.is_corrupt;
            log.scan(&self.files, skips_corruption).map_err(|error| LogError::io("scan", &log.dir, error))?;
            replicas.push(log.finish());
        }

        for dir in replica_dir::strays(self.disk(), self.log_dir) {
            if let Some((_, log)) = self.read_directory(dir)? {
                replicas.push(FoundReplica { is_stray: true, ..log.finish() });
            }
        }
        Ok(LogDirInventory { replicas, unidentified: self.unidentified })
    }
}

/// A replica whose log end is being followed through the checkpoint, the journal and the segments.
struct TrackedReplica {
    found: FoundReplica,
    dir: PathBuf,
    epochs: LeaderEpochCache,
    /// Where the log ends on disk: the base offset of the segment, and the byte position in it.
    location: (Offset, u64),
    /// The journal position up to which this replica's state already reflects the journal's entries.
    since: Lsn,
}

impl TrackedReplica {
    fn new(replica: ReplicaIncarnation, topic: &str, dir: PathBuf) -> Self {
        let found = FoundReplica {
            topic: TopicName::new(topic),
            topic_id: replica.topic_id.to_string(),
            partition: replica.partition,
            incarnation: replica.incarnation,
            start: Offset::ZERO,
            end: Offset::ZERO,
            last_epoch: None,
            highest_epoch: LeaderEpoch::NONE,
            highest_producer_id: ProducerId::NONE,
            is_stray: false,
            is_corrupt: false,
            is_compacted: false,
        };
        Self {
            found,
            dir,
            epochs: LeaderEpochCache::default(),
            location: (Offset::ZERO, 0),
            since: Lsn::default(),
        }
    }

    /// Sets this replica's offsets, epochs and producer ids from `record`, its entry in the checkpoint file.
    fn load(&mut self, disk: &dyn Disk, record: LogCheckpoint) -> Result<(), LogError> {
        self.found.start = record.start;
        self.found.end = record.end;
        self.found.is_corrupt = !record.integrity.is_sound();
        self.found.is_compacted = record.compaction.first_dirty > Offset::ZERO;
        self.location = (record.active, record.active_len);
        self.since = record.since;
        self.epochs = LeaderEpochCache::new(record.epochs);
        self.found.highest_epoch = self.epochs.latest().unwrap_or(LeaderEpoch::NONE);

        for (id, _) in &record.producers {
            self.note_producer(*id);
        }
        if let Some(snapshot) = record.producer_snapshot {
            let producers = producer_store::load(disk, &self.dir, snapshot)?;
            for (id, _) in producers.states() {
                self.note_producer(*id);
            }
        }

        // Compare with the segment files, so that the checkpoint doesn't make a replica without files look
        // complete.
        let segments = self.segments(disk).map_err(|error| LogError::io("list", &self.dir, error))?;
        let active_len = segments.iter().find(|(base, _)| *base == record.active).map_or(0, |(_, len)| *len);
        self.found.is_corrupt |= record.start < record.end && active_len < record.active_len;
        if segments.is_empty() {
            self.found.is_corrupt |= record.start < record.end;
            self.found.end = record.start;
        }
        Ok(())
    }

    fn apply(&mut self, change: LogChange) {
        match change {
            LogChange::Append { segment, position, batch } => match BatchHeader::decode(&batch) {
                Ok(header) if header.next_offset() > self.found.end => self.note(&header, segment, position),
                Ok(_) => {}
                Err(_) => self.found.is_corrupt = true,
            },
            LogChange::Reference { segment, position, header, .. }
                if header.next_offset() > self.found.end =>
            {
                self.note(&header, segment, position);
            }
            LogChange::Truncate { end, segment, position } if end <= self.found.end => {
                self.found.start = self.found.start.min(end);
                self.found.end = end;
                self.location = (segment, position);
                self.epochs.truncate(end);
            }
            LogChange::LogStart(offset) => {
                self.found.start = self.found.start.max(offset);
                if offset > self.found.end {
                    self.found.end = offset;
                    self.location = (offset, 0);
                }
            }
            _ => {}
        }
    }

    /// Advances the log end past a batch, which lies at byte `position` in the segment with this `base`
    /// offset.
    fn note(&mut self, header: &BatchHeader, base: Offset, position: u64) {
        self.epochs.appended(header);
        self.note_producer(header.producer_id);
        self.found.highest_epoch = self.found.highest_epoch.max(header.leader_epoch);
        self.found.end = header.next_offset();
        self.location = (base, position.saturating_add(header.total_len() as u64));
    }

    fn note_producer(&mut self, id: ProducerId) {
        if id < ALLOCATED_PRODUCER_IDS {
            self.found.highest_producer_id = self.found.highest_producer_id.max(id);
        }
    }

    /// The base offsets and lengths of the segments, in order.
    fn segments(&self, disk: &dyn Disk) -> io::Result<Vec<(Offset, u64)>> {
        let entries = match disk.list(&self.dir) {
            // Treat a missing directory as empty. A power cut may have lost a new replica's directory, whose
            // records are still in the journal.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            listed => listed?,
        };
        Ok(entries
            .iter()
            .filter_map(|entry| Some((swap::base_of(&entry.name, LOG_SUFFIX)?, entry.len)))
            .collect())
    }

    /// Finds the offsets of a replica of which only the segments are known.
    fn scan_last_segment(&mut self, files: &Arc<OpenFiles>) -> io::Result<()> {
        let segments = self.segments(files.disk().as_ref())?;
        let start = segments.first().map_or(Offset::ZERO, |(base, _)| *base);
        let last = segments.iter().rfind(|(_, len)| *len > 0).map_or(start, |(base, _)| *base);

        self.found.start = start;
        self.found.end = last;
        self.location = (last, 0);
        self.scan(files, true)
    }

    /// Advances the log end over the intact batches that follow it in the segments. Bytes that aren't the
    /// next intact batch count as a torn write, and end the scan. With `skips_corruption`, the scan searches
    /// on for intact batches instead, as recovery does if journal entries may be lost.
    fn scan(&mut self, files: &Arc<OpenFiles>, skips_corruption: bool) -> io::Result<()> {
        for (base, len) in self.segments(files.disk().as_ref())? {
            if base < self.location.0 {
                continue;
            }
            if base > self.location.0 {
                if base != self.found.end && !skips_corruption {
                    break;
                }
                // Move the log end up to this segment's base offset, since the file name proves that all
                // earlier offsets were assigned. A gap before the segment means that records are lost.
                self.found.is_corrupt |= base != self.found.end;
                self.found.end = self.found.end.max(base);
                self.location = (base, 0);
            }

            let segment = Segment::bare(files, &self.dir, base, len);
            let mut scanner = SegmentScanner::new(&segment, len);
            while self.location.1 < len {
                let position = self.location.1;
                let next = if skips_corruption {
                    scanner.next_intact(position, self.found.end..Offset::new(i64::MAX))?
                } else {
                    let batch = scanner.batch_at(position)?;
                    batch
                        .filter(|batch| batch.header.base_offset == self.found.end)
                        .map(|one| (position, one))
                };
                let Some((at, batch)) = next else { break };

                self.found.is_corrupt |= at > position;
                self.note(&batch.header, base, at);
            }
        }
        Ok(())
    }

    fn finish(self) -> FoundReplica {
        let has_records = self.found.start < self.found.end;
        let last_epoch = if has_records { self.epochs.of(self.found.end.plus(-1)) } else { None };
        FoundReplica { last_epoch, ..self.found }
    }
}

#[cfg(test)]
mod tests {
    use loggos_disk_sim::{Faults, SimDisk};
    use loggos_protocol::batch::{BatchBuilder, BatchOptions, RecordView};
    use loggos_protocol::ids::{Timestamp, TopicId};

    use super::*;
    use crate::{DeletionReason, Log, LogDir, LogDirOptions, TopicConfig};

    const LOG_DIR: &str = "/data";

    fn open(disk: &SimDisk, journal_dir: Option<&Path>) -> LogDir {
        let options = LogDirOptions { inline: true, ..LogDirOptions::default() };
        let disk = Arc::new(disk.clone());
        LogDir::open_with_journal(disk, Path::new(LOG_DIR), journal_dir, options, || Timestamp::new(1))
            .expect("opens")
    }

    fn create(dir: &LogDir, id: u8, name: &str) -> Arc<Log> {
        let requested = [(TopicId::from_bytes([id; 16]), TopicName::new(name), PartitionId::new(0))];
        dir.create(&requested, &TopicConfig::default()).expect("created").remove(0)
    }

    fn append(log: &Log, epoch: i32) {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        builder.push(&RecordView {
            key: None,
            value: Some(b"v"),
            headers: &[],
            timestamp: Timestamp::new(1),
        });
        log.append_as_leader(builder.build(), LeaderEpoch::new(epoch), Timestamp::new(1)).expect("appended");
    }

    /// Each replica's topic, log end offset and last leader epoch, and whether it is a stray (kept but not
    /// served).
    fn listed(disk: &SimDisk) -> Vec<(String, i64, Option<i32>, bool)> {
        let disk: Arc<dyn Disk> = Arc::new(disk.clone());
        let replicas = read(&disk, Path::new(LOG_DIR), None).expect("readable").replicas;
        let described = replicas.iter().map(|one| {
            (one.topic.to_string(), one.end.raw(), one.last_epoch.map(LeaderEpoch::raw), one.is_stray)
        });
        described.collect()
    }

    #[test]
    fn after_a_power_cut_it_lists_what_a_start_recovers() {
        for seed in 0..10 {
            let journal_dir = if seed % 2 == 0 { Some(Path::new("/fast")) } else { None };
            let disk = SimDisk::new(seed, Faults::default());
            let dir = open(&disk, journal_dir);
            let old = create(&dir, 1, "old");
            append(&old, 3);
            dir.checkpoint().expect("written");
            append(&old, 4);
            append(&create(&dir, 2, "new"), 0);
            dir.delete(&[create(&dir, 3, "deleted")], DeletionReason::TopicDeleted).expect("deleted");

            let disk = disk.after_crash(seed, Faults::default());
            let files = disk.files();
            let found = listed(&disk);
            assert_eq!(found, [("old".to_owned(), 2, Some(4), false), ("new".to_owned(), 1, Some(0), false)]);
            let is_segment = |(path, _): &&(PathBuf, usize)| path.to_string_lossy().ends_with(LOG_SUFFIX);
            assert!(disk.files().iter().filter(is_segment).eq(files.iter().filter(is_segment)));

            let recovered =
                Vec::from_iter(open(&disk, journal_dir).logs().iter().map(|log| log.log_end().raw()));
            assert_eq!(recovered, [2, 1], "seed {seed}");
        }
    }

    #[test]
    fn strays_and_logs_without_a_checkpoint_are_read_from_their_segments() {
        let disk = SimDisk::new(0, Faults::default());
        let dir = open(&disk, None);
        append(&create(&dir, 1, "kept"), 2);
        append(&create(&dir, 2, "stray"), 7);
        drop(dir);

        let disk = disk.after_kill();
        disk.create_dir_all(Path::new("/data/stray/1")).expect("a directory");
        disk.rename(Path::new("/data/stray-0"), Path::new("/data/stray/1/stray-0")).expect("moved");
        let expected = [("kept".to_owned(), 1, Some(2), false), ("stray".to_owned(), 1, Some(7), true)];
        assert_eq!(listed(&disk), expected);

        disk.rot(Path::new("/data/checkpoint"), 3);
        assert_eq!(listed(&disk), expected);
    }
}
