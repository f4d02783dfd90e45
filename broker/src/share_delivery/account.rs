//! This broker's state for each share group: the group's configs, its memory use, and counts of its records'
//! outcomes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use loggos_limits::LineBudget;
use loggos_metrics::{Counter, Metric};
use loggos_protocol::facts::QueueFacts;
use loggos_protocol::ids::{GroupId, TopicName, TopicPartition};
use loggos_registry::Registry;
use loggos_share::Tally;
use parking_lot::Mutex;

use super::{SharePartitionManager, states};
use crate::config::{DeliveryOrder, GroupConfig, IsolationLevel};
use crate::partition::{Partition, ReplicaManager};

loggos_metrics::declare! {
    ACCEPTED: Counter(Count) = "loggos_share_records_accepted_total", "Records that a share group accepted";
    RELEASED: Counter(Count) = "loggos_share_records_released_total",
        "Records that a member released, or held when its session ended";
    REJECTED: Counter(Count) = "loggos_share_records_rejected_total", "Records that a share group rejected";
    TIMED_OUT: Counter(Count) = "loggos_share_records_timed_out_total", "Records whose lock expired";
    ORDERED_LOCKS_EXPIRED: Counter(Count) = "loggos_share_ordered_locks_expired_total",
        "Locks that expired in a share group with order by key, so that a key may have run out of order";
    DEAD_LETTERED: Counter(Count) = "loggos_share_records_dead_lettered_total",
        "Records whose dead letter was written whole";
    DISCARDED: Counter(Count) = "loggos_share_records_discarded_total",
        "Records that a share group without a dead-letter topic rejected";
    DROPPED: Counter(Count) = "loggos_share_records_dropped_total",
        "Records that reached the delivery count limit without a dead letter, or didn't fit into theirs";
    EXPIRED: Counter(Count) = "loggos_share_records_expired_total",
        "Records that were deleted from the log before a share group had finished them";
}

