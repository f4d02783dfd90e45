//! Searches partitions by merging them in the order of their records' times. Within a partition, offsets
//! decide.
//!
//! The partitions share one buffer. Each may keep an equal share of matches, and the rest of the buffer has
//! compressed batches. When it is full, the partition whose turn is the farthest gives its batches up.

use std::collections::{BTreeMap, BinaryHeap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use loggos_boxed::boxed;
use loggos_client::simple::FetchedRaw;
use loggos_client::{ClientError, Marks, SimpleConsumer, Uncommitted};
use loggos_protocol::batch::Record;
use loggos_protocol::ids::{Offset, PartitionId, Timestamp, TopicPartition};
use loggos_runtime::partitioner::Partitioner;
use serde::Serialize;
use tokio::time::{Instant, sleep};

pub use crate::cursor::Order;
use crate::cursor::{Cursor, DECODED_BYTES_MAX};
use crate::decoding::{Decoded, Decoder, Decoding};
use crate::filter::Filter;

/// The matches and batches that a search buffers in a server, over all partitions.
const SERVER_BUFFER_BYTES: usize = 8 << 20;
/// What a command buffers over all partitions, and the largest share of one.
const COMMAND_BUFFER_BYTES: usize = 32 << 20;
const COMMAND_PARTITION_BYTES: usize = 2 << 20;
/// The partitions that a command fetches at a time, which hides the round trips to a distant cluster.
const COMMAND_FETCHES: usize = 8;
/// A search in a server leaves the rest of the disk and the network to clients.
const BYTES_PER_SECOND_MAX: f64 = 100e6;
/// A few bytes can take long to decode, so further records are put off once they have taken this long.
const FILTER_TIME: Duration = Duration::from_millis(100);

/// Who waits for the matches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// A page of the console. A key's likely partitions are searched first, out of the order of time.
    Page,
    /// An export or a copy by the console, which keeps the order of a key that lies in several partitions.
    Export,
    /// A command. It keeps the order too, and reads as fast as any other client.
    Command,
}

pub struct Query {
    /// The offsets to search in each partition.
    pub ranges: BTreeMap<TopicPartition, Range<Offset>>,
    pub order: Order,
    pub filter: Arc<Filter>,
    pub decoder: Decoder,
    pub purpose: Purpose,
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
    /// Some records were searched.
    Fetched,
    /// These offsets were deleted before the search came to them. It goes on with the others.
    Deleted(Range<Offset>),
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
    /// Orders equal times, so that going forwards is the reverse of going backwards.
    tie: i64,
    index: usize,
}

impl Turn {
    /// This partition's turn for a record of this time.
    const fn at(self, time: Timestamp, order: Order) -> Self {
        Self { rank: time.raw().saturating_mul(sign(order)), ..self }
    }
}

type FetchResult = Result<(FetchedRaw, Marks), ClientError>;

pub struct Search {
    consumer: SimpleConsumer,
    order: Order,
    filter: Arc<Filter>,
    decoder: Decoder,
    purpose: Purpose,
    is_incomplete: bool,
    cursors: Vec<(TopicPartition, Cursor)>,
    /// The memory of all cursors, and its limit.
    buffered_bytes: usize,
    buffer_bytes: usize,
    turns: BinaryHeap<Turn>,
    /// The cursor of the last step.
    current: usize,
    /// The next fetches of some cursors, by their indexes.
    fetched_ahead: BTreeMap<usize, FetchResult>,
    progress: Progress,
    began: Instant,
    /// How long to wait before the next fetch.
    pause: Duration,
}

impl Search {
    /// A search that has read nothing yet.
    pub fn new(consumer: SimpleConsumer, query: Query) -> Self {
        let Query { mut ranges, order, filter, decoder, purpose } = query;
        let mut likely = Vec::new();
        if purpose == Purpose::Page {
            for key in filter.key.iter().flat_map(|key| &key.forms) {
                likely.extend(Partitioner::ALL.map(|partitioner| partitioner.partition(key, ranges.len())));
            }
        }

        ranges.retain(|_, range| !range.is_empty());
        let shares = ranges.len().max(1);
        let buffer_bytes = match purpose {
            Purpose::Page | Purpose::Export => SERVER_BUFFER_BYTES,
            Purpose::Command => COMMAND_BUFFER_BYTES.min(shares.saturating_mul(COMMAND_PARTITION_BYTES)),
        };
        let share = buffer_bytes / shares;
        let cursors: Vec<_> =
            ranges.into_iter().map(|(id, range)| (id, Cursor::new(order, range, share))).collect();
        let turns = cursors.iter().enumerate().map(|(index, (id, _))| Turn {
            is_likely: likely.contains(&id.partition),
            rank: i64::MAX,
            tie: index as i64 * sign(order),
            index,
        });

        let total = cursors.iter().map(|(_, cursor)| cursor.remaining()).fold(0, i64::saturating_add);
        let progress = Progress { total, ..Progress::default() };
        Self {
            consumer,
            order,
            filter,
            decoder,
            purpose,
            is_incomplete: false,
            buffered_bytes: 0,
            buffer_bytes,
            turns: turns.collect(),
            current: 0,
            fetched_ahead: BTreeMap::new(),
            cursors,
            progress,
            began: Instant::now(),
            pause: Duration::ZERO,
        }
    }

