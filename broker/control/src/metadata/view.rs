//! The cluster's metadata at one moment. A view is immutable, and shares its unchanged parts with the
//! previous view. So building a view and comparing two views cost only as much as has changed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use imbl::ordmap::DiffItem;
use loggos_config::planted::Bug;
use loggos_config::{BrokerConfig, ConfigSources, Configs, GroupConfig, keys};
use loggos_planner::{Broker, BrokerState};
use loggos_protocol::ids::{BrokerEpoch, BrokerId, GroupId, PartitionId, Timestamp, TopicId, TopicName};
use loggos_protocol::internal;
use loggos_protocol::registry::deletion::Deletion;
use loggos_protocol::registry::endpoints::Endpoints;
use loggos_protocol::registry::placement::PlacementNotes;
use loggos_registry::StoredState;

use super::{BrokerLinks, BrokerStates, DeletedTopics, OfflineReplicas, PartitionView, TopicDefaults};

const MIN_IN_SYNC: &str = keys::topic::min_insync_replicas.name;

/// The dead-letter topic that a group's configs name.
fn dead_letter_topic(configs: &Configs) -> Option<&str> {
    let name = configs.get(keys::group::errors_deadletterqueue_topic_name.name)?.trim();
    (!name.is_empty()).then_some(name)
}

/// A live broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokerView {
    pub host: String,
    pub port: u16,
    /// Where other brokers connect, as `host:port`.
    pub replication: String,
    pub endpoints: Endpoints,
    pub rack: Option<String>,
    pub features: BTreeSet<String>,
    pub epoch: BrokerEpoch,
    /// Set if the broker has restarted without losing any records, as a lone server does after a clean stop:
    /// the earlier broker epoch since which its logs are intact. The broker keeps the leaderships that it has
    /// had since then, without elections (decision 0005).
    pub continues: Option<BrokerEpoch>,
    /// How many times this broker id has been registered.
    pub incarnation_count: i32,
    /// The ids of the broker's runs (incarnations) whose data is completely present in its current data
    /// directory. They let the controller tell whether the broker is back on a directory that a partition
    /// waits for.
    pub incarnations: Vec<String>,
}

/// A topic's partitions, in a persistent map: a clone shares memory with the original, so a new metadata view
/// copies only the partitions that changed.
pub type Partitions = imbl::OrdMap<PartitionId, PartitionView>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicView {
    pub name: TopicName,
    pub id: TopicId,
    pub configs: Configs,
    pub partitions: Partitions,
    pub placement: PlacementNotes,
    /// The version of the topic's registry node.
    pub version: i32,
}

/// The number of replicas that are assigned to a broker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplicaCounts {
    pub all: usize,
    /// How many of the broker's replicas are their partition's preferred leader.
    pub preferred: usize,
}

/// A topic that differs between two views, before and after the change. A recreated topic has a different id.
#[derive(Clone, Copy, Debug)]
pub struct TopicChange<'a> {
    pub name: &'a TopicName,
    pub before: Option<&'a Arc<TopicView>>,
    pub after: Option<&'a Arc<TopicView>>,
}

/// An immutable snapshot of the cluster's metadata: brokers, topics, partition states and configs.
#[derive(Clone, Debug, Default)]
pub struct ClusterView {
    /// The view's sequence number, which increases with each new view.
    pub version: u64,
    /// The id of the ZooKeeper session in which the whole view was read; `None` if parts were read in
    /// different sessions.
    pub session: Option<i64>,
    /// The `version` of the latest view that was read in full, as after a reconnect. If two views differ in
    /// this value, changes between them may have been missed, and the registry may even have been rolled
    /// back.
    pub read_whole_at: u64,
    pub cluster_id: String,
    pub controller: Option<BrokerId>,
    /// The live brokers.
    pub brokers: BTreeMap<BrokerId, BrokerView>,
    /// The replicas that live brokers can't serve; see [`ClusterView::is_online`].
    pub offline: BTreeMap<BrokerId, Arc<OfflineReplicas>>,
    pub broker_states: BrokerStates,
    /// The bad network links between brokers, and the brokers that give up their leaderships because of them;
    /// see [`ClusterView::is_demoted`].
    pub links: BrokerLinks,
    pub topics: imbl::OrdMap<TopicName, Arc<TopicView>>,
    pub names: imbl::OrdMap<TopicId, TopicName>,
    /// The brokers that hold replicas, live or not.
    pub replica_counts: BTreeMap<BrokerId, ReplicaCounts>,
    /// The replication throttle of each topic with a throttled reassignment, in bytes per second.
    pub move_throttles: BTreeMap<TopicName, u64>,
    /// Dynamic broker configs; the cluster default is under `None`.
    pub broker_configs: BTreeMap<Option<BrokerId>, Configs>,
    /// The group-level configs of each group that has any.
    pub group_configs: imbl::OrdMap<GroupId, Configs>,
    /// For each group, the `version` of the view in which its configs were last read. The entry changes with
    /// every write of the configs, so it also reveals a change that was undone before this broker read it.
    pub group_configs_read_at: imbl::OrdMap<GroupId, u64>,
    /// The topic defaults, such as the retention, that apply on all brokers even if their own configs differ.
    pub topic_defaults: Arc<TopicDefaults>,
    /// Topics that are marked for deletion.
    pub deletions: BTreeSet<TopicName>,
    /// The topics that earlier views had, and that are known to have been deleted on purpose. If any other
    /// topic is missing from the registry, as after its nodes were removed by hand, its records are kept.
    pub deleted: DeletedTopics,
}

