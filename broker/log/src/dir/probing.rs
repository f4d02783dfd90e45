//! The health and free space of a log directory's disk: the write probe that tests an otherwise idle disk,
//! and the size of the reserve file that is released when the disk is full.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};

use loggos_storage::disk::{OpenMode, is_full};
use loggos_storage::journal::Lsn;
use loggos_storage::probe::{self, WriteProbe};
use loggos_storage::reserve;
use loggos_sync::Mutex;

use super::{LogDir, LogDirState};
use crate::files::file_system_sync::FileSystemSync;
use crate::{LogError, checkpoint};

/// The fixed part of the reserve file, which is deleted to free space on a full disk. This part covers
/// startup, and the indexes that a checkpoint or retention writes.
const RESERVE_BASE_BYTES: u64 = 4 << 20;
/// What each log adds to the reserve file, which is deleted to free space on a full disk: one block, for the
/// log's index or its producer state.
const RESERVE_BYTES_PER_LOG: u64 = 4 << 10;

/// A snapshot of the health of a log directory's disk: whether it has failed, is full, or has writes that
/// hang.
#[derive(Clone, Debug, Default)]
pub struct DiskStatus {
    /// The error that has taken the directory offline, if any.
    pub failure: Option<LogError>,
    /// Whether a write found the disk full, and no test write (`LogDir::probe`) has found space since.
    pub is_full: bool,
    /// Whether appends to the journal are blocked, because the journal is full until the next checkpoint, or
    /// because the disk is full.
    pub waits_for_space: bool,
    /// The journal position up to which entries are durable.
    pub journal_end: Lsn,
    /// For the journal's writes, the segment syncs and the test write (`LogDir::probe`), in this order: a
    /// number that identifies the oldest operation in flight, or `None` if there is none. A number that stays
    /// the same from one call to the next shows a stalled disk.
    pub waits: [Option<u64>; 3],
}

/// The files with which a log directory tests whether its disks take writes.
#[derive(Default)]
pub(super) struct DiskProbes {
    /// The file in the log directory that test writes go to. It is kept open, so that a test needs neither a
    /// new descriptor nor a new inode.
    file: Mutex<Option<WriteProbe>>,
    /// The file that test writes go to on the journal's volume, if the journal is under `--journal-dir`.
    journal_file: Mutex<Option<WriteProbe>>,
    /// Incremented at the beginning and at the end of each probe, so an odd value means that a probe is
    /// running.
    steps: AtomicU64,
}

impl LogDirState {
    /// Recreates or resizes the reserve file, which is deleted to free space on a full disk. Its size follows
    /// the number of logs. The disk counts as full if it has no space for that file.
    pub(super) fn keep_reserve(&self) {
        self.keep_journal_reserve();
        match self.resize_reserve() {
            Ok(()) => {}
            Err(error) if is_full(&error) => self.commit.note(&self.commit.full_error()),
            Err(error) => {
                tracing::warn!(%error, "can't keep the reserve for a full disk; retrying at the next checkpoint")
            }
        }
    }

    /// If the journal is under `--journal-dir`, recreates the reserve file there, which is deleted on a full
    /// volume to make room for one more journal file. An error is only logged, because the journal also works
    /// without the reserve.
    fn keep_journal_reserve(&self) {
        if !self.journal_location.is_separate() {
            return;
        }

        let bytes = if self.options.inline {
            reserve::SIMULATED_BYTES
        } else {
            RESERVE_BASE_BYTES + self.commit.journal().file_bytes()
        };
        if let Err(error) = self.journal_location.reserve.keep(bytes) {
            tracing::warn!(%error, "can't keep the reserve on the journal's volume; retrying at the next checkpoint");
        }
    }

    /// If the journal is under `--journal-dir`, tests that volume with a write. The journal reuses its files,
    /// so a full volume is an error only while the journal waits for space.
    fn probe_journal(&self) -> Result<(), LogError> {
        if !self.journal_location.is_separate() {
            return Ok(());
        }

        let path = &self.journal_location.path;
        let needs_space = self.commit.journal().waits_for_space();
        let mut kept = self.probing.journal_file.lock();
        let file = kept.take().map_or_else(|| WriteProbe::create(self.disk.as_ref(), path), Ok);
        let probed = file.and_then(|file| {
            let file = kept.insert(file);
            if needs_space {
                file.check_space(reserve::HEADROOM_BYTES)?;
            }
            file.write()
        });

        match probed {
            Err(error) if is_full(&error) && !needs_space => Ok(()),
            probed => probed.map_err(|error| LogError::io("write a probe in", path, error)),
        }
    }

