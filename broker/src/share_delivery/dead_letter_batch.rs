//! Builds a batch of dead letters. Source batches are decompressed as a stream, one record at a time.
//!
//! A *letter* is the record in the dead-letter topic (the *target*) for a record that a share group has given
//! up on. The letter has a copy of that record, if configured and possible. A *claim* is one share group's
//! state of one partition, while this broker leads the partition.
//!
//! A batch is *pending* from just before it is sent until its outcome is known. The state stores the pending
//! batch's offsets, producer id and sequence, so any leader can rebuild the batch, and the target drops the
//! duplicate.

use std::sync::Arc;

use bytes::Bytes;
use loggos_protocol::batch::{
    Batch, BatchBuilder, BatchOptions, Compression, CompressionSetting, DEFAULT_RECORDS_LIMIT, RawRecord,
    RecordHeader, RecordStream, RecordView,
};
use loggos_protocol::ids::{Offset, ProducerEpoch, ProducerId, Sequence, Timestamp, TopicName};
use loggos_protocol::kafka::ErrorCode;
use loggos_registry::clock;
use loggos_share::{Cause, Fate, Letters, SharePartition, len};

use super::claim::{LOST, SharePartitionClaim};
use super::{SharePartitionManager, acquire};
use crate::config::GroupConfig;
use crate::controller::AdminError;
use crate::partition::Partition;
use crate::partition::remote_log::cold::RemoteReadError;
use crate::planted::Bug;
use crate::transaction::PeerError;

const BATCH_LETTERS: usize = 2000;
/// The most bytes in a batch for the dead-letter topic. A single larger record may exceed this in a batch of
/// its own.
const BATCH_BYTES: usize = 512 << 10;
/// A record with more headers than this is not copied into its dead letter. The limit bounds memory, since an
/// empty header takes 32 times as many bytes decoded as in a batch.
const HEADERS_MAX: usize = 100_000;

#[derive(Debug, thiserror::Error)]
pub enum LetterError {
    #[error("the topic {0} doesn't exist")]
    NoTopic(TopicName),
    #[error("the topic {0} lacks errors.deadletterqueue.group.enable=true")]
    NotEnabled(TopicName),
    #[error("the topic {0} is compacted, which would remove letters")]
    Compacted(TopicName),
    #[error("the topic can't be created: {0}")]
    Create(#[from] AdminError),
    #[error("no producer id is available: {0}")]
    ProducerId(AdminError),
    #[error("the record can't be read: {0}")]
    Read(ErrorCode),
    #[error("the group's state can't be stored: {0}")]
    Store(ErrorCode),
    #[error("the record is being downloaded from the object store")]
    Downloading,
    #[error("the leader of {0} doesn't respond")]
    Unreachable(TopicName),
    #[error("the topic {0} rejects the letters: {1}")]
    Rejected(TopicName, ErrorCode),
}

impl LetterError {
    /// Whether the dead-letter partition is unavailable, so that any other batch for it would fail too.
    pub(super) fn is_outage(&self) -> bool {
        matches!(self, Self::Unreachable(_)) || matches!(self, Self::Rejected(_, code) if code.retriable())
    }
}

/// The dead-letter topic's limits on a batch.
#[derive(Clone, Copy, Debug)]
pub struct LetterLimits {
    /// The topic's `max.message.bytes`, which applies to a batch both as sent and as stored.
    pub max_bytes: usize,
    /// The topic's `compression.type`; `None` for `producer`.
    pub compression: Option<CompressionSetting>,
}

impl LetterLimits {
    /// The largest uncompressed batch that is certain to stay within `max.message.bytes` after the
    /// dead-letter topic's leader has compressed it. Compression can make data larger.
    fn plain_bytes_max(self) -> usize {
        /// An upper bound on the bytes that any compression codec adds as its header and trailer.
        const FRAME_BYTES: usize = 128;

        if self.compression.is_none_or(|setting| setting.codec == Compression::None) {
            return self.max_bytes;
        }
        // Leave room for incompressible data to grow. Snappy is the worst codec, and adds up to one sixth.
        self.max_bytes.saturating_sub(FRAME_BYTES) / 6 * 5
    }

