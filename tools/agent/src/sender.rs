//! The send loop: what is sent when, what goes to the spool instead, and what counts as delivered.
//!
//! Files are their own buffer: while brokers acknowledge nothing, reading waits, and after `spool.after-ms`
//! what was read goes to the spool so that rotation can't remove it. Input that can't be read twice (sockets,
//! stdin) goes through the spool at once, so that killing the agent doesn't lose it. An input's records stay
//! in order: what is in the spool is sent before what came later. A position advances when the brokers have
//! acknowledged its record, or when the spool has it on disk.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use loggos_client::{Message, Producer};
use loggos_limits::TokenBucket;
use loggos_protocol::ids::Timestamp;
use loggos_runtime::options;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::brokers::Brokers;
use crate::config::Config;
use crate::error::AgentError;
use crate::in_flight::{InFlight, is_invalid_record};
use crate::item::{Item, ItemBatch, weight};
use crate::position::Positions;
use crate::spool::Spool;
use crate::spooler::{Spooler, is_exhaustion};
use crate::status::{Status, add, set};

/// Records that are handed to the producer in one turn of the loop.
const RECORDS_PER_TURN: usize = 512;
const BACKOFF: Duration = Duration::from_millis(500);
/// How long a shutdown waits for records in flight.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// With `--once`, the run ends when brokers neither acknowledge records nor report an error for this long.
const ONCE_TIMEOUT: Duration = Duration::from_secs(120);
/// Records that wait this long beyond `linger-ms` are reported as a fault.
const STALL_AFTER: Duration = Duration::from_secs(5);
/// The longest sleep of the loop.
const TICK: Duration = Duration::from_secs(1);
/// The subject of the fault when the state directory can't be written.
const STATE_DIR: &str = "state-dir";

#[derive(Debug)]
pub struct Inputs {
    /// Inputs that can be read again: files, the journal.
    pub files: mpsc::Receiver<ItemBatch>,
    /// Everything else.
    pub live: mpsc::Receiver<ItemBatch>,
}

#[derive(Debug)]
pub struct Sender {
    config: Arc<Config>,
    producer: Producer,
    brokers: Brokers,
    positions: Positions,
    status: Arc<Status>,
    once: bool,
    in_flight: InFlight,
    spooler: Spooler,
    /// Taken from files and not sent.
    waiting: VecDeque<Item>,
    rate_limit: Option<TokenBucket>,
    not_before: Instant,
    next_commit: Instant,
}

impl Sender {
    /// Must be called within a runtime.
    pub fn new(
        config: Arc<Config>,
        producer: Producer,
        spool: Spool,
        positions: Positions,
        status: Arc<Status>,
        once: bool,
    ) -> Self {
        let now = Instant::now();
        Self {
            brokers: Brokers::new(producer.cluster().clone(), Arc::clone(&status)),
            producer,
            positions,
            once,
            in_flight: InFlight::new(Arc::clone(&status)),
            spooler: Spooler::new(spool, Arc::clone(&status)),
            status,
            waiting: VecDeque::new(),
            rate_limit: (config.rate_limit > 0)
                .then(|| TokenBucket::paced(config.rate_limit as f64, now.into_std())),
            not_before: now,
            next_commit: now + Duration::from_millis(config.commit_ms),
            config,
        }
    }

    /// Runs until the inputs have ended and everything is delivered, or until `stop` is set.
    pub async fn run(
        mut self,
        mut inputs: Inputs,
        mut stop: watch::Receiver<bool>,
    ) -> Result<(), AgentError> {
        // From now on, the next start can tell a crash from a clean shutdown.
        let saved = self.positions.save(false);
        self.tolerate_full_disk(saved).map_err(AgentError::Positions)?;

        let mut files_open = true;
        let mut live_open = true;
        loop {
            self.advance_positions();
            let more = self.send_some().await.map_err(AgentError::Spool)?;
            self.spool_if_unavailable().map_err(AgentError::Spool)?;
            if Instant::now() >= self.next_commit {
                self.commit(false).map_err(AgentError::Positions)?;
            }

            let timed_out = self.check_progress();
            if self.once && !files_open && !live_open && self.is_empty() {
                self.commit(true).map_err(AgentError::Positions)?;
                // A wrong address must show even if there was nothing to ship.
                self.brokers.probe().await;
                return self.status.faults.check();
            }
            if self.once && timed_out {
                self.commit(false).map_err(AgentError::Positions)?;
                self.status.faults.check()?;
                return Err(AgentError::Undeliverable { bootstrap: self.config.bootstrap.clone() });
            }

            set(&self.status.spool_full, u64::from(self.spooler.is_stalled()));
            // With the window full, sending resumes at the next outcome.
            let now = Instant::now();
            let wake = match (more, self.not_before > now) {
                (true, _) => now,
                (false, true) => self.next_commit.min(self.not_before),
                (false, false) => self.next_commit,
            };
            let takes_files = self.waiting.is_empty() && files_open && !self.in_flight.has_failed();
            let takes_live = !self.spooler.is_stalled() && live_open;
            tokio::select! {
                () = self.in_flight.next() => {}
                batch = inputs.files.recv(), if takes_files => match batch {
                    Some(batch) => self.waiting.extend(batch),
                    None => files_open = false,
                },
                batch = inputs.live.recv(), if takes_live => match batch {
                    Some(batch) => self.spooler.take(batch).map_err(AgentError::Spool)?,
                    None => live_open = false,
                },
                () = sleep_until(wake.min(now + TICK)) => {}
                () = self.brokers.lookup_done() => {}
                _ = stop.wait_for(|stop| *stop) => return self.stop(inputs).await,
            }
        }
    }