impl BrokerView {
    /// The broker epoch since which this broker has lost no records. It may lead a partition only under a
    /// state that was written since then; with an older state it needs a new leader epoch.
    pub fn leads_since(&self) -> BrokerEpoch {
        self.continues.unwrap_or(self.epoch)
    }

    /// A broker without addresses or features.
    #[cfg(test)]
    pub(crate) fn in_epoch(epoch: BrokerEpoch) -> Self {
        Self {
            host: String::new(),
            port: 1,
            replication: String::new(),
            endpoints: Endpoints::default(),
            rack: None,
            features: BTreeSet::new(),
            epoch,
            continues: None,
            incarnation_count: 1,
            incarnations: Vec::new(),
        }
    }
}

impl TopicView {
    /// The brokers that hold the topic's replicas, not counting replicas that a reassignment is still adding.
    pub fn holders(&self) -> BTreeSet<BrokerId> {
        let mut holders = BTreeSet::new();
        for partition in self.partitions.values() {
            holders.extend(partition.replicas.iter().filter(|broker| !partition.adding.contains(broker)));
        }
        holders
    }

    /// This topic's partitions that are missing from `other`, or that differ there.
    pub fn partitions_unlike<'a>(&'a self, other: &Self) -> Vec<(&'a PartitionId, &'a PartitionView)> {
        let unlike = other.partitions.diff(&self.partitions).filter_map(|difference| match difference {
            DiffItem::Add(id, partition) | DiffItem::Update { new: (id, partition), .. } => {
                Some((id, partition))
            }
            DiffItem::Remove(..) => None,
        });
        unlike.collect()
    }
}

impl ClusterView {
    pub fn topic_by_id(&self, id: TopicId) -> Option<&Arc<TopicView>> {
        self.names.get(&id).and_then(|name| self.topics.get(name))
    }

    /// The broker epoch since which `broker` has lost no records (see [`BrokerView::leads_since`]), given
    /// that its current epoch is `epoch`. If this view doesn't show the broker with that epoch, returns
    /// `epoch` itself.
    pub fn leads_since(&self, broker: BrokerId, epoch: BrokerEpoch) -> BrokerEpoch {
        self.brokers.get(&broker).filter(|live| live.epoch == epoch).map_or(epoch, BrokerView::leads_since)
    }

    /// Whether a broker is live, and has not reported its replica of this topic partition as offline.
    pub fn is_online(&self, broker: BrokerId, topic: TopicId, partition: PartitionId) -> bool {
        let Some(live) = self.brokers.get(&broker) else { return false };
        self.offline.get(&broker).is_none_or(|offline| !offline.contains(live.epoch, topic, partition))
    }

    /// Whether a replica may take over from a working leader: it is online, and its broker is neither in
    /// maintenance nor demoted for a bad network link.
    pub fn may_lead(&self, broker: BrokerId, topic: TopicId, partition: PartitionId) -> bool {
        self.is_online(broker, topic, partition)
            && self.broker_states.of(broker) != BrokerState::Maintenance
            && !self.is_demoted(broker)
    }

    pub fn is_retiring(&self, broker: BrokerId) -> bool {
        self.broker_states.of(broker) == BrokerState::Retiring
    }

