//! Sends one topic's records: what is sent when, what goes to the spool instead, and what counts as
//! delivered. Each topic has its own channels, window and spool, so one that the brokers refuse holds up no
//! other.
//!
//! Lines of files are sent directly. Those that have waited `spool.after-ms` go to the spool, so that
//! rotation can't remove them. While brokers acknowledge, they may fill only half of it; beyond that, the
//! file is the buffer. Input that can't be read twice (sockets, stdin) goes through the spool at once, so
//! that killing the agent doesn't lose it. An input's records stay in order: what is in the spool is sent
//! before what came later. A position advances when the brokers have acknowledged its record, or when the
//! spool has it on disk.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use loggos_client::{Message, Producer};
use loggos_limits::TokenBucket;
use loggos_protocol::ids::{Timestamp, TopicName};
use loggos_runtime::options;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::brokers::Lookup;
use crate::config::Config;
use crate::in_flight::{InFlight, is_invalid_record};
use crate::item::{FileBatch, ITEM_OVERHEAD, Item, ItemBatch, weight};
use crate::leftover::Leftover;
use crate::loss::log_loss;
use crate::position::Positions;
use crate::routing::Partitioner;
use crate::spool::{Share, Spool};
use crate::spooler::Spooler;
use crate::status::{Status, add};

/// Batches between an input and the sender.
pub const QUEUED_BATCHES: usize = 4;
/// A topic's records that are handed to the producer in one turn of the loop.
const RECORDS_PER_TURN: usize = 512;
/// A broker holds a request for up to 25 s under a quota. So a stall without an error is an outage only after
/// this time.
const THROTTLE_LIMIT: Duration = Duration::from_secs(30);
const BACKOFF: Duration = Duration::from_millis(500);

/// The way to the brokers, which all topics share.
#[derive(Debug)]
pub struct Link {
    pub config: Arc<Config>,
    pub producer: Producer,
    pub status: Arc<Status>,
    pub rate_limit: Option<TokenBucket>,
    /// When the rate limit allows the record that it last held back.
    pub next_token: Instant,
}

impl Link {
    pub fn new(config: Arc<Config>, producer: Producer, status: Arc<Status>) -> Self {
        let now = Instant::now();
        let rate_limit =
            (config.rate_limit > 0).then(|| TokenBucket::paced(config.rate_limit as f64, now.into_std()));
        Self { config, producer, status, rate_limit, next_token: now }
    }

    /// Whether the rate limit allows one more record now.
    fn take_token(&mut self) -> bool {
        let Some(rate_limit) = &mut self.rate_limit else { return true };
        let now = Instant::now();
        let Err(wait) = rate_limit.try_take(now.into_std()) else { return true };
        self.next_token = now + wait;
        false
    }
}

/// Where the inputs put a topic's records.
#[derive(Debug)]
pub struct Inlets {
    /// For inputs that can be read again: files, the journal.
    pub files: mpsc::Sender<FileBatch>,
    /// For everything else.
    pub live: mpsc::Sender<ItemBatch>,
    /// Whether records from `live` wait for space in the spool.
    pub is_spool_full: Arc<AtomicBool>,
}

#[derive(Debug)]
pub struct TopicSender {
    pub topic: TopicName,
    pub lookup: Lookup,
    pub in_flight: InFlight,
    pub spooler: Spooler,
    /// The channels of the [`Inlets`], each until its inputs have ended.
    files: Option<mpsc::Receiver<FileBatch>>,
    live: Option<mpsc::Receiver<ItemBatch>>,
    is_spool_full: Arc<AtomicBool>,
    partitioner: Partitioner,
    /// What is not sent of the last batch that was taken from files.
    waiting: VecDeque<Item>,
    /// How many items that batch had.
    batch_len: usize,
    waiting_since: Instant,
    /// Whether lines of files go to the spool without waiting any longer.
    is_spooling: bool,
    /// The end of the backoff after a failure.
    pub not_before: Instant,
    /// When the last new record was handed to the producer.
    pub last_sent: Instant,
}

