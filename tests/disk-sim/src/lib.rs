//! An in-memory disk with fault injection, for tests. A seed decides what survives a crash.
//!
//! The model is on the pessimistic side of what Linux file systems promise:
//!
//! - Unsynced bytes survive a crash sector by sector at random, in any order; so does the length.
//! - A name (new, renamed, removed) is durable once its directory was synced, and survives at random before.
//! - A direct write is durable when it returns, and torn at sector boundaries by an earlier crash.
//! - A failed sync leaves the pages clean and lost, as Linux does: no later sync writes them, even a
//!   successful one, and they may be evicted at once.
//! - A failed sync of the file system loses the pages of some files. A file reports that too, but only
//!   through a descriptor that was open then.
//! - An unreadable sector is an error until it is written again.
//! - Reads can also fail for a while, cached or not, and then work again.

mod file;
mod file_system;
mod inode;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use loggos_storage::disk::{DirEntry, Disk, DiskFile, FileSystem, OpenMode};
use loggos_sync::Mutex;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use file::SimFile;
use inode::{Inode, SECTOR};

#[derive(Clone, Debug, Default)]
pub struct Faults {
    /// Crash at this step (each write, sync, rename and so on is one): it happens in part, and everything
    /// after it fails.
    pub crash_at: Option<u64>,
    /// Fail this step's sync with EIO; later ones succeed, and what the failed one covered is lost in a
    /// crash.
    pub fail_sync_at: Option<u64>,
    /// Every write and sync fails with EIO.
    pub is_failed: bool,
    /// Bytes that all files together may have; beyond it there is no space.
    /// With 0, not even released bytes come back, as when ext4 keeps them for root.
    pub capacity: Option<u64>,
    /// There is no space for a new directory, which takes a block on a real disk.
    pub refuses_directories: bool,
    /// One in this many writes finds no space, even an overwrite, as on copy-on-write file systems.
    pub full_write_in: Option<u32>,
    /// One in this many syncs finds no space for the earlier writes, which are lost.
    pub full_sync_in: Option<u32>,
    /// Each write first sleeps for a random part of this, so that the writes of threads overtake each other.
    pub write_delay: Option<Duration>,
}

/// The simulated disk; clones are the same disk.
#[derive(Clone, Debug)]
pub struct SimDisk {
    state: Arc<Mutex<Volume>>,
}

#[derive(Clone, Debug)]
struct Volume {
    rng: SmallRng,
    faults: Faults,
    steps: u64,
    failed_reads: u64,
    crashed: bool,
    has_syncfs: bool,
    next_inode: u64,
    inodes: BTreeMap<u64, Inode>,
    /// The inode of each hard link. A link has a number of its own, so that no number has two names.
    links: BTreeMap<u64, u64>,
    /// Names as processes see them.
    names: BTreeMap<PathBuf, u64>,
    /// Names that are durable.
    durable_names: BTreeMap<PathBuf, u64>,
    dirs: std::collections::BTreeSet<PathBuf>,
    locks: std::collections::BTreeSet<PathBuf>,
}

impl SimDisk {
    pub fn new(seed: u64, faults: Faults) -> Self {
        let state = Volume {
            rng: SmallRng::seed_from_u64(seed),
            faults,
            steps: 0,
            failed_reads: 0,
            crashed: false,
            has_syncfs: false,
            next_inode: 0,
            inodes: BTreeMap::new(),
            links: BTreeMap::new(),
            names: BTreeMap::new(),
            durable_names: BTreeMap::new(),
            dirs: std::collections::BTreeSet::new(),
            locks: std::collections::BTreeSet::new(),
        };
        Self { state: Arc::new(Mutex::new(state)) }
    }

    /// Offers [`Disk::file_system`], also after crashes.
    #[must_use]
    pub fn with_syncfs(self) -> Self {
        self.state.lock().has_syncfs = true;
        self
    }

    /// How many steps were taken: a crash may be set at any of them.
    pub fn steps(&self) -> u64 {
        self.state.lock().steps
    }

    /// The [capacity](Faults::capacity) at which no byte is free.
    pub fn used_bytes(&self) -> u64 {
        self.state.lock().allocated()
    }

