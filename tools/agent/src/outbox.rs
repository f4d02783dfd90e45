//! Collects the records and checkpoints of files into a batch for each topic, and hands the batches to the
//! sender. A topic that takes no batch for a while is *paused*: its batch stays here, and the caller reads
//! no more of its files.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use loggos_protocol::ids::TopicName;
use tokio::sync::mpsc;

use crate::checkpoints::{Checkpoint, Key};
use crate::item::{FileBatch, Item, ItemBatch, Origin};
use crate::position::Update;
use crate::scans::Scans;
use crate::tail::Save;

/// The batches are due when they have gained this many items, or this many bytes were read for them.
const BATCH_ITEMS: usize = 512;
const BATCH_BYTES: u64 = 32 * 1024;
/// How long all files wait for a topic's full channel. Shorter waits are ordinary backpressure.
pub const PAUSE_AFTER: Duration = Duration::from_millis(500);

/// The receiver of batches is gone, or the agent is stopping.
#[derive(Debug)]
pub struct Stopped;

struct Route {
    batch: ItemBatch,
    /// Since when the batch's oldest line waits.
    waiting_since: Option<Instant>,
    /// The checkpoints that follow the batch of a paused topic. Its logs still change, so only the newest of
    /// each key is kept.
    deferred: BTreeMap<Key, Checkpoint>,
    batches: mpsc::Sender<FileBatch>,
    is_paused: bool,
}

impl Route {
    const fn new(batches: mpsc::Sender<FileBatch>) -> Self {
        Self {
            batch: ItemBatch::new(),
            waiting_since: None,
            deferred: BTreeMap::new(),
            batches,
            is_paused: false,
        }
    }

    /// Sends the batch, or pauses the topic if its channel stays full for `timeout`.
    fn send(&mut self, timeout: Duration) -> Result<(), Stopped> {
        let Some(reserved) = block_on_for(timeout, self.batches.reserve()) else {
            self.is_paused = true;
            return Ok(());
        };
        let permit = reserved.map_err(|_| Stopped)?;

        let mut items = std::mem::take(&mut self.batch);
        let deferred = std::mem::take(&mut self.deferred).into_values();
        items.extend(deferred.map(|checkpoint| Item::position(Origin::File(Box::new(checkpoint)))));
        permit
            .send(FileBatch { items, waiting_since: self.waiting_since.take().unwrap_or_else(Instant::now) });
        self.is_paused = false;
        Ok(())
    }
}

pub struct Outbox {
    routes: BTreeMap<TopicName, Route>,
    /// Checkpoints that wait for no record.
    checkpoints: Vec<Update>,
    checkpoints_to: mpsc::Sender<Vec<Update>>,
    /// What was added since the last `send`.
    added_items: usize,
    added_bytes: u64,
}

impl Outbox {
    /// `topics` must have the topic of every input.
    pub fn new(
        topics: impl Iterator<Item = (TopicName, mpsc::Sender<FileBatch>)>,
        checkpoints_to: mpsc::Sender<Vec<Update>>,
    ) -> Self {
        let routes = topics.map(|(topic, batches)| (topic, Route::new(batches))).collect();
        Self { routes, checkpoints: Vec::new(), checkpoints_to, added_items: 0, added_bytes: 0 }
    }

    /// Adds records, for which `bytes` were read, and which have `waited` before that.
    pub fn add_records(
        &mut self,
        topic: &TopicName,
        items: impl ExactSizeIterator<Item = Item>,
        bytes: u64,
        waited: Duration,
    ) {
        self.added_items += items.len();
        self.added_bytes += bytes;

        let now = Instant::now();
        let since = now.checked_sub(waited).unwrap_or(now);
        let route = self.route(topic);
        route.waiting_since = Some(route.waiting_since.map_or(since, |earlier| earlier.min(since)));
        route.batch.extend(items);
    }

    /// Adds a checkpoint. One that follows its topic's records is saved only once those are delivered or
    /// spooled.
    pub fn add_checkpoint(&mut self, checkpoint: Checkpoint, save: Save) {
        self.added_items += 1;
        let Save::After(topic) = save else {
            self.checkpoints.push(Update::Checkpoint(checkpoint));
            return;
        };

        let route = self.route(&topic);
        if route.is_paused {
            route.deferred.insert(checkpoint.key(), checkpoint);
            return;
        }

        let origin = Origin::File(Box::new(checkpoint));
        match route.batch.last_mut() {
            Some(last) if matches!(last.origin, Origin::None) => last.origin = origin,
            _ => route.batch.push(Item::position(origin)),
        }
    }

    /// Adds the scans, which are saved after the earlier checkpoints that wait for no record.
    pub fn add_scans(&mut self, scans: Scans) {
        self.checkpoints.push(Update::Scans(scans));
    }

    fn route(&mut self, topic: &TopicName) -> &mut Route {
        self.routes.get_mut(topic).expect("every input's topic has a route")
    }

    /// Whether enough has been added to be sent.
    pub const fn is_due(&self) -> bool {
        self.added_items >= BATCH_ITEMS || self.added_bytes >= BATCH_BYTES
    }

    /// The length of the lines that no topic has taken yet.
    pub fn unsent_bytes(&self) -> u64 {
        self.routes.values().flat_map(|route| &route.batch).map(Item::line_bytes).sum()
    }

    /// Each topic, and whether it is paused.
    pub fn topics(&self) -> impl Iterator<Item = (&TopicName, bool)> {
        self.routes.iter().map(|(topic, route)| (topic, route.is_paused))
    }

    /// Sends each batch that its topic takes within `timeout`. That resumes a paused topic, for which nothing
    /// waits.
    pub fn send(&mut self, timeout: Duration) -> Result<(), Stopped> {
        self.added_items = 0;
        self.added_bytes = 0;

        // The sender always takes these, whatever the brokers do. They go first, so that it saves a file's
        // sighting before it sends the file's records.
        if !self.checkpoints.is_empty() {
            self.checkpoints_to.blocking_send(std::mem::take(&mut self.checkpoints)).map_err(|_| Stopped)?;
        }

        for route in self.routes.values_mut().filter(|route| !route.batch.is_empty()) {
            route.send(if route.is_paused { Duration::ZERO } else { timeout })?;
        }
        Ok(())
    }
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// Blocks this thread on `future` for at most `timeout`. Tokio's timers would panic here once the runtime has
/// shut down, which this thread may outlive.
fn block_on_for<F: Future>(timeout: Duration, future: F) -> Option<F::Output> {
    let deadline = Instant::now() + timeout;
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    let mut future = pin!(future);
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            return Some(output);
        }

        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return None;
        }
        thread::park_timeout(left);
    }
}
