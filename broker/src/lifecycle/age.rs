//! The *age* of a log directory, by which a start detects that the directory and the registry are from
//! different moments. Two events date both: the start of an incarnation, which `broker.json` and the
//! registry's `lives` nodes name, and the incarnation's clean stop, which this module records.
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

/// The last start and clean stop that a log directory knows of, as stored in `age.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DirectoryAge {
    pub incarnation: String,
    /// A lower bound on the number of the broker's registrations.
    pub registrations: i32,
    pub stop: StopState,
    /// The file id of the embedded coordinator's directory. A copy of that directory has another id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub coordinator: Option<FileFingerprint>,
    /// Added by a lone server once the directory is closed and completely flushed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clean_stop: Option<CleanStop>,
}

/// How far an incarnation's clean stop has been recorded.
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
    /// Returns `None` without an intact file, as in the directories of earlier versions. Waits for the disk.
    pub fn read(dir: &Path) -> Option<Self> {
        serde_json::from_slice(&std::fs::read(dir.join(AGE_FILE)).ok()?).ok()
    }

    /// Waits for the disk.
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
