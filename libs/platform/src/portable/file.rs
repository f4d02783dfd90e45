//! Files without Linux's calls: all I/O goes through the page cache, and only a flush makes it durable.

use std::fs::{self, File};
use std::io;
use std::os::fd::BorrowedFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;

pub use super::native::{flush_all, flush_all as flush_data, volatile_kind};

fn no_direct_io() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, "this platform has no direct I/O")
}

pub const fn current_path(_file: &File) -> Option<PathBuf> {
    None
}

/// macOS accepts `O_DSYNC`, but such a write stays in the drive's cache. A journal that trusted it would skip
/// its flush.
pub fn durable_direct_flags() -> io::Result<i32> {
    Err(no_direct_io())
}

pub fn reopen_direct(_file: &File) -> io::Result<File> {
    Err(no_direct_io())
}

pub const fn is_direct(_file: &File) -> io::Result<bool> {
    Ok(false)
}

/// It only compares with the free space, because rustix's `fallocate` changes the file's length on macOS.
pub fn reserve(file: &File, position: u64, len: u64) -> io::Result<()> {
    let file_system = rustix::fs::fstatfs(file)?;
    let available = file_system.f_bavail.saturating_mul(file_system.f_bsize as u64);
    // Some FUSE file systems report no blocks at all.
    if len <= available || file_system.f_blocks == 0 {
        return Ok(());
    }

    let allocated = file.metadata()?.blocks() * 512;
    let unallocated = position.saturating_add(len).saturating_sub(allocated).min(len);
    if unallocated <= available { Ok(()) } else { Err(Errno::NOSPC.into()) }
}

pub const fn start_writeback(_file: &File, _position: u64, _len: u64) {}

pub const fn finish_writeback(_file: &File, _len: u64) -> io::Result<()> {
    Ok(())
}

pub const fn will_need(_file: &File, _position: u64, _len: u64) {}

pub const fn load(_file: BorrowedFd<'_>, _position: u64, _len: u64) -> io::Result<()> {
    Ok(())
}

pub const fn read_if_cached(_file: &File, _buffer: &mut [u8], _position: u64) -> Option<bool> {
    None
}

pub const fn open_if_cached(_path: &Path) -> Option<File> {
    None
}

pub const fn prefer_huge_pages(_memory: &mut [u8]) {}

pub const fn prefer_in_place(_dir: &Path) -> io::Result<()> {
    Ok(())
}

pub const fn can_flush_file_system(_dir: &File) -> bool {
    false
}

pub fn flush_file_system(_dir: &File) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

pub const fn is_open_only_here(_file: &File) -> bool {
    false
}

pub fn is_unreadable(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EIO | libc::ENODATA | libc::EILSEQ | libc::EBADMSG))
}

/// Without bind mounts, the device names the mount.
pub fn mount_id(path: &Path) -> Option<(u64, u64)> {
    Some((0, fs::metadata(path).ok()?.dev()))
}

pub const fn protects_hard_links() -> bool {
    false
}

/// macOS reports nothing unless an event is asked for, and then reports a hang-up where Linux has an error.
pub fn is_broken_pipe(output: BorrowedFd<'_>) -> bool {
    let mut polled = [PollFd::new(&output, PollFlags::OUT)];
    let now = Timespec { tv_sec: 0, tv_nsec: 0 };
    poll(&mut polled, Some(&now)).is_ok() && polled[0].revents().intersects(PollFlags::ERR | PollFlags::HUP)
}
