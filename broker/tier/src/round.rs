//! A round makes a snapshot: the controller reads the registry, then each broker packs and reports the tails
//! that it leads. Here the reports become tails, and old snapshots are dropped. Pure.
//!
//! A partition's *head* points at its uploaded parts, and its *tail* is the records from there to the high
//! watermark. An exact snapshot has every record that was committed when the registry was read, and that
//! retention or an operator hasn't deleted since:
//!
//! - Leaders pack only after that read, and only once they know a high watermark that no earlier leader's
//!   exceeds.
//! - A report counts only if its leader epoch is at least the one that was read. A deposed leader's doesn't.
//! - A tail grows only by ranges that continue it. A report reuses ranges of the previous snapshot only as
//!   far as the leader has confirmed them against its log.
//! - Whatever falls short (no report, a gap, a leader's shortfall) is listed in `inexact`.

use std::collections::{BTreeMap, BTreeSet};

use loggos_protocol::ids::{BrokerId, LeaderEpoch, Offset, PartitionId, Timestamp, TopicId, TopicName};
use loggos_protocol::registry::record::PartitionState;
use serde::{Deserialize, Serialize};

use crate::pack::{PackRange, Tail};
use crate::pins::{self, Deletions};
use crate::snapshot::{
    self, Header, Inexact, Nodes, PartitionSnapshot, PinCause, Rest, Snapshot, Summary, TopicSnapshot,
};
use crate::{Head, decisions};

const HOUR_MS: i64 = 3_600_000;
/// The time of a pin until a round has a confirmed clock.
const UNDATED: Timestamp = Timestamp::new(i64::MAX);
const REWRITTEN: &str = "its compacted log was uploaded anew during the round";

pub type PartitionKey = (TopicId, PartitionId);

/// A tail as its leader reports it: what has changed since the previous snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LedTail {
    #[serde(with = "snapshot::topic_id_text")]
    pub topic_id: TopicId,
    pub partition: PartitionId,
    pub leader_epoch: LeaderEpoch,
    /// The leader's head; `None` if the previous snapshot has the same.
    pub head: Option<Head>,
    /// The previous tail's ranges stay up to this offset; `None` if the log doesn't continue that tail.
    pub reused_end: Option<Offset>,
    pub added: Vec<PackRange>,
    /// The leader epoch of the last batch in those ranges.
    pub last_epoch: LeaderEpoch,
    /// Why the ranges end before the high watermark.
    pub shortfall: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rest: Option<Rest>,
}

/// A broker's part of a round.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    pub tails: Vec<LedTail>,
    /// Why the broker reports no tails.
    pub obstacle: Option<String>,
    /// Where the report is, if it is too large for a node.
    pub stored: Option<PackRange>,
    /// Whether the obstacle is that the store has no room for packs.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_store_full: bool,
}

impl Report {
    pub fn encode(&self) -> Vec<u8> {
        snapshot::compress(&snapshot::to_json(self))
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        snapshot::from_compressed(bytes)
    }
}

/// The registry as a round has read it.
#[derive(Clone, Debug, Default)]
pub struct Draft {
    /// With a time, heads and leader epochs, but no tails. The epochs were read after the transactions, so a
    /// leader in one of them or a later one has every record of a committed transaction.
    pub snapshot: Snapshot,
    pub nodes: Nodes,
    /// The leaders of the tiered partitions.
    pub leaders: BTreeMap<PartitionKey, BrokerId>,
    /// Whether a broker waits for this round before it shuts down.
    pub is_for_shutdown: bool,
    /// Whether no other clock agrees with its time.
    pub is_unconfirmed: bool,
    /// Whether a broker waits for this round before it deletes records.
    pub is_for_deletion: bool,
    /// What was deleted since the previous snapshot.
    pub deletions: Deletions,
    /// The leader epochs that the partitions' last unclean elections have begun.
    pub unclean_epochs: BTreeMap<PartitionKey, LeaderEpoch>,
    /// Whether a broker has found no room for its packs.
    pub is_store_full: bool,
}

