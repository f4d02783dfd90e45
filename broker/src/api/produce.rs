//! Produce: validates and appends each partition's batch at once. The response waits for the flushes that
//! `acks` requires. Walk 1 of docs/ARCHITECTURE.md.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use loggos_protocol::acl::Operation::Write;
use loggos_protocol::acl::Resource;
use loggos_protocol::batch::{self, BatchError, BatchHeader, InvalidBatch, Limits};
use loggos_protocol::ids::{BrokerId, LeaderEpoch, Offset, PartitionId, Timestamp, TopicId};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::produce_request::{PartitionProduceData, TopicProduceData};
use loggos_protocol::kafka::messages::produce_response::{
    BatchIndexAndErrorMessage, LeaderIdAndEpoch, NodeEndpoint, PartitionProduceResponse, TopicProduceResponse,
};
use loggos_protocol::kafka::messages::{ProduceRequest, ProduceResponse};
use loggos_registry::clock;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::call::Responder;
use super::guard::{Check, Denial, Verdict, take_denied};
use super::produce_transaction::{Transaction, explain};
use super::record_errors::{self, Rejection, Rules};
use super::replicas::{Lookup, Topic};
use super::schema_validation::{self, Verdicts};
use super::{Call, EarlyExit, Outcome, Progress, RequestContext, leader_change, leader_hints, names};
use crate::log;
use crate::offsets_topic;
use crate::partition::{Acks, Partition, RETRY_BATCH, Ticket};

/// The first version that names topics by their ids.
const TOPIC_IDS: i16 = 13;
/// The first version with leader hints (KIP-951).
const LEADER_HINTS: i16 = 10;
/// The upper bound on `timeout_ms`.
const MAX_WAIT: Duration = Duration::from_secs(120);
/// The most partitions that are appended to while other tasks wait for the thread.
const INLINE_PARTITIONS: usize = 256;
const FENCED: &str = "the topic is a mirror's copy; it takes records once loggos.append.offsets is assigned";

/// What all batches of a request have in common.
#[derive(Clone, Copy)]
struct AppendOptions<'a> {
    acks: Acks,
    now: Timestamp,
    transaction: Option<&'a Transaction>,
    verdicts: &'a Verdicts,
}

/// A batch that was not rejected at once.
enum Accepted {
    Plain(Ticket),
    /// It may be waiting for the transaction coordinator.
    Transactional(oneshot::Receiver<Result<Ticket, ErrorCode>>),
}

struct Appended {
    index: i32,
    result: Result<Accepted, ErrorCode>,
    message: Option<String>,
    /// Whether it was rejected because the topic is a mirror's copy.
    is_fenced: bool,
    record_errors: Vec<BatchIndexAndErrorMessage>,
    /// For the leader hint.
    partition: Option<Arc<Partition>>,
}

impl Appended {
    /// Describes a rejected batch for the log.
    fn describe(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a batch")?;
        if let Some(partition) = &self.partition {
            write!(f, " of {}-{}", partition.topic(), partition.id())?;
        }
        self.message.as_ref().map_or(Ok(()), |message| write!(f, " ({message})"))
    }
}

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
        let failed = PartitionProduceResponse::default().with_error_code(denial.code).with_base_offset(-1);
        let partitions = topic.partition_data.iter().map(|data| failed.clone().with_index(data.index));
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
    let replicas = replicas_of(context, &body);
    let candidates = leader_change::candidates(&replicas);
    if !candidates.is_empty() && !call.is_final {
        return Err(EarlyExit::MayLead(candidates));
    }
    let unchecked = schema_validation::unchecked(&body, &replicas);
    if unchecked.is_empty() {
        return Ok(append_all(context, body, replicas, responder, &Verdicts::default()));
    }
    let context = context.clone();
    Err(EarlyExit::Paused(Box::pin(async move {
        let verdicts = schema_validation::check(&context, unchecked).await;
        append_all(&context, body, replicas, responder, &verdicts)
    })))
}

/// The replica for each of the request's batches, in their order.
fn replicas_of(context: &RequestContext, body: &ProduceRequest) -> Vec<Lookup> {
    let mut replicas = Vec::new();
    for data in &body.topic_data {
        let name = (context.version() < TOPIC_IDS).then(|| names::topic(&data.name));
        let topic = name.as_ref().map_or(Topic::Id(TopicId::new(data.topic_id)), Topic::Name);
        let ids = data.partition_data.iter().map(|data| PartitionId::new(data.index));
        replicas.extend(ids.map(|id| context.replica(topic, id)));
    }
    replicas
}

