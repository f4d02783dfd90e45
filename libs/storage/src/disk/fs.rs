//! [`Disk`] on the operating system's files.

use std::fmt::Debug;
use std::fs::{self, File, OpenOptions};
use std::io::{self, IoSlice};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::UNIX_EPOCH;

use loggos_platform::file as platform;
use rustix::fs::{AtFlags, CWD, FlockOperation};
use rustix::io::Errno;

use super::{DirEntry, Disk, DiskFile, FileSystem, OpenMode};
use crate::contention::{self, Bulk, Device, STEP_BYTES};
use crate::space::disk_space;

/// `pwritev` takes at most this many parts at once (`IOV_MAX`).
const PARTS_LIMIT: usize = 1024;
/// A read up to this size, such as a lookup, costs the disk less than a wait for its budget would.
const SMALL_READ_BYTES: usize = 32 << 10;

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
        if let Some(permissions) = mode.permissions {
            options.create_new(true).mode(permissions);
        }
        if mode.direct {
            options.custom_flags(platform::durable_direct_flags()?);
        }

        // An `unshared` file is truncated only after this check: its other name would lose the bytes too.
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

    fn open_if_cached(&self, path: &Path) -> Option<Arc<dyn DiskFile>> {
        Some(Arc::new(FsFile(platform::open_if_cached(path)?)))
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
        if let Err(error) = platform::prefer_in_place(path) {
            tracing::warn!(
                %error, path = %path.display(),
                "failed to disable copy-on-write; overwrites here may fail on a full disk"
            );
        }
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        ignore_unsupported(platform::flush_all(&File::open(path)?), path)
    }

    fn file_system(&self, dir: &Path) -> Option<Box<dyn FileSystem>> {
        let dir = File::open(dir).ok()?;
        if !platform::can_flush_file_system(&dir) {
            return None;
        }

        let device = dir.metadata().ok()?.dev();
        Some(Box::new(Mounted { dir, device }))
    }

    fn device(&self, path: &Path) -> Device {
        fs::metadata(path).map_or_else(|_| Device::unknown(), |found| Device::numbered(found.dev()))
    }

    fn available_bytes(&self, path: &Path) -> Option<u64> {
        disk_space(path).ok().map(|space| space.available)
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
        platform::flush_file_system(&self.dir)
    }
}

