//! What keeps a topic from moving, and what stays behind. Pure.

use loggos_protocol::ids::{GroupId, Offset, TopicName, TopicPartition};
use loggos_protocol::printable::shell_word;

/// A reason not to open a topic. Source and target are meant in the direction of the copy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Finding {
    #[error("topic {0} is still being written")]
    Busy(TopicName),
    #[error("{0} has an open transaction from offset {1}; `loggos transaction list` shows its producer")]
    OpenTransaction(TopicPartition, Offset),
    #[error("group {0} has offsets in an open transaction")]
    PendingOffsets(GroupId),
    #[error("group {0} is still committing offsets")]
    Committing(GroupId),
    #[error("group {0} still has members; stop them, or pass --ignore-members if they have stopped")]
    HasMembers(GroupId),
    #[error("topic {0} can't be read: {1}")]
    Unreadable(TopicName, String),
    #[error("topic {0} is missing in {1}")]
    Missing(TopicName, &'static str),
    #[error("topic {topic} has {original} partitions and its copy {copy}, so keys would change partitions")]
    PartitionCount { topic: TopicName, original: usize, copy: usize },
    #[error("{partition} ends at {original}, and its copy at {copy}")]
    End { partition: TopicPartition, original: Offset, copy: Offset },
    #[error("the copy of topic {topic} lacks the config {name}={value}; set it, or pass --ignore-configs")]
    Config { topic: TopicName, name: String, value: String },
    #[error("the offsets of group {0} can't be copied while it has members in the other cluster")]
    GroupActive(GroupId),
    #[error("the copy of group {0} lacks offsets; check loggos.group.offsets.max")]
    OffsetsMissing(GroupId),
    /// `start` is the source's, unless no fetch has resolved that.
    #[error(
        "share group {group} would skip the waiting jobs of {partition}; set its start in the new \
         cluster with `{}`, or pass --ignore-share-group {group}",
        reset_command(.group, .partition, .start.as_ref())
    )]
    NoShareStart { group: GroupId, partition: TopicPartition, start: Option<Offset> },
    #[error(
        "share group {group} starts at {new} in the new cluster, after the jobs of {partition} that wait from \
         {old} on. If its workers have run those jobs there, pass --ignore-share-group {group}; otherwise stop \
         them, and run `{}` there",
        reset_command(.group, .partition, Some(.old))
    )]
    LateShareStart { group: GroupId, partition: TopicPartition, old: Offset, new: Offset },
    #[error("share group {0} can't be checked: {1}; --ignore-share-group {0} leaves it out")]
    UnreadableShareGroup(GroupId, String),
    #[error(
        "topic {0} was deleted and created again in the old cluster; delete its copy in the new one and repeat \
         this step, or leave it out with --exclude"
    )]
    Recreated(TopicName),
    #[error(
        "{0} has changed in the old cluster, and concerns promoted topics too; make that change in the new \
         cluster, or pass --skip acls"
    )]
    Ambiguous(String),
    #[error("{0} and its copy differ at offset {1}")]
    Differs(TopicPartition, Offset),
    #[error(
        "topic {0} has records in the new cluster and accepts writes there, but no promotion of it is stored; \
         delete it there, or leave it out with --exclude"
    )]
    Conflict(TopicName),
    #[error("topic {0} is on its way back; finish `loggos migrate reverse` first")]
    Returning(TopicName),
    #[error(
        "{partition} was written in the old cluster after its promotion; the new one lacks offsets {from} to {}",
        .end.plus(-1)
    )]
    Stranded { partition: TopicPartition, from: Offset, end: Offset },
    #[error("topic {0} was created in the old cluster meanwhile; repeat promote to move it too")]
    Late(TopicName),
    #[error("the new cluster would not create topic {0}: {1}")]
    NotCreatable(TopicName, String),
    #[error("{what} can't be copied: {error}; --skip {what} leaves them out")]
    Access { what: &'static str, error: String },
    #[error("{0}")]
    Mirror(String),
}

fn reset_command(group: &GroupId, partition: &TopicPartition, start: Option<&Offset>) -> String {
    let group = shell_word(group.as_str());
    let TopicPartition { topic, partition } = partition;
    let target = start.map_or_else(|| "--to-earliest".to_owned(), |start| format!("--to-offset {start}"));
    format!("loggos group reset-offsets {group} --share --topic {topic}:{partition} {target} --execute")
}

impl Finding {
    /// Whether waiting may end it.
    pub const fn is_transient(&self) -> bool {
        match self {
            Self::End { original, copy, .. } => copy.raw() < original.raw(),
            Self::Busy(_)
            | Self::OpenTransaction(..)
            | Self::PendingOffsets(_)
            | Self::Committing(_)
            | Self::HasMembers(_)
            | Self::Unreadable(..)
            | Self::Missing(..)
            | Self::GroupActive(_)
            | Self::OffsetsMissing(_) => true,
            _ => false,
        }
    }
}
