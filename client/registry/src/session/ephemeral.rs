//! The session's calls for locks and leases: ephemeral nodes, and waits for their deletion.

use std::time::{Duration, Instant};

use super::{Capability, Session, call, created_or_exists, zk};
use crate::RegistryError;

/// Where a session tells Loggos' coordinator how long its nodes shall linger when it expires.
const LINGER: &str = "/zookeeper/loggos/linger";
/// Where it says beside which of the coordinator's servers its client lives.
const BESIDE: &str = "/zookeeper/loggos/beside";

impl Session {
    /// Makes a node that goes with the session; its name gets the parent's next number if `numbered`. Gives its
    /// path.
    ///
    /// # Errors
    /// As `get`; after `Lost` and `Timeout` it may be there.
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

    /// Makes a node, and those above it, that goes when its last child has gone; a lasting one where the ensemble
    /// has no such nodes. Nothing if it is there.
    ///
    /// # Errors
    /// As `get`.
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
        match self.shared.capabilities.unless_refused(Capability::Containers, &client, create).await? {
            Some(made) => created_or_exists(&client, path, made).await,
            None => self.create_if_absent(path, b"").await,
        }
    }

    /// Waits until the children of a node are as `wanted` says; gives their names, sorted.
    ///
    /// # Errors
    /// As `get`; `Timeout` when `deadline` has passed before.
    pub async fn wait_children(
        &self,
        path: &str,
        deadline: Instant,
        wanted: impl Fn(&[String]) -> bool,
    ) -> Result<Vec<String>, RegistryError> {
        let client = self.client();
        let come = async {
            loop {
                let (mut names, watcher) = call(|| client.list_and_watch_children(path)).await?;
                names.sort();
                if wanted(&names) {
                    return Ok(names);
                }
                watcher.changed().await;
            }
        };
        let left = deadline.saturating_duration_since(Instant::now());
        tokio::time::timeout(left, come).await.map_err(|_| RegistryError::Timeout)?
    }

    /// Has the session's nodes stay for so long when it expires, where the ensemble is Loggos'.
    ///
    /// # Errors
    /// `Absent` where it isn't; else as `get`.
    pub async fn set_linger(&self, linger: Duration) -> Result<(), RegistryError> {
        // Not in the part of the tree that we are confined to.
        let client = self.client().chroot("/").map_err(|_| RegistryError::Absent)?;
        let text = linger.as_millis().to_string();
        call(|| client.set_data(LINGER, text.as_bytes(), None)).await.map(|_| ())
    }

    /// Has the ensemble order a write of this session that changes nothing: it succeeds only if the session has not been
    /// ended before.
    ///
    /// # Errors
    /// As `get`; `Expired`.
    pub async fn prove(&self) -> Result<(), RegistryError> {
        self.established().prove().await
    }

    /// Lists a node's children after a `sync`; none if there is no node.
    ///
    /// # Errors
    /// As `get`.
    pub async fn latest_children(&self, path: &str) -> Result<Vec<String>, RegistryError> {
        // Both by one client: another's server may have seen less.
        let client = self.client();
        call(|| client.sync("/")).await?;
        match call(|| client.list_children(path)).await {
            Err(RegistryError::Absent) => Ok(Vec::new()),
            names => names,
        }
    }

    /// Says that this client is a part of the process of that server of Loggos' coordinator, and acts on an answered
    /// `touch` for three quarters of the session's time-out at most: when the server is lost, the session needn't be
    /// waited for as others are.
    ///
    /// # Errors
    /// `Absent` where the ensemble isn't Loggos'; else as `get`.
    pub async fn set_beside(&self, server: u16) -> Result<(), RegistryError> {
        let client = self.client().chroot("/").map_err(|_| RegistryError::Absent)?;
        let text = server.to_string();
        call(|| client.set_data(BESIDE, text.as_bytes(), None)).await.map(|_| ())
    }
}
