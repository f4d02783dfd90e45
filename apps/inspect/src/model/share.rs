//! Why a share group makes no progress. docs/guides/queues.md lists the reasons for users.

use std::collections::BTreeMap;

use loggos_protocol::facts::ClientName;
use loggos_protocol::ids::Timestamp;

use super::finding::Severity::{Info, Warning};
use super::finding::{Finding, Fix};
use super::group::{Group, PartitionLag};
use super::health;
use super::humanize::{count, duration, elapsed_ms, some_of};
use super::progress::stall_ms;

/// `loggos group redrive` keeps its progress in the share group whose name has this added.
pub const REDRIVE_SUFFIX: &str = ".redrive";
/// The part of `retention.ms` at which an unfinished record is in danger.
const RETENTION_PERCENT: i64 = 80;

/// How long ago the oldest unfinished record was first delivered.
pub fn oldest_open_seconds(row: &PartitionLag, now: Timestamp) -> Option<i64> {
    let delivered = row.share.as_ref()?.oldest.as_ref()?.timestamp.filter(|at| at.raw() >= 0)?;
    Some(elapsed_ms(delivered, now).max(0) / 1000)
}

/// The client that holds that record, or its member id if the group no longer lists it.
pub fn holder(group: &Group, row: &PartitionLag) -> Option<String> {
    let id = row.share.as_ref()?.oldest.as_ref()?.holder.as_ref()?;
    let member = group.members.iter().find(|member| member.member == *id);
    Some(
        member.map_or_else(
            || id.clone(),
            |one| format!("{} ({id})", ClientName::new(&one.client_id, &one.host)),
        ),
    )
}

/// Sets a share group's findings, one for each reason, and the reason of each partition.
pub fn diagnose(group: &mut Group, now: Timestamp) {
    let mut by_reason: BTreeMap<&str, Vec<(Finding, String)>> = BTreeMap::new();
    let mut reasons = Vec::new();
    for row in &group.partitions {
        let outage = row.outage.as_ref().map(|outage| health::no_leader(&[&row.id], outage, now));
        let all = [outage, target_failing(row), retention_near(row), bound_reached(group, row, now)];
        reasons.push(all.iter().flatten().next().map(|finding| finding.reason));
        for finding in all.into_iter().flatten() {
            by_reason.entry(finding.reason).or_default().push((finding, row.id.to_string()));
        }
    }
    let mut findings = Vec::from_iter(no_members(group));
    for mut alike in by_reason.into_values() {
        alike.sort_by_key(|(finding, _)| finding.severity);
        let (mut first, _) = alike.remove(0);
        if !alike.is_empty() {
            let others = Vec::from_iter(alike.into_iter().map(|(_, id)| id));
            first.message += &format!(" The same goes for {}.", some_of(&others));
        }
        findings.push(first);
    }
    findings.sort_by_key(Finding::rank);
    findings.iter_mut().for_each(|finding| finding.group = Some(group.summary.group.clone()));
    group.summary.findings = findings;
    group.partitions.iter_mut().zip(reasons).for_each(|(row, reason)| row.reason = reason);
}

fn target_failing(row: &PartitionLag) -> Option<Finding> {
    let facts = row.share.as_ref()?;
    let (error, records) = (facts.dead_letter_error.as_ref()?, count(facts.archiving, "record"));
    let message = format!("The dead-letter topic doesn't take {records} of {}: {error}.", row.id);
    let remedy = "Create or repair that topic. The records are kept, and their letters are retried.";
    Some(Finding::new(Warning, "dead_letters_failing", message, remedy))
}

fn retention_near(row: &PartitionLag) -> Option<Finding> {
    let (age_ms, retention_ms) = (row.lag_seconds?.saturating_mul(1000), row.retention_ms?);
    (row.lag > Some(0) && age_ms / RETENTION_PERCENT >= retention_ms / 100).then_some(())?;
    let message = format!(
        "The oldest unfinished record of {} is {} old, and the topic keeps records for {}.",
        row.id,
        duration(age_ms),
        duration(retention_ms)
    );
    let remedy = "Retention also deletes unfinished records. Raise it, or add members.";
    let fix = Fix::ChangeConfig { topic: row.id.topic.clone(), name: "retention" };
    Some(Finding::new(Warning, "retention_near", message, remedy).with([fix]))
}

