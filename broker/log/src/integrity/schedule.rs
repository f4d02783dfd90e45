//! Schedules the rereads of a segment's holes (corrupt or unreadable ranges), and decides how long a read
//! error may still be transient. Pure.

use loggos_limits::Backoff;
use loggos_protocol::ids::Timestamp;

use crate::segment::Hole;

const PAUSE: Backoff = Backoff::from_millis(1_000, 600_000);
/// Bytes that the disk can't read count as lost only after this many rereads. With the back-off between them,
/// the rereads take about a minute.
const REREADS_BEFORE_LOSS: u32 = 7;

/// The attempts to read a segment's holes (corrupt or unreadable ranges) again, since the holes last changed.
#[derive(Debug, Default)]
pub(crate) struct RereadSchedule {
    holes: Vec<Hole>,
    count: u32,
    last_at: Option<Timestamp>,
    /// Whether the last reread met a read error.
    has_failed: bool,
}

impl RereadSchedule {
    /// Restarts the schedule of rereads if the segment's `holes` (corrupt or unreadable ranges) have changed.
    pub(super) fn update(&mut self, holes: Vec<Hole>) {
        if holes != self.holes {
            *self = Self { holes, ..Self::default() };
        }
    }

    /// Returns whether a reread is due, and if so, counts that reread.
    pub(crate) fn begin_if_due(&mut self, now: Timestamp) -> bool {
        if let Some(last_at) = self.last_at {
            let pause_ms = PAUSE.delay(self.count).as_millis() as i64;
            // No reread is due within `pause_ms` of the last. A negative elapsed time means that the clock
            // was set back, and makes the reread due.
            if (0..pause_ms).contains(&now.raw().saturating_sub(last_at.raw())) {
                return false;
            }
        }

        self.count = self.count.saturating_add(1);
        self.last_at = Some(now);
        true
    }

    /// Notes whether the reread met a read error.
    pub(crate) const fn end(&mut self, has_failed: bool) {
        self.has_failed = has_failed;
    }

    /// Whether the segment's unreadable ranges have been reread so few times that a read error in them may
    /// still be transient.
    pub(crate) const fn is_recent(&self) -> bool {
        self.count < REREADS_BEFORE_LOSS
    }

    /// Whether the last reread met a read error that may still be transient.
    pub(crate) const fn awaits_disk(&self) -> bool {
        self.has_failed && self.is_recent()
    }
}

#[cfg(test)]
mod tests {
    use loggos_protocol::ids::Offset;

    use super::*;

    #[test]
    fn pauses_double_up_to_ten_minutes_and_start_anew_with_other_holes() {
        let holes = |len| vec![Hole { offsets: Offset::ZERO..Offset::new(1), bytes: 0..len }];
        let mut schedule = RereadSchedule::default();
        let mut reread_at = Vec::new();
        for second in 0..2400 {
            schedule.update(holes(100));
            if schedule.begin_if_due(Timestamp::new(second * 1000)) {
                schedule.end(true);
                reread_at.push(second);
            }
            assert_eq!(schedule.awaits_disk(), second < 63);
        }
        assert_eq!(reread_at, [0, 1, 3, 7, 15, 31, 63, 127, 255, 511, 1023, 1623, 2223]);

        assert!(schedule.begin_if_due(Timestamp::new(0)), "the clock is set back");
        schedule.update(holes(50));
        assert!(schedule.begin_if_due(Timestamp::new(0)) && schedule.is_recent());
    }
}