    /// Resizes the reserve file, which is deleted to free space on a full disk. It covers a fixed base, one
    /// journal file, a checkpoint of twice the last checkpoint's size, and a block for each log.
    fn resize_reserve(&self) -> io::Result<()> {
        if self.options.inline {
            return self.commit.reserve.keep(reserve::SIMULATED_BYTES);
        }

        let mode = OpenMode { read_only: true, ..OpenMode::default() };
        let last_checkpoint = self.disk.open(&self.path.join(checkpoint::FILE), mode);
        let checkpoint_bytes = last_checkpoint.and_then(|file| file.len()).unwrap_or(0);
        let deferred_logs = self.deferred.replicas.read().len();
        let logs = (deferred_logs + self.logs.read().len()) as u64;

        let bytes = RESERVE_BASE_BYTES
            + self.commit.journal().file_bytes()
            + 2 * checkpoint_bytes
            + RESERVE_BYTES_PER_LOG * logs;
        // Round down to whole MiB, so that the reserve's size seldom changes.
        self.commit.reserve.keep(bytes >> 20 << 20)
    }
}

impl LogDir {
    /// Whether the directory's disk has failed, is full, or has writes in flight. Takes no lock that is held
    /// during I/O, and so returns even if the disk hangs.
    pub fn disk_status(&self) -> DiskStatus {
        let commit = &self.inner.commit;
        let journal = self.inner.commit.journal();
        let probe_steps = self.inner.probing.steps.load(Ordering::Acquire);
        let is_probing = probe_steps % 2 == 1;
        let probe = is_probing.then_some(probe_steps);

        // A full journal waits for a checkpoint to free space. Add the checkpoint's finished steps to the
        // journal's progress number, so that a slow checkpoint isn't mistaken for a stalled disk.
        let waits_for_space = journal.waits_for_space();
        let checkpoint_steps = if waits_for_space { self.inner.progress.steps() } else { 0 };
        let journal_wait = journal.waits_at().map(|end| end.position() + checkpoint_steps);

        DiskStatus {
            failure: commit.failure(),
            is_full: commit.is_full(),
            waits_for_space,
            journal_end: journal.durable_end(),
            waits: [journal_wait, commit.syncs().waits_at(), probe],
        }
    }

    /// Tests the disk with a durable write of one page, and checks for free space if the disk was full. The
    /// outcome shows in [`LogDir::disk_status`]. Waits for the disk.
    pub fn probe(&self) {
        let inner = &self.inner;
        let disk_status = self.disk_status();
        let mut kept = inner.probing.file.lock();
        inner.probing.steps.fetch_add(1, Ordering::AcqRel);

        let needs_space = disk_status.is_full || disk_status.waits_for_space;
        let file = kept.take().map_or_else(|| WriteProbe::create(inner.disk.as_ref(), &inner.path), Ok);
        let probed = file.and_then(|file| {
            let file = kept.insert(file);
            if needs_space {
                file.check_space(reserve::HEADROOM_BYTES)?;
                inner.resize_reserve()?;
            }
            file.write()
        });

        // A checkpoint's sync of the whole file system reports no progress while it runs, and could be
        // mistaken for a stalled disk. It will end if the disk takes writes, so count a successful test write
        // as its progress.
        if probed.is_ok() && inner.files.file_system.as_ref().is_some_and(FileSystemSync::is_running) {
            inner.progress.step();
        }

        let probed = probed.map_err(|error| LogError::io("write a probe in", &inner.path, error));
        match probed.and_then(|()| inner.probe_journal()) {
            // Clear the "disk is full" flag only if this probe checked for free space. Otherwise a concurrent
            // write may have just set the flag, and the probe has shown nothing about space.
            Ok(()) if needs_space => inner.commit.note_space(),
            Ok(()) => {}
            Err(error) => inner.commit.note(&error),
        }
        inner.probing.steps.fetch_add(1, Ordering::AcqRel);
    }

    /// Whether the directory is offline and its disk works again, so that it can be reopened. Waits for the
    /// disk.
    pub fn is_recoverable(&self) -> bool {
        let Some(failure) = self.failure() else { return false };
        let check = |dir| probe::check_recovered(self.inner.disk.as_ref(), dir, failure.failed_path());
        let journal = &self.inner.journal_location;
        check(&self.inner.path).is_ok() && (!journal.is_separate() || check(&journal.path).is_ok())
    }
}
