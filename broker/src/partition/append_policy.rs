//! What a topic requires of a produced batch. It is computed when the topic's config changes. Pure.

use std::ops::RangeInclusive;

use bytes::Bytes;
use loggos_protocol::batch::{
    self, Batch, BatchError, BatchHeader, Compression, DEFAULT_RECORDS_LIMIT, InvalidBatch, Limits,
    RecordStream,
};
use loggos_protocol::ids::{Offset, Timestamp};
use loggos_protocol::kafka::messages::produce_response::BatchIndexAndErrorMessage;
use loggos_protocol::kafka::{ErrorCode, OFFSETS_TOPIC, StrBytes};

use crate::config::TopicConfig;

/// The most records that one response names: twice librdkafka's largest default batch.
pub(crate) const NAMED_MAX: usize = 20_000;
/// A quick check decompresses a batch of up to so many bytes, to up to so many.
const QUICK_BATCH_BYTES: usize = 16 << 10;
const QUICK_RECORD_BYTES: usize = 64 << 10;

const NO_KEY: &str = "Compacted topic cannot accept message without key";

/// Why a batch is rejected.
#[derive(Clone, Debug)]
pub(crate) struct Rejection {
    pub code: ErrorCode,
    pub message: Option<String>,
    /// The first invalid records, in order, so that a client can resend the others (KIP-467).
    pub records: Vec<BatchIndexAndErrorMessage>,
    /// For the log, if the code's usual remedy doesn't apply.
    pub remedy: Option<&'static str>,
}

impl Rejection {
    pub fn new(code: ErrorCode, message: impl ToString) -> Self {
        Self { message: Some(message.to_string()), ..code.into() }
    }

    pub fn of_offsets_topic() -> Self {
        Self::new(
            ErrorCode::INVALID_TOPIC_EXCEPTION,
            format_args!("Cannot append to internal topic {OFFSETS_TOPIC}"),
        )
    }

    /// Keeps at most `nameable` records, and deducts them.
    pub fn limit_records(&mut self, nameable: &mut usize) {
        self.records.truncate(*nameable);
        self.records.shrink_to_fit();
        *nameable -= self.records.len();
    }
}

impl From<ErrorCode> for Rejection {
    fn from(code: ErrorCode) -> Self {
        Self { code, message: None, records: Vec::new(), remedy: None }
    }
}

impl From<BatchError> for Rejection {
    fn from(error: BatchError) -> Self {
        let code = match error {
            BatchError::Crc { .. } | BatchError::Cut { .. } | BatchError::Length { .. } => {
                ErrorCode::CORRUPT_MESSAGE
            }
            BatchError::Magic { .. } => ErrorCode::UNSUPPORTED_FOR_MESSAGE_FORMAT,
            BatchError::TooLarge { .. } => ErrorCode::MESSAGE_TOO_LARGE,
            BatchError::Codec { .. } => ErrorCode::UNSUPPORTED_COMPRESSION_TYPE,
            BatchError::Invalid { reason: InvalidBatch::Timestamp } => ErrorCode::INVALID_TIMESTAMP,
            _ => ErrorCode::INVALID_RECORD,
        };
        Self::new(code, error)
    }
}

/// A rule that one record can break. The greatest fault in a batch decides its error code: as in Kafka, that
/// is an invalid timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum RecordFault {
    NoKey,
    Timestamp,
}

impl RecordFault {
    /// A record with several faults is reported with the first.
    const ALL: [Self; 2] = [Self::NoKey, Self::Timestamp];

    /// The message for one record, which was created at `time`.
    fn message(self, time: i64, times: &RangeInclusive<i64>) -> StrBytes {
        match self {
            Self::NoKey => StrBytes::from_static_str(NO_KEY),
            Self::Timestamp => {
                let range = format!("The timestamp should be within [{}, {}]", times.start(), times.end());
                StrBytes::from_string(format!("Timestamp {time} is out of range. {range}"))
            }
        }
    }

    /// The code, message and remedy for a batch with `count` invalid records, the first at `index`.
    fn rejection(self, index: i32, count: usize) -> Rejection {
        match self {
            Self::NoKey => {
                let message = format!("{NO_KEY} (record {index} of the batch; {count} invalid in total)");
                Rejection {
                    remedy: Some("give each record a key"),
                    ..Rejection::new(ErrorCode::INVALID_RECORD, message)
                }
            }
            Self::Timestamp => Rejection::new(
                ErrorCode::INVALID_TIMESTAMP,
                "One or more records have been rejected due to invalid timestamp",
            ),
        }
    }
}

