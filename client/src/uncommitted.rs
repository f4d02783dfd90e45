//! Tells which fetched records belong to aborted or open transactions, which a `read_uncommitted` fetch
//! doesn't say.
//!
//! Most transactions end with a marker in the same response. Of the others, those before the last stable
//! offset have ended, and one `read_committed` fetch of a single batch lists the aborted ones. A later one is
//! open if the leader says so, and otherwise its marker is searched. Other records cost no request.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use loggos_boxed::boxed;
use loggos_protocol::batch::{Batch, Marker};
use loggos_protocol::ids::{Offset, ProducerId, TopicPartition};
use loggos_protocol::kafka::ErrorCode;

use crate::admin::BrokerAdmin;
use crate::config::{ConsumerConfig, Isolation};
use crate::error::ClientError;
use crate::fetched::FetchedBatches;
use crate::simple::{Fetched, SimpleConsumer};

/// How far a marker is searched. Without one, its transaction counts as open.
const SEARCH_BYTES: usize = 32 << 20;
const SEARCH_FETCH_BYTES: usize = 1 << 20;

/// Why a record is not committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Uncommitted {
    /// The record's transaction was aborted.
    Aborted,
    /// The record's transaction had not ended when the record was fetched.
    Open,
}

impl Uncommitted {
    /// `aborted` or `open`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Aborted => "aborted",
            Self::Open => "open",
        }
    }
}

/// The uncommitted records of one fetch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Marks(Vec<(Range<Offset>, Uncommitted)>);

impl Marks {
    /// `None` for a record that is committed, or was written without a transaction.
    pub fn of(&self, offset: Offset) -> Option<Uncommitted> {
        let (range, mark) = self.0.get(self.0.partition_point(|(range, _)| range.end <= offset))?;
        range.contains(&offset).then_some(*mark)
    }
}

/// The transactions of one fetch, while their outcomes are looked up.
#[derive(Debug, Default)]
pub(crate) struct Transactions {
    marks: Vec<(Range<Offset>, Uncommitted)>,
    /// Each producer's batches after its last marker.
    undecided: BTreeMap<ProducerId, Vec<Range<Offset>>>,
    /// The last offset of the fetch that is before the last stable offset.
    last_stable: Option<Offset>,
    next: Offset,
    high_watermark: Offset,
}

impl Transactions {
    pub(crate) fn of(fetched: &FetchedBatches) -> Self {
        let mut all = Self { next: fetched.next, high_watermark: fetched.high_watermark, ..Self::default() };
        let Some(stable_end) = fetched.unfiltered_stable_end else { return all };

        for batch in fetched.batches() {
            let header = &batch.header;
            if header.next_offset() <= stable_end {
                all.last_stable = Some(header.last_offset());
            }
            if header.is_control() {
                all.apply_marker(batch);
            } else if header.is_transactional() {
                let batches = all.undecided.entry(header.producer_id).or_default();
                batches.push(header.base_offset..header.next_offset());
            }
        }
        all
    }

    fn apply_marker(&mut self, batch: &Batch) {
        if let Some(marker) = Marker::of(batch) {
            self.decide(marker.producer_id, (!marker.committed).then_some(Uncommitted::Aborted));
        }
    }

    fn decide(&mut self, producer: ProducerId, mark: Option<Uncommitted>) {
        let Some(batches) = self.undecided.remove(&producer) else { return };
        if let Some(mark) = mark {
            self.marks.extend(batches.into_iter().map(|range| (range, mark)));
        }
    }

    /// The undecided producers with their first offsets in the fetch.
    fn starts(&self) -> Vec<(ProducerId, Offset)> {
        self.undecided.iter().filter_map(|(id, batches)| Some((*id, batches.first()?.start))).collect()
    }

    pub(crate) async fn resolve(
        mut self,
        consumer: &SimpleConsumer,
        partition: &TopicPartition,
    ) -> Result<Marks, ClientError> {
        if !self.undecided.is_empty() {
            Box::pin(self.look_up(consumer, partition)).await?;
        }
        self.marks.sort_unstable_by_key(|(range, _)| range.start);
        Ok(Marks(self.marks))
    }

