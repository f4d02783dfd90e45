//! The events that both group machines take, and the actions and replies that they give. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use loggos_protocol::ids::{Generation, MemberId, Timestamp, TopicName};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::registry::group::ConsumerRecord;

use super::assignor::{Held, Topics};
use super::record::{Change, MemberRecord, Text};

/// The epoch with which a member joins.
pub const JOINING: i32 = 0;
/// The epoch with which a member leaves.
pub const LEAVING: i32 = -1;
/// The epoch of a static member that is away for a while.
pub const AWAY: i32 = -2;

/// A handle on a request that waits for its answer; the shell knows which connection stands behind it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Waiting(pub u64);

/// An assignment strategy that a member offers, with the bytes that only its peers understand.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Protocol {
    /// The strategy's name, such as `range` or `cooperative-sticky`.
    pub name: String,
    /// The member's subscription, opaque to the broker.
    pub metadata: Bytes,
}

/// A member as it introduced itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberInfo {
    /// The static member's own name (KIP-345), if it has one.
    pub instance: Option<String>,
    /// When it came.
    pub since: Timestamp,
    /// Its `client.id`.
    pub client_id: String,
    /// The address it came from, as Kafka shows it: `/127.0.0.1`.
    pub client_host: String,
    /// How long the member may be silent.
    pub session_timeout: Duration,
    /// How long a rebalance waits for the member to rejoin.
    pub rebalance_timeout: Duration,
    /// Its assignment strategies, preferred first.
    pub protocols: Vec<Protocol>,
}

impl MemberInfo {
    /// The stored form, without an assignment. `topics` and `pattern` fill the fields that Kafka 0.8's tools read.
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
            protocols: self.protocols.into_iter().map(|one| (one.name, Text(one.metadata))).collect(),
            assignment: Bytes::new(),
            reconciling: None,
        }
    }

    pub(super) fn from_record(record: MemberRecord) -> Self {
        let protocols =
            record.protocols.into_iter().map(|(name, Text(metadata))| Protocol { name, metadata });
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

/// A JoinGroup request.
#[derive(Clone, Debug)]
pub struct Join {
    /// The member's id; `None` for one that has none yet.
    pub member: Option<MemberId>,
    /// An id to give it if it has none: randomness is the shell's.
    pub fresh: MemberId,
    /// Its registration.
    pub info: MemberInfo,
    /// `consumer` for consumers, `connect` for Connect.
    pub protocol_type: String,
    /// Whether a new member must come again with the id that it is given (KIP-394).
    pub must_return: bool,
    /// Whether the client understands that a returning leader need not assign again (KIP-814).
    pub may_skip_assignment: bool,
}

/// A SyncGroup request.
#[derive(Clone, Debug)]
pub struct Sync {
    /// The sender.
    pub caller: Caller,
    /// The protocol type and name that the member believes in, where its version says so (KIP-559).
    pub protocol: (Option<String>, Option<String>),
    /// The leader's assignments; empty from everybody else.
    pub assignments: Vec<(MemberId, Bytes)>,
}

/// How a member names itself in every request after the first.
#[derive(Clone, Debug)]
pub struct Caller {
    /// Its id.
    pub member: MemberId,
    /// Its static name, if it has one.
    pub instance: Option<String>,
    /// The generation that it believes in.
    pub generation: Generation,
}

/// A member that leaves: by id, or a static one by its name alone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leaver {
    /// Its id; empty where only the name is known.
    pub member: String,
    /// Its static name.
    pub instance: Option<String>,
}

impl Leaver {
    /// The id of the member that is meant, given the group's static members.
    pub(super) fn resolve(&self, statics: &BTreeMap<String, MemberId>) -> Result<MemberId, ErrorCode> {
        let Some(instance) = &self.instance else { return Ok(MemberId::new(self.member.as_str())) };
        match statics.get(instance) {
            None => Err(ErrorCode::UNKNOWN_MEMBER_ID),
            Some(id) if self.member.is_empty() || id.as_str() == self.member => Ok(id.clone()),
            Some(_) => Err(ErrorCode::FENCED_INSTANCE_ID),
        }
    }
}