    /// Frees the space that files have reserved beyond their ends, as a power cut may.
    pub fn drop_reservations(&self) {
        for inode in self.state.lock().inodes.values_mut() {
            inode.reserved = 0;
        }
    }

    /// Whether the crash has come.
    pub fn has_crashed(&self) -> bool {
        self.state.lock().crashed
    }

    pub fn set_faults(&self, faults: Faults) {
        self.state.lock().faults = faults;
    }

    /// The disk as the next start of the machine finds it. This one is of no use afterwards.
    pub fn after_crash(&self, seed: u64, faults: Faults) -> Self {
        let mut state = self.state.lock();
        state.crashed = true;
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut names = state.durable_names.clone();
        let changed: Vec<PathBuf> = state.names.keys().chain(state.durable_names.keys()).cloned().collect();
        for path in changed {
            if state.names.get(&path) != names.get(&path) && rng.random_bool(0.5) {
                match state.names.get(&path) {
                    // A rename moves one name: it is never under both, nor under none.
                    Some(inode) => {
                        let inode = *inode;
                        names.retain(|_, other| *other != inode);
                        names.insert(path, inode);
                    }
                    None => {
                        let moved =
                            names.get(&path).is_some_and(|inode| state.names.values().any(|n| n == inode));
                        if !moved {
                            names.remove(&path);
                        }
                    }
                }
            }
        }
        let kept: Vec<u64> = names.values().map(|number| state.inode_of(*number)).collect();
        let inodes = kept
            .into_iter()
            .map(|number| {
                let none = Inode::default();
                let inode @ Inode { bad, reserved, .. } = state.inodes.get(&number).unwrap_or(&none);
                let bytes = inode.survivors(&mut rng);
                (
                    number,
                    Inode {
                        cache: bytes.clone(),
                        platter: bytes,
                        bad: bad.clone(),
                        reserved: *reserved,
                        ..Inode::default()
                    },
                )
            })
            .collect();
        let next = Self::new(seed, faults);
        {
            let mut fresh = next.state.lock();
            fresh.next_inode = state.next_inode;
            fresh.has_syncfs = state.has_syncfs;
            fresh.inodes = inodes;
            fresh.links = state.links.clone();
            fresh.names = names.clone();
            fresh.durable_names = names;
            fresh.dirs = state.dirs.clone();
            let parents: Vec<PathBuf> =
                fresh.names.keys().flat_map(|path| path.ancestors().skip(1).map(Path::to_owned)).collect();
            fresh.dirs.extend(parents);
        }
        next
    }

    /// A second disk with the same content, cached and durable, and without faults or locks.
    pub fn copy(&self) -> Self {
        let mut state = self.state.lock().clone();
        state.locks.clear();
        state.faults = Faults::default();
        state.crashed = false;
        let named = state.names.values().chain(state.durable_names.values());
        let named: std::collections::BTreeSet<u64> = named.map(|number| state.inode_of(*number)).collect();
        state.inodes.retain(|number, _| named.contains(number));
        Self { state: Arc::new(Mutex::new(state)) }
    }

    /// The disk as the next process finds it after a kill, with the page cache. This one is of no use
    /// afterwards.
    pub fn after_kill(&self) -> Self {
        self.state.lock().crashed = true;
        self.copy()
    }

    /// Every file, with its length.
    pub fn files(&self) -> Vec<(PathBuf, usize)> {
        let state = self.state.lock();
        let len =
            |number: &u64| state.inodes.get(&state.inode_of(*number)).map_or(0, |inode| inode.cache.len());
        state.names.iter().map(|(path, number)| (path.clone(), len(number))).collect()
    }

    /// Flips one bit of a file, on the platter and in memory: rot.
    pub fn rot(&self, path: &Path, position: usize) {
        self.flip(path, position, 0x10);
    }

    /// As [`SimDisk::rot`], for the bits of `mask`.
    pub fn flip(&self, path: &Path, position: usize, mask: u8) {
        let mut state = self.state.lock();
        if let Some(number) = state.inode_at(path)
            && let Some(inode) = state.inodes.get_mut(&number)
        {
            for bytes in [&mut inode.cache, &mut inode.platter] {
                if let Some(byte) = bytes.get_mut(position) {
                    *byte ^= mask;
                }
            }
        }
    }
}

