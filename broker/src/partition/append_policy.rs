//! Validates produced batches against their topic's config. The policy is rebuilt when that config changes.
//! Pure.

use std::ops::RangeInclusive;

use bytes::Bytes;
use loggos_protocol::batch::{
    self, Batch, BatchError, BatchHeader, Compression, CompressionSetting, DEFAULT_RECORDS_LIMIT, Limits,
    RecordFault, RecordRules,
};
use loggos_protocol::ids::{Offset, Timestamp};
use loggos_protocol::kafka::messages::produce_response::BatchIndexAndErrorMessage;
use loggos_protocol::kafka::{ErrorCode, OFFSETS_TOPIC, StrBytes};

use crate::config::TopicConfig;

/// The most invalid records that one Produce response lists: twice librdkafka's largest default batch.
pub(crate) const NAMED_MAX: usize = 20_000;
/// The bytes that the network thread may decompress to validate one request, in about a millisecond.
const QUICK_BYTES: usize = 2 << 20;
/// Validating uncompressed bytes is about this many times faster than validating compressed bytes.
const PLAIN_SPEEDUP: usize = 8;
/// The assumed compression ratio, which few batches exceed. So the network thread seldom begins a validation
/// that must be abandoned for exceeding the [`InlineValidationBudget`].
const EXPECTED_RATIO: usize = 8;
/// Starting a compressor takes about as long as decompressing this many bytes.
const COMPRESSOR_START_BYTES: usize = 32 << 10;

const NO_KEY: &str = "Compacted topic cannot accept message without key";

/// Why a produced batch is rejected, as the Produce response reports it.
#[derive(Clone, Debug)]
pub(crate) struct BatchRejection {
    pub code: ErrorCode,
    pub message: Option<String>,
    /// The first invalid records, in order, so that a client can resend the others (KIP-467).
    pub records: Vec<BatchIndexAndErrorMessage>,
    /// Advice for the broker's log message, if the error code's usual advice doesn't apply.
    pub remedy: Option<&'static str>,
}

impl BatchRejection {
    pub fn new(code: ErrorCode, message: impl ToString) -> Self {
        Self { message: Some(message.to_string()), ..code.into() }
    }

    pub fn of_offsets_topic() -> Self {
        Self::new(
            ErrorCode::INVALID_TOPIC_EXCEPTION,
            format_args!("Cannot append to internal topic {OFFSETS_TOPIC}"),
        )
    }

    /// Truncates this batch's list of invalid records to `nameable`, the number of invalid records that the
    /// Produce response may still list. Reduces `nameable` by the number kept.
    pub fn limit_records(&mut self, nameable: &mut usize) {
        self.records.truncate(*nameable);
        self.records.shrink_to_fit();
        *nameable -= self.records.len();
    }
}

impl From<ErrorCode> for BatchRejection {
    fn from(code: ErrorCode) -> Self {
        Self { code, message: None, records: Vec::new(), remedy: None }
    }
}

impl From<BatchError> for BatchRejection {
    fn from(error: BatchError) -> Self {
        let code = match error {
            BatchError::Crc { .. } | BatchError::Cut { .. } | BatchError::Length { .. } => {
                ErrorCode::CORRUPT_MESSAGE
            }
            BatchError::Magic { .. } => ErrorCode::UNSUPPORTED_FOR_MESSAGE_FORMAT,
            BatchError::TooLarge { .. } => ErrorCode::MESSAGE_TOO_LARGE,
            BatchError::Codec { .. } => ErrorCode::UNSUPPORTED_COMPRESSION_TYPE,
            _ => ErrorCode::INVALID_RECORD,
        };
        Self::new(code, error)
    }
}

/// The records of a batch that break their topic's rules.
struct InvalidRecords<'a> {
    times: &'a RangeInclusive<i64>,
    named: Vec<BatchIndexAndErrorMessage>,
    count: usize,
    has_invalid_time: bool,
}