impl Draft {
    /// Adds `topic` with a partition for each of the `states`, which is `None` before a first election. The
    /// `heads` must be read before the transactions, and the `states` after them.
    pub fn add_topic(
        &mut self,
        name: TopicName,
        mut topic: TopicSnapshot,
        heads: &BTreeMap<PartitionKey, Head>,
        states: BTreeMap<PartitionId, Option<PartitionState>>,
    ) {
        for (id, state) in states {
            let key = (topic.id, id);
            if let Some(epoch) = state.as_ref().and_then(|state| state.unclean_epoch) {
                self.unclean_epochs.insert(key, epoch);
            }

            let (leader, leader_epoch) =
                state.map_or((BrokerId::NONE, LeaderEpoch::NONE), |state| (state.leader, state.leader_epoch));
            let head = match heads.get(&key) {
                Some(head) if topic.is_tiered => *head,
                _ => Head::default(),
            };

            topic.partitions.insert(id, PartitionSnapshot { leader_epoch, head, tail: Tail::empty(&head) });
            if topic.is_tiered && leader != BrokerId::NONE {
                self.leaders.insert(key, leader);
            }
        }
        self.snapshot.topics.insert(name, topic);
    }

    /// Leaves out the topics that were deleted during the round, after a snapshot of their own, and before
    /// all their leaders could report. This snapshot would take the place of that exact one.
    pub fn remove_deleted(
        &mut self,
        reports: &BTreeMap<BrokerId, Report>,
        is_deleted: impl Fn(&TopicName, TopicId) -> bool,
    ) {
        let tails = reports.values().flat_map(|report| &report.tails);
        let reported: BTreeSet<PartitionKey> = tails.map(|led| (led.topic_id, led.partition)).collect();
        let is_reported =
            |topic: &TopicSnapshot| topic.partitions.keys().all(|id| reported.contains(&(topic.id, *id)));

        self.snapshot.topics.retain(|name, topic| is_reported(topic) || !is_deleted(name, topic.id));
        self.remove_nodes_of_absent_topics();
    }

    /// Removes the nodes of the topics that the snapshot lacks.
    pub(crate) fn remove_nodes_of_absent_topics(&mut self) {
        self.nodes.retain(|path, _| {
            let below =
                path.strip_prefix("/brokers/topics/").or_else(|| path.strip_prefix("/config/topics/"));
            let name = below.and_then(|below| below.split('/').next());
            name.is_none_or(|name| self.snapshot.topics.contains_key(&TopicName::new(name)))
        });
    }

    /// Adds the leaders' `reports`, and the producers that are new in the `transactions` read after those.
    pub fn complete(
        &mut self,
        previous: &Snapshot,
        reports: &BTreeMap<BrokerId, Report>,
        transactions: &Nodes,
    ) {
        self.snapshot.later_producers = decisions::later_producers(&self.nodes, transactions);
        self.add_tails(previous, reports);
    }

    /// Gives each tiered partition its tail, or the reason why that is short.
    pub fn add_tails(&mut self, previous: &Snapshot, reports: &BTreeMap<BrokerId, Report>) {
        let before = previous.by_key();
        let has_transactions = decisions::has_ids(&self.nodes) || !self.snapshot.later_producers.is_empty();

        // Of several reports for a partition, the map keeps the last: that of the greatest leader epoch.
        let mut tails: Vec<_> = reports.values().flat_map(|report| &report.tails).collect();
        tails.sort_by_key(|led| led.leader_epoch);
        let latest: BTreeMap<_, _> =
            tails.into_iter().map(|led| ((led.topic_id, led.partition), led)).collect();

        let unreported = |key: &PartitionKey| match self.leaders.get(key).map(|id| (id, reports.get(id))) {
            None => "it has no leader".to_owned(),
            Some((id, None)) => format!("its leader, broker {id}, is down, too old or too slow"),
            Some((id, Some(report))) => {
                format!(
                    "broker {id}: {}",
                    report.obstacle.as_deref().unwrap_or("it doesn't serve as the leader")
                )
            }
        };

        for (name, topic) in self.snapshot.topics.iter_mut().filter(|(_, topic)| topic.is_tiered) {
            for (id, partition) in &mut topic.partitions {
                let key = (topic.id, *id);
                let before = before.get(&key).copied();
                let led = latest.get(&key).filter(|led| partition.accepts(led, before));
                let reason = match led {
                    Some(led) => partition.follow(led, before),
                    None => {
                        partition.carry_over(before);
                        Some(unreported(&key))
                    }
                };

                // A rewritten tail is whole, unless a restore truncates it for a transaction.
                let whole = Rest { end: partition.tail.end, has_transactions };
                let rest = if reason.as_deref() == Some(REWRITTEN) {
                    Some(whole)
                } else {
                    led.and_then(|led| led.rest)
                };
                if let Some(reason) = reason {
                    self.snapshot.inexact.push(Inexact {
                        partition: Some((name.clone(), *id)),
                        reason,
                        rest,
                    });
                }
            }
        }

        self.is_store_full = reports.values().any(|report| report.is_store_full);
        self.deletions.compare(previous, &self.snapshot, |old| {
            let unclean_epoch = |id: &PartitionId| self.unclean_epochs.get(&(old.id, *id)).copied();
            old.partitions.iter().any(|(id, partition)| unclean_epoch(id) > Some(partition.leader_epoch))
        });
    }

