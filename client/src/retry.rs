//! The retry loop: a deadline, a backoff, a metadata refresh, and one warning for each cause.
//!
//! Most callers need only [`Retry::run`]. One whose attempts borrow mutably calls [`Retry::attempt`] and
//! [`Retry::failed`] in its own loop. An event loop that can't sleep takes its delay from
//! [`Cluster::backoff`], and reports failures with `Cluster::warn`.

use std::time::Duration;

use loggos_boxed::boxed;
use loggos_protocol::ids::TopicName;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::cluster::Cluster;
use crate::deadline::deadline_after;
use crate::error::ClientError;

/// The attempts at one operation; see [`Cluster::retry`].
#[derive(Debug)]
#[must_use]
pub struct Retry {
    cluster: Cluster,
    operation: &'static str,
    began: Instant,
    deadline: Instant,
    topics: Option<Vec<TopicName>>,
    is_retriable: fn(&ClientError) -> bool,
    is_read: bool,
    failures: u32,
    /// The error to report at the deadline.
    last: Option<ClientError>,
}

impl Cluster {
    /// Retries [retriable](ClientError::retriable) errors until the request timeout. `operation` appears in
    /// warnings and timeouts, such as "committing offsets".
    pub fn retry(&self, operation: &'static str) -> Retry {
        Retry {
            cluster: self.clone(),
            operation,
            began: Instant::now(),
            deadline: deadline_after(self.config().request_timeout),
            topics: None,
            is_retriable: ClientError::retriable,
            is_read: false,
            failures: 0,
            last: None,
        }
    }
}

impl Retry {
    /// Ends at `deadline` instead.
    pub fn until(self, deadline: Instant) -> Self {
        Self { deadline, ..self }
    }

    /// Ends after `timeout` instead; never, with `Duration::MAX`.
    pub fn within(self, timeout: Duration) -> Self {
        self.until(deadline_after(timeout))
    }

    /// Refreshes the brokers and these topics after an error that stale metadata can cause.
    pub fn refreshing(self, topics: &[TopicName]) -> Self {
        Self { topics: Some(topics.to_vec()), ..self }
    }

    /// Declares that the operation changes nothing. `UNKNOWN_SERVER_ERROR` is then retried too, corruption is
    /// not, and the deadline reports the last error.
    pub fn read_only(self) -> Self {
        Self { is_read: true, is_retriable: ClientError::retriable_read, ..self }
    }

    /// Retries these errors instead.
    pub fn when(self, is_retriable: fn(&ClientError) -> bool) -> Self {
        Self { is_retriable, ..self }
    }

    /// Repeats `attempt` until it succeeds.
    ///
    /// # Errors
    /// The first error that is not retriable. At the deadline the last error, or one whose
    /// [outcome is unknown](ClientError::outcome_unknown) if any attempt may have taken effect.
    pub async fn run<T, F>(mut self, mut attempt: impl FnMut() -> F) -> Result<T, ClientError>
    where
        F: Future<Output = Result<T, ClientError>>,
    {
        loop {
            let error = match self.attempt(attempt()).await {
                Ok(value) => return Ok(value),
                Err(error) => error,
            };
            self.failed(error).await?;
        }
    }

    /// Waits for one attempt, and cancels it at the deadline.
    pub async fn attempt<T>(
        &self,
        attempt: impl Future<Output = Result<T, ClientError>>,
    ) -> Result<T, ClientError> {
        timeout_at(self.deadline, attempt).await.unwrap_or_else(|_| Err(self.timed_out()))
    }

    /// Waits until the next attempt is due; errors as [`run`](Self::run) if there is to be none.
    #[boxed]
    pub async fn failed(&mut self, error: ClientError) -> Result<(), ClientError> {
        // The partition may have been added since the metadata was cached.
        let may_be_new = matches!(error, ClientError::UnknownPartition { .. }) && self.topics.is_some();
        let is_retriable = (self.is_retriable)(&error);
        if !(is_retriable || (may_be_new && self.last.as_ref() != Some(&error))) {
            return Err(error);
        }
        self.failures = self.failures.saturating_add(1);
        let next = deadline_after(self.cluster.backoff(self.failures));
        let unknown = self.last.take().filter(|last| !self.is_read && last.outcome_unknown());
        if next >= self.deadline {
            return Err(unknown.unwrap_or(error));
        }
        if is_retriable {
            self.cluster.warn(self.operation, &error);
        }
        let is_stale = may_be_new || error.stale_metadata();
        self.last = Some(unknown.unwrap_or(error));
        sleep_until(next).await;
        if is_stale && let Some(topics) = &self.topics {
            // If this fails too, the next attempt says why.
            let _ = timeout_at(self.deadline, self.cluster.refresh(topics)).await;
        }
        Ok(())
    }

    fn timed_out(&self) -> ClientError {
        let what = match &self.last {
            Some(last) if self.is_read => return last.clone(),
            Some(last) => format!("{} ({last})", self.operation),
            None => self.operation.to_owned(),
        };
        ClientError::Timeout { what, after: self.deadline - self.began }
    }
}
