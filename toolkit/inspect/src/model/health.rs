//! The overview of a cluster, and the rules that find the problems of partitions and brokers.

use std::collections::{BTreeMap, BTreeSet};

use loggos_client::admin::Reassignment;
use loggos_client::metadata::{Metadata, PartitionMetadata};
use loggos_protocol::facts::Rates;
use loggos_protocol::ids::{BrokerId, Timestamp, TopicName, TopicPartition};
use loggos_protocol::kafka::disk_health::{DiskHealth, DiskState};
use loggos_protocol::printable::shell_word;
use serde::Serialize;

use super::broker::BrokerSummary;
use super::finding::Severity::{Critical, Info, Warning};
use super::finding::{Finding, Fix, Part};
use super::group::{GroupSummary, Outage};
use super::hosts::Hosts;
use super::humanize::{self, count, elapsed, elapsed_ms, some_of};
use super::kind::Kind;
use super::log_dir::Disk;
use super::quorum::Voter;
use super::undo;

/// A fuller disk is a warning.
const DISK_WARNING_PERCENT: i64 = 90;
/// A fuller disk is critical.
const DISK_CRITICAL_PERCENT: i64 = 98;
/// A disk that will be full sooner is a warning.
const DISK_WARNING_MS: i64 = 3 * 86_400_000;
/// A disk that will be full sooner is a remark.
const DISK_REMARK_MS: i64 = 30 * 86_400_000;
/// Topics for which one finding offers an unclean election.
const ELECTIONS_MAX: usize = 3;

/// The topic configs that list the replicas to which a throttle applies.
pub const THROTTLED_REPLICAS: [&str; 2] =
    ["leader.replication.throttled.replicas", "follower.replication.throttled.replicas"];

/// The topics whose replicas catch up no faster than a throttle allows.
#[derive(Clone, Debug)]
pub struct Throttles {
    pub topics: BTreeSet<TopicName>,
    /// The lowest rate of any broker.
    pub bytes_per_second: i64,
}

impl Throttles {
    /// The remedy for these partitions, if one of them is throttled.
    fn remedy(&self, ids: &[TopicPartition]) -> Option<String> {
        let topic = &ids.iter().find(|id| self.topics.contains(&id.topic))?.topic;
        let rate = humanize::bytes(self.bytes_per_second as f64);
        let [leader, follower] = THROTTLED_REPLICAS;
        Some(format!(
            "A replication throttle of {rate}/s applies to {topic}, whose replicas never catch up if it takes more. \
             Unless a reassignment needs the throttle, remove it: `loggos topic alter {topic} --delete-config \
             {leader} --delete-config {follower}`."
        ))
    }
}

/// A cluster at a glance.
#[derive(Clone, Debug, Serialize)]
pub struct Overview {
    pub cluster_id: Option<String>,
    /// Worst first. One with a `cause` is for scripts: the finding of that cause tells people of it.
    pub findings: Vec<Finding>,
    /// Groups that stand still, and may or may not be stuck.
    pub unsure: Vec<Finding>,
    pub brokers: Vec<BrokerSummary>,
    /// The voters of the ensemble.
    pub voters: Option<Vec<Voter>>,
    #[serde(skip)]
    pub spares: Vec<Voter>,
    #[serde(skip)]
    pub hosts: Hosts,
    pub topics: usize,
    pub partitions: usize,
    pub groups: Option<usize>,
    pub rates: Option<Rates>,
    /// The groups that lag most.
    pub lagging: Vec<GroupSummary>,
}

pub fn partitions(metadata: &Metadata) -> impl Iterator<Item = (TopicPartition, &PartitionMetadata)> {
    metadata.topics.iter().flat_map(|(name, topic)| {
        topic.partitions.iter().map(|(id, partition)| (TopicPartition::new(name.clone(), *id), partition))
    })
}

/// Whether a partition has a leader, and a replica that is out of sync.
pub fn is_under_replicated(partition: &PartitionMetadata) -> bool {
    partition.leader.is_some() && partition.isr.len() < partition.replicas.len()
}

