//! A counting semaphore with kazoo's nodes: `<path>` stores the number of permits, and has one child per
//! holder. Contenders queue at the lock `<path>-__lock__`, so only one of them watches the children.

use std::time::{Duration, Instant};

use uuid::Uuid;

use super::holder::{Lock, RELEASE_TIMEOUT, RETRY_PAUSE};
use super::order::Mode;
use super::owned_node::OwnedNode;
use super::{LockError, LockService};
use loggos_registry::RegistryError;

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
        let deadline = Instant::now() + timeout;
        self.check_capacity().await?;
        let turn = self.lock.acquire(Mode::Exclusive, identifier, timeout).await?;
        let taken = self.take(identifier, deadline).await;
        turn.release().await;
        taken
    }

    async fn take(&self, identifier: &[u8], deadline: Instant) -> Result<Place, LockError> {
        let (session, generation) = (self.service.session(), self.service.view().generation);
        let path = format!("{}/{}", self.path, Uuid::new_v4().simple());
        // The guard exists before the node, so neither a lost response nor a dropped future leaks a permit.
        let permit =
            Place { service: self.service.clone(), node: OwnedNode::at(session, path.clone()), generation };
        // Whether an earlier attempt may have created it, with the response lost.
        let mut maybe_created = false;
        loop {
            let error = match self.take_free(&path, identifier, deadline, maybe_created).await {
                Ok(()) => return Ok(permit),
                Err(error) => error,
            };
            let left = deadline.saturating_duration_since(Instant::now());
            match error {
                error if !error.retriable() => return Err(error.into()),
                _ if left.is_zero() => return Err(LockError::Timeout),
                _ => {}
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
    ) -> Result<(), RegistryError> {
        let session = self.service.session();
        if maybe_created && session.get_latest(path).await?.is_some() {
            return Ok(());
        }
        session.wait_children(&self.path, deadline, |taken| taken.len() < self.permits).await?;
        session.create_passing(path, identifier, false).await.map(|_| ())
    }

    /// Checks that all clients use the same number of permits.
    async fn check_capacity(&self) -> Result<(), LockError> {
        let session = self.service.session();
        let count = self.permits.to_string();
        let found = session.get(&self.path).await?;
        if found.is_none() {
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
pub struct Place {
    service: LockService,
    node: OwnedNode,
    generation: u64,
}

impl Place {
    /// Whether the lease is safe, so that the permit is still ours.
    pub fn is_held(&self) -> bool {
        self.service.is_safe(self.generation)
    }

    /// Releases the permit, and waits for that.
    ///
    /// # Errors
    /// `Registry` if the ensemble denies it, or is silent; in that case the release continues in the
    /// background.
    pub async fn release(mut self) -> Result<(), LockError> {
        if self.node.delete(RELEASE_TIMEOUT).await { Ok(()) } else { Err(RegistryError::Timeout.into()) }
    }
}