/// How long the group's diagnostics keep reporting that a partition's records were deleted before they were
/// processed, or that record locks have expired.
const EXPIRED_TIME: Duration = Duration::from_secs(600);
/// The minimum interval between two warnings of the same kind about a share group's expired record locks.
const LOCK_WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Pairs each count of record outcomes in `tally` with its metric. The caller exports these values itself,
/// because the global metrics recorder can't remove the series of a deleted group.
pub fn counters(tally: &Tally) -> [(&'static Metric<Counter>, u64); 9] {
    [
        (&ACCEPTED, tally.accepted),
        (&RELEASED, tally.released),
        (&REJECTED, tally.rejected),
        (&TIMED_OUT, tally.timed_out),
        (&ORDERED_LOCKS_EXPIRED, tally.ordered_locks_expired),
        (&DEAD_LETTERED, tally.dead_lettered),
        (&DISCARDED, tally.discarded),
        (&DROPPED, tally.dropped),
        (&EXPIRED, tally.expired),
    ]
}

/// One share group's configs, memory use and record counts on this broker.
pub(super) struct ShareGroupAccount {
    pub group: GroupId,
    pub is_over_budget: AtomicBool,
    /// Whether this group processes no records, and only stores how far a redrive (a redelivery of dead
    /// letters) has read a dead-letter topic. Refreshed together with `config`.
    is_bookmark: AtomicBool,
    /// The group's parsed configs, cached with the version of the cluster metadata that they were parsed
    /// from.
    config: Mutex<Option<(u64, Arc<GroupConfig>)>>,
    memory: AtomicUsize,
    totals: Mutex<BTreeMap<TopicName, Tally>>,
    /// For each partition: how many records were recently deleted from the log before the group had processed
    /// them, and when that last happened.
    expired: Mutex<BTreeMap<TopicPartition, (u64, Instant)>>,
    locks: Mutex<ExpiredLocks>,
    /// Rate-limits the warnings of all groups.
    lines: Arc<Mutex<LineBudget>>,
}

/// The recently expired locks of a key-ordered share group.
#[derive(Default)]
struct ExpiredLocks {
    /// For each partition: the number of expired record locks, and when the last lock expired.
    by_partition: BTreeMap<TopicPartition, (u64, Instant)>,
    warned_of_expiry_at: Option<Instant>,
    warned_of_former_leader_at: Option<Instant>,
}

/// The configs that influence whether record locks expire in a key-ordered group. An expired lock can let a
/// key's records be processed out of order.
fn lock_configs(config: &GroupConfig) -> (DeliveryOrder, Duration, u32) {
    (
        config.loggos_share_delivery_order,
        config.share_record_lock_duration,
        config.loggos_share_order_max_fetch_records,
    )
}

/// The memory that the states of all share partitions use.
#[derive(Default)]
pub(super) struct ShareStateMemory {
    bytes: AtomicUsize,
    /// How many groups take any memory.
    groups: AtomicUsize,
    lines: Mutex<LineBudget>,
}

impl ShareStateMemory {
    /// Records that one of a group's share partitions has changed its size from `before` to `after`.
    pub fn resize(&self, account: &ShareGroupAccount, before: usize, after: usize) {
        // A decrease wraps around to a huge number, which the wrapping additions below turn into a
        // subtraction.
        let change = after.wrapping_sub(before);
        self.bytes.fetch_add(change, Relaxed);
        let own = account.memory.fetch_add(change, Relaxed);
        match (own, own.wrapping_add(change)) {
            (0, 1..) => _ = self.groups.fetch_add(1, Relaxed),
            (1.., 0) => _ = self.groups.fetch_sub(1, Relaxed),
            _ => {}
        }
    }

    /// Whether the total memory exceeds `limit`, and this group uses more than an equal share of the limit.
    pub fn check(&self, account: &ShareGroupAccount, limit: usize) -> bool {
        let bytes = account.memory.load(Relaxed);
        let is_over = self.bytes.load(Relaxed) > limit && bytes > limit / self.groups.load(Relaxed).max(1);
        let was_over = account.is_over_budget.swap(is_over, Relaxed);
        if is_over && !was_over && self.lines.lock().take(Instant::now()) {
            tracing::warn!(group = %account.group, bytes, "a share group's waiting records exceed its part of loggos.share.state.max.bytes; their partitions deliver nothing new to it");
        }
        is_over
    }
}

impl ShareGroupAccount {
    pub fn config(&self, table: &ReplicaManager) -> Arc<GroupConfig> {
        let view = table.view();
        let mut known = self.config.lock();
        let outdated = known.take_if(|(version, _)| *version != view.version);
        if known.is_none() {
            self.is_bookmark.store(view.is_bookmark(&self.group), Relaxed);
        }
        let parse = || (view.version, view.group_config(&self.group, &table.configs()));
        let config = Arc::clone(&known.get_or_insert_with(parse).1);
        drop(known);

        // If a config that affects lock expiry has changed, reset the counts of expired locks. They would
        // report a problem that the new configs may have solved.
        if outdated.is_some_and(|(_, outdated)| lock_configs(&outdated) != lock_configs(&config)) {
            *self.locks.lock() = ExpiredLocks::default();
        }
        config
    }

    /// Adds `tally`, the counts of record outcomes in `partition`, to the group's totals. Logs the records
    /// that were dropped or deleted without being processed.
    pub fn record(&self, partition: &Partition, tally: &Tally) {
        // Skip a group that only stores how far a redrive has read a dead-letter topic. Such a group
        // processes no records, so deleted dead letters must not count as its losses.
        if self.is_bookmark.load(Relaxed) {
            return;
        }

        if tally.ordered_locks_expired + tally.former_leaders_locks > 0 {
            self.record_expired_locks(partition, tally);
        }

        let group = &self.group;
        let topic = partition.topic();
        let partition = partition.id();
        self.totals.lock().entry(topic.clone()).or_default().add(tally);

        if tally.dropped > 0 {
            tracing::warn!(%group, %topic, %partition, records = tally.dropped, last_offset = tally.last_dropped.raw(), "dropped records at the delivery count limit or after their rejection; no dead letter keeps them");
        }
        if tally.discarded > 0 {
            tracing::info!(%group, %topic, %partition, records = tally.discarded, "dropped rejected records; a dead-letter topic would keep them");
        }
        if tally.expired > 0 {
            tracing::warn!(%group, %topic, %partition, records = tally.expired, "records were deleted before the share group had finished them; raise or hold the topic's retention, or add members");
            let id = TopicPartition::new(topic.clone(), partition);
            let mut expired = self.expired.lock();
            let before = expired.get(&id).map_or(0, |(records, _)| *records);
            expired.insert(id, (before + tally.expired, Instant::now()));
        }
    }

    /// Warns that record locks have expired in a key-ordered group, so that a key's records may have been
    /// processed out of order. Locks that were held through a change of leader get a warning too, but are
    /// left out of the group's diagnostics, since no config and no consumer is at fault.
    fn record_expired_locks(&self, partition: &Partition, tally: &Tally) {
        let group = &self.group;
        let topic = partition.topic();
        let partition = partition.id();
        let lock = self.config.lock().as_ref().map(|(_, config)| config.share_record_lock_duration);
        let lock_ms = lock.unwrap_or_default().as_millis();

        let now = Instant::now();
        let may_warn = |warned_at: &mut Option<Instant>| {
            let is_due = warned_at.is_none_or(|at| now.duration_since(at) >= LOCK_WARNING_INTERVAL);
            let may_warn = is_due && self.lines.lock().take(now);
            if may_warn {
                *warned_at = Some(now);
            }
            may_warn
        };

        let mut locks = self.locks.lock();
        if tally.ordered_locks_expired > 0 {
            let id = TopicPartition::new(topic.clone(), partition);
            let before = locks.by_partition.get(&id).map_or(0, |(count, _)| *count);
            locks.by_partition.insert(id, (before + tally.ordered_locks_expired, now));

            if may_warn(&mut locks.warned_of_expiry_at) {
                tracing::warn!(%group, %topic, %partition, records = tally.ordered_locks_expired, lock_ms, "locks expired in a share group with order by key, so a key's jobs may have run out of order; unless a worker has crashed, raise share.record.lock.duration.ms, or lower loggos.share.order.max.fetch.records if you have raised it");
            }
        }

        if tally.former_leaders_locks > 0 && may_warn(&mut locks.warned_of_former_leader_at) {
            tracing::warn!(%group, %topic, %partition, records = tally.former_leaders_locks, lock_ms, "workers of a share group with order by key held locks through a change of leader, and can't acknowledge or renew those; a job that outlasts its expired lock runs out of order, so keep share.record.lock.duration.ms above the longest job");
        }
    }
}

impl SharePartitionManager {
    pub(super) fn account(&self, group: &GroupId) -> Arc<ShareGroupAccount> {
        let new = || {
            Arc::new(ShareGroupAccount {
                group: group.clone(),
                is_over_budget: AtomicBool::new(false),
                is_bookmark: AtomicBool::new(false),
                config: Mutex::default(),
                memory: AtomicUsize::new(0),
                totals: Mutex::default(),
                expired: Mutex::default(),
                locks: Mutex::default(),
                lines: Arc::clone(&self.lines),
            })
        };
        Arc::clone(self.accounts.lock().entry(group.clone()).or_insert_with(new))
    }

    /// The counts of each group's record outcomes by topic, since this broker started.
    pub fn totals(&self) -> Vec<(GroupId, BTreeMap<TopicName, Tally>)> {
        self.accounts
            .lock()
            .iter()
            .map(|(group, account)| (group.clone(), account.totals.lock().clone()))
            .collect()
    }

    /// Collects what the console shows about a share group: its queue settings, and the recent counts of
    /// expired locks and of records that were deleted unprocessed. Leaves out the topics for which
    /// `is_visible` is false.
    pub(crate) fn queue_facts(&self, group: &GroupId, is_visible: &dyn Fn(&str) -> bool) -> QueueFacts {
        let config = self.group_config(group);
        let mut facts = QueueFacts::default();
        let visible =
            |name: &String| (!name.is_empty() && is_visible(name)).then(|| TopicName::new(name.as_str()));
        let held = config.loggos_share_retention_hold_topics.iter().filter_map(visible);
        facts.hold_ms = held.map(|topic| (topic, config.loggos_share_retention_hold_ms)).collect();
        facts.dead_letter_topic = visible(&config.errors_deadletterqueue_topic_name);
        facts.read_committed = config.share_isolation_level == IsolationLevel::ReadCommitted;
        facts.is_ordered = config.loggos_share_delivery_order == DeliveryOrder::Key;

        if let Some(account) = self.accounts.lock().get(group) {
            facts
                .expired
                .extend(account.expired.lock().iter().map(|(id, (records, _))| (id.clone(), *records)));
            let locks = &account.locks.lock().by_partition;
            facts.expired_locks.extend(locks.iter().map(|(id, (count, _))| (id.clone(), *count)));
        }
        facts.expired_locks.retain(|(id, _)| is_visible(id.topic.as_str()));
        facts.expired.retain(|(id, _)| is_visible(id.topic.as_str()));
        facts
    }

    /// Forgets the counts of deleted groups and topics.
    pub(super) async fn close_accounts(&self, registry: &Registry) {
        loop {
            tokio::time::sleep(self.table.configs().loggos_facts_interval).await;
            let groups = Vec::from_iter(self.accounts.lock().keys().cloned());
            let Ok(existing) = states::share_groups(registry.session(), &groups).await else { continue };

            let view = self.table.view();
            self.accounts.lock().retain(|group, account| {
                // Keep a group that first appeared after `groups`, which is sorted, was collected: the
                // registry wasn't asked about that group.
                let exists = existing.contains(group) || groups.binary_search(group).is_err();
                account.totals.lock().retain(|topic, _| exists && view.topics.contains_key(topic));
                account.expired.lock().retain(|_, (_, at)| exists && at.elapsed() < EXPIRED_TIME);
                account.locks.lock().by_partition.retain(|_, (_, at)| exists && at.elapsed() < EXPIRED_TIME);
                exists || Arc::strong_count(account) > 1
            });
        }
    }
}
