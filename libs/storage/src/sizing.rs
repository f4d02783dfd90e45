//! How many bytes may be on their way to a disk, by the machine's cores and memory (write-path.md).

use std::sync::LazyLock;

use loggos_platform::{machine, process};

/// The window of a slow disk, and of any disk in a server with 512 MiB or less.
pub const WINDOW_BYTES_MIN: usize = 8 << 20;
const WINDOW_BYTES_MAX: usize = 256 << 20;
/// About what one core receives and checks in 10 ms.
const BYTES_PER_CORE: usize = 16 << 20;
/// Requests, backlogs and unused buffers take about five windows together.
const WINDOWS_IN_MEMORY: u64 = 64;

/// The window that this process can afford, however fast its disks are.
pub fn largest_window_bytes() -> usize {
    static BYTES: LazyLock<usize> = LazyLock::new(|| {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let limits =
            [process::limits().memory_bytes, process::address_space_limit(), machine::memory_bytes()];
        window_bytes(cores, limits.into_iter().flatten().min())
    });
    *BYTES
}

fn window_bytes(cores: usize, memory_bytes: Option<u64>) -> usize {
    let Some(memory_bytes) = memory_bytes else { return WINDOW_BYTES_MIN };

    let by_memory = usize::try_from(memory_bytes / WINDOWS_IN_MEMORY).unwrap_or(usize::MAX);
    let by_cores = cores.saturating_mul(BYTES_PER_CORE);
    by_memory.min(by_cores).clamp(WINDOW_BYTES_MIN, WINDOW_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_scarcer_of_cores_and_memory_decides() {
        let mebibytes = |cores, memory: u64| window_bytes(cores, Some(memory << 20)) >> 20;
        assert_eq!(mebibytes(64, 256), 8, "a small container on a large host");
        assert_eq!(mebibytes(64, 4096), 64);
        assert_eq!(mebibytes(2, 65_536), 32);
        assert_eq!(mebibytes(64, 65_536), 256);
        assert_eq!(window_bytes(64, None), WINDOW_BYTES_MIN);
    }
}
