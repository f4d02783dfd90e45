//! Reads a range of offsets of one partition to its end, through throttling, retention and changes of leader.

use std::ops::Range;
use std::time::Duration;

use loggos_boxed::boxed;
use loggos_protocol::batch::Record;
use loggos_protocol::ids::{Offset, TopicPartition};

use crate::error::ClientError;
use crate::fetched::FetchedBatches;
use crate::simple::{Fetched, OffsetSpec, SimpleConsumer};
use crate::uncommitted::{Marks, Transactions};

/// The records of a range of offsets, a fetch at a time; see [`SimpleConsumer::range`].
#[derive(Debug)]
pub struct RangeReader {
    consumer: SimpleConsumer,
    partition: TopicPartition,
    offsets: Range<Offset>,
    max_bytes: usize,
    has_met_end: bool,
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
        }
    }

    /// As [`fetch_marked`](Self::fetch_marked), for a caller that takes an empty result for the partition's
    /// end. It repeats the empty responses of a broker that throttles, or that downloads from its tier.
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
        let batches = self.available_batches(partition, offset, max_bytes).await?;
        let marks = Transactions::of(&batches).resolve(self, partition).await?;
        Ok((Fetched::decode(batches)?, marks))
    }

    #[boxed]
    async fn available_batches(
        &self,
        partition: &TopicPartition,
        offset: Offset,
        max_bytes: usize,
    ) -> Result<FetchedBatches, ClientError> {
        let began = tokio::time::Instant::now();
        let attempt = || async {
            let batches = self.fetch_batches(partition, offset, max_bytes, Duration::ZERO).await?;
            // A new leader's high watermark may lag, and only ListOffsets fails until it has caught up.
            if batches.next > offset
                || (offset >= batches.high_watermark
                    && offset >= self.offset(partition, OffsetSpec::Latest).await?)
            {
                return Ok(batches);
            }
            Err(ClientError::Timeout {
                what: format!("reading {partition} at offset {offset}"),
                after: began.elapsed(),
            })
        };
        self.cluster().retry("fetching records").read_only().run(attempt).await
    }
}

impl RangeReader {
    /// The first offset that has not been read.
    pub const fn position(&self) -> Offset {
        self.offsets.start
    }

    /// The records of the next fetch, of which there may be none; `None` at the end. Cancel-safe.
    ///
    /// # Errors
    /// As [`SimpleConsumer::fetch_available`].
    #[boxed]
    pub async fn read(&mut self) -> Result<Option<Vec<Record>>, ClientError> {
        let Some(batches) = self.fetch().await? else { return Ok(None) };
        Ok(Some(self.decode(batches)?))
    }

    /// As [`read`](Self::read), and tells which records are aborted or open.
    #[boxed]
    pub async fn read_marked(&mut self) -> Result<Option<(Vec<Record>, Marks)>, ClientError> {
        let Some(batches) = self.fetch().await? else { return Ok(None) };
        let marks = Transactions::of(&batches).resolve(&self.consumer, &self.partition).await?;
        Ok(Some((self.decode(batches)?, marks)))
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

    fn decode(&mut self, batches: FetchedBatches) -> Result<Vec<Record>, ClientError> {
        self.has_met_end = batches.next >= batches.high_watermark;
        let next = batches.next.min(self.offsets.end);
        let within = batches.take_while(|record| !record.as_ref().is_ok_and(|record| record.offset >= next));
        let records = within.collect::<Result<_, _>>()?;
        self.offsets.start = next;
        Ok(records)
    }
}
