//! One partition's batches, oldest first: the open one, those that wait, those in flight. The rules that hold
//! between them stand in `accumulator`, which is the only caller. Pure.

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

/// A batch on its way: to be sealed outside the accumulator's lock, and given back if it must be tried again.
#[derive(Debug)]
pub struct OutgoingBatch {
    /// Where it goes.
    pub partition: TopicPartition,
    /// Its number.
    pub batch: u64,
    /// About how large it is.
    pub bytes: usize,
    body: Body,
    producer: Option<BatchProducer>,
    base: Option<Offset>,
}

impl OutgoingBatch {
    /// Compresses and numbers the batch, if that isn't done yet.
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
            batch.header.base_offset = base;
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
    /// The most offsets that a batch skips. They use up sequence numbers, of which a broker tells 2^30 apart.
    pub const SKIPPED_MAX: i32 = 100_000_000;

    /// Where the partition must end before the record.
    pub fn start(self) -> Offset {
        self.offset.plus(-i64::from(self.skipped))
    }
}

/// How an attempt failed.
#[derive(Clone, Debug)]
pub enum Failure {
    /// It may succeed later. The error knows whether it may have succeeded already.
    Retry(ClientError),
    /// It may succeed at once, with another leader.
    Moved(ClientError),
    /// The broker's count of the producer's records is not ours.
    Sequence(ClientError),
    /// The topic takes no batch of this size; nothing of it was written.
    TooLarge(ClientError),
    /// It never will.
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
    /// An attempt may have been carried out.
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

    /// Appends a record to an open batch; the bytes that it took, the header's with the first.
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

/// A partition.
#[derive(Debug)]
pub(super) struct BatchQueue<W> {
    pub(super) open: Option<Entry<W>>,
    closed: VecDeque<Entry<W>>,
    next_sequence: Sequence,
    epoch_bumps: i16,
    pub(super) not_before: Duration,
    /// The sequences start over in the next epoch, as soon as nothing is in flight.
    pub(super) restart: bool,
    /// A batch of this epoch was written. Before, a leader that knows nothing of the producer takes any sequence
    /// for the first: a second batch in flight could be written in front of the first one.
    pub(super) proven: bool,
    /// Batches that were written while an older one was unanswered, as after a leader stalled; and the newest of them,
    /// by its first record.
    overtakers: usize,
    newest_overtaker: u64,
    /// The size at which batches are closed, once the topic has refused a larger one.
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
    /// The size at which a batch is closed, which is `usual`ly that.
    pub(super) fn batch_bytes(&self, usual: usize) -> usize {
        self.batch_bytes.unwrap_or(usual)
    }

    /// Closes the open batch if `record` would make it larger than `limit`, or has another offset than the one that
    /// would come next in it; whether it did.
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

    /// Batches from the oldest one without an answer on that a broker has or may have written: brokers tell a
    /// repetition among the last few alone, so that those which overtook it count as well as those in flight.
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

    /// Takes the first batch that isn't in flight, numbering it if it has no number yet. Without a number left
    /// nothing is taken: 32767 epochs of one partition are used up.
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

    /// Takes a batch out of the queue that was written.
    pub(super) fn written(&mut self, batch: u64) -> Option<Entry<W>> {
        let place = self.closed.iter().position(|entry| entry.number == batch)?;
        if place > 0 {
            self.overtakers += 1;
            self.newest_overtaker = self.newest_overtaker.max(self.closed[place].first_record);
        }
        let entry = self.closed.remove(place);
        self.count_overtakers();
        entry
    }

    /// Puts a batch back in its place after `failure`, or takes it out of the queue for good and gives it.
    pub(super) fn give_back(
        &mut self,
        sending: OutgoingBatch,
        failure: Failure,
        idempotent: bool,
    ) -> Option<Entry<W>> {
        let place = self.closed.iter().position(|entry| entry.number == sending.batch)?;
        let entry = &mut self.closed[place];
        let (error, again) = match failure {
            Failure::Retry(error) | Failure::Moved(error) => (error, true),
            // Behind another batch it says only that the other one isn't written yet.
            Failure::Sequence(error) if place > 0 || self.restart => (error, true),
            Failure::Sequence(error) => {
                self.restart = true;
                let again = !entry.ambiguous;
                let reason = error.to_string();
                let unknown = ClientError::OutcomeUnknown { partition: sending.partition.clone(), reason };
                (if again { error } else { unknown }, again)
            }
            Failure::Fatal(error) | Failure::TooLarge(error) => {
                // The sequences behind it would leave a gap where it was.
                self.restart = idempotent;
                (error, false)
            }
        };
        entry.attempts += 1;
        entry.ambiguous |= error.outcome_unknown();
        entry.last = Some(error);
        if again {
            entry.body = Some(sending.body);
            return None;
        }
        let entry = self.closed.remove(place);
        self.count_overtakers();
        entry
    }

    /// Puts a batch that is too large for its topic back as two halves, in its place and under its sequence numbers, so
    /// that what was sent behind it follows them. The second half goes by the number `second`. Gives the bytes of both;
    /// nothing for a single record, which has no halves.
    pub(super) fn split(
        &mut self,
        sending: &OutgoingBatch,
        options: BatchOptions,
        second: u64,
    ) -> Option<usize> {
        let place = self.closed.iter().position(|entry| entry.number == sending.batch)?;
        let records: Vec<Record> = records(sending.sealed()?).ok()?.collect::<Result<_, _>>().ok()?;
        let half = records.len() / 2;
        let entry = &mut self.closed[place];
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
        self.closed.insert(place + 1, rest);
        Some(bytes)
    }

    /// Starts the sequences over in the next epoch. Gives the batches that may have been written in the old one.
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
            reason: entry.last.as_ref().map_or_else(|| "no answer came".to_owned(), ToString::to_string),
        };
        unknown
            .into_iter()
            .map(|entry| (error(&entry), entry))
            .map(|(error, entry)| entry.failed_with(error))
            .collect()
    }

    /// Takes out what is older than `after` and not in flight.
    pub(super) fn expire(&mut self, now: Duration, after: Duration) -> Vec<Entry<W>> {
        let is_late = |entry: &Entry<W>| now >= entry.created + after;
        if self.open.as_ref().is_some_and(is_late) {
            self.close();
        }
        let mut expired = Vec::new();
        while let Some(place) = self.closed.iter().position(|entry| entry.body.is_some() && is_late(entry)) {
            let Some(entry) = self.closed.remove(place) else { break };
            // A number that was used and perhaps not written: what follows it would leave a gap.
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
