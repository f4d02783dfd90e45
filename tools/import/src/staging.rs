//! Makes a data directory appear whole or not at all.
//!
//! Files are written below a subdirectory whose presence keeps servers from starting, and moved out of it at
//! the end. That works in a mount point, which can't be renamed. A target that doesn't exist yet is built in
//! the same way under a sibling's name. The next import removes what a killed one has left.

use std::fmt::Debug;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use loggos_runtime::data_dir::{ADDRESSES_FILE, FORMAT_FILE, IMPORT_IN_PROGRESS};
use loggos_storage::disk::{Disk, FsDisk, OpenMode};

const LOCK: &str = "lock";
/// A directory with only these counts as empty.
const IGNORED: [&str; 3] = [LOCK, FORMAT_FILE, "lost+found"];
const KAFKAS_FILE: &str = "meta.properties";
/// All that an import may write.
const PARTS: [&str; 2] = ["broker", "coordinator"];

#[derive(Debug, thiserror::Error)]
pub enum StagingError {
    #[error("--data-dir: {} is not empty (it has {name:?}); name a new or empty directory", .dir.display())]
    NotEmpty { dir: PathBuf, name: String },
    #[error("--data-dir: {} is in use by another process", .0.display())]
    InUse(PathBuf),
    #[error(
        "--data-dir: {} is inside {}, which must stay unchanged; for an in-place import, name one of Kafka's \
         log.dirs itself", .dir.display(), .original.display())]
    InsideOriginal { dir: PathBuf, original: PathBuf },
    #[error("--data-dir: can't write {}: {}", .0.display(), .1)]
    Io(PathBuf, #[source] io::Error),
}

/// A data directory that is being written. Dropping it removes all that was written.
#[derive(Debug)]
pub struct Staging {
    disk: Arc<dyn Disk>,
    target: PathBuf,
    /// The target, or the sibling that will be renamed to it.
    root: PathBuf,
    work: PathBuf,
    is_committed: bool,
    _lock: Box<dyn Debug + Send + Sync>,
}

impl Staging {
    /// Begins to write `target`, which must pass [`check`](Self::check).
    pub fn begin(target: &Path, originals: &[PathBuf]) -> Result<Self, StagingError> {
        Self::begin_on(Arc::new(FsDisk), Self::check(target, originals)?)
    }

    /// Resolves `target`. It must be a log directory among the `originals`, or else missing or empty, and
    /// outside them. Writes nothing.
    pub fn check(target: &Path, originals: &[PathBuf]) -> Result<PathBuf, StagingError> {
        let dir = resolve(target).map_err(|error| StagingError::Io(target.to_owned(), error))?;
        let originals: Vec<_> = originals.iter().filter_map(|original| resolve(original).ok()).collect();
        if dir.join(KAFKAS_FILE).exists() {
            if !originals.contains(&dir) {
                return Err(StagingError::NotEmpty { dir, name: KAFKAS_FILE.to_owned() });
            }
        } else if let Some(original) = originals.into_iter().find(|original| dir.starts_with(original)) {
            return Err(StagingError::InsideOriginal { dir, original });
        }

        if dir.exists() {
            check_empty(&FsDisk, &dir)?;
        }
        Ok(dir)
    }

    fn begin_on(disk: Arc<dyn Disk>, target: PathBuf) -> Result<Self, StagingError> {
        let failed = |error| StagingError::Io(target.clone(), error);
        let root = if disk.exists(&target).map_err(failed)? {
            target.clone()
        } else {
            let name = target.file_name().unwrap_or_default().to_string_lossy();
            target.with_file_name(format!(".{name}.{IMPORT_IN_PROGRESS}"))
        };

        disk.create_dir_all(&root).map_err(failed)?;
        let lock = disk.lock(&root.join(LOCK)).map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => StagingError::InUse(target.clone()),
            _ => failed(error),
        })?;
        if root == target {
            check_empty(&*disk, &target)?;
        }

        let work = root.join(IMPORT_IN_PROGRESS);
        let staging = Self { disk, target: target.clone(), root, work, is_committed: false, _lock: lock };
        staging.clear().map_err(failed)?;
        staging.disk.create_dir_all(&staging.work).map_err(failed)?;
        staging.disk.sync_dir(&staging.root).map_err(failed)?;
        Ok(staging)
    }

    /// Where to write the subdirectories `broker` and `coordinator`. It is on the target's file system.
    pub fn path(&self) -> &Path {
        &self.work
    }

    /// Syncs all files and directories, and makes them the target's content.
    pub fn commit(mut self) -> Result<(), StagingError> {
        self.publish().map_err(|error| StagingError::Io(self.target.clone(), error))
    }

    fn publish(&mut self) -> io::Result<()> {
        sync_all(&*self.disk, &self.work)?;
        for entry in self.disk.list(&self.work)? {
            assert!(PARTS.contains(&entry.name.as_str()), "an import writes only what the next can remove");
            self.disk.rename(&self.work.join(&entry.name), &self.root.join(&entry.name))?;
        }
        self.disk.sync_dir(&self.work)?;
        self.disk.sync_dir(&self.root)?;

        self.disk.remove_dir_all(&self.work)?;
        // From here on a server may start on the target, so nothing may be removed from it.
        self.is_committed = self.root == self.target;
        self.disk.sync_dir(&self.root)?;

        if self.root != self.target {
            self.disk.rename(&self.root, &self.target)?;
            self.is_committed = true;
            if let Some(parent) = self.target.parent() {
                self.disk.sync_dir(parent)?;
            }
        }
        Ok(())
    }

    /// Removes what an import has written.
    ///
    /// No server's data is among it. `root` is either the import's own sibling directory, or has passed
    /// `check_empty` under the lock. That accepts `PARTS` only beside the marker, on which no server starts.
    /// The marker goes last, so that the next import recognises what a crash leaves here.
    fn clear(&self) -> io::Result<()> {
        for name in PARTS.into_iter().chain([IMPORT_IN_PROGRESS]) {
            if self.disk.exists(&self.root.join(name))? {
                self.disk.remove_dir_all(&self.root.join(name))?;
                self.disk.sync_dir(&self.root)?;
            }
        }
        Ok(())
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        if self.is_committed {
            return;
        }

        // If this fails, the marker stays and the next import tries again.
        if self.clear().is_ok() {
            let _ = match self.root == self.target {
                true => self.disk.remove_file(&self.root.join(LOCK)),
                false => self.disk.remove_dir_all(&self.root),
            };
        }
    }
}

