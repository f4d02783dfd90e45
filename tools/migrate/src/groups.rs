//! Reads the offsets and the activity of one cluster's groups.

use futures::{StreamExt, TryStreamExt, stream};
use loggos_client::ClientError;
use loggos_client::cluster::Lane;
use loggos_client::group_admin::{GroupListing, is_other_kind};
use loggos_protocol::ids::{GroupId, TopicName};
use loggos_protocol::internal;
use loggos_protocol::kafka::group_names::{GroupKind, GroupState};
use loggos_protocol::kafka::messages::offset_fetch_request::OffsetFetchRequestGroup;
use loggos_protocol::kafka::messages::{OffsetFetchRequest, OffsetFetchResponse};
use loggos_protocol::kafka::{ApiKey, ErrorCode, StrBytes};
use regex::Regex;

use crate::error::MigrateError;
use crate::model::{Group, Groups, Names};
use crate::side::{IN_FLIGHT, Side};

/// The first version of OffsetFetch with `require_stable`.
const STABLE_VERSION: i16 = 7;
/// The first version of OffsetFetch with a list of groups.
const BATCHED_VERSION: i16 = 8;

/// Whether it is a share group (KIP-932), which has no committed offsets.
pub fn is_share(group: &GroupListing) -> bool {
    GroupKind::from_name(&group.kind) == Some(GroupKind::Share)
}

pub async fn list(side: &Side) -> Result<Vec<GroupListing>, MigrateError> {
    let mut groups = side.retrying(|| side.admin.list_groups()).await?;
    groups.retain(|group| !group.id.as_str().starts_with(internal::GROUP_PREFIX));
    Ok(groups)
}

/// The groups that match `pattern` and use one of `topics`.
pub async fn read(side: &Side, pattern: &Regex, topics: &Names) -> Result<Groups, MigrateError> {
    let mut listed = list(side).await?;
    listed.retain(|group| pattern.is_match(group.id.as_str()) && !is_share(group));

    let each = stream::iter(&listed).map(|listing| async move {
        side.retrying(|| describe(side, listing, topics)).await.map(|group| (listing.id.clone(), group))
    });
    let mut groups: Groups = each.buffer_unordered(IN_FLIGHT).try_collect().await?;
    groups.retain(|_, group| group.has_members || group.has_pending_offsets || !group.offsets.is_empty());
    Ok(groups)
}

async fn describe(side: &Side, listing: &GroupListing, topics: &Names) -> Result<Group, ClientError> {
    let id = &listing.id;
    // Before the offsets, so that a transaction that ends in between is in one of the two.
    let has_pending_offsets = has_pending_offsets(side, id, topics).await?;
    let mut offsets = side.groups.committed(id.as_str()).await?;
    offsets.retain(|partition, _| topics.contains(&partition.topic));

    let has_members = match GroupState::from_name(&listing.state) {
        Some(GroupState::Empty | GroupState::Dead) => false,
        _ => match side.admin.describe_group(id).await {
            Ok(group) => {
                let assigned: Vec<_> = group.members.iter().flat_map(|member| &member.partitions).collect();
                // During a rebalance only the offsets tell what the members read.
                let may_read = assigned.is_empty() && !group.members.is_empty() && !offsets.is_empty();
                may_read || assigned.iter().any(|partition| topics.contains(&partition.topic))
            }
            // A streams group (KIP-1071) has only its state to go by.
            Err(error) if is_other_kind(&error) => !listing.state.is_empty() && !offsets.is_empty(),
            Err(error) => return Err(error),
        },
    };
    Ok(Group { offsets, has_members, has_pending_offsets })
}

/// Whether the coordinator reports that an open transaction commits the group's offsets for one of `topics`.
/// With `require_stable`, it responds with `UNSTABLE_OFFSET_COMMIT` for such a partition (KIP-447).
///
/// A broker before Kafka 2.5 can't report that. There, `checks` finds only a transaction that has written to
/// one of `topics`, by its last stable offset.
async fn has_pending_offsets(side: &Side, id: &GroupId, topics: &Names) -> Result<bool, ClientError> {
    let coordinator = side.admin.group_coordinator(id).await?;
    // During a rolling upgrade, another broker may have other versions.
    let connection = side.admin.cluster().connection(coordinator.id(), Lane::Control).await?;
    let version = connection.version_of(ApiKey::OffsetFetch);
    let Some(request) = stable_offsets_request(id, version) else { return Ok(false) };

    let response = coordinator.call(&request).await?;
    let unstable = unstable_topics(&response)
        .map_err(|code| ClientError::refused(format!("fetching the offsets of group '{id}'"), code))?;
    Ok(!unstable.is_disjoint(topics))
}

