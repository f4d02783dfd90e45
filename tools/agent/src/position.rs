//! How far each input is delivered. The positions of journals and spools, and the scans of patterns, are kept
//! in a file that is replaced atomically; the positions of followed files in `checkpoints`.
//!
//! A restart reads on from the saved positions, so none may pass a record that could still be lost. The
//! sender reports a position only once each record up to it is acknowledged, rejected for good, or synced in
//! the spool. Such positions may arrive out of order, but each is safe by itself. A crash before the next
//! save only repeats records.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use loggos_protocol::ids::TopicName;
use loggos_storage::disk::{Disk, FsDisk};
use serde::{Deserialize, Serialize};

use crate::checkpoints::{Checkpoint, Checkpoints, ReadProgress, Restored};
use crate::config::Journal;
use crate::file_identity::{FileId, FileStat, Fingerprint, Span};
use crate::item::Origin;
use crate::pattern::normalize;
use crate::scans::Scans;
use crate::spool::Cursor;
use crate::tail;

const FILE: &str = "positions.json";

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Saved {
    /// Whether the agent that wrote it shut down cleanly, so that everything it shipped is counted here.
    clean: bool,
    /// Only the first release has written any.
    files: Vec<LegacyFile>,
    journals: BTreeMap<String, String>,
    /// The position in the one spool that all topics shared up to 0.4.0. Those releases require the key.
    spool: Cursor,
    #[serde(default)]
    spools: BTreeMap<TopicName, Cursor>,
    /// Releases up to 0.7.0 drop the key. So the archives of the files that they ship count as old later.
    #[serde(default)]
    scans: Scans,
}

/// State of the followed files that has passed no undelivered record.
#[derive(Debug)]
pub enum Update {
    Checkpoint(Checkpoint),
    Scans(Scans),
}

/// The position of a file as the first release saved it.
#[derive(Debug, Serialize, Deserialize)]
struct LegacyFile {
    path: String,
    inode: FileId,
    mtime: u64,
    position: u64,
    head: Vec<u8>,
    mark: Vec<u8>,
    done: bool,
}

/// The positions of everything that can be read twice.
#[derive(Debug)]
pub struct Positions {
    dir: PathBuf,
    files: Checkpoints,
    restored: Restored,
    journals: BTreeMap<String, String>,
    shared_spool: Cursor,
    spools: BTreeMap<TopicName, Cursor>,
    scans: Scans,
    dirty: bool,
}

impl Positions {
    /// Reads the saved positions. Also returns whether the last shutdown was clean.
    pub fn open(dir: &Path) -> io::Result<(Self, bool)> {
        let saved: Saved = match fs::read(dir.join(FILE)) {
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(|error| {
                io::Error::new(io::ErrorKind::InvalidData, format!("{}: {error}", dir.join(FILE).display()))
            })?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Saved { clean: true, ..Saved::default() }
            }
            Err(error) => return Err(error),
        };

        let (mut files, mut restored) = Checkpoints::open(dir)?;
        import(saved.files, &mut files, &mut restored);
        let Saved { clean, journals, spool: shared_spool, spools, scans, .. } = saved;
        restored.scans = scans.clone();
        // Starting dirty makes the first save clear `clean` on disk, so that a later crash is noticed.
        Ok((
            Self { dir: dir.to_owned(), files, restored, journals, shared_spool, spools, scans, dirty: true },
            clean,
        ))
    }

    /// Takes the state of files that earlier runs saved.
    pub fn take_restored(&mut self) -> Restored {
        std::mem::take(&mut self.restored)
    }

    /// Gives the cursors that earlier releases saved as `journal-N` to the sections now at those positions.
    /// A cursor without a section is dropped, or a section that is added later would skip entries.
    pub fn import_numbered_journals(&mut self, sections: &[Journal]) {
        for (index, section) in sections.iter().enumerate() {
            if let Some(cursor) = self.journals.remove(&format!("journal-{index}")) {
                self.journals.insert(section.cursor_key(), cursor);
            }
        }
        self.journals.retain(|key, _| !key.starts_with("journal-"));
        self.dirty = true;
    }

    pub fn journal(&self, input: &str) -> Option<&str> {
        self.journals.get(input).map(String::as_str)
    }

    /// The time of day of a journal section's first start, and whether no earlier run has saved it. It is 0
    /// for a section that an earlier release has started.
    pub fn journal_start(&mut self, input: &str, now: Duration) -> (Duration, bool) {
        let key = format!("since {input}");
        if let Some(micros) = self.journals.get(&key).and_then(|text| text.parse().ok()) {
            return (Duration::from_micros(micros), false);
        }

        let since = if self.journals.contains_key(input) { Duration::ZERO } else { now };
        self.journals.insert(key, since.as_micros().to_string());
        self.dirty = true;
        (since, true)
    }

    /// How far the records in a topic's spool are delivered.
    pub fn spool(&self, topic: &TopicName) -> Cursor {
        self.spools.get(topic).copied().unwrap_or_default()
    }

    /// How far an earlier release has delivered the spool that all topics shared.
    pub const fn shared_spool(&self) -> Cursor {
        self.shared_spool
    }

    pub fn is_dirty(&self) -> bool {
        self.dirty || self.files.is_dirty()
    }

    pub fn update(&mut self, update: Update) {
        match update {
            Update::Checkpoint(checkpoint) => self.files.add(checkpoint),
            Update::Scans(scans) => {
                self.scans = scans;
                self.dirty = true;

                // A new pattern may begin at the time of the last checkpoint, which the next one changes.
                // After an error the positions stay dirty, and the next commit reports it.
                if self.scans.has_new() {
                    let _ = self.save(false);
                }
            }
        }
    }

    /// Writes the added checkpoints without a sync, so that they survive a kill.
    pub fn flush_checkpoints(&mut self) {
        self.files.flush();
    }

    /// Advances the position of a record that was delivered to `topic`.
    pub fn delivered(&mut self, topic: &TopicName, origin: Origin) {
        match origin {
            Origin::None => {}
            Origin::File(checkpoint) => self.files.add(*checkpoint),
            Origin::Journal { input, cursor } => {
                // Cursors can't be compared. One that comes late moves the position back, which only repeats
                // entries.
                self.journals.insert(input.to_string(), cursor.to_string());
                self.dirty = true;
            }
            Origin::Spool(cursor) => {
                self.spools.insert(topic.clone(), cursor.max(self.spool(topic)));
                self.dirty = true;
            }
        }
    }

    /// Makes the positions durable; `clean` marks a clean shutdown.
    pub fn save(&mut self, clean: bool) -> io::Result<()> {
        // A position may pass a loss, of which no later run would warn.
        loggos_runtime::log_queue::wait_for_reserved();

        self.files.save()?;
        if !self.dirty && !clean {
            return Ok(());
        }

        let saved = Saved {
            clean,
            files: Vec::new(),
            journals: self.journals.clone(),
            spool: self.shared_spool,
            spools: self.spools.clone(),
            scans: self.scans.clone(),
        };
        FsDisk.replace(&self.dir.join(FILE), &serde_json::to_vec(&saved).map_err(io::Error::other)?)?;
        self.dirty = false;
        Ok(())
    }
}

