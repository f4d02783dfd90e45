//! The commit journal: an append is durable when its callback runs, and survives any crash of
//! the machine after that (write-path.md and docs/ARCHITECTURE.md, "Durability").
//!
//! | file | job |
//! |---|---|
//! | `block` | the layout of a group of entries in sectors; torn or corrupt |
//! | `files`, `content` | the sequence of files, and when the next is prepared; their names, and reading one |
//! | `prepare` | writing a file's blocks ahead of its use |
//! | `layout` | the journal's id and the size of its files |
//! | `newest` | which file is the last, so that its loss shows |
//! | `number` | group numbers, which say what was in flight |
//! | `queue`, `entries` | waiting appends and groups in flight; acknowledgements in order; their bytes |
//! | `cumulative`, `wakeup` | appends that join in the queue; when an append wakes a thread |
//! | `change` | appends that never wait for room |
//! | `pacing`, `throttle` | how many writes the disk takes at once; slowing them as a ring fills |
//! | `writer` | the position of each group, and its write |
//! | `threads`, `inline` | who writes: a thread for each group in flight, or the caller in a simulation |
//! | `resize` | more or fewer files for a ring that is in use |
//! | `replay` | from a position to the end |
//! | `scrub` | rereading while the journal is in use |
//!
//! Entries are opaque. Everything that arrives until the next write may begin becomes its group, so that a
//! thousand appends cost as much as one. The broker's journal is a ring, released by each checkpoint; the
//! coordinator's is a chain, released by each snapshot.

mod block;
mod change;
mod content;
mod cumulative;
mod entries;
mod files;
mod inline;
mod layout;
mod newest;
mod number;
mod pacing;
mod prepare;
mod queue;
mod replay;
mod resize;
mod scrub;
mod threads;
mod throttle;
mod wakeup;
mod writer;

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use loggos_sync::Mutex;
use loggos_sync::thread::{self, JoinHandle};
use thiserror::Error;

use crate::contention::Device;
use crate::disk::{self, Disk};
use crate::reserve::{Reserve, SpaceError};
pub use cumulative::{AppendListener, AppendMark, EntrySink};
use entries::EncodedEntries;
use files::Files;
use inline::Inline;
use queue::Shared;
pub use queue::{Claim, Order};
pub use replay::Replayed;
use scrub::Reader;
pub use scrub::Scrubbed;
pub use wakeup::{wake_deferred, with_one_wakeup};
use writer::Writer;

/// An entry to append. Its head and body are stored side by side, and replayed as one piece.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Entry {
    /// The appender's prefix, for instance the body's destination.
    pub head: Vec<u8>,
    /// The payload, shared with the appender.
    pub body: Bytes,
}

/// A log sequence number: a position between two groups. Its order is that of appends, and none is ever
/// reused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Lsn {
    /// The group that ends here; group numbers ascend, with gaps.
    group: u64,
    /// Bytes from the beginning of the journal's first file.
    position: u64,
}

impl Lsn {
    /// The form that a checkpoint stores.
    pub fn to_bytes(self) -> [u8; 16] {
        let mut bytes = [0; 16];
        bytes[..8].copy_from_slice(&self.group.to_be_bytes());
        bytes[8..].copy_from_slice(&self.position.to_be_bytes());
        bytes
    }

    pub fn from_bytes(bytes: [u8; 16]) -> Self {
        let (group, position) = bytes.split_at(8);
        let long = |part: &[u8]| part.iter().fold(0u64, |sum, byte| sum << 8 | u64::from(*byte));
        Self { group: long(group), position: long(position) }
    }

    /// Bytes from the beginning of the journal, for measuring distances.
    pub const fn position(self) -> u64 {
        self.position
    }
}

impl fmt::Display for Lsn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "group {} at {}", self.group, self.position)
    }
}

/// How much disk a journal may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Space {
    /// So many bytes, reused as they are released; appends wait when nothing is.
    Ring {
        /// The bound in bytes, until [`Journal::resize`] raises it.
        bytes: u64,
    },
    /// As much as is not released.
    Chain,
}