fn append_all(
    context: &RequestContext,
    body: ProduceRequest,
    replicas: Vec<Lookup>,
    responder: Responder<ProduceRequest>,
    verdicts: &Verdicts,
) -> Progress {
    let acks = Acks::from_wire(body.acks);
    let transaction = Transaction::of(&body, context.version());
    let request_error = match acks {
        None => Some(ErrorCode::INVALID_REQUIRED_ACKS),
        Some(_) => transaction.as_ref().err().copied(),
    };
    let acks = acks.unwrap_or(Acks::All);
    let transaction = transaction.unwrap_or_default();
    let options = AppendOptions { acks, now: clock::now(), transaction: transaction.as_ref(), verdicts };
    let mut topics = Vec::with_capacity(body.topic_data.len());
    let mut replicas = replicas.into_iter();
    let mut nameable =
        if context.version() >= record_errors::SINCE_VERSION { record_errors::NAMED_MAX } else { 0 };
    blocking_if_wide(replicas.len(), || {
        for mut topic in body.topic_data {
            let mut partitions = Vec::with_capacity(topic.partition_data.len());
            for (data, found) in topic.partition_data.iter().zip(&mut replicas) {
                let mut appended = match request_error {
                    Some(code) => Appended {
                        index: data.index,
                        result: Err(code),
                        message: None,
                        is_fenced: false,
                        record_errors: Vec::new(),
                        partition: None,
                    },
                    None => append(context, &topic, data, found, options),
                };
                if let Err(code) = appended.result {
                    let what = fmt::from_fn(|f| appended.describe(f));
                    if appended.is_fenced {
                        context.log_error_with(code, what, "the producer waits for the cut-over");
                    } else {
                        context.log_error(code, what);
                    }
                }
                appended.record_errors.truncate(nameable);
                appended.record_errors.shrink_to_fit();
                nameable -= appended.record_errors.len();
                partitions.push(appended);
            }
            // The response needs only the names, so the records can be freed as soon as they are written.
            topic.partition_data = Vec::new();
            topics.push((topic, partitions));
        }
    });
    if acks == Acks::None {
        // Without a response, only closing the connection can report an error, as in Kafka.
        let failed =
            topics.iter().flat_map(|(_, partitions)| partitions).find_map(|done| done.result.as_ref().err());
        return Progress::Complete(match failed {
            Some(code) => Outcome::Close(format!("an append with acks=0 failed: {code:?}")),
            None if responder.is_amended() => Outcome::Close("an append with acks=0 was denied".to_owned()),
            None => Outcome::NoResponse,
        });
    }
    let deadline =
        Instant::now() + Duration::from_millis(u64::try_from(body.timeout_ms).unwrap_or(0)).min(MAX_WAIT);
    let context = context.clone();
    Progress::pending(async move {
        let mut responses = Vec::with_capacity(topics.len());
        for (topic, partitions) in topics {
            let mut results = Vec::with_capacity(partitions.len());
            for appended in partitions {
                results.push(complete(&context, appended, deadline).await);
            }
            let mut response = TopicProduceResponse::default().with_partition_responses(results);
            (response.name, response.topic_id) = (topic.name, topic.topic_id);
            responses.push(response);
        }
        let endpoints =
            if context.version() >= LEADER_HINTS { endpoints(&context, &responses) } else { Vec::new() };
        responder.reply(
            &context,
            ProduceResponse::default().with_responses(responses).with_node_endpoints(endpoints),
        )
    })
}

/// Each append may open or create a file. Thousands of them must not delay the renewal of the lease.
fn blocking_if_wide(partitions: usize, appends: impl FnOnce()) {
    if partitions > INLINE_PARTITIONS && Handle::current().runtime_flavor() == RuntimeFlavor::MultiThread {
        tokio::task::block_in_place(appends);
    } else {
        appends();
    }
}

