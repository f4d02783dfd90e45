//! The bounded memory in which files join their small appends into one write (write-path.md). Pure.

use std::sync::Arc;

use loggos_sync::Mutex;

/// Chunks are small, so that many files can share a pool, and a busy file takes several.
const CHUNK_BYTES: usize = 8 << 10;

/// Chunks of equal size, which are allocated at their first use and then reused.
#[derive(Debug)]
pub struct ChunkPool {
    chunks_max: usize,
    state: Mutex<PoolState>,
}

#[derive(Debug, Default)]
struct PoolState {
    /// The most recently used chunk is the last, because the processor's cache may still have it.
    unused: Vec<Vec<u8>>,
    in_use: usize,
}

/// A piece of a pool's memory, which returns to the pool when it is dropped.
#[derive(Debug)]
pub(crate) struct Chunk {
    bytes: Vec<u8>,
    pool: Arc<ChunkPool>,
}

impl ChunkPool {
    pub fn new(bytes: usize) -> Arc<Self> {
        Arc::new(Self { chunks_max: bytes / CHUNK_BYTES, state: Mutex::default() })
    }

    /// Enough empty chunks for `bytes`; `None` if the pool has too few left.
    pub(crate) fn take(self: &Arc<Self>, bytes: usize) -> Option<Vec<Chunk>> {
        let count = bytes.div_ceil(CHUNK_BYTES);
        let mut state = self.state.lock();
        if state.in_use + count > self.chunks_max {
            return None;
        }
        state.in_use += count;

        let next = |_| {
            let bytes = state.unused.pop().unwrap_or_else(|| Vec::with_capacity(CHUNK_BYTES));
            Chunk { bytes, pool: Arc::clone(self) }
        };
        Some((0..count).map(next).collect())
    }

    /// Whether the pool holds any memory, in use or not.
    pub fn has_memory(&self) -> bool {
        let state = self.state.lock();
        state.in_use > 0 || !state.unused.is_empty()
    }

    /// Frees the chunks that are not in use.
    pub fn shrink(&self) {
        self.state.lock().unused = Vec::new();
    }
}

impl Chunk {
    pub(crate) const fn room(&self) -> usize {
        CHUNK_BYTES - self.bytes.len()
    }

    /// Copies as much of `bytes` as fits, and returns the rest.
    #[inline]
    pub(crate) fn fill<'a>(&mut self, bytes: &'a [u8]) -> &'a [u8] {
        let (fitting, rest) = bytes.split_at(bytes.len().min(self.room()));
        self.bytes.extend_from_slice(fitting);
        rest
    }
}

impl AsRef<[u8]> for Chunk {
    #[inline]
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Chunk {
    fn drop(&mut self) {
        let mut bytes = std::mem::take(&mut self.bytes);
        bytes.clear();

        let mut state = self.pool.state.lock();
        state.in_use -= 1;
        state.unused.push(bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pool_lends_no_more_than_its_size_and_gets_all_back_empty() {
        let pool = ChunkPool::new(3 * CHUNK_BYTES);
        let mut first = pool.take(CHUNK_BYTES + 1).expect("two chunks");
        assert_eq!(first[0].fill(&[7; CHUNK_BYTES + 1]), [7]);
        assert!(pool.take(CHUNK_BYTES + 1).is_none());

        drop(first);
        let all = pool.take(3 * CHUNK_BYTES).expect("three chunks");
        assert!(all.iter().all(|chunk| chunk.room() == CHUNK_BYTES));

        drop(all);
        assert!(pool.has_memory());
        pool.shrink();
        assert!(!pool.has_memory());
    }
}
