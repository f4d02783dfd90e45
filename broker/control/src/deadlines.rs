//! A deadline queue with at most one time for each key. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

#[derive(Debug)]
pub struct Deadlines<K, T = Instant> {
    by_key: BTreeMap<K, T>,
    by_time: BTreeSet<(T, K)>,
}

impl<K, T> Default for Deadlines<K, T> {
    fn default() -> Self {
        Self { by_key: BTreeMap::new(), by_time: BTreeSet::new() }
    }
}

impl<K: Ord + Clone, T: Ord + Clone> Deadlines<K, T> {
    pub fn get(&self, key: &K) -> Option<T> {
        self.by_key.get(key).cloned()
    }

    /// Replaces a key's time, or removes the key.
    pub fn set(&mut self, key: &K, at: Option<T>) {
        if let Some((key, before)) = self.by_key.remove_entry(key) {
            self.by_time.remove(&(before, key));
        }
        if let Some(at) = at {
            self.by_key.insert(key.clone(), at.clone());
            self.by_time.insert((at, key.clone()));
        }
    }

    pub fn first(&self) -> Option<T> {
        self.by_time.first().map(|(at, _)| at.clone())
    }

    /// All keys, earliest first.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &(T, K)> {
        self.by_time.iter()
    }

    /// The keys whose time has come, earliest first.
    pub fn due(&self, now: T) -> impl Iterator<Item = &K> {
        self.iter().take_while(move |(at, _)| *at <= now).map(|(_, key)| key)
    }

    /// Removes and returns the keys whose time has come.
    pub fn take_due(&mut self, now: T) -> Vec<K> {
        let due = Vec::from_iter(self.due(now).cloned());
        for key in &due {
            self.set(key, None);
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_key_is_due_once_at_its_latest_time(
            steps in prop::collection::vec((0..6, prop::option::of(0..20), 0..12), 0..60)
        ) {
            let (mut deadlines, mut model) = (Deadlines::default(), Vec::new());
            for (key, at, now) in steps {
                deadlines.set(&key, at);
                model.retain(|(_, other)| *other != key);
                model.extend(at.map(|at| (at, key)));
                model.sort_unstable();
                let due = model.extract_if(.., |(at, _)| *at <= now).map(|(_, key)| key);
                prop_assert_eq!(deadlines.take_due(now), Vec::from_iter(due));
                prop_assert_eq!(deadlines.first(), model.first().map(|(at, _)| *at));
            }
        }
    }
}
