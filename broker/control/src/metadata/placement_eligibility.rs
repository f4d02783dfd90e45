//! Decides which live brokers may hold a topic's replicas. A broker is unfit if it lacks a listener that the
//! topic's clients use, lacks the tiered storage that the topic uses, or has a shorter default retention than
//! the topic's current brokers. Pure.
//!
//! The listeners that a topic's clients use are unknown. So a topic needs every listener that all its brokers
//! serve today.

use std::collections::{BTreeMap, BTreeSet};

use loggos_config::keys::topic::remote_storage_enable;
use loggos_planner::messages::Lack;
use loggos_protocol::ids::BrokerId;

use super::{BrokerView, ClusterView, TopicView};
use crate::features::TIER_STORE;

/// Which live brokers of a view may get replicas of a topic.
pub struct PlacementEligibility<'a> {
    view: &'a ClusterView,
    /// The listeners that not all live brokers serve, each with the brokers that lack it.
    missing_listeners: BTreeMap<&'a str, BTreeSet<BrokerId>>,
    without_tier: BTreeSet<BrokerId>,
}

impl<'a> PlacementEligibility<'a> {
    pub fn new(view: &'a ClusterView) -> Self {
        let mut missing_listeners = BTreeMap::<_, BTreeSet<_>>::new();
        for owner in view.brokers.values() {
            for listener in owner.endpoints.for_clients() {
                // Find the brokers that can't serve this listener's clients. Normally a broker needs a
                // listener of the same name. But for a default listener, which is named after its protocol,
                // it suffices that the other broker's primary listener has that protocol.
                let is_default = owner.endpoints.inter_broker.is_none() && listener.name == listener.protocol;
                let serves = |broker: &BrokerView| {
                    let has_protocol =
                        broker.endpoints.primary().is_some_and(|one| one.protocol == listener.protocol);
                    broker.endpoints.named(&listener.name).is_some() || (is_default && has_protocol)
                };

                for (id, _) in view.brokers.iter().filter(|(_, broker)| !serves(broker)) {
                    missing_listeners.entry(listener.name.as_str()).or_default().insert(*id);
                }
            }
        }

        // Find the brokers without a shared remote store for tiered storage. The only broker of a cluster
        // needs no shared store, so it never counts as lacking one.
        let lacks_tier = |id: &BrokerId| view.brokers.len() > 1 && view.lacks(*id, TIER_STORE);
        let without_tier = view.brokers.keys().copied().filter(lacks_tier).collect();
        Self { view, missing_listeners, without_tier }
    }

    /// The brokers that are unfit for replicas of `topic`, each with what it lacks: a listener, tiered
    /// storage, or a long enough retention. A broker that already has replicas of the topic is listed only if
    /// it lacks tiered storage.
    pub fn lacks_for(&self, topic: &TopicView) -> Vec<(BrokerId, Lack)> {
        let shorter = self.view.topic_defaults.with_shorter_retention(topic);
        let mut lacks: Vec<_> = shorter.into_iter().map(|id| (id, Lack::Retention)).collect();
        if remote_storage_enable.is_enabled(&topic.configs) {
            lacks.extend(self.without_tier.iter().map(|id| (*id, Lack::Tier)));
        }
        if self.missing_listeners.is_empty() {
            return lacks;
        }

        let holders = topic.holders();
        if !holders.iter().any(|id| self.view.brokers.contains_key(id)) {
            return lacks;
        }
        for (name, without) in &self.missing_listeners {
            if without.is_disjoint(&holders) {
                lacks.extend(without.iter().map(|id| (*id, Lack::Listener((*name).to_owned()))));
            }
        }
        lacks
    }

    /// The brokers that must get no replica of `topic`.
    pub fn unfit_for(&self, topic: &TopicView) -> BTreeSet<BrokerId> {
        let unfit: BTreeSet<BrokerId> = self.lacks_for(topic).into_iter().map(|(id, _)| id).collect();

        // If one of the topic's current brokers lacks the shared remote store, allow no move at all. A
        // reassignment doesn't copy offloaded segments, so both the old and the new broker must use the
        // shared store.
        if !unfit.is_empty() && !unfit.is_disjoint(&topic.holders()) {
            return self.view.brokers.keys().copied().collect();
        }
        unfit
    }

