//! Why a consumer group makes no progress. Each rule is a function. Of the rules about a partition, the first
//! that applies explains it. docs/guides/console.md lists them for users.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use loggos_protocol::facts::{Commit, Departure, NextRecord};
use loggos_protocol::ids::Timestamp;

use super::broker::slope;
use super::finding::Severity::{Critical, Info, Warning};
use super::finding::{Finding, Fix};
use super::group::{Group, PartitionLag};
use super::health;
use super::humanize::{count, duration, elapsed, elapsed_ms, number};

/// The default of `loggos.group.stall.ms`, for brokers without facts.
const STALL_MS: i64 = 20_000;
/// A longer pause between two commits was idleness, not the consumer's commit interval.
const COMMIT_INTERVAL_MAX_MS: i64 = 65_000;
/// The same for consumers that commit without joining, as Flink does at its checkpoints.
const CHECKPOINT_INTERVAL_MAX_MS: i64 = 330_000;
/// Members keep leaving if this many have left within `CHURN_MS`.
const CHURN_DEPARTURES: usize = 3;
const CHURN_MS: i64 = 600_000;
/// Partitions that get a finding of their own for the same reason.
const FINDINGS_PER_REASON: usize = 3;
/// A partition with this share of the lag is named.
const HOT_PERCENT: i64 = 80;

/// Sets a group's findings, and the reason of each partition.
pub fn diagnose(group: &mut Group, now: Timestamp) {
    let mut by_reason: BTreeMap<&str, Vec<(usize, Finding)>> = BTreeMap::new();
    for (index, row) in group.partitions.iter().enumerate() {
        if let Some(finding) = explain(group, row, now) {
            by_reason.entry(finding.reason).or_default().push((index, finding));
        }
    }
    let rules = [no_members, rebalance_blocked, members_leaving, idle_members, lag_trend];
    let mut findings: Vec<Finding> = rules.iter().filter_map(|rule| rule(group, now)).collect();
    for (reason, mut alike) in by_reason {
        alike.iter().for_each(|(index, _)| group.partitions[*index].reason = Some(reason));
        alike.sort_by_key(|(index, finding)| (finding.severity, Reverse(group.partitions[*index].lag)));
        let shown = if alike.len() > FINDINGS_PER_REASON { 1 } else { alike.len() };
        if let more @ 1.. = alike.len() - shown {
            alike[0].1.message += &format!(" The same goes for {}.", count(more, "more partition"));
        }
        findings.extend(alike.into_iter().take(shown).map(|(_, finding)| finding));
    }
    findings.sort_by_key(|finding| finding.severity);
    findings.iter_mut().for_each(|finding| finding.group = Some(group.summary.group.clone()));
    group.summary.findings = findings;
}

/// The reasons for which a diagnosed group is stuck. One that is merely slow isn't.
pub fn reasons(group: &Group) -> BTreeSet<&'static str> {
    let serious = group.summary.findings.iter().filter(|finding| finding.severity != Info);
    serious.map(|finding| finding.reason).filter(|reason| *reason != "falling_behind").collect()
}

fn stall_ms(group: &Group) -> i64 {
    group.facts.as_ref().map_or(STALL_MS, |facts| facts.stall_ms)
}

/// For how long a record has waited without a commit, if that is too long.
pub fn stalled_ms(group: &Group, row: &PartitionLag, now: Timestamp) -> Option<i64> {
    let written = match row.next {
        NextRecord::Found { timestamp, .. } => Some(timestamp).filter(|at| *at <= now),
        // A lag of 1 may be a transaction marker.
        NextRecord::Unknown if row.lag > Some(1) => None,
        _ => return None,
    };
    // New members get time to start, unless they keep being replaced.
    let rebalanced = group.facts.as_ref().and_then(|facts| facts.rebalanced_at);
    let rebalanced = rebalanced.filter(|_| !group.members.is_empty() && churn(group, now).is_none());
    // Without facts, a commit's time is when we first saw it, which matters only if a consumer might commit.
    let commit =
        row.commit.filter(|one| group.facts.is_some() || !group.members.is_empty() || one.interval_ms > 0);
    let waited = elapsed_ms(written.max(rebalanced).max(commit.map(|commit| commit.since))?, now);
    let interval = commit.and_then(|commit| commit_interval_ms(group, commit));
    (waited >= stall_ms(group).max(2 * interval.unwrap_or(0))).then_some(waited)
}

