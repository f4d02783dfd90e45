//! OffsetFetch: the offsets that groups have committed. With `require_stable`, a partition whose offset
//! remains pending in an open transaction gets an error (KIP-447).

use std::collections::BTreeSet;

use loggos_protocol::acl::Operation::Describe;
use loggos_protocol::acl::Resource;
use loggos_protocol::ids::{Generation, GroupId, MemberId, PartitionId, TopicName};
use loggos_protocol::kafka::messages::offset_fetch_response::{
    OffsetFetchResponseGroup, OffsetFetchResponseTopic, OffsetFetchResponseTopics,
};
use loggos_protocol::kafka::messages::{OffsetFetchRequest, OffsetFetchResponse};
use loggos_protocol::kafka::{ErrorCode, StrBytes};
use loggos_protocol::registry::group::OffsetRecord;
use loggos_registry::Place;

use crate::api::guard::{AuthorizationResult, RequestAuthorizer, take_denied};
use crate::api::results::WithPartitions;
use crate::api::{RequestContext, names};
use crate::transaction::FetchedOffsets;

/// The first version with a top-level error code.
const ERRORS: i16 = 2;
/// The first version with leader epochs.
const EPOCHS: i16 = 5;
/// The first version with batched groups.
const BATCHED: i16 = 8;

/// The topics and partition indexes whose committed offsets a request asks for.
type RequestedOffsets = Vec<(TopicName, Vec<i32>)>;

/// Authorizes the group and the topics. A request that names no topics returns all of the group's topics, so
/// the response is filtered too.
pub(crate) fn guard(
    request: &mut OffsetFetchRequest,
    check: &mut RequestAuthorizer<'_>,
) -> AuthorizationResult<OffsetFetchResponse> {
    if check.version >= BATCHED {
        return guard_batched(request, check);
    }

    let whole = check.deny(Describe, Resource::group(&request.group_id));
    let denied = take_denied(request.topics.as_mut().unwrap_or(&mut Vec::new()), |topic| {
        let denial = whole.clone().or_else(|| check.deny_topic(Describe, &topic.name))?;
        Some(OffsetFetchResponseTopic::denied(&topic.name, &topic.partition_indexes, &denial))
    });
    match whole {
        Some(denial) if check.version >= ERRORS => {
            AuthorizationResult::Deny(OffsetFetchResponse::default().with_error_code(denial.code))
        }
        Some(_) => AuthorizationResult::Deny(OffsetFetchResponse::default().with_topics(denied)),
        None => AuthorizationResult::amend(move |response: &mut OffsetFetchResponse, access| {
            response.topics.retain(|topic| access.allows(Describe, Resource::topic(&topic.name)));
            response.topics.extend(denied);
        }),
    }
}

fn guard_batched(
    request: &mut OffsetFetchRequest,
    check: &mut RequestAuthorizer<'_>,
) -> AuthorizationResult<OffsetFetchResponse> {
    // Drop repeated groups here, before the handler would. The denied topics collected below are matched to
    // the response's groups by position, so both lists must have the same groups.
    drop_repeated_groups(request);

    let denied_groups = take_denied(&mut request.groups, |group| {
        let code = check.deny(Describe, Resource::group(&group.group_id))?.code;
        Some(OffsetFetchResponseGroup::default().with_group_id(group.group_id.clone()).with_error_code(code))
    });

    let mut denied_topics = Vec::new();
    for group in &mut request.groups {
        denied_topics.push(take_denied(group.topics.as_mut().unwrap_or(&mut Vec::new()), |topic| {
            let denial = check.deny_topic(Describe, &topic.name)?;
            Some(OffsetFetchResponseTopics::denied(&topic.name, &topic.partition_indexes, &denial))
        }));
    }

    AuthorizationResult::amend(move |response: &mut OffsetFetchResponse, access| {
        // The handler returns the groups in the request's order.
        for (group, denied) in response.groups.iter_mut().zip(denied_topics) {
            group.topics.retain(|topic| access.allows(Describe, Resource::topic(&topic.name)));
            group.topics.extend(denied);
        }
        response.groups.extend(denied_groups);
    })
}

/// If a request asks several times for all offsets of a group, keeps only the first entry, so that a small
/// request can't cause a huge response.
fn drop_repeated_groups(request: &mut OffsetFetchRequest) {
    let mut seen = BTreeSet::new();
    request.groups.retain(|group| group.topics.is_some() || seen.insert(group.group_id.clone()));
}

/// Keeps only the first mention of each partition, since each mention would repeat the offset's metadata in
/// the response.
fn without_repeats(topics: impl Iterator<Item = (TopicName, Vec<i32>)>) -> RequestedOffsets {
    let mut seen = BTreeSet::new();
    let mut requested = RequestedOffsets::new();
    for (name, mut partitions) in topics {
        partitions.retain(|id| seen.insert((name.clone(), *id)));
        requested.push((name, partitions));
    }
    requested
}

