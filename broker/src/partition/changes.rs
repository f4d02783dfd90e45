//! Tracks which partitions a new metadata view changes, so that unchanged partitions cost nothing.
//!
//! `table` compares two views with `changed_topics`, and passes the result to the [`PartitionSubscription`]s
//! of `replica_fetcher` and `isr`.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use loggos_protocol::ids::{PartitionId, TopicId};
use parking_lot::Mutex;

use super::Partition;
use crate::metadata::{ClusterView, PartitionView, TopicView};

/// Replicas of this broker, by topic id and partition.
pub type ReplicaMap = BTreeMap<(TopicId, PartitionId), Arc<Partition>>;

/// Adds partitions to a set, replacing any earlier replica of the same partition.
pub(super) fn add(set: &mut ReplicaMap, partitions: impl IntoIterator<Item = Arc<Partition>>) {
    set.extend(partitions.into_iter().map(|partition| ((partition.topic_id(), partition.id()), partition)));
}

/// A topic, with the partitions that are new or whose state, assignment or config has changed.
pub(crate) struct ChangedTopic<'a> {
    pub topic: &'a TopicView,
    pub partitions: Vec<(&'a PartitionId, &'a PartitionView)>,
}

impl<'a> ChangedTopic<'a> {
    pub fn whole(topic: &'a Arc<TopicView>) -> Self {
        Self { topic, partitions: topic.partitions.iter().collect() }
    }
}

/// The topics and partitions of `view` that are missing or different in `other`.
pub(super) fn changed_topics<'a>(other: &'a ClusterView, view: &'a ClusterView) -> Vec<ChangedTopic<'a>> {
    let changed = view.topic_changes(other).filter_map(|change| match (change.before, change.after?) {
        (Some(known), topic) if has_same_settings(known, topic) => {
            Some(ChangedTopic { topic, partitions: topic.partitions_unlike(known) })
        }
        (_, topic) => Some(ChangedTopic::whole(topic)),
    });
    changed.collect()
}

/// Whether two views of a topic agree on the settings that apply to all partitions.
fn has_same_settings(known: &TopicView, topic: &TopicView) -> bool {
    known.id == topic.id
        && known.configs == topic.configs
        && known.placement.throttle == topic.placement.throttle
}

/// Collects the partitions that are created, changed or closed while the subscription exists.
pub struct PartitionSubscription(Arc<Mutex<ReplicaMap>>);

impl PartitionSubscription {
    /// Takes the partitions that changed since the last call.
    pub fn take(&self) -> ReplicaMap {
        std::mem::take(&mut self.0.lock())
    }
}

/// The subscriptions to changes of this broker's partitions.
#[derive(Default)]
pub(super) struct PartitionSubscribers(Mutex<Vec<Weak<Mutex<ReplicaMap>>>>);

impl PartitionSubscribers {
    /// Creates a subscription whose first changes are the partitions that `all` returns. `all` runs under the
    /// lock that publishing takes, so no concurrent change is missed.
    pub fn subscribe(&self, all: impl FnOnce() -> ReplicaMap) -> PartitionSubscription {
        let mut subscribers = self.0.lock();
        let set = Arc::new(Mutex::new(all()));
        subscribers.retain(|set| set.strong_count() > 0);
        subscribers.push(Arc::downgrade(&set));
        PartitionSubscription(set)
    }

    pub fn publish(&self, changed: &[Arc<Partition>]) {
        let changed: ReplicaMap = changed.iter().map(|one| (one.key(), Arc::clone(one))).collect();
        for set in self.0.lock().iter().filter_map(Weak::upgrade) {
            let mut set = set.lock();
            // Use `append` only if the subscriber's set is small: `append` visits every entry of both maps,
            // while inserting costs one search per changed partition.
            if set.len() <= changed.len() {
                set.append(&mut changed.clone());
            } else {
                add(&mut set, changed.values().cloned());
            }
        }
    }
}