fn bound_reached(group: &Group, row: &PartitionLag, now: Timestamp) -> Option<Finding> {
    let facts = row.share.as_ref()?;
    if facts.is_waiting_full {
        let waiting = count(facts.waiting.saturating_add(facts.archiving), "record");
        let message =
            format!("{} delivers nothing new, with {waiting} waiting for a retry or a dead letter.", row.id);
        return Some(Finding::new(
            Warning,
            "too_many_waiting",
            message,
            "See in the members' logs why they fail.",
        ));
    }
    facts.is_window_full.then_some(())?;
    let oldest = facts.oldest.as_ref().zip(holder(group, row));
    let oldest = oldest.map(|(record, holder)| format!(" The oldest, {}, is with {holder}.", record.offset));
    let held = count(facts.acquired, "record");
    let message =
        format!("Members hold {held} of {}, which is all they may.{}", row.id, oldest.unwrap_or_default());
    let remedy = "If they are slow, let each fetch fewer. Otherwise raise share.partition.max.record.locks.";
    // A busy group fills its window too, so it is stuck only if a record stays open.
    let is_stuck = oldest_open_seconds(row, now).is_some_and(|seconds| seconds * 1000 >= stall_ms(group));
    Some(Finding::new(if is_stuck { Warning } else { Info }, "window_full", message, remedy))
}

fn no_members(group: &Group) -> Option<Finding> {
    let lag = group.summary.lag.filter(|lag| *lag > 0 && group.members.is_empty())?;
    if let Some(source) = group.summary.group.as_str().strip_suffix(REDRIVE_SUFFIX) {
        let message = format!("The last redrive of group {source} has left {}.", count(lag, "dead letter"));
        return Some(Finding::new(Info, "dead_letters", message, "`loggos group redrive` returns them."));
    }
    group.summary.lag_seconds.filter(|seconds| seconds.saturating_mul(1000) >= stall_ms(group))?;
    let message = format!("The group has no members, and {} waiting.", count(lag, "record"));
    let remedy = "Start the consumer, or delete the group if it is no longer used.";
    Some(Finding::new(Warning, "no_members", message, remedy).with([Fix::DeleteGroup]))
}

#[cfg(test)]
mod tests {
    use loggos_client::group_admin::{GroupDescription, GroupMember};
    use loggos_protocol::facts::{OpenRecord, ShareFacts};
    use loggos_protocol::ids::{BrokerId, GroupId, Offset, PartitionId, TopicPartition};

    use super::*;
    use crate::model::stuck;

    const NOW: Timestamp = Timestamp::new(10_000_000);

    /// A group with one member, which holds record 7 of two partitions, after `change` to each.
    fn diagnosed(change: impl Fn(&mut PartitionLag, &mut ShareFacts)) -> Group {
        let partitions =
            Vec::from_iter((0..2).map(|index| TopicPartition::new("jobs", PartitionId::new(index))));
        let offsets = partitions.iter().map(|id| (id.clone(), Offset::new(7))).collect();
        let (id, client_id, host) = ("m1".to_owned(), "worker".to_owned(), "/10.0.0.1".to_owned());
        let members = vec![GroupMember { id, instance: None, client_id, host, partitions }];
        let (kind, state, assignor) = ("share".to_owned(), "Stable".to_owned(), String::new());
        let (id, broker) = (GroupId::new("workers"), BrokerId::new(1));
        let mut group = Group::new(GroupDescription { id, kind, state, assignor, broker, members }, offsets);
        for row in &mut group.partitions {
            let (mut facts, mut oldest) = (ShareFacts::default(), OpenRecord::default());
            (oldest.offset, oldest.holder) = (Offset::new(7), Some("m1".to_owned()));
            (facts.acquired, facts.oldest) = (2000, Some(oldest));
            (row.lag, row.lag_seconds, row.retention_ms) = (Some(5000), Some(700), Some(1_000_000));
            change(row, &mut facts);
            row.share = Some(facts);
        }
        diagnose(&mut group, NOW);
        group
    }

    #[test]
    fn a_full_window_names_the_holder_and_is_stuck_only_while_a_record_stays_open() {
        let busy = diagnosed(|_, facts| facts.is_window_full = true);
        assert!(stuck::reasons(&busy).is_empty());
        let message = &busy.summary.findings[0].message;
        assert!(message.ends_with("7, is with worker@10.0.0.1 (m1). The same goes for jobs-1."), "{message}");
        let still = diagnosed(|_, facts| {
            facts.is_window_full = true;
            facts.oldest.as_mut().unwrap().timestamp = Some(Timestamp::new(0));
        });
        assert!(stuck::reasons(&still).into_iter().eq(["window_full"]));
    }

    #[test]
    fn each_cause_of_a_stuck_queue_is_found_and_a_slow_record_is_none() {
        assert!(diagnosed(|_, _| {}).summary.findings.is_empty());
        let group = diagnosed(|row, facts| {
            (facts.is_waiting_full, facts.dead_letter_error) = (true, Some("no such topic".to_owned()));
            row.lag_seconds = Some(800);
        });
        let expected = ["dead_letters_failing", "retention_near", "too_many_waiting"];
        assert!(stuck::reasons(&group).into_iter().eq(expected));
    }
}
