//! A child process that cannot outlive its owner.

use std::fs::File;
use std::io;
use std::ops::{Deref, DerefMut};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use crate::log::WatchedLog;
use crate::wait::DEADLINE;

/// A [`Child`] that is killed and reaped when dropped. A panic in a watched log then fails the test.
///
/// Declare it before the temporary directory that it uses: fields are dropped in order.
pub struct Process {
    child: Child,
    pub(crate) log: Option<WatchedLog>,
}

impl Process {
    /// Starts `command`.
    pub fn spawn(command: &mut Command) -> io::Result<Self> {
        command.spawn().map(|child| Self { child, log: None })
    }

    /// Starts `command`, and panics if it cannot.
    #[track_caller]
    pub fn start(command: &mut Command) -> Self {
        Self::spawn(command).unwrap_or_else(|error| panic!("{command:?} didn't start: {error}"))
    }

    /// Starts a `loggos` command whose stderr the test doesn't read, and watches that log.
    #[track_caller]
    pub fn start_watched(command: &mut Command) -> Self {
        let mut process = Self::start(command.stderr(Stdio::piped()));
        let (pipe, name) = (process.stderr.take().expect("stderr is piped"), process.id().to_string());
        process.log = Some(WatchedLog::drain(pipe, &name, None, |lines| lines.for_each(drop)).0);
        process
    }

    /// Watches the file that its stderr goes to, from the position of `log` on.
    pub fn watching(mut self, log: File) -> Self {
        self.log = Some(WatchedLog::File(log));
        self
    }

    /// Sends a signal.
    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).expect("a signal to our own child");
    }

    /// Sends SIGKILL, unless it has exited, and waits for the exit.
    pub fn kill(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// Sends SIGTERM and waits for the exit. Panics after [`DEADLINE`].
    pub fn stop(&mut self) -> ExitStatus {
        self.signal(Signal::TERM);
        let deadline = Instant::now() + DEADLINE;
        loop {
            if let Some(status) = self.exit_status() {
                return status;
            }
            assert!(Instant::now() < deadline, "the process didn't stop within {DEADLINE:?}");
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// Its exit status, once it has exited.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().expect("our own child")
    }
}

impl Deref for Process {
    type Target = Child;

    fn deref(&self) -> &Child {
        &self.child
    }
}

impl DerefMut for Process {
    fn deref_mut(&mut self) -> &mut Child {
        &mut self.child
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
        let Some(line) = self.log.take().and_then(WatchedLog::first_panic) else { return };
        let status = self.child.wait().map_or_else(|error| error.to_string(), |status| status.to_string());
        let failure = format!("the log of process {} ({status}) has a panic: {line}", self.child.id());
        // A second panic would abort all tests.
        if std::thread::panicking() { eprintln!("{failure}") } else { panic!("{failure}") }
    }
}

/// The destination of a log that the test doesn't read: discarded, or our own with `LOGGOS_E2E_LOG`.
pub fn child_log() -> Stdio {
    if std::env::var_os("LOGGOS_E2E_LOG").is_some() { Stdio::inherit() } else { Stdio::null() }
}

/// Detaches a command from our stdin, stdout and stderr.
pub(crate) fn silenced(command: &mut Command) -> &mut Command {
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null())
}
