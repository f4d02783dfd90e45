//! Finds a log directory's journal, and moves the journal to the place that `--journal-dir` configures
//! (decision 0079).
//!
//! `<dir>/journal` is either the journal's directory, or a [`JournalLink`] to a directory on another volume.
//! A move builds `journal.moving-in`, renames `journal` to `journal.moving-out`, renames the copy to
//! `journal`, and discards the original. So `journal.moving-in` is complete if `journal` is absent, and was
//! never used otherwise.
//!
//! Startup deletes files with these names, so the names must differ from those that an operator would give a
//! backup.

use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use loggos_storage::disk::{DirEntry, Disk, DiskFile, OpenMode, is_full, read_lossy};
use loggos_storage::reserve::{self, Reserve};
use serde::{Deserialize, Serialize};

use super::journal_age::{self, JournalAge, JournalAgeRelation, MismatchedJournal};
use crate::checkpoint::Checkpoint;
use crate::files::removal::{self, DeletionReason};
use crate::files::replay_fence;
use crate::recovery::SUSPECT_FILE;
use crate::{LogError, replica_dir};

pub(super) const JOURNAL: &str = "journal";
pub(super) const NEW_JOURNAL: &str = "journal.moving-in";
const OLD_JOURNAL: &str = "journal.moving-out";
const TEMPORARY_LINK: &str = "journal.relinking";
pub(super) const LOCK_FILE: &str = "lock";
const LINK_BYTES_MAX: u64 = 64 << 10;
const COPY_STEP_BYTES: u64 = 1 << 20;

type Lock = Box<dyn fmt::Debug + Send + Sync>;

/// Where an open log directory has its journal.
pub(super) struct JournalLocation {
    /// The directory of the journal's files. It also holds the replay fence, the file that names the journal
    /// position of the last checkpoint.
    pub path: PathBuf,
    /// The reserve file on the journal's volume, which is deleted to free space when that volume is full.
    pub reserve: Reserve,
    /// Whether the journal is on another file system than the segments, and so takes none of their bandwidth.
    pub has_own_volume: bool,
    /// Whether the journal that startup found was from the same moment as the log directory, or older or
    /// newer (after a restored backup). If it was newer, it was left alone, and `path` is a new, empty
    /// journal.
    pub relation: JournalAgeRelation,
    /// The file lock that keeps other processes out of a journal under `--journal-dir`. `None` for a journal
    /// inside its log directory, which the directory's lock covers.
    lock: Option<Lock>,
}

impl JournalLocation {
    /// Finds the journal of `log_dir`, which the caller has locked. If necessary, moves the journal below
    /// `journal_dir`, or into the log directory if `journal_dir` is `None`.
    pub(super) fn open(
        disk: &Arc<dyn Disk>,
        log_dir: &Path,
        journal_dir: Option<&Path>,
    ) -> Result<Self, LogError> {
        let locator = JournalLocator::new(disk.as_ref(), log_dir, journal_dir)?;
        let mut found = locator.find()?;

        let mut relation = JournalAgeRelation::Same;
        if let Some((link, _)) = &found {
            relation = locator.relation_of(link)?;
            if matches!(relation, JournalAgeRelation::Needless | JournalAgeRelation::Younger) {
                locator.begin_new_journal(link, relation)?;
                found = locator.find()?;
            }
        }

        if !locator.is_in_place(found.as_ref().map(|(link, _)| link)) {
            let from = found.as_ref().map_or_else(|| log_dir.join(JOURNAL), |(link, _)| link.target());
            locator.move_from(&from)?;
            found = locator.find()?;
        }

        let Some((link, lock)) = found else {
            let reserve = Reserve::new(Arc::clone(disk), log_dir);
            return Ok(Self {
                path: log_dir.join(JOURNAL),
                reserve,
                has_own_volume: false,
                relation,
                lock: None,
            });
        };

        let path = link.target();
        let device = disk.device(&path).number();
        let location = Self {
            reserve: Reserve::new(Arc::clone(disk), &path),
            has_own_volume: device.is_none() || device != disk.device(log_dir).number(),
            path,
            relation,
            lock: Some(lock),
        };
        if !location.has_own_volume {
            tracing::info!(path = %location.path.display(), "the journal shares its log directory's file system");
        }
        Ok(location)
    }

