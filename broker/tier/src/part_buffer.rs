//! The memory in which a part is built and uploaded.
//!
//! A large part lies in reused, page-aligned memory, which is neither cleared first nor kept when uploads
//! end. The allocator would keep a freed block of this size for each of its arenas.

use std::ops::Deref;

use bytes::Bytes;
use loggos_storage::buffer::Buffer;

use crate::part::PART_BYTES;

/// A part of this size takes the memory of a full one.
pub const LARGE_PART_BYTES: usize = 1 << 20;
/// Room for what follows a part's batches, so that appending it rarely copies them.
const TRAILER_BYTES: usize = 64 << 10;
/// Pooled memory also has room for the largest copy of the producers' states. Untouched pages cost nothing.
const POOLED_BYTES: usize = PART_BYTES + (1 << 20) + TRAILER_BYTES;

/// A part's bytes so far.
pub struct PartBuffer(Memory);

enum Memory {
    Heap(Vec<u8>),
    Pooled { buffer: Buffer, len: usize },
}

impl PartBuffer {
    /// An empty buffer for about so many `bytes` of batches. It takes more if it must.
    pub fn for_batches(bytes: usize) -> Self {
        if bytes >= LARGE_PART_BYTES
            && let Ok(buffer) = Buffer::for_upload(POOLED_BYTES)
        {
            return Self(Memory::Pooled { buffer, len: 0 });
        }
        Self(Memory::Heap(Vec::with_capacity(bytes + TRAILER_BYTES)))
    }

    /// Adds so many `bytes` at the end, and returns them. They may hold an earlier part's records, so the
    /// caller must overwrite or truncate them.
    pub fn grow(&mut self, bytes: usize) -> &mut [u8] {
        let start = self.len();
        let end = start + bytes;
        if matches!(&self.0, Memory::Pooled { buffer, .. } if end > buffer.len()) {
            let mut heap = Vec::with_capacity(end + TRAILER_BYTES);
            heap.extend_from_slice(self);
            self.0 = Memory::Heap(heap);
        }

        match &mut self.0 {
            Memory::Heap(heap) => {
                heap.resize(end, 0);
                &mut heap[start..]
            }
            Memory::Pooled { buffer, len } => {
                *len = end;
                &mut buffer[start..end]
            }
        }
    }

    pub fn append(&mut self, bytes: &[u8]) {
        self.grow(bytes.len()).copy_from_slice(bytes);
    }

    /// Keeps at most the first `kept` bytes.
    pub fn truncate(&mut self, kept: usize) {
        match &mut self.0 {
            Memory::Heap(heap) => heap.truncate(kept),
            Memory::Pooled { len, .. } => *len = kept.min(*len),
        }
    }
}

impl Default for PartBuffer {
    fn default() -> Self {
        Vec::new().into()
    }
}

impl Deref for PartBuffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match &self.0 {
            Memory::Heap(heap) => heap,
            Memory::Pooled { buffer, len } => &buffer[..*len],
        }
    }
}

impl AsRef<[u8]> for PartBuffer {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl From<Vec<u8>> for PartBuffer {
    fn from(bytes: Vec<u8>) -> Self {
        Self(Memory::Heap(bytes))
    }
}

impl From<PartBuffer> for Bytes {
    fn from(buffer: PartBuffer) -> Self {
        Self::from_owner(buffer)
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn a_buffer_holds_what_a_vector_would_also_beyond_its_room_and_after_another_part() {
        for seed in 0..8 {
            let mut random = StdRng::seed_from_u64(seed);
            let mut buffer = PartBuffer::for_batches(if seed % 4 == 0 { 100 } else { PART_BYTES });
            let mut expected = Vec::new();

            for _ in 0..random.random_range(1..8) {
                let added = vec![random.random(); random.random_range(0..PART_BYTES / 2)];
                buffer.append(&added);
                expected.extend_from_slice(&added);

                let kept = (expected.len() + 100).saturating_sub(random.random_range(0..200));
                buffer.truncate(kept);
                expected.truncate(kept);
            }
            assert!(Bytes::from(buffer) == expected, "seed {seed}");
        }
    }
}
