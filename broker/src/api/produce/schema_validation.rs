//! Checks produced records against their schemas, for the topics whose configs require it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::BoxFuture;
use loggos_protocol::acl::Resource;
use loggos_protocol::batch::{
    Batch, BatchError, Compression, DEFAULT_RECORDS_LIMIT, RawRecord, RecordStream,
};
use loggos_protocol::ids::TopicName;
use loggos_protocol::kafka::messages::produce_response::BatchIndexAndErrorMessage;
use loggos_protocol::kafka::{ErrorCode, StrBytes};

use crate::config::{SchemaValidation, SubjectNameStrategy, TopicConfig};
use crate::log::SequenceCheck;
use crate::partition::append_policy::{BatchRejection, BatchValidation};
use crate::partition::{Partition, RETRY_BATCH};

loggos_metrics::declare! {
    REJECTED_TOTAL: Counter(Count) = "loggos_schema_validation_rejected_batches_total",
        "Batches that were rejected because a record lacks a schema of its subject, or does not match it";
}

/// The time limit for validating all batches of a request, since a few bytes can decompress and decode to a
/// huge amount of data.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// Why a record fails schema validation.
#[derive(Debug)]
pub enum SchemaViolation {
    /// The record's schema is not among the schemas loaded for its subject, so [`SchemaValidator::catch_up`]
    /// may help.
    Unknown(String),
    Invalid(String),
}

pub type RecordCheck<'a> = Box<dyn FnMut(&RawRecord<'_>) -> Result<(), SchemaViolation> + 'a>;

/// Validates records against the registered schemas. The binary supplies the implementation.
pub trait SchemaValidator: Send + Sync {
    /// Returns a function that validates each record of one batch for `topic` against its schema.
    fn record_check<'a>(&'a self, topic: &'a TopicName, config: &'a TopicConfig) -> RecordCheck<'a>;

    /// Answers a request for a schema in the tagged `fields` of DescribeCluster. Yields the response's tagged
    /// field, or `None` if there is no such request.
    fn respond<'a>(
        &'a self,
        fields: &'a BTreeMap<i32, Bytes>,
        may_describe: &'a (dyn Fn(Resource<'_>) -> bool + Send + Sync),
    ) -> BoxFuture<'a, Option<(i32, Bytes)>>;

    /// Loads all schemas that were registered before this call, and returns whether that succeeded. Schemas
    /// that are already loaded stay loaded if the future is dropped.
    fn catch_up(&self) -> BoxFuture<'_, bool>;
}

/// Whether validating a record of this topic can require parsing its schema, which may be slow.
fn parses(config: &TopicConfig) -> bool {
    config.loggos_schema_validation == SchemaValidation::Payload
        || config.confluent_key_subject_name_strategy != SubjectNameStrategy::TopicName
        || config.confluent_value_subject_name_strategy != SubjectNameStrategy::TopicName
}

/// Whether validating `batch` should run on the thread pool. Merely reading the schema ids of uncompressed
/// records is cheaper than switching threads.
pub(super) fn is_slow(config: &TopicConfig, batch: &Batch) -> bool {
    parses(config) || batch.header.compression() != Ok(Compression::None)
}

/// Handles a batch that didn't pass schema validation. Rejects it with `violation`, or with a retriable error
/// if `violation` is `None` because the schemas couldn't be read. The exception is a producer's retry of a
/// batch that is already in the log, which succeeds even if the schemas have changed since.
pub(super) fn reject(
    partition: &Partition,
    batch: Batch,
    violation: Option<BatchRejection>,
) -> BatchValidation {
    if matches!(partition.log().producers().check(&batch.header), Ok(SequenceCheck::Duplicate(_))) {
        // Letting the duplicate pass is safe: the append recognizes it too, and returns the original offsets
        // without writing it again.
        return Ok(batch);
    }

    let Some(violation) = violation else {
        return Err(BatchRejection::new(
            RETRY_BATCH,
            "the schemas can't be read now, so the batch can't be validated",
        ));
    };
    REJECTED_TOTAL.increment(1);
    Err(violation)
}

/// The state that the schema checks of one request share: the time spent, and whether the schemas were
/// reloaded.
#[derive(Default)]
pub(super) struct SchemaCheckState {
    pub is_caught_up: bool,
    spent: Duration,
}

/// Why a batch's records were not all checked.
#[derive(Debug, thiserror::Error)]
enum SchemaCheckError {
    #[error("a schema is unknown")]
    Unknown,
    #[error("validating the request took more than {} s", CHECK_TIMEOUT.as_secs())]
    Timeout,
    #[error(transparent)]
    Batch(#[from] BatchError),
}

impl SchemaCheckState {
    /// Validates a batch; a rejection lists up to `nameable` invalid records. Returns `None` if a schema is
    /// unknown and the validator should first load the latest schemas.
    pub(super) fn check(
        &mut self,
        validator: &dyn SchemaValidator,
        partition: &Partition,
        batch: &Batch,
        nameable: usize,
    ) -> Option<Result<(), BatchRejection>> {
        let began = Instant::now();
        let invalid = self.invalid_records(validator, partition, batch, nameable);
        self.spent += began.elapsed();

        let records = match invalid {
            Ok(records) => records,
            Err(SchemaCheckError::Unknown) => return None,
            Err(error) => return Some(Err(BatchRejection::new(ErrorCode::INVALID_RECORD, error))),
        };
        let Some(first) = records.first() else { return Some(Ok(())) };
        let why = first.batch_index_error_message.as_deref().unwrap_or_default();
        let message = format!("{why} (record {} of the batch)", first.batch_index);
        Some(Err(BatchRejection { records, ..BatchRejection::new(ErrorCode::INVALID_RECORD, message) }))
    }

    fn invalid_records(
        &self,
        validator: &dyn SchemaValidator,
        partition: &Partition,
        batch: &Batch,
        nameable: usize,
    ) -> Result<Vec<BatchIndexAndErrorMessage>, SchemaCheckError> {
        let config = &partition.config();
        let deadline = Instant::now() + CHECK_TIMEOUT.saturating_sub(self.spent);
        let is_slow = parses(config);
        let in_time = || if Instant::now() < deadline { Ok(()) } else { Err(SchemaCheckError::Timeout) };
        in_time()?;

        let mut check = validator.record_check(partition.topic(), config);
        let mut invalid = Vec::new();
        let mut records = RecordStream::new(batch, DEFAULT_RECORDS_LIMIT)?;
        for index in 0.. {
            let Some(record) = records.next_record()? else { break };
            if is_slow {
                in_time()?;
            }
            let why = match check(&record) {
                Ok(()) => continue,
                Err(SchemaViolation::Unknown(_)) if !self.is_caught_up => {
                    return Err(SchemaCheckError::Unknown);
                }
                Err(SchemaViolation::Unknown(why) | SchemaViolation::Invalid(why)) => why,
            };
            let named = BatchIndexAndErrorMessage::default().with_batch_index(index);
            invalid.push(named.with_batch_index_error_message(Some(StrBytes::from_string(why))));
            if invalid.len() >= nameable {
                break;
            }
        }
        Ok(invalid)
    }
}
