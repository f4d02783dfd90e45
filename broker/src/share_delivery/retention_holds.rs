//! Tells the partitions, before each retention check, which records share groups still need, so that
//! retention keeps them (a *hold*). The groups' start offsets come from the registry, so a hold works while a
//! group has no members, and follows a reset of the offsets.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use loggos_protocol::ids::{GroupId, Offset};
use loggos_registry::Registry;
use tokio::time::{Instant, timeout_at};

use super::SharePartitionKey;
use super::states::{self, PartitionsByTopic, StoredShareStates};
use crate::config::keys::group::loggos_share_retention_hold_topics as TOPICS;
use crate::config::{GroupConfig, OffsetReset};
use crate::disk_health::usage;
use crate::partition::retention_holds::RetentionHold;
use crate::partition::{Partition, ReplicaManager};
use crate::tasks;

/// The time limit for reading the share groups' start offsets from the registry. Retention then continues,
/// and assumes that a group whose offsets weren't read needs every record.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) async fn refresh(registry: &Registry, table: &ReplicaManager, partitions: &[Arc<Partition>]) {
    let view = table.view();
    let broker = table.configs();
    let deadline = Instant::now() + READ_TIMEOUT;
    let holders = view.group_configs.iter().filter(|(_, configs)| configs.contains_key(TOPICS.name));
    let holders: Vec<GroupId> = holders.map(|(group, _)| group.clone()).collect();

    let mut local = PartitionsByTopic::new();
    let mut filling = Vec::new();
    if !holders.is_empty() {
        partitions.iter().for_each(|one| local.entry(one.topic_id()).or_default().push(one.id()));
        let mut dirs = table.dirs().open.clone();
        let percent = f64::from(broker.loggos_share_retention_hold_disk_percent);
        let measure = move || {
            dirs.retain(|dir| usage(dir).0 * 100.0 >= percent);
            dirs
        };
        filling = tasks::spawn_blocking(measure).await.unwrap_or_default();
    }

    let mut holds: BTreeMap<SharePartitionKey, Vec<RetentionHold>> = BTreeMap::new();
    for group in holders {
        let config = view.group_config(&group, &broker);
        let held = held_partitions(&config, table, &local);
        if held.is_empty() {
            continue;
        }

        let states = timeout_at(deadline, states::of_group(registry.session(), &group, &held)).await;
        let states = states.ok().and_then(Result::ok);
        for key in held.iter().flat_map(|(topic, ids)| ids.iter().map(|id| (*topic, *id))) {
            let is_disk_filling = filling.iter().any(|dir| dir.holds(key.0, key.1));
            if let Some(hold) = hold_on(key, &group, &config, states.as_ref(), is_disk_filling) {
                holds.entry(key).or_default().push(hold);
            }
        }
    }

    for partition in partitions {
        let own = holds.remove(&(partition.topic_id(), partition.id())).unwrap_or_default();
        partition.retention.set_holds(own);
    }
}

/// Those of the `local` partitions in which retention must keep a share group's unprocessed records, because
/// the group's `config` lists their topic in `loggos.share.retention.hold.topics`.
pub fn held_partitions(
    config: &GroupConfig,
    table: &ReplicaManager,
    local: &PartitionsByTopic,
) -> PartitionsByTopic {
    let topics = config.loggos_share_retention_hold_topics.iter();
    let ids = topics.filter_map(|name| table.find_topic(name)).map(|(_, id)| id);
    ids.filter_map(|id| Some((id, local.get(&id)?.clone()))).collect()
}

/// The offset from which retention must keep the records of the partition `key` for a share group, with the
/// group's limits on age and size. `None` if the group needs no record there. `states` has the group's stored
/// share states, and is `None` if they couldn't be read.
pub fn hold_on(
    key: SharePartitionKey,
    group: &GroupId,
    config: &GroupConfig,
    states: Option<&StoredShareStates>,
    is_disk_filling: bool,
) -> Option<RetentionHold> {
    let start = match states.map(|states| states.get(&key)) {
        // The group has no state in this partition.
        Some(None) => return None,
        Some(Some(Ok(None))) if matches!(config.share_auto_offset_reset, OffsetReset::Latest) => {
            // The group has no start offset yet, and will start at the latest offset. So it needs none of the
            // existing records.
            return None;
        }
        Some(Some(Ok(Some(stored)))) => stored.start(),
        // The group's start offset is unreadable or not chosen yet, so the group may need every record.
        _ => Offset::ZERO,
    };

    Some(RetentionHold {
        group: group.clone(),
        start,
        max_ms: config.loggos_share_retention_hold_ms,
        max_bytes: config.loggos_share_retention_hold_bytes,
        is_disk_filling,
    })
}
