//! Tracks how long replicas have been out of sync without their logs growing, and how long brokers have had
//! no working disk. Pure.
//!
//! Only the replica sizes from DescribeLogDirs show whether a log grows, and only the controller collects
//! them regularly. So after a change of controller, these times start from zero.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use loggos_planner::BrokerState;
use loggos_protocol::ids::{BrokerEpoch, BrokerId, PartitionId, TopicId};

use super::recent_moves::KEPT_FOR;
use super::report::{BrokerDiskReports, GAP_MAX};
use crate::metadata::ClusterView;

/// How long replicas have not advanced, and how long brokers have had no working disk.
#[derive(Debug, Default)]
pub struct ReplicaStalls {
    /// When `observe` was last called, and this broker's ZooKeeper session id at that time.
    observed: Option<(Instant, Option<i64>)>,
    lagging: BTreeMap<BrokerId, LaggingReplicas>,
    /// Since when each live broker has reported no working disk.
    diskless_since: BTreeMap<BrokerId, Instant>,
    /// For each broker, the longest time that a replica which a reassignment was adding there made no
    /// progress. The entry is kept after the reassignment ends, so that the balancer doesn't choose the same
    /// broker again.
    stalled_copies: BTreeMap<BrokerId, StalledCopy>,
}

#[derive(Clone, Copy, Debug)]
struct StalledCopy {
    epoch: BrokerEpoch,
    seen_at: Instant,
    duration: Duration,
}

/// A broker's replicas that are out of sync although they have a leader.
#[derive(Debug, Default)]
struct LaggingReplicas {
    /// When any of the broker's out-of-sync replicas last grew. That counts as progress for all of them,
    /// since the others may just be waiting to be fetched, as under a replication throttle.
    advanced_at: Option<Instant>,
    /// Whether any of these replicas has grown between the last two reports.
    has_grown: bool,
    replicas: BTreeMap<(TopicId, PartitionId), Replica>,
}

#[derive(Clone, Copy, Debug)]
struct Replica {
    lags_since: Instant,
    /// Since when the replica is offline. An offline replica counts as stalled even while the broker's other
    /// replicas advance.
    offline_since: Option<Instant>,
    /// The replica's last reported size.
    bytes: Option<u64>,
}

/// One observation of a replica: its reported size, and whether it is online.
#[derive(Clone, Copy)]
struct Sample {
    bytes: Option<u64>,
    is_online: bool,
}

impl LaggingReplicas {
    fn stalled_for(&self, replica: Replica, now: Instant) -> Duration {
        let since = self.advanced_at.map_or(replica.lags_since, |at| at.max(replica.lags_since));
        let since = replica.offline_since.map_or(since, |at| at.min(since));
        now.saturating_duration_since(since)
    }
}

impl ReplicaStalls {
    /// Updates the stalls from a view, and from the reports that were collected after that view.
    pub fn observe(&mut self, view: &ClusterView, reports: &BrokerDiskReports, now: Instant) {
        let continues = self.observed.is_some_and(|(at, session)| {
            session == view.session && now.saturating_duration_since(at) <= GAP_MAX
        });
        let earlier = if continues { std::mem::take(self) } else { Self::default() };
        *self = Self { observed: Some((now, view.session)), ..Self::default() };

        // Don't time the stalls of a broker in maintenance, so that its replicas aren't rebuilt elsewhere.
        // The times start from zero when the maintenance ends.
        let is_timed = |id: &BrokerId| view.broker_states.of(*id) != BrokerState::Maintenance;
        for id in view.brokers.keys().filter(|id| is_timed(id)) {
            if reports.get(id).is_none_or(|report| report.disk.is_none()) {
                self.diskless_since.insert(*id, earlier.diskless_since.get(id).copied().unwrap_or(now));
            }
        }

        for topic in view.topics.values() {
            for (id, partition) in &topic.partitions {
                if !view.is_online(partition.leader, topic.id, *id) {
                    continue;
                }

                let lags = |broker: &&BrokerId| !partition.isr.contains(broker) && is_timed(broker);
                for broker in partition.replicas.iter().filter(lags) {
                    let bytes = reports.get(broker).and_then(|report| report.size(&topic.name, *id));
                    let is_online = view.is_online(*broker, topic.id, *id);
                    self.note(
                        *broker,
                        (topic.id, *id),
                        Sample { bytes, is_online },
                        earlier.lagging.get(broker),
                        now,
                    );
                }
            }
        }

        self.stalled_copies = earlier.stalled_copies;
        self.note_copies(view, now);
    }

