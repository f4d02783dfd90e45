//! The progress of replica moves.

use loggos_planner::messages::Status;
use loggos_protocol::facts::Points;
use loggos_protocol::ids::Timestamp;
use serde::Serialize;

use super::balance::signed;
use super::broker::slope;
use super::humanize::elapsed_ms;

/// The rate is measured over this window.
const WINDOW_MS: i64 = 60_000;
/// The least time between two samples.
const SAMPLE_INTERVAL_MS: i64 = 1000;

#[derive(Clone, Debug, Default, Serialize)]
pub struct Moves {
    pub partitions: usize,
    /// The size that the moving partitions' new replicas must reach.
    pub bytes: Option<i64>,
    /// The bytes that the new replicas still lack.
    pub missing_bytes: Option<i64>,
    /// How fast `missing_bytes` shrinks; `None` at first, and while it does not.
    pub bytes_per_second: Option<f64>,
    pub done_at: Option<Timestamp>,
}

impl Moves {
    /// The sums of the balancer's status; `None` if nothing moves.
    pub fn of_status(status: &Status, now: Timestamp) -> Option<Self> {
        if status.moving_count == 0 {
            return None;
        }

        let copied_bytes = status.moving.iter().map(|one| one.copied_bytes).fold(0, u64::saturating_add);
        let copying = status.moving.iter().filter(|one| one.copied_bytes < one.reassignment.bytes);
        let times_left: Option<Vec<u64>> = copying.map(|one| one.time_left_ms).collect();
        let left_ms = times_left.and_then(|times| times.into_iter().max()).filter(|left| *left > 0);
        Some(Self {
            partitions: status.moving_count,
            bytes: Some(signed(copied_bytes.saturating_add(status.missing_bytes))),
            missing_bytes: Some(signed(status.missing_bytes)),
            bytes_per_second: left_ms.map(|left| 1000.0 * status.missing_bytes as f64 / left as f64),
            done_at: left_ms.map(|left| Timestamp::new(now.raw().saturating_add(signed(left)))),
        })
    }

    /// For a cluster without a balancer: adds a sample to `history`, and sets the rate and the end from it.
    pub fn forecast(&mut self, history: &mut Points, now: Timestamp) {
        history.retain(|(at, _)| (0..WINDOW_MS).contains(&elapsed_ms(*at, now)));
        let Some(missing) = self.missing_bytes.map(|bytes| bytes as f64) else { return };
        if history.last().is_none_or(|(at, _)| elapsed_ms(*at, now) >= SAMPLE_INTERVAL_MS) {
            history.push((now, missing));
        }

        self.bytes_per_second =
            slope(history, SAMPLE_INTERVAL_MS).map(|growth| -growth).filter(|rate| *rate >= 1.0);
        self.done_at = self
            .bytes_per_second
            .map(|rate| Timestamp::new(now.raw().saturating_add((1000.0 * missing / rate) as i64)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_move_that_gains_has_an_end() {
        let mut history = Points::new();
        for (at, missing_bytes, done_at) in
            [(0, 1000, None), (2000, 800, Some(10_000)), (70_000, 800, None), (72_000, 900, None)]
        {
            let mut moves = Moves { missing_bytes: Some(missing_bytes), ..Moves::default() };
            moves.forecast(&mut history, Timestamp::new(at));
            assert_eq!(moves.done_at, done_at.map(Timestamp::new), "at {at}");
        }
    }
}
