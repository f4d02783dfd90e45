//! Why a group makes no progress. Each rule is a function. Of the rules about a partition, the first
//! that applies explains it. docs/guides/console.md lists them for users.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use loggos_protocol::facts::Departure;
use loggos_protocol::ids::Timestamp;
use loggos_protocol::printable::shell_word;
use loggos_protocol::sentences::{REBALANCE_TIMEOUT_EXPIRED, SESSION_TIMEOUT_EXPIRED};

use super::broker::slope;
use super::finding::Severity::{Info, Warning};
use super::finding::{Finding, Fix};
use super::group::{Group, PartitionLag};
use super::hosts::Hosts;
use super::humanize::{count, duration, elapsed, elapsed_ms, number, some_of};
use super::kind::Kind;
use super::progress::{self, Standstill, Verdict, stall_ms};
use super::suspects::{self, Suspects};
use super::{health, pause, share};

/// The reasons that are about a member, however many of its partitions show them.
const OF_MEMBER: [Kind; 2] = [Kind::NotCommitting, Kind::NotFetching];
/// Ends the remedies that come with a skip. A broker never knows that a record is at fault.
const SKIP_LAST: &str = "Skip a record only if the consumer's log shows that it fails there.";
/// The advice for a standstill that is intended.
const RAISE_STALL: &str = "raise the group config loggos.group.stall.ms.";
/// Partitions that get a finding of their own for the same reason.
const FINDINGS_PER_REASON: usize = 3;
/// A partition with this share of the lag is named.
const HOT_PERCENT: i64 = 80;
/// Members keep timing out if this many have within `TIMEOUTS_MS`.
const TIMEOUTS_MIN: usize = 3;
const TIMEOUTS_MS: i64 = 600_000;
/// The lag of a group that lacks only the commit of its last record, which may have a transaction marker.
const LAST_RECORD_LAG: i64 = 2;
/// How the reason begins with which Java's consumer leaves once `max.poll.interval.ms` has passed.
const POLL_TIMEOUT_EXPIRED: &str = "consumer poll timeout has expired";

/// The partitions that stand still.
struct Stalled<'a> {
    /// The partitions whose member is busy with another partition.
    queued: Vec<&'a PartitionLag>,
    /// The other stalled partitions that have a committed offset, or that nobody reads.
    halted: Vec<&'a PartitionLag>,
    /// The partitions that keep changing hands, each with the time that its record has waited.
    changing_hands: Vec<(&'a PartitionLag, i64)>,
}

