//! Finds the last records of partitions. They are counted by reading them, since compaction and transaction
//! markers leave offsets without a record.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use futures::{StreamExt, stream};
use loggos_client::{OffsetSpec, SimpleConsumer};
use loggos_protocol::batch::Record;
use loggos_protocol::ids::{Offset, Timestamp, TopicPartition};
use loggos_search::decoding::Decoder;
use loggos_search::filter::Filter;

use super::filter::Matcher;
use super::scan::{Ranges, Scan};
use crate::{Failure, ends};

/// The partitions whose tails are searched at a time.
const PARALLEL_TAILS: usize = 16;

/// Orders records from the oldest to the newest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    timestamp: Timestamp,
    /// An index into `Newest::tails`.
    tail: usize,
    offset: Offset,
}

/// What has been read of a partition's end.
struct Tail {
    id: TopicPartition,
    /// No match from this offset on is unread.
    start: Offset,
    matches: u64,
}

/// The `count` records with the latest timestamps, among the last `count` of each partition.
///
/// Earlier records don't compete, so one wrong timestamp in a partition's past doesn't win for ever.
pub struct Newest {
    count: u64,
    /// In the order of their partitions.
    tails: Vec<Tail>,
    /// The oldest is on top.
    chosen: BinaryHeap<Reverse<Rank>>,
}

impl Newest {
    /// Searches `ranges` from their ends, and keeps only the matches' positions.
    pub async fn find(
        consumer: &SimpleConsumer,
        ranges: Ranges,
        count: u64,
        matcher: &mut Matcher,
    ) -> Result<Self, Failure> {
        let tails = ranges.iter().map(|(id, range)| Tail { id: id.clone(), start: range.end, matches: 0 });
        let mut newest = Self { count, tails: tails.collect(), chosen: BinaryHeap::new() };

        let mut scan = Scan::backward(consumer, ranges.clone(), count, matcher).with_progress();
        while !newest.is_full() {
            let Some(record) = scan.next_match().await? else { return Ok(newest) };
            newest.offer(scan.search.partition(), &record);
        }
        drop(scan);

        // A record that arrived late ends the merge of its partition, and may hide newer ones before it.
        let hidden = newest.unread_but_newer(consumer, &ranges).await?;
        let mut scan = Scan::backward(consumer, hidden, count, matcher).with_progress();
        while let Some(record) = scan.next_match().await? {
            let matches = newest.offer(scan.search.partition(), &record);
            if matches == count {
                scan.search.leave_partition();
            }
        }
        Ok(newest)
    }

    /// The ranges that the chosen records span.
    pub fn ranges(&self) -> Ranges {
        let mut ranges = Ranges::new();
        for Reverse(Rank { tail, offset, .. }) in &self.chosen {
            let range = ranges.entry(self.tails[*tail].id.clone()).or_insert(*offset..offset.next());
            range.start = range.start.min(*offset);
            range.end = range.end.max(offset.next());
        }
        ranges
    }

    /// Whether a match within [`Self::ranges`] is chosen.
    pub fn includes(&self, id: &TopicPartition, record: &Record) -> bool {
        self.oldest().is_some_and(|oldest| self.rank(id, record) >= oldest)
    }

    fn is_full(&self) -> bool {
        self.chosen.len() as u64 >= self.count
    }

    fn oldest(&self) -> Option<Rank> {
        self.chosen.peek().map(|Reverse(rank)| *rank)
    }

    fn rank(&self, id: &TopicPartition, record: &Record) -> Rank {
        let tail = self.tails.binary_search_by(|tail| tail.id.cmp(id)).expect("the partition was searched");
        Rank { timestamp: record.timestamp, tail, offset: record.offset }
    }

    /// Takes the next match of a backward search. Returns how many matches its partition has had.
    fn offer(&mut self, id: &TopicPartition, record: &Record) -> u64 {
        let rank = self.rank(id, record);
        self.chosen.push(Reverse(rank));
        if self.chosen.len() as u64 > self.count {
            self.chosen.pop();
        }

        let tail = &mut self.tails[rank.tail];
        tail.start = record.offset;
        tail.matches += 1;
        tail.matches
    }

    /// The unread parts of `ranges` that begin with a newer record than the oldest chosen one.
    async fn unread_but_newer(&self, consumer: &SimpleConsumer, ranges: &Ranges) -> Result<Ranges, Failure> {
        let Some(oldest) = self.oldest() else { return Ok(Ranges::new()) };

        let mut unread = Ranges::new();
        for tail in &self.tails {
            let range = ranges[&tail.id].start..tail.start;
            if tail.matches < self.count && !range.is_empty() {
                unread.insert(tail.id.clone(), range);
            }
        }

        let newer = OffsetSpec::At(Timestamp::new(oldest.timestamp.raw().saturating_add(1).max(0)));
        let firsts = ends::offsets(consumer, unread.keys().cloned(), newer).await;
        if let Some(missing) = firsts.missing() {
            return Err(Failure::Failed(missing));
        }

        for (id, range) in &mut unread {
            range.start = range.start.max(firsts.known[id]);
        }
        Ok(unread)
    }
}

/// The offset at which the last `count` records of each range begin. Records after `until` don't count.
pub async fn tail_starts(
    consumer: &SimpleConsumer,
    ranges: Ranges,
    count: u64,
    until: Option<Timestamp>,
) -> Result<BTreeMap<TopicPartition, Offset>, Failure> {
    let each = ranges.into_iter().map(|(id, range)| async move {
        let mut start = range.end;
        let mut matcher = Matcher::new(Filter { until, ..Filter::default() }, Decoder::default());
        let ranges = Ranges::from([(id.clone(), range)]);
        let mut scan = Scan::backward(consumer, ranges, count, &mut matcher);

        for _ in 0..count {
            let Some(record) = scan.next_match().await? else { break };
            start = record.offset;
        }
        Ok::<_, Failure>((id, start))
    });

    let mut starts = BTreeMap::new();
    let mut tails = stream::iter(each).buffer_unordered(PARALLEL_TAILS);
    while let Some(tail) = tails.next().await {
        let (id, start) = tail?;
        starts.insert(id, start);
    }
    Ok(starts)
}