#[derive(Clone, Copy, Debug)]
pub struct JournalOptions {
    pub space: Space,
    /// Bytes of each file of a new journal, a multiple of 4096. An existing journal keeps its own.
    pub file_bytes: u64,
    /// The most that one write takes, in bytes.
    pub group_bytes_max: usize,
    /// Appended and not yet written bytes above which [`Journal::has_capacity`] is false.
    pub pending_bytes_max: usize,
    /// Write around the page cache where the file system can.
    pub direct: bool,
    /// Write in the caller's thread, and prepare files there: for simulations, which must run the same way
    /// twice.
    pub inline: bool,
}

impl Default for JournalOptions {
    fn default() -> Self {
        Self {
            space: Space::Ring { bytes: 256 << 20 },
            file_bytes: 16 << 20,
            group_bytes_max: 4 << 20,
            pending_bytes_max: 32 << 20,
            direct: true,
            inline: false,
        }
    }
}

/// A journal's errors. All but `TooLarge` and `NoRoom` are final: the directory must be taken offline.
#[derive(Clone, Debug, Error)]
pub enum JournalError {
    /// The disk failed. A failed write is never retried, because what it left is unknown. A full disk is no
    /// failure: appends wait for space.
    #[error("journal {}: can't {what}: {source}", path.display())]
    Io {
        what: &'static str,
        path: PathBuf,
        #[source]
        source: Arc<io::Error>,
    },
    /// An entry that doesn't fit into a journal file, and must be made durable in another way.
    #[error("an entry of {length} bytes is larger than the {limit} that a journal file holds")]
    TooLarge {
        /// The entry's bytes.
        length: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// The journal's id can't be read or recovered from its files, so stale sectors can't be recognized.
    #[error("journal {}: its id is corrupt", path.display())]
    Id {
        /// The id's file.
        path: PathBuf,
    },
    /// A change would have had to wait for room, and was not written.
    #[error("the journal has no room")]
    NoRoom,
    #[error("the journal is closed")]
    Closed,
}

impl SpaceError for JournalError {
    fn lacks_space(&self) -> bool {
        self.is_full()
    }
}

impl JournalError {
    fn io(what: &'static str, path: &Path, source: io::Error) -> Self {
        Self::Io { what, path: path.to_owned(), source: Arc::new(source) }
    }

    /// Whether it ends when there is space.
    pub fn is_full(&self) -> bool {
        matches!(self, Self::Io { source, .. } if disk::is_full(source))
    }

    /// Whether it ends when a file descriptor is free.
    pub fn is_out_of_descriptors(&self) -> bool {
        matches!(self, Self::Io { source, .. } if disk::is_out_of_descriptors(source))
    }

    pub fn path(&self) -> Option<&Path> {
        if let Self::Io { path, .. } = self { Some(path) } else { None }
    }
}

/// Called when an append is durable or has failed. It runs on one of the journal's threads, in the order
/// of appends, and must not block.
pub type Done = Box<dyn FnOnce(Result<Lsn, JournalError>) + Send>;

/// Who learns an append's result.
enum Completion {
    Callback(Done),
    Cumulative(cumulative::RunListeners),
}

/// What an [`Observer`] learns of each write.
#[derive(Clone, Copy, Debug)]
pub struct WriteReport {
    pub entries: usize,
    pub took: Duration,
    /// Whether more appends were waiting than one write can take.
    pub is_full: bool,
}

pub type Observer = Box<dyn Fn(WriteReport) + Send + Sync>;

/// The handle of a journal; closing waits for what was appended.
pub struct Journal {
    shared: Arc<Shared>,
    thread: Mutex<Option<JoinHandle<()>>>,
    /// The writer, where it runs in the caller's thread.
    inline: Option<Mutex<Inline>>,
    /// Whether an inline journal's appends wait for [`Journal::write_queued`].
    is_deferred: AtomicBool,
    reader: Reader,
    device: Device,
    direct: bool,
    limit: usize,
    /// The size up to which cumulative appends join.
    run_bytes_max: usize,
    file_bytes: u64,
    /// The size that the options give a ring, in whole files.
    least_bytes: u64,
    lacked_space: Arc<AtomicBool>,
}

struct Append {
    entries: EncodedEntries,
    done: Completion,
    /// Set by the writer if this erasure could begin a new file.
    has_moved: Option<Arc<AtomicBool>>,
    /// Only a change has one. Other appends wait for room.
    claim: Option<Claim>,
    order: Order,
}

impl Append {
    const fn new(entries: EncodedEntries, done: Completion) -> Self {
        Self { entries, done, has_moved: None, claim: None, order: Order::Last }
    }

