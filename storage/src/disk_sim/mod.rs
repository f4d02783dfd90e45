//! An in-memory disk with fault injection, for tests (feature `sim`). A seed decides what survives a crash.
//!
//! The model is on the pessimistic side of what Linux file systems promise:
//!
//! - Unsynced bytes survive a crash sector by sector at random, in any order; so does the length.
//! - A name (new, renamed, removed) is durable once its directory was synced, and survives at random before.
//! - A direct write is durable when it returns, and torn at sector boundaries by an earlier crash.
//! - A failed sync leaves the pages clean and lost, as Linux does: no later sync writes them, even a
//!   successful one, and they may be evicted at once.
//! - An unreadable sector is an error until it is written again.

mod inode;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io::{self, IoSlice};
use std::os::fd::BorrowedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::disk::{DIRECT_ALIGNMENT, DirEntry, Disk, DiskFile, OpenMode};
use inode::{Inode, SECTOR, sectors, write_into};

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
    pub capacity: Option<u64>,
    /// One in this many writes finds no space, even an overwrite, as on copy-on-write file systems.
    pub full_write_in: Option<u32>,
    /// One in this many syncs finds no space for the earlier writes, which are lost.
    pub full_sync_in: Option<u32>,
}

/// The simulated disk; clones are the same disk.
#[derive(Clone, Debug)]
pub struct SimDisk {
    state: Arc<Mutex<State>>,
}

#[derive(Clone, Debug)]
struct State {
    rng: SmallRng,
    faults: Faults,
    steps: u64,
    crashed: bool,
    next_inode: u64,
    inodes: BTreeMap<u64, Inode>,
    /// Names as processes see them.
    names: BTreeMap<PathBuf, u64>,
    /// Names that are durable.
    durable_names: BTreeMap<PathBuf, u64>,
    dirs: std::collections::BTreeSet<PathBuf>,
    locks: std::collections::BTreeSet<PathBuf>,
}

impl SimDisk {
    pub fn new(seed: u64, faults: Faults) -> Self {
        let state = State {
            rng: SmallRng::seed_from_u64(seed),
            faults,
            steps: 0,
            crashed: false,
            next_inode: 0,
            inodes: BTreeMap::new(),
            names: BTreeMap::new(),
            durable_names: BTreeMap::new(),
            dirs: std::collections::BTreeSet::new(),
            locks: std::collections::BTreeSet::new(),
        };
        Self { state: Arc::new(Mutex::new(state)) }
    }

    /// How many steps were taken: a crash may be set at any of them.
    pub fn steps(&self) -> u64 {
        self.state.lock().steps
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
        let kept: Vec<u64> = names.values().copied().collect();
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
            fresh.inodes = inodes;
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
        (state.faults, state.crashed) = (Faults::default(), false);
        let State { inodes, names, durable_names, .. } = &mut state;
        inodes.retain(|number, _| names.values().chain(durable_names.values()).any(|named| named == number));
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
        let len = |number| state.inodes.get(number).map_or(0, |inode| inode.cache.len());
        state.names.iter().map(|(path, number)| (path.clone(), len(number))).collect()
    }

    /// Flips one bit of a file, on the platter and in memory: rot.
    pub fn rot(&self, path: &Path, position: usize) {
        self.flip(path, position, 0x10);
    }

    /// As [`SimDisk::rot`], for the bits of `mask`.
    pub fn flip(&self, path: &Path, position: usize, mask: u8) {
        let mut state = self.state.lock();
        if let Some(number) = state.names.get(path).copied()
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
        if let Some(number) = state.names.get(path).copied()
            && let Some(inode) = state.inodes.get_mut(&number)
        {
            inode.bad.insert(position / SECTOR);
        }
    }
}

