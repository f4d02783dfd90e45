//! Remembers the mount point of each log directory. A disk that failed to mount leaves an empty path, which
//! must not be mistaken for a new disk: the replicas would fill the underlying file system.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use loggos_storage::disk::{Disk, FsDisk};
use serde::{Deserialize, Serialize};

const FILE: &str = "log-dirs.json";

/// The mount point of each directory of `--log-dirs`, as of the last start.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct MountPoints(BTreeMap<PathBuf, PathBuf>);

impl MountPoints {
    /// Reads the mount points that are recorded in `dir`; none if the file is missing or corrupt. The empty
    /// path of an unmounted disk is then taken for a new disk. That loses no records, since the broker leaves
    /// the ISRs of the replicas that it lacks.
    pub fn read(dir: &Path) -> Self {
        fs::read(dir.join(FILE))
            .ok()
            .and_then(|bytes| serde_json::from_slice(&bytes).ok())
            .unwrap_or_default()
    }

    /// The directories of the last start with `--log-dirs`.
    pub fn names(&self) -> Vec<String> {
        self.0.keys().map(|path| path.display().to_string()).collect()
    }

    /// Whether the disk that held `path` is no longer mounted there. Waits for the disk.
    pub fn is_unmounted(&self, path: &Path) -> bool {
        let Some(before) = self.0.get(path) else { return false };
        path.parent().is_some_and(|parent| !parent.exists()) || !mount_point(path).starts_with(before)
    }

    /// Records the mount points of the `open` directories, and forgets directories that are no longer
    /// `listed`. Waits for the disks.
    pub fn update<'a>(
        &self,
        dir: &Path,
        listed: &[PathBuf],
        open: impl Iterator<Item = &'a Path>,
    ) -> io::Result<()> {
        let mut next = self.clone();
        next.0.retain(|path, _| listed.contains(path));
        next.0.extend(open.map(|path| (path.to_owned(), mount_point(path).to_owned())));
        if next == *self {
            return Ok(());
        }

        FsDisk.replace(&dir.join(FILE), &serde_json::to_vec_pretty(&next)?)
    }
}

/// The mount point of `path`: its highest ancestor on the same device. If `path` doesn't exist, its nearest
/// existing ancestor determines the device.
fn mount_point(path: &Path) -> &Path {
    let mut existing = path.ancestors().filter_map(|one| Some((one, fs::metadata(one).ok()?.dev())));
    let Some((nearest, device)) = existing.next() else { return path };
    existing.take_while(|(_, other)| *other == device).last().map_or(nearest, |(highest, _)| highest)
}
