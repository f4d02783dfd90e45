//! Decides whether an out-of-sync replica catches up in small steps, with pauses that leave room for the
//! other replicas' traffic (decision 0069). Pure.

use loggos_protocol::ids::Offset;

/// The number of appended fetch responses over which a lagging replica's speed is measured, since a single
/// slow response proves nothing.
const STEPS_PER_VERDICT: u32 = 16;

/// How far a follower lags at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct CatchUpPosition {
    pub log_end: Offset,
    /// The leader's high watermark.
    pub high_watermark: Offset,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum CatchUp {
    #[default]
    Streaming,
    /// The replica lags. If `is_yielding`, it pauses between fetches to leave room for other traffic. Its
    /// speed is measured over the `steps` fetches after `since`. Fetches without a pause count too, because
    /// intermittent load would otherwise postpone forever the decision to stop pausing.
    Behind { since: CatchUpPosition, steps: u32, is_yielding: bool },
    /// While catching up, the replica was less than twice as fast as the partition's producers. So it now
    /// fetches without pauses until caught up.
    Outpaced,
}

impl CatchUp {
    pub const fn is_yielding(self) -> bool {
        matches!(self, Self::Behind { is_yielding: true, .. })
    }

    /// The state after appending a fetch response, which has left the replica at `now`. `should_yield` tells
    /// whether the replica should pause to leave room for other traffic.
    pub fn after(self, now: CatchUpPosition, should_yield: impl FnOnce() -> bool) -> Self {
        let gains = |since: CatchUpPosition| {
            (now.log_end.raw() - since.log_end.raw()) / 2
                >= now.high_watermark.raw().saturating_sub(since.high_watermark.raw())
        };

        let (since, steps) = match self {
            _ if now.log_end >= now.high_watermark => return Self::Streaming,
            Self::Outpaced => return self,
            Self::Behind { since, steps, .. } if steps < STEPS_PER_VERDICT => (since, steps + 1),
            Self::Behind { since, .. } if !gains(since) => return Self::Outpaced,
            _ => (now, 0),
        };
        Self::Behind { since, steps, is_yielding: should_yield() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates a catch-up on a partition that grows by `produced` in each step. Returns whether the replica
    /// was too slow, and so stopped pausing between fetches.
    fn catch_up(produced: i64, is_busy: fn(u32) -> bool) -> bool {
        let mut now = CatchUpPosition { log_end: Offset::ZERO, high_watermark: Offset::new(10_000) };
        let mut state = CatchUp::default();
        let mut was_outpaced = false;
        let has_caught_up = (0..20_000).any(|step| {
            now.log_end = now.log_end.plus(if state.is_yielding() { 10 } else { 100 });
            now.high_watermark = now.high_watermark.plus(produced);
            state = state.after(now, || is_busy(step));
            was_outpaced |= state == CatchUp::Outpaced;
            now.log_end >= now.high_watermark
        });
        assert_eq!((has_caught_up, state), (true, CatchUp::Streaming), "{produced}");
        was_outpaced
    }

    #[test]
    fn it_yields_only_while_it_gains_and_so_always_catches_up() {
        for produced in 0..100 {
            assert_eq!(catch_up(produced, |_| true), produced > 5, "{produced}");
        }
    }

    #[test]
    fn calm_moments_do_not_postpone_the_verdict() {
        assert!(catch_up(50, |step| step % 10 != 0));
    }
}