impl State {
    /// Counts a step. Fails after the crash, and returns true if the crash interrupts this step.
    fn step(&mut self) -> io::Result<bool> {
        if self.crashed {
            return Err(io::Error::other("the machine has crashed"));
        }
        if self.faults.is_failed {
            return Err(io::Error::from_raw_os_error(libc::EIO));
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
        let number = match state.names.get(path) {
            Some(number) => *number,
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
        Ok(Arc::new(SimFile { disk: self.clone(), number, direct: mode.direct, path: path.to_owned() }))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        state.unless_crashed(())?;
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
            let len = state.inodes.get(number).map_or(0, |inode| inode.cache.len() as u64);
            DirEntry { name: name(file), is_dir: false, len, modified: 0 }
        });
        let dirs = state.dirs.iter().filter(|dir| dir.parent() == Some(path));
        let dirs = dirs.map(|dir| DirEntry { name: name(dir), is_dir: true, len: 0, modified: 0 });
        let mut found: Vec<DirEntry> = files.chain(dirs).collect();
        found.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(found)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        state.step()?;
        let moved: Vec<(PathBuf, u64)> = state
            .names
            .iter()
            .filter_map(|(path, number)| {
                let rest = path.strip_prefix(from).ok()?;
                let new = if rest.as_os_str().is_empty() { to.to_owned() } else { to.join(rest) };
                Some((new, *number))
            })
            .collect();
        state.names.retain(|path, _| path.strip_prefix(from).is_err());
        state.names.extend(moved);
        if state.dirs.remove(from) {
            state.dirs.insert(to.to_owned());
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

#[derive(Debug)]
struct SimFile {
    disk: SimDisk,
    number: u64,
    direct: bool,
    path: PathBuf,
}

impl SimFile {
    /// Writes the cache; only a sync promises that it is on the platter then.
    fn write_back(&self, is_sync: bool) -> io::Result<()> {
        let mut state = self.disk.state.lock();
        let state = &mut *state;
        let is_failed = state.faults.is_failed && !state.crashed;
        let crashes = !is_failed && state.step()?;
        let fails = is_failed || state.faults.fail_sync_at == Some(state.steps);
        let is_full = state.happens(state.faults.full_sync_in);
        let inode = state.inodes.get_mut(&self.number).ok_or(io::ErrorKind::NotFound)?;
        if crashes {
            inode.platter = inode.survivors(&mut state.rng);
            inode.dirty.clear();
            return state.unless_crashed(());
        }
        if fails {
            inode.lose(false);
            return Err(io::Error::other(format!("the disk failed under {}", self.path.display())));
        }
        if is_full && !inode.dirty.is_empty() {
            inode.lose(state.rng.random_bool(0.5));
            return Err(io::ErrorKind::StorageFull.into());
        }
        if is_sync {
            inode.sync();
        }
        Ok(())
    }

    fn with<T>(&self, work: impl FnOnce(&mut Inode) -> T) -> io::Result<T> {
        let mut state = self.disk.state.lock();
        state.unless_crashed(())?;
        let inode = state.inodes.get_mut(&self.number).ok_or(io::ErrorKind::NotFound)?;
        Ok(work(inode))
    }
}

impl DiskFile for SimFile {
    fn len(&self) -> io::Result<u64> {
        self.with(|inode| inode.cache.len() as u64)
    }

    fn read_at(&self, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        self.with(|inode| {
            let position = position as usize;
            let rest = inode.cache.get(position..).unwrap_or_default();
            let mut read = rest.len().min(buffer.len());
            if read > 0
                && let Some(bad) = inode.bad.range(sectors(position, read)).next()
            {
                // The bytes before the bad sector are returned.
                read = (bad * SECTOR).saturating_sub(position);
                if read == 0 {
                    return Err(io::Error::from_raw_os_error(libc::EIO));
                }
            }
            buffer[..read].copy_from_slice(&rest[..read]);
            Ok(read)
        })?
    }

    fn write_all_at(&self, parts: &[IoSlice<'_>], position: u64) -> io::Result<()> {
        let whole = parts.iter().map(|part| &**part).collect::<Vec<_>>().concat();
        let position = position as usize;
        let mut state = self.disk.state.lock();
        let state = &mut *state;
        let crashes = state.step()?;
        let used = state.used();
        let is_full = state.happens(state.faults.full_write_in);
        let inode = state.inodes.get_mut(&self.number).ok_or(io::ErrorKind::NotFound)?;
        if is_full && !crashes {
            let part = state.rng.random_range(0..whole.len().div_ceil(SECTOR).max(1)) * SECTOR;
            inode.write(position, &whole[..part]);
            if self.direct {
                inode.sync();
            }
            return Err(io::ErrorKind::StorageFull.into());
        }
        let growth = (position + whole.len()).saturating_sub(inode.used()) as u64;
        if growth > 0 && state.faults.capacity.is_some_and(|capacity| used + growth > capacity) {
            // A part of it may have fitted.
            let existing = inode.cache.len().saturating_sub(position).min(whole.len());
            let part = state.rng.random_range(0..=existing);
            inode.write(position, &whole[..part]);
            return Err(io::ErrorKind::StorageFull.into());
        }
        let others = std::mem::take(&mut inode.dirty);
        inode.write(position, &whole);
        if self.direct {
            assert!(
                position.is_multiple_of(SECTOR) && whole.len().is_multiple_of(SECTOR),
                "direct writes are aligned"
            );
            for (index, sector) in whole.chunks(SECTOR).enumerate() {
                if !crashes || state.rng.random_bool(0.5) {
                    write_into(&mut inode.platter, position + index * SECTOR, sector);
                }
            }
            // Nothing of it waits in a cache.
            inode.dirty.clear();
            if crashes {
                inode.cache = inode.platter.clone();
            }
        }
        inode.dirty.extend(others);
        state.unless_crashed(())
    }

    fn write_direct_at(&self, bytes: &[u8], position: u64) -> io::Result<()> {
        let sizes = [position as usize, bytes.len(), bytes.as_ptr().addr()];
        assert!(sizes.iter().all(|size| size.is_multiple_of(DIRECT_ALIGNMENT)), "direct writes are aligned");
        // The disk's own cache loses and reorders writes as the page cache does.
        self.write_all_at(&[IoSlice::new(bytes)], position)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let mut state = self.disk.state.lock();
        state.step()?;
        if let Some(inode) = state.inodes.get_mut(&self.number) {
            let before = inode.cache.len();
            inode.reserved = 0;
            inode.cache.resize(len as usize, 0);
            // A truncated range reads as zeros if the file grows again.
            inode.dirty.extend(sectors(before.min(len as usize), before.abs_diff(len as usize)));
        }
        state.unless_crashed(())
    }

    fn reserve(&self, position: u64, len: u64) -> io::Result<()> {
        let mut state = self.disk.state.lock();
        state.unless_crashed(())?;
        let (used, capacity) = (state.used(), state.faults.capacity);
        let inode = state.inodes.get_mut(&self.number).ok_or(io::ErrorKind::NotFound)?;
        let growth = (position + len).saturating_sub(inode.used() as u64);
        if growth > 0 && capacity.is_some_and(|capacity| used + growth > capacity) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        inode.reserved = inode.reserved.max((position + len) as usize);
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        self.write_back(true)
    }

    fn write_out(&self, _len: u64) -> io::Result<()> {
        self.write_back(false)
    }

    fn is_cached(&self, _position: u64, _len: u64) -> Option<bool> {
        Some(true)
    }

    fn descriptor(&self) -> Option<BorrowedFd<'_>> {
        None
    }
}
