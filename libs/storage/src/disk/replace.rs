//! The atomic replacement of a file: write under a temporary name, sync, rename, sync the directory.

use std::io::{self, IoSlice, Write};
use std::path::Path;

use super::{Disk, DiskFile, OpenMode};

/// How [`Disk::replace_with`] creates the new file.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReplaceOptions<'a> {
    /// The file's path until it is complete, in the same directory. By default `.new` is added to its name.
    pub temporary: Option<&'a Path>,
    /// See [`OpenMode::permissions`].
    pub permissions: Option<u32>,
}

pub(super) fn replace(
    disk: &(impl Disk + ?Sized),
    path: &Path,
    options: ReplaceOptions<'_>,
    write: &mut dyn FnMut(&mut dyn Write) -> io::Result<()>,
) -> io::Result<()> {
    let temporary = options.temporary.map_or_else(|| path.with_added_extension("new"), Path::to_owned);

    // The leftover of a crash may have wider permissions. If it can't be removed, the open below fails.
    if options.permissions.is_some() {
        let _ = disk.remove_file(&temporary);
    }

    let mode =
        OpenMode { create: true, truncate: true, permissions: options.permissions, ..OpenMode::default() };
    let file = disk.open(&temporary, mode)?;
    write(&mut Appender { file: &*file, position: 0 })?;

    // Without this sync, a power cut could leave the new name with a part of the bytes.
    file.sync_data()?;
    disk.rename(&temporary, path)?;

    let directory = path.parent().filter(|parent| !parent.is_empty());
    disk.sync_dir(directory.unwrap_or(Path::new(".")))
}

/// Writes a file from its beginning, without a buffer.
struct Appender<'a> {
    file: &'a dyn DiskFile,
    position: u64,
}

impl Write for Appender<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write_all_at(&[IoSlice::new(bytes)], self.position)?;
        self.position += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;
    use crate::disk::FsDisk;

    #[test]
    fn a_private_file_inherits_nothing_from_a_leftover() {
        let dir = tempfile::tempdir().unwrap();
        let [path, leftover, other] = ["secret", "secret.new", "other"].map(|name| dir.path().join(name));
        fs::write(&other, "kept").unwrap();
        symlink(&other, &leftover).unwrap();

        let options = ReplaceOptions { permissions: Some(0o600), ..ReplaceOptions::default() };
        FsDisk.replace_with(&path, options, &mut |file| file.write_all(b"key")).unwrap();

        assert_eq!(fs::read(&path).unwrap(), b"key");
        assert_eq!(path.symlink_metadata().unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(fs::read(&other).unwrap(), b"kept");
    }
}
