//! The time on which a majority of servers agree (decision 0055). Pure.
//!
//! Every wall clock is expressed as its *offset* from this machine's monotonic clock. So the agreed time runs
//! on between surveys, and a step of the own wall clock shows in the first reading after it.

#[cfg(test)]
mod tests;

/// Clocks agree if they differ by no more than this.
pub const TOLERANCE_MS: i64 = 10_000;
/// A slower response says too little about its sender's clock.
const ROUND_TRIP_MAX_MS: i64 = 4_000;
/// A server without peers accepts a step of its clock that has lasted so long.
const PROBATION_MS: i64 = 300_000;
/// The time between surveys while the own clock is confirmed, and otherwise.
const INTERVAL_MS: i64 = 30_000;
const RETRY_MS: i64 = 1_000;

/// This machine's two clocks at one moment, in milliseconds.
#[derive(Clone, Copy, Debug)]
pub struct Reading {
    pub wall: i64,
    pub monotonic: i64,
}

impl Reading {
    const fn offset(self) -> i64 {
        self.wall.saturating_sub(self.monotonic)
    }
}

const fn agree(offset: i64, other: i64) -> bool {
    offset.abs_diff(other) <= TOLERANCE_MS.unsigned_abs()
}

/// What the wall clock is checked against.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Reference {
    /// Nothing, as in clients and tools.
    Unchecked,
    /// No majority has agreed yet.
    #[default]
    Unknown,
    /// The accepted offset of a server without peers.
    Alone(i64),
    /// The offset on which a majority last agreed.
    Majority(i64),
}

impl Reference {
    /// The agreed time. That is the wall clock's unless it disagrees.
    #[inline]
    pub const fn time(self, now: Reading) -> Option<i64> {
        match self {
            Self::Unknown => None,
            Self::Alone(offset) | Self::Majority(offset) if !agree(offset, now.offset()) => {
                Some(now.monotonic.saturating_add(offset))
            }
            _ => Some(now.wall),
        }
    }

    /// The wall clock, if it shows the agreed time.
    pub fn confirmed(self, now: Reading) -> Option<i64> {
        self.time(now).filter(|time| *time == now.wall)
    }

    /// The time for a new timestamp.
    #[inline]
    pub fn timestamp(self, now: Reading) -> i64 {
        let time = self.time(now).unwrap_or(now.wall);
        // Either time may turn out right, and the later one makes nothing expire early.
        if matches!(self, Self::Alone(_)) { time.max(now.wall) } else { time }
    }

    /// One word, for an atomic.
    pub const fn to_bits(self) -> i64 {
        match self {
            Self::Unchecked => 0,
            Self::Unknown => 1,
            Self::Alone(offset) => (offset << 2) | 2,
            Self::Majority(offset) => (offset << 2) | 3,
        }
    }

    #[inline]
    pub const fn from_bits(bits: i64) -> Self {
        match bits & 3 {
            0 => Self::Unchecked,
            1 => Self::Unknown,
            2 => Self::Alone(bits >> 2),
            _ => Self::Majority(bits >> 2),
        }
    }
}

/// Derives the [`Reference`] from surveys of the other servers' wall clocks. A survey without a majority
/// leaves the last majority's time in force.
#[derive(Debug, Default)]
pub struct Agreement {
    reference: Reference,
    /// When the latest survey began, by the monotonic clock.
    began: Option<i64>,
    /// The number of servers in the latest survey, this one included.
    servers: usize,
    /// The offsets of the peers that have responded.
    offsets: Vec<i64>,
    /// The offset that is on probation, and since when.
    step: Option<(i64, i64)>,
}

impl Agreement {
    pub const fn reference(&self) -> Reference {
        self.reference
    }

    /// Whether it is time for the next survey.
    pub fn is_due(&self, now: Reading) -> bool {
        let is_settled = self.reference.confirmed(now).is_some() && self.step.is_none();
        let pause = if is_settled { INTERVAL_MS } else { RETRY_MS };
        self.began.is_none_or(|began| now.monotonic - began >= pause)
    }

    /// Begins a survey among `servers`, this one included. The requests of the one before must have ended.
    pub fn begin(&mut self, servers: usize, now: Reading) {
        self.began = Some(now.monotonic);
        self.servers = servers;
        self.offsets.clear();

        let own = now.offset();
        let step = self.step.take();
        self.reference = match self.reference {
            Reference::Majority(offset) if servers > 1 => Reference::Majority(offset),
            _ if servers > 1 => Reference::Unknown,
            Reference::Alone(offset) | Reference::Majority(offset) if !agree(offset, own) => {
                // The own clock has stepped. Its probation goes on, unless it has stepped again.
                let (stepped_offset, since) = match step {
                    Some((stepped_offset, since)) if agree(stepped_offset, own) => (stepped_offset, since),
                    _ => (own, now.monotonic),
                };
                if now.monotonic - since < PROBATION_MS {
                    self.step = Some((stepped_offset, since));
                    Reference::Alone(offset)
                } else {
                    Reference::Alone(own)
                }
            }
            _ => Reference::Alone(own),
        };
    }

    /// Takes the `wall` clock of a peer that an earlier majority has confirmed, if this server has found
    /// none and is behind. That peer would otherwise expire at once what this server stamps.
    pub fn follow(&mut self, wall: i64, now: Reading) {
        if self.reference == Reference::Unknown && wall.saturating_sub(now.wall) > TOLERANCE_MS {
            self.reference = Reference::Majority(wall.saturating_sub(now.monotonic));
        }
    }

    /// Records the `wall` clock in a peer's response. Each peer responds once in a survey.
    pub fn record(&mut self, wall: i64, now: Reading) {
        let Some(began) = self.began else { return };
        if now.monotonic - began > ROUND_TRIP_MAX_MS {
            return;
        }
        self.offsets.push(wall.saturating_sub(began.midpoint(now.monotonic)));

        let own = now.offset();
        let quorum = self.servers / 2 + 1;
        let mut offsets = [self.offsets.as_slice(), &[own]].concat();
        offsets.sort_unstable();
        let majorities = offsets.windows(quorum).filter(|window| agree(window[0], window[quorum - 1]));
        if let Some(nearest) = majorities.flatten().min_by_key(|offset| offset.abs_diff(own)) {
            self.reference = Reference::Majority(*nearest);
        }
    }
}
