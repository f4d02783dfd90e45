//! A map that forgets all of its values when they get too large together. Pure.

use std::collections::BTreeMap;

/// The most bytes of schema text whose parsed forms are kept.
const BYTES_MAX: usize = 32 << 20;
/// What the smallest value counts as.
const ENTRY_BYTES: usize = 1024;

pub struct Cache<K, V> {
    values: BTreeMap<K, V>,
    bytes: usize,
}

impl<K, V> Default for Cache<K, V> {
    fn default() -> Self {
        Self { values: BTreeMap::new(), bytes: 0 }
    }
}

impl<K: Ord, V: Clone> Cache<K, V> {
    pub fn get(&self, key: &K) -> Option<V> {
        self.values.get(key).cloned()
    }

    pub fn insert(&mut self, key: K, value: V, bytes: usize) {
        if self.bytes + bytes > BYTES_MAX {
            *self = Self::default();
        }
        self.bytes += bytes + ENTRY_BYTES;
        self.values.insert(key, value);
    }
}
