//! Produce: validates each partition's batch and appends it in request order. The response is sent later,
//! after the flushes that `acks` requires. See the section "Walk 1: a produced batch" of
//! docs/ARCHITECTURE.md.

mod checks;
mod fair_semaphore;
mod response;
pub(super) mod schema_validation;
mod transaction;
pub(super) mod validation_pool;

use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use loggos_budget::{Lane, Permit};
use loggos_protocol::acl::Operation::Write;
use loggos_protocol::acl::Resource;
use loggos_protocol::batch::BatchHeader;
use loggos_protocol::error::WireError;
use loggos_protocol::ids::{LeaderEpoch, TopicName};
use loggos_protocol::kafka::produce_in_place::{ProduceReader, Target, Topic};
use loggos_protocol::kafka::{ErrorCode, Request};
use loggos_registry::clock;
use tokio::time::Instant;

use super::guard::{Denial, RequestAuthorizer};
use super::{
    AdmissionError, AttemptOutcome, HandlerResult, RequestAttempt, RequestContext, ResponseAction, replicas,
};
use crate::blocking::blocking_if;
use crate::log::{LogId, with_one_wakeup};
use crate::log_dirs::{OnlineDirectory, ReplicaKey};
use crate::offsets_topic;
use crate::partition::append_policy::{AppendPolicy, BatchRejection, CodecSpeed};
use crate::partition::{Acks, AppendParams, AppendedBatch, Partition};
use checks::{AppendCandidate, CheckStage, ProduceChecks, ProducePartition, UnservedReason};
use response::{ProduceResponse, TransactionalAppend};
use transaction::ProduceTransaction;

/// The upper bound on `timeout_ms`.
const MAX_WAIT: Duration = Duration::from_secs(120);
/// A request with more partitions than this runs as blocking work, so that it doesn't delay the other tasks
/// of the network thread.
const INLINE_PARTITIONS: usize = 256;

/// The parameters of a Produce request, which apply to all of its batches.
struct ProduceParams {
    acks: Acks,
    timeout: Duration,
    /// The transaction, if the request has a transactional id. An error here fails every batch.
    transaction: Result<Option<ProduceTransaction>, ErrorCode>,
}

/// A Produce request that is parsed and authorized.
struct AdmittedProduce {
    terms: ProduceParams,
    checks: ProduceChecks,
    /// The request's replicas that are in-sync followers, and so may just have been elected. Normally there
    /// are none.
    followers: Vec<Arc<Partition>>,
}

pub(super) fn begin(call: &RequestAttempt<'_>) -> Result<AttemptOutcome, AdmissionError> {
    let context = call.context;
    let AdmittedProduce { terms, mut checks, followers } =
        call.admit_in_place(|request, check| read(context, request, call.entries_max, check))?;
    if let Some(partition) = paused_partition(context, &checks.batches) {
        return Ok(AttemptOutcome::AwaitsMove(partition));
    }
    if !followers.is_empty() && !call.is_final {
        return Ok(AttemptOutcome::AwaitsLeadership(followers));
    }

    blocking_if(checks.batches.len() > INLINE_PARTITIONS, || checks.begin());
    let must_wait = context.table.dirs().open.iter().any(|dir| is_delayed_by(dir, &checks));
    if checks.is_complete() && !must_wait && !checks.quick.has_much_codec_work() {
        return Ok(AttemptOutcome::Begun(append_all(context, &terms, checks)));
    }
    Ok(pause(context.clone(), terms, checks))
}

#[inline(never)]
fn pause(context: RequestContext, terms: ProduceParams, checks: ProduceChecks) -> AttemptOutcome {
    if checks.codec_speed() < CodecSpeed::Slow {
        return AttemptOutcome::Paused(Box::pin(check_and_append(context, terms, checks)));
    }

    let resume = move |permit| await_slow_codec(context, terms, checks, permit).boxed();
    AttemptOutcome::AwaitsSlowCodec(Box::new(resume))
}

