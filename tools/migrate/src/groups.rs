//! Reads the offsets and the activity of one cluster's groups.

use futures::{StreamExt, TryStreamExt, stream};
use loggos_client::ClientError;
use loggos_client::group_admin::{GroupListing, is_other_kind};
use loggos_protocol::ids::{GroupId, TopicName};
use loggos_protocol::internal;
use loggos_protocol::kafka::messages::OffsetFetchRequest;
use loggos_protocol::kafka::messages::offset_fetch_request::OffsetFetchRequestGroup;
use loggos_protocol::kafka::{ApiKey, ErrorCode, StrBytes};
use regex::Regex;

use crate::error::MigrateError;
use crate::model::{Group, Groups, Names};
use crate::side::{IN_FLIGHT, Side};

/// Share groups (KIP-932) have no committed offsets.
pub const SHARE: &str = "share";
/// The first version of OffsetFetch with a list of groups.
const BATCHED_VERSION: i16 = 8;

pub async fn list(side: &Side) -> Result<Vec<GroupListing>, MigrateError> {
    let mut groups = side.retrying(|| side.admin.list_groups()).await?;
    groups.retain(|group| !group.id.as_str().starts_with(internal::GROUP_PREFIX));
    Ok(groups)
}

/// The groups that match `pattern` and use one of `topics`.
pub async fn read(side: &Side, pattern: &Regex, topics: &Names) -> Result<Groups, MigrateError> {
    let mut listed = list(side).await?;
    listed.retain(|group| pattern.is_match(group.id.as_str()) && !group.kind.eq_ignore_ascii_case(SHARE));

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

    let has_members = match listing.state.as_str() {
        "Empty" | "Dead" => false,
        state => match side.admin.describe_group(id).await {
            Ok(group) => {
                let assigned: Vec<_> = group.members.iter().flat_map(|member| &member.partitions).collect();
                // During a rebalance only the offsets tell what the members read.
                let may_read = assigned.is_empty() && !group.members.is_empty() && !offsets.is_empty();
                may_read || assigned.iter().any(|partition| topics.contains(&partition.topic))
            }
            // A streams group (KIP-1071) has only its state to go by.
            Err(error) if is_other_kind(&error) => !state.is_empty() && !offsets.is_empty(),
            Err(error) => return Err(error),
        },
    };
    Ok(Group { offsets, has_members, has_pending_offsets })
}

/// Whether the coordinator reports that an open transaction commits the group's offsets for one of `topics`.
/// With `require_stable`, it responds with `UNSTABLE_OFFSET_COMMIT` for such a partition (KIP-447).
///
/// `false` is no proof: a broker before Kafka 3.0 isn't asked, and an error of the whole group lists no
/// partition. `checks` still finds a transaction that has written to one of `topics`, by its last stable
/// offset. If another one commits after the offsets are copied, the group reads those records again.
async fn has_pending_offsets(side: &Side, id: &GroupId, topics: &Names) -> Result<bool, ClientError> {
    if side.admin.cluster().any().await?.version_of(ApiKey::OffsetFetch) < Some(BATCHED_VERSION) {
        return Ok(false);
    }

    let group = OffsetFetchRequestGroup::default()
        .with_group_id(StrBytes::from_string(id.as_str().to_owned()).into())
        .with_topics(None);
    let request = OffsetFetchRequest::default().with_groups(vec![group]).with_require_stable(true);
    let response = side.admin.group_coordinator(id).await?.call(&request).await?;

    let mut found = response.groups.iter().flat_map(|group| &group.topics);
    Ok(found.any(|topic| {
        topics.contains(&TopicName::from(topic.name.as_str()))
            && topic.partitions.iter().any(|one| one.error_code == ErrorCode::UNSTABLE_OFFSET_COMMIT.raw())
    }))
}