    /// Returns the journal of `log_dir` if it is on another volume and doesn't match the directory, because
    /// only one of them was restored from a backup. Changes nothing on disk.
    pub(super) fn survey(
        disk: &dyn Disk,
        log_dir: &Path,
        journal_dir: Option<&Path>,
    ) -> Result<Option<MismatchedJournal>, LogError> {
        let locator = JournalLocator::new(disk, log_dir, journal_dir)?;
        let path = locator.log_dir.join(JOURNAL);
        let JournalPathKind::Link(stored) =
            JournalPathKind::read(disk, &path).map_err(failed("read", &path))?
        else {
            return Ok(None);
        };

        let link = locator.resolve(&stored)?;
        Ok(match locator.relation_of(&link)? {
            JournalAgeRelation::Same | JournalAgeRelation::Needless => None,
            odd => Some(MismatchedJournal {
                path: link.target(),
                is_younger: odd == JournalAgeRelation::Younger,
            }),
        })
    }

    /// If the journal is under `--journal-dir`, raises the count of starts and clean stops (the age) that
    /// both the journal and its log directory store. Equal counts show later that neither was restored from a
    /// backup alone.
    pub(super) fn advance_age(
        &self,
        disk: &dyn Disk,
        log_dir: &Path,
        is_closed: bool,
    ) -> Result<(), LogError> {
        if !self.is_separate() {
            return Ok(());
        }

        match journal_age::advance(disk, log_dir, &self.path, is_closed) {
            // A full disk can be ignored. `advance` is crash-safe, so wherever it stops, the two stored
            // counts are still recognized as matching.
            Err(error) if is_full(&error) => Ok(()),
            advanced => advanced.map_err(failed("record the age of", &self.path)),
        }
    }

    /// Whether the journal is below `--journal-dir`, and so can fail, fill up or be restored by itself.
    pub(super) const fn is_separate(&self) -> bool {
        self.lock.is_some()
    }

    /// Renames this journal's files, so that a new journal can begin and the old files are kept.
    pub(super) fn set_aside(&self, disk: &dyn Disk) -> io::Result<()> {
        if !self.is_separate() {
            return replica_dir::move_aside(disk, &self.path).map(drop);
        }

        // Rename only the files. The journal's directory stays, because it holds the lock file, and because a
        // start that doesn't find the directory takes the journal's volume for missing.
        for entry in disk.list(&self.path)?.into_iter().filter(is_journal_file) {
            replica_dir::move_aside(disk, &self.path.join(entry.name))?;
        }
        disk.sync_dir(&self.path)
    }
}

/// The content of `<log dir>/journal` when that is a file, which points to a journal outside the log
/// directory. Earlier versions of Loggos expect a directory there and fail to list the file, so they refuse
/// to start instead of using an empty journal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct JournalLink {
    journal_dir: PathBuf,
    /// The random id in the name of the journal's directory, `journal-<id>`. It changes whenever the journal
    /// is moved, so that no other journal on any volume is mistaken for this journal.
    id: u64,
    /// The log directory that owns the journal. In a copy of a log directory, this is still the original's
    /// path.
    log_dir: PathBuf,
}

impl JournalLink {
    fn target(&self) -> PathBuf {
        self.journal_dir.join(format!("journal-{}", self.id))
    }
}

/// What `journal`, `journal.moving-in` or `journal.moving-out` is in a log directory: nothing, a directory
/// with the journal's files, or a link file that points to such a directory elsewhere.
enum JournalPathKind {
    Absent,
    Directory,
    Link(JournalLink),
    CorruptLink,
}

impl JournalPathKind {
    fn read(disk: &dyn Disk, path: &Path) -> io::Result<Self> {
        if !disk.exists(path)? {
            return Ok(Self::Absent);
        }
        match disk.list_measuring(path, |_| false) {
            Ok(_) => return Ok(Self::Directory),
            Err(error) if matches!(error.kind(), io::ErrorKind::NotADirectory | io::ErrorKind::NotFound) => {}
            Err(error) => return Err(error),
        }

        let file = disk.open(path, OpenMode { read_only: true, ..OpenMode::default() })?;
        let mut bytes = vec![0; file.len()?.min(LINK_BYTES_MAX) as usize];
        file.read_exact_at(&mut bytes, 0)?;
        Ok(serde_json::from_slice(&bytes).map_or(Self::CorruptLink, Self::Link))
    }
}

