//! What a log directory is opened with.

use std::time::Duration;

/// Whether appends go through the journal (`loggos.journal`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum JournalMode {
    /// Small appends go through the journal, in one write for all partitions.
    #[default]
    Journal,
    /// Appends of every size bypass the journal, and are flushed by a sync of their segment.
    None,
}

/// How a journal grows beyond [`journal_bytes`](LogDirOptions::journal_bytes).
#[derive(Clone, Copy, Debug)]
pub struct JournalGrowth {
    pub bytes_per_replica: u64,
    /// The largest size to which the journal grows. This bounds the time of the journal's replay after a
    /// crash.
    pub bytes_max: u64,
    /// How many journals the broker has. All of them may share one file system.
    pub journals: usize,
}

#[derive(Clone, Copy, Debug)]
pub struct LogDirOptions {
    pub journal: JournalMode,
    /// `loggos.journal.bytes`: the journal's size.
    pub journal_bytes: u64,
    /// If set, a journal that is stored inside its log directory grows beyond `journal_bytes` with the number
    /// of replicas.
    pub journal_growth: Option<JournalGrowth>,
    /// For tests and benchmarks: overrides the number of unflushed bytes from which a log syncs its segment
    /// instead of copying the bytes to the journal.
    pub bypass_bytes: Option<usize>,
    /// With `bypass_bytes` set, the disk isn't measured. The disk then counts as fast, unless this flag says
    /// that its bandwidth is scarce.
    pub is_bandwidth_scarce: bool,
    /// The interval between checkpoints, if anything has changed.
    pub checkpoint_interval: Duration,
    /// The most segment files that are open at once, except for those in use.
    pub open_files: usize,
    /// The most bytes that may be in flight to this directory's disk, which is the directory's share of the
    /// broker's limit. A lower value also shortens the queues for journal writes and for segment syncs.
    pub window_bytes_max: usize,
    /// The most memory for write buffers. A busy segment takes up to 64 KiB of it, and segments that get none
    /// write each batch at once.
    pub write_buffer_bytes: usize,
    /// If the directory has at least this many logs, the logs that have no journal entries to replay are not
    /// recovered at startup, but later by [`LogDir::recover`](crate::LogDir::recover).
    pub defer_from: usize,
    /// Runs everything on the caller's thread, without background threads. For simulations.
    pub inline: bool,
}

impl LogDirOptions {
    /// The `write_buffer_bytes` of each of a broker's `directories`. They share 4 MiB, but each gets 1.5.
    pub fn write_buffer_share(directories: usize) -> usize {
        ((4 << 20) / directories.max(1)).max(1536 << 10)
    }
}

impl Default for LogDirOptions {
    fn default() -> Self {
        Self {
            journal: JournalMode::Journal,
            journal_bytes: 256 << 20,
            journal_growth: None,
            bypass_bytes: None,
            is_bandwidth_scarce: false,
            checkpoint_interval: Duration::from_secs(60),
            open_files: 1024,
            window_bytes_max: usize::MAX,
            write_buffer_bytes: Self::write_buffer_share(1),
            defer_from: usize::MAX,
            inline: false,
        }
    }
}
