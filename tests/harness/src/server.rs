//! One `loggos serve` process: started, paused, killed, stopped and restarted.

use std::collections::VecDeque;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, waitid};
use tempfile::TempDir;

use crate::binary::{ANY_PORT, binary, wrap};
use crate::log::WatchedLog;
use crate::ports::free_address;
use crate::process::Process;
use crate::wait::{DEADLINE, eventually};

/// A session that survives a busy machine, for tests that rely on one leader epoch and lose no broker.
pub const STEADY: [&str; 2] = ["--session-timeout-ms", "20000"];

/// The last lines of a server's log.
type LogTail = Arc<Mutex<VecDeque<String>>>;
const LOG_TAIL_LINES: usize = 200;

/// A `loggos serve`, running or not.
pub struct Server {
    process: Option<Process>,
    data_dir: PathBuf,
    extra: Vec<String>,
    /// The command that wraps the binary, such as `ip netns exec`.
    pub wrapper: Vec<String>,
    /// The binary of its next start.
    pub binary: PathBuf,
    /// The file that keeps its whole log, from its next start on.
    pub log_file: Option<PathBuf>,
    addresses: Addresses,
    log_tail: LogTail,
    _dir: Option<TempDir>,
}

/// The content of `addresses.json`.
#[derive(Clone, Debug, serde::Deserialize)]
pub struct Addresses {
    /// For Kafka clients.
    pub kafka: SocketAddr,
    /// For ZooKeeper clients, on a combined server.
    pub coordinator: Option<SocketAddr>,
    /// For HTTP.
    pub http: SocketAddr,
}

impl Addresses {
    /// Loopback addresses that stay free while their server is down.
    pub fn free() -> Self {
        let http = SocketAddr::from(([127, 0, 0, 1], 0));
        Self { kafka: free_address(), coordinator: Some(free_address()), http }
    }
}

impl Server {
    /// Starts one on free ports and a new directory.
    pub fn start(extra: &[&str]) -> Self {
        let dir = TempDir::with_prefix("loggos-e2e-").expect("a temporary directory");
        let mut server = Self::start_in(&dir.path().join("data"), extra);
        server._dir = Some(dir);
        server
    }

    /// Starts a combined server as broker 1, and broker 2 on its coordinator.
    pub fn pair(extra: &[&str]) -> (Self, Self) {
        let first = Self::start(&[&["--broker-id", "1"], extra].concat());
        let coordinator = first.addresses.coordinator.expect("a combined server").to_string();
        let second = Self::start(&[&["--broker-id", "2", "--coordinator", &coordinator], extra].concat());
        (first, second)
    }

    /// Starts one on free ports and this directory.
    pub fn start_in(data_dir: &Path, extra: &[&str]) -> Self {
        Self::start_limited(data_dir, extra, None)
    }

    /// The same, with a limit on open files.
    pub fn start_limited(data_dir: &Path, extra: &[&str], descriptors: Option<u32>) -> Self {
        let shell = |limit| format!("ulimit -n {limit} && exec \"$0\" \"$@\"");
        let wrapper = descriptors.map_or_else(Vec::new, |limit| vec!["sh".into(), "-c".into(), shell(limit)]);
        let mut addresses = Addresses::free();
        if extra.iter().any(|word| word.contains("listeners=")) {
            addresses.kafka.set_port(0);
        }
        let mut server = Self::at(data_dir, addresses, wrapper, extra);
        server.restart();
        server
    }

    /// A server that is not started yet. It will run through `wrapper` and listen on `addresses`.
    pub fn at(data_dir: &Path, addresses: Addresses, wrapper: Vec<String>, extra: &[&str]) -> Self {
        Self {
            process: None,
            data_dir: data_dir.to_owned(),
            binary: binary(),
            log_file: None,
            extra: extra.iter().map(|&argument| argument.to_owned()).collect(),
            wrapper,
            addresses,
            log_tail: LogTail::default(),
            _dir: None,
        }
    }

    /// `host:port` for Kafka clients.
    pub fn bootstrap(&self) -> String {
        self.addresses.kafka.to_string()
    }

    /// Its listening addresses.
    pub fn addresses(&self) -> &Addresses {
        &self.addresses
    }

    /// The last lines of its log, across restarts.
    pub fn log(&self) -> String {
        joined(&self.log_tail)
    }

    /// Waits for a log line that has all these words.
    pub fn logs(&self, words: &[&str]) {
        let has_all = |line: &str| words.iter().all(|word| line.contains(word));
        eventually(&format!("the log says {words:?}"), || self.log().lines().any(has_all));
    }

    /// Its data directory.
    pub fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// The extra flags that it was given.
    pub fn arguments(&self) -> Vec<String> {
        self.extra.clone()
    }

    /// Replaces its extra flags, from its next start on.
    pub fn set_arguments(&mut self, extra: Vec<String>) {
        self.extra = extra;
    }

    /// Sends SIGKILL and waits for the exit.
    pub fn kill(&mut self) {
        self.process.take().expect("a running server").kill();
    }