/// Turns the positions of the first release into checkpoints. The next save makes those durable before it
/// drops the old ones.
fn import(mut legacy: Vec<LegacyFile>, checkpoints: &mut Checkpoints, restored: &mut Restored) {
    // `Saved::import` takes a log's files oldest first: the finished ones, then those still being read.
    legacy.sort_by_key(|file| (!file.done, file.mtime));
    let mut logs: BTreeMap<Arc<str>, tail::Saved> = BTreeMap::new();
    for file in legacy {
        let mut print =
            Fingerprint { mark: Span::before(file.position, &file.mark), ..Fingerprint::default() };
        print.set_head(0, &file.head);
        if print.is_blank() {
            // The file begins with a hole.
            print.head = print.mark;
        }
        let at = FileStat {
            path: normalize(&file.path).into(),
            id: file.inode,
            len: file.position,
            mtime: file.mtime,
        };
        logs.entry(Arc::clone(&at.path)).or_default().import(at, print, file.done);
    }

    for (path, log) in logs {
        restored.version += 1;
        for state in
            [ReadProgress::Archive(log.archive.clone()), ReadProgress::Cursor(Some(log.cursor.clone()))]
        {
            checkpoints.add(Checkpoint::new(restored.version, Arc::clone(&path), &state));
        }
        // The earlier release has scanned for files, so the next scan must not count as the very first.
        checkpoints.add(Checkpoint::new(restored.version, Arc::default(), &ReadProgress::Scanned));
        restored.has_scanned = true;
        restored.logs.insert(path, log);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cutoff_of_a_new_pattern_survives_a_kill_and_is_no_checkpoint() {
        let dir = tempfile::tempdir().unwrap();
        let mut scans = Scans::default();
        scans.add("*.log", 7);
        Positions::open(dir.path()).unwrap().0.update(Update::Scans(scans.clone()));

        let restored = Positions::open(dir.path()).unwrap().0.take_restored();
        assert_eq!(restored.scans.cutoffs(), scans.cutoffs());
        assert_eq!((restored.version, restored.logs.len(), restored.scans.has_new()), (0, 0, false));
    }

    #[test]
    fn a_journal_keeps_its_cursor_across_an_upgrade_and_a_reordering() {
        let dir = tempfile::tempdir().unwrap();
        let journals = (0..3).map(|index| (format!("journal-{index}"), index.to_string())).collect();
        let released = Saved { journals, ..Saved::default() };
        fs::write(dir.path().join(FILE), serde_json::to_vec(&released).unwrap()).unwrap();

        let cursors = |sections: &[&str]| {
            let sections: Vec<Journal> = sections.iter().map(|text| toml::from_str(text).unwrap()).collect();
            let (mut positions, _) = Positions::open(dir.path()).unwrap();
            positions.import_numbered_journals(&sections);
            positions.save(true).unwrap();
            let cursor =
                |section: &Journal| positions.journal(&section.cursor_key()).unwrap_or("none").to_owned();
            Vec::from_iter(sections.iter().map(cursor))
        };
        assert_eq!(cursors(&["", "files = ['a', 'b']"]), ["0", "1"]);
        assert_eq!(cursors(&["files = ['b', 'a']"]), ["1"]);
        assert_eq!(cursors(&["directory = 'a'", "", "topic = 'other'"]), ["none", "0", "none"]);
    }
}
