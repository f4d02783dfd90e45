//! Serves a consumer that is behind: paces its responses, rotates its partitions, and reads ahead
//! (decision 0043).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use loggos_scheduler::Device;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::fetch_pacing::Pacer;
use super::fetch_session::{PartitionKey, Session};
use crate::log::{DirectRead, LogSlice, Prefetched, ReadAhead};

loggos_metrics::declare! {
    PACED_FETCHES: Counter(Count) = "loggos_broker_paced_fetches_total",
        "Fetches that were delayed because their consumer had overfilled its queue and paused";
    DIRECT_READ_BYTES: Counter(Bytes) = "loggos_broker_direct_read_bytes_total",
        "Bytes of backlogs that were read around the page cache for their first consumer";
}

/// A request costs time for each partition in it, so a response may have at least this much for each.
const PARTITION_BYTES_MIN: usize = 4 << 10;
/// The most read-aheads of a connection on one device at once.
const READ_AHEADS: u32 = 2;
/// How long a direct read keeps its memory for a consumer that doesn't fetch it.
const HOLD: Duration = Duration::from_secs(2);

/// A direct read that is running, or waits for its fetch.
struct Pending {
    fetched: oneshot::Sender<()>,
    task: JoinHandle<Option<Prefetched>>,
}

/// The state of one connection.
pub(super) struct Backlog {
    pacer: Mutex<Pacer>,
    /// The partition that filled the last response. Without a session, nothing else remembers it.
    filled_by: Mutex<Option<PartitionKey>>,
    /// By device number, so that no partition waits for another's disk.
    read_aheads: Mutex<BTreeMap<Option<u64>, Arc<Semaphore>>>,
    direct_reads: Mutex<BTreeMap<PartitionKey, Pending>>,
}

impl Backlog {
    pub(super) fn new(round_trip: Option<Duration>) -> Self {
        Self {
            pacer: Mutex::new(Pacer::new(round_trip)),
            filled_by: Mutex::default(),
            read_aheads: Mutex::default(),
            direct_reads: Mutex::default(),
        }
    }

    /// Waits until the response is due, at most for `wait` or until `overtaken`. Returns the size at which
    /// the response takes no further partition.
    pub(super) async fn begin(
        &self,
        session: &mut Session,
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

    /// Notes a response with so many bytes of records.
    pub(super) fn finish(&self, session: &mut Session, bytes: usize) {
        let filled_by = session.filled_by.take();
        match filled_by {
            Some(_) => self.pacer.lock().on_backlog(Instant::now().into_std(), bytes),
            None => self.pacer.lock().on_caught_up(),
        }
        *self.filled_by.lock() = filled_by;
    }

    /// Reads in the background while the consumer is busy with its response, unless the disk is behind.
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

    pub(super) fn begin_direct_read(&self, key: PartitionKey, read: DirectRead) {
        let (fetched, is_fetched) = oneshot::channel();
        let reading = loggos_scheduler::spawn_reading(read.device(), move || read.run());
        let task = tokio::spawn(async move {
            tokio::time::timeout(HOLD, is_fetched).await.ok()?.ok()?;
            reading.await.ok()?
        });

        let mut reads = self.direct_reads.lock();
        reads.retain(|_, pending| !pending.task.is_finished());
        reads.insert(key, Pending { fetched, task });
    }

    /// Waits for the partition's direct read, if it has one, and gives its bytes to the slice.
    pub(super) async fn finish_direct_read(&self, key: &PartitionKey, slice: &mut LogSlice) {
        let Some(Pending { fetched, task }) = self.direct_reads.lock().remove(key) else { return };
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
        let backlog = Backlog::new(None);
        let [hung, healthy] = [1, 2].map(Device::numbered);
        let _reading = backlog.permits(hung).try_acquire_owned().expect("a free permit");

        assert!(backlog.read_aheads_done(hung).now_or_never().is_none());
        assert!(backlog.read_aheads_done(healthy).now_or_never().is_some());
    }
}
