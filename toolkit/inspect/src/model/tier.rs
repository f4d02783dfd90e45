//! The model of tiered storage, and its problems.

use std::collections::BTreeMap;

use loggos_protocol::ids::{BrokerId, PartitionId, Timestamp, TopicName};
use loggos_protocol::printable::shell_word;
use loggos_protocol::sentences::{
    GARBAGE_IS_LEFT, OBJECTS_ARE_MISSING, STORE_IS_FULL, VANISHED_TOPIC_IS_KEPT,
};
use loggos_protocol::tiering::{PartitionTier, SnapshotFacts, StoreFacts, enable_command};
use serde::Serialize;

use super::finding::{Finding, Severity};
use super::hosts::Hosts;
use super::humanize::{self, count, some_of};
use super::kind::Kind;

/// An exact snapshot is stale after so many intervals, and after [`STALE_MS_MIN`].
const STALE_INTERVALS: i64 = 3;
const STALE_MS_MIN: i64 = 600_000;
/// A broker that keeps up has a few parts per partition waiting at most.
const BACKLOG_BYTES_MAX: u64 = 1 << 30;

const FULL_STORE_REMEDY: &str = "Add space to the store. Or delete topics or records, and lower \
    loggos.tier.snapshots.hours: they leave the store with their last snapshot, which ends their undo, and \
    backups then resume.";
/// The remedy for a broker's disk that fills while nothing is uploaded.
pub const STUCK_UPLOADS_REMEDY: &str = "Tiered records can't leave the disk while their uploads are stuck, so \
    repair the object store first, or add space. A lower retention of a tiered topic would delete its history \
    before it frees the disk.";

/// The responses of all brokers.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Tiering {
    /// The brokers that use a store.
    pub brokers: BTreeMap<BrokerId, StoreFacts>,
    /// The requested partitions whose leaders respond.
    pub topics: BTreeMap<TopicName, BTreeMap<PartitionId, PartitionTier>>,
}

/// The sums over some tiered partitions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct TierBytes {
    pub tiered_bytes: u64,
    pub local_bytes: u64,
    /// Local bytes behind the tiered end.
    pub untiered_bytes: u64,
    /// The untiered bytes that are due for upload.
    pub backlog_bytes: u64,
}

impl TierBytes {
    pub fn of<'a>(partitions: impl IntoIterator<Item = &'a PartitionTier>) -> Self {
        partitions.into_iter().fold(Self::default(), |sum, one| Self {
            tiered_bytes: sum.tiered_bytes.saturating_add(one.tiered_bytes),
            local_bytes: sum.local_bytes.saturating_add(one.local_bytes),
            untiered_bytes: sum.untiered_bytes.saturating_add(one.untiered_bytes),
            backlog_bytes: sum.backlog_bytes.saturating_add(one.backlog_bytes),
        })
    }
}

impl Tiering {
    /// The facts of the broker that knows the latest snapshots. A broker that lacks `--tier` knows those too,
    /// but has another store, so one that has found the cluster to own its store goes first.
    pub fn store(&self) -> Option<&StoreFacts> {
        let rank = |store: &&StoreFacts| {
            let last_snapshot = store.snapshots.last().map(|last| last.number);
            (store.is_owner, !store.is_in_data_dir, last_snapshot, store.exact_until)
        };
        self.brokers.values().max_by_key(rank)
    }

    pub fn last_exact_snapshot(&self) -> Option<SnapshotFacts> {
        self.store()?.snapshots.iter().rfind(|snapshot| snapshot.is_exact).copied()
    }

    pub fn findings(&self, hosts: &Hosts, now: Timestamp) -> Vec<Finding> {
        let of_brokers =
            self.brokers.iter().flat_map(|(id, store)| broker_findings(&hosts.broker(*id), store));
        of_brokers
            .chain(self.snapshot_finding(now))
            .chain(self.listing_findings())
            .chain(self.obstacle_findings())
            .collect()
    }

