//! Rereads an open journal, to verify that all that was durable is still there.
//!
//! A pass goes from the first unreleased group to the durable end, a file at a time. The caller decides how
//! often, and what to do about corruption.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use super::content;
use super::files::Files;
use super::replay::{Replayed, Scan};
use super::{Journal, JournalError, JournalOptions, Lsn};
use crate::disk::Disk;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scrubbed {
    pub next: Option<Lsn>,
    pub bytes: u64,
    /// The first corruption: its file and position.
    pub corruption: Option<(PathBuf, u64)>,
}

/// Reads the files while the writer runs.
pub(super) struct Reader {
    pub disk: Arc<dyn Disk>,
    pub dir: PathBuf,
    options: JournalOptions,
    journal_id: u32,
}

impl Reader {
    pub(super) fn of(files: &Files) -> Self {
        let (disk, dir, options) = files.location();
        Self { disk, dir, options, journal_id: files.id() }
    }

    /// The number of the first file with bytes after `position`.
    fn first_after(&self, position: u64) -> io::Result<Option<u64>> {
        let is_after = |number: &u64| (number + 1) * self.options.file_bytes > position;
        Ok(content::numbers(self.disk.as_ref(), &self.dir)?.into_iter().find(is_after))
    }
}

impl Journal {
    /// Rereads the next file of a pass: the first one for `None`, then from [`Scrubbed::next`]. Waits for the
    /// disk.
    ///
    /// # Errors
    /// If the file can't be read, which makes all of it corrupt.
    pub fn scrub(&self, from: Option<Lsn>) -> Result<Scrubbed, JournalError> {
        self.read_file(from, true, &mut |_| {})
    }

    /// Like [`Journal::scrub`], and passes the file's groups to `visit`, to restore what a full disk has
    /// dropped.
    ///
    /// # Errors
    /// As [`Journal::scrub`].
    pub fn reread(
        &self,
        from: Option<Lsn>,
        visit: &mut dyn FnMut(Replayed),
    ) -> Result<Scrubbed, JournalError> {
        self.read_file(from, false, visit)
    }

