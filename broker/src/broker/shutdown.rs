//! Shuts a broker down in order, from the transfer of its leadership to the closing of its log directories.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;

use super::BrokerHandle;
use crate::api::BrokerContext;
use crate::lifecycle::clean_stop::CleanStop;
use crate::lifecycle::hung_disks::hang_timeout;
use crate::lifecycle::{controlled_shutdown, directories};

/// How long closing the broker's session with the ZooKeeper-protocol coordinator may take.
const CLOSE_SESSION_DEADLINE: Duration = Duration::from_millis(200);
/// How long the last requests may take at shutdown.
const STOP_DEADLINE: Duration = Duration::from_secs(10);

impl BrokerHandle {
    /// Shuts the broker down: transfers its partitions' leadership, stops serving clients, closes its
    /// registry session, and flushes and checkpoints its logs.
    pub fn shutdown(self) -> BoxFuture<'static, ()> {
        Box::pin(self.end())
    }

    async fn end(mut self) {
        let BrokerContext { me, registry, metadata, admin, security, table, tier, shares, .. } =
            &*self.context;
        security.audit.flush().await;

        // A last backup snapshot is written to tiered storage at shutdown. In a cluster, that must happen
        // while this broker still leads its partitions. The only broker of a cluster takes the snapshot
        // later, after its last request.
        let is_alone = metadata.view().brokers.keys().all(|broker| broker == me);
        // If the registry has been rolled back to a state older than this broker has seen, skip both the
        // backup snapshot and the transfer of leadership. The outdated state isn't worth a backup, and this
        // broker's metadata no longer updates, so it would never show the transfer.
        let is_current = !metadata.has_gone_back();
        if !is_alone && is_current {
            tier.snapshot_before_shutdown().await;
        }

        if is_current {
            controlled_shutdown::run(*me, admin, metadata, table, shares, || self.controlling.abort()).await;
        }
        self.controlling.abort();

        self.tasks.begin_shutdown();
        shares.begin_shutdown();
        self.stop.send_replace(true);
        let _ = tokio::time::timeout(STOP_DEADLINE, self.served).await;
        if is_alone && is_current {
            tier.snapshot_before_shutdown().await;
        }

        // End the background tasks, which drops their references to the registry session, so that the session
        // can be closed below.
        let ending = self.tasks.shutdown();
        if table.dirs().are_several() {
            // Limit the wait, because a task can't be aborted while it is blocked on a hung disk, and the
            // healthy log directories must still be closed.
            let _ = tokio::time::timeout(STOP_DEADLINE, ending).await;
        } else {
            ending.await;
        }
        shares.report_at_shutdown();

        // Build the record that tells the next start that this shutdown was clean. That must happen now,
        // while the metadata still shows this broker's registration. The record is written when the log
        // directories close.
        let clean_stop = CleanStop::of(&metadata.view(), *me, table.epoch());
        if let Err(error) = registry.resign().await {
            tracing::debug!(%error, "the controller's node is left to expire");
        }
        let deregistered = registry.deregister_broker(*me).await;
        if let Err(error) = &deregistered {
            tracing::debug!(%error, "the registration is left to expire");
        }

        if metadata.has_gone_back() {
            self.registered.outlive_registry();
        } else if deregistered.is_ok() {
            self.registered.record_stop(table.dirs(), registry).await;
        }

        let registry = registry.clone();
        let table = Arc::clone(table);
        drop((self.authentication, self.context));
        registry.end(CLOSE_SESSION_DEADLINE).await;

        let stops = self.watchdogs.into_iter().map(|watchdog| move || watchdog.stop()).collect();
        let hang_timeout = hang_timeout(table.configs().loggos_disk_timeout);
        directories::close(&table, self.registered, clean_stop, stops, hang_timeout).await;
    }
}
