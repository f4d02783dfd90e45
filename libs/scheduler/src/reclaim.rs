//! Frees the blocks of large deleted files in steps. On a file system that is mounted with `discard`, freeing
//! a whole segment stalls every write to the disk.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread;
use std::time::{Duration, Instant};

use loggos_platform::file::is_open_only_here;
use loggos_storage::disk::{Disk, FsDisk};
use loggos_storage::space;

use crate::{Device, PerDevice, busy_device, is_busy, lower_priority, paced};

/// Each waiting file holds a descriptor and its disk space, so further ones are freed at once.
const QUEUE_LIMIT: usize = 16;
/// How long readers get to close a deleted file. If one is left afterwards, its close frees the file.
const GRACE: Duration = Duration::from_millis(250);

struct Deleted {
    file: File,
    dir: PathBuf,
    at: Instant,
}

/// A device gets its queue and its thread when it first has a file to free in steps.
static QUEUES: PerDevice<SyncSender<Deleted>> = PerDevice::new();

fn start_thread(device: Device) -> SyncSender<Deleted> {
    let (queue, files) = sync_channel::<Deleted>(QUEUE_LIMIT);
    // Without the thread, or after any error, closing a file frees it.
    let _ = thread::Builder::new().name("reclaim".to_owned()).spawn(move || {
        lower_priority();
        for Deleted { file, dir, at } in files {
            thread::sleep(GRACE.saturating_sub(at.elapsed()));
            let _ = shrink(&file, &dir, || is_busy(device) && has_space(&dir));
        }
    });
    queue
}

/// The page cache's largest folio. A truncation inside one would zero bytes that `sendfile` has queued.
fn step_bytes() -> u64 {
    (rustix::param::page_size() as u64).pow(2) / size_of::<usize>() as u64
}

/// As [`fs::remove_file`], but a busy disk gets the space back shortly afterwards.
pub(crate) fn remove_file(path: &Path) -> io::Result<()> {
    let is_large = |found: fs::Metadata| found.nlink() == 1 && found.len() > 2 * step_bytes();
    let kept = if let Some(dir) = path.parent()
    && busy_device().is_some()
    && path.symlink_metadata().is_ok_and(is_large)
    && let device = FsDisk.device(dir)
    && is_busy(device)
    // Only a local file system knows all readers of a file.
    && FsDisk.file_system(dir).is_some()
    && let Ok(file) = File::options().write(true).open(path)
    {
        Some((file, dir.to_owned(), device))
    } else {
        None
    };

    fs::remove_file(path)?;
    if let Some((file, dir, device)) = kept {
        let queue = QUEUES.with(device, || start_thread(device), |queue| queue.clone());
        let _ = queue.try_send(Deleted { file, dir, at: Instant::now() });
    }
    Ok(())
}

/// Whether a quarter of the disk is free. On a fuller one, the tier evicts and queues lose their holds.
fn has_space(dir: &Path) -> bool {
    space::disk_space(dir).is_ok_and(|disk| disk.available > disk.used / 3)
}

/// Truncates a deleted file in steps, while its space `can_wait`.
///
/// No reader loses bytes: the file has no name left, and each step first checks that it is open only here.
/// Closing the file frees whatever remains.
fn shrink(file: &File, dir: &Path, can_wait: impl Fn() -> bool) -> io::Result<()> {
    let found = file.metadata()?;
    let step = step_bytes();
    if found.nlink() > 0 {
        return Ok(());
    }

    // A power cut must not bring back the name of a truncated file.
    FsDisk.sync_dir(dir)?;

    for steps_left in (0..found.len().div_ceil(step)).rev() {
        if !can_wait() || !is_open_only_here(file) {
            break;
        }
        paced(Device::numbered(found.dev()), step as usize, || file.set_len(steps_left * step))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    mod on_linux {
        use super::*;

        #[test]
        fn a_file_shrinks_in_steps_once_it_has_no_name_and_no_reader() {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("segment");
            let len = 3 * step_bytes() + 1;
            let file = File::create(&path).unwrap();
            file.set_len(len).unwrap();
            let len_after = |steps| {
                let left = Cell::new(steps);
                shrink(&file, dir.path(), || left.replace(left.get() - 1) > 0).unwrap();
                file.metadata().unwrap().len()
            };
            assert_eq!(len_after(9), len, "it has a name");
            let reader = File::open(&path).unwrap();
            remove_file(&path).unwrap();
            assert_eq!(len_after(9), len, "it has a reader");
            drop(reader);
            assert_eq!([2, 9].map(len_after), [2 * step_bytes(), 0]);
        }
    }
}
