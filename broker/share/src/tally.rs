//! What has become of how many records. Each finished record is accepted, or has one [`Fate`].

use loggos_protocol::ids::Offset;

use crate::{Offsets, len};

/// The end of a record that no member has accepted. The numbers are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    DeadLettered = 0,
    /// A member rejected it, and its group has no dead-letter topic.
    Discarded = 3,
    /// The broker gave up on it, and no dead letter keeps it.
    Dropped = 1,
    /// It was deleted from the log first.
    Expired = 2,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    pub accepted: u64,
    pub released: u64,
    pub rejected: u64,
    pub timed_out: u64,
    /// The locks that have expired in a group with order, also after their holder's connection has ended.
    pub ordered_locks_expired: u64,
    /// The locks of such a group that members have held through a change of leader.
    pub former_leaders_locks: u64,
    pub dead_lettered: u64,
    pub discarded: u64,
    pub dropped: u64,
    pub last_dropped: Offset,
    pub expired: u64,
}

impl Tally {
    pub(crate) fn count(&mut self, fate: Fate, offsets: &Offsets) {
        let records = len(offsets) as u64;
        match fate {
            Fate::DeadLettered => self.dead_lettered += records,
            Fate::Discarded => self.discarded += records,
            Fate::Dropped => {
                self.dropped += records;
                self.last_dropped = offsets.end.plus(-1);
            }
            Fate::Expired => self.expired += records,
        }
    }

    /// The records that ended without a member's consent or a letter.
    pub const fn lost(&self) -> u64 {
        self.dropped + self.expired
    }

    pub const fn add(&mut self, other: &Self) {
        self.accepted += other.accepted;
        self.released += other.released;
        self.rejected += other.rejected;
        self.timed_out += other.timed_out;
        self.ordered_locks_expired += other.ordered_locks_expired;
        self.former_leaders_locks += other.former_leaders_locks;
        self.dead_lettered += other.dead_lettered;
        self.discarded += other.discarded;
        self.dropped += other.dropped;
        self.expired += other.expired;
    }
}
