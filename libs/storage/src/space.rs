//! The size and the free space of a file system.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// A file system's space in bytes. Blocks that are reserved for root are neither used nor available.
#[derive(Clone, Copy, Debug)]
pub struct DiskSpace {
    pub total: u64,
    pub used: u64,
    pub available: u64,
    /// Directories with the same device share this space.
    pub device: u64,
}

/// Measures the file system that holds `path`. It may block on a hung disk.
pub fn disk_space(path: &Path) -> io::Result<DiskSpace> {
    let disk = rustix::fs::statvfs(path)?;
    let [total, free, available] =
        [disk.f_blocks, disk.f_bfree, disk.f_bavail].map(|blocks| blocks.saturating_mul(disk.f_frsize));
    let device = path.metadata()?.dev();
    Ok(DiskSpace { total, used: total.saturating_sub(free), available, device })
}
