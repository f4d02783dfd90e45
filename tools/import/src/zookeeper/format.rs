//! The header that snapshots and logs share, and the errors of both. Pure.

use loggos_protocol::zookeeper::JuteError;
use loggos_protocol::zookeeper::jute::Reader;

/// The format of all ZooKeepers since 3.0.
pub(super) const VERSION: i32 = 2;

/// Why a file can't be decoded. The text follows the file's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FormatError {
    #[error("is not in ZooKeeper's format")]
    Magic,
    #[error("has format version {0}, and only version {VERSION} is known")]
    Version(i32),
    #[error("has a transaction of the unknown type {0}")]
    TransactionType(i32),
    #[error("is corrupt at byte {position}")]
    Corrupt { position: usize },
    #[error("is incomplete or corrupt: it can't be decompressed")]
    Compression,
    #[error("is incomplete or corrupt: {0}")]
    Malformed(#[from] JuteError),
}

/// Reads the magic, the version and the unused database id.
pub(super) fn check_header(reader: &mut Reader, magic: [u8; 4]) -> Result<(), FormatError> {
    if reader.int()?.to_be_bytes() != magic {
        return Err(FormatError::Magic);
    }
    match reader.int()? {
        VERSION => Ok(reader.long().map(drop)?),
        other => Err(FormatError::Version(other)),
    }
}
