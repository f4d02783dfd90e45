//! A leader's work for share groups without active members. When a broker begins to lead a partition, or the
//! log start moves, a *sweep* reads all groups' states of that partition, and claims the states with deleted
//! records or unwritten dead letters.
//!
//! To *claim* a state is to load it as a share fetch would. The claim then counts the unfinished records that
//! retention has deleted, and writes the dead letters that are due. A state that a sweep misses or can't
//! decode is left unchanged, so the work is only postponed until the next fetch or sweep.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::join_all;
use loggos_protocol::ids::{GroupId, LeaderEpoch};
use loggos_protocol::kafka::StrBytes;
use loggos_protocol::kafka::group_names::GroupKind;
use loggos_protocol::kafka::messages::ListGroupsRequest;
use loggos_registry::RegistryError;
use loggos_share::Stored;

use super::states::{self, PartitionsByTopic};
use super::{SharePartitionManager, ShareServices};
use crate::partition::Partition;
use crate::planted::Bug;

/// The pause before each scan of the share groups' stored states. It lets a small failover finish first.
const PAUSE: Duration = Duration::from_secs(1);
/// After a scan of the share groups' stored states, the next scan waits this long for each group that was
/// examined. That limits the load on the registry.
const PAUSE_PER_GROUP: Duration = Duration::from_millis(2);
const LIST_GROUPS_VERSION: i16 = 5;

pub(super) async fn run(shares: &SharePartitionManager, services: &ShareServices) {
    let mut applied = shares.table.applied();
    let mut known = BTreeSet::new();
    loop {
        tokio::time::sleep(PAUSE).await;
        shares.table.yield_to_failover().await;
        applied.mark_unchanged();
        let partitions = shares.take_unswept();
        if !partitions.is_empty() {
            match sweep(shares, services, &partitions, &mut known).await {
                Ok(groups) => tokio::time::sleep(PAUSE_PER_GROUP * groups).await,
                Err(error) => {
                    tracing::debug!(%error, "can't read the states of share groups; retrying");
                    partitions.iter().for_each(|partition| shares.sweep_again(partition));
                }
            }
        }
        drop(partitions);

        tokio::select! {
            _ = applied.changed() => {}
            () = shares.table.log_starts.notified() => {}
        }
    }
}

/// Lists the share groups by asking each live broker for those that it coordinates. The list may include
/// other groups too. `None` unless all brokers respond.
async fn list_groups(shares: &SharePartitionManager, services: &ShareServices) -> Option<Vec<GroupId>> {
    let mut groups = services.groups.share_group_ids().await.ok()?;

    let kind = StrBytes::from_static_str(GroupKind::Share.name());
    let request = ListGroupsRequest::default().with_types_filter(vec![kind]);
    let mut others = Vec::from_iter(shares.table.view().brokers.keys().copied());
    others.retain(|broker| *broker != shares.table.me());
    let calls = Vec::from_iter(
        others.into_iter().map(|broker| services.peers.call(broker, &request, LIST_GROUPS_VERSION)),
    );
    for response in join_all(calls).await {
        let listed = response.filter(|response| response.error_code == 0)?.groups;
        groups.extend(listed.iter().map(|group| GroupId::new(group.group_id.as_str())));
    }
    Some(groups)
}

/// Reads every share group's stored state for `partitions`, and loads the states that have records deleted by
/// retention, or dead letters to write. `known` has the share groups of the last call, and is refreshed.
/// Returns the number of groups examined.
async fn sweep(
    shares: &SharePartitionManager,
    services: &ShareServices,
    partitions: &[Arc<Partition>],
    known: &mut BTreeSet<GroupId>,
) -> Result<u32, RegistryError> {
    let mut by_topic = PartitionsByTopic::new();
    partitions.iter().for_each(|one| by_topic.entry(one.topic_id()).or_default().push(one.id()));

    let listed = match list_groups(shares, services).await {
        Some(groups) => groups,
        None => services.registry.groups().group_ids().await?,
    };
    // Also check the groups that the last scan found (`known`), since no broker may list a group while it
    // moves to another coordinator.
    let session = services.registry.session();
    let all = Vec::from_iter(&BTreeSet::from_iter(listed) | &*known);
    *known = states::share_groups(session, &all).await?;

    for group in known.iter() {
        for ((topic, id), state) in states::of_group(session, group, &by_topic).await? {
            if let Ok(Some(stored)) = state
                && let Some(partition) = shares.table.get_by_id(topic, id)
            {
                shares.sweep(group, &partition, &stored);
            }
        }
    }
    Ok(all.len() as u32)
}

impl SharePartitionManager {
    /// The partitions that this broker has begun to lead, or whose log start has moved, since the last call.
    pub fn take_unswept(&self) -> Vec<Arc<Partition>> {
        let mut partitions = self.table.all();
        partitions.retain(|partition| {
            if !partition.leads() {
                return false;
            }

            let start = partition.log_start().raw();
            if partition.swept_start.load(Ordering::Acquire) == start {
                return false;
            }
            if partition.leader.check_leased(LeaderEpoch::NONE).is_err() {
                self.sweep_again(partition);
                return false;
            }

            partition.swept_start.store(start, Ordering::Release);
            // Skip a partition that never had a record: no share group can have deleted records or dead
            // letters there.
            partition.log().log_end().raw() > 0
        });
        partitions
    }

    /// Loads the share partition if its `stored` state has records that retention has deleted, or dead
    /// letters to write. Once loaded, its timer counts the deleted records and writes the dead letters.
    pub fn sweep(&self, group: &GroupId, partition: &Arc<Partition>, stored: &Stored) {
        if stored.needs_leader(partition.log_start()) && !Bug::NeverSweeps.is_planted() {
            match self.claim(group, partition) {
                Ok(claim) => claim.advance(),
                Err(_) => self.sweep_again(partition),
            }
        }
    }

    pub(super) fn sweep_again(&self, partition: &Partition) {
        // Reset the log start offset that the last scan saw. No log starts at -1, so `take_unswept` sees a
        // change, and returns the partition for another scan.
        partition.swept_start.store(-1, Ordering::Release);
        self.table.log_starts.notify_one();
    }
}
