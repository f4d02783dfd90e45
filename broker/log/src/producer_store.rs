//! The files of a log's producer state: `<number>.producers`, a snapshot, and `<number>.aborted`, parts of
//! the aborted index.
//!
//! They are never changed. The checkpoint names a snapshot by number and checksum, and the snapshot names the
//! index files. A file is durable before the checkpoint that needs it, and is removed after a checkpoint that
//! does not. If one is lost, the state is rebuilt from the segments.

use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use loggos_protocol::ids::{Offset, ProducerId, Timestamp};
use loggos_storage::disk::{Disk, OpenMode};

use crate::producers::{self, AbortedTransaction, FileId, InlineProducer, Producers};
use crate::segment::{Segment, is_corruption};
use crate::{Log, LogError, Writer};

pub(super) const SNAPSHOT_SUFFIX: &str = ".producers";
pub(super) const ABORTED_SUFFIX: &str = ".aborted";

/// What a checkpoint records of a log's producers: their inline form, or a snapshot.
type Stored = (Vec<(ProducerId, InlineProducer)>, Option<FileId>);

/// A log's files as of the running checkpoint, or else the last one.
#[derive(Default)]
pub(super) struct ProducerFiles {
    last_number: u64,
    snapshot: Option<FileId>,
    /// The snapshot's content until it is durable.
    unwritten: Option<Bytes>,
    /// The index files that the snapshot names.
    aborted: Vec<FileId>,
    /// The start of the aborted index in the snapshot, and in the last completed checkpoint.
    aborted_start: Offset,
    pub durable_aborted_start: Offset,
}

impl ProducerFiles {
    pub(super) fn new(snapshot: Option<FileId>) -> Self {
        Self { last_number: snapshot.map_or(0, |file| file.number), snapshot, ..Self::default() }
    }

    fn next_id(&mut self, content: &[u8]) -> FileId {
        self.last_number += 1;
        FileId { number: self.last_number, crc: crc32fast::hash(content) }
    }

    pub(super) fn record(&mut self, producers: &mut Producers) -> Stored {
        let index = producers.aborted_index();
        (self.aborted, self.aborted_start) = (index.files.iter().map(|file| file.id).collect(), index.start);
        let inline = producers.to_inline();
        if inline.is_some() {
            (self.snapshot, self.unwritten) = (None, None);
        } else if let Some(content) = producers.take_snapshot() {
            self.snapshot = Some(self.next_id(&content));
            self.unwritten = Some(content.into());
        }
        (inline.unwrap_or_default(), self.snapshot)
    }

    /// Notes that other markers may come to lie at the offsets from `end` on.
    pub(super) fn truncate(&mut self, end: Offset) {
        self.aborted_start = self.aborted_start.min(end);
        self.durable_aborted_start = self.durable_aborted_start.min(end);
    }

    fn is_obsolete(&self, name: &str) -> bool {
        let number = |suffix| name.strip_suffix(suffix)?.parse::<u64>().ok();
        number(SNAPSHOT_SUFFIX).or_else(|| number(ABORTED_SUFFIX)).is_some_and(|number| {
            self.snapshot.is_none_or(|file| file.number != number)
                && self.aborted.binary_search_by_key(&number, |file| file.number).is_err()
        })
    }
}

impl Log {
    /// Before a checkpoint: replaces lost index files, and moves aborted transactions from memory to files.
    pub(super) fn maintain_aborted_index(&self, now: Timestamp) {
        if self.failure().is_none() && self.producers.lock().needs_rebuild() {
            // A failure closes the log and is logged.
            let _ = self.rebuild_producers(&mut self.writer.lock(), now);
        }
        self.producers.lock().remove_aborted_before(self.log_start());
        loop {
            let Some(entries) = self.producers.lock().aborted_to_spill().map(<[_]>::to_vec) else { return };
            let content = producers::encode_aborted(&entries);
            let id = self.producer_files.lock().next_id(&content);
            if let Err(error) = self.write_file(&file_name(id, ABORTED_SUFFIX), &content) {
                tracing::warn!(%error, log = %self.id(), "can't write the index of aborted transactions; keeping it in memory");
                return;
            }
            self.producers.lock().spilled(&entries, id);
        }
    }

