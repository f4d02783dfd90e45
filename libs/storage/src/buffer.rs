//! Reused, page-aligned memory for large requests and for the journal's direct writes. The allocator returns
//! such blocks to the kernel, and faulting their pages in again costs more than filling them.

use std::collections::VecDeque;
use std::io;
use std::ops::{Deref, DerefMut};

use loggos_sync::Mutex;
use memmap2::MmapMut;

/// The most unused memory that is kept.
const FREE_BYTES_MAX: usize = 10 << 20;

/// The most recently used memory is the last.
static FREE: Mutex<VecDeque<MmapMut>> = Mutex::new(VecDeque::new());

/// Memory from the pool. It holds what its last user has left.
pub struct Buffer {
    /// `None` only while it is dropped.
    memory: Option<MmapMut>,
    len: usize,
}

impl Buffer {
    /// A buffer of `len` bytes. New pages become resident only as they are filled.
    pub fn new(len: usize) -> io::Result<Self> {
        let size = len.next_power_of_two();
        let mut free = FREE.lock();
        let reused = free.iter().rposition(|memory| memory.len() == size).and_then(|at| free.remove(at));
        drop(free);

        let memory = match reused {
            Some(memory) => memory,
            None => MmapMut::map_anon(size)?,
        };
        Ok(Self { memory: Some(memory), len })
    }
}

impl Deref for Buffer {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        &self.memory.as_deref().unwrap_or_default()[..self.len]
    }
}

impl DerefMut for Buffer {
    #[inline]
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.memory.as_deref_mut().unwrap_or_default()[..self.len]
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        let Some(memory) = self.memory.take() else { return };
        if memory.len() > FREE_BYTES_MAX {
            return;
        }

        // Declared first, so that the evicted buffers are unmapped after the lock is released.
        let mut evicted = Vec::new();
        let mut free = FREE.lock();
        free.push_back(memory);
        while free.iter().map(|memory| memory.len()).sum::<usize>() > FREE_BYTES_MAX {
            evicted.extend(free.pop_front());
        }
    }
}
