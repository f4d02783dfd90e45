//! A file's identity: device, inode and birth time, confirmed by a fingerprint of its contents. Also the
//! [`Disk`] trait, through which `tail` sees a real or a simulated file system. Pure.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::num::NonZeroU64;
use std::sync::Arc;
use std::{fmt, io};

use serde::{Deserialize, Serialize};

/// Bytes at the start of a file's data that its fingerprint covers.
pub const HEAD_LIMIT: usize = 4_096;
/// Bytes before the read position that a fingerprint covers.
pub const MARK_LIMIT: usize = 1_024;
/// Two files that agree over this many bytes are copies. Shorter ones may only share a banner.
pub const DISTINCTIVE: u64 = 4_096;
/// The unit of the times of files.
pub const NANOS_PER_SECOND: u64 = 1_000_000_000;
/// Extensions of compressed files that the agent reads when rotation has made them.
const COMPRESSED: [&str; 4] = [".gz", ".zst", ".xz", ".bz2"];
/// Extensions of compressed files that it can't read.
const UNSUPPORTED: [&str; 4] = [".Z", ".zip", ".lz4", ".7z"];
/// The length of the longest magic of a compressed file.
pub const COMPRESSION_MAGIC_LIMIT: usize = 10;
/// Where the first header of a tar file has its magic.
const TAR_MAGIC_OFFSET: usize = 257;
/// The magics of POSIX and of GNU tar. Each has a zero byte, so no text is taken for one.
const TAR_MAGICS: [&[u8; 8]; 2] = [b"ustar\x0000", b"ustar  \0"];

/// A file as the kernel identifies it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FileId {
    pub dev: u64,
    /// The inode number, which is reused after a deletion.
    pub ino: u64,
    /// The birth time in nanoseconds; 0 if unknown.
    #[serde(default)]
    pub birth: u64,
}

impl FileId {
    /// Whether both name the same file, as far as is known.
    pub const fn is(self, other: Self) -> bool {
        self.dev == other.dev
            && self.ino == other.ino
            && (self.birth == other.birth || self.birth == 0 || other.birth == 0)
    }
}

/// Identifies what a log's path held between two rotations, whichever file holds that now. Records carry it
/// as the header `file-id`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct GenerationId(NonZeroU64);

impl GenerationId {
    /// The id of a new generation in `file`. The log's `previous` id tells apart generations that share an
    /// inode and a first line, as under copytruncate.
    ///
    /// Ids are saved, so the hash function may change between releases.
    pub fn new(previous: Option<Self>, path: &str, file: &FileStat, first_line: Span) -> Self {
        let created = if file.id.birth == 0 { file.mtime } else { file.id.birth };
        let mut hasher = DefaultHasher::new();
        (previous, path, file.id.ino, created, first_line).hash(&mut hasher);
        Self(NonZeroU64::new(hasher.finish()).unwrap_or(NonZeroU64::MIN))
    }
}

impl fmt::Display for GenerationId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// A regular file, where and as it was last seen.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileStat {
    /// Where to look for it.
    pub path: Arc<str>,
    pub id: FileId,
    /// Its length on disk.
    pub len: u64,
    /// When it was last written, in nanoseconds.
    pub mtime: u64,
}

impl FileStat {
    pub fn is_compressed(&self) -> bool {
        uncompressed_name(&self.path).is_some()
    }

    /// Whether the file was written at `time` or later. Some compressors round its time down to the second.
    pub const fn is_written_since(&self, time: u64) -> bool {
        let rounding = if self.mtime.is_multiple_of(NANOS_PER_SECOND) { NANOS_PER_SECOND - 1 } else { 0 };
        self.mtime.saturating_add(rounding) >= time
    }
}

/// The name that a compressed file had before; `None` for other files.
pub fn uncompressed_name(name: &str) -> Option<&str> {
    COMPRESSED.iter().find_map(|extension| name.strip_suffix(extension))
}

/// The name that a compressed file of any format had before; `None` for other files.
pub fn name_before_compression(name: &str) -> Option<&str> {
    COMPRESSED.iter().chain(&UNSUPPORTED).find_map(|extension| name.strip_suffix(extension))
}