    /// The live brokers that are not being decommissioned, and so may get new replicas.
    pub fn staying_brokers(&self) -> impl Iterator<Item = BrokerId> + '_ {
        self.brokers.keys().copied().filter(|id| !self.is_retiring(*id))
    }

    /// The brokers that are not live, but still have replicas, or are marked as in maintenance, drained or
    /// retiring.
    pub fn absent_brokers(&self) -> impl Iterator<Item = BrokerId> + '_ {
        let without_replicas =
            self.broker_states.brokers().filter(|id| !self.replica_counts.contains_key(id));
        self.replica_counts
            .keys()
            .copied()
            .chain(without_replicas)
            .filter(|id| !self.brokers.contains_key(id))
    }

    /// The live brokers as the planner's input, with their racks and states. Disk usage is known only for
    /// nearly full disks.
    pub fn live_brokers_for_planner(&self) -> BTreeMap<BrokerId, Broker> {
        let for_planner = |(id, live): (&BrokerId, &BrokerView)| {
            let broker = Broker {
                rack: live.rack.clone(),
                state: self.broker_states.of(*id),
                disk: self.broker_states.nearly_full_disks.get(id).copied(),
                ..Broker::default()
            };
            (*id, broker)
        };
        self.brokers.iter().map(for_planner).collect()
    }

    /// A broker's dynamic configs, or with `None` the cluster default.
    pub fn dynamic_configs(&self, broker: Option<BrokerId>) -> Configs {
        self.broker_configs.get(&broker).cloned().unwrap_or_default()
    }

    /// The effective configs of a broker: its static configs `startup`, combined with the dynamic configs and
    /// the cluster-wide topic defaults in this view.
    pub fn broker_config(&self, broker: BrokerId, startup: &Configs) -> BrokerConfig {
        BrokerConfig::new(self.config_sources(broker, startup))
    }

    /// The layers from which [`ClusterView::broker_config`] is computed: the static configs `startup`, the
    /// broker's and the cluster's dynamic configs, and the topic defaults that all brokers have agreed on.
    pub fn config_sources(&self, broker: BrokerId, startup: &Configs) -> ConfigSources {
        let own = ConfigSources {
            startup: startup.clone(),
            broker: self.dynamic_configs(Some(broker)),
            cluster_default: self.dynamic_configs(None),
            agreed: Configs::new(),
        };
        ConfigSources { agreed: self.topic_defaults.applied_by(&own), ..own }
    }

    /// A group's effective configs: its own configs on top of the defaults in `broker`. A group without
    /// configs of its own gets the shared default object, without an allocation.
    pub fn group_config(&self, group: &GroupId, broker: &BrokerConfig) -> Arc<GroupConfig> {
        match self.group_configs.get(group) {
            Some(overrides) => Arc::new(GroupConfig::new(overrides, broker)),
            None => Arc::clone(&broker.group_defaults),
        }
    }

    /// The time until which an operator has paused a group (`loggos.group.paused.until`); `None` unless that
    /// is later than `now`.
    ///
    /// Every heartbeat and share fetch calls this method, so it parses none of the group's other configs, and
    /// reads the clock only for a group that has this config.
    pub fn group_paused_until(&self, group: &GroupId, now: impl FnOnce() -> Timestamp) -> Option<Timestamp> {
        let until = self.group_configs.get(group)?.get(keys::group::loggos_group_paused_until.name)?;
        Some(Timestamp::new(until.trim().parse().ok()?)).filter(|until| *until > now())
    }

    /// Whether `group` is no real consumer group, but a [group in which one of Loggos's own
    /// tools](internal::is_bookmark) commits offsets to remember its position.
    pub fn is_bookmark(&self, group: &GroupId) -> bool {
        internal::is_bookmark(group, |owner| {
            self.group_configs.get(owner).and_then(dead_letter_topic).is_some()
        })
    }

    /// The topics that are the dead-letter topic of several groups.
    pub fn shared_dead_letter_topics(&self) -> BTreeSet<TopicName> {
        let mut seen = BTreeSet::new();
        let names = self.group_configs.values().filter_map(dead_letter_topic);
        names.filter(|name| !seen.insert(*name)).map(TopicName::new).collect()
    }

    /// A topic's `min.insync.replicas`.
    pub fn min_in_sync(&self, topic: &TopicView) -> usize {
        let own = topic.configs.get(MIN_IN_SYNC).and_then(|value| value.trim().parse::<usize>().ok());
        let configured = own.or(self.topic_defaults.min_in_sync);
        if Bug::IgnoresMinInSync.is_planted() { 1 } else { configured.unwrap_or(1) }
    }

    /// Whether a live broker's registration lacks this feature.
    pub fn lacks(&self, broker: BrokerId, feature: &str) -> bool {
        self.brokers.get(&broker).is_some_and(|known| !known.features.contains(feature))
    }

    /// The topics that were created, changed or deleted since `before`.
    pub fn topic_changes<'a>(&'a self, before: &'a Self) -> impl Iterator<Item = TopicChange<'a>> {
        before.topics.diff(&self.topics).map(|difference| match difference {
            DiffItem::Add(name, new) => TopicChange { name, before: None, after: Some(new) },
            DiffItem::Remove(name, old) => TopicChange { name, before: Some(old), after: None },
            DiffItem::Update { old: (name, old), new: (_, new) } => {
                TopicChange { name, before: Some(old), after: Some(new) }
            }
        })
    }

    /// The topics of `before` whose ids this view lacks.
    pub(super) fn topics_gone_since(&self, before: &Self) -> Vec<Arc<TopicView>> {
        let earlier = self.topic_changes(before).filter_map(|change| change.before);
        earlier.filter(|topic| !self.names.contains_key(&topic.id)).cloned().collect()
    }

    /// Adds a deleted topic, which this view no longer has, to `deleted`. The name is recorded as deleted
    /// only if no new topic has taken it.
    pub fn note_deleted(&mut self, name: &TopicName, deletion: Deletion) {
        let is_name_free = !self.topics.contains_key(name);
        self.deleted.insert(deletion, is_name_free.then(|| name.clone()));
    }

    /// The topics of `before` that this view lacks, or has with an older version or leader epoch, although
    /// neither view has them marked for deletion. Each was either deleted between the two views, or the
    /// registry was rolled back, as by a restore from a backup.
    pub(super) fn undone_since(&self, before: &Self) -> BTreeSet<TopicId> {
        let is_undone = |earlier: &TopicView, now: &TopicView| {
            let is_older = |(id, earlier): (&PartitionId, &PartitionView)| {
                now.partitions.get(id).is_none_or(|now| {
                    now.leader_epoch < earlier.leader_epoch || now.state_version < earlier.state_version
                })
            };
            now.id != earlier.id || now.version < earlier.version || earlier.partitions.iter().any(is_older)
        };

        let is_marked = |name: &TopicName| before.deletions.contains(name) || self.deletions.contains(name);
        let changes = self.topic_changes(before).filter(|change| !is_marked(change.name));
        let undone = changes.filter_map(|change| {
            change.before.filter(|earlier| change.after.is_none_or(|now| is_undone(earlier, now)))
        });
        undone.map(|topic| topic.id).collect()
    }

    /// Like [`ClusterView::topic_changes`], but a topic counts as deleted once it is marked for deletion.
    pub fn unmarked_topic_changes<'a>(&'a self, before: &'a Self) -> impl Iterator<Item = TopicChange<'a>> {
        let mut names: BTreeSet<_> = self.topic_changes(before).map(|change| change.name).collect();
        names.extend(self.deletions.symmetric_difference(&before.deletions));
        names.into_iter().map(move |name| {
            let of =
                |view: &'a Self| if view.deletions.contains(name) { None } else { view.topics.get(name) };
            TopicChange { name, before: of(before), after: of(self) }
        })
    }

    /// An existing topic whose name collides with `name` when `.` and `_` are treated as equal, as in metric
    /// names.
    pub fn colliding_topic(&self, name: &str) -> Option<TopicName> {
        let is_used = |prefix: &TopicName| {
            self.topics.get_next(prefix).is_some_and(|(next, _)| next.as_str().starts_with(prefix.as_str()))
        };

        // Build the alternative spellings word by word, joined by `.` or `_`. After each word, keep only the
        // spellings that are a prefix of some existing topic's name, so that their number doesn't double with
        // each word.
        let mut words = name.split(['.', '_']);
        let mut prefixes = vec![TopicName::new(words.next()?)];
        for word in words {
            let longer =
                prefixes.iter().flat_map(|prefix| ['.', '_'].map(|joint| format!("{prefix}{joint}{word}")));
            prefixes = longer.map(TopicName::new).filter(is_used).collect();
        }
        prefixes.into_iter().find(|other| self.topics.contains_key(other))
    }

    /// Adds, replaces or removes a topic, with its entries in `names`, `replica_counts` and `move_throttles`.
    pub fn set_topic(&mut self, name: &TopicName, topic: Option<TopicView>) {
        if let Some(gone) = self.topics.remove(name) {
            self.names.remove(&gone.id);
            self.move_throttles.remove(name);
            self.count_replicas(&gone, |count| *count -= 1);
        }

        if let Some(topic) = topic {
            self.names.insert(topic.id, name.clone());
            self.deleted.forget(name, topic.id);
            if let Some(throttle) = topic.placement.throttle {
                self.move_throttles.insert(name.clone(), throttle);
            }
            self.count_replicas(&topic, |count| *count += 1);
            self.topics.insert(name.clone(), Arc::new(topic));
        }

        self.replica_counts.retain(|_, counts| counts.all > 0);
    }

    fn count_replicas(&mut self, topic: &TopicView, step: fn(&mut usize)) {
        for (rank, broker) in topic.partitions.values().flat_map(|one| one.replicas.iter().enumerate()) {
            let counts = self.replica_counts.entry(*broker).or_default();
            step(&mut counts.all);
            if rank == 0 {
                step(&mut counts.preferred);
            }
        }
    }

    /// Updates this view with partition states that were just read. A state is ignored unless its version is
    /// newer than the cached one.
    pub(super) fn set_states(&mut self, read: Vec<((TopicName, PartitionId), Option<StoredState>)>) {
        for ((name, partition), stored) in read {
            let Some(stored) = stored else { continue };
            let Some(topic) = self.topics.get_mut(&name) else { continue };
            let known = Arc::make_mut(topic).partitions.get_mut(&partition);
            let Some(known) = known else { continue };

            if known.state_version.is_none_or(|version| version < stored.version) {
                known.set_state(stored);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]
        #[test]
        fn changes_counts_and_collisions_match_a_scan_of_all_topics(
            edits in proptest::collection::vec(("[ab._]{1,5}", proptest::option::weighted(0.8, 0..4)), 0..300),
        ) {
            let mut view = ClusterView::default();
            for (version, (name, leader)) in (0..).zip(edits) {
                let is_alike = |other: &&TopicName| other.as_str().replace('.', "_") == name.replace('.', "_");
                prop_assert_eq!(view.colliding_topic(&name), view.topics.keys().find(is_alike).cloned());

                let (before, name) = (view.clone(), TopicName::new(name));
                view.set_topic(&name, leader.map(|leader: i32| {
                    let replicas = [leader, leader + 1].map(BrokerId::new).into();
                    let partition = PartitionView { replicas, ..PartitionView::default() };
                    let partitions = Partitions::unit(PartitionId::new(0), partition);
                    TopicView { name: name.clone(), id: TopicId::NONE, configs: Configs::new(), partitions, placement: Default::default(), version }
                }));
                let expected = Some((before.topics.get(&name), view.topics.get(&name))).filter(|(a, b)| a != b);
                prop_assert!(view.topic_changes(&before).map(|one| (one.before, one.after)).eq(expected));
            }
            let mut counts = BTreeMap::<BrokerId, ReplicaCounts>::new();
            for partition in view.topics.values().flat_map(|topic| topic.partitions.values()) {
                partition.replicas.iter().for_each(|broker| counts.entry(*broker).or_default().all += 1);
                counts.entry(partition.replicas[0]).or_default().preferred += 1;
            }
            prop_assert_eq!(view.replica_counts, counts);
        }

        #[test]
        fn partitions_unlike_finds_what_a_comparison_of_all_finds(
            count in 0..3000,
            edits in proptest::collection::vec((0..3100, proptest::option::of(0..3)), 0..40),
        ) {
            let before = TopicView {
                name: TopicName::new("t"),
                id: TopicId::NONE,
                configs: Configs::new(),
                partitions: (0..count).map(|id| (PartitionId::new(id), PartitionView::default())).collect(),
                placement: Default::default(), version: 0,
            };
            let mut after = before.clone();
            for (id, state_version) in edits {
                let partition = PartitionView { state_version, ..PartitionView::default() };
                after.partitions.insert(PartitionId::new(id), partition);
            }
            for (one, other) in [(&after, &before), (&before, &after)] {
                let all = one.partitions.iter().filter(|(id, known)| other.partitions.get(*id) != Some(*known));
                prop_assert_eq!(one.partitions_unlike(other), all.collect::<Vec<_>>());
            }
        }
    }
}