    /// Records for each broker how long a replica that a reassignment is adding there has made no progress.
    /// The record, which keeps new replicas off the broker, is kept until the broker restarts, one of its
    /// lagging replicas grows, or a day has passed.
    fn note_copies(&mut self, view: &ClusterView, now: Instant) {
        self.stalled_copies.retain(|id, stalled| {
            let is_same_run = view.brokers.get(id).is_some_and(|broker| broker.epoch == stalled.epoch);
            let has_advanced = self.lagging.get(id).is_some_and(|lagging| lagging.has_grown);
            is_same_run && !has_advanced && now.saturating_duration_since(stalled.seen_at) < KEPT_FOR
        });

        for (id, lagging) in &self.lagging {
            let Some(broker) = view.brokers.get(id) else { continue };
            let is_added = |(topic, partition): (TopicId, PartitionId)| {
                let known = view.topic_by_id(topic).and_then(|topic| topic.partitions.get(&partition));
                known.is_some_and(|known| known.adding.contains(id))
            };
            let added = lagging.replicas.iter().filter(|(key, _)| is_added(**key));
            let Some(duration) = added.map(|(_, replica)| lagging.stalled_for(*replica, now)).max() else {
                continue;
            };

            if self.stalled_copies.get(id).is_none_or(|known| known.duration < duration) {
                self.stalled_copies.insert(*id, StalledCopy { epoch: broker.epoch, seen_at: now, duration });
            }
        }
    }

    fn note(
        &mut self,
        broker: BrokerId,
        key: (TopicId, PartitionId),
        Sample { bytes, is_online }: Sample,
        earlier: Option<&LaggingReplicas>,
        now: Instant,
    ) {
        let advanced_at = earlier.and_then(|earlier| earlier.advanced_at);
        let lagging = self
            .lagging
            .entry(broker)
            .or_insert_with(|| LaggingReplicas { advanced_at, ..LaggingReplicas::default() });

        let new = Replica { lags_since: now, offline_since: None, bytes };
        let known = earlier.and_then(|earlier| earlier.replicas.get(&key)).copied().unwrap_or(new);
        // A larger size is progress. So is a replica's first reported size (`Some` is greater than `None`),
        // since the replica may have been growing until then.
        if bytes > known.bytes {
            lagging.advanced_at = Some(now);
            lagging.has_grown |= known.bytes.is_some();
        }

        let offline_since = if is_online { None } else { known.offline_since.or(Some(now)) };
        lagging.replicas.insert(key, Replica { offline_since, bytes: bytes.or(known.bytes), ..known });
    }

    /// For how long a replica has not advanced; `None` if it is in sync, has no leader, or is in maintenance.
    pub fn of_replica(
        &self,
        broker: BrokerId,
        key: (TopicId, PartitionId),
        now: Instant,
    ) -> Option<Duration> {
        let lagging = self.lagging.get(&broker)?;
        Some(lagging.stalled_for(*lagging.replicas.get(&key)?, now))
    }

    /// The longest stall among a broker's replicas.
    pub fn of_broker(&self, broker: BrokerId, now: Instant) -> Option<Duration> {
        let lagging = self.lagging.get(&broker)?;
        lagging.replicas.values().map(|replica| lagging.stalled_for(*replica, now)).max()
    }

    /// The longest time, within the last day, that a replica which a reassignment was adding to this live
    /// broker made no progress.
    pub fn as_target(&self, broker: BrokerId) -> Option<Duration> {
        self.stalled_copies.get(&broker).map(|stalled| stalled.duration)
    }

    /// For how long a live broker has reported no working disk.
    pub fn without_disk(&self, broker: BrokerId, now: Instant) -> Option<Duration> {
        Some(now.saturating_duration_since(*self.diskless_since.get(&broker)?))
    }
}

#[cfg(test)]
mod tests {
    use loggos_protocol::ids::TopicName;

