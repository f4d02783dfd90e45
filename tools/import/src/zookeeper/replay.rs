//! Rebuilds a server's last state from its newest readable snapshot and its logs, and proves that no
//! transaction is missing. Pure.

use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use loggos_protocol::batch::{Compression, decompress};
use loggos_protocol::ids::Zxid;

use super::database::{Database, Transaction};
use super::format::FormatError;
use super::snapshot::{self, Snapshot};
use super::txn_log::Log;

/// The most bytes of a decompressed snapshot.
const SNAPSHOT_LIMIT: usize = 32 << 30;

/// A server's files with the zxids in their names, oldest first.
#[derive(Clone, Debug, Default)]
pub(super) struct Files {
    pub snapshots: Vec<(Zxid, PathBuf)>,
    pub logs: Vec<(Zxid, PathBuf)>,
}

/// Why a server's state can't be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error("can't read {}: {}", .0.display(), .1)]
    Io(PathBuf, #[source] io::Error),
    #[error("{} holds no snapshot or log of ZooKeeper", .0.display())]
    NoData(PathBuf),
    #[error("{} {}", .0.display(), .1)]
    Format(PathBuf, #[source] FormatError),
    #[error(
        "there is a gap in the logs: after zxid {last:#x} comes {next:#x}, in {}; restore the missing files, or import \
         another server of the ensemble",
        .log.display()
    )]
    Gap { last: i64, next: i64, log: PathBuf },
    #[error(
        "the snapshots show that zxid {needed:#x} was applied, but the transactions end at {last:#x}: a log is missing; \
         name the dataLogDir if there is one, or import another server of the ensemble"
    )]
    LogsEndEarly { last: i64, needed: i64 },
    #[error(
        "no transaction log reaches the snapshot of zxid {0:#x}, so later changes may be missing; name the dataLogDir \
         if there is one"
    )]
    NoLogs(i64),
}

/// Something that the operator should know, although the state is complete.
#[derive(Debug, thiserror::Error)]
pub(super) enum Warning {
    #[error("{} {}; it is skipped, and the logs must replace it", .0.display(), .1)]
    Snapshot(PathBuf, FormatError),
    #[error("{} ends with an incomplete transaction at byte {}, which is left out as ZooKeeper would", .0.display(), .1)]
    TornTail(PathBuf, usize),
    #[error("there is no log of the time after zxid {0:#x}; changes after that snapshot are not imported")]
    SnapshotOnly(i64),
    #[error(
        "the tree differs from the digest that the leader logged last; ZooKeeper's servers may have diverged"
    )]
    Digest,
}

/// Returns the state after the last transaction. `read` returns a file's content.
///
/// `without_logs` accepts a snapshot that no log reaches, unless it is known to be inconsistent.
pub(super) fn restore(
    files: &Files,
    read: &dyn Fn(&Path) -> io::Result<Bytes>,
    without_logs: bool,
    warnings: &mut Vec<Warning>,
) -> Result<Database, ReadError> {
    let read = |path: &Path| read(path).map_err(|error| ReadError::Io(path.to_owned(), error));
    let mut replay = Replay::new(newest_snapshot(files, &read, warnings)?);
    let start = replay.database.zxid;

    let first = files.logs.iter().rposition(|(zxid, _)| *zxid <= start).unwrap_or(0);
    let mut logged = None;
    for (_, path) in &files.logs[first..] {
        let malformed = |error| ReadError::Format(path.clone(), error);
        let mut log = Log::open(read(path)?).map_err(malformed)?;
        while let Some(transaction) = log.read().map_err(malformed)? {
            logged = logged.max(Some(transaction.zxid));
            replay.apply(transaction, path)?;
        }
        warnings.extend(log.torn_at.map(|position| Warning::TornTail(path.clone(), position)));
    }

    let last = replay.database.zxid;
    // An unreadable snapshot still proves that the transaction in its name was applied.
    let named = files.snapshots.iter().map(|(zxid, _)| *zxid).filter(|zxid| counter(*zxid) > 0).max();
    let needed = replay.fuzzy_until.max(named.unwrap_or_default());
    if last < needed {
        return Err(ReadError::LogsEndEarly { last: last.raw(), needed: needed.raw() });
    }

    let matches = replay.matches_digest();
    if logged.is_none_or(|logged| logged < needed) {
        // A server keeps several snapshots from its first one on, so a single later one is a backup.
        let is_backup = files.logs.is_empty() && files.snapshots.len() == 1 && last.raw() > 0;
        if !(without_logs || (is_backup && matches == Some(true))) {
            return Err(ReadError::NoLogs(last.raw()));
        }
        warnings.push(Warning::SnapshotOnly(last.raw()));
    }

    if matches == Some(false) {
        warnings.push(Warning::Digest);
    }
    Ok(replay.database)
}

