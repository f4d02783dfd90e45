//! [`Disk`] on the operating system's files. Linux-specific calls go through rustix's safe wrappers.

use std::fmt::Debug;
use std::fs::{self, File, OpenOptions};
use std::io::{self, IoSlice};
use std::num::NonZeroU64;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::UNIX_EPOCH;

use rustix::fs::{Advice, AtFlags, CWD, FallocateFlags, FlockOperation, IFlags, OFlags};
use rustix::io::ReadWriteFlags;

use super::{DirEntry, Disk, DiskFile, FileSystem, OpenMode};
use crate::{contention, writeback};

/// `pwritev` takes at most this many parts at once (`IOV_MAX` of Linux).
const PARTS_LIMIT: usize = 1024;

/// The flags of [`OpenMode::direct`]. They come from `libc` because rustix's `DSYNC` is `O_SYNC`, with which
/// a write also waits for the file system to commit the file's modification time.
pub const DURABLE_DIRECT_FLAGS: i32 = libc::O_DIRECT | libc::O_DSYNC;

/// From this size on, a reservation is compared with the free space before it is tried.
const LARGE_RESERVATION_BYTES: u64 = 1 << 20;

const BTRFS: i64 = 0x9123_683e;
const EXT4: i64 = 0xef53;
const XFS: i64 = 0x5846_5342;
/// The first Linux whose `syncfs` reports failed writes of both data and metadata.
const SYNCFS_REPORTS_SINCE: (u32, u32) = (5, 17);

static DIRECT_WRITE_FALLBACKS: AtomicU64 = AtomicU64::new(0);

/// How many of this process's direct writes went through the page cache instead.
pub fn direct_write_fallbacks() -> u64 {
    DIRECT_WRITE_FALLBACKS.load(Ordering::Relaxed)
}

/// The operating system's files.
#[derive(Clone, Copy, Debug, Default)]
pub struct FsDisk;

/// A file whose lock lasts as long as the value.
#[derive(Debug)]
struct Locked {
    _file: File,
}

impl Disk for FsDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let mut options = OpenOptions::new();
        options
            .read(true)
            .write(!mode.read_only)
            .create(mode.create)
            .truncate(mode.truncate && !mode.unshared);
        if mode.direct {
            options.custom_flags(DURABLE_DIRECT_FLAGS);
        }
        let file = options.open(path)?;
        if mode.unshared {
            let metadata = file.metadata()?;
            if metadata.nlink() > 1 {
                return Err(io::ErrorKind::TooManyLinks.into());
            }
            if mode.truncate && metadata.len() > 0 {
                file.set_len(0)?;
            }
        }
        Ok(Arc::new(FsFile(file)))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        fs::create_dir_all(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        self.list_measuring(path, |_| true)
    }

    fn list_measuring(&self, path: &Path, measured: fn(&str) -> bool) -> io::Result<Vec<DirEntry>> {
        let mut found = Vec::new();
        for entry in fs::read_dir(path)? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if !measured(&name)
                && let Ok(kind) = entry.file_type()
            {
                found.push(DirEntry { name, is_dir: kind.is_dir(), len: 0, modified: 0 });
                continue;
            }
            let metadata = match entry.metadata() {
                // It was removed meanwhile.
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                metadata => metadata?,
            };
            let len = if metadata.is_dir() { 0 } else { metadata.len() };
            let since_1970 = metadata.modified().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
            let modified = since_1970.map_or(0, |time| i64::try_from(time.as_millis()).unwrap_or(i64::MAX));
            found.push(DirEntry { name, is_dir: metadata.is_dir(), len, modified });
        }
        found.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(found)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        // The link of a symbolic link would depend on the original's name.
        Ok(rustix::fs::linkat(CWD, from, CWD, to, AtFlags::SYMLINK_FOLLOW)?)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        contention::remove_file(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        fs::remove_dir_all(path)
    }

    fn remove_dir_if_empty(&self, path: &Path) {
        let _ = fs::remove_dir(path);
    }

    fn prefer_in_place(&self, path: &Path) {
        let prefer = || -> io::Result<()> {
            let dir = File::open(path)?;
            if rustix::fs::fstatfs(&dir)?.f_type as i64 != BTRFS {
                return Ok(());
            }
            let flags = rustix::fs::ioctl_getflags(&dir)?;
            Ok(rustix::fs::ioctl_setflags(&dir, flags | IFlags::NOCOW)?)
        };
        if let Err(error) = prefer() {
            tracing::warn!(
                %error, path = %path.display(),
                "failed to disable copy-on-write; overwrites here may fail on a full disk"
            );
        }
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        ignore_unsupported(File::open(path)?.sync_all(), path)
    }

    fn file_system(&self, dir: &Path) -> Option<Box<dyn FileSystem>> {
        let dir = File::open(dir).ok()?;
        // Network, overlay and FUSE file systems may ignore the call, or its errors.
        let is_local = [EXT4, XFS, BTRFS].contains(&(rustix::fs::fstatfs(&dir).ok()?.f_type as i64));
        let version = kernel_version(rustix::system::uname().release().to_str().ok()?)?;
        let device = dir.metadata().ok()?.dev();
        (is_local && version >= SYNCFS_REPORTS_SINCE).then(|| Box::new(Mounted { dir, device }) as _)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        path.try_exists()
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Debug + Send + Sync>> {
        let file = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path)?;
        rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive)?;
        Ok(Box::new(Locked { _file: file }))
    }

    fn real_path(&self, path: &Path) -> Option<PathBuf> {
        Some(path.to_owned())
    }
}