    /// Gives the snapshot the header that follows `newest`, except for its token. Returns whether it is worth
    /// writing: it differs from one of the newest snapshots, or drops one that differs.
    pub fn number_after(&mut self, newest: &Header, secret_id: Option<String>, keeping: Keeping) -> bool {
        let mut nodes = crc32fast::Hasher::new();
        for (path, data) in &self.nodes {
            for field in [path.as_bytes(), b"\0", data.as_slice()] {
                nodes.update(field);
            }
        }
        let rest = crc32fast::hash(&snapshot::to_json(&(
            &self.snapshot,
            &secret_id,
            newest.generation,
            newest.owner,
        )));

        let mut summary = Summary {
            pin: None,
            number: newest.number + 1,
            time: self.snapshot.header.time,
            is_exact: self.snapshot.is_exact(),
            is_sealed: secret_id.is_some(),
            digest: (u64::from(nodes.finalize()) << 32) | u64::from(rest),
        };

        let pin_time = if self.is_unconfirmed { UNDATED } else { summary.time };
        if self.is_for_shutdown {
            summary.add_pin(PinCause::Shutdown, pin_time, 0);
        }

        if self.is_for_deletion {
            summary.add_pin(PinCause::RecordDeletion, pin_time, 0);
        }

        let mut header = Header { number: summary.number, time: summary.time, secret_id, ..newest.clone() };
        // A restore may have taken long, or run on a machine with a wrong clock.
        let follows_claim = newest.claims.last() == Some(&newest.number);
        for pin in header.kept.iter_mut().flat_map(|old| &mut old.pin) {
            if follows_claim || pin.time == UNDATED {
                pin.time = pin_time;
            }
        }

        self.deletions.pin(&mut header, pin_time);
        header.kept.push(summary);

        let kept = keeping.apply(&header.kept, self.is_store_full);
        let is_due = newest.kept.is_empty()
            || newest.kept.iter().rev().enumerate().any(|(age, old)| {
                old.digest != summary.digest && (age < keeping.newest || !kept.contains(old))
            });

        header.deleted_topics.retain(|_, number| kept.iter().any(|summary| summary.number == *number));
        self.snapshot.header = Header { kept, ..header };
        is_due
    }
}

impl PartitionSnapshot {
    /// Whether a report counts. A deposed leader's doesn't. Nor does that of a leader who was elected during
    /// the round and lacks the previous tail: the next round reads whether its election was unclean, and then
    /// pins this snapshot, which must still have that tail.
    fn accepts(&self, led: &LedTail, before: Option<&Self>) -> bool {
        let drops_tail =
            led.reused_end.is_none() && before.is_some_and(|before| !before.tail.packs.is_empty());
        led.leader_epoch == self.leader_epoch || (led.leader_epoch > self.leader_epoch && !drops_tail)
    }

    /// Takes the tail that a leader has reported; returns why it is inexact.
    fn follow(&mut self, led: &LedTail, before: Option<&Self>) -> Option<String> {
        let later = led.head.or(before.map(|before| before.head)).unwrap_or_default();
        // The log start has passed the head that the round read, so no tail could continue that head.
        if later.start > self.head.end {
            let Head { deleted_end, deleted_after, .. } = later;
            self.head = Head { deleted_end, deleted_after, ..self.head.emptied(later.start) };
        }

        let head = self.head;
        let before = before.zip(led.reused_end);
        let reused = before
            .into_iter()
            .flat_map(|(before, end)| before.tail.packs.iter().filter(move |range| range.end <= end));

        self.leader_epoch = led.leader_epoch;
        self.tail = Tail::empty(&head);
        if later.end > head.end {
            self.tail.parts = Some(later);
            self.tail.end = later.end;
        }
        let is_whole = self.extend(reused.chain(&led.added), led.last_epoch);
        self.tail.previous_end =
            before.map_or(head.end, |(before, _)| before.tail.end.clamp(head.end, self.tail.end));

        // The cleaner may have removed a record in favour of one that a restore truncates.
        let is_rewritten =
            self.tail.parts.is_some() && later.start < head.end && later.written != head.written;
        let reason = if !is_whole {
            Some("its packs have a gap")
        } else if is_rewritten {
            Some(REWRITTEN)
        } else {
            None
        };
        led.shortfall.clone().or(reason.map(str::to_owned))
    }

