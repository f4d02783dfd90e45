//! Stores a log's producer state in files: `<number>.producers` is a snapshot, and each `<number>.aborted` is
//! a part of the index of aborted transactions.
//!
//! The files are never changed. The checkpoint names a snapshot by number and checksum, and the snapshot
//! names the index files. A file is durable before the checkpoint that needs it, and is removed after a
//! checkpoint that no longer does. If a file is lost, the state is rebuilt from the segments.

use std::collections::BTreeSet;
use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use bytes::Bytes;
use loggos_protocol::batch::Batch;
use loggos_protocol::ids::{Offset, ProducerId, Timestamp};
use loggos_storage::disk::{Disk, OpenMode};
use loggos_sync::{Mutex, MutexGuard};
use memmap2::MmapMut;

use crate::files::file_names::{ABORTED_SUFFIX, SNAPSHOT_SUFFIX};
use crate::files::removal::remove_metadata;
use crate::flush::group_commit::GroupCommitter;
use crate::producers::{
    self, AbortedTransaction, InlineProducer, ProducerFileId, ProducerState, ProducerStateManager,
};
use crate::segment::{Segment, is_corruption};
use crate::{LogCore, LogError};

/// A log's producer state as a checkpoint records it: either inline, or as the id of a snapshot file.
pub(super) type StoredProducers = (Vec<(ProducerId, InlineProducer)>, Option<ProducerFileId>);

/// A producer snapshot of at least this size is kept in its own anonymous memory mapping, outside the heap,
/// until it is written to its file.
const MAPPED_BYTES_MIN: usize = 1 << 20;

/// Moves a large snapshot into memory that returns to the kernel when it is dropped. A checkpoint holds the
/// snapshots of all logs at once, and malloc would keep that much in the arena of each thread that has ever
/// run a checkpoint.
fn outside_heap(snapshot: Vec<u8>) -> Bytes {
    if snapshot.len() < MAPPED_BYTES_MIN {
        return snapshot.into();
    }

    let Ok(mut mapping) = MmapMut::map_anon(snapshot.len()) else { return snapshot.into() };
    mapping.copy_from_slice(&snapshot);
    Bytes::from_owner(mapping)
}

/// Which files hold a log's producer state (a snapshot, and the index of aborted transactions), according to
/// the checkpoint that is being written, or else the last checkpoint.
#[derive(Default)]
struct ProducerFiles {
    last_number: u64,
    snapshot: Option<ProducerFileId>,
    /// The snapshot's content until it is durable.
    unwritten: Option<Bytes>,
    /// The files of the index of aborted transactions that the producer snapshot refers to.
    aborted: Vec<ProducerFileId>,
    /// The offset before which the index of aborted transactions has no entries, as of the latest producer
    /// snapshot. `durable_aborted_start` is that offset as of the last completed checkpoint.
    aborted_start: Offset,
    durable_aborted_start: Offset,
}

impl ProducerFiles {
    fn new(snapshot: Option<ProducerFileId>) -> Self {
        Self { last_number: snapshot.map_or(0, |file| file.number), snapshot, ..Self::default() }
    }

    fn next_id(&mut self, content: &[u8]) -> ProducerFileId {
        self.last_number += 1;
        ProducerFileId { number: self.last_number, crc: crc32fast::hash(content) }
    }

    fn record(&mut self, producers: &mut ProducerStateManager) -> StoredProducers {
        let index = producers.aborted_index();
        self.aborted = index.files.iter().map(|file| file.id).collect();
        self.aborted_start = index.start;

        let inline = producers.to_inline();
        if inline.is_some() {
            self.snapshot = None;
            self.unwritten = None;
        } else if let Some(content) = producers.take_snapshot() {
            self.snapshot = Some(self.next_id(&content));
            self.unwritten = Some(outside_heap(content));
        }

        debug_assert_ne!(
            inline.is_some(),
            self.snapshot.is_some(),
            "the state is stored in exactly one form"
        );
        (inline.unwrap_or_default(), self.snapshot)
    }

    /// Handles a truncation to `end`, by lowering the start offsets of the index of aborted transactions to
    /// at most `end`. New abort markers may be appended from `end` on, and must not count as lying before the
    /// index's start.
    fn truncate(&mut self, end: Offset) {
        self.aborted_start = self.aborted_start.min(end);
        self.durable_aborted_start = self.durable_aborted_start.min(end);
    }

