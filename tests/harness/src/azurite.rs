//! Azurite, the emulator of Azure Blob Storage, on loopback and with one container.

use std::net::SocketAddr;
use std::process::Command;

use tempfile::TempDir;

use crate::daemon::Daemon;
use crate::paths::fetched;
use crate::ports::free_address;
use crate::wait::DEADLINE;

/// The key of the account `tester`: "testersecret" in base64.
const KEY: &str = "dGVzdGVyc2VjcmV0";
/// A shared access signature by that key, which allows creating containers.
const SIGNATURE: &str = "sv=2019-12-12&ss=b&srt=c&sp=c&se=2999-01-01T00:00:00Z&sig=Wlq79zdFK2yIgrVIhyot8KfSJ87P4PWX0yq5fejittQ%3D";

/// A running Azurite.
pub struct Azurite {
    /// Its process.
    pub daemon: Daemon,
    _dir: TempDir,
}

impl Azurite {
    /// Starts one. If it is missing, the test is skipped.
    pub fn start() -> Option<Self> {
        let mut command = Command::new(fetched("azurite/node_modules/.bin/azurite-blob")?);
        let (dir, address) = (TempDir::with_prefix("loggos-azurite-").expect("a directory"), free_address());
        command.args(["--blobHost", &address.ip().to_string(), "--blobPort", &address.port().to_string()]);
        command.args(["--inMemoryPersistence", "--disableTelemetry"]).current_dir(dir.path());
        command.env("AZURITE_ACCOUNTS", format!("tester:{KEY}"));
        let mut daemon = Daemon::new(command, address, dir.path());
        daemon.start().expect("Azurite starts");
        let agent =
            ureq::Agent::config_builder().proxy(None).timeout_global(Some(DEADLINE)).build().new_agent();
        let url = format!("http://{address}/tester/history?restype=container&{SIGNATURE}");
        agent.put(&url).send_empty().expect("a container");
        Some(Self { daemon, _dir: dir })
    }

    /// The value of `--tier`. It has the endpoint and the key, so that no request goes anywhere else.
    pub fn url_at(endpoint: SocketAddr) -> String {
        format!("az://history/a?endpoint=http://{endpoint}/tester&account_name=tester&account_key={KEY}")
    }
}
