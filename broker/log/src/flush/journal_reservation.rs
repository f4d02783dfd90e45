//! Reserves journal space for a change without a deadlock. Only a checkpoint frees journal space, so a thread
//! must not wait for space while it holds a lock that the checkpoint needs (write-path.md).
//!
//! The locks of a log directory, in the order in which they are taken:
//!
//! | lock | protects | may be held while a change is written |
//! |---|---|---|
//! | `strays.changing` | which strays (directories that are kept but not served) exist | yes |
//! | `deferred.recovering` | the recovery of the logs that were skipped at startup | by their checkpoint |
//! | `checkpointing` | the checkpoint file | by the checkpoint |
//! | `structure` | which logs exist | yes |
//! | `recorded`, then `logs` | the last checkpoint's states; the map of logs | no |
//! | a log's `writer` | its end | yes |
//! | its `swap`, `list`, then `tail` | its segments | no |
//! | the journal's queue | waiting appends | no |
//!
//! Only a checkpoint waits for one log's `writer` while it holds another log's `writer`.
//!
//! Two things prevent the deadlock. A change can only be written through a [`JournalReservation`], and a full
//! journal refuses the change instead of blocking. The wait for space is in [`GroupCommitter::with_room`],
//! which asserts that its thread holds no [`CheckpointLock`].

use std::cell::Cell;
use std::ops::{Deref, DerefMut};
use std::time::Duration;

use loggos_storage::journal::{Claim, Entry, JournalError, Lsn, Order};
use loggos_sync::{Instant, Mutex, MutexGuard};

use super::group_commit::GroupCommitter;
use crate::LogError;

/// How long a change to a log, such as a truncation, waits for journal space. The caller has other partitions
/// to serve, and retries later.
const TIMEOUT: Duration = Duration::from_secs(5);
/// How often a change that found the journal full, such as a truncation, is tried again. Space can also
/// appear without a checkpoint: when the disk has space again, or the log's earlier entries are written.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

thread_local! {
    /// How many [`CheckpointLock`]s this thread holds. Only builds with debug assertions count them.
    static LOCKS_HELD: Cell<usize> = const { Cell::new(0) };
}

/// A mutex that a checkpoint needs, and that therefore must not be held while waiting for journal space.
pub(crate) struct CheckpointLock<T>(Mutex<T>);

pub(crate) struct CheckpointGuard<'a, T>(MutexGuard<'a, T>);

impl<T> CheckpointLock<T> {
    pub(crate) const fn new(value: T) -> Self {
        Self(Mutex::new(value))
    }

    #[inline]
    #[cfg_attr(debug_assertions, track_caller)]
    pub(crate) fn lock(&self) -> CheckpointGuard<'_, T> {
        CheckpointGuard::new(self.0.lock())
    }

    pub(crate) fn try_lock(&self) -> Option<CheckpointGuard<'_, T>> {
        self.0.try_lock().map(CheckpointGuard::new)
    }
}

impl<'a, T> CheckpointGuard<'a, T> {
    fn new(guard: MutexGuard<'a, T>) -> Self {
        if cfg!(debug_assertions) {
            LOCKS_HELD.set(LOCKS_HELD.get() + 1);
        }
        Self(guard)
    }
}

impl<T> Drop for CheckpointGuard<'_, T> {
    fn drop(&mut self) {
        if cfg!(debug_assertions) {
            LOCKS_HELD.set(LOCKS_HELD.get() - 1);
        }
    }
}

impl<T> Deref for CheckpointGuard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T> DerefMut for CheckpointGuard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.0
    }
}

/// The permission to journal a change, such as a truncation or a log's creation. Only `with_room` hands it to
/// callers, before they take any lock, so that no lock is held while waiting for journal space.
pub(crate) struct JournalReservation<'a> {
    commit: &'a GroupCommitter,
    claim: Claim,
}

impl JournalReservation<'_> {
    /// Journals the entries as one change, and waits until they are durable.
    ///
    /// # Errors
    /// `NoRoom`, which the caller passes on to [`GroupCommitter::with_room`], and the journal's failure.
    pub(crate) fn write(&self, entries: Vec<Entry>, order: Order) -> Result<Lsn, LogError> {
        if let Some(failure) = self.commit.failure() {
            return Err(failure);
        }
        self.commit.activity.note();
        Ok(self.commit.journal().change(entries, self.claim, order)?)
    }
}

impl GroupCommitter {
    /// Runs `change`, which takes its locks and writes to the journal. If the journal is full, `change`
    /// returns and so releases its locks, and runs again when a checkpoint has freed space.
    ///
    /// # Errors
    /// The errors of `change`, and `Full` if the journal gets no space in time.
    pub(crate) fn with_room<T>(
        &self,
        claim: Claim,
        mut change: impl FnMut(&JournalReservation<'_>) -> Result<T, LogError>,
    ) -> Result<T, LogError> {
        debug_assert_eq!(LOCKS_HELD.get(), 0, "room is taken before the locks that a checkpoint needs");
        let deadline = Instant::now() + TIMEOUT;

        loop {
            // Read how far checkpoints have freed the journal before trying `change`. If a checkpoint frees
            // more during the attempt, the wait below then returns at once.
            let released = self.journal().released();
            match change(&JournalReservation { commit: self, claim }) {
                Err(LogError::Journal(JournalError::NoRoom)) => {}
                result => return result,
            }

            self.want_checkpoint();
            // In inline mode (simulations), no background thread would write the checkpoint, so waiting is
            // pointless.
            if self.is_inline || Instant::now() >= deadline {
                return Err(self.full_error());
            }
            self.journal().wait_for_release(released, RETRY_INTERVAL);
        }
    }

    /// Waits until all queued journal entries are durable. The callers are checkpoints and startup, for which
    /// no other thread frees journal space, so a full journal grows instead of refusing.
    ///
    /// # Errors
    /// `Full` if the disk has no space for that, and the journal's failure.
    pub(crate) fn drain_journal(&self) -> Result<(), LogError> {
        let room = JournalReservation { commit: self, claim: Claim::Unbounded };
        match room.write(Vec::new(), Order::Last) {
            Err(LogError::Journal(JournalError::NoRoom)) => Err(self.full_error()),
            // In inline mode (simulations), the journal closes when a full disk refuses even to overwrite
            // allocated space. Report that as a full disk.
            Err(LogError::Journal(JournalError::Closed)) if self.is_inline => Err(self.full_error()),
            written => written.map(drop),
        }
    }
}
