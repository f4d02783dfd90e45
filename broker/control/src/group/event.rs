//! The events, actions and replies that all group state machines share. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use loggos_protocol::ids::{Generation, MemberId, Timestamp, TopicName};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::registry::group::ConsumerRecord;

use super::assignor::{AssignableTopics, TopicIdPartitionSet};
use super::record::{Base64Bytes, GroupRecordChange, MemberRecord};
pub use super::rejection::GroupRejection;
use super::streams::event::{StreamsHeartbeat, StreamsReply};

/// The epoch with which a member joins.
pub const JOINING: i32 = 0;
/// The epoch with which a member leaves.
pub const LEAVING: i32 = -1;
/// The epoch with which a static member leaves temporarily.
pub const LEAVING_STATIC: i32 = -2;
/// A new group's epoch. It must differ from [`JOINING`]: a member without topics gets this value as its
/// member epoch, and its next heartbeat must not look like a join.
pub(super) const INITIAL_EPOCH: i32 = 1;

/// The group epoch that follows `epoch`. As in Kafka, a group's first assignment has epoch 2.
pub(super) fn next_epoch(epoch: i32) -> i32 {
    epoch.max(INITIAL_EPOCH).checked_add(1).unwrap_or(INITIAL_EPOCH)
}

/// Identifies a request to a group, so that the state machine's reply can be matched with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GroupRequestId(pub u64);

/// An assignment strategy that a member supports, with its opaque metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberProtocol {
    /// The strategy's name, such as `range` or `cooperative-sticky`.
    pub name: String,
    /// The member's subscription, opaque to the broker.
    pub metadata: Bytes,
}

/// A member's details, in any kind of group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberInfo {
    /// The member's `group.instance.id`, if it is a static member (KIP-345).
    pub instance: Option<String>,
    pub since: Timestamp,
    /// The member's `client.id`.
    pub client_id: String,
    /// The member's address, as Kafka shows it: `/127.0.0.1`.
    pub client_host: String,
    pub session_timeout: Duration,
    /// How long a rebalance waits for the member to rejoin.
    pub rebalance_timeout: Duration,
    /// The member's assignment strategies, preferred first.
    pub protocols: Vec<MemberProtocol>,
}

impl MemberInfo {
    /// The details of a dynamic member that joins by a heartbeat. The caller sets the timeouts afterwards.
    pub(super) fn new(client_id: &str, client_host: &str, since: Timestamp) -> Self {
        Self {
            client_id: client_id.to_owned(),
            client_host: client_host.to_owned(),
            since,
            ..Self::default()
        }
    }

    /// Builds a member's record for the registry, without an assignment. `topics` and `pattern` (`static` or
    /// `white_list`) fill the fields of Kafka 0.8's ZooKeeper consumer registration, which old tools read.
    pub(super) fn into_record<'a>(
        self,
        id: MemberId,
        topics: impl IntoIterator<Item = &'a TopicName>,
        pattern: &str,
    ) -> MemberRecord {
        let streams = topics.into_iter().map(|topic| (topic.as_str().to_owned(), 1)).collect();
        MemberRecord {
            consumer: ConsumerRecord::new(streams, pattern, self.since.raw()),
            id,
            instance: self.instance,
            client_id: self.client_id,
            client_host: self.client_host,
            session_timeout_ms: self.session_timeout.as_millis() as u64,
            rebalance_timeout_ms: self.rebalance_timeout.as_millis() as u64,
            protocols: self.protocols.into_iter().map(|one| (one.name, Base64Bytes(one.metadata))).collect(),
            assignment: Bytes::new(),
            reconciling: None,
            streams: None,
        }
    }

    pub(super) fn from_record(record: MemberRecord) -> Self {
        let protocols = record
            .protocols
            .into_iter()
            .map(|(name, Base64Bytes(metadata))| MemberProtocol { name, metadata });
        Self {
            since: Timestamp::new(record.consumer.timestamp.parse().unwrap_or(-1)),
            instance: record.instance,
            client_id: record.client_id,
            client_host: record.client_host,
            session_timeout: Duration::from_millis(record.session_timeout_ms),
            rebalance_timeout: Duration::from_millis(record.rebalance_timeout_ms),
            protocols: protocols.collect(),
        }
    }
}

