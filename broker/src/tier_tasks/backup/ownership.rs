//! Checks that this cluster owns the object store: the store has this cluster's snapshots and no others. The
//! check runs after each snapshot, and at least once per interval. The controller also claims an empty store,
//! and enters snapshots in the catalog.
//!
//! The *catalog* is the registry's list of the snapshots. Snapshots take consecutive numbers in the store by
//! conditional writes, and the cluster whose catalog knows the highest number owns the store. A *claim* is an
//! empty snapshot that takes the next number. Only the owner uploads, evicts and collects garbage.

use std::time::Duration;

use loggos_limits::Backoff;
use loggos_registry::{RegistryError, clock};
use loggos_tier::catalog::{self, Catalog};
use loggos_tier::ownership::{self, Refusal, Verdict};
use loggos_tier::snapshot::Header;
use loggos_tier::{liveness, walk};
use tokio::time::Instant;

use super::{BackupError, BackupTasks, POLL_INTERVAL};
use crate::tier_tasks::StoreOwnership;

/// How often one ownership check is attempted, while the registry's list of snapshots keeps changing under
/// it.
const ATTEMPTS: usize = 5;
/// The first and the longest pause after an ownership check that reached no result. The pause doubles each
/// time.
const BACKOFF: Backoff = Backoff::from_millis(200, 5_000);

/// What the last check of the store's ownership has seen, and when the next check is due.
#[derive(Debug, Default)]
pub(super) struct OwnershipCheckState {
    /// The newest snapshot number that the registry listed at the last check.
    number: u64,
    /// When the next check is due, unless a newer snapshot appears first.
    next: Option<Instant>,
    backoff: Duration,
    /// The last failure that was logged.
    failure: Option<String>,
}

