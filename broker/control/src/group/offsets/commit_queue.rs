//! The queue of offset commits. It hands them out in rounds: batches of bounded size that are each one
//! registry write, and have only the latest offset of each partition. Pure.
//!
//! A commit completes once: when all its offsets, or later offsets that replaced them, are durable, or when
//! one offset fails. Each queued offset refers to the group's offset cache that accepted it. A reloaded group
//! has a new cache, so a commit from before the reload is never mistaken for a newer commit.
//!
//! An offset's *position* is its number among all offsets that were ever queued. The cache remembers it, so
//! that a partition's next commit finds the offset that it replaces.

use std::collections::VecDeque;
use std::ops::Range;

use loggos_protocol::ids::GroupId;
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::registry::group::OffsetRecord;
use smallvec::SmallVec;

use crate::group::TopicNamePartition;

/// The most offsets in one round, which is a batch of commits that goes to the registry in one write.
pub const ROUND_PARTS: usize = 1024;
/// Roughly the most bytes of offsets in one write to the registry. This is the amount that Loggos's
/// ZooKeeper-compatible server replicates in one Paxos proposal.
pub const ROUND_BYTES: usize = 256 << 10;
/// The estimated bytes that one offset adds to a registry write: its znode's path and its numeric fields,
/// without the client's metadata string.
const PART_BYTES: usize = 200;
/// The most offsets that may be queued for writing to the registry; further commits get a retriable error.
pub const WAITING_PARTS: usize = 64 << 10;

/// Identifies an offset commit by its sequence number among all commits that were submitted to the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OffsetCommitTicket(u64);

/// One partition's offset that is to be written to the registry. `committed` is the group's offset cache that
/// accepted it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueuedOffset<S> {
    pub group: GroupId,
    pub partition: TopicNamePartition,
    /// The offset; `None` to delete it.
    pub value: Option<OffsetRecord>,
    pub committed: S,
    pub position: u64,
    /// The commits that wait for this offset to be written.
    pub tickets: SmallVec<OffsetCommitTicket, 2>,
}

/// A commit that has no result yet.
#[derive(Debug)]
struct OpenCommit<R> {
    /// How many of the commit's offsets aren't durable yet.
    remaining: usize,
    responder: R,
}

/// The queue of offset commits that are not durable yet, each with the responder `R` that gets its result.
#[derive(Debug)]
pub struct OffsetCommitQueue<S, R> {
    /// The offsets that have not been taken for a registry write yet, oldest first.
    waiting: VecDeque<QueuedOffset<S>>,
    /// The total number of offsets that have been taken from `waiting` for registry writes.
    taken: u64,
    /// The commits in the order of submission, starting with the oldest that has no result yet. An entry is
    /// `None` if its commit has completed while an earlier commit has not.
    open: VecDeque<Option<OpenCommit<R>>>,
    /// The sequence number (ticket) of the first commit in `open`.
    first_open: u64,
}

impl<S, R> Default for OffsetCommitQueue<S, R> {
    fn default() -> Self {
        Self { waiting: VecDeque::new(), taken: 0, open: VecDeque::new(), first_open: 0 }
    }
}

impl<S: Clone, R> OffsetCommitQueue<S, R> {
    /// Queues a commit of at least one offset. `committed` is the group's offset cache, and `complete`
    /// returns `responder` once the commit has a result.
    ///
    /// `accept` gets each change, with the positions of the waiting offsets. It returns the position of the
    /// same partition's offset if that is among them, and otherwise their end, where the change is added.
    ///
    /// # Errors
    /// If the queue is full. Nothing is queued then.
    pub fn submit(
        &mut self,
        responder: R,
        group: &GroupId,
        committed: &S,
        changes: impl ExactSizeIterator<Item = (TopicNamePartition, Option<OffsetRecord>)>,
        mut accept: impl FnMut(&TopicNamePartition, Option<&OffsetRecord>, Range<u64>) -> u64,
    ) -> Result<(), ErrorCode> {
        assert!(changes.len() > 0, "the caller completes an empty commit");
        // An empty queue accepts a commit of any size, or a very large commit could never succeed.
        if self.waiting.len() + changes.len() > WAITING_PARTS.max(changes.len()) {
            return Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS);
        }

        let ticket = OffsetCommitTicket(self.first_open + self.open.len() as u64);
        self.open.push_back(Some(OpenCommit { remaining: changes.len(), responder }));

