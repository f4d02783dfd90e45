//! Guards of the requests about consumer groups and their offsets.

use loggos_protocol::acl::Operation::{ClusterAction, Delete, Describe, Read};
use loggos_protocol::acl::Resource;
use loggos_protocol::kafka::messages::*;

use super::check::{Check, Denial, TOPIC_DENIED, Verdict, restrict, take_denied};
use crate::api::names;

/// The first version of FindCoordinator that has many keys.
const MANY_KEYS: i16 = 4;
/// The first version of OffsetFetch that has an error code for the group.
const GROUP_ERROR: i16 = 2;
/// The first version of OffsetFetch that has many groups.
const MANY_GROUPS: i16 = 8;

pub(super) fn find_coordinator(
    request: &mut FindCoordinatorRequest,
    check: &mut Check<'_>,
) -> Verdict<FindCoordinatorResponse> {
    let (key_type, version) = (request.key_type, check.version);
    let mut deny = |key: &str| match key_type {
        0 => check.deny(Describe, Resource::group(key)),
        1 => check.deny(Describe, Resource::transactional_id(key)),
        _ => check.deny(ClusterAction, Resource::CLUSTER),
    };
    if version < MANY_KEYS {
        let Some(Denial { code, message }) = deny(&request.key) else { return Verdict::Pass };
        let nobody = FindCoordinatorResponse::default().with_node_id(BrokerId(-1)).with_port(-1);
        return Verdict::Refuse(nobody.with_error_code(code).with_error_message(message));
    }
    let denied = take_denied(&mut request.coordinator_keys, |key| {
        let Denial { code, message } = deny(key)?;
        let nobody =
            find_coordinator_response::Coordinator::default().with_node_id(BrokerId(-1)).with_port(-1);
        Some(nobody.with_key(key.clone()).with_error_code(code).with_error_message(message))
    });
    Verdict::append(denied, |response| &mut response.coordinators)
}

pub(super) fn join(request: &JoinGroupRequest, check: &mut Check<'_>) -> Verdict<JoinGroupResponse> {
    check.whole(Read, Resource::group(&request.group_id), |denial| {
        JoinGroupResponse::default().with_error_code(denial.code)
    })
}

pub(super) fn sync(request: &SyncGroupRequest, check: &mut Check<'_>) -> Verdict<SyncGroupResponse> {
    check.whole(Read, Resource::group(&request.group_id), |denial| {
        SyncGroupResponse::default().with_error_code(denial.code)
    })
}

pub(super) fn heartbeat(request: &HeartbeatRequest, check: &mut Check<'_>) -> Verdict<HeartbeatResponse> {
    check.whole(Read, Resource::group(&request.group_id), |denial| {
        HeartbeatResponse::default().with_error_code(denial.code)
    })
}

pub(super) fn leave(request: &LeaveGroupRequest, check: &mut Check<'_>) -> Verdict<LeaveGroupResponse> {
    check.whole(Read, Resource::group(&request.group_id), |denial| {
        LeaveGroupResponse::default().with_error_code(denial.code)
    })
}

/// The group matches a member's regular expression only against the topics that the member may describe.
pub(super) fn consumer_heartbeat(
    request: &ConsumerGroupHeartbeatRequest,
    check: &mut Check<'_>,
) -> Verdict<ConsumerGroupHeartbeatResponse> {
    let mut topics = request.subscribed_topic_names.iter().flatten();
    let denial = check
        .deny(Read, Resource::group(&request.group_id))
        .or_else(|| topics.find_map(|topic| check.deny_topic(Describe, topic)));
    let Some(Denial { code, message }) = denial else { return Verdict::Pass };
    Verdict::Refuse(
        ConsumerGroupHeartbeatResponse::default().with_error_code(code).with_error_message(message),
    )
}

