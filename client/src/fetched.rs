//! One partition's fetched batches, decoded one record at a time.
//!
//! Nothing is decompressed, checked or decoded until its record is requested. Prefetched data thus keeps its
//! wire size, and the consuming thread does the work.

use std::ops::Range;

use bytes::Bytes;
use loggos_protocol::batch::{Batch, BatchError, Marker, Record, Records, records, split_any_format};
use loggos_protocol::ids::{LeaderEpoch, Offset, ProducerId};
use loggos_protocol::kafka::messages::fetch_response::{AbortedTransaction, PartitionData};

use crate::config::{ConsumerConfig, Isolation};
use crate::error::ClientError;

/// The result of fetching one partition, with its batches as they are stored.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct FetchedRaw {
    /// The visible batches that have records. The first may begin before the fetch offset.
    pub batches: Vec<Batch>,
    /// The base offsets of those `batches` whose checksum is wrong. Only a `PartitionReader` returns any.
    #[doc(hidden)]
    pub corrupt: Vec<(Offset, BatchError)>,
    /// The offsets of transaction markers and aborted batches, in order.
    pub hidden: Vec<Range<Offset>>,
    /// Whether offsets before `next` have no record at all, as after compaction.
    pub has_gaps: bool,
    /// The leader epochs of all batches, also of hidden ones, each with the offset after its last batch.
    pub epoch_ends: Vec<(LeaderEpoch, Offset)>,
    /// The next offset to fetch.
    pub next: Offset,
    /// Up to where this consumer may read: with `ReadCommitted` the last stable offset.
    pub readable_end: Offset,
    /// The high watermark, in any isolation.
    pub high_watermark: Offset,
}

impl FetchedRaw {
    pub(crate) fn of(fetched: FetchedBatches) -> Result<Self, ClientError> {
        let raw = Self::with_corrupt(fetched);
        match raw.corrupt.first() {
            Some(&(_, error)) => Err(error.into()),
            None => Ok(raw),
        }
    }

    /// As [`of`](Self::of), but a corrupt batch is listed, and counts as visible whatever its header says.
    pub(crate) fn with_corrupt(mut fetched: FetchedBatches) -> Self {
        let mut batches = Vec::new();
        let mut corrupt = Vec::new();
        let mut hidden = Vec::new();
        let mut has_gaps = false;
        let mut epoch_ends: Vec<(LeaderEpoch, Offset)> = Vec::new();
        let mut end = fetched.from;
        for batch in fetched.batches {
            let crc_error = if fetched.check_crcs { batch.check_crc().err() } else { None };

            let header = batch.header;
            has_gaps |= header.base_offset > end || header.is_sparse();
            end = header.next_offset();
            epoch_ends.pop_if(|(epoch, _)| *epoch == header.leader_epoch);
            epoch_ends.push((header.leader_epoch, end));
            if let Some(error) = crc_error {
                corrupt.push((header.base_offset, error));
                batches.push(batch);
            } else if fetched.aborted.hides(&batch) {
                hidden.push(header.base_offset..end);
            } else if header.record_count > 0 {
                batches.push(batch);
            }
        }

        let readable_end = fetched.high_watermark;
        let high_watermark = fetched.uncommitted_end;
        Self {
            batches,
            corrupt,
            hidden,
            has_gaps,
            epoch_ends,
            next: fetched.next,
            readable_end,
            high_watermark,
        }
    }

    /// Decodes the records from `offset` on.
    ///
    /// # Errors
    /// `Batch` if one can't be decoded.
    pub fn records_from(&self, offset: Offset) -> Result<Vec<Record>, ClientError> {
        let mut found = Vec::new();
        for batch in &self.batches {
            for record in records(batch)? {
                let record = record?;
                if record.offset >= offset {
                    found.push(record);
                }
            }
        }
        Ok(found)
    }
}

/// The batches of one partition in a fetch response.
#[derive(Debug)]
pub struct FetchedBatches {
    /// The next offset to fetch. Compaction and transaction markers can put it well past the last record.
    pub next: Offset,
    /// The high watermark, or with `ReadCommitted` the last stable offset.
    pub high_watermark: Offset,
    /// The log start offset; -1 if the broker didn't report it.
    pub log_start: Offset,
    /// The size of the batches on the wire.
    pub bytes: usize,
    /// The last stable offset, if the batches include uncommitted ones.
    pub(crate) unfiltered_stable_end: Option<Offset>,
    /// The high watermark, in any isolation.
    pub(crate) uncommitted_end: Offset,
    from: Offset,
    batches: std::vec::IntoIter<Batch>,
    aborted: Aborted,
    check_crcs: bool,
    leader_epoch: LeaderEpoch,
    current: Option<Records>,
}