/// Sets a group's findings, and the reason of each partition.
pub fn diagnose(group: &mut Group, now: Timestamp) {
    if group.is_bookmark() {
        return;
    }

    // A paused group stands still on purpose.
    let standstills = match group.pause {
        Some(_) => vec![None; group.partitions.len()],
        None => progress::standstills(group, now),
    };
    let suspects = Suspects::new(group, &standstills);

    let mut stalled = Stalled { queued: Vec::new(), halted: Vec::new(), changing_hands: Vec::new() };
    let mut reasons = Vec::new();
    // Each transaction has one finding, however many partitions it holds back.
    let mut by_cause: BTreeMap<(Kind, Option<i64>), Vec<_>> = BTreeMap::new();
    for (row, standstill) in group.partitions.iter().zip(standstills) {
        let is_queued = standstill.is_some_and(|one| one.verdict == Verdict::Queued);
        let mut found = Vec::from_iter(explain(group, row, standstill, &suspects, now));
        found.extend(pause::commits_dropped(group, row));
        if group.pause.is_none() {
            found.extend(share::findings(group, row, now));
        }
        reasons.push(found.first().map(|finding| finding.kind.name()).or(is_queued.then_some("queued")));

        if is_queued {
            stalled.queued.push(row);
        } else if standstill.is_some() && (row.committed.is_some() || group.members.is_empty()) {
            stalled.halted.push(row);
        }
        if let Some(Standstill { waited_ms, keeps_changing_hands: true, .. }) = standstill
            && awaits_commit(group, row, now)
        {
            stalled.changing_hands.push((row, waited_ms));
        }

        for finding in found {
            let transaction =
                if finding.kind == Kind::OpenTransaction { row.transaction.as_ref() } else { None };
            by_cause
                .entry((finding.kind, transaction.map(|open| open.producer)))
                .or_default()
                .push((row, finding));
        }
    }

    let mut findings = match &group.pause {
        Some(status) => pause::findings(group, status, now),
        None => Vec::from_iter(no_members(group, &stalled, now)),
    };
    if group.is_share() {
        findings.extend(share::dead_letters(group));
    } else if group.pause.is_some() {
        findings.extend(rebalance_blocked(group, &stalled, now));
    } else {
        let rules = [rebalance_blocked, members_leaving, idle_members, lag_trend];
        findings.extend(rules.iter().filter_map(|rule| rule(group, &stalled, now)));
    }

    for ((reason, transaction), mut alike) in by_cause {
        if OF_MEMBER.contains(&reason) && !group.is_share() {
            // Each finding lists all of its member's candidates.
            let mut members = BTreeSet::new();
            alike.sort_by_key(|(row, _)| Reverse(row.lag_seconds));
            alike.retain(|(row, _)| members.insert(row.member.clone()));
        }

        alike.sort_by_key(|(row, finding)| (finding.severity, Reverse(row.lag)));
        let is_reported_once = group.is_share()
            || transaction.is_some()
            || reason == Kind::MaybeStuck
            || alike.len() > FINDINGS_PER_REASON;
        if alike.len() > 1 && is_reported_once {
            let others = Vec::from_iter(alike.drain(1..).map(|(row, _)| &row.id));
            alike[0].1.message += &format!(" The same goes for {}.", some_of(&others));
        }
        findings.extend(alike.into_iter().map(|(_, finding)| finding));
    }

    if group.is_share() {
        // These fixes commit an offset, which a share group doesn't have.
        for finding in &mut findings {
            finding.fixes.retain(|fix| !matches!(fix, Fix::SkipRecord { .. } | Fix::SetOffset { .. }));
        }
    }

    findings.sort_by_key(Finding::rank);
    for finding in &mut findings {
        finding.group = Some(group.summary.group.clone());
    }
    group.summary.findings = findings;
    for (row, reason) in group.partitions.iter_mut().zip(reasons) {
        row.reason = reason;
    }
}

/// The reasons for which a diagnosed group is stuck. One that is merely slow isn't, nor is one whose keys
/// went on too early.
pub fn reasons(group: &Group) -> BTreeSet<&'static str> {
    let serious = group.summary.findings.iter().filter(|finding| finding.severity != Info);
    let stops_group = |kind: &Kind| !matches!(kind, Kind::FallingBehind | Kind::LocksExpired);
    serious.map(|finding| finding.kind).filter(stops_group).map(Kind::name).collect()
}

fn explain(
    group: &Group,
    row: &PartitionLag,
    standstill: Option<Standstill>,
    suspects: &Suspects<'_>,
    now: Timestamp,
) -> Option<Finding> {
    if let Some(outage) = &row.outage {
        return Some(health::no_leader(
            &[&row.id],
            outage,
            health::Scope::OwnTopics,
            &Default::default(),
            &Hosts::default(),
            now,
        ));
    }

    if let Some(finding) = records_deleted(group, row).or_else(|| beyond_the_end(row)) {
        return Some(finding);
    }

    let Standstill { waited_ms, verdict, .. } = standstill?;
    if row.member.is_none() && !row.is_shared {
        if verdict == Verdict::Stuck && !group.is_stable() {
            return stuck_in_rebalance(group, row, waited_ms, now);
        }
        return unassigned(group, row);
    }

    let candidates = suspects.around(row);
    let is_uncommitted = !suspects.commits_topic_of(row);
    let drops_commits = pause::dropped_commit(group, row).is_some();
    let not_fetching = not_fetching(group, row, candidates);
    if let Some(finding) = open_transaction(row, now) {
        return Some(finding);
    }

    match verdict {
        // An old record of a share group may only wait for its retry.
        _ if group.is_share() => not_fetching,
        Verdict::Queued => None,
        // The member works on elsewhere, as it does beside a changelog that it has paused.
        _ if is_uncommitted && suspects.has_committed_within(row, waited_ms, now) => never_commits(row),
        _ if is_uncommitted && not_fetching.is_none() => never_commits(row),
        // The consumer does commit, as the finding `commits_dropped` says.
        Verdict::Unsure if drops_commits => None,
        Verdict::Stuck if drops_commits => not_fetching,
        Verdict::Unsure => unsure(row, waited_ms),
        Verdict::Stuck => not_fetching.or_else(|| not_committing(row, waited_ms, candidates)),
    }
}