pub(super) fn describe(
    request: &mut DescribeGroupsRequest,
    check: &mut Check<'_>,
) -> Verdict<DescribeGroupsResponse> {
    let denied = take_denied(&mut request.groups, |group| {
        let code = check.deny(Describe, Resource::group(group))?.code;
        Some(
            describe_groups_response::DescribedGroup::default()
                .with_group_id(group.clone())
                .with_error_code(code),
        )
    });
    Verdict::amend(move |response: &mut DescribeGroupsResponse, access| {
        for group in &mut response.groups {
            restrict(&mut group.authorized_operations, access, Resource::group(&group.group_id));
        }
        response.groups.extend(denied);
    })
}

pub(super) fn consumer_describe(
    request: &mut ConsumerGroupDescribeRequest,
    check: &mut Check<'_>,
) -> Verdict<ConsumerGroupDescribeResponse> {
    let answer = |group: &GroupId, Denial { code, message }: Denial| {
        consumer_group_describe_response::DescribedGroup::default()
            .with_group_id(group.clone())
            .with_error_code(code)
            .with_error_message(message)
    };
    let denied = take_denied(&mut request.group_ids, |group| {
        Some(answer(group, check.deny(Describe, Resource::group(group))?))
    });
    Verdict::amend(move |response: &mut ConsumerGroupDescribeResponse, access| {
        for group in &mut response.groups {
            restrict(&mut group.authorized_operations, access, Resource::group(&group.group_id));
            let assignments =
                group.members.iter().flat_map(|member| [&member.assignment, &member.target_assignment]);
            if assignments
                .flat_map(|assignment| &assignment.topic_partitions)
                .any(|topic| !access.allows(Describe, Resource::topic(&topic.topic_name)))
            {
                let message = Some(names::text("The group reads a topic that the client may not describe."));
                *group = answer(&group.group_id, Denial { code: TOPIC_DENIED, message });
            }
        }
        response.groups.extend(denied);
    })
}

pub(super) fn list(_: &ListGroupsRequest, check: &mut Check<'_>) -> Verdict<ListGroupsResponse> {
    if check.access.allows(Describe, Resource::CLUSTER) {
        return Verdict::Pass;
    }
    Verdict::amend(|response: &mut ListGroupsResponse, access| {
        response.groups.retain(|group| access.allows(Describe, Resource::group(&group.group_id)));
    })
}

pub(super) fn delete(
    request: &mut DeleteGroupsRequest,
    check: &mut Check<'_>,
) -> Verdict<DeleteGroupsResponse> {
    let denied = take_denied(&mut request.groups_names, |group| {
        let code = check.deny(Delete, Resource::group(group))?.code;
        Some(
            delete_groups_response::DeletableGroupResult::default()
                .with_group_id(group.clone())
                .with_error_code(code),
        )
    });
    Verdict::append(denied, |response| &mut response.results)
}

pub(super) fn commit_offsets(
    request: &mut OffsetCommitRequest,
    check: &mut Check<'_>,
) -> Verdict<OffsetCommitResponse> {
    use offset_commit_response::{OffsetCommitResponsePartition, OffsetCommitResponseTopic};
    let whole = check.deny(Read, Resource::group(&request.group_id));
    let denied = take_denied(&mut request.topics, |topic| {
        let code = whole.clone().or_else(|| check.deny_topic(Read, &topic.name))?.code;
        let failed = OffsetCommitResponsePartition::default().with_error_code(code);
        let partitions =
            topic.partitions.iter().map(|asked| failed.clone().with_partition_index(asked.partition_index));
        Some(
            OffsetCommitResponseTopic::default()
                .with_name(topic.name.clone())
                .with_partitions(partitions.collect()),
        )
    });
    if request.topics.is_empty() {
        return Verdict::Refuse(OffsetCommitResponse::default().with_topics(denied));
    }
    Verdict::append(denied, |response| &mut response.topics)
}