    fn read_file(
        &self,
        from: Option<Lsn>,
        is_strict: bool,
        visit: &mut dyn FnMut(Replayed),
    ) -> Result<Scrubbed, JournalError> {
        let reader = &self.reader;
        let (released, end) = {
            let queue = self.shared.queue.lock();
            (queue.released, queue.durable_end)
        };
        let finished = |bytes, corruption| Scrubbed { next: None, bytes, corruption };
        let last = from.unwrap_or_default().max(released);
        if last >= end {
            return Ok(finished(0, None));
        }

        let listed = reader.first_after(last.position);
        let Some(number) = listed.map_err(|source| JournalError::io("list", &reader.dir, source))? else {
            return Ok(finished(0, Some((reader.dir.clone(), 0))));
        };

        let start = number * reader.options.file_bytes;
        let path = content::path(&reader.dir, number);
        let mut content = match content::read(reader.disk.as_ref(), &path, reader.options.file_bytes) {
            Ok(content) => content,
            // It was released meanwhile.
            Err(_) if self.released().position >= start + reader.options.file_bytes => {
                return Ok(Scrubbed { next: Some(self.released()), bytes: 0, corruption: None });
            }
            Err(source) => return Err(JournalError::io("read", &path, source)),
        };
        // Beyond the durable end a write may be in flight.
        content.bytes.truncate(usize::try_from(end.position.saturating_sub(start)).unwrap_or(usize::MAX));

        let mut corruption = None;
        let mut visit = |replayed| {
            if let Replayed::Corruption { path, position } = &replayed {
                corruption.get_or_insert((path.clone(), *position));
            }
            visit(replayed);
        };

        // All unreleased groups must be present, from the first one on.
        let mut scan = Scan::new(reader.journal_id, last, true, &mut visit);
        scan.is_strict = is_strict;
        scan.file(&content, start, &path);
        let reached = scan.end();
        let read = content.bytes.len() as u64;

        // Only here is it known which group must be the last. One that is missing at the end of an earlier
        // file shows in the next file, whose first group names its predecessor.
        if end.position <= start + reader.options.file_bytes {
            if reached.group != end.group {
                corruption.get_or_insert((path, reached.position.saturating_sub(start)));
            }
            return Ok(finished(read, corruption));
        }

        let next = Lsn { group: reached.group, position: start + reader.options.file_bytes };
        Ok(Scrubbed { next: Some(next), bytes: read, corruption })
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use bytes::Bytes;

    use super::super::{Entry, Space};
    use super::*;
    use crate::disk_sim::{Faults, SimDisk};

    fn open(disk: &SimDisk, from: Option<Lsn>) -> Journal {
        let options = JournalOptions {
            space: Space::Chain,
            file_bytes: 64 << 10,
            inline: true,
            ..JournalOptions::default()
        };
        let disk: Arc<dyn Disk> = Arc::new(disk.clone());
        Journal::open(disk, Path::new("/journal"), options, from, &mut |_| {}).expect("a journal")
    }

    fn append(journal: &Journal, count: usize) {
        for number in 0..count {
            let entry = Entry { head: [1].into(), body: Bytes::from(vec![number as u8; 3000]) };
            let done = |result: Result<Lsn, JournalError>| assert!(result.is_ok());
            journal.append(vec![entry], Box::new(done)).expect("it fits");
        }
    }

    /// A whole pass: the bytes read, and the corruption.
    fn pass(journal: &Journal) -> (u64, Vec<(PathBuf, u64)>) {
        let mut from = None;
        let mut read = 0;
        let mut corruption = Vec::new();
        for _ in 0..100 {
            let Scrubbed { next, bytes, corruption: found } =
                journal.scrub(from).expect("a disk that can be read");
            read += bytes;
            corruption.extend(found);
            if next.is_none() {
                return (read, corruption);
            }
            from = next;
        }
        panic!("a pass ends");
    }

    #[test]
    fn an_intact_journal_is_read_to_its_end_and_any_corrupt_group_is_found() {
        for earlier_appends in [0, 5, 40] {
            let disk = SimDisk::new(1, Faults::default());
            append(&open(&disk, None), earlier_appends);
            let journal = open(&disk, None);
            append(&journal, 50);
            let (read, corruption) = pass(&journal);
            assert!(
                read >= 50 * 4096 && corruption.is_empty(),
                "{read} of {} {corruption:?}",
                journal.durable_end()
            );
            let files = content::numbers(&disk, Path::new("/journal")).expect("a list");
            assert!(files.len() > 2);
            // Corruption of any one group is found, in its payload or in a sector header.
            for number in &files {
                let path = content::path(Path::new("/journal"), *number);
                let bytes = content::read(&disk, &path, 64 << 10).expect("a file").bytes;
                let end = journal.durable_end().position.saturating_sub(number * (64 << 10));
                for at in (0..bytes.len()).step_by(4096).flat_map(|at| [at + 5, at + 700]) {
                    if at as u64 >= end {
                        continue;
                    }
                    disk.rot(&path, at);
                    let found = pass(&journal).1;
                    // A page may hold nothing: the unused end of a file.
                    let page = at - at % 4096;
                    let used = bytes[page..page + 4096].iter().any(|byte| *byte != 0);
                    assert!(!found.is_empty() || !used, "{earlier_appends}: {} at {at}", path.display());
                    disk.rot(&path, at);
                }
            }
            assert!(pass(&journal).1.is_empty(), "repaired again");
        }
    }

    #[test]
    fn released_groups_are_not_read() {
        let disk = SimDisk::new(2, Faults::default());
        let journal = open(&disk, None);
        append(&journal, 10);
        let released = journal.durable_end();
        append(&journal, 10);
        let first = content::numbers(&disk, Path::new("/journal")).expect("a list")[0];
        disk.rot(&content::path(Path::new("/journal"), first), 700);
        assert_eq!(pass(&journal).1.len(), 1);
        journal.release_before(released);
        assert!(pass(&journal).1.is_empty());
    }
}
