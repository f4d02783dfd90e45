//! The registry's state of the network links between brokers (decision 0083): each broker's *report* of the
//! peers that it can't reach, and the *verdict*, which lists the bad links and the demoted brokers. A demoted
//! broker leaves its leaderships and coordinator roles to others. The module `links` writes both.

use std::collections::{BTreeMap, BTreeSet};

use loggos_protocol::facts::BadLink;
use loggos_protocol::ids::{BrokerEpoch, BrokerId, PartitionId, Timestamp};
use loggos_protocol::registry::record::Record;
use loggos_registry::{Op, Registry, RegistryError};
use serde::{Deserialize, Serialize};

use super::{ClusterView, TopicView};

/// The registry node that lists the bad network links and the demoted brokers. It has a child for each broker
/// that reports on its own links.
pub(super) const ROOT: &str = "/brokers/links";
/// While a broker is demoted for a bad network link, only brokers without any bad link coordinate
/// transactions, provided that they are at least 1/N of the live brokers. Otherwise all brokers that aren't
/// demoted do.
const COORDINATORS_DIVISOR: usize = 3;

/// The link between two brokers, in both directions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct BrokerLink(BrokerId, BrokerId);

impl BrokerLink {
    pub fn between(one: BrokerId, other: BrokerId) -> Self {
        Self(one.min(other), one.max(other))
    }

    pub const fn ends(self) -> [BrokerId; 2] {
        [self.0, self.1]
    }

    /// Whether the link has two different ends in ascending order, as every link written by a broker has.
    pub fn is_between_two(self) -> bool {
        self.0 < self.1
    }

    /// The end that is not `broker`; `None` if the link doesn't end there.
    pub fn other_end(self, broker: BrokerId) -> Option<BrokerId> {
        if self.0 == broker { Some(self.1) } else { (self.1 == broker).then_some(self.0) }
    }
}

/// A broker's observation that it can't reach a peer: its test requests (probes) have failed for several
/// seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkFailure {
    /// The peer's broker epoch when the last failed probe began.
    pub peer_epoch: BrokerEpoch,
    /// When the first probe failed in the peer's broker epoch `peer_epoch`. The time serves only to
    /// distinguish one failure from the next.
    pub since: Timestamp,
    /// Whether the peer has answered a small request while a large probe request went unanswered. If so, the
    /// peer is running, and the link probably drops large packets.
    pub passes_small_requests: bool,
}

/// One broker's report in the registry on its network links: the peers that it can't reach, and the peers
/// that can't reach it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkReport {
    /// The broker's epoch when it wrote this report. The report is ignored in any other epoch, so nobody has
    /// to remove it after a crash.
    pub broker_epoch: BrokerEpoch,
    pub unreachable: BTreeMap<BrokerId, LinkFailure>,
    /// The peers that report this broker as unreachable although it is running, which shows that the network
    /// is at fault. Each has the `LinkFailure::since` of its report, to identify the failure that is meant.
    pub running_despite: BTreeMap<BrokerId, Timestamp>,
}

impl Record for LinkReport {
    const WHAT: &'static str = "a broker's report of its links";
}

impl LinkReport {
    /// Replaces or removes a broker's report.
    pub(crate) async fn write(
        registry: &Registry,
        broker: BrokerId,
        report: Option<&Self>,
    ) -> Result<(), RegistryError> {
        let session = registry.session();
        let path = report_node(broker);
        let Some(report) = report else { return session.delete(&path).await };

        session.create_path(&path).await?;
        session.set(&path, &report.to_bytes(), None).await.map(drop)
    }
}

fn report_node(broker: BrokerId) -> String {
    format!("{ROOT}/{}", broker.raw())
}