    /// A finding for each topic whose records the backup lacks, although it hasn't opted out.
    pub fn untiered_findings(&self) -> Vec<Finding> {
        // Brokers of 0.9.0 report no such topics, so the longest report counts.
        let reported = |store: &&StoreFacts| store.untiered_topics.len() + store.hidden_untiered_topics;
        let Some(store) = self.brokers.values().max_by_key(reported) else { return Vec::new() };

        let mut findings = Vec::new();
        for topic in &store.untiered_topics {
            let message = format!("Topic {topic} is not tiered, so the backup lacks its records.");
            let remedy =
                format!("`{}` tiers it, and remote.storage.enable=false opts out.", enable_command(topic));
            findings.push(Finding::new(Severity::Warning, Kind::UntieredTopic, message, &remedy));
        }

        if store.hidden_untiered_topics > 0 {
            let topics = count(store.hidden_untiered_topics, "untiered topic");
            let message = format!("The backup lacks the records of {topics} that you may not describe.");
            let remedy = "An administrator's `loggos doctor` has the names.";
            findings.push(Finding::new(Severity::Warning, Kind::UntieredTopic, message, remedy));
        }
        findings
    }

    /// Whether some broker can't move its records to the store.
    pub fn has_stuck_uploads(&self) -> bool {
        let is_failing = |store: &StoreFacts| store.refusal.is_some() || store.outage.is_some();
        let mut partitions = self.topics.values().flat_map(BTreeMap::values);
        self.brokers.values().any(is_failing)
            || partitions.any(|one| one.obstacle.is_some() && one.untiered_bytes > 0)
    }

    /// Replaces the advice to lower a retention, where it is the store that keeps the disks full.
    pub fn correct_disk_remedies(&self, findings: &mut [Finding]) {
        if !self.has_stuck_uploads() {
            return;
        }

        for finding in
            findings.iter_mut().filter(|one| matches!(one.kind, Kind::DiskFull | Kind::DiskFilling))
        {
            STUCK_UPLOADS_REMEDY.clone_into(&mut finding.remedy);
        }
    }

    /// The problems of the last garbage collection, which brokers report among those of snapshots.
    fn listing_findings(&self) -> impl Iterator<Item = Finding> {
        self.store().into_iter().flat_map(|store| &store.snapshot_problems).filter_map(|problem| {
            let (what, detail) = problem.split_once(':')?;
            let (reason, remedy) = match what {
                VANISHED_TOPIC_IS_KEPT => return Some(vanished_topic_finding(detail.trim())),
                GARBAGE_IS_LEFT => {
                    (Kind::TierGarbage, "Deleted records stay in the store until the cause is gone.")
                }
                OBJECTS_ARE_MISSING => (
                    Kind::TierMissingObjects,
                    "Brokers upload what their disks have; `loggos tier verify --all` names the rest.",
                ),
                _ => return None,
            };
            Some(Finding::new(Severity::Warning, reason, format!("In the object store, {problem}."), remedy))
        })
    }

    fn snapshot_finding(&self, now: Timestamp) -> Option<Finding> {
        let store = self.store()?;
        // A full store doesn't recover by itself, so its finding doesn't wait until the snapshot is stale.
        if let Some(problem) = store.snapshot_problems.iter().find(|problem| problem.contains(STORE_IS_FULL))
        {
            let message = format!("New records are not backed up: {problem}.");
            return Some(Finding::new(
                Severity::Warning,
                Kind::TierStaleSnapshot,
                message,
                FULL_STORE_REMEDY,
            ));
        }

        let stale_ms = store.interval_ms.saturating_mul(STALE_INTERVALS).max(STALE_MS_MIN);
        let mut message = match store.exact_until {
            Some(until) if humanize::elapsed_ms(until, now) <= stale_ms => return None,
            Some(until) => format!("A restore would lose the last {}.", humanize::elapsed(until, now)),
            // The first one is on its way.
            None if store.snapshot_problems.is_empty() => return None,
            None => "The object store has no exact snapshot to restore.".to_owned(),
        };
        if !store.snapshot_problems.is_empty() {
            message += &format!(" Why: {}.", some_of(&store.snapshot_problems));
        }

        let remedy = "Check the object store and the partitions' leaders, then run `loggos tier snapshot`.";
        Some(Finding::new(Severity::Warning, Kind::TierStaleSnapshot, message, remedy))
    }

