//! Decides when background work that visits every partition must wait for the elections after a broker's
//! failure. Pure.
//!
//! A partition without a leader serves nobody, and its election shares the processors and the registry with
//! that work. A fixed delay would end in the middle of a large failover, so the wait lasts as long as the
//! elections make progress.

use std::time::{Duration, Instant};

/// In a cluster with fewer partitions than this, work that visits all partitions is too cheap to slow down
/// leader elections, and need not wait for them.
pub const MANY_PARTITIONS: usize = 5000;
/// Background work stops waiting for a failover once the leader elections have made no progress for this
/// long, as when there is no controller.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);

/// The progress of the elections that replace lost leaders.
#[derive(Debug, Default)]
pub struct FailoverProgress {
    unelected: usize,
    progressed_at: Option<Instant>,
}

impl FailoverProgress {
    /// How often background work that waits for a failover checks whether the leader elections are done.
    pub const POLL_INTERVAL: Duration = Duration::from_millis(300);

    /// Notes that `unelected` of the cluster's `partitions` still name a dead broker as their leader. Returns
    /// whether background work should wait, because the cluster is large and the elections are making
    /// progress.
    pub fn observe(&mut self, unelected: usize, partitions: usize, now: Instant) -> bool {
        if unelected != self.unelected {
            self.unelected = unelected;
            self.progressed_at = Some(now);
        }

        let is_progressing = self.progressed_at.is_some_and(|at| now.duration_since(at) < STALL_TIMEOUT);
        unelected > 0 && partitions >= MANY_PARTITIONS && is_progressing
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_waits_for_as_long_as_many_elections_make_progress() {
        let began = Instant::now();
        let mut failover = FailoverProgress::default();
        let mut waits = |unelected, seconds| {
            failover.observe(unelected, MANY_PARTITIONS, began + Duration::from_secs(seconds))
        };

        assert!(!waits(0, 0));
        assert!(waits(3000, 1) && waits(2000, 5) && waits(1000, 9) && waits(1000, 13));
        assert!(!waits(1000, 14) && !waits(1000, 60), "the elections have stalled");
        assert!(waits(500, 61), "a new controller resumes them");
        assert!(!waits(0, 62));
    }

    #[test]
    fn nothing_waits_among_few_partitions() {
        assert!(!FailoverProgress::default().observe(1000, MANY_PARTITIONS - 1, Instant::now()));
    }
}