/// Whether a name is that of a compressed file in any format.
pub fn has_compressed_name(name: &str) -> bool {
    name_before_compression(name).is_some()
}

/// The bytes of files that have been found. Each method reaches that very file, through a descriptor that is
/// still open or through its path, or else fails with `NotFound`. Offsets in compressed files count
/// uncompressed bytes.
pub trait FileContents {
    /// Fills `buffer`, unless the file ends first.
    fn read(&mut self, file: &FileStat, offset: u64, buffer: &mut [u8]) -> io::Result<usize>;
    /// The length of the contents.
    fn length(&mut self, file: &FileStat) -> io::Result<u64>;
    /// The offset of the first byte from `offset` on that isn't zero.
    fn next_data(&mut self, file: &FileStat, offset: u64) -> io::Result<Option<u64>>;
    fn close(&mut self, id: FileId);
}

/// Whether the disk has failed a read. That says nothing about the file or its contents, and may pass.
pub fn is_read_error(error: &io::Error) -> bool {
    use io::ErrorKind::{InvalidData, NotADirectory, NotFound, PermissionDenied};
    !matches!(error.kind(), NotFound | NotADirectory | PermissionDenied | InvalidData)
}

/// A file system, in which files can also be looked for.
pub trait Disk: FileContents {
    /// The regular file at a path, following links.
    fn stat(&mut self, path: &Arc<str>) -> io::Result<FileStat>;
    fn link_target(&mut self, path: &str) -> Option<String>;
    fn device(&mut self, directory: &str) -> Option<u64>;
    /// The names in a directory that begin with one of `prefixes`.
    fn names(&mut self, directory: &str, prefixes: &[String]) -> Vec<String>;
    /// The paths that a directory's subdirectories hold at this moment, and whose names begin with one of
    /// `prefixes`. There are none if it has many subdirectories.
    fn paths_below(&mut self, directory: &str, prefixes: &[String]) -> Vec<Arc<str>>;
    /// Searches in and below a directory for a file under any name. An open file may be found anywhere.
    fn find(&mut self, directory: &str, id: FileId) -> Option<FileStat>;
    /// The file with its present length and time.
    fn restat(&mut self, file: &FileStat) -> io::Result<FileStat>;
}

/// The checksum of a range of a file: offset, length and CRC-32.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Span(u64, u16, u32);

impl Span {
    pub fn new(start: u64, bytes: &[u8]) -> Self {
        Self(start, bytes.len() as u16, crc32fast::hash(bytes))
    }

    /// The span of the last of `bytes`, which end at `end`.
    pub fn before(end: u64, bytes: &[u8]) -> Self {
        let last = &bytes[bytes.len().saturating_sub(MARK_LIMIT)..];
        Self::new(end.saturating_sub(last.len() as u64), last)
    }

    pub const fn start(self) -> u64 {
        self.0
    }

    pub const fn len(self) -> usize {
        self.1 as usize
    }

    pub const fn end(self) -> u64 {
        self.0.saturating_add(self.1 as u64)
    }

    /// Whether `bytes` begin with the bytes of the span.
    pub fn begins(self, bytes: &[u8]) -> bool {
        bytes.get(..self.len()).is_some_and(|bytes| crc32fast::hash(bytes) == self.2)
    }

    /// Whether a file holds the same bytes at the same offset.
    pub fn is_in(self, file: &FileStat, disk: &mut dyn FileContents) -> io::Result<bool> {
        if self.len() == 0 {
            return Ok(self.0 == 0 || disk.read(file, self.0 - 1, &mut [0])? == 1);
        }
        Ok(self.begins(&read(disk, file, self.0, self.len())?))
    }
}