/// Finds and moves the journal during one startup. All paths are absolute.
struct JournalLocator<'a> {
    disk: &'a dyn Disk,
    log_dir: PathBuf,
    journal_dir: Option<PathBuf>,
}

impl<'a> JournalLocator<'a> {
    fn new(disk: &'a dyn Disk, log_dir: &Path, journal_dir: Option<&Path>) -> Result<Self, LogError> {
        let absolute = |path| std::path::absolute(path).map_err(failed("resolve", path));
        Ok(Self { disk, log_dir: absolute(log_dir)?, journal_dir: journal_dir.map(absolute).transpose()? })
    }

    fn is_in_place(&self, link: Option<&JournalLink>) -> bool {
        link.map(|link| &link.journal_dir) == self.journal_dir.as_ref()
            && link.is_none_or(|link| link.log_dir == self.log_dir)
    }

    /// Completes or undoes an interrupted move of the journal. If `journal` is a link file that points
    /// outside the log directory, locks the journal there, and returns the link and the lock. `None` if the
    /// journal is inside the log directory.
    fn find(&self) -> Result<Option<(JournalLink, Lock)>, LogError> {
        let path = self.log_dir.join(JOURNAL);
        let exists = |name| self.disk.exists(&self.log_dir.join(name)).map_err(failed("look for", &path));
        if !exists(JOURNAL)? && exists(NEW_JOURNAL)? {
            self.rename(NEW_JOURNAL, JOURNAL)?;
        }

        let found = match JournalPathKind::read(self.disk, &path).map_err(failed("read", &path))? {
            JournalPathKind::Absent | JournalPathKind::Directory => None,
            JournalPathKind::Link(link) => Some(self.follow(&link)?),
            JournalPathKind::CorruptLink => return Err(LogError::Corrupt { path, position: 0 }),
        };

        // Remove what an interrupted move has left (an unfinished copy, or the original of a finished copy)
        // only now that the journal is found, so that a start that fails removes nothing.
        self.discard(NEW_JOURNAL)?;
        self.discard(OLD_JOURNAL)?;
        Ok(found)
    }

    /// Locks the journal that `stored`, the content of the log directory's link file, points to. Rewrites
    /// that file if the journal or the log directory is now mounted at another path.
    fn follow(&self, stored: &JournalLink) -> Result<(JournalLink, Lock), LogError> {
        let mut link = self.resolve(stored)?;
        let target = link.target();
        let lock = self.disk.lock(&target.join(LOCK_FILE)).map_err(failed("lock", &target))?;
        if link.log_dir != self.log_dir && !self.has_other_owner(&link) {
            link.log_dir.clone_from(&self.log_dir);
        }

        if link != *stored {
            self.write_link(TEMPORARY_LINK, &link)?;
            self.rename(TEMPORARY_LINK, JOURNAL)?;
        }
        Ok((link, lock))
    }

    /// Finds the journal that the link file's content, `stored`, points to. Returns `stored` if the journal
    /// is at the stored path, or an updated link if the journal is under the current `--journal-dir` instead.
    /// Fails with `JournalMissing` otherwise.
    fn resolve(&self, stored: &JournalLink) -> Result<JournalLink, LogError> {
        if self.has_files(&stored.target())? {
            return Ok(stored.clone());
        }

        let journal_dir = self.journal_dir.clone().unwrap_or_else(|| stored.journal_dir.clone());
        let moved = JournalLink { journal_dir, ..stored.clone() };
        if self.has_files(&moved.target())? {
            return Ok(moved);
        }
        Err(LogError::JournalMissing { log_dir: self.log_dir.clone(), path: stored.target() })
    }

    fn relation_of(&self, link: &JournalLink) -> Result<JournalAgeRelation, LogError> {
        let target = link.target();
        let own = JournalAge::read(self.disk, &self.log_dir).map_err(failed("list", &self.log_dir))?;
        let journals = JournalAge::read(self.disk, &target).map_err(failed("list", &target))?;

        let fence = replay_fence::read(self.disk, &target).map_err(failed("list", &target))?;
        let is_fence_ahead =
            fence.is_some_and(|fence| Checkpoint::is_before(self.disk, &self.log_dir, fence));
        Ok(journal_age::relation(own, journals, is_fence_ahead))
    }