impl BackupTasks {
    pub(super) async fn guard_ownership(&self) {
        loop {
            let number = self.seen.borrow().catalog.newest.number;
            let is_due = {
                let checked = self.checked.lock().await;
                number > checked.number || checked.next.is_none_or(|next| next <= Instant::now())
            };
            if is_due {
                // Ignore the result: `check_ownership` publishes it to the other tasks, and schedules the
                // next check.
                let _ = self.check_ownership().await;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// On the controller, answers the probe objects that a restore writes to the store. A restore elsewhere
    /// thereby learns that this cluster is still running.
    pub(super) async fn show_liveness(&self) {
        let mut last = None;
        let mut polled = Instant::now();
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let owner = {
                let catalog = &self.seen.borrow().catalog;
                if catalog.is_restoring { None } else { catalog.newest.owner }
            };
            let is_due = owner.is_some_and(|owner| polled.elapsed().as_millis() >= owner.poll_ms.into());
            if is_due && self.is_controller() && self.tier.generation().is_some() {
                polled = Instant::now();
                last = self
                    .on_store(move |store| liveness::respond(store, last.as_ref()))
                    .await
                    .unwrap_or_default();
            }
        }
    }

    /// Checks whether this cluster owns the object store, and publishes the result to the other tasks. If so,
    /// returns the catalog (the registry's list of snapshots) and its node's version.
    pub(super) async fn check_ownership(&self) -> Result<(Catalog, Option<i32>), BackupError> {
        self.check_or_reset(false).await
    }

    /// Checks whether this cluster owns the object store, as `check_ownership` does. With `may_reset`, which
    /// an operator requests, the controller also takes ownership of a store that has lost its snapshots, or
    /// that another cluster has taken over.
    pub(super) async fn check_or_reset(
        &self,
        may_reset: bool,
    ) -> Result<(Catalog, Option<i32>), BackupError> {
        let mut checked = self.checked.lock().await;
        checked.number = self.seen.borrow().catalog.newest.number;
        let outcome = async {
            let owned = self.compare_with_store(may_reset).await?;
            self.note_listing(&catalog::status(&self.tier.registry).await?);
            Ok::<_, BackupError>(owned)
        };
        let outcome = outcome.await;

        let known = self.tier.ownership.borrow().clone();
        let ownership = match &outcome {
            Ok((catalog, _)) => {
                checked.number = catalog.newest.number;
                StoreOwnership::Owner { generation: catalog.newest.generation }
            }
            Err(BackupError::Refused(refusal)) => StoreOwnership::Refused(refusal.to_string()),
            Err(BackupError::Unclaimed) => StoreOwnership::Unknown,
            // The store is unreachable. A broker that hasn't confirmed the ownership yet reports that, while
            // a broker that has confirmed it stays an owner (next arm).
            Err(error @ BackupError::Task(_)) if self.tier.generation().is_none() => {
                StoreOwnership::Unreachable(error.to_string())
            }
            Err(_) => known.clone(),
        };

        // Record whether this is the store that the cluster's objects were written to. If it may be another
        // store, as after a wrong URL, a missing object must not count as lost.
        match &outcome {
            Err(BackupError::Refused(
                Refusal::OtherCluster(_) | Refusal::MissingSnapshot(_) | Refusal::NotEmpty,
            )) => self.tier.history.set_right_store(false),
            Ok(_) | Err(BackupError::Refused(_)) => self.tier.history.set_right_store(true),
            Err(_) => {}
        }

        let has_verdict = matches!(outcome, Ok(_) | Err(BackupError::Refused(_)));
        checked.backoff = if has_verdict { BACKOFF.first } else { BACKOFF.after(checked.backoff) };
        checked.next = Some(Instant::now() + if has_verdict { self.interval() } else { checked.backoff });

        match (&outcome, &ownership) {
            (Ok(_), StoreOwnership::Owner { generation }) => {
                let has_recovered = checked.failure.take().is_some();
                if has_recovered || ownership != known {
                    tracing::info!(generation, "this cluster owns the tier's store");
                }
            }
            (Err(error), StoreOwnership::Refused(reason) | StoreOwnership::Unreachable(reason))
                if !matches!(error, BackupError::Registry(_)) =>
            {
                // Log once per kind of failure rather than per message. An outage's text, or the snapshot
                // number that a cloned cluster has written, may differ each time.
                let kind = match error {
                    BackupError::Refused(refusal) => format!("{:?}", std::mem::discriminant(refusal)),
                    _ => String::new(),
                };
                let logged_kind = checked.failure.replace(kind.clone());
                if logged_kind != Some(kind) {
                    tracing::error!("tiered storage uploads, evicts and collects nothing: {reason}");
                }
            }
            _ => {}
        }

        self.tier.ownership.send_replace(ownership);
        outcome
    }

    /// Returns the catalog (the registry's list of snapshots) and its version, if the store's highest
    /// snapshot is the catalog's newest or pending snapshot. The controller may first claim the store, by
    /// writing an empty snapshot under the next number. Another cluster may have taken that number first, so
    /// each claim is followed by another comparison.
    async fn compare_with_store(&self, may_reset: bool) -> Result<(Catalog, Option<i32>), BackupError> {
        let registry = &self.tier.registry;
        for _ in 0..ATTEMPTS {
            let (catalog, version) = catalog::read(registry).await?;
            let cluster_id = self.metadata.view().cluster_id.clone();
            let known = catalog.clone();

            match self.on_store(move |store| ownership::check(store, &cluster_id, &known)).await? {
                Verdict::Created(header) if self.is_controller() => {
                    let catalog = Catalog { is_restoring: catalog.is_restoring, ..Catalog::of(header) };
                    let version = catalog::write(registry, &catalog, version).await?;
                    return Ok((catalog, Some(version)));
                }
                Verdict::Created(_) if catalog.newest.number == 0 => return Err(BackupError::Unclaimed),
                Verdict::Owner | Verdict::Created(_) => return Ok((catalog, version)),
                Verdict::Unclaimed => self.claim(catalog, version).await?,
                Verdict::Refused(refusal @ Refusal::MissingSnapshot(_))
                    if self.is_controller() && !catalog.is_restoring =>
                {
                    let before = self.header_after_loss(&catalog, may_reset).await?.ok_or(refusal)?;
                    tracing::warn!(
                        snapshot = before.number,
                        "the tier's store has lost the newest snapshot; claiming it anew"
                    );
                    self.claim_again(before, catalog, version).await?;
                }
                Verdict::Refused(refusal @ Refusal::Replaced(_)) if may_reset && !catalog.is_restoring => {
                    let known = catalog.newest.clone();
                    let before =
                        self.on_store(move |store| ownership::after_takeover(store, &known, clock::now()));
                    let before = before.await?.ok_or(refusal)?;
                    tracing::warn!(from = before.cluster_id, "taking the tier's store back");
                    self.claim_again(before, catalog, version).await?;
                }
                Verdict::Refused(refusal) => {
                    // Refuse only if the registry's list of snapshots is unchanged. A snapshot that this
                    // cluster wrote after the list was read would look like another, cloned cluster's.
                    if catalog::read(registry).await?.1 == version {
                        return Err(refusal.into());
                    }
                }
            }
        }
        Err(RegistryError::Conflict.into())
    }

    /// For a store that has lost the newest snapshot: the snapshot header after which this cluster writes an
    /// empty snapshot, to own the store again. `None` if going on with this store could abandon tiered
    /// records, and no operator has requested a reset (`is_reset`).
    async fn header_after_loss(
        &self,
        catalog: &Catalog,
        is_reset: bool,
    ) -> Result<Option<Header>, BackupError> {
        let known = catalog.newest.clone();
        let found = self.on_store(move |store| ownership::after_loss(store, &known, is_reset)).await?;
        if !is_reset && found.as_ref().is_some_and(|before| before.kept.is_empty()) {
            // No snapshot is kept, but a topic that is newer than the last snapshot may have uploaded
            // objects. If so, this may be the wrong store, so don't take it over.
            let heads = walk::all_heads(self.tier.registry.session()).await?;
            let view = self.metadata.view();
            if heads.iter().any(|((id, _), head)| head.root.is_some() && view.topic_by_id(*id).is_some()) {
                return Ok(None);
            }
        }
        Ok(found)
    }

    async fn claim(&self, catalog: Catalog, version: Option<i32>) -> Result<(), BackupError> {
        let registry = &self.tier.registry;
        if !self.is_controller() {
            return Err(BackupError::Unclaimed);
        }

        let heads = walk::all_heads(registry.session()).await?;
        // Refuse a store that has log objects although no partition of this cluster has a remote log. Those
        // objects are another cluster's, and this cluster's garbage collection would delete them.
        if heads.is_empty() && self.on_store(ownership::has_parts).await? {
            return Err(Refusal::NotEmpty.into());
        }

        // The generation counts the clusters that have owned the store, and must never decrease. Continue
        // from the highest generation in the partitions' registry nodes, since an operator may have deleted
        // the list of snapshots.
        let generation = heads.values().map(|head| head.stamp.generation).max().unwrap_or_default();
        self.claim_after(Header { generation, ..Header::default() }, catalog, version).await
    }

    /// Takes ownership of the store again, after the store has lost snapshots or another cluster has taken it
    /// over. Log objects may be lost too, so each leader must check its objects before deleting local
    /// segments.
    async fn claim_again(
        &self,
        before: Header,
        catalog: Catalog,
        version: Option<i32>,
    ) -> Result<(), BackupError> {
        // Report one missing object. The number doesn't matter: any count makes the leaders check for lost
        // objects.
        let missing = Some((clock::now(), 1));
        let is_recorded = self.change_status(|status| {
            status.collection.missing = missing;
            status.collection.scanned = None;
        });
        if !is_recorded.await {
            return Err(RegistryError::Conflict.into());
        }

        self.claim_after(before, catalog, version).await
    }

    async fn claim_after(
        &self,
        before: Header,
        mut catalog: Catalog,
        version: Option<i32>,
    ) -> Result<(), BackupError> {
        // The claim is an empty snapshot with a random token. Store the token in the registry before the
        // upload, so that any later controller recognizes that snapshot as this cluster's.
        let token = *catalog.pending.get_or_insert_with(rand::random);
        let view = self.metadata.view();
        catalog::write(&self.tier.registry, &catalog, version).await?;
        self.on_store(move |store| ownership::claim(store, &before, &view.cluster_id, token, clock::now()))
            .await
    }
}