/// The finding about the brokers that reach no quorum of the coordination servers, among those `responding`.
/// `external` is the coordinator's address, if none of them runs a coordination server itself.
pub fn quorum_finding(
    metadata: &Metadata,
    responding: &BTreeSet<BrokerId>,
    cut_off: &[BrokerId],
    external: Option<&str>,
    hosts: &Hosts,
) -> Option<Finding> {
    if cut_off.is_empty() {
        return None;
    }
    if cut_off.len() < responding.len() {
        let message = format!(
            "Broker {} can't reach a quorum of the coordination servers, although other brokers can.",
            hosts.brokers(cut_off)
        );
        let remedy = "Restore its network to the coordinator's ports. Its log names the address that fails.";
        return Some(
            Finding::new(Warning, Kind::BrokerCutOff, message, remedy).causing(cut_off.iter().copied()),
        );
    }

    // Without a quorum no ISR can shrink, so a single lost replica stops a partition.
    let is_writable = |partition: &PartitionMetadata| {
        partition.leader.is_some() && partition.isr.iter().all(|id| responding.contains(id))
    };
    let stopped = partitions(metadata).filter(|(_, partition)| !is_writable(partition)).count();

    let writes = match stopped {
        0 => "Writes go on at best until a replica fails".to_owned(),
        _ => format!(
            "Writes have stopped in {stopped} of {}",
            count(partitions(metadata).count(), "partition")
        ),
    };
    let message = format!(
        "No broker that responds reaches a quorum of the coordination servers. {writes}. Groups can't join or \
         commit, and no leader can be elected."
    );

    // An external coordinator may be a ZooKeeper, and its outage doesn't explain a broker that is down.
    if let Some(address) = external {
        let remedy = format!(
            "Start a majority of the coordinator's servers at {address}, on the data that they last had, or \
             restore the network to them. If they run, the brokers' logs say why TLS fails. If most are lost \
             for good, see No quorum in docs/guides/troubleshooting.md."
        );
        return Some(Finding::new(Critical, Kind::NoQuorum, message, &remedy));
    }

    let holders = partitions(metadata).flat_map(|(_, partition)| partition.replicas.iter().copied());
    let known: BTreeSet<BrokerId> = metadata.brokers.keys().copied().chain(holders).collect();
    let silent: Vec<BrokerId> = known.difference(responding).copied().collect();
    let servers = match &silent[..] {
        [] => "a majority of the coordination servers".to_owned(),
        silent => format!("the stopped servers (broker {})", hosts.brokers(silent)),
    };
    let remedy = format!(
        "Start {servers}, or restore the network to them. Only if most voters are lost for good, see `loggos \
         coordinator recover --help`."
    );
    Some(
        Finding::new(Critical, Kind::NoQuorum, message, &remedy)
            .explaining(silent.into_iter().map(Part::Broker)),
    )
}

/// The finding about a broker that has no session because of the registry's cluster id.
pub fn mismatch_finding(broker: BrokerId, mismatch: &str, hosts: &Hosts) -> Finding {
    let broker = hosts.broker(broker);
    let message = format!(
        "The coordinator has lost this cluster's registry, or serves another cluster. Broker {broker} says: {mismatch}."
    );
    let remedy = "Start the coordinator on this cluster's data. The brokers keep their records, and return by themselves.";
    Finding::new(Critical, Kind::ForeignRegistry, message, remedy)
}

/// The partitions without a leader.
pub fn outages(
    metadata: &Metadata,
    since: &BTreeMap<TopicPartition, Timestamp>,
) -> BTreeMap<TopicPartition, Outage> {
    let outage = |(id, partition): (TopicPartition, &PartitionMetadata)| {
        let (live, mut down): (Vec<BrokerId>, Vec<_>) =
            partition.replicas.iter().partition(|broker| metadata.brokers.contains_key(broker));
        down.sort();
        let since = since.get(&id).copied();

        // With a dead broker in the ISR, the live ones may only be waiting for their election.
        let is_isr_live = partition.isr.iter().all(|broker| live.contains(broker));
        let offline = if is_isr_live { partition.isr.clone() } else { Vec::new() };
        (id, Outage { down, has_live_replica: live.len() > offline.len(), offline, since })
    };
    partitions(metadata).filter(|(_, partition)| partition.leader.is_none()).map(outage).collect()
}

