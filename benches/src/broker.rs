//! Starts the broker under test on free loopback ports and an empty directory, and ends it.

use std::fs;
use std::io;
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use clap::ValueEnum;
use tempfile::TempDir;

use crate::in_workspace;

/// A JVM on a busy machine needs its time.
pub(crate) const START_DEADLINE: Duration = Duration::from_secs(90);

/// The system under test.
#[derive(Clone, Debug, PartialEq, Eq, ValueEnum)]
pub enum Kind {
    /// Loggos on its defaults: flushed before acknowledged.
    Loggos,
    /// Loggos with Kafka's habit: the page cache counts as flushed.
    LoggosUnflushed,
    /// Apache Kafka 4.3.1 as it comes: the page cache counts as flushed.
    Kafka,
    /// Apache Kafka 4.3.1 with `log.flush.interval.messages=1`.
    KafkaFlushed,
}

impl Kind {
    /// The name in tables and on the command line.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Loggos => "loggos",
            Self::LoggosUnflushed => "loggos-unflushed",
            Self::Kafka => "kafka",
            Self::KafkaFlushed => "kafka-flushed",
        }
    }
}

/// A broker's settings beyond its defaults.
#[derive(Clone, Copy, Debug, Default)]
pub struct Extra<'a> {
    /// Settings by Kafka's names.
    pub settings: &'a [(&'a str, &'a str)],
    /// Another ensemble than its own, where it can have one.
    pub coordinator: Option<&'a str>,
    /// Listeners beside the plain one, each as `,NAME://HOST:PORT`.
    pub listeners: &'a str,
}

/// A running broker.
pub struct Broker {
    child: Child,
    command: Command,
    name: &'static str,
    /// `host:port` for clients.
    pub bootstrap: String,
    /// From exec to the first accepted connection.
    pub started_in: Duration,
    dir: TempDir,
}

impl Broker {
    /// Starts one. `peers` is where Kafka's jars are (`kafka-4.3.1/lib`).
    pub fn start(kind: &Kind, peers: &Path) -> io::Result<Self> {
        Self::start_with(kind, peers, Extra::default())
    }

    /// Starts one that is not as it comes.
    pub fn start_with(kind: &Kind, peers: &Path, extra: Extra<'_>) -> io::Result<Self> {
        let dir = TempDir::with_prefix("loggos-bench-")?;
        let bootstrap = format!("127.0.0.1:{}", free_port()?);
        let listeners = format!("PLAINTEXT://{bootstrap}{}", extra.listeners);
        let lines: String = extra.settings.iter().map(|(name, value)| format!("{name}={value}\n")).collect();
        let mut command = match kind {
            Kind::Loggos => loggos(dir.path(), &listeners, extra.coordinator, &[]),
            Kind::LoggosUnflushed => loggos(dir.path(), &listeners, extra.coordinator, &UNFLUSHED),
            Kind::Kafka => kafka(dir.path(), &listeners, peers, &lines)?,
            Kind::KafkaFlushed => {
                kafka(dir.path(), &listeners, peers, &format!("log.flush.interval.messages=1\n{lines}"))?
            }
        };
        if matches!(kind, Kind::Loggos | Kind::LoggosUnflushed) {
            command.args(lines.lines().flat_map(|line| ["--set", line]));
        }
        command.stdin(Stdio::null());
        let (child, started_in) = run(&mut command, &bootstrap, dir.path(), kind.name())?;
        Ok(Self { child, command, name: kind.name(), bootstrap, started_in, dir })
    }

    /// Kills it and starts it again on the same directory and port; `started_in` is of the new start.
    pub fn restart(&mut self) -> io::Result<()> {
        self.child.kill()?;
        self.child.wait()?;
        (self.child, self.started_in) = run(&mut self.command, &self.bootstrap, self.dir.path(), self.name)?;
        Ok(())
    }

