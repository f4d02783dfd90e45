//! The scrubber finds corruption in data that nobody reads: it rereads all logs from the disk after each
//! start, and then every few hours. The module `repair` handles the corruption that is found.

use std::sync::Arc;
use std::time::Duration;

use loggos_protocol::ids::Offset;
use tokio::time::{Instant, sleep, timeout};

use crate::log::{LogError, ScrubPosition, ScrubResult};
use crate::log_dirs::OnlineDirectory;
use crate::partition::ReplicaManager;
use crate::tasks::{spawn_blocking, spawn_in_background};

loggos_metrics::declare! {
    SCRUBBED_BYTES: Counter(Bytes) = "loggos_broker_scrubbed_bytes_total",
        "Bytes of logs that were read again to find corruption";
}

/// The most bytes that the scrubber reads at once.
const CHUNK_BYTES: usize = 1 << 20;
/// A smaller read counts as this many bytes against the rate limit, because it costs the disk as much.
const READ_COST_BYTES: usize = 64 << 10;
/// The delay before the first pass, which leaves the disk to the broker's startup.
const START_DELAY: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_secs(10);
/// How often the scrubber saves its position during a pass.
const SAVE_INTERVAL: Duration = Duration::from_secs(10);

/// Scrubs the logs of `dir` repeatedly, until the task is aborted.
pub async fn run(table: Arc<ReplicaManager>, dir: Arc<OnlineDirectory>) {
    let mut scrubber = Scrubber { table, dir, saved_at: Instant::now() };
    scrubber.pause(START_DELAY).await;
    loop {
        scrubber.pass().await;
        scrubber.pause(Duration::MAX).await;
    }
}

struct Scrubber {
    table: Arc<ReplicaManager>,
    dir: Arc<OnlineDirectory>,
    saved_at: Instant,
}

impl Scrubber {
    /// Sleeps for `loggos.scrub.interval.ms`, but no longer than `limit`. A change of that config takes
    /// effect during the sleep.
    async fn pause(&self, limit: Duration) {
        let began = Instant::now();
        let mut applied = self.table.applied();
        let left = || self.table.configs().loggos_scrub_interval.min(limit).saturating_sub(began.elapsed());
        while let Ok(Ok(())) = timeout(left(), applied.changed()).await {}
    }

    /// The scrubbing rate in bytes per second. Waits while the scrubber is disabled.
    async fn rate(&self) -> f64 {
        let mut applied = self.table.applied();
        loop {
            match self.table.configs().loggos_scrub_bytes_per_second {
                0 => applied.changed().await.expect("this holds the table"),
                rate => return rate as f64,
            }
        }
    }

    async fn pass(&mut self) {
        self.rate().await;
        let dir = Arc::clone(&self.dir);
        let interrupted = spawn_blocking(move || dir.scrub_position()).await.ok().flatten();
        let logs = self.dir.partitions();
        let starts = logs.into_iter().map(|(topic, partition)| (topic, partition, Offset::ZERO)).collect();

        self.saved_at = Instant::now();
        let mut failed: Vec<ScrubPosition> = Vec::new();
        for start in order(starts, interrupted) {
            failed.extend(self.scrub(start).await);
            tokio::task::coop::consume_budget().await;
        }

        // Retry the logs that couldn't be scrubbed once, after a pause. The error may be transient, and the
        // next pass is hours away.
        if !failed.is_empty() {
            self.pause(RETRY_PAUSE).await;
        }
        for position in failed {
            self.scrub(position).await;
        }
        self.save(None).await;
    }

    /// Rereads one log from the offset `at` to find corruption. Returns the position to retry from after a
    /// failure. Keeps a reference to the log only during each read, so that a deleted log's disk space is
    /// freed without waiting for the scrubber.
    async fn scrub(&mut self, (topic_id, partition, mut at): ScrubPosition) -> Option<ScrubPosition> {
        let mut end = None;
        let mut surveyed = None;
        loop {
            let rate = self.rate().await;
            if self.dir.is_deferred(topic_id, partition) {
                return Some((topic_id, partition, at));
            }
            let log = self.dir.log(topic_id, partition)?;
            // Stop at the log end as of the first read, because a log can grow faster than it is scrubbed.
            if at.max(log.log_start()) >= *end.get_or_insert(log.flushed_end()) {
                return None;
            }

            let topic = log.id().topic.clone();
            let began = Instant::now();
            let device = log.device();
            let scrubbed = spawn_in_background(move || {
                loggos_scheduler::read_in_background(device);
                log.repairer()
                    .scrub(at, CHUNK_BYTES)
                    .and_then(|found| log.repairer().survey().map(|()| found))
            });
            match scrubbed.await {
                Ok(Ok(ScrubResult::Intact { next, bytes })) => {
                    at = next;
                    SCRUBBED_BYTES.increment(bytes as u64);
                    let cost = bytes.max(READ_COST_BYTES);
                    sleep(loggos_scheduler::pause_after(device, began.elapsed(), cost, Some(rate))).await;
                }
                // `survey`, called after the read, has recorded the corrupt offsets, so continue: the next
                // read skips them. If the same offset is reported twice in a row, give up on this log
                // instead.
                Ok(Ok(ScrubResult::Corrupt(offset))) if surveyed.replace(offset) != Some(offset) => {}
                Ok(Ok(_) | Err(LogError::Closed)) | Err(_) => return None,
                // Retention or a truncation has removed the offset meanwhile.
                Ok(Err(LogError::OutOfRange { .. })) => return Some((topic_id, partition, at)),
                Ok(Err(error)) => {
                    tracing::warn!(%topic, %partition, %error, "can't scrub a log; retrying later");
                    return Some((topic_id, partition, at));
                }
            }

            if self.saved_at.elapsed() >= SAVE_INTERVAL {
                self.save(Some((topic_id, partition, at))).await;
            }
        }
    }

    async fn save(&mut self, position: Option<ScrubPosition>) {
        let dir = Arc::clone(&self.dir);
        let _ = spawn_blocking(move || dir.set_scrub_position(position)).await;
        self.saved_at = Instant::now();
    }
}

/// The order in which a pass scrubs the logs. `starts` has the first position of each log, sorted.
/// `interrupted` is where the last pass had got to when the broker stopped, and this pass resumes there. The
/// logs before that position come last. They aren't skipped, because they may have been corrupted while the
/// broker was down.
fn order(mut starts: Vec<ScrubPosition>, interrupted: Option<ScrubPosition>) -> Vec<ScrubPosition> {
    let done = starts.partition_point(|start| Some(*start) <= interrupted);
    starts.rotate_left(done);
    interrupted.into_iter().chain(starts).collect()
}

#[cfg(test)]
mod tests {
    use loggos_protocol::ids::{PartitionId, TopicId};

    use super::*;

    #[test]
    fn a_resumed_pass_continues_where_it_was_and_covers_all_logs() {
        let at = |partition, offset| (TopicId::NONE, PartitionId::new(partition), Offset::new(offset));
        let starts = vec![at(0, 0), at(1, 0), at(2, 0)];
        assert_eq!(order(starts.clone(), None), starts);
        assert_eq!(order(starts, Some(at(1, 7))), [at(1, 7), at(2, 0), at(0, 0), at(1, 0)]);
    }
}
