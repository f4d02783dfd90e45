//! The load that both the bare disk and the broker get.

use std::io;
use std::time::{Duration, Instant};

use serde::Serialize;

/// The bare disk and the broker both get large appends of this size, to this many files.
pub const APPEND_BYTES: usize = 960 << 10;
pub const FILES: usize = 6;
/// The size of a record, and of a small append.
pub const RECORD_BYTES: usize = 1 << 10;
/// Lone writes are timed for this long, with this pause between two.
const LATENCY_TIME: Duration = Duration::from_secs(1);
const LATENCY_PAUSE: Duration = Duration::from_micros(500);

/// When a throughput measurement ends.
#[derive(Clone, Copy)]
pub struct Budget {
    pub time: Duration,
    pub bytes: u64,
}

impl Budget {
    /// Yields once for each large append, until the time or one share in `shares` of the bytes is used.
    pub fn appends(self, shares: usize) -> impl Iterator<Item = usize> {
        let end = Instant::now() + self.time;
        let count = (self.bytes as usize / shares).div_ceil(APPEND_BYTES);
        (0..count).take_while(move |_| Instant::now() < end)
    }

    /// A short run before the one that counts.
    pub fn warm_up(self) -> Self {
        Self { time: self.time / 4, bytes: self.bytes / 8 }
    }
}

/// Times one write after the other.
pub fn time_lone_writes(mut write: impl FnMut() -> io::Result<()>) -> io::Result<Latency> {
    let end = Instant::now() + LATENCY_TIME;
    let mut times = Vec::new();
    while times.is_empty() || Instant::now() < end {
        let began = Instant::now();
        write()?;
        times.push(began.elapsed());
        std::thread::sleep(LATENCY_PAUSE);
    }
    Ok(Latency::of(times))
}

#[derive(Clone, Copy, Default, Serialize)]
pub struct Latency {
    pub p50_ms: f64,
    pub p99_ms: f64,
}

impl Latency {
    pub fn of(mut times: Vec<Duration>) -> Self {
        times.sort_unstable();
        let at = |percent: usize| {
            times.get(times.len() * percent / 100).map_or(0.0, |time| time.as_secs_f64() * 1e3)
        };
        Self { p50_ms: at(50), p99_ms: at(99) }
    }
}
