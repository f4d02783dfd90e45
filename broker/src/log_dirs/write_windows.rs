//! Divides the limit on unflushed bytes, the write *window*, among the log directories. Each directory has a
//! fixed share, because a hung disk would fill a shared pool.

use loggos_storage::sizing::{WINDOW_BYTES_MIN, largest_window_bytes};

/// Each log directory normally gets a minimum allowance of unflushed bytes. That minimum is lowered if
/// needed, so that the minimums of all directories together take at most the memory limit divided by this.
const MEMORY_DIVISOR: u64 = 32;

/// The most unflushed bytes that each log directory may have, if the broker has `dirs` directories.
pub(crate) fn bytes_max(dirs: usize) -> usize {
    divide(dirs.max(1), largest_window_bytes(), loggos_budget::fitted(usize::MAX, MEMORY_DIVISOR))
}

fn divide(dirs: usize, largest_bytes: usize, memory_bytes: usize) -> usize {
    let of_slow_disk = WINDOW_BYTES_MIN.min(memory_bytes / dirs);
    (largest_bytes / dirs).max(of_slow_disk)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn in_a_small_container_many_directories_take_no_more_than_one() {
        assert_eq!(divide(1, 8 << 20, 4 << 20), 8 << 20);
        assert_eq!(divide(12, 8 << 20, 8 << 20), (8 << 20) / 12);
        assert_eq!(divide(12, 32 << 20, usize::MAX), WINDOW_BYTES_MIN);
        assert_eq!(divide(4, 256 << 20, usize::MAX), 64 << 20);
    }
}
