//! Flushes, direct I/O, the page cache and file systems. Positions and lengths are in bytes.

use std::fs::File;
use std::io;
use std::os::fd::BorrowedFd;
use std::path::{Path, PathBuf};

pub use crate::types::Volatile;

/// Whether this platform has direct I/O. A file system may still lack it.
pub const HAS_DIRECT_IO: bool = crate::IS_LINUX;

in_both_halves! { file:
    /// Makes a file's bytes and length durable, also against a power cut: `fdatasync`, or `F_FULLFSYNC`.
    pub fn flush_data(file: &File) -> io::Result<()>;

    /// As [`flush_data`], with all metadata. For a directory, that includes its names.
    pub fn flush_all(file: &File) -> io::Result<()>;

    /// The flags of `open` with which I/O bypasses the page cache, and a write is durable when it returns.
    /// `InvalidInput` without direct I/O.
    pub fn durable_direct_flags() -> io::Result<i32>;

    /// Opens the same file again for direct writes that are not durable yet. Its path may name another file
    /// by now. `InvalidInput` without direct I/O.
    pub fn reopen_direct(file: &File) -> io::Result<File>;

    /// Where an open file is now, without links. The caller must check that the path leads to this file,
    /// which may have been deleted. `None` where the system doesn't tell.
    pub fn current_path(file: &File) -> Option<PathBuf>;

    /// Whether the file was opened for direct I/O.
    pub fn is_direct(file: &File) -> io::Result<bool>;

    /// Fails if the disk has no space for this range, and allocates it where the file system can. The file's
    /// length never changes.
    pub fn reserve(file: &File, position: u64, len: u64) -> io::Result<()>;

    /// Starts writing the dirty pages of this range, without waiting. A later flush reports any error.
    pub fn start_writeback(file: &File, position: u64, len: u64);

    /// Writes the dirty pages of the first `len` bytes and waits, or leaves them to the next flush. The
    /// kernel reports an error only once: here or at that flush.
    pub fn finish_writeback(file: &File, len: u64) -> io::Result<()>;

    /// Requests a range for the page cache, without waiting. This is a hint.
    pub fn will_need(file: &File, position: u64, len: u64);

    /// Brings a range into the page cache as a sequential read does, but without a copy. Where that is
    /// impossible, it does nothing.
    pub fn load(file: BorrowedFd<'_>, position: u64, len: u64) -> io::Result<()>;

    /// Fills `buffer` from the page cache, without waiting for the disk. Returns whether all was cached;
    /// `None` if that is unknown.
    pub fn read_if_cached(file: &File, buffer: &mut [u8], position: u64) -> Option<bool>;

    /// Opens a file for reading, if the kernel can resolve its path without the disk.
    pub fn open_if_cached(path: &Path) -> Option<File>;

    /// Asks for huge pages for a whole anonymous mapping. This is a hint.
    pub fn prefer_huge_pages(memory: &mut [u8]);

    /// Disables copy-on-write for a directory's future files, where the file system has such a switch.
    pub fn prefer_in_place(dir: &Path) -> io::Result<()>;

    /// Whether [`flush_file_system`] works for this directory, and reports failed writes.
    pub fn can_flush_file_system(dir: &File) -> bool;

    /// Makes everything on the directory's file system durable. Fails if a write has failed since `dir` was
    /// opened, or since the last call.
    pub fn flush_file_system(dir: &File) -> io::Result<()>;

    /// Whether no other descriptor or mapping of any process provably has this writable file.
    pub fn is_open_only_here(file: &File) -> bool;

    /// Whether a read error means that bytes on the disk are lost: a bad sector, or a checksum mismatch in
    /// the file system or the disk. The bytes around them are still readable.
    pub fn is_unreadable(error: &io::Error) -> bool;

    /// The kind of the file system of `path`, if that doesn't keep what is flushed to it.
    pub fn volatile_kind(path: &Path) -> io::Result<Option<Volatile>>;

    /// Identifies the mount of `path`. A hard link can't cross mounts.
    pub fn mount_id(path: &Path) -> Option<(u64, u64)>;

    /// Whether a hard link needs a file that the user owns, or may read and write.
    pub fn protects_hard_links() -> bool;

    /// Whether `output` is a pipe whose reader has gone.
    pub fn is_broken_pipe(output: BorrowedFd<'_>) -> bool;
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsFd;
    use std::os::unix::fs::FileExt;

    use super::*;
    use crate::portable;

    #[test]
    fn a_reservation_keeps_the_length_and_a_huge_one_finds_the_disk_full() {
        let file = tempfile::tempfile().unwrap();
        file.write_all_at(b"kept", 0).unwrap();

        for reserve in [reserve, portable::file::reserve] {
            reserve(&file, 2, 64 << 10).unwrap();
            assert_eq!(file.metadata().unwrap().len(), 4);
        }

        let error = portable::file::reserve(&file, 0, 1 << 62).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::StorageFull);
    }

    #[test]
    fn the_portable_half_opens_no_file_whose_writes_would_pass_for_durable() {
        assert_eq!(portable::file::durable_direct_flags().unwrap_err().kind(), io::ErrorKind::InvalidInput);
    }

    #[test]
    fn a_pipe_is_broken_once_its_reader_has_gone() {
        for is_broken_pipe in [is_broken_pipe, portable::file::is_broken_pipe] {
            let (reader, writer) = io::pipe().unwrap();
            assert!(!is_broken_pipe(writer.as_fd()));

            drop(reader);
            assert!(is_broken_pipe(writer.as_fd()));
        }
    }
}