/// The newest snapshot that can be decoded, with the zxid of its name. `None` if there is none.
fn newest_snapshot(
    files: &Files,
    read: &dyn Fn(&Path) -> Result<Bytes, ReadError>,
    warnings: &mut Vec<Warning>,
) -> Result<Option<(Zxid, Snapshot)>, ReadError> {
    for (zxid, path) in files.snapshots.iter().rev() {
        let compression = match path.extension().and_then(|extension| extension.to_str()) {
            Some("gz") => Compression::Gzip,
            Some("snappy") => Compression::Snappy,
            _ => Compression::None,
        };
        let plain =
            decompress(compression, &read(path)?, SNAPSHOT_LIMIT).map_err(|_| FormatError::Compression);
        match plain.and_then(|plain| snapshot::decode(&plain)) {
            Ok(snapshot) => return Ok(Some((*zxid, snapshot))),
            Err(error @ FormatError::Version(_)) => return Err(ReadError::Format(path.clone(), error)),
            Err(error) => warnings.push(Warning::Snapshot(path.clone(), error)),
        }
    }
    Ok(None)
}

struct Replay {
    database: Database,
    /// The last transaction of which the snapshot is known to hold a part.
    fuzzy_until: Zxid,
    /// The digest that ZooKeeper had after the last applied transaction.
    digest: Option<i64>,
}

impl Replay {
    fn new(snapshot: Option<(Zxid, Snapshot)>) -> Self {
        // ZooKeeper 3.4 has only logs until its first snapshot is due.
        let Some((zxid, Snapshot { mut database, end, digest })) = snapshot else {
            return Self { database: Database::initial(), fuzzy_until: Zxid::new(0), digest: None };
        };
        database.zxid = zxid;
        // An epoch's first zxid belongs to no transaction.
        let known = [zxid, database.newest_change(), end.unwrap_or_default()];
        let fuzzy_until = known.into_iter().filter(|zxid| counter(*zxid) > 0).max().unwrap_or_default();
        // A follower that got its tree from the leader still has the digest of its former one.
        let digest = digest.filter(|(at, _)| *at == zxid && zxid.raw() > 0).map(|(_, digest)| digest);
        Self { database, fuzzy_until, digest }
    }

    fn apply(&mut self, transaction: Transaction, log: &Path) -> Result<(), ReadError> {
        let last = self.database.zxid;
        let next = transaction.zxid;
        if next <= last {
            return Ok(());
        }

        let gap = || ReadError::Gap { last: last.raw(), next: next.raw(), log: log.to_owned() };
        let is_next = next.raw() - 1 == last.raw();
        if !is_next && (counter(next) != 1 || epoch(next) == epoch(last)) {
            return Err(gap());
        }

        // Zxids don't show whether an epoch's last transactions or whole epochs are missing. Digests do.
        let is_initial = last.raw() == 0;
        let checks_digest = !is_next && (is_initial || self.matches_digest() == Some(true));
        self.digest = transaction.digest;
        self.database.apply(transaction);
        if !checks_digest {
            return Ok(());
        }

        // The tree was right before this transaction, so a wrong one now means that others are missing.
        match self.matches_digest() {
            Some(false) => Err(gap()),
            None if is_initial && epoch(next) > 1 => Err(gap()),
            _ => Ok(()),
        }
    }

    /// Whether the tree is the one that ZooKeeper had; `None` if that can't be known.
    fn matches_digest(&self) -> Option<bool> {
        if self.database.zxid < self.fuzzy_until {
            return None;
        }
        Some(self.database.has_digest(self.digest?))
    }
}

const fn epoch(zxid: Zxid) -> i64 {
    zxid.raw() >> 32
}

const fn counter(zxid: Zxid) -> u32 {
    zxid.raw() as u32
}
