//! One partition's batches, oldest first: in flight, waiting and open. `accumulator` states the rules for
//! them. Pure.
//!
//! A batch keeps its sequence number over retries, so the broker drops a duplicate. A numbered batch that
//! fails leaves a gap, which the broker would reject, so the queue then starts over in the next producer
//! epoch. No duplicate is detected across epochs, so a batch that may be written fails then, and is not sent
//! again.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use loggos_protocol::batch::{Batch, BatchBuilder, BatchOptions, BatchProducer, Record, RecordView, records};
use loggos_protocol::ids::{Offset, ProducerEpoch, ProducerId, Sequence, TopicId, TopicName, TopicPartition};
use loggos_protocol::kafka::ErrorCode;

use super::delivery::{Delivery, Outcome, Promise, RecordMeta};
use super::metrics::ProducerMetrics;
use super::schedule::{Age, QueueId};
use crate::error::{ClientError, because};

/// A batch's records, before and after they were compressed and checksummed.
#[derive(Debug)]
enum Body {
    Open(BatchBuilder),
    Sealed(Batch),
}

/// A batch in flight. It is sealed outside the accumulator's lock, and returned for a retry.
#[derive(Debug)]
pub struct OutgoingBatch {
    pub partition: TopicPartition,
    pub(super) queue: QueueId,
    /// The batch's number in the accumulator.
    pub batch: u64,
    body: Body,
    producer: Option<BatchProducer>,
    base: Option<Offset>,
}

impl OutgoingBatch {
    /// Compresses the batch and stamps its producer fields, unless that is done.
    #[must_use]
    pub fn seal(self) -> Self {
        let mut batch = match self.body {
            Body::Open(builder) => builder.build(),
            Body::Sealed(batch) => batch,
        };

        if let Some(BatchProducer { id, epoch, base_sequence }) = self.producer {
            let header = &batch.header;
            if (header.producer_id, header.producer_epoch, header.base_sequence) != (id, epoch, base_sequence)
            {
                batch.restamp_producer(id, epoch, base_sequence);
            }
        }
        if let Some(base) = self.base {
            batch.header.give_offset(base);
        }
        Self { body: Body::Sealed(batch), ..self }
    }

    /// The batch, once sealed.
    pub const fn sealed(&self) -> Option<&Batch> {
        match &self.body {
            Body::Sealed(batch) => Some(batch),
            Body::Open(_) => None,
        }
    }
}

/// The offset that a record must get.
#[derive(Clone, Copy, Debug)]
pub struct GivenOffset {
    /// The offset.
    pub offset: Offset,
    /// How many offsets before it stay without a record.
    pub skipped: i32,
}

impl GivenOffset {
    /// The most offsets that a batch skips. They use up sequence numbers, of which a broker distinguishes
    /// 2^30.
    pub const SKIPPED_MAX: i32 = 100_000_000;

    /// Where the partition must end before the record.
    pub fn start(self) -> Offset {
        self.offset.plus(-i64::from(self.skipped))
    }
}

/// How an attempt failed.
#[derive(Clone, Debug)]
pub enum Failure {
    /// A retry may succeed. The error says whether this attempt may have succeeded too.
    Retry(ClientError),
    /// A retry with the new leader may succeed at once.
    Moved(ClientError),
    /// The broker expects another sequence number or epoch.
    Sequence(ClientError),
    /// The batch is too large for the topic, and none of it was written.
    TooLarge(ClientError),
    /// No retry can succeed.
    Fatal(ClientError),
}

impl Failure {
    /// Whether the leader has examined the batch, and not recognised it as one that it has.
    const fn is_about_the_batch(&self) -> bool {
        matches!(self, Self::Sequence(_) | Self::TooLarge(_))
            || matches!(self.error().code(), Some(ErrorCode::INVALID_RECORD | ErrorCode::INVALID_TIMESTAMP))
    }

    pub(super) const fn error(&self) -> &ClientError {
        let (Self::Retry(error)
        | Self::Moved(error)
        | Self::Sequence(error)
        | Self::TooLarge(error)
        | Self::Fatal(error)) = self;
        error
    }
}

