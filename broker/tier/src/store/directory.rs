//! A store in a directory, which several brokers may share. An object is written under a temporary name,
//! synced, and then given its own.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind, IoSlice};
use std::ops::Range;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use bytes::Bytes;
use loggos_registry::clock;
use loggos_storage::disk::{DIRECT_ALIGNMENT, Disk, DiskFile, OpenMode, is_full};

use super::reserve::Reserve;
use super::{LAST_NUMBER, LIVENESS, Object, SNAPSHOTS, Sink, Store, StoreError};
use crate::LARGE_PART_BYTES;

/// The directory of unfinished objects. It stays, and so tells a store from an empty mount point.
const INCOMING: &str = ".incoming";
/// An unfinished object of this age in milliseconds was left by a crash; a younger one may be another
/// broker's.
const ABANDONED_MS: i64 = 600_000;
const READ_BYTES: u64 = 256 << 10;
/// A write takes from the reserve so often, since other brokers refill it meanwhile.
const RELEASES_MAX: usize = 8;

#[derive(Debug)]
pub struct DirectoryStore {
    disk: Arc<dyn Disk>,
    root: PathBuf,
    /// Whether this process has seen the store exist.
    was_seen: AtomicBool,
    /// When abandoned objects were last removed, in milliseconds since 1970.
    cleaned: AtomicI64,
}

impl DirectoryStore {
    /// Touches nothing: the first write creates `root`.
    pub fn new(disk: Arc<dyn Disk>, root: PathBuf) -> Self {
        Self { disk, root, was_seen: AtomicBool::new(false), cleaned: AtomicI64::new(0) }
    }

    fn failed(&self, error: &io::Error) -> StoreError {
        let text = format!("{}: {error}", self.root.display());
        match error.kind() {
            ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem => StoreError::Denied(text),
            _ if is_full(error) => StoreError::Full(text),
            _ => StoreError::Unavailable(text),
        }
    }

    fn unmounted(&self) -> StoreError {
        StoreError::Unavailable(format!("{} holds no store; is its volume mounted?", self.root.display()))
    }

    /// Whether anything was ever written to the store. Fails if it has disappeared.
    fn exists(&self) -> Result<bool, StoreError> {
        let exists = self.disk.exists(&self.root.join(INCOMING)).map_err(|error| self.failed(&error))?;
        let was_seen = self.was_seen.fetch_or(exists, Ordering::Relaxed);
        if was_seen && !exists {
            return Err(self.unmounted());
        }
        Ok(exists)
    }

    /// Names also come from stored bytes, and must not lead out of the root.
    fn path(&self, name: &str) -> Result<PathBuf, StoreError> {
        let is_plain = Path::new(name).components().all(|part| matches!(part, Component::Normal(_)));
        if is_plain { Ok(self.root.join(name)) } else { Err(StoreError::NotFound(name.to_owned())) }
    }

    /// The directories from the one that has `path` up to the root.
    fn parents<'a>(&'a self, path: &'a Path) -> impl Iterator<Item = &'a Path> {
        path.ancestors().skip(1).take_while(|parent| parent.starts_with(&self.root))
    }

    fn create_root(&self) -> io::Result<()> {
        let mut existing = self.root.as_path();
        while let Some(parent) = existing.parent()
            && !self.disk.exists(existing).unwrap_or(true)
        {
            existing = parent;
        }

        self.disk.create_dir_all(&self.root.join(INCOMING))?;
        let mut changed = self.root.ancestors().take_while(|parent| parent.starts_with(existing));
        changed.try_for_each(|parent| self.disk.sync_dir(parent))
    }

    /// A wrong clock can make this remove a file that is still being written. Its writer then fails to give
    /// it a name, so no write that has succeeded is lost.
    fn remove_abandoned(&self) {
        let now = clock::now().raw();
        let incoming = self.root.join(INCOMING);
        if now.abs_diff(self.cleaned.load(Ordering::Relaxed)) < ABANDONED_MS.unsigned_abs() {
            return;
        }

        self.cleaned.store(now, Ordering::Relaxed);
        for entry in self.disk.list(&incoming).unwrap_or_default() {
            if now - entry.modified > ABANDONED_MS {
                let _ = self.disk.remove_file(&incoming.join(entry.name));
            }
        }
    }

    /// Writes an object, in the reserve's room if it has no records and the store is full.
    fn write<T>(
        &self,
        name: &str,
        content: &[u8],
        publish: impl Fn(&Path, &Path) -> io::Result<T>,
    ) -> Result<T, StoreError> {
        let path = self.path(name)?;
        if !self.exists()? {
            self.create_root().map_err(|error| self.failed(&error))?;
            self.was_seen.store(true, Ordering::Relaxed);
        }
        self.remove_abandoned();

        let reserve = Reserve::of(self.disk.as_ref(), &self.root);
        let is_snapshot = Path::new(name).starts_with(SNAPSHOTS);
        if !is_snapshot && name != LAST_NUMBER && !name.starts_with(LIVENESS) {
            // Other faults of the reserve, such as another owner, need not stop the uploads.
            return match reserve.fill(false) {
                Err(error) if is_full(&error) => Err(self.failed(&error)),
                _ => self.write_file(&path, content, &publish),
            };
        }

        let mut written = self.write_file(&path, content, &publish);
        for _ in 0..RELEASES_MAX {
            if !matches!(written, Err(StoreError::Full(_))) || !reserve.release(content.len() as u64) {
                break;
            }
            written = self.write_file(&path, content, &publish);
        }

        // A failure shows at the next upload.
        let _ = reserve.fill(is_snapshot && written.is_ok());
        written
    }

