//! A counting semaphore with kazoo's nodes: `<path>` stores the number of permits, and has one child per
//! holder. Contenders queue at the lock `<path>-__lock__`, so only one of them watches the children.

use std::time::{Duration, Instant};

use uuid::Uuid;

use super::holder::{Held, Lock, RELEASE_TIMEOUT, RETRY_PAUSE, WITHDRAW_TIMEOUT};
use super::order::Mode;
use super::owned_node::OwnedNode;
use super::sequencer::Sequencer;
use super::{LockError, LockService, RESPONSE_GRACE, deadline_after, until};
use loggos_registry::{RegistryError, Znode};

/// A semaphore, named by a path.
#[derive(Clone)]
pub struct Semaphore {
    service: LockService,
    path: String,
    lock: Lock,
    permits: usize,
}

impl Semaphore {
    pub(super) fn new(service: LockService, path: &str, permits: usize) -> Result<Self, LockError> {
        let lock = Lock::new(service.clone(), &format!("{path}-{}", Mode::Exclusive.mark()))?;
        Ok(Self { service, path: path.to_owned(), lock, permits })
    }

    /// Acquires a permit, waiting up to `timeout`.
    ///
    /// # Errors
    /// `Timeout`; `Places` if other clients use a different number of permits; `SessionLost`; `Registry`.
    pub async fn acquire(&self, identifier: &[u8], timeout: Duration) -> Result<Place, LockError> {
        let deadline = deadline_after(timeout);
        until(deadline + RESPONSE_GRACE, self.check_capacity()).await?;

        let left = deadline.saturating_duration_since(Instant::now());
        let turn = self.lock.acquire(Mode::Exclusive, identifier, left).await?;
        let taken = until(deadline + RESPONSE_GRACE, self.take(&turn, identifier, deadline)).await;
        turn.release_within(WITHDRAW_TIMEOUT).await;
        taken
    }

    async fn take(&self, turn: &Held, identifier: &[u8], deadline: Instant) -> Result<Place, LockError> {
        let holder = Uuid::new_v4().simple().to_string();
        let generation = self.service.view().generation;
        let path = format!("{}/{holder}", self.path);
        // The guard exists before the node, so neither a lost response nor a dropped future leaks a permit.
        let permit = OwnedNode::at(&self.service, path.clone());

        // Whether an earlier attempt may have created it, with the response lost.
        let mut maybe_created = false;
        loop {
            let error = match self.take_free(&path, identifier, deadline, maybe_created).await {
                // Our turn ended with its session, so another client may have taken the same permit.
                Ok(node) if node.owner != turn.sequencer().session => return Err(LockError::SessionLost),
                Ok(Znode { created, owner, .. }) => {
                    let mode = if self.permits == 1 { Mode::Exclusive } else { Mode::Shared };
                    let lock = self.path.clone();
                    let sequencer = Sequencer { lock, holder, mode, generation: created, session: owner };
                    permit.disarm();
                    return Ok(Place(Held::new(self.service.clone(), sequencer, generation)));
                }
                Err(error) => error,
            };

            let left = deadline.saturating_duration_since(Instant::now());
            if !error.retriable() {
                return Err(error.into());
            }
            if left.is_zero() {
                return Err(LockError::Timeout);
            }

            maybe_created = true;
            tokio::time::sleep(RETRY_PAUSE.min(left)).await;
            if !self.service.wait_safe(generation, left).await {
                return Err(LockError::SessionLost);
            }
        }
    }

    /// Creates our node once a permit is free, unless an earlier attempt has.
    async fn take_free(
        &self,
        path: &str,
        identifier: &[u8],
        deadline: Instant,
        maybe_created: bool,
    ) -> Result<Znode, RegistryError> {
        let session = self.service.session();
        if maybe_created && let Some(node) = session.get_latest(path).await? {
            return Ok(node);
        }

        // Only the holder of the turn creates a child, so a free permit stays free until the create.
        session.wait_children(&self.path, deadline, |taken| taken.len() < self.permits).await?;
        session.create_passing(path, identifier, false).await?;
        session.get(path).await?.ok_or(RegistryError::Lost)
    }

    /// Checks that all clients use the same number of permits.
    async fn check_capacity(&self) -> Result<(), LockError> {
        let session = self.service.session();
        let count = self.permits.to_string();
        let found = session.get(&self.path).await?;
        if found.is_none() {
            // Creating the lock's node also creates the ancestors, which the semaphore's node shares.
            session.create_container(&format!("{}-{}", self.path, Mode::Exclusive.mark())).await?;
            session.create_if_absent(&self.path, count.as_bytes()).await?;
        }

        let found = session.get(&self.path).await?.ok_or(RegistryError::Absent)?;
        // As in kazoo, data that is not a number is ignored.
        let found = std::str::from_utf8(&found.data).ok().and_then(|text| text.parse().ok());
        match found {
            Some(found) if found != self.permits => Err(LockError::Places { found, wanted: self.permits }),
            _ => Ok(()),
        }
    }
}

/// A semaphore's permit. Dropping it releases it in the background.
pub struct Place(Held);

impl Place {
    /// The fencing token. With several permits it is a shared one, which [`Highest`](super::Highest) does not
    /// reject: check it with a [`Guard`](super::Guard) or [`Sequencer::check`].
    pub const fn sequencer(&self) -> &Sequencer {
        self.0.sequencer()
    }

    /// Whether the lease is safe and the permit's node exists; see [`Held::is_held`].
    pub fn is_held(&self) -> bool {
        self.0.is_held()
    }

    /// Waits until the permit is lost; see [`Held::lost`].
    pub async fn lost(&self) {
        self.0.lost().await;
    }

    /// Releases the permit, and waits for that.
    ///
    /// # Errors
    /// `Registry` if the ensemble denies it, or is silent; in that case the release continues in the
    /// background.
    pub async fn release(self) -> Result<(), LockError> {
        if self.0.release_within(RELEASE_TIMEOUT).await { Ok(()) } else { Err(RegistryError::Timeout.into()) }
    }
}
