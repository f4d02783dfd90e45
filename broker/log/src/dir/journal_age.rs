//! Detects whether a log directory and its journal on another volume are from the same moment, since either
//! can be restored from a backup without the other.
//!
//! Both have an empty file that is named after their *age*, a number that rises at every start and clean
//! stop. The file is `<age>.open`, or `<age>.closed` in a log directory whose last checkpoint covers
//! everything. The journal's file is renamed first, so after a crash the journal's age may be higher by one.
//! Directories of earlier versions have no age.

use std::io;
use std::path::{Path, PathBuf};

use loggos_storage::disk::{Disk, OpenMode};

const OPEN: &str = ".open";
const CLOSED: &str = ".closed";

/// The count of starts and clean stops that a log directory, or its separate journal, has seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct JournalAge {
    number: u64,
    is_closed: bool,
}

/// The result of comparing the ages (counts of starts and clean stops) of a log directory and of its journal
/// on another volume. They differ if only one of the two was restored from a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum JournalAgeRelation {
    /// The journal and the log directory are from the same moment, or one of them has no recorded age (count
    /// of starts and clean stops) to compare.
    Same,
    /// The journal is newer than the log directory. That is harmless: the directory was closed cleanly, and
    /// so needs nothing from a journal.
    Needless,
    /// The journal is older than the log directory, and so may lack entries that the directory needs.
    Older,
    /// The journal is newer than the log directory, which wasn't closed cleanly. The entries are for a later
    /// state of the directory, and can't be replayed.
    Younger,
}

/// A journal on another volume that is from another moment than its log directory, because only one of them
/// was restored from a backup. The journal is either older, or is newer than a directory that wasn't closed
/// cleanly.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MismatchedJournal {
    pub path: PathBuf,
    pub is_younger: bool,
}

impl JournalAge {
    pub(super) fn read(disk: &dyn Disk, dir: &Path) -> io::Result<Option<Self>> {
        let entries = disk.list_measuring(dir, |_| false)?;
        let ages = entries.iter().filter(|entry| !entry.is_dir).filter_map(|entry| Self::parse(&entry.name));
        // Restoring a backup over an earlier copy leaves two age files. Use the lower age, because the data
        // of the higher age may be incomplete.
        Ok(ages.min_by_key(|age| (age.number, age.is_closed)))
    }

    pub(super) fn parse(name: &str) -> Option<Self> {
        let closed = name.strip_suffix(CLOSED);
        let number = closed.or_else(|| name.strip_suffix(OPEN))?.parse().ok()?;
        Some(Self { number, is_closed: closed.is_some() }).filter(|age| age.name() == name)
    }

    fn name(self) -> String {
        format!("{}{}", self.number, if self.is_closed { CLOSED } else { OPEN })
    }

    /// Stores this age (a count of starts and clean stops) in `dir`, as the name of an empty file. Every
    /// earlier age file is renamed to the new name, so that exactly one remains.
    fn write(self, disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        let path = dir.join(self.name());
        let mut earlier = disk.list_measuring(dir, |_| false)?;
        earlier.retain(|entry| !entry.is_dir && Self::parse(&entry.name).is_some());

        if earlier.is_empty() {
            disk.open(&path, OpenMode { create: true, ..OpenMode::default() })?;
        }
        for entry in earlier.iter().filter(|entry| entry.name != self.name()) {
            disk.rename(&dir.join(&entry.name), &path)?;
        }
        disk.sync_dir(dir)
    }
}

/// Compares the ages (counts of starts and clean stops) of a log directory and its journal. `is_fence_ahead`
/// says that the journal's volume records a later checkpoint than the directory has, which also shows that
/// the journal is newer.
pub(super) const fn relation(
    dir: Option<JournalAge>,
    journal: Option<JournalAge>,
    is_fence_ahead: bool,
) -> JournalAgeRelation {
    let (Some(dir), Some(journal)) = (dir, journal) else { return JournalAgeRelation::Same };
    if dir.is_closed && dir.number < journal.number {
        JournalAgeRelation::Needless
    } else if journal.number < dir.number {
        JournalAgeRelation::Older
    } else if journal.number - dir.number > 1 || is_fence_ahead {
        JournalAgeRelation::Younger
    } else {
        JournalAgeRelation::Same
    }
}

