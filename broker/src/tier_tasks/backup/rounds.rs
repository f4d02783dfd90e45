//! The controller's *rounds*, each of which takes one backup snapshot. The version of the registry node
//! `ROUND` fences a former controller, which could otherwise write a snapshot that refers to
//! garbage-collected objects.
//!
//! A partition's *head* is the registry's pointer to its *parts*, the objects with its tiered records. The
//! *tail* is the committed records after the parts. A *round* reads the registry, has the leaders upload
//! their tails in *packs*, and stores both as a snapshot. Because of that order, the tails have every record
//! of the transactions that the registry has committed. A missing report from a leader only makes the
//! snapshot *inexact* (it may lack committed records), so a round need not wait for every leader.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use loggos_protocol::ids::{BrokerId, TopicName};
use loggos_protocol::registry::record::Record;
use loggos_registry::{Op, RegistryError};
use loggos_tier::catalog::{self, CATALOG, Catalog, Pinned, Purpose, ROUND, Round, STATUS, Status};
use loggos_tier::retention::effective_retention;
use loggos_tier::round::{Draft, Keeping, Report};
use loggos_tier::snapshot::{self, Owner, Snapshot};
use loggos_tier::{TierError, liveness, unsaved, vanished, walk};
use loggos_trust::{ClusterSecret, Mode};
use tokio::time::Instant;

use super::collection::{self, CompletedRound, GarbageCollection};
use super::{BackupError, BackupTasks, POLL_INTERVAL};
use crate::partition::remote_log::TieringError;
use crate::tier_tasks::TaskError;

/// How long the controller waits for a live broker to report that it has uploaded its records for a snapshot.
const REPORT_DEADLINE: Duration = Duration::from_secs(30);
const REPORT_POLL: Duration = Duration::from_millis(50);
/// The longest pause after a failed snapshot. A new controller also waits this long before its first
/// snapshot, so that leader elections can finish first.
const RETRY_PAUSE: Duration = Duration::from_secs(5);
/// The most reasons that the status lists for why a snapshot may lack committed records.
const REASONS_MAX: usize = 10;
/// The most topics that the status lists as having a partition whose leader didn't report for the snapshot.
const UNREPORTED_MAX: usize = 200;

