//! Turns fetched batches into writes that give each record its offset in the target. Pure.
//!
//! A batch is passed on without being decompressed where the target can take it. Otherwise it is rebuilt in
//! its codec, and so are runs of small batches, because a request carries one batch per partition.

use std::ops::Range;

use loggos_client::Producer;
use loggos_protocol::batch::{
    Attributes, Batch, BatchBuilder, BatchError, BatchOptions, Compression, Record, RecordHeader, RecordView,
    TimestampType, records,
};
use loggos_protocol::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence, Timestamp};

/// The header of a filler: a record for an offset that has none in the source.
pub const GAP_HEADER: &str = "loggos.mirror.gap";
/// The longest gap that is filled, record by record.
const FILLERS_MAX: i64 = 10_000_000;
/// The fillers of a longer gap are compressed, to bound their memory.
const PLAIN_FILLERS_MAX: i64 = 1_000;
/// The longest gap that gets markers, and the most of them in one request.
const MARKERS_MAX: i64 = 100_000;
const MARKERS_PER_REQUEST: i64 = 500;
/// The most offsets of one batch.
const SPAN_MAX: i64 = Producer::GAP_MAX + 1;
/// The size of a rebuilt batch before compression.
const REBUILT_BYTES: usize = 900 * 1024;

/// How a target takes offsets that have no record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Gaps {
    /// In any batch, also in one without records. Such a target keeps append times too.
    Padded,
    /// Not at all, but a transaction marker can take the offset of a marker or an aborted record.
    Markers,
    /// Not at all, so a filler takes each such offset.
    Fillers,
    /// Not until the topic is fenced, so the copy stops at its first gap.
    Refused,
}

/// What a target topic accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rules {
    /// Whether it takes a batch only at the offset that the producer names.
    pub given_offsets: bool,
    pub gaps: Gaps,
    /// Whether it is compacted. Apache Kafka then rejects records without a key.
    pub compacted: bool,
    pub max_bytes: usize,
    /// The codec that replaces the source's.
    pub codec: Option<Compression>,
}

impl Rules {
    const fn takes_gaps(self) -> bool {
        matches!(self.gaps, Gaps::Padded)
    }

    /// Smaller batches are merged. Without given offsets, each batch costs a round trip.
    const fn small_bytes(self) -> usize {
        if self.given_offsets { 2 * 1024 } else { 128 * 1024 }
    }
}

/// One write to a partition.
#[derive(Clone, Debug)]
pub enum Piece {
    Batch(Batch),
    /// A transaction marker for each of these offsets.
    Markers(Range<Offset>),
}

impl Piece {
    pub fn offsets(&self) -> Range<Offset> {
        match self {
            Self::Batch(batch) => batch.header.base_offset..batch.header.next_offset(),
            Self::Markers(offsets) => offsets.clone(),
        }
    }

    pub const fn bytes(&self) -> usize {
        match self {
            Self::Batch(batch) => batch.len(),
            Self::Markers(_) => 0,
        }
    }
}

#[derive(Clone, Debug, thiserror::Error)]
pub enum ShapeError {
    #[error("{gap} offsets from {from} on have no record, and no more than {FILLERS_MAX} can be filled")]
    GapTooLong { gap: i64, from: Offset },
    #[error("offset {0} has no record, and gets no filler")]
    RefusedGap(Offset),
    #[error("the batch at offset {0} can't be read: {1}")]
    Batch(Offset, #[source] BatchError),
}

/// What a fetch has found.
#[derive(Clone, Debug)]
pub struct Found<'a> {
    /// From the fetch offset to the next one.
    pub offsets: Range<Offset>,
    pub batches: &'a [Batch],
    /// The offsets of markers and aborted batches, in order.
    pub hidden: &'a [Range<Offset>],
    pub now: Timestamp,
    /// The memory for the writes, unless the batches take more themselves. Rebuilt in a weaker codec, a fetch
    /// can take a hundred times its size.
    pub room_bytes: usize,
}

/// The writes for a fetch, or for its beginning.
#[derive(Debug)]
pub struct Shaped {
    pub pieces: Vec<Piece>,
    /// The next offset to fetch.
    pub next: Offset,
}

