//! ShareFetch: applies a member's acknowledgements, and acquires records for it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use loggos_protocol::acl::Operation::Read;
use loggos_protocol::acl::Resource;
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::fetch_response::encode_share_fetch;
use loggos_protocol::kafka::messages::share_fetch_response::{
    AcquiredRecords, LeaderIdAndEpoch, NodeEndpoint, PartitionData, ShareFetchableTopicResponse,
};
use loggos_protocol::kafka::messages::{ShareFetchRequest, ShareFetchResponse};
use loggos_protocol::quota::QuotaType;
use loggos_share::Acknowledgements;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::requests::{self, AcknowledgeResults, AppliedAcknowledgements, FINAL_EPOCH, invalid};
use crate::api::fetch::request::MAX_WAIT;
use crate::api::guard::{AuthorizationResult, RequestAuthorizer};
use crate::api::results::{ApiError, WithError};
use crate::api::{
    AdmissionError, HandlerResult, RequestAttempt, RequestContext, ResponseAction, leader_hints, names,
    throttling,
};
use crate::config::AcquireMode;
use crate::partition::remote_log::cold::RemoteReadError;
use crate::share_delivery::{
    ShareDelivery, ShareFetchBudget, SharePartitionKey, ShareRequestError, ShareSession,
};

/// The acquire mode in which MaxRecords is exact (KIP-1206).
const RECORD_LIMIT: i8 = 1;
/// A fetch waits at least this long, even with a shorter `max_wait_ms`, while a share partition's state is
/// being loaded or its records are being downloaded from tiered storage. Otherwise the client would refetch
/// in a busy loop.
const PENDING_WAIT_MIN: Duration = Duration::from_secs(1);
/// How often a waiting fetch retries the partitions that have an error, are still being loaded, or wait for
/// tiered storage.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// The longest wait of a fetch while the broker is waiting for acknowledgements. Clients don't send those
/// until their fetch has returned.
const WAIT_BEFORE_ACKNOWLEDGEMENTS: Duration = Duration::from_millis(100);

/// The records that a ShareFetch has acquired in each partition, or the partition's error.
type ShareFetchResults = BTreeMap<SharePartitionKey, Result<ShareDelivery, ErrorCode>>;

pub(crate) fn guard(
    request: &ShareFetchRequest,
    check: &mut RequestAuthorizer<'_>,
) -> AuthorizationResult<ShareFetchResponse> {
    requests::guard(check, request.group_id.as_ref(), request.topics.iter().map(|topic| topic.topic_id))
}

pub(crate) fn begin(call: &RequestAttempt<'_>) -> Result<HandlerResult, AdmissionError> {
    let (request, responder) = call.admit::<ShareFetchRequest>()?;
    let context = call.context.clone();
    let arrived = Instant::now();
    let deadline =
        arrived + Duration::from_millis(u64::try_from(request.max_wait_ms).unwrap_or(0)).min(MAX_WAIT);
    let mut applied = apply(&context, &request);

    Ok(HandlerResult::pending(async move {
        if applied.as_ref().is_err_and(|failure| failure.code == ErrorCode::SHARE_SESSION_LIMIT_REACHED) {
            // The broker has too many share sessions. Wait for `max_wait_ms` and try again before refusing:
            // the client would repeat the request immediately, and another session may end meanwhile.
            sleep_until(deadline).await;
            if context.connection.presence.is_open() {
                // Applying the request a second time is safe: the first attempt failed at the session limit
                // before it changed anything, so no acknowledgement is applied twice.
                applied = apply(&context, &request);
            }
        }
        let (session, applied) = match applied {
            Ok(applied) => applied,
            Err(failure) => return responder.reply(&context, ShareFetchResponse::failed(failure)),
        };

        let acknowledged = applied.results(arrived).await;
        let mut fetched = fetch(&context, &session, &request, deadline).await;
        context.shares.wait_for_locks(&session, fetched.values_mut().flatten()).await;
        if request.share_session_epoch == 0 {
            for key in session.partitions() {
                fetched.entry(key).or_insert_with(|| Ok(ShareDelivery::default()));
            }
        }
        respond(&context, &session, acknowledged, fetched)
    }))
}

