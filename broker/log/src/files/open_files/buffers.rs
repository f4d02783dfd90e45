//! Joins a busy segment's small appends in memory, so that one write takes many batches (write-path.md).
//!
//! A buffered batch is acknowledged like any other: when the journal has it, or after a sync of its segment.
//! Every sync writes the buffer first, and the journal discards its copy of a batch only after such a sync.
//! So a killed process loses no more than a power cut does, and the next start restores the batch in the same
//! way.

use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use loggos_storage::chunk_pool::ChunkPool;
use loggos_storage::write_behind::WriteBehind;
use loggos_sync::Mutex;

use super::{OpenFiles, SegmentFile};
use crate::LogError;

/// The write buffers of a log directory.
pub(super) struct WriteBuffers {
    pool: Arc<ChunkPool>,
    /// The segment files that may currently have a write buffer. Each file is listed at most once.
    holders: Mutex<Vec<Weak<SegmentFile>>>,
}

impl WriteBuffers {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { pool: ChunkPool::new(bytes_max), holders: Mutex::default() }
    }
}

impl OpenFiles {
    pub(crate) fn has_buffers(&self) -> bool {
        self.buffers.pool.has_memory()
    }

    /// Writes all buffers to their files, which frees their memory for the segments that are busy next.
    /// Returns the errors, which the files remember too.
    pub(crate) fn release_buffers(&self) -> Vec<LogError> {
        let holders = std::mem::take(&mut *self.buffers.holders.lock());
        if holders.is_empty() {
            self.buffers.pool.shrink();
        }

        let mut errors = Vec::new();
        for file in holders.iter().filter_map(Weak::upgrade) {
            // Clear the flag before the write, so that a concurrent append that takes a new buffer adds the
            // file to `holders` again.
            file.is_buffer_listed.store(false, Ordering::Relaxed);
            if let Err(error) = file.write_buffer_before(u64::MAX) {
                errors.push(LogError::io("append to", file.path(), error));
            }
        }
        errors
    }
}

impl SegmentFile {
    /// Copies an append, given as consecutive `parts`, into the write buffer of the open `file`. A full
    /// buffer is first written to the file. Returns false if no buffer can take the append, so that the
    /// caller has to write it directly.
    #[inline(always)]
    pub(crate) fn buffer(self: &Arc<Self>, file: &WriteBehind, parts: &[&[u8]]) -> io::Result<bool> {
        let WriteBuffers { pool, holders } = &self.files.buffers;
        let mut is_buffered = file.try_buffer(parts, self.len(), pool);
        if !is_buffered && file.has_queued() {
            self.drain()?;
            is_buffered = file.try_buffer(parts, self.len(), pool);
        }

        if is_buffered && !self.is_buffer_listed.load(Ordering::Relaxed) {
            self.is_buffer_listed.store(true, Ordering::Relaxed);
            holders.lock().push(Arc::downgrade(self));
        }
        Ok(is_buffered)
    }

    /// Writes this file's write buffer to the page cache, if the buffer has bytes from before the file
    /// position `end`. May be called from an async network thread.
    pub(crate) fn write_buffer_before(&self, end: u64) -> io::Result<()> {
        if !self.if_open().is_some_and(|file| file.is_buffered_before(end)) {
            return Ok(());
        }

        if self.files.isolation.is_enabled() { self.blocking(|| self.drain()) } else { self.drain() }
    }
}
