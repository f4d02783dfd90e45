//! The journal's threads, one for each write in flight. A disk that is fast gets only one.
//!
//! Each thread takes a group of appends from the queue, gives it the next position, writes it, and hands the
//! result to `Shared::finish`. The queue lets no group begin before the last one has its position, so
//! positions follow the queue's order. Writes may then overlap and return in any order. That is safe because
//! `finish` acknowledges a group only once all earlier ones are durable too.

use std::time::Duration;

use loggos_sync::thread::{self, Scope};
use loggos_sync::{Instant, Mutex, MutexGuard, unlocked};

use super::queue::{Group, Queue, Shared};
use super::writer::Writer;
use super::{Append, JournalError, Lsn, WriteReport};
use crate::contention::Device;

pub(super) const NAME: &str = "journal";
/// Callbacks only wake other threads, and a limited address space has to hold all stacks.
const STACK_BYTES: usize = 512 << 10;
/// How often a thread without space logs that.
const WARN_INTERVAL: Duration = Duration::from_secs(5);
/// How often it checks for space.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

struct Threads<'a> {
    shared: &'a Shared,
    device: Device,
    writer: Mutex<Writer>,
    group_capacity: usize,
    /// The threads that were started, or have failed to start. Neither kind is started again.
    count: Mutex<usize>,
    warned_at: Mutex<Option<Instant>>,
}

/// The outcome of a group's write, unless it has failed.
enum Written {
    /// The group is on the disk up to `end`. `took` is the disk's time, unless the group was written alone.
    Durable { end: Lsn, took: Option<Duration> },
    /// The ring or the disk is full. The group has no position, so it can return to the queue.
    NoRoom,
}

/// Writes groups until the journal is closed and all of them are acknowledged.
pub(super) fn run(shared: &Shared, writer: Writer, device: Device) {
    let threads = Threads {
        shared,
        device,
        group_capacity: writer.group_capacity(),
        writer: Mutex::new(writer),
        count: Mutex::new(1),
        warned_at: Mutex::new(None),
    };
    thread::scope(|scope| threads.work(scope));
}

impl Threads<'_> {
    fn work<'scope>(&'scope self, scope: &'scope Scope<'scope, '_>) {
        let mut queue = self.shared.queue.lock();
        while let Some(group) = self.next_group(&mut queue) {
            let began = Instant::now();
            // The journal may be overwritten up to here. An outdated value only leaves less room.
            let released = queue.released;
            let depth = queue.pacing.depth();
            queue.last_begun = Some(began);

            // A ring that is filling delays the next group.
            let bytes = group.appends.iter().map(Append::bytes).sum();
            let delay = self.shared.ring(&queue).delay(bytes);
            queue.throttled_until = if delay.is_zero() { None } else { Some(began + delay) };

            let written = unlocked(&mut queue, || {
                self.grow_to(depth, scope);
                self.write(&group, released)
            });
            let result = match written {
                Ok(Written::Durable { end, took }) => {
                    if let Some(took) = took {
                        queue.pacing.record(took);
                    }
                    Ok(end)
                }
                Err(error) => Err(error),
                // A journal that is closed or has failed doesn't wait for room.
                Ok(Written::NoRoom) if let Some(error) = queue.end() => Err(error),
                Ok(Written::NoRoom) => {
                    queue.throttled_until = None;
                    let must_wait = queue.starve(group);
                    if must_wait {
                        self.wait_for_space(&mut queue, released);
                    }
                    continue;
                }
            };

            let took = began.elapsed();
            self.device.note_journal_write(took, depth);
            if let Some(observer) = self.shared.observer.get() {
                let entries = group.appends.iter().map(|append| append.entries.count()).sum();
                observer(WriteReport { entries, took, is_full: group.is_full });
            }
            self.shared.finish(&mut queue, group, result);
        }

        // The other threads may be waiting for appends that this one has taken, and must end too.
        self.shared.work.notify_all();
    }

    /// Waits until a group may begin; `None` once the journal is closed and no append is left.
    fn next_group(&self, queue: &mut MutexGuard<'_, Queue>) -> Option<Group> {
        while !(queue.closed && queue.appends.is_empty()) {
            if !queue.can_begin(queue.pacing.depth()) {
                self.shared.work.wait(queue);
                continue;
            }

            // The interval spaces out writes that overlap. With none in flight, a group begins at once.
            let last_begun = if queue.in_flight() > 0 { queue.last_begun } else { None };
            let due = last_begun.map(|last| last + queue.pacing.interval());
            let due = due.max(queue.throttled_until);
            match due.filter(|due| *due > Instant::now()) {
                None => return Some(queue.begin(self.group_capacity)),
                // One thread watches the time. When it has placed its group, `write` wakes the next.
                Some(_) if queue.has_timer => self.shared.work.wait(queue),
                Some(due) => {
                    queue.has_timer = true;
                    self.shared.work.wait_until(queue, due);
                    queue.has_timer = false;
                }
            }
        }
        None
    }

    fn grow_to<'scope>(&'scope self, depth: usize, scope: &'scope Scope<'scope, '_>) {
        let mut count = self.count.lock();
        while *count < depth {
            *count += 1;
            let builder = thread::Builder::new().name(NAME.to_owned()).stack_size(STACK_BYTES);
            if let Err(error) = builder.spawn_scoped(scope, move || self.work(scope)) {
                tracing::warn!(%error, "can't start a journal thread; fewer writes are in flight");
            }
        }
    }

    /// Gives `group` its position, lets the next group begin if they may overlap, and writes it durably.
    fn write(&self, group: &Group, released: Lsn) -> Result<Written, JournalError> {
        let Some(placed) = self.writer.lock().place(group, released)? else { return Ok(Written::NoRoom) };
        {
            let mut queue = self.shared.queue.lock();
            queue.placed(group, placed.is_alone);
            if queue.needs_thread() {
                self.shared.work.notify_one();
            }
        }

        let bytes = placed.encode(&group.appends)?;
        let began = Instant::now();
        loop {
            if let Some(end) = placed.write(&bytes)? {
                let took = if placed.is_alone { None } else { Some(began.elapsed()) };
                return Ok(Written::Durable { end, took });
            }

            // A copy-on-write file system is full. The group may be on the disk already, so it can't be taken
            // back. It waits for the disk alone: no release would help it.
            let mut queue = self.shared.queue.lock();
            if let Some(error) = queue.end() {
                return Err(error);
            }
            queue.refuse_changes();
            let released = queue.released;
            self.wait_for_space(&mut queue, released);
        }
    }

    /// Waits for a release beyond `released` or for a change, but not for long: the disk may have space
    /// again.
    fn wait_for_space(&self, queue: &mut MutexGuard<'_, Queue>, released: Lsn) {
        debug_assert!(queue.appends.iter().all(|append| append.claim.is_none()), "no change waits for room");
        if queue.released != released {
            return;
        }

        queue.space_waiters += 1;
        let waited = self.shared.space.wait_for(queue, RETRY_INTERVAL);
        queue.space_waiters -= 1;
        if waited.timed_out() {
            unlocked(queue, || self.warn());
        }
    }

    fn warn(&self) {
        let mut warned_at = self.warned_at.lock();
        if warned_at.is_none_or(|last| last.elapsed() > WARN_INTERVAL) {
            tracing::warn!(
                "no space or no file descriptor left for the journal; appends wait until there is"
            );
            *warned_at = Some(Instant::now());
        }
    }
}
