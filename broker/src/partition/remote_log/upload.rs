//! Decides when a leader uploads its log to remote storage, and builds the objects to upload (*parts*). Only
//! flushed batches before the last stable offset are uploaded, so every transaction in a part has ended.

use std::sync::Arc;
use std::time::Duration;

use loggos_clock::Reference;
use loggos_protocol::batch;
use loggos_protocol::ids::{LeaderEpoch, Offset, Timestamp};
use loggos_registry::clock;
use loggos_registry::lease::Moment;
use loggos_tier::part::{Builder, Built, PART_BYTES};
use loggos_tier::{Head, History, PartBuffer};

use super::{RemoteLog, TieringError};
use crate::log::{LocalRetention, Log, LogError, LogId, LogSlice};
use crate::partition::Partition;
use crate::planted::Bug;

/// The longest that a record waits for its upload to the remote log. Until then, the periodic backup
/// snapshots cover the record.
const WAIT_MAX_MS: i64 = 6 * 3_600_000;
/// The shortest wait for an upload, so that a small `local.retention.ms` doesn't cause one remote object per
/// batch.
const WAIT_MIN_MS: i64 = 1_000;
/// Limits how often `max.compaction.lag.ms` causes a compacted log to be uploaded again. A log that is larger
/// than the first value (bytes) is uploaded at most once per the second value (milliseconds).
const REWRITE_FLOOR: (u64, i64) = (256 << 10, 3_600_000);

/// The size and age of the records that wait for their upload.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct UntieredRecords {
    /// The offset range that last waited for its upload, and its size: start offset, end offset and bytes.
    /// Saves measuring an unchanged range again.
    measured: (Offset, Offset, u64),
    /// When the oldest waiting record was first seen.
    since: Option<Moment>,
    /// An upload was explicitly requested for all records before this offset.
    requested: Offset,
}

/// The bytes that wait for an upload to remote storage, and which kind of upload is due.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UploadBacklog {
    pub bytes: u64,
    pub due: Option<UploadKind>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UploadKind {
    /// Upload only as many records as fill whole objects of `PART_BYTES`, and leave the remainder for later.
    FullParts,
    Everything,
    /// Replace objects that were already uploaded: all objects of a compacted log, or, for any log, the
    /// objects from a lost object on.
    Rewrite,
}

/// One upload of a range of the log, as a series of objects (*parts*). Each uploaded part can be recorded in
/// the registry at once, in order. An upload that replaces earlier parts (a *rewrite*) is recorded only when
/// complete.
pub struct PartUpload {
    /// The most bytes of batches in one uploaded object.
    pub part_bytes: usize,
    partition: Arc<Partition>,
    kind: UploadKind,
    /// The registry's record of the remote log that this upload extends or replaces.
    base: Head,
    builder: Builder,
    /// When a log is uploaded again: access to the existing remote objects, which supply the offsets that are
    /// corrupt on the local disk.
    fallback: Option<History>,
    start: Offset,
    upto: Offset,
    /// The time of the cleaner's last pass when this upload began. If a log is uploaded again, a different
    /// time later shows that a pass has run meanwhile.
    last_cleaned: Option<Timestamp>,
}

impl RemoteLog {
    /// Requests an upload of all flushed records below the last stable offset. Returns the offset at which
    /// the remote log will then end.
    pub fn request_upload(&self) -> Offset {
        let upto = self.uploadable_end();
        self.state.lock().waiting.requested = upto;
        upto
    }

