//! Repairs a corrupt replica (docs/decisions/0028): it fills its holes from the other replicas, and truncates
//! only what its leader can't confirm. Until then it doesn't fetch, and so joins no ISR.

use std::ops::Range;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use loggos_protocol::batch::{self, Batch, Limits};
use loggos_protocol::ids::{BrokerId, LeaderEpoch, Offset};
use loggos_protocol::kafka::ErrorCode;
use loggos_registry::clock;

use super::{Partition, code_of};
use crate::log::{LogDir, LogError, LogSlice, Uncertain};

#[derive(Clone, Debug)]
pub struct RepairResponse {
    /// Its error; `BROKER_NOT_AVAILABLE` for a broker that isn't registered.
    pub error: ErrorCode,
    /// Its log start offset, which is valid without an error or with `OFFSET_OUT_OF_RANGE`.
    pub log_start: Offset,
    pub records: Bytes,
}

impl RepairResponse {
    pub const fn failed(error: ErrorCode) -> Self {
        Self { error, log_start: Offset::new(-1), records: Bytes::new() }
    }

    /// Whether the response shows all that the replica has at that offset.
    fn is_complete(&self) -> bool {
        matches!(self.error, ErrorCode::NONE | ErrorCode::OFFSET_OUT_OF_RANGE)
    }
}

/// Fetches this partition from a replica, from an offset on, as
/// [`FetchOrigin::Repairer`](super::FetchOrigin::Repairer).
pub type FetchFrom<'a> = dyn FnMut(BrokerId, Offset) -> RepairResponse + 'a;

impl Partition {
    /// Checks a slice that [isn't checked](LogSlice::is_checked). Waits for the disk.
    pub fn check(&self, slice: &mut LogSlice) -> Result<(), ErrorCode> {
        slice.check().map_err(|error| self.read_error(&error))
    }

    /// Kafka's code for a failed read. Clients retry it if another replica is about to lead.
    pub(super) fn read_error(&self, error: &LogError) -> ErrorCode {
        match code_of(error) {
            ErrorCode::CORRUPT_MESSAGE if self.role().isr.len() > 1 => ErrorCode::KAFKA_STORAGE_ERROR,
            code => code,
        }
    }

    /// Whether this replica is corrupt, and could still be elected. A leader without followers in sync stays,
    /// and is repaired from those that are behind.
    pub fn must_leave(&self) -> bool {
        self.log.is_corrupt() && self.is_candidate() && !(self.leads() && self.role().isr.len() == 1)
    }

    /// Whether this replica may fetch from the leader of `epoch`, or has to be repaired first.
    pub(super) fn may_fetch_in(&self, epoch: LeaderEpoch) -> bool {
        // A repair that is under way must not truncate once the leader counts on this replica.
        let _turn = self.turn.read();
        let may_fetch = !self.log.is_corrupt() || self.is_in_sync();
        if may_fetch {
            self.fetched_in.fetch_max(epoch.raw(), Ordering::AcqRel);
        }
        may_fetch
    }

    /// A replica that has fetched in this leader epoch may be on its way into the ISR.
    fn is_candidate(&self) -> bool {
        let is_electable = self.progress.replication.lock().is_electable();
        is_electable || self.fetched_in.load(Ordering::Acquire) == self.leader().1.raw()
    }

