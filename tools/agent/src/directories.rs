//! Directory listings, and which of their entries may have changed. inotify keeps them current where it
//! works. A sweep at a fixed rate finds the rest: changes on network file systems, through hard links, or
//! through `mmap`.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{DirEntryExt, MetadataExt};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use std::{fs, io};

use loggos_platform::watch::{self, Change, Event, Watch};

use crate::file_identity::FileId;
use crate::pattern::{join, split};

/// A directory can change again within this time and keep its timestamps.
const TIME_GRANULARITY: Duration = Duration::from_secs(2);
/// Without inotify, a directory up to this size is listed anew for each search; a larger one once per poll.
const SMALL_DIRECTORY: usize = 256;

struct Directory {
    id: FileId,
    /// Its change time at the last listing, and when that was first seen.
    ctime: ((i64, i64), Instant),
    listed: Instant,
    watch: Option<Watch>,
    /// inotify reports its changes.
    is_watched: bool,
    /// The full paths of its entries.
    paths: BTreeSet<Arc<str>>,
    /// Those among them that are directories.
    subdirectories: BTreeSet<Arc<str>>,
}

/// The directories that patterns, links and rotation lead to.
pub struct Directories {
    inotify: io::Result<OwnedFd>,
    listings: BTreeMap<Arc<str>, Directory>,
    /// Links can give one directory several paths.
    watches: BTreeMap<Watch, Vec<Arc<str>>>,
    changed: BTreeSet<Arc<str>>,
    /// The entries of some directories by inode number, kept for one poll.
    inodes: BTreeMap<String, BTreeMap<u64, Arc<str>>>,
    /// The directory and path at which the sweeps of unwatched and of watched directories have stopped.
    sweeps: [Option<(Arc<str>, Arc<str>)>; 2],
    polled: Instant,
    has_warned: bool,
}

impl Directories {
    pub fn new() -> Self {
        Self {
            inotify: watch::open(),
            listings: BTreeMap::new(),
            watches: BTreeMap::new(),
            changed: BTreeSet::new(),
            inodes: BTreeMap::new(),
            sweeps: [None, None],
            polled: Instant::now(),
            has_warned: false,
        }
    }

    /// Lists a directory and keeps its listing current from now on. Its entries count as changed.
    pub fn add(&mut self, path: &str) -> io::Result<()> {
        let outcome = self.refresh(path, false);
        if outcome.is_err() {
            self.remove(path);
        }
        outcome
    }

    pub fn contains(&self, path: &str) -> bool {
        self.listings.contains_key(path)
    }

    /// Whether a path is a link back to a directory above it.
    pub fn is_loop(&self, path: &str, id: FileId) -> bool {
        let mut above =
            std::iter::successors(Some(path), |path| Some(split(path).0).filter(|up| up != path)).skip(1);
        above.any(|path| self.listings.get(path).is_some_and(|directory| directory.id == id))
    }

    /// The names that a directory holds at this moment and that begin with one of `prefixes`.
    pub fn names(&mut self, path: &str, prefixes: &[String]) -> Vec<String> {
        let Some(directory) = self.current(path) else { return Vec::new() };

        let mut names = Vec::new();
        for prefix in prefixes.iter().map(|prefix| join(path, prefix)) {
            let from = directory.paths.range::<str, _>((Included(prefix.as_str()), Unbounded));
            names.extend(
                from.take_while(|path| path.starts_with(&prefix)).map(|path| split(path).1.to_owned()),
            );
        }
        names
    }

    /// The paths of the subdirectories that a directory has at this moment. There are none if they are more
    /// than `limit`.
    pub fn subdirectories(&mut self, path: &str, limit: usize) -> Vec<Arc<str>> {
        match self.current(path) {
            Some(Directory { subdirectories, .. }) if subdirectories.len() <= limit => {
                subdirectories.iter().cloned().collect()
            }
            _ => Vec::new(),
        }
    }

