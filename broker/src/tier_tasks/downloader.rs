//! Runs the downloads that reads from remote storage have requested. The task sleeps while the cache is
//! empty.

use std::sync::Arc;

use tokio::task::JoinSet;

use super::{RemoteLogManager, cache_writeback};
use crate::log_dirs::OnlineDirectory;
use crate::partition::remote_log::cold::{CacheLimits, REQUESTS_MAX};
use crate::tasks;

/// The most download threads. The limit exceeds `REQUESTS_MAX`, since a timed-out download keeps its thread
/// while an object store on a local or mounted file system hangs.
const THREADS_MAX: usize = 2 * REQUESTS_MAX;

pub(super) async fn run(tier: Arc<RemoteLogManager>) {
    let (writeback, writing_out) = cache_writeback::WritebackQueue::new();
    tokio::join!(download(&tier, writeback), writing_out);
}

async fn download(tier: &RemoteLogManager, writeback: cache_writeback::WritebackQueue) {
    let finish = |job: Result<Option<_>, _>| {
        if let Ok(Some(downloaded)) = job {
            writeback.push(downloaded);
        }
    };

    let cold = tier.cold();
    let mut running = JoinSet::new();
    loop {
        let pause = cold.next_plan();
        tokio::select! {
            () = cold.changed() => {}
            Some(job) = running.join_next() => finish(job),
            () = async { tokio::time::sleep(pause.unwrap_or_default()).await }, if pause.is_some() => {}
        }
        while let Some(job) = running.try_join_next() {
            finish(job);
        }

        if running.len() < THREADS_MAX {
            let configs = tier.table.configs();
            let limits = CacheLimits {
                bytes: configs.loggos_tier_cache_bytes.min(share_of_disk(tier.table.dir())),
                bytes_per_second: configs.remote_log_manager_fetch_max_bytes_per_second as f64,
            };
            for job in cold.plan(limits) {
                running.spawn_blocking(tasks::blocking_child(move || job.run()));
            }
        }
    }
}

/// The cache's share of the disk: a tenth, and less on a nearly full disk, since the logs have priority.
fn share_of_disk(dir: &OnlineDirectory) -> u64 {
    dir.space().map_or(u64::MAX, |disk| (disk.total / 10).min(disk.available / 2))
}
