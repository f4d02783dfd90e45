//! MinIO on loopback, with one bucket.

use std::net::SocketAddr;
use std::process::Command;

use tempfile::TempDir;

use crate::daemon::Daemon;
use crate::paths::fetched;
use crate::ports::free_address;
use crate::wait::{DEADLINE, eventually};

/// A running MinIO.
pub struct Minio {
    /// Its process, which can be killed and started again.
    pub daemon: Daemon,
    _dir: TempDir,
}

impl Minio {
    /// The bucket that it has.
    pub const BUCKET: &str = "history";
    /// Its access key.
    pub const USER: &str = "tester";
    /// Its secret key.
    pub const PASSWORD: &str = "testersecret";

    /// Starts one. If it is missing, the test is skipped.
    pub fn start() -> Option<Self> {
        let mut command = Command::new(fetched("minio/bin/minio")?);
        let (dir, address) = (TempDir::with_prefix("loggos-minio-").expect("a directory"), free_address());
        let data = dir.path().join("data");
        // A directory on its drive is a bucket.
        std::fs::create_dir_all(data.join(Self::BUCKET)).expect("a bucket");
        command.arg("server").arg(data).args(["--address", &address.to_string(), "--quiet"]);
        command.env("HOME", dir.path());
        command.envs([("MINIO_ROOT_USER", Self::USER), ("MINIO_ROOT_PASSWORD", Self::PASSWORD)]);
        command.envs(["MINIO_UPDATE", "MINIO_BROWSER", "MINIO_CALLHOME_ENABLE"].map(|name| (name, "off")));
        let mut daemon = Daemon::new(command, address, dir.path());
        daemon.start().expect("MinIO starts");
        // It may reset a connection while it starts.
        let config = ureq::Agent::config_builder().proxy(None).timeout_global(Some(DEADLINE)).build();
        let (agent, url) = (config.new_agent(), format!("http://{address}/minio/health/cluster"));
        eventually("MinIO is ready", || agent.get(&url).call().is_ok());
        Some(Self { daemon, _dir: dir })
    }

    /// Where it listens.
    pub const fn address(&self) -> SocketAddr {
        self.daemon.address()
    }

    /// The value of `--tier` for a prefix in its bucket.
    pub fn url(&self, prefix: &str) -> String {
        Self::url_at(self.address(), prefix)
    }

    /// The same through another address, such as a [`StoreProxy`](crate::StoreProxy)'s. It has the endpoint
    /// and the keys, so that no request goes anywhere else. More options may follow, as in `&timeout=2s`.
    pub fn url_at(endpoint: SocketAddr, prefix: &str) -> String {
        let (bucket, user, password) = (Self::BUCKET, Self::USER, Self::PASSWORD);
        format!(
            "s3://{bucket}/{prefix}?endpoint=http://{endpoint}&access_key_id={user}&secret_access_key={password}"
        )
    }
}
