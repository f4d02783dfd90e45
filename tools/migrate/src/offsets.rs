//! Group offsets at a cutover, by the mirror's rule.

use futures::{StreamExt, TryStreamExt, stream};
use loggos_client::ClientError;
use loggos_mirror::GroupCopy;
use loggos_protocol::ids::GroupId;
use loggos_protocol::kafka::messages::OffsetDeleteRequest;
use loggos_protocol::kafka::messages::offset_delete_request::{
    OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use loggos_protocol::kafka::{ErrorCode, StrBytes};

use crate::error::MigrateError;
use crate::finding::Finding;
use crate::model::{Group, Snapshot, Topic};
use crate::output;
use crate::side::{IN_FLIGHT, Side};

/// Returns the groups whose offsets could not be set.
/// No offset is set beyond the end of its partition's copy, so no consumer skips a later record there. A
/// group with members in the target keeps its own offsets.
pub async fn copy(
    from: &Side,
    to: &Side,
    source: &Snapshot,
    target: &Snapshot,
) -> Result<Vec<Finding>, MigrateError> {
    let ends = target.topics.values().flat_map(Topic::ends);
    let copies = &ends.map(|(partition, end)| (partition.clone(), (partition, end))).collect();
    let commits = stream::iter(source.groups.keys()).map(|id| async move {
        let outcome = to.retrying(|| from.groups.mirror(id.as_str(), &to.groups, copies)).await;
        outcome.map(|copy| (copy == GroupCopy::HasMembers).then(|| Finding::GroupActive(id.clone())))
    });
    let active: Vec<_> = commits.buffered(IN_FLIGHT).try_collect().await?;

    for (id, copy) in &target.groups {
        let original = source.groups.get(id);
        let source_has_all = copy
            .offsets
            .keys()
            .all(|partition| original.is_some_and(|group| group.offsets.contains_key(partition)));
        if !copy.has_members && !source_has_all {
            to.retrying(|| follow_deletions(from, to, id, copy)).await?;
        }
    }
    Ok(active.into_iter().flatten().collect())
}

/// Deletes a group's offsets in the target where the source has deleted them.
///
/// No consumer loses progress that it made in the target: the caller has seen no members there, and nothing
/// is deleted unless each of the group's offsets is still the one that the mirror copied.
async fn follow_deletions(from: &Side, to: &Side, id: &GroupId, copy: &Group) -> Result<(), ClientError> {
    let copied = to.groups.copied(id.as_str()).await?;
    let is_untouched = copy
        .offsets
        .iter()
        .all(|(partition, now)| copied.get(partition).is_some_and(|then| then.offset == now.offset));
    if !is_untouched {
        return Ok(());
    }

    // Unlike a listing, this fails for a group that the login may not see.
    let original = from.groups.committed(id.as_str()).await?;
    for partition in copy.offsets.keys().filter(|partition| !original.contains_key(*partition)) {
        let index = OffsetDeleteRequestPartition::default().with_partition_index(partition.partition.raw());
        let topic = OffsetDeleteRequestTopic::default()
            .with_name(StrBytes::from_string(partition.topic.to_string()).into())
            .with_partitions(vec![index]);
        let request = OffsetDeleteRequest::default()
            .with_group_id(StrBytes::from_string(id.as_str().to_owned()).into())
            .with_topics(vec![topic]);

        let response = to.admin.group_coordinator(id).await?.call(&request).await?;
        let codes = response.topics.iter().flat_map(|topic| &topic.partitions).map(|one| one.error_code);
        for code in codes.chain([response.error_code]) {
            ErrorCode::new(code).ok().map_err(|code| ClientError::refused("deleting an offset", code))?;
        }
        output::line(format_args!("deleted the offset of group {id} in {partition}, as in {}", from.name));
    }
    Ok(())
}

/// Before the roles of these topics change: records in `to` which of its offsets `from` has got, so that
/// a reset since then follows.
pub async fn turn_around(from: &Side, to: &Side, target: &Snapshot) -> Result<(), MigrateError> {
    let each = stream::iter(&target.groups).map(|(id, group)| async move {
        let mut copied = from.retrying(|| from.groups.copied(id.as_str())).await?;
        copied.retain(|partition, _| group.offsets.contains_key(partition));
        to.retrying(|| to.groups.record(id.as_str(), &copied)).await
    });
    each.buffer_unordered(IN_FLIGHT).try_collect().await
}
