//! A compacted log on a simulated disk, and the deliberate bugs that can be put around it.

use std::fmt::Debug;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use loggos_disk_sim::{Faults, SimDisk};
use loggos_log::{
    CleanerResources, CleanerStats, CleaningBounds, CleanupPolicy, Log, LogDir, LogError, TopicConfig,
};
use loggos_protocol::ids::{PartitionId, Timestamp, TopicName};
use loggos_storage::disk::{DirEntry, Disk, DiskFile, OpenMode};

use super::model::{DELETE_RETENTION_MS, Outcome};
use crate::log_crash::{DIR, NOW, options, topic_id};

pub const LOG_PATH: &str = "/data/t-0";
/// An offset map for seven keys.
const SMALL_MAP: usize = 200;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    HorizonIgnored,
    StableOffsetIgnored,
    LaggingReplicaIgnored,
    SwapNotSynced,
}

pub struct Replica {
    pub disk: SimDisk,
    pub dir: LogDir,
    pub log: Arc<Log>,
    bug: Option<Bug>,
}

impl Replica {
    pub fn new(seed: u64, bug: Option<Bug>) -> Outcome<Self> {
        Self::open(SimDisk::new(seed, Faults::default()), bug)
    }

    fn open(disk: SimDisk, bug: Option<Bug>) -> Outcome<Self> {
        let seen: Arc<dyn Disk> = if bug == Some(Bug::SwapNotSynced) {
            Arc::new(UnsyncedSwap(disk.clone()))
        } else {
            Arc::new(disk.clone())
        };
        let dir = LogDir::open(seen, Path::new(DIR), options(), || NOW)?;
        let delete_retention_ms = if bug == Some(Bug::HorizonIgnored) { 0 } else { DELETE_RETENTION_MS };
        let config = TopicConfig {
            segment_bytes: 900,
            segment_ms: 50,
            index_interval_bytes: 200,
            cleanup_policy: CleanupPolicy { compact: true, delete: false },
            min_cleanable_dirty_ratio: 0.0,
            delete_retention_ms,
            ..TopicConfig::default()
        };
        if dir.logs().is_empty() {
            dir.create(&[(topic_id(0), TopicName::new("t"), PartitionId::new(0))], &config)?;
            disk.open(&Path::new(LOG_PATH).join("replica.json"), OpenMode::default())?.sync_data()?;
        }
        let log = dir.logs().remove(0);
        log.set_config(config);
        Ok(Self { disk, dir, log, bug })
    }

    /// The replica after a power cut. It can be called again, for another outcome.
    pub fn after_crash(&self, seed: u64) -> Outcome<Self> {
        Self::open(self.disk.after_crash(seed, Faults::default()), self.bug)
    }

    pub fn crash_in(&self, steps: u64) {
        self.disk.set_faults(Faults { crash_at: Some(self.disk.steps() + steps), ..Faults::default() });
    }

    pub fn prepare(&self, fully_replicated: bool, now: Timestamp) -> Result<CleaningBounds, LogError> {
        let end = self.log.log_end();
        let stable = if self.bug == Some(Bug::StableOffsetIgnored) {
            end
        } else {
            self.log.producer_store().last_stable_offset(end)
        };
        let fully_replicated = fully_replicated || self.bug == Some(Bug::LaggingReplicaIgnored);
        let bounds = CleaningBounds { stable, fully_replicated, now };
        self.log.cleaner().prepare_cleaning(bounds)?;
        self.dir.checkpoint().map(|()| bounds)
    }

    /// Runs a pass, and `meanwhile` after each of its reads.
    pub fn clean(
        &self,
        bounds: CleaningBounds,
        has_small_map: bool,
        meanwhile: &mut dyn FnMut(usize),
    ) -> Result<Option<CleanerStats>, LogError> {
        let offset_map_bytes = if has_small_map { SMALL_MAP } else { 1 << 20 };
        self.log
            .cleaner()
            .clean(bounds, CleanerResources { offset_map_bytes, hash_secret: [7; 16], throttle: meanwhile })
    }
}

pub fn has_file(disk: &SimDisk, suffix: &str) -> bool {
    disk.list(Path::new(LOG_PATH))
        .is_ok_and(|entries| entries.iter().any(|entry| entry.name.ends_with(suffix)))
}

/// A disk that skips the directory syncs of a swap, so that old segments can go before its commit is durable.
#[derive(Debug)]
struct UnsyncedSwap(SimDisk);

impl Disk for UnsyncedSwap {
    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        if has_file(&self.0, ".swap") { Ok(()) } else { self.0.sync_dir(path) }
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        self.0.open(path, mode)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.0.create_dir_all(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        self.0.list(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.0.remove_file(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.0.remove_dir_all(path)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.0.exists(path)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Debug + Send + Sync>> {
        self.0.lock(path)
    }

    fn real_path(&self, path: &Path) -> Option<PathBuf> {
        self.0.real_path(path)
    }
}
