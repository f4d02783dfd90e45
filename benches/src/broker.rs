//! The broker under test, Loggos or Apache Kafka, on free loopback ports and an empty directory.

use std::fs;
use std::io;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use clap::ValueEnum;
use loggos_harness::cgroup::Cgroup;
use loggos_harness::slow_disk::{self, Delay};
use loggos_harness::{ANY_PORT, Daemon, binary, free_address, free_port, kafka};
use tempfile::TempDir;

use crate::{callgrind, peer_java};

/// The variable that names a second binary of Loggos, to compare two builds in one run.
const BASELINE: &str = "LOGGOS_BASELINE_BINARY";
/// The settings with which Loggos, like Kafka, treats the page cache as flushed.
const UNFLUSHED: [(&str, &str); 3] = [
    ("loggos.expose", "appended"),
    ("log.flush.interval.messages", "9223372036854775807"),
    ("log.flush.interval.ms", "9223372036854775807"),
];

/// The system under test.
#[derive(Clone, Debug, PartialEq, Eq, ValueEnum)]
pub enum Kind {
    /// Loggos on its defaults: flushed before acknowledged.
    Loggos,
    /// Loggos with Kafka's durability: the page cache counts as flushed.
    LoggosUnflushed,
    /// Loggos on its defaults, on a disk that adds 1 ms to each wait for the device.
    LoggosSlow,
    /// The build of Loggos that `LOGGOS_BASELINE_BINARY` names.
    Baseline,
    /// That build on the slow disk.
    BaselineSlow,
    /// Apache Kafka 4.4.0 on its defaults: the page cache counts as flushed.
    Kafka,
    /// Apache Kafka 4.4.0 with `log.flush.interval.messages=1`.
    KafkaFlushed,
}

impl Kind {
    /// The name in tables and on the command line.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Loggos => "loggos",
            Self::LoggosUnflushed => "loggos-unflushed",
            Self::LoggosSlow => "loggos-slow",
            Self::Baseline => "baseline",
            Self::BaselineSlow => "baseline-slow",
            Self::Kafka => "kafka",
            Self::KafkaFlushed => "kafka-flushed",
        }
    }

    /// Whether it is Apache Kafka.
    pub const fn is_kafka(&self) -> bool {
        matches!(self, Self::Kafka | Self::KafkaFlushed)
    }

    const fn has_slow_disk(&self) -> bool {
        matches!(self, Self::LoggosSlow | Self::BaselineSlow)
    }

    /// Fails if a started server lacks the disk of its kind.
    pub(crate) fn check_disk(&self, server: &Daemon) -> io::Result<()> {
        server.pid().filter(|_| self.has_slow_disk()).map_or(Ok(()), slow_disk::check_loaded)
    }

    /// Its own settings and then `more`, each as `name=value`.
    pub(crate) fn settings(&self, more: &[(&str, &str)]) -> Vec<String> {
        let own: &[_] = match self {
            Self::Loggos | Self::LoggosSlow | Self::Baseline | Self::BaselineSlow | Self::Kafka => &[],
            Self::LoggosUnflushed => &UNFLUSHED,
            Self::KafkaFlushed => &[("log.flush.interval.messages", "1")],
        };
        own.iter().chain(more).map(|(name, value)| format!("{name}={value}")).collect()
    }
}

/// A broker's settings beyond its defaults.
#[derive(Clone, Copy, Debug, Default)]
pub struct Extra<'a> {
    /// Settings by Kafka's names.
    pub settings: &'a [(&'a str, &'a str)],
    /// An external ensemble; Loggos only.
    pub coordinator: Option<&'a str>,
    /// Listeners beside the plain one, each as `,NAME://HOST:PORT`.
    pub listeners: &'a str,
    /// More flags of `loggos serve`.
    pub flags: &'a [String],
    /// The parent of its directory, instead of the temporary directory.
    pub parent: Option<&'a Path>,
    /// The cgroup that it starts in.
    pub cgroup: Option<&'a Cgroup>,
    /// A delay of its disk calls; Loggos only.
    pub delay: Option<Delay>,
    /// Whether it runs under [callgrind]; Loggos only.
    pub is_counted: bool,
}

/// A running broker.
pub struct Broker {
    daemon: Daemon,
    /// Which system it is.
    pub kind: Kind,
    /// `host:port` for clients.
    pub bootstrap: String,
    /// From exec to the first accepted connection.
    pub started_in: Duration,
    dir: TempDir,
}

