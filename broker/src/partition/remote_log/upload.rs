//! Decides when a leader uploads its log to remote storage, and builds the parts. Only flushed batches before
//! the last stable offset are uploaded, so every transaction in a part has ended.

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

/// The longest that a record waits for its upload in a part. Backup snapshots cover the record meanwhile.
const WAIT_MAX_MS: i64 = 6 * 3_600_000;
/// The shortest wait for an upload, so that a small `local.retention.ms` doesn't make a part of each batch.
const WAIT_MIN_MS: i64 = 1_000;
/// A size in bytes and an interval in milliseconds: `max.compaction.lag.ms` makes a larger log be uploaded
/// again at most once per interval.
const REWRITE_FLOOR: (u64, i64) = (256 << 10, 3_600_000);

/// The size and age of the records that wait for their upload.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct UntieredRecords {
    /// The last measured range: its start offset, end offset and bytes.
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
    /// Upload only full parts, and leave the remainder for later.
    FullParts,
    Everything,
    /// Upload a whole compacted log again as a new manifest, or any log from a lost part on.
    Rewrite,
}

/// One upload of a series of parts. Any prefix of the series can be committed, except in a rewrite.
pub struct PartUpload {
    /// The most bytes of batches in a part.
    pub part_bytes: usize,
    partition: Arc<Partition>,
    kind: UploadKind,
    /// The head that the parts continue or replace.
    base: Head,
    builder: Builder,
    /// The old parts, from which a rewrite reads the offsets that are corrupt on the local disk.
    fallback: Option<History>,
    start: Offset,
    upto: Offset,
    /// The time of the cleaner's last pass, as of the start of a rewrite.
    last_cleaned: Option<Timestamp>,
}

impl RemoteLog {
    /// Requests an upload of all stable records. Returns the tiered end that the upload will reach.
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
        // Eviction and the cleaner wait for the upload of a closed segment. The minimum wait lets a busy log
        // fill its parts first.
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

    /// Whether another leader's parts may have records whose tombstones this replica has removed, before
    /// tiering was enabled.
    fn lacks_tombstones_for(&self, head: &Head, epoch: LeaderEpoch) -> bool {
        let is_whole = head.root.is_some() && self.log.log_start() == head.start;
        is_whole
            && head.stamp.leader_epoch != epoch
            && self.log.compaction().has_removed_from(head.end)
            && self.log.compaction().has_cleaned_from(head.end)
    }

    /// Whether the cleaner has made the log half as large as its parts, or has removed records that
    /// `max.compaction.lag.ms` wants gone.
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
        // A first batch that begins before the log start counts only in `local`, so a rewrite never triggers
        // another.
        Ok(head.bytes >= local.saturating_mul(2).max(1) || (is_overdue && head.bytes > local))
    }

    /// The offset before which records can be uploaded.
    pub fn uploadable_end(&self) -> Offset {
        self.replica.last_stable_offset().min(self.log.flushed_end())
    }

    /// The offset below which the cleaner may work, and whether the cleaner may remove tombstones and
    /// markers. Every record is uploaded before being cleaned, so that each prefix of the remote log is
    /// complete.
    pub(in crate::partition) fn cleaning_bounds(&self) -> (Offset, bool) {
        if !self.is_tiered() {
            return (Offset::new(i64::MAX), true);
        }

        let state = self.state.lock();
        let head = match state.head {
            Some(stored) if !state.is_rewriting => stored.head,
            _ => Head::default(),
        };
        // Keep tombstones while history that was evicted before the topic became compacted may have their
        // keys.
        (head.end, head.start >= self.log.log_start() && !state.is_rewriting)
    }
}

impl PartUpload {
    /// Begins an upload as the bucket's owner `generation`; `None` if no upload is possible now. May wait for
    /// the store.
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
        // A root that lists the previous root as its last page may be a substitute for a lost root, so check
        // for losses.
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

        // A rewrite must reach the end of the head that it replaces, and must not overlap with a compaction
        // pass.
        let must_wait = is_rewrite && (upto < base.end || cleaner.last_pass().0);
        Ok((head.end >= local_start && !must_wait).then_some(upload))
    }

    pub const fn epoch(&self) -> LeaderEpoch {
        self.builder.writer.1
    }

    /// Reads and checks the next part; `None` after the last. Waits for the disk.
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
            // The next offset is corrupt on this disk, so its batches come from the old part.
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

        // Count as a fetch, so that new appends stay cached: reading them back would take disk bandwidth from
        // producers.
        log.note_fetch();
        let mut batches = PartBuffer::for_batches(bytes.min(self.part_bytes as u64) as usize);
        let mut next = first;
        while next < upto
            && let limit = (self.part_bytes.saturating_sub(batches.len()), batches.is_empty())
            && let Some(slice) = log.read(next, self.upto, limit)?
        {
            next = Self::read(log, slice, next, &mut batches)?;
        }

        // A part without timestamps ages from `now`, so a clock that is behind would make the part expire at
        // once.
        if is_time_unknown
            && batch::scan(&batches).map_while(Result::ok).all(|view| view.header.max_timestamp.raw() < 0)
        {
            return Ok(None);
        }

        let aborted = log.producer_store().aborted_transactions(first..next)?;
        // Meanwhile a deposed leader may have truncated its log, or retention may have dropped the aborted
        // transactions.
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
        // After a failed read, the reused buffer may hold an earlier part's batches, so `!is_read` always
        // ends in an error.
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
            // The log's own check covers the fields outside the checksums, and schedules a repair if they are
            // corrupt.
            slice.invalidate();
            slice.check()?;
            if !is_read || len == 0 || slice.len() < len {
                return Err(TieringError::Unreadable(first));
            }
        }

        batches.truncate(at + len);
        Ok(next)
    }

    /// How long the PUT of a part may take: `limit`, unless the store has timeouts of its own.
    pub fn put_timeout(history: &History, limit: Duration) -> Duration {
        if history.store().has_timeouts() || Bug::UploadsWithoutTimeout.is_planted() {
            Duration::MAX
        } else {
            limit
        }
    }

    /// Whether the head may advance to `built`, given the result `put` of uploading its part. Must be called
    /// in the order of the parts.
    ///
    /// # Errors
    /// The PUT's error, which ends the upload, so that no head refers to a missing part.
    pub fn may_commit<E>(&self, built: &Head, put: Result<(), E>) -> Result<bool, E> {
        if !Bug::CommitsFailedUploads.is_planted() {
            put?;
        }

        // A rewrite is committed only whole, and only if no compaction pass ran meanwhile. A pass could
        // remove a tombstone whose record is in an earlier part.
        Ok(self.kind != UploadKind::Rewrite
            || (built.end >= self.upto && self.partition.cleaner.last_pass() == (false, self.last_cleaned)))
    }

    /// Returns the change of the head that commits `built`. The change yields `None` if the head has changed
    /// meanwhile, other than by a later start.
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

    /// Notes that `built` is committed.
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