impl SimDisk {
    /// Makes the sector at `position` of a file unreadable.
    pub fn break_sector(&self, path: &Path, position: usize) {
        let mut state = self.state.lock();
        if let Some(number) = state.inode_at(path)
            && let Some(inode) = state.inodes.get_mut(&number)
        {
            inode.bad.insert(position / SECTOR);
        }
    }

    /// Fails the next `count` reads of a file from `position` on with EIO, and changes no byte. A `count` of
    /// 0 ends that, as does a crash.
    pub fn fail_reads(&self, path: &Path, position: usize, count: u64) {
        let mut state = self.state.lock();
        if let Some(number) = state.inode_at(path)
            && let Some(inode) = state.inodes.get_mut(&number)
        {
            inode.outage = (position, count);
        }
    }

    /// How many reads have met a bad sector, or [`SimDisk::fail_reads`].
    pub fn failed_reads(&self) -> u64 {
        self.state.lock().failed_reads
    }
}

impl Volume {
    fn inode_of(&self, number: u64) -> u64 {
        self.links.get(&number).copied().unwrap_or(number)
    }

    fn inode_at(&self, path: &Path) -> Option<u64> {
        self.names.get(path).map(|number| self.inode_of(*number))
    }

    fn has_two_names(&self, inode: u64) -> bool {
        !self.links.is_empty()
            && self.names.values().filter(|number| self.inode_of(**number) == inode).count() > 1
    }

    /// Counts a step. Fails after the crash, and returns true if the crash interrupts this step.
    fn step(&mut self) -> io::Result<bool> {
        if self.crashed {
            return Err(io::Error::other("the machine has crashed"));
        }
        if self.faults.is_failed {
            return Err(rustix::io::Errno::IO.into());
        }
        self.steps += 1;
        if self.faults.crash_at == Some(self.steps) {
            self.crashed = true;
        }
        Ok(self.crashed)
    }

    /// True once in `one_in` calls, at random.
    fn happens(&mut self, one_in: Option<u32>) -> bool {
        one_in.is_some_and(|one_in| self.rng.random_range(0..one_in) == 0)
    }

    fn unless_crashed<T>(&self, value: T) -> io::Result<T> {
        if self.crashed { Err(io::Error::other("the machine has crashed")) } else { Ok(value) }
    }

    /// The bytes in use, if they are limited.
    fn used(&self) -> u64 {
        if self.faults.capacity.is_none() {
            return 0;
        }
        self.allocated()
    }

    fn allocated(&self) -> u64 {
        self.names
            .values()
            .filter_map(|number| self.inodes.get(number))
            .map(|inode| inode.used() as u64)
            .sum()
    }
}