/// As [`check_and_append`], for a request that may wait for seconds. The request's memory moves to a lane of
/// its own, where the connection's next request queues too, so that other producers' requests are still read.
async fn await_slow_codec(
    context: RequestContext,
    terms: ProduceParams,
    mut checks: ProduceChecks,
    mut permit: Option<Permit>,
) -> HandlerResult {
    context.connection.note_slow_codec();

    // A producer with `acks=0` would not send a refused batch again, so its request waits in its lane.
    let has_room = permit.as_mut().is_none_or(|permit| permit.move_to(Lane::SlowCodec));
    if !has_room && terms.acks != Acks::None {
        checks.refuse_slow_codecs();
    }
    check_and_append(context, terms, checks).await
}

/// Finishes checking and appending for a request that must wait for slow checks or a backlogged disk.
async fn check_and_append(
    context: RequestContext,
    terms: ProduceParams,
    mut checks: ProduceChecks,
) -> HandlerResult {
    if checks.quick.has_much_codec_work() {
        tokio::task::yield_now().await;
    }

    let mut _expansion_turn = None;
    if checks.may_expand() {
        // Wait for the disks before taking the permit to recompress batches. Only a few such permits exist,
        // so a request must not hold one while it waits for a slow disk.
        wait_for_disks(&context, &mut checks).await;
        let turn = context.validation.expansion_turn(checks.codec_speed(), checks.body.len());
        _expansion_turn = Some(turn.await);
    }

    if !checks.is_complete() {
        let Some(finished) = checks.finish(&context).await else {
            return HandlerResult::Complete(ResponseAction::Close(
                "its records could not be checked".to_owned(),
            ));
        };
        checks = finished;
    }

    wait_for_disks(&context, &mut checks).await;
    // While this request waited, one of its replicas may have begun to switch to another log directory, which
    // blocks appends to that replica. Wait for the switch to end.
    if let Some(partition) = paused_partition(&context, &checks.batches) {
        context.table.producer_pauses.wait(partition).await;
    }

    (checks.now, checks.moment) = clock::now_and_moment();
    append_all(&context, &terms, checks)
}

/// A partition of the request whose producers are paused while its replica switches to another log directory.
#[inline(always)]
fn paused_partition(context: &RequestContext, batches: &[ProducePartition]) -> Option<ReplicaKey> {
    if !context.table.dirs().are_several() {
        return None;
    }
    context.table.producer_pauses.find(|log| batches.iter().any(|batch| is_for(&batch.target, log)))
}

fn is_for(target: &Target, log: &LogId) -> bool {
    let is_topic = match &target.topic {
        Topic::Name(name) => *name == log.topic,
        Topic::Id(id) => *id == log.topic_id,
    };
    is_topic && target.partition == log.partition
}

#[inline(always)]
fn is_delayed_by(dir: &OnlineDirectory, checks: &ProduceChecks) -> bool {
    if dir.has_capacity() {
        return false;
    }

    let mut logs = checks.candidates().map(|batch| batch.partition.log()).filter(|log| dir.owns(log));
    if dir.has_journal_capacity() {
        // The journal (the log directory's write-ahead log) has room, so only the fsyncs of segment files are
        // behind. Small appends need not wait for those: they go to the journal, whose own capacity bounds
        // their memory.
        let bytes = checks.record_bytes();
        logs.any(|log| !log.is_small_append(bytes))
    } else {
        logs.next().is_some()
    }
}

/// Waits until each log directory that the request writes to has worked off enough of its unflushed writes. A
/// directory with a faulty disk refuses the request instead, and the batches for that directory fail with
/// `KAFKA_STORAGE_ERROR`.
async fn wait_for_disks(context: &RequestContext, checks: &mut ProduceChecks) {
    let bytes = checks.record_bytes();
    for dir in &context.table.dirs().open {
        if !is_delayed_by(dir, checks) || dir.admit(bytes).await {
            continue;
        }

        let candidates = checks.batches.iter_mut().flat_map(|batch| &mut batch.candidate);
        for candidate in candidates.filter(|candidate| dir.owns(candidate.partition.log())) {
            candidate.state = CheckStage::Checked(Err(ErrorCode::KAFKA_STORAGE_ERROR.into()));
        }
    }
}