    const fn bytes(&self) -> usize {
        self.entries.bytes()
    }

    /// Reports the result. A run of cumulative appends is returned empty, so that its memory can be reused.
    fn complete(mut self, result: &Result<Lsn, JournalError>) -> Option<Self> {
        let listeners = match self.done {
            Completion::Callback(done) => {
                done(result.clone());
                return None;
            }
            Completion::Cumulative(ref mut listeners) => listeners,
        };

        while let Some((listener, mark)) = listeners.pop() {
            match (result, mark) {
                (Ok(_), Some(mark)) => listener.durable(mark),
                (Ok(_), None) => {}
                (Err(error), _) => listener.failed(error.clone()),
            }
        }
        self.entries.clear();
        Some(self)
    }
}

impl Journal {
    /// Opens or creates the journal in `dir`, and replays everything after `from` to `visit`, in order. With
    /// `None` it replays all that there is.
    ///
    /// # Errors
    /// `Io` and `Id`. Corruption is no error here: it is passed to `visit`.
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        options: JournalOptions,
        from: Option<Lsn>,
        visit: &mut dyn FnMut(Replayed),
    ) -> Result<Self, JournalError> {
        Self::replay(disk, dir, options, from, visit)?(None)
    }

    /// The first half of [`Journal::open`], which returns the second. That one replaces lost files, so their
    /// loss can be recorded in between. It takes the reserve that the journal may spend on a full disk.
    ///
    /// # Errors
    /// As [`Journal::open`].
    pub fn replay(
        disk: Arc<dyn Disk>,
        dir: &Path,
        options: JournalOptions,
        from: Option<Lsn>,
        visit: &mut dyn FnMut(Replayed),
    ) -> Result<impl FnOnce(Option<Reserve>) -> Result<Self, JournalError> + use<>, JournalError> {
        let files = Files::open(disk, dir, options)?;
        let end = replay::replay(&files, from, visit)?;
        Ok(move |reserve| Self::resume(files, from, end, reserve))
    }

    fn resume(
        files: Files,
        from: Option<Lsn>,
        end: replay::End,
        reserve: Option<Reserve>,
    ) -> Result<Self, JournalError> {
        let (disk, dir, options) = files.location();
        let shared = Arc::new(Shared {
            pending_bytes_max: options.pending_bytes_max,
            capacity_bytes: Arc::clone(&files.capacity_bytes),
            ..Shared::default()
        });
        {
            let mut queue = shared.queue.lock();
            queue.durable_end = end.last;
            queue.released = from.unwrap_or_default();
        }

        let mut journal = Self {
            shared: Arc::clone(&shared),
            thread: Mutex::new(None),
            inline: None,
            is_deferred: AtomicBool::new(false),
            reader: Reader::of(&files),
            device: Device::unknown(),
            direct: files.direct(),
            limit: block::entries_capacity(files.file_bytes()),
            run_bytes_max: cumulative::RUN_BYTES_MAX,
            file_bytes: options.file_bytes,
            least_bytes: files::least_bytes(options),
            lacked_space: Arc::clone(&files.lacked_space),
        };

        let writer = Writer::new(files, options, end, reserve)?;
        journal.run_bytes_max = journal.run_bytes_max.min(writer.group_capacity());
        if options.inline {
            journal.inline = Some(Mutex::new(Inline::new(writer)));
        } else {
            let device = disk.device(&dir);
            journal.device = device;
            let thread = thread::Builder::new()
                .name(threads::NAME.to_owned())
                .spawn(move || threads::run(&shared, writer, device))
                .map_err(|source| JournalError::io("start the writer of", &dir, source))?;
            journal.thread = Mutex::new(Some(thread));
        }
        Ok(journal)
    }

