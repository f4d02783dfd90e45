//! Bounds the producer state of all logs in a log directory, by evicting the producers that have been idle
//! longest.
//!
//! If an evicted producer retries a batch, the retry isn't recognised, and the batch is appended twice. So
//! the states that a retry can still need have their own, higher limit. Beyond that limit, a flood of
//! short-lived producers evicts no producer that keeps writing.

use std::cmp::Reverse;
use std::sync::Arc;

use loggos_protocol::ids::{Offset, Timestamp};

use crate::{Log, ProducerState};

/// How long a producer retries a batch: Java's `delivery.timeout.ms`.
const RETRY_MS: i64 = 120_000;
/// How long a producer's state is safe from eviction after its transaction marker. This must exceed the time
/// that the transaction coordinator's verification of a batch can take, so that a late batch of the ended
/// transaction is still recognised.
const MARKER_MS: i64 = 10_000;
/// The limit on the states of producers that wrote within `RETRY_MS`, and so may still retry a batch, as a
/// multiple of the limit on the states of all other producers.
const RECENT_FACTOR: usize = 4;

/// The outcome of [`limit_producers`].
#[derive(Debug, Default)]
pub struct ProducerEvictionStats {
    pub remaining: usize,
    pub evicted: usize,
    /// Whether any evicted producer wrote so recently that it may still retry a batch, which would then be
    /// appended twice.
    pub has_evicted_recent: bool,
}

/// The replication state of a log's replica, which decides which producer states may be evicted.
#[derive(Clone, Copy, Debug)]
pub struct ReplicaProgress {
    pub high_watermark: Offset,
    pub is_in_sync: bool,
}

/// A producer state's order of eviction. The states of producers that may still retry a batch (`is_recent`)
/// are ranked separately from the others, and the greater rank is evicted first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct EvictionRank {
    /// Whether the producer wrote within `RETRY_MS`, and so may still retry a batch.
    is_recent: bool,
    /// Whether the producer wrote within `RETRY_MS`, but has written only one batch. Most such producers have
    /// already exited, and so are evicted first.
    is_short_lived: bool,
    idle_ms: i64,
    /// The offset of the producer's last write. Among equally idle producers, the one with the lowest offset
    /// is evicted first. That matters after a rebuild of the producer state, which gives all states the same
    /// time.
    last_offset: Reverse<Offset>,
    /// The log's position in the list given to `limit_producers`. This breaks the remaining ties, which arise
    /// because one request may write to many logs at once.
    log: u32,
}

impl EvictionRank {
    /// The rank of `state`, or `None` if the state must not be evicted.
    fn of(state: &ProducerState, log: usize, replica: ReplicaProgress, now: Timestamp) -> Option<Self> {
        let idle_ms = now.raw().saturating_sub(state.seen.raw());
        // If the state's time lies far in the future, the clock was wrong. Count that distance as idle time,
        // or the state would be evicted only after all others.
        let idle_ms = if idle_ms < -RETRY_MS { idle_ms.saturating_neg() } else { idle_ms };

        let batch = state.batches.back();
        let marker = state.last_marker.map(|marker| marker.offset);
        let last_offset = marker.max(batch.map(|batch| batch.last_offset)).unwrap_or(Offset::ZERO);
        let must_stay = state.transaction.is_some()
            || last_offset >= replica.high_watermark
            || (marker.is_some() && idle_ms < MARKER_MS);
        if must_stay {
            return None;
        }

        // A replica that is catching up has only just copied the batches of long-gone producers. Age those
        // states, so that they don't evict live producers.
        let idle_ms = if replica.is_in_sync { idle_ms } else { idle_ms.saturating_add(RETRY_MS) };
        let is_recent = idle_ms < RETRY_MS;
        // A last batch that begins after sequence 0 shows that the producer has written more than once.
        let is_short_lived = is_recent && batch.is_none_or(|batch| batch.first.raw() == 0);
        Some(Self { is_recent, is_short_lived, idle_ms, last_offset: Reverse(last_offset), log: log as u32 })
    }
}

