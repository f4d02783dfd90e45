//! Keeps only one copy of each partition that is in several log directories. Each other copy is deleted if
//! the kept copy holds all its batches, and is otherwise moved to `stray/`, where it is kept but not served.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use loggos_protocol::ids::{BrokerId, TopicName};
use loggos_registry::{Registry, RegistryError};

use super::completeness::ReplicaInventory;
use crate::error::{BrokerError, DirectoryError};
use crate::log::{DeletionReason, Log};
use crate::log_dirs::{LogDirs, OnlineDirectory, ReplicaKey};
use crate::tasks;

/// The logs of one partition, by the index of their directory.
type Copies = BTreeMap<usize, Arc<Log>>;

/// A surplus copy of a replica, which must be removed from its directory.
struct Duplicate {
    dir: usize,
    log: Arc<Log>,
    /// The copy that is kept, if the two may be the source and the target of an interrupted move.
    twin: Option<Arc<Log>>,
}

/// Removes all but one copy of each partition that is in several log directories. The caller must first
/// recover those logs, and only then build `inventory`, which says which copies are intact.
pub(super) async fn remove(
    dirs: &LogDirs,
    mut inventory: ReplicaInventory,
    registry: &Registry,
    me: BrokerId,
) -> Result<(), BrokerError> {
    let mut partitions: BTreeMap<ReplicaKey, Copies> = BTreeMap::new();
    for (key @ (topic_id, partition), holders) in inventory.duplicates() {
        let log_in = |dir: usize| Some((dir, dirs.open[dir].log(topic_id, partition)?));
        partitions.insert(key, holders.into_iter().filter_map(log_in).collect());
    }

    let topics = partitions.values().flat_map(Copies::values).map(|log| log.id().topic.clone()).collect();
    let awaited = awaited_incarnations(registry, me, topics).await?;
    let last = registry.number(me).await?.life;

    let mut duplicates = Vec::new();
    for (key, copies) in partitions {
        let needed = awaited.get(&key).unwrap_or(&last);
        duplicates.extend(all_but_one(&mut inventory, key, copies, needed));
    }

    for dir in &dirs.open {
        let own: Vec<_> = duplicates.extract_if(.., |duplicate| duplicate.dir == dir.index).collect();
        let dir = Arc::clone(dir);
        tasks::blocking(BrokerError::Interrupted, move || remove_from(&dir, own)).await?;
    }
    Ok(())
}

/// For each partition of `topics` that waits for the data of an earlier incarnation (registered run) of
/// broker `me`: the name of that incarnation.
async fn awaited_incarnations(
    registry: &Registry,
    me: BrokerId,
    topics: BTreeSet<TopicName>,
) -> Result<BTreeMap<ReplicaKey, String>, RegistryError> {
    let mut awaited = BTreeMap::new();
    for name in topics {
        let Some(topic) = registry.topic(&name).await? else { continue };
        for (id, partition) in topic.partitions {
            if let Some(incarnation) = partition.state.and_then(|mut stored| stored.state.awaited.remove(&me))
            {
                awaited.insert((topic.id, id), incarnation);
            }
        }
    }
    Ok(awaited)
}

/// Chooses which of a partition's `copies` to keep, and returns the others. Prefers a copy that has all the
/// records of `needed`, an incarnation (registered run) of the broker.
fn all_but_one(
    inventory: &mut ReplicaInventory,
    key: ReplicaKey,
    mut copies: Copies,
    needed: &str,
) -> Vec<Duplicate> {
    let may_be_move = !inventory.is_registry_behind && inventory.are_all_complete(key, needed);
    let ranks = copies.iter().map(|(dir, log)| (*dir, rank(log))).collect();
    let leaving = inventory.keep_one(key, ranks, needed);

    let others: Vec<_> = copies.extract_if(.., |dir, _| leaving.contains(dir)).collect();
    let twin = if may_be_move { copies.into_values().next() } else { None };
    others.into_iter().map(|(dir, log)| Duplicate { dir, log, twin: twin.clone() }).collect()
}

/// The sort key that decides between equally trusted copies of a partition. The log with the most records
/// wins. In a tie, the log that was created later wins, which is the target of an interrupted move.
fn rank(log: &Log) -> (i64, u64) {
    let missing: i64 = log.integrity().holes().iter().map(|hole| hole.end.raw() - hole.start.raw()).sum();
    (log.log_end().raw() - missing, log.id().incarnation)
}

/// Deletes the surplus copies of replicas in `dir`. A copy that isn't proven redundant is moved to `stray/`
/// instead, where it is kept but not served. Blocks on disk I/O.
fn remove_from(dir: &OnlineDirectory, duplicates: Vec<Duplicate>) -> Result<(), BrokerError> {
    let mut strays = Vec::new();
    for Duplicate { log, twin, .. } in duplicates {
        // Delete the copy if the kept copy (`twin`) provably has all its batches. Always moving it to
        // `stray/` would free no space, and the source of an interrupted move may be on a full disk.
        match twin.and_then(|twin| evidence_against(&log, &twin)) {
            Some(evidence) => dir.delete(&[log], evidence)?,
            None => {
                tracing::warn!(log = %log.id(), dir = dir.name, "another log directory has the current copy of a replica");
                strays.push(log);
            }
        }
    }

    // Fail if a surplus copy can't be moved away. Otherwise the start would go on to mark this directory as
    // current, and the outdated copy would count as having all acknowledged records.
    if let Some(first) = strays.first()
        && !dir.move_to_stray(&strays)
    {
        return Err(DirectoryError::Duplicate { dir: dir.name.clone(), log: first.id().to_string() }.into());
    }
    Ok(())
}

fn evidence_against(duplicate: &Log, twin: &Log) -> Option<DeletionReason> {
    DeletionReason::of_duplicate(duplicate, twin).unwrap_or_else(|error| {
        tracing::warn!(log = %duplicate.id(), %error, "can't compare two copies of a replica");
        None
    })
}
