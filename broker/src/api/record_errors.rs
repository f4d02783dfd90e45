//! Names the records for which a batch is rejected (KIP-467), so that a client can resend the others. Pure.

use loggos_protocol::batch::{Batch, BatchError, Decompressed, Limits};
use loggos_protocol::ids::Timestamp;
use loggos_protocol::kafka::messages::produce_response::BatchIndexAndErrorMessage;
use loggos_protocol::kafka::{ErrorCode, StrBytes};

use crate::config::TopicConfig;

/// The first version of Produce with `record_errors`.
pub(super) const SINCE_VERSION: i16 = 8;
/// The most records that one response names: twice librdkafka's largest default batch.
pub(super) const NAMED_MAX: usize = 20_000;

const NO_KEY: &str = "Compacted topic cannot accept message without key";

/// Why a batch is rejected.
#[derive(Clone, Debug)]
pub(super) struct Rejection {
    pub code: ErrorCode,
    pub message: String,
    /// The first invalid records, in order.
    pub records: Vec<BatchIndexAndErrorMessage>,
}

/// What a topic requires of each record.
#[derive(Clone, Copy)]
pub(super) struct Rules {
    needs_keys: bool,
    oldest: Timestamp,
    newest: Timestamp,
    /// Whether a record can be too old, which a batch's header tells only of its first record.
    limits_age: bool,
}

impl Rules {
    pub(super) fn new(config: &TopicConfig, limits: &Limits) -> Self {
        Self {
            // A mirrored topic accepts whatever its source holds.
            needs_keys: config.cleanup_policy.compact && !config.offsets_given(),
            oldest: limits.min_timestamp,
            newest: limits.max_timestamp,
            limits_age: limits.min_timestamp.raw() > 0,
        }
    }

    /// Checks a batch whose header is valid. It is decompressed only if the header can't tell.
    pub(super) fn check(self, batch: &Batch) -> Result<(), Rejection> {
        if !self.needs_keys && !self.limits_age {
            return Ok(());
        }
        match self.rejection(batch) {
            Ok(rejection) => rejection.map_or(Ok(()), Err),
            Err(error) => Err(Rejection {
                code: ErrorCode::INVALID_RECORD,
                message: error.to_string(),
                records: Vec::new(),
            }),
        }
    }

    /// The batch's invalid records, if it has any. As in Kafka, a timestamp decides the error code.
    pub(super) fn rejection(self, batch: &Batch) -> Result<Option<Rejection>, BatchError> {
        let (mut records, mut keyless, mut mistimed) = (Vec::new(), 0_usize, 0_usize);
        let (oldest, newest) = (self.oldest.raw(), self.newest.raw());
        for (record, index) in Decompressed::new(batch)?.records().zip(0..) {
            let record = record?;
            let time = record.created().raw();
            let lacks_key = self.needs_keys && record.key.is_none();
            if lacks_key {
                keyless += 1;
            } else if time != Timestamp::NONE.raw() && !(oldest..=newest).contains(&time) {
                mistimed += 1;
            } else {
                continue;
            }
            if records.len() < NAMED_MAX {
                let message = if lacks_key {
                    StrBytes::from_static_str(NO_KEY)
                } else {
                    let range = format!("The timestamp should be within [{oldest}, {newest}]");
                    StrBytes::from_string(format!("Timestamp {time} is out of range. {range}"))
                };
                let named = BatchIndexAndErrorMessage::default().with_batch_index(index);
                records.push(named.with_batch_index_error_message(Some(message)));
            }
        }
        let Some(first) = records.first() else { return Ok(None) };
        let message = format!(
            "{} (record {} of the batch; {} invalid in total)",
            first.batch_index_error_message.as_deref().unwrap_or_default(),
            first.batch_index,
            keyless + mistimed
        );
        let code = if mistimed > 0 { ErrorCode::INVALID_TIMESTAMP } else { ErrorCode::INVALID_RECORD };
        Ok(Some(Rejection { code, message, records }))
    }
}

#[cfg(test)]
mod tests {
    use loggos_protocol::batch::{BatchBuilder, BatchOptions, Compression, RecordView};

    use super::*;

    const RULES: Rules =
        Rules { needs_keys: true, oldest: Timestamp::new(10), newest: Timestamp::new(20), limits_age: true };

    fn checked(records: impl IntoIterator<Item = (bool, i64)>) -> Result<(), (ErrorCode, Vec<i32>)> {
        let mut builder =
            BatchBuilder::new(BatchOptions { compression: Compression::Lz4, ..Default::default() });
        for (has_key, time) in records {
            let key = has_key.then_some(&b"k"[..]);
            builder.push(&RecordView { timestamp: Timestamp::new(time), key, ..RecordView::default() });
        }
        let indexes = |rejection: &Rejection| rejection.records.iter().map(|one| one.batch_index).collect();
        RULES.check(&builder.build()).map_err(|rejection| (rejection.code, indexes(&rejection)))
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