/// Updates the session and applies the acknowledgements, in the order of the connection's requests.
fn apply(
    context: &RequestContext,
    request: &ShareFetchRequest,
) -> Result<(Arc<ShareSession>, AppliedAcknowledgements), ShareRequestError> {
    let group = requests::group_id(request.group_id.as_ref())?;
    let member = requests::member_id(request.member_id.as_ref())?;
    let epoch = request.share_session_epoch;
    let limits = [request.max_bytes, request.min_bytes, request.max_records, request.max_wait_ms];
    if request.is_renew_ack && limits != [0; 4] {
        return Err(invalid("with IsRenewAck, MaxBytes, MinBytes, MaxRecords and MaxWaitMs must be 0"));
    }

    let mut added = Vec::new();
    let mut requested = Vec::new();
    for topic in &request.topics {
        for partition in &topic.partitions {
            let key = requests::key(topic.topic_id, partition.partition_index);
            let batches = partition.acknowledgement_batches.iter();
            if batches.len() > 0 {
                let batches = batches
                    .map(|batch| (batch.first_offset, batch.last_offset, &batch.acknowledge_types[..]));
                requested.push((key, Acknowledgements::parse(batches, request.is_renew_ack)));
            }
            added.push(key);
        }
    }

    let session = match epoch {
        0 if !requested.is_empty() => {
            return Err(invalid("the request that opens a session can't acknowledge"));
        }
        0 => context.connection.keep_share_session(context.shares.open_session(group, member)?),
        _ => context.shares.resume_session(group, member, epoch)?,
    };
    if epoch != FINAL_EPOCH {
        let forgotten = request.forgotten_topics_data.iter().flat_map(|topic| {
            topic.partitions.iter().map(|partition| requests::key(topic.topic_id, *partition))
        });
        context.shares.update_session(&session, added.into_iter(), forgotten)?;
    }

    let applied = context.acknowledge(&session, epoch, requested);
    Ok((session, applied))
}

/// Acquires records for the member from the share session's partitions. Waits until a partition has records
/// or an error that the member hasn't been sent yet, or until `deadline`.
async fn fetch(
    context: &RequestContext,
    session: &ShareSession,
    request: &ShareFetchRequest,
    mut deadline: Instant,
) -> ShareFetchResults {
    let allowance = throttling::fetch_allowance(&context.throttle).await.unwrap_or(0);
    let max_bytes = usize::try_from(request.max_bytes)
        .unwrap_or(0)
        .min(allowance)
        .min(context.table.configs().fetch_max_bytes);
    let is_strict = request.share_acquire_mode == RECORD_LIMIT
        || context.shares.group_config(&session.group).loggos_share_acquire_mode == AcquireMode::RecordLimit;
    let mut budget = ShareFetchBudget::new(request.max_records, request.batch_size, is_strict, max_bytes);

    let partitions = session.partitions();
    let pending_deadline = deadline.max(Instant::now() + PENDING_WAIT_MIN);
    let mut fetched = ShareFetchResults::new();
    // Authorize the group in every iteration, because the client's ACL may be revoked while the fetch waits.
    while !session.has_ended() && context.access.allows(Read, Resource::group(session.group.as_str())) {
        session.watch.take_moved();
        // Clearing loses no records: an iteration that acquires records ends the loop, so `fetched` has only
        // errors here.
        fetched.clear();
        budget.begin_round();
        let mut is_pending = false;
        let mut has_new_error = false;
        for &key in &partitions {
            if budget.is_spent() {
                break;
            }
            let acquired = match context.readable_replica(key) {
                Ok(partition) => context.shares.acquire(session, &partition, &mut budget).await,
                Err(code) => Err(code.into()),
            };
            let error = if let Err(RemoteReadError::Failed(code)) = acquired { Some(code) } else { None };
            has_new_error |= session.is_new_error(key, error);
            match acquired {
                Ok(delivery) if delivery.acquired.is_empty() => {}
                Ok(delivery) => drop(fetched.insert(key, Ok(delivery))),
                Err(RemoteReadError::Failed(code)) => drop(fetched.insert(key, Err(code))),
                Err(RemoteReadError::Pending) => is_pending = true,
            }
        }

        let now = Instant::now();
        if budget.must_respond_soon {
            deadline = deadline.min(now + WAIT_BEFORE_ACKNOWLEDGEMENTS);
        }
        let deadline = if is_pending { pending_deadline } else { deadline };
        let is_enough = budget.bytes > 0 || budget.is_spent() || request.min_bytes <= 0 && !is_pending;
        if is_enough || has_new_error || partitions.is_empty() || now >= deadline {
            break;
        }

        let must_retry = is_pending || !fetched.is_empty();
        let until = if must_retry { deadline.min(now + RETRY_PAUSE) } else { deadline };
        let _ = timeout_at(until, session.watch.moved()).await;
    }

    context.throttle.charge(QuotaType::Fetch, budget.bytes as f64);
    fetched
}

