//! The state that a directory's logs share for tracking strays: the broker's current incarnation, and the
//! listener that is told of new strays.

use std::path::PathBuf;
use std::sync::OnceLock;

use loggos_sync::Mutex;
use serde::{Deserialize, Serialize};

/// The broker incarnation in which records became strays, and whether an outdated registry was the cause.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StrayOrigin {
    /// The broker's incarnation. Empty if the incarnation is unknown, or the records were not a replica's
    /// current copy.
    pub incarnation: String,
    /// Whether a registry that was older than the logs is the cause.
    pub is_registry_behind: bool,
}

/// Gives new strays their origin, and tells a listener when strays or truncated copies change.
#[derive(Default)]
pub(crate) struct StrayTracker {
    pub origin: Mutex<StrayOrigin>,
    pub listener: OnceLock<Box<dyn Fn() + Send + Sync>>,
    /// The truncated copies that were created or removed since the listener last looked.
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
