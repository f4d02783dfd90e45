//! Finds the segments, leader epochs and producer state of a Kafka partition. For segments that Kafka has
//! synced, these come from Kafka's indexes and snapshots, and the other segments are read. All segments are
//! read if those files don't match, or if offsets may be missing.

use std::path::PathBuf;

use loggos_protocol::batch::{Batch, BatchHeader};
use loggos_protocol::ids::{LeaderEpoch, Offset, Timestamp};
use loggos_storage::disk::Disk;

use super::batches::{self, KafkaSegmentReader};
use super::error::LogImportError;
use super::formats::{self, KafkaProducerStates};
use super::indexes::{self, SegmentOutline};
use super::source::{self, KafkaPartition, KafkaSegmentFile};
use crate::epochs::LeaderEpochCache;
use crate::producers::ProducerStateManager;
use crate::segment::{BatchPosition, SegmentIndexState, file_name};

const SNAPSHOT_SUFFIX: &str = ".snapshot";
/// The bytes between index entries for a segment that the import reads in full. The interval is large,
/// because all of a partition's entries are held in memory.
const INDEX_INTERVAL: u64 = 64 << 10;
/// When producer state is rebuilt from the batches, a producer is dropped if the last segment that it wrote
/// to is this old. That is ample, since Kafka keeps idle producers for a day.
const PRODUCER_AGE_MAX_MS: i64 = 7 * 24 * 3_600_000;
/// If two segments' base offsets are further apart than this, a file name counts as corrupt. The import fills
/// gaps with empty batches, and such a gap would take a flood of them.
const GAP_MAX: i64 = 1 << 44;

/// One of Kafka's segment files, with the offsets, timestamps and index entries that were found for it.
pub(super) struct ScannedSegment {
    pub file: KafkaSegmentFile,
    pub outline: SegmentOutline,
    /// Whether offsets are missing in the segment.
    pub has_gaps: bool,
}

/// The segments, leader epochs and producer state that were found in a Kafka partition.
#[derive(Default)]
pub(super) struct KafkaLogScan {
    pub segments: Vec<ScannedSegment>,
    pub end: Offset,
    pub epochs: LeaderEpochCache,
    /// Kafka's latest epoch, which may have no batch yet.
    pub last_epoch: Option<LeaderEpoch>,
    pub producers: ProducerStateManager,
    /// The end of the last gap in the offsets, or 0 if there is no gap.
    pub gaps_before: Offset,
    /// The earliest time at which Kafka's cleaner would have removed a tombstone or marker.
    pub next_horizon: Option<Timestamp>,
    pub torn_bytes: u64,
}

/// Reads the files of one Kafka partition, to find its segments, epochs and producers.
struct KafkaLogScanner<'a> {
    disk: &'a dyn Disk,
    source: &'a KafkaPartition,
    files: Vec<KafkaSegmentFile>,
    is_clean: bool,
    /// The leader epochs in Kafka's `leader-epoch-checkpoint` file.
    epochs: LeaderEpochCache,
    now: Timestamp,
}

pub(super) fn survey(
    disk: &dyn Disk,
    source: &KafkaPartition,
    now: Timestamp,
) -> Result<KafkaLogScan, LogImportError> {
    let mut files = batches::segments(disk, &source.dir)?;
    let deleted = files.windows(2).take_while(|pair| pair[1].base <= source.log_start).count();
    files.drain(..deleted);

    let epochs = unless_corrupt(source::parse(disk, &source.dir.join(source::EPOCHS_FILE), formats::epochs))?;
    let is_clean = source::is_clean(disk, &source.dir)?;
    let epochs = LeaderEpochCache::new(epochs.unwrap_or_default());
    let surveyor = KafkaLogScanner { disk, source, files, is_clean, epochs, now };

    let first = surveyor.files.first().map_or(source.log_start, |first| first.base);
    let mut survey =
        surveyor.trusted()?.unwrap_or_else(|| KafkaLogScan { end: first, ..KafkaLogScan::default() });
    for at in survey.segments.len()..surveyor.files.len() {
        if survey.torn_bytes == 0 {
            surveyor.scan(at, &mut survey)?;
        }
    }

    // For a compacted log, take the producer state from Kafka's snapshot instead of from the batches. Kafka's
    // cleaner removes an expired producer's last batch, so the remaining batches would show an older
    // sequence.
    if survey.gaps_before > Offset::ZERO
        && let Some(states) = surveyor.snapshot(survey.end)?
        && is_clean
    {
        survey.producers.adopt(states, survey.end);
    }
    survey.last_epoch = surveyor.epochs.latest().max(survey.epochs.latest());
    Ok(survey)
}

/// Treats a corrupt file as missing. For files whose content can also be derived from the batches.
fn unless_corrupt<T>(parsed: Result<Option<T>, LogImportError>) -> Result<Option<T>, LogImportError> {
    match parsed {
        Err(LogImportError::CorruptFile { .. }) => Ok(None),
        parsed => parsed,
    }
}

