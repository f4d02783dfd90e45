//! The deadline of a consumer's `close`, and the error that names the commit which has missed it.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use super::error::ConsumerError;
use super::prefetch::Cursor;
use crate::deadline::deadline_after;
use crate::error::ClientError;

/// How long a consumer's `close` takes at most. Kubernetes kills a process 30 s after asking it to stop, and
/// the application needs some of that time too.
pub const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);
/// An error names the offsets of this many partitions, and counts the others.
const NAMED_OFFSETS_MAX: usize = 10;

/// The one deadline of all steps of a `close`.
#[derive(Clone, Copy, Debug)]
pub struct Closing {
    began: Instant,
    pub deadline: Instant,
}

impl Closing {
    pub fn within(timeout: Duration) -> Self {
        Self { began: Instant::now(), deadline: deadline_after(timeout) }
    }

    pub fn time_left(self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    /// Runs a step, and cancels it at the deadline. `what` names it in the error.
    pub async fn step<T>(self, what: &str, step: impl Future<Output = T>) -> Result<T, ClientError> {
        timeout_at(self.deadline, step).await.map_err(|_| self.timed_out(what.to_owned()))
    }

    /// Turns a transient failure into a timeout that names the offsets which `cursors` have not committed.
    /// A permanent failure says more by itself, and stays as it is.
    pub fn name_failed_commit(self, cursors: &[Arc<Cursor>], cause: ConsumerError) -> ConsumerError {
        let mut offsets = Vec::new();
        for cursor in cursors {
            if let Some(position) = cursor.progress().uncommitted() {
                offsets.push(format!("{} at offset {}", cursor.partition, position.offset));
            }
        }
        let is_transient = cause.retriable() && !matches!(cause, ConsumerError::Fenced { .. });
        if offsets.is_empty() || !is_transient {
            return cause;
        }

        let unnamed = offsets.len().saturating_sub(NAMED_OFFSETS_MAX);
        if unnamed > 0 {
            offsets.truncate(NAMED_OFFSETS_MAX);
            offsets.push(format!("and {unnamed} more"));
        }
        let cause = match cause {
            ConsumerError::Client(ClientError::Timeout { what, .. }) => what,
            other => other.to_string(),
        };
        self.timed_out(format!("the last commit of {} ({cause})", offsets.join(", "))).into()
    }

    fn timed_out(self, what: String) -> ClientError {
        ClientError::Timeout { what, after: Instant::now().min(self.deadline) - self.began }
    }
}
