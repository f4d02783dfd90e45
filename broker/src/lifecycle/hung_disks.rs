//! Runs the disk work of a start or a shutdown with a timeout, so that one hung disk of several can't delay
//! either for long.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::time::Duration;

use loggos_storage::disk::{FsDisk, is_full};
use tokio::time::timeout;

use crate::error::{BrokerError, DirectoryError};
use crate::log::remove_metadata;
use crate::tasks;

pub(super) const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// A start or a shutdown continues without a disk whose write takes this multiple of
/// `loggos.disk.timeout.ms`.
const TIMEOUTS_MAX: u32 = 5;

pub(crate) fn hang_timeout(disk_timeout: Duration) -> Duration {
    disk_timeout * TIMEOUTS_MAX
}

/// Tests a disk by writing a byte durably. A full disk passes, because it still serves reads and deletions.
pub(super) fn probe(dir: &Path) -> io::Result<()> {
    let path = dir.join("start-probe");
    let written = File::create(&path).and_then(|mut file| {
        let _ = remove_metadata(&FsDisk, &path);
        file.write_all(&[1])?;
        file.sync_data()
    });
    match written {
        Err(error) if is_full(&error) => Ok(()),
        written => written,
    }
}

/// Runs short work on the disk of `path`, and abandons it after `hang_timeout`.
pub(super) async fn within<T: Send + 'static>(
    path: &Path,
    hang_timeout: Duration,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, BrokerError> {
    let done = timeout(hang_timeout, tasks::spawn_blocking(work)).await;
    done.map_err(|_| DirectoryError::Hung(path.to_owned()))?.map_err(|_| BrokerError::Interrupted)
}

/// Runs blocking `work` that may take any time. Meanwhile, test writes to the directory `path` show whether
/// its disk responds. Abandons the work once a test write takes longer than `hang_timeout`.
pub(super) async fn unless_hung<T: Send + 'static>(
    path: &Path,
    hang_timeout: Duration,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, BrokerError> {
    let mut working = tasks::spawn_blocking(work);
    loop {
        if let Ok(done) = timeout(PROBE_INTERVAL, &mut working).await {
            return done.map_err(|_| BrokerError::Interrupted);
        }
        let probed = path.to_owned();
        within(path, hang_timeout, move || drop(probe(&probed))).await?;
    }
}
