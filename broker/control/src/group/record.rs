//! How a group is stored in the registry (the cluster's metadata in ZooKeeper), so that another broker can
//! take over as its coordinator. The group's znode holds the `HeadRecord`: the group's state without its
//! members. Each member has a znode of its own, which Kafka 0.8's tools can read too.

use std::collections::BTreeMap;

use bytes::Bytes;
use loggos_protocol::ids::{Generation, MemberId, PartitionId, Timestamp};
use loggos_protocol::registry::group::{ConsumerRecord, RunBy};
use loggos_protocol::registry::record::Record;
use serde::{Deserialize, Serialize};

use super::usage_by_user::GroupCreator;

pub use loggos_protocol::kafka::group_names::GroupKind as Kind;

/// How far a group has got with an operator's pause, which takes all partitions from the members. The stage
/// is stored, so that the next group coordinator also keeps stale commits from undoing offset resets made
/// during the pause.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PauseStage {
    /// The group is not paused: members are assigned their partitions.
    #[default]
    Running,
    /// The group is paused, and members get empty assignments. They may still be giving up their partitions.
    Withholding,
    /// The group is paused, and all members have given up their partitions. Only classic groups store this
    /// stage. Other group types stay in `Withholding`, and check what their members own.
    Released,
    /// Only in a consumer group: the pause has ended, and some member still has its empty assignment.
    Resuming,
}

impl PauseStage {
    fn is_running(&self) -> bool {
        *self == Self::Running
    }
}

/// The value of a group's znode in the registry: the group's state without its members.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeadRecord {
    version: i32,
    run_by: RunBy,
    #[serde(default)]
    pub kind: Kind,
    /// The generation, or the group epoch.
    pub generation: Generation,
    /// Whether this generation has no assignments yet. If so, the members must rejoin when another
    /// coordinator loads the group.
    #[serde(default)]
    pub rebalancing: bool,
    /// The members' protocol type, such as `consumer` or `connect`.
    #[serde(default)]
    pub protocol_type: String,
    /// The chosen assignment strategy; none in an empty group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub protocol: Option<String>,
    /// The classic group's leader, which computed the assignments.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader: Option<MemberId>,
    /// When the group became empty, in milliseconds since 1970. The retention of its offsets counts from
    /// then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub empty_since: Option<Timestamp>,
    #[serde(default, skip_serializing_if = "PauseStage::is_running")]
    pub pause: PauseStage,
    /// When an operator's last pause of the group ended or will end, as far as a group coordinator has seen.
    /// No offset expires until a retention period after this time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pause_end: Option<Timestamp>,
    /// When the deletion of a topic last took all of the group's offsets, in a cluster that may undelete it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub offsets_purged: Option<Timestamp>,
    /// Whether a classic group's last assignments carry the assignor's user data besides the partitions.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_user_data: bool,
    /// The user who created the group. The broker's limits count the group's offsets and share partitions as
    /// this user's. A group coordinator of release 0.7.0 ignores this field, and drops it with its next
    /// write.
    #[serde(default, skip_serializing_if = "GroupCreator::is_unnamed")]
    pub creator: GroupCreator,
}

impl HeadRecord {
    pub fn new(kind: Kind, generation: Generation) -> Self {
        Self {
            version: 1,
            run_by: RunBy::Broker,
            kind,
            generation,
            rebalancing: false,
            protocol_type: String::new(),
            protocol: None,
            leader: None,
            empty_since: None,
            pause: PauseStage::Running,
            pause_end: None,
            offsets_purged: None,
            has_user_data: false,
            creator: GroupCreator::default(),
        }
    }
}

impl Record for HeadRecord {
    const WHAT: &'static str = "a broker-run group";
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct MemberRecord {
    /// The fields of Kafka 0.8's ZooKeeper consumer registration, such as the subscription, which old tools
    /// read.
    #[serde(flatten)]
    pub consumer: ConsumerRecord,
    pub id: MemberId,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instance: Option<String>,
    /// The member's `client.id`.
    pub client_id: String,
    pub client_host: String,
    pub session_timeout_ms: u64,
    pub rebalance_timeout_ms: u64,
    /// Strategies and subscriptions of the classic protocol, as base64.
    #[serde(default)]
    pub protocols: Vec<(String, Base64Bytes)>,
    /// The member's assignment in the classic protocol, as base64.
    #[serde(default, with = "text_bytes")]
    pub assignment: Bytes,
    /// The member's epochs and assignments, in a consumer group (KIP-848) or a share group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reconciling: Option<ConsumerPart>,
    /// The member's tasks in a streams group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub streams: Option<super::streams::record::StreamsPart>,
}

impl Record for MemberRecord {
    const WHAT: &'static str = "a member of a broker-run group";
}

/// Partitions by topic id.
pub(crate) type StoredPartitions = BTreeMap<String, Vec<PartitionId>>;

/// The stored fields of a member of a consumer group (KIP-848) or share group, which a classic group's
/// members lack.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ConsumerPart {
    pub(super) epoch: i32,
    pub(super) previous_epoch: i32,
    /// Whether the member speaks the classic protocol.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) classic: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) rack: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) regex: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) assignor: Option<String>,
    #[serde(default)]
    pub(super) assigned: StoredPartitions,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) revoking: StoredPartitions,
    /// The member's target assignment in the group's epoch.
    #[serde(default)]
    pub(super) target: StoredPartitions,
}

/// Bytes that are base64 in JSON.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Base64Bytes(#[serde(with = "text_bytes")] pub Bytes);

/// A change of a group's records in the registry. It must be durable before the state machine's later
/// actions, such as responses, are performed.
#[derive(Clone, Debug, PartialEq)]
pub struct GroupRecordChange {
    pub head: HeadRecord,
    /// Members that changed; `None` for those that were removed.
    pub members: BTreeMap<MemberId, Option<MemberRecord>>,
}

pub const CONSUMER: &str = "consumer";

mod text_bytes {
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD;
    use bytes::Bytes;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(bytes: &Bytes, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&STANDARD.encode(bytes))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
        let text = String::deserialize(deserializer)?;
        STANDARD.decode(text).map(Bytes::from).map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_creator_is_one_optional_field() {
        let mut head = HeadRecord::new(Kind::Classic, Generation::new(1));
        let without = String::from_utf8(head.to_bytes()).unwrap();
        assert_eq!(HeadRecord::from_bytes(without.as_bytes()).unwrap(), head);

        head.creator = GroupCreator::from(Some("shop".to_owned()));
        let with = String::from_utf8(head.to_bytes()).unwrap();
        assert_eq!(with.replace(r#","creator":"shop""#, ""), without);
        assert_eq!(HeadRecord::from_bytes(with.as_bytes()).unwrap(), head);
    }
}
