//! Spreads work on many logs over threads, which use several cores and keep the disk's queue filled.

use loggos_sync::Mutex;
use loggos_sync::thread::{self, Scope};

/// The stack size of a thread that only waits for the disk. Dozens of such threads must fit in a limited
/// address space.
pub(crate) const WAITING_STACK_BYTES: usize = 256 << 10;
/// How many items a thread takes at once. With no more items than this, no thread is started.
const CHUNK: usize = 256;
const THREADS: usize = 8;

/// Calls `work` on each item, on several threads. With `inline`, the calls are made in order on the caller's
/// thread.
pub(crate) fn for_each<T: Send>(items: &mut [T], inline: bool, work: impl Fn(&mut T) + Sync) {
    let threads = if inline { 1 } else { items.len().div_ceil(CHUNK).min(THREADS) };
    let chunks = Mutex::new(items.chunks_mut(CHUNK));
    let run = || std::iter::from_fn(|| chunks.lock().next()).flatten().for_each(&work);
    thread::scope(|scope| {
        for _ in 1..threads {
            // If a thread can't start, the others do its share.
            let _ = thread::Builder::new().name("log-recovery".to_owned()).spawn_scoped(scope, run);
        }
        run();
    });
}

/// Calls `work` on each item as [`for_each`] does, and returns the results in the order of the items.
pub(crate) fn map<T: Send, R: Send>(
    items: impl IntoIterator<Item = T>,
    inline: bool,
    work: impl Fn(T) -> R + Sync,
) -> impl Iterator<Item = R> {
    let mut slots: Vec<_> = items.into_iter().map(|item| (Some(item), None)).collect();
    for_each(&mut slots, inline, |(item, result)| *result = item.take().map(&work));
    slots.into_iter().filter_map(|(_, result)| result)
}

/// Calls `step` repeatedly on up to `depth()` threads, including the caller's. Each thread stops when `step`
/// returns false. A thread is added only after a step has finished, so short work starts few threads, and the
/// number of threads follows if `depth()` rises.
pub(crate) fn overlap(depth: impl Fn() -> usize + Sync, step: impl Fn() -> bool + Sync) {
    let overlap = Overlap { depth: &depth, step: &step, threads: Mutex::new(1) };
    thread::scope(|scope| overlap.run(scope));
}

struct Overlap<'a> {
    depth: &'a (dyn Fn() -> usize + Sync),
    step: &'a (dyn Fn() -> bool + Sync),
    threads: Mutex<usize>,
}

impl Overlap<'_> {
    fn run<'scope>(&'scope self, scope: &'scope Scope<'scope, '_>) {
        while (self.step)() {
            let depth = (self.depth)();
            let mut threads = self.threads.lock();
            if *threads >= depth {
                continue;
            }
            *threads += 1;
            drop(threads);

            // If a thread can't start, the others do its share.
            let builder = thread::Builder::new().name("log-writeback".to_owned());
            let _ = builder.stack_size(WAITING_STACK_BYTES).spawn_scoped(scope, move || self.run(scope));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_steps_reach_their_depth_and_never_exceed_it() {
        for depth in [1, 2, 9] {
            let seen = Mutex::new(std::collections::HashSet::new());
            let step = || {
                std::thread::yield_now();
                let mut seen = seen.lock();
                seen.insert(std::thread::current().id());
                seen.len() < depth
            };
            overlap(|| depth, step);
            assert_eq!(seen.lock().len(), depth);
        }
    }

    #[test]
    fn each_item_is_mapped_once_and_in_order() {
        for count in [0, 1, CHUNK, CHUNK * THREADS * 3 + 1] {
            assert!(map(0..count, false, |item| item * 2).eq((0..count).map(|item| item * 2)));
        }
    }
}