    /// Makes the snapshot of the running checkpoint durable, with the names of its index files.
    pub(super) fn write_producer_snapshot(&self) -> io::Result<()> {
        let Some((id, content)) = self.unwritten_producer_snapshot() else { return Ok(()) };
        self.write_file(&file_name(id, SNAPSHOT_SUFFIX), &content)?;
        self.files.disk().sync_dir(&self.dir)?;
        self.producer_snapshot_synced();
        Ok(())
    }

    pub(super) fn unwritten_producer_snapshot(&self) -> Option<(FileId, Bytes)> {
        let files = self.producer_files.lock();
        files.snapshot.zip(files.unwritten.clone())
    }

    /// Writes that snapshot for a sync of the file system, after which it counts as synced.
    pub(super) fn write_producer_snapshot_unsynced(&self) -> io::Result<()> {
        let Some((id, content)) = self.unwritten_producer_snapshot() else { return Ok(()) };
        let mode = OpenMode { create: true, truncate: true, ..OpenMode::default() };
        let file = self.files.disk().open(&self.dir.join(file_name(id, SNAPSHOT_SUFFIX)), mode)?;
        file.write_all_at(&[IoSlice::new(&content)], 0)
    }

    pub(super) fn producer_snapshot_synced(&self) {
        self.producer_files.lock().unwritten = None;
    }

    /// After a checkpoint: removes the files that it does not need. A later one retries what fails.
    pub(super) fn release_producer_files(&self) {
        let mut files = self.producer_files.lock();
        files.durable_aborted_start = files.aborted_start;
        if files.last_number > 0 {
            let disk = self.files.disk();
            for entry in disk.list(&self.dir).iter().flatten().filter(|entry| files.is_obsolete(&entry.name))
            {
                let _ = disk.remove_file(&self.dir.join(&entry.name));
            }
        }
    }

    /// Reads a file of the aborted index. The next checkpoint replaces a lost one.
    pub(super) fn read_aborted_file(&self, id: FileId) -> Result<Vec<AbortedTransaction>, LogError> {
        let path = self.dir.join(file_name(id, ABORTED_SUFFIX));
        let content = read_file(self.files.disk().as_ref(), &path, id)?;
        content.as_deref().and_then(producers::decode_aborted).ok_or_else(|| {
            let mut producers = self.producers.lock();
            if producers.aborted_index().files.iter().any(|file| file.id == id) {
                producers.invalidate();
                self.commit.want_checkpoint();
            }
            LogError::io("read", &path, io::ErrorKind::InvalidData.into())
        })
    }

    /// Rebuilds the producer state from the segments. The log fails if the disk does.
    pub(super) fn rebuild_producers(&self, writer: &mut Writer, now: Timestamp) -> Result<(), LogError> {
        let segments = self.segments.read().clone();
        let mut corrupt = Vec::new();
        let rebuilt = rebuild(&segments, self.log_start(), now, &mut corrupt);
        self.replace_producers(rebuilt.inspect_err(|error| self.core.fail(error))?, self.log_start());
        let mut integrity = self.integrity.lock();
        integrity.is_producer_state_partial = !corrupt.is_empty();
        integrity.reported.extend(corrupt);
        drop(integrity);
        self.request_repair();
        writer.changes += 1;
        Ok(())
    }

    fn write_file(&self, name: &str, content: &[u8]) -> io::Result<()> {
        let (disk, path) = (self.files.disk(), self.dir.join(name));
        let file = disk.open(&path, OpenMode { create: true, truncate: true, ..OpenMode::default() })?;
        let written = file.write_all_at(&[IoSlice::new(content)], 0).and_then(|()| file.sync_data());
        if written.is_err() {
            let _ = disk.remove_file(&path);
        }
        written
    }
}

