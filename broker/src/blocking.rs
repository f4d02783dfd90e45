//! Runs work that may block on the disk without stalling the other tasks of a network thread.

use tokio::runtime::{Handle, RuntimeFlavor};

/// Runs `work`. With `may_block`, another thread takes over the current thread's tasks meanwhile. A nested
/// call within `work` causes no further handover.
#[inline]
pub(crate) fn blocking_if<T>(may_block: bool, work: impl FnOnce() -> T) -> T {
    let has_other_threads = |runtime: Handle| runtime.runtime_flavor() == RuntimeFlavor::MultiThread;
    if may_block && Handle::try_current().is_ok_and(has_other_threads) {
        tokio::task::block_in_place(work)
    } else {
        work()
    }
}
