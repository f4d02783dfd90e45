//! A deadline queue that many tasks fill and one task waits on. While no deadline is set, that task sleeps.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use crate::deadlines::Deadlines;

pub struct Timers<K> {
    deadlines: Mutex<Deadlines<K, Instant>>,
    has_earlier: Notify,
}

impl<K> Default for Timers<K> {
    fn default() -> Self {
        Self { deadlines: Mutex::default(), has_earlier: Notify::new() }
    }
}

impl<K: Ord + Clone> Timers<K> {
    /// Makes a key due after `delay`, unless it is due earlier.
    pub fn schedule(&self, key: &K, delay: Duration) {
        let at = Instant::now() + delay;
        let mut deadlines = self.deadlines.lock();
        if deadlines.first().is_none_or(|first| at < first) {
            // This deadline is the new earliest, so wake the task that waits in `due`. Waking it before the
            // deadline is set below is safe: that task needs the `deadlines` lock, which is held until then.
            self.has_earlier.notify_one();
        }
        if deadlines.get(key).is_none_or(|before| at < before) {
            deadlines.set(key, Some(at));
        }
    }

    /// Waits for the next deadline, and removes the keys that are due. Cancel-safe.
    pub async fn due(&self) -> Vec<K> {
        loop {
            let first = self.deadlines.lock().first();
            tokio::select! {
                biased;
                () = sleep_until(first.unwrap_or_else(Instant::now)), if first.is_some() => {
                    return self.deadlines.lock().take_due(Instant::now());
                }
                () = self.has_earlier.notified() => {}
            }
        }
    }
}
