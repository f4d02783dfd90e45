//! Chubby's services on the coordinator's tree (Burrows 2006): locks, semaphores, elections, sequencers, a
//! consistent cache, and a lease that says how far a session can be trusted.
//!
//! | file | job |
//! |---|---|
//! | `jeopardy` | the lease's states: safe, in jeopardy, expired (pure) |
//! | `monitor` | the task that renews the lease and publishes its state |
//! | `order` | contenders' names and their order (pure) |
//! | `holder` | acquires, holds and releases a lock |
//! | `owned_node` | guaranteed deletion of this client's nodes |
//! | `semaphore`, `election` | counting semaphores and leader election |
//! | `cache` | a node's consistent cache |
//! | `sequencer`, `guard` | fencing tokens, checked by comparison (pure) or by a watch |
//!
//! Locks are advisory and coarse: they conflict with other acquisitions of the same lock, never with reads or
//! writes of the node that they name. The nodes are kazoo's, so that its locks, semaphores and elections take
//! part, on our ensemble or any ZooKeeper. A lock alone can't exclude: a holder may be paused between
//! checking the lease and acting. An action that needs exclusion carries a [`Sequencer`], which the resource
//! checks.

mod cache;
mod election;
mod guard;
mod holder;
mod jeopardy;
mod monitor;
mod order;
mod owned_node;
mod semaphore;
mod sequencer;

use std::sync::Arc;
use std::time::{Duration, Instant};

use thiserror::Error;
use tokio::runtime::Handle;
use tokio::sync::watch;

pub use cache::Cache;
pub use election::{Election, Leader};
pub use guard::Guard;
pub use holder::{Held, Lock};
pub use jeopardy::{LeaseState, LeaseView};
pub use order::Mode;
pub use semaphore::{Place, Semaphore};
pub use sequencer::{Highest, Sequencer, SequencerError};

use loggos_registry::{RegistryError, RegistrySecurity, Session, SessionOptions};

/// Longer timeouts would overflow an `Instant`.
const TIMEOUT_MAX: Duration = Duration::from_secs(30 * 365 * 86_400);
/// The extra time for the response to a request that was sent just before the deadline.
const RESPONSE_GRACE: Duration = Duration::from_secs(1);

#[cfg(doctest)]
#[doc = include_str!("../../../docs/guides/locks.md")]
struct Guide;

/// A failed lock operation.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum LockError {
    /// A request to the ensemble failed.
    #[error(transparent)]
    Registry(#[from] RegistryError),
    /// Another client held the lock or a cached copy until the timeout, or the ensemble was silent.
    #[error("the lock was not free in time")]
    Timeout,
    /// The session ended while we waited; a new one can try again.
    #[error("the session ended before the lock was free")]
    SessionLost,
    /// Sequencers of this lock would be too long.
    #[error("a lock's path may take {most} bytes; this one takes {bytes}")]
    PathTooLong {
        /// Bytes of the path.
        bytes: usize,
        /// The most that it may take.
        most: usize,
    },
    /// Other clients use this semaphore with a different number of permits.
    #[error("this semaphore has {found} permits, not {wanted}")]
    Places {
        /// The stored number.
        found: usize,
        /// The requested number.
        wanted: usize,
    },
}

/// Options of a lock service. Every field has a default, Chubby's where it had one.
#[derive(Clone, Debug)]
pub struct LockOptions {
    /// The session timeout, which is the length of the lease.
    pub session_timeout: Duration,
    /// How long a disconnected session stays in jeopardy before it counts as expired. The ensemble decides
    /// whether it can still be resumed.
    pub grace: Duration,
    /// Lock-delay: how long our locks stay taken after our session expires, at most a minute. Only Loggos'
    /// coordinator supports it.
    pub linger: Duration,
}

impl Default for LockOptions {
    fn default() -> Self {
        Self {
            session_timeout: Duration::from_secs(12),
            grace: Duration::from_secs(45),
            linger: Duration::ZERO,
        }
    }
}

/// A session with its lease. Clones share both.
#[derive(Clone)]
pub struct LockService {
    session: Session,
    monitor: Arc<monitor::Monitor>,
    /// The session's runtime. Background work runs there, whichever thread causes it.
    runtime: Handle,
    has_container_parents: bool,
}

