//! The steps of recovery that concern only one log, so that threads can run them for many logs at once.
//!
//! `load` takes a log's flushed state from the checkpoint, `redo` replays the later journal entries, and
//! `LogLoader::finish` scans the bytes after those. The log end comes from the checkpoint and not from the
//! files, so a short or absent segment shows as corruption, and is never mistaken for a shorter log.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use loggos_protocol::ids::{Offset, Timestamp};
use loggos_storage::disk::{Disk, is_full};
use loggos_storage::journal::Lsn;

use super::log_loader::{LogLoader, MissingBytes};
use super::segment_files::{open_segments, segments_among};
use crate::checkpoint::LogCheckpoint;
use crate::epochs::LeaderEpochCache;
use crate::files::open_files::OpenFiles;
use crate::files::replay_fence;
use crate::flush::journal_entry::{LogChange, ReplicaIncarnation};
use crate::producers::ProducerStateManager;
use crate::replica_dir::{self, ReplicaFile};
use crate::segment::{Segment, swap};
use crate::{LogError, LogId, producer_store};

/// The segments in the directory of a replica that no checkpoint describes.
pub(super) struct ListedSegments {
    pub replica: ReplicaIncarnation,
    pub segments: Vec<Arc<Segment>>,
    /// The journal position up to which entries must not be replayed for this replica, because compaction has
    /// moved their batches since. It comes from the `.fence` file in the replica's directory. A directory
    /// that no checkpoint describes has that file only if the checkpoint was removed by hand.
    pub since: Lsn,
}

/// Lists the segments in `dir`, if the directory's `replica.json` satisfies `wanted`.
pub(super) fn list(
    files: &Arc<OpenFiles>,
    dir: &Path,
    wanted: impl Fn(&ReplicaFile) -> bool,
) -> io::Result<Option<ListedSegments>> {
    // Return an I/O error instead of treating `replica.json` as absent. Otherwise the caller, when it replays
    // this replica's creation, would take the directory for another replica's and move it away.
    let identity = ReplicaFile::read(files.disk().as_ref(), dir)?.filter(wanted);
    let Some(replica) = identity.and_then(|identity| identity.replica()) else { return Ok(None) };

    let entries = swap::recover(files.disk().as_ref(), dir)?;
    let since = replay_fence::find(&entries).unwrap_or_default();
    Ok(Some(ListedSegments { replica, segments: segments_among(files, dir, &entries), since }))
}

/// A log as it was loaded from its entry in the checkpoint file and from its directory, before the journal's
/// replay.
pub(super) struct LoadedLog {
    pub log: Box<LogLoader>,
    /// Whether the log's directory existed.
    pub was_there: bool,
    /// Another replica that occupied the log's path, and the path to which that replica was moved.
    pub displaced: Option<(ReplicaIncarnation, PathBuf)>,
}

/// If `dir`, the path of the log `id`, holds a replica of another topic, moves that directory to `stray/`,
/// where it is kept but not served. Returns that replica and its new path.
fn displace_other(
    disk: &dyn Disk,
    dir: &Path,
    id: &LogId,
    now: Timestamp,
) -> io::Result<Option<(ReplicaIncarnation, PathBuf)>> {
    // The directory counts as another replica's only if both the topic id and the incarnation (creation
    // number) in its `replica.json` differ. Corruption changes at most one of them, and must not make a log
    // lose its own directory.
    let is_other =
        |other: &ReplicaIncarnation| other.topic_id != id.topic_id && other.incarnation != id.incarnation;
    let other = ReplicaFile::read(disk, dir)?.and_then(|identity| identity.replica()).filter(is_other);
    let Some(other) = other else { return Ok(None) };

    let stray = replica_dir::move_to_strays(disk, dir.parent().unwrap_or(dir), dir, now)?;
    Ok(Some((other, stray)))
}