/// A request for all offsets of a group with `require_stable`, if `version` has that field.
fn stable_offsets_request(id: &GroupId, version: Option<i16>) -> Option<OffsetFetchRequest> {
    let id = StrBytes::from_string(id.as_str().to_owned());
    let request = OffsetFetchRequest::default().with_require_stable(true);
    match version? {
        BATCHED_VERSION.. => {
            let group = OffsetFetchRequestGroup::default().with_group_id(id.into()).with_topics(None);
            Some(request.with_groups(vec![group]))
        }
        STABLE_VERSION => Some(request.with_group_id(id.into()).with_topics(None)),
        _ => None,
    }
}

/// The topics with pending offsets. A group with an error lists no partition, which must not count as stable.
fn unstable_topics(response: &OffsetFetchResponse) -> Result<Names, ErrorCode> {
    let pending = ErrorCode::UNSTABLE_OFFSET_COMMIT.raw();
    let mut unstable = Names::new();

    // Before `BATCHED_VERSION`, the group's fields are at the top level.
    ErrorCode::new(response.error_code).ok()?;
    for topic in &response.topics {
        if topic.partitions.iter().any(|partition| partition.error_code == pending) {
            unstable.insert(TopicName::from(topic.name.as_str()));
        }
    }

    for group in &response.groups {
        ErrorCode::new(group.error_code).ok()?;
        for topic in &group.topics {
            if topic.partitions.iter().any(|partition| partition.error_code == pending) {
                unstable.insert(TopicName::from(topic.name.as_str()));
            }
        }
    }
    Ok(unstable)
}

#[cfg(test)]
mod tests {
    use loggos_protocol::kafka::messages::offset_fetch_response::{
        OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponsePartitions,
        OffsetFetchResponseTopic, OffsetFetchResponseTopics,
    };

    use super::*;

    #[test]
    fn every_version_with_require_stable_gets_a_request() {
        let id = GroupId::new("billing");
        assert!(stable_offsets_request(&id, Some(6)).is_none());

        let single = stable_offsets_request(&id, Some(7)).unwrap();
        assert_eq!(single.group_id.as_str(), "billing");
        assert!(single.require_stable && single.topics.is_none() && single.groups.is_empty());

        let batched = stable_offsets_request(&id, Some(8)).unwrap();
        assert_eq!(batched.groups[0].group_id.as_str(), "billing");
        assert!(batched.require_stable && batched.groups[0].topics.is_none());
    }

    #[test]
    fn an_error_of_the_group_does_not_count_as_stable() {
        let code = ErrorCode::COORDINATOR_LOAD_IN_PROGRESS;
        let single = OffsetFetchResponse::default().with_error_code(code.raw());
        assert_eq!(unstable_topics(&single), Err(code));

        let group = OffsetFetchResponseGroup::default().with_error_code(code.raw());
        let batched = OffsetFetchResponse::default().with_groups(vec![group]);
        assert_eq!(unstable_topics(&batched), Err(code));
    }

    #[test]
    fn pending_offsets_are_found_in_both_layouts() {
        let orders = Names::from([TopicName::from("orders")]);
        for (code, expected) in [(ErrorCode::NONE, Names::new()), (ErrorCode::UNSTABLE_OFFSET_COMMIT, orders)]
        {
            let topic = OffsetFetchResponseTopic::default()
                .with_name(StrBytes::from_static_str("orders").into())
                .with_partitions(vec![OffsetFetchResponsePartition::default().with_error_code(code.raw())]);
            let single = OffsetFetchResponse::default().with_topics(vec![topic]);
            assert_eq!(unstable_topics(&single).unwrap(), expected);

            let topic = OffsetFetchResponseTopics::default()
                .with_name(StrBytes::from_static_str("orders").into())
                .with_partitions(vec![OffsetFetchResponsePartitions::default().with_error_code(code.raw())]);
            let group = OffsetFetchResponseGroup::default().with_topics(vec![topic]);
            let batched = OffsetFetchResponse::default().with_groups(vec![group]);
            assert_eq!(unstable_topics(&batched).unwrap(), expected);
        }
    }
}