impl TopicSender {
    pub fn new(topic: TopicName, spool: Spool, status: &Arc<Status>) -> (Self, Inlets) {
        let (files_to, files) = mpsc::channel(QUEUED_BATCHES);
        let (live_to, live) = mpsc::channel(QUEUED_BATCHES);
        let inlets = Inlets { files: files_to, live: live_to, is_spool_full: Arc::default() };

        let now = Instant::now();
        let sender = Self {
            lookup: Lookup::new(topic.clone(), Arc::clone(status)),
            topic,
            in_flight: InFlight::new(Arc::clone(status)),
            spooler: Spooler::new(spool, Arc::clone(status)),
            files: Some(files),
            live: Some(live),
            is_spool_full: Arc::clone(&inlets.is_spool_full),
            partitioner: Partitioner::default(),
            waiting: VecDeque::new(),
            batch_len: 0,
            waiting_since: now,
            is_spooling: false,
            not_before: now,
            last_sent: now,
        };
        (sender, inlets)
    }

    /// Whether all that was taken from the inputs is delivered.
    pub fn is_empty(&self) -> bool {
        self.in_flight.is_empty() && self.has_sent_all()
    }

    /// Whether all that was taken from the inputs is delivered or in flight.
    pub fn has_sent_all(&self) -> bool {
        self.waiting.is_empty() && self.spooler.is_empty()
    }

    /// Whether files or a journal may have more records.
    pub const fn has_files(&self) -> bool {
        self.files.is_some()
    }

    /// Whether an input that can't be read twice may have more records.
    pub const fn has_live_inputs(&self) -> bool {
        self.live.is_some()
    }

    /// Whether the brokers have acknowledged nothing for `spool.after-ms`.
    pub fn is_unavailable(&self, config: &Config) -> bool {
        self.in_flight.stalled_for() >= Duration::from_millis(config.spool.after_ms)
    }

    /// Takes an outcome, the result of a lookup, and the batches that there is room for. Returns whether
    /// there was any; if not, the first of them wakes the task.
    pub fn poll_events(&mut self, context: &mut Context<'_>) -> bool {
        let mut has_event = self.in_flight.poll_outcome(context).is_ready();
        has_event |= self.lookup.poll_done(context).is_ready();

        if self.waiting.is_empty()
            && let Poll::Ready(batch) = poll_batch(&mut self.files, context)
        {
            if let Some(FileBatch { items, waiting_since }) = batch {
                self.batch_len = items.len();
                self.waiting = items.into();
                self.waiting_since = waiting_since.into();
            }
            has_event = true;
        }
        if !self.spooler.is_stalled()
            && let Poll::Ready(batch) = poll_batch(&mut self.live, context)
        {
            self.spooler.take(batch.unwrap_or_default());
            has_event = true;
        }
        has_event
    }

    pub fn advance_positions(&mut self, positions: &mut Positions) {
        for origin in self.in_flight.take_delivered() {
            positions.delivered(&self.topic, origin);
        }
    }

    /// Spools the live inputs' records, and hands the producer what may be sent now. Returns whether there
    /// may be more.
    pub async fn send_some(&mut self, link: &mut Link) -> io::Result<bool> {
        self.append_live()?;
        let has_more = self.send_queued(link).await?;

        // Records may have bypassed a full disk.
        self.is_spool_full.store(self.spooler.is_stalled(), Ordering::Relaxed);
        Ok(has_more)
    }

    fn append_live(&mut self) -> io::Result<()> {
        self.spooler.append_taken()?;
        self.is_spool_full.store(self.spooler.is_stalled(), Ordering::Relaxed);
        Ok(())
    }

    async fn send_queued(&mut self, link: &mut Link) -> io::Result<bool> {
        if Instant::now() < self.not_before {
            return Ok(false);
        }

        self.lookup.expire();
        let now = options::now();
        if self.in_flight.is_recovering() {
            self.retry(link, now).await;
            return Ok(false);
        }

        let turn_start = Instant::now();
        for _ in 0..RECORDS_PER_TURN {
            if let Some(item) = self.spooler.next()? {
                if let Some(item) = self.send(link, item, now).await {
                    self.spooler.put_back(item);
                    return Ok(false);
                }
            } else if let Some(item) = self.waiting.pop_front() {
                if let Some(item) = self.send(link, item, now).await {
                    self.waiting.push_front(item);
                    return Ok(false);
                }
            } else {
                if self.in_flight.is_empty() {
                    self.in_flight.reset_stall();
                }
                return Ok(false);
            }
            self.last_sent = turn_start;
        }
        Ok(true)
    }

