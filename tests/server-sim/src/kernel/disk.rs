//! One file system, and the faults of its device.

use std::collections::BTreeMap;
use std::time::Duration;

use rand::prelude::*;
use rand::rngs::SmallRng;
use rustix::io::{Errno, Result};

use super::entries::{Change, Entries, Entry};
use super::inode::{Inode, PAGE, Page};

/// Where all machines see one further disk.
pub const SHARED_MOUNT: &str = "/shared";

/// Unique among all disks of a run.
pub type InodeId = u64;
/// Absolute paths. The root is the empty one.
type Names = BTreeMap<String, InodeId>;

#[derive(Clone, Copy)]
pub struct Size {
    pub total: usize,
    /// The bytes that files of other programs take for good.
    pub foreign: usize,
}

impl Default for Size {
    fn default() -> Self {
        Self { total: 64 << 30, foreign: 0 }
    }
}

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

/// A file or a directory apart from its disk.
pub struct File {
    /// Its path below the directory from which it was taken, with a leading slash.
    pub path: String,
    pub id: InodeId,
    pub inode: Inode,
}

#[derive(Clone, Default)]
pub struct Disk {
    pub size: Size,
    pub faults: DiskFaults,
    pub is_mounted: bool,
    /// The pages that have become durable, until the oracle takes them.
    pub flushed: Vec<Page>,
    mount_point: String,
    root: InodeId,
    inodes: BTreeMap<InodeId, Inode>,
    names: Names,
    entries: Entries,
}

