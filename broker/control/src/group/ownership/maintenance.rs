//! Background work of the group coordinator: taking over a lost broker's groups, applying changes of topics
//! to the groups, and removing offsets that have expired or whose topics were deleted.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use loggos_boxed::boxed;
use loggos_protocol::ids::{GroupId, Timestamp, TopicId};
use loggos_protocol::kafka::ErrorCode;
use loggos_registry::clock;

use super::capacity::GROUP_COMMITS_REFUSED_TOTAL;
use super::group_coordinator::{Group, GroupCoordinator, LockedGroup};
use super::offset_requests::expired;
use super::pauses::GROUP_COMMITS_DROPPED_TOTAL;
use super::timer::{CONCURRENT_GROUPS, RETRY_BACKOFF};
use crate::group::TopicNamePartition;
use crate::group::assignor::AssignableTopics;
use crate::group::event::GroupEvent;
use crate::group::offsets::committed::OffsetCache;
use crate::group::offsets::committed::is_current;
use crate::group::offsets::former::{self, OffsetChangeCause};
use crate::group::record::Kind;
use crate::metadata::ClusterView;

loggos_metrics::declare! {
    GROUP_OFFSETS_EXPIRED_TOTAL: Counter(Count) = "loggos_group_offsets_expired_total",
        "Offsets that expired because their group no longer used them";
}

impl GroupCoordinator {
    /// Runs the background work until the task is cancelled.
    #[boxed]
    pub async fn run(self: Arc<Self>) {
        // Create both series at zero: Prometheus misses a short burst in a counter that didn't exist before.
        GROUP_COMMITS_DROPPED_TOTAL.increment(0);
        GROUP_COMMITS_REFUSED_TOTAL.increment(0);

        futures::join!(Arc::clone(&self.committer).run(), self.run_timer(), self.follow(), self.expire());
    }

    /// Watches the metadata view, and updates the groups when brokers or topics change.
    async fn follow(&self) {
        let mut views = self.metadata.changes();
        let mut last_brokers = None;
        let mut last_topics = self.topics();
        loop {
            let view = Arc::clone(&views.borrow_and_update());
            let epochs = Vec::from_iter(view.brokers.iter().map(|(id, broker)| (*id, broker.epoch)));
            let coordinators = Vec::from_iter(view.group_coordinators());
            // Treat a new ZooKeeper session like a change of brokers, and load the groups again. Another
            // broker may have coordinated them in between, so the summaries kept of empty groups may be
            // outdated.
            let brokers = Some((epochs, coordinators, self.session()));
            if brokers != last_brokers {
                last_brokers = if self.adopt().await { brokers } else { None };
            }

            let topics = self.topics();
            let is_current = Arc::ptr_eq(&topics, &last_topics)
                || self.refresh(self.affected(&topics, &last_topics)).await;
            if is_current {
                last_topics = topics;
            }

            self.set_gauges();
            if !is_current || last_brokers.is_none() {
                tokio::time::sleep(RETRY_BACKOFF).await;
            } else if views.changed().await.is_err() {
                return;
            }
        }
    }

    /// Loads the groups that have moved to this broker, and drops the groups that have moved away. Returns
    /// false if the caller must retry.
    async fn adopt(&self) -> bool {
        for (id, slot) in self.slots.lock().iter().filter(|(id, _)| !self.coordinates(id)) {
            // Another broker coordinates this group now. Drop it from memory at once, so that its offsets
            // stop counting towards this broker's limit. The timer later removes its entry in `slots`, and
            // drops the group itself if a request has it locked now.
            let unloaded = slot.try_lock().map(|mut group| group.take());
            drop(unloaded);
            self.timers.schedule(id, Duration::ZERO);
        }

        {
            let mut inventory = self.inventory.lock();
            inventory.begin_count();
            let moved = Vec::from_iter(inventory.ids().filter(|id| !self.coordinates(id)).cloned());
            for id in &moved {
                inventory.remove(id);
            }
        }

        let Ok(mut ids) = self.ids().await else { return false };
        ids.retain(|id| self.with_summary(id, |_| ()).is_none());
        let is_complete = self.refresh(ids).await;
        self.inventory.lock().is_complete = is_complete;
        is_complete
    }

