//! Leader election: the holder of a lock leads, and its node's data is its address (Burrows 2006 §2.1).
//! kazoo's elections and locks on the same path take part.

use std::time::{Duration, Instant};

use super::holder::{Held, Lock};
use super::order::{Mode, queue};
use super::{LockError, LockService};
use loggos_registry::RegistryError;

/// The longest single wait before the leader is read again.
const WAIT_MAX: Duration = Duration::from_secs(3600);

/// An election, named by a path.
#[derive(Clone)]
pub struct Election {
    service: LockService,
    lock: Lock,
}

/// The elected leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leader {
    /// The location that it published.
    pub location: Vec<u8>,
    /// Its node's path.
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
        let deadline = Instant::now() + timeout;
        let session = self.service.session();
        loop {
            let found = self.leader().await?;
            if let Some(found) = found
                && known != Some(&found)
            {
                return Ok(found);
            }
            let left = deadline.saturating_duration_since(Instant::now()).min(WAIT_MAX);
            let waited = match known {
                Some(known) => session.wait_gone(&known.path, left).await,
                None => {
                    session.create_container(self.lock.path()).await?;
                    let has_contender = |names: &[String]| !queue(names).is_empty();
                    session
                        .wait_children(self.lock.path(), Instant::now() + left, has_contender)
                        .await
                        .map(|_| ())
                }
            };
            match waited {
                Err(RegistryError::Timeout) if Instant::now() >= deadline => return Err(LockError::Timeout),
                Err(RegistryError::Timeout) | Ok(()) => {}
                Err(error) => return Err(error.into()),
            }
            // The old leader is gone and there is no candidate: wait for one.
            if known.is_some() && self.leader().await?.is_none() {
                return Box::pin(self.next_leader(None, deadline.saturating_duration_since(Instant::now())))
                    .await;
            }
        }
    }
}