fn records_deleted(group: &Group, row: &PartitionLag) -> Option<Finding> {
    let committed = row.committed?;
    let first = row.first?;
    if committed >= first && row.expired == 0 {
        return None;
    }

    let id = &row.id;
    let last = first.plus(-1);
    let (severity, message) = if group.is_share() {
        let records = if row.expired > 0 { count(row.expired, "record") } else { "records".to_owned() };
        (Warning, format!("The group has lost {records} of {id}, deleted while still unfinished."))
    } else if committed == last {
        (
            Info,
            format!(
                "Offset {last} of {id}, a record or a transaction marker, was deleted before it was committed."
            ),
        )
    } else {
        (Warning, format!("Records {committed}–{last} of {id} were deleted before the group committed them."))
    };

    let remedy = "Unless they were deleted on purpose, raise the retention so that it doesn't happen again.";
    Some(Finding::new(severity, Kind::RecordsDeleted, message, remedy).with([
        Fix::ChangeConfig { topic: id.topic.clone(), name: "retention" },
        Fix::SetOffset { partition: id.clone(), offset: first },
    ]))
}

fn beyond_the_end(row: &PartitionLag) -> Option<Finding> {
    let committed = row.committed?;
    let end = row.end?;
    if committed <= end {
        return None;
    }

    let message =
        format!("The committed offset {committed} of {} is beyond the partition's end, {end}.", row.id);
    let remedy = "If the topic is still being copied or restored, wait for that. Otherwise the log was truncated, or \
                  the offset is from another cluster, and the group skips all records up to it unless you reset it.";
    let fix = Fix::SetOffset { partition: row.id.clone(), offset: end };
    Some(Finding::new(Warning, Kind::OffsetOutOfRange, message, remedy).with([fix]))
}

/// Whether only a member's commit is missing for a partition that stands still to go on.
fn awaits_commit(group: &Group, row: &PartitionLag, now: Timestamp) -> bool {
    let is_unsubscribed =
        group.facts.as_ref().is_some_and(|facts| facts.unsubscribed.contains(&row.id.topic));
    let has_other_cause = row.outage.is_some()
        || open_transaction(row, now).is_some()
        || pause::dropped_commit(group, row).is_some();
    row.committed.is_some() && !group.is_share() && !is_unsubscribed && !has_other_cause
}

/// No member holds the partition, so no skip is offered.
fn stuck_in_rebalance(group: &Group, row: &PartitionLag, waited_ms: i64, now: Timestamp) -> Option<Finding> {
    if progress::consuming_since(group).is_none() || !awaits_commit(group, row, now) {
        return None;
    }

    let message = format!(
        "The committed offset of {} has stayed at {} for {}, and the group is rebalancing.",
        row.id,
        row.committed?,
        duration(waited_ms)
    );
    let remedy =
        "See the members' logs. One that takes longer than max.poll.interval.ms loses its partitions.";
    Some(Finding::new(Warning, Kind::NotCommitting, message, remedy))
}

fn unassigned(group: &Group, row: &PartitionLag) -> Option<Finding> {
    if !group.is_stable() {
        return None;
    }

    let lag = row.lag?;
    let message = format!("No member is assigned {}, which has {} waiting.", row.id, count(lag, "record"));
    let mut remedy = "If the group should read this topic, check its subscription.".to_owned();

    let topic = &row.id.topic;
    let first = group.partitions.partition_point(|other| other.id.topic < *topic);
    let mut of_topic = group.partitions[first..].iter().take_while(|other| other.id.topic == *topic);
    if of_topic.all(|other| other.member.is_none() && !other.is_shared) {
        let condition = if group.is_share() { ", while its members are stopped" } else { "" };
        remedy += &format!(
            " If it no longer should, `loggos group delete {} --topic {}` deletes its offsets there, and so ends \
             that lag{condition}.",
            shell_word(group.summary.group.as_str()),
            shell_word(topic.as_str())
        );
    }
    Some(Finding::new(Info, Kind::Unassigned, message, &remedy))
}

