//! Acquiring, holding, losing and releasing a lock.

use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio::task::JoinHandle;
use uuid::Uuid;

use super::jeopardy::LeaseState;
use super::order::{Mode, predecessor};
use super::owned_node::OwnedNode;
use super::sequencer::{Sequencer, TEXT_MAX};
use super::{LockError, LockService, RESPONSE_GRACE, deadline_after, until};
use loggos_registry::lease::Moment;
use loggos_registry::{RegistryError, Session};

/// The bytes of a sequencer besides its lock's path.
const SEQUENCER_REST: usize = 112;
/// The longest path of a lock, in bytes.
pub(super) const PATH_MAX: usize = TEXT_MAX - SEQUENCER_REST;
/// Pause before a broken connection is tried again.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// The longest single wait on a node's watch.
const WATCH: Duration = Duration::from_secs(3600);
/// How long a release is awaited. It then continues in the background.
pub(super) const RELEASE_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a failed acquisition waits for its node to be deleted.
pub(super) const WITHDRAW_TIMEOUT: Duration = Duration::from_secs(1);

/// A lock, named by a path.
#[derive(Clone)]
pub struct Lock {
    service: LockService,
    path: String,
}

impl Lock {
    pub(super) fn new(service: LockService, path: &str) -> Result<Self, LockError> {
        if path.len() > PATH_MAX {
            return Err(LockError::PathTooLong { bytes: path.len(), most: PATH_MAX });
        }
        Ok(Self { service, path: path.to_owned() })
    }

    /// The lock's path.
    pub fn path(&self) -> &str {
        &self.path
    }

    /// Acquires the lock, waiting up to `timeout`. `identifier` shows other clients who holds it.
    ///
    /// # Errors
    /// `Timeout`; `SessionLost`, after which a new attempt may succeed; `Registry`.
    pub async fn acquire(&self, mode: Mode, identifier: &[u8], timeout: Duration) -> Result<Held, LockError> {
        let deadline = deadline_after(timeout);
        // Read before our node is created, so that a later session's lease never covers the lock.
        let generation = self.service.view().generation;
        let token = Uuid::new_v4().simple().to_string();
        // The guard exists before anything is sent, so dropping this future also leaves the queue.
        let mut queued = OwnedNode::below(&self.service, &self.path, &token);
        let contender = Contender { lock: self, mode, token, identifier };

        // A call sent just before the deadline may still succeed, but a silent ensemble is not waited for.
        match until(deadline + RESPONSE_GRACE, contender.acquire(deadline, generation)).await {
            Ok(sequencer) => {
                let held = Held::new(self.service.clone(), sequencer, generation);
                queued.disarm();
                Ok(held)
            }
            Err(error) => {
                queued.delete(WITHDRAW_TIMEOUT).await;
                Err(error)
            }
        }
    }
}

/// One attempt to get a lock.
struct Contender<'a> {
    lock: &'a Lock,
    mode: Mode,
    /// The prefix of our node's name, which finds it if the response to its creation is lost.
    token: String,
    identifier: &'a [u8],
}

