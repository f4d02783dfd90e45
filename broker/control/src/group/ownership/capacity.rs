//! The limits of offsets and of share partitions. Every coordination server holds the registry in memory, so
//! each broker has a bounded share of them. At a limit, the user who fills it gives way (decision 0057).

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use loggos_protocol::ids::{GroupId, Timestamp};
use loggos_protocol::internal;
use loggos_protocol::kafka::ErrorCode;
use loggos_registry::clock;

use super::inventory::{Usage, is_spare};
use super::table::{Group, Groups, LockedGroup};
use crate::group::holdings::{Holdings, User};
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

/// The user whose groups are evicted for a commit of `committer`. A loop of new groups so costs others
/// nothing once it holds a quarter of the limit, or more than anybody else.
fn user_to_evict<'a>(offsets: &'a Holdings, committer: &'a User, limit: usize) -> &'a User {
    if offsets.of(committer) > limit / 4 { committer } else { offsets.largest(committer) }
}

/// Decides on `added` share partitions that exceed the limit. No share group is evicted, since its queue
/// would lose its state. So all users but the one who holds most may exceed the limit by a tenth.
///
/// # Errors
/// `GROUP_MAX_SIZE_REACHED`, at which a member gives up. `COORDINATOR_LOAD_IN_PROGRESS` if the groups that a
/// takeover has yet to count could show that another user holds most.
fn admit_shares(
    partitions: &Holdings,
    are_all_counted: bool,
    creator: &User,
    added: usize,
    limit: usize,
) -> Result<(), ErrorCode> {
    if partitions.total() + added > limit.saturating_add(limit / 10) {
        Err(ErrorCode::GROUP_MAX_SIZE_REACHED)
    } else if !are_all_counted {
        Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS)
    } else if partitions.largest(creator) == creator {
        Err(ErrorCode::GROUP_MAX_SIZE_REACHED)
    } else {
        Ok(())
    }
}

/// The time by which a group is ordered for eviction. Using a spare group doesn't change its rank.
fn rank(id: &GroupId, last_used: Timestamp) -> Timestamp {
    if is_spare(id) { Timestamp::new(0) } else { last_used }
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
        let must_stay = has_pending || (is_needed && !is_spare(id));
        // A share group has no committed offsets, so it is never evicted.
        let evictable = if must_stay { 0 } else { self.committed.len() };
        Some(Usage { last_used, evictable, creator: self.head.creator.clone() })
    }
}

impl Groups {
    /// The offsets of this broker's groups, and its share of the limit.
    pub fn offset_usage(&self) -> (usize, usize) {
        let brokers = self.metadata.view().group_coordinators().count();
        let limit = share_of((self.configs)().loggos_group_offsets_max, brokers);

        let inventory = self.inventory.lock();
        (inventory.offsets.total() + self.loaded_offsets.lock().total(), limit)
    }

    /// Checks that a share group of `creator` may get `added` more partitions; errors as [`admit_shares`].
    pub(crate) fn check_room_for_shares(&self, creator: &User, added: usize) -> Result<(), ErrorCode> {
        let (_, limit) = self.offset_usage();
        if self.share_partition_count() + added <= limit {
            return Ok(());
        }

        let inventory = self.inventory.lock();
        let partitions = inventory.share_partitions.plus(&self.loaded_shares.lock());
        admit_shares(&partitions, inventory.is_complete, creator, added, limit)
    }

    /// Makes room for a locked group's new offsets. No more are evicted than it adds, so lowering the limit
    /// deletes nothing by itself.
    ///
    /// # Errors
    /// `INVALID_COMMIT_OFFSET_SIZE` if the user who gives way has too few idle offsets;
    /// `COORDINATOR_LOAD_IN_PROGRESS`.
    pub(crate) async fn reserve_offsets(
        &self,
        id: &GroupId,
        group: &Group,
        committer: &User,
        added: usize,
    ) -> Result<(), ErrorCode> {
        if added == 0 {
            return Ok(());
        }

        let (count, limit) = self.offset_usage();
        if count + added > limit {
            if is_spare(id) {
                return Err(ErrorCode::INVALID_COMMIT_OFFSET_SIZE);
            }
            // Boxed, so that the future of every commit doesn't carry its state.
            Box::pin(self.evict_for(id, committer, added.min(count + added - limit), limit)).await?;
        }

        // The next request may need this before the timer has seen the group.
        let usage = Usage {
            last_used: rank(id, clock::now()),
            evictable: group.committed.len() + added,
            creator: group.head.creator.clone(),
        };
        self.inventory.lock().set_usage(id, group.machine.is_empty().then_some(usage));
        Ok(())
    }