/// A read position, and what the file held up to there.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fingerprint {
    /// The first line, which identifies a copy that is shorter than `head`.
    pub first: Span,
    /// The first bytes, after a hole if there is one.
    pub head: Span,
    /// The bytes before the position.
    pub mark: Span,
    /// The generation in which the position lies. It goes wherever the position goes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub generation: Option<GenerationId>,
    /// The file is a tar file, or is compressed under a name that doesn't say so, such as `.tgz`. It may hold
    /// any files, with any secrets, so none of it is ever sent.
    #[serde(default, rename = "packed", skip_serializing_if = "std::ops::Not::not")]
    pub is_packed: bool,
}

impl Fingerprint {
    /// The fingerprint of a file at a position.
    pub fn take(file: &FileStat, position: u64, disk: &mut dyn FileContents) -> io::Result<Self> {
        let mut print = Self::default();
        if let Some(data) = disk.next_data(file, 0)? {
            // An even offset keeps UTF-16 aligned.
            let start = data & !1;
            print.set_head(start, &read(disk, file, start, HEAD_LIMIT)?);
        }
        if position > 0 {
            let start = position.saturating_sub(MARK_LIMIT as u64);
            print.mark = Span::new(start, &read(disk, file, start, (position - start) as usize)?);
        }
        Ok(print)
    }

    /// Records the first bytes. Zeros at their end are left out: a writer may have preallocated them.
    pub fn set_head(&mut self, start: u64, bytes: &[u8]) {
        self.is_packed = has_tar_magic(bytes) || has_compression_magic(bytes);

        let bytes = trim_zeros(bytes);
        let line = memchr::memchr(b'\n', bytes).map_or(bytes.len(), |at| at + 1);
        self.first = Span::new(start, &bytes[..line]);
        self.head = Span::new(start, bytes);
    }

    pub const fn position(&self) -> u64 {
        self.mark.end()
    }

    /// Whether the file had no data.
    pub const fn is_blank(&self) -> bool {
        self.head.len() == 0
    }

    /// Whether only a copy can match it; see [`DISTINCTIVE`].
    pub const fn is_distinctive(&self) -> bool {
        self.position().saturating_sub(self.head.start()) >= DISTINCTIVE
    }

    /// Whether a new file on the reused inode `id` could pass for this fingerprint's file: there is no birth
    /// time to tell them apart, and the bytes that were read may be only a shared banner.
    pub const fn may_miss_inode_reuse(&self, id: FileId) -> bool {
        id.birth == 0 && !self.is_distinctive()
    }

    /// Whether a file matches, so that reading can resume in it at the position.
    pub fn is_in(&self, file: &FileStat, disk: &mut dyn FileContents) -> io::Result<bool> {
        Ok(self.head.is_in(file, disk)? && self.mark.is_in(file, disk)?)
    }

    /// As `is_in`; a file that can't be read doesn't match.
    pub fn matches(&self, file: &FileStat, disk: &mut dyn FileContents) -> bool {
        self.is_in(file, disk).unwrap_or(false)
    }
}

fn has_tar_magic(head: &[u8]) -> bool {
    head.get(TAR_MAGIC_OFFSET..).is_some_and(|rest| TAR_MAGICS.iter().any(|magic| rest.starts_with(*magic)))
}

/// Whether a file that begins with `head` is in the format of gzip, zstd, xz or bzip2.
pub const fn has_compression_magic(head: &[u8]) -> bool {
    matches!(
        head,
        [0x1f, 0x8b, 8, ..]
            | [0x28, 0xb5, 0x2f, 0xfd, ..]
            | [0xfd, b'7', b'z', b'X', b'Z', 0, ..]
            | [b'B', b'Z', b'h', b'1'..=b'9', b'1', b'A', b'Y', b'&', b'S', b'Y', ..]
    )
}

/// Reads up to `count` bytes.
pub fn read(disk: &mut dyn FileContents, file: &FileStat, offset: u64, count: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; count];
    let count = disk.read(file, offset, &mut bytes)?;
    bytes.truncate(count);
    Ok(bytes)
}

/// `bytes` without the zeros at their end.
pub fn trim_zeros(bytes: &[u8]) -> &[u8] {
    &bytes[..bytes.iter().rposition(|byte| *byte != 0).map_or(0, |at| at + 1)]
}
