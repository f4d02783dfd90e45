//! Keeps a copy of truncated records that the leader lacks, in
//! `<log directory>/aside/<topic>-<partition>/<first offset>-<next offset>-<time>/<offset>.log`. The files
//! have the format of segments. The broker reads a copy only to restore its records, after the broker has run
//! with outdated cluster metadata (the registry), which can make it truncate records wrongly.
//!
//! The truncation proceeds from the log end, one segment at a time: each segment's copy is durable before the
//! log drops the segment, and needs no more space than one segment. A crash leaves each record in the log, in
//! the copy, or in both. Corrupt bytes that recovery or a repair discards are kept in `aside/` too.

use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use loggos_protocol::ids::{LeaderEpoch, Offset, Timestamp};
use loggos_storage::disk::{Disk, OpenMode};

use super::segment_files::segments_among;
use crate::files::removal::{DeletionReason, remove_replica};
use crate::files::stray_tracker::StrayOrigin;
use crate::segment::{Hole, LOG_SUFFIX, Segment, SegmentScanner, file_name};
use crate::segment_list::TruncationPoint;
use crate::stray::{EPOCH_GAP, Stray, StrayKind, StrayMetadata};
use crate::{Log, LogError, LogId, replica_dir};

/// The subdirectory of the log directory that holds the copies of truncated records.
const ASIDE_DIR: &str = "aside";
/// The most saved copies of truncated records that are kept per partition: the latest copy, and the largest
/// of the others. Copies that need an operator's attention don't count.
const COPIES_MAX: usize = 16;
/// Bytes that are copied at once.
const PIECE: u64 = 1 << 20;

impl Log {
    /// Like [`Log::truncate_to`], but keeps a copy of the truncated records, and returns the copy's
    /// directory. Waits for the disk.
    ///
    /// # Errors
    /// `Full` if there is no space for a copy, and `Corrupt` for unreadable bytes that aren't known to be
    /// corrupt already. In both cases the records that were not copied are still in the log. Also errors that
    /// take the directory offline.
    pub fn move_aside(&self, offset: Offset, now: Timestamp) -> Result<PathBuf, LogError> {
        self.move_aside_for(LeaderEpoch::NONE, offset, false, now)
    }

    /// Like [`Log::move_aside`]: truncates to `offset` and saves a copy, here of records that the leader of
    /// `leader_epoch` lacks. `is_acknowledged` says that producers may have had them acknowledged. Such a
    /// copy [needs attention](Stray::needs_attention), and stays until an operator drops it.
    pub fn move_aside_for(
        &self,
        leader_epoch: LeaderEpoch,
        offset: Offset,
        is_acknowledged: bool,
        now: Timestamp,
    ) -> Result<PathBuf, LogError> {
        let all = aside_of(&self.core.dir);
        let target = all.join(format!("{offset}-{}-{now}", self.log_end()));
        let failed = |error| LogError::io("put records aside in", &target, error);
        let disk = self.core.disk();

        // Note in the copy whether outdated cluster metadata (the registry) caused this truncation. When the
        // registry is restored or replaced, brokers raise the leader epochs by `EPOCH_GAP`. So a gap that
        // large between the records' epoch and the leader's shows it, even after a restart.
        let is_before_gap = |own: LeaderEpoch| leader_epoch.raw().saturating_sub(own.raw()) >= EPOCH_GAP;
        let origin = StrayOrigin {
            incarnation: self.commit.keeping.origin.lock().incarnation.clone(),
            is_registry_behind: self.epoch_of(offset).is_some_and(is_before_gap),
        };
        create_copy(disk, &target, self.id(), &StrayMetadata { origin, is_acknowledged, record: None })
            .map_err(failed)?;

        while self.log_end() > offset {
            // Cancel any running compaction, which could replace the segment between the lookup of the
            // truncation point below and the copy of the bytes from there on.
            self.compaction.cancel_cleaning(&mut self.writer.lock())?;
            let last = self.segments.read().iter().rfind(|segment| segment.len() > 0).cloned();
            let Some(last) = last else { break };
            let point = self.segments.truncation_point(offset.max(last.base));
            let TruncationPoint { end, segment, position } =
                point.inspect_err(|error| self.integrity.report(error))?;
            // Stop if the truncation point is beyond the log's last byte, which leaves nothing to copy. The
            // offsets that remain to be truncated have lost their records to corruption.
            if segment != last.base || position >= last.len() {
                break;
            }

            let is_intact = copy(&last, position..last.len(), &target, end).map_err(failed)?;
            if !is_intact && last.holes().is_empty() {
                // Some bytes were unreadable, and the error may be transient, so don't truncate. Reporting
                // the segment as corrupt schedules a scan, which finds out whether the bytes are really lost.
                let error = LogError::Corrupt { path: last.path().to_owned(), position };
                self.integrity.report(&error);
                return Err(error);
            }
            self.truncate_to(end)?;
        }

        // Every byte from `offset` on is copied by now, so this drops no record.
        self.truncate_to(offset)?;
        match remove_excess(disk, &all, &target) {
            Ok(removed) => removed.into_iter().for_each(|path| self.commit.keeping.announce_truncation(path)),
            Err(error) => tracing::debug!(%error, "can't remove older copies of truncated records"),
        }
        self.commit.keeping.announce_truncation(target.clone());
        Ok(disk.real_path(&target).unwrap_or(target))
    }

