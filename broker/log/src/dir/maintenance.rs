//! A log directory's background thread. It flushes logs when their time is up, writes dirty segment pages
//! ahead of checkpoints, writes checkpoints, erases deleted records from the journal, and resizes the
//! journal.

use std::sync::Arc;
use std::time::Duration;

use loggos_sync::Instant;
use loggos_sync::thread::{self, JoinHandle};

use super::LogDirState;
use crate::LogError;
use crate::unflushed::BUFFER_LIFETIME;

/// The maintenance thread's sleep: `TICK` while a flush or writeback is pending, `TICK_ACTIVE` while logs are
/// written, and `TICK_IDLE` otherwise.
const TICK: Duration = Duration::from_millis(10);
const TICK_ACTIVE: Duration = Duration::from_millis(100);
const TICK_IDLE: Duration = Duration::from_secs(2);
/// The backoff after a failed checkpoint.
const RETRY: Duration = Duration::from_secs(1);
/// Rate-limits the checkpoints that logs request: the pause after a checkpoint is this many times as long as
/// that checkpoint took. Urgent requests don't wait for the pause.
const REST_FACTOR: u32 = 10;
/// How often the journal's size is adapted, besides after each checkpoint.
const RESIZE_INTERVAL: Duration = Duration::from_secs(1);

/// The state from which the maintenance thread decides when the next checkpoint is due.
struct CheckpointSchedule {
    last: Instant,
    /// The least time between the end of the last checkpoint and a checkpoint that a log requests.
    rest: Duration,
    is_requested: bool,
    has_failed: bool,
}

impl LogDirState {
    pub(super) fn start_maintenance(inner: &Arc<Self>) -> Result<JoinHandle<()>, LogError> {
        let mine = Arc::clone(inner);
        thread::Builder::new()
            .name("log-upkeep".to_owned())
            .spawn(move || mine.maintain())
            .map_err(|error| LogError::io("start the maintenance thread of", &inner.path, error))
    }

    /// The maintenance thread's loop. The thread must never wait for journal space, because its own
    /// checkpoints free that space.
    fn maintain(&self) {
        let mut schedule = CheckpointSchedule {
            last: Instant::now(),
            rest: Duration::ZERO,
            is_requested: false,
            has_failed: false,
        };
        let mut pause = TICK_ACTIVE;
        let mut erased_at = Instant::now();
        let mut resized_at = Instant::now();
        let mut released_at = Instant::now();
        let mut busy_until = Instant::now();

        while self.sleep(pause) {
            let is_waiting = self.commit.tick();
            if self.commit.waiting_writebacks() > 0 {
                self.write_back(if is_waiting { TICK } else { TICK_ACTIVE });
                busy_until = Instant::now() + TICK_ACTIVE;
            }

            if self.commit.failure().is_none() {
                if released_at.elapsed() >= BUFFER_LIFETIME {
                    self.release_buffers();
                    released_at = Instant::now();
                }

                let erasure = &self.commit.erasure;
                let journal = self.commit.journal();
                if erased_at.elapsed() >= self.options.checkpoint_interval && erasure.begin(journal) {
                    erased_at = Instant::now();
                }
                schedule.is_requested |= erasure.finish(journal);
                self.checkpoint_if_due(&mut schedule);

                let has_checkpointed = schedule.last > resized_at;
                if has_checkpointed || self.commit.is_full() || resized_at.elapsed() >= RESIZE_INTERVAL {
                    self.resize_journal();
                    resized_at = Instant::now();
                }
            }

            pause = if self.commit.waiting_writebacks() > 0 {
                Duration::ZERO
            } else if is_waiting || Instant::now() < busy_until {
                TICK
            } else if self.commit.activity.take()
                || (self.files.has_buffers() && self.commit.failure().is_none())
                || schedule.is_requested
                || schedule.has_failed
                || self.needs_checkpoint()
            {
                TICK_ACTIVE
            } else {
                let next_checkpoint =
                    self.options.checkpoint_interval.saturating_sub(schedule.last.elapsed());
                self.commit.activity.wait(next_checkpoint.clamp(TICK_ACTIVE, TICK_IDLE));
                Duration::ZERO
            };
        }
    }