/// The topics for which a finding's command holds an unclean election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// The first few of the finding's own.
    OwnTopics,
    AllTopics,
}

/// One finding for all partitions that have the same outage. `tiered` has the topics with a backup.
pub fn outage_findings(
    outages: &BTreeMap<TopicPartition, Outage>,
    tiered: &BTreeSet<TopicName>,
    hosts: &Hosts,
    now: Timestamp,
) -> Vec<Finding> {
    let mut alike: BTreeMap<&Outage, Vec<&TopicPartition>> = BTreeMap::new();
    for (id, outage) in outages {
        alike.entry(outage).or_default().push(id);
    }

    // After a restore from files, one decision is due for all topics. With several causes it is not.
    let topics: BTreeSet<&TopicName> = outages.keys().map(|id| &id.topic).collect();
    let causes: BTreeSet<_> = outages.values().map(|outage| (&outage.down, &outage.offline)).collect();
    let scope = if topics.len() > 1 && causes.len() == 1 { Scope::AllTopics } else { Scope::OwnTopics };

    alike.into_iter().map(|(outage, ids)| no_leader(&ids, outage, scope, tiered, hosts, now)).collect()
}

/// The finding about partitions without a leader.
pub fn no_leader(
    ids: &[&TopicPartition],
    outage: &Outage,
    scope: Scope,
    tiered: &BTreeSet<TopicName>,
    hosts: &Hosts,
    now: Timestamp,
) -> Finding {
    let (has, its) = if ids.len() == 1 { ("has", "its") } else { ("have", "their") };
    let state = outage
        .since
        .map_or("no leader".to_owned(), |since| format!("had no leader for {}", elapsed(since, now)));
    let replica = if outage.has_live_replica { "in-sync replica" } else { "replica" };

    let (cause, remedy) = match &outage.down[..] {
        _ if !outage.offline.is_empty() => (
            format!("{its} {replica} on broker {} is offline", hosts.brokers(&outage.offline)),
            "That broker's log names the directory that it can't open, and it retries by itself.".to_owned(),
        ),
        [] => (
            "no live replica is in sync".to_owned(),
            "If a broker was started on another data directory, start it on its own.".to_owned(),
        ),
        [one] => (
            format!("broker {} held {its} only {replica} and is down", hosts.broker(*one)),
            format!("Start broker {} again.", hosts.broker(*one)),
        ),
        all => (
            format!("brokers {} held {its} {replica}s and are down", hosts.brokers(all)),
            "Start them again.".to_owned(),
        ),
    };

    let holders = if outage.offline.is_empty() { &outage.down } else { &outage.offline };
    let finding =
        Finding::new(Critical, Kind::NoLeader, format!("{} {has} {state}: {cause}.", some_of(ids)), &remedy)
            .due_to(holders.iter().copied().map(Part::Replicas));

    // A running broker with an offline replica still has the records that an unclean election would lose.
    if !outage.has_live_replica || !outage.offline.is_empty() {
        return finding;
    }

    let topics: BTreeSet<&TopicName> = ids.iter().map(|id| &id.topic).collect();
    let mut backed_up = topics.iter().filter(|topic| tiered.contains(*topic));
    let mut fork =
        backed_up.next().map(|topic| undo::of_unclean_election(topic, "now") + " ").unwrap_or_default();
    if backed_up.next().is_some() {
        fork += "So does a fork of each other tiered topic. ";
    }

    let topics: Vec<&TopicName> = topics.into_iter().take(ELECTIONS_MAX).collect();
    let names = match scope {
        Scope::OwnTopics => Vec::from_iter(topics.iter().map(|topic| shell_word(topic.as_str()))).join(" "),
        Scope::AllTopics => "--all-topics".to_owned(),
    };
    let election = format!(
        "{fork}Only if no disk with an in-sync replica can come back, hold an unclean election, which loses the \
         records that the new leader lacks: `loggos topic elect-leaders --unclean {names}` shows it, and \
         --execute holds it."
    );
    finding
        .or_at_a_loss(election)
        .with(topics.into_iter().map(|topic| Fix::ElectUnclean { topic: topic.clone() }))
}

