//! Apache ZooKeeper: Debian's, or the pinned one that `make setup` fetches.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use tempfile::TempDir;

use crate::java::Java;
use crate::ports::free_address;
use crate::probes::four_letter;
use crate::process::{Process, silenced};
use crate::skip;
use crate::skip::have;
use crate::wait::DEADLINE;

/// The pinned version's directory in `target/peers`.
pub const PEER: &str = "zookeeper";
/// The digest of the superuser's credentials, `super:test`, as ZooKeeper and the coordinator store it.
pub const SUPER_DIGEST: &str = "super:D/InIHSb7yEEbrWz8b9l71RjZJU=";
const DEBIAN_JARS: &str = "/usr/share/java";

/// Writes a `zoo.cfg` that ends with `settings` into `dir`, and returns the command that starts the server.
/// Its data directory is `dir/data`.
pub fn command(java: &Java, dir: &Path, client_port: u16, settings: &str) -> io::Result<Command> {
    let text = format!(
        "dataDir={}\nclientPort={client_port}\nclientPortAddress=127.0.0.1\nmaxClientCnxns=0\n\
         admin.enableServer=false\n4lw.commands.whitelist=*\n{settings}",
        dir.join("data").display()
    );
    let config = dir.join("zoo.cfg");
    std::fs::write(&config, text)?;
    let mut command = java.command();
    command.arg("org.apache.zookeeper.server.quorum.QuorumPeerMain").arg(config);
    Ok(command)
}

/// A standalone server.
pub struct ZooKeeper {
    process: Process,
    /// The address for clients.
    pub address: SocketAddr,
    _dir: TempDir,
}

impl ZooKeeper {
    /// Starts Debian's, with short sessions allowed. If it is not installed, the test is skipped.
    pub fn start() -> Option<Self> {
        if !have("java") {
            return None;
        }
        if !Path::new(DEBIAN_JARS).join("zookeeper.jar").exists() {
            skip!("Debian's zookeeper isn't installed (make setup installs it)");
            return None;
        }
        let java = Java::with_jars(DEBIAN_JARS.as_ref()).heap("200m");
        let zookeeper = Self::spawn(&java, "tickTime=300\nminSessionTimeout=600\nmaxSessionTimeout=60000\n");
        Some(zookeeper.wait_for("ruok", "imok", DEADLINE))
    }

    /// Starts the pinned version, for tests that compare responses: 3.8 parses multis differently, and its
    /// notifications carry no zxid. If it was not fetched, the test is skipped.
    pub fn start_pinned() -> Option<Self> {
        let java = Java::fetched(PEER)?
            .heap("300m")
            .lean()
            .option(format!("-Dzookeeper.DigestAuthenticationProvider.superDigest={SUPER_DIGEST}"))
            .option("-Dzookeeper.extendedTypesEnabled=true")
            .option("-Dzookeeper.enforceQuota=true")
            // No container or TTL node may expire while two servers are compared.
            .option("-Dznode.container.checkIntervalMs=86400000")
            .option("-Dzookeeper.admin.enableServer=false");
        let settings = "tickTime=2000\nmaxSessionTimeout=60000\nforceSync=no\nextendedTypesEnabled=true\n";
        Some(Self::spawn(&java, settings).wait_for("srvr", "Mode: ", Duration::from_secs(120)))
    }

    /// `host:port`.
    pub fn address(&self) -> String {
        self.address.to_string()
    }

    fn spawn(java: &Java, settings: &str) -> Self {
        let dir = TempDir::with_prefix("loggos-zookeeper-").expect("a temporary directory");
        let address = free_address();
        let mut command = command(java, dir.path(), address.port(), settings).expect("zoo.cfg is written");
        Self { process: Process::start(silenced(&mut command)), address, _dir: dir }
    }

    fn wait_for(mut self, word: &str, expected: &str, timeout: Duration) -> Self {
        let deadline = Instant::now() + timeout;
        while !four_letter(self.address, word).contains(expected) {
            let status = self.process.exit_status();
            assert!(status.is_none(), "ZooKeeper exited with {status:?}");
            assert!(Instant::now() < deadline, "ZooKeeper isn't up within {timeout:?}");
            std::thread::sleep(Duration::from_millis(50));
        }
        self
    }
}
