//! Log compaction for one replica: how far the log may be cleaned, the backoff after a failure, and which
//! followers must fetch the whole log again.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::{Duration, Instant};

use loggos_limits::Backoff;
use loggos_protocol::ids::{BrokerEpoch, BrokerId, LeaderEpoch, Offset, Timestamp};
use loggos_protocol::kafka::compaction::CompactionStatus;
use loggos_registry::clock;
use parking_lot::Mutex;

use super::remote_log::RemoteLog;
use super::replica::LocalReplica;
use super::replication::FollowerPosition;
use crate::log::{CleanerResources, CleaningBounds, Log, LogError};
use crate::planted::Bug;

loggos_metrics::declare! {
    COMPACTION_PASSES_TOTAL: Counter(Count) = "loggos_compaction_passes_total", "Completed compaction passes";
    COMPACTION_RECLAIMED_BYTES_TOTAL: Counter(Bytes) = "loggos_compaction_reclaimed_bytes_total",
        "Bytes that compaction has freed";
}

/// The pause after a failed pass.
const BACKOFF: Backoff = Backoff::from_millis(1_000, 600_000);

const CLEANING: &str = "cleaning";

#[derive(Default)]
struct CleanerState {
    activity: Option<&'static str>,
    failure: Option<CleaningFailure>,
    /// The followers that began with an empty log under this leader, and so have missed no tombstone that
    /// they need. Each has the broker epoch and the leader epoch of its last fetch.
    first_copies: BTreeMap<BrokerId, (BrokerEpoch, LeaderEpoch)>,
}

/// The last failed compaction pass, and the backoff that follows it.
struct CleaningFailure {
    reason: String,
    at: Instant,
    pause: Duration,
}

/// Runs the compaction passes of one replica.
pub struct ReplicaCleaner {
    log: Arc<Log>,
    replica: Arc<LocalReplica>,
    remote: Arc<RemoteLog>,
    state: Mutex<CleanerState>,
}

impl ReplicaCleaner {
    pub(super) fn new(replica: Arc<LocalReplica>, remote: Arc<RemoteLog>) -> Self {
        Self { log: Arc::clone(&replica.log), replica, remote, state: Mutex::default() }
    }

    fn cleaning_bounds(&self) -> CleaningBounds {
        // Read the last stable offset before the ISR, so that every replica in the ISR that is read has all
        // records below that offset.
        let stable = self.replica.last_stable_offset();
        let role = self.replica.role();
        let fully_replicated = role.replicas.iter().all(|replica| role.isr.contains(replica));
        let (tiered_end, may_remove) = self.remote.cleaning_bounds();
        let confirmed = clock::confirmed();

        CleaningBounds {
            stable: stable.min(tiered_end),
            // Tombstones and transaction markers may be removed only if all replicas are in sync, remote
            // storage doesn't need them, and the wall clock can be trusted to judge their age.
            fully_replicated: fully_replicated && may_remove && confirmed.is_some(),
            now: confirmed.unwrap_or_else(clock::now),
        }
    }

    /// Whether the follower `by`, whose log is `start..by.end`, would miss a tombstone or marker that
    /// compaction has removed. The follower would keep a deleted key or an open transaction forever, and so
    /// must empty its log and fetch the leader's log again. Nothing is lost, because this leader has every
    /// committed record that still counts.
    pub(super) fn must_copy_anew(&self, by: FollowerPosition, start: Offset) -> bool {
        if !self.log.compaction().has_removed_from(by.end) || Bug::ContinuesAcrossRemovals.is_planted() {
            return false;
        }

        let role = self.replica.role();
        let mut cleaner = self.state.lock();
        // Whether the follower's recorded copy is still going on: the follower has not restarted, and the
        // leader epoch has grown by one at most, so that no other broker has led in between.
        let continues = |(broker_epoch, epoch): &(BrokerEpoch, LeaderEpoch)| {
            *broker_epoch == by.broker_epoch && role.leader_epoch <= epoch.next()
        };

        // A follower that began with an empty log under this leader has none of the records that the removed
        // tombstones and markers applied to, and so may continue. Remember the follower in `first_copies`: at
        // its second fetch its log is no longer empty, and it would be told to start over.
        let is_empty = by.end <= start;
        if is_empty || cleaner.first_copies.get(&by.broker).is_some_and(continues) {
            cleaner.first_copies.insert(by.broker, (by.broker_epoch, role.leader_epoch));
            return false;
        }

        if !role.is_electable(by.broker) {
            return true;
        }

        // This follower could be elected, and so should have every committed record. Empty its log only if it
        // lacks offsets that the cleaner has processed: those are committed, so the follower has lost data,
        // as after a restore from an old copy. `has_removed_from` above is not proof enough, because it also
        // counts the offset gaps in a mirror's new batch, which a healthy follower may not have fetched yet.
        self.log.compaction().has_cleaned_from(by.end)
    }

