//! Defaults that fit the memory limit of a container or a systemd unit.

use std::sync::LazyLock;

/// `default`, or this process's memory limit divided by `divisor` if that is less.
pub fn fitted(default: usize, divisor: u64) -> usize {
    static LIMIT: LazyLock<Option<u64>> = LazyLock::new(|| loggos_platform::process::limits().memory_bytes);
    LIMIT.and_then(|limit| usize::try_from(limit / divisor).ok()).map_or(default, |share| share.min(default))
}
