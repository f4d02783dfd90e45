//! One file system, and the faults of its device.
//!
//! As in a journalling file system, changes of names become durable in their order. The sync of a directory
//! commits all of them, and a power cut keeps the first few of the rest.

use std::collections::BTreeMap;
use std::time::Duration;

use rand::prelude::*;
use rand::rngs::SmallRng;
use rustix::io::{Errno, Result};

use super::inode::{Inode, PAGE, Page};

pub const SIZE: usize = 64 << 30;
/// Where all machines see one further disk.
pub const SHARED_MOUNT: &str = "/shared";

/// Unique among all disks of a run.
pub type InodeId = u64;
/// Absolute paths. The root is the empty one.
type Names = BTreeMap<String, InodeId>;
/// Paths that atomically get an inode, or lose theirs.
type Change = Vec<(String, Option<InodeId>)>;

#[derive(Clone, Copy, Default)]
pub struct DiskFaults {
    /// The bytes that another program has left to all files together.
    pub capacity: Option<usize>,
    /// Every change and sync fails.
    pub is_failed: bool,
    /// No sync ends.
    pub is_hung: bool,
    /// Added to each sync.
    pub delay: Duration,
}

#[derive(Clone, Default)]
pub struct Disk {
    pub faults: DiskFaults,
    pub is_mounted: bool,
    /// The pages that have become durable, until the oracle takes them.
    pub flushed: Vec<Page>,
    mount_point: String,
    root: InodeId,
    inodes: BTreeMap<InodeId, Inode>,
    names: Names,
    durable_names: Names,
    uncommitted: Vec<Change>,
}

fn apply(names: &mut Names, change: Change) {
    for (path, inode) in change {
        match inode {
            Some(inode) => names.insert(path, inode),
            None => names.remove(&path),
        };
    }
}

impl Disk {
    pub fn formatted(mount_point: &str, root: InodeId) -> Self {
        let mut disk =
            Self { is_mounted: true, mount_point: mount_point.to_owned(), root, ..Self::default() };
        disk.inodes.insert(root, Inode::new(true, Duration::ZERO));
        disk.change(vec![(mount_point.to_owned(), Some(root))]);
        disk.commit_names();
        disk
    }

    /// The device number, which is as unique as the root's inode.
    pub const fn device(&self) -> u64 {
        self.root
    }

    pub fn mount_point(&self) -> &str {
        &self.mount_point
    }

    /// Whether a path is the mount point, or below it.
    pub fn covers(&self, path: &str) -> bool {
        path.strip_prefix(&self.mount_point).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    }

    pub fn move_to(&mut self, mount_point: &str) {
        let previous = std::mem::replace(&mut self.mount_point, mount_point.to_owned());
        let moved = |path: &str| path.replacen(&previous, mount_point, 1);

        for names in [&mut self.names, &mut self.durable_names] {
            *names = names.iter().map(|(path, inode)| (moved(path), *inode)).collect();
        }
        for (path, _) in self.uncommitted.iter_mut().flatten() {
            *path = moved(path);
        }
    }

    pub fn find(&self, path: &str) -> Result<InodeId> {
        self.names.get(path).copied().ok_or(Errno::NOENT)
    }

    pub fn path_of(&self, inode: InodeId) -> Result<&str> {
        self.names
            .iter()
            .find(|(_, named)| **named == inode)
            .map(|(path, _)| path.as_str())
            .ok_or(Errno::NOENT)
    }

    pub fn has(&self, id: InodeId) -> bool {
        self.inodes.contains_key(&id)
    }

    pub fn inode(&mut self, id: InodeId) -> &mut Inode {
        self.inodes.get_mut(&id).unwrap()
    }

    /// All paths below a directory, at any depth.
    pub fn below(&self, directory: &str) -> Vec<(String, InodeId)> {
        let prefix = format!("{directory}/");
        let below = self.names.range(prefix.clone()..).take_while(|(path, _)| path.starts_with(&prefix));
        below.map(|(path, inode)| (path.clone(), *inode)).collect()
    }

    pub fn used(&self) -> usize {
        self.inodes.values().filter(|inode| inode.links + inode.opens > 0).map(Inode::allocated).sum()
    }

    pub fn free(&self) -> usize {
        self.faults.capacity.unwrap_or(SIZE).saturating_sub(self.used())
    }

