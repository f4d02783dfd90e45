//! Reused memory for large requests. The allocator returns such blocks to the kernel, and faulting their
//! pages in again costs more than receiving the bytes.

use std::collections::VecDeque;
use std::io;

use memmap2::MmapMut;
use parking_lot::Mutex;

/// The most unused memory that is kept.
const FREE_BYTES_MAX: usize = 8 << 20;

/// The most recently used buffer is the last.
static FREE: Mutex<VecDeque<MmapMut>> = Mutex::new(VecDeque::new());

/// A frame being received. Only the filled part is readable, because the rest holds an earlier request.
pub(super) struct PooledFrame {
    /// `None` only while it is dropped.
    memory: Option<MmapMut>,
    filled: usize,
    len: usize,
}

impl PooledFrame {
    /// A buffer for `len` bytes. New pages become resident only as the peer fills them.
    pub(super) fn new(len: usize) -> io::Result<Self> {
        let size = len.next_power_of_two();
        let mut free = FREE.lock();
        let reused = free.iter().rposition(|memory| memory.len() == size).and_then(|at| free.remove(at));
        drop(free);
        Ok(Self { memory: Some(reused.map_or_else(|| MmapMut::map_anon(size), Ok)?), filled: 0, len })
    }

    /// Lets `read` fill more of the buffer, and returns its count of bytes.
    pub(super) fn fill(&mut self, read: impl FnOnce(&mut [u8]) -> io::Result<usize>) -> io::Result<usize> {
        let count = read(&mut self.memory.as_deref_mut().unwrap_or_default()[self.filled..self.len])?;
        self.filled += count;
        Ok(count)
    }

    pub(super) const fn is_complete(&self) -> bool {
        self.filled == self.len
    }
}

impl AsRef<[u8]> for PooledFrame {
    fn as_ref(&self) -> &[u8] {
        &self.memory.as_deref().unwrap_or_default()[..self.filled]
    }
}

impl Drop for PooledFrame {
    fn drop(&mut self) {
        let Some(memory) = self.memory.take().filter(|memory| memory.len() <= FREE_BYTES_MAX) else { return };
        // Declared first, so that they are unmapped after the lock is released.
        let mut evicted = Vec::new();
        let mut free = FREE.lock();
        free.push_back(memory);
        while free.iter().map(|memory| memory.len()).sum::<usize>() > FREE_BYTES_MAX {
            evicted.extend(free.pop_front());
        }
    }
}
