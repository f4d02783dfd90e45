//! ListOffsets: the earliest or latest offset, or the offset of a timestamp.

use std::sync::Arc;

use loggos_protocol::acl::Operation::Describe;
use loggos_protocol::ids::{LeaderEpoch, PartitionId, Timestamp};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::list_offsets_request::ListOffsetsPartition;
use loggos_protocol::kafka::messages::list_offsets_response::ListOffsetsTopicResponse;
use loggos_protocol::kafka::messages::{ListOffsetsRequest, ListOffsetsResponse};
use loggos_registry::clock;

use super::tiered;
use crate::api::fetch::request::DEBUGGING_REPLICA;
use crate::api::guard::{AuthorizationResult, RequestAuthorizer, take_denied};
use crate::api::replicas::RequestedTopicRef;
use crate::api::results::WithPartitions;
use crate::api::{READ_COMMITTED, RequestContext, names};
use crate::log::TimedOffset;
use crate::offsets_topic;
use crate::partition::fencing::CONFIRMATION_INTERVAL;
use crate::partition::remote_log::cold::{ColdReads, RemoteReadError};
use crate::partition::{Leader, Partition};

/// The first version with leader epochs.
const LEADER_EPOCHS: i16 = 4;
/// The first version that knows `OFFSET_NOT_AVAILABLE`.
const NOT_AVAILABLE: i16 = 5;
/// The special timestamp that requests the offset of the next record.
pub(super) const LATEST: i64 = -1;
pub(super) const EARLIEST: i64 = -2;
/// The special timestamp that requests the record with the largest timestamp (KIP-734).
const MAX_TIMESTAMP: i64 = -3;
/// The special timestamp that requests the earliest offset on the local disk (KIP-405).
const EARLIEST_LOCAL: i64 = -4;
/// The special timestamp that requests the latest offset in tiered storage (KIP-1005).
const LATEST_TIERED: i64 = -5;
/// The special timestamp that requests the earliest offset not yet in tiered storage (KIP-1023).
const EARLIEST_PENDING_UPLOAD: i64 = -6;

pub(crate) fn guard(
    request: &mut ListOffsetsRequest,
    check: &mut RequestAuthorizer<'_>,
) -> AuthorizationResult<ListOffsetsResponse> {
    let denied = take_denied(&mut request.topics, |topic| {
        let denial = check.deny_topic(Describe, &topic.name)?;
        let indexes = topic.partitions.iter().map(|requested| &requested.partition_index);
        Some(ListOffsetsTopicResponse::denied(&topic.name, indexes, &denial))
    });
    AuthorizationResult::append(denied, |response| &mut response.topics)
}

pub(crate) async fn handle(context: &RequestContext, request: ListOffsetsRequest) -> ListOffsetsResponse {
    let version = context.version();
    let read_committed = request.isolation_level == READ_COMMITTED;
    let accepts_follower = request.replica_id.0 == DEBUGGING_REPLICA;
    if request.topics.iter().any(|topic| topic.name.as_str() == offsets_topic::TOPIC) {
        context.offsets_topic.catch_up().await;
    }

    if !request.topics.iter().flat_map(|topic| &topic.partitions).all(is_earliest) {
        wait_for_followers(context).await;
    }

    let mut lookups = Vec::new();
    for topic in &request.topics {
        let name = names::topic(&topic.name);
        let replica = |index| context.replica(RequestedTopicRef::Name(&name), PartitionId::new(index));
        lookups.extend(topic.partitions.iter().map(|one| (replica(one.partition_index), one.clone())));
    }
    let look_up = move |cold: &ColdReads, partition: &Arc<Partition>, requested: &ListOffsetsPartition| {
        list(cold, partition, requested, version, read_committed, accepts_follower)
    };
    let mut results = tiered::run(context, lookups, look_up).await.into_iter();

    let topics = request.topics.iter().map(|topic| {
        let partitions = topic.partitions.iter().zip(&mut results).map(|(requested, result)| {
            let found = result.ok().flatten();
            let epoch = match found {
                Some(found) if version >= LEADER_EPOCHS => found.leader_epoch.raw(),
                _ => -1,
            };
            ListOffsetsTopicResponse::partition(requested.partition_index, result.err().unwrap_or_default())
                .with_timestamp(found.map_or(-1, |found| found.timestamp.raw()))
                .with_offset(found.map_or(-1, |found| found.offset.raw()))
                .with_leader_epoch(epoch)
        });
        ListOffsetsTopicResponse::new(&topic.name, partitions)
    });
    ListOffsetsResponse::default().with_topics(topics.collect())
}

