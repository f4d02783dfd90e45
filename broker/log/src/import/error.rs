//! Why Kafka's files can't be imported.

use std::io;
use std::path::{Path, PathBuf};

use loggos_protocol::ids::Offset;
use thiserror::Error;

use super::formats::KafkaFileError;

/// Why Kafka's partition directories can't be imported into a log directory.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum LogImportError {
    #[error("{} is not empty", path.display())]
    Occupied { path: PathBuf },
    #[error("can't {what} {}: {error}", path.display())]
    Io { what: &'static str, path: PathBuf, error: io::Error },
    #[error("{} is corrupt", path.display())]
    CorruptFile { path: PathBuf },
    #[error(
        "{} is corrupt at byte {position}, where offset {offset} is due. After a crash of Kafka, start it and stop it cleanly; otherwise let it restore this replica from another",
        path.display()
    )]
    CorruptSegment { path: PathBuf, position: u64, offset: Offset },
    #[error("{} has format version {version}, which this version of Loggos does not know", path.display())]
    UnknownVersion { path: PathBuf, version: i64 },
    #[error(
        "{} has message format {magic} at offset {offset}, and Loggos stores only format 2 (Kafka 0.11 and later). Copy this topic with `loggos mirror`, or delete its old segments in Kafka",
        path.display()
    )]
    MessageFormat { path: PathBuf, magic: i8, offset: Offset },
    #[error(
        "{} is tiered: the offsets from {start} up to {local_start} are only in remote storage. Copy this topic with `loggos mirror`",
        path.display()
    )]
    Tiered { path: PathBuf, start: Offset, local_start: Offset },
}

impl LogImportError {
    pub(super) fn io<'a>(what: &'static str, path: &'a Path) -> impl Fn(io::Error) -> Self + use<'a> {
        move |error| Self::Io { what, path: path.to_owned(), error }
    }

    pub(super) fn malformed(path: &Path, how: KafkaFileError) -> Self {
        match how {
            KafkaFileError::Version(version) => Self::UnknownVersion { path: path.to_owned(), version },
            KafkaFileError::Corrupt => Self::CorruptFile { path: path.to_owned() },
        }
    }
}
