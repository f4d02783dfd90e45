//! The reasons for being stuck that only share groups have. `stuck` applies them, with those of all groups.

use loggos_protocol::facts::{ClientName, ShareFacts};
use loggos_protocol::ids::Timestamp;
use loggos_protocol::kafka::redrive;
use loggos_protocol::printable::shell_word;

use super::finding::Severity::{Info, Warning};
use super::finding::{Finding, Fix, Severity};
use super::group::{Group, PartitionLag};
use super::humanize::{count, duration, elapsed_ms};
use super::kind::Kind;
use super::progress::stall_ms;

/// The part of `retention.ms` at which an unfinished record is in danger.
const RETENTION_PERCENT: i64 = 80;

/// How long ago the oldest unfinished record was first delivered.
pub fn oldest_open_seconds(row: &PartitionLag, now: Timestamp) -> Option<i64> {
    let delivered = row.share.as_ref()?.oldest.as_ref()?.timestamp.filter(|at| at.raw() >= 0)?;
    Some(elapsed_ms(delivered, now).max(0) / 1000)
}

/// The client that holds the oldest unfinished record, or its member id if the group no longer lists it.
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

pub(super) fn findings(group: &Group, row: &PartitionLag, now: Timestamp) -> impl Iterator<Item = Finding> {
    [target_failing(row), retention_near(row, now), bound_reached(group, row, now), locks_expired(row)]
        .into_iter()
        .flatten()
}

fn locks_expired(row: &PartitionLag) -> Option<Finding> {
    if row.expired_locks == 0 {
        return None;
    }

    let message = format!(
        "{} of {} expired lately, so a key's jobs may have run out of order.",
        count(row.expired_locks, "lock"),
        row.id
    );
    let remedy = "Unless a worker has crashed, raise the group config share.record.lock.duration.ms, or lower \
                  loggos.share.order.max.fetch.records if you have raised it, so that workers finish in time.";
    Some(Finding::new(Warning, Kind::LocksExpired, message, remedy))
}

fn target_failing(row: &PartitionLag) -> Option<Finding> {
    let facts = row.share.as_ref()?;
    let error = facts.dead_letter_error.as_ref()?;
    let records = count(facts.archiving, "record");
    let message = format!("The dead-letter topic doesn't take {records} of {}: {error}.", row.id);
    let remedy =
        "Create or repair that topic. The letters are retried, but retention may delete their records first.";
    Some(Finding::new(Warning, Kind::DeadLettersFailing, message, remedy))
}

fn retention_near(row: &PartitionLag, now: Timestamp) -> Option<Finding> {
    let age_ms = row.next_age_ms(now)?;
    let retention_ms = row.retention_ms?;
    let is_in_danger = row.lag > Some(0) && age_ms / RETENTION_PERCENT >= retention_ms / 100;
    if !is_in_danger {
        return None;
    }

    let message = format!(
        "The oldest unfinished record of {} is {} old, and the topic keeps records for {}.",
        row.id,
        duration(age_ms),
        duration(retention_ms)
    );
    let remedy = "Retention also deletes unfinished records. Raise or hold it, or add members.";
    let fix = Fix::ChangeConfig { topic: row.id.topic.clone(), name: "retention" };
    Some(Finding::new(Warning, Kind::RetentionNear, message, remedy).with([fix]))
}

fn bound_reached(group: &Group, row: &PartitionLag, now: Timestamp) -> Option<Finding> {
    let facts = row.share.as_ref()?;
    let failed = facts.waiting.saturating_add(facts.archiving);
    if facts.is_waiting_full && facts.blocked.is_some_and(|blocked| blocked > failed) {
        Some(key_blocks(group, row, facts, now))
    } else if facts.is_waiting_full {
        let message = format!(
            "{} delivers nothing new, with {} waiting for a retry or a dead letter.{}",
            row.id,
            count(failed, "record"),
            over_budget(group, facts)
        );
        Some(Finding::new(Warning, Kind::TooManyWaiting, message, "See in the members' logs why they fail."))
    } else if facts.is_window_full {
        Some(window_full(group, row, facts, now))
    } else {
        None
    }
}

