//! A permit of the request budget with a deadline, for work that a client or a disk can hold up.

use std::time::Duration;

use futures::FutureExt;
use loggos_budget::Permit;
use tokio::sync::oneshot;

const TIMEOUT: Duration = Duration::from_secs(5);

/// Keeps a permit until it is dropped, and for at most [`TIMEOUT`].
#[must_use]
pub(crate) struct Lease {
    _end: oneshot::Sender<()>,
}

impl Lease {
    pub(crate) fn of(permit: Permit) -> Self {
        let (end, ended) = oneshot::channel();
        // In a task, because a request isn't polled while its client leaves a response unread.
        tokio::spawn(tokio::time::timeout(TIMEOUT, ended).map(|_| drop(permit)));
        Self { _end: end }
    }
}
