//! One simulated file: its bytes in the cache and on the platter, and what a crash leaves of them.

use std::collections::BTreeSet;

use rand::RngExt;
use rand::rngs::SmallRng;

pub(super) const SECTOR: usize = 512;

#[derive(Clone, Debug, Default)]
pub(super) struct Inode {
    /// The content as processes see it.
    pub cache: Vec<u8>,
    /// The content that is certainly durable.
    pub platter: Vec<u8>,
    /// The sectors that the next sync writes.
    pub dirty: BTreeSet<usize>,
    /// Sectors of the platter that can't be read.
    pub bad: BTreeSet<usize>,
    /// The position from which reads fail for now, and how many more of them do.
    pub outage: (usize, u64),
    /// The bytes reserved for it, whatever its length.
    pub reserved: usize,
    /// The step at which a sync of the file system last lost its pages, and the error.
    pub failure: Option<(u64, std::io::ErrorKind)>,
}

impl Inode {
    /// Its share of the disk.
    pub(super) fn used(&self) -> usize {
        self.cache.len().max(self.reserved)
    }
}

/// The sectors that a range touches.
pub(super) fn sectors(position: usize, len: usize) -> std::ops::Range<usize> {
    position / SECTOR..(position + len).div_ceil(SECTOR)
}

impl Inode {
    /// How many of the `len` bytes at `position` precede a bad sector or an outage; `None` if the read fails.
    pub(super) fn readable(&mut self, position: usize, len: usize) -> Option<usize> {
        if len == 0 {
            return Some(0);
        }

        let mut end = position + len;
        if let Some(bad) = self.bad.range(sectors(position, len)).next() {
            end = bad * SECTOR;
        }

        let (from, failures) = &mut self.outage;
        if *failures > 0 {
            end = end.min(*from);
            if *from <= position {
                *failures -= 1;
            }
        }
        if end > position { Some(end - position) } else { None }
    }

    /// Writes into the cache, and marks the sectors dirty.
    pub(super) fn write(&mut self, position: usize, part: &[u8]) {
        write_into(&mut self.cache, position, part);
        for sector in sectors(position, part.len()) {
            self.dirty.insert(sector);
            self.bad.remove(&sector);
        }
    }

    /// Overwrites `buffer` from the platter, except for dirty sectors, which a direct read writes back first.
    pub(super) fn read_clean_sectors(&self, buffer: &mut [u8], position: usize) {
        for sector in sectors(position, buffer.len()).filter(|sector| !self.dirty.contains(sector)) {
            let start = (sector * SECTOR).max(position);
            let end = ((sector + 1) * SECTOR).min(position + buffer.len());
            if let Some(stored) = self.platter.get(start..end) {
                buffer[start - position..end - position].copy_from_slice(stored);
            }
        }
    }

    /// Writes the dirty sectors. Those that an earlier sync has lost stay lost.
    pub(super) fn sync(&mut self) {
        resize(&mut self.platter, self.cache.len());
        for sector in std::mem::take(&mut self.dirty) {
            let end = ((sector + 1) * SECTOR).min(self.cache.len());
            if let Some(bytes) = self.cache.get(sector * SECTOR..end) {
                self.platter[sector * SECTOR..end].copy_from_slice(bytes);
            }
        }
    }

    /// A failed sync: the dirty sectors will never be written. With `evicts`, they leave the cache too.
    pub(super) fn lose(&mut self, evicts: bool) {
        resize(&mut self.platter, self.cache.len());
        self.dirty.clear();
        if evicts {
            self.cache.copy_from_slice(&self.platter);
        }
    }

    /// The content after a crash: each dirty sector, and the length, is either the durable or the cached one.
    pub(super) fn survivors(&self, rng: &mut SmallRng) -> Vec<u8> {
        let len = if rng.random_bool(0.5) { self.cache.len() } else { self.platter.len() };
        let mut bytes = vec![0; len];
        let all_or_some = rng.random_range(0..3);
        for (index, sector) in bytes.chunks_mut(SECTOR).enumerate() {
            let from_cache = self.dirty.contains(&index)
                && match all_or_some {
                    0 => true,
                    1 => false,
                    _ => rng.random_bool(0.5),
                };
            let source = if from_cache { &self.cache } else { &self.platter };
            let rest = source.get(index * SECTOR..).unwrap_or_default();
            let available = rest.len().min(sector.len());
            sector[..available].copy_from_slice(&rest[..available]);
        }
        bytes
    }
}

/// Truncates, or extends with zeros. Unoptimised, `Vec::resize` makes several calls for each byte.
pub(super) fn resize(bytes: &mut Vec<u8>, len: usize) {
    bytes.truncate(len);
    bytes.append(&mut vec![0; len - bytes.len()]);
}

pub(super) fn write_into(bytes: &mut Vec<u8>, position: usize, part: &[u8]) {
    if bytes.len() < position + part.len() {
        resize(bytes, position + part.len());
    }
    bytes[position..position + part.len()].copy_from_slice(part);
}
