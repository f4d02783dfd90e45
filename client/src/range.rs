//! Reads a range of offsets of one partition to its end, through throttling, retention and changes of leader.

use std::ops::Range;
use std::time::Duration;

use loggos_boxed::boxed;
use loggos_protocol::batch::Record;
use loggos_protocol::ids::{Offset, TopicPartition};

use crate::error::ClientError;
use crate::fetched::{FetchedBatches, FetchedRaw};
use crate::simple::{Fetched, OffsetSpec, SimpleConsumer};
use crate::uncommitted::{Marks, Transactions};

/// The decoded records of one read take at most this many times the size of a fetch, or `DECODED_BYTES_MIN`.
/// A compressed fetch of short records can otherwise take a thousand times its size.
const DECODED_PER_FETCHED_BYTE: usize = 8;
const DECODED_BYTES_MIN: usize = 1 << 20;

/// The records of a range of offsets, a part at a time; see [`SimpleConsumer::range`].
#[derive(Debug)]
pub struct RangeReader {
    consumer: SimpleConsumer,
    partition: TopicPartition,
    offsets: Range<Offset>,
    max_bytes: usize,
    has_met_end: bool,
    /// The rest of a fetch that one read could not take, with its marks if they were resolved.
    unread: Option<(FetchedBatches, Option<Marks>)>,
}

impl SimpleConsumer {
    /// Reads `offsets` in fetches of `max_bytes`. Records that retention has deleted are skipped. It ends
    /// early at the partition's end, which with `ReadCommitted` is the first open transaction.
    pub fn range(&self, partition: &TopicPartition, offsets: Range<Offset>, max_bytes: usize) -> RangeReader {
        RangeReader {
            consumer: self.clone(),
            partition: partition.clone(),
            offsets,
            max_bytes,
            has_met_end: false,
            unread: None,
        }
    }

    /// As [`fetch_marked`](Self::fetch_marked), for a caller that takes an empty result for the partition's
    /// end. It repeats the empty responses of a broker that throttles, or that downloads from its tier.
    ///
    /// The records end early once they take eight times `max_bytes` of memory, and at least 1 MiB. `next` is
    /// then the offset after them.
    ///
    /// # Errors
    /// As [`fetch`](Self::fetch); `Timeout` if they last for the request timeout.
    #[boxed]
    pub async fn fetch_available(
        &self,
        partition: &TopicPartition,
        offset: Offset,
        max_bytes: usize,
    ) -> Result<(Fetched, Marks), ClientError> {
        let mut batches = self.available_batches(partition, offset, max_bytes).await?;
        let marks = Transactions::of(&batches).resolve(self, partition).await?;

        let FetchedBatches { next: end, high_watermark, log_start, .. } = batches;
        let (records, next) = decode_part(&mut batches, end, max_bytes)?;
        Ok((Fetched { records, next, high_watermark, log_start }, marks))
    }

    /// As [`fetch_available`](Self::fetch_available), without decompressing the batches.
    #[doc(hidden)]
    #[boxed]
    pub async fn fetch_available_raw(
        &self,
        partition: &TopicPartition,
        offset: Offset,
        max_bytes: usize,
    ) -> Result<(FetchedRaw, Marks), ClientError> {
        let batches = self.available_batches(partition, offset, max_bytes).await?;
        let marks = Transactions::of(&batches).resolve(self, partition).await?;
        Ok((FetchedRaw::of(batches)?, marks))
    }

    #[boxed]
    pub(crate) async fn available_batches(
        &self,
        partition: &TopicPartition,
        offset: Offset,
        max_bytes: usize,
    ) -> Result<FetchedBatches, ClientError> {
        let began = tokio::time::Instant::now();
        // `fetch_batches` has its own deadline, which a throttle extends.
        let mut retry = self.cluster().retry("fetching records").read_only();
        let mut max_wait = Duration::ZERO;
        loop {
            let batches = self.fetch_batches(partition, offset, max_bytes, max_wait).await?;
            // A new leader's high watermark may lag, and only ListOffsets fails until it has caught up.
            if batches.next > offset
                || (offset >= batches.high_watermark
                    && offset >= self.offset(partition, OffsetSpec::Latest).await?)
            {
                return Ok(batches);
            }

            let what = format!("reading {partition} at offset {offset}");
            retry.failed(ClientError::Timeout { what, after: began.elapsed() }).await?;
            // Kafka 3.6 and 3.7 cancel a read from their tier after the fetch's wait.
            max_wait = self.config().max_wait;
        }
    }
}

