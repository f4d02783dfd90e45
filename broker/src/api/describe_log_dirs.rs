//! DescribeLogDirs: replica sizes, compaction status and missing offsets, and the disk's space and health.

use std::collections::BTreeMap;

use loggos_control::balancer::DiskCondition;
use loggos_protocol::ids::{PartitionId, TopicName};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::compaction::STATUS_TAG;
use loggos_protocol::kafka::corruption::{MISSING_TAG, MissingOffsets};
use loggos_protocol::kafka::disk_health::HEALTH_TAG;
use loggos_protocol::kafka::messages::describe_log_dirs_response::{
    DescribeLogDirsPartition, DescribeLogDirsResult, DescribeLogDirsTopic,
};
use loggos_protocol::kafka::messages::{DescribeLogDirsRequest, DescribeLogDirsResponse};
use loggos_storage::space::disk_space;

use super::{Context, RequestContext, names};

pub(super) fn handle(context: &RequestContext, request: DescribeLogDirsRequest) -> DescribeLogDirsResponse {
    let is_requested = |name: &TopicName, partition: PartitionId| match &request.topics {
        None => true,
        Some(topics) => topics
            .iter()
            .any(|topic| names::topic(&topic.topic) == *name && topic.partitions.contains(&partition.raw())),
    };
    let with_compaction = request.unknown_tagged_fields.contains_key(&STATUS_TAG);

    let mut topics: BTreeMap<TopicName, Vec<DescribeLogDirsPartition>> = BTreeMap::new();
    let selects_none = request.topics.as_ref().is_some_and(Vec::is_empty);
    for partition in if selects_none { Vec::new() } else { context.table.all() } {
        if !is_requested(partition.topic(), partition.id()) {
            continue;
        }

        let size = i64::try_from(partition.log().size()).unwrap_or(i64::MAX);
        let status = if with_compaction { partition.cleaner.status() } else { None };
        let tagged = status.map(|status| (STATUS_TAG, status.to_bytes().into()));
        topics.entry(partition.topic().clone()).or_default().push(
            DescribeLogDirsPartition::default()
                .with_partition_index(partition.id().raw())
                .with_partition_size(size)
                .with_offset_lag(0)
                .with_unknown_tagged_fields(tagged.into_iter().collect()),
        );
    }

    let dir = context.table.dir();
    let (total, usable) = space(dir.path());
    let failed = dir.failure().is_some();
    let code = if failed { ErrorCode::KAFKA_STORAGE_ERROR } else { ErrorCode::NONE };
    let topics = topics.into_iter().map(|(name, partitions)| {
        DescribeLogDirsTopic::default().with_name(names::wire_topic(&name)).with_partitions(partitions)
    });
    let with_health = request.unknown_tagged_fields.contains_key(&HEALTH_TAG);
    let health = with_health.then(|| {
        let health = context.table.disk_health().borrow().clone();
        let condition = DiskCondition { health, refuses_writes: dir.disk_status().is_full };
        (HEALTH_TAG, condition.to_bytes().into())
    });

    let mut result = DescribeLogDirsResult::default()
        .with_error_code(code.raw())
        .with_log_dir(names::text(&context.log_dir().display().to_string()))
        .with_topics(topics.collect())
        .with_total_bytes(total)
        .with_usable_bytes(usable)
        .with_unknown_tagged_fields(health.into_iter().collect());
    if request.unknown_tagged_fields.contains_key(&MISSING_TAG) {
        result
            .unknown_tagged_fields
            .insert(MISSING_TAG, MissingOffsets::encode(&missing_offsets(context)).into());
    }
    DescribeLogDirsResponse::default().with_results(vec![result])
}

fn missing_offsets(context: &Context) -> Vec<MissingOffsets> {
    let mut missing = Vec::new();
    for partition in context.table.all() {
        let holes = partition.log().integrity().holes().into_iter();
        missing
            .extend(holes.map(|hole| MissingOffsets::new(partition.topic().clone(), partition.id(), hole)));
    }
    missing
}

/// The file system's total and usable bytes; -1 if unknown.
fn space(path: &std::path::Path) -> (i64, i64) {
    let signed = |bytes| i64::try_from(bytes).unwrap_or(i64::MAX);
    disk_space(path).map_or((-1, -1), |disk| (signed(disk.total), signed(disk.available)))
}