/// Reads the brokers' reports on their network links. A report counts only if it was written in the broker's
/// current epoch, which `epochs` gives. An empty or corrupt node counts as no report, and the next write
/// replaces it.
pub(super) async fn read_reports(
    registry: &Registry,
    epochs: BTreeMap<BrokerId, BrokerEpoch>,
) -> Result<BTreeMap<BrokerId, LinkReport>, RegistryError> {
    if epochs.is_empty() {
        return Ok(BTreeMap::new());
    }

    let paths = Vec::from_iter(epochs.keys().copied().map(report_node));
    let nodes = registry.session().get_many(&paths).await?;

    let reports = epochs.into_iter().zip(nodes).filter_map(|((broker, epoch), node)| {
        let report = LinkReport::from_bytes(&node?.data).ok()?;
        (report.broker_epoch == epoch).then_some((broker, report))
    });
    Ok(reports.collect())
}

/// The cluster's decision on which network links count as bad, and which brokers are demoted for them. A
/// demoted broker leaves its leaderships and coordinator roles to others.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LinkVerdict {
    /// The links that fail, or that failed recently and have not yet worked for long enough to be trusted
    /// again.
    pub links: BTreeSet<BrokerLink>,
    /// The brokers that must leave their leaderships and coordinator roles to others. A broker stays listed
    /// when it registers anew, because a bad link may also cost the broker its ZooKeeper session.
    #[serde(rename = "aside")]
    pub demoted: BTreeSet<BrokerId>,
}

impl Record for LinkVerdict {
    const WHAT: &'static str = "the verdict on the brokers' links";
}

/// The state of the network links between brokers, as read from the registry: each broker's report of
/// unreachable peers, and the cluster's decision (`verdict`) on bad links and demoted brokers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BrokerLinks {
    pub verdict: LinkVerdict,
    /// The reports of live brokers, in their present broker epochs.
    pub reports: BTreeMap<BrokerId, LinkReport>,
    /// The ZooKeeper version of the node that stores `verdict`. `None` until the node exists: it is created
    /// as the parent of the first report.
    pub(crate) version: Option<i32>,
}

impl BrokerLinks {
    /// Rereads the list of bad links and demoted brokers from the registry. An empty or corrupt node counts
    /// as an empty list, until the next write.
    pub(super) async fn read_verdict(&mut self, registry: &Registry) -> Result<(), RegistryError> {
        let node = registry.session().get(ROOT).await?;
        self.version = node.as_ref().map(|node| node.version);
        self.verdict = node.and_then(|node| LinkVerdict::from_bytes(&node.data).ok()).unwrap_or_default();
        Ok(())
    }

    /// The registry operation that stores a new list of bad links and demoted brokers, on condition that its
    /// node is unchanged since the last read. `None` if the node doesn't exist yet.
    pub(crate) fn replace_verdict(&self, verdict: &LinkVerdict) -> Option<Op> {
        Some(Op::Set { path: ROOT.to_owned(), data: verdict.to_bytes(), version: Some(self.version?) })
    }

    /// The failure that broker `from` reports for its link to broker `to`, if any.
    pub fn failure(&self, from: BrokerId, to: BrokerId) -> Option<&LinkFailure> {
        self.reports.get(&from)?.unreachable.get(&to)
    }

    /// Whether either end of the link reports the other end as unreachable, for whatever reason.
    pub fn is_reported(&self, BrokerLink(one, other): BrokerLink) -> bool {
        self.failure(one, other).is_some() || self.failure(other, one).is_some()
    }
}

impl ClusterView {
    /// The network links that are proven bad: one broker can't reach the other, and that other broker is
    /// known to be running.
    ///
    /// A peer that is dead, paused, starting or overloaded is unreachable too, and must not count. So a peer
    /// counts as running only if it answers small requests, has stated in the registry that it runs despite
    /// this failure, or reports the same link as failing from its side.
    pub fn failing_links(&self) -> BTreeSet<BrokerLink> {
        let current_failure = |from: BrokerId, to: BrokerId| {
            let epoch = self.brokers.get(&to)?.epoch;
            self.links.failure(from, to).filter(|failure| failure.peer_epoch == epoch)
        };

        let mut failing = BTreeSet::new();
        for (from, report) in &self.links.reports {
            for to in report.unreachable.keys().filter(|to| *to != from) {
                let Some(failure) = current_failure(*from, *to) else { continue };
                let contradicted =
                    self.links.reports.get(to).and_then(|other| other.running_despite.get(from));
                let is_running = failure.passes_small_requests
                    || contradicted == Some(&failure.since)
                    || current_failure(*to, *from).is_some();
                if is_running {
                    failing.insert(BrokerLink::between(*from, *to));
                }
            }
        }
        failing
    }

