//! Fits the process into a limited address space (`ulimit -v`, `LimitAS=`), which counts what is reserved and
//! never touched: 64 MiB for each arena of glibc's malloc, and 2 MiB for each thread's stack.

use loggos_platform::process;

/// A thread's stack; all sizes here are in MiB.
const STACK: usize = 2;
/// The threads outside the runtime: coordination, journals, syncs, watchdogs, the cleaner, HTTP, a reload.
const OTHER_THREADS: usize = 24;
/// The least heap: the backlogs of the journal and the syncs, buffers for direct writes, and requests.
const HEAP_MIN: usize = 96;
/// The runtime gets a network thread for so much of the limit, and a blocking thread for half as much.
const PER_WORKER: usize = 64;
const BLOCKING_THREADS_MIN: usize = 8;
/// Tokio's default.
const BLOCKING_THREADS_MAX: usize = 512;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the address space is limited to {limit} MiB, and this server needs at least {needed} MiB: {mapped} for the \
     program, {HEAP_MIN} for the heap and the rest for threads (--threads); raise `ulimit -v` or LimitAS="
)]
pub struct TooSmall {
    limit: usize,
    needed: usize,
    mapped: usize,
}

/// The sizes of a server's thread pools.
#[derive(Debug, PartialEq, Eq)]
pub struct Threads {
    pub workers: usize,
    pub blocking: usize,
}

fn limit() -> Option<usize> {
    process::address_space_limit().and_then(|bytes| usize::try_from(bytes >> 20).ok())
}

fn processors() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Gives malloc's arenas at most an eighth of a limit. Call it before the first thread starts.
pub fn limit_arenas() {
    const ARENA: usize = 64;
    let Some(limit) = limit() else { return };
    // Eight for each processor is glibc's default.
    process::limit_malloc_arenas((limit / 8 / ARENA).clamp(1, 8 * processors()));
}

/// The pools that fit into the limit, if there is one, with `workers` network threads unless that is 0.
pub fn threads(workers: usize) -> Result<Option<Threads>, TooSmall> {
    let Some(limit) = limit() else { return Ok(None) };
    let mapped = process::mapped_bytes().map_or(0, |bytes| (bytes >> 20) as usize);
    let threads = fit(limit, mapped, workers, processors())?;
    tracing::info!(limit_mib = limit, threads = threads.workers, "the address space is limited");
    Ok(Some(threads))
}

fn fit(limit: usize, mapped: usize, workers: usize, processors: usize) -> Result<Threads, TooSmall> {
    // Below the minimum, the pools are those of the minimum, so that the error states what is enough.
    let free = limit.saturating_sub(mapped).max(HEAP_MIN + STACK * (OTHER_THREADS + BLOCKING_THREADS_MIN));
    let workers = if workers == 0 { (free / PER_WORKER).clamp(1, processors) } else { workers };
    let blocking = (free * 2 / PER_WORKER).clamp(BLOCKING_THREADS_MIN, BLOCKING_THREADS_MAX);
    let stacks = workers.saturating_add(blocking + OTHER_THREADS).saturating_mul(STACK);
    let needed = stacks.saturating_add(mapped + HEAP_MIN);
    if needed <= limit { Ok(Threads { workers, blocking }) } else { Err(TooSmall { limit, needed, mapped }) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pools_shrink_with_the_limit_and_the_stated_need_is_enough() {
        assert_eq!(fit(256, 64, 0, 128), Ok(Threads { workers: 3, blocking: 8 }));
        assert_eq!(fit(1 << 20, 64, 0, 128), Ok(Threads { workers: 128, blocking: 512 }));
        assert!(fit(256, 64, 128, 128).is_err());
        assert!(fit(256, 64, usize::MAX, 128).is_err());
        let least = (0..).find(|limit| fit(*limit, 64, 0, 128).is_ok()).expect("a limit");
        assert!((least..5000).all(|limit| fit(limit, 64, 0, 128).is_ok()));
        for limit in 0..least {
            assert_eq!(fit(limit, 64, 0, 128).map_err(|error| error.needed), Err(least), "{limit}");
        }
    }
}