impl InvalidRecords<'_> {
    fn add(&mut self, index: i32, fault: RecordFault) {
        self.count += 1;
        self.has_invalid_time |= matches!(fault, RecordFault::Timestamp(_));
        if self.named.len() == NAMED_MAX {
            return;
        }

        let message = match fault {
            RecordFault::NoKey => StrBytes::from_static_str(NO_KEY),
            RecordFault::Timestamp(time) => StrBytes::from_string(format!(
                "Timestamp {} is out of range. The timestamp should be within [{}, {}]",
                time.raw(),
                self.times.start(),
                self.times.end()
            )),
        };
        let named = BatchIndexAndErrorMessage::default().with_batch_index(index);
        self.named.push(named.with_batch_index_error_message(Some(message)));
    }

    /// Returns `None` if no record is invalid. As in Kafka, an invalid timestamp decides the error code.
    fn into_rejection(self) -> Option<BatchRejection> {
        let Self { named, count, has_invalid_time, .. } = self;
        let index = named.first()?.batch_index;

        let rejection = if has_invalid_time {
            let message = "One or more records have been rejected due to invalid timestamp";
            BatchRejection::new(ErrorCode::INVALID_TIMESTAMP, message)
        } else {
            let message = format!("{NO_KEY} (record {index} of the batch; {count} invalid in total)");
            BatchRejection {
                remedy: Some("give each record a key"),
                ..BatchRejection::new(ErrorCode::INVALID_RECORD, message)
            }
        };
        Some(BatchRejection { records: named, ..rejection })
    }
}

/// How fast a codec compresses at its level.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum CodecSpeed {
    /// Hundreds of megabytes a second. Work that compresses nothing counts as fast too.
    Fast,
    Moderate,
    Slow,
    /// A few megabytes a second.
    Slowest,
}

impl CodecSpeed {
    pub const COUNT: usize = Self::Slowest as usize + 1;

    const fn of(setting: CompressionSetting) -> Self {
        match (setting.codec, setting.level) {
            (Compression::Zstd, Some(16..)) => Self::Slowest,
            (Compression::Zstd, Some(10..)) | (Compression::Gzip, Some(7..)) => Self::Slow,
            (Compression::Zstd, Some(5..)) | (Compression::Gzip, _) => Self::Moderate,
            _ => Self::Fast,
        }
    }

    /// About how many bytes can be decompressed in the time that compressing one byte takes.
    const fn cost_per_byte(self) -> usize {
        match self {
            Self::Fast => 8,
            Self::Moderate => 32,
            Self::Slow => 128,
            Self::Slowest => 1024,
        }
    }
}

/// How much of a request may still be validated on the network thread, in decompressed bytes. Within this
/// budget, validation is too short to delay other connections, and handing the work to another thread would
/// add much to its cost.
pub(crate) struct InlineValidationBudget {
    left: usize,
    /// The part of the budget that codecs have used.
    codec_work: usize,
}

impl Default for InlineValidationBudget {
    fn default() -> Self {
        Self { left: QUICK_BYTES, codec_work: 0 }
    }
}

impl InlineValidationBudget {
    /// Whether this request has used over a quarter of its budget in codecs. Many such requests in a row
    /// would occupy the network thread for too long.
    pub const fn has_much_codec_work(&self) -> bool {
        self.codec_work > QUICK_BYTES / 4
    }
}

/// A validated batch, or the reason for its rejection.
pub(crate) type BatchValidation = Result<Batch, BatchRejection>;

#[derive(Clone, Copy, Debug)]
pub(crate) struct AppendPolicy {
    is_offsets_topic: bool,
    /// Whether the topic is a mirror's destination, which accepts every batch that the source topic holds.
    pub(super) is_copy: bool,
    pub(super) uses_append_time: bool,
    /// Whether the topic has `loggos.expose=appended`.
    pub(super) exposes_appended: bool,
    max_bytes: usize,
    /// How many milliseconds a record's timestamp may be before and after the current time.
    tolerance: Option<(i64, i64)>,
    needs_keys: bool,
    compression: Option<CompressionSetting>,
    pub needs_schemas: bool,
}

impl AppendPolicy {
    pub fn new(topic: &str, config: &TopicConfig) -> Self {
        let is_copy = config.offsets_given();
        let tolerance = (config.message_timestamp_before_max_ms, config.message_timestamp_after_max_ms);
        Self {
            is_offsets_topic: topic == OFFSETS_TOPIC,
            is_copy,
            uses_append_time: config.uses_append_time(),
            exposes_appended: config.exposes_appended(),
            max_bytes: if is_copy { usize::MAX } else { config.max_message_bytes },
            tolerance: (!is_copy && !config.uses_append_time()).then_some(tolerance),
            needs_keys: !is_copy && config.cleanup_policy.compact,
            compression: if is_copy { None } else { config.compression() },
            needs_schemas: !is_copy
                && (config.confluent_value_schema_validation || config.confluent_key_schema_validation),
        }
    }

    /// Validates a batch and its records, except for their schemas, and converts the batch to the topic's
    /// compression codec.
    pub fn check(&self, bytes: Bytes, now: Timestamp) -> BatchValidation {
        let mut batch = self.check_header(bytes)?;
        self.check_payload(&mut batch, now)?;
        Ok(batch)
    }