    /// The options for a batch with a single large dead letter. The batch is compressed here with the
    /// dead-letter topic's codec, or else zstd. The topic then stores it unchanged, so its size can be
    /// checked against the limit before sending.
    fn options_of_single(self) -> BatchOptions {
        let CompressionSetting { codec, level } =
            self.compression.unwrap_or(CompressionSetting { codec: Compression::Zstd, level: None });
        BatchOptions { compression: codec, level, ..BatchOptions::default() }
    }
}

pub struct LetterBatch {
    pub batch: Batch,
    letters: Letters,
    /// For each dead letter in the batch, how the original record will be counted: as dead-lettered, or as
    /// lost if the group is configured to copy records and the letter has no copy.
    fates: Vec<Fate>,
}

impl LetterBatch {
    /// The producer id and sequence with which to send the batch; `None` if a new producer id is needed.
    pub fn take_producer(&self, claim: &SharePartitionClaim) -> Option<(ProducerId, Sequence)> {
        match &self.letters.pending {
            Some(pending) => Some((pending.producer_id, pending.base_sequence)),
            None => claim.producer.lock().take(),
        }
    }

    /// Gives the batch its producer id and sequence, and records them in the share partition's state, so that
    /// a retry by any leader is recognized as a duplicate. Returns the number of the registry write that must
    /// be durable before the batch is sent, or `None` if the batch is outdated, as when one of its records
    /// was reopened for delivery meanwhile.
    pub fn prepare(
        &mut self,
        claim: &Arc<SharePartitionClaim>,
        id: ProducerId,
        sequence: Sequence,
    ) -> Option<u64> {
        self.batch.restamp_producer(id, ProducerEpoch::new(0), sequence);
        claim.change(|state| state.prepare_letters(&self.letters, &self.fates, id, sequence)).ok()?
    }

    /// Applies the result of producing the batch to `target`.
    ///
    /// # Errors
    /// If the target has rejected the batch, or hasn't responded.
    pub fn conclude(
        &self,
        claim: &Arc<SharePartitionClaim>,
        target: &TopicName,
        produced: Result<(), PeerError>,
    ) -> Result<(), LetterError> {
        let outcome = produced.map_err(|error| match error {
            PeerError::Rejected(code) => LetterError::Rejected(target.clone(), code),
            _ => LetterError::Unreachable(target.clone()),
        });

        match &outcome {
            Ok(()) => self.confirm(claim),
            Err(LetterError::Rejected(..)) if Bug::ConfirmsUnsentLetters.is_planted() => self.confirm(claim),
            // The dead-letter topic may have stored the batch despite the error. Keep the batch recorded in
            // the state, so that it is sent again with the same producer sequence, and deduplicated.
            Err(error) if error.is_outage() => {}
            Err(_) => _ = claim.change(SharePartition::abort_letters),
        }
        outcome
    }