/// Accepts an empty directory, and one with only the remains of an import or the files of Kafka.
fn check_empty(disk: &dyn Disk, dir: &Path) -> Result<(), StagingError> {
    let entries = disk.list(dir).map_err(|error| StagingError::Io(dir.to_owned(), error))?;
    let is_unfinished = entries.iter().any(|entry| entry.name == IMPORT_IN_PROGRESS);
    let is_leftover = |name: &str| is_unfinished && (name == IMPORT_IN_PROGRESS || PARTS.contains(&name));
    let is_kafkas = entries.iter().any(|entry| entry.name == KAFKAS_FILE);
    let is_ours = |name: &str| name == ADDRESSES_FILE || PARTS.contains(&name);

    let mut names = entries.into_iter().map(|entry| entry.name).filter(|name| !is_kafkas || is_ours(name));
    match names.find(|name| !IGNORED.contains(&name.as_str()) && !is_leftover(name)) {
        Some(name) => Err(StagingError::NotEmpty { dir: dir.to_owned(), name }),
        None => Ok(()),
    }
}

fn sync_all(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    for entry in disk.list(dir)? {
        let path = dir.join(&entry.name);
        match entry.is_dir {
            true => sync_all(disk, &path)?,
            false => disk.open(&path, OpenMode { read_only: true, ..OpenMode::default() })?.sync_data()?,
        }
    }
    disk.sync_dir(dir)
}

/// The absolute path without symbolic links. Its last components need not exist.
pub(crate) fn resolve(path: &Path) -> io::Result<PathBuf> {
    let path = std::path::absolute(path)?;
    match (path.canonicalize(), path.parent().zip(path.file_name())) {
        (Err(error), Some((parent, name))) if error.kind() == io::ErrorKind::NotFound => {
            Ok(resolve(parent)?.join(name))
        }
        (resolved, _) => resolved,
    }
}

#[cfg(test)]
mod tests {
    use std::io::IoSlice;

    use loggos_disk_sim::{Faults, SimDisk};

    use super::*;

    fn import(disk: &SimDisk, target: &Path) -> Result<(), Box<dyn std::error::Error>> {
        let staging = Staging::begin_on(Arc::new(disk.clone()), target.to_owned())?;
        for part in PARTS.map(|part| staging.path().join(part)) {
            disk.create_dir_all(&part)?;
            let file = disk.open(&part.join("file"), OpenMode { create: true, ..OpenMode::default() })?;
            file.write_all_at(&[IoSlice::new(b"data")], 0)?;
        }
        Ok(staging.commit()?)
    }

    #[test]
    fn a_crash_at_any_step_leaves_all_or_what_the_next_import_replaces() {
        let target = Path::new("/target");
        let has = |disk: &SimDisk, name: &str| disk.exists(&target.join(name)).expect("a working disk");
        for (is_mounted, seed) in
            [true, false].into_iter().flat_map(|is_mounted| (0..5).map(move |seed| (is_mounted, seed)))
        {
            for step in 0.. {
                let disk = SimDisk::new(seed, Faults::default());
                if is_mounted {
                    disk.create_dir_all(target)
                        .and_then(|()| disk.sync_dir("/".as_ref()))
                        .expect("a directory");
                }
                disk.set_faults(Faults { crash_at: Some(disk.steps() + step), ..Faults::default() });
                let is_done = import(&disk, target).is_ok();
                let disk = disk.after_crash(seed, Faults::default());
                let is_served = !has(&disk, IMPORT_IN_PROGRESS) && PARTS.iter().any(|part| has(&disk, part));
                assert!(is_served || !is_done, "step {step}");
                if !is_served {
                    import(&disk, target).expect("the second import");
                }
                for part in PARTS {
                    assert!(disk.files().contains(&(target.join(part).join("file"), 4)), "step {step}");
                }
                if is_done {
                    break;
                }
            }
        }
    }

    #[test]
    fn a_refused_or_failed_import_leaves_nothing() {
        let dir = tempfile::tempdir().expect("a directory");
        let root = dir.path();
        let new = dir.path().join("new");
        for target in [root, &new] {
            let staging = Staging::begin(target, &[]).expect("an empty target");
            assert!(matches!(Staging::begin(target, &[]), Err(StagingError::InUse(_))));
            std::fs::create_dir(staging.path().join("broker")).expect("a directory");
        }
        assert!(matches!(Staging::begin(&new, &[root.to_owned()]), Err(StagingError::InsideOriginal { .. })));
        assert_eq!(FsDisk.list(root).expect("a directory"), []);
        std::fs::create_dir(root.join("coordinator")).expect("a directory");
        assert!(matches!(Staging::begin(root, &[]), Err(StagingError::NotEmpty { .. })));
        assert_eq!(FsDisk.list(root).expect("a directory").len(), 1);
    }
}
