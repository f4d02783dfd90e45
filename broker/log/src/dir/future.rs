//! Future logs: the copies through which replicas move here from another log directory (decision 0078).
//!
//! A future log copies its source's segments batch for batch, and at the end takes over the source's
//! checkpoint record and producer state. So the copy also keeps what no batch shows: the progress of
//! compaction, and the producers and transactions whose records are only in tiered storage.
//!
//! | Step | A start after a crash finds |
//! |---|---|
//! | Copy into `future/<name>/<name>/` | A partial copy, which it removes |
//! | Freeze the source, complete the copy, and rename it to `<name>/` | A directory that no log owns, named by `future/<name>/`; it removes both |
//! | Write a checkpoint with the new log | Two logs that both have every flushed record |
//! | Delete the source, and only then append to the new log | The new log |
//!
//! `future/<name>/` is the move's *marker*. The marker outlasts the rename, and shows that a `<name>/` which
//! no log owns is only a copy. A copy whose source is gone or corrupt is moved to `stray/` instead of being
//! removed.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use loggos_protocol::ids::{Offset, PartitionId, Timestamp, TopicId};

use super::{LogDir, LogDirState};
use crate::checkpoint::LogCheckpoint;
use crate::files::removal::{self, DeletionReason};
use crate::replica_dir::{self, ReplicaFile};
use crate::segment::{BatchToAppend, Segment, SegmentScanner, WriteMode};
use crate::segment_list::corrupt;
use crate::{Log, LogError, LogId, recovery};

const FUTURE: &str = "future";
/// A segment's copy is synced after this many bytes. One long sync at the end would delay the journal's
/// writes, and prolong the time in which the source log takes no appends.
const UNSYNCED_BYTES_MAX: u64 = 8 << 20;

/// A partial copy of a log from another log directory. Every method waits for the disks. After an error, the
/// copy can only be discarded.
pub struct FutureLog {
    target: Arc<LogDirState>,
    source: Arc<Log>,
    id: LogId,
    dir: PathBuf,
    segments: BTreeMap<Offset, SegmentCopy>,
    /// The source log's truncation counter from before `segments` were copied. If the counter has changed
    /// since, the source was truncated, and the copied segments are outdated.
    truncated_at: u64,
    /// The offset after the batch that was copied last.
    end: Offset,
    /// Whether this future log has frozen the source log, which blocks its appends. If a move is redirected
    /// to another log directory, it has two future logs for a while, and only the one that froze the source
    /// may unfreeze it.
    has_frozen_source: bool,
}

/// The result of moving a replica between log directories: the new, durable log. It has every batch of the
/// source log, which takes no more appends.
#[derive(Clone)]
pub struct CompleteCopy {
    pub log: Arc<Log>,
    /// The justification that the caller passes to `LogDir::delete` to delete the source log.
    pub evidence: DeletionReason,
}

struct SegmentCopy {
    original: Arc<Segment>,
    copy: Segment,
    is_sealed: bool,
}

impl LogDir {
    /// Begins a copy of a log of another directory. Waits for the disk.
    pub fn create_future(&self, source: &Arc<Log>) -> Result<FutureLog, LogError> {
        let inner = &self.inner;
        inner.commit.check_space()?;

        // Give the copy a higher incarnation (the number that tells a partition's logs apart) than the
        // source. If a restored disk snapshot brings the deleted source back, the copy is then known to be
        // the newer log.
        let incarnation = {
            let mut newest = inner.structure.lock();
            let now = (inner.clock)().raw().unsigned_abs();
            *newest = (*newest).max(now).max(source.id().incarnation) + 1;
            *newest
        };
        let id = LogId { incarnation, ..source.id().clone() };

        let marker = inner.marker_of(&id);
        let create = || {
            inner.remove_future(&marker, is_intact(source))?;
            inner.disk.create_dir_durably(&marker)?;
            replica_dir::create(inner.disk.as_ref(), &marker, &id)
        };
        Ok(FutureLog {
            dir: create().map_err(|error| LogError::io("make", &marker, error))?,
            target: Arc::clone(inner),
            source: Arc::clone(source),
            id,
            segments: BTreeMap::new(),
            truncated_at: source.compaction.truncated_at(),
            end: source.log_start(),
            has_frozen_source: false,
        })
    }

