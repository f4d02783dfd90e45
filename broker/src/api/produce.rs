//! Produce: validates and appends each partition's batch at once. The response waits for the flushes that
//! `acks` requires. Walk 1 of docs/ARCHITECTURE.md.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use loggos_budget::SMALL_BYTES;
use loggos_protocol::acl::Operation::Write;
use loggos_protocol::acl::Resource;
use loggos_protocol::batch::BatchHeader;
use loggos_protocol::ids::{LeaderEpoch, PartitionId, Timestamp, TopicId};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::produce_request::{PartitionProduceData, TopicProduceData};
use loggos_protocol::kafka::messages::produce_response::TopicProduceResponse;
use loggos_protocol::kafka::messages::{ProduceRequest, ProduceResponse};
use loggos_registry::clock;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::time::Instant;

use super::call::Responder;
use super::guard::{Check, Denial, Verdict, take_denied};
use super::produce_checks::{Candidate, CheckStage, Checks};
use super::produce_response::{Accepted, Appended, respond, without_offsets};
use super::produce_transaction::Transaction;
use super::replicas::{Absent, Topic};
use super::{Call, EarlyExit, Outcome, Progress, RequestContext, leader_change, names};
use crate::offsets_topic;
use crate::partition::append_policy::{AppendPolicy, Rejection};
use crate::partition::{Acks, Partition, RETRY_BATCH};

/// The first version that names topics by their ids.
const TOPIC_IDS: i16 = 13;
/// The upper bound on `timeout_ms`.
const MAX_WAIT: Duration = Duration::from_secs(120);
/// The most partitions that are appended to while other tasks wait for the thread.
const INLINE_PARTITIONS: usize = 256;

pub(super) fn guard(request: &mut ProduceRequest, check: &mut Check<'_>) -> Verdict<ProduceResponse> {
    let id = request.transactional_id.as_ref().filter(|id| !id.is_empty());
    let whole = id.and_then(|id| check.deny(Write, Resource::transactional_id(id)));
    let denied = take_denied(&mut request.topic_data, |topic| {
        let denial = match &whole {
            Some(denial) => denial.clone(),
            None if check.version < TOPIC_IDS => check.deny_topic(Write, &topic.name)?,
            None => match check.topic_name(topic.topic_id) {
                Some(name) => check.deny_topic(Write, name.as_str())?,
                None => Denial::UNKNOWN_ID,
            },
        };
        let partitions =
            topic.partition_data.iter().map(|data| without_offsets(data.index).with_error_code(denial.code));
        Some(
            TopicProduceResponse::default()
                .with_name(topic.name.clone())
                .with_topic_id(topic.topic_id)
                .with_partition_responses(partitions.collect()),
        )
    });
    Verdict::append(denied, |response| &mut response.responses)
}

pub(super) fn begin(call: &Call<'_>) -> Result<Progress, EarlyExit> {
    let context = call.context;
    let (body, responder) = call.admit::<ProduceRequest>()?;
    let mut checks = Checks::new(batches_of(context, &body), clock::now());
    let candidates = leader_change::candidates(checks.batches.iter().flatten().map(|batch| &batch.partition));
    if !candidates.is_empty() && !call.is_final {
        return Err(EarlyExit::MayLead(candidates));
    }
    blocking_if_wide(checks.batches.len(), || checks.begin());
    if checks.is_complete() {
        return Ok(append_all(context, body, checks, responder));
    }
    let context = context.clone();
    Err(EarlyExit::Paused(Box::pin(async move {
        let Some(mut checks) = checks.finish(&context).await else {
            return Progress::Complete(Outcome::Close("its records could not be checked".to_owned()));
        };
        checks.now = clock::now();
        append_all(&context, body, checks, responder)
    })))
}

/// The request's batches with their replicas, in their order.
fn batches_of(context: &RequestContext, body: &ProduceRequest) -> Vec<Result<Candidate, Absent>> {
    let mut batches =
        Vec::with_capacity(body.topic_data.iter().map(|topic| topic.partition_data.len()).sum());
    for data in &body.topic_data {
        let name = (context.version() < TOPIC_IDS).then(|| names::topic(&data.name));
        let topic = name.as_ref().map_or(Topic::Id(TopicId::new(data.topic_id)), Topic::Name);
        for data in &data.partition_data {
            batches.push(context.replica(topic, PartitionId::new(data.index)).map(|partition| Candidate {
                policy: partition.appender.policy(),
                state: CheckStage::Unchecked(data.records.clone().unwrap_or_default()),
                partition,
            }));
        }
    }
    batches
}

fn append_all(
    context: &RequestContext,
    body: ProduceRequest,
    checks: Checks,
    responder: Responder<ProduceRequest>,
) -> Progress {
    let acks = Acks::from_wire(body.acks);
    let transaction =
        acks.ok_or(ErrorCode::INVALID_REQUIRED_ACKS).and_then(|_| Transaction::of(&body, context.version()));
    let acks = acks.unwrap_or(Acks::All);
    let appender = Appender { context, acks, now: checks.now, transaction };
    let mut appended =
        blocking_if_wide(checks.batches.len(), || appender.append_topics(&body.topic_data, checks));
    if acks == Acks::None {
        // Without a response, only closing the connection can report an error, as in Kafka.
        let failed = appended.iter().find_map(|done| done.result.as_ref().err());
        return Progress::Complete(match failed {
            Some(Rejection { code, .. }) => Outcome::Close(format!("an append with acks=0 failed: {code:?}")),
            None if responder.is_amended() => Outcome::Close("an append with acks=0 was denied".to_owned()),
            None => Outcome::NoResponse,
        });
    }
    let deadline =
        Instant::now() + Duration::from_millis(u64::try_from(body.timeout_ms).unwrap_or(0)).min(MAX_WAIT);
    let (context, topics) = (context.clone(), topic_responses(body.topic_data));
    Progress::pending(async move {
        let response = respond(&context, topics, &mut appended, deadline).await;
        responder.reply(&context, response)
    })
}