    /// Appends the truncated records that were saved in the directory `copy` to the log again, as far as the
    /// log lacks them and they continue it. Returns whether the log now has all of them. Waits for the disk.
    pub(crate) fn append_aside(&self, copy: &Path, now: Timestamp) -> Result<bool, LogError> {
        let failed = |error| LogError::io("read", copy, error);
        let entries = self.core.disk().list(copy).map_err(failed)?;
        let segments = segments_among(&self.core.files, copy, &entries);

        for segment in &segments {
            let mut scanner = SegmentScanner::new(segment, segment.len());
            let mut position = 0;
            let mut next = segment.base;
            while position < segment.len() {
                let batch = scanner.following(position, next, failed)?;
                position += batch.len() as u64;
                next = batch.header.next_offset();

                // Skip a batch if the log has its offsets with the same leader epoch. Records that were
                // written since the truncation have later epochs, so an equal epoch means that the log has
                // this very batch.
                let epoch = batch.header.leader_epoch;
                let end = self.log_end();
                if next <= end && self.epoch_before(next) == Some(epoch) {
                    continue;
                }
                if batch.header.base_offset != end || self.epoch_before(end) > Some(epoch) {
                    return Ok(false);
                }
                self.append_as_follower(&[batch], now)?;
            }
        }
        Ok(true)
    }

    fn epoch_before(&self, offset: Offset) -> Option<LeaderEpoch> {
        if offset > self.log_start() { self.epoch_of(offset.plus(-1)) } else { None }
    }
}

/// Creates the directory `target` for a copy of truncated records, with a `replica.json` that identifies the
/// replica, and a `stray.json` (`note`) that says why the records were saved.
fn create_copy(disk: &dyn Disk, target: &Path, id: &LogId, note: &StrayMetadata) -> io::Result<()> {
    disk.create_dir_all(target)?;
    replica_dir::create_identity(disk, target, id)?;
    note.write(disk, target)
}

/// Saves the last records of an unserved replica in `aside/`, as if they had been truncated: segment `head`
/// from byte `position`, which has offset `first`, and all segments in `rest`. Returns the copy's directory.
pub(crate) fn keep_end(
    log_dir: &Path,
    id: &LogId,
    (head, rest): (&Segment, &[Arc<Segment>]),
    (position, first): (u64, Offset),
    note: &StrayMetadata,
    now: Timestamp,
) -> io::Result<PathBuf> {
    let all = aside_of(&replica_dir::path_of(log_dir, id.topic.as_str(), id.partition));
    let target = all.join(format!("{first}-{first}-{now}"));
    create_copy(head.disk(), &target, id, note)?;

    let parts = rest.iter().map(|segment| (&**segment, 0, segment.base));
    for (segment, position, first) in std::iter::once((head, position, first)).chain(parts) {
        if position < segment.len() && !copy(segment, position..segment.len(), &target, first)? {
            return Err(io::Error::other("a part of it is unreadable"));
        }
    }
    Ok(target)
}

/// Lists the saved copies of truncated records in `aside/`. Copies without a `replica.json`, as earlier
/// versions of Loggos made them, are left out.
pub(crate) fn list(disk: &dyn Disk, log_dir: &Path) -> Vec<Stray> {
    let children = |parent: PathBuf| {
        let entries = disk.list_measuring(&parent, |_| false).unwrap_or_default();
        entries.into_iter().map(move |entry| parent.join(entry.name))
    };
    children(log_dir.join(ASIDE_DIR)).flat_map(children).filter_map(|path| read(disk, path)).collect()
}

