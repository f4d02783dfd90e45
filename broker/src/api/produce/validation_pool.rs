//! The threads for checks and conversions of records that are too slow for a network thread.
//!
//! A codec can't be interrupted, and may need seconds for one batch. So the codecs of each speed have threads
//! of their own, and never keep faster work waiting.

use std::sync::{Arc, OnceLock};

use super::fair_semaphore::{FairPermit, FairSemaphore};
use super::schema_validation::SchemaValidator;
use crate::partition::append_policy::CodecSpeed;

/// Each speed has a thread for each processor, within these bounds.
const THREADS_MIN: usize = 2;
const THREADS_MAX: usize = 16;

/// The thread pool for slow record checks, and the schema validator once the broker has been given one.
pub(crate) struct ValidationPool {
    pub validator: OnceLock<Arc<dyn SchemaValidator>>,
    by_speed: [PoolLimits; CodecSpeed::COUNT],
}

struct PoolLimits {
    threads: FairSemaphore,
    /// Limits the requests that recompress at the same time, because the request memory budget doesn't count
    /// the bytes by which their batches grow.
    expansions: FairSemaphore,
}

impl Default for ValidationPool {
    fn default() -> Self {
        let threads =
            std::thread::available_parallelism().map_or(1, usize::from).clamp(THREADS_MIN, THREADS_MAX);
        let limits =
            |_| PoolLimits { threads: FairSemaphore::new(threads), expansions: FairSemaphore::new(threads) };
        Self { validator: OnceLock::new(), by_speed: std::array::from_fn(limits) }
    }
}

impl ValidationPool {
    /// Waits for one of the few permits to recompress `bytes` of batches that may grow in their topic's
    /// codec. The caller must hold the permit until the append, because the permits bound the memory for
    /// that growth.
    pub(super) async fn expansion_turn(&self, speed: CodecSpeed, bytes: usize) -> FairPermit {
        self.by_speed[speed as usize].expansions.acquire(bytes).await
    }

    /// Runs `work`, which reads `bytes` of records, on the pool. Returns `None` if the work panicked or was
    /// cancelled.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        speed: CodecSpeed,
        bytes: usize,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let permit = self.by_speed[speed as usize].threads.acquire(bytes).await;
        let work = move || {
            let _permit = permit;
            work()
        };
        tokio::task::spawn_blocking(work).await.ok()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_codec_that_occupies_all_of_its_threads_delays_no_faster_one() {
        let pool = ValidationPool::default();
        let PoolLimits { threads, expansions } = &pool.by_speed[CodecSpeed::Slowest as usize];
        let _occupied = [threads, expansions]
            .map(|permits| Vec::from_iter(std::iter::from_fn(|| permits.acquire(1).now_or_never())));
        assert!(pool.run(CodecSpeed::Slowest, 1, || ()).now_or_never().is_none());

        for speed in [CodecSpeed::Fast, CodecSpeed::Moderate, CodecSpeed::Slow] {
            let _turn = pool.expansion_turn(speed, 1 << 20).await;
            assert_eq!(pool.run(speed, 1 << 20, || ()).await, Some(()));
        }
    }
}