    /// Validates a batch like [`check`](Self::check), if that is cheap enough for the network thread, and
    /// deducts the work from `allowance`. Returns `None` if the batch may expand, or needs more work than
    /// `allowance` has left.
    #[inline]
    pub fn check_quickly(
        &self,
        bytes: Bytes,
        now: Timestamp,
        allowance: &mut InlineValidationBudget,
    ) -> Option<BatchValidation> {
        allowance.left = allowance.left.checked_sub(bytes.len() / PLAIN_SPEEDUP)?;
        let mut batch = match self.check_header(bytes) {
            Ok(batch) => batch,
            Err(rejection) => return Some(Err(rejection)),
        };

        let is_compressed = batch.header.compression() != Ok(Compression::None);
        let completes_copy = self.is_copy && is_compressed && !batch.header.has_max_timestamp();
        if completes_copy {
            return None;
        }

        let checked = if self.recompresses(&batch.header) {
            self.compress_quickly(&mut batch, now, allowance)?
        } else if is_compressed && !self.is_copy {
            self.check_compressed(&mut batch, now, allowance)?
        } else {
            self.check_payload(&mut batch, now)
        };
        Some(checked.map(|()| batch))
    }

    /// Checks a batch and converts it to the topic's codec; `None` if that takes more than `allowance` has
    /// left. A compressed batch is never converted here, because nothing would count the bytes that it gains.
    #[cold]
    #[inline(never)]
    fn compress_quickly(
        &self,
        batch: &mut Batch,
        now: Timestamp,
        allowance: &mut InlineValidationBudget,
    ) -> Option<Result<(), BatchRejection>> {
        if batch.header.compression() != Ok(Compression::None) {
            return None;
        }

        let cost_per_byte = CodecSpeed::of(self.compression?).cost_per_byte();
        let cost = batch.len().saturating_mul(cost_per_byte).saturating_add(COMPRESSOR_START_BYTES);
        allowance.left = allowance.left.checked_sub(cost)?;
        allowance.codec_work += cost;
        Some(self.check_payload(batch, now))
    }

    /// Checks the records of a compressed batch; `None` if they may be larger than `allowance` has left.
    fn check_compressed(
        &self,
        batch: &mut Batch,
        now: Timestamp,
        allowance: &mut InlineValidationBudget,
    ) -> Option<Result<(), BatchRejection>> {
        let limit = allowance.left;
        let expected_bytes = batch.len().saturating_mul(EXPECTED_RATIO);
        if expected_bytes > limit {
            return None;
        }

        // A failed validation may have decompressed up to the limit, and so is charged the whole limit.
        let (checked, record_bytes) = match self.check_records(batch, now, limit) {
            Ok((checked, record_bytes)) => (Some(checked), record_bytes),
            Err(BatchError::Bomb { .. }) => (None, limit),
            Err(error) => (Some(Err(error.into())), limit),
        };
        allowance.left -= record_bytes.max(expected_bytes);
        allowance.codec_work += record_bytes;
        checked
    }

    /// Whether the compressed batch in `bytes` must be converted to the topic's codec. The converted batch
    /// may be many times as large.
    pub fn may_expand(&self, bytes: &[u8]) -> bool {
        BatchHeader::decode(bytes)
            .is_ok_and(|header| header.compression() != Ok(Compression::None) && self.recompresses(&header))
    }

    /// The speed of the codec that the batch in `bytes` must be converted to, if any.
    pub fn codec_speed(&self, bytes: &[u8]) -> CodecSpeed {
        match self.compression {
            Some(target) if BatchHeader::decode(bytes).is_ok_and(|header| self.recompresses(&header)) => {
                CodecSpeed::of(target)
            }
            _ => CodecSpeed::Fast,
        }
    }

    /// If the topic is a mirror's destination, marks a batch with a positive base offset as one that must be
    /// appended at that offset. Such a batch comes from the mirror, since ordinary producers send the base
    /// offset 0.
    #[inline]
    pub fn imply_offset(&self, header: &mut BatchHeader) {
        if self.is_copy && !header.has_given_offset() && header.base_offset > Offset::ZERO {
            header.give_offset(header.base_offset);
        }
    }

    #[inline]
    fn times(&self, now: Timestamp) -> RangeInclusive<i64> {
        let around = |(before, after)| now.raw().saturating_sub(before)..=now.raw().saturating_add(after);
        self.tolerance.map_or(i64::MIN..=i64::MAX, around)
    }

    #[inline]
    fn recompresses(&self, header: &BatchHeader) -> bool {
        self.compression.is_some_and(|target| header.compression() != Ok(target.codec))
    }

