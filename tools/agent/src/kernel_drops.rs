//! Counts and reports the datagrams that the kernel drops before the agent has read them.

use std::os::fd::BorrowedFd;
use std::time::{Duration, Instant};

use crate::loss::log_loss;
use crate::status::{Status, add};

/// A flood is logged at most once in this time.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The drops of one socket. Those that the log lacks are logged when this is dropped.
pub struct KernelDrops<'a> {
    /// The socket's address.
    name: &'a str,
    socket: BorrowedFd<'a>,
    /// The kernel's count at the last check.
    counted: u32,
    unlogged: u64,
    logged_at: Option<Instant>,
}

impl<'a> KernelDrops<'a> {
    pub const fn new(name: &'a str, socket: BorrowedFd<'a>) -> Self {
        Self { name, socket, counted: 0, unlogged: 0, logged_at: None }
    }

    /// Adds the drops since the last check to `records_dropped`.
    pub fn check(&mut self, status: &Status) {
        let Some(count) = loggos_platform::socket::dropped_datagrams(self.socket) else { return };
        let dropped = u64::from(count.wrapping_sub(self.counted));
        self.counted = count;
        self.unlogged += dropped;
        add(&status.records_dropped, dropped);

        if self.logged_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
            self.log();
        }
    }

    fn log(&mut self) {
        let records = std::mem::take(&mut self.unlogged);
        if records == 0 {
            return;
        }

        self.logged_at = Some(Instant::now());
        log_loss!(
            WARN,
            listen = self.name,
            records,
            "the kernel has dropped datagrams that came faster than they were read; raise net.core.rmem_max \
             to 8388608 and restart the agent, or send over TCP"
        );
    }
}

impl Drop for KernelDrops<'_> {
    fn drop(&mut self) {
        self.log();
    }
}
