//! A server of any kind for benchmarks: restartable, with its output in a file, and with errors instead of
//! panics. Only a panic in that file ends the benchmark.

use std::fs;
use std::io::{self, Seek, SeekFrom};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::process::Process;

/// A command line, and the process that currently runs it.
pub struct Daemon {
    command: Command,
    process: Option<Process>,
    address: SocketAddr,
    log: PathBuf,
}

impl Daemon {
    /// Long enough for a JVM on a busy machine.
    pub const START_DEADLINE: Duration = Duration::from_secs(90);

    /// A server that is not started yet. It will listen on `address`, and log to the file `log` in `dir`.
    pub fn new(command: Command, address: SocketAddr, dir: &Path) -> Self {
        Self { command, process: None, address, log: dir.join("log") }
    }

    /// Starts it without waiting.
    pub fn spawn(&mut self) -> io::Result<()> {
        let log = fs::File::options().create(true).append(true).open(&self.log)?;
        let mut this_run = fs::File::open(&self.log)?;
        this_run.seek(SeekFrom::End(0))?;
        let command = self.command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        self.process = Some(Process::spawn(command)?.watching(this_run));
        Ok(())
    }

    /// Waits until it accepts connections. The error has its log.
    pub fn wait_until_listening(&mut self) -> io::Result<()> {
        let began = Instant::now();
        while TcpStream::connect(self.address).is_err() {
            if self.process.as_mut().and_then(Process::exit_status).is_some()
                || began.elapsed() > Self::START_DEADLINE
            {
                let log = fs::read_to_string(&self.log).unwrap_or_default();
                return Err(io::Error::other(format!("{} didn't start: {log}", self.address)));
            }
            // Attempts take CPU time from a long start.
            std::thread::sleep((began.elapsed() / 100).max(Duration::from_millis(1)));
        }
        Ok(())
    }

    /// Starts it, and returns the time until it accepted a connection.
    pub fn start(&mut self) -> io::Result<Duration> {
        let began = Instant::now();
        self.spawn()?;
        self.wait_until_listening()?;
        Ok(began.elapsed())
    }

    /// Sends SIGKILL and waits for the exit.
    pub fn kill(&mut self) {
        self.process = None;
    }

    /// Sends SIGTERM, and returns the time until it exited.
    pub fn stop(&mut self) -> io::Result<Duration> {
        let began = Instant::now();
        self.signal(Signal::TERM);
        // Its log is searched after the measurement.
        let mut process = self.process.take();
        if let Some(process) = &mut process {
            process.wait()?;
        }
        Ok(began.elapsed())
    }

    /// Sends a signal, if it runs.
    pub fn signal(&self, signal: Signal) {
        if let Some(process) = &self.process {
            process.signal(signal);
        }
    }

    /// Its process id, if it runs.
    pub fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(|process| process.id())
    }

    /// The address for clients.
    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    /// The file with the output of all its runs.
    pub fn log(&self) -> &Path {
        &self.log
    }
}