        for (partition, value) in changes {
            let position = accept(&partition, value.as_ref(), self.taken..self.queued());
            if let Some(part) = self.waiting.get_mut((position - self.taken) as usize) {
                debug_assert_eq!((&part.group, &part.partition), (group, &partition), "a position is unique");
                part.value = value;
                part.tickets.push(ticket);
            } else {
                let mut tickets = SmallVec::new();
                tickets.push(ticket);
                let (group, committed) = (group.clone(), committed.clone());
                self.waiting.push_back(QueuedOffset {
                    group,
                    partition,
                    value,
                    committed,
                    position,
                    tickets,
                });
            }
        }
        Ok(())
    }

    /// The number of offsets ever queued. Once `take_round` has returned that many offsets in total, it has
    /// returned the offsets of all commits submitted until now.
    pub fn queued(&self) -> u64 {
        self.taken + self.waiting.len() as u64
    }

    /// Removes and returns the oldest queued offsets, as many as fit into one registry write. The result is
    /// empty if no offset is queued.
    pub fn take_round(&mut self) -> Vec<QueuedOffset<S>> {
        let mut bytes = 0;
        let fits = |part: &&QueuedOffset<S>| {
            let is_first = bytes == 0;
            bytes += PART_BYTES.max(part.group.as_str().len())
                + part.value.as_ref().map_or(0, |value| value.metadata.len() + value.pending_bytes());
            is_first || bytes <= ROUND_BYTES
        };
        let count = self.waiting.iter().take(ROUND_PARTS).take_while(fits).count();

        let round: Vec<_> = self.waiting.drain(..count).collect();
        self.taken += count as u64;

        if self.waiting.is_empty() {
            self.open.shrink_to(ROUND_PARTS);
            self.waiting.shrink_to(ROUND_PARTS);
        }
        round
    }

    /// Records the outcome of writing offsets to the registry. `tickets` names the commits that waited for
    /// them, once per offset. Returns the responders of the commits that have now succeeded or failed.
    pub fn complete(&mut self, tickets: &[OffsetCommitTicket], outcome: Result<(), ErrorCode>) -> Vec<R> {
        let mut completed = Vec::with_capacity(tickets.len());
        for OffsetCommitTicket(ticket) in tickets {
            // Skip a commit that already has its result, because another of its offsets has failed.
            let Some(index) = ticket.checked_sub(self.first_open) else { continue };
            let slot = &mut self.open[index as usize];
            let Some(commit) = slot else { continue };

            commit.remaining -= 1;
            if commit.remaining == 0 || outcome.is_err() {
                completed.extend(slot.take().map(|commit| commit.responder));
            }
        }

        while self.open.pop_front_if(|commit| commit.is_none()).is_some() {
            self.first_open += 1;
        }
        completed
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use loggos_protocol::ids::{LeaderEpoch, Offset, PartitionId, Timestamp, TopicId, TopicName};
    use proptest::prelude::*;

    use super::*;

    fn at(offset: i64) -> Option<OffsetRecord> {
        let position = (Offset::new(offset), LeaderEpoch::NONE);
        Some(OffsetRecord::new(TopicId::NONE, position, String::new(), Timestamp::NONE))
    }

    fn partition(index: i32) -> TopicNamePartition {
        (TopicName::new("t"), PartitionId::new(index))
    }

    /// A queue with the positions that the groups' caches would remember.
    struct CachedQueue<S, R> {
        queue: OffsetCommitQueue<S, R>,
        positions: BTreeMap<(GroupId, S, TopicNamePartition), u64>,
    }

    impl<S: Clone + Ord, R> CachedQueue<S, R> {
        fn new() -> Self {
            Self { queue: OffsetCommitQueue::default(), positions: BTreeMap::new() }
        }

        fn submit(
            &mut self,
            responder: R,
            group: &GroupId,
            cache: &S,
            changes: impl ExactSizeIterator<Item = (TopicNamePartition, Option<OffsetRecord>)>,
        ) -> Result<(), ErrorCode> {
            self.queue.submit(responder, group, cache, changes, |partition, _, waiting| {
                let key = (group.clone(), cache.clone(), partition.clone());
                let position = self.positions.entry(key).or_insert(waiting.end);
                if !waiting.contains(position) {
                    *position = waiting.end;
                }
                *position
            })
        }
    }

    #[test]
    fn a_later_offset_replaces_an_earlier_one_and_completes_both() {
        let mut commits = CachedQueue::new();
        let group = GroupId::new("g");
        for (ticket, offset) in [(1, 10), (2, 20)] {
            let changes = [(partition(0), at(offset))].into_iter();
            commits.submit(ticket, &group, &(), changes).expect("queued");
        }
        let round = commits.queue.take_round();
        assert_eq!((round.len(), commits.queue.queued()), (1, 1));
        assert_eq!(round[0].value, at(20));
        assert_eq!(commits.queue.complete(&round[0].tickets, Ok(())), vec![1, 2]);
        assert!(commits.queue.take_round().is_empty());
    }

    #[test]
    fn commits_complete_in_any_order_and_a_failed_one_only_once() {
        let mut commits = CachedQueue::new();
        let group = GroupId::new("g");
        for (name, partitions) in [("wide", 0..3), ("narrow", 3..4), ("last", 4..5)] {
            let changes = partitions.map(|index| (partition(index), at(1)));
            commits.submit(name, &group, &(), changes).expect("queued");
        }

        let round = commits.queue.take_round();
        let mut complete = |part: usize, outcome| commits.queue.complete(&round[part].tickets, outcome);
        assert_eq!(complete(3, Ok(())), ["narrow"]);
        assert_eq!(complete(0, Ok(())), [""; 0]);
        assert_eq!(complete(1, Err(ErrorCode::NOT_COORDINATOR)), ["wide"]);
        assert_eq!(complete(2, Ok(())), [""; 0]);
        assert_eq!(complete(4, Ok(())), ["last"]);
        assert!(commits.queue.open.is_empty());
    }

    #[test]
    fn a_commit_accepted_before_a_new_claim_keeps_its_claim() {
        let mut commits = CachedQueue::new();
        let group = GroupId::new("g");
        // This broker accepts commits, loses the group, and takes it over again; "old" and "new" stand for
        // its offset caches before and after. In between, another broker accepted a later commit of partition
        // 0, so the offsets that were queued before must still belong to the old cache.
        for (ticket, claim, index) in [(1, "old", 0), (2, "old", 1), (3, "new", 1), (4, "new", 2)] {
            let changes = [(partition(index), at(10))].into_iter();
            commits.submit(ticket, &group, &claim, changes).expect("queued");
        }
        let claims: Vec<&str> = commits.queue.take_round().into_iter().map(|part| part.committed).collect();
        assert_eq!(claims, ["old", "old", "new", "new"]);
    }

    #[test]
    fn the_queue_is_bounded_but_takes_a_single_commit_of_any_size() {
        let mut commits = CachedQueue::new();
        let group = GroupId::new("g");
        let many = i32::try_from(WAITING_PARTS).expect("small") + 5;
        commits
            .submit(1, &group, &(), (0..many).map(|n| (partition(n), at(1))).collect::<Vec<_>>().into_iter())
            .expect("taken");
        let more = commits.submit(2, &group, &(), [(partition(-1), at(1))].into_iter());
        assert_eq!(more, Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS));
    }

    mod system_tests {
        use super::*;

        proptest! {
            #![proptest_config(ProptestConfig::with_cases(loggos_seeds::sized(32, 256)))]

            #[test]
            fn every_commit_completes_once_and_the_last_offset_wins(
                steps in prop::collection::vec((0..3u8, 0..4i32, 1..700i32, any::<bool>()), 1..60)
            ) {
                let mut commits = CachedQueue::new();
                let (mut next, mut open) = (0u64, BTreeSet::new());
                let mut last: BTreeMap<(GroupId, TopicNamePartition), i64> = BTreeMap::new();
                let mut stored: BTreeMap<(GroupId, TopicNamePartition), i64> = BTreeMap::new();
                let play = |commits: &mut CachedQueue<(), u64>, open: &mut BTreeSet<u64>, stored: &mut BTreeMap<_, _>, fails| {
                    let round = commits.queue.take_round();
                    assert!(round.len() <= ROUND_PARTS);
                    let mut seen = BTreeSet::new();
                    for part in &round {
                        assert!(seen.insert((part.group.clone(), part.partition.clone())), "one offset for each partition");
                        let offset = part.value.as_ref().expect("a commit").offset.raw();
                        stored.insert((part.group.clone(), part.partition.clone()), offset);
                        let outcome = if fails { Err(ErrorCode::NOT_COORDINATOR) } else { Ok(()) };
                        for ticket in commits.queue.complete(&part.tickets, outcome) {
                            assert!(open.remove(&ticket), "{ticket:?} completes twice");
                        }
                    }
                    round.len()
                };
                for (kind, group, count, fails) in steps {
                    if kind == 0 {
                        play(&mut commits, &mut open, &mut stored, fails);
                        continue;
                    }
                    next += 1;
                    let group = GroupId::new(format!("g{group}"));
                    let offset = i64::try_from(next).expect("small");
                    let changes: Vec<_> = (0..count).map(|n| (partition(n), at(offset))).collect();
                    for (partition, _) in &changes {
                        last.insert((group.clone(), partition.clone()), offset);
                    }
                    commits.submit(next, &group, &(), changes.into_iter()).expect("queued");
                    open.insert(next);
                }
                while play(&mut commits, &mut open, &mut stored, false) > 0 {}
                prop_assert!(open.is_empty(), "{open:?} never completed");
                prop_assert_eq!(stored, last);
            }
        }
    }
}
