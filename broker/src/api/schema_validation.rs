//! Checks produced records against their schemas, for the topics whose configs require it.
//!
//! The whole request is checked before any of it is appended, and its connection begins no other request
//! meanwhile. So neither a catch-up with the schemas nor a check on another thread reorders batches.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::BoxFuture;
use loggos_protocol::batch::{Batch, BatchError, Compression, Decompressed, RawRecord};
use loggos_protocol::ids::TopicName;
use loggos_protocol::kafka::messages::ProduceRequest;
use loggos_protocol::kafka::messages::produce_request::PartitionProduceData;
use loggos_protocol::kafka::messages::produce_response::BatchIndexAndErrorMessage;
use loggos_protocol::kafka::{ErrorCode, StrBytes};
use tokio::sync::Semaphore;

use super::record_errors::{NAMED_MAX, Rejection};
use super::replicas::Lookup;
use super::{RequestContext, throttling};
use crate::config::{SchemaValidation, SubjectNameStrategy, TopicConfig};

loggos_metrics::declare! {
    REJECTED_TOTAL: Counter(Count) = "loggos_schema_validation_rejected_batches_total",
        "Batches that were rejected because a record lacks a schema of its subject, or does not match it";
}

/// Five requests in flight must time out sooner than `early_batches` forgets the first.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// For all batches of a request, since a few bytes can decompress and decode to a great many.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);
/// Requests that are decompressed or decoded at a time. Each holds one decompressed batch.
const THREADS_MAX: usize = 4;

/// Why a record is invalid.
#[derive(Debug)]
pub enum Violation {
    /// Its schema is not among those loaded for its subject, so a catch-up may help.
    Unknown(String),
    Invalid(String),
}

pub type RecordCheck<'a> = Box<dyn FnMut(&RawRecord<'_>) -> Result<(), Violation> + 'a>;

/// The schemas, which the binary supplies.
pub trait SchemaValidator: Send + Sync {
    /// The check for the records of one batch.
    fn record_check<'a>(&'a self, topic: &'a TopicName, config: &'a TopicConfig) -> RecordCheck<'a>;

    /// Loads all that was registered before this call, and returns whether it could. What is loaded
    /// stays if the future is dropped.
    fn catch_up(&self) -> BoxFuture<'_, bool>;
}

/// A broker's validator, once it has one.
pub(crate) struct Validation {
    pub validator: OnceLock<Arc<dyn SchemaValidator>>,
    threads: Arc<Semaphore>,
}

impl Default for Validation {
    fn default() -> Self {
        Self { validator: OnceLock::new(), threads: Arc::new(Semaphore::new(THREADS_MAX)) }
    }
}

/// A mirrored topic accepts whatever its source holds.
pub(super) fn is_required(config: &TopicConfig) -> bool {
    (config.confluent_value_schema_validation || config.confluent_key_schema_validation)
        && !config.offsets_given()
}

/// Whether a record can need its schema parsed, which may take long.
fn parses(config: &TopicConfig) -> bool {
    config.loggos_schema_validation == SchemaValidation::Payload
        || config.confluent_key_subject_name_strategy != SubjectNameStrategy::TopicName
        || config.confluent_value_subject_name_strategy != SubjectNameStrategy::TopicName
}

/// A batch that needs a verdict.
pub(super) struct Unchecked {
    topic: TopicName,
    config: Arc<TopicConfig>,
    records: Bytes,
}

/// The request's batches for topics with validation. `replicas` has an entry for each batch.
pub(super) fn unchecked(request: &ProduceRequest, replicas: &[Lookup]) -> Vec<Unchecked> {
    let batches = request.topic_data.iter().flat_map(|topic| &topic.partition_data);
    let unchecked = batches.zip(replicas).filter_map(|(data, replica)| {
        let partition = replica.as_ref().ok()?;
        let config = Some(partition.config()).filter(|config| is_required(config))?;
        let records = data.records.clone().filter(|records| records.len() <= config.max_message_bytes)?;
        Some(Unchecked { topic: partition.topic().clone(), config, records })
    });
    unchecked.collect()
}

/// The verdicts on a request's batches, by their addresses, since a request may name a partition twice.
#[derive(Default)]
pub(super) struct Verdicts(BTreeMap<usize, Option<Rejection>>);

impl Verdicts {
    /// A batch without a verdict is to be retried.
    pub(super) fn of(&self, data: &PartitionProduceData) -> Result<(), Rejection> {
        match data.records.as_ref().and_then(|records| self.0.get(&records.as_ptr().addr())) {
            Some(None) => Ok(()),
            Some(Some(rejection)) => {
                REJECTED_TOTAL.increment(1);
                Err(rejection.clone())
            }
            None => Err(Rejection {
                code: ErrorCode::NOT_ENOUGH_REPLICAS,
                message: "the schemas can't be read now, so the batch can't be validated".to_owned(),
                records: Vec::new(),
            }),
        }
    }
}

