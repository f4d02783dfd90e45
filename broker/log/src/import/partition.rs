//! Writes one imported replica's directory. Segments that Kafka will never change are hard-linked. The rest
//! is copied, with a placeholder batch (one without records) for each run of missing offsets. Appends never
//! go to a linked file.

use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use loggos_protocol::batch::Batch;
use loggos_protocol::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Timestamp};
use loggos_storage::disk::{Disk, DiskFile, OpenMode};
use loggos_storage::journal::Lsn;

use super::batches::KafkaSegmentReader;
use super::error::LogImportError;
use super::indexes::SegmentOutline;
use super::log_scan::{self, KafkaLogScan, ScannedSegment};
use super::source::{KafkaPartition, KafkaSegmentFile};
use crate::checkpoint::LogCheckpoint;
use crate::compaction_plan::CompactionProgress;
use crate::epochs::LeaderEpochCache;
use crate::integrity::KnownCorruption;
use crate::segment::index::SegmentIndex;
use crate::segment::{INDEX_SUFFIX, LOG_SUFFIX, SegmentIndexState, file_name};
use crate::{LogId, TopicConfig, producer_store};

/// Kafka's active segment is copied if it has at most this size. For a larger active segment, the part below
/// the high watermark is hard-linked.
const ACTIVE_COPIED_MAX: u64 = if cfg!(test) { 16 << 10 } else { 1 << 20 };
/// How many bytes are written at once.
const WRITE_BYTES: usize = 512 << 10;

/// A transaction that has records in an imported partition, but no marker there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ImportedTransaction {
    pub producer_id: ProducerId,
    pub producer_epoch: ProducerEpoch,
    pub first_offset: Offset,
}

/// The result of importing one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ImportedLog {
    pub start: Offset,
    pub end: Offset,
    /// The last leader epoch in Kafka's log. The partition's next leader epoch must be higher.
    pub last_epoch: Option<LeaderEpoch>,
    pub open_transactions: Vec<ImportedTransaction>,
    /// The highest producer id with state in the partition.
    pub highest_producer_id: Option<ProducerId>,
    pub linked_bytes: u64,
    pub copied_bytes: u64,
    /// The size of the torn tail that an unclean shutdown has left. The import drops those bytes, as Kafka
    /// would.
    pub torn_bytes: u64,
}

/// Writes the files of the replica `id` into `dir`, without a sync.
pub(super) fn write(
    disk: &dyn Disk,
    source: &KafkaPartition,
    id: &LogId,
    dir: &Path,
    copies: bool,
    now: Timestamp,
) -> Result<(LogCheckpoint, ImportedLog), LogImportError> {
    let failed = LogImportError::io("write in", dir);
    let survey = log_scan::survey(disk, source, now)?;
    let start = survey.segments.first().map_or(survey.end, |first| first.outline.base).max(source.log_start);
    // The log ends no earlier than it starts. After a crash, Kafka's files can end before the log start
    // offset, if the records that the crash lost had already been deleted.
    let end = survey.end.max(start);
    let compaction = progress(&survey, source);

    let ReplicaImporter { mut outlines, has_active, linked, copied, .. } =
        write_segments(disk, source, dir, &survey, start, copies)?;
    if !has_active {
        create(disk, &dir.join(file_name(end, LOG_SUFFIX))).map_err(&failed)?;
        outlines.push(SegmentOutline::empty(end));
    }
    let active = &outlines[outlines.len() - 1];

    let KafkaLogScan { mut epochs, mut producers, .. } = survey;
    epochs.start_from(start);
    epochs.truncate(end);
    producers.replicated(source.high_watermark);
    producers.remove_aborted_before(start);

    let imported = ImportedLog {
        start,
        end,
        last_epoch: survey.last_epoch,
        open_transactions: producers
            .states()
            .filter_map(|(id, state)| {
                let producer_id = *id;
                let producer_epoch = state.epoch;
                Some(ImportedTransaction { producer_id, producer_epoch, first_offset: state.first_offset()? })
            })
            .collect(),
        highest_producer_id: producers.states().map(|(id, _)| *id).max(),
        linked_bytes: linked,
        copied_bytes: copied,
        torn_bytes: survey.torn_bytes,
    };

    let (producers, producer_snapshot) =
        producer_store::create(disk, dir, &mut producers).map_err(&failed)?;
    let times = outlines.iter().map(|outline| (outline.base, outline.first_timestamp, outline.max_timestamp));
    let record = LogCheckpoint {
        producers_from: None,
        acks_one_epoch: None,
        acks_one_end: None,
        topic: id.topic.as_str().to_owned(),
        topic_id: id.topic_id.to_string(),
        partition: id.partition,
        incarnation: id.incarnation,
        start,
        end,
        since: Lsn::default(),
        active: active.base,
        active_len: active.len,
        compaction,
        times: times.collect(),
        untimed: Some(Vec::new()),
        lengths: outlines.iter().map(|outline| outline.len).collect(),
        epochs: epochs.pairs().to_vec(),
        exact_epochs_from: Some(epochs.exact_from()),
        integrity: KnownCorruption::default(),
        producers,
        producer_snapshot,
    };
    Ok((record, imported))
}