/// The findings about each broker's replicas that are out of sync. One that a reassignment is adding has
/// never been in sync, and nothing relies on it yet.
pub fn replication_findings(
    metadata: &Metadata,
    min_isr: &BTreeMap<TopicName, usize>,
    moving: &BTreeMap<TopicPartition, Reassignment>,
    throttles: Option<&Throttles>,
    hosts: &Hosts,
) -> Vec<Finding> {
    let mut lagging: BTreeMap<(BrokerId, Kind), Vec<TopicPartition>> = BTreeMap::new();
    for (id, partition) in partitions(metadata).filter(|(_, partition)| is_under_replicated(partition)) {
        let adding = moving.get(&id).map_or(&[][..], |reassignment| &reassignment.adding);
        let is_below_min_isr = min_isr.get(&id.topic).is_some_and(|min| partition.isr.len() < *min);
        let kind = if is_below_min_isr { Kind::UnderMinIsr } else { Kind::UnderReplicated };

        for broker in &partition.replicas {
            if !partition.isr.contains(broker) && !adding.contains(broker) {
                lagging.entry((*broker, kind)).or_default().push(id.clone());
            }
        }
    }

    let mut findings = Vec::new();
    for ((broker, kind), ids) in lagging {
        let (severity, what) = match kind {
            Kind::UnderMinIsr => (Critical, "Too few replicas are in sync for writes with acks=all"),
            _ => (Warning, "Replicas are out of sync"),
        };
        let message = format!("{what} in {}: {}.", count(ids.len(), "partition"), some_of(&ids));
        let broker_name = hosts.broker(broker);
        let remedy = match throttles.and_then(|throttles| throttles.remedy(&ids)) {
            Some(remedy) => format!("{remedy} Otherwise check broker {broker_name}."),
            None => format!("Check broker {broker_name}, or let it catch up after a restart."),
        };
        let finding = Finding::new(severity, kind, message, &remedy).due_to([Part::Replicas(broker)]);

        // If nothing else explains a broker that lags, its worse finding stands for both.
        findings.push(match kind {
            Kind::UnderMinIsr => finding.explaining([Part::Lag(broker)]),
            _ => finding.due_to([Part::Lag(broker)]),
        });
    }
    findings
}

/// The finding about a broker with an unhealthy disk.
fn unhealthy_disk(broker: &BrokerSummary) -> Finding {
    let DiskHealth { state, cause } = &broker.disk_health;
    let (kind, what, remedy) = match state {
        DiskState::Full => (Kind::DiskFull, "is full", "Add space, or else delete old records or topics"),
        DiskState::Hung => (Kind::DiskHung, "hangs", "Check the disk and the kernel's log"),
        _ => (Kind::LogDirOffline, "has failed", "Check the disk and the kernel's log"),
    };

    let mut message = format!("The disk of broker {} {what}: {cause}.", broker.name());
    if broker.log_dirs.len() > 1 {
        let sick = broker.log_dirs.iter().filter(|dir| dir.health.state.is_sick());
        let paths: Vec<String> = sick.map(|dir| dir.path.clone()).collect();
        message = format!(
            "A disk of broker {} {what}: {cause}. Out of service: {}.",
            broker.name(),
            some_of(&paths)
        );
    }
    Finding::new(Critical, kind, message, &format!("{remedy}. A Loggos broker comes back by itself."))
}

/// The finding about a broker that is registered with `address`, and doesn't respond there.
fn unresponsive(broker: &BrokerSummary, address: &str) -> Finding {
    let name = broker.name();
    let (message, remedy) = match &broker.other_cluster {
        Some(cluster) => (
            format!(
                "Broker {name} is registered, but another cluster, {cluster}, responds at its address, {address}. \
                 Clients that go there see other topics and records."
            ),
            "Start it with an --advertise that leads to it, or correct the name or port mapping of that address."
                .to_owned(),
        ),
        None => (
            format!("Broker {name} is registered, but doesn't respond."),
            format!(
                "Check its process and its --listen, and that this machine reaches {address}. If that address is \
                 wrong, start it with another --advertise."
            ),
        ),
    };
    Finding::new(Warning, Kind::BrokerUnresponsive, message, &remedy)
}