    fn is_obsolete(&self, name: &str) -> bool {
        debug_assert!(
            self.aborted.is_sorted_by_key(|file| file.number),
            "no needed file is taken for obsolete"
        );
        let number = |suffix| name.strip_suffix(suffix)?.parse::<u64>().ok();
        number(SNAPSHOT_SUFFIX).or_else(|| number(ABORTED_SUFFIX)).is_some_and(|number| {
            self.snapshot.is_none_or(|file| file.number != number)
                && self.aborted.binary_search_by_key(&number, |file| file.number).is_err()
        })
    }
}

/// A log's producer state and its files. The state has its own lock, apart from the writer's, so that readers
/// never wait for the disk.
pub struct ProducerStore {
    core: Arc<LogCore>,
    commit: Arc<GroupCommitter>,
    /// No other lock is taken while this lock is held.
    state: Mutex<ProducerStateManager>,
    /// `state` was built only from the batches from this offset on, or is complete if the value is 0. Changed
    /// under the writer's lock.
    from: AtomicI64,
    files: Mutex<ProducerFiles>,
}

impl ProducerStore {
    pub(super) fn new(core: &Arc<LogCore>, commit: &Arc<GroupCommitter>) -> Self {
        Self {
            core: Arc::clone(core),
            commit: Arc::clone(commit),
            state: Mutex::default(),
            from: AtomicI64::new(0),
            files: Mutex::default(),
        }
    }

    pub(super) fn restore(
        &self,
        producers: ProducerStateManager,
        from: Offset,
        snapshot: Option<ProducerFileId>,
    ) {
        self.replace(producers, from);
        *self.files.lock() = ProducerFiles::new(snapshot);
    }