/// A JoinGroup request, as a group's state machine receives it.
#[derive(Clone, Debug)]
pub struct JoinGroupParams {
    /// The member's id; `None` for a new member.
    pub member: Option<MemberId>,
    /// The id to assign to a new member. The caller generates the id, because the state machine must not use
    /// randomness.
    pub new_member_id: MemberId,
    /// The member's instance id, client id, host, timeouts and assignment strategies.
    pub info: MemberInfo,
    /// `consumer` for consumers, `connect` for Connect.
    pub protocol_type: String,
    /// Whether a new member must rejoin with the id that it is assigned (KIP-394).
    pub require_known_member_id: bool,
    /// Whether the client understands that a rejoining leader need not assign again (KIP-814).
    pub supports_skipping_assignment: bool,
}

/// A SyncGroup request, as a group's state machine receives it.
#[derive(Clone, Debug)]
pub struct SyncGroupParams {
    pub caller: CallingMember,
    /// The protocol type and protocol name that the member expects, if the request's version has them
    /// (KIP-559).
    pub protocol: (Option<String>, Option<String>),
    /// The leader's assignments; empty from other members.
    pub assignments: Vec<(MemberId, Bytes)>,
}

/// The member id, instance id and generation (or member epoch) that a request such as Heartbeat, SyncGroup or
/// OffsetCommit carries.
#[derive(Clone, Debug)]
pub struct CallingMember {
    pub member: MemberId,
    /// The member's instance id, if it is static.
    pub instance: Option<String>,
    pub generation: Generation,
}

/// A member in a LeaveGroup request. A static member may be named by its instance id alone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberIdentity {
    /// The member id; empty if only the instance id is known.
    pub member: String,
    pub instance: Option<String>,
}

impl MemberIdentity {
    /// The id of the member that the request names, looked up in `static_members` if it has an instance id.
    pub(super) fn resolve(&self, static_members: &BTreeMap<String, MemberId>) -> Result<MemberId, ErrorCode> {
        let Some(instance) = &self.instance else { return Ok(MemberId::new(self.member.as_str())) };
        match static_members.get(instance) {
            None => Err(ErrorCode::UNKNOWN_MEMBER_ID),
            Some(id) if self.member.is_empty() || id.as_str() == self.member => Ok(id.clone()),
            Some(_) => Err(ErrorCode::FENCED_INSTANCE_ID),
        }
    }
}

/// An input of a group's state machine: a client's request, a change of topics, or a timer.
#[derive(Clone, Debug)]
pub enum GroupEvent {
    Join(JoinGroupParams, GroupRequestId),
    Sync(SyncGroupParams, GroupRequestId),
    Heartbeat(CallingMember, GroupRequestId),
    Leave(Vec<MemberIdentity>, GroupRequestId),
    ConsumerHeartbeat(ConsumerHeartbeat, GroupRequestId),
    StreamsHeartbeat(Box<StreamsHeartbeat>, GroupRequestId),
    /// Topics were created, deleted or given more partitions.
    Topics(Arc<AssignableTopics>),
    /// A timer event, which makes the group check its deadlines.
    Tick,
}

impl GroupEvent {
    /// The error response to this request from a group whose type, `kind`, doesn't serve such requests.
    /// `None` if the event is not a request.
    pub(super) fn rejected(self, kind: &str) -> Option<GroupAction> {
        let code = ErrorCode::UNKNOWN_MEMBER_ID;
        let other_kind = (ErrorCode::GROUP_ID_NOT_FOUND, format!("The group is a {kind} group."));
        let (request, reply) = match self {
            Self::Join(_, request) => {
                (request, GroupReply::NotJoined(ErrorCode::INCONSISTENT_GROUP_PROTOCOL, None))
            }
            Self::Sync(_, request) => (request, GroupReply::NotSynced(code)),
            Self::Heartbeat(_, request) => (request, GroupReply::Heartbeat(code)),
            Self::Leave(identities, request) => {
                (request, GroupReply::Left(identities.into_iter().map(|identity| (identity, code)).collect()))
            }
            Self::ConsumerHeartbeat(_, request) => (request, GroupReply::ConsumerHeartbeat(Err(other_kind))),
            Self::StreamsHeartbeat(_, request) => (request, GroupReply::StreamsHeartbeat(Err(other_kind))),
            Self::Topics(_) | Self::Tick => return None,
        };
        Some(GroupAction::Reply(request, reply))
    }
}

/// An effect of a group's state machine. The caller must perform the actions in order.
#[derive(Clone, Debug, PartialEq)]
pub enum GroupAction {
    /// Write this change to the registry before performing any later action.
    Persist(GroupRecordChange),
    Reply(GroupRequestId, GroupReply),
}