    /// Keeps what the previous snapshot had, unless a later leader has written the head's end.
    fn carry_over(&mut self, before: Option<&Self>) {
        self.tail = Tail::empty(&self.head);
        if let Some(before) = before
            && self.head.last_epoch <= before.tail.last_epoch
        {
            self.extend(before.tail.packs.iter(), before.tail.last_epoch);
            self.tail.previous_end = self.tail.end;
        }
    }

    /// Appends ranges to the tail as far as they continue it; returns whether all do.
    fn extend<'a>(&mut self, ranges: impl Iterator<Item = &'a PackRange>, last_epoch: LeaderEpoch) -> bool {
        for range in ranges {
            if range.start > self.tail.end {
                return false;
            }
            if range.end > self.tail.end {
                self.tail.packs.push(*range);
                self.tail.end = range.end;
                self.tail.last_epoch = last_epoch;
            }
        }
        true
    }
}

/// Which snapshots are kept.
#[derive(Clone, Copy, Debug)]
pub struct Keeping {
    /// So many of the newest, at least one.
    pub newest: usize,
    /// For so many hours the pinned ones, and the first of each hour, an exact one if there is any.
    pub hours: u32,
}

impl Keeping {
    /// Selects among snapshots, the oldest first. A sealed one drops those that have credentials
    /// in the clear, except for the newest exact one and those of an earlier owner.
    ///
    /// Garbage collection deletes what is left out, but only once the snapshot whose header has this list is
    /// the catalog's newest. Whatever the settings are, the newest snapshot and the newest exact one stay, so
    /// no run of inexact rounds takes away the last exact restore. Ages count back from the newest snapshot,
    /// and a round without a confirmed clock passes `u32::MAX` hours, so that nothing expires by age.
    ///
    /// Only in a full store does the newest exact snapshot expire like the others. No round can be exact
    /// there, so that snapshot would keep deleted records, and the store full, for ever. The later ones have
    /// all its records that nobody has deleted.
    pub fn apply(self, all: &[Summary], is_store_full: bool) -> Vec<Summary> {
        let Some(last) = all.last() else { return Vec::new() };
        let is_inherited = |summary: &Summary| summary.pin.is_some_and(|pin| pin.cause == PinCause::Restore);
        let eligible = || all.iter().filter(|one| one.is_sealed || !last.is_sealed || is_inherited(one));

        let mut hourly = BTreeMap::new();
        for summary in eligible() {
            let first = hourly.entry(summary.time.raw().div_euclid(HOUR_MS)).or_insert(summary);
            if summary.is_exact && !first.is_exact {
                *first = summary;
            }
        }

        let is_within = |time: Timestamp, hours: u32| {
            last.time.raw().saturating_sub(time.raw()).max(0) < i64::from(hours) * HOUR_MS
        };
        let is_recent = |summary: &&Summary| is_within(summary.time, self.hours);
        let pinned = eligible().filter(|summary| {
            summary.pin.is_some_and(|pin| is_within(pin.time, self.hours.max(pin.hours_min)))
        });

        let newest = eligible().rev().take(self.newest.max(1));
        let newest_exact =
            all.iter().rfind(|one| one.is_exact).filter(|one| !is_store_full || is_recent(one));
        let kept = hourly.into_values().filter(is_recent).chain(newest).chain(newest_exact);
        let kept: BTreeMap<_, _> =
            kept.chain(pins::select(pinned)).map(|summary| (summary.number, *summary)).collect();
        kept.into_values().collect()
    }
}

#[cfg(test)]
mod tests {

    use std::sync::Arc;

    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::History;
    use crate::history::tests::{batch, builder, upload};
    use crate::pack::{PackName, Packer};
    use crate::pins::PINS_MAX;
    use crate::store_sim::MemoryStore;

    const LEADER: BrokerId = BrokerId::new(1);
    const KEEPING: Keeping = Keeping { newest: 3, hours: 24 };

