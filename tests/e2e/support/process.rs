//! Starts, kills and stops the real binary.

use std::collections::VecDeque;
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tempfile::TempDir;

use super::ports::free_address;
pub use super::ports::free_port;

/// A server that isn't up by then never will be.
const START_DEADLINE: Duration = Duration::from_secs(60);
/// Time for a clean stop, and for any other condition that a test waits for.
pub const DEADLINE: Duration = Duration::from_secs(60);

/// A session that survives a busy machine, for tests that count on one leader epoch and lose no broker.
pub const STEADY: [&str; 2] = ["--session-timeout-ms", "20000"];

/// The binary under test.
pub fn binary() -> PathBuf {
    std::env::var_os("LOGGOS_BINARY")
        .map_or_else(|| PathBuf::from(env!("CARGO_BIN_EXE_loggos")), PathBuf::from)
}

/// The binary of the last release; without one the test is skipped.
pub fn released_binary() -> Option<PathBuf> {
    let released = std::env::var_os("LOGGOS_RELEASED_BINARY").map(PathBuf::from);
    if released.is_none() {
        eprintln!("skipped: LOGGOS_RELEASED_BINARY names no released binary");
    }
    released
}

/// A start of the binary by `wrapper`, such as `ip netns exec NAME`; by nobody if it is empty.
pub fn wrapped(wrapper: &[String]) -> Command {
    wrap(wrapper, &binary())
}

fn wrap(wrapper: &[String], binary: &Path) -> Command {
    match wrapper.split_first() {
        Some((first, rest)) => {
            let mut command = Command::new(first);
            command.args(rest).arg(binary);
            command
        }
        None => Command::new(binary),
    }
}

/// Where a child's log goes that nobody reads: away, or to ours with `LOGGOS_E2E_LOG`.
pub fn child_log() -> Stdio {
    if std::env::var_os("LOGGOS_E2E_LOG").is_some() { Stdio::inherit() } else { Stdio::null() }
}

/// `loggos` with `arguments`, run to its end.
pub fn loggos(arguments: &[&str]) -> Output {
    Command::new(binary()).args(arguments).stdin(Stdio::null()).output().expect("the binary starts")
}

