//! Distinguishes a file or a directory from its copies, as far as the file system allows.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::UNIX_EPOCH;

use loggos_platform::file::{Volatile, volatile_kind};
use serde::{Deserialize, Serialize};

/// A file's inode and creation time. A copy doesn't preserve them, but moving the disk to another machine
/// does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileFingerprint {
    inode: u64,
    /// The creation time in nanoseconds since 1970, if the file system records it.
    #[serde(default)]
    born: Option<u64>,
}

/// Whether a file is the original whose inode and creation time were recorded, or a copy of it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FileProvenance {
    #[default]
    Original,
    Copy,
    /// The file's inode or creation time has changed in a way that can also happen without copying. Like a
    /// copy, the file's directory is assumed to possibly lack recent writes. Unlike a proven copy, it never
    /// causes a start to be refused.
    Unknown,
}

/// A file's current inode and creation time, and how the file is stored on overlayfs, which can change both.
#[derive(Clone, Copy, Debug)]
pub struct ObservedFile {
    pub id: FileFingerprint,
    layering: Layering,
}

/// How a file is stored on overlayfs. At the first write, overlayfs *copies up* an image's file and its
/// parent directories, which gives them new creation times.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Layering {
    /// The file is not on overlayfs, or is a directory in a single layer.
    Plain,
    /// A regular file on overlayfs. Its inode number stays the same when overlayfs copies it to the upper
    /// layer.
    File,
    /// A directory that is in several overlayfs layers, as after a write has copied it to the upper layer.
    MergedDirectory,
}

impl FileFingerprint {
    pub fn of(metadata: &Metadata) -> Self {
        let born = metadata.created().ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok());
        Self { inode: metadata.ino(), born: born.and_then(|since| u64::try_from(since.as_nanos()).ok()) }
    }
}

impl ObservedFile {
    /// Takes the inode and creation time from `metadata`, and checks whether `path` is on overlayfs. Blocks
    /// on disk I/O.
    pub fn at(path: &Path, metadata: &Metadata) -> Self {
        let layering = if !matches!(volatile_kind(path), Ok(Some(Volatile::Overlay))) {
            Layering::Plain
        } else if !metadata.is_dir() {
            Layering::File
        } else if metadata.nlink() == 1 {
            // Overlayfs reports a link count of 1 for a directory that is merged from several layers, whereas
            // an ordinary directory has at least 2.
            Layering::MergedDirectory
        } else {
            Layering::Plain
        };
        Self { id: FileFingerprint::of(metadata), layering }
    }

    #[cfg(test)]
    pub const fn with_id(inode: u64, born: Option<u64>) -> Self {
        Self { id: FileFingerprint { inode, born }, layering: Layering::Plain }
    }

    pub fn provenance(self, recorded: FileFingerprint) -> FileProvenance {
        let has_same_inode = self.id.inode == recorded.inode;
        let may_be_copied_up = match self.layering {
            Layering::Plain => false,
            Layering::File => has_same_inode,
            Layering::MergedDirectory => true,
        };

        match (recorded.born, self.id.born) {
            (Some(then), Some(now)) if then == now => FileProvenance::Original,
            (None, _) | (_, None) if has_same_inode => FileProvenance::Original,
            // Shared folders and other FUSE file systems number their files anew at each mount.
            (None, None) => FileProvenance::Unknown,
            _ if may_be_copied_up => FileProvenance::Unknown,
            _ => FileProvenance::Copy,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_creation_time_that_no_copy_up_explains_proves_a_copy() {
        use FileProvenance::{Copy, Original, Unknown};
        use Layering::{File, MergedDirectory, Plain};

        let cases = [
            (Some(5), (2, Some(5)), Plain, Original),
            (Some(5), (1, Some(6)), Plain, Copy),
            (Some(5), (2, None), Plain, Copy),
            (None, (1, None), Plain, Original),
            (None, (2, None), Plain, Unknown),
            (Some(5), (1, Some(6)), File, Unknown),
            (Some(5), (2, Some(6)), File, Copy),
            (Some(5), (2, Some(6)), MergedDirectory, Unknown),
        ];
        for (recorded_birth, (inode, born), layering, expected) in cases {
            let found = ObservedFile { id: FileFingerprint { inode, born }, layering };
            assert_eq!(
                found.provenance(FileFingerprint { inode: 1, born: recorded_birth }),
                expected,
                "{found:?}"
            );
        }
    }
}
