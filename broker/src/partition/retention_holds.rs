//! Limits how long retention keeps records for share groups (decision 0064). The same rule applies to local
//! segments and to parts in remote storage.
//!
//! A *hold* keeps the records from a group's first unfinished offset on. These start offsets are read from
//! the registry before each retention check. A *redrive* reopens finished records, and so can lower a start
//! offset after the read. All holds therefore extend down to the reopened offset for a while, which is safe
//! because it only keeps more records.

use loggos_protocol::ids::{GroupId, Offset};
use loggos_registry::{clock, lease::Moment};

use crate::planted::Bug;

/// A share group's hold, which keeps one partition's unfinished records from retention.
#[derive(Clone, Debug)]
pub struct RetentionHold {
    pub group: GroupId,
    /// The group's first unfinished offset.
    pub start: Offset,
    /// How much more than the topic's retention the hold may keep.
    pub max_ms: i64,
    pub max_bytes: u64,
    pub is_disk_filling: bool,
}

/// How long the holds cover a reopened offset: longer than a retention check takes from reading the groups'
/// start offsets to applying them.
const REOPENED_MS: i64 = 60_000;

/// The retention holds of all share groups on one partition.
#[derive(Default)]
pub(super) struct RetentionHolds {
    pub groups: Vec<RetentionHold>,
    /// The lowest offset that recent redrives reopened, which the groups' start offsets may not reflect yet,
    /// and the time of the last redrive.
    reopened: Option<(Offset, Moment)>,
}

impl RetentionHolds {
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
    pub fn before(&self, due: Offset) -> Vec<RetentionHold> {
        let all =
            self.groups.iter().map(|hold| RetentionHold { start: self.lowered(hold.start), ..hold.clone() });
        all.filter(|hold| hold.start < due && !Bug::IgnoresHolds.is_planted()).collect()
    }
}
