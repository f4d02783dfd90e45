//! The session's calls for locks and leases: ephemeral nodes, and waits for their deletion.

use std::time::{Duration, Instant};

use loggos_boxed::boxed;
use loggos_protocol::ids::Zxid;

use super::{Capability, Session, call, created_or_exists, zk};
use crate::RegistryError;

/// The node that sets how long a session's ephemeral nodes outlive its expiry, in Loggos' coordinator.
const LINGER: &str = "/zookeeper/loggos/linger";
/// The node that names the coordinator server in the client's own process.
const BESIDE: &str = "/zookeeper/loggos/beside";

impl Session {
    /// Creates an ephemeral node, which is sequential if `numbered`, and returns its path.
    ///
    /// # Errors
    /// After `Lost` and `Timeout` the node may exist.
    #[boxed]
    pub async fn create_passing(
        &self,
        path: &str,
        data: &[u8],
        numbered: bool,
    ) -> Result<String, RegistryError> {
        let client = self.client();
        let mode = if numbered { zk::CreateMode::EphemeralSequential } else { zk::CreateMode::Ephemeral };
        let options = mode.with_acls(self.acls(path));
        let (_, number) = call(|| client.create(path, data, &options)).await?;
        Ok(if numbered { format!("{path}{number}") } else { path.to_owned() })
    }

    /// Creates a container node and its ancestors, unless it exists. Without container support the node is
    /// persistent.
    #[boxed]
    pub async fn create_container(&self, path: &str) -> Result<(), RegistryError> {
        let client = self.client();
        for (at, _) in path.match_indices('/').skip(1) {
            self.create_if_absent(&path[..at], b"").await?;
        }

        let options = zk::CreateMode::Container.with_acls(self.acls(path));
        let create = || async {
            match client.create(path, b"", &options).await {
                Err(zk::Error::Unimplemented) => Err(zk::Error::Unimplemented),
                other => Ok(other),
            }
        };
        match self.shared.capabilities.if_supported(Capability::Containers, &client, create).await? {
            Some(result) => created_or_exists(&client, path, result).await,
            None => self.create_if_absent(path, b"").await,
        }
    }

    /// Waits until a node's children satisfy `condition`, and returns their sorted names.
    ///
    /// # Errors
    /// `Timeout` after `deadline`.
    pub async fn wait_children(
        &self,
        path: &str,
        deadline: Instant,
        condition: impl Fn(&[String]) -> bool,
    ) -> Result<Vec<String>, RegistryError> {
        let client = self.client();
        let wait = async {
            loop {
                let (mut names, watcher) = call(|| client.list_and_watch_children(path)).await?;
                names.sort();
                if condition(&names) {
                    return Ok(names);
                }
                watcher.changed().await;
            }
        };

        let left = deadline.saturating_duration_since(Instant::now());
        tokio::time::timeout(left, wait).await.map_err(|_| RegistryError::Timeout)?
    }

    /// Waits until a node's last change is no longer `modified`, which is `None` for an absent node. The
    /// wait ends with the session at the latest.
    #[boxed]
    pub async fn wait_changed(&self, path: &str, modified: Option<Zxid>) -> Result<(), RegistryError> {
        let client = self.client();
        loop {
            let (found, watcher) = call(|| client.check_and_watch_stat(path)).await?;
            if found.map(|stat| Zxid::new(stat.mzxid)) != modified {
                return Ok(());
            }
            watcher.changed().await;
        }
    }

    /// Keeps the session's ephemeral nodes for `linger` after it expires.
    ///
    /// # Errors
    /// `Absent` if the ensemble is not Loggos' coordinator.
    #[boxed]
    pub async fn set_linger(&self, linger: Duration) -> Result<(), RegistryError> {
        // The node is outside our chroot.
        let client = self.client().chroot("/").map_err(|_| RegistryError::Absent)?;
        let text = linger.as_millis().to_string();
        call(|| client.set_data(LINGER, text.as_bytes(), None)).await.map(|_| ())
    }

    /// Orders a no-op write, which succeeds only if the session has not expired before it.
    ///
    /// # Errors
    /// `Expired`.
    pub async fn prove(&self) -> Result<(), RegistryError> {
        self.established().prove().await
    }

    /// Lists a node's children after a `sync`; none if there is no node.
    #[boxed]
    pub async fn latest_children(&self, path: &str) -> Result<Vec<String>, RegistryError> {
        // One client for both, because another's server may lag.
        let client = self.client();
        call(|| client.sync("/")).await?;
        match call(|| client.list_children(path)).await {
            Err(RegistryError::Absent) => Ok(Vec::new()),
            names => names,
        }
    }

    /// Declares that this client shares a process with that coordinator server, and relies on a `touch` for
    /// at most three quarters of the session timeout. When that server is lost, the session can then be
    /// expired early.
    ///
    /// # Errors
    /// `Absent` if the ensemble is not Loggos' coordinator.
    #[boxed]
    pub async fn set_beside(&self, server: u16) -> Result<(), RegistryError> {
        let client = self.client().chroot("/").map_err(|_| RegistryError::Absent)?;
        let text = server.to_string();
        call(|| client.set_data(BESIDE, text.as_bytes(), None)).await.map(|_| ())
    }
}
