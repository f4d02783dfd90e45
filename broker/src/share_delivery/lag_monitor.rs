//! The group coordinator's periodic work that needs share groups' lag: finds backlogs for the assignor, and
//! expires abandoned groups.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use loggos_protocol::facts::{self, ExtraFacts, Query};
use loggos_protocol::ids::{BrokerId, GroupId, Timestamp};
use loggos_protocol::kafka::messages::DescribeClusterRequest;
use loggos_protocol::kafka::redrive;
use loggos_registry::clock;
use loggos_share::Offsets;

use super::{SharePartitionKey, SharePartitionManager, ShareServices, states};
use crate::config::DeliveryOrder;
use crate::group::share_membership::Backlogs;
use crate::partition::ReplicaManager;
use crate::transaction::BrokerConnectionPool;

/// The interval between lag checks. Records count as a backlog once they have waited from one check to the
/// next.
const INTERVAL: Duration = Duration::from_secs(2);
/// Added to the interval for each share partition that the last check has read.
const INTERVAL_PER_PARTITION: Duration = Duration::from_millis(1);
const EXPIRIES_PER_PRUNING: usize = 1000;

pub(super) async fn run(shares: &SharePartitionManager, services: &ShareServices) {
    let table = &*shares.table;

    // Periodically tell the group coordinator which share partitions have a backlog, so that the assignor
    // gives those partitions to more members of their group.
    let lend = async {
        let mut logs = BTreeMap::new();
        let mut partitions = 0;
        loop {
            tokio::time::sleep(INTERVAL + INTERVAL_PER_PARTITION * partitions).await;
            // Catch a panic, and try again at the next check. A group that causes repeated panics is
            // quarantined (taken out of service), and so can't abort every check.
            let survey = find_backlogs(shares, services, &mut logs);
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

/// Reports each share group's backlogs to the group coordinator: the records that were already in the log at
/// the last check, and still wait for delivery. `logs` has each partition's offset range from the last check,
/// and is refreshed for the next. Returns the number of share partitions examined.
async fn find_backlogs(
    shares: &SharePartitionManager,
    services: &ShareServices,
    logs: &mut BTreeMap<SharePartitionKey, Offsets>,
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
        let mut backlogs: Backlogs = states.into_iter().filter_map(backlog).collect();
        if shares.group_config(&group).loggos_share_delivery_order == DeliveryOrder::Key {
            keep_free_records(shares, &services.peers, &group, &mut backlogs).await;
        }

        // After an error, the next check tries again.
        let _ = services.groups.set_backlogs(&group, backlogs).await;
    }

    *logs = states::log_offsets(&shares.table, &services.peers, &Vec::from_iter(partitions)).await;
    count
}

/// For a key-ordered group, lowers each backlog to the records that another member could acquire, leaving out
/// those that wait behind an earlier record of their key. The registry doesn't store keys, so this asks the
/// partitions' leaders. A backlog stays unchanged if its leader doesn't report on it.
async fn keep_free_records(
    shares: &SharePartitionManager,
    peers: &BrokerConnectionPool,
    group: &GroupId,
    backlogs: &mut Backlogs,
) {
    let view = shares.table.view();
    let leader_of =
        |(topic, id): &SharePartitionKey| Some(view.topic_by_id(*topic)?.partitions.get(id)?.leader);
    let leaders = BTreeSet::from_iter(backlogs.keys().filter_map(leader_of));

    let reports = leaders.into_iter().map(|leader| free_records(shares, peers, group, leader));
    for (key, free) in join_all(reports).await.into_iter().flatten().flatten() {
        backlogs.entry(key).and_modify(|records| *records = free.min(*records));
    }
    backlogs.retain(|_, records| *records > 0);
}

/// Asks `leader` how many records of each partition it could deliver to additional members of the key-ordered
/// `group`, because their keys aren't locked.
async fn free_records(
    shares: &SharePartitionManager,
    peers: &BrokerConnectionPool,
    group: &GroupId,
    leader: BrokerId,
) -> Option<Vec<(SharePartitionKey, i64)>> {
    if leader == shares.table.me() {
        let statuses = shares.statuses(group).into_iter();
        let free =
            statuses.filter_map(|one| Some(((one.partition.topic_id(), one.partition.id()), one.free()?)));
        return Some(free.collect());
    }

    let query = Query { groups: vec![group.clone()], ..Query::default() };
    let request =
        DescribeClusterRequest::default().with_unknown_tagged_field(facts::EXTRA_TAG, query.to_bytes());
    let response = peers.call(leader, &request, 0).await?;
    let mut extra = ExtraFacts::from_bytes(response.unknown_tagged_fields.get(&facts::EXTRA_TAG)?)?;

    let view = shares.table.view();
    let free = extra.shares.remove(group)?.into_iter().filter_map(|(id, facts)| {
        Some(((view.topics.get(&id.topic)?.id, id.partition), i64::try_from(facts.free?).ok()?))
    });
    Some(free.collect())
}

/// Expires an empty share group, unless the group has its own configs or an unfinished record.
async fn expire_if_abandoned(
    table: &ReplicaManager,
    services: &ShareServices,
    group: &GroupId,
    oldest: Timestamp,
) -> Option<()> {
    // A redrive, which delivers a group's dead letters again, keeps its position in a helper group named
    // after that group. Keep the helper group too if the original group has its own configs.
    let owner = group.as_str().strip_suffix(redrive::GROUP_SUFFIX).map(GroupId::new);
    if owner
        .iter()
        .chain([group])
        .any(|id| table.view().group_configs.get(id).is_some_and(|own| !own.is_empty()))
    {
        return None;
    }

    // An expired group leaves a tombstone with its start offsets, so members that return skip nothing.
    let paths = services.groups.share_partitions(group).await.ok()?;
    let states = states::read(services.registry.session(), &Vec::from_iter(paths.clone())).await.ok()?;
    let logs = states::log_offsets(table, &services.peers, &Vec::from_iter(states.keys().copied())).await;

    let mut finished = BTreeMap::new();
    for (key, state) in states {
        // Don't expire the group if a state can't be read, or, below, if a partition's leader didn't respond.
        // Skip a partition without a stored state, where delivery has never begun.
        let Some(stored) = state.ok()? else { continue };

        // Keep the group if it has unfinished records: `runs` lists those before `end`, the offset that
        // delivery has reached, and the log may have more after `end`. A lag of zero wouldn't prove enough,
        // since the lag omits records that retention has deleted but that aren't counted as lost yet.
        if !stored.runs.is_empty() || stored.end < logs.get(&key)?.end {
            return None;
        }
        finished.insert(key, stored);
    }

    // A member may have joined meanwhile. So `expire_share_group` checks again, under the group's lock, that
    // the group has been empty since the time `oldest`.
    let has_expired = services.groups.expire_share_group(group, oldest, paths, finished).await.ok()?;
    if !has_expired {
        return None;
    }
    tracing::info!(%group, "removed a share group without records to finish, which had no members for offsets.retention.minutes");
    Some(())
}