/// How often the consumer commits: the pause before its last commit, unless members changed since it began.
fn commit_interval_ms(group: &Group, commit: Commit) -> Option<i64> {
    let max = if group.members.is_empty() { CHECKPOINT_INTERVAL_MAX_MS } else { COMMIT_INTERVAL_MAX_MS };
    let rebalanced = group.facts.as_ref().and_then(|facts| facts.rebalanced_at);
    let is_typical = rebalanced.is_none_or(|at| elapsed_ms(at, commit.since) >= commit.interval_ms);
    (is_typical && (0..=max).contains(&commit.interval_ms)).then_some(commit.interval_ms)
}

fn stalled(group: &Group, now: Timestamp) -> impl Iterator<Item = &PartitionLag> {
    group
        .partitions
        .iter()
        .filter(move |row| row.committed.is_some() && stalled_ms(group, row, now).is_some())
}

/// The recent departures, if there are many.
fn churn(group: &Group, now: Timestamp) -> Option<&[Departure]> {
    let first = group.departures.iter().position(|one| elapsed_ms(one.at, now) < CHURN_MS)?;
    Some(&group.departures[first..]).filter(|recent| recent.len() >= CHURN_DEPARTURES)
}

fn skip(row: &PartitionLag) -> Option<Fix> {
    Some(Fix::SkipRecord { partition: row.id.clone(), offset: row.next_offset()? })
}

fn explain(group: &Group, row: &PartitionLag, now: Timestamp) -> Option<Finding> {
    if let Some(outage) = &row.outage {
        return Some(health::no_leader(&[&row.id], outage, now));
    }
    records_deleted(row).or_else(|| beyond_the_end(row)).or_else(|| {
        let waited = stalled_ms(group, row, now)?;
        if row.member.is_none() {
            return unassigned(group, row);
        }
        open_transaction(row, now)
            .or_else(|| not_fetching(group, row))
            .or_else(|| not_committing(row, waited))
    })
}

fn records_deleted(row: &PartitionLag) -> Option<Finding> {
    let (committed, first) = row.committed.zip(row.first).filter(|(committed, first)| committed < first)?;
    let (id, last) = (&row.id, first.plus(-1));
    let (severity, message) = if committed == last {
        (
            Info,
            format!(
                "Offset {last} of {id}, a record or a transaction marker, was deleted before it was committed."
            ),
        )
    } else {
        (Warning, format!("Records {committed}–{last} of {id} were deleted before the group committed them."))
    };
    let remedy = "Nothing brings them back. Raise the retention so that it doesn't happen again.";
    Some(Finding::new(severity, "records_deleted", message, remedy).with([
        Fix::ChangeConfig { topic: id.topic.clone(), name: "retention" },
        Fix::SetOffset { partition: id.clone(), offset: first },
    ]))
}

fn beyond_the_end(row: &PartitionLag) -> Option<Finding> {
    let (committed, end) = row.committed.zip(row.end).filter(|(committed, end)| committed > end)?;
    let message =
        format!("The committed offset {committed} of {} is beyond the partition's end, {end}.", row.id);
    let remedy =
        "The log was truncated, or the offset is from another cluster. Reset it, or records will be skipped.";
    let fix = Fix::SetOffset { partition: row.id.clone(), offset: end };
    Some(Finding::new(Warning, "offset_out_of_range", message, remedy).with([fix]))
}

fn unassigned(group: &Group, row: &PartitionLag) -> Option<Finding> {
    let lag = row.lag.filter(|_| group.summary.state == "Stable")?;
    let message = format!("No member is assigned {}, which has {} waiting.", row.id, count(lag, "record"));
    Some(Finding::new(
        Info,
        "unassigned",
        message,
        "If the group should read this topic, check its subscription.",
    ))
}

