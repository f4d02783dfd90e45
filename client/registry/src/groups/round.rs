//! Writes the offset commits of many groups in one `multi`, each fenced by its group's node.

use std::collections::BTreeMap;

use loggos_boxed::boxed;
use loggos_protocol::ids::{GroupId, TopicName};
use loggos_protocol::registry::path;

use super::{GroupStore, Place};
use crate::{Op, RegistryError};

/// One offset of a round of commits.
#[derive(Clone, Debug)]
pub struct CommitPart {
    /// The group that commits.
    pub group: GroupId,
    /// The version that the group's node must have.
    pub version: i32,
    /// The topic partition.
    pub place: Place,
    /// The offset's stored value; `None` to delete it.
    pub data: Option<Vec<u8>>,
    /// Whether the offset has a node already.
    pub exists: bool,
    /// Whether the node of the offset's topic must be created first.
    pub first_of_topic: bool,
}

/// Why a round wrote nothing.
#[derive(Debug)]
pub enum RoundFailure {
    /// The group's node has another version.
    Fenced(GroupId),
    /// This part can't be written.
    Part(usize, RegistryError),
    /// The whole request failed.
    Whole(RegistryError),
}

impl GroupStore {
    /// Writes the commits of many groups atomically.
    ///
    /// # Errors
    /// The failure names the part that caused it.
    #[boxed]
    pub async fn commit_round(&self, parts: &[CommitPart]) -> Result<(), RoundFailure> {
        // All parts of a group must have the same version. While that holds, only the caller writes the
        // group's offsets, so their own versions need no check.
        let fences: BTreeMap<&GroupId, i32> = parts.iter().map(|part| (&part.group, part.version)).collect();
        let mut ops: Vec<Op> = fences
            .iter()
            .map(|(group, version)| Op::Check { path: path::group(group), version: *version })
            .collect();

        // The index of the part that each operation belongs to.
        let mut part_of = vec![0; ops.len()];
        for (at, part) in parts.iter().enumerate() {
            let (topic, partition) = &part.place;
            let path = path::offset(&part.group, topic, *partition);
            if part.first_of_topic && part.data.is_some() {
                ops.push(Op::create(path::topic_offsets(&part.group, topic), Vec::new()));
                part_of.push(at);
            }
            ops.push(match (&part.data, part.exists) {
                (Some(data), true) => Op::Set { path, data: data.clone(), version: None },
                (Some(data), false) => Op::create(path, data.clone()),
                (None, _) => Op::Delete { path, version: None },
            });
            part_of.push(at);
        }

        match self.session().multi(&ops).await {
            Ok(_) => Ok(()),
            Err(RegistryError::Refused { part, .. }) if part < fences.len() => {
                let group = fences.keys().nth(part).expect("one check for each group");
                Err(RoundFailure::Fenced((*group).clone()))
            }
            Err(RegistryError::Refused { part, source }) => match part_of.get(part) {
                Some(at) => Err(RoundFailure::Part(*at, *source)),
                None => Err(RoundFailure::Whole(*source)),
            },
            Err(error) => Err(RoundFailure::Whole(error)),
        }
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
