//! Whether a copy fits on a broker's disk.

use crate::cluster::Disk;
use crate::draft::{Draft, Mode, Node};
use crate::plan::Cause;

pub const GIB: u64 = 1 << 30;
/// A disk above this is relieved, and an automatic repair stops here while a partition has enough copies.
const FULL_PERCENT: u64 = 80;
/// Only a repair fills a disk past this. The gap to [`FULL_PERCENT`] keeps a replica from moving back to the
/// disk that it has relieved.
const AMPLE_PERCENT: u64 = 75;
/// The most that a repair leaves free.
const RESERVE_PERCENT: u64 = 5;
/// Logs below this part of a disk don't matter to it.
const NEGLIGIBLE_PERCENT: u64 = 1;

/// What a copy would leave of a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Room {
    Ample,
    /// Only a repair or a command may use it.
    Tight,
}

impl Disk {
    /// Whether the disk is above the mark at which it is relieved, and new partitions avoid it.
    pub fn is_nearly_full(self) -> bool {
        self.excess_bytes() > 0
    }

    /// Whether the disk is well below the mark at which it is relieved.
    pub fn has_ample_room(self) -> bool {
        self.used_bytes() <= self.percent(AMPLE_PERCENT)
    }

    pub(crate) fn used_bytes(self) -> u64 {
        self.total_bytes.saturating_sub(self.available_bytes)
    }

    pub(crate) fn percent(self, percent: u64) -> u64 {
        self.total_bytes / 100 * percent
    }

    /// Whether logs of this size are so small that only other files can have filled the disk.
    pub(crate) fn is_negligible(self, log_bytes: u64) -> bool {
        log_bytes < self.percent(NEGLIGIBLE_PERCENT)
    }

    /// The bytes that must go for the disk not to count as full.
    pub(crate) fn excess_bytes(self) -> u64 {
        self.used_bytes().saturating_sub(self.percent(FULL_PERCENT))
    }
}

/// What `bytes` more would leave of the disk of `node`, after the copies in flight.
pub fn room(draft: &Draft<'_>, node: usize, bytes: u64) -> Result<Room, Cause> {
    let node = &draft.nodes[node];
    let Some(disk) = node.disk else {
        return if draft.mode == Mode::Command { Ok(Room::Ample) } else { Err(Cause::NoReport) };
    };

    let in_total = room_on(node, disk, bytes).ok_or(Cause::NoSpace)?;
    match node.room_per_disk {
        Some(room) if bytes > room.most => Err(Cause::NoSpace),
        Some(room) if bytes > room.least => Ok(Room::Tight),
        _ => Ok(in_total),
    }
}

/// Checks that a move which is no repair may copy `bytes` to `node`.
pub fn check_ample(draft: &Draft<'_>, node: usize, bytes: u64) -> Result<(), Cause> {
    if !is_within_quota(&draft.nodes[node], bytes) {
        return Err(Cause::NoSpace);
    }

    match room(draft, node, bytes)? {
        Room::Ample => Ok(()),
        Room::Tight if draft.mode == Mode::Command || are_all_full_of_other_files(draft, bytes) => Ok(()),
        Room::Tight => Err(Cause::NoSpace),
    }
}

/// A quota is only inferred, so a replica that is missing may exceed it as a last resort.
pub fn is_within_quota(node: &Node, bytes: u64) -> bool {
    let log_bytes = node.held.bytes.saturating_add(node.incoming_bytes).saturating_add(bytes);
    node.quota_bytes.is_none_or(|quota| log_bytes <= quota / 100 * AMPLE_PERCENT)
}

/// Whether no disk is a better place than another, and `bytes` more logs matter to none, as on a developer's
/// machine.
fn are_all_full_of_other_files(draft: &Draft<'_>, bytes: u64) -> bool {
    draft.nodes.iter().all(|node| {
        let log_bytes = node.load.bytes.saturating_add(bytes);
        node.disk.is_none_or(|disk| disk.is_nearly_full() && disk.is_negligible(log_bytes))
    })
}

/// The bytes that fit on `node` without making its disk one that must be relieved; `None` without a report.
pub fn room_for_repairs(node: &Node) -> Option<u64> {
    let disk = node.disk?;
    let below_mark = disk.percent(FULL_PERCENT).saturating_sub(used_after_copies(node, disk));

    // Negligible logs are not what fills a disk.
    let while_negligible = disk.percent(NEGLIGIBLE_PERCENT).saturating_sub(node.load.bytes);
    Some(below_mark.max(while_negligible))
}

fn used_after_copies(node: &Node, disk: Disk) -> u64 {
    // A late report may lack the replicas that have just arrived. Those that are leaving still take their
    // space, for as long as their moves last.
    disk.used_bytes().max(node.held.bytes).saturating_add(node.incoming_bytes)
}

fn room_on(node: &Node, disk: Disk, bytes: u64) -> Option<Room> {
    let used = used_after_copies(node, disk).saturating_add(bytes);

    // Negligible logs are never moved to relieve a disk, so they need no margin.
    let log_bytes = node.load.bytes.saturating_add(bytes);
    let ample_percent = if disk.is_negligible(log_bytes) { FULL_PERCENT } else { AMPLE_PERCENT };
    if used <= disk.percent(ample_percent) {
        return Some(Room::Ample);
    }
    (used.saturating_add(reserve(disk, log_bytes)) <= disk.total_bytes).then_some(Room::Tight)
}

/// The bytes that stay free for logs of `log_bytes` to grow. Small logs on a large disk, as on a developer's
/// machine, need less than a share of that disk.
fn reserve(disk: Disk, log_bytes: u64) -> u64 {
    disk.percent(RESERVE_PERCENT).min(log_bytes.max(GIB))
}

/// Whether the disk has so little left that the copies to it must stop.
pub fn is_running_out(node: &Node) -> bool {
    node.disk.is_some_and(|disk| disk.available_bytes < reserve(disk, node.held.bytes) / 2)
}

/// Whether `bytes` fit on `node` even if all brokers with a disk of its size share one file system.
pub fn fits_if_shared(draft: &Draft<'_>, node: usize, bytes: u64) -> bool {
    let target = &draft.nodes[node];
    let Some(disk) = target.disk else { return true };

    let may_share = |other: &&Node| {
        other.id != target.id && other.disk.is_some_and(|its| its.total_bytes == disk.total_bytes)
    };
    let in_flight = draft.nodes.iter().filter(may_share).map(|other| other.traffic.bytes());
    room_on(target, disk, in_flight.fold(bytes, u64::saturating_add)).is_some()
}