    #[inline]
    pub(super) fn lock(&self) -> MutexGuard<'_, ProducerStateManager> {
        self.state.lock()
    }

    pub(super) fn record(&self) -> StoredProducers {
        self.files.lock().record(&mut self.lock())
    }

    pub(super) fn truncate(&self, end: Offset) {
        self.files.lock().truncate(end);
        self.lock().truncate(end);
    }

    pub(super) fn restart_at(&self, offset: Offset) {
        self.files.lock().truncate(offset);
        self.replace(ProducerStateManager::default(), offset);
    }

    /// Completes a producer state that was built without the log's earliest batches, by merging in `other`,
    /// which was built from the batches before `end`. Returns false if this state is already complete, or if
    /// `end` is below `producers_from`, so that a gap would remain.
    pub(super) fn inherit(&self, other: &ProducerStateManager, end: Offset) -> bool {
        let Some(from) = self.producers_from().filter(|from| *from <= end) else { return false };
        self.lock().inherit(other, from);
        self.from.store(0, Ordering::Release);
        true
    }

    #[inline]
    pub(super) fn appended(&self, batch: &Batch, now: Timestamp) {
        if !batch.header.has_producer() {
            return;
        }

        let mut producers = self.lock();
        let before = producers.count();
        producers.appended(batch, now);
        if producers.count() > before {
            self.commit.producer_growth.add();
        }
    }

    pub(super) fn replace(&self, producers: ProducerStateManager, from: Offset) {
        self.from.store(from.raw(), Ordering::Release);
        *self.lock() = producers;
    }

    /// The offset at which the producer state began, if the state lacks earlier batches: this replica never
    /// had those batches, or has rebuilt the state without them.
    #[inline]
    pub fn producers_from(&self) -> Option<Offset> {
        let from = Offset::new(self.from.load(Ordering::Acquire));
        (from > Offset::ZERO).then_some(from)
    }

    /// The encoded producer state of the batches before `end`, for upload to tiered storage. `None` if there
    /// is no such state.
    pub fn copy_producers_before(&self, end: Offset) -> Option<Vec<u8>> {
        self.lock().copy_before(end)
    }

    pub fn producer_states(&self) -> Vec<(ProducerId, ProducerState)> {
        self.lock().states().map(|(id, state)| (*id, state.clone())).collect()
    }

    /// Records that the transaction markers before `high_watermark` are on all in-sync replicas. See
    /// [`ProducerStateManager::replicated`].
    #[inline]
    pub fn replicated(&self, high_watermark: Offset) {
        self.lock().replicated(high_watermark);
    }

    /// See [`ProducerStateManager::last_stable_offset`]; never before the log start.
    #[inline]
    pub fn last_stable_offset(&self, high_watermark: Offset) -> Offset {
        self.lock().last_stable_offset(high_watermark).max(self.core.start())
    }

    /// The aborted transactions that overlap `range`, in the order of their markers.
    ///
    /// # Errors
    /// `Io` if a file of the index can't be read.
    pub fn aborted_transactions(&self, range: Range<Offset>) -> Result<Vec<AbortedTransaction>, LogError> {
        let producers = self.lock();
        let index = producers.aborted_index();
        let start = index.start;
        let files: Vec<_> = index.files_in(&range).collect();
        let recent = producers.aborted(range.clone());
        drop(producers);

        let mut found = Vec::new();
        for file in files {
            let entries = self.core.files.blocking(|| self.read_aborted_file(file))?.into_iter();
            found.extend(entries.filter(|entry| entry.last_offset >= start && entry.overlaps(&range)));
        }
        found.extend(recent);
        Ok(found)
    }

    /// The last offsets of each producer's last batch and last marker. A new replica can learn the producer
    /// state from those batches.
    pub fn last_batches(&self) -> BTreeSet<Offset> {
        let offsets = |state: &ProducerState| {
            [
                state.batches.back().map(|batch| batch.last_offset),
                state.last_marker.map(|marker| marker.offset),
            ]
        };
        self.lock().states().flat_map(|(_, state)| offsets(state)).flatten().collect()
    }

    /// The offset below which compaction may remove abort markers, because they have no entry in the index of
    /// aborted transactions, even after a crash. An entry without its marker would make consumers drop the
    /// producer's later transactions.
    pub fn abort_markers_removable_before(&self) -> Offset {
        self.files.lock().durable_aborted_start
    }

    /// Before a checkpoint: moves aborted transactions from memory to files.
    pub(super) fn maintain_aborted_index(&self) {
        self.lock().remove_aborted_before(self.core.start());
        loop {
            let Some(entries) = self.lock().aborted_to_spill().map(<[_]>::to_vec) else { return };
            let content = producers::encode_aborted(&entries);
            let id = self.files.lock().next_id(&content);
            if let Err(error) = self.write_file(&file_name(id, ABORTED_SUFFIX), &content) {
                tracing::warn!(%error, log = %self.core.id, "can't write the index of aborted transactions; keeping it in memory");
                return;
            }
            self.lock().spilled(&entries, id);
        }
    }

    /// Durably writes the producer snapshot that the checkpoint in progress refers to. Also syncs the log's
    /// directory, which makes the names of the snapshot and of the `.aborted` index files durable.
    pub(super) fn write_snapshot(&self) -> io::Result<()> {
        let Some((id, content)) = self.unwritten_snapshot() else { return Ok(()) };
        self.write_file(&file_name(id, SNAPSHOT_SUFFIX), &content)?;
        self.core.disk().sync_dir(&self.core.dir)?;
        self.snapshot_synced();
        Ok(())
    }

    pub(super) fn unwritten_snapshot(&self) -> Option<(ProducerFileId, Bytes)> {
        let files = self.files.lock();
        files.snapshot.zip(files.unwritten.clone())
    }

    /// Writes the producer snapshot that the checkpoint in progress refers to, without a sync. The caller
    /// then has to sync the whole file system.
    pub(super) fn write_snapshot_unsynced(&self) -> io::Result<()> {
        let Some((id, content)) = self.unwritten_snapshot() else { return Ok(()) };
        let mode = OpenMode { create: true, truncate: true, ..OpenMode::default() };
        let file = self.core.disk().open(&self.core.dir.join(file_name(id, SNAPSHOT_SUFFIX)), mode)?;
        file.write_all_at(&[IoSlice::new(&content)], 0)
    }

    pub(super) fn snapshot_synced(&self) {
        self.files.lock().unwritten = None;
    }

    /// Removes the producer files that the finished checkpoint doesn't need. If a removal fails, a later
    /// checkpoint retries it.
    ///
    /// This is safe because checkpoints run one at a time, and only checkpoints write these files. So `files`
    /// holds exactly what the durable checkpoint names.
    pub(super) fn release_files(&self) {
        let mut files = self.files.lock();
        files.durable_aborted_start = files.aborted_start;
        if files.last_number > 0 {
            let disk = self.core.disk();
            for entry in
                disk.list(&self.core.dir).iter().flatten().filter(|entry| files.is_obsolete(&entry.name))
            {
                let _ = remove_metadata(disk, &self.core.dir.join(&entry.name));
            }
        }
    }

    /// Reads a file of the index of aborted transactions. If the file is lost, the next checkpoint rebuilds
    /// the index.
    pub(super) fn read_aborted_file(&self, id: ProducerFileId) -> Result<Vec<AbortedTransaction>, LogError> {
        let path = self.core.dir.join(file_name(id, ABORTED_SUFFIX));
        let content = read_file(self.core.disk(), &path, id)?;
        if let Some(entries) = content.as_deref().and_then(producers::decode_aborted) {
            return Ok(entries);
        }

        let mut producers = self.lock();
        if producers.aborted_index().files.iter().any(|file| file.id == id) {
            producers.invalidate();
            self.commit.want_checkpoint();
        }
        Err(LogError::io("read", &path, io::ErrorKind::InvalidData.into()))
    }

    /// Writes the producer state's files to `dir`, the directory of this replica's copy in another log
    /// directory (Kafka's future log), and returns the snapshot's id.
    pub(super) fn copy_to(&self, disk: &dyn Disk, dir: &Path) -> Result<ProducerFileId, LogError> {
        let write = |id, suffix, content: &[u8]| {
            let path = dir.join(file_name(id, suffix));
            write_file(disk, &path, content).map_err(|error| LogError::io("write", &path, error))
        };

        let producers = self.lock().clone();
        let mut files = ProducerFiles::default();
        for file in &producers.aborted_index().files {
            write(file.id, ABORTED_SUFFIX, &producers::encode_aborted(&self.read_aborted_file(file.id)?))?;
            files.last_number = file.id.number;
        }

        let content = producers.into_snapshot();
        let snapshot = files.next_id(&content);
        write(snapshot, SNAPSHOT_SUFFIX, &content)?;
        Ok(snapshot)
    }

    fn write_file(&self, name: &str, content: &[u8]) -> io::Result<()> {
        write_file(self.core.disk(), &self.core.dir.join(name), content)
    }
}