impl KafkaLogScanner<'_> {
    fn path(&self, offset: Offset, suffix: &str) -> PathBuf {
        self.source.dir.join(file_name(offset, suffix))
    }

    fn snapshot(&self, offset: Offset) -> Result<Option<KafkaProducerStates>, LogImportError> {
        let parser = |bytes: &[u8]| formats::producers(bytes, offset, self.now);
        unless_corrupt(source::parse(self.disk, &self.path(offset, SNAPSHOT_SUFFIX), parser))
    }

    /// Describes the partition's first segments from Kafka's indexes, without reading their records, up to
    /// the last producer snapshot that Kafka has synced. The caller reads the remaining segments. `None` if
    /// the indexes can't be trusted.
    fn trusted(&self) -> Result<Option<KafkaLogScan>, LogImportError> {
        if self.source.is_compacted {
            return Ok(None);
        }

        let mut survey = KafkaLogScan::default();
        for (at, file) in self.files.iter().enumerate() {
            let next = self.files.get(at + 1).map(|next| next.base);
            if !self.is_clean && next.is_none_or(|next| next > self.source.recovery_point) {
                break;
            }

            let Some((outline, seen)) = indexes::outline(self.disk, file) else { return Ok(None) };
            let is_known = |header: &BatchHeader| match self.epochs.of(header.last_offset()) {
                Some(epoch) => epoch == header.leader_epoch,
                None => header.last_offset() < self.source.log_start,
            };
            if next.is_some_and(|next| next != outline.end)
                || !seen.iter().all(is_known)
                || KafkaSegmentReader::open(self.disk, file, next, false)?.has_gaps()?
            {
                return Ok(None);
            }
            survey.segments.push(ScannedSegment { file: file.clone(), outline, has_gaps: false });
        }

        // Drop segments from the end until one has an intact producer snapshot at its end offset. The caller
        // reads the dropped segments in full, which rebuilds their producer state.
        let states = loop {
            let Some(last) = survey.segments.last() else { return Ok(None) };
            survey.end = last.outline.end;
            match self.snapshot(survey.end)? {
                Some(states) => break states,
                None => drop(survey.segments.pop()),
            }
        };
        survey.producers.adopt(states, survey.end);

        for ScannedSegment { outline, .. } in &survey.segments {
            let parser = |bytes: &[u8]| formats::aborted(bytes, outline.base..outline.end);
            match source::parse(self.disk, &self.path(outline.base, ".txnindex"), parser) {
                Err(LogImportError::CorruptFile { .. }) => return Ok(None),
                aborted => {
                    for transaction in aborted?.into_iter().flatten() {
                        survey.producers.adopt_aborted(transaction);
                    }
                }
            }
        }

        survey.epochs = self.epochs.clone();
        survey.epochs.truncate(survey.end);
        Ok(Some(survey))
    }

    /// Reads the segment at index `at`, and adds its batches to `survey`.
    fn scan(&self, at: usize, survey: &mut KafkaLogScan) -> Result<(), LogImportError> {
        let file = &self.files[at];
        let next = self.files.get(at + 1).map(|next| next.base);
        let mut reader = KafkaSegmentReader::open(
            self.disk,
            file,
            next,
            batches::may_be_torn(&self.files, at, self.is_clean),
        )?;
        let mut indexed = SegmentIndexState::new(PathBuf::new());
        let gaps_before = survey.gaps_before;
        let seen = if next.is_some() { self.now.min(Timestamp::new(file.modified)) } else { self.now };

        while let Some(batch) = reader.next()? {
            let header = batch.header;
            self.skip_to(header.base_offset, Some(header.leader_epoch), survey);
            note(&mut indexed, file.base, reader.position - batch.len() as u64, &batch, INDEX_INTERVAL);
            let horizon = if header.record_count > 0 { header.delete_horizon() } else { None };
            survey.next_horizon = survey.next_horizon.into_iter().chain(horizon).min();
            survey.epochs.appended(&header);
            survey.producers.appended(&batch, seen);
            survey.end = header.next_offset();
        }

        survey.torn_bytes = reader.torn_bytes;
        if let Some(next) = next
            && reader.torn_bytes == 0
        {
            if next.raw() - file.base.raw() > GAP_MAX {
                return Err(LogImportError::CorruptFile { path: self.files[at + 1].path.clone() });
            }
            self.skip_to(next, None, survey);
        }

        survey.producers.expire(Timestamp::new(self.now.raw().saturating_sub(PRODUCER_AGE_MAX_MS)));
        let outline = outline_of(indexed, file.base..survey.end, reader.position);
        survey.segments.push(ScannedSegment {
            file: file.clone(),
            outline,
            has_gaps: survey.gaps_before > gaps_before,
        });
        Ok(())
    }

    /// Advances `survey` over missing offsets, up to `offset`, where a batch of leader epoch `next` follows,
    /// if any. The epochs that began within the gap are taken from Kafka's `leader-epoch-checkpoint`, since
    /// no batch shows them.
    fn skip_to(&self, offset: Offset, next: Option<LeaderEpoch>, survey: &mut KafkaLogScan) {
        if offset <= survey.end {
            return;
        }

        let first = self.epochs.of(survey.end).map(|epoch| (epoch, survey.end));
        let pairs = self.epochs.pairs();
        let later = pairs[pairs.partition_point(|(_, start)| *start <= survey.end)..].iter().copied();
        for (epoch, start) in first.into_iter().chain(later.take_while(|(_, start)| *start < offset)) {
            survey.epochs.assign(next.map_or(epoch, |next| next.min(epoch)), start);
        }

        survey.end = offset;
        survey.gaps_before = offset;
    }
}

/// Adds `batch`, which lies at byte `position` of the segment with this `base` offset, to the segment's index
/// and timestamps. `interval` is the number of bytes between index entries.
pub(super) fn note(
    indexed: &mut SegmentIndexState,
    base: Offset,
    position: u64,
    batch: &Batch,
    interval: u64,
) {
    let time = batch.greatest_time().unwrap_or(Timestamp::NONE);
    indexed.note(base, &BatchPosition { position, header: batch.header }, time, interval);
}

pub(super) fn outline_of(
    indexed: SegmentIndexState,
    offsets: std::ops::Range<Offset>,
    len: u64,
) -> SegmentOutline {
    let SegmentIndexState { index, first_timestamp, max_timestamp, .. } = indexed;
    SegmentOutline {
        base: offsets.start,
        end: offsets.end,
        len,
        entries: index.into_unstored(),
        first_timestamp,
        max_timestamp,
    }
}
