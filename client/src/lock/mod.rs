//! Chubby's services on the coordinator's tree (Burrows 2006): locks, semaphores, elections, sequencers, and a lease
//! that says how far a session can be trusted.
//!
//! | file | job |
//! |---|---|
//! | `jeopardy` | the lease's states: safe, in jeopardy, expired (pure) |
//! | `monitor` | the task that renews the lease and publishes its state |
//! | `order` | contenders' names and their order (pure) |
//! | `holder` | acquires, holds and releases a lock |
//! | `owned_node` | guaranteed deletion of this client's nodes |
//! | `semaphore`, `election` | counting semaphores and leader election |
//! | `sequencer`, `guard` | fencing tokens, checked by comparison (pure) or by a watch |
//!
//! Locks are advisory and coarse: they conflict with other acquisitions of the same lock, never with reads or writes of
//! the node that they name. The nodes are kazoo's, so that its locks, semaphores and elections take part, on our
//! ensemble or any ZooKeeper. A lock alone can't exclude: a holder may be paused between its look at the lease and what
//! it does then. An action that needs exclusion carries a [`Sequencer`], which the resource checks.
//!
//! Called by applications and tools; nothing of Kafka's wire is known here.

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
use std::time::Duration;

use thiserror::Error;
use tokio::sync::watch;

pub use election::{Election, Leader};
pub use guard::Guard;
pub use holder::{Held, Lock};
pub use jeopardy::{LeaseState, LeaseView};
pub use order::Mode;
pub use semaphore::{Place, Semaphore};
pub use sequencer::{Highest, Sequencer, SequencerError};

use loggos_registry::{RegistryError, RegistrySecurity, Session, SessionOptions};

/// Why there is no lock.
#[derive(Debug, Error)]
pub enum LockError {
    /// The ensemble said no, or can't be reached.
    #[error(transparent)]
    Registry(#[from] RegistryError),
    /// Somebody else had it all the time.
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
    /// Others use this semaphore with another number of places.
    #[error("this semaphore has {found} places, not {wanted}")]
    Places {
        /// As its node says.
        found: usize,
        /// As was asked for.
        wanted: usize,
    },
}

/// Options of a lock service. Every field has a default, Chubby's where it had one.
#[derive(Clone, Debug)]
pub struct LockOptions {
    /// How long the ensemble waits for a sign of us: the lease.
    pub session_timeout: Duration,
    /// How long a session without contact may still be saved: nobody is told that it is lost before. (Whether it
    /// can be saved is the ensemble's business.)
    pub grace: Duration,
    /// Lock-delay: how long our locks stay taken when our session expires; a minute at most. Loggos' own ensemble
    /// alone does it.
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

/// A session with its lease. Clones are the same.
#[derive(Clone)]
pub struct LockService {
    session: Session,
    monitor: Arc<monitor::Monitor>,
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
        let session = Session::connect_with(cluster, options).await?;
        let monitor = Arc::new(monitor::Monitor::start(session.clone(), grace, linger).await);
        Ok(Self { session, monitor })
    }

    /// The session underneath.
    pub const fn session(&self) -> &Session {
        &self.session
    }

    /// The lease's state, and each change of it: in jeopardy, an application stops what only a holder may do; safe
    /// again, it goes on; expired, its locks are lost. A receiver that is kept learns of a suspension with
    /// the next probe; a new call, like [`Held::is_held`], checks the clock at once.
    pub fn lease(&self) -> watch::Receiver<LeaseView> {
        self.monitor.subscribe()
    }

    /// A lock, named by a path. Its node is made when it is first taken.
    ///
    /// # Errors
    /// `PathTooLong`.
    pub fn lock(&self, path: &str) -> Result<Lock, LockError> {
        Lock::new(self.clone(), path)
    }

    /// A semaphore of so many places.
    ///
    /// # Errors
    /// `PathTooLong`.
    pub fn semaphore(&self, path: &str, places: usize) -> Result<Semaphore, LockError> {
        Semaphore::new(self.clone(), path, places)
    }

    /// An election.
    ///
    /// # Errors
    /// `PathTooLong`.
    pub fn election(&self, path: &str) -> Result<Election, LockError> {
        Election::new(self.clone(), path)
    }

    fn view(&self) -> LeaseView {
        *self.lease().borrow()
    }

    /// Whether the session is still that of `generation`, and its lease is safe.
    fn is_safe(&self, generation: u64) -> bool {
        self.view() == LeaseView { generation, state: LeaseState::Safe }
    }

    /// Waits until the lease is safe, at most for `left`; false if the session is another one than `generation`.
    async fn wait_safe(&self, generation: u64, left: Duration) -> bool {
        let mut lease = self.monitor.subscribe();
        let settled = lease.wait_for(|view| view.generation != generation || view.state == LeaseState::Safe);
        // Too late is as good as any answer: the caller looks at its deadline.
        let _ = tokio::time::timeout(left, settled).await;
        self.view().generation == generation
    }
}