impl Disk for SimDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let mut state = self.state.lock();
        let number = match state.inode_at(path) {
            Some(number) if mode.unshared && state.has_two_names(number) => {
                return Err(io::ErrorKind::TooManyLinks.into());
            }
            Some(number) => number,
            None if mode.create
                && path.parent().is_none_or(|dir| dir == Path::new("/") || state.dirs.contains(dir)) =>
            {
                state.step()?;
                let number = state.next_inode;
                state.next_inode += 1;
                state.inodes.insert(number, Inode::default());
                state.names.insert(path.to_owned(), number);
                number
            }
            None => return Err(io::ErrorKind::NotFound.into()),
        };
        if mode.truncate
            && let Some(inode) = state.inodes.get_mut(&number)
        {
            inode.cache.clear();
            inode.dirty.clear();
        }
        state.unless_crashed(())?;
        let reported = state.steps.into();
        Ok(Arc::new(SimFile { disk: self.clone(), number, mode, path: path.to_owned(), reported }))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        state.unless_crashed(())?;
        if state.faults.refuses_directories && !state.dirs.contains(path) {
            return Err(io::ErrorKind::StorageFull.into());
        }

        for parent in path.ancestors() {
            state.dirs.insert(parent.to_owned());
        }
        Ok(())
    }

    fn list(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        let state = self.state.lock();
        state.unless_crashed(())?;
        if !state.dirs.contains(path) {
            return Err(io::ErrorKind::NotFound.into());
        }
        let name = |path: &Path| path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let below = state.names.range(path.to_owned()..).take_while(|(file, _)| file.starts_with(path));
        let files = below.filter(|(file, _)| file.parent() == Some(path)).map(|(file, number)| {
            let len = state.inodes.get(&state.inode_of(*number)).map_or(0, |inode| inode.cache.len() as u64);
            DirEntry { name: name(file), is_dir: false, len, modified: 0 }
        });
        let dirs = state.dirs.iter().filter(|dir| dir.parent() == Some(path));
        let dirs = dirs.map(|dir| DirEntry { name: name(dir), is_dir: true, len: 0, modified: 0 });
        let mut found: Vec<DirEntry> = files.chain(dirs).collect();
        found.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(found)
    }

    fn list_measuring(&self, path: &Path, measured: fn(&str) -> bool) -> io::Result<Vec<DirEntry>> {
        let mut entries = self.list(path)?;
        entries.iter_mut().filter(|entry| !measured(&entry.name)).for_each(|entry| entry.len = 0);
        Ok(entries)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        state.step()?;
        let moved: Vec<(PathBuf, u64)> = state
            .names
            .iter()
            .filter_map(|(path, number)| {
                let rest = path.strip_prefix(from).ok()?;
                let new = if rest.is_empty() { to.to_owned() } else { to.join(rest) };
                Some((new, *number))
            })
            .collect();
        state.names.retain(|path, _| path.strip_prefix(from).is_err());
        state.names.extend(moved);
        if state.dirs.contains(from) {
            let renamed = |dir: PathBuf| match dir.strip_prefix(from) {
                Ok(rest) => to.components().chain(rest.components()).collect(),
                Err(_) => dir.clone(),
            };
            state.dirs = std::mem::take(&mut state.dirs).into_iter().map(renamed).collect();
            // Renaming a directory moves its contents atomically.
            let below: Vec<_> =
                state.durable_names.keys().filter(|path| path.starts_with(from)).cloned().collect();
            for path in below {
                if let (Some(number), Ok(rest)) = (state.durable_names.remove(&path), path.strip_prefix(from))
                {
                    state.durable_names.insert(to.join(rest), number);
                }
            }
        }
        state.unless_crashed(())
    }

    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        state.step()?;
        if state.names.contains_key(to) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        let inode = state.inode_at(from).ok_or(io::ErrorKind::NotFound)?;
        let number = state.next_inode;
        state.next_inode += 1;
        state.links.insert(number, inode);
        state.names.insert(to.to_owned(), number);
        state.unless_crashed(())
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        state.step()?;
        state.names.remove(path).ok_or(io::ErrorKind::NotFound)?;
        state.unless_crashed(())
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        state.step()?;
        state.names.retain(|file, _| !file.starts_with(path));
        state.dirs.retain(|dir| !dir.starts_with(path));
        state.unless_crashed(())
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        if state.step()? {
            return state.unless_crashed(());
        }
        let here = |file: &Path| file.starts_with(path);
        let now: Vec<(PathBuf, u64)> = state
            .names
            .iter()
            .filter(|(file, _)| here(file))
            .map(|(file, number)| (file.clone(), *number))
            .collect();
        state
            .durable_names
            .retain(|file, number| !here(file) && !now.iter().any(|(_, other)| other == number));
        state.durable_names.extend(now);
        Ok(())
    }

    fn file_system(&self, _dir: &Path) -> Option<Box<dyn FileSystem>> {
        self.state.lock().has_syncfs.then(|| Box::new(file_system::SimFileSystem(self.clone())) as _)
    }

    fn available_bytes(&self, _path: &Path) -> Option<u64> {
        let state = self.state.lock();
        Some(state.faults.capacity.unwrap_or(u64::MAX).saturating_sub(state.used()))
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        let state = self.state.lock();
        state.unless_crashed(state.names.contains_key(path) || state.dirs.contains(path))
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Debug + Send + Sync>> {
        let mut state = self.state.lock();
        state.unless_crashed(())?;
        if !state.locks.insert(path.to_owned()) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        Ok(Box::new(SimLock { disk: self.clone(), path: path.to_owned() }))
    }

    fn real_path(&self, _path: &Path) -> Option<PathBuf> {
        None
    }
}

#[derive(Debug)]
struct SimLock {
    disk: SimDisk,
    path: PathBuf,
}

impl Drop for SimLock {
    fn drop(&mut self) {
        self.disk.state.lock().locks.remove(&self.path);
    }
}
