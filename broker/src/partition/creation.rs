//! Gives a log to each replica that is newly assigned to this broker. The log is an existing log, a *stray*
//! (a log of the partition that was earlier taken out of service but kept on disk), or else a new empty log.

use std::sync::Arc;

use loggos_protocol::ids::{PartitionId, TopicId, TopicName};

use crate::config::TopicConfig;
use crate::log::{Log, LogDir, LogError, Stray};
use crate::log_dirs::ReplicaKey;

/// The most logs that are created with one write to the log directory's write-ahead journal.
const CREATED_AT_ONCE: usize = 1000;

pub(super) struct MissingLog {
    pub topic_id: TopicId,
    pub topic: TopicName,
    pub partition: PartitionId,
    /// Whether the replica could be elected leader. The partition may then depend on the records in a stray
    /// log, which is an earlier log of this replica that was kept on disk.
    pub may_lead: bool,
}

type Uncreated = Vec<(TopicId, PartitionId)>;

/// Returns the logs of the `missing` partitions, and the partitions whose logs could not be created. Waits
/// for the disk.
pub(super) fn open_or_create(
    dir: &LogDir,
    missing: Vec<MissingLog>,
) -> Result<(Vec<Arc<Log>>, Uncreated), LogError> {
    let without_log = missing.iter().filter(|one| !dir.holds(one.topic_id, one.partition));
    let strays: Vec<_> = without_log
        .filter_map(|one| dir.longest(adoptable_strays(dir, (one.topic_id, one.partition), one.may_lead)))
        .collect();
    if !strays.is_empty() {
        dir.adopt(&strays, |stray| {
            !stray.origin.incarnation.is_empty() && !stray.origin.is_registry_behind && !stray.is_in_place()
        });
    }

    let (mut logs, absent) = find_logs(dir, missing);
    // If an electable replica has a stray log (an earlier log that was kept on disk) that could not be put
    // back into service, report a failure. A new empty log could be elected, and lose those records.
    let (unadopted, absent): (Vec<_>, Vec<_>) = absent.into_iter().partition(|one| {
        one.may_lead && !adoptable_strays(dir, (one.topic_id, one.partition), true).is_empty()
    });
    let mut failed: Uncreated = unadopted.iter().map(|one| (one.topic_id, one.partition)).collect();

    for chunk in absent.chunks(CREATED_AT_ONCE) {
        let requested: Vec<_> =
            chunk.iter().map(|one| (one.topic_id, one.topic.clone(), one.partition)).collect();
        // Create the logs with the default config. `Partition::new` gives each log its topic's config before
        // the first append.
        match dir.create(&requested, &TopicConfig::default()) {
            Ok(made) => logs.extend(made),
            // Carry on after a disk error, which is logged already, so that the other partitions still become
            // leaders or followers. Some logs of this chunk may have been created.
            Err(LogError::Io { .. } | LogError::Full { .. } | LogError::Journal(_)) => {
                for one in chunk {
                    match dir.log(one.topic_id, one.partition) {
                        Some(log) => logs.push(log),
                        None => failed.push((one.topic_id, one.partition)),
                    }
                }
            }
            Err(error) => return Err(error),
        }
    }
    Ok((logs, failed))
}

/// The stray logs of a partition (earlier logs that were kept on disk, but are not served) that may be put
/// back into service as its missing replica. `may_lead` is whether that replica could be elected. Never waits
/// for the disk.
pub(super) fn adoptable_strays(
    dir: &LogDir,
    (topic_id, partition): ReplicaKey,
    may_lead: bool,
) -> Vec<Stray> {
    let mut strays = dir.strays_of(topic_id, partition);
    // A log that was taken out of service because the registry was older than the log, as after a restore,
    // may have other records than the leader under the same leader epochs. Epoch checks would miss that, so
    // such a log is used only if the replica may lead.
    strays.retain(|stray| stray.is_adoptable() && (may_lead || !stray.origin.is_registry_behind));
    strays
}

/// The existing logs of these partitions, and the partitions that have none.
fn find_logs(dir: &LogDir, partitions: Vec<MissingLog>) -> (Vec<Arc<Log>>, Vec<MissingLog>) {
    let mut logs = Vec::new();
    let mut absent = Vec::new();
    for missing in partitions {
        match dir.log(missing.topic_id, missing.partition) {
            Some(log) => logs.push(log),
            None => absent.push(missing),
        }
    }
    (logs, absent)
}
