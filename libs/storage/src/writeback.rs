//! Writes the page cache back early and steadily, so that a checkpoint's syncs find little to do and cause no
//! burst that delays the journal (measured: docs/decisions/0006).

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};

/// Starts writing the dirty pages of this range, without waiting. A later `fdatasync` reports any error.
#[expect(unsafe_code, reason = "rustix has no sync_file_range")]
pub(crate) fn start(file: BorrowedFd<'_>, position: u64, len: u64) {
    let (Ok(position), Ok(len)) = (i64::try_from(position), i64::try_from(len)) else { return };
    // SAFETY: the call takes no pointer, and the descriptor is open for as long as it is borrowed. It changes
    // no byte of the file and no memory of the process.
    let _ = unsafe { libc::sync_file_range(file.as_raw_fd(), position, len, libc::SYNC_FILE_RANGE_WRITE) };
}

/// Writes the dirty pages of the first `len` bytes, and waits. The kernel reports an error only once: here or
/// at `fdatasync`.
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
    // Where the call is unsupported, `fdatasync` does all the work.
    let is_unsupported = matches!(error.raw_os_error(), Some(libc::ENOSYS | libc::EINVAL | libc::ESPIPE));
    if is_unsupported { Ok(()) } else { Err(error) }
}
