//! Whether a partition of a group stands still, and how sure that is (decision 0046). A consumer that is
//! slow, sleeps or commits in batches looks like a blocked one for a while, so a verdict needs evidence.
//!
//! A false "stuck" offers to skip a good record, so the evidence is a break with the consumer's own habit.
//! The coordinator keeps that habit as each partition's *pace*: the last commit's step in offsets, and the
//! longest recent pause between commits. A step or a commit's `interval_ms` of 0 is unknown, as at a first
//! commit. Apache Kafka reports no paces, nor any other of the *facts* that Loggos' brokers keep.

use std::collections::BTreeMap;

use loggos_protocol::facts::{Commit, Departure, NextRecord};
use loggos_protocol::ids::Timestamp;

use super::group::{Group, PartitionLag};
use super::humanize::elapsed_ms;

/// The default of `loggos.group.stall.ms`, for brokers without facts.
const STALL_MS: i64 = 20_000;
/// A longer pause between two commits was idleness, not the consumer's commit interval.
const COMMIT_INTERVAL_MAX_MS: i64 = 65_000;
/// The longest commit interval of consumers that commit without joining, as Flink does at its checkpoints.
const CHECKPOINT_INTERVAL_MAX_MS: i64 = 330_000;
/// A standstill of this many times [`stall_ms`] need not have begun in mid-work. By default that exceeds
/// `max.poll.interval.ms`.
const CERTAIN_STALLS: i64 = 16;
/// How long the pause before a first commit counts, as brokers remember the later ones.
const FIRST_PAUSE_KEPT_MS: i64 = 900_000;
/// Offsets that are committed this close in time are one batch.
const BATCH_SPREAD_MS: i64 = 250;
/// New members get time to start, until this many have left while the same record waited.
const RESTARTS_MAX: usize = 3;
/// So many departures while the same record waits need no other evidence. Coordinators remember no more.
const CERTAIN_HANDOVERS: usize = 5;
/// How long a departure counts as a handover: enough for those five at the default `max.poll.interval.ms`.
const HANDOVER_KEPT_MS: i64 = 1_800_000;

/// What it means that a partition's records have waited too long for a commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The partition's member is working through a backlog in another partition.
    Queued,
    /// The partition's member may be slow or blocked.
    Unsure,
    Stuck,
}

#[derive(Clone, Copy, Debug)]
pub struct Standstill {
    pub waited_ms: i64,
    pub verdict: Verdict,
    /// Members keep leaving while the same record waits, so that the partition goes from one to the next.
    pub keeps_changing_hands: bool,
}

pub fn stall_ms(group: &Group) -> i64 {
    group.facts.as_ref().map_or(STALL_MS, |facts| facts.stall_ms)
}

fn rebalanced_at(group: &Group) -> Option<Timestamp> {
    group.facts.as_ref()?.rebalanced_at
}

/// Since when the group has had members without a break, if its coordinator says so.
pub fn consuming_since(group: &Group) -> Option<Timestamp> {
    group.facts.as_ref()?.consuming_since
}

/// The latest rebalance that is known to have come before a commit.
fn rebalance_before(group: &Group, commit: Commit) -> Option<Timestamp> {
    [rebalanced_at(group), consuming_since(group)].into_iter().flatten().find(|at| *at <= commit.since)
}

/// For how long a record has waited without a commit, if that is too long.
pub fn stalled_ms(group: &Group, row: &PartitionLag, now: Timestamp) -> Option<i64> {
    let has_record = match row.next {
        NextRecord::Found { .. } => true,
        // A lag of 1 may be a transaction marker.
        NextRecord::Unknown => row.lag > Some(1),
        _ => false,
    };
    if !has_record {
        return None;
    }

    // A group that starts gets time for that, but a later rebalance doesn't end a standstill. A consumer that
    // crashes at the record again and again would always be starting.
    let mut since = waiting_since(group, row, now);
    if !group.members.is_empty() && handovers(group, row, now).is_empty() {
        // A partition without a commit may have come with the last rebalance.
        let started = if row.committed.is_some() { consuming_since(group) } else { None };
        since = since.max(started.or_else(|| rebalanced_at(group)));
    }

    let waited = elapsed_ms(since?, now);
    if waited >= allowed_ms(group, known_commit(group, row)) { Some(waited) } else { None }
}

/// Since when the next record has been the first without a commit.
fn waiting_since(group: &Group, row: &PartitionLag, now: Timestamp) -> Option<Timestamp> {
    let arrived = arrival(row, now).filter(|at| *at <= now);
    arrived.max(known_commit(group, row).map(|commit| commit.since))
}

/// The members that have left while the next record waited, oldest first. There are none unless several have,
/// and the record was overdue by then: all members of a healthy group leave when it is stopped.
fn handovers<'a>(group: &'a Group, row: &PartitionLag, now: Timestamp) -> &'a [Departure] {
    let since = waiting_since(group, row, now);
    let departures = &group.departures[group.departures.partition_point(|one| Some(one.at) <= since)..];
    if departures.len() < RESTARTS_MAX {
        return &[];
    }

    let last = &departures[departures.len() - 1];
    let allowed = allowed_ms(group, known_commit(group, row));
    if since.is_none_or(|since| elapsed_ms(since, last.at) >= allowed) { departures } else { &[] }
}

