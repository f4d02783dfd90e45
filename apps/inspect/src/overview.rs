//! Collects the overview: what is wrong, and the few numbers that describe the whole cluster.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use loggos_client::admin::ConfigOwner;
use loggos_protocol::ids::TopicName;

use crate::groups::Scope;
use crate::inspector::Inspector;
use crate::model::finding::Severity;
use crate::model::health::{self, Overview};

/// The most lagging groups that the overview lists.
const LAGGING_MAX: usize = 8;

impl Inspector {
    pub async fn overview(&self) -> Overview {
        let (brokers, groups, min_isr) =
            tokio::join!(self.brokers(), self.groups(Scope::All), self.min_isr());
        let mut findings =
            health::outage_findings(&health::outages(&self.metadata, &self.leaderless_since()), self.now);
        findings.extend(brokers.iter().filter_map(|broker| health::broker_finding(broker, self.now)));
        findings.extend(health::replication_findings(&self.metadata, &min_isr));

        let mut groups: Vec<_> = groups.into_iter().map(|group| group.summary).collect();
        // A group that runs and is stuck matters more than one that was abandoned long ago.
        groups.sort_by_key(|group| (group.member_count == 0, Reverse((group.lag_seconds, group.lag))));
        // A partition without a leader is listed once, not for each group that reads it.
        findings.extend(groups.iter().filter_map(|group| {
            group
                .findings
                .iter()
                .find(|one| one.severity != Severity::Info && one.reason != "no_leader")
                .cloned()
        }));
        findings.sort_by_key(|finding| finding.severity);

        let topics = self.metadata.topics.values().filter(|topic| !topic.internal);
        Overview {
            cluster_id: self.metadata.cluster_id.clone(),
            findings,
            topics: topics.clone().count(),
            partitions: topics.map(|topic| topic.partitions.len()).sum(),
            groups: groups.len(),
            rates: self.has_facts().then(|| brokers.iter().filter_map(|broker| broker.rates.as_ref()).sum()),
            lagging: groups.into_iter().filter(|group| group.lag > Some(0)).take(LAGGING_MAX).collect(),
            brokers,
        }
    }

    /// `min.insync.replicas` of the topics that have replicas out of sync.
    async fn min_isr(&self) -> BTreeMap<TopicName, usize> {
        let owners: Vec<ConfigOwner> = (self.metadata.topics.iter())
            .filter(|(_, topic)| topic.partitions.values().any(health::is_under_replicated))
            .map(|(name, _)| ConfigOwner::Topic(name.clone()))
            .collect();
        let configs = self.configs(&owners, &["min.insync.replicas"]).await.into_iter();
        configs
            .filter_map(|(name, configs)| Some((TopicName::new(name), configs.first()?.number()?)))
            .collect()
    }
}
