//! Erases deleted records from the journal, where only new writes would otherwise overwrite them. The journal
//! moves to a new file, a checkpoint makes the older files unnecessary for recovery, and the next write
//! removes those files. No step waits for the journal, because the maintenance thread must never do so.

use std::sync::Arc;

use loggos_storage::journal::{Journal, Lsn};
use loggos_sync::Mutex;

#[derive(Default)]
pub(crate) struct JournalErasure(Arc<Mutex<ErasureProgress>>);

#[derive(Default)]
struct ErasureProgress {
    is_requested: bool,
    step: ErasureStep,
}

/// The progress of erasing deleted records from the journal, which is done by switching to a new journal file
/// and then removing the older files.
#[derive(Clone, Copy, Default)]
enum ErasureStep {
    #[default]
    Idle,
    Moving,
    /// The journal has switched to a new file, and the first write to that file ends at this position. The
    /// older files can be removed once a checkpoint has passed this position.
    Moved(Lsn),
}

impl JournalErasure {
    /// Requests the removal of the current journal files, because they may have copies of records that were
    /// removed from the segments.
    pub(crate) fn request(&self) {
        self.0.lock().is_requested = true;
    }

    /// Begins an erasure of deleted records by making the journal switch to a new file, if an erasure is
    /// requested and none is running. Returns whether an erasure began.
    pub(crate) fn begin(&self, journal: &Journal) -> bool {
        {
            let mut state = self.0.lock();
            if !matches!(*state, ErasureProgress { is_requested: true, step: ErasureStep::Idle }) {
                return false;
            }
            *state = ErasureProgress { is_requested: false, step: ErasureStep::Moving };
        }

        let shared = Arc::clone(&self.0);
        journal.erase(move |moved| {
            let mut state = shared.lock();
            debug_assert!(matches!(state.step, ErasureStep::Moving), "one erasure runs at a time");
            state.is_requested |= moved.is_none();
            state.step = moved.map_or(ErasureStep::Idle, ErasureStep::Moved);
        });
        true
    }

    /// Ends the running erasure by removing the old journal files, if a checkpoint has made those files
    /// unnecessary. Returns whether the erasure still waits for such a checkpoint.
    pub(crate) fn finish(&self, journal: &Journal) -> bool {
        let ErasureStep::Moved(end) = self.0.lock().step else { return false };
        if journal.released() < end {
            return true;
        }

        self.0.lock().step = ErasureStep::Idle;
        // Every journal write also removes the journal files that a checkpoint has made unnecessary, so an
        // empty append triggers their removal.
        let _ = journal.append(Vec::new(), Box::new(drop));
        false
    }
}