/// Hard-links or copies into `dir` the segments that have records from offset `start` on. With `copies`, all
/// are copied.
fn write_segments<'a>(
    disk: &'a dyn Disk,
    source: &KafkaPartition,
    dir: &'a Path,
    survey: &'a KafkaLogScan,
    start: Offset,
    copies: bool,
) -> Result<ReplicaImporter<'a>, LogImportError> {
    let mut writer = ReplicaImporter {
        disk,
        dir,
        epochs: &survey.epochs,
        outlines: Vec::new(),
        has_active: false,
        linked: 0,
        copied: 0,
    };

    for (at, segment) in survey.segments.iter().enumerate() {
        if segment.outline.end > start.max(segment.outline.base) {
            let is_active = at + 1 == survey.segments.len();
            let linked = if copies { None } else { linked_part(segment, is_active, source) };
            writer.add(segment, linked, is_active)?;
        }
    }
    Ok(writer)
}

/// Estimates an import of a partition: the bytes that can be linked, and the bytes that must be copied.
/// Writes nothing.
///
/// # Errors
/// The errors that the import itself would meet while reading.
pub fn estimate(
    disk: &dyn Disk,
    source: &KafkaPartition,
    now: Timestamp,
) -> Result<(u64, u64), LogImportError> {
    let segments = log_scan::survey(disk, source, now)?.segments;
    let mut linked = 0;
    for (at, segment) in segments.iter().enumerate() {
        linked += linked_part(segment, at + 1 == segments.len(), source).map_or(0, |part| part.len);
    }
    Ok((linked, segments.iter().map(|segment| segment.outline.len).sum::<u64>() - linked))
}

/// The compaction progress of the imported log. Compaction continues where Kafka's cleaner has stopped, at
/// its first dirty offset, or starts over from offset 0 if that offset is beyond the active segment's base
/// offset.
fn progress(survey: &KafkaLogScan, source: &KafkaPartition) -> CompactionProgress {
    if !source.is_compacted {
        return CompactionProgress::default();
    }

    let first_dirty = source.first_dirty;
    let is_valid = survey.segments.last().is_some_and(|active| first_dirty <= active.outline.base);
    let first_dirty = if is_valid { first_dirty } else { Offset::ZERO };
    let cleaned = first_dirty.max(survey.gaps_before);
    let next_horizon = survey.next_horizon;
    CompactionProgress {
        first_dirty,
        next_horizon,
        cleaned_before: cleaned,
        removed_before: cleaned,
        ..CompactionProgress::default()
    }
}

/// The prefix of a segment that can be hard-linked. If Kafka starts again, it appends to its active segment,
/// and may truncate down to the high watermark, so later bytes are not safe to link.
fn linked_part(segment: &ScannedSegment, is_active: bool, source: &KafkaPartition) -> Option<SegmentOutline> {
    let mut outline = segment.outline.clone();
    let high_watermark = source.high_watermark;
    // Copy instead of hard-linking if the segment has gaps in its offsets, which must be filled, or is the
    // active segment and is either small or belongs to a compacted topic. A linked segment counts as closed,
    // so the cleaner would compact a linked active segment too early.
    if segment.has_gaps || (is_active && (source.is_compacted || outline.len <= ACTIVE_COPIED_MAX)) {
        return None;
    }

    // Link the whole segment if it lies below the high watermark. A high watermark of 0 means that Kafka
    // hasn't stored one yet, and closed segments are then linked too.
    if outline.end <= high_watermark || (high_watermark == Offset::ZERO && !is_active) {
        return Some(outline);
    }

    // The linked part ends at the last index entry that is not above the high watermark.
    let base = outline.base;
    outline.entries.retain(|entry| base.plus(entry.relative.into()) <= high_watermark);
    let last = outline.entries.pop().filter(|last| last.position > 0)?;
    let max_timestamp = Timestamp::new(last.max_before);
    Some(SegmentOutline {
        end: base.plus(last.relative.into()),
        len: last.position.into(),
        first_timestamp: if max_timestamp.raw() >= 0 { outline.first_timestamp } else { None },
        max_timestamp,
        ..outline
    })
}

fn create(disk: &dyn Disk, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
    disk.open(path, OpenMode { create: true, unshared: true, ..OpenMode::default() })
}

/// Links or copies one Kafka partition's segments into a replica's directory.
struct ReplicaImporter<'a> {
    disk: &'a dyn Disk,
    dir: &'a Path,
    epochs: &'a LeaderEpochCache,
    /// The offsets, lengths and timestamps of the segments that were linked or copied so far. Their index
    /// entries are already written, and dropped here.
    outlines: Vec<SegmentOutline>,
    /// Whether the last segment written so far is a copy of Kafka's active segment, and so can be the
    /// imported log's active segment.
    has_active: bool,
    linked: u64,
    copied: u64,
}