/// Reads the description of the truncated records that are saved at `path`. `None` if the directory is
/// missing, or has no `replica.json`.
pub(crate) fn read(disk: &dyn Disk, path: PathBuf) -> Option<Stray> {
    let time = path.file_name()?.to_str()?.rsplit_once('-')?.1.parse().ok()?;
    Stray::read(disk, path, StrayKind::Truncation, Timestamp::new(time)).filter(|stray| stray.id.is_some())
}

/// `<log directory>/aside/<topic>-<partition>`, where truncated records of the replica in `dir` are saved.
fn aside_of(dir: &Path) -> PathBuf {
    dir.parent().unwrap_or(dir).join(ASIDE_DIR).join(dir.file_name().unwrap_or_default())
}

/// Saves in `aside/` the corrupt bytes of `hole`, a part of `segment` without intact batches. The segment
/// belongs to the replica `id` in `dir`. Returns the copy's directory, or `None` if the hole has no bytes.
pub(crate) fn keep_hole(
    (id, dir): (&LogId, &Path),
    segment: &Segment,
    hole: &Hole,
    now: Timestamp,
) -> Result<Option<PathBuf>, LogError> {
    if hole.bytes.is_empty() {
        return Ok(None);
    }

    // The copy's `stray.json` is left at its defaults, without the broker incarnation that saved it. Such a
    // copy is never appended to the log again, and is deleted with its topic.
    let target = aside_of(dir).join(format!("{}-{}-{now}", hole.offsets.start, hole.offsets.end));
    let made = create_copy(segment.disk(), &target, id, &StrayMetadata::default());
    let copied = made.and_then(|()| copy(segment, hole.bytes.clone(), &target, hole.offsets.start));
    copied.map_err(|error| LogError::io("put corrupt bytes aside in", &target, error))?;
    Ok(Some(target))
}

/// Copies bytes durably into the file in `target` that is named after offset `first`. Returns false if some
/// bytes were unreadable, and were replaced by zeros.
fn copy(from: &Segment, bytes: Range<u64>, target: &Path, first: Offset) -> io::Result<bool> {
    let mode = OpenMode { create: true, truncate: true, ..OpenMode::default() };
    let copy = from.disk().open(&target.join(file_name(first, LOG_SUFFIX)), mode)?;
    let mut scanner = SegmentScanner::new(from, bytes.end);
    for position in bytes.clone().step_by(PIECE as usize) {
        let piece = scanner.bytes(position, PIECE.min(bytes.end - position) as usize)?.unwrap_or_default();
        copy.write_all_at(&[IoSlice::new(&piece)], position - bytes.start)?;
    }

    copy.sync_data()?;
    sync_names(from.disk(), target)?;
    Ok(!scanner.has_failed_read())
}

/// Makes the directory entries durable for `target` and the files in it.
fn sync_names(disk: &dyn Disk, target: &Path) -> io::Result<()> {
    // The four directories are the copy's, the partition's, `aside/`, and the log directory.
    target.ancestors().take(4).try_for_each(|target| disk.sync_dir(target))
}

