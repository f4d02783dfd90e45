//! A search's position in one partition. Pure.
//!
//! A cursor keeps the batches that it has fetched compressed, and searches them a part at a time. So a batch
//! with more matches than the cursor may buffer is not fetched again, unless the search needs its memory.
//!
//! Kafka reads only forwards. To go backwards, a cursor fetches a window at the end of what is left, and then
//! the window before it. Empty windows grow, which crosses the gaps of a compacted log.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use loggos_client::{BatchError, Marks, Uncommitted};
use loggos_protocol::batch::{Batch, Record, records};
use loggos_protocol::ids::{Offset, Timestamp};

use crate::fetch_size::FetchSize;

/// The offsets of the first window.
const FIRST_WINDOW: i64 = 64;
/// A window with more bytes than expected gives up its oldest batches beyond this size.
const WINDOW_BYTES_MAX: usize = 2 << 20;
/// The memory of the records that are decoded at a time. A compressed batch of short records can take a
/// thousand times its size.
pub(super) const DECODED_BYTES_MAX: usize = 2 << 20;
/// A cursor's batches leave at least this fraction of its share to matches, because each time that the
/// matches run out, a batch is decompressed again.
const MATCHES_FRACTION_MIN: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    NewestFirst,
    OldestFirst,
}

#[derive(Debug)]
pub(super) struct Cursor {
    order: Order,
    /// The offsets that are yet to be searched.
    left: Range<i64>,
    /// The fetched batches with offsets in `left`, in the order of their offsets.
    batches: VecDeque<(Batch, Option<Uncommitted>)>,
    batches_bytes: usize,
    /// The far end of the offsets that `batches` stand for, gaps and markers included.
    fetched_to: i64,
    /// Whether batches were evicted since the last search of records.
    has_evicted: bool,
    /// The offsets of the next window.
    span: i64,
    /// The next fetch offset in a window whose end is yet to be fetched.
    window_next: Option<i64>,
    /// Matches in the order of the search.
    matches: VecDeque<(Record, Option<Uncommitted>)>,
    matches_bytes: usize,
    /// The cursor's equal share of the search's memory.
    share: usize,
    fetch_size: FetchSize,
    /// The time up to which the partition has been searched.
    reached: Option<Timestamp>,
}

impl Cursor {
    pub(super) fn new(order: Order, offsets: Range<Offset>, share: usize) -> Self {
        let left = offsets.start.raw()..offsets.end.raw();
        Self {
            order,
            fetched_to: if order == Order::OldestFirst { left.start } else { left.end },
            left,
            batches: VecDeque::new(),
            batches_bytes: 0,
            has_evicted: false,
            span: FIRST_WINDOW,
            window_next: None,
            matches: VecDeque::new(),
            matches_bytes: 0,
            share,
            fetch_size: FetchSize::new(share / 2),
            reached: None,
        }
    }

    /// Shrinks the first window to `count` offsets. Call it before the first fetch.
    pub(super) fn limit_first_window(&mut self, count: u64) {
        self.span = i64::try_from(count).unwrap_or(i64::MAX).clamp(1, FIRST_WINDOW);
    }

    pub(super) fn remaining(&self) -> i64 {
        self.left.end.saturating_sub(self.left.start).max(0)
    }

    pub(super) fn is_done(&self) -> bool {
        self.left.is_empty() && self.matches.is_empty()
    }

    pub(super) const fn memory_bytes(&self) -> usize {
        self.matches_bytes + self.batches_bytes
    }

    /// The time of the next match, or else the time that was reached; `None` before the first record.
    pub(super) fn time(&self) -> Option<Timestamp> {
        self.matches.front().map(|(record, _)| record.timestamp).or(self.reached)
    }

    /// The next match; `None` if more records have to be searched first.
    pub(super) fn pop(&mut self) -> Option<(Record, Option<Uncommitted>)> {
        let (record, mark) = self.matches.pop_front()?;
        self.matches_bytes -= record.memory_bytes();
        Some((record, mark))
    }

    /// Whether the next match needs a fetch. If so, only `feed` changes that fetch's offset and size.
    pub(super) fn needs_fetch(&self) -> bool {
        self.matches.is_empty() && (self.batches.is_empty() || self.window_next.is_some())
    }

