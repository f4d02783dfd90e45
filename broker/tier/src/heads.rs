//! Heads in the registry, at `/tier/heads/<topic id>/<partition>`. Nobody watches them.

use loggos_boxed::boxed;
use loggos_config::planted::Bug;
use loggos_protocol::ids::{PartitionId, TopicId, TopicName};
use loggos_protocol::registry::path;
use loggos_protocol::registry::record::Record;
use loggos_registry::{Op, Registry, RegistryError};

use crate::Head;

/// The parent of all topics' heads.
pub const HEADS: &str = "/tier/heads";
/// The heads in one request.
pub const READ_BATCH: usize = 1000;

/// The value of a [topic's node](topic_path) once the topic was seen to exist without a part of its own.
pub const CREATED: &[u8] = b"created";
/// The value that an operator gives that node to give up the heads of a topic that has vanished.
pub const GIVEN_UP: &[u8] = b"deleted";

/// A head as it was read or written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoredHead {
    pub head: Head,
    /// The version of the head's node; `None` without a node.
    pub version: Option<i32>,
}

/// A leader's right to move a head.
#[derive(Clone, Debug)]
pub struct Leadership {
    pub topic: TopicName,
    pub topic_id: TopicId,
    pub partition: PartitionId,
    /// The version of the partition state that names this leader.
    pub state_version: i32,
}

impl Leadership {
    /// The condition of a commit that the partition state still names this leader.
    pub fn check(&self) -> Op {
        let version = if Bug::CommitsUnfenced.is_planted() { -1 } else { self.state_version };
        Op::Check { path: path::state(&self.topic, self.partition), version }
    }
}

pub fn topic_path(topic_id: TopicId) -> String {
    format!("{HEADS}/{topic_id}")
}

pub fn path(topic_id: TopicId, partition: PartitionId) -> String {
    format!("{HEADS}/{topic_id}/{partition}")
}

/// Reads heads, with every commit that was made before the call.
#[boxed]
pub async fn read(
    registry: &Registry,
    partitions: &[(TopicId, PartitionId)],
) -> Result<Vec<StoredHead>, RegistryError> {
    let session = registry.session();
    let connection = session.connection();
    let mut heads = Vec::with_capacity(partitions.len());
    session.sync().await?;

    for batch in partitions.chunks(READ_BATCH) {
        let paths: Vec<_> = batch.iter().map(|(topic_id, partition)| path(*topic_id, *partition)).collect();
        for node in session.get_many(&paths).await? {
            heads.push(match node {
                Some(node) => StoredHead { head: Head::from_bytes(&node.data)?, version: Some(node.version) },
                None => StoredHead::default(),
            });
        }
    }

    // A new session may be with a server that lags.
    if session.connection() == connection { Ok(heads) } else { Err(RegistryError::Lost) }
}

/// Replaces the head of `version`, if the topic exists and the partition state is unchanged. So a deposed
/// leader can leave only garbage.
///
/// # Errors
/// `Refused`. After a session error, only a read shows whether the head was replaced.
#[boxed]
pub async fn commit(
    registry: &Registry,
    leader: &Leadership,
    version: Option<i32>,
    head: Head,
) -> Result<StoredHead, RegistryError> {
    let path = path(leader.topic_id, leader.partition);
    let data = head.to_bytes();
    if version.is_none() {
        registry.session().create_path(&topic_path(leader.topic_id)).await?;
    }

    let ops = [
        Op::Check { path: path::identity(&leader.topic, leader.topic_id), version: -1 },
        leader.check(),
        if version.is_some() { Op::Set { path, data, version } } else { Op::create(path, data) },
    ];
    registry.session().multi(&ops).await?;
    Ok(StoredHead { head, version: Some(version.map_or(0, |version| version.wrapping_add(1))) })
}