    /// The entry of a directory that had this inode number when the directory was first searched in this
    /// poll.
    pub fn path_of(&mut self, directory: &str, inode: u64) -> Option<Arc<str>> {
        let inodes = self.inodes.entry(directory.to_owned()).or_insert_with(|| {
            let entries = fs::read_dir(or_dot(directory)).into_iter().flatten().flatten();
            entries
                .map(|entry| (entry.ino(), join(directory, &entry.file_name().to_string_lossy()).into()))
                .collect()
        });
        inodes.get(&inode).cloned()
    }

    /// Drops what `path_of` has kept.
    pub fn forget_inodes(&mut self) {
        self.inodes.clear();
    }

    /// A directory's listing at this moment, unless it can't be read.
    fn current(&mut self, path: &str) -> Option<&Directory> {
        self.read_events();
        self.add(path).ok()?;
        self.listings.get(path)
    }

    /// The entries of the listed directories that `filter` accepts.
    pub fn paths(&self, filter: impl Fn(&str) -> bool) -> impl Iterator<Item = &Arc<str>> {
        self.listings.iter().filter(move |(path, _)| filter(path)).flat_map(|(_, directory)| &directory.paths)
    }

    pub fn take_changed(&mut self) -> BTreeSet<Arc<str>> {
        self.polled = Instant::now();
        self.read_events();
        std::mem::take(&mut self.changed)
    }

    /// Counts the next `budget` entries of the watched or of the unwatched directories as changed.
    pub fn sweep(&mut self, watched: bool, mut budget: usize) {
        let mut at = self.sweeps[usize::from(watched)].take();
        while budget > 0 {
            if let Some((path, last)) = &mut at
                && let Some(directory) = self.listings.get(path)
                && let Some(next) = directory.paths.range::<str, _>((Excluded(&**last), Unbounded)).next()
            {
                self.changed.insert(Arc::clone(next));
                *last = Arc::clone(next);
            } else {
                let from = at.as_ref().map_or(Unbounded, |(path, _)| Excluded(&**path));
                let mut later = self.listings.range::<str, _>((from, Unbounded));
                let Some((path, _)) = later.find(|(_, directory)| directory.is_watched == watched) else {
                    return;
                };
                let path = Arc::clone(path);
                if self.refresh(&path, true).is_err() {
                    self.remove(&path);
                }
                at = Some((path, Arc::default()));
            }
            budget -= 1;
        }
        self.sweeps[usize::from(watched)] = at;
    }

    /// Counts all entries of all directories as changed.
    pub fn sweep_all(&mut self) {
        for is_watched in [false, true] {
            self.sweeps[usize::from(is_watched)] = None;
            self.sweep(is_watched, usize::MAX);
        }
    }

    /// Lists a directory if its listing may be out of date. `verify` distrusts inotify.
    fn refresh(&mut self, path: &str, verify: bool) -> io::Result<()> {
        let metadata = fs::metadata(or_dot(path))?;
        if !metadata.is_dir() {
            return Err(io::ErrorKind::NotADirectory.into());
        }

        let id = file_id(&metadata);
        let ctime = (metadata.ctime(), metadata.ctime_nsec());
        let now = Instant::now();
        match self.listings.get_mut(path).filter(|directory| directory.id == id) {
            Some(directory) if directory.is_watched && !verify => return Ok(()),
            Some(directory) if directory.ctime.0 == ctime => {
                // An unchanged time proves an unchanged directory only if the listing was made after that
                // time's tick had passed.
                let is_current =
                    directory.is_watched || directory.listed > directory.ctime.1 + TIME_GRANULARITY;
                if is_current || (directory.paths.len() > SMALL_DIRECTORY && directory.listed > self.polled) {
                    return Ok(());
                }
            }
            Some(directory) => directory.ctime = (ctime, now),
            None => {
                self.remove(path);
                // The watch precedes the listing, so that no entry appears unseen between them.
                let watch = self.watch(path);
                let is_local = watch::sees_every_write(or_dot(path).as_ref());
                let is_watched = watch.is_some() && is_local;
                let (paths, subdirectories) = Default::default();
                self.listings.insert(
                    path.into(),
                    Directory {
                        id,
                        ctime: (ctime, now),
                        listed: now,
                        watch,
                        is_watched,
                        paths,
                        subdirectories,
                    },
                );
            }
        }

        self.list(path)
    }