    async fn look_up(
        &mut self,
        consumer: &SimpleConsumer,
        partition: &TopicPartition,
    ) -> Result<(), ClientError> {
        let mut ended = self.starts();
        ended.retain(|(_, start)| Some(*start) <= self.last_stable);
        if !ended.is_empty()
            && let Some(offset) = self.last_stable
        {
            // The ended transactions all span this offset, so a fetch of it lists those that were aborted.
            let config = ConsumerConfig { isolation: Isolation::ReadCommitted, ..consumer.config().clone() };
            let committed = SimpleConsumer::with_cluster(consumer.cluster().clone(), config);
            let probe = committed.fetch_some(partition, offset, 1).await?;
            for (producer, start) in ended {
                self.decide(producer, probe.lists_aborted(producer, start).then_some(Uncommitted::Aborted));
            }
        }

        if !self.undecided.is_empty() && self.next < self.high_watermark {
            let open = open_transactions(consumer, partition).await.unwrap_or_default();
            for (producer, start) in self.starts() {
                if open.get(&producer).is_some_and(|first| *first <= start) {
                    self.decide(producer, Some(Uncommitted::Open));
                }
            }
        }

        let mut bytes = 0;
        while !self.undecided.is_empty() && self.next < self.high_watermark && bytes < SEARCH_BYTES {
            let later = consumer.fetch_some(partition, self.next, SEARCH_FETCH_BYTES).await?;
            for batch in later.batches() {
                self.apply_marker(batch);
            }
            self.next = later.next;
            bytes += later.bytes;
        }

        for (producer, _) in self.starts() {
            self.decide(producer, Some(Uncommitted::Open));
        }
        Ok(())
    }
}

/// The first offset of each producer's open transaction. They only save the search for a marker, so a failure
/// does no harm.
async fn open_transactions(
    consumer: &SimpleConsumer,
    partition: &TopicPartition,
) -> Option<BTreeMap<ProducerId, Offset>> {
    let leader = BrokerAdmin::new(consumer.cluster(), Some(consumer.cluster().leader(partition).await.ok()?));
    let mut described = leader.describe_producers(std::slice::from_ref(partition)).await.ok()?;
    let producers = described.remove(partition)?.ok()?.into_iter();
    Some(producers.filter_map(|one| Some((one.producer_id, one.transaction_start?))).collect())
}

impl SimpleConsumer {
    /// As [`fetch`](Self::fetch), and tells which records are aborted or open. With `ReadCommitted` none are.
    ///
    /// # Errors
    /// As [`fetch`](Self::fetch).
    #[boxed]
    pub async fn fetch_marked(
        &self,
        partition: &TopicPartition,
        offset: Offset,
        max_bytes: usize,
        max_wait: Duration,
    ) -> Result<(Fetched, Marks), ClientError> {
        let batches = self.fetch_batches(partition, offset, max_bytes, max_wait).await?;
        let marks = Transactions::of(&batches).resolve(self, partition).await?;
        Ok((Fetched::decode(batches)?, marks))
    }

    /// Fetches batches that are known to exist. A broker that throttles, or has just become the leader,
    /// responds without them.
    async fn fetch_some(
        &self,
        partition: &TopicPartition,
        offset: Offset,
        max_bytes: usize,
    ) -> Result<FetchedBatches, ClientError> {
        self.retry("looking up transactions", partition)
            .run(|| async {
                let fetched = self.fetch_batches(partition, offset, max_bytes, Duration::ZERO).await?;
                if fetched.next > offset {
                    return Ok(fetched);
                }
                let what = format!("looking up the transactions of {partition} at offset {offset}");
                Err(ClientError::refused(what, ErrorCode::OFFSET_NOT_AVAILABLE))
            })
            .await
    }
}
