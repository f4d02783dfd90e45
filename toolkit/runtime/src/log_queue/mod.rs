//! The way from a log line to stderr. In a long-running command one thread writes, behind a bounded queue, so
//! that a reader that hangs stops no other thread. A short-lived command writes directly.
//!
//! A line that is the only trace of something, such as a loss, has the field `reserved` without a value. It
//! then has room even if other lines have filled the queue:
//!
//! ```text
//! tracing::warn!(reserved = tracing::field::Empty, records, "records are lost");
//! ```

mod backlog;

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use rustix::io::Errno;
use tracing::Metadata;
use tracing_subscriber::fmt::MakeWriter;

use self::backlog::{Backlog, Line, Room, Stream};
use crate::systemd;

/// The field that marks a reserved line.
const RESERVED: &str = "reserved";
/// How long [`wait_for_reserved`] waits at most.
const RESERVED_TIMEOUT: Duration = Duration::from_secs(1);
/// How long [`drain`] waits for a reader that takes no line.
const STALL_TIMEOUT: Duration = Duration::from_secs(2);
/// How long [`drain`] waits for a slow reader.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause before the next write to a full stream that its owner has made non-blocking.
const RETRY_PAUSE: Duration = Duration::from_millis(5);

static IS_STARTED: AtomicBool = AtomicBool::new(false);
static QUEUE: Queue = Queue::new();

/// Starts the writer, and sends the messages of panics through it.
pub(crate) fn start() {
    let write_forever = || {
        loop {
            QUEUE.write_next(write, report_dropped);
        }
    };
    if let Err(error) = std::thread::Builder::new().name("log".to_owned()).spawn(write_forever) {
        tracing::warn!(%error, "can't start the log's thread; a reader that hangs will stop this process");
        return;
    }
    IS_STARTED.store(true, Ordering::Release);

    // The standard hook would write by itself. A server replaces this one too.
    std::panic::set_hook(Box::new(|panic| {
        let thread = std::thread::current();
        let mut text = format!("thread '{}' {panic}\n", thread.name().unwrap_or("unnamed"));
        let backtrace = Backtrace::capture();
        if backtrace.status() == BacktraceStatus::Captured {
            text += &backtrace.to_string();
        }

        print_to_stderr(text);
        drain();
    }));
}

/// Waits until all lines are written, or their reader has had its time. It precedes each exit.
pub fn drain() {
    QUEUE.drain(STALL_TIMEOUT, DRAIN_TIMEOUT);
}

/// Waits briefly until the reserved lines are written. It precedes a step after which a kill would hide what
/// they report. After a timeout it returns at once, until the reader has caught up.
pub fn wait_for_reserved() {
    QUEUE.wait_for_reserved(RESERVED_TIMEOUT);
}

/// Prints text for the user, in its order among the log's lines.
pub fn print_to_stdout(text: String) {
    submit(Line { text: text.into_bytes(), room: Room::Reserved, stream: Stream::Stdout });
}

/// Prints a message that no log filter hides, in its order among the log's lines.
pub(crate) fn print_to_stderr(text: String) {
    submit(Line { text: text.into_bytes(), room: Room::Reserved, stream: Stream::Stderr });
}

/// How many lines this process has dropped.
pub(crate) fn dropped() -> u64 {
    QUEUE.backlog.lock().dropped
}

fn submit(mut line: Line) {
    if IS_STARTED.load(Ordering::Acquire) {
        line.text.shrink_to_fit();
        QUEUE.push(line);
    } else {
        // Nothing is left that could report a failure.
        write(&line);
    }
}

/// Returns whether the whole line was written.
fn write(line: &Line) -> bool {
    match line.stream {
        Stream::Stdout => write_all(io::stdout().lock().as_fd(), &line.text),
        Stream::Stderr => write_all(io::stderr().lock().as_fd(), &line.text),
    }
}

fn write_all(stream: BorrowedFd<'_>, mut text: &[u8]) -> bool {
    while !text.is_empty() {
        match rustix::io::write(stream, text) {
            Ok(written @ 1..) => text = &text[written..],
            Err(Errno::INTR) => {}
            Err(Errno::AGAIN) => std::thread::sleep(RETRY_PAUSE),
            Ok(0) | Err(_) => return false,
        }
    }
    true
}

fn report_dropped(lines: u64) {
    tracing::warn!(
        reserved = tracing::field::Empty,
        lines,
        "log lines were dropped, because stderr was not read in time or failed"
    );
}

/// The backlog, for the threads that log and the one that writes. No write happens under its lock.
struct Queue {
    backlog: Mutex<Backlog>,
    pushed: Condvar,
    finished: Condvar,
    /// The reserved line for which a wait has last timed out.
    overdue: AtomicU64,
}