    /// Marks the original records as archived, once the dead-letter topic has stored this batch.
    fn confirm(&self, claim: &Arc<SharePartitionClaim>) {
        // Keep the producer id for the next batch, unless this batch was a resend. The id of a resend may be
        // a former leader's, who may have used later sequence numbers too, so that a new batch would be
        // mistaken for a duplicate.
        let next = (self.batch.header.producer_id, self.batch.header.last_sequence().plus(1));
        *claim.producer.lock() = self.letters.pending.is_none().then_some(next);

        // This fails if the share partition's state was dropped meanwhile. The records then stay unarchived
        // in the registry, and their dead letters are sent again once the state is loaded anew.
        let _ = claim.change(|state| state.archive_letters(&self.letters, &self.fates));
    }
}

/// The topic that gets the group's dead letters for records of the partition `source`. `None` if none is
/// configured, or if `source` belongs to that topic itself, where dead letters would loop forever.
pub(super) fn target(config: &GroupConfig, source: &Partition) -> Option<TopicName> {
    let name = config.errors_deadletterqueue_topic_name.as_str();
    (!name.is_empty() && name != source.topic().as_str()).then(|| TopicName::new(name))
}

/// Up to `most` records of the share partition that wait to be written to the dead-letter topic. `None` if
/// there are none, or if this broker's lease has lapsed, since another broker may then be the leader and
/// write them.
pub(super) fn due(claim: &Arc<SharePartitionClaim>, most: usize) -> Option<Letters> {
    let letters = claim.change(|state| state.letters(most)).ok()?;
    (!letters.records.is_empty() && claim.partition.leader.check_leased(claim.epoch()).is_ok())
        .then_some(letters)
}

impl SharePartitionManager {
    /// Builds the share partition's next batch for the dead-letter topic. The batch has at most
    /// `batch_bytes`, unless it holds a single larger record or repeats an earlier attempt. Blocks on disk
    /// I/O.
    pub fn build_letters(
        &self,
        claim: &Arc<SharePartitionClaim>,
        batch_bytes: usize,
        limits: LetterLimits,
    ) -> Result<Option<LetterBatch>, RemoteReadError> {
        let Some(mut letters) = due(claim, BATCH_LETTERS) else { return Ok(None) };
        let is_repeated = letters.pending.is_some();
        let batch_bytes = if is_repeated { BATCH_BYTES } else { batch_bytes.min(BATCH_BYTES) };
        // When a batch is sent again, reuse each record's outcome from the earlier attempt. The dead-letter
        // topic may have stored that attempt, and drop this one as a duplicate. So a record that wasn't
        // copied then must still count as lost.
        let earlier = letters.pending.iter().flat_map(|pending| &pending.fates);
        let earlier = earlier.flat_map(|(offsets, fate)| (0..len(offsets)).map(move |_| *fate));
        let copies = claim.account.config(&self.table).errors_deadletterqueue_copy_record_enable;
        let log_start = claim.log_start().ok_or(LOST)?;

        let mut draft = LetterBatchBuilder {
            claim,
            left: &letters.records,
            earlier: earlier.take(BATCH_LETTERS).collect(),
            timestamp: clock::now(),
            batch_bytes: batch_bytes.min(limits.plain_bytes_max()),
            limits,
            builder: BatchBuilder::new(BatchOptions::default()),
            single: None,
            fates: Vec::new(),
        };

        while let Some(offset) = draft.next_offset() {
            if offset < log_start {
                draft.push(None, Fate::Expired);
            } else if !copies {
                draft.push(None, Fate::DeadLettered);
            } else {
                match self.read_batch(claim, offset) {
                    Ok(source) => draft.copy(&source),
                    // A record can't be read. A batch that is sent again must have all its original records
                    // to be recognized as a duplicate, so fail. A new batch can end here if it isn't empty,
                    // and leave the rest to the next batch.
                    Err(error) if is_repeated || draft.fates.is_empty() => return Err(error),
                    Err(_) => break,
                }
            }
        }

        let LetterBatchBuilder { builder, single, fates, .. } = draft;
        if fates.len() < letters.records.len() {
            // Not all records fit. If this batch repeats an earlier attempt, whose size limits have changed
            // since, it is no duplicate of that attempt any more. Send it as a new batch.
            letters.pending = None;
        }
        Ok(Some(LetterBatch { batch: single.unwrap_or_else(|| builder.build()), letters, fates }))
    }

    /// Reads the log batch that contains `offset`, or the next batch if compaction has removed that offset.
    fn read_batch(&self, claim: &SharePartitionClaim, offset: Offset) -> Result<Batch, RemoteReadError> {
        // The read may return nothing just after an election, when the high watermark can still be below
        // `offset`. The error makes the caller retry.
        let mut slice = acquire::read(&self.cold, claim, offset, 1, false)?
            .slice
            .ok_or(ErrorCode::OFFSET_NOT_AVAILABLE)?;
        claim.partition.check(&mut slice)?;

        let batch = Batch::from_bytes(&slice.read().or(Err(ErrorCode::KAFKA_STORAGE_ERROR))?).ok();
        // Verify the source batch's checksum. Its records are copied into a batch with a new checksum, which
        // would hide a corruption.
        let batch = batch.filter(|batch| batch.check_crc().is_ok() && batch.header.next_offset() > offset);
        batch.ok_or_else(|| {
            slice.invalidate();
            ErrorCode::CORRUPT_MESSAGE.into()
        })
    }
}

/// A batch of dead letters that is being built.
struct LetterBatchBuilder<'a> {
    claim: &'a SharePartitionClaim,
    /// The records whose dead letters have yet to be added: each record's offset, its delivery count, and why
    /// the group gave up on it.
    left: &'a [(Offset, u16, Cause)],
    /// If this batch repeats an attempt that may have been stored: whether each record was copied or lost in
    /// that attempt. Otherwise empty.
    earlier: Vec<Fate>,
    /// The timestamp of all dead letters in the batch. Timestamp deltas are then zero, so that a batch that
    /// is rebuilt for a retry is no larger than the first attempt.
    timestamp: Timestamp,
    batch_bytes: usize,
    limits: LetterLimits,
    builder: BatchBuilder,
    /// A batch with just one dead letter, which was too large for `builder`. If set, this is sent instead of
    /// the batch of `builder`.
    single: Option<Batch>,
    fates: Vec<Fate>,
}

