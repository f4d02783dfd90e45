//! What a seed draws anew for each start. Pure.

use std::time::Duration;

use loggos_log::{Expose, JournalMode, LogDirOptions, TopicConfig};
use rand::prelude::*;
use rand::rngs::SmallRng;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    Append,
    /// Appends that ignore the backpressure, as a follower's do.
    Burst,
    AwaitFlush,
    Read,
    Truncate,
    DeleteRecords,
    DeleteTopic,
    AlterConfig,
    Checkpoint,
    Idle,
}

/// How a process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    Stop,
    Kill,
    PowerCut,
}

#[derive(Debug)]
pub struct Plan {
    pub options: LogDirOptions,
    /// A random subset: with all operations in every run, deletions would keep each log short, and
    /// checkpoints the journal empty.
    pub operations: Vec<Operation>,
    pub operations_per_client: usize,
    pub record_bytes_max: usize,
    pub write_delay: Option<Duration>,
    /// When another program takes all free space.
    pub fills_disk_after: Option<Duration>,
    pub ending: Ending,
    /// When a kill or a power cut interrupts the clients. Otherwise they finish first.
    pub interrupts_after: Option<Duration>,
}

pub fn pick<T: Copy>(rng: &mut SmallRng, values: &[T]) -> T {
    *values.choose(rng).unwrap()
}

/// Up to a second, and mostly much less.
pub fn delay(rng: &mut SmallRng) -> Duration {
    let most = pick(rng, &[3_000, 30_000, 200_000, 1_000_000]);
    Duration::from_micros(rng.random_range(0..most))
}

impl Plan {
    pub fn draw(rng: &mut SmallRng) -> Self {
        use Operation::*;
        let mut operations = vec![
            Burst,
            AwaitFlush,
            Read,
            Truncate,
            DeleteRecords,
            DeleteTopic,
            AlterConfig,
            Checkpoint,
            Idle,
        ];
        operations.retain(|_| rng.random());
        operations.extend([Append; 3]);

        let ending =
            pick(rng, &[Ending::Stop, Ending::Kill, Ending::Kill, Ending::PowerCut, Ending::PowerCut]);
        Self {
            options: LogDirOptions {
                journal: if rng.random_bool(0.1) { JournalMode::None } else { JournalMode::Journal },
                journal_bytes: pick(rng, &[3, 3, 3, 8, 12]) << 20,
                journal_growth: None,
                // Never measured: that would read the real clock.
                bypass_bytes: Some(pick(rng, &[0, 20_000, usize::MAX, usize::MAX])),
                is_bandwidth_scarce: rng.random_bool(0.3),
                checkpoint_interval: Duration::from_millis(pick(rng, &[10, 500, 60_000])),
                open_files: pick(rng, &[2, 8, 1024]),
                window_bytes_max: usize::MAX,
                write_buffer_bytes: LogDirOptions::write_buffer_share(1),
                defer_from: pick(rng, &[0, usize::MAX]),
                inline: false,
            },
            operations,
            operations_per_client: rng.random_range(1..30),
            record_bytes_max: pick(rng, &[100, 10_000, 200_000]),
            write_delay: rng.random_bool(0.5).then(|| Duration::from_millis(2)),
            fills_disk_after: rng.random_bool(0.3).then(|| delay(rng)),
            ending,
            interrupts_after: (ending != Ending::Stop && rng.random()).then(|| delay(rng)),
        }
    }
}

/// A topic with any flush policy.
pub fn topic_config(rng: &mut SmallRng) -> TopicConfig {
    TopicConfig {
        segment_bytes: pick(rng, &[14, 30_000, 500_000, 1 << 30]),
        index_interval_bytes: pick(rng, &[0, 4096]),
        flush_messages: pick(rng, &[1, 1, 3, 10_000, u64::MAX]),
        flush_ms: pick(rng, &[0, 20, i64::MAX, i64::MAX]),
        loggos_expose: pick(rng, &[Expose::Flushed, Expose::Appended]),
        ..TopicConfig::default()
    }
}
