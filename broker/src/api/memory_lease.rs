//! A reservation in the broker's memory budget for requests that expires by itself, so that a stalled client
//! or a hung disk can't hold the memory forever.

use std::time::Duration;

use futures::FutureExt;
use loggos_budget::Permit;
use tokio::sync::oneshot;

const TIMEOUT: Duration = Duration::from_secs(5);

/// Holds a memory permit until this value is dropped, but for at most [`TIMEOUT`].
#[must_use]
pub(crate) struct MemoryLease {
    _end: oneshot::Sender<()>,
}

impl MemoryLease {
    pub(crate) fn of(permit: Permit) -> Self {
        let (end, ended) = oneshot::channel();
        // The timeout runs in its own task, because the future that owns this lease isn't polled while the
        // client leaves an earlier response unread.
        tokio::spawn(tokio::time::timeout(TIMEOUT, ended).map(|_| drop(permit)));
        Self { _end: end }
    }
}