/// The finding about a broker that is down, doesn't respond, or has a sick disk.
fn out_of_service(broker: &BrokerSummary) -> Option<Finding> {
    let name = broker.name();
    let finding = match &broker.address {
        None => {
            let message = format!("Broker {name} is down; it holds {}.", count(broker.keeps, "replica"));
            Finding::new(Warning, Kind::BrokerDown, message, "Start it again.")
        }
        Some(address) if !broker.responds => unresponsive(broker, address),
        Some(_) if broker.disk_health.state.is_sick() => return Some(unhealthy_disk(broker)),
        Some(_) => return None,
    };
    Some(finding.due_to([Part::Broker(broker.broker)]))
}

/// A broker's worst problem.
pub fn broker_finding(broker: &BrokerSummary, now: Timestamp) -> Option<Finding> {
    let id = broker.broker;
    let finding = match out_of_service(broker) {
        Some(finding) => finding.causing([id]).explaining([Part::Broker(id)]),
        None => filling_disk(broker, broker.disk?, now)?,
    };
    Some(finding.with([Fix::ShowBroker { broker: id }]))
}

/// The finding about a disk that is nearly full, or will be full.
fn filling_disk(broker: &BrokerSummary, disk: Disk, now: Timestamp) -> Option<Finding> {
    let left_ms = disk.full_at.map(|at| elapsed_ms(now, at));
    let (severity, kind) = match (disk.percent(), left_ms) {
        (DISK_CRITICAL_PERCENT.., _) => (Critical, Kind::DiskFull),
        (DISK_WARNING_PERCENT.., _) | (_, Some(..DISK_WARNING_MS)) => (Warning, Kind::DiskFull),
        (_, Some(..DISK_REMARK_MS)) => (Info, Kind::DiskFilling),
        _ => return None,
    };

    let free = humanize::bytes(disk.free as f64);
    let (fullest, first) =
        if broker.log_dirs.len() > 1 { ("fullest disk", "one of its disks") } else { ("disk", "it") };
    let mut message =
        format!("The {fullest} of broker {} is {} % full with {free} free.", broker.name(), disk.percent());
    let mut remedy = "Add space, or else lower the retention of the largest topics.";
    if let Some(left_ms) = left_ms {
        let left = humanize::duration(left_ms);
        message += &format!(" At the present traffic and retention {first} will be full in {left}.");
    }

    let causes = broker.filling_topics.iter();
    let causes: Vec<String> =
        causes.map(|cause| format!("{} by {}", cause.topic, humanize::bytes(cause.bytes as f64))).collect();
    if !causes.is_empty() {
        message += &format!(" These topics grow most until then: {}.", some_of(&causes));
        remedy = "Add space or a broker, or else lower their retention. Nothing is deleted ahead of its retention.";
    }
    Some(Finding::new(severity, kind, message, remedy))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::forecast::{Forecast, Growth};

    #[test]
    fn a_filling_disk_is_announced_with_its_time_and_its_topics() {
        let finding = |days: f64| {
            let disk = Some(Disk { total: 10_000_000_000, free: 5_000_000_000, full_at: None });
            let mut broker = BrokerSummary {
                address: Some(String::new()),
                responds: true,
                disk,
                ..BrokerSummary::default()
            };
            let causes = vec![Growth { topic: TopicName::new("clicks"), bytes: 5_000_000_000 }];
            broker.set_forecast(Forecast { seconds_left: days * 86_400.0, causes }, Timestamp::new(0));
            broker_finding(&broker, Timestamp::new(0))
        };

        let soon = finding(2.0).unwrap();
        assert_eq!(soon.severity, Warning);
        assert!(
            soon.message.contains("full in 2 days") && soon.message.contains("clicks by 5.0 GB"),
            "{soon:?}"
        );
        assert_eq!(finding(10.0).unwrap().severity, Info);
        assert!(finding(100.0).is_none());
    }
}