    /// Retries failed records: after everything in flight, and before new records.
    async fn retry(&mut self, link: &mut Link, now: Timestamp) {
        let mut failed = self.in_flight.take_failed();
        if !failed.is_empty() {
            self.not_before = Instant::now() + BACKOFF;
        }
        while let Some(item) = failed.pop_front() {
            if let Some(item) = self.send(link, item, now).await {
                failed.push_front(item);
                break;
            }
        }
        self.in_flight.put_back(failed);
    }

    /// Hands an item to the producer, or returns it if it can't be sent now.
    async fn send(&mut self, link: &mut Link, item: Item, now: Timestamp) -> Option<Item> {
        let Some((topic, message)) = &item.record else {
            // Positions count against the window too, since dropped lines leave any number of them.
            if !self.in_flight.has_capacity(ITEM_OVERHEAD, link.config.window_bytes) {
                return Some(item);
            }
            self.in_flight.pass(item.origin);
            return None;
        };
        let bytes = weight(message);
        if !self.in_flight.has_capacity(bytes, link.config.window_bytes) {
            return Some(item);
        }
        let Some(partition_count) = self.lookup.partition_count(link.producer.cluster()) else {
            return Some(item);
        };

        // Retries don't count, or those of a refused topic would use up the others' rate.
        if !self.in_flight.is_recovering() && !link.take_token() {
            // Waiting for the user's own limit is not waiting for brokers.
            self.in_flight.reset_stall();
            return Some(item);
        }

        let choice = self.in_flight.timestamp_choice(topic);
        let restamped = choice.replacement(message.timestamp, now).map(|timestamp| {
            add(&link.status.timestamps_replaced, 1);
            Message { timestamp: Some(timestamp), ..message.clone() }
        });
        let partition = self.partitioner.partition(item.routing, message, partition_count);
        match link.producer.queue(topic, partition, restamped.as_ref().unwrap_or(message)).await {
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

    /// Spools the lines of files that have waited for `spool.after-ms`, whatever they wait for.
    pub fn spool_overdue(&mut self, link: &Link) -> io::Result<()> {
        let config = &link.config;
        let is_unavailable = self.is_unavailable(config);
        let is_overdue = !self.waiting.is_empty()
            && self.waiting_since.elapsed() >= Duration::from_millis(config.spool.after_ms);

        // Later lines would wait behind the spooled ones, so they follow at once until the spool has drained.
        self.is_spooling = is_unavailable || is_overdue || (self.is_spooling && !self.spooler.is_empty());
        if !self.is_spooling {
            return Ok(());
        }

        let share = if is_unavailable && !self.may_be_throttled(link) { Share::All } else { Share::Half };
        if !self.spooler.refuses(share) && self.spool_in_flight(share)? {
            self.spool_waiting(share)?;
        }
        Ok(())
    }

    /// Whether the brokers may be only holding the records in flight, to acknowledge them later.
    fn may_be_throttled(&self, link: &Link) -> bool {
        self.in_flight.is_waiting()
            && self.in_flight.stalled_for() < THROTTLE_LIMIT
            && self.in_flight.last_error().is_none()
            && link.producer.last_error().is_none()
    }

    /// Copies to the spool what is in flight or has failed. Returns whether all of it is there.
    fn spool_in_flight(&mut self, share: Share) -> io::Result<bool> {
        if !self.spooler.copy(self.in_flight.unspooled().collect(), share)? {
            return Ok(false);
        }

        // These positions must not be overtaken: a cursor without its archive would repeat a rotated file.
        let left = self.spooler.append(self.in_flight.take_held(), share)?;
        assert!(left.is_empty(), "positions take no room");
        Ok(true)
    }

    /// Moves the waiting records to the spool. A spooled record advances its input's position past all
    /// earlier records, so `spool_in_flight` must have succeeded first.
    fn spool_waiting(&mut self, share: Share) -> io::Result<()> {
        let waiting = std::mem::take(&mut self.waiting);
        self.waiting = self.spooler.append(waiting.into(), share)?.into();
        Ok(())
    }

    /// Syncs the spool. A spooled record's position advances only then, so that a restart finds the record.
    pub fn sync_spool(&mut self, positions: &mut Positions) -> io::Result<()> {
        for origin in self.spooler.sync()? {
            positions.delivered(&self.topic, origin);
        }
        Ok(())
    }

    /// A turn during the shutdown: spools the live inputs' records, and sends what it can of the spool's
    /// batch that was begun. The spool's position moves only with whole batches, so the next run would send
    /// its first records again. It would also send copies of records in flight, so reading goes on past
    /// those.
    pub async fn finish_batch(&mut self, link: &mut Link) -> io::Result<()> {
        self.append_live()?;

        self.lookup.expire();
        while !self.in_flight.is_recovering() {
            let next =
                if self.spooler.has_copies() { self.spooler.next()? } else { self.spooler.next_of_batch() };
            let Some(item) = next else { break };
            if let Some(item) = self.send(link, item, options::now()).await {
                self.spooler.put_back(item);
                break;
            }
        }
        Ok(())
    }

    /// Ends the live inputs, and keeps the records that they have already handed over. Returns whether some
    /// had to be sent because the disk is full.
    pub async fn close_live(&mut self, link: &mut Link) -> io::Result<bool> {
        if let Some(mut live) = self.live.take() {
            live.close();
            while let Ok(batch) = live.try_recv() {
                self.spooler.take(batch);
            }
        }

        // These are a few batches, and exist nowhere else. So they may exceed the spool's limit.
        self.spooler.set_limit(u64::MAX);
        self.spooler.append_taken()?;
        if self.spooler.unsaved() == 0 {
            return Ok(false);
        }

        // Records that found no space on the disk survive only if they are sent now.
        while self.send_some(link).await? {}
        Ok(true)
    }

    /// Ends the shutdown, after the last outcomes.
    pub fn spool_rest(&mut self, positions: &Positions) -> io::Result<()> {
        // A file's position moves with the last record of a chunk, so the next run sends the rest of a begun
        // batch from the spool. A full spool takes none, or each restart would grow it; the file is then read
        // again.
        let is_begun = self.waiting.len() < self.batch_len;
        if self.spooler.fault().is_none() && self.spool_in_flight(Share::All)? && is_begun {
            self.spool_waiting(Share::All)?;
        }

        let records = self.spooler.drop_evicted(positions.spool(&self.topic));
        if records > 0 {
            log_loss!(ERROR, topic = %self.topic, records, "records are lost: the full spool dropped them in flight");
        }

        let records = self.spooler.drop_unsaved();
        if records > 0 {
            log_loss!(ERROR, topic = %self.topic, records, "records are lost: the disk was full at shutdown");
        }
        Ok(())
    }

    /// Closes the channel of files and journals, and measures what is undelivered. Call it after the last
    /// commit.
    pub async fn take_leftover(&mut self) -> Leftover {
        let mut source_bytes: u64 = self.in_flight.unspooled().map(|item| item.line_bytes()).sum();
        source_bytes += self.waiting.iter().map(Item::line_bytes).sum::<u64>();
        if let Some(mut files) = self.files.take() {
            files.close();
            while let Some(batch) = files.recv().await {
                source_bytes += batch.items.iter().map(Item::line_bytes).sum::<u64>();
            }
        }

        Leftover { source_bytes, spool_bytes: self.spooler.undelivered_bytes(), ..Leftover::default() }
    }
}

/// The next batch of a channel. At the channel's end there is none, and the channel is dropped.
fn poll_batch<B>(channel: &mut Option<mpsc::Receiver<B>>, context: &mut Context<'_>) -> Poll<Option<B>> {
    let Some(receiver) = channel else { return Poll::Pending };
    let batch = ready!(receiver.poll_recv(context));
    if batch.is_none() {
        *channel = None;
    }
    Poll::Ready(batch)
}