    /// Measures what this leader has yet to upload. May wait for the disk.
    ///
    /// # Errors
    /// The log's errors.
    pub fn backlog(&self, now: Timestamp) -> Result<UploadBacklog, LogError> {
        let config = self.replica.config();
        let Some((epoch, head)) = self.led_head() else { return Ok(UploadBacklog::default()) };
        if !config.remote_storage_enable {
            return Ok(UploadBacklog::default());
        }

        let from = head.end.max(self.log.log_start());
        let upto = self.uploadable_end();
        let known = self.state.lock().waiting;
        let bytes = match known.measured {
            _ if from >= upto => 0,
            (start, end, bytes) if (start, end) == (from, upto) => bytes,
            _ => self.log.bytes_from(from)?.saturating_sub(self.log.bytes_from(upto)?).max(1),
        };
        let since = match known.since {
            Some(since) if known.measured.0 == from => since,
            _ => clock::moment(),
        };

        let mut state = self.state.lock();
        state.waiting.measured = (from, upto, bytes);
        state.waiting.since = (bytes > 0).then_some(since);
        drop(state);

        let local_ms = LocalRetention::of(&config).ms.unwrap_or(i64::MAX);
        let wait_ms = WAIT_MAX_MS.min(local_ms).min(config.segment_ms).max(WAIT_MIN_MS);
        let waited = clock::moment().since(since);
        // Upload a closed segment soon, because local retention and the cleaner wait for that. `WAIT_MIN_MS`
        // first lets a busy log collect enough records for full objects.
        let is_awaited = from < self.log.segments().active_base() && waited >= WAIT_MIN_MS;

        let due = if self.lacks_tombstones_for(&head, epoch) || self.repair_start().is_some() {
            Some(UploadKind::Rewrite)
        } else if bytes > 0 && (waited >= wait_ms || is_awaited || from < known.requested) {
            Some(UploadKind::Everything)
        } else if bytes >= PART_BYTES as u64 {
            Some(UploadKind::FullParts)
        } else {
            self.is_rewrite_due(&head, now)?.then_some(UploadKind::Rewrite)
        };
        Ok(UploadBacklog { bytes, due: if config.remote_log_copy_disable { None } else { due } })
    }

    /// Whether the remote log, as another leader uploaded it, may have records whose tombstones will never be
    /// uploaded. That happens if this replica compacted the tombstones away before tiering was enabled. The
    /// log must then be uploaded anew.
    fn lacks_tombstones_for(&self, head: &Head, epoch: LeaderEpoch) -> bool {
        let is_whole = head.root.is_some() && self.log.log_start() == head.start;
        is_whole
            && head.stamp.leader_epoch != epoch
            && self.log.compaction().has_removed_from(head.end)
            && self.log.compaction().has_cleaned_from(head.end)
    }

    /// Whether a compacted log should be uploaded anew: compaction has shrunk the local log to half the size
    /// of its remote copy, or the remote copy still has compacted records after `max.compaction.lag.ms`.
    fn is_rewrite_due(&self, head: &Head, now: Timestamp) -> Result<bool, LogError> {
        let config = self.replica.config();
        let is_whole =
            config.cleanup_policy.compact && head.root.is_some() && self.log.log_start() == head.start;
        if !is_whole || self.log.compaction().status().is_none_or(|status| status.last_cleaned.is_none()) {
            return Ok(false);
        }

        let local = self.log.size().saturating_sub(self.log.bytes_from(head.end)?);
        let floor_ms = if local > REWRITE_FLOOR.0 { REWRITE_FLOOR.1 } else { 0 };
        let is_overdue =
            now.raw().saturating_sub(head.written.raw()) >= config.max_compaction_lag_ms.max(floor_ms);
        // Compare the remote size, `head.bytes`, with the local size. Just after a new upload the remote size
        // is never the larger, since a first batch that begins before the log start counts only in `local`.
        // So one such upload never triggers another.
        Ok(head.bytes >= local.saturating_mul(2).max(1) || (is_overdue && head.bytes > local))
    }

    /// The offset before which records can be uploaded.
    pub fn uploadable_end(&self) -> Offset {
        self.replica.last_stable_offset().min(self.log.flushed_end())
    }

    /// The offset below which the cleaner may work, and whether the cleaner may remove tombstones and
    /// markers. Only uploaded records are cleaned, so the remote log never lacks a record because of a newer
    /// record that has yet to be uploaded.
    pub(in crate::partition) fn cleaning_bounds(&self) -> (Offset, bool) {
        if !self.is_tiered() {
            return (Offset::new(i64::MAX), true);
        }

        let state = self.state.lock();
        let head = match state.head {
            Some(stored) if !state.is_rewriting => stored.head,
            _ => Head::default(),
        };
        // Allow removing tombstones only if the local log reaches back to the remote log's start. Otherwise
        // remote-only records, from before the topic became compacted, may have the tombstones' keys.
        (head.end, head.start >= self.log.log_start() && !state.is_rewriting)
    }
}

