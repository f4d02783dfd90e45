//! Leader election: the holder of a lock leads, and its node's data is its address (Burrows 2006 §2.1).
//! kazoo's elections and locks on the same path take part.

use std::time::{Duration, Instant};

use super::holder::{Held, Lock};
use super::order::{Mode, queue};
use super::{LockError, LockService, RESPONSE_GRACE, deadline_after, until};
use loggos_registry::RegistryError;

/// An election, named by a path.
#[derive(Clone)]
pub struct Election {
    service: LockService,
    lock: Lock,
}

/// The elected leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leader {
    /// The location that the leader published.
    pub location: Vec<u8>,
    /// The path of the leader's node.
    pub path: String,
}

impl Election {
    pub(super) fn new(service: LockService, path: &str) -> Result<Self, LockError> {
        let lock = Lock::new(service.clone(), path)?;
        Ok(Self { service, lock })
    }

    /// Runs for election, and waits up to `timeout` to lead. Other clients can read `location`. The returned
    /// lock is the leadership: pass its sequencer along with every action, and stop at [`Held::lost`].
    ///
    /// # Errors
    /// Those of [`Lock::acquire`].
    pub async fn lead(&self, location: &[u8], timeout: Duration) -> Result<Held, LockError> {
        self.lock.acquire(Mode::Exclusive, location, timeout).await
    }

    /// The current leader, according to the connected server.
    ///
    /// # Errors
    /// `Registry`.
    pub async fn leader(&self) -> Result<Option<Leader>, LockError> {
        let session = self.service.session();
        let names = session.children(self.lock.path()).await?;
        for (name, _) in queue(&names) {
            let path = format!("{}/{name}", self.lock.path());
            // If the holder has just released the lock, the next contender leads.
            if let Some(node) = session.get(&path).await? {
                return Ok(Some(Leader { location: node.data, path }));
            }
        }
        Ok(None)
    }

    /// Waits for a leader other than `known`.
    ///
    /// # Errors
    /// `Timeout` after `timeout`; `Registry`.
    pub async fn next_leader(&self, known: Option<&Leader>, timeout: Duration) -> Result<Leader, LockError> {
        let deadline = deadline_after(timeout);
        until(deadline + RESPONSE_GRACE, self.wait_for_leader(known, deadline)).await
    }

    async fn wait_for_leader(&self, known: Option<&Leader>, deadline: Instant) -> Result<Leader, LockError> {
        let session = self.service.session();
        let path = self.lock.path();
        loop {
            let waited = match self.leader().await? {
                Some(found) if known != Some(&found) => return Ok(found),
                Some(found) => {
                    session.wait_gone(&found.path, deadline.saturating_duration_since(Instant::now())).await
                }
                None => {
                    session.wait_children(path, deadline, |names| !queue(names).is_empty()).await.map(drop)
                }
            };

            match waited {
                Err(RegistryError::Timeout) if Instant::now() >= deadline => return Err(LockError::Timeout),
                Err(RegistryError::Timeout) | Ok(()) => {}
                // The ensemble deletes an empty container, also while it is watched.
                Err(RegistryError::Absent) => self.service.create_container(path).await?,
                Err(error) => return Err(error.into()),
            }
        }
    }
}
