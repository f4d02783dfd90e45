//! Erases deleted records from the journal, where only new writes would otherwise overwrite them. The journal
//! moves to a new file, a checkpoint releases the older files, and the next write removes those files. No
//! step waits for the journal, because the maintenance thread must never do so.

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

/// How far the running erasure of the journal has come.
#[derive(Clone, Copy, Default)]
enum ErasureStep {
    #[default]
    Idle,
    Moving,
    /// The journal has moved to a new file, whose first group of entries ends at this position.
    Moved(Lsn),
}

impl JournalErasure {
    /// Requests an erasure, because records were removed from the segments.
    pub(crate) fn request(&self) {
        self.0.lock().is_requested = true;
    }

    /// Begins an erasure if one is requested and none is running; returns whether it did.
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

    /// Ends an erasure whose old journal files are released. Returns whether the erasure still waits for a
    /// checkpoint.
    pub(crate) fn finish(&self, journal: &Journal) -> bool {
        let ErasureStep::Moved(end) = self.0.lock().step else { return false };
        if journal.released() < end {
            return true;
        }

        self.0.lock().step = ErasureStep::Idle;
        // Any journal write removes the released files, so an empty append is enough.
        let _ = journal.append(Vec::new(), Box::new(drop));
        false
    }
}
