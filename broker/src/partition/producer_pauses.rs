//! Holds producers back while a leader switches to its copy in another log directory. As in Kafka, a move
//! then costs them time but no error, which one without retries could not bear.
//!
//! Safety doesn't depend on this: a request that gets past a pause finds the log frozen, and is rejected.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use crate::log::LogId;
use crate::log_dirs::PartitionKey;

/// A held request delays its connection's other partitions, so a switch that is stuck rejects instead.
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// The paused logs, each with the latest end of its pause.
#[derive(Default)]
pub struct ProducerPauses(watch::Sender<BTreeMap<PartitionKey, (LogId, Instant)>>);

/// Ends its pause when it is dropped.
pub struct Pause<'a> {
    pauses: &'a ProducerPauses,
    key: PartitionKey,
    deadline: Instant,
}

impl ProducerPauses {
    pub fn begin(&self, log: &LogId) -> Pause<'_> {
        let key = (log.topic_id, log.partition);
        let deadline = Instant::now() + PAUSE_MAX;
        self.0.send_modify(|paused| {
            paused.insert(key, (log.clone(), deadline));
        });
        Pause { pauses: self, key, deadline }
    }

    /// A paused partition among those that a request names.
    pub fn find(&self, is_requested: impl Fn(&LogId) -> bool) -> Option<PartitionKey> {
        let paused = self.0.borrow();
        let found =
            paused.iter().find(|(_, (log, deadline))| Instant::now() < *deadline && is_requested(log));
        found.map(|(key, _)| *key)
    }

    /// Returns when the partition's pause has ended.
    pub async fn wait(&self, key: PartitionKey) {
        let mut paused = self.0.subscribe();
        let Some(deadline) = paused.borrow().get(&key).map(|(_, deadline)| *deadline) else { return };
        let _ = timeout_at(deadline, paused.wait_for(|paused| !paused.contains_key(&key))).await;
    }
}

impl Drop for Pause<'_> {
    fn drop(&mut self) {
        self.pauses.0.send_modify(|paused| {
            // The partition's next move may have begun a pause of its own.
            paused.retain(|key, (_, deadline)| *key != self.key || *deadline != self.deadline);
        });
    }
}
