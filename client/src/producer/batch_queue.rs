//! One partition's batches, oldest first: in flight, waiting and open. `accumulator` states the rules for
//! them. Pure.

use std::collections::VecDeque;
use std::time::Duration;

use loggos_protocol::batch::{Batch, BatchBuilder, BatchOptions, BatchProducer, Record, RecordView, records};
use loggos_protocol::ids::{Offset, ProducerEpoch, ProducerId, Sequence, TopicPartition};

use crate::error::ClientError;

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
    /// Its id in the accumulator.
    pub batch: u64,
    /// Its approximate size.
    pub bytes: usize,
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
    pub(super) const fn error(&self) -> &ClientError {
        let (Self::Retry(error)
        | Self::Moved(error)
        | Self::Sequence(error)
        | Self::TooLarge(error)
        | Self::Fatal(error)) = self;
        error
    }
}

/// A batch in the queue.
#[derive(Debug)]
pub(super) struct Entry<W> {
    number: u64,
    /// Absent in flight.
    body: Option<Body>,
    pub(super) waiters: Vec<W>,
    /// Its offsets, the skipped ones included.
    count: i32,
    /// The offset of each record, if they are given.
    pub(super) offsets: Vec<Offset>,
    pub(super) bytes: usize,
    pub(super) created: Duration,
    pub(super) first_record: u64,
    pub(super) attempts: u32,
    /// An earlier attempt may have been written.
    ambiguous: bool,
    sequence: Option<Sequence>,
    /// The offset at which the batch must begin.
    pub(super) base: Option<Offset>,
    pub(super) last: Option<ClientError>,
}

impl<W> Entry<W> {
    pub(super) const fn new(
        number: u64,
        builder: BatchBuilder,
        created: Duration,
        first_record: u64,
        base: Option<Offset>,
    ) -> Self {
        Self {
            number,
            bytes: builder.len(),
            body: Some(Body::Open(builder)),
            waiters: Vec::new(),
            count: 0,
            offsets: Vec::new(),
            created,
            first_record,
            attempts: 0,
            ambiguous: false,
            sequence: None,
            base,
            last: None,
        }
    }

    const fn builder(&mut self) -> Option<&mut BatchBuilder> {
        match &mut self.body {
            Some(Body::Open(builder)) => Some(builder),
            _ => None,
        }
    }

    /// Appends a record to an open batch. Returns the bytes added, which for the first record include the
    /// header.
    pub(super) fn push(&mut self, record: &RecordView<'_>, at: Option<GivenOffset>, waiter: W) -> usize {
        let before = if self.count == 0 { 0 } else { self.bytes };
        let builder = self.builder().expect("the open batch has its builder");
        let skipped = at.map_or(0, |at| at.skipped);
        builder.skip(skipped);
        builder.push(record);
        let bytes = builder.len();
        (self.bytes, self.count) = (bytes, self.count + skipped + 1);
        self.offsets.extend(at.map(|at| at.offset));
        self.waiters.push(waiter);
        bytes - before
    }

    pub(super) const fn is_full(&self, limit: usize) -> bool {
        self.bytes >= limit
    }

    pub(super) fn failed_with(mut self, error: ClientError) -> Self {
        self.last = Some(error);
        self
    }

    /// The waiters, each with the last error.
    pub(super) fn into_failed(self) -> Vec<(W, ClientError)> {
        let error = self.last.unwrap_or(ClientError::Closed);
        self.waiters.into_iter().map(|waiter| (waiter, error.clone())).collect()
    }
}

/// One partition's batches and sequence state.
#[derive(Debug)]
pub(super) struct BatchQueue<W> {
    pub(super) open: Option<Entry<W>>,
    closed: VecDeque<Entry<W>>,
    next_sequence: Sequence,
    epoch_bumps: i16,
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
    /// The size at which batches are closed, once the topic has rejected a larger one.
    batch_bytes: Option<usize>,
}

impl<W> Default for BatchQueue<W> {
    fn default() -> Self {
        Self {
            open: None,
            closed: VecDeque::new(),
            next_sequence: Sequence::new(0),
            epoch_bumps: 0,
            not_before: Duration::ZERO,
            restart: false,
            proven: false,
            overtakers: 0,
            newest_overtaker: 0,
            batch_bytes: None,
        }
    }
}

impl<W> BatchQueue<W> {
    /// The size at which a batch is closed.
    pub(super) fn batch_bytes(&self, configured: usize) -> usize {
        self.batch_bytes.unwrap_or(configured)
    }

