//! Retries a failed read before its bytes count as lost. A device that is out of reach for a moment gives the
//! same errors as a bad sector.

use std::io;
use std::ops::Range;
use std::time::Duration;

use loggos_sync::thread;

use super::{DiskFile, is_unreadable, read_lossy_once};

/// The pause before each retry, in milliseconds. Every bad sector that a start reads delays it by their sum.
const PAUSES_MS: [u64; 4] = [10, 50, 200, 1000];

/// Calls `read`, and again for about a second while it finds `file` [unreadable](is_unreadable).
///
/// # Errors
/// That of the last call.
pub fn retry_read<T>(
    file: &(impl DiskFile + ?Sized),
    mut read: impl FnMut() -> io::Result<T>,
) -> io::Result<T> {
    for pause_ms in PAUSES_MS {
        match read() {
            Err(error) if is_unreadable(&error) => {}
            outcome => return outcome,
        }

        // A simulated file has no descriptor, and its faults don't end with time.
        if file.descriptor().is_some() {
            thread::sleep(Duration::from_millis(pause_ms));
        }
    }
    read()
}

/// Fills `buffer` from `position`, with zeros for the pages that stay unreadable after [`retry_read`].
/// Returns the ranges of those in `buffer`.
///
/// # Errors
/// Any other of the disk's.
pub fn read_lossy(file: &dyn DiskFile, buffer: &mut [u8], position: u64) -> io::Result<Vec<Range<usize>>> {
    match file.read_exact_with_retries(buffer, position) {
        Ok(()) => Ok(Vec::new()),
        Err(error) if is_unreadable(&error) => read_lossy_once(file, buffer, position),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use std::io::IoSlice;
    use std::path::Path;

    use super::*;
    use crate::disk::{DIRECT_ALIGNMENT, Disk, OpenMode};
    use crate::disk_sim::{Faults, SimDisk};

    #[test]
    fn only_pages_that_stay_unreadable_are_lost() {
        let path = Path::new("/file");
        let content = [7; 3 * DIRECT_ALIGNMENT];
        let disk = SimDisk::new(0, Faults::default());
        let file = disk.open(path, OpenMode { create: true, ..OpenMode::default() }).expect("a file");
        file.write_all_at(&[IoSlice::new(&content)], 0).expect("written");
        let mut found = [0; 3 * DIRECT_ALIGNMENT];

        disk.fail_reads(path, 0, PAUSES_MS.len() as u64);
        assert!(read_lossy(file.as_ref(), &mut found, 0).expect("read").is_empty());
        assert_eq!(found, content);

        disk.break_sector(path, DIRECT_ALIGNMENT);
        let second_page = DIRECT_ALIGNMENT..2 * DIRECT_ALIGNMENT;
        assert_eq!(read_lossy(file.as_ref(), &mut found, 0).expect("read"), [second_page]);
    }
}