/// Writes the files of a new log, without a sync.
pub(super) fn create(disk: &dyn Disk, dir: &Path, producers: &mut Producers) -> io::Result<Stored> {
    let write = |name: String, content: &[u8]| {
        let file = disk.open(&dir.join(name), OpenMode { create: true, ..OpenMode::default() })?;
        file.write_all_at(&[IoSlice::new(content)], 0)
    };
    let mut files = ProducerFiles::default();
    while let Some(entries) = producers.aborted_to_spill().map(<[_]>::to_vec) {
        let content = producers::encode_aborted(&entries);
        let id = files.next_id(&content);
        write(file_name(id, ABORTED_SUFFIX), &content)?;
        producers.spilled(&entries, id);
    }
    let recorded = files.record(producers);
    if let Some((id, content)) = files.snapshot.zip(files.unwritten) {
        write(file_name(id, SNAPSHOT_SUFFIX), &content)?;
    }
    Ok(recorded)
}

/// Loads the snapshot that a checkpoint names. If it is lost, the result needs a rebuild.
pub(super) fn load(disk: &dyn Disk, dir: &Path, id: FileId) -> Result<Producers, LogError> {
    let content = read_file(disk, &dir.join(file_name(id, SNAPSHOT_SUFFIX)), id)?;
    Ok(content.as_deref().and_then(Producers::from_snapshot).unwrap_or_else(|| {
        let mut lost = Producers::default();
        lost.invalidate();
        lost
    }))
}

/// Builds producer state from the headers and markers in `segments`, from `start` on. The segments of which
/// it had to leave batches out are added to `corrupt`.
pub(super) fn rebuild(
    segments: &[Arc<Segment>],
    start: Offset,
    now: Timestamp,
    corrupt: &mut Vec<Offset>,
) -> Result<Producers, LogError> {
    if let Some(dir) = segments.first().and_then(|segment| segment.path().parent()) {
        tracing::warn!(dir = %dir.display(), "a file of producer state is lost, or a replicated marker was truncated; rebuilding the state from the segments");
    }
    let mut producers = Producers::default();
    for segment in segments {
        let (mut read, mut is_intact) = (Ok(()), segment.holes().is_empty());
        let end = segment.walk(0, segment.len(), &mut |located| {
            if located.header.next_offset() > start {
                // Only the checksum shows that a header's producer fields are intact.
                match segment.batch_at(&located) {
                    Ok(batch) => producers.appended(&batch, now),
                    Err(error) if is_corruption(&error) => is_intact = false,
                    Err(error) => read = Err(error),
                }
            }
            read.is_ok()
        });
        match read.and(end) {
            Ok(position) if position == segment.len() && is_intact => {}
            Err(error) if !is_corruption(&error) => return Err(LogError::io("read", segment.path(), error)),
            _ => corrupt.push(segment.base),
        }
    }
    Ok(producers)
}

fn file_name(id: FileId, suffix: &str) -> String {
    format!("{:020}{suffix}", id.number)
}

/// A file's content; `None` if it is missing or corrupt.
fn read_file(disk: &dyn Disk, path: &Path, id: FileId) -> Result<Option<Vec<u8>>, LogError> {
    let read = disk.open(path, OpenMode { read_only: true, ..OpenMode::default() }).and_then(|file| {
        let mut content = vec![0; file.len()? as usize];
        file.read_exact_at(&mut content, 0).map(|()| content)
    });
    match read {
        Ok(content) => Ok((crc32fast::hash(&content) == id.crc).then_some(content)),
        Err(error) if error.kind() == io::ErrorKind::NotFound || is_corruption(&error) => Ok(None),
        Err(error) => Err(LogError::io("read", path, error)),
    }
}