    /// The device whose bulk work has to let this journal pass. An inline journal delays no such work.
    pub const fn device(&self) -> Device {
        self.device
    }

    /// The size of each file.
    pub const fn file_bytes(&self) -> u64 {
        self.file_bytes
    }

    /// The size of a ring in whole files; `u64::MAX` for a chain.
    pub fn capacity_bytes(&self) -> u64 {
        self.shared.capacity_bytes.load(Ordering::Relaxed)
    }

    /// The share of a ring that is not released.
    pub fn used(&self) -> f64 {
        self.shared.ring(&self.shared.queue.lock()).used
    }

    /// Whether the disk has had no space for a new file since the last call. Released files are reused
    /// without any.
    pub fn take_lack_of_space(&self) -> bool {
        self.lacked_space.swap(false, Ordering::Relaxed)
    }

    /// Has `observer` called after each write; it must not block. Only the first observer counts.
    pub fn observe(&self, observer: Observer) {
        self.shared.observer.get_or_init(|| observer);
    }

    /// Appends `entries` atomically, and calls `done` when they are durable. Never waits for the disk unless
    /// the journal is inline, so check [`Journal::has_capacity`].
    ///
    /// # Errors
    /// `TooLarge`, and then `done` is not called. Every other error goes to `done`.
    pub fn append(&self, entries: Vec<Entry>, done: Done) -> Result<(), JournalError> {
        self.enqueue(self.checked_append(&entries, done)?);
        Ok(())
    }

    fn checked_append(&self, entries: &[Entry], done: Done) -> Result<Append, JournalError> {
        self.check_length(entries.iter().map(|entry| entries::entry_len(&entry.head, &entry.body)).sum())?;
        Ok(Append::new(EncodedEntries::of(entries), Completion::Callback(done)))
    }

    #[inline]
    const fn check_length(&self, length: usize) -> Result<(), JournalError> {
        if length > self.limit { Err(JournalError::TooLarge { length, limit: self.limit }) } else { Ok(()) }
    }

    /// Continues in a new file. The older ones are not reused: the first write after their release removes
    /// them. `done` gets the end of the new file's first group, or `None` if there was no space for it.
    pub fn erase(&self, done: impl FnOnce(Option<Lsn>) + Send + 'static) {
        let has_moved = Arc::new(AtomicBool::new(false));
        let set_by_writer = Arc::clone(&has_moved);
        let done: Done = Box::new(move |result| match result {
            Ok(end) if set_by_writer.load(Ordering::Relaxed) => done(Some(end)),
            _ => done(None),
        });
        self.enqueue(Append {
            has_moved: Some(has_moved),
            ..Append::new(EncodedEntries::default(), Completion::Callback(done))
        });
    }

    fn enqueue(&self, append: Append) {
        if let Some(writer) = &self.inline
            && !self.is_deferred.load(Ordering::Relaxed)
        {
            let released = self.shared.queue.lock().released;
            let (append, result) = writer.lock().write_now(append, released);
            match &result {
                Ok(end) => self.shared.queue.lock().durable_end = *end,
                Err(JournalError::Closed | JournalError::NoRoom) => {}
                Err(error) => self.shared.queue.lock().failed = Some(error.clone()),
            }
            append.complete(&result);
            return;
        }

        let mut queue = self.shared.queue.lock();
        if let Some(error) = queue.end() {
            drop(queue);
            append.complete(&Err(error));
            return;
        }

        let is_first = queue.awaits_wakeup();
        queue.bytes += append.bytes();
        if append.claim.is_some() {
            // A writer that waits for room has to write or refuse the change.
            self.shared.space.notify_all();
        }

        match append.order {
            Order::Last => queue.appends.push_back(append),
            Order::First => queue.appends.push_front(append),
        }
        wakeup::after_append(&self.shared, queue, is_first, wakeup::Urgency::Immediate);
    }