    use super::*;
    use crate::balancer::report::BrokerDiskReport;
    use crate::metadata::{BrokerView, PartitionView, TopicView};

    const LEADER: BrokerId = BrokerId::new(1);
    const FOLLOWER: BrokerId = BrokerId::new(2);
    const FIRST: (TopicId, PartitionId) = (TopicId::NONE, PartitionId::new(0));

    /// Two partitions whose follower is out of sync.
    fn lagging_view() -> ClusterView {
        let partition = PartitionView {
            replicas: vec![LEADER, FOLLOWER],
            leader: LEADER,
            isr: vec![LEADER],
            ..PartitionView::default()
        };
        let name = TopicName::new("t");
        let topic = TopicView {
            name: name.clone(),
            id: TopicId::NONE,
            configs: Default::default(),
            partitions: (0..2).map(|id| (PartitionId::new(id), partition.clone())).collect(),
            placement: Default::default(),
            version: 0,
        };

        let brokers = [LEADER, FOLLOWER].map(|id| (id, BrokerView::in_epoch(BrokerEpoch::new(1))));
        let mut view = ClusterView { brokers: brokers.into(), ..ClusterView::default() };
        view.set_topic(&name, Some(topic));
        view
    }

    #[test]
    fn a_stalled_copy_counts_against_its_broker_until_that_restarts() {
        let mut copying = lagging_view();
        let name = TopicName::new("t");
        let mut topic = TopicView::clone(&copying.topics[&name]);
        topic.partitions[&FIRST.1].adding = vec![FOLLOWER];
        copying.set_topic(&name, Some(topic));
        let mut withdrawn = copying.clone();
        withdrawn.set_topic(&name, None);
        let mut restarted = withdrawn.clone();
        restarted.brokers.insert(FOLLOWER, BrokerView::in_epoch(BrokerEpoch::new(2)));

        let start = Instant::now();
        let mut stalls = ReplicaStalls::default();
        for (seconds, view, expected) in [
            (0, &copying, Some(0)),
            (60, &copying, Some(60)),
            (90, &withdrawn, Some(60)),
            (99, &restarted, None),
        ] {
            stalls.observe(view, &BrokerDiskReports::new(), start + Duration::from_secs(seconds));
            assert_eq!(stalls.as_target(FOLLOWER).map(|stall| stall.as_secs()), expected);
        }
    }

    #[test]
    fn a_stall_outlasts_restarts_and_ends_with_an_advance_a_maintenance_or_a_gap() {
        let start = Instant::now();
        let mut stalls = ReplicaStalls::default();
        let mut stall_at = |seconds, view: &ClusterView, sizes: Option<[u64; 2]>| {
            let report = sizes.map(|sizes| {
                let sizes = (0..).map(PartitionId::new).zip(sizes).collect();
                (
                    FOLLOWER,
                    BrokerDiskReport {
                        sizes: [(TopicName::new("t"), sizes)].into(),
                        ..BrokerDiskReport::default()
                    },
                )
            });
            let now = start + Duration::from_secs(seconds);
            stalls.observe(view, &report.into_iter().collect(), now);
            stalls.of_replica(FOLLOWER, FIRST, now).map(|stall| stall.as_secs())
        };

        let view = lagging_view();
        let mut stopped = view.clone();
        stopped.brokers.remove(&FOLLOWER);
        assert_eq!(stall_at(0, &view, Some([5, 5])), Some(0));
        assert_eq!(stall_at(10, &stopped, None), Some(10));
        assert_eq!(stall_at(20, &view, Some([5, 4])), Some(20));
        assert_eq!(stall_at(30, &view, Some([5, 6])), Some(0), "it may be waiting for the other replica");
        assert_eq!(stall_at(40, &view, Some([5, 6])), Some(10));
        assert_eq!(stall_at(1000, &view, Some([5, 6])), Some(0), "nobody has looked meanwhile");

        let mut resting = view.clone();
        resting.broker_states.set(FOLLOWER, BrokerState::Maintenance);
        assert_eq!(stall_at(1010, &resting, Some([5, 6])), None);

        let mut leaderless = view;
        leaderless.brokers.remove(&LEADER);
        assert_eq!(stall_at(1020, &leaderless, Some([5, 6])), None);
    }
}
