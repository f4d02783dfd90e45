//! The saved state of followed files: an append-only file of JSON lines, so that a commit costs what has
//! changed and not what exists. The line with the highest version counts for each path and part; the file is
//! compacted when it has doubled. A path has any number of sightings, which count until it has a cursor with
//! a higher version.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, BufWriter, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use loggos_storage::disk::{Disk, FsDisk, ReplaceOptions};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};

use crate::input::Patterns;
use crate::scans::Scans;
use crate::tail::{Archived, Cursor, Saved, Sighting};

const FILE: &str = "files.checkpoints";
/// The file may grow by this much beyond twice its live size.
const SLACK: u64 = 1 << 20;
/// This many checkpoints are written out without waiting for the commit.
const PENDING_LIMIT: usize = 2_048;
/// The file holds unfinished lines of logs, so only its owner may read it.
const MODE: u32 = 0o600;
/// Characters of the checksum and the space that begin each line.
const PREFIX: usize = 9;

/// The state that one line saves.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ReadProgress<C = Cursor, A = Archived> {
    /// The files beside a log that need no reading.
    Archive(Vec<A>),
    /// How far a log was read; `None` if it was removed.
    Cursor(Option<C>),
    /// The very first scan is complete.
    Scanned,
    /// The patterns of all runs that have completed their first scan.
    Patterns(BTreeSet<Patterns>),
    /// A generation of a log that no saved cursor may know yet.
    Sighting(Sighting),
}

/// The parts of the state, in the order in which they are written. After a torn write a cursor may then be
/// older than its archive, which only repeats lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Part {
    Archive,
    Cursor,
    Patterns,
    Scanned,
    /// Sightings don't supersede each other, so each is a part of its own, with its version.
    Sighting(u64),
}

pub type Key = (Part, Arc<str>);

impl<C, A> ReadProgress<C, A> {
    const fn part(&self, version: u64) -> Part {
        match self {
            Self::Archive(_) => Part::Archive,
            Self::Cursor(_) => Part::Cursor,
            Self::Patterns(_) => Part::Patterns,
            Self::Scanned => Part::Scanned,
            Self::Sighting(_) => Part::Sighting(version),
        }
    }

    const fn is_empty(&self) -> bool {
        matches!(self, Self::Cursor(None)) || matches!(self, Self::Archive(archive) if archive.is_empty())
    }
}

#[derive(Clone, Debug)]
pub struct Checkpoint {
    key: Key,
    version: u64,
    line: String,
}

impl Checkpoint {
    /// A later checkpoint with the same key supersedes this one.
    pub fn key(&self) -> Key {
        self.key.clone()
    }

    pub fn new(version: u64, path: Arc<str>, state: &ReadProgress) -> Self {
        let json = serde_json::to_string(&(version, &path, state))
            .expect("the state has no floats, and its keys are text");
        Self {
            key: (state.part(version), path),
            version,
            line: format!("{:08x} {json}\n", crc32fast::hash(json.as_bytes())),
        }
    }
}

/// The state saved by earlier runs.
#[derive(Debug, Default)]
pub struct Restored {
    pub logs: BTreeMap<Arc<str>, Saved>,
    /// Whether a run has completed its first scan.
    pub has_scanned: bool,
    /// The patterns of those runs. Releases up to 0.5.0 saved none.
    pub patterns: Option<BTreeSet<Patterns>>,
    /// `position` saves them.
    pub scans: Scans,
    pub version: u64,
}

/// The file, and what is yet to be appended.
#[derive(Debug)]
pub struct Checkpoints {
    dir: PathBuf,
    pending: BTreeMap<Key, Checkpoint>,
    /// The file, while it has writes that aren't synced.
    unsynced: Option<File>,
    is_name_durable: bool,
    live_bytes: u64,
}

/// The live lines: the newest of each path and part.
#[derive(Default)]
struct Index {
    /// Their numbers, sorted.
    lines: Vec<usize>,
    bytes: u64,
    version: u64,
    corrupt: usize,
}

