//! Whether a replica that is not in sync copies in steps, between which the others get their records
//! (docs/decisions/0069). Pure.

use loggos_protocol::ids::Offset;

/// One slow step is no evidence.
const STEPS_PER_VERDICT: u32 = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Position {
    pub log_end: Offset,
    /// The leader's.
    pub high_watermark: Offset,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum CatchUp {
    #[default]
    Streaming,
    Yielding {
        since: Position,
        steps: u32,
    },
    /// In steps it was not twice as fast as the partition's producers, so it streams until it has caught up.
    Outpaced,
}

impl CatchUp {
    pub const fn is_yielding(self) -> bool {
        matches!(self, Self::Yielding { .. })
    }

    /// The state after an append.
    pub fn after(self, now: Position, should_yield: impl FnOnce() -> bool) -> Self {
        let gains = |since: Position| {
            (now.log_end.raw() - since.log_end.raw()) / 2
                >= now.high_watermark.raw().saturating_sub(since.high_watermark.raw())
        };
        match self {
            _ if now.log_end >= now.high_watermark => Self::Streaming,
            Self::Outpaced => self,
            _ if !should_yield() => Self::Streaming,
            Self::Yielding { since, steps } if steps < STEPS_PER_VERDICT => {
                Self::Yielding { since, steps: steps + 1 }
            }
            Self::Yielding { since, .. } if !gains(since) => Self::Outpaced,
            _ => Self::Yielding { since: now, steps: 0 },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_yields_only_while_it_gains_and_so_always_catches_up() {
        for produced in 0..100 {
            let mut now = Position { log_end: Offset::ZERO, high_watermark: Offset::new(10_000) };
            let (mut state, mut was_outpaced) = (CatchUp::default(), false);
            let has_caught_up = (0..20_000).any(|_| {
                now.log_end = now.log_end.plus(if state.is_yielding() { 10 } else { 100 });
                now.high_watermark = now.high_watermark.plus(produced);
                state = state.after(now, || true);
                was_outpaced |= state == CatchUp::Outpaced;
                now.log_end >= now.high_watermark
            });
            assert_eq!(
                (has_caught_up, state, was_outpaced),
                (true, CatchUp::Streaming, produced > 5),
                "{produced}"
            );
        }
    }
}
