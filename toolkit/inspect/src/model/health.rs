//! The overview of a cluster, and the rules that find the problems of partitions and brokers.

use std::collections::{BTreeMap, BTreeSet};

use loggos_client::admin::Reassignment;
use loggos_client::metadata::{Metadata, PartitionMetadata};
use loggos_protocol::facts::Rates;
use loggos_protocol::ids::{BrokerId, Timestamp, TopicName, TopicPartition};
use loggos_protocol::kafka::disk_health::{DiskHealth, DiskState};
use serde::Serialize;

use super::broker::BrokerSummary;
use super::finding::Severity::{Critical, Info, Warning};
use super::finding::{Finding, Fix};
use super::group::{GroupSummary, Outage};
use super::humanize::{self, count, elapsed, elapsed_ms, some_of};
use super::log_dir::Disk;
use super::quorum::Voter;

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

/// A cluster at a glance.
#[derive(Clone, Debug, Serialize)]
pub struct Overview {
    pub cluster_id: Option<String>,
    /// Worst first.
    pub findings: Vec<Finding>,
    /// Groups that stand still, and may or may not be stuck.
    pub unsure: Vec<Finding>,
    pub brokers: Vec<BrokerSummary>,
    /// The voters of the ensemble.
    pub voters: Option<Vec<Voter>>,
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
pub fn quorum_finding(
    metadata: &Metadata,
    responding: &BTreeSet<BrokerId>,
    cut_off: &[BrokerId],
) -> Option<Finding> {
    if cut_off.is_empty() {
        return None;
    }
    if cut_off.len() < responding.len() {
        let message = format!(
            "Broker {} can't reach a quorum of the coordination servers, although other brokers can.",
            some_of(cut_off)
        );
        return Some(Finding::new(Warning, "broker_cut_off", message, "Check its network and its log."));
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
    let remedy = "Start a majority of the coordination servers, or restore the network to them. If most are lost \
                  for good, see loggos coordinator recover --help.";
    Some(Finding::new(Critical, "no_quorum", message, remedy))
}

/// The finding about a broker that has no session because of the registry's cluster id.
pub fn mismatch_finding(broker: BrokerId, mismatch: &str) -> Finding {
    let message = format!(
        "The coordinator has lost this cluster's registry, or serves another cluster. Broker {broker} says: {mismatch}."
    );
    let remedy = "Start the coordinator on this cluster's data. The brokers keep their records, and return by themselves.";
    Finding::new(Critical, "foreign_registry", message, remedy)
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

/// One finding for all partitions that have the same outage.
pub fn outage_findings(outages: &BTreeMap<TopicPartition, Outage>, now: Timestamp) -> Vec<Finding> {
    let mut alike: BTreeMap<&Outage, Vec<&TopicPartition>> = BTreeMap::new();
    for (id, outage) in outages {
        alike.entry(outage).or_default().push(id);
    }
    alike.into_iter().map(|(outage, ids)| no_leader(&ids, outage, now)).collect()
}

/// The finding about partitions without a leader.
pub fn no_leader(ids: &[&TopicPartition], outage: &Outage, now: Timestamp) -> Finding {
    let (has, its) = if ids.len() == 1 { ("has", "its") } else { ("have", "their") };
    let state = outage
        .since
        .map_or("no leader".to_owned(), |since| format!("had no leader for {}", elapsed(since, now)));
    let replica = if outage.has_live_replica { "in-sync replica" } else { "replica" };

    let (cause, mut remedy) = match &outage.down[..] {
        _ if !outage.offline.is_empty() => (
            format!("{its} {replica} on broker {} is offline", some_of(&outage.offline)),
            "That broker's log names the directory that it can't open, and it retries by itself.".to_owned(),
        ),
        [] => ("no live replica is in sync".to_owned(), "See the controller's log.".to_owned()),
        [one] => (
            format!("broker {one} held {its} only {replica} and is down"),
            format!("Start broker {one} again."),
        ),
        all => (
            format!("brokers {} held {its} {replica}s and are down", some_of(all)),
            "Start them again.".to_owned(),
        ),
    };

    let mut topics = BTreeSet::new();
    if outage.has_live_replica {
        remedy +=
            " An unclean election restores service now, and loses the records that the new leader lacks.";
        topics.extend(ids.iter().map(|id| id.topic.clone()));
    }

    Finding::new(Critical, "no_leader", format!("{} {has} {state}: {cause}.", some_of(ids)), &remedy)
        .with(topics.into_iter().take(ELECTIONS_MAX).map(|topic| Fix::ElectUnclean { topic }))
}

/// The findings about replicas that are out of sync. One that a reassignment is adding has never been in
/// sync, and nothing relies on it yet.
pub fn replication_findings(
    metadata: &Metadata,
    min_isr: &BTreeMap<TopicName, usize>,
    moving: &BTreeMap<TopicPartition, Reassignment>,
) -> Vec<Finding> {
    let mut below_min_isr = Vec::new();
    let mut degraded = Vec::new();
    let mut out_of_sync = BTreeSet::new();
    for (id, partition) in partitions(metadata).filter(|(_, partition)| is_under_replicated(partition)) {
        let adding = moving.get(&id).map_or(&[][..], |reassignment| &reassignment.adding);
        let is_lagging = |broker: &&BrokerId| !partition.isr.contains(broker) && !adding.contains(broker);
        let lagging: Vec<BrokerId> = partition.replicas.iter().filter(is_lagging).copied().collect();
        if lagging.is_empty() {
            continue;
        }

        out_of_sync.extend(lagging);
        let is_below_min_isr = min_isr.get(&id.topic).is_some_and(|min| partition.isr.len() < *min);
        if is_below_min_isr {
            below_min_isr.push(id);
        } else {
            degraded.push(id);
        }
    }

    let remedy = format!(
        "Check broker {}, or let it catch up after a restart.",
        some_of(&Vec::from_iter(out_of_sync))
    );
    let kinds = [
        (below_min_isr, Critical, "under_min_isr", "Too few replicas are in sync for writes with acks=all"),
        (degraded, Warning, "under_replicated", "Replicas are out of sync"),
    ];
    let findings =
        kinds.into_iter().filter(|(ids, ..)| !ids.is_empty()).map(|(ids, severity, reason, what)| {
            Finding::new(
                severity,
                reason,
                format!("{what} in {}: {}.", count(ids.len(), "partition"), some_of(&ids)),
                &remedy,
            )
        });
    findings.collect()
}

/// The finding about a broker with an unhealthy disk.
fn unhealthy_disk(broker: &BrokerSummary) -> Finding {
    let DiskHealth { state, cause } = &broker.disk_health;
    let (reason, what, remedy) = match state {
        DiskState::Full => ("disk_full", "is full", "Delete records or topics, or add space"),
        DiskState::Hung => ("disk_hung", "hangs", "Check the disk and the kernel's log"),
        _ => ("log_dir_offline", "has failed", "Check the disk and the kernel's log"),
    };

    let mut message = format!("The disk of broker {} {what}: {cause}.", broker.broker);
    if broker.log_dirs.len() > 1 {
        let sick = broker.log_dirs.iter().filter(|dir| dir.health.state.is_sick());
        let paths: Vec<String> = sick.map(|dir| dir.path.clone()).collect();
        message = format!(
            "A disk of broker {} {what}: {cause}. Out of service: {}.",
            broker.broker,
            some_of(&paths)
        );
    }
    Finding::new(Critical, reason, message, &format!("{remedy}. A Loggos broker comes back by itself."))
}

/// A broker's worst problem.
pub fn broker_finding(broker: &BrokerSummary, now: Timestamp) -> Option<Finding> {
    let id = broker.broker;
    let finding = if broker.address.is_none() {
        let message = format!("Broker {id} is down; it holds {}.", count(broker.keeps, "replica"));
        let remedy = match broker.state {
            Some(_) => format!("Start it again. If it is gone for good: loggos broker retire {id}"),
            None => format!("Start it again, or replace its replicas: loggos broker drain {id} --replicas"),
        };
        Finding::new(Warning, "broker_down", message, &remedy)
    } else if !broker.responds {
        let message = format!("Broker {id} is registered, but doesn't respond.");
        Finding::new(
            Warning,
            "broker_unresponsive",
            message,
            "Check its process, and that its address can be reached.",
        )
    } else if broker.disk_health.state.is_sick() {
        unhealthy_disk(broker)
    } else {
        filling_disk(broker, broker.disk?, now)?
    };
    Some(finding.with([Fix::ShowBroker { broker: id }]))
}

/// The finding about a disk that is nearly full, or will be full.
fn filling_disk(broker: &BrokerSummary, disk: Disk, now: Timestamp) -> Option<Finding> {
    let left_ms = disk.full_at.map(|at| elapsed_ms(now, at));
    let (severity, reason) = match (disk.percent(), left_ms) {
        (DISK_CRITICAL_PERCENT.., _) => (Critical, "disk_full"),
        (DISK_WARNING_PERCENT.., _) | (_, Some(..DISK_WARNING_MS)) => (Warning, "disk_full"),
        (_, Some(..DISK_REMARK_MS)) => (Info, "disk_filling"),
        _ => return None,
    };

    let free = humanize::bytes(disk.free as f64);
    let (fullest, first) =
        if broker.log_dirs.len() > 1 { ("fullest disk", "one of its disks") } else { ("disk", "it") };
    let mut message =
        format!("The {fullest} of broker {} is {} % full with {free} free.", broker.broker, disk.percent());
    let mut remedy = "Lower the retention of the largest topics, or add space.";
    if let Some(left_ms) = left_ms {
        let left = humanize::duration(left_ms);
        message += &format!(" At the present traffic and retention {first} will be full in {left}.");
    }

    let causes = broker.filling_topics.iter();
    let causes: Vec<String> =
        causes.map(|cause| format!("{} by {}", cause.topic, humanize::bytes(cause.bytes as f64))).collect();
    if !causes.is_empty() {
        message += &format!(" These topics grow most until then: {}.", some_of(&causes));
        remedy =
            "Lower their retention, add space, or add a broker. Nothing is deleted ahead of its retention.";
    }
    Some(Finding::new(severity, reason, message, remedy))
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
