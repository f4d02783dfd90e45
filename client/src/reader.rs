//! Reads many partitions without a group. The reader keeps a position for each, and fetches one request
//! ahead.

use std::collections::BTreeMap;
use std::time::Duration;

use loggos_boxed::boxed;
use loggos_protocol::ids::{Offset, TopicName, TopicPartition};
use tokio::time::{Instant, timeout_at};

use crate::consumer::fetcher::{FetchTarget, Fetcher, Outcomes};
use crate::error::ClientError;
use crate::simple::{FetchFrom, Fetched, OffsetSpec, SimpleConsumer};
use crate::uncommitted::{Marks, Transactions};

/// A partition's records, with their transactions and the offset from which they were fetched.
type Polled = (FetchFrom, Fetched, Transactions);

/// Reads many partitions. Dropping it cancels the requests in flight.
#[derive(Debug)]
pub struct Reader {
    consumer: SimpleConsumer,
    fetcher: Fetcher<(), (Transactions, Fetched)>,
    max_bytes: usize,
    positions: BTreeMap<TopicPartition, Position>,
}

#[derive(Clone, Copy, Debug)]
struct Position {
    offset: Offset,
    end: Option<Offset>,
}

impl Reader {
    /// Reads the partitions of `positions`, from there.
    pub fn new(
        consumer: SimpleConsumer,
        positions: impl IntoIterator<Item = (TopicPartition, Offset)>,
    ) -> Self {
        let position = |(partition, offset)| (partition, Position { offset, end: None });
        Self {
            max_bytes: consumer.config().partition_max_bytes,
            consumer: consumer.clone(),
            fetcher: Fetcher::new(consumer, |batches| {
                Ok((Transactions::of(&batches), Fetched::decode(batches)?))
            }),
            positions: positions.into_iter().map(position).collect(),
        }
    }

    /// Reads all partitions of a topic, from `spec` in each.
    ///
    /// # Errors
    /// As [`SimpleConsumer::offsets`].
    #[boxed]
    pub async fn of_topic(
        consumer: SimpleConsumer,
        topic: &TopicName,
        spec: OffsetSpec,
    ) -> Result<Self, ClientError> {
        let offsets = consumer.offsets(topic, spec).await?;
        let at = |(partition, offset)| (TopicPartition { topic: topic.clone(), partition }, offset);
        Ok(Self::new(consumer, offsets.into_iter().map(at)))
    }

    /// The offset that comes next, for each partition.
    pub fn positions(&self) -> impl Iterator<Item = (&TopicPartition, Offset)> {
        self.positions.iter().map(|(partition, position)| (partition, position.offset))
    }

    /// The offset that comes next.
    pub fn position(&self, partition: &TopicPartition) -> Option<Offset> {
        self.positions.get(partition).map(|position| position.offset)
    }

    /// The high watermark or last stable offset, as of the last response.
    pub fn high_watermark(&self, partition: &TopicPartition) -> Option<Offset> {
        self.positions.get(partition)?.end
    }

    /// Reads `partition` from `offset` on, whether it was read before or not. Prefetched records are
    /// discarded.
    pub fn seek(&mut self, partition: TopicPartition, offset: Offset) {
        let end = self.high_watermark(&partition);
        self.positions.insert(partition, Position { offset, end });
    }

    /// Stops reading `partition`.
    pub fn remove(&mut self, partition: &TopicPartition) {
        self.positions.remove(partition);
    }

    /// Returns the next records of some partitions, or none after `max_wait`. Transient errors are retried
    /// here.
    ///
    /// # Errors
    /// A permanent error such as `OffsetOutOfRange`: [`seek`](Self::seek) or [`remove`](Self::remove) the
    /// partition to continue.
    #[boxed]
    pub async fn poll(&mut self, max_wait: Duration) -> Result<Vec<(TopicPartition, Fetched)>, ClientError> {
        let polled = self.receive(max_wait).await?;
        Ok(polled.into_iter().map(|(from, fetched, _)| (from.partition, fetched)).collect())
    }

    /// As [`poll`](Self::poll), and tells which records are aborted or open. The lookup for that may take
    /// longer than `max_wait`.
    ///
    /// # Errors
    /// As [`poll`](Self::poll).
    #[boxed]
    pub async fn poll_marked(
        &mut self,
        max_wait: Duration,
    ) -> Result<Vec<(TopicPartition, Fetched, Marks)>, ClientError> {
        let polled = self.receive(max_wait).await?;
        // Records are fetched again if their lookup fails or is cancelled.
        polled.iter().for_each(|(from, ..)| self.seek(from.partition.clone(), from.offset));
        let (mut found, mut fatal) = (Vec::new(), None);
        for (FetchFrom { partition, .. }, fetched, transactions) in polled {
            match transactions.resolve(&self.consumer, &partition).await {
                Ok(marks) => found.push((partition, fetched, marks)),
                Err(error) if error.retriable_read() => {}
                Err(error) => fatal = Some(error),
            }
        }
        found.iter().for_each(|(partition, fetched, _)| self.seek(partition.clone(), fetched.next));
        fatal.filter(|_| found.is_empty()).map_or(Ok(found), Err)
    }

    async fn receive(&mut self, max_wait: Duration) -> Result<Vec<Polled>, ClientError> {
        let deadline = Instant::now() + max_wait;
        self.fetch();
        while let Ok(outcomes) = timeout_at(deadline, self.fetcher.receive()).await {
            let found = self.advance(outcomes)?;
            // The next records arrive while the caller works on these.
            self.fetch();
            if !found.is_empty() || Instant::now() >= deadline {
                return Ok(found);
            }
        }
        Ok(Vec::new())
    }

    fn fetch(&mut self) {
        let targets = self.positions().map(|(partition, offset)| {
            let from = FetchFrom { partition: partition.clone(), offset, max_bytes: self.max_bytes };
            FetchTarget { from, full: false, tag: () }
        });
        self.fetcher.send(targets.collect());
    }

    /// Moves the positions, and returns the partitions that advanced.
    fn advance(
        &mut self,
        outcomes: Outcomes<(), (Transactions, Fetched)>,
    ) -> Result<Vec<Polled>, ClientError> {
        let (mut found, mut fatal) = (Vec::new(), None);
        for (FetchTarget { from, .. }, outcome) in outcomes {
            match (self.positions.get_mut(&from.partition).filter(|at| at.offset == from.offset), outcome) {
                // A seek or a removal has made the response stale.
                (None, _) => {}
                (Some(position), Ok((transactions, fetched))) => {
                    *position = Position { offset: fetched.next, end: Some(fetched.high_watermark) };
                    if fetched.next > from.offset {
                        found.push((from, fetched, transactions));
                    }
                }
                (Some(_), Err(error)) => fatal = Some(error),
            }
        }
        // The records of other partitions must not be lost; the error recurs with the next fetch.
        fatal.filter(|_| found.is_empty()).map_or(Ok(found), Err)
    }
}