fn respond(
    context: &RequestContext,
    session: &ShareSession,
    mut acknowledged: AcknowledgeResults,
    mut fetched: ShareFetchResults,
) -> ResponseAction {
    for key in acknowledged.keys() {
        fetched.entry(*key).or_insert_with(|| Ok(ShareDelivery::default()));
    }

    let mut partitions = Vec::new();
    let mut records = Vec::new();
    let mut leaders = Vec::new();
    for (key @ (topic, partition), result) in fetched {
        let code = result.as_ref().map_or_else(|code| code.raw(), |_| 0);
        let error = acknowledged.remove(&key).and_then(Result::err).map(ApiError::from).unwrap_or_default();
        let leader = context.share_leader(key, &[code, error.code]);
        let (id, epoch) = leader.map_or((-1, -1), |(id, epoch)| (id.raw(), epoch.raw()));
        leaders.extend(leader.map(|(id, _)| id));

        let delivery = result.unwrap_or_default();
        let acquired = delivery.acquired.iter().map(|acquired| {
            AcquiredRecords::default()
                .with_first_offset(acquired.offsets.start.raw())
                .with_last_offset(acquired.offsets.end.raw() - 1)
                .with_delivery_count(i16::try_from(acquired.delivery_count).unwrap_or(i16::MAX))
        });
        let data = PartitionData::default()
            .with_partition_index(partition.raw())
            .with_error_code(code)
            .with_acknowledge_error_code(error.code)
            .with_acknowledge_error_message(error.message)
            .with_current_leader(LeaderIdAndEpoch::default().with_leader_id(id).with_leader_epoch(epoch))
            .with_acquired_records(acquired.collect());
        records.push(delivery.records);
        partitions.push((topic, data));
    }

    let topics = names::entries_by_topic(partitions).into_iter().map(|(topic, partitions)| {
        ShareFetchableTopicResponse::default().with_topic_id(topic.raw()).with_partitions(partitions)
    });
    let endpoints = leader_hints::endpoints(context, leaders.into_iter(), |endpoint| {
        NodeEndpoint::default()
            .with_node_id(endpoint.id)
            .with_host(endpoint.host)
            .with_port(endpoint.port)
            .with_rack(endpoint.rack)
    });
    let response = ShareFetchResponse::default()
        .with_throttle_time_ms(throttling::time_ms(&context.throttle, &context.header))
        .with_acquisition_lock_timeout_ms(context.lock_timeout_ms(&session.group))
        .with_responses(topics.collect())
        .with_node_endpoints(endpoints);
    ResponseAction::Reply(encode_share_fetch(&context.header, &response, records))
}