impl Queue {
    const fn new() -> Self {
        Self {
            backlog: Mutex::new(Backlog::new()),
            pushed: Condvar::new(),
            finished: Condvar::new(),
            overdue: AtomicU64::new(0),
        }
    }

    fn push(&self, line: Line) {
        self.backlog.lock().push(line);
        self.pushed.notify_one();
    }

    /// Waits for a line and writes it.
    fn write_next(&self, write: impl FnOnce(&Line) -> bool, report_dropped: impl FnOnce(u64)) {
        let line = self.next_line();
        let is_written = write(&line);

        // The report is queued before this line is finished, so that a drain waits for it too.
        let dropped = if is_written { self.backlog.lock().take_report() } else { None };
        if let Some(lines) = dropped {
            report_dropped(lines);
        }

        self.backlog.lock().finish(is_written);
        self.finished.notify_all();
    }

    fn next_line(&self) -> Line {
        let mut backlog = self.backlog.lock();
        loop {
            if let Some(line) = backlog.pop() {
                return line;
            }
            self.pushed.wait(&mut backlog);
        }
    }

    fn drain(&self, stall_timeout: Duration, timeout: Duration) {
        let deadline = Instant::now() + timeout;
        let mut backlog = self.backlog.lock();

        // Other threads may go on logging, so ordinary lines from now on don't prolong the wait.
        let last = backlog.accepted;
        while backlog.finished < last.max(backlog.last_reserved) && Instant::now() < deadline {
            let stalled_at = deadline.min(Instant::now() + stall_timeout);
            if self.finished.wait_until(&mut backlog, stalled_at).timed_out() {
                return;
            }
        }
    }

    fn wait_for_reserved(&self, timeout: Duration) {
        let mut backlog = self.backlog.lock();
        if backlog.finished < self.overdue.load(Ordering::Relaxed) {
            return;
        }

        let awaited = backlog.last_reserved;
        if self
            .finished
            .wait_while_for(&mut backlog, |backlog| backlog.finished < awaited, timeout)
            .timed_out()
        {
            self.overdue.store(awaited, Ordering::Relaxed);
        }
    }
}

/// Standard error, for the log's formatter. When that is the journal, each line begins with its priority.
pub(crate) struct Stderr {
    is_journal: bool,
}

impl Stderr {
    pub(crate) fn detect() -> Self {
        Self { is_journal: systemd::is_stderr_journal() }
    }
}

impl MakeWriter<'_> for Stderr {
    type Writer = Draft;

    fn make_writer(&self) -> Draft {
        Draft { text: Vec::new(), room: Room::Ordinary }
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> Draft {
        let text =
            if self.is_journal { systemd::priority_prefix(*event.level()).to_vec() } else { Vec::new() };
        let room = if event.fields().field(RESERVED).is_some() { Room::Reserved } else { Room::Ordinary };
        Draft { text, room }
    }
}

/// One line of the log, which is submitted whole when the formatter drops it.
pub(crate) struct Draft {
    text: Vec<u8>,
    room: Room,
}

impl io::Write for Draft {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.text.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        submit(Line { text: std::mem::take(&mut self.text), room: self.room, stream: Stream::Stderr });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A test that waits this long hangs.
    const NEVER: Duration = Duration::from_secs(86_400);

    fn line(room: Room) -> Line {
        Line { text: b"line\n".to_vec(), room, stream: Stream::Stderr }
    }

    #[test]
    fn waits_end_although_nothing_is_written_and_the_second_does_not_begin() {
        let queue = Queue::new();
        queue.push(line(Room::Ordinary));
        queue.wait_for_reserved(NEVER);

        queue.push(line(Room::Reserved));
        queue.wait_for_reserved(Duration::ZERO);
        queue.push(line(Room::Reserved));
        queue.wait_for_reserved(NEVER);

        queue.drain(Duration::ZERO, NEVER);
        queue.drain(NEVER, Duration::ZERO);
        assert_eq!(queue.backlog.lock().finished, 0);
    }

    #[test]
    fn waits_last_until_the_lines_and_the_report_are_written() {
        let queue = Queue::new();
        let write_next =
            |is_written: bool| queue.write_next(|_| is_written, |_| queue.push(line(Room::Reserved)));
        queue.push(line(Room::Reserved));
        queue.wait_for_reserved(Duration::ZERO);
        write_next(false);

        queue.push(line(Room::Ordinary));
        std::thread::scope(|scope| {
            scope.spawn(|| (0..2).for_each(|_| write_next(true)));
            queue.drain(NEVER, NEVER);
            assert_eq!(queue.backlog.lock().finished, 3);
        });

        queue.push(line(Room::Reserved));
        std::thread::scope(|scope| {
            scope.spawn(|| write_next(true));
            queue.wait_for_reserved(NEVER);
            assert_eq!(queue.backlog.lock().finished, 4);
        });
    }
}