/// What the accumulator's owner must do once it has released the lock.
#[derive(Debug, Default)]
pub struct Effects {
    /// The tasks that wait for resolved records.
    pub wakers: Vec<Waker>,
    /// The errors of failed batches. Their callers may never look at them.
    pub failures: Vec<(TopicName, ClientError)>,
    /// Records were resolved, or buffer space was freed.
    pub has_freed: bool,
    pub wake_senders: bool,
    /// A leader or the producer id is missing.
    pub wake_supervisor: bool,
}

/// The accounts that all queues share.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    pub metrics: ProducerMetrics,
    pub effects: Effects,
}

/// A batch in the queue.
#[derive(Debug)]
pub(super) struct Entry {
    number: u64,
    /// Absent in flight.
    body: Option<Body>,
    /// Absent once the batch has expired in flight. It stays in the queue until its request ends.
    promise: Option<Arc<Promise>>,
    records: usize,
    /// How many offsets the batch spans, the skipped ones included.
    count: i32,
    pub(super) bytes: usize,
    pub(super) age: Age,
    pub(super) attempts: u32,
    /// An earlier attempt may have been written.
    ambiguous: bool,
    /// A broker rejected it as a former leader, which it may have become after the append.
    deposed: bool,
    sequence: Option<Sequence>,
    /// The offset at which the batch must begin.
    base: Option<Offset>,
    /// The error of the last attempt.
    last: Option<ClientError>,
}

impl Entry {
    /// Boxed, so that an idle queue is small.
    pub(super) fn new(number: u64, builder: BatchBuilder, age: Age, base: Option<Offset>) -> Box<Self> {
        Box::new(Self {
            number,
            bytes: builder.len(),
            records: builder.count() as usize,
            body: Some(Body::Open(builder)),
            promise: Some(Arc::default()),
            count: 0,
            age,
            attempts: 0,
            ambiguous: false,
            deposed: false,
            sequence: None,
            base,
            last: None,
        })
    }

    const fn builder(&mut self) -> Option<&mut BatchBuilder> {
        match &mut self.body {
            Some(Body::Open(builder)) => Some(builder),
            _ => None,
        }
    }

    /// Appends a record to an open batch.
    pub(super) fn push(
        &mut self,
        record: &RecordView<'_>,
        at: Option<GivenOffset>,
        ledger: &mut Ledger,
    ) -> Delivery {
        let before = if self.count == 0 { 0 } else { self.bytes };
        let builder = self.builder().expect("the open batch has its builder");
        let skipped = at.map_or(0, |at| at.skipped);
        builder.skip(skipped);
        builder.push(record);

        self.bytes = builder.len();
        self.count += skipped + 1;
        self.records += 1;
        ledger.metrics.buffered_bytes += self.bytes - before;
        ledger.metrics.records_queued += 1;
        Delivery::new(self.promise.clone().expect("the open batch is unresolved"), self.count - 1)
    }

    const fn may_be_written(&self) -> bool {
        self.ambiguous || self.deposed || self.body.is_none()
    }

    /// Fails the records. Every failure passes here, so that none denies a write that may have happened.
    fn fail(&mut self, partition: &TopicPartition, mut error: ClientError, ledger: &mut Ledger) {
        let Some(promise) = self.promise.take() else { return };
        if self.may_be_written() && !error.outcome_unknown() {
            let reason = match error {
                ClientError::Undelivered { after, last, .. } => {
                    format!("no acknowledgement within {} ms{}", after.as_millis(), because(last.as_deref()))
                }
                other => other.to_string(),
            };
            error = ClientError::OutcomeUnknown { partition: partition.clone(), reason };
        }

        ledger.effects.failures.push((partition.topic.clone(), error.clone()));
        ledger.metrics.records_failed += self.records as u64;
        ledger.effects.wakers.extend(promise.resolve(Outcome::Failed(Box::new(error))));
        ledger.effects.has_freed = true;
    }
}