fn open_transaction(row: &PartitionLag, now: Timestamp) -> Option<Finding> {
    let open = row.transaction.as_ref()?;
    let waits_at =
        if row.committed.is_some() { row.next_offset() } else { row.position.or(row.next_offset()) };
    let reads_committed =
        row.fetchers.is_empty() || row.fetchers.iter().any(|fetcher| fetcher.read_committed);
    if !reads_committed || waits_at? < open.first_offset {
        return None;
    }
    let name = open.id.clone().unwrap_or_else(|| format!("of producer {}", open.producer));
    let age = elapsed_ms(open.since, now);
    let end =
        open.timeout_ms.map(|timeout| format!("; it times out in {}", duration(timeout.saturating_sub(age))));
    let message = format!(
        "Transaction {name} has been open for {} and holds read_committed consumers at offset {} of {}{}.",
        duration(age),
        open.first_offset,
        row.id,
        end.unwrap_or_default()
    );
    let fix = open.id.clone().map(|transactional_id| Fix::AbortTransaction { transactional_id });
    Some(Finding::new(Critical, "open_transaction", message, "Check its producer, or abort it.").with(fix))
}

fn not_fetching(group: &Group, row: &PartitionLag) -> Option<Finding> {
    let idle = row
        .fetchers
        .iter()
        .map(|fetcher| fetcher.idle_ms)
        .min()
        .filter(|idle| *idle >= stall_ms(group) / 2)?;
    let message = format!(
        "{} holds {} and is still a member, but has fetched nothing for {}: its poll loop is blocked or paused.",
        row.client.as_ref()?,
        row.id,
        duration(idle)
    );
    let remedy =
        "Restart it, or remove it so that another member takes over. If that blocks too, suspect the record.";
    let remove = Fix::RemoveMember { member: row.member.clone()? };
    Some(Finding::new(Critical, "not_fetching", message, remedy).with([remove]).with(skip(row)))
}

fn not_committing(row: &PartitionLag, waited_ms: i64) -> Option<Finding> {
    let (client, id) = (row.client.as_ref()?, &row.id);
    let reads = row
        .position
        .map_or_else(|| format!("holds {id}"), |at| format!("has fetched {id} up to offset {at}"));
    let Some(committed) = row.committed else {
        let remedy = "It keeps its offsets elsewhere, as Flink and Spark do, or it forgets to commit.";
        return Some(Finding::new(
            Info,
            "never_commits",
            format!("{client} {reads}, and has never committed."),
            remedy,
        ));
    };
    let message = format!(
        "{client} {reads}, but the committed offset has stayed at {committed} for {}. Record {} is the suspect.",
        duration(waited_ms),
        row.next_offset()?
    );
    let remedy = "See the consumer's log: one that commits in batches may fail on a later record. \
                  To skip the record, stop the group's members first.";
    Some(Finding::new(Critical, "not_committing", message, remedy).with(skip(row)))
}

fn no_members(group: &Group, now: Timestamp) -> Option<Finding> {
    let oldest =
        stalled(group, now).max_by_key(|row| row.lag_seconds).filter(|_| group.members.is_empty())?;
    let waiting = group.partitions.iter().filter_map(|row| row.lag).fold(0, i64::saturating_add);
    let last = match (group.departures.last(), group.facts.as_ref().and_then(|facts| facts.empty_since)) {
        (Some(last), _) => format!(" The last was {}, {} ago.", last.client, elapsed(last.at, now)),
        (None, Some(since)) => format!(" It has had none for {}.", elapsed(since, now)),
        (None, None) => String::new(),
    };
    let message = format!("The group has no members, and {} waiting.{last}", count(waiting, "record"));
    let remedy = "Start the consumer, or delete the group if it is no longer used.";
    Some(Finding::new(Warning, "no_members", message, remedy).with(skip(oldest)).with([Fix::DeleteGroup]))
}

fn rebalance_blocked(group: &Group, now: Timestamp) -> Option<Finding> {
    let Some(facts) = &group.facts else {
        let state = &group.summary.state;
        stalled(group, now).next().filter(|_| !group.members.is_empty() && state != "Stable")?;
        let message = format!("The group is rebalancing ({state}), and commits nothing.");
        return Some(Finding::new(
            Critical,
            "rebalance_blocked",
            message,
            "Look for a member that has stopped polling.",
        ));
    };
    let awaited = facts.awaited.as_ref().filter(|one| elapsed_ms(one.since, now) >= facts.stall_ms / 2)?;
    let message = format!(
        "A rebalance has waited {} for {} to {}. If that member stays silent, it is dropped in {}.",
        elapsed(awaited.since, now),
        awaited.client,
        awaited.task,
        elapsed(now, awaited.until)
    );
    let remedy = "It has died, or is busy between two polls. Remove it, and the others go on.";
    let remove = Fix::RemoveMember { member: awaited.member.clone() };
    Some(Finding::new(Critical, "rebalance_blocked", message, remedy).with([remove]))
}