/// Parses and authorizes the request. Each batch gets its local replica, if the client may write to the
/// topic.
#[inline(always)]
fn read(
    context: &RequestContext,
    request: &Request,
    partitions_max: usize,
    mut check: Option<&mut RequestAuthorizer<'_>>,
) -> Result<AdmittedProduce, WireError> {
    let reader = ProduceReader::new(request, partitions_max)?;
    let id = reader.transactional_id.filter(|id| !id.is_empty());
    let acks = Acks::from_wire(reader.acks);
    let timeout = Duration::from_millis(u64::try_from(reader.timeout_ms).unwrap_or(0)).min(MAX_WAIT);

    let request_denial = match (id, check.as_mut()) {
        (Some(id), Some(check)) => check.deny(Write, Resource::transactional_id(id)),
        _ => None,
    };
    let request_denial = request_denial.map(|denial| ErrorCode::new(denial.code));
    let of_topic = |topic| {
        let denial = request_denial.or_else(|| deny(check.as_mut()?, topic));
        let (topic, local_id) = match topic {
            Topic::Name(name) => match context.table.find_topic(name) {
                Some((name, id)) => (Topic::Name(name), Some(id)),
                None => (Topic::Name(TopicName::new(name)), None),
            },
            Topic::Id(id) => (Topic::Id(id), Some(id)),
        };
        (topic, local_id.and_then(|id| context.table.replicas_of(id)), denial)
    };

    let mut followers = Vec::new();
    let batches = reader.read(of_topic, |(topic, local_replicas, denial), partition, records| {
        let target = Target { topic: topic.clone(), partition };
        let candidate = match (denial, local_replicas.as_ref().and_then(|local| local.get(partition))) {
            (Some(code), _) => Err(UnservedReason::Denied(*code)),
            (None, None) => Err(UnservedReason::Absent(absence_code(context, &target))),
            (None, Some(partition)) => {
                let (policy, is_in_sync_follower) = partition.replica.append_policy();
                if is_in_sync_follower {
                    followers.push(Arc::clone(partition));
                }
                Ok(AppendCandidate { partition: Arc::clone(partition), policy, state: CheckStage::Unchecked })
            }
        };
        ProducePartition { target, records, candidate }
    })?;

    let transaction_of = |id| ProduceTransaction::of(id, &request.body, &batches, context.version());
    let transaction = match acks {
        Some(_) => id.map(transaction_of).transpose(),
        None => Err(ErrorCode::INVALID_REQUIRED_ACKS),
    };
    // If `acks` is invalid, `transaction` holds the error, which fails every batch. Use `Acks::All` then,
    // only so that the client gets a response with those errors.
    let terms = ProduceParams { acks: acks.unwrap_or(Acks::All), timeout, transaction };
    let checks = ProduceChecks::new(request.body.clone(), batches);
    Ok(AdmittedProduce { terms, checks, followers })
}

/// The error for a partition that has no replica on this broker.
#[cold]
fn absence_code(context: &RequestContext, target: &Target) -> ErrorCode {
    let topic = match &target.topic {
        Topic::Name(name) => replicas::RequestedTopicRef::Name(name),
        Topic::Id(id) => replicas::RequestedTopicRef::Id(*id),
    };
    context.absent(topic, target.partition).code
}

fn deny(check: &mut RequestAuthorizer<'_>, topic: Topic<&str>) -> Option<ErrorCode> {
    let denial = match topic {
        Topic::Name(name) => check.deny_topic(Write, name),
        Topic::Id(id) => match check.topic_name(id.raw()) {
            Some(name) => check.deny_topic(Write, name.as_str()),
            None => Some(Denial::UNKNOWN_ID),
        },
    };
    denial.map(|denial| ErrorCode::new(denial.code))
}

fn append_all(context: &RequestContext, terms: &ProduceParams, checks: ProduceChecks) -> HandlerResult {
    let ProduceChecks { body, batches, now, moment, .. } = checks;
    let mut appender = ProduceAppender {
        context,
        terms,
        params: AppendParams { acks: terms.acks, now, moment },
        body: &body,
        response: ProduceResponse::new(context, batches.len()),
    };

    // Run the appends as one piece of blocking work in two cases. With very many partitions, the appends may
    // each open or create a file, and must not delay the thread's other connections. With several log
    // directories, every append would enter blocking mode separately, which costs more than entering it once.
    let may_block = batches.len() > INLINE_PARTITIONS || context.table.dirs().are_several();
    // Appending consumes the batches, so their records are freed without waiting for the response.
    blocking_if(may_block, || with_one_wakeup(|| batches.into_iter().for_each(|one| appender.take(one))));

    let response = appender.response;
    if terms.acks == Acks::None {
        // Without a response, only closing the connection can report an error, as in Kafka.
        return HandlerResult::Complete(match response.first_error() {
            Some(code) => ResponseAction::Close(format!("an append with acks=0 failed: {code:?}")),
            None => ResponseAction::NoResponse,
        });
    }

    HandlerResult::Pending(response.into_pending(context.clone(), Instant::now() + terms.timeout))
}