fn topic_responses(topics: Vec<TopicProduceData>) -> Vec<TopicProduceResponse> {
    let batches = topics.iter().flat_map(|topic| &topic.partition_data);
    let bytes: usize = batches.filter_map(|data| Some(data.records.as_ref()?.len())).sum();
    let responses = topics.into_iter().map(|topic| {
        let mut response = TopicProduceResponse::default();
        // The records are freed once they are written, and not only with the response.
        response.name = if bytes > SMALL_BYTES { names::detached(&topic.name).into() } else { topic.name };
        response.topic_id = topic.topic_id;
        response.partition_responses =
            topic.partition_data.iter().map(|data| without_offsets(data.index)).collect();
        response
    });
    responses.collect()
}

/// Each append may open or create a file. Thousands of them must not delay the renewal of the lease.
fn blocking_if_wide<T>(partitions: usize, work: impl FnOnce() -> T) -> T {
    if partitions > INLINE_PARTITIONS && Handle::current().runtime_flavor() == RuntimeFlavor::MultiThread {
        tokio::task::block_in_place(work)
    } else {
        work()
    }
}

/// What all batches of a request have in common.
struct Appender<'a> {
    context: &'a RequestContext,
    acks: Acks,
    now: Timestamp,
    /// Or the error for all batches.
    transaction: Result<Option<Transaction>, ErrorCode>,
}

impl Appender<'_> {
    fn append_topics(&self, topics: &[TopicProduceData], checks: Checks) -> Vec<Appended> {
        let mut checked = checks.batches.into_iter();
        let mut appended = Vec::with_capacity(checked.len());
        for topic in topics {
            for (data, candidate) in topic.partition_data.iter().zip(&mut checked) {
                let (result, partition) = match candidate {
                    Ok(Candidate { partition, policy, state }) => {
                        (self.append(topic, data, &partition, &policy, state), Some(partition))
                    }
                    Err(absent) => (Err(self.reject_absent(topic, data, absent)), None),
                };
                let result = result.inspect_err(|rejection| self.log(rejection, partition.as_deref()));
                appended.push(Appended { result, partition });
            }
        }
        appended
    }

    fn append(
        &self,
        topic: &TopicProduceData,
        data: &PartitionProduceData,
        partition: &Arc<Partition>,
        policy: &AppendPolicy,
        state: CheckStage,
    ) -> Result<Accepted, Rejection> {
        let Self { context, acks, now, .. } = *self;
        let transaction = self.transaction.as_ref().map_err(|code| *code)?.as_ref();
        let mut batch = state.into_batch(partition).inspect_err(|rejection| {
            if rejection.code == RETRY_BATCH {
                self.expect_retry(topic, data);
            }
        })?;
        let early = &context.connection.early_batches;
        let predecessor = early.lock().predecessor(topic, data.index, &batch.header, clock::moment);
        if predecessor.is_some_and(|first| !partition.log().producers().has(&batch.header, first)) {
            return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER.into());
        }
        policy.imply_offset(&mut batch.header, || context.connection.client.software());
        let (records, bytes) = (batch.header.record_count, batch.len());
        let accepted = if batch.header.is_transactional() {
            let batch = Transaction::batch(transaction, context, partition, batch, acks)?;
            Accepted::Transactional(partition.appender.append_transactional(batch))
        } else {
            Accepted::Plain(partition.appender.append_in_epoch(batch, acks, LeaderEpoch::NONE, now)?)
        };
        partition.traffic.produced(records, bytes);
        Ok(accepted)
    }

    fn reject_absent(
        &self,
        topic: &TopicProduceData,
        data: &PartitionProduceData,
        absent: Absent,
    ) -> Rejection {
        if let Err(code) = self.transaction {
            return code.into();
        }
        if topic.name.as_str() == offsets_topic::TOPIC || topic.topic_id == offsets_topic::ID.raw() {
            return Rejection::of_offsets_topic();
        }
        self.expect_retry(topic, data);
        absent.code.into()
    }

    /// Keeps the producer's later batches from overtaking this one's retry.
    fn expect_retry(&self, topic: &TopicProduceData, data: &PartitionProduceData) {
        if let Ok(header) = BatchHeader::decode(data.records.as_deref().unwrap_or_default()) {
            self.context.connection.early_batches.lock().record(topic, data.index, &header, clock::moment());
        }
    }

    fn log(&self, rejection: &Rejection, partition: Option<&Partition>) {
        let what = fmt::from_fn(|f| {
            f.write_str("a batch")?;
            if let Some(partition) = partition {
                write!(f, " of {}-{}", partition.topic(), partition.id())?;
            }
            rejection.message.as_ref().map_or(Ok(()), |message| write!(f, " ({message})"))
        });
        match rejection.remedy {
            Some(remedy) => self.context.log_error_with(rejection.code, what, remedy),
            None => self.context.log_error(rejection.code, what),
        }
    }
}
