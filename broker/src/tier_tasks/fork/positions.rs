//! What the groups' committed offsets and share partitions in a snapshot become in an undeleted topic, which
//! has the name of the deleted topic and a new id. Pure.

use std::collections::BTreeMap;

use loggos_protocol::ids::{
    GroupId, LeaderEpoch, Offset, PartitionId, Timestamp, TopicId, TopicName, TopicPartition,
};
use loggos_protocol::registry::group::OffsetRecord;
use loggos_protocol::registry::path;
use loggos_protocol::registry::record::Record;
use loggos_share::{NewerState, RestoredShares};
use loggos_tier::decisions::Decisions;
use loggos_tier::snapshot::Nodes;

/// A topic that returns under its own name.
pub(super) struct UndeletedTopic<'a> {
    pub name: &'a TopicName,
    pub old_id: TopicId,
    pub new_id: TopicId,
    pub ends: BTreeMap<TopicPartition, Offset>,
}

/// The registry nodes that give one group its positions in the topic.
#[derive(Debug, Default)]
pub(super) struct GroupPositions {
    pub is_share_group: bool,
    /// A parent precedes its children. A node without data only has to exist.
    pub nodes: Nodes,
}

/// Keeps only the nodes that hold some group's position in this topic.
pub(super) fn retain_positions(nodes: &mut Nodes, name: &TopicName, id: TopicId) {
    nodes.retain(|path, _| match path.split('/').collect::<Vec<_>>()[..] {
        ["", "consumers", _, "offsets", topic, _] => topic == name.as_str(),
        ["", "consumers", _, "shares", topic, ..] => path::share_topic_of(topic) == Some(id),
        _ => false,
    });
}

impl UndeletedTopic<'_> {
    /// Each group's positions, none beyond its partition's end. `nodes` are what [`retain_positions`] has
    /// left of a snapshot, and `decisions` the snapshot's transactions. The offsets' retention counts from
    /// `now`.
    pub(super) fn positions(
        &self,
        nodes: &Nodes,
        decisions: &Decisions,
        now: Timestamp,
    ) -> Result<BTreeMap<GroupId, GroupPositions>, NewerState> {
        let mut groups = BTreeMap::<GroupId, GroupPositions>::new();
        for (path, data) in nodes {
            let ["", "consumers", group, "offsets", _, partition] = path.split('/').collect::<Vec<_>>()[..]
            else {
                continue;
            };
            let Some(group) = path::group_of(group) else { continue };
            let Some(record) = self.offset(partition, data, decisions, now) else { continue };

            let parents = [path::offsets(&group), path::topic_offsets(&group, self.name)];
            let positions = groups.entry(group).or_default();
            positions.nodes.extend(parents.map(|parent| (parent, Vec::new())));
            positions.nodes.insert(path.clone(), record.to_bytes());
        }

        let (shares, _) = RestoredShares::new(nodes, &BTreeMap::from([(self.old_id, self.name)]))?;
        let (share_nodes, _) = shares.nodes(&self.ends);
        for (path, data) in share_nodes {
            let Some(group) = path.split('/').nth(2).and_then(path::group_of) else { continue };
            let parent = path::shares(&group);
            let path =
                path.replacen(&format!("{parent}/{}", self.old_id), &format!("{parent}/{}", self.new_id), 1);

            let positions = groups.entry(group).or_default();
            positions.is_share_group = true;
            positions.nodes.insert(parent, Vec::new());
            positions.nodes.insert(path, data);
        }
        Ok(groups)
    }

    fn offset(
        &self,
        partition: &str,
        data: &[u8],
        decisions: &Decisions,
        now: Timestamp,
    ) -> Option<OffsetRecord> {
        let partition = TopicPartition::new(self.name.clone(), PartitionId::new(partition.parse().ok()?));
        let end = *self.ends.get(&partition)?;
        let old = decisions.offset(OffsetRecord::read(data)?).filter(|old| old.is_of(self.old_id))?;

        // A consumer would take the epoch of a record that the snapshot lacks for a truncation.
        let position = (old.offset.min(end), LeaderEpoch::NONE);
        Some(OffsetRecord::new(self.new_id, position, old.metadata, now))
    }
}

#[cfg(test)]
mod tests {
    use loggos_share::Stored;
    use loggos_tier::snapshot::Snapshot;

    use super::*;

    #[test]
    fn positions_get_the_new_id_and_end_with_their_partition() {
        let (name, other) = (TopicName::new("t"), TopicName::new("other"));
        let [old_id, new_id, earlier_id] = [1, 2, 3].map(|byte| TopicId::from_bytes([byte; 16]));
        let [ahead, behind, stale, queue] = ["ahead", "behind", "stale", "queue"].map(GroupId::new);
        let zero = PartitionId::new(0);
        let record = |id, offset| {
            OffsetRecord::new(id, (Offset::new(offset), LeaderEpoch::NONE), "note".into(), Timestamp::new(7))
        };
        let share = |id| path::share_partition(&queue, &path::share_topic_name(id, 1), zero);
        let start = |offset| Stored::starting_at(Offset::new(offset)).encode();

        let mut nodes = Nodes::from([
            (path::offset(&ahead, &name, zero), record(old_id, 9).to_bytes()),
            (path::offset(&behind, &name, zero), record(old_id, 2).to_bytes()),
            (path::offset(&behind, &other, zero), record(TopicId::NONE, 2).to_bytes()),
            (path::offset(&stale, &name, zero), record(earlier_id, 2).to_bytes()),
            (share(old_id), start(9)),
            (share(earlier_id), start(1)),
        ]);
        retain_positions(&mut nodes, &name, old_id);

        let ends = BTreeMap::from([(TopicPartition::new(name.clone(), zero), Offset::new(5))]);
        let decisions = Decisions::of(&Snapshot::default(), &Nodes::new()).expect("no transactions");
        let topic = UndeletedTopic { name: &name, old_id, new_id, ends };
        let groups = topic.positions(&nodes, &decisions, Timestamp::new(7)).expect("known formats");

        let written = groups.values().flat_map(|group| group.nodes.clone());
        let expected = [
            (path::offset(&ahead, &name, zero), record(new_id, 5).to_bytes()),
            (path::offset(&behind, &name, zero), record(new_id, 2).to_bytes()),
            (share(new_id), start(5)),
        ];
        assert_eq!(Vec::from_iter(written.filter(|(_, data)| !data.is_empty())), expected);
        assert!(groups[&queue].is_share_group && !groups[&ahead].is_share_group);
    }
}