impl FetchedBatches {
    /// The batches in `data`, from `offset` on.
    ///
    /// # Errors
    /// `Batch` when the batches' headers can't be read.
    pub(crate) fn new(
        config: &ConsumerConfig,
        offset: Offset,
        data: &PartitionData,
    ) -> Result<Self, ClientError> {
        let aborted = match config.isolation {
            Isolation::ReadCommitted => {
                Aborted::new(data.aborted_transactions.as_deref().unwrap_or_default())
            }
            Isolation::ReadUncommitted => Aborted::default(),
        };
        let end = match config.isolation {
            Isolation::ReadCommitted if data.last_stable_offset >= 0 => data.last_stable_offset,
            _ => data.high_watermark,
        };

        let bytes: Bytes = data.records.clone().unwrap_or_default();
        let batches: Vec<Batch> = split_any_format(bytes)?;
        let next = batches.iter().map(|batch| batch.header.next_offset()).fold(offset, Offset::max);
        Ok(Self {
            next,
            high_watermark: Offset::new(end),
            log_start: Offset::new(data.log_start_offset),
            bytes: batches.iter().map(Batch::len).sum(),
            unfiltered_stable_end: (config.isolation == Isolation::ReadUncommitted)
                .then_some(Offset::new(data.last_stable_offset)),
            uncommitted_end: Offset::new(data.high_watermark),
            from: offset,
            batches: batches.into_iter(),
            aborted,
            check_crcs: config.check_crcs,
            leader_epoch: LeaderEpoch::NONE,
            current: None,
        })
    }

    /// The leader epoch of the batch that the last record was in.
    pub const fn leader_epoch(&self) -> LeaderEpoch {
        self.leader_epoch
    }

    /// The batches that have not been read yet, with markers and aborted ones.
    pub(crate) fn batches(&self) -> &[Batch] {
        self.batches.as_slice()
    }

    /// Whether the response lists an aborted transaction of `producer` that began at or before `offset`.
    pub(crate) fn lists_aborted(&self, producer: ProducerId, offset: Offset) -> bool {
        self.aborted.upcoming.iter().any(|&(first, id)| id == producer.raw() && first <= offset.raw())
    }

    /// Decodes whole batches, until their records have used up `budget` bytes of memory. After an error,
    /// `found` has the records before it.
    pub(crate) fn decode_within(
        &mut self,
        budget: &mut usize,
        found: &mut Vec<Record>,
    ) -> Result<(), ClientError> {
        while *budget > 0 && self.next_batch()? {
            for record in self.current.take().into_iter().flatten() {
                let record = record?;
                if record.offset >= self.from {
                    *budget = budget.saturating_sub(record.memory_bytes());
                    found.push(record);
                }
            }
        }
        Ok(())
    }

    /// Advances to the next visible batch; false if there is none.
    fn next_batch(&mut self) -> Result<bool, ClientError> {
        for batch in self.batches.by_ref() {
            if self.check_crcs {
                batch.check_crc()?;
            }
            if self.aborted.hides(&batch) {
                continue;
            }

            self.current = Some(records(&batch)?);
            self.leader_epoch = batch.header.leader_epoch;
            return Ok(true);
        }
        Ok(false)
    }
}

/// Yields records in order, and ends after an error.
impl Iterator for FetchedBatches {
    type Item = Result<Record, ClientError>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let record = self.current.as_mut().and_then(Iterator::next);
            match record {
                // The fetch offset may be in the middle of the first batch.
                Some(Ok(record)) if record.offset < self.from => {}
                Some(Ok(record)) => return Some(Ok(record)),
                Some(Err(error)) => {
                    self.current = None;
                    self.batches = Vec::new().into_iter();
                    return Some(Err(error.into()));
                }
                None => match self.next_batch() {
                    Ok(true) => {}
                    Ok(false) => {
                        self.current = None;
                        return None;
                    }
                    Err(error) => {
                        self.current = None;
                        self.batches = Vec::new().into_iter();
                        return Some(Err(error));
                    }
                },
            }
        }
    }
}

/// The aborted transactions of a fetch response, tracked while its batches are read.
#[derive(Debug, Default)]
struct Aborted {
    /// The first offset and producer id of each transaction that has not started yet, by descending offset.
    upcoming: Vec<(i64, i64)>,
    /// The producers whose aborted transaction has started, and whose marker is yet to come.
    open: Vec<i64>,
}

impl Aborted {
    fn new(transactions: &[AbortedTransaction]) -> Self {
        let mut upcoming: Vec<_> =
            transactions.iter().map(|one| (one.first_offset, one.producer_id.0)).collect();
        upcoming.sort_unstable_by(|a, b| b.cmp(a));
        Self { upcoming, open: Vec::new() }
    }

    /// Whether a batch is hidden: a marker, or part of an aborted transaction.
    fn hides(&mut self, batch: &Batch) -> bool {
        let header = &batch.header;
        while let Some((_, producer)) =
            self.upcoming.pop_if(|(first, _)| *first <= header.last_offset().raw())
        {
            self.open.push(producer);
        }

        let producer = header.producer_id.raw();
        if header.is_control() {
            if Marker::of(batch).is_some_and(|marker| !marker.committed) {
                self.open.retain(|&open| open != producer);
            }
            return true;
        }
        header.is_transactional() && self.open.contains(&producer)
    }
}