impl PartUpload {
    /// Begins an upload; `None` if no upload is possible now. `generation` is this cluster's number among the
    /// successive owners of the object store, and is stamped on the objects. May wait for the store.
    ///
    /// # Errors
    /// The store's errors.
    pub fn begin(
        partition: &Arc<Partition>,
        kind: UploadKind,
        generation: u32,
        history: &History,
    ) -> Result<Option<Self>, TieringError> {
        let Partition { log, remote, cleaner, .. } = partition.as_ref();
        let Some((epoch, base)) = remote.led_head() else { return Ok(None) };
        remote.inherit_producers(history)?;

        let local_start = log.log_start();
        let is_rewrite = kind == UploadKind::Rewrite;
        let (head, root) = if is_rewrite {
            history.truncated(&base, remote.repair_start().unwrap_or(base.start))?
        } else {
            let head = base.starting_at(remote.log_start());
            (head, history.root_to_continue(&head)?)
        };
        // If the index's root page could not be read, `root_to_continue` returns a stand-in whose last entry
        // points to that page. Request a check for lost objects if `root` looks like such a stand-in.
        remote.state.lock().losses.is_suspected |=
            root.entries.last().is_some_and(|last| Some(last.location) == head.root);

        let head = Head { evicted_end: head.evicted_end.max(local_start), ..head };
        let LogId { topic_id, partition: id, .. } = *log.id();
        let builder = Builder { topic_id, partition: id, writer: (generation, epoch), head, root };
        let upto = remote.uploadable_end();
        remote.state.lock().is_rewriting = is_rewrite;
        let upload = Self {
            part_bytes: PART_BYTES,
            partition: Arc::clone(partition),
            kind,
            base,
            builder,
            fallback: (is_rewrite && !log.compaction().is_compacted()).then(|| history.retrying()),
            start: head.end,
            upto,
            last_cleaned: cleaner.last_pass().1,
        };

        // An upload that replaces existing objects must wait until it can reach the remote log's current end,
        // and until no compaction pass is running.
        let must_wait = is_rewrite && (upto < base.end || cleaner.last_pass().0);
        Ok((head.end >= local_start && !must_wait).then_some(upload))
    }

    pub const fn epoch(&self) -> LeaderEpoch {
        self.builder.writer.1
    }

    /// Builds the next object to upload, from batches whose checksums are verified; `None` after the last
    /// object. `random` makes the object's name unique. Waits for the disk.
    ///
    /// # Errors
    /// The log's errors, and `Unreadable` for a corrupt batch.
    pub fn next(&mut self, random: u64, now: Timestamp) -> Result<Option<Built>, TieringError> {
        let log = &self.partition.log;
        let first = self.builder.head.end;
        let is_time_unknown = clock::reference() == Reference::Unknown;
        if first >= self.upto {
            return Ok(None);
        }

        let hole = if self.fallback.is_some() {
            log.integrity().holes().into_iter().find(|hole| hole.end > first)
        } else {
            None
        };
        let upto = hole.map_or(self.upto, |hole| hole.start.min(self.upto));
        if upto <= first
            && let Some(history) = &self.fallback
        {
            // The next offset is corrupt on this disk, so take its batches from the object that was uploaded
            // earlier.
            let parts = history.parts_from(&self.base, first, 1)?;
            let part = parts.first().ok_or(TieringError::Unreadable(first))?;
            let body = history.body(part)?;
            let views = batch::scan(&body.batches).map_while(Result::ok);
            let before: usize = views
                .take_while(|view| view.header.next_offset() <= first)
                .map(|view| view.bytes.len())
                .sum();
            let producers = log.producer_store().copy_producers_before(part.end);
            let built =
                self.builder.push(body.batches[before..].to_vec(), body.aborted, producers, random, now);
            return built.map(Some).ok_or(TieringError::Unreadable(first));
        }

        let bytes = log.bytes_from(first)?.saturating_sub(log.bytes_from(self.upto)?);
        if self.kind == UploadKind::FullParts && bytes < PART_BYTES as u64 {
            return Ok(None);
        }

        // Count the upload as a fetch, which makes the log keep new appends in memory. Reading them back from
        // the disk for the next upload would take bandwidth from producers.
        log.note_fetch();
        let mut batches = PartBuffer::for_batches(bytes.min(self.part_bytes as u64) as usize);
        let mut next = first;
        while next < upto
            && let limit = (self.part_bytes.saturating_sub(batches.len()), batches.is_empty())
            && let Some(slice) = log.read(next, self.upto, limit)?
        {
            next = Self::read(log, slice, next, &mut batches)?;
        }

        // Postpone an object whose batches have no timestamps while the wall clock can't be trusted.
        // Retention ages such an object from `now`, so if the clock is behind, the object would expire too
        // early.
        if is_time_unknown
            && batch::scan(&batches).map_while(Result::ok).all(|view| view.header.max_timestamp.raw() < 0)
        {
            return Ok(None);
        }

        let aborted = log.producer_store().aborted_transactions(first..next)?;
        // Give up if the leadership has ended or the log start has moved while the batches were read. A
        // deposed leader may have truncated its log, and retention may have dropped aborted transactions from
        // the list just read.
        if self.partition.remote.leadership(self.epoch()).is_none() || log.log_start() > first {
            return Err(LogError::Closed.into());
        }

        let producers = log.producer_store().copy_producers_before(next);
        let built = self.builder.push(batches, aborted, producers, random, now);
        built.map(Some).ok_or(TieringError::Unreadable(first))
    }

