//! Checks a sequencer without a request: it watches the holder's node, and is valid while its own lease is
//! safe (Burrows 2006 §2.4, the server's own session).

use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::holder::watch_node;
use super::sequencer::Sequencer;
use super::{LockError, LockService};

/// Watches one sequencer's holder.
pub struct Guard {
    service: LockService,
    sequencer: Sequencer,
    generation: u64,
    gone: watch::Receiver<bool>,
    watching: JoinHandle<()>,
}

impl Guard {
    /// Starts watching. `None` if the holder has lost the lock already.
    ///
    /// # Errors
    /// `Registry`.
    pub async fn watch(service: &LockService, sequencer: Sequencer) -> Result<Option<Self>, LockError> {
        let session = service.session();
        // Read before the node, so that the guard fails if the session changes in between.
        let generation = service.view().generation;

        // A server that lags could show a holder that is gone.
        session.sync().await?;
        let found = session.get(&sequencer.path()).await?;
        if found.is_none_or(|node| node.created != sequencer.generation) {
            return Ok(None);
        }

        let (sender, gone) = watch::channel(false);
        let watching = service.runtime.spawn(watch_node(session.clone(), sequencer.path(), sender));
        Ok(Some(Self { service: service.clone(), sequencer, generation, gone, watching }))
    }

    /// Whether the holder's node exists as far as we know, and our lease is safe. An event may be in flight:
    /// pair it with [`Highest`](super::Highest) where that matters.
    pub fn holds(&self) -> bool {
        self.service.is_safe(self.generation) && !*self.gone.borrow()
    }

    /// The watched sequencer.
    pub const fn sequencer(&self) -> &Sequencer {
        &self.sequencer
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        self.watching.abort();
    }
}