/// One partition's batches and sequence state.
#[derive(Debug)]
pub(super) struct BatchQueue {
    pub(super) partition: TopicPartition,
    /// The id of the topic that had this partition when the newest record was queued.
    pub(super) topic_id: TopicId,
    pub(super) open: Option<Box<Entry>>,
    closed: VecDeque<Box<Entry>>,
    pub(super) in_flight: usize,
    next_sequence: Sequence,
    /// The producer id and epoch of its sequence numbers, from its first batch on.
    identity: Option<(ProducerId, ProducerEpoch)>,
    pub(super) not_before: Duration,
    /// The sequences start over in the next epoch, as soon as nothing is in flight.
    pub(super) restart: bool,
    /// A batch of this epoch was written. Until then a leader without producer state accepts any sequence, so
    /// a second batch in flight could be written before the first.
    pub(super) proven: bool,
    /// The number of batches written while an older one was in flight, as after a leader stalled; and the
    /// first record of the newest.
    overtakers: usize,
    newest_overtaker: u64,
    /// The size at which batches are closed. It shrinks when the topic rejects one.
    pub(super) batch_bytes: usize,
}

impl BatchQueue {
    pub(super) const fn new(partition: TopicPartition, batch_bytes: usize) -> Self {
        Self {
            partition,
            topic_id: TopicId::NONE,
            open: None,
            closed: VecDeque::new(),
            in_flight: 0,
            next_sequence: Sequence::new(0),
            identity: None,
            not_before: Duration::ZERO,
            restart: false,
            proven: false,
            overtakers: 0,
            newest_overtaker: 0,
            batch_bytes,
        }
    }

    /// Closes the open batch if `record` would make it too large or doesn't have its next offset.
    pub(super) fn close_unless_fits(&mut self, record: &RecordView<'_>, at: Option<GivenOffset>) {
        let Some(open) = &mut self.open else { return };
        let follows = at.map(GivenOffset::start) == open.base.map(|base| base.plus(i64::from(open.count)))
            && at.is_none_or(|at| open.count + at.skipped <= GivenOffset::SKIPPED_MAX);
        let Some(builder) = open.builder() else { return };
        if !follows || builder.len() + builder.record_len(record) > self.batch_bytes {
            self.close();
        }
    }

    pub(super) fn close(&mut self) {
        self.closed.extend(self.open.take());
    }

    /// The batches that a broker may have written since the oldest one in flight. Brokers detect duplicates
    /// only among the last few, so batches that overtook it count too.
    pub(super) const fn window(&self) -> usize {
        self.in_flight + self.overtakers
    }

    /// Removes a resolved batch, and frees its buffer space.
    fn remove(&mut self, index: usize, ledger: &mut Ledger) {
        let entry = self.closed.remove(index).expect("the batch is queued");
        assert!(entry.promise.is_none(), "a record would wait forever");
        ledger.metrics.buffered_bytes -= entry.bytes;
        ledger.effects.has_freed = true;

        if self.closed.front().is_none_or(|front| front.age.first_record > self.newest_overtaker) {
            self.overtakers = 0;
        }
    }

    /// Fails and removes a batch that is not in flight.
    fn discard(&mut self, index: usize, error: ClientError, ledger: &mut Ledger) {
        // A sequence number that was used but perhaps not written would leave a gap.
        self.restart |= self.closed[index].sequence.is_some();
        self.closed[index].fail(&self.partition, error, ledger);
        self.remove(index, ledger);
    }

    pub(super) fn first_waiting(&self) -> Option<(usize, &Entry)> {
        self.closed.iter().map(Box::as_ref).enumerate().find(|(_, entry)| entry.body.is_some())
    }

    /// Takes the first batch that isn't in flight, and assigns its sequence number if it has none.
    pub(super) fn take(
        &mut self,
        id: QueueId,
        producer: Option<(ProducerId, ProducerEpoch)>,
    ) -> Option<OutgoingBatch> {
        if self.first_waiting().is_none() {
            self.close();
        }
        let entry = self.closed.iter_mut().find(|entry| entry.body.is_some())?;

        let producer = producer.map(|newest| {
            let (id, epoch) = *self.identity.get_or_insert(newest);
            let base_sequence = match entry.sequence {
                Some(sequence) => sequence,
                None => {
                    let sequence = self.next_sequence;
                    self.next_sequence = sequence.plus(entry.count);
                    entry.sequence = Some(sequence);
                    sequence
                }
            };
            BatchProducer { id, epoch, base_sequence }
        });

        let body = entry.body.take()?;
        self.in_flight += 1;
        Some(OutgoingBatch {
            partition: self.partition.clone(),
            queue: id,
            batch: entry.number,
            body,
            producer,
            base: entry.base,
        })
    }

