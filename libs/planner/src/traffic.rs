//! Counts the copies in flight.

use crate::plan::Reason;

#[derive(Clone, Copy, Debug, Default)]
pub struct Copies {
    pub count: usize,
    pub bytes: u64,
}

/// The copies in flight.
#[derive(Clone, Copy, Debug, Default)]
pub struct Traffic {
    all: Copies,
    /// The copies that restore lost replicas.
    urgent: Copies,
}

impl Copies {
    fn tally(&mut self, count: isize, bytes: i64) {
        self.count = self.count.wrapping_add_signed(count);
        self.bytes = self.bytes.wrapping_add_signed(bytes);
    }
}

impl Traffic {
    pub fn tally(&mut self, count: isize, bytes: i64, is_urgent: bool) {
        self.all.tally(count, bytes);
        if is_urgent {
            self.urgent.tally(count, bytes);
        }
    }

    pub fn bytes(&self) -> u64 {
        self.all.bytes
    }

    /// The copies that a move for `reason` waits for. A lost replica doesn't wait for other moves, since a
    /// large or throttled one may take hours.
    pub fn ahead_of(&self, reason: Reason) -> Copies {
        if reason == Reason::LostReplica { self.urgent } else { self.all }
    }
}