/// A valid batch, or why it is none.
pub(crate) type Checked = Result<Batch, Rejection>;

#[derive(Clone, Copy, Debug)]
pub(crate) struct AppendPolicy {
    is_offsets_topic: bool,
    /// Whether the topic is a mirror's copy, which accepts whatever its source holds.
    is_copy: bool,
    max_bytes: usize,
    /// How many milliseconds before and after now a record's time may be.
    tolerance: Option<(i64, i64)>,
    needs_keys: bool,
    pub needs_schemas: bool,
}

impl AppendPolicy {
    pub fn new(topic: &str, config: &TopicConfig) -> Self {
        let is_copy = config.offsets_given();
        let tolerance = (config.message_timestamp_before_max_ms, config.message_timestamp_after_max_ms);
        Self {
            is_offsets_topic: topic == OFFSETS_TOPIC,
            is_copy,
            max_bytes: if is_copy { usize::MAX } else { config.max_message_bytes },
            tolerance: (!is_copy && !config.uses_append_time()).then_some(tolerance),
            needs_keys: !is_copy && config.cleanup_policy.compact,
            needs_schemas: !is_copy
                && (config.confluent_value_schema_validation || config.confluent_key_schema_validation),
        }
    }

    /// Checks a batch, except for its schemas. Its records are read only if its header can't tell.
    pub fn check(&self, bytes: &Bytes, now: Timestamp) -> Checked {
        self.check_within(bytes, now, DEFAULT_RECORDS_LIMIT).unwrap_or_else(|error| Err(error.into()))
    }

    /// Whether the check decompresses the batch.
    pub fn decompresses(&self, bytes: &[u8], now: Timestamp) -> bool {
        BatchHeader::decode(bytes).is_ok_and(|header| {
            let times = self.times(now);
            let has_valid_times = header.has_max_timestamp()
                && times.contains(&header.base_timestamp.raw())
                && times.contains(&header.max_timestamp.raw());
            header.compression() != Ok(Compression::None) && (self.reads_records(&times) || !has_valid_times)
        })
    }

    /// Checks a batch that needs decompression. `None` if that would cost more than a change of threads.
    pub fn check_quickly(&self, bytes: &Bytes, now: Timestamp) -> Option<Checked> {
        let is_small =
            bytes.len() <= QUICK_BATCH_BYTES && BatchHeader::decode(bytes).ok()?.has_max_timestamp();
        if !is_small {
            return None;
        }

        self.check_within(bytes, now, QUICK_RECORD_BYTES).ok()
    }

    /// Ordinary producers send the base offset 0, so for a copy any other is given.
    pub fn imply_offset(&self, header: &mut BatchHeader) {
        if self.is_copy && !header.has_given_offset() && header.base_offset > Offset::ZERO {
            header.give_offset(header.base_offset);
        }
    }

    fn times(&self, now: Timestamp) -> RangeInclusive<i64> {
        let around = |(before, after)| now.raw().saturating_sub(before)..=now.raw().saturating_add(after);
        self.tolerance.map_or(i64::MIN..=i64::MAX, around)
    }

    /// Whether a batch with a valid header may still hold an invalid record.
    fn reads_records(&self, times: &RangeInclusive<i64>) -> bool {
        RecordFault::ALL.iter().any(|fault| match fault {
            RecordFault::NoKey => self.needs_keys,
            // A header tells only of its first record whether it is too old.
            RecordFault::Timestamp => *times.start() > 0,
        })
    }