    /// Notes, before the first step, that only `count` matches will be taken. If every record matches, a
    /// backward search then doesn't read more of each partition, which matters where records are large.
    pub fn expect_at_most(&mut self, count: u64) {
        if self.filter.is_empty() {
            for (_, cursor) in &mut self.cursors {
                cursor.limit_first_window(count);
            }
        }
    }

    pub fn progress(&self) -> Progress {
        Progress { elapsed_ms: self.began.elapsed().as_millis() as i64, ..self.progress }
    }

    pub fn is_done(&self) -> bool {
        self.turns.is_empty()
    }

    /// The partition of the last step.
    ///
    /// # Panics
    /// If no step has been returned.
    pub fn partition(&self) -> &TopicPartition {
        &self.cursors[self.current].0
    }

    /// Searches no more of the partition of the last step.
    pub fn leave_partition(&mut self) {
        self.turns.retain(|turn| turn.index != self.current);
        self.fetched_ahead.remove(&self.current);

        let (_, cursor) = &mut self.cursors[self.current];
        self.buffered_bytes -= cursor.memory_bytes();
        cursor.abandon();
    }

    /// Returns a match, or searches more records with one fetch at most; `None` at the end.
    #[boxed]
    pub async fn step(&mut self) -> Option<Step> {
        let turn = self.turns.pop()?;
        self.current = turn.index;
        let (id, cursor) = &mut self.cursors[turn.index];
        self.progress.reached = cursor.time().or(self.progress.reached);
        let bytes_before = cursor.memory_bytes();

        let step = match cursor.pop() {
            Some((record, uncommitted)) => {
                self.progress.found += 1;
                Step::Found(Found { partition: id.partition, record, uncommitted })
            }
            None => self.refill(turn).await.unwrap_or_else(Step::Failed),
        };

        let (_, cursor) = &mut self.cursors[turn.index];
        if matches!(step, Step::Failed(_)) {
            cursor.abandon();
        }
        self.buffered_bytes = self.buffered_bytes + cursor.memory_bytes() - bytes_before;
        let has_grown = cursor.memory_bytes() > bytes_before;

        if !cursor.is_done() {
            // A partition whose time is unknown keeps the first rank, as it may have the next record.
            self.turns.push(cursor.time().map_or(turn, |time| turn.at(time, self.order)));
        }
        if has_grown {
            self.evict_batches();
        }
        Some(step)
    }

    /// Brings the buffer back to its limit, at the expense of the partitions that are needed last. The
    /// partition whose turn it is keeps its batches, and may exceed the limit by what one step adds.
    fn evict_batches(&mut self) {
        let Some(next) = self.turns.peek().map(|turn| turn.index) else { return };
        let next_bytes = self.cursors[next].1.memory_bytes();
        let limit = self.buffer_bytes + next_bytes;

        while self.buffered_bytes > limit {
            let others = self.turns.iter().filter(|turn| turn.index != next);
            let Some(farthest) = others.filter(|turn| self.cursors[turn.index].1.has_batches()).min() else {
                return;
            };

            let (_, cursor) = &mut self.cursors[farthest.index];
            while cursor.has_batches() && self.buffered_bytes > limit {
                let bytes_before = cursor.memory_bytes();
                let remaining_before = cursor.remaining();
                cursor.evict_batch();
                self.buffered_bytes -= bytes_before - cursor.memory_bytes();
                self.progress.searched += remaining_before - cursor.remaining();
            }
        }
    }