    /// Writes a synced temporary file, which `publish` gives the object's name.
    fn write_file<T>(
        &self,
        path: &Path,
        content: &[u8],
        publish: &impl Fn(&Path, &Path) -> io::Result<T>,
    ) -> Result<T, StoreError> {
        let temporary = self.root.join(INCOMING).join(format!("{:032x}", rand::random::<u128>()));
        let write = || {
            let file = self.disk.open(&temporary, OpenMode { create: true, ..OpenMode::default() })?;
            write_content(file.as_ref(), content)?;
            file.write_out(content.len() as u64)?;
            file.sync_data()?;

            self.disk.create_dir_all(path.parent().unwrap_or(&self.root))?;
            let published = publish(&temporary, path)?;
            // Another writer may have created one of the parent directories, and not synced it yet.
            self.parents(path).try_for_each(|parent| self.disk.sync_dir(parent))?;
            Ok::<_, io::Error>(published)
        };

        let written = write();
        // After a rename the temporary name is gone already. `remove_abandoned` finds any that is left.
        let _ = self.disk.remove_file(&temporary);
        written.map_err(|error| self.failed(&error))
    }

    fn walk(&self, directory: &str, visit: &mut dyn FnMut(Object)) -> Result<(), StoreError> {
        let entries = match self.disk.list(&self.path(directory)?) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            entries => entries.map_err(|error| self.failed(&error))?,
        };
        for entry in entries {
            let name = format!("{directory}/{}", entry.name);
            if entry.is_dir {
                self.walk(&name, visit)?;
            } else {
                visit(Object { name, len: entry.len });
            }
        }
        Ok(())
    }
}

/// Writes a large part around the page cache. A copy there costs more CPU time than the rest of an upload,
/// and displaces records that consumers still want.
fn write_content(file: &dyn DiskFile, content: &[u8]) -> io::Result<()> {
    let is_aligned = content.as_ptr().addr().is_multiple_of(DIRECT_ALIGNMENT);
    if content.len() < LARGE_PART_BYTES || !is_aligned {
        return file.write_all_at(&[IoSlice::new(content)], 0);
    }

    let (whole_pages, rest) = content.split_at(content.len() - content.len() % file.page_bytes() as usize);
    file.write_direct_at(whole_pages, 0)?;
    file.write_all_at(&[IoSlice::new(rest)], whole_pages.len() as u64)
}

impl Store for DirectoryStore {
    fn put(&self, name: &str, content: Bytes) -> Result<(), StoreError> {
        self.write(name, &content, |from, to| self.disk.rename(from, to))
    }

    fn create(&self, name: &str, content: Bytes) -> Result<(), StoreError> {
        // Unlike a rename, a link fails if the name is taken, also on NFS.
        let link = |from: &Path, to: &Path| match self.disk.hard_link(from, to) {
            Err(error) if is_full(&error) => Err(error),
            linked => Ok(linked),
        };
        let Err(error) = self.write(name, &content, link)? else { return Ok(()) };

        match error.kind() {
            ErrorKind::AlreadyExists if self.get(name, None)? == content => Ok(()),
            ErrorKind::AlreadyExists => Err(StoreError::Exists(name.to_owned())),
            ErrorKind::Unsupported | ErrorKind::PermissionDenied => Err(StoreError::Unconditional(format!(
                "{} takes no hard links: {error}",
                self.root.display()
            ))),
            _ => Err(self.failed(&error)),
        }
    }

    fn read(&self, name: &str, range: Option<Range<u64>>, sink: Sink<'_>) -> Result<(), StoreError> {
        let opened = self.disk.open(&self.path(name)?, OpenMode { read_only: true, ..OpenMode::default() });
        let file = match opened {
            // Only a store that is there can lack an object.
            Err(error) if error.kind() == ErrorKind::NotFound => {
                return Err(if self.exists()? {
                    StoreError::NotFound(name.to_owned())
                } else {
                    self.unmounted()
                });
            }
            opened => opened.map_err(|error| self.failed(&error))?,
        };

        let Range { mut start, end } = range.unwrap_or(0..u64::MAX);
        let end = end.min(file.len().map_err(|error| self.failed(&error))?);
        let mut buffer = vec![0; end.saturating_sub(start).min(READ_BYTES) as usize];
        while start < end {
            let chunk = &mut buffer[..(end - start).min(READ_BYTES) as usize];
            file.read_exact_at(chunk, start).map_err(|error| self.failed(&error))?;
            start += chunk.len() as u64;
            if sink(chunk).is_break() {
                break;
            }
        }
        Ok(())
    }

    /// An unmounted volume must not pass for an empty store, also if it disappears during the walk.
    fn list(&self, directory: &str, visit: &mut dyn FnMut(Object)) -> Result<(), StoreError> {
        self.exists()?;
        self.walk(directory, visit)?;
        self.exists().map(drop)
    }

    fn delete(&self, names: &[String]) -> Result<(), StoreError> {
        let unless_missing = |done: io::Result<()>| match done {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(self.failed(&error)),
            _ => Ok(()),
        };

        let mut directories = BTreeSet::new();
        for path in names.iter().filter_map(|name| self.path(name).ok()) {
            unless_missing(self.disk.remove_file(&path))?;
            directories.extend(self.parents(&path).map(Path::to_owned));
        }

        for directory in directories.iter().rev() {
            unless_missing(self.disk.sync_dir(directory))?;
            // The directories of deleted topics would pile up.
            if self.parents(directory).count() > 1 {
                // A writer that loses its directory to this fails to publish, and reports that.
                self.disk.remove_dir_if_empty(directory);
            }
        }

        // Freed room goes to the reserve first, before other users of the volume take it.
        let _ = Reserve::of(self.disk.as_ref(), &self.root).fill(false);
        self.exists().map(drop)
    }
}