fn kernel_version(release: &str) -> Option<(u32, u32)> {
    let mut numbers = release.split(|c: char| !c.is_ascii_digit()).map(|number| number.parse().ok());
    numbers.next()?.zip(numbers.next()?)
}

/// The kernel reports to a descriptor the errors since it was opened, so the directory stays open.
#[derive(Debug)]
struct Mounted {
    dir: File,
    device: u64,
}

impl FileSystem for Mounted {
    fn contains(&self, path: &Path) -> bool {
        fs::metadata(path).is_ok_and(|found| found.dev() == self.device)
    }

    fn sync(&self) -> io::Result<()> {
        rustix::fs::syncfs(&self.dir)?;
        // ext4 without a journal writes metadata after it has flushed the disk's cache.
        self.dir.sync_all()
    }
}

/// Accepts that some file systems can't fsync a directory (shared directories of virtual machines, some FUSE
/// ones): their names are as durable as they get.
fn ignore_unsupported(synced: io::Result<()>, path: &Path) -> io::Result<()> {
    static LOGGED: AtomicBool = AtomicBool::new(false);
    match synced {
        Err(error)
            if matches!(error.raw_os_error(), Some(libc::EINVAL | libc::EOPNOTSUPP | libc::ENOSYS)) =>
        {
            if !LOGGED.swap(true, Ordering::Relaxed) {
                tracing::warn!(
                    %error, path = %path.display(),
                    "this file system can't fsync directories; a power cut may lose the newest files"
                );
            }
            Ok(())
        }
        synced => synced,
    }
}

#[derive(Debug)]
struct FsFile(File);

impl FsFile {
    /// Whether a reservation is certain to fail. On ext4 and XFS it would take every free block before it
    /// does, including those that were just released from a reserve for another write.
    fn lacks_space_for(&self, position: u64, len: u64) -> bool {
        let Ok(file_system) = rustix::fs::fstatfs(&self.0) else { return false };
        if ![EXT4, XFS].contains(&(file_system.f_type as _)) {
            return false;
        }

        let block_bytes = file_system.f_bsize as u64;
        if len <= file_system.f_bavail * block_bytes {
            return false;
        }

        let is_root = rustix::process::geteuid().is_root();
        let free_blocks = if is_root { file_system.f_bfree } else { file_system.f_bavail };
        let Ok(metadata) = self.0.metadata() else { return false };
        let unallocated = (position + len).saturating_sub(metadata.blocks() * 512).min(len);
        unallocated > free_blocks * block_bytes
    }

