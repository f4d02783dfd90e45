//! Decides what leaves the page cache behind the first consumer of a bulk load (docs/decisions/0043). Pure.

use std::ops::Range;

/// Ranges are multiples of the largest folio, since the kernel keeps one that a range covers in part.
const STEP_BYTES: u64 = 2 << 20;
/// What stays cached behind the consumer, because its socket may still hold those pages.
const KEPT_BYTES: u64 = 1 << 20;

/// The state of one segment.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum Eviction {
    /// All was written through the page cache, or before this start.
    #[default]
    Cached,
    /// The bytes from `from` on bypassed the cache, and one consumer has read forwards to `position`.
    Behind { from: u64, position: u64 },
    /// Some bytes were requested twice, so the cache is of use.
    Shared,
}

impl Eviction {
    pub(crate) fn on_direct_write(&mut self, from: u64) {
        if matches!(self, Self::Cached) {
            *self = Self::Behind { from, position: 0 };
        }
    }

    /// Notes a consumer's slice, and returns what to evict. `is_cold` says that the next one comes from the
    /// disk.
    pub(crate) fn on_read(&mut self, slice: Range<u64>, is_cold: bool) -> Option<Range<u64>> {
        let Self::Behind { from, position } = self else { return None };
        if slice.start < *position {
            *self = Self::Shared;
            return None;
        }
        // A consumer that skips has not read what lies before it.
        if slice.start > position.saturating_add(STEP_BYTES + 2 * (slice.end - slice.start)) {
            *from = slice.start.max(*from);
        }
        *position = slice.start;
        let end = slice.start.saturating_sub(KEPT_BYTES) / STEP_BYTES * STEP_BYTES;
        (is_cold && *from < end).then(|| std::mem::replace(from, end)..end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The ranges that are evicted when slices of 1 MiB are read at these positions, all in MiB.
    fn evicted(direct_from: Option<u64>, is_cold: bool, reads: &[u64]) -> Vec<(u64, u64)> {
        let mut eviction = Eviction::default();
        direct_from.into_iter().for_each(|from| eviction.on_direct_write(from << 20));
        let ranges = reads.iter().filter_map(|at| eviction.on_read(at << 20..(at + 1) << 20, is_cold));
        ranges.map(|range| (range.start >> 20, range.end >> 20)).collect()
    }

    #[test]
    fn only_what_one_consumer_has_read_from_the_disk_is_evicted() {
        let forwards = [0, 1, 2, 3, 3, 4, 5, 6, 7];
        assert_eq!(evicted(Some(0), true, &forwards), [(0, 2), (2, 4), (4, 6)]);
        assert_eq!(evicted(Some(3), true, &forwards), [(3, 4), (4, 6)]);
        assert_eq!(evicted(None, true, &forwards), []);
        assert_eq!(evicted(Some(0), false, &forwards), []);
        assert_eq!(evicted(Some(0), true, &[40, 41, 42, 43]), [(40, 42)]);
    }

    #[test]
    fn a_second_consumer_ends_it() {
        assert_eq!(evicted(Some(0), true, &[0, 1, 2, 3, 0, 4, 5, 6, 7]), [(0, 2)]);
    }
}