/// Accepts that some file systems can't fsync a directory (shared directories of virtual machines, some FUSE
/// ones): their names are as durable as they get.
fn ignore_unsupported(synced: io::Result<()>, path: &Path) -> io::Result<()> {
    static LOGGED: AtomicBool = AtomicBool::new(false);
    // The two that mean "not supported" differ on macOS.
    const UNSUPPORTED: [Errno; 4] = [Errno::INVAL, Errno::OPNOTSUPP, Errno::NOTSUP, Errno::NOSYS];
    match synced {
        Err(error) if Errno::from_io_error(&error).is_some_and(|code| UNSUPPORTED.contains(&code)) => {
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
    /// Reads within the device's budget. The pages are requested first, since a read of requested pages
    /// doesn't start the kernel's read-ahead.
    fn read_in_steps(&self, device: Device, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        let is_buffered = !platform::is_direct(&self.0)?;
        if buffer.len() <= SMALL_READ_BYTES {
            if is_buffered {
                platform::will_need(&self.0, position, buffer.len() as u64);
            }
            return self.0.read_at(buffer, position);
        }

        let mut read = 0;
        while read < buffer.len() {
            let start = position + read as u64;
            let step = device.begin_step(Bulk::Read, buffer.len() - read);
            if is_buffered {
                self.request_blocks(start, start + step.bytes() as u64);
            }

            let count = self.0.read_at(&mut buffer[read..][..step.bytes()], start)?;
            read += count;
            if count < step.bytes() {
                break;
            }
        }
        Ok(read)
    }

    /// Requests a range up to the end of its last block of [`STEP_BYTES`], so that a sequential reader costs
    /// one operation for each block. The kernel may cut a longer request short.
    fn request_blocks(&self, mut start: u64, end: u64) {
        while start < end {
            let block_end = (start + 1).next_multiple_of(STEP_BYTES as u64);
            platform::will_need(&self.0, start, block_end - start);
            start = block_end;
        }
    }
}

impl DiskFile for FsFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn read_at(&self, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        match contention::limiting_reads() {
            Some(device) => self.read_in_steps(device, buffer, position),
            None => self.0.read_at(buffer, position),
        }
    }

    fn write_all_at(&self, parts: &[IoSlice<'_>], mut position: u64) -> io::Result<()> {
        // Where the next write begins: which part, and how far into it.
        let mut part = 0;
        let mut within = 0;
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
                part += 1;
                within = 0;
            }
            within += written;
        }
        Ok(())
    }

    fn write_direct_at(&self, bytes: &[u8], position: u64) -> io::Result<()> {
        // `O_DIRECT` belongs to a descriptor, and readers share ours.
        let direct = platform::reopen_direct(&self.0);
        match direct.map(|file| file.write_all_at(bytes, position)) {
            Ok(Err(error)) if error.kind() != io::ErrorKind::InvalidInput => Err(error),
            Ok(Ok(())) => Ok(()),
            // No direct I/O here, or not at this alignment, or no descriptor to spare.
            Ok(Err(error)) | Err(error) => {
                let is_first_fallback = DIRECT_WRITE_FALLBACKS.fetch_add(1, Ordering::Relaxed) == 0;
                if is_first_fallback && platform::HAS_DIRECT_IO {
                    tracing::warn!(%error, "direct I/O is unavailable; large writes go through the page cache");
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
        platform::reserve(&self.0, position, len)
    }

    fn sync_data(&self) -> io::Result<()> {
        platform::flush_data(&self.0)
    }

    fn start_writeback(&self, position: u64, len: u64) {
        platform::start_writeback(&self.0, position, len);
    }

    fn write_out(&self, len: u64) -> io::Result<()> {
        platform::finish_writeback(&self.0, len)
    }

    fn is_cached(&self, position: u64, len: u64) -> Option<bool> {
        // Only the two ends are probed: a missing page in the middle costs one wait, not correctness.
        let last = position + len.saturating_sub(1);
        let probe = |at| platform::read_if_cached(&self.0, &mut [0], at);
        let is_one_page = position / self.page_bytes() == last / self.page_bytes();
        Some((is_one_page || probe(position)?) && probe(last)?)
    }

    fn read_if_cached(&self, buffer: &mut [u8], position: u64) -> Option<bool> {
        // A miss starts the kernel's read-ahead, which would escape the budget.
        if contention::limiting_reads().is_some() {
            return None;
        }
        platform::read_if_cached(&self.0, buffer, position)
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
        let original = dir.path().join("original");
        let link = dir.path().join("link");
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
        let outcome = |code: Errno| ignore_unsupported(Err(code.into()), Path::new("/shared"));
        outcome(Errno::INVAL).expect("vboxsf has none");
        outcome(Errno::IO).expect_err("a disk that failed");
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
    fn a_direct_file_has_the_platforms_durable_flags_or_is_refused() {
        let dir = tempfile::tempdir().expect("a directory");
        let mode = OpenMode { create: true, direct: true, ..OpenMode::default() };
        match FsDisk.open(&dir.path().join("file"), mode) {
            Err(error) => assert_eq!(error.kind(), io::ErrorKind::InvalidInput),
            Ok(file) => {
                let durable = platform::durable_direct_flags().expect("direct I/O");
                let flags = rustix::fs::fcntl_getfl(file.descriptor().expect("a real file"));
                assert_eq!(flags.expect("its flags").bits().cast_signed() & durable, durable);
            }
        }
    }
}