/// Loads one log from `record`, its entry in the checkpoint of the log directory at `path`.
///
/// Normally `replica.json` is read to check that the log's directory belongs to this replica. With
/// `is_one_of_many` (a start with very many logs), that check is skipped if the last segment has the
/// checkpointed base offset and length.
pub(super) fn load(
    files: &Arc<OpenFiles>,
    path: &Path,
    record: LogCheckpoint,
    is_one_of_many: bool,
    now: Timestamp,
) -> Result<LoadedLog, LogError> {
    let id = record.id().expect("a record without an id is dropped when it is read");
    let dir = replica_dir::path_of(path, id.topic.as_str(), id.partition);
    let mut opened = open_segments(files, &dir);

    let mut displaced = None;
    let recorded_end = (record.active, record.active_len);
    let is_as_recorded = |segments: &[Arc<Segment>]| {
        segments.last().map_or(record.active_len == 0, |last| (last.base, last.len()) == recorded_end)
    };
    let mut lacks_directory = false;
    if opened.as_ref().is_ok_and(|segments| !is_one_of_many || !is_as_recorded(segments)) {
        match displace_other(files.disk().as_ref(), &dir, &id, now) {
            Ok(moved) => displaced = moved,
            Err(error) if is_full(&error) => lacks_directory = true,
            Err(error) => return Err(LogError::io("identify", &dir, error)),
        }
    }
    if displaced.is_some() {
        opened = Err(io::ErrorKind::NotFound.into());
    }

    let (segments, was_there) = match opened {
        _ if lacks_directory => (Vec::new(), false),
        Ok(segments) => (segments, true),
        // Recreate the missing directory, empty. Either the log was being deleted, and the replay deletes it
        // again, or the replay restores its records. Records that are still missing when recovery ends are
        // reported as lost.
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            match replica_dir::create(files.disk().as_ref(), path, &id) {
                Ok(_) => {}
                Err(error) if is_full(&error) => lacks_directory = true,
                Err(error) => return Err(LogError::io("make", &dir, error)),
            }
            (Vec::new(), false)
        }
        Err(error) => return Err(LogError::io("open", &dir, error)),
    };

    for (at, segment) in segments.iter().enumerate() {
        let end = segments.get(at + 1).map_or(Offset::new(i64::MAX), |next| next.base);
        let (first, max, is_timed) = record.times_of(segment.base..end);
        segment.set_times(first, max, is_timed);
    }

    // If the active segment is shorter than the checkpoint says, only note the missing bytes here, without
    // reporting corruption. The journal may yet show that they were truncated or deleted.
    let len = segments.iter().find(|segment| segment.base == record.active).map_or(0, |found| found.len());
    let missing = MissingBytes { segment: record.active, from: len, upto: record.end };
    let producers = match record.producer_snapshot {
        Some(snapshot) => producer_store::load(files.disk().as_ref(), &dir, snapshot)?,
        None => ProducerStateManager::from_inline(record.producers),
    };
    // Collect the closed segments' lengths from the checkpoint, which `LogLoader::finish` compares with the
    // files. A checkpoint from an earlier version of Loggos has no lengths.
    let lengths = record.lengths.iter().copied().map(Some).chain(std::iter::repeat(None));
    let closed =
        record.times.iter().map(|(base, ..)| *base).zip(lengths).filter(|(base, _)| *base < record.active);

    let mut compaction = record.compaction;
    if record.exact_epochs_from.is_none() {
        // An earlier version of Loggos wrote the checkpoint, and didn't store how far compaction may have
        // removed records (`cleaned_before`) and tombstones (`removed_before`). Assume that it removed both
        // up to the first dirty offset.
        compaction.cleaned_before = compaction.first_dirty;
        compaction.removed_before = compaction.first_dirty;
    }
    let mut epochs = LeaderEpochCache::new(record.epochs);
    epochs.inexact_before(record.exact_epochs_from.unwrap_or(record.end));

    let log = LogLoader {
        end: record.end,
        compaction,
        location: (record.active, record.active_len),
        epochs,
        producers,
        producers_from: record.producers_from.unwrap_or(Offset::ZERO),
        producer_snapshot: record.producer_snapshot,
        acks_one_epoch: record.acks_one_epoch,
        acks_one_end: record.acks_one_end,
        missing: if len < record.active_len { vec![missing] } else { Vec::new() },
        closed: closed.collect(),
        lacks_directory,
        recorded_certain_end: record.integrity.certain_end,
        integrity: record.integrity,
        ..LogLoader::new(id, dir, segments, record.start, record.since)
    };
    Ok(LoadedLog { log: Box::new(log), was_there, displaced })
}

/// Loads a log that no checkpoint describes, by scanning its batches up to the first gap or corruption. The
/// log is marked as suspect, which means that it may lack acknowledged records.
pub(super) fn adopt(
    files: &Arc<OpenFiles>,
    dir: &Path,
    id: LogId,
    now: Timestamp,
) -> Result<Box<LogLoader>, LogError> {
    let failed = |error| LogError::io("read", dir, error);
    let segments = open_segments(files, dir).map_err(failed)?;
    // Mark the segments' timestamps as unknown. No checkpoint supplies them, and those in the index files
    // can't be trusted without knowing which version of Loggos wrote them.
    for segment in &segments {
        segment.set_times(None, Timestamp::NONE, false);
    }
    let start = segments.first().map_or(Offset::ZERO, |first| first.base);
    let since = replay_fence::read(files.disk().as_ref(), dir).map_err(failed)?.unwrap_or_default();

    let mut log = LogLoader::new(id, dir.to_owned(), segments, start, since);
    log.adopt(now)?;
    Ok(Box::new(log))
}