impl BackupTasks {
    pub(super) async fn lead_rounds(&self) {
        let mut collecting = GarbageCollection::default();
        let mut last_began = Instant::now();
        let mut has_succeeded = false;
        let mut served = 0;
        let mut served_pin = 0;
        let mut checked = None;
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            if let Some(outcome) = collecting.take_outcome().await {
                let vanished = &collecting.vanished;
                self.change_status(|status| collection::record(&mut status.collection, outcome, vanished))
                    .await;
            }
            if !self.is_controller() {
                last_began = Instant::now();
                has_succeeded = false;
                served = 0;
                served_pin = 0;
                collecting.forget();
                continue;
            }

            // Snapshot requests are numbered, and the status in the registry holds the last number that was
            // answered. `seen` is a delayed copy of the registry, so `served` remembers that number until
            // `seen` shows it.
            let (request, answered, purpose, problems, pin_request) = {
                let seen = self.seen.borrow();
                let collection = &seen.status.collection;
                let problems = (collection.missing, collection.obstacle.clone());
                let pinned = seen.status.pinned.as_ref().map_or(0, |pinned| pinned.request).max(served_pin);
                let pin_request = Some(seen.pin_request).filter(|request| *request > pinned);
                (seen.request, seen.status.request.max(served), seen.purpose, Some(problems), pin_request)
            };
            let pause = if has_succeeded { self.interval() } else { self.interval().min(RETRY_PAUSE) };
            if request <= answered && last_began.elapsed() < pause {
                continue;
            }

            let began = Instant::now();
            let purpose = (request > answered).then_some(purpose);
            let checks = purpose.is_some() || problems != checked;
            let finished = self.round(purpose, checks, pin_request.is_some()).await;
            if finished.is_ok() {
                checked = problems;
            }
            collecting.is_scan_requested |= matches!(purpose, Some(Purpose::Check | Purpose::Reset));
            last_began = began;
            has_succeeded = finished.is_ok();

            let is_recorded =
                self.change_status(|status| record(status, request, pin_request, &finished)).await;
            if is_recorded {
                served = request;
                if has_succeeded {
                    served_pin = pin_request.unwrap_or(served_pin);
                }
            }
            if let Ok(finished) = finished {
                self.begin_collection(&mut collecting, finished).await;
            }
        }
    }

    /// Applies `change` to the backup status in the registry; returns whether the result was written.
    pub(super) async fn change_status(&self, change: impl FnOnce(&mut Status)) -> bool {
        let registry = &self.tier.registry;
        let Ok(mut status) = catalog::status(registry).await else { return false };
        change(&mut status);
        catalog::overwrite(registry, STATUS, &status.to_bytes()).await.is_ok()
    }

    /// Takes one backup snapshot. With `checks`, the store is listed first, so that the snapshot builds on no
    /// object or earlier snapshot that the store has lost. With `pins`, the snapshot is kept so that an
    /// imminent deletion of records can be undone.
    async fn round(
        &self,
        purpose: Option<Purpose>,
        checks: bool,
        pins: bool,
    ) -> Result<CompletedRound, BackupError> {
        let registry = &self.tier.registry;
        let session = self.tier.registry.session();
        let fence = catalog::overwrite(registry, ROUND, &Round::default().to_bytes()).await?;
        let (catalog, version) = self.check_or_reset(purpose == Some(Purpose::Reset)).await?;
        if catalog.is_restoring {
            return Err(BackupError::Restoring);
        }

        let confirmed = loggos_registry::clock::confirmed();
        let mut draft = walk::draft(session).await?;
        // Prefer the time from a clock that is confirmed to be right, since older snapshots expire relative
        // to this snapshot's time.
        draft.snapshot.header.time = confirmed.unwrap_or(draft.snapshot.header.time);

        // If the newest snapshot is only the marker with which this cluster took over the store, start from
        // nothing. The earlier owner's snapshot may have records that the restore has truncated.
        let newest = &catalog.newest;
        let mut number = Some(newest.number).filter(|number| !newest.claims.contains(number));
        let previous = match self.previous(number).await {
            Err(BackupError::Task(TaskError::Tiering(TieringError::Tier(error)))) if error.is_data_loss() => {
                tracing::warn!(%error, "packing all tails anew");
                number = None;

                // The previous snapshot is lost, so it is unknown what was deleted since. Assume that
                // anything may have been.
                draft.deletions.is_unknown = true;
                self.previous(None).await?
            }
            previous => previous?,
        };

        // Fail if a topic's pointers to its remote objects (heads) were removed from the registry. That
        // protects the objects: while snapshots fail, no old snapshot expires and no garbage is collected.
        if let Some(topic) = vanished::topics_with_removed_heads(&previous, &draft.snapshot).pop() {
            return Err(BackupError::RemovedHeads(topic));
        }

        walk::add_creation_times(session, &mut draft.snapshot, &previous).await?;

        let round = Round {
            id: rand::random(),
            number: newest.number + 1,
            previous: number,
            is_packing: true,
            checks_packs: checks,
        };
        let (reports, fence) = self.have_tails_packed(&round, &draft, fence).await?;

        // Leave out the topics that were deleted while this snapshot was taken. Keep a topic that was deleted
        // without a final snapshot of its own (`unsaved`), since even some of its partitions are worth
        // having.
        let unsaved = unsaved::read(registry).await?;
        let view = self.metadata.view();
        draft.remove_deleted(&reports, |name, id| {
            let is_marked =
                view.deletions.contains(name) && view.topics.get(name).is_some_and(|one| one.id == id);
            (is_marked || view.deleted.get(id).is_some()) && !unsaved.includes(name, id, round.number)
        });

        let secret = self.secret()?;
        let configs = self.tier.table.configs();
        let keeping = Keeping {
            newest: configs.loggos_tier_snapshots_newest,
            hours: confirmed.map_or(u32::MAX, |_| configs.loggos_tier_snapshots_hours),
        };
        let secret_id = secret.as_ref().and_then(|secret| secret.ids().into_iter().next());
        draft.is_unconfirmed = confirmed.is_none();
        draft.is_for_shutdown = purpose == Some(Purpose::Shutdown);
        draft.is_for_deletion = pins;
        for topic in draft.snapshot.topics.values_mut() {
            topic.retention = effective_retention(&topic.retention, &configs);
        }

        let mut before = newest.clone();
        before.owner = Some(Owner {
            poll_ms: self.interval().min(liveness::POLL_MAX).as_millis() as u32,
            hours: configs.loggos_tier_snapshots_hours,
            has_tiered_topics: draft.snapshot.topics.values().any(|topic| topic.is_tiered),
        });
        if checks {
            let numbers = self.on_store(snapshot::numbers).await?;
            before.kept.retain(|summary| numbers.contains(&summary.number));
        }

        let is_required = purpose.is_some() || pins || before != *newest || number.is_none();
        let transactions = walk::transactions(session).await?;
        let composed = self.on_store(move |_| {
            draft.complete(&previous, &reports, &transactions);
            Ok((draft.number_after(&before, secret_id, keeping), draft))
        });
        let (is_due, draft) = composed.await?;

        // Also write a snapshot if an earlier snapshot upload has an unknown outcome. That upload may still
        // arrive, and refer to objects that garbage collection would delete. Taking its number prevents that.
        let is_written = is_due || is_required || catalog.pending.is_some();
        let (snapshot, catalog) = if is_written {
            self.write(draft, secret, catalog, version, fence).await?
        } else {
            (draft.snapshot, catalog)
        };
        Ok(CompletedRound { snapshot, catalog, fence, is_written })
    }

    /// Writes `round` to the registry node `ROUND`, which asks the leaders to upload their untiered records,
    /// and clears the node once they have reported. Both writes are conditional on the node's version,
    /// starting from `fence`. Returns the reports and the new version.
    async fn have_tails_packed(
        &self,
        round: &Round,
        draft: &Draft,
        fence: i32,
    ) -> Result<(BTreeMap<BrokerId, Report>, i32), BackupError> {
        let session = self.tier.registry.session();
        let fence = session.set(ROUND, &round.to_bytes(), Some(fence)).await?;
        let reports = self.reports(round.id, draft.leaders.values().copied().collect()).await;
        let fence = session.set(ROUND, &Round::default().to_bytes(), Some(fence)).await?;
        Ok((reports?, fence))
    }

    /// The cluster secret with which the registry's nodes in a snapshot are encrypted; `None` in a cluster
    /// without required security, whose operator may never have saved the secret.
    fn secret(&self) -> Result<Option<ClusterSecret>, BackupError> {
        if self.trust.mode() != Mode::Required {
            return Ok(None);
        }

        let credentials = self.trust.credentials().ok_or(BackupError::NoSecret)?;
        Ok(Some(credentials.secret().clone()))
    }

    /// Waits until each live broker in `leaders` has reported what it has uploaded for the snapshot round
    /// with the id `round`.
    async fn reports(
        &self,
        round: u64,
        leaders: BTreeSet<BrokerId>,
    ) -> Result<BTreeMap<BrokerId, Report>, BackupError> {
        let session = self.tier.registry.session();
        let began = Instant::now();
        let mut reports = BTreeMap::new();
        loop {
            let view = self.metadata.view();
            let missing: Vec<_> = leaders
                .iter()
                .copied()
                .filter(|id| view.brokers.contains_key(id) && !reports.contains_key(id))
                .collect();
            if missing.is_empty() || began.elapsed() >= REPORT_DEADLINE || !self.is_controller() {
                return Ok(reports);
            }

            tokio::time::sleep(REPORT_POLL).await;
            for id in missing {
                let node = session.get(&catalog::report_path(id)).await?;
                let encoded =
                    node.and_then(|node| Some(node.data.strip_prefix(&round.to_be_bytes())?.to_vec()));
                if let Some(report) = encoded.and_then(|encoded| Report::decode(&encoded)) {
                    reports.insert(id, self.fetch(report).await?);
                }
            }
        }
    }

    /// Returns a broker's full report. A report that was too large for its registry node only points to an
    /// object in the store, which is read here.
    async fn fetch(&self, report: Report) -> Result<Report, BackupError> {
        let Some(stored) = report.stored else { return Ok(report) };
        self.on_store(move |store| {
            let name = stored.pack.to_string();
            let bytes = stored.read(store)?;
            // Delete the object. It holds only the report, so no snapshot refers to it.
            store.delete(std::slice::from_ref(&name))?;
            Report::decode(&bytes).ok_or(TierError::Corrupt(name))
        })
        .await
    }

    /// Writes the snapshot under the next number, and returns the snapshot with the updated catalog (the
    /// registry's list of snapshots).
    async fn write(
        &self,
        mut draft: Draft,
        secret: Option<ClusterSecret>,
        mut catalog: Catalog,
        version: Option<i32>,
        fence: i32,
    ) -> Result<(Snapshot, Catalog), BackupError> {
        // Store the snapshot's random token in the registry before the upload, so that any later controller
        // recognizes the snapshot as this cluster's.
        draft.snapshot.header.token = *catalog.pending.get_or_insert_with(rand::random);
        let ops = [
            Op::Check { path: ROUND.to_owned(), version: fence },
            Op::Set { path: CATALOG.to_owned(), data: catalog.to_bytes(), version },
        ];
        self.tier.registry.session().multi(&ops).await?;

        let created = self.on_store(move |store| {
            let Draft { snapshot, nodes, .. } = draft;
            store
                .create(&snapshot::name(snapshot.header.number), snapshot.encode(&nodes, secret.as_ref()))?;
            Ok(snapshot)
        });
        let created = created.await;

        // Check the store's ownership before returning the upload's error. If another cluster has taken this
        // snapshot number, the check's error names that cause.
        let (catalog, _) = self.check_ownership().await?;
        let snapshot = created?;
        if catalog.newest == snapshot.header {
            let number = snapshot.header.number;
            if let Err(error) = self.on_store(move |store| snapshot::record_number(store, number)).await {
                tracing::warn!(%error, number, "a restore wouldn't notice the loss of this snapshot");
            }
            Ok((snapshot, catalog))
        } else {
            Err(RegistryError::Conflict.into())
        }
    }
}