/// A group's response to a client's request.
#[derive(Clone, Debug, PartialEq)]
pub enum GroupReply {
    Joined(JoinGroupResult),
    /// A JoinGroup error, with the id that the member should use.
    NotJoined(ErrorCode, Option<MemberId>),
    /// The classic group can't be upgraded, and so rejects a ConsumerGroupHeartbeat.
    NotUpgraded(UpgradeError),
    /// A SyncGroup response: protocol type, protocol name, assignment.
    Synced(String, String, Bytes),
    /// A SyncGroup error.
    NotSynced(ErrorCode),
    Heartbeat(ErrorCode),
    /// A LeaveGroup response: an error code for each member.
    Left(Vec<(MemberIdentity, ErrorCode)>),
    ConsumerHeartbeat(Result<HeartbeatReply, GroupRejection>),
    StreamsHeartbeat(Result<StreamsReply, GroupRejection>),
}

/// A successful JoinGroup response.
#[derive(Clone, Debug, PartialEq)]
pub struct JoinGroupResult {
    pub generation: Generation,
    /// The member that receives this response.
    pub member: MemberId,
    /// The group's leader, which computes the assignments.
    pub leader: MemberId,
    pub protocol_type: String,
    pub protocol: String,
    /// For the leader: each member's id, instance id and metadata.
    pub members: Vec<(MemberId, Option<String>, Bytes)>,
    /// Whether the leader should leave the assignments as they are.
    pub skip_assignment: bool,
}

/// A predicate for the topics that a member is authorized to describe.
#[derive(Clone)]
pub struct TopicFilter(pub Arc<dyn Fn(&TopicName) -> bool + Send + std::marker::Sync>);

impl std::fmt::Debug for TopicFilter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("TopicFilter")
    }
}

#[derive(Clone, Debug)]
pub struct ConsumerHeartbeat {
    pub member: MemberId,
    /// The member's current epoch, or 0 to join, -1 to leave, or -2 for a static member's temporary leave.
    pub epoch: i32,
    /// The member's instance id.
    pub instance: Option<String>,
    /// The member's rack; `None` if unchanged.
    pub rack: Option<String>,
    /// How long the member may take to revoke partitions; `None` if unchanged.
    pub rebalance_timeout: Option<Duration>,
    /// The subscribed topic names; `None` if unchanged.
    pub names: Option<BTreeSet<TopicName>>,
    /// The subscribed pattern; `None` if unchanged, empty to remove it.
    pub regex: Option<String>,
    /// Restricts the member's regex to the topics that its ACLs allow; `None` if all topics are allowed.
    pub authorized: Option<TopicFilter>,
    /// The member's preferred assignor; `None` if unchanged.
    pub assignor: Option<String>,
    /// The partitions that the member owns, if the request lists them.
    pub owned: Option<TopicIdPartitionSet>,
    /// The member's `client.id`.
    pub client_id: String,
    pub client_host: String,
    /// When the request arrived.
    pub at: Timestamp,
}

impl ConsumerHeartbeat {
    /// Whether this heartbeat joins the group or sets all its main fields, as a client does after an error.
    /// The response to such a full request must include the assignment.
    pub(super) fn is_full(&self) -> bool {
        self.epoch == JOINING
            || (self.rebalance_timeout.is_some()
                && self.owned.is_some()
                && (self.names.is_some() || self.regex.is_some()))
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeartbeatReply {
    /// The member that receives this response.
    pub member: MemberId,
    pub epoch: i32,
    pub interval: Duration,
    /// The member's assignment, if it has changed or the heartbeat was a full request.
    pub assignment: Option<TopicIdPartitionSet>,
}

pub(super) fn unknown(member: &MemberId) -> GroupRejection {
    (ErrorCode::UNKNOWN_MEMBER_ID, format!("Member {member} is not in the group."))
}

/// The `FENCED_MEMBER_EPOCH` error for a member whose epoch differs from the coordinator's `known` epoch.
pub(super) fn fenced(group_type: &str, epoch: i32, known: i32) -> GroupRejection {
    let relation = if epoch > known { "greater" } else { "smaller" };
    let message = format!(
        "The {group_type} group member has a {relation} member epoch ({epoch}) than the one known by the \
         group coordinator ({known}). The member must abandon all its partitions and rejoin."
    );
    (ErrorCode::FENCED_MEMBER_EPOCH, message)
}

/// Why a classic group with members can't become a consumer group, in Kafka's words.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UpgradeError {
    #[error("online upgrade is disabled.")]
    Disabled,
    #[error("the group does not use the consumer embedded protocol.")]
    NotConsumers,
    #[error(
        "an unsupported custom assignor is in use. Please refer to the documentation or switch to a default \
         assignor before re-attempting the upgrade."
    )]
    CustomAssignor,
}