/// Evicts the longest-idle producer states from `logs`, so that at most `limit` evictable states remain in
/// all logs together. Producers that may still retry a batch have a separate limit, `RECENT_FACTOR` times as
/// high.
pub fn limit_producers(
    logs: &[(Arc<Log>, ReplicaProgress)],
    limit: usize,
    now: Timestamp,
) -> ProducerEvictionStats {
    let remaining = logs.iter().map(|(log, _)| log.producers().count()).sum();
    let mut census = ProducerEvictionStats { remaining, ..ProducerEvictionStats::default() };
    if remaining <= limit {
        return census;
    }

    let rank = |state: &ProducerState, index: usize| EvictionRank::of(state, index, logs[index].1, now);
    let mut others = Vec::new();
    let mut recent = Vec::with_capacity(remaining);
    for (index, (log, _)) in logs.iter().enumerate() {
        for rank in log.producers().states().filter_map(|(_, state)| rank(state, index)) {
            if rank.is_recent { recent.push(rank) } else { others.push(rank) }
        }
    }

    // Find the lowest rank that is evicted, separately for the idle producers (`others`) and for those that
    // may still retry (`recent`). `None` for a group that is within its limit.
    let cutoffs = [(others, limit), (recent, limit.saturating_mul(RECENT_FACTOR))]
        .map(|(mut ranks, limit)| (ranks.len() > limit).then(|| *ranks.select_nth_unstable(limit).1));
    if cutoffs.iter().all(Option::is_none) {
        return census;
    }

    let is_excess =
        |rank: &EvictionRank| cutoffs[usize::from(rank.is_recent)].is_some_and(|cutoff| *rank >= cutoff);
    for (index, (log, _)) in logs.iter().enumerate() {
        let mut writer = log.writer.lock();
        let evicted = log.producers.lock().remove_where(|state| {
            // Ranked again, because the producer may have written since the cutoffs were found.
            let excess = rank(state, index).filter(is_excess);
            debug_assert!(state.transaction.is_none(), "a producer with an open transaction stays");
            census.has_evicted_recent |= excess.is_some_and(|rank| rank.is_recent);
            excess.is_some()
        });
        if evicted > 0 {
            writer.changes += 1;
        }
        census.evicted += evicted;
    }
    ProducerEvictionStats { remaining: remaining.saturating_sub(census.evicted), ..census }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{LastMarker, OpenTransaction};

    #[test]
    fn a_state_that_a_lagging_replica_has_just_copied_goes_before_one_that_may_be_retried() {
        let rank = |is_in_sync, idle_ms| {
            let state = ProducerState { seen: Timestamp::new(0), ..ProducerState::default() };
            let replica = ReplicaProgress { high_watermark: Offset::new(1), is_in_sync };
            EvictionRank::of(&state, 0, replica, Timestamp::new(idle_ms)).expect("it may be evicted")
        };
        assert!(rank(true, RETRY_MS - 1).is_recent && !rank(true, RETRY_MS).is_recent);
        assert!(!rank(false, 0).is_recent && rank(false, 0) < rank(true, RETRY_MS + 1));
    }

    #[test]
    fn an_open_transaction_and_a_fresh_or_unreplicated_marker_stay() {
        let rank = |state: &ProducerState, high_watermark, now| {
            let replica = ReplicaProgress { high_watermark: Offset::new(high_watermark), is_in_sync: true };
            EvictionRank::of(state, 0, replica, Timestamp::new(now))
        };
        let offset = Offset::new(5);
        let seen = Timestamp::new(0);
        let last_marker = Some(LastMarker { offset, coordinator_epoch: 0, ended_earlier_epoch: false });
        let mut state = ProducerState { last_marker, seen, ..ProducerState::default() };
        assert!(rank(&state, 6, MARKER_MS).is_some());
        assert_eq!((rank(&state, 5, MARKER_MS), rank(&state, 6, MARKER_MS - 1)), (None, None));
        assert!(rank(&state, 6, -2 * RETRY_MS) > rank(&state, 6, RETRY_MS), "the clock was ahead");
        state.transaction = Some(OpenTransaction { first_offset: offset, since: seen });
        assert_eq!(rank(&state, 6, i64::MAX), None);
    }
}
