//! A log's offsets and health: the part of it that the journal's thread and readers reach without a lock on
//! the writer.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use loggos_protocol::ids::Offset;
use parking_lot::Mutex;

use crate::{LogError, LogId, LogListener};

/// The part of a log that the journal's callbacks need.
pub(super) struct Core {
    pub(super) id: LogId,
    pub(super) start: AtomicI64,
    pub(super) end: AtomicI64,
    pub(super) flushed: AtomicI64,
    /// Bytes of its batches that wait for the journal's write.
    pub(super) journal_backlog: AtomicUsize,
    pub(super) listener: OnceLock<Arc<dyn LogListener>>,
    pub(super) failed: Mutex<Option<LogError>>,
    pub(super) closed: AtomicBool,
}

impl Core {
    pub(super) fn new(id: LogId) -> Self {
        Self {
            id,
            start: AtomicI64::new(0),
            end: AtomicI64::new(0),
            flushed: AtomicI64::new(0),
            journal_backlog: AtomicUsize::new(0),
            listener: OnceLock::new(),
            failed: Mutex::new(None),
            closed: AtomicBool::new(false),
        }
    }

    #[inline]
    pub(super) fn end(&self) -> Offset {
        Offset::new(self.end.load(Ordering::Acquire))
    }

    /// Everything before `end` is flushed.
    pub(super) fn advance(&self, end: Offset) {
        if self.flushed.fetch_max(end.raw(), Ordering::AcqRel) < end.raw()
            && let Some(listener) = self.listener.get()
        {
            listener.flushed(end);
        }
    }

    pub(super) fn fail(&self, error: &LogError) {
        let first = self.failed.lock().replace(error.clone()).is_none();
        if first {
            tracing::error!(%error, log = %self.id, "a log failed and rejects writes until it is recovered; check the disk");
            if let Some(listener) = self.listener.get() {
                listener.failed(error);
            }
        }
    }

    pub(super) fn check(&self) -> Result<(), LogError> {
        if self.closed.load(Ordering::Acquire) {
            return Err(LogError::Closed);
        }
        self.failed.lock().clone().map_or(Ok(()), Err)
    }
}
