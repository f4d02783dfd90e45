//! Searches a topic by merging its partitions in the order of their records' times. Within a partition,
//! offsets decide.

use std::collections::{BTreeMap, BinaryHeap};
use std::ops::Range;
use std::time::Duration;

use loggos_boxed::boxed;
use loggos_client::producer::of_key;
use loggos_client::{ClientError, Marks, SimpleConsumer, Uncommitted};
use loggos_protocol::batch::Record;
use loggos_protocol::ids::{Offset, PartitionId, Timestamp, TopicPartition};
use serde::Serialize;
use tokio::time::{Instant, sleep};

use crate::cursor::Cursor;
pub use crate::cursor::Order;
use crate::decoding::{Decoded, Decoder, Decoding};
use crate::filter::Filter;

/// The matches that a search buffers, over all partitions.
const BUFFER_BYTES: usize = 8 << 20;
/// The size of a fetch.
const FETCH_BYTES: usize = 512 << 10;
/// A search leaves the rest of the disk and the network to clients.
const BYTES_PER_SECOND_MAX: f64 = 100e6;
/// A few bytes can take long to decode, so a fetch's records are put off once they have taken this long.
const FILTER_TIME: Duration = Duration::from_millis(100);

pub struct Query {
    /// The offsets to search in each partition.
    pub ranges: BTreeMap<TopicPartition, Range<Offset>>,
    pub order: Order,
    pub filter: Filter,
    pub decoder: Decoder,
}

#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct Progress {
    /// Offsets that were searched.
    pub searched: i64,
    /// Offsets in all.
    pub total: i64,
    pub found: usize,
    /// The time of the records that are being searched.
    pub reached: Option<Timestamp>,
    /// The time since the start.
    pub elapsed_ms: i64,
}

pub struct Found {
    pub partition: PartitionId,
    pub record: Record,
    pub uncommitted: Option<Uncommitted>,
}

pub enum Step {
    /// The next match.
    Found(Found),
    /// A fetch was searched.
    Fetched,
    /// The rest of a partition can't be read. The search goes on with the others.
    Failed(ClientError),
    /// The schemas are unavailable, so matches may be missed. It comes once, with the reason.
    Incomplete(String),
}

/// A partition's rank in the merge; the greatest is next.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Turn {
    /// Whether a partitioner would put the requested key here.
    is_likely: bool,
    rank: i64,
    index: usize,
}

pub struct Search {
    consumer: SimpleConsumer,
    order: Order,
    filter: Filter,
    decoder: Decoder,
    is_incomplete: bool,
    cursors: Vec<(TopicPartition, Cursor)>,
    turns: BinaryHeap<Turn>,
    progress: Progress,
    began: Instant,
    /// How long to wait before the next fetch.
    pause: Duration,
}

impl Search {
    /// A search that has read nothing yet.
    pub fn new(consumer: SimpleConsumer, Query { mut ranges, order, filter, decoder }: Query) -> Self {
        let forms = filter.key.iter().flat_map(|key| &key.forms);
        let likely: Vec<_> = forms.flat_map(|key| default_partitions(key, ranges.len())).collect();

        ranges.retain(|_, range| !range.is_empty());
        let budget = BUFFER_BYTES / ranges.len().max(1);
        let cursors: Vec<_> =
            ranges.into_iter().map(|(id, range)| (id, Cursor::new(order, range, budget))).collect();
        let turns = cursors.iter().enumerate().map(|(index, (id, _))| Turn {
            is_likely: likely.contains(&id.partition),
            rank: i64::MAX,
            index,
        });

        let total = cursors.iter().map(|(_, cursor)| cursor.remaining()).fold(0, i64::saturating_add);
        let progress = Progress { total, ..Progress::default() };
        Self {
            consumer,
            order,
            filter,
            decoder,
            is_incomplete: false,
            turns: turns.collect(),
            cursors,
            progress,
            began: Instant::now(),
            pause: Duration::ZERO,
        }
    }

    pub fn progress(&self) -> Progress {
        Progress { elapsed_ms: self.began.elapsed().as_millis() as i64, ..self.progress }
    }

