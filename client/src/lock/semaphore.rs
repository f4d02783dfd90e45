//! A number of places, each taken by one. The nodes are kazoo's: `<path>` stores the number of places and has one child
//! per holder. Contenders queue at the lock `<path>-__lock__`, so only one watches the places.

use std::time::{Duration, Instant};

use uuid::Uuid;

use super::holder::{Lock, RELEASE_PATIENCE, RETRY_PAUSE};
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
    places: usize,
}

impl Semaphore {
    pub(super) fn new(service: LockService, path: &str, places: usize) -> Result<Self, LockError> {
        let lock = Lock::new(service.clone(), &format!("{path}-{}", Mode::Exclusive.mark()))?;
        Ok(Self { service, path: path.to_owned(), lock, places })
    }

    /// Takes a place; waits for at most `patience`.
    ///
    /// # Errors
    /// `Timeout`; `Places` if others count otherwise; `SessionLost`; what the ensemble says.
    pub async fn acquire(&self, identifier: &[u8], patience: Duration) -> Result<Place, LockError> {
        let deadline = Instant::now() + patience;
        self.check_capacity().await?;
        let turn = self.lock.acquire(Mode::Exclusive, identifier, patience).await?;
        let taken = self.take(identifier, deadline).await;
        turn.release().await;
        taken
    }

    async fn take(&self, identifier: &[u8], deadline: Instant) -> Result<Place, LockError> {
        let (session, generation) = (self.service.session(), self.service.view().generation);
        let path = format!("{}/{}", self.path, Uuid::new_v4().simple());
        // Before it is made: whatever becomes of the answer, or of this future, no place is lost.
        let place =
            Place { service: self.service.clone(), node: OwnedNode::at(session, path.clone()), generation };
        // Whether it may have been made already, and only the answer was lost.
        let mut maybe_created = false;
        loop {
            let error = match self.take_free(&path, identifier, deadline, maybe_created).await {
                Ok(()) => return Ok(place),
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

    /// Makes our node when a place is free; when in doubt, if it isn't there.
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
        session.wait_children(&self.path, deadline, |taken| taken.len() < self.places).await?;
        session.create_passing(path, identifier, false).await.map(|_| ())
    }

    /// All count the same number of places.
    async fn check_capacity(&self) -> Result<(), LockError> {
        let session = self.service.session();
        let wanted = self.places.to_string();
        let found = session.get(&self.path).await?;
        if found.is_none() {
            session.create_container(&format!("{}-{}", self.path, Mode::Exclusive.mark())).await?;
            session.create_if_absent(&self.path, wanted.as_bytes()).await?;
        }
        let found = session.get(&self.path).await?.ok_or(RegistryError::Absent)?;
        // As kazoo: what is no number is none of ours.
        let found = std::str::from_utf8(&found.data).ok().and_then(|text| text.parse().ok());
        match found {
            Some(found) if found != self.places => Err(LockError::Places { found, wanted: self.places }),
            _ => Ok(()),
        }
    }
}

/// A place that is taken, until it is given back. Dropped, it is given back in the background.
pub struct Place {
    service: LockService,
    node: OwnedNode,
    generation: u64,
}

impl Place {
    /// Whether it is ours for sure: the lease is safe.
    pub fn is_held(&self) -> bool {
        self.service.is_safe(self.generation)
    }

    /// Gives it back, and waits until others can have it.
    ///
    /// # Errors
    /// `Registry`: the ensemble doesn't answer, and it is given back as soon as it does; or it forbids it.
    pub async fn release(mut self) -> Result<(), LockError> {
        if self.node.delete(RELEASE_PATIENCE).await { Ok(()) } else { Err(RegistryError::Timeout.into()) }
    }
}