/// The writes that continue a copy from its `end`. They reach the end of `found`, unless its room runs out or
/// a gap is refused.
pub fn shape(rules: Rules, end: Offset, found: &Found<'_>) -> Result<Shaped, ShapeError> {
    let mut shaper = Shaper { rules, hidden: found.hidden, end, open: None, pieces: Vec::new(), bytes: 0 };
    let next = match shaper.add_fetch(found) {
        // The records before the gap are written, and the next fetch begins with the gap.
        Err(ShapeError::RefusedGap(gap)) if gap > end => gap,
        next => next?,
    };

    shaper.close();
    Ok(Shaped { pieces: shaper.pieces, next })
}

pub fn is_filler(record: &Record) -> bool {
    record.headers.iter().any(|header| header.key == GAP_HEADER)
}

impl Rules {
    /// The batch's append time, if it has one and the target keeps it as such.
    fn append_time(self, batch: &Batch) -> Option<Timestamp> {
        let is_kept =
            self.gaps == Gaps::Padded && batch.header.timestamp_type() == TimestampType::LogAppendTime;
        is_kept.then_some(batch.header.max_timestamp)
    }
}

/// What the records of one batch have in common.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Kind {
    codec: Compression,
    append_time: Option<Timestamp>,
}

struct Open {
    builder: BatchBuilder,
    base: Offset,
    kind: Kind,
}

struct Shaper<'a> {
    rules: Rules,
    hidden: &'a [Range<Offset>],
    /// The end of the copy after `pieces` and `open`.
    end: Offset,
    open: Option<Open>,
    pieces: Vec<Piece>,
    /// The size of `pieces`.
    bytes: usize,
}

