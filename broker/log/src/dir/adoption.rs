//! Restores strays, which are records that are kept on disk but not served. A stray is either a whole
//! replica, which becomes a served log again, or the saved records of a truncation, which are appended to
//! their log again.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use loggos_protocol::ids::{LeaderEpoch, Offset};

use super::{LogDir, LogDirState};
use crate::checkpoint::LogCheckpoint;
use crate::files::file_names::STRAY_FILE;
use crate::files::removal::{self, DeletionReason};
use crate::files::replay_fence;
use crate::recovery::log_loader::LogLoader;
use crate::recovery::segment_files::segments_among;
use crate::segment::SegmentScanner;
use crate::stray::{Stray, StrayMetadata};
use crate::{Log, LogError, LogId, recovery, replica_dir};

impl LogDir {
    /// Turns `strays` (replica directories that are kept but not served) into served logs, and returns the
    /// logs. If that fails for a stray, the error is logged and the stray stays. Waits for the disk.
    ///
    /// Each log is marked as suspect (it may lack acknowledged records), unless `is_current` says that its
    /// stray is up to date, and the stray has a `stray.json` that says which records it must hold.
    pub fn adopt(&self, strays: &[Stray], is_current: impl Fn(&Stray) -> bool) -> Vec<Arc<Log>> {
        let inner = &self.inner;
        let _changing = inner.strays.changing.lock();

        let closed = inner.closed_paths();
        let mut adopted = Vec::new();
        let mut shelves = BTreeSet::new();
        for stray in strays.iter().filter(|stray| stray.is_adoptable() && inner.strays.contains(stray)) {
            let Some(id) = stray.id.as_ref().filter(|id| !self.holds(id.topic_id, id.partition)) else {
                continue;
            };
            shelves.extend(stray.path.parent().filter(|parent| *parent != inner.path));
            match inner.open_stray(stray, id, is_current(stray), &closed) {
                Ok(log) => adopted.push(log),
                Err(error) => tracing::error!(log = %id, %error, "can't adopt a stray replica"),
            }
        }
        if adopted.is_empty() {
            return adopted;
        }

        // Write a checkpoint that lists the restored logs before they are served. After a crash, the
        // journal's replay would skip the appends to a log that the checkpoint doesn't list.
        if let Err(error) = inner.checkpoint().and_then(|()| inner.leave_shelves(&shelves)) {
            tracing::error!(logs = adopted.len(), %error, "can't adopt stray replicas");
            for log in &adopted {
                log.core.close();
                inner.forget_log(log);
                inner.note_in_place(&log.core.dir);
            }
            return Vec::new();
        }

        for log in &adopted {
            let _ = removal::remove_metadata(inner.disk.as_ref(), &log.core.dir.join(STRAY_FILE));
            // If recovery found the log damaged, queue it for repair again. An earlier request may have been
            // dropped, because the log wasn't in the log directory's `logs` yet.
            log.integrity.request_repair();
            tracing::warn!(log = %log.id(), end = %log.log_end(), "a stray replica is adopted");
        }
        adopted
    }

    /// Among `strays`, the unserved copies of one partition, picks the copy whose last batch has the highest
    /// leader epoch, and then the highest offset. Waits for the disk if there are several.
    pub fn longest(&self, mut strays: Vec<Stray>) -> Option<Stray> {
        if strays.len() > 1 {
            strays.sort_by_cached_key(|stray| self.inner.last_batch(stray));
        }
        strays.pop()
    }

    /// Undoes a truncation: appends the records that were saved in `truncation` to their log again, and
    /// returns whether that was possible. It is possible only if nothing else was appended since the
    /// truncation. Waits for the disk.
    ///
    /// The caller must not be serving the log yet. If the leader lacks the records, they are truncated once
    /// more.
    ///
    /// # Errors
    /// Disk errors. The log may then have got a part of the records, and the saved copy stays.
    pub fn put_back(&self, truncation: &Stray) -> Result<bool, LogError> {
        let Some(id) = &truncation.id else { return Ok(false) };
        let Some(log) = self.log(id.topic_id, id.partition) else { return Ok(false) };
        if !log.append_aside(&truncation.path, (self.inner.clock)())? {
            return Ok(false);
        }

        // Make the records durable in the log before their saved copy, `truncation`, is deleted.
        log.flush();
        self.checkpoint()?;
        tracing::warn!(log = %id, end = %log.log_end(), "truncated records are put back");
        self.drop_stray(truncation, DeletionReason::HeldLocally)?;
        Ok(true)
    }
}

