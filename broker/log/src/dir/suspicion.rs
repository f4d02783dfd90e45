//! Two small files that a log directory keeps across restarts: the marker that the directory is suspect (it
//! may lack acknowledged records), and the position of the scrubber, which verifies checksums in the
//! background.

use std::io::IoSlice;
use std::path::Path;
use std::sync::Arc;

use loggos_protocol::ids::{Offset, PartitionId, TopicId};
use loggos_storage::disk::OpenMode;

use super::LogDir;
use crate::files::removal::remove_metadata;
use crate::recovery::SUSPECT_FILE;
use crate::{Log, LogError};

/// The file with the position at which the scrubber (the background check of all checksums) continues: topic
/// id, partition and offset, as text. The file is only a hint, and is never synced.
const SCRUB_FILE: &str = "scrub";

/// How far the scrubber (the background check of all checksums) has got in its pass over a log directory. The
/// pass visits the records in the sort order of this tuple.
pub type ScrubPosition = (TopicId, PartitionId, Offset);

impl LogDir {
    /// Whether the directory's journal or checkpoint was found corrupt. The directory may then lack records
    /// of any partition, even of a partition for which it has no log.
    pub fn is_suspect(&self) -> bool {
        self.inner.disk.exists(&self.path().join(SUSPECT_FILE)).unwrap_or(true)
    }

    /// Removes the file that marks the directory as suspect (it may lack acknowledged records). The broker
    /// calls this once it has left every ISR that it could leave. Each log keeps its own mark until it is
    /// compared with its leader.
    pub fn clear_suspicion(&self) -> Result<(), LogError> {
        let disk = &self.inner.disk;
        let path = self.path().join(SUSPECT_FILE);
        if !self.is_suspect() {
            return Ok(());
        }

        let removed = remove_metadata(disk.as_ref(), &path).and_then(|()| disk.sync_dir(self.path()));
        removed.map_err(|error| LogError::io("remove", &path, error))
    }

    /// The logs that [need a repair](crate::LogIntegrity::needs_repair). They come from a queue of repair
    /// requests, so the cost doesn't grow with the number of healthy logs.
    pub fn logs_to_repair(&self) -> Vec<Arc<Log>> {
        let requested = std::mem::take(&mut *self.inner.commit.to_repair.lock());
        let logs = requested.iter().filter_map(|replica| self.inner.logs.read().get(replica).cloned());
        let logs: Vec<_> = logs.filter(|log| log.integrity.needs_repair()).collect();
        // Queue the logs again, so that each stays listed until a later call finds it intact.
        for log in &logs {
            log.integrity.request_repair();
        }
        logs
    }

    /// Where the scrubber (the background check of all checksums) stopped, if it stopped in the middle of a
    /// pass over the log directory.
    pub fn scrub_position(&self) -> Option<ScrubPosition> {
        let mode = OpenMode { read_only: true, ..OpenMode::default() };
        let file = self.inner.disk.open(&self.path().join(SCRUB_FILE), mode).ok()?;
        let mut bytes = [0; 128];
        let len = file.read_at(&mut bytes, 0).ok()?;

        let mut words = str::from_utf8(&bytes[..len]).ok()?.split_whitespace();
        let topic = TopicId::parse(words.next()?)?;
        let partition = PartitionId::new(words.next()?.parse().ok()?);
        let offset = Offset::new(words.next()?.parse().ok()?);
        Some((topic, partition, offset))
    }

    /// Stores where the scrubber (the background check of all checksums) continues after a restart, or `None`
    /// when its pass over the log directory is complete. Waits for the disk.
    pub fn set_scrub_position(&self, position: Option<ScrubPosition>) {
        let write = |path: &Path| {
            let Some((topic, partition, offset)) = position else {
                return remove_metadata(self.inner.disk.as_ref(), path);
            };
            let mode = OpenMode { create: true, truncate: true, ..OpenMode::default() };
            let text = format!("{topic} {partition} {offset}\n");
            self.inner.disk.open(path, mode)?.write_all_at(&[IoSlice::new(text.as_bytes())], 0)
        };
        if let Err(error) = write(&self.path().join(SCRUB_FILE)) {
            tracing::debug!(%error, "the scrubber's position is not stored");
        }
    }
}
