//! Serves a consumer that lags behind the log's end: limits the size and rate of its responses, rotates which
//! partition comes first, and reads its next records from disk in advance (decision 0043).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use loggos_scheduler::Device;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::pacing::FetchPacer;
use super::session::{CachedFetchSession, FetchPartitionKey};
use crate::log::{DirectRead, LogSlice, PrefetchedBatches, ReadAhead};

loggos_metrics::declare! {
    PACED_FETCHES: Counter(Count) = "loggos_broker_paced_fetches_total",
        "Fetches that were delayed because their consumer had overfilled its queue and paused";
    DIRECT_READ_BYTES: Counter(Bytes) = "loggos_broker_direct_read_bytes_total",
        "Bytes of backlogs that were read around the page cache for their first consumer";
}

/// The reduced response size for a lagging consumer is at least this many bytes for each partition that has
/// to be read. Every request costs time for each of its partitions, so a consumer with many partitions needs
/// larger responses.
const PARTITION_BYTES_MIN: usize = 4 << 10;
/// The most concurrent read-aheads of one connection on one storage device.
const READ_AHEADS: u32 = 2;
/// How long the result of a direct I/O read-ahead stays in memory if the consumer doesn't fetch it.
const HOLD: Duration = Duration::from_secs(2);

/// A read-ahead by direct I/O that is running, or has finished and waits for the consumer's next fetch.
struct PendingDirectRead {
    fetched: oneshot::Sender<()>,
    task: JoinHandle<Option<PrefetchedBatches>>,
}

/// A connection's state for serving a consumer that is behind: pacing, partition rotation and read-aheads.
pub(crate) struct ConsumerBacklog {
    pacer: Mutex<FetchPacer>,
    /// The partition whose records brought the last response to its size limit. The next response starts with
    /// the following partition. This is kept per connection because the consumer may have no fetch session.
    filled_by: Mutex<Option<FetchPartitionKey>>,
    /// Limits the concurrent read-aheads per device, so that a slow disk doesn't delay partitions on other
    /// disks.
    read_aheads: Mutex<BTreeMap<Option<u64>, Arc<Semaphore>>>,
    direct_reads: Mutex<BTreeMap<FetchPartitionKey, PendingDirectRead>>,
}

impl ConsumerBacklog {
    pub(crate) fn new(round_trip: Option<Duration>) -> Self {
        Self {
            pacer: Mutex::new(FetchPacer::new(round_trip)),
            filled_by: Mutex::default(),
            read_aheads: Mutex::default(),
            direct_reads: Mutex::default(),
        }
    }

    /// Delays the fetch if the consumer's rate is being limited. The delay ends at most `wait` after
    /// `arrived`, or as soon as `overtaken` completes because another kind of request is queued behind the
    /// fetch. Returns the response size at which no further partition is added.
    pub(crate) async fn begin(
        &self,
        session: &mut CachedFetchSession,
        max_bytes: usize,
        arrived: Instant,
        wait: Duration,
        overtaken: impl Future<Output = ()>,
    ) -> usize {
        let requested_bytes = || {
            let limits = session.partitions().map(|cached| cached.requested.max_bytes);
            limits.fold(0, usize::saturating_add).min(max_bytes)
        };
        let due = self.pacer.lock().on_request(arrived.into_std(), requested_bytes);
        if let Some(due) = due
            && !wait.is_zero()
        {
            PACED_FETCHES.increment(1);
            let _ = tokio::time::timeout_at(Instant::from_std(due).min(arrived + wait), overtaken).await;
        }

        if let Some(last) = self.filled_by.lock().take() {
            session.served_first(last);
        }
        self.pacer.lock().enough_bytes().max(session.due_count() * PARTITION_BYTES_MIN)
    }

    /// Records a response with `bytes` of records: tells the rate limiter whether the consumer still lags,
    /// and remembers after which partition the next response starts.
    pub(crate) fn finish(&self, session: &mut CachedFetchSession, bytes: usize) {
        let filled_by = session.filled_by.take();
        match filled_by {
            Some(_) => self.pacer.lock().on_backlog(Instant::now().into_std(), bytes),
            None => self.pacer.lock().on_caught_up(),
        }
        *self.filled_by.lock() = filled_by;
    }

    /// Starts read-aheads that run while the consumer processes its response. Skips a device whose earlier
    /// read-aheads are still running.
    pub(super) fn read_ahead(&self, mut reads: Vec<ReadAhead>) {
        while let Some(device) = reads.first().map(ReadAhead::device) {
            let own: Vec<_> =
                reads.extract_if(.., |read| read.device().number() == device.number()).collect();
            let Ok(permit) = self.permits(device).try_acquire_owned() else { continue };
            loggos_scheduler::spawn_reading(device, move || {
                own.into_iter().for_each(ReadAhead::run);
                drop(permit);
            });
        }
    }

    pub(super) fn begin_direct_read(&self, key: FetchPartitionKey, read: DirectRead) {
        let (fetched, is_fetched) = oneshot::channel();
        let reading = loggos_scheduler::spawn_reading(read.device(), move || read.run());
        let task = tokio::spawn(async move {
            tokio::time::timeout(HOLD, is_fetched).await.ok()?.ok()?;
            reading.await.ok()?
        });

        let mut reads = self.direct_reads.lock();
        reads.retain(|_, pending| !pending.task.is_finished());
        reads.insert(key, PendingDirectRead { fetched, task });
    }

    /// Waits for the partition's read-ahead by direct I/O, if one was started, and attaches the bytes to
    /// `slice`, so that they are sent from memory.
    pub(super) async fn finish_direct_read(&self, key: &FetchPartitionKey, slice: &mut LogSlice) {
        let Some(PendingDirectRead { fetched, task }) = self.direct_reads.lock().remove(key) else { return };
        if fetched.send(()).is_ok()
            && let Ok(Some(prefetched)) = task.await
        {
            slice.adopt(prefetched);
            DIRECT_READ_BYTES.increment(slice.prefetched().map_or(0, |bytes| bytes.len() as u64));
        }
    }

    /// Waits for the running read-aheads on `device`.
    pub(super) async fn read_aheads_done(&self, device: Device) {
        // Each read-ahead holds one permit until it ends.
        drop(self.permits(device).acquire_many_owned(READ_AHEADS).await);
    }

    fn permits(&self, device: Device) -> Arc<Semaphore> {
        let create = || Arc::new(Semaphore::new(READ_AHEADS as usize));
        Arc::clone(self.read_aheads.lock().entry(device.number()).or_insert_with(create))
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn a_hung_read_ahead_delays_only_its_own_device() {
        let backlog = ConsumerBacklog::new(None);
        let [hung, healthy] = [1, 2].map(Device::numbered);
        let _reading = backlog.permits(hung).try_acquire_owned().expect("a free permit");

        assert!(backlog.read_aheads_done(hung).now_or_never().is_none());
        assert!(backlog.read_aheads_done(healthy).now_or_never().is_some());
    }
}
