//! Files on Linux.

use std::fs::{self, File, OpenOptions};
use std::io::{self, IoSliceMut};
use std::num::NonZeroU64;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{Advice, AtFlags, CWD, FallocateFlags, IFlags, Mode, OFlags, ResolveFlags, StatxFlags};
use rustix::io::{Errno, ReadWriteFlags};

use super::magic::{self, BTRFS, EXT4, OVERLAY, RAMFS, TMPFS, XFS};
use crate::types::Volatile;

/// From this size on, a reservation is compared with the free space before it is tried.
const LARGE_RESERVATION_BYTES: u64 = 1 << 20;
/// The first Linux whose `syncfs` reports failed writes of both data and metadata.
const SYNCFS_REPORTS_SINCE: (u32, u32) = (5, 17);
/// The `libc` crate lacks it.
const F_SETSIG: libc::c_int = 10;

#[inline]
pub fn flush_data(file: &File) -> io::Result<()> {
    file.sync_data()
}

#[inline]
pub fn flush_all(file: &File) -> io::Result<()> {
    file.sync_all()
}

/// The flags come from `libc` because rustix's `DSYNC` is `O_SYNC`, with which a write also waits for the
/// file system to commit the file's modification time.
#[inline]
pub const fn durable_direct_flags() -> io::Result<i32> {
    Ok(libc::O_DIRECT | libc::O_DSYNC)
}

#[inline]
pub fn reopen_direct(file: &File) -> io::Result<File> {
    let path = format!("/proc/self/fd/{}", file.as_raw_fd());
    OpenOptions::new().write(true).custom_flags(libc::O_DIRECT).open(path)
}

pub fn current_path(file: &File) -> Option<PathBuf> {
    fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd())).ok()
}

#[inline]
pub fn is_direct(file: &File) -> io::Result<bool> {
    Ok(rustix::fs::fcntl_getfl(file)?.contains(OFlags::DIRECT))
}

