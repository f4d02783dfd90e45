//! Makes threads wait for their steps of a device's [`Budget`], while appends need the device.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use loggos_sync::{Condvar, Instant, Mutex};

use super::budget::{Budget, Ticket};
use super::{Bulk, Device};

/// For how long after an append the next one is expected.
const APPENDS_EXPECTED_MS: u64 = 500;

static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);

/// The budget of one device, and until when it applies.
#[derive(Debug)]
pub(super) struct Steps {
    /// Never held during I/O.
    budget: Mutex<Budget<Arc<Condvar>>>,
    /// In milliseconds since [`EPOCH`].
    reads_limited_until: AtomicU64,
    writes_limited_until: AtomicU64,
    waits: AtomicU64,
}

impl Steps {
    pub(super) const fn new() -> Self {
        Self {
            budget: Mutex::new(Budget::new()),
            reads_limited_until: AtomicU64::new(0),
            writes_limited_until: AtomicU64::new(0),
            waits: AtomicU64::new(0),
        }
    }

    const fn limited_until(&self, kind: Bulk) -> &AtomicU64 {
        match kind {
            Bulk::Read => &self.reads_limited_until,
            Bulk::Write => &self.writes_limited_until,
        }
    }
}

/// The permission for one read or write. Dropping it ends the step.
#[derive(Debug)]
#[must_use]
pub struct Step {
    bytes: usize,
    _admission: Option<Admission>,
}

#[derive(Debug)]
struct Admission {
    steps: &'static Steps,
    ticket: Ticket,
    began: Duration,
}

impl Step {
    /// All the wanted bytes, or a multiple of [`STEP_BYTES`](super::STEP_BYTES).
    pub const fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Drop for Admission {
    fn drop(&mut self) {
        let now = EPOCH.elapsed();
        let mut budget = self.steps.budget.lock();
        budget.finish(self.ticket, now.saturating_sub(self.began), now);
        budget.admit(now, wake);
    }
}

fn wake(admitted: &Arc<Condvar>) {
    admitted.notify_one();
}

fn now_ms() -> u64 {
    EPOCH.elapsed().as_millis() as u64
}

impl Device {
    /// Makes this kind of bulk work go in steps for a while, because producers wait for the device.
    #[inline]
    pub fn limit(self, kind: Bulk) {
        // A simulated disk must not depend on the real clock.
        if self.number().is_none() {
            return;
        }

        // All network threads come here, so the cache line changes only once in a millisecond.
        let until = now_ms() + APPENDS_EXPECTED_MS;
        let limited_until = self.0.steps.limited_until(kind);
        if limited_until.load(Ordering::Relaxed) < until {
            limited_until.store(until, Ordering::Relaxed);
        }
    }

    /// Whether this kind of bulk work has to go in steps now.
    pub fn limits(self, kind: Bulk) -> bool {
        let until = self.0.steps.limited_until(kind).load(Ordering::Relaxed);
        until > 0 && now_ms() < until
    }

    /// Waits until the thread may read or write up to so many `bytes`. A thread holds one step at a time.
    pub fn begin_step(self, kind: Bulk, bytes: usize) -> Step {
        if !self.limits(kind) {
            return Step { bytes, _admission: None };
        }

        let steps = &self.0.steps;
        let admitted = Arc::new(Condvar::new());
        let mut budget = steps.budget.lock();
        let ticket = budget.request(kind, bytes, Arc::clone(&admitted), EPOCH.elapsed());
        budget.admit(EPOCH.elapsed(), wake);
        if budget.granted(ticket).is_none() {
            steps.waits.fetch_add(1, Ordering::Relaxed);
        }

        loop {
            if let Some(bytes) = budget.granted(ticket) {
                return Step { bytes, _admission: Some(Admission { steps, ticket, began: EPOCH.elapsed() }) };
            }

            let timeout = budget.hung_after();
            if admitted.wait_for(&mut budget, timeout).timed_out() {
                budget.admit(EPOCH.elapsed(), wake);
            }
        }
    }

    /// How many steps have had to wait.
    pub fn step_waits(self) -> u64 {
        self.0.steps.waits.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::contention::STEP_BYTES;

    const LARGE: usize = 8 << 20;

    fn limited_for_ever(number: u64, kinds: &[Bulk]) -> Device {
        let device = Device::numbered(number);
        for kind in kinds {
            device.0.steps.limited_until(*kind).store(u64::MAX, Ordering::Relaxed);
        }
        device
    }

    #[test]
    fn each_kind_is_limited_by_itself_and_none_on_a_simulated_disk() {
        let until = |device: Device| {
            [Bulk::Read, Bulk::Write]
                .map(|kind| device.0.steps.limited_until(kind).load(Ordering::Relaxed) > 0)
        };
        let device = Device::numbered(u64::MAX);
        assert_eq!(device.begin_step(Bulk::Read, LARGE).bytes(), LARGE);

        device.limit(Bulk::Read);
        assert_eq!(until(device), [true, false]);
        device.limit(Bulk::Write);
        assert_eq!(until(device), [true, true]);

        Device::unknown().limit(Bulk::Write);
        assert_eq!(until(Device::unknown()), [false, false]);
    }

    #[test]
    fn a_read_gets_its_step_although_those_before_it_never_end() {
        let device = limited_for_ever(u64::MAX - 1, &[Bulk::Read]);
        let steps: Vec<_> = (0..3).map(|_| device.begin_step(Bulk::Read, LARGE)).collect();
        assert!(steps.iter().all(|step| step.bytes() == STEP_BYTES));
    }

    #[test]
    fn reads_and_direct_writes_in_steps_keep_every_byte() {
        use crate::disk::{Disk, DiskFile, FsDisk, OpenMode};

        let device = limited_for_ever(u64::MAX - 2, &[Bulk::Read, Bulk::Write]);
        let dir = tempfile::tempdir().expect("a directory");
        let mode = OpenMode { create: true, ..OpenMode::default() };
        let file = FsDisk.open(&dir.path().join("file"), mode).expect("opens");
        let file = crate::write_behind::WriteBehind::new(file);

        let bytes = crate::probe::incompressible((3 << 20) + 77);
        file.enqueue([bytes.clone()], 0);
        file.drain_direct(device).expect("written");

        crate::contention::read_in_background(Some(device));
        let mut found = vec![0; 4 << 20];
        let count = file.read_at(&mut found, 5).expect("read");
        assert!(found[..count] == bytes[5..]);
    }
}
