//! Writes out the parts that stay in the tier's cache, within their device's budget (decision 0069).
//!
//! The kernel would write them all at once, and producers would wait for that. Most parts of a replay are
//! removed within seconds, and still never reach the disk.

use std::sync::Weak;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::log::CachedPart;

/// Half of the time after which Linux writes dirty pages back by default.
const DELAY: Duration = Duration::from_secs(15);
/// Further parts are left to the kernel.
const QUEUED_PARTS_MAX: usize = 2048;

pub(super) struct Queue(mpsc::Sender<(Instant, Weak<CachedPart>)>);

impl Queue {
    /// The future does the work, until the queue is dropped.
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
