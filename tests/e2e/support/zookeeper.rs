//! Debian's ZooKeeper as a process.

use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use tempfile::TempDir;

use crate::support::process::{DEADLINE, ask, free_port, have};

const JARS: &str = "/usr/share/java";

/// A ZooKeeper that ends with its test.
pub struct ZooKeeper {
    child: Child,
    pub address: SocketAddr,
    _dir: TempDir,
}

impl ZooKeeper {
    /// Starts one, if this machine has it.
    pub fn start() -> Option<Self> {
        if !have("java") {
            return None;
        }
        if !Path::new(JARS).join("zookeeper.jar").exists() {
            eprintln!("skipped: Debian's zookeeper isn't installed (make setup installs it)");
            return None;
        }
        let dir = TempDir::with_prefix("loggos-zookeeper-").expect("a temporary directory");
        let address = SocketAddr::from(([127, 0, 0, 1], free_port()));
        let config = dir.path().join("zoo.cfg");
        let text = format!(
            "tickTime=300\ndataDir={}\nclientPort={}\nclientPortAddress=127.0.0.1\nminSessionTimeout=600\n\
             maxSessionTimeout=60000\nadmin.enableServer=false\n4lw.commands.whitelist=*\nmaxClientCnxns=0\n",
            dir.path().join("data").display(),
            address.port()
        );
        std::fs::write(&config, text).expect("a file");
        let child = Command::new("java")
            .args(["-Xmx200m", "-cp", &format!("{JARS}/*")])
            .arg("org.apache.zookeeper.server.quorum.QuorumPeerMain")
            .arg(&config)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("java starts");
        let zookeeper = Self { child, address, _dir: dir };
        let deadline = Instant::now() + DEADLINE;
        while !zookeeper.is_ok() {
            assert!(Instant::now() < deadline, "ZooKeeper isn't up within {DEADLINE:?}");
            std::thread::sleep(Duration::from_millis(50));
        }
        Some(zookeeper)
    }

    /// `host:port`.
    pub fn address(&self) -> String {
        self.address.to_string()
    }

    fn is_ok(&self) -> bool {
        ask(self.address, "ruok") == "imok"
    }
}

impl Drop for ZooKeeper {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