/// An input of a group's machine.
#[derive(Clone, Debug)]
pub enum Event {
    /// A member wants in, or comes again for a rebalance.
    Join(Join, Waiting),
    /// A member wants its assignment.
    Sync(Sync, Waiting),
    /// A member is alive.
    Heartbeat(Caller, Waiting),
    /// Members go.
    Leave(Vec<Leaver>, Waiting),
    /// A member of a consumer group says what it has (KIP-848).
    ConsumerHeartbeat(ConsumerHeartbeat, Waiting),
    /// Topics were made, deleted or enlarged.
    Topics(Arc<Topics>),
    /// Time has passed.
    Tick,
}

/// An effect for the shell to perform, in order.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Keep this in the registry before anything after it.
    Persist(Change),
    /// Answer a request.
    Reply(Waiting, Reply),
}

/// The answers.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    /// To JoinGroup.
    Joined(Joined),
    /// To JoinGroup, a refusal with the id that the member should use.
    NotJoined(ErrorCode, Option<MemberId>),
    /// To SyncGroup: protocol type, protocol name, assignment.
    Synced(String, String, Bytes),
    /// To SyncGroup, a refusal.
    NotSynced(ErrorCode),
    /// To Heartbeat.
    Heartbeat(ErrorCode),
    /// To LeaveGroup, one code for each leaver.
    Left(Vec<(Leaver, ErrorCode)>),
    /// To ConsumerGroupHeartbeat.
    ConsumerHeartbeat(Result<HeartbeatReply, Refusal>),
}

/// A completed join.
#[derive(Clone, Debug, PartialEq)]
pub struct Joined {
    /// The new generation.
    pub generation: Generation,
    /// The recipient.
    pub member: MemberId,
    /// The member that assigns.
    pub leader: MemberId,
    /// The group's protocol type.
    pub protocol_type: String,
    /// The strategy that all share.
    pub protocol: String,
    /// For the leader: everybody's id, static name and metadata.
    pub members: Vec<(MemberId, Option<String>, Bytes)>,
    /// Whether the leader should leave the assignments as they are.
    pub skip_assignment: bool,
}

/// Says which topics a member may describe.
#[derive(Clone)]
pub struct TopicFilter(pub Arc<dyn Fn(&TopicName) -> bool + Send + std::marker::Sync>);

impl std::fmt::Debug for TopicFilter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("TopicFilter")
    }
}

/// A ConsumerGroupHeartbeat request.
#[derive(Clone, Debug)]
pub struct ConsumerHeartbeat {
    /// The member's id.
    pub member: MemberId,
    /// The epoch that it believes in, or that it joins or leaves with.
    pub epoch: i32,
    /// Its static name.
    pub instance: Option<String>,
    /// Its rack, where it says so.
    pub rack: Option<String>,
    /// How long it may take to give partitions up, where it says so.
    pub rebalance_timeout: Option<Duration>,
    /// Topics by name, where it says so.
    pub names: Option<BTreeSet<TopicName>>,
    /// Topics by pattern, where it says so; empty to take the pattern back.
    pub regex: Option<String>,
    /// The topics that its pattern may match, if not all.
    pub authorized: Option<TopicFilter>,
    /// The assignor that it would like, where it says so.
    pub assignor: Option<String>,
    /// The partitions that it owns, if it lists them.
    pub owned: Option<Held>,
    /// Its `client.id`.
    pub client_id: String,
    /// The address that it comes from.
    pub client_host: String,
    /// When it comes.
    pub at: Timestamp,
}

impl ConsumerHeartbeat {
    /// Whether it says everything that there is to say, and wants to be told everything.
    pub(super) fn is_full(&self) -> bool {
        self.epoch == JOINING
            || (self.rebalance_timeout.is_some()
                && self.owned.is_some()
                && (self.names.is_some() || self.regex.is_some()))
    }
}

/// The answer to a heartbeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeartbeatReply {
    /// The recipient.
    pub member: MemberId,
    /// The epoch that it is in now.
    pub epoch: i32,
    /// How long until it should come again.
    pub interval: Duration,
    /// Its assignment, if that changed or was asked for.
    pub assignment: Option<Held>,
}

/// A refusal with a sentence.
pub type Refusal = (ErrorCode, String);

/// The refusal of a member that the group doesn't have.
pub(super) fn unknown(member: &MemberId) -> Refusal {
    (ErrorCode::UNKNOWN_MEMBER_ID, format!("Member {member} is not in the group."))
}
