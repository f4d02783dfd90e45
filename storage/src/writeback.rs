//! Has the page cache written to the disk early and steadily, so that a checkpoint's syncs find little to do and no
//! burst of theirs stands in the way of the journal (measured: docs/decisions/0006). Called by `disk::fs`.

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};

/// Begins to write what is dirty in this range, and waits for none of it. An error isn't told: `fdatasync` tells it.
#[expect(unsafe_code, reason = "rustix has no sync_file_range")]
pub(crate) fn start(file: BorrowedFd<'_>, position: u64, len: u64) {
    let (Ok(position), Ok(len)) = (i64::try_from(position), i64::try_from(len)) else { return };
    // SAFETY: the call takes no pointer, and the descriptor is open for as long as it is borrowed. It changes no
    // byte of the file and no memory of the process.
    let _ = unsafe { libc::sync_file_range(file.as_raw_fd(), position, len, libc::SYNC_FILE_RANGE_WRITE) };
}

/// Writes what is dirty of the first `len` bytes, and waits for it. The system tells an error only once: here or at
/// `fdatasync`.
#[expect(unsafe_code, reason = "rustix has no sync_file_range")]
pub(crate) fn finish(file: BorrowedFd<'_>, len: u64) -> io::Result<()> {
    let len = i64::try_from(len).unwrap_or(i64::MAX);
    let all =
        libc::SYNC_FILE_RANGE_WAIT_BEFORE | libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER;
    // SAFETY: as above.
    if unsafe { libc::sync_file_range(file.as_raw_fd(), 0, len, all) } == 0 {
        return Ok(());
    }
    let error = io::Error::last_os_error();
    // Where the call isn't known, `fdatasync` does all of the work.
    let is_unknown = matches!(error.raw_os_error(), Some(libc::ENOSYS | libc::EINVAL | libc::ESPIPE));
    if is_unknown { Ok(()) } else { Err(error) }
}