    /// Repairs the log as far as the other replicas allow now; returns whether that changed its records. `me`
    /// is this broker. Waits for the disk and for `fetch`.
    ///
    /// # Errors
    /// The log's; `Closed` when the leader has changed.
    pub fn repair(&self, me: BrokerId, dir: &LogDir, fetch: &mut FetchFrom<'_>) -> Result<bool, LogError> {
        if self.must_upload_before_repair() {
            return Ok(false);
        }
        let (role, mut has_changed) = (self.role(), false);
        has_changed |= self.evict_holes()?;
        let follows = ![me, BrokerId::NONE].contains(&role.leader) && !self.is_candidate();
        if role.leader == me && self.log.is_suspect() {
            let (topic, partition, end) = (&self.topic, self.id, self.log.log_end());
            tracing::warn!(%topic, %partition, %end, "no other replica can confirm the end of a log that was recovered from corruption; leading with it");
            self.log.trust();
        } else if follows && self.log.is_corrupt() {
            // The response to an offset that is out of range names the log start.
            let leader = fetch(role.leader, Offset::new(i64::MAX));
            if leader.is_complete() {
                has_changed = self.compare(leader.log_start, role.leader_epoch)?;
            }
        }
        let mut sources: Vec<_> = role.replicas.iter().copied().filter(|replica| *replica != me).collect();
        sources.sort_by_key(|replica| *replica != role.leader);
        let accepts_loss =
            role.leader == me && role.isr.len() == 1 && self.config().unclean_leader_election_enable;
        let mut unconfirmed = None;
        has_changed |= self.log.repair(dir, clock::now(), &mut |missing| {
            let mut is_lost = true;
            for &source in &sources {
                let supplied = fetch(source, missing.start);
                let batches = batch::validate(supplied.records.clone(), &Limits::replicated());
                let is_complete = supplied.is_complete() && batches.is_ok();
                let batches = self.log.matching_prefix(missing.clone(), batches.unwrap_or_default());
                if !batches.is_empty() {
                    return batches;
                }
                if source == role.leader && is_complete {
                    unconfirmed.get_or_insert(missing.start);
                }
                is_lost &= is_complete
                    || matches!(supplied.error, ErrorCode::CORRUPT_MESSAGE | ErrorCode::BROKER_NOT_AVAILABLE);
            }
            if is_lost && accepts_loss { self.give_up(missing) } else { Vec::new() }
        })?;
        let holes = self.log.holes();
        if let Some(hole) =
            holes.iter().find(|hole| follows && unconfirmed.is_some_and(|at| hole.contains(&at)))
        {
            self.copy_again_from(hole.start, role.leader_epoch)?;
            self.log.repair(dir, clock::now(), &mut |_| Vec::new())?;
            has_changed = true;
        }
        Ok(has_changed)
    }

    /// Drops what the leader has deleted, and the part of a suspect log that leader epochs can't compare with
    /// the leader's.
    fn compare(&self, leader_start: Offset, epoch: LeaderEpoch) -> Result<bool, LogError> {
        let uncertain = self.log.uncertain(leader_start);
        match uncertain {
            Uncertain::Nothing => {}
            Uncertain::From(offset) => self.copy_again_from(offset, epoch)?,
            Uncertain::Start => {
                self.copy_again_from(self.log.log_start(), epoch)?;
                let _turn = self.follows(epoch)?;
                self.log.restart_at(leader_start)?;
                self.after_truncation();
            }
        }
        self.log.trust();
        self.log.delete_records_before(leader_start.min(self.log.log_end()))?;
        Ok(uncertain != Uncertain::Nothing)
    }

    /// Moves the records from `offset` on aside, so that they are fetched from the leader of `epoch`.
    fn copy_again_from(&self, offset: Offset, epoch: LeaderEpoch) -> Result<(), LogError> {
        let _turn = self.follows(epoch)?;
        if self.is_candidate() {
            return Err(LogError::Closed);
        }
        // The leader may have removed tombstones and markers that apply to the earlier records.
        let first = if self.log.is_compacted() { self.log.log_start() } else { offset };
        let (topic, partition, next) = (&self.topic, self.id, self.log.log_end());
        let moved = self.log.move_aside(first, clock::now());
        self.after_truncation();
        let directory = moved?;
        tracing::warn!(%topic, %partition, %first, %next, directory = %directory.display(), "truncated a corrupt log; fetching these offsets again from the leader");
        Ok(())
    }

    fn give_up(&self, missing: Range<Offset>) -> Vec<Batch> {
        let (topic, partition, first, next) = (&self.topic, self.id, missing.start, missing.end);
        tracing::error!(%topic, %partition, %first, %next, "data loss: no replica has these offsets, and unclean.leader.election.enable gives them up");
        self.log.placeholders(missing, clock::now())
    }
}
