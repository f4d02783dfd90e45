//! Requests the backup snapshots that precede deletions and shutdowns. The controller begins each snapshot
//! after its request, so the snapshot has every record that was committed by then. The deletion or shutdown
//! proceeds even if the snapshot fails, since a deletion is the remedy for a disk that filled during an
//! outage of the store.

use std::time::{Duration, Instant};

use loggos_protocol::ids::TopicName;
use loggos_protocol::sentences::STORE_IS_FULL;
use loggos_protocol::tiering::{self, SnapshotFacts, Undo};
use loggos_registry::{RegistryError, clock};
use loggos_tier::catalog::{self, PIN_REQUEST, Pinned, Purpose, Status};
use loggos_tier::snapshot::RETENTION_KEYS;
use tokio::sync::OnceCell;

use super::{RemoteLogManager, StoreOwnership, disabling};
use crate::config::Configs;

/// The longest that a deletion or a shutdown waits for its snapshot.
pub(super) const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(8);
/// The most snapshots that one deletion requests. Another is requested if a snapshot fails, or lacks a
/// leader's records, as during a failover.
const ROUNDS_MAX: usize = 3;
const CATALOG_TIMEOUT: Duration = Duration::from_secs(1);
const LEASE_GRACE: Duration = Duration::from_secs(1);
const LEASE_POLL: Duration = Duration::from_millis(20);

/// Why no snapshot could be taken before a deletion.
#[derive(Debug, thiserror::Error)]
enum PreDeletionError {
    #[error("{0}")]
    Obstacle(String),
    #[error("no round has ended in time")]
    Timeout,
    #[error(transparent)]
    Registry(#[from] RegistryError),
}

/// The backup snapshot that was taken before a request deletes topics or records, so that the deletion can be
/// undone. Empty if none could be taken.
#[derive(Debug, Default)]
pub struct PreDeletionSnapshot {
    snapshot: Option<Pinned>,
    /// Whether an older snapshot substitutes for a failed snapshot, and so lacks the newest records.
    is_older: bool,
}

impl PreDeletionSnapshot {
    pub const fn has_snapshot(&self) -> bool {
        self.snapshot.is_some()
    }

    pub fn undo_of(&self, topic: &TopicName) -> Undo {
        let snapshot = self.snapshot.as_ref().map(|pinned| {
            let mut facts = SnapshotFacts::default();
            facts.number = pinned.number;
            facts.time = pinned.time;
            facts.is_exact = !self.is_older && !pinned.unreported.contains(topic);
            facts
        });
        Undo { snapshot }
    }
}

/// Logs the command that restores the records which `step` (such as a change of retention) is about to
/// delete. Loggos' own tools print that command, but users of Kafka's tools would not see it otherwise.
pub fn log_undo(topic: &TopicName, undo: Undo, step: &str) {
    if let Some(snapshot) = undo.snapshot {
        let undo = tiering::undo_command(topic, snapshot);
        let is_complete = snapshot.is_exact;
        tracing::info!(%topic, snapshot = snapshot.number, is_complete, undo, "a pinned snapshot precedes {step}");
    }
}

/// The backup snapshot that all topics of one request share, since a request may alter hundreds of topics.
/// The first topic that needs the snapshot requests it.
pub type SharedPreDeletionSnapshot = OnceCell<PreDeletionSnapshot>;

impl RemoteLogManager {
    /// Requests a backup snapshot and waits for it, before this broker stops.
    pub async fn snapshot_before_shutdown(&self) {
        if self.generation().is_none() {
            return;
        }

        // Stop waiting once this broker has been without its lease for `LEASE_GRACE`. The coordinator is then
        // unavailable, as when the cluster's other servers have stopped already, and no snapshot can be
        // taken.
        let lease_ends = async {
            let mut held = Instant::now();
            while held.elapsed() < LEASE_GRACE {
                if self.table.lease().holds(clock::moment()) {
                    held = Instant::now();
                }
                tokio::time::sleep(LEASE_POLL).await;
            }
        };
        let purpose = Purpose::Shutdown;
        let reason = tokio::select! {
            () = lease_ends => Some("the coordinator is unavailable".to_owned()),
            status = catalog::request_snapshot(&self.registry, purpose, SNAPSHOT_TIMEOUT) => match status {
                Ok(status) => status.obstacle.or(status.inexact.into_iter().next()),
                Err(error) => Some(error.to_string()),
            },
        };

        if let Some(reason) = reason {
            tracing::warn!(?purpose, reason, "the last snapshot in the tier may lack the newest records");
        }
    }