fn open_transaction(row: &PartitionLag, now: Timestamp) -> Option<Finding> {
    let open = row.transaction.as_ref()?;
    let waits_at = match &row.share {
        Some(share) => Some(share.delivery_end),
        None if row.committed.is_some() => row.next_offset(),
        None => row.position.or(row.next_offset()),
    };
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
    let remedy = "Its producer may only be slow, so see that producer's log. Abort the transaction only if the \
                  producer is gone, since that discards its records.";
    Some(Finding::new(Warning, Kind::OpenTransaction, message, remedy).with(fix))
}

fn not_fetching(group: &Group, row: &PartitionLag, candidates: &[&PartitionLag]) -> Option<Finding> {
    let idle = row.fetchers.iter().map(|fetcher| fetcher.idle_ms).min()?;
    if idle < stall_ms(group) / 2 {
        return None;
    }

    if group.is_share() {
        let message = format!("The group has members, but none has fetched {} lately.", row.id);
        let remedy = "They may be paused or blocked. See their logs, and restart them if they are blocked.";
        return (idle >= stall_ms(group)).then(|| Finding::new(Warning, Kind::NotFetching, message, remedy));
    }

    let mut message = format!(
        "{} holds {} and is still a member, but has fetched nothing for {}.",
        row.client.as_ref()?,
        row.id,
        duration(idle)
    );
    if let Some(list) = suspects::list(candidates) {
        message += &format!(" {list}");
    }

    let remedy = format!(
        "It may only be slow, or pause by design, as for a delayed retry: then {RAISE_STALL} If its log shows that \
         its poll loop is blocked, restart or remove it; the next member repeats its uncommitted records. {SKIP_LAST}"
    );
    let remove = Fix::RemoveMember { member: row.member.clone()? };
    Some(
        Finding::new(Warning, Kind::NotFetching, message, &remedy)
            .with([remove])
            .with(suspects::skips(candidates)),
    )
}

/// What a partition's member is seen to do.
fn activity(row: &PartitionLag) -> Option<String> {
    let client = row.client.as_ref()?;
    let id = &row.id;
    Some(match row.position {
        Some(at) => format!("{client} has fetched {id} up to offset {at}"),
        None => format!("{client} holds {id}"),
    })
}

fn never_commits(row: &PartitionLag) -> Option<Finding> {
    let message = format!("{}, and has never committed in that topic.", activity(row)?);
    let remedy = "It may be slow or blocked, use the topic as a changelog, keep its offsets elsewhere as Flink and \
                  Spark do, or forget to commit.";
    Some(Finding::new(Info, Kind::NeverCommits, message, remedy))
}

fn unsure(row: &PartitionLag, waited_ms: i64) -> Option<Finding> {
    let message = format!(
        "{}, and record {} has waited {} for a commit. It is too early to tell whether the consumer is stuck.",
        activity(row)?,
        row.next_offset()?,
        duration(waited_ms)
    );
    let remedy = "One that is slow, pauses or commits in batches looks the same. See its log.";
    Some(Finding::new(Info, Kind::MaybeStuck, message, remedy))
}

fn not_committing(row: &PartitionLag, waited_ms: i64, candidates: &[&PartitionLag]) -> Option<Finding> {
    let Some(committed) = row.committed else { return unsure(row, waited_ms) };
    let blame = match suspects::list(candidates) {
        Some(list) => list,
        None => format!("Record {} is the first without a commit.", row.next_offset()?),
    };
    let message = format!(
        "{}, but the committed offset has stayed at {committed} for {}. {blame}",
        activity(row)?,
        duration(waited_ms)
    );

    // A broker can't tell a commit that is one short from a poison record at the very end.
    let one_short = if row.lag <= Some(LAST_RECORD_LAG) {
        "The application may be done, and commit its last record's offset instead of the next offset: then let it \
         commit that offset plus one. "
    } else {
        ""
    };
    let remedy = format!(
        "{one_short}The consumer may only be slow, or wait by design, as for a delayed retry: then {RAISE_STALL} Or \
         it fails on that record, or on a later one of the same batch. {SKIP_LAST} The console and `loggos group \
         reset-offsets --pause` can do so while the group runs."
    );
    Some(Finding::new(Warning, Kind::NotCommitting, message, &remedy).with(suspects::skips(candidates)))
}