/// It names no key, since only a user who may read the topic may see one.
fn key_blocks(group: &Group, row: &PartitionLag, facts: &ShareFacts, now: Timestamp) -> Finding {
    let oldest = facts.oldest.as_ref().map(|record| match holder(group, row) {
        Some(holder) => format!(" The oldest open one, offset {}, is with {holder}.", record.offset),
        None => format!(" The oldest open one, offset {}, awaits a retry or a dead letter.", record.offset),
    });
    let message = format!(
        "{} reads no further, with {} waiting behind others of the same key.{}{}",
        row.id,
        count(facts.blocked.unwrap_or(0), "record"),
        oldest.unwrap_or_default(),
        over_budget(group, facts)
    );
    let remedy = "That job may only be slow. If one key has most jobs, split that key. If the members' logs show \
                  that the job keeps failing, let them reject it.";
    Finding::new(severity_of_bound(group, row, now), Kind::KeyBlocks, message, remedy)
}

fn window_full(group: &Group, row: &PartitionLag, facts: &ShareFacts, now: Timestamp) -> Finding {
    let oldest = facts.oldest.as_ref().zip(holder(group, row));
    let oldest = oldest.map(|(record, holder)| format!(" The oldest, {}, is with {holder}.", record.offset));
    let held = count(facts.acquired, "record");
    let message =
        format!("Members hold {held} of {}, which is all they may.{}", row.id, oldest.unwrap_or_default());
    let remedy = "If they are slow, let each fetch fewer. Otherwise raise share.partition.max.record.locks.";
    Finding::new(severity_of_bound(group, row, now), Kind::WindowFull, message, remedy)
}

/// A busy group reaches its bounds too, so it is stuck only if a record stays open.
fn severity_of_bound(group: &Group, row: &PartitionLag, now: Timestamp) -> Severity {
    let is_stuck = oldest_open_seconds(row, now).is_some_and(|seconds| seconds * 1000 >= stall_ms(group));
    if is_stuck { Warning } else { Info }
}

/// A further sentence, if the group's memory is why so few records may wait.
fn over_budget(group: &Group, facts: &ShareFacts) -> String {
    if !facts.is_over_budget {
        return String::new();
    }
    format!(" Group {} has used up its part of loggos.share.state.max.bytes.", group.summary.group)
}

/// Whether a broker has reported that this group keeps each key's order.
pub const fn is_ordered(group: &Group) -> bool {
    group.order.is_some()
}

pub(super) fn dead_letters(group: &Group) -> Option<Finding> {
    let letters = group.dead_letters.filter(|letters| *letters > 0)?;
    let topic = group.dead_letter_topic.as_ref()?;
    let owner = &group.summary.group;

    let letters = count(letters, "dead letter");
    let message = if group.dead_letters_are_shared {
        format!(
            "{topic} has {letters} that no redrive of {owner} has passed. It is shared, so they may be other groups'."
        )
    } else {
        format!("Group {owner} has {letters} that no redrive has returned.")
    };
    let remedy = format!(
        "`loggos group redrive {}` returns the group's letters. If none of them can ever succeed, this gives up all \
         that wait: `loggos group reset-offsets {} --share --topic {} --to-latest --execute`.",
        shell_word(owner.as_str()),
        shell_word(redrive::bookmark_group(owner).as_str()),
        shell_word(topic.as_str())
    );
    Some(Finding::new(Info, Kind::DeadLetters, message, &remedy))
}

#[cfg(test)]
mod tests {
    use loggos_client::group_admin::{GroupDescription, GroupMember};
    use loggos_protocol::facts::{Commit, NextRecord, OpenRecord};
    use loggos_protocol::ids::{BrokerId, GroupId, Offset, PartitionId, TopicPartition};

    use super::*;
    use crate::model::stuck;

    const NOW: Timestamp = Timestamp::new(10_000_000);