    /// Whether a broker has a bad network link, and was chosen to leave its leaderships and coordinator roles
    /// to other brokers.
    pub fn is_demoted(&self, broker: BrokerId) -> bool {
        self.links.verdict.demoted.contains(&broker)
    }

    /// Whether the network link between two brokers is listed as bad, and at least one of them is demoted
    /// (relieved of leaderships and coordinator roles).
    pub fn is_cut(&self, one: BrokerId, other: BrokerId) -> bool {
        (self.is_demoted(one) || self.is_demoted(other))
            && self.links.verdict.links.contains(&BrokerLink::between(one, other))
    }

    /// Whether a partition's leader must keep `follower` out of the ISR. That is so if the two have a bad
    /// network link, the follower is demoted for it, and the ISR has `min.insync.replicas` members without
    /// the follower. On a link that drops only large packets, the follower would otherwise rejoin whenever
    /// the partition is idle, and then stall the next large batch.
    pub fn shuns(&self, topic: &TopicView, id: PartitionId, follower: BrokerId) -> bool {
        if !self.is_demoted(follower) {
            return false;
        }
        let Some(partition) = topic.partitions.get(&id) else { return false };

        let is_cut_off =
            |replica: BrokerId| self.is_demoted(replica) && self.is_cut(partition.leader, replica);
        let remains = |replica: &&BrokerId| !is_cut_off(**replica) && self.is_online(**replica, topic.id, id);
        let needed = self.min_in_sync(topic).min(partition.replication_factor());
        is_cut_off(follower) && partition.isr.iter().filter(remains).count() >= needed
    }

    /// Whether a broker must leave groups, transactional ids and the controller's role to other brokers. That
    /// is so if it is demoted for a bad network link, unless all live brokers are.
    pub fn yields_coordination(&self, broker: BrokerId) -> bool {
        let demoted = &self.links.verdict.demoted;
        demoted.contains(&broker) && self.brokers.keys().any(|id| !demoted.contains(id))
    }

    /// The brokers that may be group coordinators: the live brokers, without those that are demoted for a bad
    /// network link.
    pub fn group_coordinators(&self) -> impl Iterator<Item = BrokerId> {
        self.brokers.keys().copied().filter(move |id| !self.yields_coordination(*id))
    }

    /// The brokers that may be transaction coordinators.
    ///
    /// Brokers that are demoted for a bad network link are excluded. But a demoted broker still leads the
    /// partitions where it has the only in-sync replica, and coordinators must send it transaction markers.
    /// So the brokers at the other end of its bad links are excluded too, unless that leaves too few.
    pub fn transaction_coordinators(&self) -> Vec<BrokerId> {
        let mut coordinators = Vec::from_iter(self.group_coordinators());
        if coordinators.len() == self.brokers.len() {
            return coordinators;
        }

        let reaches_all = |id: &BrokerId| !self.brokers.keys().any(|other| self.is_cut(*id, *other));
        let reaching_all = coordinators.iter().copied().filter(reaches_all).count();
        if reaching_all * COORDINATORS_DIVISOR >= self.brokers.len() {
            coordinators.retain(reaches_all);
        }
        coordinators
    }

    /// The bad links between live brokers, for operators.
    pub fn bad_links(&self) -> Vec<BadLink> {
        let links = &self.failing_links() | &self.links.verdict.links;
        links.into_iter().filter_map(|link| self.bad_link(link)).collect()
    }