    /// Waits for a backup snapshot before these `topics` are deleted. When the controller's next snapshot
    /// finds the topics gone, the controller marks this snapshot to be kept for an undelete.
    pub(super) async fn snapshot_before_deletion(
        &self,
        topics: &[TopicName],
        timeout: Duration,
    ) -> PreDeletionSnapshot {
        let round =
            || async { Ok(catalog::request_snapshot(&self.registry, Purpose::Deletion, timeout).await?) };
        let status = self.await_round(topics, timeout, round).await;

        // An undelete finds its snapshot by the topic's name, so no snapshot number is needed.
        let snapshot = status.map(|status| Pinned {
            time: status.current.unwrap_or_default(),
            unreported: status.unreported,
            ..Pinned::default()
        });
        PreDeletionSnapshot { snapshot, is_older: false }
    }

    /// Waits for a backup snapshot before records of these `topics` are deleted, and has it *pinned*: kept so
    /// that the deletion can be undone. The controller would later pin the last snapshot before the deletion
    /// anyway, but the client must be told now which snapshot that is.
    pub async fn pin_snapshot(&self, topics: &[TopicName], timeout: Duration) -> PreDeletionSnapshot {
        let round = || async {
            let request = catalog::overwrite(&self.registry, PIN_REQUEST, &[]).await?;
            let mut status = catalog::request_snapshot(&self.registry, Purpose::Deletion, timeout).await?;
            // Ignore a pinned (kept) snapshot that answers an earlier request, since it may lack records
            // that were appended after that request.
            status.pinned.take_if(|pinned| pinned.request < request);
            if let Some(pinned) = &status.pinned {
                status.obstacle = None;
                status.unreported.clone_from(&pinned.unreported);
            }
            Ok(status)
        };

        let status = self.await_round(topics, timeout.min(SNAPSHOT_TIMEOUT), round).await;
        if let Some(pinned) = status.and_then(|status| status.pinned) {
            return PreDeletionSnapshot { snapshot: Some(pinned), is_older: false };
        }

        // No fresh snapshot could be taken, so fall back to the newest existing snapshot, which has all that
        // is backed up. Return its number and exact time, since a restore by approximate time could pick a
        // still older snapshot.
        let read = tokio::time::timeout(CATALOG_TIMEOUT, catalog::read(&self.registry)).await;
        let newest = match read {
            Ok(Ok((catalog, _))) => catalog.newest_snapshot().copied(),
            _ => None,
        };
        let snapshot = newest.map(|one| Pinned { number: one.number, time: one.time, ..Pinned::default() });
        PreDeletionSnapshot { snapshot, is_older: true }
    }

    /// If a change of a tiered topic's configs from `before` to `after` can delete records, first takes a
    /// backup snapshot that is kept for undoing the change.
    pub(crate) async fn snapshot_before_change(
        &self,
        topic: &TopicName,
        before: &Configs,
        after: &Configs,
        shared: &SharedPreDeletionSnapshot,
    ) -> Option<Undo> {
        let deletes = disabling::is_under_way(after)
            || RETENTION_KEYS.iter().any(|key| before.get(*key) != after.get(*key));
        if !deletes {
            return None;
        }

        let snapshot =
            shared.get_or_init(|| self.pin_snapshot(std::slice::from_ref(topic), SNAPSHOT_TIMEOUT));
        let undo = snapshot.await.undo_of(topic);
        log_undo(topic, undo, "a change of retention");
        Some(undo)
    }

    /// Requests snapshots by calling `round`, until a snapshot has the records from all leaders of the
    /// `topics`. Returns the backup status after the last snapshot that has succeeded.
    async fn await_round<F: Future<Output = Result<Status, PreDeletionError>>>(
        &self,
        topics: &[TopicName],
        timeout: Duration,
        round: impl Fn() -> F,
    ) -> Option<Status> {
        if matches!(*self.ownership.borrow(), StoreOwnership::Refused(_)) {
            return None;
        }

        let deadline = tokio::time::Instant::now() + timeout;
        let mut outcome = Err(PreDeletionError::Timeout);
        for _ in 0..ROUNDS_MAX {
            let Ok(latest) = tokio::time::timeout_at(deadline, round()).await else { break };
            let latest = latest.and_then(|mut status| match status.obstacle.take() {
                Some(obstacle) => Err(PreDeletionError::Obstacle(obstacle)),
                None => Ok(status),
            });

            match latest {
                Ok(status) if !topics.iter().any(|topic| status.unreported.contains(topic)) => {
                    return Some(status);
                }
                Err(_) if outcome.is_ok() => {}
                latest => outcome = latest,
            }

            // Stop if the store is full. Another snapshot would only use up the space that the store keeps in
            // reserve.
            let mut reasons = outcome.iter().flat_map(|status| &status.inexact);
            if reasons.any(|reason| reason.contains(STORE_IS_FULL)) {
                break;
            }
        }

        let reason = match &outcome {
            Ok(_) => "a partition's leader has not reported its records".to_owned(),
            Err(error) => error.to_string(),
        };
        let purpose = Purpose::Deletion;
        tracing::warn!(
            ?purpose,
            ?topics,
            reason,
            "the last snapshot in the tier may lack the newest records"
        );
        outcome.ok()
    }
}