#[inline]
pub fn reserve(file: &File, position: u64, len: u64) -> io::Result<()> {
    if len >= LARGE_RESERVATION_BYTES && lacks_space_for(file, position, len) {
        return Err(Errno::NOSPC.into());
    }

    let allocate = || rustix::fs::fallocate(file, FallocateFlags::KEEP_SIZE, position, len);
    match rustix::io::retry_on_intr(allocate) {
        // A file system that can't reserve shows a full disk at the write instead.
        Ok(()) | Err(Errno::OPNOTSUPP) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Whether a reservation is certain to fail. On ext4 and XFS it would take every free block before it does,
/// including those that were just released from a reserve for another write.
fn lacks_space_for(file: &File, position: u64, len: u64) -> bool {
    let Ok(file_system) = rustix::fs::fstatfs(file) else { return false };
    if ![EXT4, XFS].contains(&magic::of(&file_system)) {
        return false;
    }

    let block_bytes = file_system.f_bsize as u64;
    if len <= file_system.f_bavail * block_bytes {
        return false;
    }

    let is_root = rustix::process::geteuid().is_root();
    let free_blocks = if is_root { file_system.f_bfree } else { file_system.f_bavail };
    let Ok(metadata) = file.metadata() else { return false };
    let unallocated = (position + len).saturating_sub(metadata.blocks() * 512).min(len);
    unallocated > free_blocks * block_bytes
}

#[inline]
#[expect(unsafe_code, reason = "rustix has no sync_file_range")]
pub fn start_writeback(file: &File, position: u64, len: u64) {
    let (Ok(position), Ok(len)) = (i64::try_from(position), i64::try_from(len)) else { return };
    // SAFETY: the call takes no pointer, and the descriptor is open for as long as it is borrowed. It changes
    // no byte of the file and no memory of the process.
    let _ = unsafe { libc::sync_file_range(file.as_raw_fd(), position, len, libc::SYNC_FILE_RANGE_WRITE) };
}

#[inline]
#[expect(unsafe_code, reason = "rustix has no sync_file_range")]
pub fn finish_writeback(file: &File, len: u64) -> io::Result<()> {
    let len = i64::try_from(len).unwrap_or(i64::MAX);
    let all =
        libc::SYNC_FILE_RANGE_WAIT_BEFORE | libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER;
    // SAFETY: as in `start_writeback`.
    if unsafe { libc::sync_file_range(file.as_raw_fd(), 0, len, all) } == 0 {
        return Ok(());
    }

    let error = io::Error::last_os_error();
    // Where the call is unsupported, `fdatasync` does all the work.
    let is_unsupported = matches!(error.raw_os_error(), Some(libc::ENOSYS | libc::EINVAL | libc::ESPIPE));
    if is_unsupported { Ok(()) } else { Err(error) }
}

#[inline]
pub fn will_need(file: &File, position: u64, len: u64) {
    let _ = rustix::fs::fadvise(file, position, NonZeroU64::new(len), Advice::WillNeed);
}

#[inline]
pub fn load(file: BorrowedFd<'_>, mut position: u64, len: u64) -> io::Result<()> {
    let sink = OpenOptions::new().write(true).open("/dev/null")?;
    rustix::fs::sendfile(sink, file, Some(&mut position), len as usize)?;
    Ok(())
}

#[inline]
pub fn read_if_cached(file: &File, buffer: &mut [u8], position: u64) -> Option<bool> {
    let len = buffer.len();
    match rustix::io::preadv2(file, &mut [IoSliceMut::new(buffer)], position, ReadWriteFlags::NOWAIT) {
        Ok(read @ 1..) => Some(read == len),
        Err(Errno::AGAIN) => Some(false),
        // Linux 5.9 and 5.10 also return 0 for pages that aren't cached.
        Ok(_) | Err(_) => None,
    }
}

/// Before Linux 5.12 the call always fails.
pub fn open_if_cached(path: &Path) -> Option<File> {
    let flags = OFlags::RDONLY | OFlags::CLOEXEC;
    rustix::fs::openat2(CWD, path, flags, Mode::empty(), ResolveFlags::CACHED).ok().map(File::from)
}

#[expect(unsafe_code, reason = "some other advice of madvise discards memory")]
pub fn prefer_huge_pages(memory: &mut [u8]) {
    let advice = rustix::mm::Advice::LinuxHugepage;
    // SAFETY: the range is borrowed, and this advice changes neither its content nor its validity.
    let _ = unsafe { rustix::mm::madvise(memory.as_mut_ptr().cast(), memory.len(), advice) };
}

pub fn prefer_in_place(dir: &Path) -> io::Result<()> {
    let dir = File::open(dir)?;
    if magic::of(&rustix::fs::fstatfs(&dir)?) != BTRFS {
        return Ok(());
    }

    let flags = rustix::fs::ioctl_getflags(&dir)?;
    Ok(rustix::fs::ioctl_setflags(&dir, flags | IFlags::NOCOW)?)
}

pub fn can_flush_file_system(dir: &File) -> bool {
    // Network, overlay and FUSE file systems may ignore the call, or its errors.
    let is_local =
        rustix::fs::fstatfs(dir).is_ok_and(|found| [EXT4, XFS, BTRFS].contains(&magic::of(&found)));
    let version = kernel_version(&rustix::system::uname().release().to_string_lossy());
    is_local && version >= Some(SYNCFS_REPORTS_SINCE)
}

fn kernel_version(release: &str) -> Option<(u32, u32)> {
    let mut numbers = release.split(|c: char| !c.is_ascii_digit()).map(|number| number.parse().ok());
    numbers.next()?.zip(numbers.next()?)
}

pub fn flush_file_system(dir: &File) -> io::Result<()> {
    rustix::fs::syncfs(dir)?;
    // ext4 without a journal writes metadata after it has flushed the disk's cache.
    dir.sync_all()
}

/// The kernel grants a write lease only if no other descriptor or mapping of any process has the file.
#[expect(unsafe_code, reason = "rustix has no leases")]
pub fn is_open_only_here(file: &File) -> bool {
    // SAFETY: the descriptor is open, and these commands take an integer and touch no memory.
    let set = |command, value: libc::c_int| unsafe { libc::fcntl(file.as_raw_fd(), command, value) } == 0;
    // An open through /proc would break the lease, whose default signal ends the process.
    set(F_SETSIG, libc::SIGURG)
        && set(libc::F_SETLEASE, libc::F_WRLCK)
        && set(libc::F_SETLEASE, libc::F_UNLCK)
}

pub fn is_unreadable(error: &io::Error) -> bool {
    const LOST: [i32; 6] =
        [libc::EIO, libc::ENODATA, libc::EILSEQ, libc::EBADMSG, libc::EUCLEAN, libc::EREMOTEIO];
    error.raw_os_error().is_some_and(|code| LOST.contains(&code))
}

pub fn volatile_kind(path: &Path) -> io::Result<Option<Volatile>> {
    Ok(match magic::of(&rustix::fs::statfs(path)?) {
        TMPFS => Some(Volatile::Tmpfs),
        RAMFS => Some(Volatile::Ramfs),
        OVERLAY => Some(Volatile::Overlay),
        _ => None,
    })
}

/// Bind mounts share a device, and the subvolumes of Btrfs share a mount.
pub fn mount_id(path: &Path) -> Option<(u64, u64)> {
    let found = rustix::fs::statx(CWD, path, AtFlags::empty(), StatxFlags::MNT_ID).ok()?;
    Some((found.stx_mnt_id, rustix::fs::makedev(found.stx_dev_major, found.stx_dev_minor)))
}

pub fn protects_hard_links() -> bool {
    !fs::read("/proc/sys/fs/protected_hardlinks").is_ok_and(|value| value.starts_with(b"0"))
}

#[inline]
pub fn is_broken_pipe(output: BorrowedFd<'_>) -> bool {
    let mut polled = [PollFd::new(&output, PollFlags::empty())];
    let now = Timespec { tv_sec: 0, tv_nsec: 0 };
    poll(&mut polled, Some(&now)).is_ok() && polled[0].revents().contains(PollFlags::ERR)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_direct_file_syncs_its_data_and_not_its_times() {
        // `O_SYNC` is `O_DSYNC` and one more bit.
        let flags = durable_direct_flags().unwrap();
        assert_eq!(flags & (libc::O_SYNC | libc::O_DIRECT), libc::O_DSYNC | libc::O_DIRECT);
    }

    #[test]
    fn kernel_releases_compare_by_number() {
        let versions = ["5.4.0-216-generic", "5.17-rc1", "6.12.1+", "6", ""].map(kernel_version);
        assert_eq!(versions, [Some((5, 4)), Some((5, 17)), Some((6, 12)), None, None]);
    }
}