pub(crate) async fn handle(context: &RequestContext, mut request: OffsetFetchRequest) -> OffsetFetchResponse {
    let version = context.version();
    if version >= BATCHED {
        drop_repeated_groups(&mut request);

        let mut groups = Vec::with_capacity(request.groups.len());
        for requested in request.groups {
            let topics = requested.topics.map(|topics| {
                let each = topics.into_iter();
                without_repeats(each.map(|topic| (names::topic(&topic.name), topic.partition_indexes)))
            });
            let group = GroupId::new(requested.group_id.0.as_str());
            let caller = if requested.member_epoch >= 0 { requested.member_id } else { None };
            let caller =
                caller.map(|id| (MemberId::new(id.as_str()), Generation::new(requested.member_epoch)));

            let entry = OffsetFetchResponseGroup::default().with_group_id(requested.group_id);
            groups.push(
                match fetch(context, &group, caller, topics.as_ref(), request.require_stable).await {
                    Ok(offsets) => entry.with_topics(batched_topics(&offsets, topics)),
                    Err(code) => entry.with_error_code(code.raw()),
                },
            );
        }
        return OffsetFetchResponse::default().with_groups(groups);
    }

    let group = GroupId::new(request.group_id.0.as_str());
    let topics = request.topics.map(|topics| {
        let each = topics.into_iter();
        without_repeats(each.map(|topic| (names::topic(&topic.name), topic.partition_indexes)))
    });
    let found = fetch(context, &group, None, topics.as_ref(), request.require_stable).await;
    single_group(found, topics, version)
}

async fn fetch(
    context: &RequestContext,
    group: &GroupId,
    caller: Option<(MemberId, Generation)>,
    requested: Option<&RequestedOffsets>,
    require_stable: bool,
) -> Result<FetchedOffsets, ErrorCode> {
    let member = caller.as_ref().map(|(member, _)| member.clone());
    let named = requested.map(places);
    let offsets = context.transactions.fetch_offsets(group, caller, named.as_deref(), require_stable).await?;

    // After an offset reset, the group ignores a consumer's commits until the consumer has fetched the new
    // offsets. So report this fetch if it names partitions, as consumers do and most tools don't. Report it
    // only after the read. Otherwise a commit from before the reset could be accepted in between, and be
    // returned in this response.
    if let Some(named) = named {
        context.groups.note_fetch(group, member.as_ref(), context.access.client_id(), &named).await;
    }
    Ok(offsets)
}

fn places(requested: &RequestedOffsets) -> Vec<Place> {
    let each = requested.iter();
    each.flat_map(|(topic, ids)| ids.iter().map(|id| (topic.clone(), PartitionId::new(*id)))).collect()
}

fn single_group(
    found: Result<FetchedOffsets, ErrorCode>,
    requested: Option<RequestedOffsets>,
    version: i16,
) -> OffsetFetchResponse {
    let (offsets, code) = match found {
        Ok(offsets) => (offsets, ErrorCode::NONE),
        Err(code) => (FetchedOffsets::default(), code),
    };
    let topics = requested.unwrap_or_else(|| offsets.all()).into_iter().map(|(name, partitions)| {
        let partitions = partitions.into_iter().map(|id| {
            let found = offsets.get(&name, id);
            let (offset, epoch, metadata) = wire_fields(found.unwrap_or_default());
            OffsetFetchResponseTopic::partition(id, found.err().unwrap_or(code))
                .with_committed_offset(offset)
                .with_committed_leader_epoch(if version >= EPOCHS { epoch } else { -1 })
                .with_metadata(Some(metadata))
        });
        OffsetFetchResponseTopic::new(&names::wire_topic(&name), partitions)
    });
    let response = OffsetFetchResponse::default().with_topics(topics.collect());
    if version >= ERRORS { response.with_error_code(code.raw()) } else { response }
}

fn batched_topics(
    offsets: &FetchedOffsets,
    requested: Option<RequestedOffsets>,
) -> Vec<OffsetFetchResponseTopics> {
    let topics = requested.unwrap_or_else(|| offsets.all()).into_iter().map(|(name, partitions)| {
        let partitions = partitions.into_iter().map(|id| {
            let found = offsets.get(&name, id);
            let (offset, epoch, metadata) = wire_fields(found.unwrap_or_default());
            OffsetFetchResponseTopics::partition(id, found.err().unwrap_or_default())
                .with_committed_offset(offset)
                .with_committed_leader_epoch(epoch)
                .with_metadata(Some(metadata))
        });
        OffsetFetchResponseTopics::new(&names::wire_topic(&name), partitions)
    });
    topics.collect()
}

/// The response's offset, leader epoch and metadata for a partition. If nothing was committed, these are -1,
/// -1 and the empty string.
fn wire_fields(committed: Option<&OffsetRecord>) -> (i64, i32, StrBytes) {
    match committed {
        Some(known) => (known.offset.raw(), known.leader_epoch.raw(), names::text(&known.metadata)),
        None => (-1, -1, StrBytes::default()),
    }
}