/// Raises the age (the count of starts and clean stops) of the log directory and of its journal. `is_closed`
/// marks a clean stop. A starting broker calls this before it writes anything else.
pub(super) fn advance(disk: &dyn Disk, log_dir: &Path, journal: &Path, is_closed: bool) -> io::Result<()> {
    let own = JournalAge::read(disk, log_dir)?;
    let ages = [own, JournalAge::read(disk, journal)?];
    let highest = ages.into_iter().flatten().map(|age| age.number).max().unwrap_or(0);

    // First set the directory's age to the higher of the two ages, without the mark of a clean stop.
    // Otherwise a crash right after the journal's age is raised could leave the directory marked as closed,
    // or two behind, and the next start would take it for a restored backup.
    let caught_up = JournalAge { number: highest, is_closed: false };
    if own.is_some_and(|own| own != caught_up) {
        caught_up.write(disk, log_dir)?;
    }

    let number = highest.saturating_add(1);
    JournalAge { number, is_closed: false }.write(disk, journal)?;
    JournalAge { number, is_closed }.write(disk, log_dir)
}

#[cfg(test)]
mod tests {
    use loggos_disk_sim::{Faults, SimDisk};

    use super::*;

    const DIR: &str = "/logs";
    const JOURNAL: &str = "/journal";

    fn ages(disk: &SimDisk) -> [Option<JournalAge>; 2] {
        [DIR, JOURNAL].map(|dir| JournalAge::read(disk, Path::new(dir)).expect("a directory"))
    }

    fn step(disk: &SimDisk, is_closed: bool) -> io::Result<()> {
        advance(disk, Path::new(DIR), Path::new(JOURNAL), is_closed)
    }

    fn new_disk() -> SimDisk {
        let disk = SimDisk::new(0, Faults::default());
        for dir in [DIR, JOURNAL] {
            disk.create_dir_durably(Path::new(dir)).expect("a directory");
        }
        disk
    }

    #[test]
    fn no_series_of_crashes_makes_the_ages_differ() {
        for crash_after in 1..12 {
            let mut disk = new_disk();
            for round in 0..8 {
                if round % 3 != 0 {
                    disk.set_faults(Faults {
                        crash_at: Some(disk.steps() + crash_after),
                        ..Faults::default()
                    });
                }
                let _ = step(&disk, false).and_then(|()| step(&disk, true));

                disk = disk.after_crash(round, Faults::default());
                let [dir, journal] = ages(&disk);
                assert_eq!(
                    relation(dir, journal, false),
                    JournalAgeRelation::Same,
                    "{dir:?} and {journal:?}"
                );
            }
        }
    }

    #[test]
    fn parts_from_different_moments_are_told_apart() {
        let disk = new_disk();
        let mut moments = Vec::new();
        for is_closed in [false, true, false, true] {
            step(&disk, is_closed).expect("a healthy disk");
            moments.push(ages(&disk));
        }

        let of = |dir: usize, journal: usize| relation(moments[dir][0], moments[journal][1], false);
        assert_eq!([of(1, 2), of(1, 3)], [JournalAgeRelation::Needless; 2]);
        assert_eq!([of(1, 0), of(2, 0), of(2, 1), of(3, 1)], [JournalAgeRelation::Older; 4]);
        assert_eq!([of(0, 2), of(0, 3)], [JournalAgeRelation::Younger; 2]);
        assert_eq!(relation(moments[0][0], moments[0][1], true), JournalAgeRelation::Younger);
        assert_eq!(relation(None, moments[3][1], true), JournalAgeRelation::Same);
    }
}
