//! Defaults that fit the memory limit of a container or a systemd unit.

use std::sync::LazyLock;

/// `default`, or this process's memory limit divided by `divisor` if that is less.
pub fn fitted(default: usize, divisor: u64) -> usize {
    static LIMIT: LazyLock<Option<u64>> = LazyLock::new(|| loggos_platform::process::limits().memory_bytes);
    LIMIT.and_then(|limit| usize::try_from(limit / divisor).ok()).map_or(default, |share| share.min(default))
}

/// This process's memory limit, or the machine's memory if that is less.
pub fn memory_bytes() -> Option<u64> {
    static BYTES: LazyLock<Option<u64>> = LazyLock::new(|| {
        let limits =
            [loggos_platform::process::limits().memory_bytes, loggos_platform::machine::memory_bytes()];
        limits.into_iter().flatten().min()
    });
    *BYTES
}
