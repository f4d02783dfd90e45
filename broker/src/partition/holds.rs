//! How far retention waits for share groups (decision 0064). The same rule serves segments and parts.
//!
//! A *hold* keeps the records from a group's first unfinished offset on. Those starts are read from the
//! registry before each retention check. A *redrive* reopens finished records, and so can lower a start after
//! it was read. All holds therefore reach down to the reopened offset for a while, which only keeps more.

use loggos_protocol::ids::{GroupId, Offset};
use loggos_registry::{clock, lease::Moment};

use crate::planted::Bug;

/// A group's hold on the records of one partition.
#[derive(Clone, Debug)]
pub struct Hold {
    pub group: GroupId,
    /// The group's first unfinished offset.
    pub start: Offset,
    /// How much more than the topic's retention the hold may keep.
    pub max_ms: i64,
    pub max_bytes: u64,
    pub is_disk_filling: bool,
}

/// Longer than a retention check takes from reading the starts to applying them.
const REOPENED_MS: i64 = 60_000;

#[derive(Default)]
pub(super) struct Holds {
    pub groups: Vec<Hold>,
    /// The lowest offset of the latest redrives, which the starts may lack, and when the last was.
    reopened: Option<(Offset, Moment)>,
}

impl Holds {
    /// `start`, or a lower offset that was just reopened.
    fn lowered(&self, start: Offset) -> Offset {
        let recent = self.reopened.filter(|(_, at)| clock::moment().since(*at) < REOPENED_MS);
        recent.map_or(start, |(offset, _)| offset.min(start))
    }

    /// Extends the holds to records that are about to be reopened.
    pub fn extend(&mut self, start: Offset) {
        self.reopened = Some((self.lowered(start), clock::moment()));
    }

    /// The holds on records before `due`.
    pub fn before(&self, due: Offset) -> Vec<Hold> {
        let all = self.groups.iter().map(|hold| Hold { start: self.lowered(hold.start), ..hold.clone() });
        all.filter(|hold| hold.start < due && !Bug::IgnoresHolds.is_planted()).collect()
    }
}
