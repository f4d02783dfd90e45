//! Records the broker's registry session in a file, so that the next start can close that session instead of
//! waiting for it to expire. Holding the file's lock proves that the process that wrote the file has ended.
//!
//! A copy of the directory must not end the original's session. So the file also records its device, its
//! inode and the boot id, and is valid only if all are unchanged. Otherwise the start waits for the old
//! registration to expire.

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{Read, Seek, SeekFrom, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use loggos_storage::reserve::Reserve;
use serde::{Deserialize, Serialize};

const FILE: &str = "session.json";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    session: i64,
    /// The machine's boot id when the record was written.
    boot: String,
    device: u64,
    inode: u64,
}

/// The open and locked `session.json`, in which a broker records its registry session id for its next start.
/// The operating system releases the lock when the process ends.
#[derive(Debug)]
pub struct PreviousSession {
    file: File,
    reserve: Reserve,
    boot: String,
}

impl PreviousSession {
    /// Takes the file's lock; `None` if another process holds it or the boot id is unknown. Creates the
    /// directory if needed.
    pub fn open(dir: &Path) -> Option<Self> {
        Self::open_in(dir, loggos_platform::machine::boot_id()?)
    }

    fn open_in(dir: &Path, boot: String) -> Option<Self> {
        std::fs::create_dir_all(dir).ok()?;
        let path = dir.join(FILE);
        let file = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(&path);
        let file =
            file.inspect_err(|error| tracing::warn!(%error, path = %path.display(), "can't use the session file; a restart after a crash will wait for the old session to expire")).ok()?;

        match file.try_lock() {
            Ok(()) => Some(Self { file, reserve: Reserve::of(dir), boot }),
            Err(TryLockError::WouldBlock) => None,
            Err(TryLockError::Error(error)) => {
                tracing::debug!(%error, "the file system has no locks");
                None
            }
        }
    }

    /// The registry session id that the previous broker process has stored, which is safe to close because
    /// that process has released the file's lock. `None` if the file is unreadable, is a copy, or is from
    /// before a reboot.
    pub fn session(&mut self) -> Option<i64> {
        let mut text = String::new();
        self.file.seek(SeekFrom::Start(0)).ok()?;
        self.file.read_to_string(&mut text).ok()?;
        let record: Record = serde_json::from_str(&text).ok()?;
        (record == self.record(record.session)?).then_some(record.session)
    }

    /// Records the current session. No sync is needed, because a power failure changes the boot id, which
    /// invalidates the record.
    pub fn store(&mut self, session: i64) {
        let written = match self.record(session) {
            Some(record) => self.reserve.spend_on(|| {
                // Overwrite in place, because a full disk may not give a released block back.
                let bytes = serde_json::to_vec(&record)?;
                self.file.seek(SeekFrom::Start(0))?;
                self.file.write_all(&bytes)?;
                self.file.set_len(bytes.len() as u64)
            }),
            None => Err(std::io::Error::other("can't read the file's metadata")),
        };

        if let Err(error) = written {
            tracing::debug!(%error, "the next start will wait for this session to expire");
        }
    }

    fn record(&self, session: i64) -> Option<Record> {
        let metadata = self.file.metadata().ok()?;
        Some(Record { session, boot: self.boot.clone(), device: metadata.dev(), inode: metadata.ino() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_start_knows_the_previous_session() {
        let dir = tempfile::tempdir().unwrap();
        let mut first = PreviousSession::open(dir.path()).unwrap();
        assert_eq!(first.session(), None);
        first.store(7);
        first.store(8);
        assert!(PreviousSession::open(dir.path()).is_none(), "the first still runs");
        drop(first);
        assert_eq!(PreviousSession::open(dir.path()).unwrap().session(), Some(8));
    }

    #[test]
    fn a_copy_proves_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let copy = tempfile::tempdir().unwrap();
        PreviousSession::open(dir.path()).unwrap().store(7);
        std::fs::copy(dir.path().join(FILE), copy.path().join(FILE)).unwrap();
        assert_eq!(PreviousSession::open(copy.path()).unwrap().session(), None);
    }

    #[test]
    fn another_boot_proves_nothing() {
        let dir = tempfile::tempdir().unwrap();
        PreviousSession::open_in(dir.path(), "monday".to_owned()).unwrap().store(7);
        assert_eq!(PreviousSession::open_in(dir.path(), "tuesday".to_owned()).unwrap().session(), None);
        assert_eq!(PreviousSession::open_in(dir.path(), "monday".to_owned()).unwrap().session(), Some(7));
    }

    #[test]
    fn a_corrupt_file_proves_nothing() {
        let dir = tempfile::tempdir().unwrap();
        PreviousSession::open(dir.path()).unwrap().store(7);
        std::fs::write(dir.path().join(FILE), b"{\"session\":7").unwrap();
        assert_eq!(PreviousSession::open(dir.path()).unwrap().session(), None);
    }
}