/// Checks the batches, and those with unknown schemas once more after a catch-up.
pub(super) async fn check(context: &RequestContext, batches: Vec<Unchecked>) -> Verdicts {
    let Some(validator) = context.validation.validator.get() else { return Verdicts::default() };
    let mut checking = Checking {
        validator: Arc::clone(validator),
        batches,
        verdicts: Verdicts::default(),
        nameable: NAMED_MAX,
        is_caught_up: false,
    };
    loop {
        let Some(checked) = checking.run(context).await else { return Verdicts::default() };
        checking = checked;
        if checking.batches.is_empty()
            || tokio::time::timeout(CATCH_UP_TIMEOUT, validator.catch_up()).await != Ok(true)
        {
            return checking.verdicts;
        }
        checking.is_caught_up = true;
    }
}

struct Checking {
    validator: Arc<dyn SchemaValidator>,
    /// Those without a verdict.
    batches: Vec<Unchecked>,
    verdicts: Verdicts,
    /// How many more invalid records the response may name.
    nameable: usize,
    is_caught_up: bool,
}

/// Why a batch's records were not all checked.
#[derive(Debug, thiserror::Error)]
enum Stopped {
    #[error("a schema is unknown")]
    Unknown,
    #[error("validating the request took more than {} s", CHECK_TIMEOUT.as_secs())]
    Timeout,
    #[error(transparent)]
    Batch(#[from] BatchError),
}

impl Checking {
    /// Reading the ids of uncompressed records is cheaper than a change of threads.
    async fn run(self, context: &RequestContext) -> Option<Self> {
        let is_light = |one: &Unchecked| {
            let codec = Batch::from_bytes(&one.records).and_then(|batch| batch.header.compression());
            !parses(&one.config) && codec == Ok(Compression::None)
        };
        let throttle = context.throttle.clone();
        if self.batches.iter().all(is_light) {
            return Some(throttling::timed(&throttle, || self.pass()));
        }
        let permit = Arc::clone(&context.validation.threads).acquire_owned().await.ok()?;
        let work = move || {
            let _permit = permit;
            throttling::timed(&throttle, || self.pass())
        };
        tokio::task::spawn_blocking(work).await.ok()
    }

    fn pass(mut self) -> Self {
        let deadline = Instant::now() + CHECK_TIMEOUT;
        for batch in std::mem::take(&mut self.batches) {
            let rejection =
                |message, records| Rejection { code: ErrorCode::INVALID_RECORD, message, records };
            let verdict = match self.invalid_records(&batch, deadline) {
                Err(Stopped::Unknown) => {
                    self.batches.push(batch);
                    continue;
                }
                Err(error) => Some(rejection(error.to_string(), Vec::new())),
                Ok(records) => {
                    self.nameable = self.nameable.saturating_sub(records.len());
                    let message = records.first().map(|first| {
                        let why = first.batch_index_error_message.as_deref().unwrap_or_default();
                        format!("{why} (record {} of the batch)", first.batch_index)
                    });
                    message.map(|message| rejection(message, records))
                }
            };
            self.verdicts.0.insert(batch.records.as_ptr().addr(), verdict);
        }
        self
    }

    fn invalid_records(
        &self,
        Unchecked { topic, config, records }: &Unchecked,
        deadline: Instant,
    ) -> Result<Vec<BatchIndexAndErrorMessage>, Stopped> {
        let is_slow = parses(config);
        let in_time = || if Instant::now() < deadline { Ok(()) } else { Err(Stopped::Timeout) };
        in_time()?;
        let (mut check, mut invalid) = (self.validator.record_check(topic, config), Vec::new());
        for (record, index) in Decompressed::new(&Batch::from_bytes(records)?)?.records().zip(0..) {
            if is_slow {
                in_time()?;
            }
            let why = match check(&record?) {
                Ok(()) => continue,
                Err(Violation::Unknown(_)) if !self.is_caught_up => return Err(Stopped::Unknown),
                Err(Violation::Unknown(why) | Violation::Invalid(why)) => why,
            };
            let named = BatchIndexAndErrorMessage::default().with_batch_index(index);
            invalid.push(named.with_batch_index_error_message(Some(StrBytes::from_string(why))));
            if invalid.len() >= self.nameable {
                break;
            }
        }
        Ok(invalid)
    }
}