    /// Looks for the next matches of a cursor that has none.
    #[boxed]
    async fn refill(&mut self, turn: Turn) -> Result<Step, ClientError> {
        // The timer would round a shorter pause up.
        if self.pause >= Duration::from_millis(1) {
            sleep(std::mem::take(&mut self.pause)).await;
        }

        let began = Instant::now();
        let (_, cursor) = &self.cursors[turn.index];
        let remaining_before = cursor.remaining();

        let mut step = Step::Fetched;
        if cursor.needs_fetch() {
            step = self.fetch(turn.index).await?;
        }
        let (bytes, outage) = self.search_batches(turn).await?;
        if let Some(reason) = outage
            && !self.is_incomplete
        {
            self.is_incomplete = true;
            step = Step::Incomplete(format!("{reason}; records with a schema are searched as bytes"));
        }

        let searched = remaining_before - self.cursors[turn.index].1.remaining();
        self.progress.searched = self.progress.searched.saturating_add(searched);

        if self.purpose != Purpose::Command {
            // A search reads as a client, and doesn't know from which disk.
            let device = loggos_scheduler::busy_device().unwrap_or_else(loggos_scheduler::Device::unknown);
            self.pause +=
                loggos_scheduler::pause_after(device, began.elapsed(), bytes, Some(BYTES_PER_SECOND_MAX));
        }
        Ok(step)
    }

    async fn fetch(&mut self, index: usize) -> Result<Step, ClientError> {
        let result = self.read(index).await;
        let (_, cursor) = &mut self.cursors[index];
        let offset = cursor.fetch_offset();

        match result {
            Ok((fetched, marks)) if fetched.next > offset => {
                cursor.feed(&fetched.batches, &marks, fetched.next)
            }
            // A search of committed records ends at an open transaction.
            Ok(_) => cursor.feed(&[], &Marks::default(), Offset::new(i64::MAX)),
            Err(ClientError::OffsetOutOfRange { log_start, .. }) if log_start > offset => {
                cursor.feed(&[], &Marks::default(), log_start);
                return Ok(Step::Deleted(offset..log_start));
            }
            Err(error) => return Err(error),
        }
        Ok(Step::Fetched)
    }

    /// Searches a cursor's batches until it has enough matches. Returns the bytes of the searched records,
    /// and the reason if their schemas were unavailable.
    async fn search_batches(&mut self, turn: Turn) -> Result<(usize, Option<String>), ClientError> {
        let (id, cursor) = &mut self.cursors[turn.index];
        let rival = self.turns.peek().copied();
        self.decoder.fetched();

        let began = Instant::now();
        let mut part = VecDeque::new();
        let mut is_ahead = true;
        let mut memory_bytes = 0;
        let mut bytes = 0;
        let mut outage = None;
        while memory_bytes <= DECODED_BYTES_MAX {
            if part.is_empty() {
                part = cursor.unsearched()?;
            }
            let Some(record) = part.front() else { break };

            // Matches before any other partition's turn are returned at once, so they need no share.
            is_ahead &= Some(turn.at(record.timestamp, self.order)) > rival;
            if !is_ahead && cursor.is_full() {
                break;
            }

            let decoded = self.decoder.decode_for(&self.filter, &id.topic, record).await;
            cursor.pass(record, self.filter.matches(record, decoded.json()));
            memory_bytes += record.memory_bytes();
            bytes += record.memory_bytes() - size_of::<Record>();
            if outage.is_none() {
                outage = decoded.outage().map(|reason| reason.to_string());
            }
            part.pop_front();

            if !matches!(decoded, Decoded { key: Decoding::Plain, value: Decoding::Plain })
                && began.elapsed() >= FILTER_TIME
            {
                break;
            }
        }

        cursor.pause(part.front());
        Ok((bytes, outage))
    }

    /// The next fetch of a cursor. A command fetches for other cursors that need it at the same time.
    #[boxed]
    async fn read(&mut self, index: usize) -> FetchResult {
        if let Some(result) = self.fetched_ahead.remove(&index) {
            return result;
        }

        let room = match self.purpose {
            Purpose::Page | Purpose::Export => 0,
            Purpose::Command => COMMAND_FETCHES - 1 - self.fetched_ahead.len(),
        };
        let mut indexes = vec![index];
        for turn in &self.turns {
            if indexes.len() > room {
                break;
            }
            if self.cursors[turn.index].1.needs_fetch() && !self.fetched_ahead.contains_key(&turn.index) {
                indexes.push(turn.index);
            }
        }

        let mut fetches = Vec::new();
        for one in &indexes {
            let (id, cursor) = &self.cursors[*one];
            fetches.push(self.consumer.fetch_available_raw(id, cursor.fetch_offset(), cursor.fetch_bytes()));
        }
        let results = join_all(fetches).await;

        self.fetched_ahead.extend(indexes.into_iter().zip(results));
        self.fetched_ahead.remove(&index).expect("the cursor's own fetch was among them")
    }
}

/// The factor that makes the next record's time the greatest.
const fn sign(order: Order) -> i64 {
    match order {
        Order::NewestFirst => 1,
        Order::OldestFirst => -1,
    }
}
