//! What the states of share groups in a backup snapshot become in a restored or undeleted topic.

use std::collections::BTreeMap;

use loggos_protocol::ids::{LeaderEpoch, Offset, PartitionId, TopicId, TopicName, TopicPartition};
use loggos_protocol::registry::path;

use crate::{Stored, StoredError};

/// The values of registry nodes, by their paths.
type Nodes = BTreeMap<String, Vec<u8>>;

/// The path of a share state that this version can't read.
#[derive(Debug, thiserror::Error)]
#[error("the snapshot's node {0} was written by a newer version")]
pub struct NewerState(pub String);

/// The share partitions that a snapshot has in some topics.
#[derive(Default)]
pub struct RestoredShares {
    /// The topics' nodes, and the partitions whose start is not resolved yet.
    unchanged: Nodes,
    /// By path: the group, the partition and its state.
    states: BTreeMap<String, (String, TopicPartition, Stored)>,
}

impl RestoredShares {
    /// The share partitions of `topics`, and the names of those whose state is corrupt.
    pub fn new(
        nodes: &Nodes,
        topics: &BTreeMap<TopicId, &TopicName>,
    ) -> Result<(Self, Vec<String>), NewerState> {
        let mut shares = Self::default();
        let mut unreadable = Vec::new();
        for (path, data) in nodes {
            let segments: Vec<&str> = path.split('/').collect();
            let ["", "consumers", group, "shares", topic, ref rest @ ..] = segments[..] else { continue };
            let Some(topic) = path::share_topic_of(topic).and_then(|id| topics.get(&id)) else { continue };
            if rest.is_empty() || data.is_empty() {
                shares.unchanged.insert(path.clone(), data.clone());
                continue;
            }

            let [index] = rest else { continue };
            let Some(group) = path::group_of(group) else { continue };
            let Ok(index) = index.parse() else { continue };
            let partition = TopicPartition::new((*topic).clone(), PartitionId::new(index));

            let base = nodes.get(&path::share_base(path)).map(Vec::as_slice);
            let stored = match Stored::decode(data, base) {
                Err(StoredError::Format(_)) => return Err(NewerState(path.clone())),
                // A base that was written between the two reads is a complete state of its own.
                Err(_) => Stored::decode(base.unwrap_or_default(), None),
                stored => stored,
            };
            // Without its state the group starts over, which repeats records and skips none.
            let stored = stored.ok().flatten().unwrap_or_else(|| {
                unreadable.push(format!("{group} in {partition}"));
                Stored::starting_at(Offset::ZERO)
            });
            shares.states.insert(path.clone(), (group.to_string(), partition, stored));
        }
        Ok((shares, unreadable))
    }

    /// The nodes, none beyond its partition's end, and a note on each that was.
    pub fn nodes(&self, ends: &BTreeMap<TopicPartition, Offset>) -> (Nodes, Vec<String>) {
        let mut nodes = self.unchanged.clone();
        let mut lowered = Vec::new();
        for (path, (group, partition, stored)) in &self.states {
            let end = ends.get(partition).copied().unwrap_or_default();
            // The former leaders' epochs must neither fence a new leader nor look like a truncation.
            let leader_epoch = LeaderEpoch::NONE;
            let end_epoch = LeaderEpoch::NONE;
            // A pending batch of dead letters has a producer id and sequence of a former leader, so it is not
            // repeated as it is.
            let mut stored = Stored { leader_epoch, end_epoch, pending: None, ..stored.clone() };
            if stored.end > end {
                lowered.push(format!("{group} in {partition} from {} to {end}", stored.end));
                stored.truncate(end);
            }
            nodes.insert(path.clone(), stored.encode());
        }
        (nodes, lowered)
    }
}

#[cfg(test)]
mod tests {
    use loggos_protocol::ids::GroupId;

    use super::*;
    use crate::{AT_ONCE, Next, OpenRun};

    #[test]
    fn a_state_ends_with_its_log_and_an_unreadable_one_loses_no_record() {
        let group = GroupId::new("g");
        let name = TopicName::new("t");
        let id = TopicId::from_bytes([7; 16]);
        let [topic, deleted] = [id, TopicId::from_bytes([8; 16])].map(|id| path::share_topic_name(id, 1));
        let node = |topic: &str, partition| path::share_partition(&group, topic, PartitionId::new(partition));
        let run = |offsets| OpenRun { offsets, count: 2, next: Next::Deliver { due: AT_ONCE } };
        let old = Stored {
            leader_epoch: LeaderEpoch::new(9),
            end_epoch: LeaderEpoch::new(9),
            runs: vec![run(Offset::new(3)..Offset::new(8))],
            ..Stored::starting_at(Offset::new(20))
        };
        let nodes = Nodes::from([
            (path::share_topic(&group, &topic), b"{}".to_vec()),
            (node(&topic, 0), old.encode()),
            (node(&topic, 1), Vec::new()),
            (node(&topic, 2), vec![0xff]),
            (node(&deleted, 0), old.encode()),
        ]);
        let topics = BTreeMap::from([(id, &name)]);
        let newer = RestoredShares::new(&Nodes::from([(node(&topic, 0), vec![2])]), &topics);
        assert!(matches!(newer, Err(NewerState(_))));
        let (shares, unreadable) = RestoredShares::new(&nodes, &topics).expect("known formats");
        assert_eq!(unreadable, ["g in t-2"]);
        let (restored, lowered) =
            shares.nodes(&[(TopicPartition::new("t", PartitionId::new(0)), Offset::new(5))].into());
        assert_eq!((restored.len(), lowered), (4, vec!["g in t-0 from 20 to 5".to_owned()]));
        let states = [0, 1, 2].map(|partition| Stored::decode(&restored[&node(&topic, partition)], None));
        let cut =
            Stored { runs: vec![run(Offset::new(3)..Offset::new(5))], ..Stored::starting_at(Offset::new(5)) };
        assert_eq!(states, [Ok(Some(cut)), Ok(None), Ok(Some(Stored::starting_at(Offset::ZERO)))]);
    }
}
