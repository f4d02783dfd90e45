//! inotify.

use std::io;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};

use super::magic::{self, BTRFS, EXT4, F2FS, OVERLAY, TMPFS, XFS, ZFS};
use crate::types::{Change, Event, Watch};

const EVENT_BUFFER: usize = 16 * 1024;
/// Events read at a time: the default length of the kernel's queue.
const EVENT_LIMIT: usize = 16_384;

pub fn open() -> io::Result<OwnedFd> {
    Ok(inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC)?)
}

pub fn add(queue: &OwnedFd, dir: &Path) -> io::Result<Watch> {
    let flags =
        WatchFlags::CREATE | WatchFlags::DELETE | WatchFlags::MOVE | WatchFlags::MODIFY | WatchFlags::ATTRIB;
    Ok(Watch(inotify::add_watch(queue, dir, flags)?))
}

pub fn remove(queue: &OwnedFd, watch: Watch) {
    let _ = inotify::remove_watch(queue, watch.0);
}

pub fn read(queue: &OwnedFd, on_event: &mut dyn FnMut(Event<'_>)) {
    let mut buffer = [MaybeUninit::uninit(); EVENT_BUFFER];
    let mut reader = inotify::Reader::new(queue, &mut buffer);

    let mut count = 0;
    while (count <= EVENT_LIMIT || !reader.is_buffer_empty())
        && let Ok(event) = reader.next()
    {
        count += 1;
        let watch = Watch(event.wd());
        on_event(match event.file_name() {
            Some(name) => Event::Entry(watch, name, change(event.events())),
            None if event.events().contains(ReadFlags::QUEUE_OVERFLOW) => Event::Overflow,
            None => Event::Directory(watch),
        });
    }
}

fn change(flags: ReadFlags) -> Change {
    if flags.intersects(ReadFlags::CREATE | ReadFlags::MOVED_TO) {
        Change::Added
    } else if flags.intersects(ReadFlags::DELETE | ReadFlags::MOVED_FROM) {
        Change::Removed
    } else {
        Change::Modified
    }
}

pub fn sees_every_write(dir: &Path) -> bool {
    const LOCAL: [u32; 7] = [EXT4, XFS, BTRFS, TMPFS, OVERLAY, ZFS, F2FS];
    rustix::fs::statfs(dir).is_ok_and(|found| LOCAL.contains(&magic::of(&found)))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_file_is_added_modified_and_removed_and_then_the_watch_ends() {
        let dir = tempfile::tempdir().unwrap();
        let queue = open().unwrap();
        let watch = add(&queue, dir.path()).unwrap();

        fs::write(dir.path().join("a"), "text").unwrap();
        fs::remove_file(dir.path().join("a")).unwrap();
        remove(&queue, watch);

        let entry = |change| Event::Entry(watch, c"a", change);
        let expected =
            [entry(Change::Added), entry(Change::Modified), entry(Change::Removed), Event::Directory(watch)];
        let mut expected = expected.into_iter();
        read(&queue, &mut |event| assert_eq!(Some(event), expected.next()));
        assert_eq!(expected.next(), None);
    }
}
