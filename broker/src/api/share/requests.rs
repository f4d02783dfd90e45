//! What ShareFetch and ShareAcknowledge have in common: authorization, the validation of group and member
//! ids, and applying acknowledgements.

use std::collections::BTreeMap;
use std::sync::Arc;

use loggos_protocol::acl::Operation::Read;
use loggos_protocol::acl::Resource;
use loggos_protocol::ids::{BrokerId, GroupId, LeaderEpoch, PartitionId, TopicId};
use loggos_protocol::kafka::{ErrorCode, StrBytes, messages};
use loggos_share::{AcknowledgeError, Acknowledgements, MemberId};
use tokio::time::Instant;

use crate::api::guard::{AuthorizationResult, RequestAuthorizer};
use crate::api::replicas::RequestedTopicRef;
use crate::api::results::WithError;
use crate::api::{RequestContext, leader_hints};
use crate::group::ownership::group_coordinator::GROUP_ID_MAX;
use crate::offsets_topic;
use crate::partition::Partition;
use crate::share_delivery::{SharePartitionClaim, SharePartitionKey, ShareRequestError, ShareSession};

/// The epoch of the request that closes a session.
pub(super) const FINAL_EPOCH: i32 = -1;
/// The longest member id: Kafka's limit, which is the length of a UUID.
pub(super) const MEMBER_ID_MAX: usize = 36;

/// The parsed acknowledgements that a request has for one partition.
pub(super) type PartitionAcknowledgements = (SharePartitionKey, Result<Acknowledgements, AcknowledgeError>);
/// The result of a request's acknowledgements for each partition.
pub(super) type AcknowledgeResults = BTreeMap<SharePartitionKey, Result<(), ShareRequestError>>;

/// Authorizes the group. Denied topics are only logged here: a share session outlives its request, so topics
/// are authorized at each use.
pub(crate) fn guard<R: WithError + 'static>(
    check: &mut RequestAuthorizer<'_>,
    group: Option<&messages::GroupId>,
    topics: impl Iterator<Item = uuid::Uuid>,
) -> AuthorizationResult<R> {
    let denial = check.deny(Read, Resource::group(group.map_or("", |group| group.as_str())));
    if denial.is_some() {
        return AuthorizationResult::of(denial);
    }

    for id in topics {
        if let Some(name) = check.topic_name(id) {
            check.deny_topic(Read, name.as_str());
        }
    }
    AuthorizationResult::Pass
}

pub(crate) fn key(topic: uuid::Uuid, partition: i32) -> SharePartitionKey {
    (TopicId::new(topic), PartitionId::new(partition))
}

pub(crate) fn group_id(group: Option<&messages::GroupId>) -> Result<GroupId, ShareRequestError> {
    let group = group.filter(|group| (1..=GROUP_ID_MAX).contains(&group.len()));
    Ok(GroupId::new(group.ok_or_else(|| invalid("the group id must have 1 to 32767 bytes"))?.as_str()))
}

pub(super) fn member_id(member: Option<&StrBytes>) -> Result<MemberId, ShareRequestError> {
    let member = member.filter(|member| (1..=MEMBER_ID_MAX).contains(&member.len()));
    Ok(member.ok_or_else(|| invalid("the member id must have 1 to 36 bytes"))?.as_str().into())
}

pub(super) fn invalid(message: &str) -> ShareRequestError {
    ShareRequestError::new(ErrorCode::INVALID_REQUEST, message)
}

/// A share group's delivery state of a partition that this broker leads, and the sequence number of the write
/// of that state which makes an acknowledgement durable.
type AwaitedWrite = (Arc<SharePartitionClaim>, u64);

/// Acknowledgements that are applied in memory, each with the write that will make it durable.
pub(super) struct AppliedAcknowledgements(Vec<(SharePartitionKey, Result<AwaitedWrite, ShareRequestError>)>);

impl AppliedAcknowledgements {
    /// Waits until the acknowledgements are durable. If the request names a partition twice, the partition's
    /// result is the first error, if any.
    pub async fn results(self, arrived: Instant) -> AcknowledgeResults {
        let mut results = AcknowledgeResults::new();
        for (key, applied) in self.0 {
            let result = match applied {
                Ok((claim, sequence)) => {
                    claim.wait_until_durable(sequence, arrived).await.map_err(ShareRequestError::from)
                }
                Err(failure) => Err(failure),
            };
            let known = results.entry(key).or_insert(Ok(()));
            if known.is_ok() {
                *known = result;
            }
        }
        results
    }
}

impl RequestContext {
    /// The local replica of a partition, if the client may read it.
    pub(super) fn readable_replica(
        &self,
        (topic, id): SharePartitionKey,
    ) -> Result<Arc<Partition>, ErrorCode> {
        let replica = self.replica(RequestedTopicRef::Id(topic), id);
        let name = match &replica {
            Ok(partition) => Some(partition.topic().clone()),
            Err(_) => {
                offsets_topic::listed_by_id(&self.metadata.view(), topic).map(|topic| topic.name.clone())
            }
        };
        if name.is_some_and(|name| !self.access.allows(Read, Resource::topic(name.as_str()))) {
            return Err(ErrorCode::TOPIC_AUTHORIZATION_FAILED);
        }
        Ok(replica?)
    }

    /// Applies the acknowledgements of a request, and closes the share session if `epoch` is the final epoch.
    pub(super) fn acknowledge(
        &self,
        session: &Arc<ShareSession>,
        epoch: i32,
        requested: Vec<PartitionAcknowledgements>,
    ) -> AppliedAcknowledgements {
        let apply = |key, acknowledgements: Result<Acknowledgements, AcknowledgeError>| {
            let mut acknowledgements = acknowledgements?;
            if epoch == FINAL_EPOCH {
                // Some clients send RELEASE for their prefetched records as they close. Ignore those
                // releases, so that they don't count as failed deliveries. Closing the session makes all the
                // member's records available again anyway.
                acknowledgements = acknowledgements.without_releases();
            }

            let partition = self.readable_replica(key)?;
            let claim = self.shares.existing_claim(&session.group, &partition)?;
            let sequence = claim.acknowledge(&session.member, &acknowledgements)?;
            Ok::<_, ShareRequestError>((claim, sequence))
        };
        let applied = requested.into_iter().map(|(key, parsed)| (key, apply(key, parsed))).collect();
        if epoch == FINAL_EPOCH {
            self.shares.close_session(session);
        }
        AppliedAcknowledgements(applied)
    }

    /// The current leader to name in a partition's response (KIP-951), if `errors` include
    /// `NOT_LEADER_OR_FOLLOWER` and another broker leads the partition.
    pub(super) fn share_leader(
        &self,
        (topic, id): SharePartitionKey,
        errors: &[i16],
    ) -> Option<(BrokerId, LeaderEpoch)> {
        if !errors.contains(&ErrorCode::NOT_LEADER_OR_FOLLOWER.raw()) {
            return None;
        }
        match self.replica(RequestedTopicRef::Id(topic), id) {
            Ok(partition) => leader_hints::successor(&partition, self.me),
            Err(absent) => absent.leader,
        }
    }

    pub(super) fn lock_timeout_ms(&self, group: &GroupId) -> i32 {
        i32::try_from(self.shares.group_config(group).share_record_lock_duration.as_millis())
            .unwrap_or(i32::MAX)
    }
}
