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

/// How far a broker raises the leader epochs of an outdated registry above the epochs in its own logs.
/// Brokers that are offline may have later epochs, and two histories with the same epochs would be mistaken
/// for one history.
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
    /// The stray's identity, or `None` if its `replica.json` is lost.
    pub id: Option<LogId>,
    pub kind: StrayKind,
    /// The total size of the stray's segments, in bytes.
    pub bytes: u64,
    /// When the records became a stray, or were found.
    pub since: Timestamp,
    pub origin: StrayOrigin,
    /// Whether the stray holds truncated records that may have been acknowledged to producers.
    pub is_acknowledged: bool,
    /// A stray replica's last leader epoch and log end offset, if its `stray.json` has them.
    pub(crate) end: Option<(Option<LeaderEpoch>, Offset)>,
    /// Whether the stray lies at its replica's usual path, although no checkpoint describes it.
    pub(crate) is_in_place: bool,
    /// The replica's closed log, while a full disk prevents the move to `stray/`.
    pub(crate) unmoved: Option<Arc<Log>>,
}

impl Stray {
    /// Whether the stray may be the last copy of acknowledged records. Other truncated copies are routine
    /// after a failover.
    pub const fn needs_attention(&self) -> bool {
        let is_replica = matches!(self.kind, StrayKind::Replica);
        self.bytes > 0 && (is_replica || self.is_acknowledged || self.origin.is_registry_behind)
    }

    /// Whether an operator, or a crash, has left the stray at its replica's usual path.
    pub const fn is_in_place(&self) -> bool {
        self.is_in_place
    }

    /// A sort key that orders the strays of one partition by how far their logs reach, as far as their
    /// `stray.json` files say.
    pub fn extent(&self) -> impl Ord + use<> {
        (self.bytes > 0, self.end, self.bytes)
    }

    /// Whether the stray can be adopted, and so become a served log again.
    pub const fn is_adoptable(&self) -> bool {
        matches!(self.kind, StrayKind::Replica) && self.id.is_some() && self.unmoved.is_none()
    }

    /// Reads the stray in the directory at `path`. `None` if the directory has neither an identity nor
    /// records.
    pub(crate) fn read(disk: &dyn Disk, path: PathBuf, kind: StrayKind, since: Timestamp) -> Option<Self> {
        // An unreadable stray must not take its log directory offline, so it counts as a stray without an
        // identity.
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

/// The content of `stray.json`: a line of JSON, and a line with the checksum. The origin is the only way for
/// a starting broker to know that a registry which has returned still counts on the stray.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct StrayMetadata {
    pub origin: StrayOrigin,
    /// Whether the records may have been acknowledged to producers, as in [`Stray`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_acknowledged: bool,
    /// A stray replica's last state in the checkpoint. The state includes what the batches don't show, such
    /// as the log start offset.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub record: Option<LogCheckpoint>,
}

impl StrayMetadata {
    /// Writes the note durably. The caller syncs `dir`.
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
