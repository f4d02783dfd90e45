//! Apache Kafka 4.4.0 in KRaft mode, which `benches/peers/fetch` fetches.

use std::io;
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

use crate::java::Java;
use crate::ports::{free_address, free_port};
use crate::process::{Process, silenced};
use crate::wait::eventually;

/// Its directory in `target/peers`.
pub const PEER: &str = "kafka-4.4.0";
const CLUSTER_ID: &str = "AAAAAAAAQACAAAAAAAAAAQ";

/// The configuration of a node that is both broker and controller.
pub struct Config<'a> {
    /// The directory for its properties file and its data.
    pub dir: &'a Path,
    /// The controller ports of all nodes.
    pub controllers: &'a [u16],
    /// Its index in `controllers`, which is one less than its node id.
    pub index: usize,
    /// The listeners for clients.
    pub listeners: &'a str,
    /// The replication factor of the internal topics.
    pub replication_factor: u16,
    /// More lines for the properties file.
    pub properties: &'a str,
    /// More flags for `kafka-storage.sh format`.
    pub format_flags: &'a [&'a str],
}

impl Config<'_> {
    /// Formats the node's directory, and returns the command that starts it.
    pub fn format(&self, java: &Java) -> io::Result<Command> {
        let Self { dir, controllers, index, listeners, replication_factor, properties, format_flags } = *self;
        let voters: Vec<String> =
            controllers.iter().zip(1..).map(|(port, id)| format!("{id}@127.0.0.1:{port}")).collect();
        let (id, controller, voters) = (index + 1, controllers[index], voters.join(","));
        let (data, min_isr) = (dir.join("data"), replication_factor.min(2));
        let text = format!(
            "process.roles=broker,controller\nnode.id={id}\n\
             listeners={listeners},CONTROLLER://127.0.0.1:{controller}\nadvertised.listeners={listeners}\n\
             controller.listener.names=CONTROLLER\ncontroller.quorum.voters={voters}\nlog.dirs={}\n\
             offsets.topic.replication.factor={replication_factor}\n\
             transaction.state.log.replication.factor={replication_factor}\n\
             transaction.state.log.min.isr={min_isr}\n\
             share.coordinator.state.topic.replication.factor={replication_factor}\n\
             share.coordinator.state.topic.min.isr={min_isr}\n{properties}",
            data.display()
        );
        let file = dir.join("server.properties");
        std::fs::write(&file, text)?;
        let mut format = java.command();
        format.args(["kafka.tools.StorageTool", "format", "-t", CLUSTER_ID]).args(format_flags);
        let formatted = format.arg("-c").arg(&file).output()?;
        if !formatted.status.success() {
            return Err(io::Error::other(String::from_utf8_lossy(&formatted.stderr).into_owned()));
        }
        let mut command = java.command();
        command.arg("kafka.Kafka").arg(file);
        Ok(command)
    }
}

/// A single node with id 1, for tests that compare Loggos with Kafka.
pub struct Kafka {
    _process: Process,
    /// The address for clients.
    pub address: SocketAddr,
    _dir: TempDir,
}

impl Kafka {
    /// Starts one. Without its jars, the test is skipped.
    pub fn start() -> Option<Self> {
        Self::start_with("")
    }

    /// The same, with more lines for its properties file.
    pub fn start_with(properties: &str) -> Option<Self> {
        let java = Java::fetched(PEER)?.heap("512m");
        let dir = TempDir::with_prefix("loggos-kafka-").expect("a temporary directory");
        let address = free_address();
        let config = Config {
            dir: dir.path(),
            controllers: &[free_port()],
            index: 0,
            listeners: &format!("PLAINTEXT://{address}"),
            replication_factor: 1,
            properties,
            // Without this feature, `min.insync.replicas` is a config like any other.
            format_flags: &["--feature", "eligible.leader.replicas.version=0"],
        };
        let process =
            Process::start(silenced(&mut config.format(&java).expect("Kafka's storage is formatted")));
        let kafka = Self { _process: process, address, _dir: dir };
        eventually("Kafka is up", || TcpStream::connect(address).is_ok());
        Some(kafka)
    }
}
