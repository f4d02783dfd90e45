//! The state that a log directory's logs share for tracking strays, which are records that are kept on disk
//! but not served: the id of the broker's current run (its incarnation), and the listener that is told of new
//! strays.

use std::path::PathBuf;
use std::sync::OnceLock;

use loggos_sync::Mutex;
use serde::{Deserialize, Serialize};

/// How records became a stray (kept on disk, but not served): in which run of the broker, and whether
/// outdated cluster metadata was the cause.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StrayOrigin {
    /// The id of the broker's run in which the records became a stray (kept, but not served). Empty if that
    /// run is unknown, or the records were not a replica's current copy.
    pub incarnation: String,
    /// Whether the records stopped being served because the registry (the cluster's metadata) was older than
    /// the logs, as after a restore from a backup.
    pub is_registry_behind: bool,
}

/// Holds the `origin` that is recorded in each new stray (records that are kept but not served). Calls
/// `listener` when a replica becomes a stray, and when a saved copy of truncated records is created or
/// removed.
#[derive(Default)]
pub(crate) struct StrayTracker {
    pub origin: Mutex<StrayOrigin>,
    pub listener: OnceLock<Box<dyn Fn() + Send + Sync>>,
    /// The paths of the saved copies of truncated records, in `aside/`, that were created or removed since
    /// the listener last emptied this list.
    pub changed_truncations: Mutex<Vec<PathBuf>>,
}

impl StrayTracker {
    pub(crate) fn announce_truncation(&self, path: PathBuf) {
        if let Some(listener) = self.listener.get() {
            self.changed_truncations.lock().push(path);
            listener();
        }
    }

    pub(crate) fn announce_stray(&self) {
        if let Some(listener) = self.listener.get() {
            listener();
        }
    }
}