    /// Removes the future logs that an earlier process has left, and returns the partitions that were still
    /// being copied. If `has_intact_source` doesn't find a copy's source in another log directory, the copy
    /// may be all that is left, and is kept in `stray/` instead. Waits for the disk.
    pub fn discard_futures(
        &self,
        has_intact_source: impl Fn(TopicId, PartitionId) -> bool,
    ) -> Result<Vec<(TopicId, PartitionId)>, LogError> {
        let disk = self.inner.disk.as_ref();
        let all = self.path().join(FUTURE);
        let entries = match disk.list(&all) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            listed => listed.map_err(|error| LogError::io("list", &all, error))?,
        };

        let mut unfinished = Vec::new();
        for entry in entries.iter().filter(|entry| entry.is_dir) {
            let marker = all.join(&entry.name);
            let replica = [marker.as_path(), self.path()]
                .into_iter()
                .find_map(|parent| ReplicaFile::read(disk, &parent.join(&entry.name)).ok()??.replica());
            unfinished.extend(replica.map(|replica| (replica.topic_id, replica.partition)));

            let is_source_intact = replica.is_some_and(|one| has_intact_source(one.topic_id, one.partition));
            let removed = self.inner.remove_future(&marker, is_source_intact);
            removed.map_err(|error| LogError::io("remove", &marker, error))?;
        }
        Ok(unfinished)
    }
}

impl LogDirState {
    fn marker_of(&self, id: &LogId) -> PathBuf {
        replica_dir::path_of(&self.path.join(FUTURE), id.topic.as_str(), id.partition)
    }

    /// Removes the future log whose working directory is `marker` (`future/<topic>-<partition>/`), even if
    /// the copy was already renamed to its final path, unless it has become a log of this log directory.
    ///
    /// That is safe if `is_source_intact`: the source has all the records, and is deleted only after a
    /// checkpoint lists its copy. Otherwise the copy is kept in `stray/`.
    fn remove_future(&self, marker: &Path, is_source_intact: bool) -> io::Result<()> {
        let disk = self.disk.as_ref();
        if !disk.exists(marker)? {
            return Ok(());
        }

        let name = marker.file_name().unwrap_or_default();
        let structure = self.structure.lock();
        let renamed = self.path.join(name);
        let replica = ReplicaFile::read(disk, &renamed)?.and_then(|file| file.replica());
        if replica.is_some_and(|one| !self.is_in_use(&one)) {
            if is_source_intact {
                replica_dir::remove(disk, &renamed, DeletionReason::UnfinishedCopy)?;
                disk.sync_dir(&self.path)?;
                self.note_cleared(&renamed, None);
            } else {
                self.keep_copy(&renamed)?;
            }
        }

        let partial = marker.join(name);
        if !is_source_intact && replica_dir::record_bytes(disk, &partial).is_ok_and(|bytes| bytes > 0) {
            self.keep_copy(&partial)?;
            disk.sync_dir(marker)?;
        }
        drop(structure);

        removal::remove_replica(disk, &partial, DeletionReason::UnfinishedCopy)?;
        removal::remove_replica(disk, marker, DeletionReason::Empty)
    }

    fn keep_copy(&self, copy: &Path) -> io::Result<()> {
        let stray = replica_dir::move_to_strays(self.disk.as_ref(), &self.path, copy, (self.clock)())?;
        tracing::warn!(dir = %stray.display(), "the source of an unfinished move is gone or corrupt: its copy is set aside");
        self.note_cleared(copy, Some(stray));
        Ok(())
    }
}

fn is_intact(source: &Log) -> bool {
    source.failure().is_none() && !source.integrity().is_corrupt()
}

impl FutureLog {
    pub fn size(&self) -> u64 {
        self.segments.values().map(|segment| segment.copy.len()).sum()
    }

    /// How many offsets the copy is behind its source.
    pub fn lag(&self) -> i64 {
        (self.source.log_end().raw() - self.end.raw()).max(0)
    }

