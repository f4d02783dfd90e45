//! Checks all batches of a Produce request before any is appended. Slow checks run on a bounded pool, because
//! the network threads serve other connections too.
//!
//! The connection begins no other request during the checks, so slow checks can't reorder batches.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use loggos_protocol::batch::{Batch, BatchHeader};
use loggos_protocol::ids::Timestamp;
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::produce_in_place::Target;
use loggos_registry::clock;
use loggos_registry::lease::Moment;

use super::schema_validation;
use super::validation_pool::ValidationPool;
use crate::api::{RequestContext, throttling};
use crate::partition::append_policy::{
    AppendPolicy, BatchRejection, BatchValidation, CodecSpeed, InlineValidationBudget, NAMED_MAX,
};
use crate::partition::{Partition, RETRY_BATCH};

/// How long a Produce request waits for the schema validator to load newly registered schemas, when a record
/// names a schema that this broker doesn't know.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// How long one request's batches are validated on a pool thread at a stretch. The remaining batches then
/// queue behind other requests.
const TIME_SLICE: Duration = Duration::from_millis(20);
/// Recompressing a batch with its topic's `compression.type` can enlarge it. Once a request has grown by this
/// many bytes, its remaining batches that could grow get a retriable error.
const GROWTH_BYTES_MAX: usize = 32 << 20;

/// The records that a Produce request carries for one partition, and the local replica that they are for.
pub(super) struct ProducePartition {
    pub target: Target,
    /// Where the records are in the request's body.
    pub records: Range<usize>,
    pub candidate: Result<AppendCandidate, UnservedReason>,
}

impl ProducePartition {
    /// The speed of the codec that the batch has yet to be converted to, if any.
    fn codec_speed(&self, body: &[u8]) -> CodecSpeed {
        match &self.candidate {
            Ok(AppendCandidate { policy, state: CheckStage::Unchecked, .. }) => {
                policy.codec_speed(&body[self.records.clone()])
            }
            _ => CodecSpeed::Fast,
        }
    }
}

/// Why a partition of a Produce request has no replica to append to.
pub(super) enum UnservedReason {
    Denied(ErrorCode),
    /// This broker has no such replica.
    Absent(ErrorCode),
}

/// The local replica that a batch is for, with the topic's append policy and the progress of the batch's
/// checks.
pub(super) struct AppendCandidate {
    pub partition: Arc<Partition>,
    pub policy: AppendPolicy,
    pub state: CheckStage,
}

pub(super) enum CheckStage {
    Unchecked,
    /// The batch has passed all checks except schema validation, which is still to do.
    AwaitsSchemas(Batch),
    ViolatesSchemas(Batch, Box<BatchRejection>),
    Checked(BatchValidation),
}

impl CheckStage {
    #[inline]
    fn after(policy: &AppendPolicy, checked: BatchValidation) -> Self {
        match checked {
            Ok(batch) if policy.needs_schemas => Self::AwaitsSchemas(batch),
            checked => Self::Checked(checked),
        }
    }

    /// The batch to append to `partition`, or the reason why it is rejected.
    #[inline]
    pub(super) fn into_batch(self, partition: &Partition) -> BatchValidation {
        match self {
            Self::Checked(checked) => checked,
            Self::AwaitsSchemas(batch) => schema_validation::reject(partition, batch, None),
            Self::ViolatesSchemas(batch, rejection) => {
                schema_validation::reject(partition, batch, Some(*rejection))
            }
            Self::Unchecked => unreachable!("a pass checks every batch against its policy"),
        }
    }

    #[inline]
    fn limit_records(&mut self, nameable: &mut usize) {
        match self {
            Self::Checked(Err(rejection)) => rejection.limit_records(nameable),
            Self::ViolatesSchemas(_, rejection) => rejection.limit_records(nameable),
            _ => {}
        }
    }
}

/// The state of validating all batches of one Produce request.
pub(super) struct ProduceChecks {
    pub body: Bytes,
    /// In the order of the request, which may name a partition twice.
    pub batches: Vec<ProducePartition>,
    pub now: Timestamp,
    /// The monotonic time that was read with `now`.
    pub moment: Moment,
    /// How many more invalid records the response may list in its record errors.
    nameable: usize,
    pub quick: InlineValidationBudget,
    /// The bytes by which the request's batches have grown through recompression with their topics' codecs.
    growth_bytes: usize,
    schemas: schema_validation::SchemaCheckState,
}

impl ProduceChecks {
    #[inline]
    pub(super) fn new(body: Bytes, batches: Vec<ProducePartition>) -> Self {
        let (now, moment) = clock::now_and_moment();
        Self {
            body,
            batches,
            now,
            moment,
            nameable: NAMED_MAX,
            quick: InlineValidationBudget::default(),
            growth_bytes: 0,
            schemas: schema_validation::SchemaCheckState::default(),
        }
    }

    pub(super) fn candidates(&self) -> impl Iterator<Item = &AppendCandidate> {
        self.batches.iter().flat_map(|batch| &batch.candidate)
    }

    /// The bytes that the request will append, including the growth from recompression so far.
    pub(super) fn record_bytes(&self) -> usize {
        self.growth_bytes + self.batches.iter().map(|batch| batch.records.len()).sum::<usize>()
    }

    /// Whether any unchecked batch may become much larger when it is recompressed with its topic's
    /// `compression.type`.
    pub(super) fn may_expand(&self) -> bool {
        self.batches.iter().any(|ProducePartition { records, candidate, .. }| {
            let Ok(AppendCandidate { policy, state: CheckStage::Unchecked, .. }) = candidate else {
                return false;
            };
            policy.may_expand(&self.body[records.clone()])
        })
    }

