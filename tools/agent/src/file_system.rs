//! The real file system behind [`Disk`]. It keeps a bounded number of files open, closing the least recently
//! used, and reads compressed files through a decompressor.

use std::collections::BTreeMap;
use std::fs::{self, File, Metadata};
use std::io::{self, BufReader, Read, Seek};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::sync::Arc;
use std::time::{Duration, Instant};

use loggos_platform::process::{descriptor_limit, raise_descriptor_limit};
use rustix::io::Errno;

use crate::directories::{Directories, file_id, nanoseconds, or_dot};
use crate::file_identity::{Disk, FileContents, FileId, FileStat};
use crate::pattern::{join, split};

/// The most files that are kept open, however high the system's limit is.
const OPEN_LIMIT: u64 = 4_096;
/// A renamed file is also searched for in a directory's subdirectories, if there are at most so many.
const SUBDIRECTORY_LIMIT: usize = 16;
/// Subdirectories stay watched this long after a search, so that a run of rotations lists each only once.
const BELOW_RETENTION: Duration = Duration::from_secs(10);
/// Bytes read at a time in search of the end of a hole.
const SCAN_BLOCK: usize = 4_096;

pub struct FileSystem {
    pub directories: Directories,
    open: BTreeMap<FileId, Open>,
    limit: usize,
    uses: u64,
    /// The listings of the subdirectories that were searched, and when they were last used. They are apart
    /// from `directories`, since no pattern leads to them.
    below: Option<(Directories, Instant)>,
}

struct Open {
    file: Arc<File>,
    last_use: u64,
    /// A decompressor, and how many bytes it has given.
    stream: Option<(Box<dyn Read + Send>, u64)>,
}

/// Raises the limit of descriptors as far as allowed. Returns how many files may be open; sockets need the
/// rest.
pub fn descriptor_budget() -> usize {
    if let Err(error) = raise_descriptor_limit() {
        tracing::warn!(%error, "can't raise the limit of open files (ulimit -n); continuing with the current one");
    }
    descriptor_limit().map_or(OPEN_LIMIT, |limit| (limit / 2).clamp(1, OPEN_LIMIT)) as usize
}

impl FileSystem {
    pub fn new(limit: usize) -> Self {
        Self { directories: Directories::new(), open: BTreeMap::new(), limit, uses: 0, below: None }
    }

    pub fn open_count(&self) -> usize {
        self.open.len()
    }

    /// The descriptor of a file, if it is open.
    pub fn descriptor(&self, id: FileId) -> Option<Arc<File>> {
        self.open.get(&id).map(|open| Arc::clone(&open.file))
    }

    /// Adds an open file.
    pub fn keep_open(&mut self, id: FileId, file: Arc<File>) {
        self.open.insert(id, Open { file, last_use: 0, stream: None });
    }

    /// Drops what was kept for one poll.
    pub fn next_poll(&mut self) {
        self.directories.forget_inodes();

        self.below.take_if(|(_, used)| used.elapsed() > BELOW_RETENTION);
        if let Some((below, _)) = &mut self.below {
            // Nobody follows these changes, and they would pile up.
            below.take_changed();
        }
    }

    fn open(&mut self, at: &FileStat) -> io::Result<&mut Open> {
        if !self.open.contains_key(&at.id) {
            if self.open.len() >= self.limit {
                self.evict();
            }

            // The path may have become a pipe, whose opening would block.
            let open = || {
                File::options()
                    .read(true)
                    .custom_flags(rustix::fs::OFlags::NONBLOCK.bits() as i32)
                    .open(&*at.path)
            };
            let file = open().or_else(|error| match Errno::from_io_error(&error) {
                Some(Errno::MFILE | Errno::NFILE) => {
                    self.evict();
                    open()
                }
                _ => Err(error),
            })?;
            // Rotation may have put another file at the path. That one is not kept, which gives `NotFound`.
            if file_id(&file.metadata()?) == at.id {
                self.keep_open(at.id, Arc::new(file));
            }
        }

        let open = self.open.get_mut(&at.id).ok_or(io::ErrorKind::NotFound)?;
        self.uses += 1;
        open.last_use = self.uses;
        Ok(open)
    }