    /// Creates a new, empty journal, and points the log directory's link file to it. The journal that `old`
    /// points to is newer than this log directory. It is left unchanged, for the newer copy of the directory
    /// to which it belongs.
    fn begin_new_journal(&self, old: &JournalLink, relation: JournalAgeRelation) -> Result<(), LogError> {
        let link = self.new_link(old.journal_dir.clone());
        let target = link.target();
        let create = || {
            if relation == JournalAgeRelation::Younger {
                // First write the file that marks the log directory as suspect (it may lack acknowledged
                // records). After a crash, nothing else would show that it has lost its journal.
                self.create(&self.log_dir.join(SUSPECT_FILE))?;
                self.disk.sync_dir(&self.log_dir)?;
            }
            self.create_journal_directory(&target, true)?;
            self.disk.sync_dir(&target)
        };
        create().map_err(failed("make", &target))?;

        self.write_link(TEMPORARY_LINK, &link)?;
        self.rename(TEMPORARY_LINK, JOURNAL)?;
        tracing::warn!(
            log_dir = %self.log_dir.display(), journal = %old.target().display(),
            "the journal is from a later moment than its log directory, which gets a new one; delete the old journal once you no longer need the log directory of its moment"
        );
        Ok(())
    }

    fn new_link(&self, journal_dir: PathBuf) -> JournalLink {
        JournalLink {
            journal_dir,
            id: RandomState::new().hash_one(&self.log_dir),
            log_dir: self.log_dir.clone(),
        }
    }

    fn create_journal_directory(&self, path: &Path, is_linked: bool) -> io::Result<()> {
        self.disk.create_dir_durably(path)?;
        self.disk.prefer_in_place(path);
        if is_linked {
            // Create the lock file now. A start takes an empty journal directory outside the log directory
            // for a missing volume.
            self.create(&path.join(LOCK_FILE))?;
        }
        Ok(())
    }