impl Broker {
    /// Starts one. `peers` is the directory that has `kafka-4.4.0/lib`.
    pub fn start(kind: &Kind, peers: &Path) -> io::Result<Self> {
        Self::start_with(kind, peers, Extra::default())
    }

    /// Starts one with settings beyond its defaults.
    pub fn start_with(kind: &Kind, peers: &Path, extra: Extra<'_>) -> io::Result<Self> {
        let parent = extra.parent.map_or_else(std::env::temp_dir, Path::to_owned);
        let dir = TempDir::with_prefix_in("loggos-bench-", parent)?;
        let (address, settings) = (free_address(), kind.settings(extra.settings));
        let listeners = format!("PLAINTEXT://{address}{}", extra.listeners);
        let mut command = if kind.is_kafka() {
            let node = kafka::Config {
                dir: dir.path(),
                controllers: &[free_port()],
                index: 0,
                listeners: &listeners,
                replication_factor: 1,
                properties: &settings.join("\n"),
                format_flags: &[],
            };
            kafka_command(&node, peers)?
        } else {
            let mut command = serve_command(kind, dir.path(), "warn", &settings)?;
            match extra.listeners {
                "" => command.args(["--listen", &address.to_string()]),
                _ => command.args(["--set", &format!("listeners={listeners}")]),
            };
            match extra.coordinator {
                Some(ensemble) => command.args(["--coordinator", ensemble]),
                None => command.args(["--coordinator-listen", ANY_PORT, "--peer-listen", ANY_PORT]),
            };
            command.args(extra.flags);
            if let Some(delay) = extra.delay {
                command.envs(slow_disk::environment(delay)?);
            }
            if extra.is_counted { callgrind::wrap(&command, dir.path()) } else { command }
        };
        if let Some(cgroup) = extra.cgroup {
            command = cgroup.wrap(&command);
        }

        let mut daemon = Daemon::new(command, address, dir.path());
        let started_in = daemon.start()?;
        kind.check_disk(&daemon)?;
        if let (Some(pid), Some(_)) = (daemon.pid(), extra.delay) {
            slow_disk::check_loaded(pid)?;
        }
        Ok(Self { daemon, kind: kind.clone(), bootstrap: address.to_string(), started_in, dir })
    }

    /// Kills it, starts it again on the same directory and port, and updates `started_in`.
    pub fn restart(&mut self) -> io::Result<()> {
        self.daemon.kill();
        self.started_in = self.daemon.start()?;
        Ok(())
    }

    /// The process whose CPU time and memory count.
    pub fn pid(&self) -> u32 {
        self.daemon.pid().expect("a broker runs until it is dropped")
    }

    /// Where its own coordinator listens, if it has one.
    pub fn coordinator(&self) -> Option<String> {
        // The file is written just after the first connection is accepted.
        for _ in 0..250 {
            if let Ok(text) = fs::read_to_string(self.dir.path().join("data/addresses.json")) {
                let addresses: serde_json::Value = serde_json::from_str(&text).ok()?;
                return addresses["coordinator"].as_str().map(str::to_owned);
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        None
    }

    /// Where it keeps its data.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }
}

/// `loggos serve` with its data in `dir`, without its listening addresses.
pub(crate) fn serve_command(
    kind: &Kind,
    dir: &Path,
    log_filter: &str,
    settings: &[String],
) -> io::Result<Command> {
    let mut command = match kind {
        Kind::Baseline | Kind::BaselineSlow => Command::new(
            std::env::var_os(BASELINE).ok_or_else(|| io::Error::other(format!("{BASELINE} is not set")))?,
        ),
        _ => Command::new(binary()),
    };
    if kind.has_slow_disk() {
        command.envs(slow_disk::environment(Delay::NETWORK)?);
    }
    command
        .args(["serve", "--http-listen", ANY_PORT, "--log", log_filter, "--data-dir"])
        .arg(dir.join("data"));
    command.args(settings.iter().flat_map(|setting| ["--set", setting]));
    Ok(command)
}

/// Formats a Kafka node with the JVM and the settings of all benchmarks, and returns the command that starts
/// it.
pub(crate) fn kafka_command(node: &kafka::Config<'_>, peers: &Path) -> io::Result<Command> {
    let properties = format!("group.initial.rebalance.delay.ms=0\n{}\n", node.properties);
    let java = peer_java(peers, kafka::PEER).heap("1g").option("-Xms1g").option("-XX:+UseG1GC");
    kafka::Config { properties: &properties, ..*node }.format(&java)
}