    /// Reports stalled delivery. Returns whether `--once` has waited long enough.
    fn check_progress(&self) -> bool {
        let stalled_for =
            self.in_flight.stalled_for().saturating_sub(Duration::from_millis(self.config.linger_ms));
        let retry = Duration::from_millis(self.config.once_retry_ms);
        if stalled_for < STALL_AFTER || self.is_empty() {
            self.brokers.clear_stall();
            return false;
        }

        let cause =
            self.producer.last_error().or_else(|| self.in_flight.last_error().map(ToString::to_string));
        let has_cause = self.brokers.report_stall(cause);
        stalled_for >= retry && (has_cause || stalled_for >= ONCE_TIMEOUT)
    }

    fn is_empty(&self) -> bool {
        self.in_flight.is_empty() && self.waiting.is_empty() && self.spooler.is_empty()
    }

    fn advance_positions(&mut self) {
        for origin in self.in_flight.take_delivered() {
            self.positions.delivered(origin);
        }
    }

    /// Hands the producer what may be sent now. Returns whether there may be more.
    async fn send_some(&mut self) -> io::Result<bool> {
        // An empty batch retries the records that wait for space in the spool.
        self.spooler.take(ItemBatch::new())?;
        if Instant::now() < self.not_before {
            return Ok(false);
        }

        let now = options::now();
        if self.in_flight.is_recovering() {
            self.retry(now).await;
            return Ok(false);
        }

        for _ in 0..RECORDS_PER_TURN {
            if let Some(item) = self.spooler.next()? {
                if let Some(item) = self.send(item, now).await {
                    self.spooler.put_back(item);
                    return Ok(false);
                }
            } else if let Some(item) = self.waiting.pop_front() {
                if let Some(item) = self.send(item, now).await {
                    self.waiting.push_front(item);
                    return Ok(false);
                }
            } else {
                if self.in_flight.is_empty() {
                    self.in_flight.reset_stall();
                }
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Retries failed records: after everything in flight, and before new records.
    async fn retry(&mut self, now: Timestamp) {
        let mut failed = self.in_flight.take_failed();
        if !failed.is_empty() {
            self.not_before = Instant::now() + BACKOFF;
        }
        while let Some(item) = failed.pop_front() {
            if let Some(item) = self.send(item, now).await {
                failed.push_front(item);
                break;
            }
        }
        self.in_flight.put_back(failed);
    }

    /// Hands an item to the producer, or returns it if it can't be sent now.
    async fn send(&mut self, item: Item, now: Timestamp) -> Option<Item> {
        let Some((topic, message)) = &item.record else {
            self.in_flight.pass(item.origin);
            return None;
        };
        let bytes = weight(message);
        if !self.in_flight.has_capacity(bytes, self.config.window_bytes)
            || !self.brokers.is_ready(topic)
            || !self.may_send()
        {
            return Some(item);
        }

        let choice = self.in_flight.timestamp_choice(topic);
        let restamped = choice.replacement(message.timestamp, now).map(|timestamp| {
            add(&self.status.timestamps_replaced, 1);
            Message { timestamp: Some(timestamp), ..message.clone() }
        });
        match self.producer.queue(topic, None, restamped.as_ref().unwrap_or(message)).await {
            Ok(delivery) => self.in_flight.push(item, bytes, choice, delivery),
            Err(error) if is_invalid_record(&error) => {
                self.in_flight.drop_record(topic, &error);
                self.in_flight.pass(item.origin);
            }
            Err(error) => {
                tracing::debug!(%error, %topic, "not sent");
                self.not_before = Instant::now() + BACKOFF;
                return Some(item);
            }
        }
        None
    }

    fn may_send(&mut self) -> bool {
        let Some(rate_limit) = &mut self.rate_limit else { return true };
        let now = Instant::now();
        match rate_limit.try_take(now.into_std()) {
            Ok(()) => true,
            Err(wait) => {
                self.not_before = now + wait;
                // Waiting for the user's own limit is not waiting for brokers.
                self.in_flight.reset_stall();
                false
            }
        }
    }

    /// While brokers are unavailable, spools the records of files, after copies of those in flight.
    fn spool_if_unavailable(&mut self) -> io::Result<()> {
        let unavailable = self.in_flight.stalled_for() >= Duration::from_millis(self.config.spool.after_ms);
        set(&self.status.brokers_away, u64::from(unavailable));
        // Records that failed are in no spool, so no position may move past them.
        if !unavailable || self.in_flight.has_failed() || self.waiting.is_empty() || self.once {
            return Ok(());
        }

        // A spooled record advances its input's position past all earlier records. So the waiting ones are
        // spooled only if all those in flight are.
        let has_copied_all = self.spooler.copy(self.in_flight.unspooled().collect())?;
        if has_copied_all {
            let waiting = self.waiting.drain(..).collect();
            self.waiting = self.spooler.append(waiting)?.into();
        }
        Ok(())
    }

    /// Makes the positions of delivered and spooled records durable. `clean` marks a shutdown after which
    /// the positions count all that was shipped.
    fn commit(&mut self, clean: bool) -> io::Result<()> {
        self.next_commit = Instant::now() + Duration::from_millis(self.config.commit_ms);

        // A spooled record's position advances only after the sync, so that a restart finds the record.
        let synced = match self.spooler.sync() {
            Ok(origins) => {
                for origin in origins {
                    self.positions.delivered(origin);
                }
                Ok(())
            }
            Err(error) => Err(error),
        };

        // Delivered records leave the spool first: that may be the space which the positions need.
        self.spooler.release(self.positions.spool())?;
        let saved = synced.and_then(|()| {
            if self.positions.is_dirty() || clean { self.positions.save(clean) } else { Ok(()) }
        });
        let appended = self.spooler.take_disk_error().map_or(Ok(()), Err);
        self.tolerate_full_disk(saved.and(appended))?;
        self.status.record();
        Ok(())
    }

    /// Reports a full disk as a fault and passes other errors on. The next commit tries again.
    fn tolerate_full_disk(&self, outcome: io::Result<()>) -> io::Result<()> {
        set(&self.status.disk_full, u64::from(outcome.is_err()));
        match outcome {
            Ok(()) => self.status.faults.clear(STATE_DIR),
            Err(error) if is_exhaustion(&error) => {
                let reason = format!(
                    "{} can't be written: {error}; shipping goes on, but a restart will send records again",
                    self.config.state_dir.display()
                );
                self.status.faults.report(STATE_DIR, reason);
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    async fn stop(mut self, mut inputs: Inputs) -> Result<(), AgentError> {
        let deadline = Instant::now() + STOP_TIMEOUT;
        // Spool the records that listeners have already received.
        inputs.live.close();
        while let Some(batch) = inputs.live.recv().await {
            self.spooler.take(batch).map_err(AgentError::Spool)?;
        }
        drop(inputs);

        // Records that found no space in the spool survive only if they are sent now.
        if self.spooler.unsaved() > 0 {
            while self.send_some().await.map_err(AgentError::Spool)? {}
        }

        // The spool's position moves only with whole batches. So the batch that was begun is finished, or
        // the next run would send its first records again.
        self.rate_limit = None;
        loop {
            self.advance_positions();
            while !self.in_flight.is_recovering()
                && let Some(item) = self.spooler.next_of_batch()
            {
                if let Some(item) = self.send(item, options::now()).await {
                    self.spooler.put_back(item);
                    break;
                }
            }
            if !self.in_flight.is_waiting() || timeout_at(deadline, self.in_flight.next()).await.is_err() {
                break;
            }
        }

        if self.in_flight.is_empty() {
            // A file's position moves with the last record of a chunk, so the next run sends the rest from
            // the spool.
            self.spooler.append(self.waiting.drain(..).collect()).map_err(AgentError::Spool)?;
        }
        if self.spooler.unsaved() > 0 {
            tracing::error!(
                records = self.spooler.unsaved(),
                "records are lost: the spool was full at shutdown"
            );
        }

        let clean = self.in_flight.is_empty();
        self.commit(clean).map_err(AgentError::Positions)
    }
}