    fn bad_link(&self, link: BrokerLink) -> Option<BadLink> {
        let BrokerLink(one, other) = link;
        let (from, to) = if self.links.failure(one, other).is_some() { (one, other) } else { (other, one) };
        let mut failures = [(from, to), (to, from)].into_iter().filter_map(|(a, b)| self.links.failure(a, b));

        let mut bad = BadLink::default();
        bad.from = from;
        bad.from_host = self.brokers.get(&from)?.host.clone();
        bad.to = to;
        bad.to_host = self.brokers.get(&to)?.host.clone();
        bad.address = self.brokers.get(&to)?.replication.clone();
        bad.is_failing = self.links.is_reported(link);
        bad.passes_small_requests = failures.any(|failure| failure.passes_small_requests);
        bad.aside = link.ends().into_iter().find(|end| self.is_demoted(*end));
        Some(bad)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::registry_races::broker_with;

    pub(crate) const A: BrokerId = BrokerId::new(1);
    pub(crate) const B: BrokerId = BrokerId::new(2);
    pub(crate) const C: BrokerId = BrokerId::new(3);
    const EPOCH: BrokerEpoch = BrokerEpoch::new(1);

    /// A view with this many brokers, numbered from 1.
    pub(crate) fn cluster(brokers: i32) -> ClusterView {
        let brokers = (1..=brokers).map(|id| (BrokerId::new(id), broker_with(&[])));
        ClusterView { brokers: brokers.collect(), ..ClusterView::default() }
    }

    fn report_of(view: &mut ClusterView, broker: BrokerId) -> &mut LinkReport {
        let empty = LinkReport {
            broker_epoch: EPOCH,
            unreachable: BTreeMap::new(),
            running_despite: BTreeMap::new(),
        };
        view.links.reports.entry(broker).or_insert(empty)
    }

    pub(crate) fn report(view: &mut ClusterView, from: BrokerId, to: BrokerId, passes_small_requests: bool) {
        let failure = LinkFailure { peer_epoch: EPOCH, since: Timestamp::new(7), passes_small_requests };
        report_of(view, from).unreachable.insert(to, failure);
    }

    /// Marks the network links between broker `B` and each of `peers` as bad, and `B` as the demoted broker.
    pub(crate) fn demote(view: &mut ClusterView, peers: &[BrokerId]) {
        let links = peers.iter().map(|peer| BrokerLink::between(B, *peer)).collect();
        view.links.verdict = LinkVerdict { links, demoted: [B].into() };
    }

    #[test]
    fn a_link_fails_only_if_its_unreachable_end_is_shown_to_run() {
        let mut silent = cluster(3);
        report(&mut silent, A, B, false);
        report(&mut silent, C, B, false);
        let fails_after = |change: &dyn Fn(&mut ClusterView)| {
            let mut view = silent.clone();
            change(&mut view);
            view.failing_links().contains(&BrokerLink::between(A, B))
        };
        let contradict = |view: &mut ClusterView, since: i64| {
            report_of(view, B).running_despite.insert(A, Timestamp::new(since));
        };

        assert!(!fails_after(&|_| {}), "B may be slow or dead");
        assert!(fails_after(&|view| report(view, A, B, true)));
        assert!(fails_after(&|view| report(view, B, A, false)));
        assert!(fails_after(&|view| contradict(view, 7)));
        assert!(!fails_after(&|view| contradict(view, 6)), "that was about an earlier report");

        let restart = |view: &mut ClusterView| {
            report(view, A, B, true);
            view.brokers.entry(B).and_modify(|broker| broker.epoch = BrokerEpoch::new(2));
        };
        assert!(!fails_after(&restart));
    }

    #[test]
    fn coordinators_avoid_a_bad_link() {
        let mut view = cluster(3);
        let coordinators =
            |view: &ClusterView| (Vec::from_iter(view.group_coordinators()), view.transaction_coordinators());

        demote(&mut view, &[C]);
        assert_eq!(coordinators(&view), (vec![A, C], vec![A]));
        demote(&mut view, &[A, C]);
        assert_eq!(coordinators(&view), (vec![A, C], vec![A, C]));

        view.brokers.retain(|id, _| *id == B);
        assert_eq!(coordinators(&view), (vec![B], vec![B]), "the last broker coordinates all");
    }
}