    /// The process whose CPU time and memory count.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Where its own coordinator listens, if it has one.
    pub fn coordinator(&self) -> Option<String> {
        // They are written just after the first connection is taken.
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

impl Drop for Broker {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Starts `command` and waits until it accepts connections; the time that took.
fn run(command: &mut Command, bootstrap: &str, dir: &Path, name: &str) -> io::Result<(Child, Duration)> {
    let log = fs::File::create(dir.join("log"))?;
    let began = Instant::now();
    let mut child = command.stdout(log.try_clone()?).stderr(log).spawn()?;
    while TcpStream::connect(bootstrap).is_err() {
        let ended = child.try_wait()?;
        if ended.is_some() || began.elapsed() > START_DEADLINE {
            let _ = child.kill();
            let said = fs::read_to_string(dir.join("log")).unwrap_or_default();
            return Err(io::Error::other(format!("{name} didn't start: {said}")));
        }
        std::thread::sleep(Duration::from_millis(1));
    }
    Ok((child, began.elapsed()))
}

pub(crate) const UNFLUSHED: [&str; 6] = [
    "--set",
    "loggos.expose=appended",
    "--set",
    "log.flush.interval.messages=9223372036854775807",
    "--set",
    "log.flush.interval.ms=9223372036854775807",
];

/// A port that nobody has, below those that the system gives to whoever asks for any. Otherwise a connection that asks
/// whether the server is up could be given that very port: it would meet itself, and keep the server out.
pub fn free_port() -> io::Result<u16> {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let taken = || io::Error::other("no port is free between 30,000 and 32,000");
    (0..2_000)
        .map(|_| 30_000 + NEXT.fetch_add(1, Ordering::Relaxed) % 2_000)
        .find(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok())
        .ok_or_else(taken)
}

/// The release binary, or the one that `LOGGOS_BINARY` names.
pub fn loggos_binary() -> PathBuf {
    std::env::var_os("LOGGOS_BINARY").map_or_else(
        || {
            let target =
                std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| PathBuf::from("target"), PathBuf::from);
            in_workspace(&target.join("release/loggos"))
        },
        PathBuf::from,
    )
}

fn loggos(dir: &Path, listeners: &str, coordinator: Option<&str>, more: &[&str]) -> Command {
    let mut command = Command::new(loggos_binary());
    command.args(["serve", "--data-dir"]).arg(dir.join("data"));
    match listeners.contains(',') {
        true => command.args(["--set", &format!("listeners={listeners}")]),
        false => command.args(["--listen", listeners.trim_start_matches("PLAINTEXT://")]),
    };
    match coordinator {
        Some(ensemble) => command.args(["--coordinator", ensemble]),
        None => command.args(["--coordinator-listen", "127.0.0.1:0", "--peer-listen", "127.0.0.1:0"]),
    };
    command.args(["--http-listen", "127.0.0.1:0", "--log", "warn"]).args(more);
    command
}

fn kafka(dir: &Path, listeners: &str, peers: &Path, more: &str) -> io::Result<Command> {
    let controller = free_port()?;
    let properties = dir.join("server.properties");
    let data = dir.join("data").display().to_string();
    fs::write(
        &properties,
        format!(
            "process.roles=broker,controller\nnode.id=1\n\
             listeners={listeners},CONTROLLER://127.0.0.1:{controller}\n\
             advertised.listeners={listeners}\ncontroller.listener.names=CONTROLLER\n\
             controller.quorum.voters=1@127.0.0.1:{controller}\nlog.dirs={data}\n\
             offsets.topic.replication.factor=1\ntransaction.state.log.replication.factor=1\n\
             transaction.state.log.min.isr=1\nshare.coordinator.state.topic.replication.factor=1\n\
             share.coordinator.state.topic.min.isr=1\ngroup.initial.rebalance.delay.ms=0\n{more}"
        ),
    )?;
    formatted_kafka(peers, &properties)
}

/// Formats a Kafka's directory as `properties` say; gives what starts it.
pub(crate) fn formatted_kafka(peers: &Path, properties: &Path) -> io::Result<Command> {
    let classpath = format!("{}/*", in_workspace(&peers.join("kafka-4.3.1/lib")).display());
    let formatted = Command::new("java")
        .args(["-cp", &classpath, "kafka.tools.StorageTool", "format", "-t", "AAAAAAAAQACAAAAAAAAAAQ", "-c"])
        .arg(properties)
        .output()?;
    if !formatted.status.success() {
        return Err(io::Error::other(String::from_utf8_lossy(&formatted.stderr).into_owned()));
    }
    let mut command = Command::new("java");
    command.args(["-Xmx1g", "-Xms1g", "-XX:+UseG1GC", "-cp", &classpath, "kafka.Kafka"]).arg(properties);
    Ok(command)
}