/// Recovers a log from its segments alone. The log needs a checkpoint before it is served.
pub(crate) fn scan(
    files: &Arc<OpenFiles>,
    dir: &Path,
    id: LogId,
    now: Timestamp,
) -> Result<Box<LogLoader>, LogError> {
    let mut log = adopt(files, dir, id, now)?;
    log.suspect();
    log.finish(files, now)?;
    check_complete(&log)?;
    Ok(log)
}

/// Recovers a log that has no journal entries to replay, from `record`, its entry in the checkpoint of the
/// log directory at `path`. Also returns whether the log needs a new checkpoint before it is served, because
/// it differs from `record`.
pub(crate) fn recover(
    files: &Arc<OpenFiles>,
    path: &Path,
    record: LogCheckpoint,
    now: Timestamp,
) -> Result<(Box<LogLoader>, bool), LogError> {
    let LoadedLog { mut log, was_there, .. } = load(files, path, record, true, now)?;
    let end = log.end;
    let has_new_names = !was_there || needs_directory_sync(&log);
    let has_changed = log.finish(files, now)?;
    check_complete(&log)?;

    // Sync the directories before the log takes appends, so that no power cut drops a new segment or brings
    // back a removed segment.
    if has_new_names || has_changed {
        for dir in [&log.dir, path] {
            files.disk().sync_dir(dir).map_err(|error| LogError::io("sync", dir, error))?;
        }
    }

    let needs_checkpoint = has_changed || log.end != end || !log.integrity.is_sound();
    Ok((log, needs_checkpoint))
}

/// Whether the log's directory may have unsynced changes to its file names: the last segment is empty, or
/// isn't the one at whose end the known log ends, so a segment may have been created or removed.
pub(super) fn needs_directory_sync(log: &LogLoader) -> bool {
    log.segments.last().is_some_and(|last| last.len() == 0 || (last.base, last.len()) != log.location)
}

/// Fails with `Full` if a full disk has delayed or dropped any of recovery's writes. For a log that is
/// recovered without a journal replay: its only writes recreate lost files, and the journal has no copy from
/// which they could be repeated later.
fn check_complete(log: &LogLoader) -> Result<(), LogError> {
    if log.has_postponed() {
        return Err(LogError::Full { path: log.dir.clone() });
    }
    check_written(log)
}

/// Fails if a full disk may have dropped what recovery has written.
pub(super) fn check_written(log: &LogLoader) -> Result<(), LogError> {
    let lost = log.segments.iter().find(|segment| segment.lost_from().is_some());
    lost.map_or(Ok(()), |segment| Err(LogError::Full { path: segment.path().to_owned() }))
}

/// Replays a log's pending journal entries.
///
/// No entry is skipped unnoticed. After a failure, `is_incomplete` makes the whole recovery fail. A log whose
/// segments don't match the journal is marked as suspect (possibly incomplete), and `finish` scans its
/// segments for intact batches.
pub(super) fn redo(files: &Arc<OpenFiles>, log: &mut LogLoader, now: Timestamp) {
    for change in std::mem::take(&mut log.pending) {
        if log.failure.is_some() {
            log.is_incomplete = true;
            return;
        }
        // Once an entry hasn't matched the segments (`has_diverged`), skip the later entries, whose file
        // positions no longer fit. Only a move of the log start offset is still replayed, because it names
        // just an offset.
        if log.has_diverged && !matches!(change, LogChange::LogStart(_)) {
            continue;
        }

        let done = match change {
            LogChange::Append { segment, position, batch } => {
                log.append(files, (segment, position), &batch, now)
            }
            LogChange::Reference { segment, position, header, time } => {
                log.reference((segment, position), header, time, now)
            }
            LogChange::Fragment { segment, position, bytes } => {
                log.fragment(files, (segment, position), &bytes)
            }
            LogChange::Truncate { end, segment, position } => log.truncate(end, (segment, position), now),
            LogChange::LogStart(offset) => log.start_at(offset, now),
            // `LogDirRecovery::redo` handles these itself, and never queues them.
            LogChange::Create(_) | LogChange::Delete => Ok(()),
        };
        if let Err(error) = done {
            tracing::error!(%error, log = %log.id, "journal replay failed for a log; skipping its remaining entries");
            log.failure = Some(error);
            log.is_incomplete = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use loggos_storage::disk::FsDisk;

    use super::*;

    #[test]
    fn a_replica_file_that_fails_to_open_is_not_taken_for_a_missing_one() {
        let dir = tempfile::tempdir().unwrap();
        let files = OpenFiles::new(Arc::new(FsDisk), dir.path(), 8, 1 << 20);
        assert!(matches!(list(&files, dir.path(), |_| true), Ok(None)));

        // A symbolic link to itself can't be opened.
        std::os::unix::fs::symlink("replica.json", dir.path().join("replica.json")).unwrap();
        assert!(list(&files, dir.path(), |_| true).is_err());
    }
}