/// Whether members go on leaving while a partition stands still. A deployment ends, and its new members work.
fn keeps_changing_hands(group: &Group, row: &PartitionLag, verdict: Verdict, now: Timestamp) -> bool {
    let handovers = handovers(group, row, now);
    let recent = &handovers[handovers.partition_point(|one| elapsed_ms(one.at, now) >= HANDOVER_KEPT_MS)..];
    let [first, .., last] = recent else { return false };

    // A partition that is committed only now and then may sit out a whole deployment.
    let usual_ms = pause_ms(group, row, now).saturating_mul(2);
    if waiting_since(group, row, now).is_some_and(|since| elapsed_ms(since, now) < usual_ms) {
        return false;
    }

    // Each handover delays the other partitions too, so that the member can seem busy with their backlogs.
    let is_stuck = verdict == Verdict::Stuck && !group.members.is_empty();
    let is_long = elapsed_ms(first.at, last.at) >= stall_ms(group).saturating_mul(CERTAIN_STALLS);
    let needed = if is_stuck || is_long { RESTARTS_MAX } else { CERTAIN_HANDOVERS };

    let turns = recent.windows(2).map(|pair| elapsed_ms(pair[0].at, pair[1].at));
    let next_due_ms = stall_ms(group).saturating_add(turns.max().unwrap_or(0).saturating_mul(2));
    recent.len() >= needed && elapsed_ms(last.at, now) < next_due_ms
}

/// Without facts, a commit's time is when we first saw it, which matters only if a consumer might commit.
fn known_commit(group: &Group, row: &PartitionLag) -> Option<Commit> {
    row.commit.filter(|one| group.facts.is_some() || !group.members.is_empty() || one.interval_ms > 0)
}

/// Since when the next record is known to be there. Its timestamp counts, unless samples have disproved that.
fn arrival(row: &PartitionLag, now: Timestamp) -> Option<Timestamp> {
    let NextRecord::Found { timestamp, .. } = row.next else { return None };
    Some(row.late_arrival.map_or(timestamp, |window| window.by.map_or(now, |by| by.min(now))))
}

/// The pause that is normal after a commit.
fn allowed_ms(group: &Group, commit: Option<Commit>) -> i64 {
    let max = if group.members.is_empty() { CHECKPOINT_INTERVAL_MAX_MS } else { COMMIT_INTERVAL_MAX_MS };
    // The pause before a commit counts from the rebalance, if that came in between.
    let interval = commit.map(|commit| match rebalanced_at(group).map(|at| elapsed_ms(at, commit.since)) {
        Some(since_rebalance) if commit.interval_ms == 0 => since_rebalance,
        Some(since_rebalance) => since_rebalance.min(commit.interval_ms),
        None => commit.interval_ms,
    });
    stall_ms(group).max(2 * interval.filter(|interval| (0..=max).contains(interval)).unwrap_or(0))
}

/// The last commit in a partition, if it was made on the way through a backlog. Lag that is no older than
/// the commit is only the pause between two commits.
pub fn backlog_commit(group: &Group, row: &PartitionLag, now: Timestamp) -> Option<Commit> {
    let written = row.last_written.or_else(|| arrival(row, now))?;
    let commit = known_commit(group, row)?;

    let is_in_backlog = elapsed_ms(written, commit.since) >= stall_ms(group) / 2;
    if is_in_backlog { Some(commit) } else { None }
}

/// Whether a partition's last commit could still explain why its member leaves others waiting.
pub fn is_recent(group: &Group, row: &PartitionLag, now: Timestamp) -> bool {
    let pause = row.pace.map_or(0, |pace| pace.pause_ms).saturating_mul(2);
    known_commit(group, row)
        .is_some_and(|commit| elapsed_ms(commit.since, now) < allowed_ms(group, Some(commit)).max(pause))
}

/// What one member, or the whole group, has done in all its partitions.
#[derive(Default)]
struct Work {
    lag: i64,
    /// The member's latest commit in a backlog.
    backlog_commit: Option<Commit>,
    /// The longest pause that it has lately come back from.
    pause_ms: i64,
    /// The offsets that it committed at each time.
    batches: BTreeMap<Timestamp, i64>,
}

impl Work {
    fn add(&mut self, group: &Group, row: &PartitionLag, now: Timestamp) {
        self.lag = self.lag.saturating_add(row.lag.unwrap_or(0));
        self.pause_ms = self.pause_ms.max(pause_ms(group, row, now));

        // Without facts, an offset that was seen only once may be of any age.
        let commit =
            backlog_commit(group, row, now).filter(|one| group.facts.is_some() || one.interval_ms > 0);
        self.backlog_commit = self.backlog_commit.into_iter().chain(commit).max_by_key(|one| one.since);
        if let Some(commit) = row.commit
            && let Some(step) = step(group, row)
        {
            let batch = self.batches.entry(commit.since).or_default();
            *batch = batch.saturating_add(step);
        }
    }
}

