//! DescribeLogDirs: the sizes of replicas and the space of each log directory. Loggos's tagged fields add log
//! end offsets, compaction status, offsets lost to corruption, disk health and stray logs (logs that are kept
//! on disk but not served).

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use loggos_control::balancer::{DiskCondition, reserved_field};
use loggos_protocol::ids::{PartitionId, TopicName};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::compaction::STATUS_TAG;
use loggos_protocol::kafka::corruption::{MISSING_TAG, MissingOffsets};
use loggos_protocol::kafka::disk_health::{DiskHealth, DiskState, HEALTH_TAG};
use loggos_protocol::kafka::log_end::{LOG_END_TAG, LogEnd};
use loggos_protocol::kafka::messages::describe_log_dirs_response::{
    DescribeLogDirsPartition, DescribeLogDirsResult, DescribeLogDirsTopic,
};
use loggos_protocol::kafka::messages::{DescribeLogDirsRequest, DescribeLogDirsResponse};
use loggos_protocol::kafka::strays::TAG as STRAYS_TAG;

use super::strays;
use crate::api::{BrokerContext, RequestContext, names};
use crate::log::Log;
use crate::log_dirs::{OnlineDirectory, name_of, severity};

/// The partitions that a request names; `None` for all.
type Selection = Option<BTreeMap<TopicName, BTreeSet<PartitionId>>>;

pub(crate) fn handle(context: &RequestContext, request: DescribeLogDirsRequest) -> DescribeLogDirsResponse {
    let selection = selection_of(&request);
    let with_ends = request.unknown_tagged_fields.contains_key(&LOG_END_TAG);
    if with_ends {
        request_recovery(context, &selection);
    }

    let dirs = context.table.dirs();
    let mut described = Vec::new();
    for dir in &dirs.open {
        let condition = DiskCondition {
            health: dir.health.borrow().clone(),
            refuses_writes: dir.disk_status().is_full,
            device: dir.space().map(|space| space.device),
        };
        described.push((describe(context, &request, &selection, dir), condition));
    }
    for dir in &dirs.offline {
        let result = DescribeLogDirsResult::default()
            .with_error_code(ErrorCode::KAFKA_STORAGE_ERROR.raw())
            .with_log_dir(names::text(&name_of(&dir.path)));
        let health = DiskHealth { state: DiskState::Failed, cause: dir.cause.clone() };
        described.push((result, DiskCondition { health, refuses_writes: false, device: None }));
    }

    // Sort the least healthy directory first, because older Loggos brokers and tools read the tagged fields
    // of the first result only. For the same reason, that result lists the offsets lost to corruption in all
    // directories.
    described.sort_by_key(|(_, condition)| Reverse(severity(condition.health.state)));
    let mut results = Vec::new();
    for (mut result, condition) in described {
        let tags = &mut result.unknown_tagged_fields;
        if request.unknown_tagged_fields.contains_key(&HEALTH_TAG) {
            tags.insert(HEALTH_TAG, condition.to_bytes().into());
        }
        if request.unknown_tagged_fields.contains_key(&MISSING_TAG) && results.is_empty() {
            tags.insert(MISSING_TAG, MissingOffsets::encode(&missing_offsets(context)).into());
        }
        results.push(result);
    }

    let mut response = DescribeLogDirsResponse::default().with_results(results);
    if with_ends {
        // A leader election asks for log end offsets with this tag. Echo the tag to show that this broker
        // supports it. The election can then conclude that a replica missing from the response is still being
        // recovered.
        response.unknown_tagged_fields.insert(LOG_END_TAG, Default::default());
        if let Some(first) = response.results.first_mut() {
            first.topics.extend(without_logs(context, &selection));
        }
    }
    if let Some(after) = request.unknown_tagged_fields.get(&STRAYS_TAG) {
        response.unknown_tagged_fields.insert(STRAYS_TAG, strays::page(&context.table, after));
    }
    response
}

fn selection_of(request: &DescribeLogDirsRequest) -> Selection {
    let mut selected: BTreeMap<TopicName, BTreeSet<PartitionId>> = BTreeMap::new();
    for topic in request.topics.as_ref()? {
        let ids = topic.partitions.iter().copied().map(PartitionId::new);
        selected.entry(names::topic(&topic.topic)).or_default().extend(ids);
    }
    Some(selected)
}

/// Has the selected logs recovered next, if they still await their background recovery after the broker's
/// start. A leader election is waiting for their log end offsets.
fn request_recovery(context: &BrokerContext, selection: &Selection) {
    let view = context.table.view();
    for (name, ids) in selection.iter().flatten() {
        let Some(topic) = view.topics.get(name) else { continue };
        for dir in &context.table.dirs().open {
            ids.iter().for_each(|id| dir.request_recovery((topic.id, *id)));
        }
    }
}

