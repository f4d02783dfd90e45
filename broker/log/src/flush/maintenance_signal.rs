//! Lets a log directory's maintenance thread sleep while nothing is written.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use loggos_sync::{Condvar, Mutex};

/// A flag that writers set to wake the log directory's maintenance thread.
#[derive(Default)]
pub(crate) struct MaintenanceSignal {
    is_noted: AtomicBool,
    waiting: Mutex<()>,
    noted: Condvar,
}

impl MaintenanceSignal {
    /// Wakes the maintenance thread. Under load the flag is already set, so this costs one atomic read.
    #[inline]
    pub(crate) fn note(&self) {
        if !self.is_noted.load(Ordering::Acquire) {
            // Set the flag under the lock, so that the wake-up can't fall between the waiter's check and its
            // sleep.
            let _waiting = self.waiting.lock();
            self.is_noted.store(true, Ordering::Release);
            self.noted.notify_one();
        }
    }

    /// Whether there was any activity since the last call.
    pub(crate) fn take(&self) -> bool {
        self.is_noted.swap(false, Ordering::AcqRel)
    }

    /// Returns once there was any activity since the last [`MaintenanceSignal::take`], or after `timeout`.
    pub(crate) fn wait(&self, timeout: Duration) {
        self.noted.wait_while_for(
            &mut self.waiting.lock(),
            |()| !self.is_noted.load(Ordering::Acquire),
            timeout,
        );
    }
}