impl Checkpoints {
    /// Reads the file in `dir`, if there is one.
    pub fn open(dir: &Path) -> io::Result<(Self, Restored)> {
        let path = dir.join(FILE);
        let index = index(&path)?;
        if index.corrupt > 0 {
            tracing::warn!(path = %path.display(), lines = index.corrupt, "corrupt checkpoints are ignored; some lines may be sent again");
        }

        let mut restored = Restored { version: index.version, ..Restored::default() };
        for_each_line(&path, |number, line| {
            if index.lines.binary_search(&number).is_ok() {
                let unknown =
                    || io::Error::other(format!("line {} of {FILE} is of a newer release", number + 1));
                match decode::<ReadProgress>(line).ok_or_else(unknown)? {
                    (_, path, ReadProgress::Archive(archive)) => {
                        restored.logs.entry(path).or_default().archive = archive
                    }
                    (_, path, ReadProgress::Cursor(cursor)) => {
                        restored.logs.entry(path).or_default().cursor = cursor.unwrap_or_default().shrink()
                    }
                    (_, _, ReadProgress::Scanned) => restored.has_scanned = true,
                    (_, _, ReadProgress::Patterns(patterns)) => restored.patterns = Some(patterns),
                    (_, path, ReadProgress::Sighting(sighting)) => {
                        restored.logs.entry(path).or_default().sightings.push(sighting)
                    }
                }
            }
            Ok(())
        })?;

        let dir = dir.to_owned();
        let pending = BTreeMap::new();
        Ok((Self { dir, pending, unsynced: None, is_name_durable: false, live_bytes: index.bytes }, restored))
    }

    /// Adds a checkpoint whose records are delivered. Those that went through the spool can come late or
    /// twice.
    pub fn add(&mut self, checkpoint: Checkpoint) {
        if self.pending.get(&checkpoint.key).is_some_and(|newer| newer.version >= checkpoint.version) {
            return;
        }

        let is_new = self.pending.insert(checkpoint.key.clone(), checkpoint).is_none();
        if is_new && self.pending.len() == PENDING_LIMIT {
            self.flush();
        }
    }

    /// Writes the pending checkpoints without a sync, so that they survive a kill.
    pub fn flush(&mut self) {
        if !self.pending.is_empty() {
            // After an error they stay pending, and `save` reports it.
            let _ = self.append();
        }
    }

    /// Whether something has changed since the last `save`.
    pub fn is_dirty(&self) -> bool {
        !self.pending.is_empty() || self.unsynced.is_some()
    }

    /// Makes all checkpoints durable.
    pub fn save(&mut self) -> io::Result<()> {
        if !self.pending.is_empty() {
            self.append()?;
        }

        // A failed sync is not repeated. It can leave only older checkpoints, from which lines are sent
        // again.
        let Some(file) = self.unsynced.take() else { return Ok(()) };
        file.sync_data()?;

        if file.metadata()?.len() > 2 * self.live_bytes + SLACK {
            self.compact()?;
        }
        if !self.is_name_durable {
            File::open(&self.dir)?.sync_all()?;
            self.is_name_durable = true;
        }
        Ok(())
    }

    fn append(&mut self) -> io::Result<()> {
        // A checkpoint may pass a loss, of which no later run would warn.
        loggos_runtime::log_queue::wait_for_reserved();

        let mut file = File::options().create(true).append(true).mode(MODE).open(self.dir.join(FILE))?;
        // The empty line ends whatever a crash or a full disk has left unfinished.
        let text: String =
            ["\n"].into_iter().chain(self.pending.values().map(|entry| entry.line.as_str())).collect();
        file.write_all(text.as_bytes())?;
        self.pending.clear();
        self.unsynced = Some(file);
        Ok(())
    }

    /// Rewrites the file with only its live lines, if that saves a third. These are the lines that `open`
    /// reads, and the new file is synced before the rename, so a crash leaves the same state in either file.
    fn compact(&mut self) -> io::Result<()> {
        let path = self.dir.join(FILE);
        let temporary = self.dir.join(format!("{FILE}.new"));
        let index = index(&path)?;
        if fs::metadata(&path)?.len() > index.bytes + index.bytes / 2 {
            let options = ReplaceOptions { temporary: Some(&temporary), permissions: Some(MODE) };
            let replaced = FsDisk.replace_with(&path, options, &mut |file| {
                let mut file = BufWriter::new(file);
                for_each_line(&path, |number, line| {
                    if index.lines.binary_search(&number).is_ok() {
                        file.write_all(line)?;
                    }
                    Ok(())
                })?;
                file.flush()
            });

            // An error may have come after the rename.
            self.is_name_durable = replaced.is_ok();
            if let Err(error) = replaced {
                let _ = fs::remove_file(&temporary);
                return Err(error);
            }
        }
        self.live_bytes = index.bytes;
        Ok(())
    }
}

/// When the last checkpoint was written. The very first start creates the file, so that its time stands in if
/// the agent is killed before any checkpoint.
pub fn last_written(dir: &Path) -> io::Result<SystemTime> {
    if let Ok(file) = File::options().create_new(true).write(true).mode(MODE).open(dir.join(FILE)) {
        // The kernel's own timestamp lags by up to a tick, and would include files written just before.
        file.set_modified(SystemTime::now())?;
        file.sync_all()?;
    }
    fs::metadata(dir.join(FILE))?.modified()
}