impl RangeReader {
    /// The first offset that has not been read.
    pub const fn position(&self) -> Offset {
        self.offsets.start
    }

    /// The next records, of which there may be none; `None` at the end. Their memory is limited as by
    /// [`SimpleConsumer::fetch_available`]. Cancel-safe.
    ///
    /// # Errors
    /// As [`SimpleConsumer::fetch_available`].
    #[boxed]
    pub async fn read(&mut self) -> Result<Option<Vec<Record>>, ClientError> {
        if let Some((batches, marks)) = self.unread.take() {
            return self.decode(batches, marks).map(Some);
        }

        let Some(batches) = self.fetch().await? else { return Ok(None) };
        self.decode(batches, None).map(Some)
    }

    /// As [`read`](Self::read), and tells which records are aborted or open.
    #[boxed]
    pub async fn read_marked(&mut self) -> Result<Option<(Vec<Record>, Marks)>, ClientError> {
        // A rest without marks is fetched again, because they are resolved from a whole fetch.
        let (batches, marks) = if let Some((batches, Some(marks))) = self.unread.take() {
            (batches, marks)
        } else {
            let Some(batches) = self.fetch().await? else { return Ok(None) };
            let marks = Transactions::of(&batches).resolve(&self.consumer, &self.partition).await?;
            (batches, marks)
        };

        let records = self.decode(batches, Some(marks.clone()))?;
        Ok(Some((records, marks)))
    }

    async fn fetch(&mut self) -> Result<Option<FetchedBatches>, ClientError> {
        if self.has_met_end && !self.offsets.is_empty() {
            // An open range would otherwise follow a busy partition for ever.
            let latest = self.consumer.offset(&self.partition, OffsetSpec::Latest).await?;
            self.offsets.end = self.offsets.end.min(latest);
        }

        while !self.offsets.is_empty() {
            let start = self.offsets.start;
            match self.consumer.available_batches(&self.partition, start, self.max_bytes).await {
                Err(ClientError::OffsetOutOfRange { log_start, .. }) if log_start > start => {
                    self.offsets.start = log_start.min(self.offsets.end);
                }
                Err(error) => return Err(error),
                Ok(batches) if batches.next > start => return Ok(Some(batches)),
                Ok(_) => return Ok(None),
            }
        }
        Ok(None)
    }

    fn decode(
        &mut self,
        mut batches: FetchedBatches,
        marks: Option<Marks>,
    ) -> Result<Vec<Record>, ClientError> {
        self.has_met_end = batches.next >= batches.high_watermark;
        let end = batches.next.min(self.offsets.end);
        let (records, next) = decode_part(&mut batches, end, self.max_bytes)?;

        self.offsets.start = next;
        if next < end {
            self.unread = Some((batches, marks));
        }
        Ok(records)
    }
}

/// Decodes the records before `end`, as far as the memory for a fetch of `max_bytes` goes. Returns them and
/// the first offset that is left.
fn decode_part(
    batches: &mut FetchedBatches,
    end: Offset,
    max_bytes: usize,
) -> Result<(Vec<Record>, Offset), ClientError> {
    let mut budget = max_bytes.saturating_mul(DECODED_PER_FETCHED_BYTE).max(DECODED_BYTES_MIN);
    let mut records = Vec::new();
    for record in batches {
        let record = record?;
        if record.offset >= end {
            break;
        }

        let next = record.offset.next();
        budget = budget.saturating_sub(record.memory_bytes());
        records.push(record);
        if budget == 0 {
            return Ok((records, next));
        }
    }
    Ok((records, end))
}
