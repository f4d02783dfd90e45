//! Who goes first in a server (decision 0069). Coordination has a thread that no request can delay.
//! Background work runs on threads that requests preempt, and pauses while its disk is busy with
//! acknowledgements.
//!
//! | file | job |
//! |---|---|
//! | `lib` | each device's load, and the pauses that follow from it |
//! | `policy` | background work's share and its floors; pure |
//! | `reclaim` | frees large deleted files in steps |
//! | `threads` | the threads of coordination and of background work |

mod policy;
mod reclaim;
mod threads;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use loggos_storage::contention;
pub use loggos_storage::contention::Device;
use parking_lot::Mutex;

use policy::{Policy, Totals};
pub use threads::{
    in_background, lower_priority, on_coordination_thread, spawn_blocking, spawn_reading,
    start_background_threads,
};

/// State for each device. Its lock is never held during I/O, so a hung disk can't keep it from the others.
struct PerDevice<S>(Mutex<BTreeMap<Option<u64>, S>>);

impl<S> PerDevice<S> {
    const fn new() -> Self {
        Self(Mutex::new(BTreeMap::new()))
    }

    fn with<T>(&self, device: Device, create: impl FnOnce() -> S, work: impl FnOnce(&mut S) -> T) -> T {
        work(self.0.lock().entry(device.number()).or_insert_with(create))
    }
}

static POLICIES: PerDevice<Policy> = PerDevice::new();

fn with_policy<T>(device: Device, work: impl FnOnce(&mut Policy, Instant) -> T) -> T {
    let totals = || Totals { appended_bytes: device.appended_bytes(), journal_time: device.journal_time() };
    let create = || Policy::new(Instant::now(), totals());
    POLICIES.with(device, create, |policy| {
        let now = Instant::now();
        policy.observe(now, totals());
        work(policy, now)
    })
}

/// Whether background work on this device has to make room for acknowledgements.
pub fn is_busy(device: Device) -> bool {
    with_policy(device, |policy, _| policy.is_busy())
}

/// One of the busy devices, for work that doesn't know which it uses.
pub fn busy_device() -> Option<Device> {
    Device::all().into_iter().find(|device| is_busy(*device))
}

/// How many steps of background or bulk work have paused for acknowledgements.
pub fn pauses() -> u64 {
    // Its regular calls also keep the load from being averaged over a long idle time.
    let pauses = |device: Device| with_policy(device, |policy, _| policy.pauses) + device.step_waits();
    Device::all().into_iter().map(pauses).sum()
}

/// How long background work pauses after a step that `took` so long for so many bytes. `limit` is the work's
/// own, in bytes per second.
pub fn pause_after(device: Device, took: Duration, bytes: usize, limit: Option<f64>) -> Duration {
    with_policy(device, |policy, now| policy.pause_after(now, took, bytes, limit))
}

/// Makes the reads of the current background job take this device's budget for bulk bytes.
pub fn read_in_background(device: Device) {
    contention::read_in_background(Some(device));
}

/// Sleeps for [`pause_after`] on a background thread, which must hold no lock that a request needs.
pub fn sleep_after(device: Device, took: Duration, bytes: usize, limit: Option<f64>) {
    std::thread::sleep(pause_after(device, took, bytes, limit));
}

/// Runs a step on a background thread, and sleeps after it.
fn paced<T>(device: Device, bytes: usize, step: impl FnOnce() -> T) -> T {
    let began = Instant::now();
    let done = step();
    sleep_after(device, began.elapsed(), bytes, None);
    done
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_device_paces_no_other() {
        let [busy, idle] = [u64::MAX, u64::MAX - 1].map(Device::numbered);
        let pause = |device| pause_after(device, Duration::from_millis(1), 1 << 30, None);
        while pause(busy).is_zero() {
            assert!(pause(idle).is_zero());
            idle.note_append(1);
            busy.note_append(1);
            busy.note_journal_write(Duration::from_secs(60), 1);
            std::thread::sleep(Duration::from_millis(10));
        }
        assert!(pause(idle).is_zero());
    }
}
