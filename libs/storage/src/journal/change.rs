//! Changes: appends whose caller waits for them while it holds locks. Only a release makes room in a ring,
//! and whoever releases may need those locks. So a change never waits for room: it is written, or refused
//! without a trace (write-path.md).

use std::time::Duration;

use loggos_sync::mpsc;

use super::queue::{Claim, Order};
use super::{Append, Done, Entry, Journal, JournalError, Lsn};

impl Journal {
    /// Appends `entries` atomically, and waits until they are durable.
    ///
    /// # Errors
    /// `NoRoom` and `TooLarge`, after which nothing is written; or the journal's failure.
    pub fn change(&self, entries: Vec<Entry>, claim: Claim, order: Order) -> Result<Lsn, JournalError> {
        let (sender, receiver) = mpsc::sync_channel(1);
        let done: Done = Box::new(move |result| drop(sender.send(result)));
        let append = Append { claim: Some(claim), order, ..self.checked_append(&entries, done)? };
        self.enqueue(append);

        if self.inline.is_some() {
            self.write_queued(true);
            if let Ok(result) = receiver.try_recv() {
                return result;
            }
            // The disk refuses even an overwrite, and a simulation has no other thread to change that.
            self.write_queued(false);
        }

        receiver.recv().unwrap_or(Err(JournalError::Closed))
    }

    /// Waits until more than `released` is released, or for `timeout`. Meanwhile the journal
    /// [waits for space](Journal::waits_for_space).
    ///
    /// `released` is what the caller read before its change was refused, so no release since then is missed.
    pub fn wait_for_release(&self, released: Lsn, timeout: Duration) {
        let mut queue = self.shared.queue.lock();
        queue.space_waiters += 1;
        self.shared.space.wait_while_for(
            &mut queue,
            |queue| queue.released == released && !queue.closed,
            timeout,
        );
        queue.space_waiters -= 1;
    }
}