    fn read_in_steps(&self, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        let (is_direct, mut read) = (rustix::fs::fcntl_getfl(&self.0)?.contains(OFlags::DIRECT), 0);
        for step in buffer.chunks_mut(contention::STEP_BYTES) {
            let at = position + read as u64;
            if !is_direct {
                // A read of pages that are requested already starts no read-ahead.
                let _ =
                    rustix::fs::fadvise(&self.0, at, NonZeroU64::new(step.len() as u64), Advice::WillNeed);
            }
            let count = self.0.read_at(step, at)?;
            read += count;
            if count < step.len() {
                break;
            }
        }
        Ok(read)
    }
}

impl DiskFile for FsFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn read_at(&self, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        if contention::splits_reads() {
            self.read_in_steps(buffer, position)
        } else {
            self.0.read_at(buffer, position)
        }
    }

    fn write_all_at(&self, parts: &[IoSlice<'_>], mut position: u64) -> io::Result<()> {
        // Where the next write begins: which part, and how far into it.
        let (mut part, mut within) = (0, 0);
        while part < parts.len() {
            let written = if within == 0 {
                let end = parts.len().min(part + PARTS_LIMIT);
                rustix::io::pwritev(&self.0, &parts[part..end], position).map_err(io::Error::from)
            } else {
                self.0.write_at(&parts[part][within..], position)
            };
            let mut written = match written {
                Ok(0) if parts[part..].iter().all(|rest| rest.is_empty()) => return Ok(()),
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => written,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(error),
            };
            position += written as u64;
            while part < parts.len() && written >= parts[part].len() - within {
                written -= parts[part].len() - within;
                (part, within) = (part + 1, 0);
            }
            within += written;
        }
        Ok(())
    }

    fn write_direct_at(&self, bytes: &[u8], position: u64) -> io::Result<()> {
        // `O_DIRECT` belongs to a descriptor, and readers share ours. The file's path may name another file
        // by now.
        let path = format!("/proc/self/fd/{}", self.0.as_raw_fd());
        let direct = OpenOptions::new().write(true).custom_flags(libc::O_DIRECT).open(path);
        match direct.map(|file| file.write_all_at(bytes, position)) {
            Ok(Err(error)) if error.kind() != io::ErrorKind::InvalidInput => Err(error),
            Ok(Ok(())) => Ok(()),
            // No direct I/O here, or not at this alignment, or no descriptor to spare.
            Ok(Err(error)) | Err(error) => {
                if DIRECT_WRITE_FALLBACKS.fetch_add(1, Ordering::Relaxed) == 0 {
                    tracing::warn!(%error, "direct I/O is unavailable; large appends go through the page cache");
                }
                self.0.write_all_at(bytes, position)
            }
        }
    }

    fn page_bytes(&self) -> u64 {
        rustix::param::page_size() as u64
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    fn reserve(&self, position: u64, len: u64) -> io::Result<()> {
        if len >= LARGE_RESERVATION_BYTES && self.lacks_space_for(position, len) {
            return Err(rustix::io::Errno::NOSPC.into());
        }

        let allocate = || rustix::fs::fallocate(&self.0, FallocateFlags::KEEP_SIZE, position, len);
        match rustix::io::retry_on_intr(allocate) {
            // A file system that can't reserve shows a full disk at the write instead.
            Ok(()) | Err(rustix::io::Errno::OPNOTSUPP) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn start_writeback(&self, position: u64, len: u64) {
        writeback::start(self.0.as_fd(), position, len);
    }

    fn write_out(&self, len: u64) -> io::Result<()> {
        writeback::finish(self.0.as_fd(), len)
    }

    fn is_cached(&self, position: u64, len: u64) -> Option<bool> {
        // Only the two ends are probed: a missing page in the middle costs one wait, not correctness.
        let last = position + len.saturating_sub(1);
        for at in [position, last] {
            let mut byte = [0u8; 1];
            let mut parts = [io::IoSliceMut::new(&mut byte)];
            match rustix::io::preadv2(&self.0, &mut parts, at, ReadWriteFlags::NOWAIT) {
                Ok(1) => {}
                // Linux 5.9 and 5.10 also return 0 for pages that aren't cached.
                Ok(_) => return None,
                Err(rustix::io::Errno::AGAIN) => return Some(false),
                Err(_) => return None,
            }
        }
        Some(true)
    }

    fn descriptor(&self) -> Option<BorrowedFd<'_>> {
        Some(self.0.as_fd())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_parts_land_one_after_the_other() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = FsDisk
            .open(&dir.path().join("file"), OpenMode { create: true, ..OpenMode::default() })
            .expect("opens");
        let pieces: Vec<Vec<u8>> =
            (0..3000u32).map(|n| n.to_be_bytes()[..(n % 5).min(4) as usize].to_vec()).collect();
        let parts: Vec<IoSlice<'_>> = pieces.iter().map(|piece| IoSlice::new(piece)).collect();
        file.write_all_at(&parts, 7).expect("writes");
        let expected: Vec<u8> = pieces.concat();
        let mut found = vec![0; expected.len()];
        file.read_exact_at(&mut found, 7).expect("reads");
        assert_eq!(found, expected);
    }

    #[test]
    fn a_file_with_a_second_name_is_not_opened_as_unshared() {
        let dir = tempfile::tempdir().expect("a directory");
        let (original, link) = (dir.path().join("original"), dir.path().join("link"));
        fs::write(&original, "kept").expect("written");
        FsDisk.hard_link(&original, &link).expect("linked");
        let mode = OpenMode { create: true, truncate: true, unshared: true, ..OpenMode::default() };
        assert_eq!(FsDisk.open(&link, mode).expect_err("shared").kind(), io::ErrorKind::TooManyLinks);
        assert_eq!(fs::read(&original).expect("read"), b"kept");
        fs::remove_file(&original).expect("removed");
        assert!(FsDisk.open(&link, mode).and_then(|file| file.is_empty()).expect("the only name"));
    }

    #[test]
    fn a_directory_without_fsync_is_no_failed_disk() {
        let outcome =
            |code| ignore_unsupported(Err(io::Error::from_raw_os_error(code)), Path::new("/shared"));
        outcome(libc::EINVAL).expect("vboxsf has none");
        outcome(libc::EIO).expect_err("a disk that failed");
    }

    #[test]
    fn kernel_releases_compare_by_number() {
        let versions = ["5.4.0-216-generic", "5.17-rc1", "6.12.1+", "6", ""].map(kernel_version);
        assert_eq!(versions, [Some((5, 4)), Some((5, 17)), Some((6, 12)), None, None]);
    }

    #[test]
    fn only_what_was_read_counts_as_cached() {
        let dir = tempfile::tempdir().expect("a directory");
        let mode = OpenMode { create: true, ..OpenMode::default() };
        let file = FsDisk.open(&dir.path().join("file"), mode).expect("opens");
        file.write_all_at(&[IoSlice::new(&[1; 100])], 0).expect("writes");
        assert_ne!(file.is_cached(0, 100), Some(false), "it was just written");
        assert_eq!(file.is_cached(100, 1), None, "nothing was read");
    }

    #[test]
    fn a_second_lock_fails_until_the_first_is_dropped() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("lock");
        let first = FsDisk.lock(&path).expect("free");
        let error = FsDisk.lock(&path).expect_err("taken");
        assert_eq!(error.kind(), io::ErrorKind::WouldBlock);
        drop(first);
        FsDisk.lock(&path).expect("free again");
    }

    #[test]
    fn a_direct_file_syncs_its_data_and_not_its_times() {
        let dir = tempfile::tempdir().expect("a directory");
        let mode = OpenMode { create: true, direct: true, ..OpenMode::default() };
        let flags = match FsDisk.open(&dir.path().join("file"), mode) {
            // This file system has no direct I/O, so there is no descriptor to read the flags from.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => DURABLE_DIRECT_FLAGS,
            opened => {
                let file = opened.expect("opens");
                let flags = rustix::fs::fcntl_getfl(file.descriptor().expect("a real file"));
                flags.expect("its flags").bits().cast_signed()
            }
        };

        // `O_SYNC` is `O_DSYNC` and one more bit.
        assert_eq!(flags & (libc::O_SYNC | libc::O_DIRECT), libc::O_DSYNC | libc::O_DIRECT);
    }
}
