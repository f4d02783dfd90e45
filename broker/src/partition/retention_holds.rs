//! Limits how long retention keeps records for share groups (decision 0064). The same rule applies to local
//! segments and to objects in remote storage.
//!
//! A *hold* keeps the records from a group's first unfinished offset on. These start offsets are read from
//! the registry before each retention check. A *redrive* reopens finished records, and so can lower a start
//! offset after the read. All holds therefore extend down to the reopened offset for a while, which is safe
//! because it only keeps more records.

use loggos_protocol::ids::{GroupId, Offset};
use loggos_registry::{clock, lease::Moment};

use crate::planted::Bug;

/// Makes retention keep the records of one partition that a share group hasn't finished, within the limits
/// below.
#[derive(Clone, Debug)]
pub struct RetentionHold {
    pub group: GroupId,
    /// The group's first unfinished offset.
    pub start: Offset,
    /// How much longer (`max_ms`) and how many more bytes (`max_bytes`) than the topic's retention the
    /// group's records may be kept.
    pub max_ms: i64,
    pub max_bytes: u64,
    pub is_disk_filling: bool,
}

/// How long retention keeps records that were reopened for another delivery to a share group, whatever the
/// group's stored start offset says. Longer than a retention check takes from reading the groups' start
/// offsets to applying them.
const REOPENED_MS: i64 = 60_000;

/// The offsets from which retention must keep one partition's records, because share groups haven't finished
/// them.
#[derive(Default)]
pub(super) struct RetentionHolds {
    pub groups: Vec<RetentionHold>,
    /// The lowest offset of the finished records that were recently reopened for another delivery, and the
    /// time of the last reopening. The groups' start offsets may not reflect that yet.
    reopened: Option<(Offset, Moment)>,
}

impl RetentionHolds {
    /// A group's start offset `start`, lowered to cover any records that were reopened for delivery within
    /// `REOPENED_MS`.
    fn lowered(&self, start: Offset) -> Offset {
        let recent = self.reopened.filter(|(_, at)| clock::moment().since(*at) < REOPENED_MS);
        recent.map_or(start, |(offset, _)| offset.min(start))
    }

    /// Keeps the records from `start` on for `REOPENED_MS`. Called before those finished records are reopened
    /// for another delivery.
    pub fn extend(&mut self, start: Offset) {
        self.reopened = Some((self.lowered(start), clock::moment()));
    }

    /// The share groups that still need records before `due`, the offset up to which retention would delete.
    pub fn before(&self, due: Offset) -> Vec<RetentionHold> {
        let all =
            self.groups.iter().map(|hold| RetentionHold { start: self.lowered(hold.start), ..hold.clone() });
        all.filter(|hold| hold.start < due && !Bug::IgnoresHolds.is_planted()).collect()
    }
}