    /// Closes the least recently used quarter. Deleted files go last, because they can't be opened again.
    fn evict(&mut self) {
        let mut by_use: Vec<_> = self.open.iter().map(|(id, open)| (open.last_use, *id)).collect();
        by_use.sort_unstable();
        let ids = by_use.iter().map(|(_, id)| *id);
        let named =
            ids.clone().filter(|id| !self.open[id].file.metadata().is_ok_and(|file| file.nlink() == 0));
        let victims: Vec<_> = named.chain(ids).take(by_use.len().div_ceil(4)).collect();
        for id in victims {
            self.close(id);
        }
    }
}

impl Open {
    /// Takes the decompressor, advanced to `offset` or to the end, with its position.
    fn stream_at(&mut self, path: &str, offset: u64) -> io::Result<(Box<dyn Read + Send>, u64)> {
        let (mut stream, position) = match self.stream.take().filter(|(_, position)| *position <= offset) {
            Some(stream) => stream,
            None => {
                self.file.rewind()?;
                let file = BufReader::new(Arc::clone(&self.file));
                let stream: Box<dyn Read + Send> = match path.rsplit('.').next() {
                    Some("zst") => Box::new(zstd::Decoder::with_buffer(file)?),
                    Some("xz") => Box::new(lzma_rust2::XzReader::new(file, true)),
                    Some("bz2") => Box::new(bzip2::bufread::MultiBzDecoder::new(file)),
                    _ => Box::new(flate2::bufread::MultiGzDecoder::new(file)),
                };
                (stream, 0)
            }
        };

        let skipped =
            io::copy(&mut stream.by_ref().take(offset - position), &mut io::sink()).map_err(corrupt)?;
        Ok((stream, position + skipped))
    }
}

impl Disk for FileSystem {
    fn stat(&mut self, path: &Arc<str>) -> io::Result<FileStat> {
        match fs::metadata(&**path)? {
            metadata if metadata.is_file() => Ok(file_stat(path, &metadata)),
            metadata if metadata.is_dir() => Err(io::ErrorKind::IsADirectory.into()),
            _ => Err(io::ErrorKind::InvalidInput.into()),
        }
    }

    fn link_target(&mut self, path: &str) -> Option<String> {
        let next = std::path::Path::new(or_dot(split(path).0)).join(fs::read_link(path).ok()?);
        let dangling = || Some(fs::canonicalize(next.parent()?).ok()?.join(next.file_name()?));
        fs::canonicalize(path).ok().or_else(dangling).unwrap_or(next).into_os_string().into_string().ok()
    }

    fn device(&mut self, directory: &str) -> Option<u64> {
        fs::metadata(or_dot(directory)).ok().map(|metadata| metadata.dev())
    }

    fn names(&mut self, directory: &str, prefixes: &[String]) -> Vec<String> {
        self.directories.names(directory, prefixes)
    }

    fn paths_below(&mut self, directory: &str, prefixes: &[String]) -> Vec<Arc<str>> {
        let mut paths = Vec::new();
        for subdirectory in self.directories.subdirectories(directory, SUBDIRECTORY_LIMIT) {
            let (below, used) = self.below.get_or_insert_with(|| (Directories::new(), Instant::now()));
            *used = Instant::now();
            let names = below.names(&subdirectory, prefixes);
            paths.extend(names.iter().map(|name| Arc::from(join(&subdirectory, name))));
        }
        paths
    }

    fn find(&mut self, directory: &str, id: FileId) -> Option<FileStat> {
        if self.open.get(&id).is_some_and(|open| open.file.metadata().is_ok_and(|file| file.nlink() == 0)) {
            return None;
        }

        let subdirectories = self.directories.subdirectories(directory, SUBDIRECTORY_LIMIT);
        let mut searched = subdirectories.iter().map(|path| &**path).chain([directory]);
        let listed = searched.find_map(|directory| self.directories.path_of(directory, id.ino));
        let found = listed.and_then(|path| self.stat(&path).ok()).filter(|at| at.id.is(id));
        if found.is_some() {
            return found;
        }

        // With a path, the file is still watched after it has been closed.
        let path = loggos_platform::file::current_path(&self.open.get(&id)?.file)?;
        self.stat(&path.to_str()?.into()).ok().filter(|at| at.id.is(id))
    }