/// The standstill of each of a group's partitions.
pub fn standstills(group: &Group, now: Timestamp) -> Vec<Option<Standstill>> {
    let waits: Vec<_> = group.partitions.iter().map(|row| stalled_ms(group, row, now)).collect();
    if waits.iter().all(Option::is_none) {
        return vec![None; waits.len()];
    }

    let mut members: BTreeMap<Option<&str>, Work> = BTreeMap::new();
    let mut all = Work::default();
    for row in &group.partitions {
        members.entry(row.member.as_deref()).or_default().add(group, row, now);
        all.add(group, row, now);
    }

    // A member that has just got a partition has no habit in it yet, so the group's counts.
    let has_rebalanced = rebalanced_at(group).is_some_and(|at| elapsed_ms(at, now) < stall_ms(group));
    let standstill = |(row, waited): (&PartitionLag, Option<i64>)| {
        let waited_ms = waited?;
        let is_between_members = if row.member.is_some() { has_rebalanced } else { !group.is_stable() };
        let work = if is_between_members { &all } else { &members[&row.member.as_deref()] };
        let verdict = verdict(group, row, work, waited_ms, now);
        let keeps_changing_hands = keeps_changing_hands(group, row, verdict, now);
        Some(Standstill { waited_ms, verdict, keeps_changing_hands })
    };
    group.partitions.iter().zip(waits).map(standstill).collect()
}

/// The longest recent pause before a commit in a partition. A first commit ends one that began at the
/// rebalance.
fn pause_ms(group: &Group, row: &PartitionLag, now: Timestamp) -> i64 {
    let first =
        row.commit.filter(|one| one.interval_ms == 0 && elapsed_ms(one.since, now) < FIRST_PAUSE_KEPT_MS);
    let first = first.and_then(|commit| Some(elapsed_ms(rebalance_before(group, commit)?, commit.since)));
    let first = first.filter(|pause| *pause <= CHECKPOINT_INTERVAL_MAX_MS);
    first.unwrap_or(0).max(row.pace.map_or(0, |pace| pace.pause_ms))
}

/// By how much a consumer's last commit moved the offset.
fn step(group: &Group, row: &PartitionLag) -> Option<i64> {
    let step = match row.pace?.step {
        // A first commit from before the members joined was made by a tool.
        0 if rebalance_before(group, row.commit?).is_some() => {
            row.committed?.raw().saturating_sub(row.first?.raw())
        }
        step => step,
    };
    (step > 0).then_some(step)
}

fn verdict(group: &Group, row: &PartitionLag, work: &Work, waited_ms: i64, now: Timestamp) -> Verdict {
    // A later commit in another partition's backlog shows that the member was still working then.
    let elsewhere = work.backlog_commit.filter(|other| row.commit.is_none_or(|own| own.since < other.since));
    let idle_ms = elsewhere.map_or(waited_ms, |other| elapsed_ms(other.since, now).min(waited_ms));
    if elsewhere.is_some() && idle_ms < allowed_ms(group, elsewhere) {
        return Verdict::Queued;
    }

    // Without a pace or a member there is no habit to compare with, so the standstill alone decides.
    let is_abandoned = row.member.is_none() && (group.members.is_empty() || group.is_stable());
    if row.pace.is_none() || is_abandoned {
        return Verdict::Stuck;
    }

    // The pause must be far longer than any that the member has lately come back from. Even then it may be
    // sleeping or filling a batch, unless it stopped in mid-work or the pause is very long.
    let is_unusual = idle_ms >= work.pause_ms.saturating_mul(2);
    let is_long = idle_ms >= stall_ms(group).saturating_mul(CERTAIN_STALLS);
    let is_stuck = is_unusual && (is_long || broke_off(group, row, work, now) == Some(true));
    if is_stuck { Verdict::Stuck } else { Verdict::Unsure }
}

/// Whether the member stopped in mid-work: the next record was there at its last commit, and as many have
/// been waiting as that commit covered.
fn broke_off(group: &Group, row: &PartitionLag, work: &Work, now: Timestamp) -> Option<bool> {
    let arrived = arrival(row, now)?;
    let commit = row.commit?;
    // Without this partition's step, the size of the last batch is unknown.
    step(group, row)?;

    let [from, to] =
        [-BATCH_SPREAD_MS, BATCH_SPREAD_MS].map(|ms| Timestamp::new(commit.since.raw().saturating_add(ms)));
    let batch = work.batches.range(from..=to).map(|(_, offsets)| *offsets).fold(0, i64::saturating_add);

    // A full batch that has only just arrived proves nothing, so an earlier sample must show it too.
    let earlier = group.summary.trend.iter().rfind(|(at, _)| elapsed_ms(*at, now) >= stall_ms(group) / 2);
    let has_waited = earlier.is_none_or(|(_, lag)| *lag >= batch as f64);
    Some(arrived <= commit.since && work.lag >= batch && has_waited)
}