    /// One for each topic, since the cause is usually the same in all of its partitions.
    fn obstacle_findings(&self) -> impl Iterator<Item = Finding> {
        let lost = Vec::from_iter(self.brokers.values().flat_map(|store| &store.lost_objects));
        self.topics.iter().filter_map(move |(topic, partitions)| {
            let stuck = partitions.iter().filter_map(|(id, one)| Some((id, one.obstacle.as_ref()?)));

            // An obstacle that is a lost object has its own finding, `tier_lost_object`.
            let mut stuck = stuck.filter(|(_, why)| !lost.iter().any(|lost| lost.ends_with(why.as_str())));
            let (first, obstacle) = stuck.next()?;

            let others = match stuck.count() {
                0 => String::new(),
                others => format!(" and {}", count(others, "other partition")),
            };
            let message = format!("Tiered storage is stuck in {topic}-{first}{others}: {obstacle}.");
            let remedy = if obstacle.contains(STORE_IS_FULL) {
                FULL_STORE_REMEDY
            } else {
                "Check the object store. The leader retries, and keeps the records on its disk meanwhile."
            };
            Some(Finding::new(Severity::Warning, Kind::TierObstacle, message, remedy))
        })
    }
}

fn vanished_topic_finding(topic_id: &str) -> Finding {
    let message = format!(
        "The object store keeps the records of the topic with id {topic_id}, which has vanished from the registry \
         without a deletion."
    );
    let remedy = format!(
        "If its nodes were removed by mistake, put the registry's backup back. To give the records up: `loggos \
         registry set {} deleted`.",
        shell_word(&format!("/tier/heads/{topic_id}"))
    );
    Finding::new(Severity::Warning, Kind::TierGarbage, message, &remedy)
}

