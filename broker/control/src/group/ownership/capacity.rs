//! The limit of offsets. Every coordination server holds the registry in memory, so each broker has a bounded
//! share of them. At that limit, the groups that have been unused longest are evicted (decision 0057).

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use loggos_protocol::ids::{GroupId, Timestamp};
use loggos_protocol::internal::{self, COPIED_PREFIX};
use loggos_protocol::kafka::ErrorCode;
use loggos_registry::clock;

use super::inventory::Usage;
use super::table::{Group, Groups, LockedGroup};
use crate::group::offsets::former::{self, Cause};

loggos_metrics::declare! {
    GROUPS_EVICTED_TOTAL: Counter(Count) = "loggos_groups_evicted_total",
        "Groups without members that were deleted at loggos.group.offsets.max";
}

/// How long a request evicts while its group's heartbeats wait. Its retry goes on from there.
const EVICTION_TIME_MAX: Duration = Duration::from_secs(2);

/// The most brokers that divide the limit. A group lies whole on one broker, so a share that shrank with
/// every new broker would evict groups from a cluster that is far below its limit.
const DIVISOR_MAX: usize = 3;

/// The part of `loggos.group.offsets.max` that each of these brokers may hold.
fn share_of(limit: usize, brokers: usize) -> usize {
    limit / brokers.clamp(1, DIVISOR_MAX)
}

/// The time by which a group is ordered for eviction. A mirror works without its `COPIED_PREFIX` groups, so
/// they take only spare room: they are evicted first, even while in use, and evict no other group.
fn rank(id: &GroupId, last_used: Timestamp) -> Timestamp {
    if id.as_str().starts_with(COPIED_PREFIX) { Timestamp::new(0) } else { last_used }
}

impl Group {
    /// The group's position in the order of eviction, if it is stored and empty.
    pub(super) fn usage(&self, id: &GroupId) -> Option<Usage> {
        let since = self.head.empty_since?;
        if !self.nodes.exist() || !self.machine.is_empty() {
            return None;
        }

        let mut last_used = (!self.is_empty_since_assumed).then_some(since);
        let mut has_pending = false;
        self.committed.for_each(|_, record| {
            last_used = last_used.max(Some(record.timestamp));
            has_pending |= !record.pending().is_empty();
        });
        let last_used = rank(id, last_used.unwrap_or(since));

        let is_needed = self.in_use_until > Instant::now() || id.as_str().starts_with(internal::GROUP_PREFIX);
        let must_stay = has_pending || (is_needed && !id.as_str().starts_with(COPIED_PREFIX));
        // A share group has no committed offsets, so it is never evicted.
        Some(Usage { last_used, evictable: if must_stay { 0 } else { self.committed.len() } })
    }
}

impl Groups {
    /// The offsets of this broker's groups, and its share of the limit.
    pub fn offset_usage(&self) -> (usize, usize) {
        let brokers = self.metadata.view().group_coordinators().count();
        let limit = share_of((self.configs)().loggos_group_offsets_max, brokers);

        let inventory = self.inventory.lock();
        (inventory.offsets() + self.offset_count.load(Ordering::Relaxed), limit)
    }

    /// Makes room for a locked group's new offsets. No more are evicted than it adds, so lowering the limit
    /// deletes nothing by itself.
    ///
    /// # Errors
    /// `INVALID_COMMIT_OFFSET_SIZE` if the offsets are all in use; `COORDINATOR_LOAD_IN_PROGRESS`.
    pub(crate) async fn reserve_offsets(
        &self,
        id: &GroupId,
        group: &Group,
        added: usize,
    ) -> Result<(), ErrorCode> {
        if added == 0 {
            return Ok(());
        }

        let (count, limit) = self.offset_usage();
        if count + added > limit {
            if id.as_str().starts_with(COPIED_PREFIX) {
                return Err(ErrorCode::INVALID_COMMIT_OFFSET_SIZE);
            }
            // Boxed, so that the future of every commit doesn't carry its state.
            Box::pin(self.evict_for(id, added.min(count + added - limit))).await?;
        }

        // The next request may need this before the timer has seen the group.
        let usage = Usage { last_used: rank(id, clock::now()), evictable: group.committed.len() + added };
        self.inventory.lock().by_usage.set(id, group.machine.is_empty().then_some(usage));
        Ok(())
    }

    /// Evicts other groups until `needed` offsets are free.
    async fn evict_for(&self, id: &GroupId, mut needed: usize) -> Result<(), ErrorCode> {
        let retry = ErrorCode::COORDINATOR_LOAD_IN_PROGRESS;
        let mut skipped = BTreeSet::from([id.clone()]);
        let deadline = Instant::now() + EVICTION_TIME_MAX;
        while needed > 0 {
            let (expected, victim) = {
                let inventory = self.inventory.lock();
                if !inventory.is_complete || Instant::now() > deadline {
                    return Err(retry);
                }
                // A group that was skipped as locked or busy may be evictable at a retry.
                let code = if skipped.len() > 1 { retry } else { ErrorCode::INVALID_COMMIT_OFFSET_SIZE };
                inventory.victim(needed, &skipped).ok_or(code)?
            };

            // The holder of its lock may be about to evict our group, so we must not wait for it.
            let group = match self.try_lock_group(&victim).await {
                Some(Ok(group)) if !group.is_busy() => group,
                Some(Err(ErrorCode::COORDINATOR_NOT_AVAILABLE)) => return Err(retry),
                _ => {
                    skipped.insert(victim);
                    continue;
                }
            };

            // The inventory may be stale, so decide again under the victim's lock. It is deleted only if it
            // is still empty, has no pending offsets, isn't paused, and wasn't used since it was ranked.
            let mut usage = group.usage(&victim);
            if let Some(usage) = &mut usage
                && self.was_paused_after(&victim, &group, clock::now())
            {
                usage.evictable = 0;
            }
            match usage {
                Some(Usage { last_used, evictable }) if evictable > 0 && last_used <= expected.last_used => {
                    self.evict(&victim, group, last_used).await.or(Err(retry))?;
                    needed = needed.saturating_sub(evictable);
                }
                usage => self.inventory.lock().by_usage.set(&victim, usage),
            }
        }
        Ok(())
    }

    async fn evict(&self, id: &GroupId, group: LockedGroup, last_used: Timestamp) -> Result<(), ErrorCode> {
        // Logged first, because a deletion that fails or is cancelled may still take effect.
        tracing::warn!(
            group = id.as_str(),
            offsets = group.committed.len(),
            unused_seconds = clock::now().raw().saturating_sub(last_used.raw()) / 1000,
            "evicting the group that has been empty longest, with its offsets; raise loggos.group.offsets.max to keep more"
        );
        former::log_records(id, Cause::Eviction, group.committed.offsets());
        GROUPS_EVICTED_TOTAL.increment(1);
        self.delete_locked(id, group).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growing_beyond_three_brokers_lowers_no_share() {
        let shares = [0, 1, 2, 3, 4, 9, 100].map(|brokers| share_of(600, brokers));
        assert_eq!(shares, [600, 600, 300, 200, 200, 200, 200]);
    }
}
