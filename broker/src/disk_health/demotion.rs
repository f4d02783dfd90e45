//! Acts on the disk watchdog's samples: queries the other brokers' disk health while the local disk stalls,
//! and gives up this broker's leaderships and ISR memberships in the registry.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use loggos_protocol::ids::BrokerId;
use loggos_protocol::kafka::disk_health::DiskState;

use super::watchdog::WatchdogSignals;
use super::{PeerDisks, departures};
use crate::controller::Admin;
use crate::log_dirs::OnlineDirectory;
use crate::metadata::Metadata;
use crate::partition::ReplicaManager;
use crate::tasks;
use crate::transaction::BrokerConnectionPool;

/// The task that makes this broker leave the ISRs of one log directory's partitions while the disk has a
/// fault.
pub(crate) struct DiskDemotionTask {
    pub table: Arc<ReplicaManager>,
    pub dir: Arc<OnlineDirectory>,
    pub metadata: Metadata,
    pub admin: Admin,
    pub peers: Arc<BrokerConnectionPool>,
    pub shared: Arc<WatchdogSignals>,
}

impl DiskDemotionTask {
    pub async fn run(self) {
        let mut samples = self.shared.fault.subscribe();
        // The last combination of disk fault, metadata version and healthy other brokers in which this broker
        // had no ISR left to leave. Nothing is checked again until that changes.
        let mut handled = None;
        let mut has_disconnected = false;
        while samples.changed().await.is_ok() {
            let state = self.dir.state();
            let healthy = if matches!(state, DiskState::Slow | DiskState::Hung) {
                self.healthy_peers().await
            } else {
                self.shared.others_are_slow.store(false, Ordering::Relaxed);
                BTreeSet::new()
            };
            has_disconnected &= state.is_sick();

            let Some(fault) = *samples.borrow() else { continue };
            let situation = Some((fault, self.metadata.view().version, healthy.clone()));
            if handled == situation {
                continue;
            }
            let has_left_all = self.leave(fault, &healthy).await;
            if !has_left_all {
                continue;
            }
            handled = situation;

            // Close the client connections once if requests may be stuck in a write or behind the journal's
            // backpressure, so that the clients look for the new leaders.
            let is_stuck = (fault == DiskState::Hung
                && (!healthy.is_empty() || self.table.dirs().are_several()))
                || (self.dir.disk_status().waits_for_space && self.metadata.view().brokers.len() > 1);
            if is_stuck && !has_disconnected {
                has_disconnected = true;
                (self.shared.disconnect)();
            }
        }
    }

    /// Removes this broker from the ISRs of the faulty directory's partitions, where other replicas can take
    /// over. Returns `true` if the metadata showed no such partition, so that nothing is left to do.
    async fn leave(&self, fault: DiskState, healthy: &BTreeSet<BrokerId>) -> bool {
        let view = self.metadata.view();
        let configs = self.table.configs();
        let mut due = departures(self.table.me(), fault, &view, &configs, |broker| healthy.contains(&broker));
        due.retain(|((topic, id), _)| self.table.depends_on(&self.dir, (view.topics[topic].id, *id)));
        if due.is_empty() {
            return true;
        }

        // Stale metadata does no harm: a partition's state is written only if it hasn't changed since it was
        // read.
        match self.admin.write_elections(&view, due).await {
            Ok(written) if written.is_empty() => {}
            Ok(written) => {
                let table = Arc::clone(&self.table);
                let partitions = written.len();
                // Apply the new states locally now, so that waiting producers get an error even if the disk
                // delays the next metadata update. Not awaited, because this may itself block on the disk.
                tasks::spawn_blocking(move || table.learn(&written));
                tracing::warn!(
                    partitions,
                    disk = fault.name(),
                    "left leaderships and ISRs to the other replicas"
                );
            }
            Err(error) => tracing::debug!(%error, "can't leave the ISRs yet; retrying"),
        }
        false
    }

    /// The other brokers that report a healthy disk and no slow or hung disk.
    async fn healthy_peers(&self) -> BTreeSet<BrokerId> {
        let view = self.metadata.view();
        let others = Vec::from_iter(view.brokers.keys().copied().filter(|broker| *broker != self.table.me()));

        let peers = PeerDisks::request(&self.peers, others).await;
        self.shared.others_are_slow.store(peers.are_slow, Ordering::Relaxed);
        peers.healthy
    }
}