/// Reports an empty log for each selected partition that waits for this broker's lost log directory. The
/// broker has restarted without the directory that held the partition's records, and creates no new log while
/// the leaderless partition waits for that directory to return.
fn without_logs(context: &BrokerContext, selection: &Selection) -> Vec<DescribeLogDirsTopic> {
    let view = context.table.view();
    let mut topics = Vec::new();
    for (name, ids) in selection.iter().flatten() {
        let Some(topic) = view.topics.get(name) else { continue };
        let is_awaited = |id: &PartitionId| {
            topic.partitions.get(id).is_some_and(|partition| partition.awaited.contains_key(&context.me))
        };
        let has_log = |id: &PartitionId| {
            let mut dirs = context.table.dirs().open.iter();
            dirs.any(|dir| dir.holds(topic.id, *id))
        };

        let empty = ids.iter().filter(|id| is_awaited(id) && !has_log(id)).map(|id| {
            DescribeLogDirsPartition::default()
                .with_partition_index(id.raw())
                .with_unknown_tagged_field(LOG_END_TAG, LogEnd::default().to_bytes())
        });
        let partitions = Vec::from_iter(empty);
        if !partitions.is_empty() {
            let listed = DescribeLogDirsTopic::default().with_name(names::wire_topic(name));
            topics.push(listed.with_partitions(partitions));
        }
    }
    topics
}

fn describe(
    context: &BrokerContext,
    request: &DescribeLogDirsRequest,
    selection: &Selection,
    dir: &OnlineDirectory,
) -> DescribeLogDirsResult {
    let is_requested = |name: &TopicName, partition: PartitionId| match selection {
        None => true,
        Some(topics) => topics.get(name).is_some_and(|ids| ids.contains(&partition)),
    };
    // The compaction status and the log end need locks that a thread may hold while it waits for a hung disk,
    // so skip them on such a disk.
    let is_hung = dir.isolation().is_hung();
    let with_compaction = request.unknown_tagged_fields.contains_key(&STATUS_TAG) && !is_hung;
    let with_end = request.unknown_tagged_fields.contains_key(&LOG_END_TAG) && !is_hung;
    let with_reserved = request.unknown_tagged_fields.contains_key(&HEALTH_TAG);

    let mut topics: BTreeMap<TopicName, Vec<DescribeLogDirsPartition>> = BTreeMap::new();
    let selects_none = request.topics.as_ref().is_some_and(Vec::is_empty);
    for partition in if selects_none { Vec::new() } else { context.table.all_in(dir) } {
        if !is_requested(partition.topic(), partition.id()) {
            continue;
        }

        let size = signed(partition.log().size());
        let status = if with_compaction { partition.cleaner.status() } else { None };
        let status = status.map(|status| (STATUS_TAG, status.to_bytes().into()));
        let reserved = if with_reserved { partition.log().reserved_bytes_max() } else { 0 };
        let reserved = (reserved > 0).then(|| (HEALTH_TAG, reserved_field(reserved)));
        let end = with_end.then(|| (LOG_END_TAG, end_of(partition.log()).to_bytes()));

        topics.entry(partition.topic().clone()).or_default().push(
            DescribeLogDirsPartition::default()
                .with_partition_index(partition.id().raw())
                .with_partition_size(size)
                .with_offset_lag(0)
                .with_unknown_tagged_fields(status.into_iter().chain(reserved).chain(end).collect()),
        );
    }

    let view = context.table.view();
    // Also list the replicas that are in the last step of a move from `dir` to another log directory. In that
    // step the broker has closed the old log and not yet opened the new log, but tools expect a current (not
    // future) log throughout the move.
    for (topic, id) in context.table.switching_from(dir) {
        if let Some(name) = view.names.get(&topic).filter(|name| is_requested(name, id)) {
            let listed = topics.entry(name.clone()).or_default();
            if listed.iter().all(|one| one.partition_index != id.raw()) {
                listed.push(DescribeLogDirsPartition::default().with_partition_index(id.raw()));
            }
        }
    }

    for ((topic, id), progress) in context.table.moves_to(dir) {
        if let Some(name) = view.names.get(&topic).filter(|name| is_requested(name, id)) {
            let future = DescribeLogDirsPartition::default()
                .with_partition_index(id.raw())
                .with_partition_size(signed(progress.size))
                .with_offset_lag(progress.lag)
                .with_is_future_key(true);
            topics.entry(name.clone()).or_default().push(future);
        }
    }

    let (total, usable) = dir.space().map_or((-1, -1), |disk| (signed(disk.total), signed(disk.available)));
    let failed = dir.failure().is_some();
    let code = if failed { ErrorCode::KAFKA_STORAGE_ERROR } else { ErrorCode::NONE };
    let topics = topics.into_iter().map(|(name, partitions)| {
        DescribeLogDirsTopic::default().with_name(names::wire_topic(&name)).with_partitions(partitions)
    });

    DescribeLogDirsResult::default()
        .with_error_code(code.raw())
        .with_log_dir(names::text(&dir.name))
        .with_topics(topics.collect())
        .with_total_bytes(total)
        .with_usable_bytes(usable)
}

fn end_of(log: &Log) -> LogEnd {
    let mut end = LogEnd::default();
    end.start_offset = log.log_start();
    end.end_offset = log.log_end();
    end.is_corrupt = log.integrity().is_corrupt();
    if end.start_offset < end.end_offset {
        // Use the epoch of the last record: the log's latest epoch may have no records.
        end.last_epoch = log.epoch_of(end.end_offset.plus(-1));
    }
    end
}

fn missing_offsets(context: &BrokerContext) -> Vec<MissingOffsets> {
    let mut missing = Vec::new();
    for partition in context.table.responsive() {
        let holes = partition.log().integrity().holes().into_iter();
        missing
            .extend(holes.map(|hole| MissingOffsets::new(partition.topic().clone(), partition.id(), hole)));
    }
    missing
}

fn signed(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}