    /// Sends a signal.
    pub fn signal(&self, signal: Signal) {
        self.process.as_ref().expect("a running server").signal(signal);
    }

    /// Sends SIGSTOP, and waits until all threads have stopped, which takes time on a busy machine.
    pub fn pause(&self) {
        self.signal(Signal::STOP);
        let child = Pid::from_child(self.process.as_ref().expect("a running server"));
        // `NOWAIT` leaves an exit status to the process's owner.
        let options =
            WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        eventually("it is paused", || waitid(WaitId::Pid(child), options).expect("our own child").is_some());
    }

    /// Sends SIGCONT.
    pub fn resume(&self) {
        self.signal(Signal::CONT);
    }

    /// Sends SIGTERM, and returns the exit code.
    pub fn stop(&mut self) -> Option<i32> {
        self.process.take().expect("a running server").stop().code()
    }

    /// Starts it again on the same directory and ports.
    pub fn restart(&mut self) {
        self.restart_with(&[]);
    }

    /// The same, with `extra` in place of its extra flags unless that is empty.
    pub fn restart_with(&mut self, extra: &[&str]) {
        if !extra.is_empty() {
            self.extra = extra.iter().map(|&argument| argument.to_owned()).collect();
        }
        let log = self.spawn();
        self.wait_up(log);
    }

    /// Waits until it serves. `log` is the result of [`Server::spawn`].
    pub fn wait_up(&mut self, log: JoinHandle<String>) {
        let deadline = Instant::now() + DEADLINE;
        while !self.is_up() {
            let process = self.process.as_mut().expect("just started");
            if let Some(status) = process.exit_status() {
                panic!(
                    "the server exited with {status} before it was up: {}",
                    log.join().unwrap_or_default()
                );
            }
            if Instant::now() > deadline {
                process.kill();
                panic!("the server wasn't up within {DEADLINE:?}: {}", log.join().unwrap_or_default());
            }
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// Starts the process without waiting. The handle returns the log's last lines once it has exited.
    pub fn spawn(&mut self) -> JoinHandle<String> {
        assert!(self.process.is_none(), "stop or kill it first");
        let _ = fs::remove_file(self.data_dir.join("addresses.json"));
        let Addresses { kafka, coordinator, http } = self.addresses.clone();
        let coordinator = coordinator.map_or_else(|| ANY_PORT.to_owned(), |address| address.to_string());
        let mut command = wrap(&self.wrapper, &self.binary);
        command.args(["serve", "--data-dir"]).arg(&self.data_dir);
        command.args(["--listen", &kafka.to_string(), "--coordinator-listen", &coordinator]);
        command.args(["--http-listen", &SocketAddr::new(http.ip(), 0).to_string()]);
        if !self.extra.iter().any(|flag| flag == "--peer-listen") {
            command.args(["--peer-listen", ANY_PORT]);
        }
        command.args(&self.extra).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
        let (process, tail) = (self.process.insert(Process::start(&mut command)), Arc::clone(&self.log_tail));
        let (pipe, file) = (process.stderr.take().expect("stderr is piped"), self.log_file.clone());
        let (log, reader) =
            WatchedLog::drain(pipe, &kafka.to_string(), file, move |lines| keep_tail(lines, &tail));
        process.log = Some(log);
        reader
    }

    /// Whether it has begun to serve since its last start.
    pub fn is_up(&mut self) -> bool {
        let addresses = read_addresses(&self.data_dir);
        let is_up = self.process.is_some() && addresses.is_some();
        self.addresses = addresses.unwrap_or_else(|| self.addresses.clone());
        is_up
    }

    /// Whether it was started, and has not been seen to exit.
    pub const fn is_started(&self) -> bool {
        self.process.is_some()
    }

    /// Its exit status, if it has exited by itself.
    pub fn has_ended(&mut self) -> Option<ExitStatus> {
        let status = self.process.as_mut()?.exit_status()?;
        drop(self.process.take());
        Some(status)
    }

    /// Sets the data directory of its next start, such as the copy of a disk after a power cut.
    pub fn move_to(&mut self, data_dir: &Path) {
        self.data_dir = data_dir.to_owned();
    }
}

fn read_addresses(data_dir: &Path) -> Option<Addresses> {
    let text = fs::read_to_string(data_dir.join("addresses.json")).ok()?;
    serde_json::from_str(&text).ok()
}

fn joined(tail: &LogTail) -> String {
    Vec::from(tail.lock().expect("no panic under the lock").clone()).join("\n")
}

/// Keeps the last lines in `tail`, and returns them at the end.
fn keep_tail(lines: &mut dyn Iterator<Item = String>, tail: &LogTail) -> String {
    for line in lines {
        let mut tail = tail.lock().expect("no panic under the lock");
        if tail.len() == LOG_TAIL_LINES {
            tail.pop_front();
        }
        tail.push_back(line);
    }
    joined(tail)
}
