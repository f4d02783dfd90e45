//! A semaphore with fair queueing: a small job overtakes the large jobs that wait, and none starves.
//!
//! Each job gets the virtual time at which it would end if all waiting jobs ran at once, at equal speeds. The
//! earliest goes first. A connection queues its batches one job at a time, so connections get equal bytes.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::oneshot;

/// Any job counts as at least this many bytes, because it takes time to start.
const JOB_BYTES_MIN: usize = 4 << 10;
/// Any job counts as at most this many bytes, because a large request queues again after each time slice.
const JOB_BYTES_MAX: usize = 1 << 20;

pub(super) struct FairSemaphore(Arc<Mutex<FairQueue>>);

#[derive(Default)]
struct FairQueue {
    free_permits: usize,
    /// The virtual time, in bytes for each waiting job.
    now: u64,
    arrivals: u64,
    /// The jobs' bytes, by their virtual ends and then by their arrival.
    waiting: BTreeMap<(u64, u64), (u64, oneshot::Sender<FairPermit>)>,
}

/// A permit, which passes to the next job when it is dropped.
#[must_use]
pub(super) struct FairPermit(Option<Arc<Mutex<FairQueue>>>);

impl FairSemaphore {
    pub(super) fn new(permits: usize) -> Self {
        Self(Arc::new(Mutex::new(FairQueue { free_permits: permits, ..FairQueue::default() })))
    }

    /// Waits for the turn of a job that works on `bytes`. It is safe to cancel.
    pub(super) async fn acquire(&self, bytes: usize) -> FairPermit {
        let granted = {
            let mut queue = self.0.lock();
            if queue.free_permits > 0 {
                queue.free_permits -= 1;
                return FairPermit(Some(Arc::clone(&self.0)));
            }
            queue.push(bytes)
        };
        granted.await.expect("a job leaves the queue with a permit")
    }
}

impl FairQueue {
    fn push(&mut self, bytes: usize) -> oneshot::Receiver<FairPermit> {
        let bytes = bytes.clamp(JOB_BYTES_MIN, JOB_BYTES_MAX) as u64;
        let (sender, granted) = oneshot::channel();

        self.arrivals += 1;
        self.waiting.insert((self.now + bytes, self.arrivals), (bytes, sender));
        granted
    }

    /// Takes a permit back. Returns the job that is to get that permit, if any waits.
    fn release(&mut self) -> Option<oneshot::Sender<FairPermit>> {
        let jobs = self.waiting.len() as u64;
        let Some((_, (bytes, sender))) = self.waiting.pop_first() else {
            self.free_permits += 1;
            return None;
        };

        self.now += bytes.div_ceil(jobs);
        Some(sender)
    }
}

impl Drop for FairPermit {
    fn drop(&mut self) {
        let Some(queue) = self.0.take() else { return };
        loop {
            let Some(next) = queue.lock().release() else { return };
            let Err(mut unwanted) = next.send(Self(Some(Arc::clone(&queue)))) else { return };

            // That job was cancelled. This loop passes the permit on, because a chain of drops could
            // overflow the stack.
            unwanted.0 = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    /// The order in which one permit serves connections that each queue jobs of one size, one after another.
    fn served(sizes: &[usize], jobs: usize) -> Vec<usize> {
        let semaphore = FairSemaphore::new(1);
        let mut running = semaphore.acquire(0).now_or_never();
        let mut waiting = Vec::from_iter(sizes.iter().map(|bytes| semaphore.0.lock().push(*bytes)));

        let mut order = Vec::new();
        for _ in 0..jobs {
            drop(running.take());
            let mut granted = waiting.iter_mut().map(|job| job.try_recv().ok()).enumerate();
            let (index, permit) = granted.find(|(_, permit)| permit.is_some()).expect("a job runs");

            running = permit;
            waiting[index] = semaphore.0.lock().push(sizes[index]);
            order.push(index);
        }
        order
    }

    #[test]
    fn small_jobs_overtake_large_ones_until_each_connection_has_had_equal_bytes() {
        assert_eq!(served(&[200_000, 200_000, 3], 1), [2]);

        let order = served(&[200_000, 200_000, 20_000], 1200);
        let [first, second, small] = [0, 1, 2].map(|index| order.iter().filter(|one| **one == index).count());
        assert!(first.abs_diff(second) <= 1 && (5 * first..20 * first).contains(&small), "{first}, {small}");
    }

    #[test]
    fn cancelled_jobs_lose_no_permit() {
        let semaphore = FairSemaphore::new(1);
        let running = semaphore.acquire(0).now_or_never().expect("a free permit");
        assert!(semaphore.acquire(0).now_or_never().is_none());

        let cancelled_after_its_grant = semaphore.0.lock().push(0);
        drop(running);
        drop(cancelled_after_its_grant);
        assert_eq!(semaphore.0.lock().free_permits, 1);
    }
}