    pub(super) fn fetch_offset(&self) -> Offset {
        Offset::new(match (self.order, self.window_next) {
            (Order::OldestFirst, _) => self.left.start,
            (Order::NewestFirst, Some(next)) => next,
            (Order::NewestFirst, None) => self.left.end.saturating_sub(self.span).max(self.left.start),
        })
    }

    pub(super) fn fetch_bytes(&self) -> usize {
        self.fetch_size.bytes_for(self.left.end.saturating_sub(self.fetch_offset().raw()))
    }

    /// Takes the result of a fetch at `fetch_offset`: all visible batches before `next`.
    pub(super) fn feed(&mut self, batches: &[Batch], marks: &Marks, next: Offset) {
        let fetch_offset = self.fetch_offset().raw();
        for Batch { header, payload } in batches.iter().filter(|batch| overlaps(batch, &self.left)) {
            // A slice would keep the whole response in memory.
            let batch = Batch { header: *header, payload: Bytes::copy_from_slice(payload) };
            self.batches_bytes += memory_of(&batch);
            self.batches.push_back((batch, marks.of(header.base_offset)));
        }

        match self.order {
            Order::OldestFirst => self.fetched_to = next.raw(),
            Order::NewestFirst => self.extend_window(fetch_offset, next.raw()),
        }

        self.fetch_size.measure(self.batches.iter().map(|(batch, _)| batch));
        self.choose_span();
        self.drop_searched_batches();
    }

    fn extend_window(&mut self, fetch_offset: i64, next: i64) {
        if self.window_next.is_none() {
            // The first batch may begin before the fetch offset.
            let first = self.batches.front().map(|(batch, _)| batch.header.base_offset.raw());
            self.fetched_to = first.map_or(fetch_offset, |first| first.min(fetch_offset));
        }
        self.window_next = (next < self.left.end).then_some(next);

        while self.batches_bytes > WINDOW_BYTES_MAX && self.batches.len() > 1 {
            self.evict_batch();
        }
    }

    fn choose_span(&mut self) {
        self.span = self.fetch_size.offsets_per_fetch().unwrap_or(self.span.saturating_mul(2));
    }

    /// The next records to search, in the order of the search; none if a fetch is needed. The caller passes
    /// them to [`pass`](Self::pass), and ends with [`pause`](Self::pause).
    pub(super) fn unsearched(&mut self) -> Result<VecDeque<Record>, BatchError> {
        // The unfetched rest of a window has newer records.
        while self.window_next.is_none()
            && let Some((batch, _)) = self.nearest_batch()
        {
            let part = decode_part(batch, &self.left, self.order)?;
            if !part.is_empty() {
                return Ok(part);
            }

            // Compaction has removed the rest of the batch.
            let header = batch.header;
            self.advance(header.base_offset.raw()..header.next_offset().raw());
        }
        Ok(VecDeque::new())
    }

    /// Moves past the next record, and keeps it if it is a match.
    pub(super) fn pass(&mut self, record: &Record, is_match: bool) {
        if is_match {
            let mark = self.nearest_batch().and_then(|(_, mark)| *mark);
            self.matches_bytes += record.memory_bytes();
            self.matches.push_back((record.detached(), mark));
        }

        self.reached = Some(record.timestamp);
        self.advance(record.offset.raw()..record.offset.raw().saturating_add(1));
    }

    /// Whether the cursor has as many matches as it may keep while other partitions have their turns.
    pub(super) fn is_full(&self) -> bool {
        // Batches that were evicted once will probably not stay either, so the matches get their memory.
        let for_batches = if self.has_evicted { 0 } else { self.batches_bytes };
        self.matches_bytes > self.share.saturating_sub(for_batches).max(self.share / MATCHES_FRACTION_MIN)
    }

    /// Ends a search of records, before the record `next` if any is left.
    pub(super) fn pause(&mut self, next: Option<&Record>) {
        if self.has_evicted {
            self.fetch_size.shrink();
        } else if self.batches.is_empty() && self.matches_bytes <= self.share / 2 {
            self.fetch_size.grow();
        }
        if let Some(span) = self.fetch_size.offsets_per_fetch() {
            self.span = span;
        }

        self.has_evicted = false;
        self.reached = next.map(|record| record.timestamp).or(self.reached);
    }