    /// The groups to update when the cluster's topics change from `before` to `now`: the groups in memory
    /// whose partitions the broker assigns, all groups with offsets in a deleted or created topic, and the
    /// paused groups.
    fn affected(&self, now: &AssignableTopics, before: &AssignableTopics) -> Vec<GroupId> {
        let topics = &now.created_or_deleted_since(before);
        let is_spared = |group: &Group| {
            group.machine.kind() == Kind::Classic
                && (topics.is_empty() || group.committed.is_idle())
                && !topics.iter().any(|topic| group.committed.has_topic(topic))
        };

        // Keep `slots` locked while `inventory` is read too. A group moves between the two when it is loaded
        // or dropped from memory, and could otherwise be missed in both.
        let slots = self.slots.lock();
        let loaded = slots
            .iter()
            .filter(|(_, slot)| !slot.try_lock().is_ok_and(|group| group.as_ref().is_some_and(is_spared)));

        let inventory = self.inventory.lock();
        // Also include the share groups that aren't in memory and use a topic that has gained partitions.
        // Each new partition needs a znode with the group's start offset.
        let mut share_groups = inventory.readers(&(&now.changed_since(before) - topics));
        share_groups.retain(|id| inventory.get(id).is_some_and(|summary| summary.kind == Kind::Share));

        let mut ids = self.paused_ids();
        ids.extend(loaded.map(|(id, _)| id.clone()));
        ids.extend(inventory.readers(topics));
        ids.extend(share_groups);
        Vec::from_iter(ids)
    }

    /// Loads groups and applies the current topics to them. Returns false if the caller must retry.
    async fn refresh(&self, ids: Vec<GroupId>) -> bool {
        let loads = ids.into_iter().map(|id| async move {
            self.quarantine.catch_async(self.refresh_group(&id)).await.unwrap_or(false)
        });
        futures::stream::iter(loads).buffer_unordered(CONCURRENT_GROUPS).all(std::future::ready).await
    }

    async fn refresh_group(&self, id: &GroupId) -> bool {
        match self.lock_group(id).await {
            Ok(group) if group.machine.kind() == Kind::Share => {
                self.follow_topics(id, group).await != Err(ErrorCode::COORDINATOR_NOT_AVAILABLE)
            }
            Ok(mut group) => {
                let is_purged = self.purge(id, &mut group, &self.metadata.view()).await;
                self.inventory.lock().set_last_use(id, group.last_use());
                self.perform(id, group, GroupEvent::Topics(self.topics())).await;
                is_purged
            }
            Err(code) => code != ErrorCode::COORDINATOR_NOT_AVAILABLE,
        }
    }

    /// Removes the group's offsets of topics that the registry lists as deleted. Offsets of a topic that is
    /// merely missing from this broker's metadata stay until they expire, and are valid again if the topic
    /// returns. Returns false if the caller must retry.
    async fn purge(&self, id: &GroupId, group: &mut LockedGroup, view: &ClusterView) -> bool {
        let offsets = group.committed.offsets();
        let committed = Arc::clone(&group.committed);
        let stale: Vec<_> =
            offsets.iter().filter(|(partition, record)| !is_current(view, partition, record)).collect();

        let topic_ids: BTreeSet<TopicId> = stale.iter().filter_map(|(_, record)| record.topic_id()).collect();
        let deleted = match view.deleted.among(self.store.session(), &topic_ids).await {
            Ok(deleted) => deleted,
            Err(error) => return error.is_permanent(),
        };

        let mut obsolete: BTreeSet<TopicNamePartition> = BTreeSet::new();
        for (partition, _) in stale {
            // Judge by the latest record, including queued commits. The topic may have been recreated, and a
            // commit for the new topic may be waiting to be written.
            let Some(latest) = committed.latest(partition) else { continue };
            let is_deleted = match latest.topic_id() {
                Some(topic_id) => deleted.contains_key(&topic_id),
                None => view.deleted.has_name(&partition.0),
            };
            if is_deleted {
                obsolete.insert(partition.clone());
            }
        }

        if obsolete.is_empty() {
            return true;
        }
        if obsolete.len() == offsets.len() && self.note_purge(group).await.is_err() {
            return false;
        }

        tracing::info!(group = %id, offsets = obsolete.len(), "offsets of deleted topics are removed");
        self.remove_offsets(id, &committed, obsolete).await.is_ok()
    }

