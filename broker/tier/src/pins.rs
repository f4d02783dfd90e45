//! A *pin* keeps a snapshot for the undo of a deletion. Here a round finds what was deleted since the
//! previous snapshot, pins the snapshots that still have it, and selects among too many pins. Pure.

use std::collections::{BTreeMap, BTreeSet};

use loggos_protocol::ids::{Timestamp, TopicName};

use crate::snapshot::{Header, Pin, PinCause, Snapshot, Summary, TopicSnapshot, Weight};

/// Kafka Streams purges the topics with this suffix all the time.
pub const REPARTITION: &str = "-repartition";
/// The pinned snapshots of each cause. The catalog and the collector's memory grow with them.
pub const PINS_MAX: usize = 100;
/// So many of the newest pins of each cause always stay.
const NEWEST_PINS: usize = PINS_MAX / 2;
/// So many of the older pins stay for the age of their topics, and the others for their size.
const LONGEST_LIVED_PINS: usize = PINS_MAX / 4;
/// A deletion of records shows at most about so many snapshots after the one that its broker has had pinned.
const DELETION_ROUNDS: u64 = 3;
/// The bytes of [`Header::deleted_topics`], which must fit the catalog's node.
const NAMES_BYTES_MAX: usize = 256 << 10;
/// The bytes of an entry of that list beside its name.
const ENTRY_BYTES: usize = 16;

impl Weight {
    /// What a deletion of `offsets` in `topic` weighs at `time`.
    fn of(topic: &TopicSnapshot, offsets: i64, time: Timestamp) -> Self {
        let age_ms = topic.created.map_or(0, |created| time.raw().saturating_sub(created.raw()).max(0));
        Self { offsets, age_ms }
    }

    /// Adds a deletion to those of the same round.
    fn add_to(self, sum: &mut Option<Self>) {
        let sum = sum.get_or_insert_default();
        sum.offsets = sum.offsets.saturating_add(self.offsets);
        sum.age_ms = sum.age_ms.max(self.age_ms);
    }
}

/// What an operator has deleted between two snapshots. Retention that goes on as before doesn't count.
#[derive(Clone, Debug, Default)]
pub struct Deletions {
    /// The topics that are gone, or no longer tiered.
    topics: Option<Weight>,
    /// The names of those that are gone.
    names: Vec<TopicName>,
    /// What DeleteRecords, changes of retention and unclean elections may have taken.
    records: Option<Weight>,
    /// The snapshots that leaders have named as the undo of their DeleteRecords.
    named: BTreeSet<u64>,
    /// Whether the earlier snapshot is lost, so that anything may have been deleted.
    pub is_unknown: bool,
}

impl Deletions {
    /// Adds the differences of two snapshots. `is_unclean` tells whether a topic of the earlier one has had
    /// an unclean election since.
    pub(crate) fn compare(
        &mut self,
        before: &Snapshot,
        after: &Snapshot,
        is_unclean: impl Fn(&TopicSnapshot) -> bool,
    ) {
        let time = after.header.time;
        for (name, old) in before.topics.iter().filter(|(_, old)| old.is_tiered) {
            let lengths = old.partitions.values().map(|one| one.tail.end.raw() - one.head.start.raw());
            let whole = Weight::of(old, lengths.fold(0, i64::saturating_add), time);

            let Some(new) = after.topics.get(name).filter(|new| new.id == old.id) else {
                self.names.push(name.clone());
                whole.add_to(&mut self.topics);
                continue;
            };

            if !new.is_tiered {
                whole.add_to(&mut self.topics);
            } else if old.retention != new.retention || is_unclean(old) {
                whole.add_to(&mut self.records);
            } else if !name.as_str().ends_with(REPARTITION) {
                for (before, after) in old.partitions.values().zip(new.partitions.values()) {
                    if let Some(end) = after.head.deleted_end.filter(|end| *end > before.head.start) {
                        Weight::of(old, end.raw() - before.head.start.raw(), time).add_to(&mut self.records);
                        self.named.extend(after.head.deleted_after.map(|snapshot| snapshot.number));
                    }
                }
            }
        }
    }

    /// Pins the snapshots of `header` that precede these deletions.
    pub(crate) fn pin(&self, header: &mut Header, time: Timestamp) {
        if let Some(weight) = self.records {
            pin_records(&mut header.kept, &self.named, weight, time);
        }

        // The previous snapshot is the last that has the deleted topics.
        let Some(last) = header.kept.last_mut() else { return };
        if self.is_unknown || self.topics.is_some() {
            last.add_pin(PinCause::TopicDeletion, time, 0);
        }

        if let Some(weight) = self.topics
            && let Some(pin) = &mut last.pin
        {
            let is_recorded = record_names(&mut header.deleted_topics, &self.names, last.number);
            pin.offsets = weight.offsets;
            pin.age_ms = is_recorded.then_some(weight.age_ms);
        }
    }
}

