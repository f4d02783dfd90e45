//! A map that is bounded in memory, and evicts the least recently used values. Pure.

use std::collections::BTreeMap;

/// What the smallest value counts as.
const ENTRY_BYTES: usize = 1024;
/// A key's and a value's schema stay however large they are, or each record would parse them again.
const ENTRIES_MIN: usize = 2;

struct Entry<V> {
    value: V,
    bytes: usize,
    /// The value of `Cache::uses` at the entry's last use.
    used: u64,
}

pub struct Cache<K, V> {
    entries: BTreeMap<K, Entry<V>>,
    memory: fn(&V) -> usize,
    bytes: usize,
    bytes_max: usize,
    uses: u64,
}

impl<K: Ord, V: Clone> Cache<K, V> {
    pub const fn new(bytes_max: usize, memory: fn(&V) -> usize) -> Self {
        Self { entries: BTreeMap::new(), memory, bytes: 0, bytes_max, uses: 0 }
    }

    pub fn clear(&mut self) {
        *self = Self::new(self.bytes_max, self.memory);
    }

    pub fn get(&mut self, key: &K) -> Option<V> {
        let entry = self.entries.get_mut(key)?;
        self.uses += 1;
        entry.used = self.uses;
        Some(entry.value.clone())
    }

    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn insert(&mut self, key: K, value: V) {
        let bytes = ENTRY_BYTES + (self.memory)(&value);
        self.uses += 1;
        self.bytes += bytes;
        if let Some(replaced) = self.entries.insert(key, Entry { value, bytes, used: self.uses }) {
            self.bytes -= replaced.bytes;
        }
        self.evict();
    }

    /// Frees a quarter of a full cache, so that the entries are rarely sorted.
    fn evict(&mut self) {
        if self.bytes <= self.bytes_max {
            return;
        }

        let mut by_age: Vec<_> = self.entries.values().map(|entry| (entry.used, entry.bytes)).collect();
        by_age.sort_unstable();

        let mut evicted_up_to = 0;
        for &(used, bytes) in &by_age[..by_age.len().saturating_sub(ENTRIES_MIN)] {
            if self.bytes > self.bytes_max / 4 * 3 {
                evicted_up_to = used;
                self.bytes -= bytes;
            }
        }
        self.entries.retain(|_, entry| entry.used > evicted_up_to);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_bounded_and_what_is_in_use_stays() {
        let mut cache = Cache::new(100_000, |bytes: &usize| *bytes);
        for key in 0..1_000 {
            cache.insert(key % 700, key * 7_919 % 30_000);
            assert!(cache.get(&0).is_some() && cache.bytes <= 100_000);
            assert_eq!(
                cache.bytes,
                cache.entries.values().map(|entry| ENTRY_BYTES + entry.value).sum::<usize>()
            );
        }
    }
}