fn append(
    context: &RequestContext,
    topic: &TopicProduceData,
    data: &PartitionProduceData,
    found: Lookup,
    AppendOptions { acks, now, transaction, verdicts }: AppendOptions<'_>,
) -> Appended {
    let early = &context.connection.early_batches;
    let failed = |result, message| Appended {
        index: data.index,
        result: Err(result),
        message,
        is_fenced: false,
        record_errors: Vec::new(),
        partition: found.clone().ok(),
    };
    let invalid = |Rejection { code, message, records }| Appended {
        record_errors: records,
        ..failed(code, Some(message))
    };
    let is_offsets_topic = match &found {
        Ok(partition) => partition.topic().as_str() == offsets_topic::TOPIC,
        Err(_) => topic.name.as_str() == offsets_topic::TOPIC || topic.topic_id == offsets_topic::ID.raw(),
    };
    if is_offsets_topic {
        let message = format!("Cannot append to internal topic {}", offsets_topic::TOPIC);
        return failed(ErrorCode::INVALID_TOPIC_EXCEPTION, Some(message));
    }
    let partition = match &found {
        Ok(partition) => partition,
        Err(absent) => {
            if let Ok(batch) = BatchHeader::decode(data.records.as_deref().unwrap_or_default()) {
                early.lock().record(topic, data.index, &batch, clock::moment());
            }
            return failed(absent.code, None);
        }
    };
    let config = partition.config();
    let (oldest, newest) = (
        now.raw().saturating_sub(config.message_timestamp_before_max_ms),
        now.raw().saturating_add(config.message_timestamp_after_max_ms),
    );
    // A copy accepts whatever its source holds.
    let max_bytes = if config.offsets_given() { usize::MAX } else { config.max_message_bytes };
    let mut limits = Limits::produced(max_bytes).with_offsets_given(config.offsets_given());
    if !config.uses_append_time() && !config.offsets_given() {
        limits = limits.with_timestamps(Timestamp::new(oldest), Timestamp::new(newest));
    }
    let rules = Rules::new(&config, &limits);
    let bytes = data.records.clone().unwrap_or_default();
    let batch = match batch::validate(bytes, &limits).map(|mut batches| batches.pop()) {
        Ok(Some(batch)) => batch,
        Ok(None) => return failed(ErrorCode::INVALID_RECORD, None),
        Err(error) => {
            let code = code_of(&error);
            let mistimed = data.records.as_ref().filter(|_| code == ErrorCode::INVALID_TIMESTAMP);
            let named =
                mistimed.and_then(|bytes| rules.rejection(&batch::Batch::from_bytes(bytes).ok()?).ok()?);
            return named.map_or_else(|| failed(code, Some(error.to_string())), invalid);
        }
    };
    let predecessor = early.lock().predecessor(topic, data.index, &batch.header, clock::moment);
    if predecessor.is_some_and(|first| !partition.log().producers().has(&batch.header, first)) {
        return failed(ErrorCode::NOT_LEADER_OR_FOLLOWER, None);
    }
    if let Err(rejection) = rules.check(&batch) {
        return invalid(rejection);
    }
    // The retry of a batch that was written succeeds, whatever has become of its schemas.
    let is_duplicate =
        || matches!(partition.log().producers().check(&batch.header), Ok(log::Verdict::Duplicate(_)));
    if schema_validation::is_required(&config)
        && let Err(rejection) = verdicts.of(data)
        && !is_duplicate()
    {
        if rejection.code.retriable() {
            early.lock().record(topic, data.index, &batch.header, clock::moment());
        }
        return invalid(rejection);
    }
    let rejected = |code, why: &str| failed(code, Some(why.to_owned()));
    let (records, bytes) = (batch.header.record_count, batch.len());
    let batch = if config.offsets_given() { with_implied_offset(context, batch) } else { batch };
    let is_given = batch.header.has_given_offset();
    let result = match transaction {
        _ if !batch.header.is_transactional() => match partition.append(batch, acks, now) {
            Err(code @ ErrorCode::NOT_ENOUGH_REPLICAS) if config.offsets_given() && !is_given => {
                return Appended { is_fenced: true, ..rejected(code, FENCED) };
            }
            appended => appended.map(Accepted::Plain),
        },
        None => {
            return rejected(
                ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
                "the request has no transactional id",
            );
        }
        Some(_) if acks == Acks::None => {
            return rejected(ErrorCode::INVALID_REQUIRED_ACKS, "a transaction needs acknowledgements");
        }
        Some(_) if is_given => {
            return rejected(ErrorCode::INVALID_RECORD, "a mirrored topic takes no transactions");
        }
        Some(transaction) => {
            let batch = transaction.batch(context, partition, batch, acks);
            Ok(Accepted::Transactional(partition.append_transactional(batch)))
        }
    };
    if result.is_ok() {
        partition.traffic.produced(records, bytes);
    }
    Appended {
        index: data.index,
        result,
        message: None,
        is_fenced: false,
        record_errors: Vec::new(),
        partition: found.ok(),
    }
}