    /// Closes the open batch if `record` would exceed `limit` or doesn't have its next offset. Returns
    /// whether it did.
    pub(super) fn close_unless_fits(
        &mut self,
        record: &RecordView<'_>,
        at: Option<GivenOffset>,
        limit: usize,
    ) -> bool {
        let Some(open) = &mut self.open else { return false };
        let follows = at.map(GivenOffset::start) == open.base.map(|base| base.plus(i64::from(open.count)))
            && at.is_none_or(|at| open.count + at.skipped <= GivenOffset::SKIPPED_MAX);
        let Some(builder) = open.builder() else { return false };
        let fits = follows && builder.len() + builder.record_len(record) <= limit;
        if !fits {
            self.close();
        }
        !fits
    }

    pub(super) fn close(&mut self) {
        self.closed.extend(self.open.take());
    }

    pub(super) fn in_flight(&self) -> usize {
        self.closed.iter().filter(|entry| entry.body.is_none()).count()
    }

    /// The batches that a broker may have written since the oldest one in flight. Brokers detect duplicates
    /// only among the last few, so batches that overtook it count too.
    pub(super) fn window(&self) -> usize {
        self.in_flight() + self.overtakers
    }

    fn count_overtakers(&mut self) {
        if self.closed.front().is_none_or(|front| front.first_record > self.newest_overtaker) {
            self.overtakers = 0;
        }
    }

    pub(super) fn first_waiting(&self) -> Option<(usize, &Entry<W>)> {
        self.closed.iter().enumerate().find(|(_, entry)| entry.body.is_some())
    }

    /// Takes the first batch that isn't in flight, and assigns its sequence number if it has none. `None`
    /// also once the partition's 32767 epochs are used up.
    pub(super) fn take(
        &mut self,
        partition: &TopicPartition,
        producer: Option<(ProducerId, ProducerEpoch)>,
    ) -> Option<OutgoingBatch> {
        if self.first_waiting().is_none() {
            self.close();
        }
        let (bumps, next) = (self.epoch_bumps, &mut self.next_sequence);
        let entry = self.closed.iter_mut().find(|entry| entry.body.is_some())?;
        let producer = match producer {
            None => None,
            Some(identity) => {
                let sequence = *entry.sequence.get_or_insert_with(|| {
                    let sequence = *next;
                    *next = sequence.plus(entry.count);
                    sequence
                });
                Some(batch_producer(identity, bumps, sequence)?)
            }
        };
        let body = entry.body.take()?;
        Some(OutgoingBatch {
            partition: partition.clone(),
            batch: entry.number,
            bytes: entry.bytes,
            body,
            producer,
            base: entry.base,
        })
    }

    /// Removes a batch that was written.
    pub(super) fn written(&mut self, batch: u64) -> Option<Entry<W>> {
        let index = self.closed.iter().position(|entry| entry.number == batch)?;
        if index > 0 {
            self.overtakers += 1;
            self.newest_overtaker = self.newest_overtaker.max(self.closed[index].first_record);
        }
        let entry = self.closed.remove(index);
        self.count_overtakers();
        entry
    }

    /// Requeues a batch after `failure`, or removes and returns it if it can't be retried.
    pub(super) fn requeue(
        &mut self,
        outgoing: OutgoingBatch,
        failure: Failure,
        idempotent: bool,
    ) -> Option<Entry<W>> {
        let index = self.closed.iter().position(|entry| entry.number == outgoing.batch)?;
        let entry = &mut self.closed[index];
        let (error, again) = match failure {
            Failure::Retry(error) | Failure::Moved(error) => (error, true),
            // After another batch, this only means that the other one isn't written yet.
            Failure::Sequence(error) if index > 0 || self.restart => (error, true),
            Failure::Sequence(error) => {
                self.restart = true;
                let again = !entry.ambiguous;
                let reason = error.to_string();
                let unknown = ClientError::OutcomeUnknown { partition: outgoing.partition.clone(), reason };
                (if again { error } else { unknown }, again)
            }
            Failure::Fatal(error) | Failure::TooLarge(error) => {
                // The later sequence numbers would leave a gap.
                self.restart = idempotent;
                (error, false)
            }
        };
        entry.attempts += 1;
        entry.ambiguous |= error.outcome_unknown();
        entry.last = Some(error);
        if again {
            entry.body = Some(outgoing.body);
            return None;
        }
        let entry = self.closed.remove(index);
        self.count_overtakers();
        entry
    }