/// Pins the last snapshot, which still has the records, the newest exact one, whose transactions are
/// whole, and the `named` ones.
fn pin_records(kept: &mut [Summary], named: &BTreeSet<u64>, weight: Weight, time: Timestamp) {
    let Some(last) = kept.last().map(|last| last.number) else { return };
    let newest_exact = kept.iter().rfind(|one| one.is_exact).map(|one| one.number);

    for summary in kept {
        let is_pinned =
            summary.number == last || Some(summary.number) == newest_exact || named.contains(&summary.number);
        if is_pinned {
            summary.add_pin(PinCause::RecordDeletion, time, 0);
        }

        // The undo that the client was told may name one of the recent pins, so those get the weight too.
        if let Some(known) = summary.pin.as_mut().and_then(|pin| pin.records.as_mut())
            && (is_pinned || summary.number + DELETION_ROUNDS > last)
        {
            known.offsets = known.offsets.max(weight.offsets);
            known.age_ms = known.age_ms.max(weight.age_ms);
        }
    }
}

/// Notes that snapshot `number` is that of the last deletion of these `names`; returns whether they fit. They
/// get at most half of the free room, so that later deletions fit too.
fn record_names(recorded: &mut BTreeMap<TopicName, u64>, names: &[TopicName], number: u64) -> bool {
    let bytes = |name: &TopicName| name.as_str().len() + ENTRY_BYTES;
    for name in names {
        recorded.remove(name);
    }

    let free = NAMES_BYTES_MAX.saturating_sub(recorded.keys().map(bytes).sum());
    let fits = names.iter().map(bytes).sum::<usize>() <= free / 2;
    if fits {
        recorded.extend(names.iter().map(|name| (name.clone(), number)));
    }
    fits
}

impl Header {
    /// Whether `summary`, the last kept snapshot with a deleted topic of this `name`, is that of its
    /// deletion. Otherwise that snapshot was dropped, and this older one lacks records.
    pub fn is_of_deletion(&self, summary: &Summary, name: &TopicName) -> bool {
        // No round has noticed the deletion yet.
        let is_newest = self.kept.last().is_some_and(|last| last.number == summary.number);
        let is_unrecorded =
            summary.pin.is_some_and(|pin| pin.cause >= PinCause::TopicDeletion && pin.age_ms.is_none());

        match self.deleted_topics.get(name) {
            _ if is_newest => true,
            Some(&number) if number >= summary.number => number == summary.number,
            _ => is_unrecorded,
        }
    }
}

impl Pin {
    /// The causes among whose pins this one counts, each with its weight there. So a flood of deleted topics
    /// doesn't displace a snapshot that also precedes a deletion of records.
    fn causes(self) -> BTreeMap<PinCause, Weight> {
        let own = Weight { offsets: self.offsets, age_ms: self.age_ms.unwrap_or(0) };
        let of_records = self.records.map(|weight| (PinCause::RecordDeletion, weight));
        [(self.cause, own)].into_iter().chain(of_records).collect()
    }
}

/// Those of the `pinned` snapshots that stay. They are given with the oldest first.
pub(crate) fn select<'a>(pinned: impl Iterator<Item = &'a Summary>) -> Vec<&'a Summary> {
    let mut by_cause = BTreeMap::<_, Vec<_>>::new();
    for summary in pinned {
        for (cause, weight) in summary.pin.into_iter().flat_map(Pin::causes) {
            by_cause.entry(cause).or_default().push((summary, weight));
        }
    }

    for (_, pins) in by_cause.iter_mut().filter(|(cause, _)| **cause != PinCause::Restore) {
        while pins.len() > PINS_MAX
            && let Some(at) = least_needed(&pins[..pins.len() - NEWEST_PINS])
        {
            pins.remove(at);
        }
    }
    by_cause.into_values().flatten().map(|(summary, _)| summary).collect()
}

/// The index of the pin with the fewest offsets, apart from the longest-lived. Among equals it is the one
/// closest in time to its predecessor.
fn least_needed(pins: &[(&Summary, Weight)]) -> Option<usize> {
    let mut longest_lived = Vec::from_iter((0..pins.len()).filter(|at| pins[*at].1.age_ms > 0));
    longest_lived.sort_by_key(|at| std::cmp::Reverse(pins[*at].1.age_ms));
    longest_lived.truncate(LONGEST_LIVED_PINS);

    (0..pins.len()).filter(|at| !longest_lived.contains(at)).min_by_key(|at| {
        let (summary, weight) = pins[*at];
        let gap = at.checked_sub(1).map(|before| summary.time.raw().abs_diff(pins[before].0.time.raw()));
        (weight.offsets, gap.unwrap_or(u64::MAX))
    })
}

#[cfg(test)]
mod tests;