/// Ordinary producers send the base offset 0, so any other is given. So is a 0 from Loggos' client 0.1.0,
/// whose mirror has no way to say so.
fn with_implied_offset(context: &RequestContext, mut batch: batch::Batch) -> batch::Batch {
    let is_old_client = || context.connection.client.software() == ("loggos".into(), "0.1.0".into());
    if !batch.header.has_given_offset() && (batch.header.base_offset > Offset::ZERO || is_old_client()) {
        batch.header.give_offset(batch.header.base_offset);
    }
    batch
}

/// The endpoints of the leaders that a response hints at.
fn endpoints(context: &RequestContext, topics: &[TopicProduceResponse]) -> Vec<NodeEndpoint> {
    let partitions = topics.iter().flat_map(|topic| &topic.partition_responses);
    let successors = partitions.map(|partition| BrokerId::new(partition.current_leader.leader_id.0));
    leader_hints::endpoints(context, successors.filter(|id| *id != BrokerId::NONE), |endpoint| {
        NodeEndpoint::default()
            .with_node_id(endpoint.id)
            .with_host(endpoint.host)
            .with_port(endpoint.port)
            .with_rack(endpoint.rack)
    })
}

/// Awaits the flush or replication that a ticket needs.
async fn complete(
    context: &RequestContext,
    appended: Appended,
    deadline: Instant,
) -> PartitionProduceResponse {
    let mut response = PartitionProduceResponse::default()
        .with_index(appended.index)
        .with_base_offset(-1)
        .with_log_append_time_ms(-1)
        .with_log_start_offset(-1)
        .with_record_errors(appended.record_errors);
    let mut message = appended.message;
    let ticket = match appended.result {
        Ok(Accepted::Plain(ticket)) => Ok(ticket),
        // Admission has its own deadline. Until then the batch counts against the connection's memory.
        Ok(Accepted::Transactional(admitted)) => {
            admitted.await.unwrap_or(Err(RETRY_BATCH)).inspect_err(|code| message = explain(*code))
        }
        Err(code) => Err(code),
    };
    let code = match ticket {
        Err(code) => code,
        Ok(mut ticket) => {
            let waited = context.connection.until(deadline, ticket.outcome()).await;
            let waited = waited.unwrap_or(Err(ErrorCode::REQUEST_TIMED_OUT));
            if waited.is_ok() {
                response.base_offset = ticket.appended.base_offset.raw();
                response.log_append_time_ms = ticket.append_time.raw();
                response.log_start_offset = ticket.log_start.max(Offset::ZERO).raw();
            }
            waited.err().unwrap_or(ErrorCode::NONE)
        }
    };
    response.error_code = code.raw();
    response.error_message = names::optional(message);
    if context.version() >= LEADER_HINTS && code == ErrorCode::NOT_LEADER_OR_FOLLOWER {
        let successor =
            appended.partition.and_then(|partition| leader_hints::successor(&partition, context.me));
        let hint = |(leader, epoch): (BrokerId, LeaderEpoch)| {
            LeaderIdAndEpoch::default().with_leader_id(names::broker(leader)).with_leader_epoch(epoch.raw())
        };
        response.current_leader = successor.map(hint).unwrap_or_default();
    }
    response
}

fn code_of(error: &BatchError) -> ErrorCode {
    match error {
        BatchError::Crc { .. } | BatchError::Cut { .. } | BatchError::Length { .. } => {
            ErrorCode::CORRUPT_MESSAGE
        }
        BatchError::Magic { .. } => ErrorCode::UNSUPPORTED_FOR_MESSAGE_FORMAT,
        BatchError::TooLarge { .. } => ErrorCode::MESSAGE_TOO_LARGE,
        BatchError::Codec { .. } => ErrorCode::UNSUPPORTED_COMPRESSION_TYPE,
        BatchError::Invalid { reason: InvalidBatch::Timestamp } => ErrorCode::INVALID_TIMESTAMP,
        _ => ErrorCode::INVALID_RECORD,
    }
}
