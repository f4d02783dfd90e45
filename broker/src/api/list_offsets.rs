//! ListOffsets: the earliest or latest offset, or the offset of a timestamp.

use std::sync::Arc;

use loggos_protocol::acl::Operation::Describe;
use loggos_protocol::ids::{LeaderEpoch, Offset, PartitionId, Timestamp};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::list_offsets_request::ListOffsetsPartition;
use loggos_protocol::kafka::messages::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsTopicResponse,
};
use loggos_protocol::kafka::messages::{ListOffsetsRequest, ListOffsetsResponse};

use super::guard::{Check, Verdict, take_denied};
use super::replicas::Topic;
use super::{READ_COMMITTED, RequestContext, names};
use crate::log::{Log, LogError, TimedOffset};
use crate::offsets_topic;
use crate::partition::{Partition, code_of};

/// The first version with leader epochs.
const LEADER_EPOCHS: i16 = 4;
/// The first version that knows `OFFSET_NOT_AVAILABLE`.
const NOT_AVAILABLE: i16 = 5;
/// The next offset.
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
/// The record with the largest timestamp (KIP-734).
const MAX_TIMESTAMP: i64 = -3;
/// The earliest local offset (KIP-405), which is the earliest, as there is one tier.
const EARLIEST_LOCAL: i64 = -4;
/// The latest tiered offset (KIP-1005), which never exists.
const LATEST_TIERED: i64 = -5;

pub(super) fn guard(request: &mut ListOffsetsRequest, check: &mut Check<'_>) -> Verdict<ListOffsetsResponse> {
    let denied = take_denied(&mut request.topics, |topic| {
        let failed = ListOffsetsPartitionResponse::default()
            .with_error_code(check.deny_topic(Describe, &topic.name)?.code);
        let partitions = topic
            .partitions
            .iter()
            .map(|requested| failed.clone().with_partition_index(requested.partition_index));
        Some(
            ListOffsetsTopicResponse::default()
                .with_name(topic.name.clone())
                .with_partitions(partitions.collect()),
        )
    });
    Verdict::append(denied, |response| &mut response.topics)
}

pub(super) async fn handle(context: &RequestContext, request: ListOffsetsRequest) -> ListOffsetsResponse {
    let version = context.version();
    let read_committed = request.isolation_level == READ_COMMITTED;
    if request.topics.iter().any(|topic| topic.name.as_str() == offsets_topic::TOPIC) {
        context.offsets_topic.catch_up().await;
    }
    // A timestamp lookup reads files, which must not block a network thread.
    let context = Arc::clone(&context.broker);
    let work = move || {
        let topics = request.topics.iter().map(|topic| {
            let name = names::topic(&topic.name);
            let partitions = topic.partitions.iter().map(|requested| {
                let partition =
                    context.replica(Topic::Name(&name), PartitionId::new(requested.partition_index));
                let result = list(
                    partition.as_deref().map_err(|absent| absent.code),
                    requested,
                    version,
                    read_committed,
                );
                if version >= LEADER_EPOCHS { result } else { result.with_leader_epoch(-1) }
            });
            ListOffsetsTopicResponse::default()
                .with_name(topic.name.clone())
                .with_partitions(partitions.collect())
        });
        ListOffsetsResponse::default().with_topics(topics.collect())
    };
    tokio::task::spawn_blocking(work).await.unwrap_or_default()
}

fn list(
    partition: Result<&Partition, ErrorCode>,
    requested: &ListOffsetsPartition,
    version: i16,
    read_committed: bool,
) -> ListOffsetsPartitionResponse {
    let response = ListOffsetsPartitionResponse::default()
        .with_partition_index(requested.partition_index)
        .with_timestamp(-1)
        .with_offset(-1)
        .with_leader_epoch(-1);
    let failed = |code: ErrorCode| response.clone().with_error_code(code.raw());
    let current_leader_epoch = LeaderEpoch::new(requested.current_leader_epoch);
    let is_earliest = matches!(requested.timestamp, EARLIEST | EARLIEST_LOCAL);
    let check = if is_earliest { Partition::check_committed } else { Partition::check_latest };
    let (partition, epoch) =
        match partition.and_then(|found| Ok((found, check(found, current_leader_epoch)?))) {
            Ok(led) => led,
            Err(code) => return failed(code),
        };
    if !partition.knows_high_watermark() && !is_earliest {
        // Right after an election, the high watermark may be too low (KIP-207).
        let newer = version >= NOT_AVAILABLE;
        return failed(if newer { ErrorCode::OFFSET_NOT_AVAILABLE } else { ErrorCode::LEADER_NOT_AVAILABLE });
    }
    let end = if read_committed { partition.last_stable_offset() } else { partition.high_watermark() };
    match find(partition.log(), requested.timestamp, end, epoch) {
        Ok(Some(found)) => response
            .with_timestamp(found.timestamp.raw())
            .with_offset(found.offset.raw())
            .with_leader_epoch(found.leader_epoch.raw()),
        Ok(None) => response,
        Err(error) => failed(code_of(&error)),
    }
}

fn find(log: &Log, timestamp: i64, end: Offset, epoch: LeaderEpoch) -> Result<Option<TimedOffset>, LogError> {
    let at = |offset: Offset| {
        let leader_epoch = log.epoch_of(offset).unwrap_or(epoch);
        Some(TimedOffset { offset, timestamp: Timestamp::NONE, leader_epoch })
    };
    match timestamp {
        LATEST => Ok(Some(TimedOffset { offset: end, timestamp: Timestamp::NONE, leader_epoch: epoch })),
        EARLIEST | EARLIEST_LOCAL => Ok(at(log.log_start())),
        MAX_TIMESTAMP => log.latest_by_time(end),
        LATEST_TIERED => Ok(None),
        time => log.offset_at(Timestamp::new(time), end),
    }
}