    /// The speed of the slowest codec that an unchecked batch must be converted to.
    pub(super) fn codec_speed(&self) -> CodecSpeed {
        let speeds = self.batches.iter().map(|batch| batch.codec_speed(&self.body));
        speeds.max().unwrap_or(CodecSpeed::Fast)
    }

    /// Gives the batches that would wait for a slow codec a retriable error. A batch without a producer id
    /// waits instead, because nothing would keep its producer's later batches from overtaking the retry.
    pub(super) fn refuse_slow_codecs(&mut self) {
        for batch in &mut self.batches {
            if batch.codec_speed(&self.body) >= CodecSpeed::Slow
                && BatchHeader::decode(&self.body[batch.records.clone()])
                    .is_ok_and(|header| header.has_producer())
                && let Ok(candidate) = &mut batch.candidate
            {
                candidate.state = CheckStage::Checked(Err(codec_overloaded()));
            }
        }
    }

    /// Runs the checks that are cheap enough for the network thread. Schemas are validated later.
    pub(super) fn begin(&mut self) {
        for ProducePartition { records, candidate, .. } in &mut self.batches {
            if let Ok(AppendCandidate { policy, state, .. }) = candidate
                && let Some(checked) =
                    policy.check_quickly(self.body.slice(records.clone()), self.now, &mut self.quick)
            {
                *state = CheckStage::after(policy, checked);
                state.limit_records(&mut self.nameable);
            }
        }
    }

    pub(super) fn is_complete(&self) -> bool {
        !self
            .candidates()
            .any(|one| matches!(one.state, CheckStage::Unchecked | CheckStage::AwaitsSchemas(_)))
    }

    /// Checks the batches that `begin` has left unchecked. If a batch names an unknown schema, has the schema
    /// validator load the latest schemas, and checks that batch again. Returns `None` if work on the pool
    /// panicked or was cancelled.
    pub(super) async fn finish(mut self, context: &RequestContext) -> Option<Self> {
        self = self.pass(context).await?;

        if !self.is_complete()
            && let Some(validator) = context.validation.validator.get()
            && tokio::time::timeout(CATCH_UP_TIMEOUT, validator.catch_up()).await == Ok(true)
        {
            self.schemas.is_caught_up = true;
            self = self.pass(context).await?;
        }
        Some(self)
    }

    /// Runs the remaining checks of every batch once. Uses the validation thread pool if any check is slow,
    /// and otherwise the current thread.
    async fn pass(mut self, context: &RequestContext) -> Option<Self> {
        let is_slow = self.candidates().any(|one| match &one.state {
            CheckStage::Unchecked => true,
            CheckStage::AwaitsSchemas(batch) => schema_validation::is_slow(&one.partition.config(), batch),
            CheckStage::ViolatesSchemas(..) | CheckStage::Checked(_) => false,
        });

        let speed = self.codec_speed();
        let bytes = self.body.len();
        let mut next = 0;
        while next < self.batches.len() {
            let validation = Arc::clone(&context.validation);
            let throttle = context.throttle.clone();
            let work = move || {
                let next = throttling::timed(&throttle, || self.check_from(next, &validation));
                (next, self)
            };
            (next, self) = if is_slow { context.validation.run(speed, bytes, work).await? } else { work() };
        }
        Some(self)
    }

    /// Checks batches from index `first` on, until all are done or `TIME_SLICE` has passed. Returns the index
    /// of the next batch to check.
    fn check_from(&mut self, first: usize, validation: &ValidationPool) -> usize {
        let began = Instant::now();
        for (index, ProducePartition { records, candidate, .. }) in
            self.batches.iter_mut().enumerate().skip(first)
        {
            let Ok(AppendCandidate { partition, policy, state }) = candidate else { continue };
            if matches!(state, CheckStage::Unchecked) {
                let bytes = self.body.slice(records.clone());
                let checked = if self.growth_bytes >= GROWTH_BYTES_MAX && policy.may_expand(&bytes) {
                    Err(outgrown())
                } else {
                    policy.check(bytes, self.now)
                };
                if let Ok(batch) = &checked {
                    self.growth_bytes += batch.len().saturating_sub(records.len());
                }

                *state = CheckStage::after(policy, checked);
                state.limit_records(&mut self.nameable);
            }

            if let CheckStage::AwaitsSchemas(batch) = state
                && let Some(validator) = validation.validator.get()
                && let Some(verdict) = self.schemas.check(validator.as_ref(), partition, batch, self.nameable)
            {
                *state = match verdict {
                    Ok(()) => CheckStage::Checked(Ok(batch.clone())),
                    Err(rejection) => CheckStage::ViolatesSchemas(batch.clone(), Box::new(rejection)),
                };
                state.limit_records(&mut self.nameable);
            }

            if began.elapsed() > TIME_SLICE {
                return index + 1;
            }
        }
        self.batches.len()
    }
}

fn codec_overloaded() -> BatchRejection {
    BatchRejection {
        remedy: Some("lower the topic's compression level, or let the producer compress with its codec"),
        ..BatchRejection::new(RETRY_BATCH, "too many batches wait for the topic's compression.type")
    }
}

/// The retriable error for a batch that isn't recompressed, because recompression has already enlarged its
/// request by `GROWTH_BYTES_MAX`. A retry makes progress, because the first batch of a request never gets
/// this error.
fn outgrown() -> BatchRejection {
    let message =
        format!("the request has grown by over {} MiB in its topics' codecs", GROWTH_BYTES_MAX >> 20);
    BatchRejection {
        remedy: Some("let it compress with the topic's compression.type, or send smaller requests"),
        ..BatchRejection::new(RETRY_BATCH, message)
    }
}
