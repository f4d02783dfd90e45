//! Remembers the brokers that each partition was recently moved away from, so that the balancer doesn't undo
//! its own moves. Pure.
//!
//! Every broker derives this history from its metadata views, so a new controller knows the old controller's
//! moves.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use imbl::OrdMap;
use loggos_planner::Replicas;
use loggos_protocol::ids::{BrokerId, PartitionId, TopicId};

use crate::metadata::{ClusterView, TopicView};

/// How long the balancer avoids moving a replica back to a broker that it has left. After a day, traffic and
/// retention may justify the opposite move.
pub const KEPT_FOR: Duration = Duration::from_secs(24 * 3600);
/// How often expired entries are dropped.
const PRUNE_INTERVAL: Duration = Duration::from_secs(3600);

/// The brokers that each partition was recently moved away from.
#[derive(Clone, Debug, Default)]
pub struct RecentMoves {
    /// When each partition was moved away from each broker.
    left_at: OrdMap<(TopicId, PartitionId, BrokerId), Instant>,
    pruned_at: Option<Instant>,
    /// The view that was observed last.
    view: Arc<ClusterView>,
}

/// The brokers that belong to the cluster. A stopped broker still belongs as long as it has a replica.
fn members(view: &ClusterView) -> BTreeSet<BrokerId> {
    view.brokers.keys().chain(view.replica_counts.keys()).copied().collect()
}

fn has_expired(left_at: Instant, now: Instant) -> bool {
    now.saturating_duration_since(left_at) >= KEPT_FOR
}

impl RecentMoves {
    /// Records the moves between the last observed view and `view`.
    pub fn observe(&mut self, view: &Arc<ClusterView>, now: Instant) {
        let before = std::mem::replace(&mut self.view, Arc::clone(view));

        // Forget all recorded moves if a broker has joined or left the cluster, or an operator has changed a
        // broker's state or requested balancing. Each of these may justify reversing a move.
        if members(view) != members(&before) || view.broker_states.has_requests_since(&before.broker_states) {
            self.left_at.clear();
        }
        self.prune(now);

        for change in view.topic_changes(&before) {
            if let Some(before) = change.before
                && let Some(after) = change.after
                && before.id == after.id
                && before.version != after.version
            {
                self.note_moves(before, after, now);
            }
        }
    }

    fn prune(&mut self, now: Instant) {
        if self.pruned_at.is_some_and(|at| now.saturating_duration_since(at) < PRUNE_INTERVAL) {
            return;
        }

        let entries = std::mem::take(&mut self.left_at).into_iter();
        self.left_at = entries.filter(|(_, at)| !has_expired(*at, now)).collect();
        self.pruned_at = Some(now);
    }

    fn note_moves(&mut self, before: &TopicView, after: &TopicView, now: Instant) {
        for (id, partition) in after.partitions_unlike(before) {
            let Some(earlier) = before.partitions.get(id) else { continue };

            let target = partition.target();
            for broker in earlier.target() {
                // Record that the partition has left `broker`, with two exceptions. A replica that a
                // cancelled reassignment was still adding was never complete there. And a replica on an
                // absent broker was replaced, not balanced away, so that broker may get the partition back
                // when it returns.
                let has_left = !target.contains(&broker) && !earlier.adding.contains(&broker);
                if has_left && self.view.brokers.contains_key(&broker) {
                    self.left_at.insert((after.id, *id, broker), now);
                }
            }
        }
    }

    pub fn of(&self, topic: TopicId, partition: PartitionId, now: Instant) -> Replicas {
        let entries = self.left_at.range((topic, partition, BrokerId::NONE)..);
        let own = entries.take_while(|((of_topic, id, _), _)| *of_topic == topic && *id == partition);
        own.filter(|(_, at)| !has_expired(**at, now)).map(|((_, _, broker), _)| *broker).collect()
    }
}

#[cfg(test)]
mod tests {
    use loggos_planner::BrokerState;
    use loggos_protocol::ids::{BrokerEpoch, TopicName};

    use super::*;
    use crate::metadata::{BrokerView, PartitionView};

    const PARTITION: PartitionId = PartitionId::new(0);

    /// A view of brokers 1 to 3, in which the broker `replica` has the only replica.
    fn view_with(replica: i32) -> ClusterView {
        let partition = PartitionView { replicas: vec![BrokerId::new(replica)], ..PartitionView::default() };
        let name = TopicName::new("orders");
        let topic = TopicView {
            name: name.clone(),
            id: TopicId::NONE,
            configs: Default::default(),
            partitions: vec![(PARTITION, partition)].into(),
            placement: Default::default(),
            version: replica,
        };

        let brokers = (1..=3).map(|id| (BrokerId::new(id), BrokerView::in_epoch(BrokerEpoch::new(1))));
        let mut view = ClusterView { brokers: brokers.collect(), ..ClusterView::default() };
        view.set_topic(&name, Some(topic));
        view
    }

    #[test]
    fn departures_are_kept_until_the_cluster_changes_or_a_day_has_passed() {
        let began = Instant::now();
        let mut departures = RecentMoves::default();
        departures.observe(&Arc::new(view_with(1)), began);
        departures.observe(&Arc::new(view_with(2)), began);
        departures.observe(&Arc::new(view_with(3)), began + KEPT_FOR / 2);
        let left_after = |view: ClusterView, elapsed| -> Vec<i32> {
            let mut departures = departures.clone();
            departures.observe(&Arc::new(view), began + elapsed);
            departures.of(TopicId::NONE, PARTITION, began + elapsed).iter().map(|id| id.raw()).collect()
        };

        assert_eq!(left_after(view_with(3), KEPT_FOR / 2), [1, 2]);
        assert_eq!(left_after(view_with(3), KEPT_FOR), [2]);

        let mut restarting = view_with(3);
        restarting.brokers.remove(&BrokerId::new(3));
        assert_eq!(left_after(restarting, KEPT_FOR / 2), [1, 2]);

        let mut retiring = view_with(3);
        retiring.broker_states.set(BrokerId::new(3), BrokerState::Retiring);
        assert!(left_after(retiring, KEPT_FOR / 2).is_empty());
    }
}
