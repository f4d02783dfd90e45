//! The keys of the unfinished records, for a group that keeps each key's order (decision 0090).
//!
//! The index only mirrors the runs: `runs` adds each run to it, and removes each. So no change of a record's
//! state can forget to free its successor.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hasher};

use loggos_protocol::ids::Offset;

use crate::OFFSET_MAX;

/// Stands for a record's key. Two keys with one hash wait for each other, which only delays them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyHash([u8; 8]);

impl KeyHash {
    pub fn of(key: &[u8]) -> Self {
        let mut hasher = DefaultHasher::new();
        hasher.write(key);
        Self(hasher.finish().to_be_bytes())
    }
}

/// What is known of the key of a run's records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Key {
    /// Keys aren't stored, so a new leader and a redrive begin with this. A group without order stays at it.
    Unread,
    /// The key is null, or the log no longer has the record. It waits for no other.
    None,
    /// The run has one record.
    Hash(KeyHash),
}

/// What the index knows of a run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyedRun {
    pub key: Key,
    pub start: Offset,
    /// Whether a member may be working on it.
    pub may_be_locked: bool,
}

#[derive(Debug, Default)]
pub(crate) struct KeyIndex {
    /// Each key's unfinished offsets.
    unfinished: BTreeSet<(KeyHash, Offset)>,
    /// Those of them on which a member may be working.
    locked: BTreeSet<(KeyHash, Offset)>,
    /// The starts of the runs whose keys are unread.
    unread: BTreeSet<Offset>,
}

impl KeyIndex {
    pub fn add(&mut self, KeyedRun { key, start, may_be_locked }: KeyedRun) {
        match key {
            Key::Unread => _ = self.unread.insert(start),
            Key::None => {}
            Key::Hash(hash) => {
                self.unfinished.insert((hash, start));
                if may_be_locked {
                    self.locked.insert((hash, start));
                }
            }
        }
    }

    pub fn remove(&mut self, KeyedRun { key, start, .. }: KeyedRun) {
        match key {
            Key::Unread => _ = self.unread.remove(&start),
            Key::None => {}
            Key::Hash(hash) => {
                self.unfinished.remove(&(hash, start));
                self.locked.remove(&(hash, start));
            }
        }
    }

    /// The one record of this key that may be delivered: its first, unless any of them is locked.
    pub fn next_of(&self, key: Key) -> Option<Offset> {
        let Key::Hash(hash) = key else { return None };
        let of_key = (hash, Offset::ZERO)..=(hash, OFFSET_MAX);
        if self.locked.range(of_key.clone()).next().is_some() {
            return None;
        }
        self.unfinished.range(of_key).next().map(|(_, offset)| *offset)
    }

    /// Whether a run must wait for another record of its key.
    pub fn blocks(&self, KeyedRun { key, start, .. }: KeyedRun) -> bool {
        matches!(key, Key::Hash(_)) && self.next_of(key) != Some(start)
    }

    pub fn first_unread(&self) -> Option<Offset> {
        self.unread.first().copied()
    }

    /// The number of records with a key.
    pub fn len(&self) -> usize {
        self.unfinished.len()
    }
}