pub(super) fn fetch_offsets(
    request: &mut OffsetFetchRequest,
    check: &mut Check<'_>,
) -> Verdict<OffsetFetchResponse> {
    use offset_fetch_response::{OffsetFetchResponsePartition, OffsetFetchResponseTopic};
    if check.version >= MANY_GROUPS {
        return fetch_offsets_of_many(request, check);
    }
    let whole = check.deny(Describe, Resource::group(&request.group_id));
    let denied = take_denied(request.topics.as_mut().unwrap_or(&mut Vec::new()), |topic| {
        let code = whole.clone().or_else(|| check.deny_topic(Describe, &topic.name))?.code;
        let failed = OffsetFetchResponsePartition::default().with_error_code(code).with_committed_offset(-1);
        let partitions =
            topic.partition_indexes.iter().map(|index| failed.clone().with_partition_index(*index));
        Some(
            OffsetFetchResponseTopic::default()
                .with_name(topic.name.clone())
                .with_partitions(partitions.collect()),
        )
    });
    match whole {
        Some(denial) if check.version >= GROUP_ERROR => {
            Verdict::Refuse(OffsetFetchResponse::default().with_error_code(denial.code))
        }
        Some(_) => Verdict::Refuse(OffsetFetchResponse::default().with_topics(denied)),
        None => Verdict::amend(move |response: &mut OffsetFetchResponse, access| {
            response.topics.retain(|topic| access.allows(Describe, Resource::topic(&topic.name)));
            response.topics.extend(denied);
        }),
    }
}

fn fetch_offsets_of_many(
    request: &mut OffsetFetchRequest,
    check: &mut Check<'_>,
) -> Verdict<OffsetFetchResponse> {
    use offset_fetch_response::{
        OffsetFetchResponseGroup, OffsetFetchResponsePartitions, OffsetFetchResponseTopics,
    };
    let denied_groups = take_denied(&mut request.groups, |group| {
        let code = check.deny(Describe, Resource::group(&group.group_id))?.code;
        Some(OffsetFetchResponseGroup::default().with_group_id(group.group_id.clone()).with_error_code(code))
    });
    let mut denied_topics = Vec::new();
    for group in &mut request.groups {
        denied_topics.push(take_denied(group.topics.as_mut().unwrap_or(&mut Vec::new()), |topic| {
            let code = check.deny_topic(Describe, &topic.name)?.code;
            let failed =
                OffsetFetchResponsePartitions::default().with_error_code(code).with_committed_offset(-1);
            let partitions =
                topic.partition_indexes.iter().map(|index| failed.clone().with_partition_index(*index));
            Some(
                OffsetFetchResponseTopics::default()
                    .with_name(topic.name.clone())
                    .with_partitions(partitions.collect()),
            )
        }));
    }
    Verdict::amend(move |response: &mut OffsetFetchResponse, access| {
        // The handler answers the groups in the request's order.
        for (group, denied) in response.groups.iter_mut().zip(denied_topics) {
            group.topics.retain(|topic| access.allows(Describe, Resource::topic(&topic.name)));
            group.topics.extend(denied);
        }
        response.groups.extend(denied_groups);
    })
}

pub(super) fn delete_offsets(
    request: &mut OffsetDeleteRequest,
    check: &mut Check<'_>,
) -> Verdict<OffsetDeleteResponse> {
    use offset_delete_response::{OffsetDeleteResponsePartition, OffsetDeleteResponseTopic};
    if let Some(denial) = check.deny(Delete, Resource::group(&request.group_id)) {
        return Verdict::Refuse(OffsetDeleteResponse::default().with_error_code(denial.code));
    }
    let denied = take_denied(&mut request.topics, |topic| {
        let failed = OffsetDeleteResponsePartition::default()
            .with_error_code(check.deny_topic(Read, &topic.name)?.code);
        let partitions =
            topic.partitions.iter().map(|asked| failed.clone().with_partition_index(asked.partition_index));
        Some(
            OffsetDeleteResponseTopic::default()
                .with_name(topic.name.clone())
                .with_partitions(partitions.collect()),
        )
    });
    Verdict::append(denied, |response| &mut response.topics)
}
