//! Guaranteed deletion of this client's nodes, as in Curator.
//!
//! A session outlives its connections, so an ephemeral node whose deletion was lost would block all later
//! contenders while the process runs. Deletion therefore continues in the background, also after a cancelled
//! future, until the node is gone or the session has changed.

use std::time::Duration;

use loggos_limits::Backoff;
use tokio::runtime::Handle;

use super::LockService;
use loggos_registry::{RegistryError, Session};

const BACKOFF: Backoff = Backoff::from_millis(50, 1_000);

/// The nodes to delete, which may not exist.
#[derive(Clone, Debug)]
enum Target {
    /// The node at this path.
    At(String),
    /// The children whose names begin with this token. The ensemble chooses the rest of the name, which is
    /// unknown if its response is lost.
    Below(String, String),
}

/// A node of ours. Dropped, it is removed in the background.
pub(super) struct OwnedNode {
    session: Session,
    runtime: Handle,
    target: Option<Target>,
}

impl OwnedNode {
    /// The node at `path`.
    pub fn at(service: &LockService, path: String) -> Self {
        Self::new(service, Target::At(path))
    }

    /// The children of `parent` whose names begin with `token`.
    pub fn below(service: &LockService, parent: &str, token: &str) -> Self {
        Self::new(service, Target::Below(parent.to_owned(), token.to_owned()))
    }

    fn new(service: &LockService, target: Target) -> Self {
        Self { session: service.session.clone(), runtime: service.runtime.clone(), target: Some(target) }
    }

    /// Gives up a node that is deleted already, or has another owner.
    pub fn disarm(mut self) {
        self.target = None;
    }

    /// Deletes the node, waiting up to `timeout`; true if it is gone.
    pub async fn delete(&mut self, timeout: Duration) -> bool {
        let Some(target) = self.target.take() else { return true };
        // A separate task continues if the caller stops waiting.
        let leaving = self.runtime.spawn(remove(self.session.clone(), target));
        matches!(tokio::time::timeout(timeout, leaving).await, Ok(Ok(true)))
    }
}

impl Drop for OwnedNode {
    fn drop(&mut self) {
        if let Some(target) = self.target.take() {
            self.runtime.spawn(remove(self.session.clone(), target));
        }
    }
}

/// Returns false if the ensemble denies the deletion.
async fn remove(session: Session, target: Target) -> bool {
    // Our nodes belong to this session or to an earlier one.
    let generation = *session.generation().borrow();
    let mut pause = BACKOFF.first;
    loop {
        match attempt(&session, &target).await {
            Ok(()) => return true,
            // Also `Expired`: the client library reports that of a session that may yet be resumed.
            Err(error) if error.retriable() => {
                tracing::debug!(%error, ?target, "failed to delete a lock node; retrying")
            }
            Err(error) => {
                tracing::warn!(%error, ?target, "failed to delete a lock node; it stays until the session ends");
                return false;
            }
        }

        tokio::time::sleep(pause).await;
        pause = BACKOFF.after(pause);
        if *session.generation().borrow() != generation {
            return true;
        }
    }
}

/// Deletes without a version or an owner check. That can't hit another client's node, since each name begins
/// with a random token that this client has drawn for that one acquisition or registration.
async fn attempt(session: &Session, target: &Target) -> Result<(), RegistryError> {
    match target {
        Target::At(path) => session.delete(path).await,
        Target::Below(parent, token) => {
            let names = session.latest_children(parent).await?;
            for name in names.iter().filter(|name| name.starts_with(token.as_str())) {
                session.delete(&format!("{parent}/{name}")).await?;
            }
            Ok(())
        }
    }
}
