//! Apache Kafka 4.3.1 beside our own server, on free ports, for tests that ask both; `make interop` fetches it.

use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use tempfile::TempDir;

use crate::support::process::{eventually, free_port};

/// A running broker that is its own controller, with node id 1.
pub struct Kafka {
    child: Child,
    /// Where clients connect.
    pub address: SocketAddr,
    _dir: TempDir,
}

impl Drop for Kafka {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Kafka's jars and Java, if both are there.
fn classpath() -> Option<String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let target = std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| root.join("target"), PathBuf::from);
    let libs = [target.join("peers/kafka-4.3.1/lib"), root.join("target/peers/kafka-4.3.1/lib")];
    let lib = libs.iter().find(|lib| lib.join(".done").exists())?;
    Some(format!("{}/*", lib.display()))
}

impl Kafka {
    /// Starts one; `None` where it can't be had.
    pub fn start() -> Option<Self> {
        let Some(classpath) = classpath() else {
            eprintln!("skipped: no Apache Kafka (benches/peers/fetch fetches it)");
            return None;
        };
        let dir = TempDir::with_prefix("loggos-kafka-").expect("a directory");
        let (port, controller) = (free_port(), free_port());
        let text = format!(
            "process.roles=broker,controller\nnode.id=1\n\
             listeners=PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{controller}\n\
             controller.listener.names=CONTROLLER\ncontroller.quorum.voters=1@127.0.0.1:{controller}\n\
             log.dirs={}\noffsets.topic.replication.factor=1\n\
             transaction.state.log.replication.factor=1\ntransaction.state.log.min.isr=1\n",
            dir.path().join("data").display()
        );
        let properties = dir.path().join("kafka.properties");
        std::fs::write(&properties, text).expect("writable");
        let id = "AAAAAAAAQACAAAAAAAAAAQ";
        // Without the feature, min.insync.replicas is a config like any other.
        let feature = ["--feature", "eligible.leader.replicas.version=0"];
        let formatted = Command::new("java")
            .args(["-Xmx256m", "-cp", &classpath, "kafka.tools.StorageTool", "format", "-t", id])
            .args(feature)
            .arg("-c")
            .arg(&properties)
            .output()
            .expect("Java starts");
        assert!(formatted.status.success(), "{}", String::from_utf8_lossy(&formatted.stderr));
        let child = Command::new("java")
            .args(["-Xmx512m", "-cp", &classpath, "kafka.Kafka"])
            .arg(&properties)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("Java starts");
        let kafka = Self { child, address: ([127, 0, 0, 1], port).into(), _dir: dir };
        eventually("Kafka is up", || TcpStream::connect(kafka.address).is_ok());
        Some(kafka)
    }
}