    /// A group with one member, which holds record 7 of two partitions, after `change` to each.
    fn diagnosed(change: impl Fn(&mut PartitionLag, &mut ShareFacts)) -> Group {
        let partitions =
            Vec::from_iter((0..2).map(|index| TopicPartition::new("jobs", PartitionId::new(index))));
        let offsets = partitions.iter().map(|id| (id.clone(), Offset::new(7))).collect();
        let id = "m1".to_owned();
        let client_id = "worker".to_owned();
        let host = "/10.0.0.1".to_owned();
        let members = vec![GroupMember { id, instance: None, client_id, host, partitions }];
        let kind = "share".to_owned();
        let state = "Stable".to_owned();
        let assignor = String::new();
        let id = GroupId::new("workers");
        let broker = BrokerId::new(1);
        let mut group = Group::new(GroupDescription { id, kind, state, assignor, broker, members }, offsets);
        for row in &mut group.partitions {
            let mut facts = ShareFacts::default();
            let mut oldest = OpenRecord::default();
            oldest.offset = Offset::new(7);
            oldest.holder = Some("m1".to_owned());
            facts.acquired = 2000;
            facts.oldest = Some(oldest);
            row.lag = Some(5000);
            row.retention_ms = Some(1_000_000);
            change(row, &mut facts);
            row.share = Some(facts);
        }
        stuck::diagnose(&mut group, NOW);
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
    fn records_behind_a_key_name_the_oldest_and_are_stuck_only_while_it_stays_open() {
        let block = |facts: &mut ShareFacts| {
            facts.is_waiting_full = true;
            facts.blocked = Some(9400);
            facts.waiting = 600;
        };
        let busy = diagnosed(|_, facts| block(facts));
        assert!(stuck::reasons(&busy).is_empty());
        let message = &busy.summary.findings[0].message;
        assert!(
            message.contains("9,400 records waiting behind") && message.contains("offset 7"),
            "{message}"
        );

        let still = diagnosed(|_, facts| {
            block(facts);
            facts.oldest.as_mut().unwrap().timestamp = Some(Timestamp::new(0));
        });
        assert!(stuck::reasons(&still).into_iter().eq(["key_blocks"]));
    }

    #[test]
    fn expired_locks_are_a_warning_but_no_reason_to_be_stuck() {
        let group = diagnosed(|row, _| row.expired_locks = 3);
        let [finding] = &group.summary.findings[..] else { panic!("{:?}", group.summary.findings) };
        assert_eq!((finding.kind, finding.severity), (Kind::LocksExpired, Warning));
        assert!(finding.message.starts_with("3 locks of jobs-0 expired"), "{}", finding.message);
        assert!(stuck::reasons(&group).is_empty());
    }

    #[test]
    fn the_remedy_of_dead_letters_says_that_its_reset_gives_up_all_of_them() {
        let mut group = diagnosed(|_, _| {});
        group.dead_letter_topic = Some("dlq.workers".into());
        group.dead_letters = Some(2);

        let remedy = dead_letters(&group).unwrap().remedy;
        assert!(remedy.starts_with("`loggos group redrive workers`"), "{remedy}");
        assert!(remedy.contains("all that wait: `loggos group reset-offsets workers.redrive"), "{remedy}");
    }

    #[test]
    fn each_cause_of_a_stuck_queue_is_found_and_a_slow_record_is_none() {
        assert!(diagnosed(|_, _| {}).summary.findings.is_empty());
        let group = diagnosed(|row, facts| {
            facts.is_waiting_full = true;
            facts.dead_letter_error = Some("no such topic".to_owned());
            row.next =
                NextRecord::Found { offset: Offset::new(7), timestamp: Timestamp::new(NOW.raw() - 800_000) };
            // Retention goes by the timestamp, however late the record has arrived.
            row.lag_seconds = Some(1);
            row.commit = Some(Commit::new(Offset::new(7), NOW));
            row.is_shared = true;
        });
        let expected = ["dead_letters_failing", "retention_near", "too_many_waiting"];
        assert!(stuck::reasons(&group).into_iter().eq(expected));
    }
}
