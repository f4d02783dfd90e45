//! Reused, page-aligned memory for large requests, the journal's direct writes and uploads. The allocator
//! returns such blocks to the kernel, and faulting their pages in again costs more than filling them.

use std::io;
use std::ops::{Deref, DerefMut};

use memmap2::MmapMut;

use crate::pool::{BUFFERS, UPLOADS};
use crate::sizing::largest_window_bytes;

/// The pool keeps a window of requests, and this much for the journal.
const JOURNAL_BYTES: usize = 2 << 20;

/// Memory from the pool. It holds what its last user has left.
pub struct Buffer {
    /// `None` only while it is dropped.
    memory: Option<MmapMut>,
    len: usize,
    purpose: Purpose,
}

/// Uploads have a pool of their own, so that their large buffers displace none of a request.
#[derive(Clone, Copy)]
enum Purpose {
    Request,
    Upload,
}

impl Buffer {
    /// A buffer of `len` bytes. New pages become resident only as they are filled.
    pub fn new(len: usize) -> io::Result<Self> {
        let size = len.next_power_of_two();
        let memory = match BUFFERS.take(size) {
            Some(memory) => memory,
            None => MmapMut::map_anon(size)?,
        };
        Ok(Self { memory: Some(memory), len, purpose: Purpose::Request })
    }

    /// As [`Buffer::new`], for an upload. Only buffers of the same `len` replace each other, and the caller
    /// bounds their number.
    pub fn for_upload(len: usize) -> io::Result<Self> {
        let memory = match UPLOADS.take(len) {
            Some(memory) => memory,
            None => {
                let mut memory = MmapMut::map_anon(len)?;
                loggos_platform::file::prefer_huge_pages(&mut memory);
                memory
            }
        };
        Ok(Self { memory: Some(memory), len, purpose: Purpose::Upload })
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
        match self.purpose {
            Purpose::Request => BUFFERS.put(memory, largest_window_bytes() + JOURNAL_BYTES),
            // The pool never has more of these than were in use at once.
            Purpose::Upload => UPLOADS.put(memory, usize::MAX),
        }
    }
}