    fn restat(&mut self, file: &FileStat) -> io::Result<FileStat> {
        Ok(file_stat(&file.path, &self.open(file)?.file.metadata()?))
    }
}

impl FileContents for FileSystem {
    fn read(&mut self, file: &FileStat, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let open = self.open(file)?;
        if !file.is_compressed() {
            // Once the known length is reached, no further call is spent on finding the end.
            let enough = usize::try_from(file.len.saturating_sub(offset)).unwrap_or(usize::MAX).max(1);
            return fill(buffer, enough, |rest, done| open.file.read_at(rest, offset + done));
        }

        let (mut stream, position) = open.stream_at(&file.path, offset)?;
        let count = fill(buffer, usize::MAX, |rest, _| stream.read(rest)).map_err(corrupt)?;
        open.stream = Some((stream, position + count as u64));
        Ok(count)
    }

    fn length(&mut self, file: &FileStat) -> io::Result<u64> {
        if file.is_compressed() {
            Ok(self.open(file)?.stream_at(&file.path, u64::MAX)?.1)
        } else {
            Ok(file.len)
        }
    }

    fn next_data(&mut self, file: &FileStat, mut offset: u64) -> io::Result<Option<u64>> {
        let mut block = [0; SCAN_BLOCK];
        loop {
            let count = self.read(file, offset, &mut block)?;
            let found = block[..count].iter().position(|byte| *byte != 0);
            if found.is_some() || count < block.len() {
                return Ok(found.map(|at| offset + at as u64));
            }

            offset += count as u64;
            if !file.is_compressed() {
                match rustix::fs::seek(&self.open(file)?.file, rustix::fs::SeekFrom::Data(offset)) {
                    Err(Errno::NXIO) => return Ok(None),
                    // Where the file system can't seek past holes, their zeros are read.
                    data => offset = data.unwrap_or(offset),
                }
            }
        }
    }

    fn close(&mut self, id: FileId) {
        self.open.remove(&id);
    }
}

/// Reads until the buffer is full, `enough` bytes have come, or the source ends.
fn fill(
    buffer: &mut [u8],
    enough: usize,
    mut read: impl FnMut(&mut [u8], u64) -> io::Result<usize>,
) -> io::Result<usize> {
    let mut done = 0;
    while done < buffer.len().min(enough) {
        match read(&mut buffer[done..], done as u64) {
            Ok(0) => break,
            Ok(count) => done += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(done)
}

/// Marks a decompressor's own error. That of a read which the disk has failed stays as it is.
fn corrupt(error: io::Error) -> io::Error {
    if error.raw_os_error().is_some() {
        return error;
    }
    io::Error::new(io::ErrorKind::InvalidData, format!("it can't be decompressed: {error}"))
}

fn file_stat(path: &Arc<str>, metadata: &Metadata) -> FileStat {
    FileStat {
        path: Arc::clone(path),
        id: file_id(metadata),
        len: metadata.len(),
        mtime: nanoseconds(metadata.modified()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_paths_below_a_directory_follow_a_rotation_within_one_poll() {
        let root = tempfile::tempdir().unwrap();
        let directory = root.path().to_str().unwrap();
        let old = |name: &str| format!("{directory}/old/{name}");
        let mut disk = FileSystem::new(1);
        let prefixes = ["app".to_owned()];
        assert_eq!(disk.paths_below(directory, &prefixes), []);

        fs::create_dir(old("")).unwrap();
        fs::write(old("app.log.1"), "first").unwrap();
        fs::write(old("other.log.1"), "other").unwrap();
        assert_eq!(disk.paths_below(directory, &prefixes), [old("app.log.1").into()]);

        fs::rename(old("app.log.1"), old("app.log.2")).unwrap();
        fs::write(old("app.log.1"), "second").unwrap();
        assert_eq!(
            disk.paths_below(directory, &prefixes),
            [old("app.log.1").into(), old("app.log.2").into()]
        );
    }
}
