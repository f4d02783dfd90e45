//! The names that a power cut leaves on a disk. Pure.
//!
//! The sync of a directory commits the changes of its own entries, and no others, as POSIX promises no more.
//! A power cut keeps the first few of the rest, as a journalling file system does.

use std::collections::{BTreeMap, BTreeSet};

use super::disk::InodeId;

/// A directory, and a name in it.
pub type Entry = (InodeId, String);

/// One call's effect on the names. It is committed whole or not at all.
#[derive(Clone, Default)]
pub struct Change {
    /// The entries that get an inode, or lose theirs.
    pub entries: Vec<(Entry, Option<InodeId>)>,
    /// The directory that it removes or replaces, and that earlier changes have emptied.
    pub removed_directory: Option<InodeId>,
}

/// What must be committed before the changes that a sync has taken so far.
#[derive(Default)]
struct Needs {
    /// The synced directory, and those whose removal is committed.
    changes_in: BTreeSet<InodeId>,
    changes_of: BTreeSet<Entry>,
    /// The directories that a file has moved to. No file system loses a file by committing its move.
    names_of: BTreeSet<InodeId>,
}

impl Needs {
    /// Returns whether an earlier change is needed, and adds its own needs if so.
    fn take(&mut self, change: &Change) -> bool {
        let names_target =
            change.entries.iter().any(|(_, inode)| inode.is_some_and(|id| self.names_of.contains(&id)));
        let is_touched =
            |(entry, _): &(Entry, _)| self.changes_in.contains(&entry.0) || self.changes_of.contains(entry);
        if !names_target && !change.entries.iter().any(is_touched) {
            return false;
        }

        let directories = BTreeSet::from_iter(change.entries.iter().map(|((directory, _), _)| *directory));
        if names_target || directories.len() > 1 {
            self.names_of.extend(directories);
        }
        self.changes_of.extend(change.entries.iter().map(|(entry, _)| entry.clone()));
        self.changes_in.extend(change.removed_directory);
        true
    }
}

#[derive(Clone, Default)]
pub struct Entries {
    durable: BTreeMap<Entry, InodeId>,
    uncommitted: Vec<Change>,
}

impl Entries {
    pub fn durable(entries: impl IntoIterator<Item = (Entry, InodeId)>) -> Self {
        Self { durable: entries.into_iter().collect(), uncommitted: Vec::new() }
    }

    pub fn push(&mut self, change: Change) {
        self.uncommitted.push(change);
    }

    pub const fn uncommitted_count(&self) -> usize {
        self.uncommitted.len()
    }

    /// Commits the changes in a directory, and the earlier ones without which those make no sense.
    pub fn commit_directory(&mut self, directory: InodeId) {
        let mut needs = Needs { changes_in: BTreeSet::from([directory]), ..Needs::default() };
        let mut committed = Vec::new();
        let mut others = Vec::new();

        for change in std::mem::take(&mut self.uncommitted).into_iter().rev() {
            if needs.take(&change) {
                committed.push(change);
            } else {
                others.push(change);
            }
        }

        others.reverse();
        self.uncommitted = others;
        for change in committed.into_iter().rev() {
            self.apply(change);
        }
    }

    /// Commits the first `kept` changes, and forgets the others.
    pub fn cut_power(&mut self, kept: usize) {
        for change in std::mem::take(&mut self.uncommitted).into_iter().take(kept) {
            self.apply(change);
        }
    }

    fn apply(&mut self, change: Change) {
        for (entry, inode) in change.entries {
            match inode {
                Some(inode) => self.durable.insert(entry, inode),
                None => self.durable.remove(&entry),
            };
        }
    }

    /// The durable paths from a root on. A file in a directory without a durable name is lost with it.
    pub fn paths(&self, mount_point: &str, root: InodeId) -> BTreeMap<String, InodeId> {
        let mut paths = BTreeMap::new();
        let mut found = vec![(mount_point.to_owned(), root)];

        while let Some((path, inode)) = found.pop() {
            for ((_, name), child) in self.durable.range((inode, String::new())..(inode + 1, String::new())) {
                found.push((format!("{path}/{name}"), *child));
            }
            paths.insert(path, inode);
        }
        paths
    }
}