impl LetterBatchBuilder<'_> {
    fn next_offset(&self) -> Option<Offset> {
        self.left.first().map(|(offset, ..)| *offset)
    }

    /// Adds a dead letter, with a copy of the record, for each waiting offset up to the end of the log batch
    /// `source`.
    fn copy(&mut self, source: &Batch) {
        let end = source.header.next_offset();
        let Ok(mut stream) = RecordStream::new(source, DEFAULT_RECORDS_LIMIT) else {
            self.lose(end, Fate::Dropped);
            return;
        };

        while self.next_offset().is_some_and(|next| next < end) {
            match stream.next_record() {
                Ok(Some(record)) => {
                    // Any waiting offsets before this record are missing from the batch, because compaction
                    // has removed them. Their dead letters get no copy.
                    self.lose(record.offset, Fate::Expired);
                    if self.next_offset() == Some(record.offset) {
                        self.push(Some(&record), Fate::DeadLettered);
                    }
                }
                Ok(None) => self.lose(end, Fate::Expired),
                Err(_) => self.lose(end, Fate::Dropped),
            }
        }
    }

    /// Adds a dead letter without a copy of the record for each waiting offset before `end`. `fate` says how
    /// those records are counted.
    fn lose(&mut self, end: Offset, fate: Fate) {
        while self.next_offset().is_some_and(|next| next < end) {
            self.push(None, fate);
        }
    }

    /// Adds the dead letter for the next waiting offset, with a copy of `record` if given. `fate` says how
    /// the record is counted. If the letter doesn't fit, ends the batch instead.
    fn push(&mut self, record: Option<&RawRecord<'_>>, fate: Fate) {
        let (offset, count, cause) = self.left[0];
        let (record, fate) = match self.earlier.get(self.fates.len()) {
            None | Some(Fate::DeadLettered) => (record, fate),
            Some(loss) => (None, *loss),
        };

        let own = headers(self.claim, offset, count, cause);
        let Some(mut all) = record.map_or(Some(Vec::new()), |record| record.headers(HEADERS_MAX)) else {
            self.push(None, Fate::Dropped);
            return;
        };
        // If the record is itself a dead letter, the new letter's headers replace the record's headers of the
        // same names.
        all.retain(|header| own.iter().all(|own| own.key != header.key));
        all.extend(own);

        let (key, value) = record.map_or((None, None), |record| (record.key, record.value()));
        let letter = RecordView { timestamp: self.timestamp, key, value, headers: &all };
        if self.builder.len() + self.builder.record_len(&letter) <= self.batch_bytes {
            self.builder.push(&letter);
            self.fates.push(fate);
            self.left = &self.left[1..];
            return;
        }

        if self.builder.is_empty() {
            let mut builder = BatchBuilder::new(self.limits.options_of_single());
            builder.push(&letter);
            let plain_bytes = builder.len();
            let batch = builder.build();
            if record.is_some()
                && (batch.len() > self.limits.max_bytes || plain_bytes > DEFAULT_RECORDS_LIMIT)
            {
                let SharePartitionClaim { group, partition, .. } = self.claim;
                tracing::warn!(%group, topic = %partition.topic(), partition = %partition.id(), offset = offset.raw(), "a record exceeds max.message.bytes of the dead-letter topic; its letter has no copy");
                self.push(None, Fate::Dropped);
                return;
            }
            self.single = Some(batch);
            self.fates.push(fate);
        }
        self.left = &[];
    }
}

fn headers(claim: &SharePartitionClaim, offset: Offset, count: u16, cause: Cause) -> Vec<RecordHeader> {
    let message = match cause {
        Cause::Rejected => "The consumer rejected the record.",
        Cause::DeliveryLimit => "The record reached the delivery count limit.",
    };
    let values = [
        ("__dlq.errors.topic", claim.partition.topic().to_string()),
        ("__dlq.errors.partition", claim.partition.id().to_string()),
        ("__dlq.errors.offset", offset.to_string()),
        ("__dlq.errors.group", claim.group.as_str().to_owned()),
        ("__dlq.errors.delivery.count", count.to_string()),
        ("__dlq.errors.message", message.to_owned()),
        ("__dlq.errors.topic.id", claim.partition.topic_id().to_string()),
    ];
    values.map(|(key, value)| RecordHeader { key: Bytes::from(key), value: Some(value.into()) }).into()
}