impl ReplicaImporter<'_> {
    /// Imports one segment: hard-links its prefix `linked`, if there is one and the file system can, and
    /// copies the rest.
    fn add(
        &mut self,
        segment: &ScannedSegment,
        linked: Option<SegmentOutline>,
        is_active: bool,
    ) -> Result<(), LogImportError> {
        let SegmentOutline { base, end, len, .. } = segment.outline;
        let path = self.dir.join(file_name(base, LOG_SUFFIX));
        let mut offset = base;
        let mut position = 0;

        // A hard link shares the whole file, including whatever Kafka appends later. So the checkpoint stores
        // the length of the prefix `linked`, and the log ignores the bytes beyond it. The segment's remaining
        // batches are copied into a new segment below.
        if let Some(linked) = linked
            && self.disk.hard_link(&segment.file.path, &path).is_ok()
        {
            offset = linked.end;
            position = linked.len;
            self.linked += linked.len;
            self.index(linked)?;
        }

        if offset < end {
            let copy = self.copy(&KafkaSegmentFile { len, ..segment.file.clone() }, position, offset..end)?;
            self.copied += copy.len;
            self.has_active = is_active;
            self.index(copy)?;
        }
        Ok(())
    }

    fn index(&mut self, mut outline: SegmentOutline) -> Result<(), LogImportError> {
        let path = self.dir.join(file_name(outline.base, INDEX_SUFFIX));
        let mut index = SegmentIndex::new(path.clone());
        for entry in std::mem::take(&mut outline.entries) {
            index.push(entry);
        }

        let written =
            if self.has_active { index.store(self.disk) } else { index.seal(self.disk, outline.len) };
        written.map_err(LogImportError::io("write", &path))?;
        self.outlines.push(outline);
        Ok(())
    }

    /// Writes a new segment for `offsets`, with the batches of `file` from `position` on.
    fn copy(
        &self,
        file: &KafkaSegmentFile,
        position: u64,
        offsets: Range<Offset>,
    ) -> Result<SegmentOutline, LogImportError> {
        let path = self.dir.join(file_name(offsets.start, LOG_SUFFIX));
        let failed = LogImportError::io("write", &path);
        let mut output = CopiedSegmentWriter {
            file: create(self.disk, &path).map_err(&failed)?,
            offsets: offsets.start..offsets.start,
            indexed: SegmentIndexState::new(PathBuf::new()),
            index_interval: TopicConfig::default().index_interval_bytes,
            written: 0,
            buffer: Vec::new(),
        };

        let mut reader = KafkaSegmentReader::open(self.disk, file, Some(offsets.end), false)?;
        reader.seek(position);
        reader.offset = offsets.start;
        while let Some(batch) = reader.next()? {
            output.fill_to(batch.header.base_offset, self.epochs).map_err(&failed)?;
            output.push(&batch).map_err(&failed)?;
        }

        output.fill_to(offsets.end, self.epochs).map_err(&failed)?;
        output.write().map_err(&failed)?;
        Ok(log_scan::outline_of(output.indexed, offsets, output.written))
    }
}

/// Writes and indexes one copied segment.
struct CopiedSegmentWriter {
    file: Arc<dyn DiskFile>,
    offsets: Range<Offset>,
    indexed: SegmentIndexState,
    index_interval: u64,
    written: u64,
    buffer: Vec<u8>,
}

impl CopiedSegmentWriter {
    /// Fills a gap in the offsets up to `offset` with placeholder batches, which have no records, one for
    /// each leader epoch in the gap.
    fn fill_to(&mut self, offset: Offset, epochs: &LeaderEpochCache) -> io::Result<()> {
        while self.offsets.end < offset {
            let from = self.offsets.end;
            let pairs = epochs.pairs();
            let next_epoch = pairs.get(pairs.partition_point(|(_, start)| *start <= from));
            let end = next_epoch.map_or(offset, |(_, start)| offset.min(*start));
            let count = i32::try_from(end.raw() - from.raw()).unwrap_or(i32::MAX);
            self.push(&Batch::placeholder(from, count - 1, epochs.of(from).unwrap_or(LeaderEpoch::NONE)))?;
        }
        Ok(())
    }

    fn push(&mut self, batch: &Batch) -> io::Result<()> {
        let position = self.written + self.buffer.len() as u64;
        log_scan::note(&mut self.indexed, self.offsets.start, position, batch, self.index_interval);
        self.buffer.extend_from_slice(&batch.header.encode());
        self.buffer.extend_from_slice(&batch.payload);
        self.offsets.end = batch.header.next_offset();
        if self.buffer.len() >= WRITE_BYTES { self.write() } else { Ok(()) }
    }

    fn write(&mut self) -> io::Result<()> {
        self.file.write_all_at(&[IoSlice::new(&self.buffer)], self.written)?;
        self.file.start_writeback(self.written, self.buffer.len() as u64);
        self.written += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }
}