    /// Copies about `max_bytes`, and returns the number of bytes copied. A smaller result means that the copy
    /// has caught up.
    pub fn copy(&mut self, max_bytes: usize) -> Result<usize, LogError> {
        self.target.commit.check_space()?;
        let originals = self.remove_outdated()?;

        let mut copied = 0;
        for (at, original) in originals.iter().enumerate() {
            let is_closed = at + 1 < originals.len();
            match self.copy_segment(original, is_closed, max_bytes - copied) {
                Ok(bytes) => copied += bytes,
                // A truncation or retention has changed the source log during the copy, which explains the
                // error. Report that the copy hasn't caught up; the next call drops the outdated segments.
                Err(_) if self.is_truncated() || !self.source.segments.contains(original) => {
                    return Ok(max_bytes);
                }
                Err(error) => {
                    self.source.integrity.report(&error);
                    return Err(error);
                }
            }
            if copied >= max_bytes {
                break;
            }
        }
        Ok(copied)
    }

    fn is_truncated(&self) -> bool {
        self.source.compaction.truncated_at() != self.truncated_at
    }

    /// Removes the copies of segments that were deleted, replaced or truncated. Returns the source's
    /// segments.
    fn remove_outdated(&mut self) -> Result<Vec<Arc<Segment>>, LogError> {
        // A truncation raises the counter `truncated_at` before it changes the files. Taking the writer's
        // lock waits for such a truncation, so that the counter and the segments read below match.
        let writer = self.source.writer.lock();
        let is_truncated = self.is_truncated();
        self.truncated_at = self.source.compaction.truncated_at();
        let originals = self.source.segments.read().clone();
        drop(writer);

        let is_outdated = |base: &Offset, known: &mut SegmentCopy| {
            let at = originals.binary_search_by_key(base, |original| original.base);
            is_truncated || !at.is_ok_and(|at| Arc::ptr_eq(&originals[at], &known.original))
        };
        for (_, SegmentCopy { copy, .. }) in self.segments.extract_if(.., is_outdated) {
            copy.remove(DeletionReason::UnfinishedCopy)
                .map_err(|error| LogError::io("remove", copy.path(), error))?;
        }
        Ok(originals)
    }

    fn copy_segment(
        &mut self,
        original: &Arc<Segment>,
        is_closed: bool,
        max_bytes: usize,
    ) -> Result<usize, LogError> {
        let failed = |error| LogError::io("copy a segment to", &self.dir, error);
        let SegmentCopy { copy, is_sealed, .. } = match self.segments.entry(original.base) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => {
                let copy = Segment::create(&self.target.files, &self.dir, original.base).map_err(failed)?;
                new.insert(SegmentCopy { original: Arc::clone(original), copy, is_sealed: false })
            }
        };
        if *is_sealed {
            return Ok(0);
        }

        let config = self.source.config();
        let now = (self.target.clock)();
        let len = original.len();
        let mut scanner = SegmentScanner::new(original, len);
        let mut copied = 0;
        while copy.len() < len && copied < max_bytes {
            let read =
                scanner.batch_at(copy.len()).map_err(|error| LogError::io("read", original.path(), error));
            let batch = read?.ok_or_else(|| corrupt(original, copy.len()))?;
            let time = batch.greatest_time().unwrap_or(Timestamp::NONE);
            let piece = BatchToAppend {
                batch: &batch,
                mode: WriteMode::Immediate,
                time,
                segment_bytes: config.segment_bytes,
            };
            copy.append(piece, now, config.index_interval_bytes).map_err(failed)?;
            copied += batch.len();
            self.end = batch.header.next_offset();
        }

