//! A log's errors, sorted by what the caller can do about them.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use loggos_protocol::ids::{Offset, ProducerEpoch, ProducerId, Sequence};
use loggos_storage::disk::is_out_of_descriptors;
use loggos_storage::journal::JournalError;
use loggos_storage::reserve::SpaceError;
use thiserror::Error;

#[derive(Clone, Debug, Error)]
pub enum LogError {
    /// The disk is full. Nothing was appended, and the caller may retry when there is space.
    #[error("no space left for {}", path.display())]
    Full {
        /// The file that could not grow.
        path: PathBuf,
    },
    /// An I/O error. The log directory is offline until its next recovery, unless the process only ran out of
    /// file descriptors.
    #[error("can't {what} {}: {source}", path.display())]
    Io {
        what: &'static str,
        path: PathBuf,
        #[source]
        source: Arc<io::Error>,
    },
    /// The journal failed; the log directory is offline until its next recovery.
    #[error(transparent)]
    Journal(#[from] JournalError),
    #[error("{} is damaged at byte {position}", path.display())]
    Corrupt {
        path: PathBuf,
        /// Where in the file the corruption begins, in bytes.
        position: u64,
    },
    /// The file at `path` has an intact checkpoint or journal entry in a newer format, which this version
    /// can't read.
    #[error("{} was written by a newer version of Loggos; start that version or a later one", path.display())]
    NewerFormat { path: PathBuf },
    /// The journal at `path` is on a volume that isn't mounted. The journal may hold acknowledged records.
    #[error(
        "the journal of {} is missing at {}: mount its volume, or give its new path with --journal-dir; \
         if it is lost for good, see \"A volume for the journal\" in docs/guides/disks.md",
        log_dir.display(), path.display()
    )]
    JournalMissing { log_dir: PathBuf, path: PathBuf },
    /// These offsets are known to be corrupt or missing.
    #[error("the offsets from {first} up to {next} are corrupt or missing")]
    Missing {
        /// The first missing offset.
        first: Offset,
        /// The offset after the last missing offset.
        next: Offset,
    },
    /// The offset is before the log start or after the log end.
    #[error("offset {offset} is outside {start} to {end}")]
    OutOfRange {
        offset: Offset,
        /// The log start offset.
        start: Offset,
        /// The log end offset.
        end: Offset,
    },
    /// The batch's sequence number or producer epoch doesn't match the producer's state.
    #[error(transparent)]
    Sequence(#[from] SequenceError),
    /// A replicated batch doesn't follow the log's end.
    #[error("a batch at {found} doesn't follow the log's end at {expected}")]
    Gap { expected: Offset, found: Offset },
    /// The topic has `loggos.append.offsets=given`, but a produced batch doesn't bring its own offset.
    #[error("the topic is a mirror's copy")]
    OffsetNotGiven,
    /// A batch brings its own offset, but that offset is not the log end, or the topic assigns offsets
    /// itself.
    #[error("a batch for offset {given} can't go to {next}")]
    NotNext { next: Offset, given: Offset },
    /// The log is being deleted, or the broker is stopping.
    #[error("the log is closed")]
    Closed,
}

impl SpaceError for LogError {
    fn lacks_space(&self) -> bool {
        match self {
            Self::Full { .. } => true,
            Self::Journal(error) => error.is_full(),
            _ => false,
        }
    }
}

impl LogError {
    pub(super) fn io(what: &'static str, path: &Path, source: io::Error) -> Self {
        if matches!(source.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) {
            return Self::Full { path: path.to_owned() };
        }
        Self::Io { what, path: path.to_owned(), source: Arc::new(source) }
    }

    /// Whether this error takes the log directory offline, so that nothing more can be written there.
    pub fn takes_offline(&self) -> bool {
        match self {
            Self::Io { source, .. } => !is_out_of_descriptors(source),
            Self::Journal(error) => !error.is_out_of_descriptors(),
            _ => false,
        }
    }

    pub fn failed_path(&self) -> Option<&Path> {
        match self {
            Self::Io { path, .. } => Some(path),
            Self::Journal(error) => error.path(),
            _ => None,
        }
    }
}

/// Why a log rejects a producer's batch or marker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SequenceError {
    /// An earlier batch is missing, and the producer must send that batch first.
    #[error("sequence {found} of producer {producer} doesn't follow {expected}")]
    OutOfOrder { producer: ProducerId, expected: Sequence, found: Sequence },
    /// The producer has appended with a newer epoch.
    #[error("epoch {found} of producer {producer} is older than {current}")]
    Fenced { producer: ProducerId, current: ProducerEpoch, found: ProducerEpoch },
    /// The producer has an open transaction, but the batch is not transactional, or has a later producer
    /// epoch than that transaction.
    #[error("producer {producer} has an open transaction that the batch is not part of")]
    TransactionOpen { producer: ProducerId },
    /// The transaction marker is stale: the log already has a marker of this producer with a higher
    /// coordinator epoch.
    #[error("coordinator epoch {found} is older than {current}")]
    CoordinatorFenced {
        /// The coordinator epoch of the producer's latest marker.
        current: i32,
        /// The coordinator epoch of the rejected marker.
        found: i32,
    },
}