fn members_leaving(group: &Group, now: Timestamp) -> Option<Finding> {
    let recent = churn(group, now)?;
    let timed_out = |one: &&Departure| one.reason.contains("timeout");
    let (first, example) = (recent.first()?, recent.iter().rfind(timed_out).or(recent.last())?);
    // Members also leave one by one in a rolling restart, and all at once in a shutdown.
    let is_stalled = !group.members.is_empty() && stalled(group, now).next().is_some();
    let is_harmful = is_stalled || recent.iter().filter(timed_out).count() >= CHURN_DEPARTURES;
    let reason = if example.reason.is_empty() {
        "no reason given".to_owned()
    } else {
        format!("\"{}\"", example.reason)
    };
    let message = format!(
        "Members keep leaving: {} in the last {}, among them {} ({reason}).",
        recent.len(),
        elapsed(first.at, now),
        example.client
    );
    let remedy = "If they are slow, raise max.poll.interval.ms or lower max.poll.records. If they crash, see their logs.";
    Some(Finding::new(if is_harmful { Warning } else { Info }, "members_leaving", message, remedy))
}

fn idle_members(group: &Group, _now: Timestamp) -> Option<Finding> {
    let idle = group.members.iter().filter(|member| member.partitions == 0).count();
    let assigned: usize = group.members.iter().map(|member| member.partitions).sum();
    if idle == 0 || assigned == 0 || group.summary.state != "Stable" {
        return None;
    }
    let (members, have) = (group.members.len(), if idle == 1 { "has" } else { "have" });
    let message = format!(
        "{idle} of {members} members {have} nothing to do: the group reads {}.",
        count(assigned, "partition")
    );
    let widest = group.by_topic().max_by_key(|(_, rows)| rows.len()).filter(|(_, rows)| rows.len() < members);
    let fix = widest.map(|(topic, _)| Fix::AddPartitions { topic: topic.clone(), count: members });
    Some(
        Finding::new(Info, "idle_members", message, "Unless they are spares, run fewer or add partitions.")
            .with(fix),
    )
}

fn lag_trend(group: &Group, now: Timestamp) -> Option<Finding> {
    let (lag, behind_ms) = (group.summary.lag?, group.summary.lag_seconds?.saturating_mul(1000));
    if behind_ms < stall_ms(group) || stalled(group, now).next().is_some() {
        return None;
    }
    // Lag that is no older than the last commit is only the pause between two commits.
    let is_backlog = |row: &&PartitionLag| match (row.next, row.commit) {
        (NextRecord::Found { timestamp, .. }, Some(commit)) => {
            elapsed_ms(timestamp, commit.since) >= stall_ms(group) / 2
        }
        _ => false,
    };
    let worst = group.partitions.iter().filter(is_backlog).max_by_key(|row| row.lag)?;
    let growth = slope(&group.summary.trend, stall_ms(group) / 2).filter(|growth| growth.abs() >= 0.5)?;
    let share = worst.lag?.saturating_mul(100).checked_div(lag)?;
    let is_hot = share >= HOT_PERCENT && group.partitions.len() > 1;
    let hot = if is_hot { format!(" {share} % of the lag is in {}.", worst.id) } else { String::new() };
    let remedy =
        if is_hot { "Choose a key that spreads records evenly." } else { "More members may speed it up." };
    let (behind, rate) = (duration(behind_ms), number(growth.abs().round() as i64));
    Some(if growth > 0.0 {
        let message = format!("The group is {behind} behind, and its lag grows by {rate} records/s.{hot}");
        Finding::new(Warning, "falling_behind", message, remedy)
    } else {
        let left = duration((1000.0 * lag as f64 / -growth) as i64);
        let message =
            format!("The group is {behind} behind, and catches up by {rate} records/s: done in {left}.{hot}");
        Finding::new(Info, "catching_up", message, remedy)
    })
}
