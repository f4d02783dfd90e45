//! Reports the siblings that a log needs and can't read, and tries them again. Pure.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use super::orphans::SETTLE_WAIT;
use super::{Output, Tail};
use crate::file_identity::{Disk, FileStat};

/// An incomplete archive counts as corrupt when it hasn't grown for this long. Some programs compress
/// under the final name.
const GROWTH_WAIT: Duration = Duration::from_secs(5);

/// A sibling that the last search of a log could not read.
pub struct Unreadable {
    log: Arc<str>,
    /// The file as it was found to be corrupt. Until it changes, another attempt would only cost time.
    corrupt: Option<FileStat>,
}

impl<D: Disk> Tail<D> {
    /// Replaces the unreadable siblings of a log by those of its last search.
    pub(super) fn set_unreadable(&mut self, log: &Arc<str>, found: &[(FileStat, io::Error)]) {
        for (path, _) in self.unreadable.extract_if(.., |_, file| file.log == *log) {
            self.held.remove(&path);
            if found.iter().all(|(at, _)| at.path != path) {
                self.output.push(Output::Resolved(path));
            }
        }

        for (at, error) in found {
            let is_incomplete = error.kind() == io::ErrorKind::InvalidData;
            let may_grow = self.may_grow(at, error);
            if may_grow {
                self.held.insert(Arc::clone(&at.path), self.now);
            } else {
                self.report_error(&at.path, error);
            }

            let corrupt = (is_incomplete && !may_grow).then(|| at.clone());
            self.unreadable.insert(Arc::clone(&at.path), Unreadable { log: Arc::clone(log), corrupt });
        }
    }

    /// Whether a file that failed with `error` is an archive whose compressor may still be at work.
    pub(super) fn may_grow(&self, file: &FileStat, error: &io::Error) -> bool {
        error.kind() == io::ErrorKind::InvalidData && self.was_written_within(file, GROWTH_WAIT)
    }

    /// Lets a log search again, if `path` is an unreadable sibling of it. Returns whether it still is one.
    pub(super) fn retry_unreadable(&mut self, path: &Arc<str>) -> bool {
        let Some(Unreadable { log, corrupt }) = self.unreadable.get(path) else { return false };
        if let Ok(at) = self.disk.stat(path) {
            let is_growing = self.held.contains_key(path) && self.was_written_within(&at, SETTLE_WAIT);
            if is_growing || corrupt.as_ref() == Some(&at) {
                return true;
            }
        }

        let log = Arc::clone(log);
        self.locate(&log);
        self.enqueue(&log);
        self.unreadable.contains_key(path)
    }
}
