//! Detects that a failed or offline log directory works again, so that the broker can restart to use it. The
//! check runs the same inspection and planning as a start, so that the broker doesn't restart only to have
//! that start refused.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::join_all;
use loggos_registry::Registry;
use loggos_storage::disk::FsDisk;
use loggos_storage::probe::check_recovered;

use super::decision::{DirectoryKind, PlannedDirectory, decide};
use super::hung_disks::PROBE_INTERVAL;
use super::identity::IdentityFiles;
use super::mounts::MountPoints;
use super::{directories, inspection};
use crate::error::BrokerError;
use crate::log::{LogDir, LogDirOptions, LogError};
use crate::log_dirs::LogDirs;
use crate::options::BrokerOptions;
use crate::tasks;

/// The longest pause between two attempts to recover a directory that is writable, but still can't be opened.
const RECOVERY_PAUSE_MAX: Duration = Duration::from_secs(30);

pub(crate) struct RepairWatch {
    options: BrokerOptions,
    log_options: LogDirOptions,
    hang_timeout: Duration,
    mounts: MountPoints,
    registry: Registry,
}

impl RepairWatch {
    pub fn new(
        options: &BrokerOptions,
        mut log_options: LogDirOptions,
        hang_timeout: Duration,
        registry: Registry,
    ) -> Arc<Self> {
        log_options.open_files /= options.log_dirs.len();
        let mounts = MountPoints::read(options.state_dir());
        Arc::new(Self { options: options.clone(), log_options, hang_timeout, mounts, registry })
    }

    /// Watches all directories, and sets `repaired` to the first directory that a restart would bring back.
    pub async fn run(self: Arc<Self>, dirs: &LogDirs, repaired: &OnceLock<PathBuf>) {
        let mut watches = Vec::new();
        for dir in &dirs.open {
            watches.push(self.watch(dir.path(), Some(&***dir), repaired));
        }
        for dir in &dirs.offline {
            watches.push(self.watch(&dir.path, None, repaired));
        }
        join_all(watches).await;
    }

    async fn watch(self: &Arc<Self>, path: &Path, open: Option<&LogDir>, repaired: &OnceLock<PathBuf>) {
        let mut pause = PROBE_INTERVAL;
        loop {
            tokio::time::sleep(pause).await;
            if repaired.get().is_some() {
                return;
            }
            let failure = open.and_then(LogDir::failure);
            if open.is_some() && failure.is_none() {
                continue;
            }

            let own = Arc::clone(self);
            let own_path = path.to_owned();
            let works =
                move || own.is_readable(own_path.clone()) && takes_writes(&own_path, failure.as_ref());
            if !tasks::spawn_blocking(works).await.unwrap_or(false) {
                continue;
            }

            let planned = match self.planned(path).await {
                Ok(Some(planned)) => planned,
                // An unreachable coordinator says nothing about the disk, so retry without a backoff.
                Err(BrokerError::Registry(_)) => continue,
                other => {
                    if let Err(error) = other {
                        tracing::error!(path = %path.display(), %error, "a log directory is back, but stays offline: a start with it would be refused");
                    }
                    pause = (pause * 2).min(RECOVERY_PAUSE_MAX);
                    continue;
                }
            };

            let own = Arc::clone(self);
            if open.is_none() && !tasks::spawn_blocking(move || own.recovers(&planned)).await.unwrap_or(false)
            {
                pause = (pause * 2).min(RECOVERY_PAUSE_MAX);
                continue;
            }
            repaired.get_or_init(|| path.to_owned());
        }
    }

    /// Whether the disk is mounted, and its log directory can be read. Waits for the disk.
    fn is_readable(&self, path: PathBuf) -> bool {
        let surveyed = inspection::directory(&self.options, path, Some(&self.mounts));
        surveyed.is_ok_and(|dir| matches!(dir.contents, DirectoryKind::Logs(_)))
    }

    /// The plan that a start would now have for the directory; `None` if the directory would stay offline.
    async fn planned(&self, path: &Path) -> Result<Option<PlannedDirectory>, BrokerError> {
        let mut surveyed = inspection::disks(&self.options, self.hang_timeout, &[]).await?;
        surveyed.registry = Some(inspection::registry(&self.options, &self.registry, &surveyed).await?);
        Ok(decide(&surveyed)?.open.into_iter().find(|dir| dir.path == path))
    }

    /// Tests whether an offline log directory can be opened and recovered. If not, a restart of the broker
    /// would only interrupt the other directories. The test is harmless, since it changes no more on disk
    /// than a start that ends before registering. Blocks on disk I/O.
    fn recovers(&self, dir: &PlannedDirectory) -> bool {
        IdentityFiles::new(&dir.path).check_writable().is_ok()
            && directories::recover(dir, self.options.journal_dir.as_deref(), self.log_options).is_ok()
    }
}

/// Whether the directory, and the path that had failed, accept writes again. Waits for the disk.
fn takes_writes(path: &Path, failure: Option<&LogError>) -> bool {
    directories::check_writable(path).is_ok()
        && check_recovered(&FsDisk, path, failure.and_then(LogError::failed_path)).is_ok()
}