/// `loggos` with `arguments`, which must succeed; what it printed.
pub fn loggos_ok(arguments: &[&str]) -> String {
    let output = loggos(arguments);
    assert!(
        output.status.success(),
        "loggos {arguments:?} failed: {}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8(output.stdout).expect("text")
}

/// A running `loggos serve`.
pub struct Server {
    child: Option<Child>,
    data_dir: PathBuf,
    extra: Vec<String>,
    /// The command that wraps the binary, such as `ip netns exec`.
    wrapper: Vec<String>,
    /// The binary of its next start.
    pub binary: PathBuf,
    /// The file that keeps its whole log, from its next start on.
    pub log_file: Option<PathBuf>,
    addresses: Addresses,
    /// The last lines of its log.
    said: Lines,
    _own: Option<TempDir>,
}

/// Lines that a child wrote, the last ones.
type Lines = Arc<Mutex<VecDeque<String>>>;
/// So many of them are kept.
const LINES_MAX: usize = 200;

/// The content of `addresses.json`.
#[derive(Clone, Debug, serde::Deserialize)]
pub struct Addresses {
    pub kafka: SocketAddr,
    pub coordinator: Option<SocketAddr>,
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
        let own = TempDir::with_prefix("loggos-e2e-").expect("a temporary directory");
        let data_dir = own.path().join("data");
        let mut server = Self::start_in(&data_dir, extra);
        server._own = Some(own);
        server
    }

    /// Starts a combined server, broker 1, and broker 2 beside it.
    pub fn pair(extra: &[&str]) -> (Self, Self) {
        let first = Self::start(&[&["--broker-id", "1"], extra].concat());
        let coordinator = first.addresses.coordinator.expect("a combined server").to_string();
        let second = Self::start(&[&["--broker-id", "2", "--coordinator", &coordinator], extra].concat());
        (first, second)
    }

    /// Waits for a line of its log that has all these words.
    pub fn logs(&self, words: &[&str]) {
        let has_all = |line: &str| words.iter().all(|word| line.contains(word));
        eventually(&format!("the log says {words:?}"), || self.said().lines().any(has_all));
    }

    /// Starts one on free ports and this directory.
    pub fn start_in(data_dir: &Path, extra: &[&str]) -> Self {
        Self::start_limited(data_dir, extra, None)
    }

    /// The same, with so few descriptors.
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

    /// One that isn't started yet, on another host: what runs a program there, and where it shall listen.
    pub fn at(data_dir: &Path, addresses: Addresses, wrapper: Vec<String>, extra: &[&str]) -> Self {
        let extra = extra.iter().map(|&argument| argument.to_owned()).collect();
        let said = Lines::default();
        let (binary, log_file) = (binary(), None);
        Self {
            child: None,
            data_dir: data_dir.to_owned(),
            binary,
            log_file,
            extra,
            wrapper,
            addresses,
            said,
            _own: None,
        }
    }

    /// `host:port` for Kafka clients.
    pub fn bootstrap(&self) -> String {
        self.addresses.kafka.to_string()
    }

    /// Where it listens.
    pub fn addresses(&self) -> &Addresses {
        &self.addresses
    }

    /// The last lines of its log, of all its lives.
    pub fn said(&self) -> String {
        Vec::from(self.said.lock().expect("the log's thread lives").clone()).join("\n")
    }

    /// Where it keeps everything.
    pub fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// The options that it was given.
    pub fn arguments(&self) -> Vec<String> {
        self.extra.clone()
    }

    /// SIGKILL: nothing is flushed, no goodbye.
    pub fn kill(&mut self) {
        let mut child = self.child.take().expect("a running server");
        child.kill().expect("a killable child");
        child.wait().expect("a killed child ends");
    }

    /// Sends a signal to the process, such as STOP and CONT for a pause.
    pub fn signal(&self, signal: rustix::process::Signal) {
        let pid = rustix::process::Pid::from_child(self.child.as_ref().expect("a running server"));
        rustix::process::kill_process(pid, signal).expect("a signal to our own child");
    }

    /// SIGSTOP: it stands still, its connections open. Returns when all its threads do: on a busy machine the signal
    /// takes its time.
    pub fn pause(&self) {
        self.signal(rustix::process::Signal::STOP);
        let tasks = format!("/proc/{}/task", self.child.as_ref().expect("a running server").id());
        let stands = |task: fs::DirEntry| {
            let stat = fs::read_to_string(task.path().join("stat")).unwrap_or_default();
            // The state follows the name, which is in brackets.
            stat.rsplit_once(") ").is_none_or(|(_, rest)| rest.starts_with(['T', 't', 'Z', 'X']))
        };
        eventually("it stands still", || fs::read_dir(&tasks).expect("its threads").flatten().all(stands));
    }

    /// SIGCONT.
    pub fn resume(&self) {
        self.signal(rustix::process::Signal::CONT);
    }

    /// SIGTERM, and the exit code.
    pub fn stop(&mut self) -> Option<i32> {
        self.signal(rustix::process::Signal::TERM);
        let mut child = self.child.take().expect("a running server");
        let deadline = Instant::now() + DEADLINE;
        loop {
            if let Some(status) = child.try_wait().expect("a child to ask") {
                return status.code();
            }
            if Instant::now() > deadline {
                let _ = child.kill();
                panic!("the server didn't stop within {DEADLINE:?}");
            }
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// Starts it again, on the same directory and the same ports.
    pub fn restart(&mut self) {
        self.restart_with(&[]);
    }

    /// The same with other options in place of the first ones, where any are given.
    pub fn restart_with(&mut self, extra: &[&str]) {
        assert!(self.child.is_none(), "stop or kill it first");
        if !extra.is_empty() {
            self.extra = extra.iter().map(|&argument| argument.to_owned()).collect();
        }
        let log = self.spawn();
        self.wait_up(log);
    }

    /// Waits until it serves; `log` is what its start gave.
    pub fn wait_up(&mut self, log: std::thread::JoinHandle<String>) {
        let deadline = Instant::now() + START_DEADLINE;
        while !self.is_up() {
            let child = self.child.as_mut().expect("just started");
            if let Some(status) = child.try_wait().expect("a child to ask") {
                let said = log.join().unwrap_or_default();
                panic!("the server ended with {status} before it was up: {said}");
            }
            if Instant::now() > deadline {
                let _ = child.kill();
                panic!("the server wasn't up within {START_DEADLINE:?}: {}", log.join().unwrap_or_default());
            }
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// Starts the process and waits for nothing; its last lines are there when it has ended.
    pub fn spawn(&mut self) -> std::thread::JoinHandle<String> {
        assert!(self.child.is_none(), "stop or kill it first");
        let _ = fs::remove_file(self.data_dir.join("addresses.json"));
        let Addresses { kafka, coordinator, http } = self.addresses.clone();
        let coordinator = coordinator.unwrap_or(SocketAddr::from(([127, 0, 0, 1], 0)));
        let mut command = wrap(&self.wrapper, &self.binary);
        let gives_peer = self.extra.iter().any(|given| given == "--peer-listen");
        let mut child = command
            .args(["serve", "--data-dir"])
            .arg(&self.data_dir)
            .args(["--listen", &kafka.to_string(), "--coordinator-listen", &coordinator.to_string()])
            .args(["--http-listen", &SocketAddr::new(http.ip(), 0).to_string()])
            .args(if gives_peer { &[][..] } else { &ANY_PEER_PORT })
            .args(&self.extra)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .expect("the binary starts");
        let log = forward_log(&mut child, &kafka.to_string(), self.log_file.clone(), Arc::clone(&self.said));
        self.child = Some(child);
        log
    }

    /// Whether it serves, since it was started last.
    pub fn is_up(&mut self) -> bool {
        let addresses = read_addresses(&self.data_dir);
        let is_up = self.child.is_some() && addresses.is_some();
        self.addresses = addresses.unwrap_or_else(|| self.addresses.clone());
        is_up
    }

    /// Whether it was started, and has not been seen to end.
    pub const fn is_started(&self) -> bool {
        self.child.is_some()
    }

    /// Its exit code, if it has ended by itself.
    pub fn has_ended(&mut self) -> Option<std::process::ExitStatus> {
        let ended = self.child.as_mut()?.try_wait().expect("a child to ask")?;
        self.child = None;
        Some(ended)
    }

    /// Has it serve another directory from its next start on: what a disk still held, for instance.
    pub fn move_to(&mut self, data_dir: &Path) {
        self.data_dir = data_dir.to_owned();
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// The flags for a free peer port, on a server that has no peers.
const ANY_PEER_PORT: [&str; 2] = ["--peer-listen", "127.0.0.1:0"];

fn read_addresses(data_dir: &Path) -> Option<Addresses> {
    let text = fs::read_to_string(data_dir.join("addresses.json")).ok()?;
    serde_json::from_str(&text).ok()
}

/// Keeps the child's pipe empty; its last lines are there when a start fails. `LOGGOS_E2E_LOG` names a directory for
/// a file per server, or has all of it on our own stderr.
fn forward_log(
    child: &mut Child,
    name: &str,
    path: Option<PathBuf>,
    said: Lines,
) -> std::thread::JoinHandle<String> {
    let pipe = child.stderr.take().expect("stderr is piped");
    let wanted = std::env::var_os("LOGGOS_E2E_LOG").map(PathBuf::from);
    let path = path.or_else(|| wanted.as_ref().filter(|path| path.is_dir()).map(|dir| dir.join(name)));
    let mut file = path
        .map(|path| fs::File::options().create(true).append(true).open(path).expect("a file for the log"));
    std::thread::spawn(move || {
        for line in BufReader::new(pipe).lines().map_while(Result::ok) {
            match &mut file {
                Some(file) => writeln!(file, "{line}").expect("the log is written"),
                None if wanted.is_some() => eprintln!("{line}"),
                None => {}
            }
            let mut said = said.lock().expect("whoever reads it doesn't panic");
            if said.len() == LINES_MAX {
                said.pop_front();
            }
            said.push_back(line);
        }
        Vec::from(said.lock().expect("whoever reads it doesn't panic").clone()).join("\n")
    })
}

/// Waits until `condition` holds, and panics with `what` after the deadline.
pub fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + DEADLINE;
    while !condition() {
        assert!(Instant::now() < deadline, "{what}: not within {DEADLINE:?}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// One HTTP GET on the operations port: status and body.
pub fn http_get(address: SocketAddr, path: &str) -> (u16, String) {
    http(address, "GET", path, &[("Host", &address.to_string())])
}

/// One HTTP request without a body: status and body of the answer.
pub fn http(address: SocketAddr, method: &str, path: &str, headers: &[(&str, &str)]) -> (u16, String) {
    let mut socket = std::net::TcpStream::connect(address).expect("the HTTP port answers");
    socket.set_read_timeout(Some(DEADLINE)).expect("a timeout");
    let headers: String = headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
    let request =
        format!("{method} {path} HTTP/1.1\r\n{headers}Connection: close\r\nContent-Length: 0\r\n\r\n");
    socket.write_all(request.as_bytes()).expect("a request");
    let mut answer = String::new();
    socket.read_to_string(&mut answer).expect("an answer");
    let status = answer.split(' ').nth(1).and_then(|code| code.parse().ok()).expect("a status line");
    let body = answer.split_once("\r\n\r\n").map_or("", |(_, body)| body).to_owned();
    (status, body)
}

/// A program that a test needs, or a sentence that says why the test is skipped.
pub fn have(program: &str) -> bool {
    let found = Command::new("which").arg(program).output().is_ok_and(|output| output.status.success());
    if !found {
        eprintln!("skipped: {program} isn't installed (make setup installs it)");
    }
    found
}

/// Whether this process may mount images and make network namespaces.
pub fn is_root() -> bool {
    let root = rustix::process::geteuid().is_root();
    if !root {
        eprintln!("skipped: needs root, to mount an image");
    }
    root
}

/// The answer of a coordination server, ours or a ZooKeeper, to a four-letter command; empty if there is none.
pub fn ask(coordinator: SocketAddr, word: &str) -> String {
    const PATIENCE: Duration = Duration::from_secs(1);
    let Ok(mut socket) = TcpStream::connect_timeout(&coordinator, PATIENCE) else { return String::new() };
    let mut answer = String::new();
    let _ = socket.set_read_timeout(Some(PATIENCE));
    let _ = socket.write_all(word.as_bytes()).and_then(|()| socket.read_to_string(&mut answer));
    answer
}