/// If this broker has no lease (no recent confirmation of its session), it may have been replaced as leader.
/// It then waits until each follower has either fetched again, which shows that the follower has no new
/// leader, or counts as gone. Otherwise the response could give an end offset that misses records which a new
/// leader has acknowledged.
async fn wait_for_followers(context: &RequestContext) {
    let arrived = clock::moment();
    while context.table.fencing().has_outdated_confirmation(arrived, clock::moment()) {
        tokio::time::sleep(CONFIRMATION_INTERVAL).await;
    }
}

const fn is_earliest(requested: &ListOffsetsPartition) -> bool {
    matches!(requested.timestamp, EARLIEST | EARLIEST_LOCAL)
}

fn list(
    cold: &ColdReads,
    partition: &Arc<Partition>,
    requested: &ListOffsetsPartition,
    version: i16,
    read_committed: bool,
    accepts_follower: bool,
) -> Result<Option<TimedOffset>, RemoteReadError> {
    // Each special timestamp exists only from a certain version on.
    if matches!(
        (requested.timestamp, version),
        (MAX_TIMESTAMP, ..7) | (EARLIEST_LOCAL, ..8) | (LATEST_TIERED, ..9) | (EARLIEST_PENDING_UPLOAD, ..11)
    ) {
        return Err(ErrorCode::UNSUPPORTED_VERSION.into());
    }

    partition.replica.check_current_epoch(LeaderEpoch::new(requested.current_leader_epoch))?;
    let epoch = if accepts_follower && !partition.leads() {
        partition.replica.leader().1
    } else {
        check_leader(partition, requested, version)?
    };

    let end =
        if read_committed { partition.replica.last_stable_offset() } else { partition.high_watermark() };
    let at = |offset, leader_epoch| TimedOffset { offset, timestamp: Timestamp::NONE, leader_epoch };
    // An offset is useful even without its leader epoch, so never wait for tiered storage just for the epoch.
    let with_epoch = |offset| match cold.epoch_of(partition, offset) {
        Ok(known) => Ok(Some(at(offset, known.unwrap_or(epoch)))),
        Err(_) => Ok(Some(at(offset, LeaderEpoch::NONE))),
    };
    let tiered =
        || partition.remote.head().filter(|head| head.root.is_some() && head.end > partition.log_start());

    match requested.timestamp {
        LATEST => Ok(Some(at(end, epoch))),
        EARLIEST => with_epoch(partition.log_start()),
        EARLIEST_LOCAL => with_epoch(partition.log().log_start().max(partition.log_start())),
        MAX_TIMESTAMP => cold.latest_by_time(partition, end),
        LATEST_TIERED => Ok(tiered().map(|head| at(head.end.plus(-1), head.last_epoch))),
        EARLIEST_PENDING_UPLOAD if !partition.config().remote_storage_enable => Ok(None),
        EARLIEST_PENDING_UPLOAD => with_epoch(tiered().map_or(partition.log_start(), |head| head.end)),
        time => {
            let found = cold.offset_at(partition, Timestamp::new(time), end)?;
            if found.is_none() && partition.leads() {
                // Report "no such record" only if this broker is certain to still lead: a newer leader may
                // have a record with that timestamp.
                partition.leader.check_latest(LeaderEpoch::NONE)?;
            }
            Ok(found)
        }
    }
}

/// Checks that this replica is the leader and can answer the request. Returns the leader epoch.
fn check_leader(
    partition: &Partition,
    requested: &ListOffsetsPartition,
    version: i16,
) -> Result<LeaderEpoch, ErrorCode> {
    let is_earliest = is_earliest(requested);
    let check = match requested.timestamp {
        EARLIEST | EARLIEST_LOCAL => Leader::check_committed,
        0.. => Leader::check_in_turns,
        _ => Leader::check_latest,
    };
    let epoch = check(&partition.leader, LeaderEpoch::new(requested.current_leader_epoch))?;
    if !partition.replica.knows_high_watermark() && !is_earliest {
        // Right after an election, the high watermark may be too low (KIP-207).
        let newer = version >= NOT_AVAILABLE;
        return Err(if newer { ErrorCode::OFFSET_NOT_AVAILABLE } else { ErrorCode::LEADER_NOT_AVAILABLE });
    }
    Ok(epoch)
}
