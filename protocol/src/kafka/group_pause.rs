//! Pausing a group (decision 0085): its status inside DescribeGroups, and the mark of a reset inside
//! OffsetCommit. Other brokers ignore both.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::PrivateTag;
use crate::acl::Resource;
use crate::batch::Compression;
use crate::ids::{Timestamp, TopicName, TopicPartition, TransactionalId};
use crate::tiering::Tagged;

/// The group config that pauses a group until a time, in milliseconds since 1970.
pub const CONFIG: &str = "loggos.group.paused.until";

/// Empty in a DescribeGroups request. Each group of the response then carries its [`GroupPause`] in it. In an
/// OffsetCommit request it carries a [`Reset`].
pub const TAG: i32 = PrivateTag::GroupPause as i32;

/// Whether a group is paused, as its coordinator sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct GroupPause {
    /// The coordinator's clock, by which a pause ends.
    pub now: Timestamp,
    /// The end of the pause that is in force, which need not be complete yet.
    pub until: Option<Timestamp>,
    /// Whether no member owns a partition and no transaction has pending offsets. Only resets are accepted
    /// then.
    pub is_complete: bool,
    /// The first hundred members that the pause waits for.
    pub members: Vec<PauseHolder>,
    /// The first hundred open transactions that it waits for, as far as the client may describe them.
    pub transactions: Vec<TransactionalId>,
    /// Why the group can't be paused, as a clause.
    pub obstacle: Option<String>,
    /// Whether a connected client that is no member has lately committed for the group.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_standalone_consumer: bool,
    /// Whether the group has no committed offset at all, not even in a topic that is hidden from the client.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_no_commit: bool,
    /// The subscribed topics in which some partition has no committed offset.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub uncommitted_topics: Vec<TopicName>,
    /// Whether `uncommitted_topics` leaves out a topic that the client may not describe.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_hidden_uncommitted: bool,
    /// The topics that the members subscribe to.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub topics: Vec<TopicName>,
    /// Their partitions that were reset under a pause, and whose new offset no owner has fetched.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unfetched: Vec<TopicPartition>,
}

impl GroupPause {
    /// The end of a pause that lasts until the group is resumed.
    pub const FOREVER: Timestamp = Timestamp::new(i64::MAX);

    /// Leaves out the transactions and the topics that a client may not describe.
    pub fn restrict(&mut self, may_describe: impl Fn(Resource<'_>) -> bool) {
        self.transactions.retain(|id| may_describe(Resource::transactional_id(id.as_str())));
        self.topics.retain(|topic| may_describe(Resource::topic(topic.as_str())));
        self.unfetched.retain(|id| may_describe(Resource::topic(id.topic.as_str())));

        let uncommitted = self.uncommitted_topics.len();
        self.uncommitted_topics.retain(|topic| may_describe(Resource::topic(topic.as_str())));
        self.has_hidden_uncommitted |= self.uncommitted_topics.len() < uncommitted;
    }
}

impl Tagged for GroupPause {
    const CODEC: Compression = Compression::None;
}

/// A member that has not given up its partitions yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct PauseHolder {
    /// The member id.
    pub member: String,
    /// The `group.instance.id` of a static member.
    pub instance: Option<String>,
    /// The member's client id.
    pub client_id: String,
    /// The host that the member connects from.
    pub host: String,
}

/// Marks a commit as a reset. Without the mark it looks like the commit of a consumer that was removed from
/// its group, which some clients send without a generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reset {
    /// The end of the pause under which the reset was planned; `None` for a group without members.
    pub pause: Option<Timestamp>,
}

impl Reset {
    /// Marks offsets that are stored only where the group has none, or a lower one. A running group accepts
    /// them too. No pause has this end.
    pub const AT_LEAST: Self = Self { pause: Some(Timestamp::new(-1)) };

    /// The value of the tagged field: an int64, or nothing without a pause.
    pub fn to_bytes(self) -> Bytes {
        self.pause.map(|until| Bytes::copy_from_slice(&until.raw().to_be_bytes())).unwrap_or_default()
    }

    /// Reads the tagged field.
    pub fn from_bytes(bytes: &[u8]) -> Self {
        Self { pause: bytes.first_chunk().map(|until| Timestamp::new(i64::from_be_bytes(*until))) }
    }
}
