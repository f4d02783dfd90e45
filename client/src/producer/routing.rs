//! The partitions that records can be sent to, derived once for each change of the metadata.

use std::collections::BTreeMap;

use loggos_protocol::ids::{PartitionId, TopicId, TopicName};
use tokio::sync::watch;

use super::partitioner::{Sticky, of_key};
use crate::cluster::Cluster;
use crate::message::Message;
use crate::random::random;

#[derive(Debug)]
pub(super) struct Routing {
    cluster: Cluster,
    changes: watch::Receiver<()>,
    /// How many changes of the metadata were seen.
    generation: u64,
    topics: BTreeMap<TopicName, Partitions>,
}

/// A partition that the metadata had, with the id that its topic had then.
#[derive(Clone, Copy, Debug)]
pub struct Route {
    pub topic_id: TopicId,
    pub partition: PartitionId,
}

#[derive(Debug)]
pub(super) struct Partitions {
    generation: u64,
    topic_id: TopicId,
    pub count: i32,
    /// Partitions with a leader; all of them when none has one.
    available: Vec<PartitionId>,
    sticky: Sticky,
}

impl Routing {
    pub(super) fn new(cluster: Cluster) -> Self {
        Self { changes: cluster.changes(), cluster, generation: 0, topics: BTreeMap::new() }
    }

    /// Calls `choose` with the topic's partitions, if the topic is known.
    pub(super) fn with<T>(
        &mut self,
        topic: &TopicName,
        choose: impl FnOnce(&mut Partitions) -> Option<T>,
    ) -> Option<T> {
        // Marked as seen before `derive` reads the metadata, so a change in between is noticed next time.
        if self.changes.has_changed().unwrap_or(false) {
            self.changes.mark_unchanged();
            self.generation += 1;
        }

        match self.topics.get_mut(topic) {
            Some(partitions) if partitions.generation == self.generation => choose(partitions),
            _ => choose(self.derive(topic)?),
        }
    }

    fn derive(&mut self, topic: &TopicName) -> Option<&mut Partitions> {
        let metadata = self.cluster.known();
        let before = self.topics.remove(topic);
        let known = metadata.require_topic(topic).ok()?;
        let count = i32::try_from(known.partitions.len()).ok()?;

        let all = (0..count).map(PartitionId::new);
        let mut available: Vec<_> = all.clone().filter(|id| metadata.leader(topic, *id).is_some()).collect();
        if available.is_empty() {
            available = all.collect();
        }

        let first = available[(random() as usize).checked_rem(available.len())?];
        let sticky = before.map_or(Sticky::new(first), |before| before.sticky);
        let partitions =
            Partitions { generation: self.generation, topic_id: known.id, count, available, sticky };
        Some(self.topics.entry(topic.clone()).or_insert(partitions))
    }
}

impl Partitions {
    /// The partition of `message`; `None` if the `fixed` one doesn't exist.
    pub(super) fn choose(
        &mut self,
        fixed: Option<PartitionId>,
        message: &Message,
        batch_bytes: usize,
    ) -> Option<Route> {
        let partition = match (fixed, &message.key) {
            (Some(fixed), _) => (0..self.count).contains(&fixed.raw()).then_some(fixed)?,
            (None, Some(key)) => of_key(key, self.count),
            (None, None) => {
                let bytes = message.value.as_ref().map_or(0, bytes::Bytes::len);
                self.sticky.choose(&self.available, bytes.max(1), batch_bytes)
            }
        };
        Some(Route { topic_id: self.topic_id, partition })
    }
}
