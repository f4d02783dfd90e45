//! Stops the server's session heartbeats while all network threads are blocked. The broker can't hand over
//! its leaderships in that state, so its session must expire instead (decision 0029).

use std::sync::Arc;
use std::sync::mpsc::{self, TryRecvError};
use std::time::Duration;

use tokio::runtime::Handle;

use crate::partition::ReplicaManager;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// If the network threads haven't run a test task for this many checks, and one disk operation has been in
/// flight all that time, they count as blocked. Checks are counted instead of time, so that a pause of the
/// whole process isn't mistaken for a stall.
const CHECKS_WITH_STALL: u32 = 3;
/// If the network threads haven't run a test task for this many checks, they count as blocked even without a
/// stalled disk operation.
const CHECKS_MAX: u32 = 40;

/// Keeps testing whether the `network` runtime still runs tasks. While it doesn't, this function blocks its
/// own thread on purpose. That thread also sends the registry session's heartbeats, so the session expires.
/// Logs nothing, because logging may block too.
pub(crate) async fn run(table: Arc<ReplicaManager>, network: Handle) {
    loop {
        // Spawn a test task that only drops the sender. `has_run` thus disconnects as soon as a network
        // thread has run the task.
        let (run, has_run) = mpsc::channel::<()>();
        network.spawn(async { drop(run) });

        let mut before = None;
        let mut stalled = 0;
        for check in 1.. {
            tokio::time::sleep(CHECK_INTERVAL).await;
            if has_run.try_recv() == Err(TryRecvError::Disconnected) {
                break;
            }

            // Each value identifies a disk operation in flight, so an unchanged value means that the
            // operation has lasted since the last check.
            let waits: Vec<_> = table.dirs().open.iter().flat_map(|dir| dir.disk_status().waits).collect();
            let mut pairs = before.replace(waits.clone()).into_iter().flatten().zip(waits);
            stalled = if pairs.any(|(before, now)| now.is_some() && now == before) { stalled + 1 } else { 0 };
            if stalled >= CHECKS_WITH_STALL || check >= CHECKS_MAX {
                let _ = has_run.recv();
            }
        }
    }
}
