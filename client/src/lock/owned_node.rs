//! Guaranteed deletion of this client's nodes.
//!
//! An ephemeral node goes with its session, and a session outlives its connections. If a broken connection prevents its
//! deletion, it blocks all later contenders for as long as the process lives. Removal goes on in the background until
//! the node is known to be gone, or the session is another one (Curator's guaranteed deletes). That holds for a future
//! that nobody waits for any more as well. Called by `holder` and `semaphore`.

use std::time::Duration;

use tokio::runtime::Handle;

use loggos_registry::{RegistryError, Session};

/// Pause before the first further attempt; the next ones wait twice as long each.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// The longest pause.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(1);

/// The nodes to delete, which may not exist.
#[derive(Clone, Debug)]
enum Target {
    /// The node at this path.
    At(String),
    /// The children whose names begin with this token. The ensemble chooses the rest of the name, which is unknown if
    /// its answer is lost.
    Below(String, String),
}

/// A node of ours. Dropped, it is removed in the background.
pub(super) struct OwnedNode {
    session: Session,
    target: Option<Target>,
}

impl OwnedNode {
    /// The node at `path`.
    pub fn at(session: &Session, path: String) -> Self {
        Self { session: session.clone(), target: Some(Target::At(path)) }
    }

    /// The children of `parent` whose names begin with `token`.
    pub fn below(session: &Session, parent: &str, token: &str) -> Self {
        let target = Target::Below(parent.to_owned(), token.to_owned());
        Self { session: session.clone(), target: Some(target) }
    }

    /// Somebody else sees to it from now on.
    pub fn disarm(mut self) {
        self.target = None;
    }

    /// Removes it, and waits for that for so long at most; true if it is gone.
    pub async fn delete(&mut self, patience: Duration) -> bool {
        let Some(target) = self.target.take() else { return true };
        // A task of its own: it goes on when nobody waits for it any more.
        let leaving = tokio::spawn(remove(self.session.clone(), target));
        matches!(tokio::time::timeout(patience, leaving).await, Ok(Ok(true)))
    }
}

impl Drop for OwnedNode {
    fn drop(&mut self) {
        // Without a runtime there is nobody to do it: the session's end will.
        if let Some(target) = self.target.take()
            && let Ok(runtime) = Handle::try_current()
        {
            runtime.spawn(remove(self.session.clone(), target));
        }
    }
}

/// Whether it is gone in the end: the ensemble may forbid it.
async fn remove(session: Session, target: Target) -> bool {
    // Our nodes belong to this session or to an earlier one.
    let generation = *session.generation().borrow();
    let mut pause = RETRY_PAUSE;
    loop {
        match attempt(&session, &target).await {
            Ok(()) | Err(RegistryError::Expired) => return true,
            Err(error) if error.retriable() => tracing::debug!(%error, ?target, "not given back yet"),
            Err(error) => {
                tracing::warn!(%error, ?target, "failed to delete a lock node; it stays until the session ends");
                return false;
            }
        }
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(RETRY_PAUSE_MAX);
        if *session.generation().borrow() != generation {
            return true;
        }
    }
}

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
