//! A machine without its program.

use std::time::Duration;

use rand::prelude::*;
use rand::rngs::SmallRng;

use super::mounts::Mounts;

/// The wall clock at the start of a run, since 1970.
pub const EPOCH: Duration = Duration::from_secs(1_800_000_000);
/// The monotonic clock at the start of a run.
pub const UPTIME: Duration = Duration::from_secs(100_000);

/// How a machine's lookups of other hosts' names go.
#[derive(Clone, Copy, Debug, Default)]
pub struct Lookups {
    pub delay: Duration,
    pub fails: bool,
}

pub struct Hardware {
    pub mounts: Mounts,
    pub cores: usize,
    pub memory_bytes: u64,
    pub boots: u64,
    /// Whether its file systems record when a file was created. Otherwise only an inode number shows a copy.
    pub has_birth_times: bool,
    /// How many writes to segments have avoided the page cache.
    pub direct_writes: u64,
    /// Differs from [`EPOCH`] while the wall clock is wrong.
    pub epoch: Duration,
    /// No thread runs, as in a virtual machine that is being migrated.
    pub is_paused: bool,
    pub lookups: Lookups,
    /// The mean time of a sync.
    pub sync_time: Duration,
    /// How likely a range of a file, or a path, is missing from the kernel's caches.
    pub cache_miss_chance: f64,
    /// One in so many system calls is delayed by milliseconds.
    stalls_one_in: u32,
}

impl Hardware {
    pub fn draw(rng: &mut SmallRng, mounts: Mounts) -> Self {
        Self {
            mounts,
            cores: *[1, 2, 2, 4].choose(rng).unwrap(),
            memory_bytes: *[512 << 20, 2 << 30, 64 << 30].choose(rng).unwrap(),
            boots: 0,
            has_birth_times: false,
            direct_writes: 0,
            epoch: EPOCH,
            is_paused: false,
            lookups: Lookups::default(),
            sync_time: Duration::from_micros(*[100, 1_000, 6_000].choose(rng).unwrap()),
            cache_miss_chance: *[0.0, 0.0, 0.3].choose(rng).unwrap(),
            stalls_one_in: *[500, 5_000, u32::MAX].choose(rng).unwrap(),
        }
    }

    /// The time from one system call of a thread to its next. These times decide how threads interleave.
    pub fn time_to_next_call(&self, rng: &mut SmallRng) -> Duration {
        let longest = if rng.random_ratio(1, self.stalls_one_in) { 20_000 } else { 10 };
        Duration::from_micros(rng.random_range(1..longest))
    }
}