fn index(path: &Path) -> io::Result<Index> {
    let mut index = Index::default();
    let mut newest = BTreeMap::<Key, _>::new();
    for_each_line(path, |number, line| {
        if let Some((version, path, state)) = decode::<ReadProgress<IgnoredAny, IgnoredAny>>(line) {
            // An empty state has size 0: it supersedes the older lines of its key, and is then left out too.
            let entry = (version, number, if state.is_empty() { 0 } else { line.len() as u64 });
            newest
                .entry((state.part(version), path))
                .and_modify(|known| *known = entry.max(*known))
                .or_insert(entry);
            index.version = index.version.max(version);
        } else if line != b"\n" {
            index.corrupt += 1;
        }
        Ok(())
    })?;

    for ((part, path), (version, number, bytes)) in &newest {
        let follows_cursor = || {
            let cursor = newest.get(&(Part::Cursor, Arc::clone(path)));
            cursor.is_some_and(|(cursor_version, _, cursor_bytes)| {
                cursor_version < version && *cursor_bytes > 0
            })
        };
        if *bytes > 0 && (!matches!(part, Part::Sighting(_)) || follows_cursor()) {
            index.lines.push(*number);
            index.bytes += bytes;
        }
    }
    index.lines.sort_unstable();
    Ok(index)
}

fn for_each_line(path: &Path, mut take: impl FnMut(usize, &[u8]) -> io::Result<()>) -> io::Result<()> {
    let mut file = match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        file => BufReader::new(file?),
    };
    let mut line = Vec::new();
    let mut number = 0;
    while file.read_until(b'\n', &mut line)? > 0 {
        take(number, &line)?;
        line.clear();
        number += 1;
    }
    Ok(())
}

fn decode<S: DeserializeOwned>(line: &[u8]) -> Option<(u64, Arc<str>, S)> {
    let (checksum, json) = str::from_utf8(line).ok()?.trim_end().split_at_checked(PREFIX)?;
    let is_whole = u32::from_str_radix(checksum.trim_end(), 16) == Ok(crc32fast::hash(json.as_bytes()));
    if is_whole { serde_json::from_str(json).ok() } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checkpoint(version: u64, path: &str, exists: bool) -> Checkpoint {
        Checkpoint::new(version, path.into(), &ReadProgress::Cursor(exists.then(Cursor::default)))
    }

    fn paths(dir: &Path) -> Vec<String> {
        Checkpoints::open(dir).unwrap().1.logs.keys().map(ToString::to_string).collect()
    }

    #[test]
    fn the_highest_version_counts_and_a_torn_line_costs_only_itself() {
        let dir = tempfile::tempdir().unwrap();
        let (mut file, _) = Checkpoints::open(dir.path()).unwrap();
        for (version, path, exists) in [(3, "a", false), (1, "a", true), (2, "b", true), (4, "torn", true)] {
            file.add(checkpoint(version, path, exists));
            file.save().unwrap();
        }
        let bytes = fs::read(dir.path().join(FILE)).unwrap();
        fs::write(dir.path().join(FILE), &bytes[..bytes.len() - 5]).unwrap();
        file.add(checkpoint(5, "c", true));
        file.save().unwrap();
        assert_eq!(paths(dir.path()), ["b", "c"]);
    }

    #[test]
    fn a_sighting_counts_until_a_later_cursor_is_saved() {
        let dir = tempfile::tempdir().unwrap();
        let (mut file, _) = Checkpoints::open(dir.path()).unwrap();
        let sighting = |id: u64| -> Sighting {
            let json = serde_json::json!({"id": id, "file": {"dev": 1, "ino": 1}, "first": [0, 1, 2], "head": [0, 1, 2]});
            serde_json::from_value(json).unwrap()
        };
        for version in [2, 4, 5] {
            file.add(Checkpoint::new(version, "a".into(), &ReadProgress::Sighting(sighting(version))));
        }

        for (cursor_version, expected) in [(1, &[2, 4, 5][..]), (3, &[4, 5]), (6, &[])] {
            file.add(checkpoint(cursor_version, "a", true));
            file.flush();
            let restored = Checkpoints::open(dir.path()).unwrap().1;
            assert_eq!(restored.logs["a"].sightings, Vec::from_iter(expected.iter().copied().map(sighting)));
        }
    }

    #[test]
    fn compaction_drops_removed_logs() {
        let dir = tempfile::tempdir().unwrap();
        let (mut file, _) = Checkpoints::open(dir.path()).unwrap();
        file.add(checkpoint(1, "kept", true));
        for exists in [true, false] {
            (0..3_000)
                .for_each(|n| file.add(checkpoint(3 - u64::from(exists), &format!("{n:0150}"), exists)));
            file.save().unwrap();
        }
        assert_eq!(paths(dir.path()), ["kept"]);
        assert!(fs::metadata(dir.path().join(FILE)).unwrap().len() < 1_000);
    }
}
