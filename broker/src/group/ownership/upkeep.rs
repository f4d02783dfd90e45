//! Background work for groups: silent members are removed, a lost broker's groups taken over at once, offsets
//! of deleted topics removed, old ones expired. Run by `broker`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures::StreamExt;
use loggos_limits::LineBudget;
use loggos_protocol::ids::{BrokerEpoch, BrokerId, GroupId, TopicId, TopicName};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::registry::path;
use loggos_registry::Place;
use loggos_registry::clock;

use super::table::{Cell, Entered, Group, Groups};
use crate::group::event::Event;
use crate::group::offsets::committed::Committed;
use crate::group::offsets::requests::{is_current, strange};
use crate::metadata::View;

loggos_metrics::declare! {
    GROUP_OFFSETS: Gauge(Count) = "loggos_group_offsets",
        "Committed offsets of the groups that this broker runs";
    GROUPS: Gauge(Count) = "loggos_groups", "Consumer groups that this broker runs";
    GROUP_OFFSETS_EXPIRED_TOTAL: Counter(Count) = "loggos_group_offsets_expired_total",
        "Offsets that were forgotten because nobody used their group";
}

/// How often groups are looked at, at least, for members that are silent and rebalances that are over. An
/// earlier deadline is handled on time: a lost member's successor often sends its heartbeat just then, and
/// one that comes a moment too soon leaves it waiting for the next.
const TICK: Duration = Duration::from_millis(50);
/// Groups that are taken over at the same time.
const TAKEN_AT_ONCE: usize = 16;
/// Pause before a take-over that failed is tried again.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// A rebalance that has waited so long is named in the log: members hear of it by a heartbeat, every 3 s by default.
const REPORT_AFTER: Duration = Duration::from_secs(5);
/// And again so often while it lasts.
const REPORT_EVERY: Duration = Duration::from_secs(60);

/// The parts of a view that affect groups: brokers with their epochs, topics with their ids and partitions.
type Relevant = (Vec<(BrokerId, BrokerEpoch)>, BTreeSet<(TopicName, TopicId, usize)>);

impl Groups {
    /// Looks after the groups until the task is ended.
    pub async fn run(self: Arc<Self>) {
        tokio::join!(Arc::clone(&self.committer).run(), self.tick(), self.follow(), self.expire(),);
    }

    fn all(&self) -> Vec<(GroupId, Cell)> {
        self.cells.lock().iter().map(|(id, cell)| (id.clone(), Arc::clone(cell))).collect()
    }

    async fn tick(&self) {
        let mut sooner = self.look_at.subscribe();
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
            for (id, cell) in self.all() {
                // One that is at work looks at the time itself, or is looked at next time.
                let Ok(mut guard) = cell.try_lock() else { continue };
                let Some(group) = guard.as_mut() else {
                    drop(guard);
                    self.drop_unused(&id, cell);
                    continue;
                };
                let deadline = group.machine.next_deadline();
                let is_due = deadline.is_some_and(|deadline| deadline <= Instant::now());
                next = deadline.filter(|_| !is_due).map_or(next, |deadline| deadline.min(next));
                report_delays(&id, group, &mut lines);
                let is_void = group.is_void();
                drop(guard);
                if is_due && let Ok(group) = self.enter(&id).await {
                    self.perform(&id, group, Event::Tick).await;
                } else if is_void {
                    self.drop_unused(&id, cell);
                }
            }
            GROUP_OFFSETS.set(self.held.load(Ordering::Relaxed) as f64);
            GROUPS.set(self.cells.lock().len() as f64);
        }
    }

    /// Forgets a group that there is nothing to know of, unless somebody is on the way to it.
    fn drop_unused(&self, id: &GroupId, cell: Cell) {
        let mut cells = self.cells.lock();
        // A request that waits for the registry holds only the offsets, and would fail if their group were dropped.
        let is_idle = |group: &Group| group.is_void() && Arc::strong_count(&group.committed) == 1;
        let unused = cell.try_lock().is_ok_and(|group| group.as_ref().is_none_or(is_idle));
        // The table's and ours.
        if unused && Arc::strong_count(&cell) <= 2 {
            cells.remove(id);
        }
    }

    /// Follows the view: groups that became ours are taken over, those that aren't any more let go.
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
                    tokio::time::sleep(RETRY_PAUSE).await;
                    continue;
                }
            }
            if views.changed().await.is_err() {
                return;
            }
        }
    }

    /// Takes over what is ours now, and lets go what isn't; false when that is to be tried again.
    async fn adopt(&self, view: &View) -> bool {
        let mut is_busy = false;
        for (id, cell) in self.all() {
            if self.runs(&id) {
                continue;
            }
            // Waiting requests are told to look for the group elsewhere.
            match cell.try_lock() {
                Ok(mut group) => *group = None,
                Err(_) => is_busy = true,
            }
            self.drop_unused(&id, cell);
        }
        let Ok(ids) = self.ids().await else { return false };
        let taken = ids.into_iter().map(|id| async move {
            match self.enter(&id).await {
                Ok(group) => {
                    let kept = self.purge(&id, &group, view).await;
                    let topics = self.setting().topics;
                    self.perform(&id, group, Event::Topics(topics)).await;
                    kept
                }
                Err(code) => code != ErrorCode::COORDINATOR_NOT_AVAILABLE,
            }
        });
        let taken = futures::stream::iter(taken).buffer_unordered(TAKEN_AT_ONCE);
        taken.all(std::future::ready).await && !is_busy
    }

    /// Removes the offsets of topics that are no more. A view may be older than a topic: the registry is asked.
    async fn purge(&self, id: &GroupId, group: &Entered, view: &View) -> bool {
        let offsets = group.committed.offsets();
        let committed = Arc::clone(&group.committed);
        let mut doomed: BTreeSet<Place> = BTreeSet::new();
        for topic in strange(view, &offsets) {
            let known = view.topics.contains_key(&topic);
            if !known && !matches!(self.store.session().get(&path::topic(&topic)).await, Ok(None)) {
                continue;
            }
            let old =
                offsets.iter().filter(|(place, record)| place.0 == topic && !is_current(view, place, record));
            doomed.extend(old.map(|(place, _)| place.clone()));
        }
        if !doomed.is_empty() {
            tracing::info!(group = %id, offsets = doomed.len(), "offsets of deleted topics are removed");
        }
        self.forget(id, &committed, doomed).await.is_ok()
    }

    /// Removes expired offsets and unused groups.
    async fn expire(&self) {
        loop {
            tokio::time::sleep((self.configs)().offsets_retention_check_interval).await;
            for (id, _) in self.all() {
                let Ok(group) = self.enter(&id).await else { continue };
                let doomed = self.expired(&group, clock::now());
                let committed = Arc::clone(&group.committed);
                let all = doomed.len() == committed.len();
                let is_empty = group.head.empty_since.is_some() && group.nodes.exist();
                drop(group);
                if !doomed.is_empty() {
                    tracing::info!(group = %id, offsets = doomed.len(), "removing expired committed offsets");
                    GROUP_OFFSETS_EXPIRED_TOTAL.increment(doomed.len() as u64);
                    if self.forget(&id, &committed, doomed).await.is_err() {
                        continue;
                    }
                }
                // Its first commit may be on its way.
                let is_void = |committed: &Committed| committed.len() == 0;
                if is_empty && all && is_void(&committed) && self.remove(&id, is_void).await.is_ok() {
                    tracing::info!(group = %id, "a group without members and offsets is removed");
                }
            }
        }
    }
}

/// Logs the members that a group has waited for too long, or is about to go on without.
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
