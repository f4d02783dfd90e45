//! The timer of the loaded groups. It visits a group shortly after each use and at the group's next deadline:
//! to expire members, to reload the group after a failure, or to unload the group.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures::StreamExt;
use loggos_limits::LineBudget;
use loggos_protocol::ids::{GroupId, TopicName};
use loggos_protocol::kafka::ErrorCode;
use loggos_registry::clock;
use parking_lot::Mutex;

use super::empty_groups::UnloadedGroup;
use super::group_coordinator::{Group, GroupCoordinator, VISIT_DELAY};
use super::slot::{GroupSlot, SlotGuard};
use crate::group::event::GroupEvent;
use crate::group::record::Kind;

loggos_metrics::declare! {
    GROUP_OFFSETS: Gauge(Count) = "loggos_group_offsets",
        "Committed offsets of the groups that this broker coordinates";
    SHARE_PARTITIONS: Gauge(Count) = "loggos_share_partitions",
        "Share partitions of the groups that this broker coordinates";
    GROUP_OFFSETS_MAX: Gauge(Count) = "loggos_group_offsets_max", "This broker's share of loggos.group.offsets.max";
    SHARE_PARTITIONS_MAX: Gauge(Count) = "loggos_share_partitions_max", "This broker's limit of share partitions";
    GROUPS: Gauge(Count) = "loggos_groups", "Consumer groups that this broker coordinates";
    GROUPS_LOADED: Gauge(Count) = "loggos_groups_loaded", "Consumer groups that this broker holds whole in memory";
}

/// How many groups background work loads or writes concurrently.
pub(super) const CONCURRENT_GROUPS: usize = 16;
/// The backoff after a failed load.
pub(super) const RETRY_BACKOFF: Duration = Duration::from_millis(200);
/// While at most this many groups are loaded, an empty group stays loaded for [`KEEP_LOADED`], which
/// preserves the record of its last departed members.
const FEW_GROUPS: usize = 256;
const KEEP_LOADED: Duration = Duration::from_secs(3600);

/// A rebalance that has waited this long is logged. Members learn of a rebalance through a heartbeat, every 3
/// s by default.
const REPORT_AFTER: Duration = Duration::from_secs(5);
/// How often the warning about a delayed rebalance is repeated.
const REPORT_EVERY: Duration = Duration::from_secs(60);

/// What the timer must do after visiting a group.
enum NextVisit {
    /// Visit again after this time. With `None`, the next use of the group schedules a visit.
    Wait(Option<Duration>),
    /// Load the group if necessary, and handle its deadline.
    Tick,
}

impl GroupCoordinator {
    pub(super) async fn run_timer(&self) {
        let lines = &Mutex::default();
        loop {
            let visit = |id| async move {
                let work = async {
                    match self.visit(&id, lines) {
                        NextVisit::Wait(delay) => delay,
                        NextVisit::Tick => self.tick(&id).await,
                    }
                };
                // After a panic, the next visit loads the group again.
                let delay = self.quarantine.catch_async(work).await.unwrap_or(Some(RETRY_BACKOFF));
                if let Some(delay) = delay {
                    self.timers.schedule(&id, delay);
                }
                tokio::task::consume_budget().await;
            };
            futures::stream::iter(self.timers.due().await)
                .for_each_concurrent(CONCURRENT_GROUPS, visit)
                .await;
            self.set_gauges();
        }
    }

    pub(super) fn set_gauges(&self) {
        let (offsets, limit) = self.offset_usage();
        let loaded = self.slots.lock().len();

        GROUP_OFFSETS.set(offsets as f64);
        SHARE_PARTITIONS.set(self.share_partition_count() as f64);
        GROUP_OFFSETS_MAX.set(limit as f64);
        SHARE_PARTITIONS_MAX.set(self.limits().share_partitions as f64);
        GROUPS.set((loaded + self.inventory.lock().ids().len()) as f64);
        GROUPS_LOADED.set(loaded as f64);
    }

    fn visit(&self, id: &GroupId, lines: &Mutex<LineBudget>) -> NextVisit {
        let Some(locked) = self.slots.lock().get(id).map(GroupSlot::try_lock) else {
            return NextVisit::Wait(None);
        };
        let Ok(mut guard) = locked else { return NextVisit::Wait(Some(VISIT_DELAY)) };
        if !self.coordinates(id) {
            // Dropping the group fails its waiting requests, whose clients then look for the coordinator
            // again.
            *guard = None;
            return NextVisit::Wait(self.release(id, &mut guard));
        }

        let Some(group) = guard.as_mut() else { return NextVisit::Tick };
        group.is_visit_due = false;
        report_delays(id, group, &mut lines.lock());

        let deadline = group.machine.next_deadline();
        let now = Instant::now();
        if group.committed.is_invalid() || lacks_shares(group) || deadline.is_some_and(|at| at <= now) {
            return NextVisit::Tick;
        }
        if !group.committed.is_idle() {
            // Visit again soon: the commit in flight may fail, and it changes the gauges.
            return NextVisit::Wait(Some(deadline.map_or(VISIT_DELAY, |at| VISIT_DELAY.min(at - now))));
        }

        let last_use = group.last_use();
        self.inventory.lock().set_last_use(id, last_use);
        if deadline.is_some() || !group.machine.is_empty() {
            return NextVisit::Wait(deadline.into_iter().chain(group.report_at).min().map(|at| at - now));
        }

        // The group is empty and has no write in flight, so the registry has all that a later load needs.
        let is_kept = group.nodes.exist() && self.slots.lock().len() <= FEW_GROUPS;
        let in_use_until = group.in_use_until;
        if in_use_until > now {
            return NextVisit::Wait(Some(in_use_until - now));
        }
        if is_kept && in_use_until + KEEP_LOADED > now {
            return NextVisit::Wait(Some(in_use_until + KEEP_LOADED - now));
        }
        NextVisit::Wait(self.release(id, &mut guard))
    }

