//! Collects the overview: what is wrong, and the few numbers that describe the whole cluster.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use loggos_boxed::boxed;
use loggos_client::admin::{BrokerAdmin, ConfigOwner, Reassignment};
use loggos_protocol::ids::{GroupId, TopicName, TopicPartition};
use loggos_protocol::tiering::TierQuery;

use crate::groups::Scope;
use crate::inspector::Inspector;
use crate::model::finding::{Finding, Fix, Severity};
use crate::model::group::GroupSummary;
use crate::model::health::{self, Overview};
use crate::model::humanize::some_of;
use crate::model::{balance, quorum, refused, strays, stuck};

/// The most lagging groups that the overview lists.
const LAGGING_MAX: usize = 8;

impl Inspector {
    #[boxed]
    pub async fn overview(&self) -> Overview {
        let problems = TierQuery::default();
        let (brokers, groups, min_isr, moving, tiering, ensemble) = tokio::join!(
            self.brokers(),
            self.groups(Scope::All),
            self.min_isr(),
            self.reassignments_in_progress(),
            self.tiering(&problems),
            self.quorum()
        );

        let responding = self.responsive.keys().copied().collect();
        let mismatch =
            self.extra.iter().find_map(|(id, facts)| Some((*id, facts.cluster_mismatch.as_ref()?)));
        let mut findings = Vec::from_iter(match mismatch {
            Some((broker, mismatch)) => Some(health::mismatch_finding(broker, mismatch)),
            None => health::quorum_finding(&self.metadata, &responding, &self.cut_off()),
        });
        findings.extend(health::outage_findings(
            &health::outages(&self.metadata, &self.leaderless_since()),
            self.now,
        ));
        findings.extend(brokers.iter().filter_map(|broker| health::broker_finding(broker, self.now)));
        findings.extend(brokers.iter().flat_map(|broker| strays::findings(broker, self.now)));
        findings.extend(health::replication_findings(&self.metadata, &min_isr, &moving));
        findings.extend(ensemble.iter().flat_map(quorum::Quorum::findings));
        findings.extend(tiering.findings(self.now));
        findings
            .extend(refused::findings(self.extra.values().flat_map(|one| &one.refused_clients), self.now));
        findings.extend(self.balance().await.into_iter().flat_map(balance::findings));

        let mut groups: Vec<_> = groups.into_iter().map(|group| group.summary).collect();
        // A group that runs and is stuck matters more than one that was abandoned long ago.
        groups.sort_by_key(|group| (group.member_count == 0, Reverse((group.lag_seconds, group.lag))));
        findings.extend(group_findings(&groups));
        findings.sort_by_key(Finding::rank);
        let unsure =
            groups.iter().flat_map(|group| &group.findings).filter(|one| one.reason == stuck::UNSURE);

        let topics = self.metadata.topics.values().filter(|topic| !topic.internal);
        Overview {
            cluster_id: self.metadata.cluster_id.clone(),
            findings,
            unsure: unsure.cloned().collect(),
            topics: topics.clone().count(),
            partitions: topics.map(|topic| topic.partitions.len()).sum(),
            groups: self.knows_all_groups().then_some(groups.len()),
            rates: brokers
                .iter()
                .filter(|broker| broker.address.is_some())
                .map(|broker| broker.rates.as_ref())
                .sum(),
            lagging: groups.into_iter().filter(|group| group.lag > Some(0)).take(LAGGING_MAX).collect(),
            brokers,
            voters: ensemble.map(|ensemble| ensemble.voters),
        }
    }

    /// The reassignments in progress, if any replica is out of sync.
    async fn reassignments_in_progress(&self) -> BTreeMap<TopicPartition, Reassignment> {
        let mut partitions = self.metadata.topics.values().flat_map(|topic| topic.partitions.values());
        if !partitions.any(health::is_under_replicated) {
            return BTreeMap::new();
        }
        self.call(self.any_broker(), BrokerAdmin::reassignments).await.unwrap_or_default()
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

/// The worst finding of each group. A partition without a leader and a transaction are listed once, not for
/// each group that they hold up.
fn group_findings(groups: &[GroupSummary]) -> Vec<Finding> {
    let is_listed = |one: &&Finding| one.severity != Severity::Info && one.reason != "no_leader";
    let mut listed: Vec<(Finding, Vec<&GroupId>)> = Vec::new();
    for finding in groups.iter().filter_map(|group| group.findings.iter().find(is_listed)) {
        let is_transaction = matches!(finding.fixes[..], [Fix::AbortTransaction { .. }]);
        match listed.iter().position(|(other, _)| is_transaction && other.fixes == finding.fixes) {
            Some(index) => listed[index].1.extend(&finding.group),
            None => listed.push((finding.clone(), Vec::new())),
        }
    }

    let complete = |(mut finding, others): (Finding, Vec<&GroupId>)| {
        if !others.is_empty() {
            finding.message += &format!(" It also holds up group {}.", some_of(&others));
        }
        finding
    };
    listed.into_iter().map(complete).collect()
}
