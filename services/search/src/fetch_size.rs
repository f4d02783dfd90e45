//! How many bytes a search fetches from a partition at a time. Pure.
//!
//! Three kinds of bytes are fetched in vain: those that the search can't keep, those beyond the offsets that
//! it wants, and the part of a batch with which a broker fills its response.

use loggos_protocol::batch::Batch;

const FETCH_BYTES_MAX: usize = 512 << 10;
const FETCH_BYTES_MIN: usize = 8 << 10;
/// A fetch has room for this many batches, so that a cut batch is a small part of it, or else for one only.
const BATCHES_MIN: usize = 3;
/// A broker responds to this limit with exactly one batch.
const ONE_BATCH: usize = 1;

#[derive(Debug)]
pub(super) struct FetchSize {
    /// A size that the cursor can keep.
    floor: usize,
    /// More than `floor` while few records match.
    target: usize,
    sample: Option<BatchSample>,
}

/// The sizes of the batches that were fetched last.
#[derive(Clone, Copy, Debug)]
struct BatchSample {
    bytes_per_offset: f64,
    bytes_per_batch: usize,
}

impl FetchSize {
    pub(super) fn new(bytes: usize) -> Self {
        let floor = bytes.clamp(FETCH_BYTES_MIN, FETCH_BYTES_MAX);
        Self { floor, target: floor, sample: None }
    }

    pub(super) fn grow(&mut self) {
        self.target = (self.target * 2).min(FETCH_BYTES_MAX);
    }

    pub(super) const fn shrink(&mut self) {
        self.target = self.floor;
    }

    /// Expects further batches to be like these, which are in the order of their offsets.
    pub(super) fn measure<'a>(&mut self, batches: impl ExactSizeIterator<Item = &'a Batch> + Clone) {
        let ends = batches.clone().next().zip(batches.clone().last());
        let count = batches.len();
        let bytes: usize = batches.map(Batch::len).sum();

        self.sample = ends.map(|(first, last)| {
            let offsets = last.header.next_offset().raw().saturating_sub(first.header.base_offset.raw());
            BatchSample {
                bytes_per_offset: bytes as f64 / offsets.max(1) as f64,
                bytes_per_batch: bytes / count,
            }
        });
    }

    /// The limit of a fetch that wants at most `offsets`.
    pub(super) fn bytes_for(&self, offsets: i64) -> usize {
        let Some(BatchSample { bytes_per_offset, bytes_per_batch }) = self.sample else { return self.target };

        // The first batch may begin before the fetch offset.
        let wanted = ((offsets as f64 * bytes_per_offset) as usize).saturating_add(bytes_per_batch);
        let bytes = wanted.min(self.target);
        if bytes < BATCHES_MIN * bytes_per_batch { ONE_BATCH } else { bytes }
    }

    /// How many offsets one fetch will probably cover; `None` if the last one had no batch.
    pub(super) fn offsets_per_fetch(&self) -> Option<i64> {
        let BatchSample { bytes_per_offset, bytes_per_batch } = self.sample?;
        if self.target < BATCHES_MIN * bytes_per_batch {
            return Some(1);
        }

        Some((((self.target - bytes_per_batch) as f64 / bytes_per_offset) as i64).max(1))
    }
}