impl Disk {
    pub fn formatted(mount_point: &str, root: InodeId) -> Self {
        let mut disk =
            Self { is_mounted: true, mount_point: mount_point.to_owned(), root, ..Self::default() };
        disk.inodes.insert(root, Inode::new(true, Duration::ZERO));
        disk.set_name(mount_point, Some(root));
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
        self.names = self.names.iter().map(|(path, inode)| (moved(path), *inode)).collect();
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

    pub fn read(&self, id: InodeId, position: usize, len: usize) -> Result<Vec<u8>> {
        let inode = &self.inodes[&id];
        if inode.is_unreadable { Err(Errno::IO) } else { Ok(inode.read(position, len)) }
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
        self.faults.capacity.unwrap_or(self.size.total - self.size.foreign).saturating_sub(self.used())
    }

    /// Fails unless the device works, and has so many free bytes.
    pub fn admit(&self, growth: usize) -> Result<()> {
        if self.faults.is_failed {
            return Err(Errno::IO);
        }

        // No run fills a disk that it has to itself, and adding up the files is slow.
        let can_fill = self.faults.capacity.is_some() || self.size.foreign > 0;
        if growth > 0 && can_fill && growth.next_multiple_of(PAGE) > self.free() {
            return Err(Errno::NOSPC);
        }
        Ok(())
    }

    /// Changes what programs see at a path, and nothing durable.
    fn set_name(&mut self, path: &str, inode: Option<InodeId>) {
        if let Some(replaced) = self.names.remove(path) {
            self.inode(replaced).links -= 1;
        }
        if let Some(inode) = inode {
            self.names.insert(path.to_owned(), inode);
            self.inode(inode).links += 1;
        }
    }

    fn entry_at(&self, path: &str) -> Entry {
        let (directory, name) = path.rsplit_once('/').unwrap();
        (self.names[directory], name.to_owned())
    }

    /// Atomically gives paths an inode, or takes theirs. The first path loses what it had for good.
    fn change(&mut self, paths: &[(&str, Option<InodeId>)]) {
        let replaced = self.find(paths[0].0).ok();
        self.entries.push(Change {
            entries: paths.iter().map(|(path, inode)| (self.entry_at(path), *inode)).collect(),
            removed_directory: replaced.filter(|inode| self.inodes[inode].is_directory),
        });

        for (path, inode) in paths {
            self.set_name(path, *inode);
        }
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
        self.change(&[(path, Some(id))]);
        Ok(())
    }

    pub fn make_directory(&mut self, path: &str, id: InodeId) -> Result<()> {
        self.create(path, id, Inode::new(true, Duration::ZERO))
    }

    pub fn link(&mut self, from: &str, to: &str) -> Result<()> {
        let inode = self.find(from)?;
        self.admit_name(to, 0)?;
        self.change(&[(to, Some(inode))]);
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
        self.change(&[(path, None)]);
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

        self.change(&[(to, Some(inode)), (from, None)]);
        for (path, inode) in self.below(from) {
            self.set_name(&path.replacen(from, to, 1), Some(inode));
            self.set_name(&path, None);
        }
        Ok(())
    }

    fn commit_all_names(&mut self) {
        let below_root = self.below(&self.mount_point);
        self.entries = Entries::durable(below_root.iter().map(|(path, inode)| (self.entry_at(path), *inode)));
    }

    pub fn sync(&mut self, id: InodeId, bytes: std::ops::Range<usize>) -> Result<()> {
        let inode = self.inodes.get_mut(&id).unwrap();
        if self.faults.is_failed {
            inode.forget_dirty_pages();
            return Err(Errno::IO);
        }

        inode.sync(bytes, &mut self.flushed);
        if inode.is_directory {
            self.entries.commit_directory(id);
        }
        Ok(())
    }

    pub fn sync_everything(&mut self) -> Result<()> {
        let inodes: Vec<InodeId> = self.names.values().copied().collect();
        inodes.into_iter().try_for_each(|inode| self.sync(inode, 0..usize::MAX))?;
        self.commit_all_names();
        Ok(())
    }

    pub fn cut_power(&mut self, rng: &mut SmallRng) {
        self.entries.cut_power(rng.random_range(0..=self.entries.uncommitted_count()));
        self.names = self.entries.paths(&self.mount_point, self.root);
        self.commit_all_names();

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

    /// Copies all that is below a directory, as programs see it.
    pub fn files(&self, directory: &str) -> Vec<File> {
        let copy = |(path, id): (String, InodeId)| {
            let mut inode = self.inodes[&id].clone();
            inode.links = 0;
            inode.opens = 0;
            File { path: path[directory.len()..].to_owned(), id, inode }
        };
        self.below(directory).into_iter().map(copy).collect()
    }

    /// Replaces a directory's content, and makes all names on the disk durable.
    pub fn replace_files(&mut self, directory: &str, files: Vec<File>) {
        for (path, _) in self.below(directory) {
            self.set_name(&path, None);
        }

        for File { path, id, inode } in files {
            self.inodes.insert(id, inode);
            self.set_name(&format!("{directory}{path}"), Some(id));
        }
        self.commit_all_names();
    }

    /// Replaces a directory's content by that on another disk. `renumber` gives each file its inode: the same
    /// as before for a snapshot of the device, and a new one for a copy of the files.
    pub fn restore(&mut self, directory: &str, from: &Self, mut renumber: impl FnMut(InodeId) -> InodeId) {
        let mut files = from.files(directory);
        for file in &mut files {
            file.id = renumber(file.id);
        }
        self.replace_files(directory, files);
    }
}

mod system_tests {
    use super::*;

    /// The sets of paths that power cuts can leave.
    fn outcomes(disk: &Disk) -> Vec<String> {
        let after_power_cut = |seed| {
            let mut disk = disk.clone();
            disk.cut_power(&mut SmallRng::seed_from_u64(seed));
            disk.below("").into_iter().map(|(path, _)| path).collect::<Vec<_>>().join(" ")
        };
        (0..100).map(after_power_cut).collect::<std::collections::BTreeSet<_>>().into_iter().collect()
    }

    fn with_two_directories() -> Disk {
        let mut disk = Disk::formatted("", 1);
        disk.create("/a", 2, Inode::new(true, Duration::ZERO)).unwrap();
        disk.create("/b", 3, Inode::new(true, Duration::ZERO)).unwrap();
        disk
    }

    #[test]
    fn the_sync_of_a_directory_commits_only_its_own_names() {
        let mut disk = with_two_directories();
        disk.create("/a/file", 4, Inode::default()).unwrap();
        disk.sync(2, 0..0).unwrap();
        assert_eq!(outcomes(&disk), ["", "/a /a/file", "/a /a/file /b"]);

        disk.sync(1, 0..0).unwrap();
        disk.create("/b/file", 5, Inode::default()).unwrap();
        disk.sync(2, 0..0).unwrap();
        assert_eq!(outcomes(&disk), ["/a /a/file /b", "/a /a/file /b /b/file"]);
    }

    #[test]
    fn a_move_into_a_new_directory_loses_no_file() {
        let mut disk = with_two_directories();
        disk.create("/a/file", 4, Inode::default()).unwrap();
        disk.sync_everything().unwrap();

        disk.create("/b/new", 5, Inode::new(true, Duration::ZERO)).unwrap();
        disk.rename("/a/file", "/b/new/file").unwrap();
        disk.sync(2, 0..0).unwrap();
        assert_eq!(outcomes(&disk), ["/a /b /b/new /b/new/file"]);
    }

    #[test]
    fn a_file_that_moves_between_directories_has_one_name_after_any_power_cut() {
        let mut disk = with_two_directories();
        disk.sync_everything().unwrap();
        disk.create("/a/file", 4, Inode::default()).unwrap();
        disk.rename("/a/file", "/b/file").unwrap();

        let mut synced_target = disk.clone();
        synced_target.sync(3, 0..0).unwrap();
        assert_eq!(outcomes(&synced_target), ["/a /b /b/file"]);

        disk.remove("/a").unwrap();
        disk.sync(1, 0..0).unwrap();
        assert_eq!(outcomes(&disk), ["/b /b/file"]);
    }
}