impl Shaper<'_> {
    /// Adds what a fetch has found, and returns the next offset to fetch.
    fn add_fetch(&mut self, found: &Found<'_>) -> Result<Offset, ShapeError> {
        let rules = self.rules;
        let is_small =
            |batch: &Batch| batch.len() < rules.small_bytes() && rules.append_time(batch).is_none();
        let room_bytes = found.room_bytes.max(found.batches.iter().map(Batch::len).sum());

        let mut next = found.offsets.end;
        for (index, batch) in found.batches.iter().enumerate() {
            let following = found.batches.get(index + 1);
            let has_neighbour = self.open.is_some() || following.is_some_and(is_small);
            self.add(batch, found.offsets.start, is_small(batch) && has_neighbour)?;

            // This is as if the fetch had ended here. The other batches are fetched again.
            let is_progress = batch.header.next_offset() > found.offsets.start;
            if self.bytes > room_bytes && following.is_some() && is_progress {
                next = batch.header.next_offset();
                break;
            }
        }

        let kind = self.open.as_ref().map_or(Kind::default(), |open| open.kind);
        self.bridge(next, found.now, kind)?;
        Ok(next)
    }

    /// Adds the records of a batch from the offset `from` on.
    fn add(&mut self, batch: &Batch, from: Offset, merges: bool) -> Result<(), ShapeError> {
        let header = batch.header;
        let rules = self.rules;
        let unreadable = |error| ShapeError::Batch(header.base_offset, error);
        let codec = header.compression().map_err(unreadable)?;
        let kind = Kind { codec: rules.codec.unwrap_or(codec), append_time: rules.append_time(batch) };
        self.bridge(header.base_offset, header.max_timestamp, kind)?;

        // A batch goes on whole only if it begins at the copy's end, and the target takes it unchanged. A
        // delete horizon is for the source's cleaner, and takes the place of the base timestamp.
        let fits = header.base_offset == self.end
            && header.base_offset >= from
            && kind.codec == codec
            && !header.attributes.has_delete_horizon()
            && (rules.takes_gaps()
                || (!header.is_sparse()
                    && header.timestamp_type() == TimestampType::CreateTime
                    && batch.len() <= rules.max_bytes));

        if merges || !fits {
            match records(batch).and_then(Iterator::collect::<Result<Vec<_>, _>>) {
                Ok(records) => return self.add_records(&records, from, kind),
                Err(error) if !fits => return Err(unreadable(error)),
                // Merging is optional, so the batch goes on whole.
                Err(_) => {}
            }
        }

        self.close();
        // The target knows neither the producer nor its transaction.
        let mut batch = batch.clone();
        batch.header.attributes =
            Attributes::default().with_compression(codec).with_timestamp_type(header.timestamp_type());
        batch.restamp_producer(ProducerId::NONE, ProducerEpoch::new(-1), Sequence::new(-1));
        self.push(Piece::Batch(batch));
        Ok(())
    }

    /// Puts the records from the offset `from` on into rebuilt batches, unless the copy has them already.
    fn add_records(&mut self, records: &[Record], from: Offset, kind: Kind) -> Result<(), ShapeError> {
        let first = from.max(self.end);
        for Record { offset, timestamp, key, value, headers } in records {
            if *offset >= first.max(self.end) {
                self.bridge(*offset, *timestamp, kind)?;
                let key = key.as_deref();
                let value = value.as_deref();
                self.append(*offset, &RecordView { timestamp: *timestamp, key, value, headers }, kind);
            }
        }
        Ok(())
    }

    /// Covers the offsets before `to`.
    fn bridge(&mut self, to: Offset, time: Timestamp, kind: Kind) -> Result<(), ShapeError> {
        let gap = to.raw() - self.end.raw();
        if gap <= 0 {
            return Ok(());
        }
        if self.rules.takes_gaps() && self.stretch(to) {
            return Ok(());
        }

        let hidden = self.hidden.get(self.hidden.partition_point(|hidden| hidden.end <= self.end));
        let is_hidden = hidden.is_some_and(|hidden| hidden.start < to);
        match self.rules.gaps {
            Gaps::Padded => self.cover(to, SPAN_MAX, |offsets| {
                let delta = (offsets.end.raw() - offsets.start.raw() - 1) as i32;
                Piece::Batch(Batch::placeholder(offsets.start, delta, LeaderEpoch::NONE))
            }),
            Gaps::Markers if is_hidden && gap <= MARKERS_MAX => {
                self.cover(to, MARKERS_PER_REQUEST, Piece::Markers);
            }
            Gaps::Refused => return Err(ShapeError::RefusedGap(self.end)),
            _ if gap > FILLERS_MAX => return Err(ShapeError::GapTooLong { gap, from: self.end }),
            Gaps::Markers | Gaps::Fillers => {
                let kind =
                    if gap > PLAIN_FILLERS_MAX { Kind { codec: Compression::Lz4, ..kind } } else { kind };
                while self.end < to {
                    self.fill(self.end, time, kind);
                }
            }
        }
        Ok(())
    }

    /// Lets the last batch end before `to`, like one that has lost its last records to compaction.
    /// Returns false if there is no batch that can reach so far.
    fn stretch(&mut self, to: Offset) -> bool {
        let gap = (to.raw() - self.end.raw()) as i32;
        let reaches = |base: Offset| to.raw() - base.raw() < SPAN_MAX;
        match (&mut self.open, self.pieces.last_mut()) {
            (Some(open), _) if reaches(open.base) => open.builder.skip(gap),
            (None, Some(Piece::Batch(batch))) if reaches(batch.header.base_offset) => {
                batch.header.last_offset_delta += gap;
                batch.seal();
            }
            _ => return false,
        }
        self.end = to;
        true
    }

    /// Covers the offsets before `to` with pieces of up to `most`.
    fn cover(&mut self, to: Offset, most: i64, piece: impl Fn(Range<Offset>) -> Piece) {
        self.close();
        while self.end < to {
            self.push(piece(self.end..self.end.plus(most).min(to)));
        }
    }

    fn fill(&mut self, offset: Offset, timestamp: Timestamp, kind: Kind) {
        let headers = &[RecordHeader { key: GAP_HEADER.into(), value: None }];
        let key = self.rules.compacted.then_some(GAP_HEADER.as_bytes());
        self.append(offset, &RecordView { timestamp, key, value: None, headers }, kind);
    }

    fn append(&mut self, offset: Offset, record: &RecordView<'_>, kind: Kind) {
        // Compression can also enlarge a batch a little.
        let limit = REBUILT_BYTES.min(self.rules.max_bytes / 10 * 9);
        let takes = |open: &Open| {
            open.kind == kind
                && open.builder.len() + open.builder.record_len(record) <= limit
                && offset.raw() - open.base.raw() < SPAN_MAX
        };
        if !self.open.as_ref().is_some_and(takes) {
            self.close();
        }

        let open = self.open.get_or_insert_with(|| {
            let options = BatchOptions { compression: kind.codec, ..BatchOptions::default() };
            Open { builder: BatchBuilder::new(options), base: self.end, kind }
        });
        open.builder.skip((offset.raw() - self.end.raw()) as i32);
        open.builder.push(record);
        self.end = offset.next();
    }

    fn close(&mut self) {
        let Some(Open { builder, base, kind }) = self.open.take() else { return };
        let mut batch = builder.build();
        batch.header.base_offset = base;
        if let Some(time) = kind.append_time {
            batch.restamp_append_time(time);
        }
        self.push(Piece::Batch(batch));
    }

    fn push(&mut self, piece: Piece) {
        self.end = piece.offsets().end;
        self.bytes += piece.bytes();
        self.pieces.push(piece);
    }
}

