//! Session deadlines. Pure.
//!
//! Deadlines are kept in buckets of one tick, as in ZooKeeper's `ExpiryQueue`, so a touch that stays in its
//! bucket costs one lookup. Time is the caller's monotonic clock. If the caller itself was paused for longer
//! than [`STALL`], the gap is added to every deadline, because clients could not be heard in that time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use loggos_protocol::ids::SessionId;

/// The granularity of session deadlines, and the interval at which [`SessionExpiry::expired`] must be called.
/// A session lives up to one tick longer than its timeout.
pub const TICK: Duration = Duration::from_millis(50);

/// A longer gap between two calls of `SessionExpiry` means that this server was paused. The gap doesn't count
/// towards any session's timeout.
pub const STALL: Duration = Duration::from_millis(200);

/// The most sessions plus ephemeral nodes in one batch of expiries. Clients' writes wait while a batch is
/// applied.
const BATCH_WEIGHT: usize = 128;

/// A session that is overdue by this long expires at once, even if the current batch of expiries has reached
/// `BATCH_WEIGHT`.
const OVERDUE_MAX: Duration = Duration::from_secs(1);

/// The deadlines of all sessions.
#[derive(Clone, Debug, Default)]
pub struct SessionExpiry {
    sessions: BTreeMap<SessionId, Tracked>,
    buckets: BTreeMap<u64, BTreeSet<SessionId>>,
    /// The time of the last call.
    seen: Option<Duration>,
    /// The total time for which this server was paused. Deadlines are measured on a clock that excludes this
    /// time, since no client could be heard then.
    stalled: Duration,
}

#[derive(Clone, Copy, Debug)]
struct Tracked {
    timeout: Duration,
    bucket: u64,
}

impl SessionExpiry {
    /// Tracks a session, with a full timeout from now.
    pub fn track(&mut self, session: SessionId, timeout: Duration, now: Duration) {
        self.track_until(session, timeout, timeout, now);
    }

    /// Tracks a session that expires after `left` unless it is touched.
    pub fn track_until(&mut self, session: SessionId, timeout: Duration, left: Duration, now: Duration) {
        self.untrack(session);
        let bucket = self.bucket(left, now);
        self.sessions.insert(session, Tracked { timeout, bucket });
        self.buckets.entry(bucket).or_default().insert(session);
    }

    /// Extends a session by its timeout, if it is tracked.
    pub fn touch(&mut self, session: SessionId, now: Duration) {
        let Some(tracked) = self.sessions.get(&session).copied() else { return };
        let bucket = self.bucket(tracked.timeout, now);
        if bucket > tracked.bucket {
            self.leave_bucket(session, tracked.bucket);
            self.buckets.entry(bucket).or_default().insert(session);
            self.sessions.insert(session, Tracked { bucket, ..tracked });
        }
    }

    pub fn untrack(&mut self, session: SessionId) {
        if let Some(tracked) = self.sessions.remove(&session) {
            self.leave_bucket(session, tracked.bucket);
        }
    }

    /// Removes and returns the sessions whose deadline has passed.
    pub fn expired(&mut self, now: Duration) -> Vec<SessionId> {
        let now = self.own_time(now);
        std::iter::from_fn(|| self.pop_due(now)).collect()
    }

    /// As [`expired`](Self::expired), but only one batch, oldest first. `nodes` counts a session's ephemeral
    /// nodes. The remaining sessions stay tracked, and a touch still saves them.
    ///
    /// During the last `lag`, other servers may have acknowledged writes that the caller has not applied.
    /// Such a write may move a session or lengthen its timeout, so deadlines within that time don't count
    /// yet.
    pub fn expired_batch(
        &mut self,
        now: Duration,
        lag: Duration,
        nodes: impl Fn(SessionId) -> usize,
    ) -> Vec<SessionId> {
        let now = self.own_time(now).saturating_sub(lag);
        let mut weight = 0;
        let mut batch = Vec::new();
        loop {
            let due = if weight < BATCH_WEIGHT { now } else { now.saturating_sub(OVERDUE_MAX) };
            let Some(session) = self.pop_due(due) else { return batch };
            weight += 1 + nodes(session);
            batch.push(session);
        }
    }

    fn pop_due(&mut self, by: Duration) -> Option<SessionId> {
        let (_, sessions) = self.buckets.first_key_value().filter(|(bucket, _)| tick_end(**bucket) <= by)?;
        let session = *sessions.first()?;
        self.untrack(session);
        Some(session)
    }

    pub fn len(&self) -> usize {
        self.sessions.len()
    }

    pub fn is_empty(&self) -> bool {
        self.sessions.is_empty()
    }

    /// `now` minus all the time for which this server was paused. A gap of more than `STALL` since the last
    /// call counts as such a pause.
    fn own_time(&mut self, now: Duration) -> Duration {
        let gap = self.seen.map_or(Duration::ZERO, |seen| now.saturating_sub(seen));
        if gap > STALL {
            self.stalled += gap;
        }
        self.seen = Some(self.seen.map_or(now, |seen| seen.max(now)));
        now.saturating_sub(self.stalled)
    }

