//! The tombstone of an expired share group: one registry node with the group's start offsets. Without it,
//! members that return would skip the records that have arrived since.

use std::collections::BTreeMap;

use loggos_protocol::ids::{LeaderEpoch, Offset, PartitionId, TopicId, TopicName};
use loggos_protocol::registry::path;
use loggos_protocol::registry::record::Record;
use loggos_registry::{GroupSession, RegistryError};
use loggos_share::Stored;
use serde::{Deserialize, Serialize};

use super::nodes::NewNodes;
use crate::group::assignor::{AssignableTopics, TopicIdPartition};

/// How many znodes of expired share groups are read concurrently.
const READS: usize = 128;

/// The start offsets that an expired share group leaves in the registry.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ShareGroupTombstone {
    version: i32,
    topics: BTreeMap<TopicName, TopicStarts>,
}

#[derive(Debug, Serialize, Deserialize)]
struct TopicStarts {
    id: String,
    /// For each partition, the start offset and the leader epoch of the record before it; `None` if the group
    /// never fetched from the partition.
    starts: Vec<Option<(Offset, LeaderEpoch)>>,
}

impl Record for ShareGroupTombstone {
    const WHAT: &'static str = "an expired share group";
}

impl ShareGroupTombstone {
    /// Collects the start offsets that an expiring share group leaves behind, from the share partitions'
    /// `states` in the topics `names`. Returns `None` if the group has no start offset worth keeping.
    pub(super) fn new(
        names: Vec<TopicName>,
        states: &BTreeMap<TopicIdPartition, Stored>,
        topics: &AssignableTopics,
    ) -> Option<Self> {
        assert!(states.values().all(|state| state.runs.is_empty()), "a group with open records stays");
        // A group that used a since deleted topic needs a tombstone too, even without other state. If the
        // topic is recreated, the group must start at offset 0 in it.
        let has_start = !states.is_empty() || names.iter().any(|name| topics.id(name).is_none());
        if !has_start {
            return None;
        }

        let all = names.into_iter().map(|name| {
            let id = topics.id(&name).unwrap_or(TopicId::NONE);
            let start =
                |index| states.get(&(id, PartitionId::new(index))).map(|state| (state.end, state.end_epoch));
            (
                name,
                TopicStarts { id: id.to_string(), starts: (0..topics.partitions(id)).map(start).collect() },
            )
        });
        Some(Self { version: 1, topics: all.collect() })
    }

    /// The share partition znodes, with their values, that restore the expired group. In a partition that was
    /// added since, or whose topic was recreated, the group starts at offset 0.
    pub(super) fn nodes(&self, topics: &AssignableTopics) -> NewNodes {
        let mut nodes = NewNodes::new();
        for (id, known) in self.topics.iter().filter_map(|(name, known)| Some((topics.id(name)?, known))) {
            let is_same = known.id == id.to_string();
            for index in 0..topics.partitions(id) {
                let start = if is_same { known.starts.get(index as usize) } else { None };
                let value = match start {
                    Some(&Some((end, end_epoch))) => {
                        Stored { end_epoch, ..Stored::starting_at(end) }.encode()
                    }
                    // The group never fetched from this partition. An empty value leaves the start offset to
                    // `share.auto.offset.reset`.
                    Some(None) => Vec::new(),
                    None => Stored::starting_at(Offset::ZERO).encode(),
                };
                nodes.insert((id, PartitionId::new(index)), value);
            }
        }
        nodes
    }
}

/// Deletes all but the newest `limit` tombstones, which are the znodes with expired share groups' start
/// offsets.
pub(super) async fn prune(session: &dyn GroupSession, limit: usize) -> Result<(), RegistryError> {
    let names = session.children(path::EXPIRED_SHARE_GROUPS).await?;
    if names.len() <= limit {
        return Ok(());
    }

    let groups = Vec::from_iter(names.iter().filter_map(|name| path::group_of(name)));
    let mut by_age = Vec::new();
    for chunk in groups.chunks(READS) {
        let paths = Vec::from_iter(chunk.iter().map(path::expired_share_group));
        let nodes = futures::future::try_join_all(paths.iter().map(|path| session.get(path))).await?;
        by_age.extend(nodes.into_iter().zip(chunk).filter_map(|(node, group)| Some((node?.created, group))));
    }

    by_age.sort_unstable();
    by_age.truncate(by_age.len().saturating_sub(limit));
    for (_, group) in by_age {
        tracing::warn!(%group, limit, "forgetting the start offsets of the oldest expired share group; it would return as a new group");
        session.delete(&path::expired_share_group(group)).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_resumes_where_it_was_and_at_zero_in_newer_partitions() {
        let name = TopicName::new("jobs");
        let [old, new] = [1, 2].map(|byte| TopicId::from_bytes([byte; 16]));
        let topics = |id, partitions| AssignableTopics::new(std::iter::once((name.clone(), id, partitions)));
        let state = Stored { end_epoch: LeaderEpoch::new(3), ..Stored::starting_at(Offset::new(7)) };
        let states = BTreeMap::from([((old, PartitionId::new(0)), state.clone())]);
        let tombstone =
            ShareGroupTombstone::new(vec![name.clone()], &states, &topics(old, 2)).expect("it has a start");
        let tombstone = ShareGroupTombstone::from_bytes(&tombstone.to_bytes()).expect("its own bytes");
        let values = |id, partitions| Vec::from_iter(tombstone.nodes(&topics(id, partitions)).into_values());
        let at_zero = || Stored::starting_at(Offset::ZERO).encode();
        assert_eq!(values(old, 3), [state.encode(), Vec::new(), at_zero()]);
        assert_eq!(values(new, 2), [at_zero(), at_zero()]);
        assert!(ShareGroupTombstone::new(vec![name.clone()], &BTreeMap::new(), &topics(old, 2)).is_none());
    }
}