#[cfg(test)]
mod tests {
    use loggos_protocol::batch::{BatchProducer, Limits, validate};
    use proptest::prelude::*;

    use super::*;

    const GAPS: [Gaps; 3] = [Gaps::Padded, Gaps::Markers, Gaps::Fillers];

    fn rules(gaps: Gaps) -> Rules {
        let given_offsets = gaps == Gaps::Padded;
        Rules { given_offsets, gaps, compacted: false, max_bytes: 5_000, codec: None }
    }

    /// A transactional batch at `base` with a record of so many bytes after each skip.
    fn batch(base: Offset, compression: Compression, records: &[(i32, usize)]) -> Batch {
        let id = ProducerId::new(7);
        let epoch = ProducerEpoch::new(0);
        let base_sequence = Sequence::new(0);
        let producer = Some(BatchProducer { id, epoch, base_sequence });
        let options = BatchOptions { compression, producer, transactional: true, ..BatchOptions::default() };
        let mut builder = BatchBuilder::new(options);
        for (skip, bytes) in records {
            let value = Vec::from_iter((0..*bytes).map(|at| (at * at / 7) as u8));
            builder.skip(*skip);
            let timestamp = Timestamp::new(1 + *bytes as i64);
            builder.push(&RecordView { timestamp, value: Some(&value), ..RecordView::default() });
        }
        let mut batch = builder.build();
        batch.header.base_offset = base;
        batch
    }