    /// Notes that a batch's request has ended, and returns the batch's index.
    pub(super) fn returned(&mut self, batch: u64) -> Option<usize> {
        let index = self.closed.iter().position(|entry| entry.number == batch)?;
        self.in_flight -= 1;
        Some(index)
    }

    /// Resolves and removes a batch that was written at `offset`.
    pub(super) fn written(&mut self, now: Duration, index: usize, offset: Offset, ledger: &mut Ledger) {
        let entry = &mut self.closed[index];
        if index > 0 {
            self.overtakers += 1;
            self.newest_overtaker = self.newest_overtaker.max(entry.age.first_record);
        }

        if let Some(promise) = entry.promise.take() {
            let Ledger { metrics, effects } = ledger;
            metrics.records_written += entry.records as u64;
            metrics.batches_written += 1;
            metrics.bytes_written += entry.bytes as u64;
            metrics.batch_latency += now.saturating_sub(entry.age.created);
            let base = RecordMeta { partition: self.partition.partition, offset };
            effects.wakers.extend(promise.resolve(Outcome::Written(base)));
        }

        self.not_before = Duration::ZERO;
        self.proven = true;
        self.remove(index, ledger);
    }

    /// Requeues a batch after `failure`, or fails it. Returns whether it will be retried.
    pub(super) fn requeue(
        &mut self,
        index: usize,
        outgoing: OutgoingBatch,
        failure: Failure,
        ledger: &mut Ledger,
    ) -> bool {
        // Without a sequence number, a batch with a given offset is also rejected for being there already.
        let is_recognisable = outgoing.producer.is_some() || outgoing.base.is_none();
        if index == 0 && is_recognisable && !self.restart && failure.is_about_the_batch() {
            // The leader lacks this batch, and so those with later sequence numbers.
            self.closed.iter_mut().for_each(|entry| entry.deposed = false);
        }

        let entry = &mut self.closed[index];
        let (error, may_retry) = match failure {
            Failure::Retry(error) | Failure::Moved(error) => (error, true),
            // After another batch, this only means that the other one isn't written yet.
            Failure::Sequence(error) if index > 0 || self.restart => (error, true),
            Failure::Sequence(error) => {
                self.restart = true;
                // The next epoch has new sequences, so the broker wouldn't recognise an earlier write.
                (error, !entry.ambiguous)
            }
            Failure::Fatal(error) | Failure::TooLarge(error) => (error, false),
        };

        entry.attempts = entry.attempts.saturating_add(1);
        entry.ambiguous |= error.outcome_unknown();
        entry.deposed |=
            matches!(error.code(), Some(ErrorCode::NOT_LEADER_OR_FOLLOWER | ErrorCode::KAFKA_STORAGE_ERROR));
        entry.body = Some(outgoing.body);

        if !may_retry || entry.promise.is_none() {
            self.discard(index, error, ledger);
            return false;
        }
        entry.last = Some(error);
        ledger.metrics.retries += 1;
        true
    }

