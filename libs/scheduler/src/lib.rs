//! Who goes first in a server (docs/decisions/0069). Coordination has a thread that no request can delay.
//! Background work runs on threads that requests preempt, and pauses while the disk is busy with
//! acknowledgements.
//!
//! | file | job |
//! |---|---|
//! | `lib` | the process's load, and the pauses that follow from it |
//! | `policy` | background work's share and its floors; pure |
//! | `reclaim` | frees large deleted files in steps |
//! | `threads` | the threads of coordination and of background work |

mod policy;
mod reclaim;
mod threads;

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use loggos_storage::contention;
use parking_lot::Mutex;

use policy::{Policy, Totals};
pub use threads::{
    in_background, lower_priority, on_coordination_thread, spawn_blocking, start_background_threads,
};

static APPENDED_BYTES: AtomicU64 = AtomicU64::new(0);
static POLICY: LazyLock<Mutex<Policy>> = LazyLock::new(|| Mutex::new(Policy::new(Instant::now(), totals())));

/// Counts bytes for whose acknowledgement a producer waits.
#[inline]
pub fn note_append(bytes: usize) {
    APPENDED_BYTES.fetch_add(bytes as u64, Ordering::Relaxed);
}

fn totals() -> Totals {
    Totals {
        appended_bytes: APPENDED_BYTES.load(Ordering::Relaxed),
        journal_time: contention::journal_time(),
    }
}

fn with_policy<T>(work: impl FnOnce(&mut Policy, Instant) -> T) -> T {
    let mut policy = POLICY.lock();
    let now = Instant::now();
    policy.observe(now, totals());
    work(&mut policy, now)
}

/// Whether background work has to make room for acknowledgements.
pub fn is_busy() -> bool {
    with_policy(|policy, _| policy.is_busy())
}

/// How many steps of background work have paused for acknowledgements.
pub fn pauses() -> u64 {
    // Its regular calls also keep the load from being averaged over a long idle time.
    with_policy(|policy, _| policy.pauses)
}

/// How long background work pauses after a step that `took` so long for so many bytes. `limit` is the work's
/// own, in bytes per second.
pub fn pause_after(took: Duration, bytes: usize, limit: Option<f64>) -> Duration {
    with_policy(|policy, now| policy.pause_after(now, took, bytes, limit))
}

/// Sleeps for [`pause_after`] on a background thread, which must hold no lock that a request needs.
pub fn sleep_after(took: Duration, bytes: usize, limit: Option<f64>) {
    std::thread::sleep(pause_after(took, bytes, limit));
    contention::split_reads(is_busy());
}

/// Runs a step on a background thread, and sleeps after it.
pub fn paced<T>(bytes: usize, step: impl FnOnce() -> T) -> T {
    let began = Instant::now();
    let done = step();
    sleep_after(began.elapsed(), bytes, None);
    done
}