    /// Fails unless the device works, and has so many free bytes.
    pub fn admit(&self, growth: usize) -> Result<()> {
        if self.faults.is_failed {
            return Err(Errno::IO);
        }
        if growth > 0 && self.faults.capacity.is_some() && growth.next_multiple_of(PAGE) > self.free() {
            return Err(Errno::NOSPC);
        }
        Ok(())
    }

    fn change(&mut self, change: Change) {
        for (path, inode) in &change {
            if let Ok(replaced) = self.find(path) {
                self.inode(replaced).links -= 1;
            }
            if let Some(inode) = inode {
                self.inode(*inode).links += 1;
            }
        }
        apply(&mut self.names, change.clone());
        self.uncommitted.push(change);
    }

    fn admit_name(&self, path: &str, growth: usize) -> Result<()> {
        if self.find(path).is_ok() {
            return Err(Errno::EXIST);
        }
        self.find(path.rsplit_once('/').unwrap().0)?;
        self.admit(growth)
    }

    pub fn create(&mut self, path: &str, id: InodeId, inode: Inode) -> Result<()> {
        self.admit_name(path, if inode.is_directory { PAGE } else { 0 })?;
        self.inodes.insert(id, inode);
        self.change(vec![(path.to_owned(), Some(id))]);
        Ok(())
    }

    pub fn link(&mut self, from: &str, to: &str) -> Result<()> {
        let inode = self.find(from)?;
        self.admit_name(to, 0)?;
        self.change(vec![(to.to_owned(), Some(inode))]);
        Ok(())
    }

    pub fn remove(&mut self, path: &str) -> Result<()> {
        if self.find(path)? == self.root {
            return Err(Errno::BUSY);
        }
        self.admit(0)?;
        if !self.below(path).is_empty() {
            return Err(Errno::NOTEMPTY);
        }
        self.change(vec![(path.to_owned(), None)]);
        Ok(())
    }

    pub fn rename(&mut self, from: &str, to: &str) -> Result<()> {
        let inode = self.find(from)?;
        self.find(to.rsplit_once('/').unwrap().0)?;
        self.admit(0)?;
        if self.find(to) == Ok(inode) {
            return Ok(());
        }
        if !self.below(to).is_empty() {
            return Err(Errno::NOTEMPTY);
        }

        let mut change = Change::new();
        for (path, inode) in self.below(from).into_iter().chain([(from.to_owned(), inode)]) {
            change.push((path.replacen(from, to, 1), Some(inode)));
            change.push((path, None));
        }
        self.change(change);
        Ok(())
    }

    fn commit_names(&mut self) {
        for change in self.uncommitted.drain(..) {
            apply(&mut self.durable_names, change);
        }
    }

    pub fn sync(&mut self, id: InodeId, bytes: std::ops::Range<usize>) -> Result<()> {
        let inode = self.inodes.get_mut(&id).unwrap();
        if self.faults.is_failed {
            inode.forget_dirty_pages();
            return Err(Errno::IO);
        }

        inode.sync(bytes, &mut self.flushed);
        if inode.is_directory {
            self.commit_names();
        }
        Ok(())
    }

    pub fn sync_everything(&mut self) -> Result<()> {
        let inodes: Vec<InodeId> = self.names.values().copied().collect();
        inodes.into_iter().try_for_each(|inode| self.sync(inode, 0..usize::MAX))
    }

    pub fn cut_power(&mut self, rng: &mut SmallRng) {
        self.uncommitted.truncate(rng.random_range(0..=self.uncommitted.len()));
        self.commit_names();
        self.names = self.durable_names.clone();

        for inode in self.inodes.values_mut() {
            inode.links = 0;
            inode.opens = 0;
        }
        for id in self.names.values() {
            self.inodes.get_mut(id).unwrap().links += 1;
        }
        self.inodes.retain(|_, inode| inode.links > 0);

        for inode in self.inodes.values_mut() {
            inode.cut_power(rng, &mut self.flushed);
        }
    }

    /// Replaces a directory's content by that on another disk. `renumber` gives each file its inode: the same
    /// as before for a snapshot of the device, and a new one for a copy of the files.
    pub fn restore(&mut self, directory: &str, from: &Self, mut renumber: impl FnMut(InodeId) -> InodeId) {
        self.change(self.below(directory).into_iter().map(|(path, _)| (path, None)).collect());

        let mut change = Change::new();
        for (path, id) in from.below(directory) {
            let mut inode = from.inodes[&id].clone();
            inode.links = 0;

            let id = renumber(id);
            self.inodes.insert(id, inode);
            change.push((path, Some(id)));
        }
        self.change(change);
        self.commit_names();
    }
}