    fn has_files(&self, dir: &Path) -> Result<bool, LogError> {
        match self.disk.list_measuring(dir, |_| false) {
            Ok(entries) => Ok(!entries.is_empty()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(LogError::io("list", dir, error)),
        }
    }

    /// Whether another log directory, at `link.log_dir`, may still use the journal that `link` points to.
    /// This log directory is then a copy of that one, and must not take the journal over.
    fn has_other_owner(&self, link: &JournalLink) -> bool {
        let resolved = |path| self.disk.real_path(path)?.canonicalize().ok();
        if resolved(&link.log_dir).is_some_and(|owner| Some(owner) == resolved(&self.log_dir)) {
            return false;
        }

        match JournalPathKind::read(self.disk, &link.log_dir.join(JOURNAL)) {
            Ok(JournalPathKind::Link(other)) => other.id == link.id,
            Ok(JournalPathKind::Absent | JournalPathKind::Directory) => false,
            Ok(JournalPathKind::CorruptLink) | Err(_) => true,
        }
    }

    /// Copies the journal at `from` to its configured place, and then renames `journal` to
    /// `journal.moving-out`, which commits the move. The next [`JournalLocator::find`] completes the move.
    fn move_from(&self, from: &Path) -> Result<(), LogError> {
        // A new log directory has no journal yet, so create an empty one to move. If `journal` were absent,
        // the start after a crash would take a partial `journal.moving-in` for a complete copy.
        if !self.disk.exists(from).map_err(failed("look for", from))? {
            self.disk.create_dir_durably(from).map_err(failed("make", from))?;
        }

        let to = match self.journal_dir.clone() {
            Some(journal_dir) => {
                // Write the file that points to the new place before copying the journal there, so that the
                // start after a crash can find and remove the partial copy.
                let link = self.new_link(journal_dir);
                self.write_link(NEW_JOURNAL, &link)?;
                link.target()
            }
            None => self.log_dir.join(NEW_JOURNAL),
        };

        tracing::info!(from = %from.display(), to = %to.display(), "moving the journal");
        if let Err(error) = self.copy_journal(from, &to) {
            // Remove the partial copy, because other files may need the space. If that fails too, the next
            // start retries.
            let _ = self.discard(NEW_JOURNAL);
            return Err(LogError::io("copy the journal to", &to, error));
        }
        self.rename(JOURNAL, OLD_JOURNAL)
    }

    /// Copies the journal byte for byte, so that a replay of the copy finds the same entries and the same
    /// corruption.
    fn copy_journal(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.create_journal_directory(to, self.journal_dir.is_some())?;
        for entry in self.disk.list(from)?.into_iter().filter(is_journal_file) {
            self.copy_file(&from.join(&entry.name), &to.join(&entry.name))?;
        }
        self.disk.sync_dir(to)
    }

    fn copy_file(&self, from: &Path, to: &Path) -> io::Result<()> {
        let original = self.disk.open(from, OpenMode { read_only: true, ..OpenMode::default() })?;
        let copy = self.create(to)?;
        let len = original.len()?;

        let mut is_intact = true;
        for position in (0..len).step_by(COPY_STEP_BYTES as usize) {
            let mut bytes = vec![0; COPY_STEP_BYTES.min(len - position) as usize];
            is_intact &= read_lossy(original.as_ref(), &mut bytes, position)?.is_empty();
            copy.write_all_at(&[IoSlice::new(&bytes)], position)?;
        }

        if !is_intact {
            // The copy has zeros for the unreadable bytes, which a replay could mistake for the journal's
            // end. So mark the log directory as suspect: its logs may lack acknowledged records.
            tracing::error!(path = %from.display(), "a part of the journal is unreadable; treating it as corrupt");
            self.create(&self.log_dir.join(SUSPECT_FILE))?;
            self.disk.sync_dir(&self.log_dir)?;
        }
        copy.sync_data()
    }

    /// Removes `name` from the log directory: `journal.moving-in` (an unfinished copy of the journal) or
    /// `journal.moving-out` (the original of a finished copy). That is safe, because the journal in use has
    /// all their entries.
    fn discard(&self, name: &str) -> Result<(), LogError> {
        let path = self.log_dir.join(name);
        let remove = || {
            let entry = JournalPathKind::read(self.disk, &path)?;
            if matches!(entry, JournalPathKind::Absent) {
                return Ok(());
            }

            // Sync the log directory before removing anything. A killed process may have left the renames
            // that completed the move only in the page cache, and a power cut could undo them.
            self.disk.sync_dir(&self.log_dir)?;
            match entry {
                JournalPathKind::Directory => self.remove_journal(&path)?,
                JournalPathKind::Link(link) if link.log_dir == self.log_dir => {
                    self.remove_target(&link);
                    removal::remove_metadata(self.disk, &path)?;
                }
                _ => removal::remove_metadata(self.disk, &path)?,
            }
            self.disk.sync_dir(&self.log_dir)
        };
        remove().map_err(failed("remove", &path))
    }

    /// Removes `dir`, a journal directory that a move of the journal has made redundant, with its files.
    fn remove_journal(&self, dir: &Path) -> io::Result<()> {
        removal::remove_own_directory(self.disk, dir, |_| true, DeletionReason::HeldLocally)?;
        if self.disk.exists(dir)? && dir.starts_with(&self.log_dir) {
            // The directory still has subdirectories that don't belong to Loggos. Rename it, because the next
            // move of the journal needs its name.
            replica_dir::move_aside(self.disk, dir)?;
        }
        Ok(())
    }

    /// Removes the journal that `link` points to. An error is only logged, because a volume that is no longer
    /// used must not prevent a start.
    fn remove_target(&self, link: &JournalLink) {
        let target = link.target();
        let removed = self.remove_journal(&target).and_then(|()| self.disk.sync_dir(&link.journal_dir));
        if let Err(error) = removed
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(%error, path = %target.display(), "can't remove an unused journal; delete it by hand");
        }
    }

    fn write_link(&self, name: &str, link: &JournalLink) -> Result<(), LogError> {
        let path = self.log_dir.join(name);
        let write = || {
            let text = serde_json::to_vec(link)?;
            let file = self.create(&path)?;
            file.write_all_at(&[IoSlice::new(&text), IoSlice::new(b"\n")], 0)?;
            file.sync_data()?;
            self.disk.sync_dir(&self.log_dir)
        };
        write().map_err(failed("write", &path))
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.disk.open(path, OpenMode { create: true, truncate: true, ..OpenMode::default() })
    }

    fn rename(&self, from: &str, to: &str) -> Result<(), LogError> {
        let from = self.log_dir.join(from);
        self.disk.rename(&from, &self.log_dir.join(to)).map_err(failed("rename", &from))?;
        self.disk.sync_dir(&self.log_dir).map_err(failed("sync", &self.log_dir))
    }
}

fn is_journal_file(entry: &DirEntry) -> bool {
    !entry.is_dir && entry.name != LOCK_FILE && entry.name != reserve::FILE
}

fn failed(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> LogError {
    move |error| LogError::io(what, path, error)
}
