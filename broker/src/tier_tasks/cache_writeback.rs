//! Flushes the files that stay long in the cache for reads from remote storage, within the device's I/O
//! budget (decision 0069).
//!
//! The kernel would write all such files back at once, and producers would wait for that writeback. When a
//! consumer replays a topic, most files are removed within seconds, and so never reach the disk.

use std::sync::Weak;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::log::CachedPart;

/// How long a downloaded file stays in the cache before it is flushed: half of the time after which Linux
/// writes dirty pages back by default.
const DELAY: Duration = Duration::from_secs(15);
/// The most downloaded files that wait for their flush. The writeback of further files is left to the kernel.
const QUEUED_PARTS_MAX: usize = 2048;

/// The downloaded files in the remote read cache that wait to be flushed, each with the time at which that is
/// due.
pub(super) struct WritebackQueue(mpsc::Sender<(Instant, Weak<CachedPart>)>);

impl WritebackQueue {
    /// Returns the queue, and a future that performs the writeback until the queue is dropped.
    pub(super) fn new() -> (Self, impl Future<Output = ()>) {
        let (sender, receiver) = mpsc::channel(QUEUED_PARTS_MAX);
        (Self(sender), write_out(receiver))
    }

    pub(super) fn push(&self, downloaded: Weak<CachedPart>) {
        let _ = self.0.try_send((Instant::now() + DELAY, downloaded));
    }
}

async fn write_out(mut parts: mpsc::Receiver<(Instant, Weak<CachedPart>)>) {
    while let Some((due, part)) = parts.recv().await {
        tokio::time::sleep_until(due).await;
        if let Some(part) = part.upgrade() {
            let _ = crate::tasks::spawn_in_background(move || part.write_out_within_budget()).await;
        }
    }
}