/// Records the result of an attempt to take a snapshot in the status, and logs new problems. `request` and
/// `pin_request` are the numbers of the requests that the attempt answers.
fn record(
    status: &mut Status,
    request: i32,
    pin_request: Option<i32>,
    finished: &Result<CompletedRound, BackupError>,
) {
    status.request = status.request.max(request);
    let snapshot = match finished {
        Ok(finished) => &finished.snapshot,
        Err(error) => {
            let is_logged =
                matches!(error, BackupError::Refused(_) | BackupError::Unclaimed | BackupError::Restoring);
            if status.obstacle.replace(error.to_string()).is_none() && !is_logged {
                tracing::warn!(%error, "can't write a snapshot to the tier; retrying");
            }
            return;
        }
    };

    if status.inexact.is_empty()
        && let Some(reason) = snapshot.inexact.first()
    {
        tracing::info!(%reason, "the snapshot in the tier is inexact");
    }

    status.obstacle = None;
    status.inexact = snapshot.inexact.iter().take(REASONS_MAX).map(ToString::to_string).collect();
    status.current = Some(snapshot.header.time);
    if snapshot.is_exact() {
        status.exact_current = status.current;
    }

    status.unreported = unreported_topics(snapshot);
    if let Some(request) = pin_request {
        let unreported = status.unreported.clone();
        let header = &snapshot.header;
        status.pinned = Some(Pinned { request, number: header.number, time: header.time, unreported });
    }
}

/// The topics, up to `UNREPORTED_MAX`, with a partition whose end offset the snapshot doesn't know, because
/// its leader didn't report.
fn unreported_topics(snapshot: &Snapshot) -> Vec<TopicName> {
    let unreported = snapshot.inexact.iter().filter(|one| one.rest.is_none());
    let topics: BTreeSet<&TopicName> =
        unreported.filter_map(|one| Some(&one.partition.as_ref()?.0)).collect();
    topics.into_iter().take(UNREPORTED_MAX).cloned().collect()
}
