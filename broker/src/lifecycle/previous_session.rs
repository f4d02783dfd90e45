//! The session under which this data directory's broker lived last, so that its next life needn't wait for that session
//! to expire: whoever holds the lock on the file knows that nobody lives under what it names. Called by `broker` and
//! `registration`.
//!
//! A copy of the directory must not end the life of the original. So the file also says which file it is and which
//! start of the machine wrote it, and counts only where both are the same; then the lock, which the system releases with
//! the process, is proof. Anything else and the old registration is waited for, as everywhere.

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{Read, Seek, SeekFrom, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use serde::{Deserialize, Serialize};

/// The file in the data directory.
const FILE: &str = "session.json";
/// The kernel's boot id.
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

/// The file's content.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Note {
    /// The session in the ensemble.
    session: i64,
    /// The start of the machine in which it was written.
    boot: String,
    /// The device that the file is on.
    device: u64,
    /// The file's number there.
    inode: u64,
}

/// The locked file; the lock ends with the process.
#[derive(Debug)]
pub struct LastLife {
    file: File,
    boot: String,
}

impl LastLife {
    /// Takes the file's lock; `None` where there can be no proof: another process holds it, or the system doesn't say
    /// which start this is. The directory is made if absent.
    pub fn open(dir: &Path) -> Option<Self> {
        let boot = std::fs::read_to_string(BOOT_ID).ok()?.trim().to_owned();
        Self::open_in(dir, boot)
    }

    fn open_in(dir: &Path, boot: String) -> Option<Self> {
        std::fs::create_dir_all(dir).ok()?;
        let path = dir.join(FILE);
        let file = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(&path);
        let file =
            file.inspect_err(|error| tracing::warn!(%error, path = %path.display(), "can't use the session file; a restart after a crash will wait for the old session to expire")).ok()?;
        match file.try_lock() {
            Ok(()) => Some(Self { file, boot }),
            Err(TryLockError::WouldBlock) => None,
            Err(TryLockError::Error(error)) => {
                tracing::debug!(%error, "the file system has no locks");
                None
            }
        }
    }

    /// The session of the last life, if it is sure that it was this directory's and is over.
    pub fn session(&mut self) -> Option<i64> {
        let mut text = String::new();
        self.file.seek(SeekFrom::Start(0)).ok()?;
        self.file.read_to_string(&mut text).ok()?;
        let note: Note = serde_json::from_str(&text).ok()?;
        (note == self.note(note.session)?).then_some(note.session)
    }

    /// Writes down under which session this life goes on. Not synced: after a power cut the machine's start is another.
    pub fn remember(&mut self, session: i64) {
        let written = self.note(session).map_or_else(
            || Err(std::io::Error::other("the file can't be looked at")),
            |note| {
                self.file.set_len(0)?;
                self.file.seek(SeekFrom::Start(0))?;
                serde_json::to_writer(&mut self.file, &note)?;
                self.file.flush()
            },
        );
        if let Err(error) = written {
            tracing::debug!(%error, "the next start will wait for this session to expire");
        }
    }

    fn note(&self, session: i64) -> Option<Note> {
        let about = self.file.metadata().ok()?;
        Some(Note { session, boot: self.boot.clone(), device: about.dev(), inode: about.ino() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_life_knows_the_last_session() {
        let dir = tempfile::tempdir().unwrap();
        let mut first = LastLife::open(dir.path()).unwrap();
        assert_eq!(first.session(), None);
        first.remember(7);
        first.remember(8);
        assert!(LastLife::open(dir.path()).is_none(), "the first lives on");
        drop(first);
        assert_eq!(LastLife::open(dir.path()).unwrap().session(), Some(8));
    }

    #[test]
    fn a_copy_proves_nothing() {
        let (dir, copy) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        LastLife::open(dir.path()).unwrap().remember(7);
        std::fs::copy(dir.path().join(FILE), copy.path().join(FILE)).unwrap();
        assert_eq!(LastLife::open(copy.path()).unwrap().session(), None);
    }

    #[test]
    fn another_start_of_the_machine_proves_nothing() {
        let dir = tempfile::tempdir().unwrap();
        LastLife::open_in(dir.path(), "monday".to_owned()).unwrap().remember(7);
        assert_eq!(LastLife::open_in(dir.path(), "tuesday".to_owned()).unwrap().session(), None);
        assert_eq!(LastLife::open_in(dir.path(), "monday".to_owned()).unwrap().session(), Some(7));
    }

    #[test]
    fn damage_proves_nothing() {
        let dir = tempfile::tempdir().unwrap();
        LastLife::open(dir.path()).unwrap().remember(7);
        std::fs::write(dir.path().join(FILE), b"{\"session\":7").unwrap();
        assert_eq!(LastLife::open(dir.path()).unwrap().session(), None);
    }
}
