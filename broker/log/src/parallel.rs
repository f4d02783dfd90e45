//! Spreads the recovery of many logs over threads, which use several cores and keep the disk's queue filled.

use loggos_sync::{Mutex, thread};

/// The items that a thread takes at once. Fewer than this get no thread.
const CHUNK: usize = 256;
const THREADS: usize = 8;

/// Calls `work` on each item. With `inline`, that happens in order and in the caller's thread.
pub(super) fn for_each<T: Send>(items: &mut [T], inline: bool, work: impl Fn(&mut T) + Sync) {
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

/// The results of `work`, in the order of the items.
pub(super) fn map<T: Send, R: Send>(
    items: impl IntoIterator<Item = T>,
    inline: bool,
    work: impl Fn(T) -> R + Sync,
) -> impl Iterator<Item = R> {
    let mut slots: Vec<_> = items.into_iter().map(|item| (Some(item), None)).collect();
    for_each(&mut slots, inline, |(item, result)| *result = item.take().map(&work));
    slots.into_iter().filter_map(|(_, result)| result)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_item_is_mapped_once_and_in_order() {
        for count in [0, 1, CHUNK, CHUNK * THREADS * 3 + 1] {
            assert!(map(0..count, false, |item| item * 2).eq((0..count).map(|item| item * 2)));
        }
    }
}
