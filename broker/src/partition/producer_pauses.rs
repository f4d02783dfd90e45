//! Pauses produces while a leader replica that is moving between log directories switches to the new copy of
//! its log. As in Kafka, a move then only delays producers, and causes no error, which would be fatal for a
//! producer without retries.
//!
//! Safety doesn't depend on the pause: a request that gets past a pause finds the log frozen, and is
//! rejected.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use crate::log::LogId;
use crate::log_dirs::ReplicaKey;

/// The longest that produces are paused while a replica switches to another log directory. A paused request
/// delays its connection's other partitions, so requests are rejected if the switch takes longer.
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// The logs whose produces are paused, each with the deadline of its pause.
#[derive(Default)]
pub struct ProducerPauses(watch::Sender<BTreeMap<ReplicaKey, (LogId, Instant)>>);

/// A guard that pauses the produces to one partition until dropped.
pub struct ProducerPause<'a> {
    pauses: &'a ProducerPauses,
    key: ReplicaKey,
    deadline: Instant,
}

impl ProducerPauses {
    pub fn begin(&self, log: &LogId) -> ProducerPause<'_> {
        let key = (log.topic_id, log.partition);
        let deadline = Instant::now() + PAUSE_MAX;
        self.0.send_modify(|paused| {
            paused.insert(key, (log.clone(), deadline));
        });
        ProducerPause { pauses: self, key, deadline }
    }

    /// A paused partition among those that a request names.
    pub fn find(&self, is_requested: impl Fn(&LogId) -> bool) -> Option<ReplicaKey> {
        let paused = self.0.borrow();
        let found =
            paused.iter().find(|(_, (log, deadline))| Instant::now() < *deadline && is_requested(log));
        found.map(|(key, _)| *key)
    }

    /// Returns when the partition's pause has ended.
    pub async fn wait(&self, key: ReplicaKey) {
        let mut paused = self.0.subscribe();
        let Some(deadline) = paused.borrow().get(&key).map(|(_, deadline)| *deadline) else { return };
        let _ = timeout_at(deadline, paused.wait_for(|paused| !paused.contains_key(&key))).await;
    }
}

impl Drop for ProducerPause<'_> {
    fn drop(&mut self) {
        self.pauses.0.send_modify(|paused| {
            // Remove the entry only if its deadline is this guard's. A later move of the same partition may
            // have replaced the entry with a new pause.
            paused.retain(|key, (_, deadline)| *key != self.key || *deadline != self.deadline);
        });
    }
}
