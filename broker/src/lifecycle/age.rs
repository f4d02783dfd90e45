//! The *age* of a log directory, by which a starting broker detects that the directory and the registry are
//! from different moments, as after one of them was restored from a backup. Both record two events. One is
//! the start of an incarnation (a registered run of the broker), whose name is in `broker.json` and in the
//! registry's `lives` node. The other is that incarnation's clean stop, which this module records.
//!
//! ```text
//! <log directory>/age.json   {"incarnation":"…","registrations":3,"stop":"none","coordinator":{"inode":7,"born":…}}
//! /cluster/stops/<broker>    the name of the last incarnation that has stopped cleanly
//! ```
//!
//! A stop writes `announced` to each directory, then the registry node, and then `recorded` to each
//! directory. So no crash leaves the node together with `none`, or `recorded` without the node. Either
//! combination shows that the directory and the registry are from different moments.

use std::io;
use std::path::Path;

use loggos_protocol::ids::BrokerId;
use loggos_protocol::registry::path;
use loggos_registry::{Registry, RegistryError};
use loggos_storage::disk::{Disk, FsDisk};
use serde::{Deserialize, Serialize};

use super::clean_stop::CleanStop;
use super::file_id::FileFingerprint;
use crate::log::AGE_FILE;

/// The contents of a log directory's `age.json`: the broker's last incarnation (registered run) on this
/// directory, and whether that run stopped cleanly. A start compares this with the registry, to detect that
/// either was restored from an older copy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DirectoryAge {
    pub incarnation: String,
    /// A lower bound on the number of the broker's registrations.
    pub registrations: i32,
    pub stop: StopState,
    /// The inode and creation time of the embedded coordinator's data directory. If they differ at a later
    /// start, that directory may have been replaced by a copy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub coordinator: Option<FileFingerprint>,
    /// Lets the next start keep the leader epochs. Written only by a lone server (the cluster's only broker,
    /// with the coordinator in its process), once the log directory is closed and completely flushed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clean_stop: Option<CleanStop>,
}

/// How far a broker's clean stop has been recorded. The stop is first announced in each log directory's
/// `age.json`, then written to the registry, and then marked as recorded in `age.json`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum StopState {
    None,
    /// The broker has stopped serving, and the registry may have recorded the stop.
    Announced,
    /// The registry has recorded the stop. A registry without that record is older than the directory.
    Recorded,
}

impl DirectoryAge {
    /// Reads `age.json` in the log directory `dir`. Returns `None` if the file is corrupt or missing, as in
    /// the directories of earlier versions. Blocks on disk I/O.
    pub fn read(dir: &Path) -> Option<Self> {
        serde_json::from_slice(&std::fs::read(dir.join(AGE_FILE)).ok()?).ok()
    }

    /// Replaces `age.json` in the log directory `dir`. Blocks on disk I/O.
    pub fn write(&self, dir: &Path) -> io::Result<()> {
        FsDisk.replace(&dir.join(AGE_FILE), &serde_json::to_vec(self)?)
    }
}

pub(super) async fn record_stop(
    registry: &Registry,
    broker: BrokerId,
    incarnation: &str,
) -> Result<(), RegistryError> {
    let session = registry.session();
    let node = path::stop(broker);
    match session.set(&node, incarnation.as_bytes(), None).await {
        Err(RegistryError::Absent) => {
            session.create_if_absent(path::BROKER_STOPS, b"").await?;
            session.create_if_absent(&node, incarnation.as_bytes()).await
        }
        written => written.map(drop),
    }
}
