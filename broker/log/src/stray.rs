//! Strays: records that belong to no log, but that there is no [reason](crate::DeletionReason) to delete.
//! Strays never expire.
//!
//! ```text
//! stray/<time>/<topic>-<partition>/                a replica that the registry doesn't assign here
//! aside/<topic>-<partition>/<first>-<next>-<time>/ a truncation
//! <topic>-<partition>/                             a replica that an operator has put here
//! ```
//!
//! Each stray has a `replica.json`. Strays that this version has created also have a [`StrayMetadata`].

use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use loggos_protocol::ids::{LeaderEpoch, Offset, Timestamp};
use loggos_storage::disk::{Disk, OpenMode};
use serde::{Deserialize, Serialize};

use crate::checkpoint::LogCheckpoint;
use crate::files::file_names::STRAY_FILE;
use crate::files::stray_tracker::StrayOrigin;
use crate::replica_dir::{self, ReplicaFile};
use crate::{Log, LogId};

/// If the registry (the cluster's metadata) is older than a broker's logs, as after a restore, the broker
/// sets a partition's leader epoch this far above the latest epoch that it knows. The gap is large because
/// offline brokers may have later epochs, and two histories with the same epochs would be mistaken for one
/// history.
pub const EPOCH_GAP: i32 = 1000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StrayKind {
    Replica,
    /// The last records of a replica, which were truncated because its leader lacked them.
    Truncation,
}

#[derive(Clone, Debug)]
pub struct Stray {
    pub path: PathBuf,
    /// The topic, partition and incarnation of the replica that the records come from. `None` if the
    /// directory's `replica.json` is lost.
    pub id: Option<LogId>,
    pub kind: StrayKind,
    /// The total size of the stray's segments, in bytes.
    pub bytes: u64,
    /// When the records were set aside and stopped being served, or else when they were found.
    pub since: Timestamp,
    pub origin: StrayOrigin,
    /// Whether these unserved records were truncated from a log, although they may have been acknowledged to
    /// producers.
    pub is_acknowledged: bool,
    /// For a whole replica that is no longer served: its last leader epoch and log end offset, if its
    /// `stray.json` has them.
    pub(crate) end: Option<(Option<LeaderEpoch>, Offset)>,
    /// Whether this unserved directory is at the usual path `<topic>-<partition>` instead of under `stray/`,
    /// although the log directory's checkpoint lists no such log.
    pub(crate) is_in_place: bool,
    /// The replica's closed log, for as long as a full disk prevents moving its directory to `stray/`, where
    /// unserved replicas are kept.
    pub(crate) unmoved: Option<Arc<Log>>,
}

impl Stray {
    /// Whether an operator should look at these unserved records, because they may be the last copy of
    /// acknowledged records. A copy of truncated records that were never acknowledged is routine after a
    /// failover, and needs no attention.
    pub const fn needs_attention(&self) -> bool {
        let is_replica = matches!(self.kind, StrayKind::Replica);
        self.bytes > 0 && (is_replica || self.is_acknowledged || self.origin.is_registry_behind)
    }

    /// Whether an operator, or a crash, has left this unserved directory at the usual path
    /// `<topic>-<partition>`, instead of under `stray/`.
    pub const fn is_in_place(&self) -> bool {
        self.is_in_place
    }

    /// A sort key for the unserved copies (strays) of one partition, which is greatest for the most complete
    /// copy. Compares whether there are records, then the last leader epoch and log end offset from
    /// `stray.json`, then the size.
    pub fn extent(&self) -> impl Ord + use<> {
        (self.bytes > 0, self.end, self.bytes)
    }

    /// Whether this unserved directory can become a served log again: it is a whole replica, its topic and
    /// partition are known, and its move to `stray/` isn't pending.
    pub const fn is_adoptable(&self) -> bool {
        matches!(self.kind, StrayKind::Replica) && self.id.is_some() && self.unmoved.is_none()
    }

    /// Describes the stray (records that are kept but not served) in the directory at `path`. `None` if the
    /// directory has neither a valid `replica.json` nor records.
    pub(crate) fn read(disk: &dyn Disk, path: PathBuf, kind: StrayKind, since: Timestamp) -> Option<Self> {
        // Treat an unreadable `replica.json` like a missing one. An error in a directory that isn't even
        // served must not take the whole log directory offline.
        let id = ReplicaFile::read(disk, &path).ok().flatten().and_then(|file| file.log_id());
        let bytes = replica_dir::record_bytes(disk, &path).unwrap_or(0);
        if id.is_none() && bytes == 0 {
            return None;
        }

        let StrayMetadata { origin, is_acknowledged, record } =
            StrayMetadata::read(disk, &path).unwrap_or_default();
        let end = record.map(|record| (record.epochs.last().map(|(epoch, _)| *epoch), record.end));
        Some(Self {
            path,
            id,
            kind,
            bytes,
            since,
            origin,
            is_acknowledged,
            end,
            is_in_place: false,
            unmoved: None,
        })
    }
}

/// The content of `stray.json`, which describes records that are kept but not served: a line of JSON, and a
/// line with the checksum.
///
/// `origin` names the broker's run in which the records stopped being served. If the broker later starts with
/// its earlier registry (metadata store) again, only `origin` shows that this registry still counts on the
/// records as a replica.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct StrayMetadata {
    pub origin: StrayOrigin,
    /// Whether the records may have been acknowledged to producers, as in [`Stray`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_acknowledged: bool,
    /// For a whole replica that is no longer served: the log's last state in the checkpoint. The state
    /// includes what the batches don't show, such as the log start offset.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub record: Option<LogCheckpoint>,
}

impl StrayMetadata {
    /// Writes and syncs `stray.json` in `dir`. The caller has to sync `dir`, to make the file's name durable.
    pub(crate) fn write(&self, disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        let json = serde_json::to_string(self)?;
        let text = format!("{json}\n{:08x}\n", crc32fast::hash(json.as_bytes()));

        let mode = OpenMode { create: true, truncate: true, ..OpenMode::default() };
        let file = disk.open(&dir.join(STRAY_FILE), mode)?;
        file.write_all_at(&[IoSlice::new(text.as_bytes())], 0)?;
        file.sync_data()
    }

    /// Reads the `stray.json` in `dir`. `None` unless the file exists and is intact.
    pub(crate) fn read(disk: &dyn Disk, dir: &Path) -> Option<Self> {
        let mode = OpenMode { read_only: true, ..OpenMode::default() };
        let file = disk.open(&dir.join(STRAY_FILE), mode).ok()?;
        let mut bytes = vec![0; usize::try_from(file.len().ok()?).ok()?];
        file.read_exact_at(&mut bytes, 0).ok()?;

        let (json, crc) = str::from_utf8(&bytes).ok()?.trim_end().split_once('\n')?;
        if crc != format!("{:08x}", crc32fast::hash(json.as_bytes())) {
            return None;
        }
        serde_json::from_str(json).ok()
    }
}