fn broker_findings(broker: &str, store: &StoreFacts) -> Vec<Finding> {
    let lost = (!store.lost_objects.is_empty()).then(|| {
        let message = format!("Broker {broker} lacks tiered records of {}.", some_of(&store.lost_objects));
        let remedy = "Put the objects back; `loggos tier verify --all` names them. Only if they are lost for good, \
                      give up their records with loggos topic delete-records.";
        Finding::new(Severity::Critical, Kind::TierLostObject, message, remedy)
    });

    let refused = store.refusal.as_ref().map(|why| {
        let message = format!("Broker {broker} uploads and evicts nothing: {why}.");
        let remedy = "Give all brokers the same --tier, which no other cluster uses. If its bucket is \
                      lost for good, or a restored cluster that took it over has stopped, `loggos tier reset` \
                      shows how to own it again, and --execute does that.";
        Finding::new(Severity::Warning, Kind::TierRefused, message, remedy)
    });

    let outage = store.outage.as_ref().map(|why| {
        let message = format!("Broker {broker} has not reached the object store since its start: {why}.");
        let remedy = "Check the object store, and this broker's --tier and credentials. It retries, and keeps the \
                      records on its disk meanwhile.";
        Finding::new(Severity::Warning, Kind::TierObstacle, message, remedy)
    });

    let backlog = (store.backlog_bytes > BACKLOG_BYTES_MAX).then(|| {
        let message = format!(
            "Broker {broker} has {} waiting for upload.",
            humanize::bytes(store.backlog_bytes as f64)
        );
        let remedy =
            "If that grows, check the object store and remote.log.manager.copy.max.bytes.per.second.";
        Finding::new(Severity::Warning, Kind::TierBacklog, message, remedy)
    });

    [lost, refused, outage, backlog].into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp::new(3_600_000);

    fn found(change: impl FnOnce(&mut StoreFacts)) -> Vec<(&'static str, String)> {
        let mut store = StoreFacts::default();
        store.exact_until = Some(NOW);
        store.interval_ms = 60_000;
        change(&mut store);
        let tiering = Tiering { brokers: [(BrokerId::new(2), store)].into(), ..Tiering::default() };
        let findings = tiering.findings(&Hosts::default(), NOW);
        findings.into_iter().map(|finding| (finding.kind.name(), finding.message)).collect()
    }

    #[test]
    fn a_snapshot_is_stale_after_ten_minutes_and_three_intervals() {
        let old = Some(Timestamp::new(0));
        assert_eq!(found(|store| store.exact_until = Some(Timestamp::new(3_000_000))), []);
        assert_eq!(found(|store| (store.exact_until, store.interval_ms) = (old, 1_200_000)), []);
        assert_eq!(found(|store| store.exact_until = None), []);
        let why = || vec!["a-0 has no leader".to_owned()];
        let stale = found(|store| (store.exact_until, store.snapshot_problems) = (old, why()));
        let message = "A restore would lose the last 60 min. Why: a-0 has no leader.";
        assert_eq!(stale, [("tier_stale_snapshot", message.to_owned())]);
        let none = found(|store| (store.exact_until, store.snapshot_problems) = (None, why()));
        assert!(none[0].1.starts_with("The object store has no exact snapshot"), "{none:?}");
    }

    #[test]
    fn a_broker_without_the_tier_does_not_speak_for_the_store() {
        let (mut owner, mut newcomer) = (StoreFacts::default(), StoreFacts::default());
        owner.is_owner = true;
        newcomer.is_in_data_dir = true;
        newcomer.exact_until = Some(NOW);

        let brokers = [(BrokerId::new(1), owner), (BrokerId::new(2), newcomer)].into();
        assert!(Tiering { brokers, ..Tiering::default() }.store().unwrap().is_owner);
    }

    #[test]
    fn each_problem_of_a_broker_is_a_finding() {
        assert_eq!(found(|store| store.backlog_bytes = BACKLOG_BYTES_MAX), []);
        let all = found(|store| {
            store.backlog_bytes = 2_000_000_000;
            store.refusal = Some("why".to_owned());
            store.lost_objects = vec!["parts/x".to_owned()];
        });
        let reasons = Vec::from_iter(all.iter().map(|(reason, _)| *reason));
        assert_eq!(reasons, ["tier_lost_object", "tier_refused", "tier_backlog"]);
        assert_eq!(all[2].1, "Broker 2 has 2.0 GB waiting for upload.");
    }

    #[test]
    fn an_outage_is_no_refusal_and_no_reason_to_lower_a_retention() {
        let mut disk =
            [Finding::new(Severity::Warning, Kind::DiskFull, String::new(), "Lower the retention.")];
        let mut tiering =
            Tiering { brokers: [(BrokerId::new(2), StoreFacts::default())].into(), ..Tiering::default() };
        tiering.correct_disk_remedies(&mut disk);
        assert_eq!(disk[0].remedy, "Lower the retention.");

        tiering.brokers.values_mut().for_each(|store| store.outage = Some("503".to_owned()));
        tiering.correct_disk_remedies(&mut disk);
        assert_eq!(disk[0].remedy, STUCK_UPLOADS_REMEDY);

        let findings = tiering.findings(&Hosts::default(), NOW);
        assert!(
            matches!(&findings[..], [one] if one.message.contains("503") && !one.remedy.contains("reset"))
        );
    }

    #[test]
    fn the_obstacles_of_a_topic_are_one_finding() {
        let partition = |id: i32| {
            let mut one = PartitionTier::default();
            one.obstacle = (id > 0).then(|| "can't upload".to_owned());
            (PartitionId::new(id), one)
        };
        let topics = [(TopicName::new("a"), (0..4).map(partition).collect())].into();
        let findings = Tiering { topics, ..Tiering::default() }.findings(&Hosts::default(), NOW);
        let messages = Vec::from_iter(findings.iter().map(|finding| finding.message.as_str()));
        assert_eq!(messages, ["Tiered storage is stuck in a-1 and 2 other partitions: can't upload."]);
    }
}