    fn bucket(&mut self, timeout: Duration, now: Duration) -> u64 {
        let deadline = self.own_time(now) + timeout;
        u64::try_from(deadline.as_nanos() / TICK.as_nanos()).unwrap_or(u64::MAX)
    }

    fn leave_bucket(&mut self, session: SessionId, bucket: u64) {
        if let Some(sessions) = self.buckets.get_mut(&bucket) {
            sessions.remove(&session);
            if sessions.is_empty() {
                self.buckets.remove(&bucket);
            }
        }
    }
}

fn tick_end(bucket: u64) -> Duration {
    let ticks = u32::try_from(bucket.saturating_add(1)).unwrap_or(u32::MAX);
    TICK.saturating_mul(ticks)
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: SessionId = SessionId::new(1);
    const B: SessionId = SessionId::new(2);

    const fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    /// Ticks until `to`, and returns each expiry with its time.
    fn run(expiry: &mut SessionExpiry, from: u64, to: u64) -> Vec<(u64, SessionId)> {
        let mut found = Vec::new();
        for now in (from..=to).step_by(50) {
            found.extend(expiry.expired(ms(now)).into_iter().map(|session| (now, session)));
        }
        found
    }

    #[test]
    fn silence_ends_a_session_and_a_touch_prolongs_it() {
        let mut expiry = SessionExpiry::default();
        expiry.track(A, ms(500), ms(0));
        expiry.track(B, ms(500), ms(0));
        assert_eq!(run(&mut expiry, 0, 300), []);
        expiry.touch(B, ms(320));
        assert_eq!(run(&mut expiry, 350, 1000), [(550, A), (850, B)]);
        assert!(expiry.is_empty() && expiry.buckets.is_empty());
        expiry.touch(A, ms(1000));
        assert!(expiry.is_empty());
    }

    #[test]
    fn a_shortened_deadline_holds_until_the_next_touch() {
        let mut expiry = SessionExpiry::default();
        expiry.track_until(A, ms(500), ms(100), ms(0));
        expiry.track_until(B, ms(500), ms(0), ms(0));
        assert_eq!(run(&mut expiry, 0, 50), [(50, B)]);
        expiry.touch(A, ms(60));
        assert_eq!(run(&mut expiry, 100, 1000), [(600, A)]);
    }

    #[test]
    fn a_stall_of_the_server_expires_no_session() {
        let mut expiry = SessionExpiry::default();
        expiry.track(A, ms(500), ms(0));
        assert_eq!(run(&mut expiry, 0, 450), []);
        // A pause of this server for ten seconds doesn't count: afterwards the session still has the 50 ms
        // that it had before.
        assert_eq!(run(&mut expiry, 10_450, 10_500), []);
        assert_eq!(run(&mut expiry, 10_550, 11_000), [(10_550, A)]);
    }

    fn overdue_together(sessions: i64) -> SessionExpiry {
        let mut expiry = SessionExpiry::default();
        (1..=sessions).for_each(|id| expiry.track(SessionId::new(id), ms(10), ms(0)));
        expiry
    }

    #[test]
    fn a_batch_is_bounded_by_its_nodes_and_a_waiting_session_can_be_touched() {
        let mut expiry = overdue_together(100);
        assert_eq!(expiry.expired_batch(ms(50), Duration::ZERO, |_| 10 * BATCH_WEIGHT), [A]);
        expiry.touch(B, ms(50));
        assert_eq!(expiry.expired_batch(ms(50), Duration::ZERO, |_| 3).len(), BATCH_WEIGHT / 4);
        assert!(!expiry.expired(ms(50)).contains(&B));
        assert_eq!(expiry.expired(ms(100)), [B]);
    }

    #[test]
    fn a_deadline_counts_once_all_writes_before_it_are_applied() {
        let mut expiry = overdue_together(1);
        assert_eq!(expiry.expired_batch(ms(100), ms(60), |_| 0), []);
        assert_eq!(expiry.expired_batch(ms(100), ms(50), |_| 0), [A]);
    }

    #[test]
    fn batching_delays_no_expiry_beyond_the_limit() {
        let mut expiry = overdue_together(100);
        let last = (1..).map(|ticks| TICK * ticks).find(|now| {
            expiry.expired_batch(*now, Duration::ZERO, |_| BATCH_WEIGHT);
            expiry.is_empty()
        });
        assert_eq!(last, Some(TICK + OVERDUE_MAX));
    }

    #[test]
    fn never_early_and_at_most_a_tick_late() {
        for timeout in [1, 49, 50, 51, 499, 500] {
            let mut expiry = SessionExpiry::default();
            expiry.track(A, ms(timeout), ms(7));
            let end = (7..).step_by(1).find(|now| !expiry.expired(ms(*now)).is_empty()).expect("it ends");
            assert!(end >= 7 + timeout && end <= 7 + timeout + 50, "{timeout}: {end}");
        }
    }
}