    #[inline(always)]
    fn check_header(&self, bytes: Bytes) -> BatchValidation {
        if self.is_offsets_topic {
            return Err(BatchRejection::of_offsets_topic());
        }
        Ok(batch::validate(bytes, &Limits::produced(self.max_bytes).with_offsets_given(self.is_copy))?)
    }

    #[inline(always)]
    fn check_payload(&self, batch: &mut Batch, now: Timestamp) -> Result<(), BatchRejection> {
        if self.is_copy {
            // Fill in the max timestamp if the producer has omitted it, because retention and timestamp
            // lookups need that field. Ignore an error: a mirror's destination accepts every batch of the
            // source topic, even a batch whose records can't be decoded.
            let _ = batch.complete_times();
            return Ok(());
        }

        let (checked, _) = self.check_records(batch, now, DEFAULT_RECORDS_LIMIT)?;
        checked
    }

    /// Checks each record against the topic's rules. Returns whether the batch is accepted, and the records'
    /// decompressed size. The outer error means that the records are malformed, or decompress to more than
    /// `limit` bytes.
    #[inline(always)]
    fn check_records(
        &self,
        batch: &mut Batch,
        now: Timestamp,
        limit: usize,
    ) -> Result<(Result<(), BatchRejection>, usize), BatchError> {
        let rules = RecordRules {
            needs_keys: self.needs_keys,
            times: self.times(now),
            decompressed_bytes_max: limit,
            compression: self.compression,
            batch_bytes_max: self.max_bytes,
        };
        let mut invalid =
            InvalidRecords { times: &rules.times, named: Vec::new(), count: 0, has_invalid_time: false };

        let record_bytes = batch::walk(batch, &rules, &mut |index, fault| invalid.add(index, fault))?;
        let rejection = if invalid.count == 0 { None } else { invalid.into_rejection() };
        Ok((rejection.map_or(Ok(()), Err), record_bytes))
    }
}

#[cfg(test)]
mod tests {
    use loggos_protocol::batch::{BatchBuilder, BatchOptions, RecordView};

    use super::*;
    use crate::config::{AppendOffsets, CompressionType};

    const NOW: Timestamp = Timestamp::new(15);

    fn plain() -> AppendPolicy {
        AppendPolicy::new("t", &TopicConfig::default())
    }

    fn strict() -> AppendPolicy {
        AppendPolicy { needs_keys: true, tolerance: Some((5, 5)), ..plain() }
    }

    /// A batch of one record, whose value is `bytes` long.
    fn batch(compression: Compression, bytes: usize, time: i64) -> Batch {
        let mut builder = BatchBuilder::new(BatchOptions { compression, ..Default::default() });
        let timestamp = Timestamp::new(time);
        builder.push(&RecordView { timestamp, key: Some(b"k"), value: Some(&vec![0; bytes]), headers: &[] });
        builder.build()
    }

    fn sealed(mut batch: Batch, change: impl FnOnce(&mut Batch)) -> Bytes {
        change(&mut batch);
        batch.seal();
        batch.to_bytes()
    }

    fn outcome(policy: AppendPolicy, bytes: &Bytes) -> Result<Batch, ErrorCode> {
        policy.check(bytes.clone(), NOW).map_err(|rejection| rejection.code)
    }

    fn with_codec(compression_type: CompressionType, offsets: AppendOffsets) -> AppendPolicy {
        let config = TopicConfig {
            compression_type,
            loggos_append_offsets: offsets,
            max_message_bytes: 1000,
            ..TopicConfig::default()
        };
        AppendPolicy::new("t", &config)
    }

    #[test]
    fn the_quick_checks_of_a_request_share_one_allowance() {
        let quick_checks = |policy: AppendPolicy, compression, bytes| {
            let bytes = batch(compression, bytes, 15).to_bytes();
            assert!(outcome(policy, &bytes).is_ok());

            let mut allowance = InlineValidationBudget::default();
            std::iter::from_fn(|| policy.check_quickly(bytes.clone(), NOW, &mut allowance)).count()
        };
        assert_eq!(quick_checks(plain(), Compression::None, 1_000_000), 16);
        assert_eq!(quick_checks(plain(), Compression::Lz4, 100_000), 20);
        assert_eq!(quick_checks(plain(), Compression::Lz4, QUICK_BYTES), 0);

        let zstd = with_codec(CompressionType::Zstd, AppendOffsets::Assigned);
        assert_eq!(quick_checks(zstd, Compression::Zstd, 100_000), 20);
        assert_eq!(quick_checks(zstd, Compression::None, 1), 62);
        assert_eq!(quick_checks(zstd, Compression::Lz4, 1), 0);

        let compression = Some(CompressionSetting { codec: Compression::Zstd, level: Some(19) });
        let slowest = AppendPolicy { compression, ..plain() };
        assert_eq!(quick_checks(slowest, Compression::None, 1), 20);
        assert_eq!(quick_checks(slowest, Compression::None, 2000), 0);
        let speed = |codec| slowest.codec_speed(&batch(codec, 1, 15).to_bytes());
        assert_eq!(
            [Compression::None, Compression::Zstd].map(speed),
            [CodecSpeed::Slowest, CodecSpeed::Fast]
        );
    }