    /// Makes an inline journal queue its appends as any other does, so that a simulation decides when they
    /// are written.
    pub fn defer_writes(&self) {
        self.is_deferred.store(true, Ordering::Relaxed);
    }

    /// Writes what an inline journal has queued. Without space that stays queued, or fails unless the caller
    /// `can_wait`.
    pub fn write_queued(&self, can_wait: bool) {
        if let Some(writer) = &self.inline {
            writer.lock().write_queued(&self.shared, can_wait);
        }
    }

    /// Whether an appender may continue; if not, it waits for [`Journal::on_capacity`].
    #[inline]
    pub fn has_capacity(&self) -> bool {
        !self.shared.over_capacity.load(Ordering::Relaxed)
    }

    /// Calls `wake` as soon as the queue is below its bound.
    pub fn on_capacity(&self, wake: Box<dyn FnOnce() + Send>) {
        let mut queue = self.shared.queue.lock();
        if queue.bytes <= self.shared.pending_bytes_max || queue.closed || queue.failed.is_some() {
            drop(queue);
            wake();
        } else {
            queue.capacity_waiters.push(wake);
        }
    }

    /// Calls all who wait in [`Journal::on_capacity`], although the queue is still over its bound.
    pub fn dismiss_capacity_waiters(&self) {
        let waiters = std::mem::take(&mut self.shared.queue.lock().capacity_waiters);
        for wake in waiters {
            wake();
        }
    }

    /// The end of what is durable.
    pub fn durable_end(&self) -> Lsn {
        self.shared.queue.lock().durable_end
    }

    /// The durable end, if appends are waiting. It stays the same for as long as the disk stalls.
    pub fn waits_at(&self) -> Option<Lsn> {
        let queue = self.shared.queue.lock();
        (queue.bytes > 0).then_some(queue.durable_end)
    }

    /// The failure after which the journal writes nothing more.
    pub fn failure(&self) -> Option<JournalError> {
        let queue = self.shared.queue.lock();
        queue.failed.clone().filter(|error| !(queue.closed && matches!(error, JournalError::Closed)))
    }

    /// The beginning of what is not released.
    pub fn released(&self) -> Lsn {
        self.shared.queue.lock().released
    }

    /// Whether appends wait for space: a release helps at once.
    pub fn waits_for_space(&self) -> bool {
        let queue = self.shared.queue.lock();
        queue.is_starved || queue.space_waiters > 0
    }

    /// Whether writes go around the page cache, or are followed by fdatasync instead.
    pub const fn is_direct(&self) -> bool {
        self.direct
    }

    /// Lets a filling ring spread its free bytes over the estimated `time` until the next release.
    pub fn expect_release_in(&self, time: Duration) {
        self.shared.queue.lock().release_in = time;
    }

    /// Lets everything before `lsn` be overwritten: the caller has made it durable elsewhere.
    pub fn release_before(&self, lsn: Lsn) {
        let mut queue = self.shared.queue.lock();
        queue.released = queue.released.max(lsn);
        queue.release_in = Duration::ZERO;
        let was_throttled = queue.throttled_until.take().is_some();
        drop(queue);

        self.shared.space.notify_all();
        if was_throttled {
            self.shared.work.notify_all();
        }
    }

    /// Writes what was appended, and stops the writer. Later appends fail.
    pub fn close(&self) {
        self.write_queued(false);

        self.shared.queue.lock().closed = true;
        self.shared.work.notify_all();
        self.shared.space.notify_all();

        if let Some(thread) = self.thread.lock().take() {
            // A writer that panicked has acknowledged nothing that isn't durable.
            let _ = thread.join();
        }
    }
}

impl Drop for Journal {
    fn drop(&mut self) {
        self.close();
    }
}

impl fmt::Debug for Journal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Journal").field("direct", &self.direct).finish_non_exhaustive()
    }
}