    fn batches(start: Offset, end: Offset) -> Vec<u8> {
        (start.raw()..end.raw()).flat_map(|at| batch(Offset::new(at))).collect()
    }

    fn draft_of((id, partition): PartitionKey, head: Head) -> Draft {
        let state = PartitionSnapshot { leader_epoch: LeaderEpoch::new(2), head, tail: Tail::empty(&head) };
        let topic = TopicSnapshot {
            id,
            is_tiered: true,
            partitions: [(partition, state)].into(),
            ..TopicSnapshot::default()
        };
        let snapshot = Snapshot { topics: [("t".into(), topic)].into(), ..Snapshot::default() };
        Draft { snapshot, leaders: [((id, partition), LEADER)].into(), ..Draft::default() }
    }

    #[test]
    fn a_tail_has_every_record_once_in_a_bounded_number_of_ranges() {
        for seed in 0..12 {
            let mut random = StdRng::seed_from_u64(seed);
            let store = Arc::new(MemoryStore::default());
            let mut builder = builder();
            let key = (builder.topic_id, builder.partition);
            let history = History::new(store.clone());
            let mut previous = Snapshot::default();
            let mut end = Offset::ZERO;
            for number in 1..80 {
                let mut draft = draft_of(key, builder.head);
                end = end.plus(random.random_range(0..4));
                if builder.head.end < end && random.random_ratio(1, 5 + 5 * seed as u32) {
                    let waiting = end.raw() - builder.head.end.raw();
                    upload(&mut builder, &store, random.random_range(1..=waiting));
                }
                if random.random_ratio(1, 40) {
                    builder.head = builder.head.starting_at(builder.head.end);
                }
                let before =
                    previous.by_key().get(&key).map(|before| before.tail.clone()).unwrap_or_default();
                let new = batches(before.reusable_end(builder.head.end, 0), end).len();
                let first = before.reusable_end(builder.head.end, new as u64);
                let mut packer = Packer::new(store.as_ref(), PackName { number, broker: LEADER, random: 0 });
                let added = (first < end).then(|| packer.push(&batches(first, end), first..end).unwrap());
                packer.flush().unwrap();
                // A deposed leader's report is as good as none.
                let is_current = !random.random_ratio(1, 10);
                let led = LedTail {
                    topic_id: key.0,
                    partition: key.1,
                    leader_epoch: LeaderEpoch::new(1 + i32::from(is_current)),
                    head: Some(builder.head),
                    reused_end: Some(first),
                    added: added.into_iter().collect(),
                    last_epoch: LeaderEpoch::new(i32::MAX),
                    shortfall: None,
                    rest: None,
                };
                let report =
                    Report::decode(&Report { tails: vec![led], ..Report::default() }.encode()).unwrap();
                draft.add_tails(&previous, &[(LEADER, report)].into());
                previous = draft.snapshot;
                let PartitionSnapshot { head, tail, .. } = previous.by_key()[&key];
                let read = Vec::from_iter(
                    tail.read(head, &history).unwrap().0.iter().flat_map(|batch| batch.to_bytes()),
                );
                assert_eq!(read, batches(head.end, tail.end), "seed {seed}");
                assert_eq!(previous.inexact.is_empty(), is_current, "seed {seed}");
                assert!(tail.end == end || !is_current, "seed {seed}");
                assert!(
                    (head.end..=tail.end).contains(&tail.previous_end) && tail.packs.len() < 16,
                    "seed {seed}"
                );
            }
        }
    }

    #[test]
    fn a_corrupt_pack_is_never_read() {
        let store = Arc::new(MemoryStore::default());
        let head = Head::default();
        let mut packer = Packer::new(store.as_ref(), PackName { number: 1, broker: LEADER, random: 0 });
        let end = Offset::new(2);
        let tail = Tail {
            packs: vec![packer.push(&batches(head.end, end), head.end..end).unwrap()],
            end,
            ..Tail::default()
        };
        packer.flush().unwrap();
        let (name, intact) = store.objects.lock().pop_first().unwrap();
        assert_eq!(PackName::parse(&name), Some(tail.packs[0].pack));
        for at in 0..intact.len() {
            let mut flipped = intact.to_vec();
            flipped[at] ^= 1 << (at % 8);
            store.objects.lock().insert(name.clone(), flipped.into());
            let (batches, losses) = tail.read(&head, &History::new(store.clone())).unwrap();
            assert!(batches.iter().all(|batch| batch.header.record_count == 0), "byte {at}");
            assert_eq!(losses[0].offsets, head.end..end);
        }
    }