impl LockService {
    /// Connects to the ensemble at `host:port,…[/chroot]`.
    ///
    /// # Errors
    /// `Registry`.
    pub async fn connect(cluster: &str, options: LockOptions) -> Result<Self, LockError> {
        Self::with_security(cluster, options, RegistrySecurity::default()).await
    }

    /// As [`connect`](Self::connect), with TLS and a login.
    ///
    /// # Errors
    /// `Registry`.
    pub async fn with_security(
        cluster: &str,
        options: LockOptions,
        security: RegistrySecurity,
    ) -> Result<Self, LockError> {
        let LockOptions { session_timeout, grace, linger } = options;
        let mut options = SessionOptions::new(session_timeout, security);
        options.grace = grace;
        options.has_lease = true;
        let session = Session::connect_with(cluster, options).await?;

        let monitor = Arc::new(monitor::Monitor::start(session.clone(), grace, linger).await);
        Ok(Self { session, monitor, runtime: Handle::current(), has_container_parents: false })
    }

    /// Makes locks and elections create their missing ancestors as containers, as Curator does. The ensemble
    /// deletes those after their last child, **with any data that was written to them**.
    #[must_use]
    pub fn with_container_parents(self) -> Self {
        Self { has_container_parents: true, ..self }
    }

    /// The underlying session.
    pub const fn session(&self) -> &Session {
        &self.session
    }

    /// Watches the lease's state. In jeopardy, stop all work that needs a lock; once safe again, continue;
    /// once expired, the locks are lost. A kept receiver learns of a suspension with the next probe; a new
    /// call, like [`Held::is_held`], checks the clock at once.
    pub fn lease(&self) -> watch::Receiver<LeaseView> {
        self.monitor.subscribe()
    }

    /// A lock, named by a path. Its node is created on the first acquisition.
    ///
    /// # Errors
    /// `PathTooLong`.
    pub fn lock(&self, path: &str) -> Result<Lock, LockError> {
        Lock::new(self.clone(), path)
    }

    /// A semaphore with this many permits.
    ///
    /// # Errors
    /// `PathTooLong`.
    pub fn semaphore(&self, path: &str, permits: usize) -> Result<Semaphore, LockError> {
        Semaphore::new(self.clone(), path, permits)
    }

    /// An election.
    ///
    /// # Errors
    /// `PathTooLong`.
    pub fn election(&self, path: &str) -> Result<Election, LockError> {
        Election::new(self.clone(), path)
    }

    /// A consistent cache of the node at `path`. Keep it: each call returns an empty one.
    pub fn cache(&self, path: &str) -> Cache {
        Cache::new(self.clone(), path)
    }

    /// Creates a lock's node. The ensemble may delete it again before it has a child, so callers loop.
    async fn create_container(&self, path: &str) -> Result<(), RegistryError> {
        let mut containers: Vec<&str> = Vec::new();
        if self.has_container_parents {
            containers.extend(path.match_indices('/').skip(1).map(|(end, _)| &path[..end]));
        }
        containers.push(path);

        for container in containers {
            match self.session.create_container(container).await {
                // An empty ancestor was deleted just now. A missing chroot is an error.
                Err(RegistryError::Absent) if self.session.get("/").await?.is_some() => break,
                created => created?,
            }
        }
        Ok(())
    }

    fn view(&self) -> LeaseView {
        self.monitor.view()
    }

    /// Whether the session is still that of `generation`, and its lease is safe.
    fn is_safe(&self, generation: u64) -> bool {
        self.view() == LeaseView { generation, state: LeaseState::Safe }
    }

    /// Waits up to `left` for the lease to be safe; false if the session is no longer that of `generation`.
    async fn wait_safe(&self, generation: u64, left: Duration) -> bool {
        let mut lease = self.monitor.subscribe();
        let decided = lease.wait_for(|view| view.generation != generation || view.state == LeaseState::Safe);
        // A timeout is left to the caller, which checks its deadline.
        let _ = tokio::time::timeout(left, decided).await;
        self.view().generation == generation
    }
}

fn deadline_after(timeout: Duration) -> Instant {
    Instant::now() + timeout.min(TIMEOUT_MAX)
}

/// The result of `work`, or `Timeout` at `deadline`.
async fn until<T>(
    deadline: Instant,
    work: impl Future<Output = Result<T, LockError>>,
) -> Result<T, LockError> {
    tokio::time::timeout_at(deadline.into(), work).await.unwrap_or(Err(LockError::Timeout))
}
