//! Keeps waits for the journal's room apart from the locks of a checkpoint, which alone makes room
//! (write-path.md).
//!
//! The locks of a log directory, in the order in which they are taken:
//!
//! | lock | protects | may be held while a change is written |
//! |---|---|---|
//! | `strays.changing` | which strays exist | yes |
//! | `deferred.recovering` | the recovery of deferred logs | by their checkpoint |
//! | `checkpointing` | the checkpoint file | by the checkpoint |
//! | `structure` | which logs exist | yes |
//! | `recorded`, then `logs` | the last checkpoint's states; the map of logs | no |
//! | a log's `writer` | its end | yes |
//! | its `swap`, `list`, then `tail` | its segments | no |
//! | the journal's queue | waiting appends | no |
//!
//! Only a checkpoint waits for a `writer` while it holds another.
//!
//! Two things enforce the rule. A change can only be written through a [`Room`], and the journal refuses it
//! rather than let it wait. The wait is in [`Commit::with_room`], which asserts that its thread holds no
//! [`CheckpointLock`].

use std::cell::Cell;
use std::ops::{Deref, DerefMut};
use std::time::Duration;

use loggos_storage::journal::{Claim, Entry, JournalError, Lsn, Order};
use loggos_sync::{Instant, Mutex, MutexGuard};

use crate::LogError;
use crate::commit::Commit;

/// How long a change waits for room. Its caller tries again later, and has other partitions to serve.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Room also comes without a release: when the disk has space again, or a log's earlier entries are written.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

thread_local! {
    /// How many [`CheckpointLock`]s this thread holds. Only builds with debug assertions count them.
    static LOCKS_HELD: Cell<usize> = const { Cell::new(0) };
}

/// A mutex that a checkpoint needs.
pub(super) struct CheckpointLock<T>(Mutex<T>);

pub(super) struct CheckpointGuard<'a, T>(MutexGuard<'a, T>);

impl<T> CheckpointLock<T> {
    pub(super) const fn new(value: T) -> Self {
        Self(Mutex::new(value))
    }

    #[inline]
    #[cfg_attr(debug_assertions, track_caller)]
    pub(super) fn lock(&self) -> CheckpointGuard<'_, T> {
        CheckpointGuard::new(self.0.lock())
    }

    pub(super) fn try_lock(&self) -> Option<CheckpointGuard<'_, T>> {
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

/// The right to journal changes. It is taken before any lock.
pub(super) struct Room<'a> {
    commit: &'a Commit,
    claim: Claim,
}

impl Room<'_> {
    /// Journals changes as one, and waits until they are durable.
    ///
    /// # Errors
    /// `NoRoom`, which the caller passes on to [`Commit::with_room`], and the journal's failure.
    pub(super) fn write(&self, entries: Vec<Entry>, order: Order) -> Result<Lsn, LogError> {
        if let Some(failure) = self.commit.failure() {
            return Err(failure);
        }
        self.commit.activity.note();
        Ok(self.commit.journal().change(entries, self.claim, order)?)
    }
}

impl Commit {
    /// Runs `change`, which takes its locks and writes to the journal. If the journal refuses that, `change`
    /// has returned and so given up its locks: it runs again when a checkpoint has made room.
    ///
    /// # Errors
    /// Those of `change`, and `Full` if no room comes.
    pub(super) fn with_room<T>(
        &self,
        claim: Claim,
        mut change: impl FnMut(&Room<'_>) -> Result<T, LogError>,
    ) -> Result<T, LogError> {
        debug_assert_eq!(LOCKS_HELD.get(), 0, "room is taken before the locks that a checkpoint needs");
        let deadline = Instant::now() + TIMEOUT;

        loop {
            // Read before the attempt, so that a release during it ends the wait at once.
            let released = self.journal().released();
            match change(&Room { commit: self, claim }) {
                Err(LogError::Journal(JournalError::NoRoom)) => {}
                result => return result,
            }

            self.want_checkpoint();
            // An inline directory has no thread that would write the checkpoint.
            if self.is_inline || Instant::now() >= deadline {
                return Err(self.full_error());
            }
            self.journal().wait_for_release(released, RETRY_INTERVAL);
        }
    }

    /// Waits until all that the journal has queued is durable. It is for a checkpoint or a start, for which
    /// nobody else makes room, so the ring grows instead.
    ///
    /// # Errors
    /// `Full` if the disk has no space for that, and the journal's failure.
    pub(super) fn drain_journal(&self) -> Result<(), LogError> {
        let room = Room { commit: self, claim: Claim::Unbounded };
        match room.write(Vec::new(), Order::Last) {
            Err(LogError::Journal(JournalError::NoRoom)) => Err(self.full_error()),
            // An inline journal gives up where the disk refuses an overwrite.
            Err(LogError::Journal(JournalError::Closed)) if self.is_inline => Err(self.full_error()),
            written => written.map(drop),
        }
    }
}
