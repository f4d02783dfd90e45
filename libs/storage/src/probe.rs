//! Probes a disk with the calls that the log uses: whether it takes a durable write, and has space.

use std::hash::{BuildHasher, RandomState};
use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use crate::contention::Device;
use crate::disk::{DIRECT_ALIGNMENT, Disk, DiskFile, OpenMode};
use crate::write_behind::WriteBehind;

/// A file without a name, so that its space is freed however the process ends.
#[derive(Debug)]
pub struct ScratchFile {
    file: WriteBehind,
    len: u64,
}

impl ScratchFile {
    /// Creates the file at `path` and removes that name.
    pub fn create(disk: &dyn Disk, path: &Path) -> io::Result<Self> {
        Ok(Self { file: WriteBehind::new(create_unlinked(disk, path)?), len: 0 })
    }

    /// Appends durably.
    pub fn append(&mut self, bytes: Bytes) -> io::Result<()> {
        let len = bytes.len() as u64;
        self.file.reserve(self.len, len)?;

        self.file.enqueue([bytes], self.len);
        self.len += len;
        self.file.drain_direct(Device::unknown())?;
        self.file.sync_data()
    }
}

fn create_unlinked(disk: &dyn Disk, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
    let file = disk.open(path, OpenMode { create: true, truncate: true, ..OpenMode::default() })?;
    disk.remove_file(path)?;
    Ok(file)
}

/// A page in a file without a name, which is overwritten to see whether its disk works.
#[derive(Debug)]
pub struct WriteProbe(Arc<dyn DiskFile>);

impl WriteProbe {
    /// Creates a probe in `dir`.
    pub fn create(disk: &dyn Disk, dir: &Path) -> io::Result<Self> {
        Self::create_at(disk, &dir.join("write-probe"))
    }

    /// Creates a probe by way of `path`, which no other thread may use meanwhile.
    pub(crate) fn create_at(disk: &dyn Disk, path: &Path) -> io::Result<Self> {
        create_unlinked(disk, path).map(Self)
    }

    /// Writes the page durably.
    pub fn write(&self) -> io::Result<()> {
        self.0.write_all_at(&[IoSlice::new(&[1; DIRECT_ALIGNMENT])], 0)?;
        self.0.sync_data()
    }

    /// Checks that `bytes` are free. The next write needs a new page, for file systems that can't reserve.
    pub fn check_space(&self, bytes: u64) -> io::Result<()> {
        let reserved = self.0.reserve(0, bytes);
        // A reservation that fails may keep what it got.
        self.0.set_len(0).and(reserved)
    }
}

/// Checks whether a disk works again after an operation on the file `failed` below `dir` has failed. This
/// says nothing about earlier writes.
pub fn check_recovered(disk: &dyn Disk, dir: &Path, failed: Option<&Path>) -> io::Result<()> {
    WriteProbe::create(disk, dir)?.write()?;
    let file = failed.and_then(|path| disk.open(path, OpenMode::default()).ok());
    file.map_or(Ok(()), |file| file.sync_data())
}

/// Bytes that no disk or file system can compress.
pub fn incompressible(len: usize) -> Bytes {
    let hasher = RandomState::new();
    let words: Vec<_> = (0..len.div_ceil(8)).map(|index| hasher.hash_one(index).to_ne_bytes()).collect();
    Bytes::from(words.into_flattened()).slice(..len)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::FsDisk;

    #[test]
    fn a_scratch_file_has_no_name() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut file = ScratchFile::create(&FsDisk, &dir.path().join("scratch")).expect("created");
        file.append(incompressible(10_000)).expect("appended");
        assert_eq!(FsDisk.list(dir.path()).expect("listed"), []);
    }
}
