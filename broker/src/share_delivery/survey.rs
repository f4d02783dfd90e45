//! A group coordinator's work that needs the lag: it finds backlogs for the assignor, and expires abandoned
//! groups.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use loggos_control::features::Feature;
use loggos_protocol::ids::{GroupId, Timestamp};
use loggos_protocol::kafka::redrive;
use loggos_registry::clock;
use loggos_share::Offsets;

use super::{PartitionKey, Services, states};
use crate::group::share_membership::Backlogs;
use crate::partition::Table;

/// Records are a backlog once they have waited from one survey to the next.
const INTERVAL: Duration = Duration::from_secs(2);
/// Added for each share partition that a survey has looked at.
const INTERVAL_PER_PARTITION: Duration = Duration::from_millis(1);
const EXPIRIES_PER_PRUNING: usize = 1000;

pub(super) async fn run(table: &Table, services: &Services) {
    // The assignor lends partitions with a backlog to further members of their group.
    let lend = async {
        let mut logs = BTreeMap::new();
        let mut partitions = 0;
        loop {
            tokio::time::sleep(INTERVAL + INTERVAL_PER_PARTITION * partitions).await;
            // A group that panics again is quarantined, so it can't cut every survey short.
            let survey = find_backlogs(table, services, &mut logs);
            partitions = services.groups.quarantine.catch_async(survey).await.unwrap_or(0);
        }
    };

    let expire = async {
        loop {
            tokio::time::sleep(table.configs().offsets_retention_check_interval).await;
            let Some(oldest) = services.groups.retention_start() else { continue };
            let groups = services.groups.share_groups_empty_since(oldest);
            for chunk in groups.chunks(EXPIRIES_PER_PRUNING) {
                let mut has_expired = false;
                for group in chunk {
                    let expiry = expire_if_abandoned(table, services, group, oldest);
                    has_expired |= services.groups.quarantine.catch_async(expiry).await == Ok(Some(()));
                }
                if has_expired && let Err(error) = services.groups.prune_share_tombstones().await {
                    tracing::debug!(%error, "can't prune the tombstones of share groups; the next expiry does");
                }
            }
        }
    };

    tokio::join!(lend, expire);
}

/// Compares the states with the `logs` of the last survey, and renews those. Returns the number of states.
async fn find_backlogs(
    table: &Table,
    services: &Services,
    logs: &mut BTreeMap<PartitionKey, Offsets>,
) -> u32 {
    let mut partitions = BTreeSet::new();
    let mut count = 0;
    for group in services.groups.lending_share_groups() {
        let Ok(paths) = services.groups.share_partitions(&group).await else { continue };
        partitions.extend(paths.keys().copied());
        count += paths.len() as u32;
        let Ok(states) = states::read(services.registry.session(), &Vec::from_iter(paths)).await else {
            continue;
        };

        let backlog = |(key, state): (_, Result<Option<loggos_share::Stored>, _>)| {
            let records = state.ok()??.backlog(logs.get(&key)?.clone(), clock::now());
            (records > 0).then_some((key, records))
        };
        let backlogs: Backlogs = states.into_iter().filter_map(backlog).collect();
        // The next survey tries again.
        let _ = services.groups.set_backlogs(&group, backlogs).await;
    }

    *logs = states::log_offsets(table, &services.peers, &Vec::from_iter(partitions)).await;
    count
}

/// A group with configs of its own or with an unfinished record stays.
async fn expire_if_abandoned(
    table: &Table,
    services: &Services,
    group: &GroupId,
    oldest: Timestamp,
) -> Option<()> {
    // A redrive's group also stays if the group that it belongs to has configs.
    let owner = group.as_str().strip_suffix(redrive::GROUP_SUFFIX).map(GroupId::new);
    if owner
        .iter()
        .chain([group])
        .any(|id| table.view().group_configs.get(id).is_some_and(|own| !own.is_empty()))
    {
        return None;
    }

    // An expired group leaves a tombstone with its start offsets, so members that return skip nothing.
    // An older group coordinator would ignore the tombstone.
    services.admin.require(Feature::ShareRetention).await.ok()?;
    let paths = services.groups.share_partitions(group).await.ok()?;
    let states = states::read(services.registry.session(), &Vec::from_iter(paths.clone())).await.ok()?;
    let logs = states::log_offsets(table, &services.peers, &Vec::from_iter(states.keys().copied())).await;

    let mut finished = BTreeMap::new();
    for (key, state) in states {
        // An unreadable state or a silent leader keeps the group. Without a state, delivery has never begun.
        let Some(stored) = state.ok()? else { continue };

        // `runs` are the unfinished records before `end`, up to which delivery has come.
        // The lag wouldn't do: it leaves out deleted records that are yet to be counted.
        if !stored.runs.is_empty() || stored.end < logs.get(&key)?.end {
            return None;
        }
        finished.insert(key, stored);
    }

    // This checks again, under the group's lock, that it has been empty since `oldest`.
    let has_expired = services.groups.expire_share_group(group, oldest, paths, finished).await.ok()?;
    if !has_expired {
        return None;
    }
    tracing::info!(%group, "removed a share group without records to finish, which had no members for offsets.retention.minutes");
    Some(())
}
