//! The connection limit of the client port, which keeps clients from using up the file descriptors that logs,
//! peers and brokers need.
//!
//! Ordinary sessions have a limit. Extra capacity beyond that limit is for brokers, four-letter words, and
//! connections that have not sent their first frame. When all capacity is taken, a new connection evicts the
//! oldest connection that has not sent its first frame.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use crate::client_log::ClientProblem;
use crate::config::descriptor_limit;

/// The most file descriptors that client connections leave for the ledger (the Paxos log on disk), the
/// connections to other servers, and HTTP. With a low descriptor limit, a third of the limit is left instead.
const RESERVE_MAX: usize = 1024;
/// The fewest connections that are allowed beyond the limit on ordinary sessions. These are for brokers,
/// four-letter words, and connections that have not sent their first frame.
const EXTRA_MIN: usize = 8;
/// When the port is full, how long a new connection waits for an evicted connection to close and free its
/// place.
const EVICTION_DEADLINE: Duration = Duration::from_millis(100);

/// How many connections the client port accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ClientPortCapacity {
    ordinary: usize,
}

impl ClientPortCapacity {
    /// At most `requested` ordinary sessions, within the process's descriptor limit.
    pub fn of_process(requested: usize) -> Self {
        Self::within(requested, descriptor_limit())
    }

    fn within(requested: usize, limit: usize) -> Self {
        let available = limit - (limit / 3).min(RESERVE_MAX);

        // `total` adds an eighth of `ordinary`, or at least `EXTRA_MIN`, for brokers and four-letter words.
        // So take only 8/9 of the rest, so that the total fits into the available descriptors.
        Self { ordinary: requested.min(available.saturating_sub(EXTRA_MIN) / 9 * 8) }
    }

    /// The most connections of all kinds.
    pub fn total(self) -> usize {
        self.ordinary + (self.ordinary / 8).max(EXTRA_MIN)
    }
}

/// Counts the client port's connections, and admits or evicts them.
pub(super) struct ClientPortAdmission {
    capacity: ClientPortCapacity,
    all: Arc<Semaphore>,
    ordinary: Arc<Semaphore>,
    /// A sender for each connection that may not have sent its first frame yet, oldest first. Sending on it
    /// closes that connection, to make room for a new one.
    opening: VecDeque<oneshot::Sender<()>>,
}

/// One connection's share of the client port's connection limit.
pub(super) struct ClientPortPermit {
    capacity: ClientPortCapacity,
    ordinary: Arc<Semaphore>,
    eviction: oneshot::Receiver<()>,
    held: Vec<OwnedSemaphorePermit>,
}

impl ClientPortAdmission {
    pub fn new(capacity: ClientPortCapacity) -> Self {
        let all = Arc::new(Semaphore::new(capacity.total()));
        let ordinary = Arc::new(Semaphore::new(capacity.ordinary));
        Self { capacity, all, ordinary, opening: VecDeque::new() }
    }

    /// Admits a connection that was just accepted. If the port is full, closes the oldest connection that has
    /// not sent its first frame.
    pub async fn admit(&mut self) -> Result<ClientPortPermit, ClientProblem> {
        if self.opening.len() >= self.capacity.total() * 2 {
            self.opening.retain(|evict| !evict.is_closed());
        }

        if self.all.available_permits() == 0 {
            // Evict the oldest connection that is still waiting for its first frame. `send` fails for a
            // connection that has received that frame, or has ended, so those are skipped.
            while let Some(evict) = self.opening.pop_front() {
                let is_evicted = evict.send(()).is_ok();
                if is_evicted {
                    break;
                }
            }
        }

        let acquired = tokio::time::timeout(EVICTION_DEADLINE, Arc::clone(&self.all).acquire_owned()).await;
        let held =
            acquired.ok().and_then(Result::ok).ok_or(ClientProblem::Full { most: self.capacity.total() })?;

        let (evict, eviction) = oneshot::channel();
        self.opening.push_back(evict);
        Ok(ClientPortPermit {
            capacity: self.capacity,
            ordinary: Arc::clone(&self.ordinary),
            eviction,
            held: vec![held],
        })
    }
}

impl ClientPortPermit {
    /// Waits for a connection's first frame; `None` if the connection is evicted first, to make room for a
    /// new one.
    pub async fn unless_evicted<T>(&mut self, first_frame: impl Future<Output = T>) -> Option<T> {
        let first = tokio::select! {
            biased;
            first = first_frame => Some(first),
            Ok(()) = &mut self.eviction => None,
        };
        self.eviction.close();
        first
    }

    /// Counts the connection towards the limit on ordinary sessions, which are all but those of brokers.
    /// Fails if that limit is reached.
    pub fn make_ordinary(&mut self) -> Result<(), ClientProblem> {
        let acquired = Arc::clone(&self.ordinary).try_acquire_owned();
        self.held.push(acquired.map_err(|_| ClientProblem::Full { most: self.capacity.ordinary })?);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_leave_the_reserve() {
        for limit in [64, 200, 1024, 20_000] {
            assert!(
                ClientPortCapacity::within(usize::MAX, limit).total() + (limit / 3).min(RESERVE_MAX) <= limit
            );
        }
        assert_eq!(ClientPortCapacity::within(10_000, 20_000).ordinary, 10_000);
    }

    #[tokio::test]
    async fn a_silent_connection_is_evicted_and_a_session_is_not() {
        let mut admission = ClientPortAdmission::new(ClientPortCapacity { ordinary: 1 });
        let mut session = admission.admit().await.expect("capacity");
        session.unless_evicted(async {}).await.expect("it has sent its frame");
        session.make_ordinary().expect("the first");
        let mut silent = Vec::new();
        for _ in 0..EXTRA_MIN {
            let mut permit = admission.admit().await.expect("capacity");
            silent
                .push(tokio::spawn(async move { permit.unless_evicted(std::future::pending::<()>()).await }));
        }
        let mut newest = admission.admit().await.expect("the oldest silent one is evicted");
        assert_eq!(silent.remove(0).await.expect("it ends"), None);
        assert!(!silent[0].is_finished());
        assert_eq!(newest.make_ordinary(), Err(ClientProblem::Full { most: 1 }));
    }
}
