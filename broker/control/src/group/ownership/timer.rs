//! The background timer of the groups in memory. It checks (visits) a group shortly after each request and at
//! the group's next deadline: to expire members, to reload the group after a failure, or to drop an idle
//! empty group from memory.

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
    GROUP_OFFSETS_MAX: Gauge(Count) = "loggos_group_offsets_max",
        "This broker's limit of committed offsets, at their present average size";
    SHARE_PARTITIONS_MAX: Gauge(Count) = "loggos_share_partitions_max", "This broker's limit of share partitions";
    GROUPS: Gauge(Count) = "loggos_groups", "Consumer groups that this broker coordinates";
    GROUPS_LOADED: Gauge(Count) = "loggos_groups_loaded", "Consumer groups that this broker holds whole in memory";
}

/// How many groups background work loads or writes concurrently.
pub(super) const CONCURRENT_GROUPS: usize = 16;
/// The backoff before a group is loaded from the registry again, after that has failed.
pub(super) const RETRY_BACKOFF: Duration = Duration::from_millis(200);
/// While at most this many groups are in memory, an empty group stays there for [`KEEP_LOADED`]. That
/// preserves the list of its recently departed members, which isn't stored anywhere else.
const FEW_GROUPS: usize = 256;
const KEEP_LOADED: Duration = Duration::from_secs(3600);
/// A loaded group takes about 7 kB, which the limit of offsets doesn't count. So recently used empty groups
/// stay loaded only while the broker has this much memory for each loaded group.
const MEMORY_PER_LOADED_GROUP: u64 = 64 << 10;

/// A warning is logged once a rebalance has waited this long for a member. A shorter wait is normal, since
/// members learn of a rebalance only with their next heartbeat, every 3 s by default.
const REPORT_AFTER: Duration = Duration::from_secs(5);
/// How often the warning about a delayed rebalance is repeated.
const REPORT_EVERY: Duration = Duration::from_secs(60);

/// What the background timer must do next for a group that it has just checked.
enum NextVisit {
    /// Check the group again after this time. With `None`, the next request for the group schedules the
    /// check.
    Wait(Option<Duration>),
    /// Load the group from the registry if necessary, and let its state machine handle any deadline that has
    /// passed.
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
                // A panic drops the group from memory. Check the group again after a backoff, which loads it
                // again.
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
        let limits = self.limits();
        let (offsets, shares) = (self.offset_usage(), self.share_partition_usage());
        let loaded = self.slots.lock().len();

