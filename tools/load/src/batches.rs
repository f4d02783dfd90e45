//! Turns fetched batches into records, and names a batch that can't be read. Pure.

use std::fmt;
use std::ops::Range;
use std::str::FromStr;

use loggos_client::simple::FetchedRaw;
use loggos_protocol::batch::{Batch, BatchError, Record, Records, records};
use loggos_protocol::ids::{Offset, PartitionId, TopicPartition};

/// The visible batches of one fetch.
#[derive(Default)]
pub struct Batches {
    batches: Vec<Batch>,
    /// The base offsets of those whose checksum is wrong.
    corrupt: Vec<(Offset, BatchError)>,
    /// No batch reaches beyond this offset, whatever a corrupt header says.
    readable_end: Offset,
}

/// A batch whose records can't be had.
#[derive(Clone, Debug)]
pub struct BadBatch {
    pub offsets: Range<Offset>,
    pub error: BatchError,
}

impl From<FetchedRaw> for Batches {
    fn from(fetched: FetchedRaw) -> Self {
        Self { batches: fetched.batches, corrupt: fetched.corrupt, readable_end: fetched.readable_end }
    }
}

impl Batches {
    pub fn bytes(&self) -> usize {
        self.batches.iter().map(Batch::len).sum()
    }

    /// The records in `offsets`. A batch is decompressed when its turn comes, and yields all its records or
    /// only an error.
    pub fn records(self, offsets: Range<Offset>) -> impl Iterator<Item = Result<Record, BadBatch>> + Send {
        let Self { batches, corrupt, readable_end } = self;
        let Range { start, end } = offsets;
        let bounds = batches.iter().skip(1).map(|batch| batch.header.base_offset).chain([readable_end]);
        let bounds = Vec::from_iter(bounds);

        let wanted =
            batches.into_iter().zip(bounds).take_while(move |(batch, _)| batch.header.base_offset < end);
        let all = wanted.flat_map(move |(batch, bound)| {
            let base = batch.header.base_offset;
            let (records, failure) = match checked_records(&batch, &corrupt) {
                Ok(records) => (Some(records), None),
                Err(error) => (None, Some(Err(error))),
            };

            let next = batch.header.next_offset().min(bound).max(base.next());
            let outcomes = records.into_iter().flatten().chain(failure);
            outcomes.map(move |outcome| outcome.map_err(|error| BadBatch { offsets: base..next, error }))
        });
        all.filter(move |outcome| {
            !outcome.as_ref().is_ok_and(|record| !(start..end).contains(&record.offset))
        })
    }
}

fn checked_records(batch: &Batch, corrupt: &[(Offset, BatchError)]) -> Result<Records, BatchError> {
    if let Some((_, error)) = corrupt.iter().find(|(base, _)| *base == batch.header.base_offset) {
        return Err(*error);
    }

    let records = records(batch)?;
    records.check()?;
    Ok(records)
}

/// A batch before which its partition has stopped.
#[derive(Clone, Debug, thiserror::Error)]
#[error(
    "the load stops before the unreadable batch of {partition} at offset {offset}: {reason}; \
     `--skip-batch {}` gives its records up",
    self.id()
)]
pub struct UnreadableBatch {
    pub partition: TopicPartition,
    pub offset: Offset,
    pub reason: String,
}

impl UnreadableBatch {
    pub const fn id(&self) -> BatchId {
        BatchId { partition: self.partition.partition, offset: self.offset }
    }
}

/// The value of `--skip-batch`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchId {
    partition: PartitionId,
    offset: Offset,
}

#[derive(Debug, thiserror::Error)]
#[error("expected PARTITION:OFFSET, such as 0:1200")]
pub struct InvalidBatchId;

impl FromStr for BatchId {
    type Err = InvalidBatchId;

    fn from_str(text: &str) -> Result<Self, InvalidBatchId> {
        let (partition, offset) = text.split_once(':').ok_or(InvalidBatchId)?;
        match (partition.parse::<i32>(), offset.parse::<i64>()) {
            (Ok(partition @ 0..), Ok(offset @ 0..)) => {
                Ok(Self { partition: PartitionId::new(partition), offset: Offset::new(offset) })
            }
            _ => Err(InvalidBatchId),
        }
    }
}

impl fmt::Display for BatchId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}:{}", self.partition.raw(), self.offset.raw())
    }
}

#[cfg(test)]
mod tests {
    use loggos_protocol::batch::{BatchBuilder, BatchOptions, RecordView};
    use loggos_protocol::ids::Timestamp;

    use super::*;

    /// Batches of two records, at 0, 2 and 4.
    fn batches() -> Batches {
        let batch = |base| {
            let mut builder = BatchBuilder::new(BatchOptions::default());
            for _ in 0..2 {
                builder.push(&RecordView {
                    timestamp: Timestamp::NONE,
                    key: None,
                    value: None,
                    headers: &[],
                });
            }
            let mut batch = builder.build();
            batch.header.base_offset = Offset::new(base);
            batch
        };
        Batches { batches: [0, 2, 4].map(batch).into(), corrupt: Vec::new(), readable_end: Offset::new(6) }
    }

    fn read(batches: Batches, end: i64) -> Vec<Result<i64, (i64, i64)>> {
        let outcomes = batches.records(Offset::new(1)..Offset::new(end));
        let gap = |bad: BadBatch| (bad.offsets.start.raw(), bad.offsets.end.raw());
        outcomes.map(|outcome| outcome.map(|record| record.offset.raw()).map_err(gap)).collect()
    }

    #[test]
    fn a_batch_with_a_malformed_record_yields_none_and_counts_only_before_the_end() {
        let malformed = || {
            let mut batches = batches();
            let payload = &mut batches.batches[1].payload;
            payload.truncate(payload.len() - 1);
            batches
        };
        assert_eq!(read(malformed(), 5), [Ok(1), Err((2, 4)), Ok(4)]);
        assert_eq!(read(malformed(), 2), [Ok(1)]);
    }

    #[test]
    fn a_corrupt_header_claims_no_offset_of_a_later_batch() {
        let mut batches = batches();
        batches.batches[1].header.last_offset_delta = 1000;
        batches.corrupt.push((Offset::new(2), BatchError::Crc { expected: 0, found: 1 }));
        assert_eq!(read(batches, 6), [Ok(1), Err((2, 4)), Ok(4), Ok(5)]);
    }
}