    #[test]
    fn it_keeps_the_newest_one_per_hour_and_the_last_exact_one() {
        let mut random = StdRng::seed_from_u64(1);
        let mut kept = Vec::new();
        let mut last_exact = None;
        for minute in 0..4000 {
            let is_exact = minute < 2000 && random.random_bool(0.7);
            let time = Timestamp::new(minute as i64 * 60_000);
            kept.push(Summary { number: minute, time, is_exact, ..Summary::default() });
            last_exact = if is_exact { Some(minute) } else { last_exact };
            kept = KEEPING.apply(&kept, false);
            let numbers: Vec<_> = kept.iter().map(|summary| summary.number).collect();
            assert!((minute.saturating_sub(2)..=minute).chain(last_exact).all(|one| numbers.contains(&one)));
            assert!(
                (minute.saturating_sub(23 * 60) / 60..=minute / 60)
                    .all(|hour| numbers.iter().any(|one| one / 60 == hour))
            );
            assert!(numbers.iter().all(|one| minute - one < 24 * 60 || Some(*one) == last_exact));
            assert!(numbers.len() <= 29);
        }
    }

    #[test]
    fn a_flood_of_pins_is_bounded_and_displaces_none_of_another_cause() {
        let mut kept = Vec::new();
        for number in 0..300 {
            let mut next = Summary { number, time: Timestamp::new(number as i64), ..Summary::default() };
            next.add_pin(
                if number == 7 { PinCause::TopicDeletion } else { PinCause::RecordDeletion },
                next.time,
                0,
            );
            kept = KEEPING.apply(&[kept, vec![next]].concat(), false);
        }
        assert!(kept.len() <= PINS_MAX + 4 && kept.iter().any(|one| one.number == 7));
    }

    #[test]
    fn deleting_many_small_topics_leaves_the_pin_of_a_large_one() {
        let mut previous = Snapshot::default();
        let partition = PartitionId::new(0);
        for number in 1..=200 {
            let head = Head { end: Offset::new(if number == 2 { 1000 } else { 1 }), ..Head::default() };
            let mut draft = draft_of((TopicId::from_bytes([number; 16]), partition), head);
            draft.snapshot.header.time = Timestamp::new(number.into());
            draft.add_tails(&previous, &BTreeMap::new());
            draft.number_after(&previous.header, None, KEEPING);
            previous = draft.snapshot;
        }
        let is_kept = |number| previous.header.kept.iter().any(|one| one.number == number);
        assert!(is_kept(2) && (150..=200).all(is_kept) && previous.header.kept.len() <= PINS_MAX + 4);
    }

    #[test]
    fn a_pin_lasts_from_the_first_round_with_a_confirmed_clock() {
        let mut newest = Header::default();
        for hour in [0, 100, 101, 102, 123, 124] {
            let mut draft =
                Draft { is_for_shutdown: hour == 0, is_unconfirmed: hour == 0, ..Draft::default() };
            draft.snapshot.header.time = Timestamp::new(hour * HOUR_MS);
            draft.number_after(&newest, None, KEEPING);
            newest = draft.snapshot.header;
            assert_eq!(newest.kept[0].number == 1, hour < 124, "hour {hour}");
        }
    }

    #[test]
    fn a_sealed_snapshot_drops_those_in_the_clear_unless_only_they_are_exact() {
        let summary =
            |number, is_sealed, is_exact| Summary { number, is_sealed, is_exact, ..Summary::default() };
        let all = [
            summary(1, false, true),
            summary(2, false, true),
            summary(3, true, false),
            summary(4, true, true),
        ];
        assert_eq!(KEEPING.apply(&all[..3], false), all[1..3]);
        assert_eq!(KEEPING.apply(&all, false), all[2..]);
    }

    #[test]
    fn an_idle_cluster_writes_snapshots_only_to_drop_those_from_before_its_last_change() {
        let mut newest = Header::default();
        let mut written = Vec::new();
        for minute in 0..3000 {
            let mut draft =
                Draft { nodes: [("/a".to_owned(), vec![u8::from(minute > 0)])].into(), ..Draft::default() };
            draft.snapshot.header.time = Timestamp::new(minute * 60_000);
            if draft.number_after(&newest, None, KEEPING) {
                newest = draft.snapshot.header;
                written.push(minute);
            }
        }
        assert_eq!(written, [0, 1, 2, 3, 24 * 60]);
    }
}
