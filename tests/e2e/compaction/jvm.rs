//! Third-party programs in the background, and the cluster that Streams and Connect run on.

use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use loggos_harness::{Java, Process, Server, combined, peer_path};
use rustix::process::Signal;
use tempfile::{NamedTempFile, TempDir};

use super::topic::statuses;

/// JVMs start and rebalance slowly on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(360);

/// A JVM with the jars that `tests/setup --interop` has fetched under this name.
pub fn java(peer: &str) -> Command {
    assert!(peer_path(peer).is_dir(), "no {peer}: tests/setup --interop fetches it");
    Java::of(peer).heap("400m").lean().command()
}

pub fn eventually_slow(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !condition() {
        assert!(Instant::now() < deadline, "{what}: not within {TIMEOUT:?}");
        std::thread::sleep(Duration::from_secs(1));
    }
}

/// A program that is killed when this is dropped. A failing test keeps its output.
pub struct Program {
    process: Process,
    output: NamedTempFile,
}

impl Program {
    pub fn start(command: &mut Command) -> Self {
        let output = NamedTempFile::with_prefix("loggos-peer-").expect("a file");
        let file = || output.as_file().try_clone().expect("a descriptor");
        Self { process: Process::start(command.stdin(Stdio::piped()).stdout(file()).stderr(file())), output }
    }

    pub fn output(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(self.output.path()).expect("readable")).into_owned()
    }

    pub fn wait_for(&self, text: &str) {
        eventually_slow(text, || self.output().contains(text));
    }

    /// Waits until it prints `text` once more.
    pub fn wait_for_next(&self, text: &str) {
        let before = self.output().matches(text).count();
        eventually_slow(text, || self.output().matches(text).count() > before);
    }

    pub fn signal(&self, signal: Signal) {
        self.process.signal(signal);
    }

    /// Waits for its end; returns its output.
    pub fn finish(&mut self) -> String {
        eventually_slow("the program ends", || self.process.exit_status().is_some());
        self.output()
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        self.process.kill();
        if std::thread::panicking() {
            self.output.disable_cleanup(true);
            eprintln!("a program's output is in {}", self.output.path().display());
        }
    }
}

/// Three combined servers that compact every few seconds.
pub struct Cluster {
    pub servers: Vec<Server>,
    pub dir: TempDir,
}

impl Cluster {
    pub fn start() -> Self {
        let dir = TempDir::with_prefix("loggos-").expect("a directory");
        let options = "--session-timeout-ms 4000 --set log.cleaner.backoff.ms=3000 \
                       --set group.streams.min.session.timeout.ms=10000 \
                       --set log.cleaner.max.compaction.lag.ms=5000 --set log.cleaner.delete.retention.ms=20000";
        Self { servers: combined::cluster(&dir, &options.split(' ').collect::<Vec<_>>()), dir }
    }

    pub fn bootstrap(&self) -> String {
        Vec::from_iter(self.servers.iter().map(Server::bootstrap)).join(",")
    }

    /// Writes a properties file with the cluster's address and the words of `settings`; returns its path.
    pub fn properties(&self, name: &str, settings: &str) -> String {
        let path = self.dir.path().join(format!("{name}.properties"));
        let text = format!("bootstrap.servers={}\n{}\n", self.bootstrap(), settings.replace(' ', "\n"));
        std::fs::write(&path, text).expect("writable");
        path.display().to_string()
    }

    pub fn wait_until_compacted(&self, topic: &str) {
        eventually_slow(topic, || {
            let statuses = statuses(&self.servers[0], topic);
            !statuses.is_empty() && statuses.iter().all(|status| status["first_dirty"] != 0)
        });
    }
}
