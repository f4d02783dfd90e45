//! Opens or creates the logs of the replicas that are new to this broker's table.

use std::sync::Arc;

use loggos_protocol::ids::{PartitionId, TopicId, TopicName};

use crate::config::TopicConfig;
use crate::log::{Log, LogDir, LogError};

/// The most logs that one journal write creates.
const CREATED_AT_ONCE: usize = 1000;

type MissingLog = (TopicId, TopicName, PartitionId);
type Uncreated = Vec<(TopicId, PartitionId)>;

/// The logs of these partitions, and the partitions whose logs could not be created. Waits for the disk.
pub(super) fn open_or_create(
    dir: &LogDir,
    missing: Vec<MissingLog>,
) -> Result<(Vec<Arc<Log>>, Uncreated), LogError> {
    let (mut logs, absent) = find_logs(dir, missing);
    let mut failed = Vec::new();
    for chunk in absent.chunks(CREATED_AT_ONCE) {
        // `Partition::new` gives each log its topic's config before the first append.
        match dir.create(chunk, &TopicConfig::default()) {
            Ok(made) => logs.extend(made),
            // The failure is logged already, and the other partitions need their roles.
            Err(LogError::Io { .. } | LogError::Full { .. } | LogError::Journal(_)) => {
                let (made, uncreated) = find_logs(dir, chunk.to_vec());
                logs.extend(made);
                failed.extend(uncreated.into_iter().map(|(topic, _, partition)| (topic, partition)));
            }
            Err(error) => return Err(error),
        }
    }
    Ok((logs, failed))
}

/// The existing logs of these partitions, and the partitions that have none.
fn find_logs(dir: &LogDir, partitions: Vec<MissingLog>) -> (Vec<Arc<Log>>, Vec<MissingLog>) {
    let mut logs = Vec::new();
    let mut absent = Vec::new();
    for missing in partitions {
        match dir.log(missing.0, missing.2) {
            Some(log) => logs.push(log),
            None => absent.push(missing),
        }
    }
    (logs, absent)
}