    /// The replica's compaction status; `None` if `cleanup.policy` lacks `compact`.
    pub fn status(&self) -> Option<CompactionStatus> {
        let status = self.log.compaction().status()?;
        let bounds = self.cleaning_bounds();
        let stable = self.replica.last_stable_offset();

        let cleaner = self.state.lock();
        let state = match cleaner.activity {
            Some(activity) => activity,
            None if cleaner.failure.is_some() => "failed",
            None if bounds.stable < self.log.segments().active_base().min(stable) => {
                "waiting for the upload to the tier"
            }
            None if !bounds.fully_replicated => "keeping tombstones for a replica that is out of sync",
            None if stable < self.replica.high_watermark() => "limited by an open transaction",
            None => "idle",
        };

        let failure = cleaner.failure.as_ref().map(|failure| failure.reason.clone());
        Some(CompactionStatus { state: state.to_owned(), failure, ..status })
    }

    /// Prepares a compaction pass if one is due, and returns its urgency. If `paused` is set, nothing is
    /// prepared, and the status shows that text as the reason. Waits for the disk.
    pub fn prepare(&self, paused: Option<&'static str>) -> Option<f64> {
        // A pass needs a trusted clock: it judges the age of records, and writes the tombstones' expiry time.
        let paused =
            paused.or_else(|| clock::confirmed().is_none().then_some("waiting for a confirmed clock"));

        let mut cleaner = self.state.lock();
        cleaner.activity = paused;
        if paused.is_some()
            || cleaner.failure.as_ref().is_some_and(|failure| failure.at.elapsed() < failure.pause)
        {
            return None;
        }
        drop(cleaner);

        match self.log.cleaner().prepare_cleaning(self.cleaning_bounds()) {
            Ok(Some(urgency)) => return Some(urgency),
            Ok(None) | Err(LogError::Closed) => self.state.lock().failure = None,
            Err(error) => self.cleaning_failed(error.to_string()),
        }
        None
    }

    /// Runs the prepared pass, and returns whether another pass is due at once. Waits for the disk.
    pub fn clean(&self, resources: CleanerResources<'_>) -> bool {
        self.state.lock().activity = Some(CLEANING);
        let outcome = catch_unwind(AssertUnwindSafe(|| self.run_pass(resources)));
        self.state.lock().activity = None;

        match outcome {
            Ok(Ok(Some(has_backlog))) => return has_backlog,
            Ok(Ok(None)) if self.log.compaction().awaits_checkpoint() => {
                self.cleaning_failed("no checkpoint was written; the disk may be full".to_owned());
            }
            Ok(Ok(None)) => {}
            Ok(Err(error)) => self.cleaning_failed(error.to_string()),
            Err(_) => self.cleaning_failed("the cleaner panicked".to_owned()),
        }
        false
    }

    fn run_pass(&self, resources: CleanerResources<'_>) -> Result<Option<bool>, LogError> {
        let began = Instant::now();
        let Some(cleaned) = self.log.cleaner().clean(self.cleaning_bounds(), resources)? else {
            return Ok(None);
        };
        self.state.lock().failure = None;

        let bytes_before = cleaned.bytes_before;
        let bytes_after = cleaned.bytes_after;
        let elapsed_ms = began.elapsed().as_millis() as u64;
        let offset_map_full = cleaned.has_backlog();
        tracing::info!(topic = %self.log.id().topic, partition = %self.log.id().partition, bytes_before, bytes_after, elapsed_ms, offset_map_full, "compacted a log");
        COMPACTION_PASSES_TOTAL.increment(1);
        COMPACTION_RECLAIMED_BYTES_TOTAL.increment(bytes_before.saturating_sub(bytes_after));
        Ok(Some(offset_map_full))
    }

    fn cleaning_failed(&self, reason: String) {
        let mut cleaner = self.state.lock();
        let pause = cleaner.failure.as_ref().map_or(BACKOFF.first, |last| BACKOFF.after(last.pause));
        tracing::error!(topic = %self.log.id().topic, partition = %self.log.id().partition, error = reason, pause_s = pause.as_secs(), "can't compact a log; retrying after a pause");
        cleaner.failure = Some(CleaningFailure { reason, at: Instant::now(), pause });
    }

    /// Whether the cleaner is at work, and when its last completed pass began.
    pub(super) fn last_pass(&self) -> (bool, Option<Timestamp>) {
        let is_cleaning = self.state.lock().activity == Some(CLEANING);
        (is_cleaning, self.log.compaction().status().and_then(|status| status.last_cleaned))
    }
}