impl Contender<'_> {
    /// Retries through broken connections while the session is alive.
    async fn acquire(&self, deadline: Instant, generation: u64) -> Result<Sequencer, LockError> {
        let mut taken = self.take(deadline).await;
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            match taken {
                // The connection broke, or the client library abandoned the session, which may still be
                // alive.
                Err(LockError::Registry(error)) if error.retriable() && !left.is_zero() => {
                    tokio::time::sleep(RETRY_PAUSE.min(left)).await;
                    if !self.lock.service.wait_safe(generation, left).await {
                        return Err(LockError::SessionLost);
                    }
                    taken = self.take_again(deadline).await;
                }
                result => return result,
            }
        }
    }

    /// Joins the queue, and waits in it.
    async fn take(&self, deadline: Instant) -> Result<Sequencer, LockError> {
        let own = self.queue_up().await?;
        self.wait(own, deadline).await
    }

    /// Resumes an interrupted attempt.
    async fn take_again(&self, deadline: Instant) -> Result<Sequencer, LockError> {
        // Our earlier create has been applied by now or never will be. A lagging server must not hide it.
        let names = self.lock.service.session().latest_children(&self.lock.path).await?;
        match names.into_iter().find(|name| name.starts_with(&self.token)) {
            Some(own) => self.wait(own, deadline).await,
            None => self.take(deadline).await,
        }
    }

    /// Waits for the contenders ahead of us.
    ///
    /// The ensemble numbers the nodes in the order of their creation. So a list that has our node has all
    /// earlier ones that still exist, and no contender can get ahead of us once none of those conflicts.
    async fn wait(&self, own: String, deadline: Instant) -> Result<Sequencer, LockError> {
        let session = self.lock.service.session();
        let path = self.lock.path.as_str();
        loop {
            let names = session.children(path).await?;
            // Our node was deleted, so the retry queues up again.
            let Ok(before) = predecessor(&names, &own) else { return Err(RegistryError::Lost.into()) };
            let Some(before) = before else { break };

            let left = deadline.saturating_duration_since(Instant::now());
            match session.wait_gone(&format!("{path}/{before}"), left).await {
                Ok(()) => {}
                Err(RegistryError::Timeout) if Instant::now() >= deadline => return Err(LockError::Timeout),
                Err(error) => return Err(error.into()),
            }
        }

        let node = session.get(&format!("{path}/{own}")).await?.ok_or(RegistryError::Lost)?;
        Ok(Sequencer {
            lock: path.to_owned(),
            holder: own,
            mode: self.mode,
            generation: node.created,
            session: node.owner,
        })
    }

    async fn queue_up(&self) -> Result<String, LockError> {
        let Lock { service, path } = self.lock;
        let prefix = format!("{path}/{}{}", self.token, self.mode.mark());
        loop {
            match service.session().create_passing(&prefix, self.identifier, true).await {
                // The container node is absent, or was deleted with its last contender.
                Err(RegistryError::Absent) => service.create_container(path).await?,
                created => return Ok(created?[path.len() + 1..].to_owned()),
            }
        }
    }
}

/// A held lock, until it is released or lost. Dropping it, on any thread, releases it in the background.
pub struct Held {
    service: LockService,
    sequencer: Sequencer,
    generation: u64,
    /// Whether the holder's node was deleted.
    gone: watch::Receiver<bool>,
    watching: JoinHandle<()>,
    node: OwnedNode,
}

impl Held {
    pub(super) fn new(service: LockService, sequencer: Sequencer, generation: u64) -> Self {
        let (sender, gone) = watch::channel(false);
        let session = service.session().clone();
        let node = OwnedNode::at(&service, sequencer.path());
        let watching = service.runtime.spawn(watch_node(session, sequencer.path(), sender));
        Self { service, sequencer, generation, gone, watching, node }
    }

    /// The fencing token to pass to the resources that this lock protects.
    pub const fn sequencer(&self) -> &Sequencer {
        &self.sequencer
    }

    /// Whether the lease is safe and our node exists. The result may be outdated a moment later; only
    /// checking the sequencer is safe against that.
    pub fn is_held(&self) -> bool {
        self.service.is_safe(self.generation) && !*self.gone.borrow()
    }

    /// When the lease ends unless it is renewed, by [`loggos_registry::clock::moment`]; `None` unless the
    /// lock [is held](Self::is_held). It is for work that takes time to stop.
    pub fn lease_end(&self) -> Option<Moment> {
        if *self.gone.borrow() {
            return None;
        }
        self.service.monitor.lease_end(self.generation)
    }

    /// Waits until the lock is lost. Jeopardy is no loss yet: see [`LockService::lease`].
    pub async fn lost(&self) {
        let mut lease = self.service.lease();
        let mut gone = self.gone.clone();
        let generation = self.generation;
        let expired =
            lease.wait_for(|view| view.generation != generation || view.state == LeaseState::Expired);
        // A closed channel also means that the lock is lost.
        tokio::select! {
            _ = expired => {}
            _ = gone.wait_for(|gone| *gone) => {}
        }
    }

    /// Releases the lock, and waits for that. If the ensemble is silent for long, the release continues in
    /// the background.
    pub async fn release(self) {
        self.release_within(RELEASE_TIMEOUT).await;
    }

    /// Whether the node was deleted in time.
    pub(super) async fn release_within(mut self, timeout: Duration) -> bool {
        self.watching.abort();
        self.node.delete(timeout).await
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.watching.abort();
    }
}

/// Signals when a node is deleted.
pub(super) async fn watch_node(session: Session, path: String, sender: watch::Sender<bool>) {
    loop {
        match session.wait_gone(&path, WATCH).await {
            Ok(()) => {
                // The receivers may be gone.
                let _ = sender.send(true);
                return;
            }
            // An error says nothing about the node. While the ensemble is unreachable, the lease runs out.
            Err(_) => tokio::time::sleep(RETRY_PAUSE).await,
        }
    }
}