    /// Evicts other groups, all of one user, until `needed` offsets are free.
    async fn evict_for(
        &self,
        id: &GroupId,
        committer: &User,
        mut needed: usize,
        limit: usize,
    ) -> Result<(), ErrorCode> {
        let retry = ErrorCode::COORDINATOR_LOAD_IN_PROGRESS;
        let creator = {
            let inventory = self.inventory.lock();
            // During a takeover, the user who holds most may still be unknown.
            if !inventory.is_complete {
                return Err(retry);
            }
            let offsets = inventory.offsets.plus(&self.loaded_offsets.lock());
            user_to_evict(&offsets, committer, limit).clone()
        };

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
                inventory.victim(&creator, needed, &skipped).ok_or(code)?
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
            // is still empty and of the same user, has no pending offsets, isn't paused, and wasn't used
            // since it was ranked.
            let mut usage = group.usage(&victim);
            if let Some(usage) = &mut usage
                && self.was_paused_after(&victim, &group, clock::now())
            {
                usage.evictable = 0;
            }
            match usage {
                Some(Usage { last_used, evictable, creator })
                    if evictable > 0 && last_used <= expected.last_used && creator == expected.creator =>
                {
                    self.evict(&victim, group, last_used).await.or(Err(retry))?;
                    needed = needed.saturating_sub(evictable);
                }
                usage => self.inventory.lock().set_usage(&victim, usage),
            }
        }
        Ok(())
    }

    async fn evict(&self, id: &GroupId, group: LockedGroup, last_used: Timestamp) -> Result<(), ErrorCode> {
        // Logged first, because a deletion that fails or is cancelled may still take effect.
        tracing::warn!(
            group = id.as_str(),
            creator = group.head.creator.to_string(),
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

    fn user(name: &str) -> User {
        User::from(Some(name.to_owned()))
    }

    fn holdings(counts: &[(&str, usize)]) -> Holdings {
        let mut holdings = Holdings::default();
        for (name, count) in counts {
            holdings.add(&user(name), *count);
        }
        holdings
    }

    #[test]
    fn a_committer_with_over_a_quarter_gives_way_and_otherwise_the_largest_holder() {
        let offsets = holdings(&[("most", 49), ("over", 26), ("quarter", 25)]);
        for (committer, evicted) in [("most", "most"), ("over", "over"), ("quarter", "most"), ("new", "most")]
        {
            assert_eq!(user_to_evict(&offsets, &user(committer), 100), &user(evicted), "{committer}");
        }

        let tied = holdings(&[("a", 20), ("b", 20), ("c", 20), ("d", 20), ("e", 20)]);
        assert_eq!(user_to_evict(&tied, &user("a"), 100), &user("a"));
    }

    #[test]
    fn all_but_the_largest_holder_get_a_tenth_more_share_partitions() {
        let partitions = holdings(&[("most", 60), ("less", 40)]);
        let admit = |name, added| admit_shares(&partitions, true, &user(name), added, 100);
        let full = Err(ErrorCode::GROUP_MAX_SIZE_REACHED);
        assert_eq!([admit("most", 1), admit("less", 10), admit("new", 10)], [full, Ok(()), Ok(())]);
        assert_eq!([admit("less", 11), admit("new", 11)], [full, full]);
        assert_eq!(admit_shares(&Holdings::default(), true, &User::default(), 101, 100), full);
    }

    #[test]
    fn a_share_group_that_may_get_the_tenth_retries_during_a_takeover() {
        let admit = |added| admit_shares(&holdings(&[("most", 100)]), false, &user("new"), added, 100);
        assert_eq!(admit(10), Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS));
        assert_eq!(admit(11), Err(ErrorCode::GROUP_MAX_SIZE_REACHED));
    }
}