impl LogDirState {
    /// Moves the directory of an unserved replica (`stray`) to `<topic>-<partition>/`, and opens it as a log,
    /// as recovery would. After a crash or an error, the directory stays at that path, still unserved.
    fn open_stray(
        &self,
        stray: &Stray,
        id: &LogId,
        is_current: bool,
        closed: &BTreeSet<PathBuf>,
    ) -> Result<Arc<Log>, LogError> {
        let mut newest = self.structure.lock();
        *newest = (*newest).max(id.incarnation);
        let mut id = id.clone();
        let path = replica_dir::path_of(&self.path, id.topic.as_str(), id.partition);
        // The journal may hold a deletion entry for this replica, unless the broker itself moved the replica
        // to `stray/` and recorded its `end` there. If it may, give the replica a new incarnation (the number
        // by which journal entries tell a partition's logs apart), so that no replay deletes it.
        let is_renumbered = stray.end.is_none() || stray.path == path;
        if is_renumbered {
            *newest = (*newest).max((self.clock)().raw().unsigned_abs()).saturating_add(1);
            id.incarnation = *newest;
        }

        let reserve = &self.commit.reserve;
        if stray.path != path {
            self.clear(&id, closed)?;
            let renamed = reserve.spend_on(|| self.disk.rename(&stray.path, &path));
            renamed.map_err(|error| LogError::io("rename", &stray.path, error))?;
        }
        self.strays.forget(&stray.path);

        let recovered = reserve.spend_on(|| self.recover_stray(&id, &path, is_renumbered, is_current));
        let recovered = recovered.inspect_err(|_| self.note_in_place(&path))?;
        let log = recovered.into_log(&self.files, &self.commit);
        self.logs.write().insert(id.replica(), Arc::clone(&log));
        Ok(log)
    }

    fn recover_stray(
        &self,
        id: &LogId,
        path: &Path,
        is_renumbered: bool,
        is_current: bool,
    ) -> Result<Box<LogLoader>, LogError> {
        let disk = self.disk.as_ref();
        let failed = |error| LogError::io("adopt", path, error);
        // Remove any replay fence from the replica's directory. That file tells recovery to skip journal
        // entries before some position, and the position may be in another log directory's journal.
        replay_fence::remove(disk, path).map_err(failed)?;
        if is_renumbered {
            replica_dir::rewrite_identity(disk, path, id).map_err(failed)?;
        }

        let now = (self.clock)();
        let since = self.commit.journal().durable_end();
        let is_own = |record: &LogCheckpoint| {
            record.id().is_some_and(|own| own == LogId { incarnation: own.incarnation, ..id.clone() })
        };
        let Some(record) = StrayMetadata::read(disk, path).and_then(|note| note.record).filter(is_own) else {
            return recovery::scan(&self.files, path, id.clone(), now);
        };

        let mut record = LogCheckpoint { incarnation: id.incarnation, since, ..record };
        if !is_current {
            record.integrity.suspect_from(record.end);
        }
        recovery::recover(&self.files, &self.path, record, now).map(|(log, _)| log)
    }

    /// Syncs the `shelves`, the `stray/<time>` directories that restored replicas were moved out of, and
    /// removes the empty ones. Without the sync, a power cut could bring a replica back there, beside its
    /// served log.
    fn leave_shelves(&self, shelves: &BTreeSet<&Path>) -> Result<(), LogError> {
        for shelf in shelves {
            self.disk.sync_dir(shelf).map_err(|error| LogError::io("sync", shelf, error))?;
            self.disk.remove_dir_if_empty(shelf);
        }
        Ok(())
    }

    /// The leader epoch and the last offset of the last batch of `stray`, an unserved replica. Reads the
    /// batch headers of its last segment that isn't empty.
    fn last_batch(&self, stray: &Stray) -> Option<(LeaderEpoch, Offset)> {
        let entries = self.disk.list(&stray.path).ok()?;
        let segments = segments_among(&self.files, &stray.path, &entries);
        let segment = segments.iter().rfind(|segment| segment.len() > 0)?;

        let mut scanner = SegmentScanner::new(segment, segment.len());
        let mut position = 0;
        let mut last = None;
        while let Some(header) = scanner.header_at(position).ok()? {
            position += header.total_len() as u64;
            last = Some((header.leader_epoch, header.last_offset()));
        }
        last
    }

    fn note_in_place(&self, path: &Path) {
        for stray in self.find_unowned_strays(vec![(path.to_owned(), (self.clock)())]) {
            self.strays.insert(stray);
        }
    }
}
