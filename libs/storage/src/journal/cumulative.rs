//! Cumulative appends, whose result also stands for the appender's earlier appends, as a log's end offset
//! does. Neighbours in the queue join one *run*: they share a buffer, and are written by the same group.

use std::sync::Arc;

use bytes::Bytes;

use super::entries::{EncodedEntries, entry_len};
use super::queue::Queue;
use super::{Append, Completion, Journal, JournalError, wakeup};

/// A run takes entries up to this size, so that its buffer is cheap to grow and to keep.
pub(super) const RUN_BYTES_MAX: usize = 64 << 10;

/// How far an appender has come with a cumulative append. The journal only hands this back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AppendMark {
    pub end: i64,
    pub bytes: usize,
}

/// Learns the results of an appender's cumulative appends, on one of the journal's threads. Must not block.
pub trait AppendListener: Send + Sync {
    /// The append with `mark` is durable, and so are all earlier ones.
    fn durable(&self, mark: AppendMark);
    fn failed(&self, error: JournalError);
}

/// The appends of a run, oldest first. An append that continues in the next run has no mark here.
pub(super) type RunListeners = Vec<(Arc<dyn AppendListener>, Option<AppendMark>)>;

/// Takes the entries of one cumulative append, under the lock of the journal's queue.
pub struct EntrySink<'a> {
    journal: &'a Journal,
    queue: &'a mut Queue,
    listener: &'a Arc<dyn AppendListener>,
    has_entries: bool,
}

impl EntrySink<'_> {
    /// Queues an entry, whose `head` and `body` are replayed as one piece.
    ///
    /// # Errors
    /// `TooLarge`.
    #[inline(always)]
    pub fn push(&mut self, head: &[u8], body: &Bytes) -> Result<(), JournalError> {
        let length = entry_len(head, body);
        self.journal.check_length(length)?;

        let bytes_max = self.journal.run_bytes_max;
        let has_room = last_run(self.queue).is_some_and(|(run, _)| run.bytes() + length <= bytes_max);
        if !has_room {
            self.begin_run();
        }

        let (run, _) = last_run(self.queue).expect("a run has begun");
        run.push(head, body);
        self.queue.bytes += length;
        self.has_entries = true;
        Ok(())
    }

    #[cold]
    fn begin_run(&mut self) {
        if self.has_entries
            && let Some((_, listeners)) = last_run(self.queue)
        {
            listeners.push((Arc::clone(self.listener), None));
        }

        let empty = || Append::new(EncodedEntries::default(), Completion::Cumulative(Vec::new()));
        let run = self.queue.spare_runs.pop().unwrap_or_else(empty);
        self.queue.appends.push_back(run);
    }
}

/// The run at the end of the queue, unless the queue ends with another kind of append.
#[inline]
fn last_run(queue: &mut Queue) -> Option<(&mut EncodedEntries, &mut RunListeners)> {
    match queue.appends.back_mut()? {
        Append { entries, done: Completion::Cumulative(listeners), .. } => Some((entries, listeners)),
        _ => None,
    }
}

impl Journal {
    /// Appends the entries that `push_entries` supplies, at least one, and reports `mark` to `listener` when
    /// all are durable. A crash may keep only the first of them. Every error goes to `listener`.
    ///
    /// Among the cumulative appends of one write, the newest is reported first, so that it completes all
    /// requests of its appender together.
    #[inline]
    pub fn append_cumulative(
        &self,
        listener: Arc<dyn AppendListener>,
        mark: AppendMark,
        push_entries: impl FnOnce(&mut EntrySink<'_>) -> Result<(), JournalError>,
    ) {
        let queued = if self.inline.is_some() {
            // A simulation's appends join no run, so that even a short queue makes several groups.
            let mut own = Queue::default();
            let pushed = self.push_cumulative(&mut own, listener, mark, push_entries);
            own.appends.into_iter().for_each(|run| self.enqueue(run));
            pushed
        } else {
            let mut queue = self.shared.queue.lock();
            match queue.end() {
                Some(error) => Err((listener, error)),
                None => {
                    let is_first = queue.awaits_wakeup();
                    let pushed = self.push_cumulative(&mut queue, listener, mark, push_entries);
                    wakeup::after_append(&self.shared, queue, is_first, wakeup::Urgency::Deferrable);
                    pushed
                }
            }
        };

        if let Err((listener, error)) = queued {
            listener.failed(error);
        }
    }

    /// Returns `listener` with an error, which the caller must report without the queue's lock.
    #[inline(always)]
    fn push_cumulative(
        &self,
        queue: &mut Queue,
        listener: Arc<dyn AppendListener>,
        mark: AppendMark,
        push_entries: impl FnOnce(&mut EntrySink<'_>) -> Result<(), JournalError>,
    ) -> Result<(), (Arc<dyn AppendListener>, JournalError)> {
        let mut sink = EntrySink { journal: self, queue, listener: &listener, has_entries: false };
        if let Err(error) = push_entries(&mut sink) {
            return Err((listener, error));
        }
        assert!(sink.has_entries, "a mark is reported only after a write");

        let (_, listeners) = last_run(queue).expect("the last entry is in a run");
        listeners.push((listener, Some(mark)));
        Ok(())
    }
}