    /// Replaces a batch that is too large with its two halves, which keep its position and sequence numbers
    /// so that later batches still follow. The second half gets the id `second`. Returns the bytes of both;
    /// `None` for a single record.
    pub(super) fn split(
        &mut self,
        outgoing: &OutgoingBatch,
        options: BatchOptions,
        second: u64,
    ) -> Option<usize> {
        let index = self.closed.iter().position(|entry| entry.number == outgoing.batch)?;
        let records: Vec<Record> = records(outgoing.sealed()?).ok()?.collect::<Result<_, _>>().ok()?;
        let half = records.len() / 2;
        let entry = &mut self.closed[index];
        if half == 0 || records.len() != entry.waiters.len() {
            return None;
        }
        let built = |records: &[Record], mut next: Offset| {
            let mut builder = BatchBuilder::new(options);
            for Record { offset, timestamp, key, value, headers } in records {
                builder.skip((offset.raw() - next.raw()) as i32);
                next = offset.next();
                let (key, value) = (key.as_deref(), value.as_deref());
                builder.push(&RecordView { timestamp: *timestamp, key, value, headers });
            }
            builder
        };
        let (start, middle) = (entry.base.unwrap_or(Offset::ZERO), records[half - 1].offset.next());
        let (front, back) = (built(&records[..half], start), built(&records[half..], middle));
        let bytes = front.len() + back.len();
        self.batch_bytes = Some(entry.bytes / 2);
        let count = (middle.raw() - start.raw()) as i32;
        let base = entry.base.map(|base| base.plus(i64::from(count)));
        let mut rest = Entry::new(second, back, entry.created, entry.first_record, base);
        rest.waiters = entry.waiters.split_off(half);
        rest.offsets = entry.offsets.split_off(half.min(entry.offsets.len()));
        rest.count = entry.count - count;
        rest.sequence = entry.sequence.map(|sequence| sequence.plus(count));
        rest.ambiguous = entry.ambiguous;
        (entry.bytes, entry.count, entry.attempts) = (front.len(), count, 0);
        entry.body = Some(Body::Open(front));
        self.closed.insert(index + 1, rest);
        Some(bytes)
    }

    /// Restarts the sequences in the next epoch. Returns the batches that may have been written in the old
    /// one.
    pub(super) fn start_over(&mut self, partition: &TopicPartition) -> Vec<Entry<W>> {
        self.restart = false;
        self.proven = false;
        self.epoch_bumps = self.epoch_bumps.saturating_add(1);
        self.next_sequence = Sequence::new(0);
        self.overtakers = 0;
        let (unknown, kept): (VecDeque<_>, VecDeque<_>) =
            std::mem::take(&mut self.closed).into_iter().partition(|entry| entry.ambiguous);
        self.closed = kept;
        for entry in &mut self.closed {
            (entry.sequence, entry.attempts) = (None, 0);
        }
        let error = |entry: &Entry<W>| ClientError::OutcomeUnknown {
            partition: partition.clone(),
            reason: entry.last.as_ref().map_or_else(|| "no response came".to_owned(), ToString::to_string),
        };
        unknown
            .into_iter()
            .map(|entry| (error(&entry), entry))
            .map(|(error, entry)| entry.failed_with(error))
            .collect()
    }

    /// Removes the batches that are older than `after` and not in flight.
    pub(super) fn expire(&mut self, now: Duration, after: Duration) -> Vec<Entry<W>> {
        let is_late = |entry: &Entry<W>| now >= entry.created + after;
        if self.open.as_ref().is_some_and(is_late) {
            self.close();
        }
        let mut expired = Vec::new();
        while let Some(index) = self.closed.iter().position(|entry| entry.body.is_some() && is_late(entry)) {
            let Some(entry) = self.closed.remove(index) else { break };
            // A sequence number that was used but perhaps not written would leave a gap.
            self.restart |= entry.sequence.is_some();
            expired.push(entry);
        }
        self.count_overtakers();
        expired
    }

    pub(super) fn last_error(&self) -> Option<&ClientError> {
        self.closed.front()?.last.as_ref()
    }

    pub(super) fn oldest_record(&self) -> Option<u64> {
        self.closed.front().or(self.open.as_ref()).map(|entry| entry.first_record)
    }
}

/// The producer's numbers as a batch carries them, `bumps` epochs on; `None` when the epochs are used up.
fn batch_producer(
    (id, epoch): (ProducerId, ProducerEpoch),
    bumps: i16,
    base_sequence: Sequence,
) -> Option<BatchProducer> {
    let epoch = ProducerEpoch::new(epoch.raw().checked_add(bumps)?);
    Some(BatchProducer { id, epoch, base_sequence })
}