    #[test]
    fn a_wrong_greatest_time_is_corrected_and_never_refused() {
        for codec in Compression::ALL {
            // Each pair is the record's timestamp and a wrong max timestamp for the header. librdkafka sends
            // the last pair: its max timestamp starts from 0, even if no record has a timestamp.
            for (time, claimed) in [(15, -1), (15, 3), (15, i64::MAX), (-1, 0)] {
                let sent = batch(codec, 1, time);
                let wrong =
                    sealed(sent.clone(), |batch| batch.header.max_timestamp = Timestamp::new(claimed));
                assert_eq!(outcome(strict(), &wrong), Ok(sent), "{codec}: {claimed}");
            }

            let hidden = sealed(batch(codec, 1, 99), |batch| batch.header.max_timestamp = NOW);
            assert_eq!(outcome(strict(), &hidden), Err(ErrorCode::INVALID_TIMESTAMP), "{codec}");
        }
    }

    #[test]
    fn the_size_limit_holds_before_and_after_a_change_of_codec() {
        let stored = |compression_type, codec, bytes| {
            let policy = with_codec(compression_type, AppendOffsets::Assigned);
            outcome(policy, &batch(codec, bytes, 15).to_bytes()).map(|batch| batch.header.compression())
        };
        assert_eq!(stored(CompressionType::Zstd, Compression::Gzip, 5000), Ok(Ok(Compression::Zstd)));
        assert_eq!(stored(CompressionType::Zstd, Compression::None, 5000), Err(ErrorCode::MESSAGE_TOO_LARGE));
        assert_eq!(
            stored(CompressionType::Uncompressed, Compression::Gzip, 5000),
            Err(ErrorCode::MESSAGE_TOO_LARGE)
        );
    }

    #[test]
    fn only_a_copy_takes_unreadable_records_and_keeps_each_codec() {
        let copy = with_codec(CompressionType::Zstd, AppendOffsets::Given);
        for codec in Compression::ALL {
            for time in [15, -1] {
                let unreadable = sealed(batch(codec, 1, time), |batch| batch.payload = "no records".into());
                assert_eq!(outcome(plain(), &unreadable), Err(ErrorCode::INVALID_RECORD), "{codec}");
                assert_eq!(
                    outcome(copy, &unreadable).map(|batch| batch.to_bytes()),
                    Ok(unreadable),
                    "{codec}"
                );
            }
        }
    }

    fn checked(records: impl IntoIterator<Item = (bool, i64)>) -> Result<(), (ErrorCode, Vec<i32>)> {
        let mut builder =
            BatchBuilder::new(BatchOptions { compression: Compression::Lz4, ..Default::default() });
        for (has_key, time) in records {
            let key = has_key.then_some(&b"k"[..]);
            builder.push(&RecordView { timestamp: Timestamp::new(time), key, ..RecordView::default() });
        }
        let indexes =
            |rejection: &BatchRejection| rejection.records.iter().map(|one| one.batch_index).collect();
        strict()
            .check(builder.build().to_bytes(), NOW)
            .map(drop)
            .map_err(|rejection| (rejection.code, indexes(&rejection)))
    }

    #[test]
    fn each_invalid_record_is_named_and_a_timestamp_decides_the_code() {
        assert_eq!(checked([(true, 10), (true, 20), (true, -1)]), Ok(()));
        assert_eq!(
            checked([(false, 15), (true, 15), (false, 99)]),
            Err((ErrorCode::INVALID_RECORD, vec![0, 2]))
        );
        assert_eq!(
            checked([(true, 15), (true, 9), (false, 15), (true, 21)]),
            Err((ErrorCode::INVALID_TIMESTAMP, vec![1, 2, 3]))
        );
    }

    #[test]
    fn the_named_records_are_bounded() {
        let named = checked(vec![(false, 15); NAMED_MAX + 5]).expect_err("no keys").1;
        assert_eq!(named.len(), NAMED_MAX);
    }
}
