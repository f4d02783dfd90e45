//! Decides which failures are worth a warning: one for each cause that persists. Pure.

use std::mem::{Discriminant, discriminant};
use std::time::{Duration, Instant};

use loggos_protocol::ids::TopicName;
use loggos_protocol::kafka::ErrorCode;

use crate::error::ClientError;

/// A retriable error that passes sooner, as in a change of leader, is routine.
const GRACE: Duration = Duration::from_secs(3);
/// A cause that has not recurred for this long has ended.
const MEMORY: Duration = Duration::from_secs(60);
/// Bounds the memory and the log lines that a broker's error codes can cause.
const CAUSES_MAX: usize = 64;

#[derive(Debug)]
struct Cause {
    key: (&'static str, Option<TopicName>, Discriminant<ClientError>, Option<ErrorCode>),
    first: Instant,
    last: Instant,
    is_reported: bool,
}

/// The causes of recent failures. A cause is an operation, its topic, a kind of error and its code.
#[derive(Debug, Default)]
pub struct Warnings(Vec<Cause>);

impl Warnings {
    /// Records a failure, and returns whether to warn about it.
    pub fn admit(
        &mut self,
        operation: &'static str,
        topic: Option<&TopicName>,
        error: &ClientError,
        now: Instant,
    ) -> bool {
        self.0.retain(|cause| now - cause.last < MEMORY);

        let key = (operation, topic.cloned(), discriminant(error), error.code());
        if self.0.len() < CAUSES_MAX && self.0.iter().all(|cause| cause.key != key) {
            self.0.push(Cause { key: key.clone(), first: now, last: now, is_reported: false });
        }
        let Some(cause) = self.0.iter_mut().find(|cause| cause.key == key) else { return false };
        cause.last = now;

        let has_waited = match error {
            ClientError::Timeout { after, .. } => *after >= GRACE,
            ClientError::QuotaTooLow { .. } => true,
            _ => false,
        };
        let may_pass = error.retriable() || error.code() == Some(ErrorCode::CONCURRENT_TRANSACTIONS);
        let is_due = !may_pass || has_waited || now - cause.first >= GRACE;
        if !is_due || cause.is_reported {
            return false;
        }

        cause.is_reported = true;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cause_is_reported_once_if_it_persists_and_again_if_it_returns() {
        let mut warnings = Warnings::default();
        let start = Instant::now();
        let mut admit = |code, second| {
            warnings.admit(
                "fetching",
                None,
                &ClientError::refused("", code),
                start + Duration::from_secs(second),
            )
        };
        let seconds = (0..200).chain(300..310);
        let reported: Vec<_> = seconds.filter(|at| admit(ErrorCode::LEADER_NOT_AVAILABLE, *at)).collect();
        assert_eq!(reported, [3, 303]);
        assert!(admit(ErrorCode::TOPIC_AUTHORIZATION_FAILED, 310), "no retry will help");
        assert!(!admit(ErrorCode::TOPIC_AUTHORIZATION_FAILED, 311));
        let denied = ClientError::refused("", ErrorCode::TOPIC_AUTHORIZATION_FAILED);
        assert!(warnings.admit("fetching", Some(&"other".into()), &denied, start + Duration::from_secs(312)));
    }
}