fn no_members(group: &Group, stalled: &Stalled<'_>, now: Timestamp) -> Option<Finding> {
    if !group.members.is_empty() || stalled.halted.is_empty() {
        return None;
    }

    let waiting = group.partitions.iter().filter_map(|row| row.lag).fold(0, i64::saturating_add);
    let last = match (group.departures.last(), group.facts.as_ref().and_then(|facts| facts.empty_since)) {
        (Some(last), _) => format!(" The last was {}, {} ago.", last.client, elapsed(last.at, now)),
        (None, Some(since)) => format!(" It has had none for {}.", elapsed(since, now)),
        (None, None) => String::new(),
    };
    let message = format!("The group has no members, and {} waiting.{last}", count(waiting, "record"));
    let remedy = format!(
        "Start the consumer. If it runs only now and then, or a mirror keeps its offsets on a standby cluster, \
         {RAISE_STALL} Delete the group only if it is no longer used, since that forgets its offsets."
    );
    Some(Finding::new(Warning, Kind::NoMembers, message, &remedy).with([Fix::DeleteGroup]))
}

fn rebalance_blocked(group: &Group, stalled: &Stalled<'_>, now: Timestamp) -> Option<Finding> {
    let Some(facts) = &group.facts else {
        if stalled.halted.is_empty() || group.members.is_empty() || group.is_stable() {
            return None;
        }

        let state = &group.summary.state;
        let message = format!("The group is rebalancing ({state}), and commits nothing.");
        return Some(Finding::new(
            Warning,
            Kind::RebalanceBlocked,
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
    let remedy = "It may only be busy between two polls. If it has died, remove it, so that the others go on at once; \
                  they repeat its uncommitted records.";
    let remove = Fix::RemoveMember { member: awaited.member.clone() };
    Some(Finding::new(Warning, Kind::RebalanceBlocked, message, remedy).with([remove]))
}

/// Whether a member left because it missed a deadline of its group. A client may give any text as its reason,
/// so the word "timeout" alone proves nothing.
fn has_timed_out(departure: &Departure) -> bool {
    let reason = departure.reason.as_str();
    matches!(reason, SESSION_TIMEOUT_EXPIRED | REBALANCE_TIMEOUT_EXPIRED)
        || reason.starts_with(POLL_TIMEOUT_EXPIRED)
}

fn members_leaving(group: &Group, stalled: &Stalled<'_>, now: Timestamp) -> Option<Finding> {
    changing_hands(group, stalled, now).or_else(|| timing_out(group, now))
}

/// librdkafka gives no reason when it leaves after `max.poll.interval.ms`, so only the standstill shows that.
fn changing_hands(group: &Group, stalled: &Stalled<'_>, now: Timestamp) -> Option<Finding> {
    let (row, waited_ms) = stalled.changing_hands.iter().max_by_key(|(_, waited_ms)| *waited_ms)?;
    let last = group.departures.last()?;
    let reason = if last.reason.is_empty() { String::new() } else { format!(" (\"{}\")", last.reason) };
    let message = format!(
        "{} keeps changing hands, and its record {} has waited {} for a commit. The last member to leave was \
         {}{reason}, {} ago.",
        row.id,
        row.next_offset()?,
        duration(*waited_ms),
        last.client,
        elapsed(last.at, now)
    );
    let remedy = "If that record or its batch takes longer than max.poll.interval.ms, raise that limit or \
                  poll fewer records. If the members crash, see their logs.";
    Some(Finding::new(Warning, Kind::MembersLeaving, message, remedy))
}

/// Only timeouts count, because members also leave cleanly in every deployment.
fn timing_out(group: &Group, now: Timestamp) -> Option<Finding> {
    let is_recent_timeout = |one: &&Departure| has_timed_out(one) && elapsed_ms(one.at, now) < TIMEOUTS_MS;
    let timeouts = Vec::from_iter(group.departures.iter().filter(is_recent_timeout));
    if timeouts.len() < TIMEOUTS_MIN {
        return None;
    }

    let last = timeouts.last()?;
    let message = format!(
        "Members keep timing out: {} in the last {}, among them {} (\"{}\").",
        timeouts.len(),
        elapsed(timeouts.first()?.at, now),
        last.client,
        last.reason
    );
    let remedy = "If they are slow, raise max.poll.interval.ms or lower max.poll.records. If they crash, see their logs.";
    Some(Finding::new(Warning, Kind::MembersLeaving, message, remedy))
}

fn idle_members(group: &Group, _: &Stalled<'_>, _now: Timestamp) -> Option<Finding> {
    let idle = group.members.iter().filter(|member| member.partitions == 0).count();
    let assigned: usize = group.members.iter().map(|member| member.partitions).sum();
    if idle == 0 || assigned == 0 || !group.is_stable() {
        return None;
    }

    let members = group.members.len();
    let have = if idle == 1 { "has" } else { "have" };
    let message = format!(
        "{idle} of {members} members {have} nothing to do: the group reads {}.",
        count(assigned, "partition")
    );

    let widest = group.by_topic().max_by_key(|(_, rows)| rows.len()).filter(|(_, rows)| rows.len() < members);
    let fix = widest.map(|(topic, _)| Fix::AddPartitions { topic: topic.clone(), count: members });
    Some(
        Finding::new(
            Info,
            Kind::IdleMembers,
            message,
            "Unless they are spares, run fewer or add partitions.",
        )
        .with(fix),
    )
}

fn lag_trend(group: &Group, stalled: &Stalled<'_>, now: Timestamp) -> Option<Finding> {
    let lag = group.summary.lag?;
    let behind_ms = group.summary.lag_seconds?.saturating_mul(1000);
    if behind_ms < stall_ms(group) || !stalled.halted.is_empty() {
        return None;
    }

    let backlogs = group.partitions.iter().filter(|row| progress::backlog_commit(group, row, now).is_some());
    let worst = backlogs.max_by_key(|row| row.lag)?;
    let share = worst.lag?.saturating_mul(100).checked_div(lag)?;
    let is_hot = share >= HOT_PERCENT && group.partitions.len() > 1 && stalled.queued.is_empty();
    let detail = match &Vec::from_iter(stalled.queued.iter().map(|row| &row.id))[..] {
        [] if is_hot => format!(" {share} % of the lag is in {}.", worst.id),
        [] => String::new(),
        queued => format!(" Waiting until their member is through another partition: {}.", some_of(queued)),
    };

    let widest = group.by_topic().map(|(_, rows)| rows.len()).max()?;
    let remedy = if group.members.len().max(1) >= widest {
        "More members would have nothing to do. Make the consumer faster, or add partitions first.".to_owned()
    } else if is_hot {
        "If it stays that way, choose a key that spreads records evenly.".to_owned()
    } else {
        format!("More members may speed it up: up to {widest}, one for each partition.")
    };

    let behind = format!("The group is {} behind", duration(behind_ms));
    let rate = |growth: f64| number(growth.abs().round() as i64);
    let (severity, reason, message) = match slope(&group.summary.trend, stall_ms(group) / 2) {
        Some(growth) if growth >= 0.5 => (
            Warning,
            Kind::FallingBehind,
            format!("{behind}, and its lag grows by {} records/s", rate(growth)),
        ),
        Some(growth) if growth <= -0.5 => {
            let left = duration((1000.0 * lag as f64 / -growth) as i64);
            (
                Info,
                Kind::CatchingUp,
                format!("{behind}, and catches up by {} records/s: done in {left}", rate(growth)),
            )
        }
        _ if stalled.queued.is_empty() => return None,
        _ => (Warning, Kind::FallingBehind, behind),
    };
    Some(Finding::new(severity, reason, format!("{message}.{detail}"), &remedy))
}