    /// The brokers that lack a listener which at least half of the brokers with replicas have. A new topic's
    /// clients are likely to use that listener.
    pub fn unfit_for_new_topics(&self) -> BTreeSet<BrokerId> {
        let live = || self.view.brokers.keys().copied();
        let mut established: BTreeSet<BrokerId> =
            live().filter(|id| self.view.replica_counts.contains_key(id)).collect();
        if established.is_empty() {
            established = live().collect();
        }

        let is_usual = |without: &&BTreeSet<BrokerId>| {
            2 * without.intersection(&established).count() <= established.len()
        };
        let unfit: BTreeSet<BrokerId> =
            self.missing_listeners.values().filter(is_usual).flatten().copied().collect();

        // If every broker that already has replicas (`established`) lacks some listener, none of them is
        // better than another. Then exclude only unfit brokers that have no replicas yet.
        if established.is_subset(&unfit) { &unfit - &established } else { unfit }
    }

    /// The brokers that should lead no new partition: those that lack a listener which most brokers have, and
    /// those that are demoted for a bad network link.
    pub fn unfit_to_lead_new_partitions(&self) -> BTreeSet<BrokerId> {
        let mut unfit = self.unfit_for_new_topics();
        unfit.extend(self.view.brokers.keys().filter(|id| self.view.is_demoted(**id)));
        unfit
    }

    /// The live brokers without the cluster's shared remote store, which therefore can't read a tiered
    /// topic's offloaded segments.
    pub const fn without_tier(&self) -> &BTreeSet<BrokerId> {
        &self.without_tier
    }
}

#[cfg(test)]
mod tests {
    use loggos_protocol::ids::{BrokerEpoch, PartitionId, TopicId, TopicName};
    use loggos_protocol::registry::endpoints::Endpoint;

    use super::*;
    use crate::metadata::PartitionView;

    /// A view with one broker per string, numbered from 1. Each word in a string is the name of one of the
    /// broker's listeners, except that `tier` gives the broker the shared store for tiered storage.
    fn view_of(brokers: &[&str]) -> ClusterView {
        let broker = |words: &&str| {
            let mut broker = BrokerView::in_epoch(BrokerEpoch::new(1));
            for word in words.split(' ') {
                if word == "tier" {
                    broker.features.insert(TIER_STORE.to_owned());
                } else {
                    let protocol = "PLAINTEXT".to_owned();
                    let listener = Endpoint { name: word.to_owned(), protocol, host: String::new(), port: 1 };
                    broker.endpoints.listeners.push(listener);
                }
            }
            broker
        };
        ClusterView {
            brokers: (1..).map(BrokerId::new).zip(brokers.iter().map(broker)).collect(),
            ..ClusterView::default()
        }
    }

    fn topic_on(replicas: &[i32], is_tiered: bool) -> TopicView {
        let replicas = replicas.iter().copied().map(BrokerId::new).collect();
        TopicView {
            name: TopicName::new("t"),
            id: TopicId::NONE,
            configs: [(remote_storage_enable.name.to_owned(), is_tiered.to_string())].into(),
            partitions: vec![(PartitionId::new(0), PartitionView { replicas, ..PartitionView::default() })]
                .into(),
            placement: Default::default(),
            version: 0,
        }
    }

    fn raw(brokers: BTreeSet<BrokerId>) -> Vec<i32> {
        brokers.into_iter().map(BrokerId::raw).collect()
    }

    #[test]
    fn a_topic_needs_the_listeners_of_all_its_brokers_and_the_tier_if_it_is_tiered() {
        let view =
            view_of(&["IN APPS tier", "IN APPS tier", "IN tier", "IN APPS", "IN APPS REPLICATION tier"]);
        let unfit = |replicas, is_tiered| {
            raw(PlacementEligibility::new(&view).unfit_for(&topic_on(replicas, is_tiered)))
        };

        assert_eq!(unfit(&[1, 2], false), [3]);
        assert_eq!(unfit(&[5], true), [3, 4]);
        assert!(unfit(&[1, 3], false).is_empty());
        assert_eq!(unfit(&[1, 4], true), [1, 2, 3, 4, 5], "its history may be on broker 4 alone");
    }

    #[test]
    fn the_default_listener_needs_only_its_protocol() {
        let view = view_of(&["PLAINTEXT", "IN"]);
        assert!(PlacementEligibility::new(&view).unfit_for(&topic_on(&[1], false)).is_empty());
    }

    #[test]
    fn newcomers_do_not_outvote_the_listeners_of_established_brokers() {
        let mut view = view_of(&["IN APPS", "IN", "IN"]);
        assert!(PlacementEligibility::new(&view).unfit_for_new_topics().is_empty());

        view.set_topic(&TopicName::new("t"), Some(topic_on(&[1], false)));
        assert_eq!(raw(PlacementEligibility::new(&view).unfit_for_new_topics()), [2, 3]);
    }
}