    /// The expiry cutoff: offsets unused since this time expire. `None` while no majority of the servers
    /// confirms this broker's wall clock, since a wrong clock could expire offsets early.
    pub fn retention_start(&self) -> Option<Timestamp> {
        let retention = (self.configs)().offsets_retention_minutes.saturating_mul(60_000);
        Some(Timestamp::new(clock::confirmed()?.raw().saturating_sub(retention)))
    }

    /// Removes expired offsets and unused groups.
    async fn expire(&self) {
        let mut paused = BTreeSet::new();
        loop {
            tokio::time::sleep((self.configs)().offsets_retention_check_interval).await;
            let Some(oldest) = self.retention_start() else { continue };

            // Check the groups that are paused now, and those that were paused at the last pass. The latter
            // may have been resumed, and the end of their pause must be stored, since offset retention counts
            // from then.
            let mut ids = std::mem::replace(&mut paused, self.paused_ids());
            ids.extend(paused.iter().cloned());
            ids.extend(self.inventory.lock().expired(oldest));
            ids.extend(self.slots.lock().keys().cloned());
            let expire = |id| async move {
                // Ignore a panic while expiring one group. The next periodic pass tries that group again.
                let _ = self.quarantine.catch_async(self.expire_group(&id, oldest)).await;
            };
            futures::stream::iter(ids).for_each_concurrent(CONCURRENT_GROUPS, expire).await;
        }
    }

    async fn expire_group(&self, id: &GroupId, oldest: Timestamp) {
        let Ok(mut group) = self.lock_group(id).await else { return };
        if self.store_pause_end(id, &mut group).await.is_err() {
            return;
        }

        // Share groups don't expire here. Their expiry depends on their lag, so the `broker` crate, which
        // measures the lag, decides it.
        if group.machine.kind() == Kind::Share {
            return;
        }

        let obsolete =
            if self.was_paused_after(id, &group, oldest) { BTreeSet::new() } else { expired(&group, oldest) };
        if !obsolete.is_empty() {
            tracing::info!(group = %id, offsets = obsolete.len(), "removing expired committed offsets");
            former::log_records(id, OffsetChangeCause::Expiry, group.committed.latest_of(obsolete.iter()));
            GROUP_OFFSETS_EXPIRED_TOTAL.increment(obsolete.len() as u64);
            // Hold the group's lock until the offsets are deleted. Otherwise a new commit could be accepted
            // in between, and be deleted too.
            if self.remove_offsets(id, &group.committed, obsolete).await.is_err() {
                return;
            }
        }

        // Delete an empty group that has no offsets. Its first commit may still be in flight, so `remove`
        // waits for that write and then tests `has_no_offsets` again.
        let has_no_offsets = |committed: &OffsetCache| committed.len() == 0;
        let is_unused = group.head.empty_since.is_some()
            && has_no_offsets(&group.committed)
            && !self.awaits_undelete(&group);
        drop(group);
        if is_unused && self.remove(id, has_no_offsets).await.is_ok() {
            tracing::info!(group = %id, "a group without members and offsets is removed");
        }
    }
}
