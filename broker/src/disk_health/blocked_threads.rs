//! Stops the server's session heartbeats while all network threads are blocked. The broker can't hand over
//! its leaderships in that state, so its session must expire instead (decision 0029).

use std::sync::Arc;
use std::sync::mpsc::{self, TryRecvError};
use std::time::Duration;

use tokio::runtime::Handle;

use crate::partition::ReplicaManager;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The network threads count as blocked after this many checks, if a single disk operation has lasted
/// throughout. Checks are counted instead of time, so that a pause of the whole process isn't mistaken for a
/// stall.
const CHECKS_WITH_STALL: u32 = 3;
/// After this many checks, the network threads count as blocked even without a stalled disk operation.
const CHECKS_MAX: u32 = 40;

/// Runs on the coordination thread, and blocks that thread on purpose to stop the heartbeats. Logs nothing,
/// because logging may block too.
pub(crate) async fn run(table: Arc<ReplicaManager>, network: Handle) {
    loop {
        // The channel disconnects as soon as a network thread has run the task.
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