    fn list(&mut self, path: &str) -> io::Result<()> {
        let Some(directory) = self.listings.get_mut(path) else { return Ok(()) };
        directory.listed = Instant::now();

        let mut paths = BTreeSet::new();
        let mut subdirectories = BTreeSet::new();
        for entry in fs::read_dir(or_dot(path))? {
            let entry = entry?;
            let path = join(path, &entry.file_name().to_string_lossy());
            let path = directory.paths.get(&*path).cloned().unwrap_or_else(|| path.into());
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                subdirectories.insert(Arc::clone(&path));
            }
            paths.insert(path);
        }

        self.changed.extend(paths.symmetric_difference(&directory.paths).cloned());
        directory.paths = paths;
        directory.subdirectories = subdirectories;
        Ok(())
    }

    fn watch(&mut self, path: &str) -> Option<Watch> {
        let is_at_limit = match &self.inotify {
            Ok(inotify) => match watch::add(inotify, or_dot(path).as_ref()) {
                Ok(watch) => {
                    self.watches.entry(watch).or_default().push(path.into());
                    return Some(watch);
                }
                Err(error) => error.kind() == io::ErrorKind::StorageFull,
            },
            Err(error) => error.kind() != io::ErrorKind::Unsupported,
        };

        if is_at_limit && !self.has_warned {
            self.has_warned = true;
            tracing::warn!(
                path,
                "a limit under fs.inotify is reached; further directories are polled instead"
            );
        }
        None
    }

    fn remove(&mut self, path: &str) {
        let Some(directory) = self.listings.remove(path) else { return };
        self.changed.extend(directory.paths);

        let Some(watch) = directory.watch else { return };
        let Ok(inotify) = &self.inotify else { return };
        let Some(paths) = self.watches.get_mut(&watch) else { return };
        paths.retain(|other| **other != *path);
        if paths.is_empty() {
            self.watches.remove(&watch);
            watch::remove(inotify, watch);
        }
    }

    fn read_events(&mut self) {
        let Ok(inotify) = &self.inotify else { return };
        let mut outdated = Vec::new();
        watch::read(inotify, &mut |event| match event {
            Event::Overflow => outdated.extend(self.listings.keys().cloned()),
            Event::Directory(watch) => {
                outdated.extend(self.watches.get(&watch).into_iter().flatten().cloned())
            }
            Event::Entry(watch, name, change) => {
                for path in self.watches.get(&watch).into_iter().flatten() {
                    let Some(directory) = self.listings.get_mut(path) else {
                        outdated.push(Arc::clone(path));
                        continue;
                    };
                    let entry = join(path, &name.to_string_lossy());
                    let entry = directory.paths.get(&*entry).cloned().unwrap_or_else(|| entry.into());
                    if change == Change::Added {
                        directory.paths.insert(Arc::clone(&entry));
                        if fs::symlink_metadata(&*entry).is_ok_and(|metadata| metadata.is_dir()) {
                            directory.subdirectories.insert(Arc::clone(&entry));
                        }
                    } else if change == Change::Removed {
                        directory.paths.remove(&entry);
                        directory.subdirectories.remove(&entry);
                    }
                    self.changed.insert(entry);
                }
            }
        });

        for path in outdated {
            self.remove(&path);
            // A directory that can't be listed any more is reported when `files` adds it again.
            let _ = self.add(&path);
        }
    }
}

/// A file's identity. The standard library gets the birth time from `statx`.
pub fn file_id(metadata: &fs::Metadata) -> FileId {
    FileId { dev: metadata.dev(), ino: metadata.ino(), birth: nanoseconds(metadata.created()) }
}

/// A time in nanoseconds since 1970; 0 if it is unknown.
pub fn nanoseconds(time: io::Result<SystemTime>) -> u64 {
    time.ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok()).map_or(0, |since| since.as_nanos() as u64)
}

/// A directory's path for system calls, which reject the empty string.
pub const fn or_dot(directory: &str) -> &str {
    if directory.is_empty() { "." } else { directory }
}
