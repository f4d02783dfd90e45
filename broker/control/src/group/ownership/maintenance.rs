//! Background work for groups: expiring members, taking over a lost broker's groups, and removing expired
//! offsets and those of deleted topics.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures::StreamExt;
use loggos_boxed::boxed;
use loggos_limits::LineBudget;
use loggos_protocol::ids::{BrokerEpoch, BrokerId, GroupId, TopicId, TopicName};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::registry::path;
use loggos_registry::clock;

use super::table::{Group, Groups, LockedGroup, Slot};
use crate::group::TopicNamePartition;
use crate::group::event::Event;
use crate::group::offsets::committed::Committed;
use crate::group::offsets::requests::{is_current, stale_topics};
use crate::group::record::Kind;
use crate::metadata::View;

loggos_metrics::declare! {
    GROUP_OFFSETS: Gauge(Count) = "loggos_group_offsets",
        "Committed offsets and share partitions of the groups that this broker coordinates";
    GROUPS: Gauge(Count) = "loggos_groups", "Consumer groups that this broker coordinates";
    GROUP_OFFSETS_EXPIRED_TOTAL: Counter(Count) = "loggos_group_offsets_expired_total",
        "Offsets that expired because their group no longer used them";
}

/// The longest interval between checks of sessions and rebalance timeouts. An earlier deadline is handled on
/// time: a lost member's successor often sends its heartbeat just then, and one that comes a moment too soon
/// leaves it waiting for the next.
const TICK: Duration = Duration::from_millis(50);
/// Groups that are taken over at the same time.
const CONCURRENT_LOADS: usize = 16;
/// The backoff after a failed takeover.
const RETRY_BACKOFF: Duration = Duration::from_millis(200);

/// A rebalance that has waited this long is logged. Members learn of it by a heartbeat, every 3 s by default.
const REPORT_AFTER: Duration = Duration::from_secs(5);
/// The interval at which that is repeated.
const REPORT_EVERY: Duration = Duration::from_secs(60);

/// The parts of a view that affect groups: brokers with their epochs, topics with their ids and partitions.
type Relevant = (Vec<(BrokerId, BrokerEpoch)>, BTreeSet<(TopicName, TopicId, usize)>);

impl Groups {
    /// Runs the background work until the task is cancelled.
    #[boxed]
    pub async fn run(self: Arc<Self>) {
        tokio::join!(Arc::clone(&self.committer).run(), self.tick(), self.follow(), self.expire(),);
    }

    fn all(&self) -> Vec<(GroupId, Slot)> {
        self.slots.lock().iter().map(|(id, slot)| (id.clone(), Arc::clone(slot))).collect()
    }

    async fn tick(&self) {
        let mut sooner = self.wake_at.subscribe();
        let mut lines = LineBudget::default();
        let mut next = Instant::now() + TICK;
        loop {
            tokio::select! {
                () = tokio::time::sleep_until(next.into()) => {}
                Ok(()) = sooner.changed() => {
                    next = next.min(*sooner.borrow_and_update());
                    continue;
                }
            }
            next = Instant::now() + TICK;
            for (id, slot) in self.all() {
                // A locked group is checked at the next tick.
                let Ok(mut guard) = slot.try_lock() else { continue };
                let Some(group) = guard.as_mut() else {
                    drop(guard);
                    self.drop_unused(&id, slot);
                    continue;
                };
                let deadline = group.machine.next_deadline();
                let is_due = deadline.is_some_and(|deadline| deadline <= Instant::now());
                next = deadline.filter(|_| !is_due).map_or(next, |deadline| deadline.min(next));
                report_delays(&id, group, &mut lines);
                let is_unused = group.is_unused();
                drop(guard);
                if is_due && let Ok(group) = self.lock_group(&id).await {
                    self.perform(&id, group, Event::Tick).await;
                } else if is_unused {
                    self.drop_unused(&id, slot);
                }
            }
            GROUP_OFFSETS.set(self.offset_count.load(Ordering::Relaxed) as f64);
            GROUPS.set(self.slots.lock().len() as f64);
        }
    }

    /// Evicts a group without state, unless a request is about to use it.
    fn drop_unused(&self, id: &GroupId, slot: Slot) {
        let mut slots = self.slots.lock();
        // A request that waits for the registry holds only the offsets, and would fail if their group were
        // dropped.
        let is_idle = |group: &Group| group.is_unused() && Arc::strong_count(&group.committed) == 1;
        let unused = slot.try_lock().is_ok_and(|group| group.as_ref().is_none_or(is_idle));
        // The table's reference and ours.
        if unused && Arc::strong_count(&slot) <= 2 {
            slots.remove(id);
        }
    }

