//! Writes the offset commits of many groups in one `multi`, each fenced by its group's node.

use std::collections::BTreeMap;

use loggos_boxed::boxed;
use loggos_protocol::ids::{GroupId, TopicName};
use loggos_protocol::registry::path;

use super::{GroupStore, Place};
use crate::{Op, RegistryError};

/// What a round does with the node of one offset.
#[derive(Debug)]
pub enum OffsetWrite {
    /// Replaces the value of an offset that has a node.
    Set(Vec<u8>),
    /// Creates the offset's node.
    Create {
        /// The offset's stored value.
        data: Vec<u8>,
        /// Whether the node of the offset's topic must be created first.
        is_first_of_topic: bool,
    },
    /// Deletes the offset's node.
    Delete,
}

/// The offsets of one write to the registry. They are its *parts*, and are numbered in their order.
#[derive(Debug)]
pub struct CommitRound {
    /// The path of each group's node, and the version that the node must have.
    fences: BTreeMap<GroupId, (String, i32)>,
    writes: Vec<Op>,
    /// The indexes in `writes` that create a topic's node for the part that follows.
    topic_creations: Vec<usize>,
}

/// Why a round wrote nothing.
#[derive(Debug)]
pub enum RoundFailure {
    /// The group's node doesn't have this version.
    Fenced(GroupId, i32),
    /// This part can't be written.
    Part(usize, RegistryError),
    /// The whole request failed.
    Whole(RegistryError),
}

impl CommitRound {
    /// An empty round, with room for so many parts.
    pub fn with_capacity(parts: usize) -> Self {
        Self { fences: BTreeMap::new(), writes: Vec::with_capacity(parts), topic_creations: Vec::new() }
    }

    /// Adds a part. `version` is called for a group's first part, and gives the version that the group's node
    /// must have. While that holds, only the caller writes the group's offsets, so their own versions need no
    /// check.
    pub fn add(
        &mut self,
        group: &GroupId,
        version: impl FnOnce() -> i32,
        (topic, partition): &Place,
        write: OffsetWrite,
    ) {
        let (group_path, _) =
            self.fences.entry(group.clone()).or_insert_with(|| (path::group(group), version()));
        let path = path::offset_below(group_path, topic, *partition);

        let write = match write {
            OffsetWrite::Set(data) => Op::Set { path, data, version: None },
            OffsetWrite::Create { data, is_first_of_topic } => {
                if is_first_of_topic {
                    self.topic_creations.push(self.writes.len());
                    self.writes.push(Op::create(path::topic_offsets(group, topic), Vec::new()));
                }
                Op::create(path, data)
            }
            OffsetWrite::Delete => Op::Delete { path, version: None },
        };
        self.writes.push(write);
    }
}

impl GroupStore {
    /// Writes the commits of many groups atomically.
    ///
    /// # Errors
    /// The failure names the part that caused it.
    #[boxed]
    pub async fn commit_round(&self, round: CommitRound) -> Result<(), RoundFailure> {
        let CommitRound { mut fences, mut writes, topic_creations } = round;
        let mut ops = Vec::with_capacity(fences.len() + writes.len());
        for (path, version) in fences.values_mut() {
            ops.push(Op::Check { path: std::mem::take(path), version: *version });
        }
        ops.append(&mut writes);

        let (refused, source) = match self.session().multi(&ops).await {
            Ok(_) => return Ok(()),
            Err(RegistryError::Refused { part, source }) => (part, *source),
            Err(error) => return Err(RoundFailure::Whole(error)),
        };
        if let Some((group, (_, version))) = fences.iter().nth(refused) {
            return Err(RoundFailure::Fenced(group.clone(), *version));
        }
        if refused >= ops.len() {
            return Err(RoundFailure::Whole(source));
        }

        let write = refused - fences.len();
        let earlier_creations = topic_creations.partition_point(|creation| *creation < write);
        Err(RoundFailure::Part(write - earlier_creations, source))
    }

    /// Deletes a topic's node below a group's offsets, if it is empty.
    ///
    /// # Errors
    /// `NotEmpty`.
    #[boxed]
    pub async fn drop_offsets_topic(&self, group: &GroupId, topic: &TopicName) -> Result<(), RegistryError> {
        // This needs no fence: a node that has an offset below it can't be deleted.
        self.session().delete(&path::topic_offsets(group, topic)).await
    }
}