    /// Sleeps for `pause`. Returns false when the log directory is closed.
    fn sleep(&self, pause: Duration) -> bool {
        let mut stop = self.stop.lock();
        self.wake.wait_while_for(&mut stop, |stop| !*stop, pause);
        !*stop
    }

    fn release_buffers(&self) {
        for error in self.files.release_buffers() {
            tracing::error!(%error, "can't write buffered batches to their segment; the journal keeps them");
            self.commit.note(&error);
            // If the cause was a full disk, a checkpoint writes the batches to their segment again, from the
            // journal.
            self.commit.want_checkpoint();
        }
    }

    fn checkpoint_if_due(&self, schedule: &mut CheckpointSchedule) {
        schedule.is_requested |= self.commit.take_checkpoint_request();
        if self.commit.take_urgent_checkpoint_request() {
            schedule.is_requested = true;
            schedule.rest = Duration::ZERO;
        }

        let since = schedule.last.elapsed();
        let is_due = if schedule.has_failed {
            since >= RETRY
        } else {
            (schedule.is_requested && since >= schedule.rest)
                || since >= self.options.checkpoint_interval
                || self.needs_checkpoint()
        };
        if !is_due {
            return;
        }

        let began = Instant::now();
        let done = self.checkpoint();
        if let Err(error) = &done {
            tracing::error!(%error, "a checkpoint failed; retrying unless the log directory is offline");
        }

        let rest = began.elapsed() * REST_FACTOR;
        *schedule =
            CheckpointSchedule { last: Instant::now(), rest, is_requested: false, has_failed: done.is_err() };
        self.remove_leftovers();
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use loggos_disk_sim::{Faults, SimDisk};
    use loggos_protocol::batch::{BatchBuilder, BatchOptions, RecordView};
    use loggos_protocol::ids::{LeaderEpoch, Offset, PartitionId, Timestamp, TopicId, TopicName};

    use super::*;
    use crate::{Expose, LogDir, LogDirOptions, TopicConfig};

    const NOW: Timestamp = Timestamp::new(1);

    /// After a truncation, a follower fetches again only once its remaining records are flushed or readable.
    /// In a topic that never flushes, that takes a checkpoint, which therefore must skip the usual pause
    /// (`rest`) between checkpoints.
    #[test]
    fn a_truncated_log_that_never_flushes_gets_its_checkpoint_without_a_rest() {
        let disk = Arc::new(SimDisk::new(0, Faults::default()));
        let options = LogDirOptions {
            inline: true,
            journal_bytes: 8 << 20,
            checkpoint_interval: Duration::MAX,
            ..LogDirOptions::default()
        };
        let dir = LogDir::open(disk, Path::new("/data"), options, || NOW).unwrap();

        let config = Arc::new(TopicConfig {
            flush_messages: u64::MAX,
            loggos_expose: Expose::Appended,
            ..TopicConfig::default()
        });
        let logs = [(TopicId::from_bytes([1; 16]), TopicName::new("t"), PartitionId::new(0))];
        let log = dir.create(&logs, &config).unwrap().remove(0);
        dir.checkpoint().unwrap();

        for _ in 0..3 {
            let mut builder = BatchBuilder::new(BatchOptions::default());
            builder.push(&RecordView { key: None, value: Some(b"v"), headers: &[], timestamp: NOW });
            log.append_as_leader(builder.build(), LeaderEpoch::new(0), NOW).unwrap();
        }

        let mut schedule = CheckpointSchedule {
            last: Instant::now(),
            rest: Duration::MAX,
            is_requested: true,
            has_failed: false,
        };
        dir.inner.checkpoint_if_due(&mut schedule);
        assert_eq!(log.flushed_end(), Offset::ZERO, "an ordinary request waits for the rest");

        log.truncate_to(Offset::new(2)).unwrap();
        assert!(!log.exposes_appended(&config));

        dir.inner.checkpoint_if_due(&mut schedule);
        assert_eq!(log.flushed_end(), Offset::new(2));
        assert!(log.exposes_appended(&config));
    }
}