    /// Follows the view, loading and unloading groups as their coordinators change.
    async fn follow(&self) {
        let mut views = self.metadata.changes();
        let mut last: Option<Relevant> = None;
        loop {
            let view = Arc::clone(&views.borrow_and_update());
            let relevant = relevant(&view);
            if last.as_ref() != Some(&relevant) {
                if self.adopt(&view).await {
                    last = Some(relevant);
                } else {
                    tokio::time::sleep(RETRY_BACKOFF).await;
                    continue;
                }
            }
            if views.changed().await.is_err() {
                return;
            }
        }
    }

    /// Loads the groups that moved here and unloads those that moved away. Returns false if it must be
    /// retried.
    async fn adopt(&self, view: &View) -> bool {
        let mut is_busy = false;
        for (id, slot) in self.all() {
            if self.coordinates(&id) {
                continue;
            }
            // Dropping the group fails its waiting requests, whose clients then look for the coordinator
            // again.
            match slot.try_lock() {
                Ok(mut group) => *group = None,
                Err(_) => is_busy = true,
            }
            self.drop_unused(&id, slot);
        }
        let Ok(ids) = self.ids().await else { return false };
        let loads = ids.into_iter().map(|id| async move {
            match self.lock_group(&id).await {
                Ok(group) if group.machine.kind() == Kind::Share => self.follow_topics(&id, group).await,
                Ok(group) => {
                    let is_purged = self.purge(&id, &group, view).await;
                    let topics = self.config(&id).topics;
                    self.perform(&id, group, Event::Topics(topics)).await;
                    is_purged
                }
                Err(code) => code != ErrorCode::COORDINATOR_NOT_AVAILABLE,
            }
        });
        let loads = futures::stream::iter(loads).buffer_unordered(CONCURRENT_LOADS);
        loads.all(std::future::ready).await && !is_busy
    }

    /// Removes the offsets of deleted topics. The view may be older than a topic, so the registry must
    /// confirm the deletion.
    async fn purge(&self, id: &GroupId, group: &LockedGroup, view: &View) -> bool {
        let offsets = group.committed.offsets();
        let committed = Arc::clone(&group.committed);
        let mut obsolete: BTreeSet<TopicNamePartition> = BTreeSet::new();
        for topic in stale_topics(view, &offsets) {
            let known = view.topics.contains_key(&topic);
            if !known && !matches!(self.store.session().get(&path::topic(&topic)).await, Ok(None)) {
                continue;
            }
            let old = offsets
                .iter()
                .filter(|(partition, record)| partition.0 == topic && !is_current(view, partition, record));
            obsolete.extend(old.map(|(partition, _)| partition.clone()));
        }
        if !obsolete.is_empty() {
            tracing::info!(group = %id, offsets = obsolete.len(), "offsets of deleted topics are removed");
        }
        self.remove_offsets(id, &committed, obsolete).await.is_ok()
    }

    /// Removes expired offsets and unused groups.
    async fn expire(&self) {
        loop {
            tokio::time::sleep((self.configs)().offsets_retention_check_interval).await;
            for (id, _) in self.all() {
                let Ok(group) = self.lock_group(&id).await else { continue };
                // As in Kafka, share groups never expire.
                if group.machine.kind() == Kind::Share {
                    continue;
                }
                let Some(now) = clock::confirmed() else { break };
                let obsolete = self.expired(&group, now);
                let committed = Arc::clone(&group.committed);
                let all = obsolete.len() == committed.len();
                let is_empty = group.head.empty_since.is_some() && group.nodes.exist();
                drop(group);
                if !obsolete.is_empty() {
                    tracing::info!(group = %id, offsets = obsolete.len(), "removing expired committed offsets");
                    GROUP_OFFSETS_EXPIRED_TOTAL.increment(obsolete.len() as u64);
                    if self.remove_offsets(&id, &committed, obsolete).await.is_err() {
                        continue;
                    }
                }
                // Its first commit may be in flight.
                let has_no_offsets = |committed: &Committed| committed.len() == 0;
                if is_empty
                    && all
                    && has_no_offsets(&committed)
                    && self.remove(&id, has_no_offsets).await.is_ok()
                {
                    tracing::info!(group = %id, "a group without members and offsets is removed");
                }
            }
        }
    }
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
            client_id = first.client_id,
            client = first.host,
            members,
            "a group {what} a member that {}",
            first.omission
        );
    }
}

fn relevant(view: &View) -> Relevant {
    let brokers = view.brokers.iter().map(|(id, broker)| (*id, broker.epoch)).collect();
    let topics = view.topics.values();
    (brokers, topics.map(|topic| (topic.name.clone(), topic.id, topic.partitions.len())).collect())
}
