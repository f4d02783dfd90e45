//! Recovers deferred logs: a log directory with very many logs opens without recovering them, so that the
//! broker starts quickly. A log is *contested* if its replica could be elected in place of another replica.
//! Contested logs are recovered before the broker registers, and the others while the broker serves
//! (write-path.md).

use std::sync::Arc;
use std::time::{Duration, Instant};

use loggos_protocol::ids::{BrokerId, PartitionId, TopicId};

use crate::log::{LogDir, LogError};
use crate::log_dirs::OnlineDirectory;
use crate::metadata::{ClusterView, PartitionView};
use crate::partition::ReplicaManager;
use crate::tasks;

/// A log directory with at least this many logs opens without recovering them, and recovers them later. Fewer
/// logs recover in about the time that joining the cluster takes, so deferring would gain nothing.
pub const DEFER_FROM: usize = 2000;
/// The number of logs that are recovered, and then served, together.
const RECOVERED_AT_ONCE: usize = 2048;
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// Whether this broker's replica could be elected in place of another replica. The log of such a replica must
/// be checked before the broker registers, so that a corrupt replica can first leave the ISR or the ELR
/// (eligible leader replicas).
fn is_contested(partition: &PartitionView, me: BrokerId) -> bool {
    let PartitionView { replicas, isr, elr, awaited, .. } = partition;
    *replicas != [me] && (isr.contains(&me) || elr.replicas.contains(&me) || awaited.contains_key(&me))
}

/// Recovers those of the directory's not yet recovered logs whose replica could be elected in place of
/// another replica. Blocks on disk I/O.
pub fn recover_contested(dir: &LogDir, view: &ClusterView, me: BrokerId) -> Result<(), LogError> {
    dir.recover(&contested(dir, view, me))
}

/// The logs in `dir` that are not recovered yet, and whose replica could be elected in place of another
/// replica.
pub(super) fn contested(dir: &LogDir, view: &ClusterView, me: BrokerId) -> Vec<(TopicId, PartitionId)> {
    let mut due = dir.deferred();
    due.retain(|(topic, id)| {
        let partition = view.topic_by_id(*topic).and_then(|topic| topic.partitions.get(id));
        partition.is_some_and(|partition| is_contested(partition, me))
    });
    due
}

/// Whether a log that is not recovered yet must stay electable, because it may hold acknowledged records that
/// no live leader has. If this replica left the ISR, another replica could return with a shorter log, become
/// leader, and cause those records to be truncated.
pub(super) fn must_stay_candidate(dir: &LogDir, view: &ClusterView, me: BrokerId) -> bool {
    contested(dir, view, me).into_iter().any(|(topic, id)| {
        let Some(partition) = view.topic_by_id(topic).and_then(|topic| topic.partitions.get(&id)) else {
            return false;
        };
        let has_rival = partition.isr.iter().chain(&partition.elr.replicas).any(|other| *other != me);
        let has_other_leader = partition.leader != me && view.is_online(partition.leader, topic, id);
        has_rival && !has_other_leader
    })
}

/// Recovers, in the background, the logs that `dir` has skipped when it was opened. Returns when none is
/// left.
pub async fn run(table: Arc<ReplicaManager>, dir: Arc<OnlineDirectory>) {
    let began = Instant::now();
    let logs = dir.deferred_count();
    if logs == 0 {
        return;
    }

    // Wait until the replica manager has applied the cluster metadata once. Before that, it would treat every
    // recovered log as not assigned to this broker.
    let _ = table.applied().wait_for(|version| *version > 0).await;
    while let Err(error) = recover_all(&table, &dir).await {
        let logs = dir.deferred_count();
        tracing::error!(%error, logs, "can't recover some logs, which are offline; retrying");
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    tracing::info!(logs, elapsed_ms = began.elapsed().as_millis() as u64, "the remaining logs are recovered");
}

/// Recovers, in batches, all logs that `dir` has skipped when it was opened. A log that fails doesn't stop
/// the others.
///
/// Batches of logs that clients have asked for alternate with batches of the remaining logs. So a client
/// waits for one other batch at most, and requests can't starve the recovery of the rest.
async fn recover_all(table: &Arc<ReplicaManager>, dir: &Arc<OnlineDirectory>) -> Result<(), LogError> {
    let mut outcome = Ok(());
    for batch in dir.deferred().chunks(RECOVERED_AT_ONCE) {
        let requested = dir.take_requested_logs(RECOVERED_AT_ONCE);
        if !requested.is_empty() {
            let recovered = recover(table, dir, requested).await;
            outcome = outcome.and(recovered);
        }

        let recovered = recover(table, dir, batch.to_vec()).await;
        outcome = outcome.and(recovered);
    }
    outcome
}

/// Recovers and serves those of `partitions` that aren't served yet.
async fn recover(
    table: &Arc<ReplicaManager>,
    dir: &Arc<OnlineDirectory>,
    partitions: Vec<(TopicId, PartitionId)>,
) -> Result<(), LogError> {
    let table = Arc::clone(table);
    let dir = Arc::clone(dir);
    let work = move || match dir.recover(&partitions) {
        Err(LogError::Closed) => Err(LogError::Closed),
        recovered => recovered.and(table.add_recovered(&dir, &partitions)),
    };
    tasks::spawn_blocking(work).await.unwrap_or(Err(LogError::Closed))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use loggos_disk_sim::{Faults, SimDisk};
    use loggos_protocol::ids::TopicName;
    use loggos_registry::clock;

    use super::*;
    use crate::config::{BrokerConfig, Configs, TopicConfig};
    use crate::log::LogDirOptions;
    use crate::log_dirs::LogDirs;

    #[test]
    fn only_deferred_logs_are_requested_and_each_once() {
        let disk = SimDisk::new(0, Faults::default());
        let options =
            LogDirOptions { inline: true, journal_bytes: 8 << 20, defer_from: 0, ..LogDirOptions::default() };
        let open =
            |disk: SimDisk| LogDir::open(Arc::new(disk), Path::new("/data"), options, clock::now).unwrap();
        let key = |partition| (TopicId::from_bytes([1; 16]), PartitionId::new(partition));
        let logs = [0, 1, 2].map(key).map(|(topic, id)| (topic, TopicName::new("t"), id));
        let config = Arc::new(TopicConfig::new(&Configs::new(), &BrokerConfig::default()));
        let stopped = open(disk.clone());
        stopped.create(&logs, &config).unwrap();
        stopped.close();

        let dirs = LogDirs::new(vec![Arc::new(open(disk.after_kill()))], Vec::new(), false);
        let dir = &dirs.open[0];
        dir.recover(&[key(0)]).unwrap();
        for partition in [2, 0, 7, 1, 2] {
            dir.request_recovery(key(partition));
        }

        assert_eq!(dir.take_requested_logs(1), [key(1)]);
        assert_eq!(dir.take_requested_logs(RECOVERED_AT_ONCE), [key(2)]);
    }

    #[test]
    fn only_a_candidate_beside_other_replicas_is_recovered_before_the_registration() {
        let [me, other] = [1, 2].map(BrokerId::new);
        let follower =
            PartitionView { replicas: vec![me, other], isr: vec![other], ..PartitionView::default() };
        assert!(!is_contested(&follower, me));
        assert!(is_contested(&PartitionView { isr: vec![me], ..follower.clone() }, me));
        assert!(is_contested(
            &PartitionView { awaited: [(me, String::new())].into(), ..follower.clone() },
            me
        ));
        assert!(!is_contested(&PartitionView { replicas: vec![me], isr: vec![me], ..follower }, me));
    }
}