        GROUP_OFFSETS.set(offsets.count as f64);
        SHARE_PARTITIONS.set(shares.count as f64);
        GROUP_OFFSETS_MAX.set(offsets.capacity(limits.offsets) as f64);
        SHARE_PARTITIONS_MAX.set(shares.capacity(limits.share_partitions) as f64);
        GROUPS.set((loaded + self.inventory.lock().ids().len()) as f64);
        GROUPS_LOADED.set(loaded as f64);
    }

    fn visit(&self, id: &GroupId, lines: &Mutex<LineBudget>) -> NextVisit {
        let Some(locked) = self.slots.lock().get(id).map(GroupSlot::try_lock) else {
            return NextVisit::Wait(None);
        };
        let Ok(mut guard) = locked else { return NextVisit::Wait(Some(VISIT_DELAY)) };
        if !self.coordinates(id) {
            // Another broker coordinates the group now, so drop it from memory. That fails its waiting
            // requests, whose clients then look for the coordinator again.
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
            // An offset commit is being written, so check the group again soon. If the write fails the group
            // needs a reload, and if it succeeds the gauge of offsets must be updated.
            return NextVisit::Wait(Some(deadline.map_or(VISIT_DELAY, |at| VISIT_DELAY.min(at - now))));
        }

        let last_use = group.last_use();
        self.inventory.lock().set_last_use(id, last_use);
        if deadline.is_some() || !group.machine.is_empty() {
            return NextVisit::Wait(deadline.into_iter().chain(group.report_at).min().map(|at| at - now));
        }

        // The group is empty and has no write in flight, so the registry has all its state, and it can be
        // dropped from memory. Keep it a while longer if it was used recently, or if few groups are in
        // memory.
        let is_kept = group.nodes.exist() && self.slots.lock().len() <= FEW_GROUPS;
        let in_use_until = group.in_use_until;
        if in_use_until > now && !self.must_make_room(id, group) {
            return NextVisit::Wait(Some(in_use_until - now));
        }
        if is_kept && in_use_until + KEEP_LOADED > now {
            return NextVisit::Wait(Some(in_use_until + KEEP_LOADED - now));
        }
        NextVisit::Wait(self.release(id, &mut guard))
    }

    /// Whether so many groups are loaded that this empty group is dropped although it was used recently. Its
    /// next request loads it again, as after a failover.
    fn must_make_room(&self, id: &GroupId, group: &Group) -> bool {
        let memory = self.memory.lock().broker;
        let loaded = self.slots.lock().len() as u64;
        if memory.is_none_or(|bytes| loaded <= bytes / MEMORY_PER_LOADED_GROUP) {
            return false;
        }

        // Dropping the group would fail a transactional commit, or hide a standalone consumer from a pause.
        !group.guards.is_any_held() && self.metadata.view().group_paused_until(id, clock::now).is_none()
    }

    /// Loads the group if necessary, and lets it handle any deadline that has passed. After a failure,
    /// returns the delay before the next attempt. After a success returns `None`, because `lock_group` has
    /// already scheduled the timer's next check.
    async fn tick(&self, id: &GroupId) -> Option<Duration> {
        match self.lock_group(id).await {
            Ok(group) if lacks_shares(&group) => {
                if self.follow_topics(id, group).await == Err(ErrorCode::UNKNOWN_SERVER_ERROR) {
                    // The share group's znodes can't be read, and a retry won't help. Drop the group from
                    // memory, or the timer would load it again and again.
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
            // The group is quarantined (blocked after repeated panics). Keep retrying, since its members and
            // offsets expire only once it is loaded again.
            Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS) => return Some(RETRY_BACKOFF),
            Err(_) => return self.release_failed(id),
        }
        None
    }

    /// Removes from memory a group that can't be loaded, until the next request for it. Such a group is
    /// corrupt, or is run by its members without a coordinator. Returns a delay if the caller must try again.
    fn release_failed(&self, id: &GroupId) -> Option<Duration> {
        let locked = self.slots.lock().get(id)?.try_lock();
        let Ok(mut guard) = locked else { return Some(VISIT_DELAY) };
        if guard.as_ref().is_some_and(|group| group.committed.is_invalid()) {
            *guard = None;
        }
        if guard.is_none() { self.release(id, &mut guard) } else { Some(VISIT_DELAY) }
    }

    /// Drops a group from memory and removes its entry from `slots`. If the group is stored in the registry,
    /// a small summary of it is kept in `inventory`. If a request still uses the group, returns the delay
    /// before the next attempt instead.
    fn release(&self, id: &GroupId, group: &mut SlotGuard<Group>) -> Option<Duration> {
        let summary = group.as_ref().and_then(summarize);
        // Hold the lock of `slots` from the check to the removal. Requests find a group through `slots`, so
        // none can start to use this group in between.
        let mut slots = self.slots.lock();
        if group.is_contended() || group.as_ref().is_some_and(Group::is_busy) {
            return Some(VISIT_DELAY);
        }

        slots.remove(id);
        let mut inventory = self.inventory.lock();
        // A group's offsets are counted either in the loaded group or in its summary in `inventory`. Swap the
        // two while `inventory` is locked, so that no count sees both or neither.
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
    let mut usage = group.committed.usage();
    group.committed.for_each(|(topic, partition), record| {
        let commits = topics.entry(topic.clone()).or_default();
        if record.is_committed() {
            commits.push((*partition, record.offset, record.timestamp));
        }
    });

    if let Some(shares) = &group.shares {
        usage += shares.holding.get();
        for topic in shares.topic_names() {
            topics.entry(topic.clone()).or_default();
        }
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
        usage,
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