    /// Appends a slice's whole batches to `batches`, and returns the offset after them.
    pub(super) fn read(
        log: &Log,
        mut slice: LogSlice,
        first: Offset,
        batches: &mut PartBuffer,
    ) -> Result<Offset, TieringError> {
        let at = batches.len();
        // Read the slice into `batches`. If the read fails, that reused buffer may still hold valid batches
        // of an earlier object, so the code below always fails if `!is_read`.
        let is_read = slice.file().read_exact_at(batches.grow(slice.len()), slice.position()).is_ok();

        let mut next = first;
        let mut len = 0;
        let mut is_usual = true;
        for view in
            batch::scan(&batches[at..]).map_while(Result::ok).take_while(|view| view.check_crc().is_ok())
        {
            is_usual &= log.epoch_of(view.header.last_offset()) == Some(view.header.leader_epoch);
            next = view.header.next_offset();
            len += view.bytes.len();
        }

        if !is_read || len == 0 || !is_usual {
            // The read has failed or looks wrong, so have the log verify the slice. That check also covers
            // the header fields outside the batch checksum, and schedules a repair if the log is corrupt.
            slice.invalidate();
            slice.check()?;
            if !is_read || len == 0 || slice.len() < len {
                return Err(TieringError::Unreadable(first));
            }
        }

        batches.truncate(at + len);
        Ok(next)
    }

    /// How long the PUT of one object may take: `limit`, unless the store has timeouts of its own.
    pub fn put_timeout(history: &History, limit: Duration) -> Duration {
        if history.store().has_timeouts() || Bug::UploadsWithoutTimeout.is_planted() {
            Duration::MAX
        } else {
            limit
        }
    }

    /// Whether the registry may now record `built`, the state of the remote log after one more object. `put`
    /// is the result of uploading that object. Must be called in the order of the objects.
    ///
    /// # Errors
    /// The PUT's error, which ends the upload, so that the registry never refers to a missing object.
    pub fn may_commit<E>(&self, built: &Head, put: Result<(), E>) -> Result<bool, E> {
        if !Bug::CommitsFailedUploads.is_planted() {
            put?;
        }

        // An upload that replaces existing objects is recorded only when complete, and only if no compaction
        // pass ran meanwhile. A pass could remove a tombstone whose record this upload has already copied.
        Ok(self.kind != UploadKind::Rewrite
            || (built.end >= self.upto && self.partition.cleaner.last_pass() == (false, self.last_cleaned)))
    }

    /// Returns a function that turns the registry's current record of the remote log (the head) into `built`,
    /// keeping any deletions since the upload began. The function yields `None` if the head has changed in
    /// any other way.
    pub fn change_to(&self, built: Head) -> impl Fn(Head) -> Option<Head> + use<> {
        let base = self.base;
        move |current| {
            let Head { deleted_end, deleted_after, .. } = current;
            ((current.root, current.end, current.stamp) == (base.root, base.end, base.stamp)).then(|| Head {
                deleted_end,
                deleted_after,
                ..built.starting_at(current.start)
            })
        }
    }

    /// Notes that the registry now holds `built`, so that the next objects build on it. Forgets the lost
    /// objects that this upload has replaced.
    pub fn committed(&mut self, built: Head) {
        if self.kind == UploadKind::Rewrite {
            self.partition.remote.state.lock().losses.rewritten_from(self.start);
        }
        self.base = built;
    }
}

impl Drop for PartUpload {
    fn drop(&mut self) {
        self.partition.remote.state.lock().is_rewriting = false;
    }
}