    /// Replaces a batch that is too large with its two halves, which keep its position and sequence numbers
    /// so that later batches still follow. The second half gets the id `second`. `None` for a single record.
    pub(super) fn split(
        &mut self,
        index: usize,
        outgoing: &OutgoingBatch,
        options: BatchOptions,
        second: u64,
        ledger: &mut Ledger,
    ) -> Option<()> {
        let records: Vec<Record> = records(outgoing.sealed()?).ok()?.collect::<Result<_, _>>().ok()?;
        let half = records.len() / 2;
        let entry = &mut self.closed[index];
        if half == 0 || records.len() != entry.records {
            return None;
        }
        let whole = entry.promise.take()?;

        let built = |records: &[Record], mut next: Offset| {
            let mut builder = BatchBuilder::new(options);
            for Record { offset, timestamp, key, value, headers } in records {
                builder.skip((offset.raw() - next.raw()) as i32);
                next = offset.next();
                let key = key.as_deref();
                let value = value.as_deref();
                builder.push(&RecordView { timestamp: *timestamp, key, value, headers });
            }
            builder
        };
        let start = entry.base.unwrap_or(Offset::ZERO);
        let middle = records[half - 1].offset.next();
        let front = built(&records[..half], start);
        let back = built(&records[half..], middle);

        ledger.metrics.buffered_bytes =
            ledger.metrics.buffered_bytes - entry.bytes + front.len() + back.len();
        self.batch_bytes = entry.bytes / 2;

        let count = (middle.raw() - start.raw()) as i32;
        let base = entry.base.map(|base| base.plus(i64::from(count)));
        let mut rest = Entry::new(second, back, entry.age, base);
        rest.count = entry.count - count;
        rest.sequence = entry.sequence.map(|sequence| sequence.plus(count));
        rest.ambiguous = entry.ambiguous;
        rest.deposed = entry.deposed;

        entry.bytes = front.len();
        entry.records = half;
        entry.count = count;
        entry.attempts = 0;
        entry.body = Some(Body::Open(front));

        let front = Arc::clone(entry.promise.get_or_insert_default());
        let back = Arc::clone(rest.promise.get_or_insert_default());
        ledger.effects.wakers.extend(whole.resolve(Outcome::Split { at: count, front, back }));
        self.closed.insert(index + 1, rest);
        Some(())
    }

    /// Whether the queue has no further epoch under this producer id.
    pub(super) fn has_used_up(&self, producer: ProducerId) -> bool {
        self.identity.is_some_and(|(id, epoch)| id == producer && epoch.raw() >= i16::MAX - 1)
    }

    /// Restarts the sequences in the next epoch, or after the last under the newest producer id. Fails the
    /// batches that may have been written in the old epoch.
    pub(super) fn start_over(&mut self, ledger: &mut Ledger) {
        assert_eq!(self.in_flight, 0, "a batch of the old epoch is in flight");

        while let Some(index) = self.closed.iter().position(|entry| entry.may_be_written()) {
            let last = self.closed[index].last.as_ref();
            let reason = last.map_or_else(|| "no response came".to_owned(), ToString::to_string);
            self.discard(
                index,
                ClientError::OutcomeUnknown { partition: self.partition.clone(), reason },
                ledger,
            );
        }

        for entry in &mut self.closed {
            entry.sequence = None;
            entry.attempts = 0;
        }

        self.restart = false;
        self.proven = false;
        self.overtakers = 0;
        self.identity = match self.identity {
            Some((id, epoch)) if !self.has_used_up(id) => Some((id, ProducerEpoch::new(epoch.raw() + 1))),
            _ => None,
        };
        self.next_sequence = Sequence::new(0);
    }

    /// Fails the oldest unresolved batch, even in flight.
    pub(super) fn fail_oldest(&mut self, error: ClientError, ledger: &mut Ledger) {
        let index = self.closed.iter().take_while(|entry| entry.promise.is_none()).count();
        if index == self.closed.len() {
            self.close();
        }

        match self.closed[index].body {
            Some(_) => self.discard(index, error, ledger),
            None => self.closed[index].fail(&self.partition, error, ledger),
        }
    }

    /// Fails the batches that are not in flight.
    pub(super) fn fail_waiting(&mut self, error: &ClientError, ledger: &mut Ledger) {
        self.close();
        while let Some((index, _)) = self.first_waiting() {
            self.discard(index, error.clone(), ledger);
        }
    }

    pub(super) fn last_error(&self) -> Option<&ClientError> {
        self.closed.front()?.last.as_ref()
    }

    pub(super) fn oldest_unresolved(&self) -> Option<Age> {
        self.closed.iter().chain(&self.open).find(|entry| entry.promise.is_some()).map(|entry| entry.age)
    }
}
