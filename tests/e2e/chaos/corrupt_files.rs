//! Corrupts files of a stopped server, and detects when its segments are repaired.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::{fmt, fs};

use loggos_protocol::batch::{BatchHeader, HEADER_LEN};
use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;

/// Files and directories that no start reads.
const UNREAD: [&str; 4] = ["lock", "addresses.json", "aside", "stray"];

#[derive(Clone, Copy, Debug)]
enum Harm {
    Flipped { byte: usize, bit: u8 },
    Truncated { length: usize },
    Removed,
}

/// A topic whose files are left alone, because it may be deleted before their repair.
pub const SPARED_TOPIC: &str = "transient";

/// What was done to one file.
pub struct Corruption {
    path: PathBuf,
    harm: Harm,
    /// For a segment, the offset up to which its replica was whole before.
    whole_until: Option<i64>,
}

impl fmt::Display for Corruption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.harm {
            Harm::Flipped { byte, bit } => write!(f, "flipped bit {bit} of byte {byte} in"),
            Harm::Truncated { length } => write!(f, "kept {length} bytes of"),
            Harm::Removed => write!(f, "removed"),
        }?;
        write!(f, " {}", self.path.display())
    }
}

impl Corruption {
    /// Whether a server may need an operator: the file holds its identity, names its journal, or is its only
    /// snapshot.
    pub fn may_prevent_a_start(&self) -> bool {
        let name = self.path.file_name().and_then(OsStr::to_str).unwrap_or_default();
        let is_alone =
            || files(self.path.parent().expect("a directory")).iter().all(|file| *file == self.path);
        (name.starts_with("snapshot-") && is_alone())
            || name == "journal"
            || ["identity", "promise", "secret", "security.json", "broker.json", "journal.id"].contains(&name)
    }

    /// Whether the replica has every offset again that it had. Other files are read at the start, or rebuilt.
    pub fn is_repaired(&self, evicts: bool) -> bool {
        let replica = self.path.parent().expect("a replica");
        // The balancer may have moved it to another broker. The caller then waits for three replicas in sync.
        let has_moved = !replica.exists();
        has_moved || self.whole_until.is_none_or(|end| whole_until(replica, evicts) >= end)
    }
}

/// Corrupts one to three files below `dir`. Each kind of file is equally likely, and a segment three times
/// so.
pub fn corrupt(dir: &Path, rng: &mut SmallRng) -> Vec<Corruption> {
    let mut kinds: BTreeMap<String, Vec<PathBuf>> = BTreeMap::new();
    for path in files(dir).into_iter().filter(|path| !path.to_string_lossy().contains(SPARED_TOPIC)) {
        let name =
            path.file_name().expect("a file").to_string_lossy().replace(|c: char| c.is_ascii_digit(), "");
        kinds.entry(name).or_default().push(path);
    }
    let kinds: Vec<&Vec<PathBuf>> =
        kinds.values().chain([kinds.get(".log"); 2].into_iter().flatten()).collect();
    let mut paths: Vec<&PathBuf> =
        (0..rng.random_range(1..=3)).filter_map(|_| kinds.choose(rng)?.choose(rng)).collect();
    paths.sort();
    paths.dedup();
    let end =
        |path: &&PathBuf| is_segment(path).then(|| whole_until(path.parent().expect("a replica"), true));
    let ends: Vec<Option<i64>> = paths.iter().map(end).collect();
    let done = paths.into_iter().zip(ends);
    done.map(|(path, whole_until)| Corruption { path: path.clone(), harm: harm(path, rng), whole_until })
        .collect()
}

fn harm(path: &Path, rng: &mut SmallRng) -> Harm {
    let mut bytes = fs::read(path).expect("a file");
    // Journal files are written out in advance, with zeros.
    let used = bytes.iter().rposition(|byte| *byte != 0).expect("some content") + 1;
    let harm = match rng.random_range(0..6) {
        0 => Harm::Removed,
        1 => Harm::Truncated { length: 0 },
        2 => Harm::Truncated { length: rng.random_range(0..used) },
        // Headers hold the fields that no checksum covers.
        3 => Harm::Flipped { byte: rng.random_range(0..used.min(HEADER_LEN)), bit: rng.random_range(0..8) },
        _ => Harm::Flipped { byte: rng.random_range(0..used), bit: rng.random_range(0..8) },
    };
    match harm {
        Harm::Removed => fs::remove_file(path),
        Harm::Truncated { length } => fs::write(path, &bytes[..length]),
        Harm::Flipped { byte, bit } => {
            bytes[byte] ^= 1 << bit;
            fs::write(path, bytes)
        }
    }
    .expect("a writable disk");
    harm
}

/// The files below `dir` that have any content, sorted.
fn files(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let paths = entries
        .filter(|entry| !UNREAD.iter().any(|name| entry.file_name() == *name))
        .map(|entry| entry.path());
    let has_content = |path: &Path| fs::read(path).is_ok_and(|bytes| bytes.iter().any(|byte| *byte != 0));
    let below = |path: PathBuf| {
        if path.is_dir() { files(&path) } else { Vec::from_iter(has_content(&path).then_some(path)) }
    };
    let mut found: Vec<PathBuf> = paths.flat_map(below).collect();
    found.sort();
    found
}

fn is_segment(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "log")
}

/// The offset before which a replica's batches are intact and consecutive, in leader epochs that never fall.
/// They begin at 0, unless the replica `evicts`.
fn whole_until(replica: &Path, evicts: bool) -> i64 {
    let paths = fs::read_dir(replica).into_iter().flatten().flatten().map(|entry| entry.path());
    let base = |path: PathBuf| path.file_stem()?.to_str()?.parse::<i64>().ok();
    let first = paths.filter(|path| evicts && is_segment(path)).filter_map(base).min();
    let (mut next, mut epoch) = (first.unwrap_or(0), i32::MIN);
    for segment in files(replica).iter().filter(|path| is_segment(path)) {
        let bytes = fs::read(segment).unwrap_or_default();
        let mut rest = &bytes[..];
        while let Ok(header) = BatchHeader::decode(rest) {
            let is_intact = rest
                .get(HEADER_LEN..header.total_len())
                .is_some_and(|payload| header.checksum(payload) == header.crc);
            if !is_intact || header.base_offset.raw() != next || header.leader_epoch.raw() < epoch {
                return next;
            }
            (next, epoch, rest) =
                (header.next_offset().raw(), header.leader_epoch.raw(), &rest[header.total_len()..]);
        }
    }
    next
}