    pub fn is_done(&self) -> bool {
        self.turns.is_empty()
    }

    /// Returns a match or makes one fetch; `None` at the end.
    #[boxed]
    pub async fn step(&mut self) -> Option<Step> {
        let turn = self.turns.pop()?;
        let (id, cursor) = &mut self.cursors[turn.index];
        self.progress.reached = cursor.time().or(self.progress.reached);

        let step = match cursor.pop() {
            Some((record, uncommitted)) => {
                self.progress.found += 1;
                Step::Found(Found { partition: id.partition, record, uncommitted })
            }
            None => match self.fetch(turn.index).await {
                Ok(step) => step,
                Err(error) => return Some(Step::Failed(error)),
            },
        };

        let (_, cursor) = &self.cursors[turn.index];
        if !cursor.is_done() {
            let sign = if self.order == Order::NewestFirst { 1 } else { -1 };
            // A partition whose time is unknown may have the next record, so it is read first.
            let rank = cursor.time().map_or(i64::MAX, |time| time.raw().saturating_mul(sign));
            self.turns.push(Turn { rank, ..turn });
        }
        Some(step)
    }

    #[boxed]
    async fn fetch(&mut self, index: usize) -> Result<Step, ClientError> {
        // The timer would round a shorter pause up.
        if self.pause >= Duration::from_millis(1) {
            sleep(std::mem::take(&mut self.pause)).await;
        }

        let requested = Instant::now();
        let (id, cursor) = &mut self.cursors[index];
        let (records, marks, mut next) = read(&self.consumer, id, cursor.fetch_offset()).await?;
        self.decoder.fetched();

        let began = Instant::now();
        let mut matches = Vec::new();
        let mut step = Step::Fetched;
        for record in &records {
            let decoded = if self.filter.needs_decoding() {
                self.decoder.decode(&id.topic, record).await
            } else {
                Decoded::PLAIN
            };
            if self.filter.matches(record, &decoded) {
                matches.push(record.offset);
            }

            if let Some(reason) = decoded.outage()
                && !self.is_incomplete
            {
                self.is_incomplete = true;
                step = Step::Incomplete(format!("{reason}; records with a schema are searched as bytes"));
            }

            if !matches!(decoded, Decoded { key: Decoding::Plain, value: Decoding::Plain })
                && began.elapsed() >= FILTER_TIME
            {
                next = record.offset.next();
                break;
            }
        }

        let before = cursor.remaining();
        let searched = records.partition_point(|one| one.offset < next);
        cursor.feed(&records[..searched], &marks, next, &|one| matches.binary_search(&one.offset).is_ok());
        self.progress.searched = self.progress.searched.saturating_add(before - cursor.remaining());

        let bytes = records.iter().map(|record| record.memory_bytes() - size_of::<Record>()).sum();
        // A search reads as a client, and doesn't know from which disk.
        let device = loggos_scheduler::busy_device().unwrap_or_else(loggos_scheduler::Device::unknown);
        self.pause +=
            loggos_scheduler::pause_after(device, requested.elapsed(), bytes, Some(BYTES_PER_SECOND_MAX));
        Ok(step)
    }
}

/// Records from `offset` on, their marks, and the offset after them.
async fn read(
    consumer: &SimpleConsumer,
    id: &TopicPartition,
    offset: Offset,
) -> Result<(Vec<Record>, Marks, Offset), ClientError> {
    let end = Offset::new(i64::MAX);
    let mut range = consumer.range(id, offset..end, FETCH_BYTES);
    Ok(match range.read_marked().await? {
        Some((records, marks)) => (records, marks, range.position()),
        // A search of committed records ends at an open transaction.
        None => (Vec::new(), Marks::default(), end),
    })
}

/// Where Java's and librdkafka's default partitioners put a key.
fn default_partitions(key: &[u8], count: usize) -> [PartitionId; 2] {
    let count = i32::try_from(count).unwrap_or(i32::MAX).max(1);
    [of_key(key, count), PartitionId::new((crc32fast::hash(key) % count.unsigned_abs()).cast_signed())]
}