    /// Loads the group and handles its deadline. Returns when to try again after a failure. A success needs
    /// no timer here, because `lock_group` has scheduled the next visit.
    async fn tick(&self, id: &GroupId) -> Option<Duration> {
        match self.lock_group(id).await {
            Ok(group) if lacks_shares(&group) => {
                if self.follow_topics(id, group).await == Err(ErrorCode::UNKNOWN_SERVER_ERROR) {
                    // Release the group, or a group with a corrupt node would be claimed again and again.
                    return self.release_failed(id);
                }
            }
            Ok(group) if group.machine.next_deadline().is_some_and(|at| at <= Instant::now()) => {
                self.perform(id, group, GroupEvent::Tick).await
            }
            Ok(_) => {}
            Err(ErrorCode::COORDINATOR_NOT_AVAILABLE | ErrorCode::NOT_COORDINATOR) => {
                return Some(RETRY_BACKOFF);
            }
            // The group is quarantined. Keep retrying, since its members and offsets expire only once it is
            // loaded again.
            Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS) => return Some(RETRY_BACKOFF),
            Err(_) => return self.release_failed(id),
        }
        None
    }

    /// Forgets a group that is member-run or unreadable, until the next request for it.
    fn release_failed(&self, id: &GroupId) -> Option<Duration> {
        let locked = self.slots.lock().get(id)?.try_lock();
        let Ok(mut guard) = locked else { return Some(VISIT_DELAY) };
        if guard.as_ref().is_some_and(|group| group.committed.is_invalid()) {
            *guard = None;
        }
        if guard.is_none() { self.release(id, &mut guard) } else { Some(VISIT_DELAY) }
    }

    /// Unloads a group: removes its locked slot from the table, and keeps a summary if the group is stored.
    /// If a request still uses the group, returns when to try again.
    fn release(&self, id: &GroupId, group: &mut SlotGuard<Group>) -> Option<Duration> {
        let summary = group.as_ref().and_then(summarize);
        // Requests get their slots from the table, so under its lock none can get this slot between check and
        // removal.
        let mut slots = self.slots.lock();
        if group.is_contended() || group.as_ref().is_some_and(Group::is_busy) {
            return Some(VISIT_DELAY);
        }

        slots.remove(id);
        let mut inventory = self.inventory.lock();
        // Drop the group under the inventory's lock, so that its offsets are counted exactly once at all
        // times.
        **group = None;
        match summary {
            Some(summary) => inventory.insert(id, summary),
            None => inventory.remove(id),
        }
        None
    }
}

/// Whether the group is a share group whose share partitions aren't loaded yet.
fn lacks_shares(group: &Group) -> bool {
    group.machine.kind() == Kind::Share && group.shares.is_none()
}

fn summarize(group: &Group) -> Option<UnloadedGroup> {
    let mut topics = BTreeMap::<TopicName, Vec<_>>::new();
    let mut offsets = group.committed.len();
    group.committed.for_each(|(topic, partition), record| {
        let commits = topics.entry(topic.clone()).or_default();
        if record.is_committed() {
            commits.push((*partition, record.offset, record.timestamp));
        }
    });

    for (topic, partitions) in group.shares.iter().flat_map(|shares| shares.counts()) {
        topics.entry(topic.clone()).or_default();
        offsets += partitions;
    }

    let topics = Vec::from_iter(topics.into_iter().map(|(topic, commits)| (topic, commits[..].into())));
    Some(UnloadedGroup {
        kind: group.machine.kind(),
        creator: group.head.creator.clone(),
        generation: group.head.generation,
        protocol_type: group.machine.protocol_type().unwrap_or_default().into(),
        empty_since: group.head.empty_since.unwrap_or_else(clock::now),
        version: group.nodes.fence().version()?,
        session: group.session,
        connection: group.connection,
        offsets,
        topics: topics.into(),
    })
}

/// Logs the members that a group has waited for too long, or is about to remove.
fn report_delays(id: &GroupId, group: &mut Group, lines: &mut LineBudget) {
    let now = Instant::now();
    let delays = group.machine.delays(now);
    group.activity.set_waiting(!delays.is_empty(), now);
    let Some(first) = delays.iter().min_by_key(|delay| delay.until) else {
        group.report_at = None;
        return;
    };

    let (what, members) = if first.until <= now {
        ("goes on without", delays.iter().filter(|delay| delay.until <= now).count())
    } else if *group.report_at.get_or_insert(now + REPORT_AFTER) <= now {
        group.report_at = Some(now + REPORT_EVERY);
        ("waits for", delays.len())
    } else {
        return;
    };

    if lines.take(now) {
        tracing::warn!(
            group = id.as_str(),
            member = first.member.as_str(),
            client_id = first.info.client_id,
            client = first.info.client_host,
            members,
            "a group {what} a member that {}",
            first.omission
        );
    }
}