        if is_closed && copy.len() == len {
            copy.seal().map_err(failed)?;
            *is_sealed = true;
        }
        if *is_sealed || copy.len() - copy.synced_len() >= UNSYNCED_BYTES_MAX {
            copy.sync().map_err(failed)?;
        }
        Ok(copied)
    }

    /// Blocks appends to the source log, copies the rest, and makes the copy a durable log of the target
    /// directory. The caller must delete the source before appending to the new log, or else call
    /// [`FutureLog::discard`].
    pub fn complete(&mut self) -> Result<CompleteCopy, LogError> {
        self.source.core.set_frozen(true);
        self.has_frozen_source = true;

        let record = loop {
            self.copy(usize::MAX)?;
            if let Some(record) = self.record_if_equal()? {
                break record;
            }
        };

        let disk = self.target.disk.as_ref();
        let sync = || {
            for SegmentCopy { copy, .. } in self.segments.values().filter(|segment| !segment.is_sealed) {
                copy.write_out()?;
                copy.sync()?;
            }
            replica_dir::sync_identity(disk, &self.dir, &self.id, || true)?;
            disk.sync_dir(&self.dir)
        };
        sync().map_err(|error| LogError::io("sync", &self.dir, error))?;
        self.segments.clear();

        let log = self.adopt(record)?;
        self.target.checkpoint()?;
        // Remove the move's working directory, `future/<topic>-<partition>/`. If that fails, the next start
        // removes it, and keeps the new log.
        let _ = removal::remove_replica(disk, &self.target.marker_of(&self.id), DeletionReason::Empty);
        Ok(CompleteCopy { log, evidence: DeletionReason::HeldLocally })
    }

    /// If the copy's segments now equal the source's, copies the producer state and returns the copy's entry
    /// for the checkpoint file. Returns `None` if a change that began before the source stopped taking
    /// appends has yet to be copied.
    fn record_if_equal(&self) -> Result<Option<LogCheckpoint>, LogError> {
        let source = &self.source;
        let writer = source.writer.lock();
        let files = source.segments.lock_files()?;
        if source.is_closed() {
            return Err(LogError::Closed);
        }

        let originals = source.segments.read().clone();
        let copies = self.segments.values().map(|one| (Arc::as_ptr(&one.original), one.copy.len()));
        if self.is_truncated() || !copies.eq(originals.iter().map(|one| (Arc::as_ptr(one), one.len()))) {
            return Ok(None);
        }
        let record = writer.describe(source, (Vec::new(), None));
        // Release the source log's locks before writing to the target's disk. Checkpoints of the source's log
        // directory need these locks, and must not wait for another disk.
        drop((files, writer));

        let snapshot = source.producers.copy_to(self.target.disk.as_ref(), &self.dir)?;
        Ok(Some(LogCheckpoint {
            incarnation: self.id.incarnation,
            since: self.target.commit.journal().durable_end(),
            producer_snapshot: Some(snapshot),
            ..record
        }))
    }

    /// Renames the copy to its final path, and opens it as recovery would.
    fn adopt(&self, record: LogCheckpoint) -> Result<Arc<Log>, LogError> {
        let target = &self.target;
        let path = replica_dir::path_of(&target.path, self.id.topic.as_str(), self.id.partition);
        let _structure = target.structure.lock();
        target.clear(&self.id, &target.closed_paths())?;

        // Sync both the new and the old parent directory. The old parent, `future/<topic>-<partition>/`, is
        // removed later, and after a crash that removal must not take the renamed copy with it.
        let rename = || {
            target.disk.rename(&self.dir, &path)?;
            target.disk.sync_dir(&target.path)?;
            target.disk.sync_dir(&target.marker_of(&self.id))
        };
        rename().map_err(|error| LogError::io("rename", &self.dir, error))?;

        let end = record.end;
        let (recovered, _) = recovery::recover(&target.files, &target.path, record, (target.clock)())?;
        if recovered.end != end || !recovered.integrity.is_sound() {
            return Err(LogError::Corrupt { path, position: 0 });
        }

        let log = recovered.into_log(&target.files, &target.commit);
        target.logs.write().insert(self.id.replica(), Arc::clone(&log));
        Ok(log)
    }

    /// Abandons the move, and lets the source take appends again.
    ///
    /// # Errors
    /// Fails if the copy may have become durable, and can't be deleted. The source then still takes no
    /// appends, because recovery would prefer the copy. The call can be repeated.
    pub fn discard(&mut self) -> Result<(), LogError> {
        let adopted = self.target.logs.read().get(&self.id.replica()).cloned();
        self.target.delete(adopted.as_slice(), DeletionReason::UnfinishedCopy)?;
        if self.has_frozen_source {
            self.source.core.set_frozen(false);
            self.has_frozen_source = false;
        }

        self.segments.clear();
        let marker = self.target.marker_of(&self.id);
        if let Err(error) = self.target.remove_future(&marker, is_intact(&self.source)) {
            tracing::warn!(%error, dir = %self.dir.display(), "can't remove a future log; retrying at the next start");
        }
        Ok(())
    }
}
