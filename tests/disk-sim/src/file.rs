//! An open file of the simulated disk: reads, writes and syncs, and the faults that they meet.

use std::io::{self, IoSlice};
use std::os::fd::BorrowedFd;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};

use loggos_storage::disk::{DIRECT_ALIGNMENT, DiskFile, OpenMode};
use loggos_sync::{thread, unlocked};
use rand::RngExt;

use super::SimDisk;
use super::inode::{Inode, SECTOR, resize, sectors, write_into};

#[derive(Debug)]
pub(super) struct SimFile {
    pub disk: SimDisk,
    pub number: u64,
    pub mode: OpenMode,
    pub path: PathBuf,
    /// The step up to which the file's failures are reported, or came before it was opened.
    pub reported: AtomicU64,
}

impl SimFile {
    fn assert_writable(&self) {
        assert!(!self.mode.read_only, "{} is open for reading", self.path.display());
    }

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
        if let Some((step, kind)) = inode.failure
            && self.reported.fetch_max(step, Ordering::Relaxed) < step
        {
            return Err(kind.into());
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
        let position = position as usize;
        let read = self.with(|inode| {
            let len = inode.cache.len().saturating_sub(position).min(buffer.len());
            let read = inode.readable(position, len)?;
            let rest = inode.cache.get(position..).unwrap_or_default();
            buffer[..read].copy_from_slice(&rest[..read]);
            if self.mode.direct {
                inode.read_clean_sectors(&mut buffer[..read], position);
            }
            Some(read)
        })?;

        let Some(read) = read else {
            self.disk.state.lock().failed_reads += 1;
            return Err(rustix::io::Errno::IO.into());
        };
        Ok(read)
    }

    fn write_all_at(&self, parts: &[IoSlice<'_>], position: u64) -> io::Result<()> {
        self.assert_writable();
        let whole = parts.iter().map(|part| &**part).collect::<Vec<_>>().concat();
        let position = position as usize;
        let mut state = self.disk.state.lock();
        if let Some(longest) = state.faults.write_delay {
            let delay = longest.mul_f64(state.rng.random());
            unlocked(&mut state, || thread::sleep(delay));
        }
        let state = &mut *state;
        let crashes = state.step()?;
        let used = state.used();
        let is_full = state.happens(state.faults.full_write_in);
        let inode = state.inodes.get_mut(&self.number).ok_or(io::ErrorKind::NotFound)?;
        if is_full && !crashes {
            let part = state.rng.random_range(0..whole.len().div_ceil(SECTOR).max(1)) * SECTOR;
            inode.write(position, &whole[..part]);
            if self.mode.direct {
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
        if self.mode.direct {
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
        self.assert_writable();
        let mut state = self.disk.state.lock();
        state.step()?;
        if let Some(inode) = state.inodes.get_mut(&self.number) {
            let before = inode.cache.len();
            inode.reserved = 0;
            resize(&mut inode.cache, len as usize);
            // A truncated range reads as zeros if the file grows again.
            inode.dirty.extend(sectors(before.min(len as usize), before.abs_diff(len as usize)));
        }
        state.unless_crashed(())
    }

    fn reserve(&self, position: u64, len: u64) -> io::Result<()> {
        self.assert_writable();
        let mut state = self.disk.state.lock();
        state.unless_crashed(())?;
        let used = state.used();
        let capacity = state.faults.capacity;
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