fn write_file(disk: &dyn Disk, path: &Path, content: &[u8]) -> io::Result<()> {
    let file = disk.open(path, OpenMode { create: true, truncate: true, ..OpenMode::default() })?;
    let written = file.write_all_at(&[IoSlice::new(content)], 0).and_then(|()| file.sync_data());
    if written.is_err() {
        let _ = remove_metadata(disk, path);
    }
    written
}

/// Writes the producer snapshot and the index of aborted transactions for a new log in `dir`, without a sync.
/// Returns the producer state as the checkpoint records it.
pub(super) fn create(
    disk: &dyn Disk,
    dir: &Path,
    producers: &mut ProducerStateManager,
) -> io::Result<StoredProducers> {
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
    if let Some(id) = files.snapshot
        && let Some(content) = files.unwritten
    {
        write(file_name(id, SNAPSHOT_SUFFIX), &content)?;
    }
    Ok(recorded)
}

/// Loads the snapshot that a checkpoint names. If the file is lost, the returned state is marked as needing a
/// rebuild.
pub(super) fn load(
    disk: &dyn Disk,
    dir: &Path,
    id: ProducerFileId,
) -> Result<ProducerStateManager, LogError> {
    let content = read_file(disk, &dir.join(file_name(id, SNAPSHOT_SUFFIX)), id)?;
    Ok(content.as_deref().and_then(ProducerStateManager::from_snapshot).unwrap_or_else(|| {
        let mut lost = ProducerStateManager::default();
        lost.invalidate();
        lost
    }))
}

/// Builds producer state from the batch headers and markers in `segments`, from offset `start` on. The base
/// offset of each segment with unreadable batches is added to `corrupt`.
pub(super) fn rebuild(
    segments: &[Arc<Segment>],
    start: Offset,
    now: Timestamp,
    corrupt: &mut Vec<Offset>,
) -> Result<ProducerStateManager, LogError> {
    if let Some(dir) = segments.first().and_then(|segment| segment.path().parent()) {
        tracing::warn!(dir = %dir.display(), "a file of producer state is lost, or a replicated marker was truncated; rebuilding the state from the segments");
    }

    let mut producers = ProducerStateManager::default();
    for segment in segments {
        let mut read = Ok(());
        let mut is_intact = segment.holes().is_empty();
        let end = segment.walk(0, segment.len(), &mut |located| {
            if located.header.next_offset() > start {
                // Read the whole batch, although the header would do for most: only the batch's checksum
                // shows that the producer id, epoch and sequence in the header are intact.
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

fn file_name(id: ProducerFileId, suffix: &str) -> String {
    format!("{:020}{suffix}", id.number)
}

/// A file's content; `None` if it is missing or corrupt.
fn read_file(disk: &dyn Disk, path: &Path, id: ProducerFileId) -> Result<Option<Vec<u8>>, LogError> {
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