    pub(super) fn has_batches(&self) -> bool {
        !self.batches.is_empty()
    }

    /// Gives up the batch that would be searched last. A later fetch gets it again.
    pub(super) fn evict_batch(&mut self) {
        let evicted = match self.order {
            Order::OldestFirst => self.batches.pop_back(),
            Order::NewestFirst => self.batches.pop_front(),
        };
        let Some((batch, _)) = evicted else { return };

        self.batches_bytes -= memory_of(&batch);
        self.has_evicted = true;
        self.fetched_to = match self.order {
            Order::OldestFirst => batch.header.base_offset.raw(),
            Order::NewestFirst => batch.header.next_offset().raw(),
        };
        self.drop_searched_batches();
    }

    /// Gives up all that is left.
    pub(super) fn abandon(&mut self) {
        *self = Self::new(self.order, Offset::ZERO..Offset::ZERO, self.share);
    }

    fn nearest_batch(&self) -> Option<&(Batch, Option<Uncommitted>)> {
        match self.order {
            Order::OldestFirst => self.batches.front(),
            Order::NewestFirst => self.batches.back(),
        }
    }

    fn advance(&mut self, searched: Range<i64>) {
        match self.order {
            Order::OldestFirst => self.left.start = searched.end,
            Order::NewestFirst => self.left.end = searched.start,
        }
        self.drop_searched_batches();
    }

    /// After the last batch, the fetched offsets that have no record count as searched too.
    fn drop_searched_batches(&mut self) {
        while let Some((batch, _)) = self.nearest_batch()
            && !overlaps(batch, &self.left)
        {
            self.batches_bytes -= memory_of(batch);
            match self.order {
                Order::OldestFirst => self.batches.pop_front(),
                Order::NewestFirst => self.batches.pop_back(),
            };
        }

        if self.batches.is_empty() && self.window_next.is_none() {
            // Many partitions must not each keep the capacity for a fetch of small batches.
            self.batches.shrink_to_fit();
            match self.order {
                Order::OldestFirst => self.left.start = self.left.start.max(self.fetched_to),
                Order::NewestFirst => self.left.end = self.left.end.min(self.fetched_to),
            }
        }
    }
}

fn overlaps(batch: &Batch, offsets: &Range<i64>) -> bool {
    batch.header.base_offset.raw().max(offsets.start) < batch.header.next_offset().raw().min(offsets.end)
}

const fn memory_of(batch: &Batch) -> usize {
    size_of::<Batch>() + batch.payload.len()
}

/// The first records of a batch among `offsets`, in the order of the search, up to [`DECODED_BYTES_MAX`].
fn decode_part(batch: &Batch, offsets: &Range<i64>, order: Order) -> Result<VecDeque<Record>, BatchError> {
    let mut part = VecDeque::new();
    let mut bytes = 0;
    for record in records(batch)? {
        let record = record?;
        if !offsets.contains(&record.offset.raw()) {
            continue;
        }

        bytes += record.memory_bytes();
        match order {
            Order::OldestFirst => {
                part.push_back(record);
                if bytes > DECODED_BYTES_MAX {
                    break;
                }
            }
            Order::NewestFirst => {
                part.push_front(record);
                while bytes > DECODED_BYTES_MAX && part.len() > 1 {
                    bytes -= part.pop_back().map_or(0, |oldest| oldest.memory_bytes());
                }
            }
        }
    }
    Ok(part)
}

#[cfg(test)]
mod tests {
    use loggos_protocol::batch::{BatchBuilder, BatchOptions, RecordView};
    use proptest::prelude::*;

    use super::*;

    /// A batch at `base_offset`, in which the records with a key match.
    fn batch(base_offset: i64, matches: &[bool], value: &[u8]) -> Batch {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        for &is_match in matches {
            let key = is_match.then_some(&b"k"[..]);
            builder.push(&RecordView { timestamp: Timestamp::new(0), key, value: Some(value), headers: &[] });
        }

        let mut batch = builder.build();
        batch.header.base_offset = Offset::new(base_offset);
        batch
    }

