//! What a log directory shows of its disk's health, and the probe that tries a disk which nothing else writes
//! to. Called by `disk_health`.

use std::sync::atomic::{AtomicU64, Ordering};

use loggos_storage::journal::Lsn;
use loggos_storage::probe::{self, WriteProbe};
use parking_lot::Mutex;

use super::LogDir;
use crate::LogError;

/// A full disk has space again when this much is free: a journal file's worth.
const SPACE_BYTES: u64 = 16 << 20;

/// The state of a log directory's writes at one moment.
#[derive(Clone, Debug, Default)]
pub struct DiskSigns {
    /// Why the directory is offline.
    pub failure: Option<LogError>,
    /// Whether a write found the disk full, and no probe has found space since.
    pub is_full: bool,
    /// Whether the journal waits for space, in its ring or on the disk.
    pub is_starving: bool,
    /// The end of what is durable in the journal.
    pub journal_end: Lsn,
    /// For the journal, the segment syncs and the probe: a number that names the oldest operation under way.
    pub waits: [Option<u64>; 3],
}

#[derive(Default)]
pub(super) struct Probing {
    /// Kept open, so that a probe needs neither a descriptor nor an inode.
    file: Mutex<Option<WriteProbe>>,
    /// Rises at the beginning and at the end of each probe.
    steps: AtomicU64,
}

impl LogDir {
    /// Takes no lock that is held during I/O, so it returns however the disk is.
    pub fn signs(&self) -> DiskSigns {
        let (commit, journal) = (&self.inner.commit, self.inner.commit.journal());
        let probe = Some(self.inner.probing.steps.load(Ordering::Acquire)).filter(|steps| steps % 2 == 1);
        DiskSigns {
            failure: commit.failure(),
            is_full: commit.is_full.load(Ordering::Acquire),
            is_starving: journal.waits_for_space(),
            journal_end: journal.durable_end(),
            waits: [journal.waits_at().map(Lsn::position), commit.syncs().waits_at(), probe],
        }
    }

    /// Writes a page durably, and looks for space if some was lacking. The outcome shows in
    /// [`LogDir::signs`]. Waits for the disk.
    pub fn probe(&self) {
        let (inner, signs) = (&self.inner, self.signs());
        let mut kept = inner.probing.file.lock();
        inner.probing.steps.fetch_add(1, Ordering::AcqRel);
        let needs_space = signs.is_full || signs.is_starving;
        let file = kept.take().map_or_else(|| WriteProbe::create(inner.disk.as_ref(), &inner.path), Ok);
        let probed = file.and_then(|file| {
            let file = kept.insert(file);
            if needs_space {
                file.check_space(SPACE_BYTES)?;
            }
            file.write()
        });
        match probed {
            Ok(()) if needs_space => inner.commit.is_full.store(false, Ordering::Release),
            Ok(()) => {}
            Err(error) => inner.commit.note(&LogError::io("write a probe in", &inner.path, error)),
        }
        inner.probing.steps.fetch_add(1, Ordering::AcqRel);
    }

    /// Whether the directory is offline, and its disk works again: it is time to close it and open it anew.
    /// Waits for the disk.
    pub fn is_recoverable(&self) -> bool {
        self.failure().is_some_and(|failure| {
            probe::check_recovered(self.inner.disk.as_ref(), &self.inner.path, failure.failed_path()).is_ok()
        })
    }
}