    /// Fails if the records can't be read within `limit` bytes.
    fn check_within(&self, bytes: &Bytes, now: Timestamp, limit: usize) -> Result<Checked, BatchError> {
        if self.is_offsets_topic {
            return Ok(Err(Rejection::of_offsets_topic()));
        }

        let times = self.times(now);
        let limits = Limits::produced(self.max_bytes)
            .with_offsets_given(self.is_copy)
            .with_timestamps(Timestamp::new(*times.start()), Timestamp::new(*times.end()));

        // Validation rejects several batches in one partition of a request, so `pop` drops none.
        Ok(match batch::validate(bytes.clone(), &limits).map(|mut batches| batches.pop()) {
            Ok(Some(batch)) if self.reads_records(&times) => {
                self.invalid_records(&batch, times, limit)?.map_or(Ok(batch), Err)
            }
            Ok(batch) => batch.ok_or_else(|| ErrorCode::INVALID_RECORD.into()),
            Err(error @ BatchError::Invalid { reason: InvalidBatch::Timestamp }) => {
                let with_records = self.invalid_records(&Batch::from_bytes(bytes)?, times, limit)?;
                Err(with_records.unwrap_or_else(|| error.into()))
            }
            Err(error) => Err(error.into()),
        })
    }

    /// The rejection that names the batch's invalid records, if it has any.
    fn invalid_records(
        &self,
        batch: &Batch,
        times: RangeInclusive<i64>,
        limit: usize,
    ) -> Result<Option<Rejection>, BatchError> {
        let mut records = Vec::new();
        let mut count = 0_usize;
        let mut greatest: Option<RecordFault> = None;
        let mut stream = RecordStream::keys(batch, limit)?;

        for index in 0.. {
            let Some(record) = stream.next_record()? else { break };
            let time = record.created().raw();
            let found = RecordFault::ALL.iter().find(|fault| match fault {
                RecordFault::NoKey => self.needs_keys && record.key.is_none(),
                RecordFault::Timestamp => time != Timestamp::NONE.raw() && !times.contains(&time),
            });
            let Some(&fault) = found else { continue };

            count += 1;
            greatest = greatest.max(Some(fault));
            if records.len() < NAMED_MAX {
                let message = fault.message(time, &times);
                let named = BatchIndexAndErrorMessage::default().with_batch_index(index);
                records.push(named.with_batch_index_error_message(Some(message)));
            }
        }

        let (Some(fault), Some(first)) = (greatest, records.first()) else { return Ok(None) };
        let rejection = fault.rejection(first.batch_index, count);
        Ok(Some(Rejection { records, ..rejection }))
    }
}

#[cfg(test)]
mod tests {
    use loggos_protocol::batch::{BatchBuilder, BatchOptions, RecordView};

    use super::*;

    const NOW: Timestamp = Timestamp::new(15);

    fn plain() -> AppendPolicy {
        AppendPolicy::new("t", &TopicConfig::default())
    }

    fn strict() -> AppendPolicy {
        AppendPolicy { needs_keys: true, tolerance: Some((5, 5)), ..plain() }
    }

    #[test]
    fn a_check_that_decompresses_much_is_known_in_advance() {
        let batch = |compression, bytes, time| {
            let mut builder = BatchBuilder::new(BatchOptions { compression, ..Default::default() });
            let timestamp = Timestamp::new(time);
            let value = vec![0; bytes];
            builder.push(&RecordView { timestamp, key: Some(b"k"), value: Some(&value), headers: &[] });
            builder.build().to_bytes()
        };
        assert!(!plain().decompresses(&batch(Compression::Lz4, 1, 15), NOW));
        assert!(!strict().decompresses(&batch(Compression::None, 1, 15), NOW));
        assert!(matches!(strict().check_quickly(&batch(Compression::Lz4, 1, 15), NOW), Some(Ok(_))));
        for (policy, time, is_valid) in [(strict(), 15, true), (plain(), -1, true), (strict(), 99, false)] {
            let large = batch(Compression::Lz4, QUICK_RECORD_BYTES, time);
            assert!(policy.decompresses(&large, NOW) && policy.check_quickly(&large, NOW).is_none());
            assert_eq!(policy.check(&large, NOW).is_ok(), is_valid);
        }
    }

    fn checked(records: impl IntoIterator<Item = (bool, i64)>) -> Result<(), (ErrorCode, Vec<i32>)> {
        let mut builder =
            BatchBuilder::new(BatchOptions { compression: Compression::Lz4, ..Default::default() });
        for (has_key, time) in records {
            let key = has_key.then_some(&b"k"[..]);
            builder.push(&RecordView { timestamp: Timestamp::new(time), key, ..RecordView::default() });
        }
        let indexes = |rejection: &Rejection| rejection.records.iter().map(|one| one.batch_index).collect();
        strict()
            .check(&builder.build().to_bytes(), NOW)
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