    /// Searches `log` to the cursor's end, with an eviction whenever `evicts` says so. Returns the matches'
    /// offsets, and the bytes that a broker has sent, which cuts its last batch.
    fn search(log: &[Batch], mut cursor: Cursor, mut evicts: impl FnMut() -> bool) -> (Vec<i64>, usize) {
        let mut found = Vec::new();
        let mut sent = 0;
        while !cursor.is_done() {
            if cursor.needs_fetch() {
                let rest =
                    &log[log.partition_point(|one| one.header.next_offset() <= cursor.fetch_offset())..];
                let limit = cursor.fetch_bytes().max(rest.first().map_or(0, Batch::len));
                let ends = rest.iter().scan(0, |end, one| {
                    *end += one.len();
                    Some(*end)
                });
                let whole = &rest[..ends.take_while(|end| *end <= limit).count()];
                sent += limit.min(rest.iter().map(Batch::len).sum());

                let next = whole.last().map_or(Offset::new(i64::MAX), |last| last.header.next_offset());
                cursor.feed(whole, &Marks::default(), next);
            }

            let mut part = VecDeque::new();
            while !cursor.is_full() {
                if part.is_empty() {
                    part = cursor.unsearched().expect("valid batches");
                }
                let Some(record) = part.pop_front() else { break };
                cursor.pass(&record, record.key.is_some());
            }
            cursor.pause(part.front());

            found.extend(std::iter::from_fn(|| cursor.pop()).map(|(record, _)| record.offset.raw()));
            while !cursor.needs_fetch() && cursor.has_batches() && evicts() {
                cursor.evict_batch();
            }
        }

        assert_eq!(cursor.memory_bytes(), 0);
        (found, sent)
    }

    #[test]
    fn the_last_record_is_fetched_without_those_before_it() {
        let mut cursor = Cursor::new(Order::NewestFirst, Offset::new(0)..Offset::new(1000), 0);
        cursor.limit_first_window(1);
        assert_eq!(cursor.fetch_offset(), Offset::new(999));
    }

    #[test]
    fn at_most_one_and_a_half_bytes_are_fetched_for_each_byte() {
        const RECORDS: usize = 4_000;

        for per_batch in [1, 20, 50, 80, 125, 250, 500, 2_000] {
            let firsts = (0..RECORDS as i64).step_by(per_batch);
            let log = Vec::from_iter(firsts.map(|first| batch(first, &vec![true; per_batch], &[0; 200])));
            let stored: usize = log.iter().map(Batch::len).sum();

            for order in [Order::OldestFirst, Order::NewestFirst] {
                for share in [40 << 10, 160 << 10, 2 << 20] {
                    let cursor = Cursor::new(order, Offset::ZERO..Offset::new(RECORDS as i64), share);
                    let (found, sent) = search(&log, cursor, || false);
                    assert_eq!(found.len(), RECORDS);
                    assert!(2 * sent <= 3 * stored, "{sent} for {stored}: {per_batch}, {order:?}, {share}");
                }
            }
        }
    }

    proptest! {
        #[test]
        fn every_match_comes_once_and_in_order(
            gaps_and_batches in prop::collection::vec(
                (prop_oneof![Just(0), 0..100_i64], prop::collection::vec(any::<bool>(), 1..12), 0..1500_usize),
                0..40,
            ),
            range in (0..300_i64, 200..1500_i64),
            (share, backwards) in (0..30_000_usize, any::<bool>()),
            first_window in 0..100_u64,
            evictions in prop::collection::vec(any::<bool>(), 1..20),
        ) {
            let mut log = Vec::new();
            let mut expected = Vec::new();
            let mut end = 0;
            for (gap, matches, value_bytes) in gaps_and_batches {
                log.push(batch(end + gap, &matches, &vec![0; value_bytes]));
                let matching = (end + gap..).zip(&matches).filter(|(_, is_match)| **is_match);
                expected.extend(matching.map(|(offset, _)| offset));
                end += gap + matches.len() as i64;
            }
            expected.retain(|offset| (range.0..range.1).contains(offset));
            if backwards {
                expected.reverse();
            }

            let order = if backwards { Order::NewestFirst } else { Order::OldestFirst };
            let mut cursor = Cursor::new(order, Offset::new(range.0)..Offset::new(range.1), share);
            cursor.limit_first_window(first_window);
            let mut evictions = evictions.into_iter().cycle();
            let (found, _) = search(&log, cursor, || evictions.next() == Some(true));
            prop_assert_eq!(found, expected);
        }
    }
}