/// Removes the smallest saved copies of truncated records in `all` until `COPIES_MAX` remain, since a crash
/// loop leaves many small copies. The `latest` copy stays, because the operator is about to be told its path.
/// Copies that may hold acknowledged records, which `loggos doctor` reports, stay too, and don't count.
/// Returns the paths of the removed copies.
fn remove_excess(disk: &dyn Disk, all: &Path, latest: &Path) -> io::Result<Vec<PathBuf>> {
    let mut copies = Vec::new();
    for entry in disk.list(all)?.into_iter().filter(|entry| entry.is_dir) {
        let target = all.join(&entry.name);
        if StrayMetadata::read(disk, &target)
            .is_none_or(|note| !note.is_acknowledged && !note.origin.is_registry_behind)
        {
            copies.push((replica_dir::record_bytes(disk, &target)?, target));
        }
    }

    copies.sort();
    let excess = copies.len().saturating_sub(COPIES_MAX);
    copies.retain(|(_, target)| target.as_path() != latest);
    let remove = |(_, target): (u64, PathBuf)| {
        remove_replica(disk, &target, DeletionReason::Truncated).map(|()| target)
    };
    copies.into_iter().take(excess).map(remove).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use loggos_disk_sim::{Faults, SimDisk};
    use loggos_protocol::batch::{self, Batch, BatchBuilder, BatchOptions, RecordView};
    use loggos_protocol::ids::{PartitionId, TopicId, TopicName};

    use super::*;
    use crate::{LogDir, LogDirOptions, TopicConfig};

    const NOW: Timestamp = Timestamp::new(1);
    const BATCHES: i64 = 12;

    fn open(disk: &SimDisk) -> Option<LogDir> {
        let options = LogDirOptions { inline: true, ..LogDirOptions::default() };
        LogDir::open(Arc::new(disk.clone()), Path::new("/data"), options, || NOW).ok()
    }

    fn records() -> Batch {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        let record = RecordView { key: None, value: Some(b"value"), headers: &[], timestamp: NOW };
        (0..10).for_each(|_| builder.push(&record));
        builder.build()
    }

    /// A log of several segments.
    fn filled(disk: &SimDisk) -> Option<(LogDir, Arc<Log>)> {
        let requested = [(TopicId::from_bytes([1; 16]), TopicName::new("t"), PartitionId::new(0))];
        let config = TopicConfig { segment_bytes: 500, ..TopicConfig::default() };
        let dir = open(disk)?;
        let log = dir.create(&requested, &config).ok()?.remove(0);
        for _ in 0..BATCHES {
            log.append_as_leader(records(), LeaderEpoch::new(0), NOW).ok()?;
        }
        dir.checkpoint().ok()?;
        Some((dir, log))
    }

    /// The base offsets of all intact batches in the saved copies of truncated records.
    fn aside(disk: &SimDisk) -> BTreeSet<i64> {
        let mut found = BTreeSet::new();
        let all = Path::new("/data/aside/t-0");
        for copy in disk.list(all).unwrap_or_default() {
            for file in disk.list(&all.join(&copy.name)).unwrap_or_default() {
                let path = all.join(&copy.name).join(&file.name);
                let file = disk.open(&path, OpenMode::default()).expect("it is there");
                let mut bytes = vec![0; file.len().expect("a length") as usize];
                file.read_exact_at(&mut bytes, 0).expect("bytes");
                let whole = batch::scan(&bytes).map_while(Result::ok).filter(|view| view.check_crc().is_ok());
                found.extend(whole.map(|view| view.header.base_offset.raw()));
            }
        }
        found
    }

    mod system_tests {
        use super::*;

        #[test]
        fn at_no_step_does_a_crash_lose_what_is_put_aside() {
            let disk = SimDisk::new(0, Faults::default());
            let (_dir, log) = filled(&disk).expect("a healthy disk");
            assert!(log.segments.read().len() > 2);
            let before = disk.steps();
            log.move_aside(Offset::new(30), NOW).expect("moved");
            assert_eq!(log.log_end(), Offset::new(30));
            assert_eq!(aside(&disk), (3..BATCHES).map(|at| at * 10).collect());
            for step in before + 1..=disk.steps() {
                let disk = SimDisk::new(0, Faults { crash_at: Some(step), ..Faults::default() });
                let (_dir, log) = filled(&disk).expect("the crash comes later");
                let _ = log.move_aside(Offset::new(30), NOW);
                let after = disk.after_crash(step, Faults::default());
                let log = open(&after).expect("it recovers").logs().remove(0);
                assert!(log.failure().is_none(), "step {step}: {:?}", log.failure());
                let end = log.log_end().raw();
                let aside = aside(&after);
                let lost = (0..BATCHES).map(|at| at * 10).find(|base| *base >= end && !aside.contains(base));
                assert_eq!(lost, None, "step {step}: the log ends at {end}, aside are {aside:?}");
            }
        }
    }

    #[test]
    fn only_the_largest_truncations_are_kept() {
        let disk = SimDisk::new(0, Faults::default());
        let (_dir, log) = filled(&disk).expect("a healthy disk");
        log.move_aside(Offset::ZERO, NOW).expect("moved");
        for at in 0..2 * COPIES_MAX as i64 {
            log.append_as_leader(records(), LeaderEpoch::new(0), NOW).expect("appended");
            log.move_aside(Offset::ZERO, Timestamp::new(2 + at)).expect("moved");
        }
        let kept = disk.list(Path::new("/data/aside/t-0")).expect("a directory");
        assert!(kept.len() == COPIES_MAX && kept.iter().any(|copy| copy.name == "0-120-1"));
    }

    #[test]
    fn acknowledged_truncations_need_attention_after_a_restart_and_are_all_kept() {
        let disk = SimDisk::new(0, Faults::default());
        let (_dir, log) = filled(&disk).expect("a healthy disk");
        for at in 0..2 * COPIES_MAX as i64 {
            log.append_as_leader(records(), LeaderEpoch::new(0), NOW).expect("appended");
            log.move_aside_for(LeaderEpoch::new(1), Offset::ZERO, true, Timestamp::new(at)).expect("moved");
        }

        let strays = open(&disk.after_kill()).expect("it recovers").list_strays();
        assert_eq!(strays.iter().filter(|stray| stray.needs_attention()).count(), 2 * COPIES_MAX);
    }

    #[test]
    fn a_checkpoint_remembers_how_far_records_may_have_been_acknowledged_alone() {
        let [alone, later] = [3, 4].map(LeaderEpoch::new);
        for takes_further_batch in [false, true] {
            let disk = SimDisk::new(0, Faults::default());
            let (dir, log) = filled(&disk).expect("a healthy disk");
            assert_eq!(log.acks_one_end(), Offset::ZERO);

            log.note_acks_one(alone);
            let mut expected = log.append_as_leader(records(), alone, NOW).expect("appended").end;
            log.append_as_leader(records(), alone, NOW).expect("appended");
            log.note_acks_one_end(expected);

            if takes_further_batch {
                log.note_acks_one(alone);
                expected = log.append_as_leader(records(), alone, NOW).expect("appended").end;
            }
            log.append_as_leader(records(), later, NOW).expect("appended");
            dir.checkpoint().expect("a healthy disk");

            let reopened = open(&disk.after_kill()).expect("it recovers");
            assert_eq!(reopened.logs()[0].acks_one_end(), expected);
        }
    }

    #[test]
    fn the_latest_copy_is_kept_even_if_it_is_the_smallest() {
        let disk = SimDisk::new(0, Faults::default());
        let (_dir, log) = filled(&disk).expect("a healthy disk");
        for at in 0..COPIES_MAX as i64 {
            log.move_aside(Offset::ZERO, Timestamp::new(at)).expect("moved");
            for _ in 0..2 {
                log.append_as_leader(records(), LeaderEpoch::new(0), NOW).expect("appended");
            }
        }

        log.move_aside(Offset::new(10), NOW).expect("moved");
        let kept = disk.list(Path::new("/data/aside/t-0")).expect("a directory");
        assert!(kept.len() == COPIES_MAX && kept.iter().any(|copy| copy.name == "10-20-1"));
    }

    #[test]
    fn a_kill_while_a_stray_is_moved_leaves_no_corrupt_log() {
        let disk = SimDisk::new(0, Faults::default());
        let (dir, log) = filled(&disk).expect("a healthy disk");
        let before = disk.steps();
        assert!(dir.move_to_stray(&[log]));

        for step in before + 1..=disk.steps() {
            let disk = SimDisk::new(0, Faults { crash_at: Some(step), ..Faults::default() });
            let (dir, log) = filled(&disk).expect("the crash comes later");
            dir.move_to_stray(&[log]);

            let after = disk.after_kill();
            let logs = open(&after).expect("it recovers").logs();
            let strays = crate::replica_dir::strays(&after, Path::new("/data"));
            assert_eq!(logs.len() + strays.len(), 1, "step {step}");
        }
    }

    #[test]
    fn late_retention_of_a_deleted_log_spares_its_successor() {
        let disk = SimDisk::new(0, Faults::default());
        let (dir, deleted) = filled(&disk).expect("a healthy disk");
        dir.delete(&[Arc::clone(&deleted)], DeletionReason::TopicDeleted).expect("deleted");
        let requested = [(TopicId::from_bytes([2; 16]), TopicName::new("t"), PartitionId::new(0))];
        let successor = dir.create(&requested, &TopicConfig::default()).expect("created").remove(0);
        successor.append_as_leader(records(), LeaderEpoch::new(0), NOW).expect("appended");

        let files = disk.files();
        let _ = deleted.segments.drop_before(deleted.log_end());
        assert_eq!(disk.files(), files);
    }
}