/// A batch that was not rejected immediately.
enum AcceptedBatch {
    Plain(AppendedBatch),
    Transactional(TransactionalAppend),
}

/// Appends the checked batches of one Produce request to their partitions.
struct ProduceAppender<'a> {
    context: &'a RequestContext,
    terms: &'a ProduceParams,
    params: AppendParams,
    body: &'a [u8],
    response: ProduceResponse,
}

impl ProduceAppender<'_> {
    #[inline]
    fn take(&mut self, ProducePartition { target, records, candidate }: ProducePartition) {
        let (rejection, partition) = match candidate {
            Ok(AppendCandidate { partition, policy, state }) => {
                match self.append(&target, &partition, &policy, state, &records) {
                    Ok(AcceptedBatch::Plain(appended)) => {
                        return self.response.add_appended(target, appended);
                    }
                    Ok(AcceptedBatch::Transactional(append)) => {
                        return self.response.add_transactional(target, append);
                    }
                    Err(rejection) => {
                        self.log(&rejection, Some(&partition));
                        (rejection, Some(partition))
                    }
                }
            }
            Err(UnservedReason::Absent(code)) => {
                let rejection = self.reject_absent(&target, code);
                self.log(&rejection, None);
                (rejection, None)
            }
            // Unlike the other errors, an ACL denial isn't logged here, because the authorizer has logged it
            // already.
            Err(UnservedReason::Denied(code)) => (code.into(), None),
        };

        self.note_refusal(&target, &self.body[records], rejection.code, partition.as_deref());
        self.response.add_rejected(target, rejection);
    }

    #[inline]
    fn append(
        &self,
        target: &Target,
        partition: &Arc<Partition>,
        policy: &AppendPolicy,
        state: CheckStage,
        sent: &Range<usize>,
    ) -> Result<AcceptedBatch, BatchRejection> {
        let Self { context, terms, params, response, .. } = self;
        if let Err(code) = &terms.transaction {
            return Err((*code).into());
        }

        let mut batch = state.into_batch(partition)?;
        partition.replica.check_responsive()?;
        policy.imply_offset(&mut batch.header);
        let records = batch.header.record_count;
        let bytes = batch.len();

        let waiter = response.next_waiter();
        let accepted = if batch.header.is_transactional() {
            let batch = ProduceTransaction::batch(terms, context, target, partition, batch, sent.len())?;
            AcceptedBatch::Transactional(partition.appender.append_transactional(batch, waiter))
        } else {
            let order = context.connection.producer_order.of(target);
            AcceptedBatch::Plain(partition.appender.append_in_order(order, batch, params, waiter)?)
        };

        partition.traffic.produced(records, bytes);
        partition.log().device().note_append(bytes);
        Ok(accepted)
    }

    fn reject_absent(&self, target: &Target, code: ErrorCode) -> BatchRejection {
        match (&self.terms.transaction, &target.topic) {
            (Err(code), _) => (*code).into(),
            (_, Topic::Name(name)) if name.as_str() == offsets_topic::TOPIC => {
                BatchRejection::of_offsets_topic()
            }
            (_, Topic::Id(id)) if *id == offsets_topic::ID => BatchRejection::of_offsets_topic(),
            _ => code.into(),
        }
    }

    /// Records that a batch was refused, so that the producer's later batches can't overtake its retry.
    fn note_refusal(&self, target: &Target, records: &[u8], code: ErrorCode, partition: Option<&Partition>) {
        let Ok(header) = BatchHeader::decode(records) else { return };
        let leader_epoch = partition.map_or(LeaderEpoch::NONE, |partition| partition.replica.leader().1);
        self.context.connection.producer_order.of(target).refused(&header, code, leader_epoch);
    }

    fn log(&self, rejection: &BatchRejection, partition: Option<&Partition>) {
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
