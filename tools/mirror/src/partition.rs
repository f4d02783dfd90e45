//! What a session knows about a source partition beyond one start of its copy: its goal, its losses, and
//! whether its tombstones have all arrived.

use std::ops::Range;

use loggos_protocol::ids::{Offset, Timestamp};

use crate::compare::Pair;
use crate::copier::PartitionCopy;
use crate::error::Trouble;
use crate::origin::Checked;
use crate::recreated::TopicIds;
use crate::topic::Copying;
use crate::writer::Identity;

#[derive(Debug, Default)]
pub struct Partition {
    /// The topics that all this is about.
    pub ids: TopicIds,
    /// Whether this mirror copies it, and not another.
    pub is_ours: bool,
    /// The ends of the copy and the source at the last pass.
    pub mirrored_to: Offset,
    pub source_end: Offset,
    /// With `once`: the source's end at the first pass.
    pub goal: Option<Checked>,
    /// Why the last pass could not start, trim or check it.
    pub trouble: Option<Trouble>,
    /// Why its copy stopped last, which holds until the next one makes progress.
    pub last_stop: Option<Trouble>,
    /// What only a new copy cures.
    pub other_writer: Option<Trouble>,
    /// What the last scan for missed deletions has found, or why it failed.
    pub missed: Option<Trouble>,
    pub lost: Option<Range<Offset>>,
    /// The copy's offsets before this one are padding.
    pub padded_to: Offset,
    pub checked: Option<Checked>,
    /// What `checked` becomes once the copy has got there.
    pending: Option<Checked>,
    pub is_scanning: bool,
}

impl Partition {
    pub fn of(ids: TopicIds) -> Self {
        Self { ids, ..Self::default() }
    }

    /// Notes what its copier has found.
    pub fn learn(&mut self, copy: &PartitionCopy) {
        self.mirrored_to = copy.acknowledged;
        self.last_stop = copy.trouble.clone().filter(|_| !copy.is_done());
        self.learn_losses(copy);
    }

    pub fn learn_losses(&mut self, copy: &PartitionCopy) {
        if matches!(copy.trouble, Some(Trouble::OtherWriter { .. })) {
            self.other_writer.clone_from(&copy.trouble);
        }
        if let Some(lost) = &copy.lost {
            self.lose(lost.clone());
        }
    }

    fn lose(&mut self, lost: Range<Offset>) {
        self.lost = Some(self.lost.as_ref().map_or(lost.start, |earlier| earlier.start)..lost.end);
    }

    /// Resumes at the target's end. `stored` is what the origin says was checked.
    pub fn resume(
        &mut self,
        pair: &Pair,
        copying: &Copying,
        identity: Option<Identity>,
        stored: Option<Checked>,
        now: Timestamp,
    ) -> PartitionCopy {
        let end = pair.in_target.end;
        let first = pair.in_source.start;
        let is_empty = end == Offset::ZERO;
        if is_empty {
            self.padded_to = first;
        } else if end < first && first > self.padded_to {
            self.lose(end..first);
        }
        let unread = is_empty.then_some(Checked { end, at: now });
        self.checked = copying.tombstone_ms.map(|_| unread.or(self.checked).or(stored).unwrap_or_default());
        PartitionCopy {
            target: pair.target.clone(),
            ids: copying.origin.ids.clone(),
            rules: copying.rules,
            identity: identity.filter(|_| !copying.rules.given_offsets),
            goal: self.goal.map(|goal| goal.end),
            position: end.max(first),
            acknowledged: end,
            source_end: pair.in_source.end,
            is_held: false,
            last_gap: end,
            lost: None,
            trouble: self.last_stop.clone(),
            stopped: None,
        }
    }

    fn has_missed(&self) -> bool {
        self.missed.as_ref().is_some_and(Trouble::is_lasting)
    }

    /// Whether, with `once`, it is open if the copy has missed a tombstone.
    pub fn awaits_check(&self) -> bool {
        !self.has_missed()
            && self.checked.zip(self.goal).is_some_and(|(checked, goal)| checked.end < goal.end)
    }

    /// Advances `checked` if no tombstone can have expired unread. Returns whether that takes a scan.
    pub fn needs_scan(
        &mut self,
        copy: &PartitionCopy,
        tombstone_ms: i64,
        seen: Checked,
        now: Timestamp,
    ) -> bool {
        let checked = *self.checked.get_or_insert_default();
        if self.is_scanning || self.has_missed() || (self.goal.is_some() && !self.awaits_check()) {
            return false;
        }
        if copy.acknowledged < self.pending.get_or_insert(seen).end {
            return false;
        }
        let may_have_missed = checked.may_have_missed(copy.last_gap, now, tombstone_ms);
        if !may_have_missed {
            self.checked = self.pending.take();
        }
        may_have_missed
    }

    pub fn scanned(&mut self, outcome: Result<(), Trouble>) {
        self.is_scanning = false;
        self.missed = None;
        match outcome {
            Ok(()) => self.checked = self.pending.take().or(self.checked),
            Err(trouble) => self.missed = Some(trouble),
        }
    }
}