    fn found(offsets: Range<Offset>, batches: &[Batch]) -> Found<'_> {
        Found { offsets, batches, hidden: &[], now: Timestamp::new(1), room_bytes: usize::MAX }
    }

    fn decoded(batch: &Batch) -> impl Iterator<Item = (Record, Compression)> + use<> {
        let codec = batch.header.compression().unwrap();
        records(batch).unwrap().map(move |record| (record.unwrap(), codec))
    }

    proptest! {
        #[test]
        fn every_target_gets_the_same_records_and_the_same_end(
            source in prop::collection::vec(
                (0..3i64, 0..5usize, any::<bool>(), prop::collection::vec((0..2, 0..1500usize), 1..6)), 0..8),
            (end, skipped, trailing, gaps) in (0..3i64, 0..3i64, 0..3i64, 0..GAPS.len()),
        ) {
            let (rules, end, from) = (rules(GAPS[gaps]), Offset::new(end), Offset::new(end + skipped));
            let (mut batches, mut hidden, mut next) = (Vec::new(), Vec::new(), Offset::ZERO);
            for (gap, codec, has_append_time, records) in source {
                hidden.extend((gap == 1).then(|| next..next.next()));
                let mut batch = batch(next.plus(gap), Compression::ALL[codec], &records);
                if has_append_time {
                    batch.restamp_append_time(Timestamp::new(9));
                }
                next = batch.header.next_offset();
                batches.extend((next > from).then_some(batch));
            }
            let next = next.max(from).plus(trailing);
            let (mut copied, mut at) = (Vec::new(), end);
            let found = Found { hidden: &hidden, ..found(from..next, &batches) };
            for piece in shape(rules, end, &found).unwrap().pieces {
                prop_assert_eq!(piece.offsets().start, at);
                at = piece.offsets().end;
                let Piece::Batch(mut batch) = piece else { continue };
                prop_assert!(!batch.header.has_producer());
                prop_assert!(rules.gaps == Gaps::Padded || batch.header.record_count > 0);
                prop_assert!(rules.gaps != Gaps::Padded || decoded(&batch).all(|(one, _)| !is_filler(&one)));
                copied.extend(decoded(&batch).filter(|(record, _)| !is_filler(record)));
                batch.header.base_offset = Offset::ZERO;
                let limit = if rules.gaps == Gaps::Padded { usize::MAX } else { rules.max_bytes };
                validate(batch.to_bytes(), &Limits::produced(limit).with_offsets_given(rules.takes_gaps())).unwrap();
            }
            prop_assert_eq!(at, next);
            let expected = batches.iter().flat_map(decoded).filter(|(record, _)| record.offset >= from);
            prop_assert_eq!(copied, Vec::from_iter(expected));
        }
    }

    #[test]
    fn a_batch_that_fits_is_not_decompressed() {
        for gaps in GAPS {
            let mut opaque = batch(Offset::ZERO, Compression::Zstd, &[(0, 9)]);
            opaque.payload = vec![1; 3_000].into();
            let batches = [opaque];
            let shaped = shape(rules(gaps), Offset::ZERO, &found(Offset::ZERO..Offset::new(1), &batches));
            let same =
                |piece: &Piece| matches!(piece, Piece::Batch(one) if one.payload == batches[0].payload);
            assert!(same(&shaped.unwrap().pieces[0]), "{gaps:?}");
        }
    }

    #[test]
    fn a_fetch_that_outgrows_its_room_is_copied_in_parts() {
        let base = |index: i64| Offset::new(2 * index);
        let source =
            Vec::from_iter((0..20).map(|index| batch(base(index), Compression::Zstd, &[(0, 4_000)])));
        let goal = base(19).next();

        for gaps in GAPS {
            let rules = Rules { codec: Some(Compression::None), ..rules(gaps) };
            let mut position = Offset::ZERO;
            let mut end = Offset::ZERO;
            let mut copied = Vec::new();
            while position < goal {
                let rest = &source[source.partition_point(|batch| batch.header.base_offset < position)..];
                let found = Found { room_bytes: 20_000, ..found(position..goal, rest) };
                let Shaped { pieces, next } = shape(rules, end, &found).unwrap();
                assert!(
                    next > position && pieces.iter().map(Piece::bytes).sum::<usize>() < 40_000,
                    "{gaps:?}"
                );

                for piece in pieces {
                    assert_eq!(piece.offsets().start, end);
                    end = piece.offsets().end;
                    if let Piece::Batch(batch) = piece {
                        copied
                            .extend(decoded(&batch).map(|(record, _)| record).filter(|one| !is_filler(one)));
                    }
                }
                position = next;
            }

            assert_eq!(end, goal);
            assert_eq!(copied, Vec::from_iter(source.iter().flat_map(decoded).map(|(record, _)| record)));
        }
    }

    #[test]
    fn a_copy_that_refuses_fillers_gets_the_records_before_the_first_gap() {
        let at = |base, records: &[(i32, usize)]| batch(Offset::new(base), Compression::None, records);
        let rules = rules(Gaps::Refused);
        let gap = Offset::new(2);
        let dense = at(0, &[(0, 9), (0, 9)]);

        // The gap is between batches, within a batch, and at the end.
        for source in
            [vec![dense.clone(), at(3, &[(0, 9)])], vec![at(0, &[(0, 9), (0, 9), (1, 9)])], vec![dense]]
        {
            let from = |start| shape(rules, start, &found(start..Offset::new(4), &source));
            let Shaped { pieces, next } = from(Offset::ZERO).unwrap();
            let [Piece::Batch(copied)] = &pieces[..] else { panic!("{pieces:?}") };
            assert_eq!((next, copied.header.next_offset(), decoded(copied).count()), (gap, gap, 2));
            assert!(matches!(from(gap), Err(ShapeError::RefusedGap(refused)) if refused == gap));
        }

        let late = shape(rules, Offset::ZERO, &found(gap..gap.next(), &[at(2, &[(0, 9)])]));
        assert!(matches!(late, Err(ShapeError::RefusedGap(refused)) if refused == Offset::ZERO));
    }

    #[test]
    fn billions_of_offsets_are_crossed_or_refused() {
        let far = Offset::new(5_000_000_000);
        let batches = [batch(far, Compression::None, &[(0, 9)])];
        for gaps in GAPS {
            let shaped = shape(rules(gaps), Offset::ZERO, &found(Offset::ZERO..far.next(), &batches));
            let end = shaped.ok().and_then(|shaped| Some(shaped.pieces.last()?.offsets().end));
            assert_eq!(end, rules(gaps).takes_gaps().then_some(far.next()), "{gaps:?}");
        }
    }
}
