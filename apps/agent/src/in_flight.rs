//! The records in flight, in order, and their outcomes: an acknowledgement counts when all earlier records
//! have theirs, and failed records are retried before anything else. Called by `sender`.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use loggos_client::{ClientError, Delivery, RecordMeta};
use loggos_protocol::ids::TopicName;
use loggos_protocol::kafka::ErrorCode;
use tokio::time::Instant;

use crate::item::{Item, Origin};
use crate::status::{Status, add, set};
use crate::timestamps::{Choice, Fallbacks};

#[derive(Debug)]
struct Sent {
    /// Absent where there's nothing to wait for.
    delivery: Option<Delivery>,
    item: Item,
    bytes: usize,
    timestamp: Choice,
}

/// Everything that was sent and hasn't arrived.
#[derive(Debug)]
pub struct InFlight {
    status: Arc<Status>,
    sent: VecDeque<Sent>,
    bytes: usize,
    /// To be sent again, once all that is on its way is settled.
    failed: VecDeque<Item>,
    /// Earlier retries that could not be sent yet.
    unsent: VecDeque<Item>,
    /// Positions acknowledged behind a failed record: they count once it has arrived too.
    held: Vec<Origin>,
    arrived: Vec<Origin>,
    last_progress: Instant,
    /// Why the records in `failed` did.
    last_error: Option<ClientError>,
    fallbacks: Fallbacks,
    started: Instant,
}

impl InFlight {
    /// Nothing yet.
    pub fn new(status: Arc<Status>) -> Self {
        Self {
            status,
            sent: VecDeque::new(),
            bytes: 0,
            failed: VecDeque::new(),
            unsent: VecDeque::new(),
            held: Vec::new(),
            arrived: Vec::new(),
            last_progress: Instant::now(),
            last_error: None,
            fallbacks: Fallbacks::default(),
            started: Instant::now(),
        }
    }

    /// Whether everything has arrived.
    pub fn is_empty(&self) -> bool {
        self.sent.is_empty() && !self.has_failed()
    }

    /// Whether an outcome is to come.
    pub fn is_waiting(&self) -> bool {
        !self.sent.is_empty()
    }

    /// Whether something has to be sent again before anything else.
    pub fn has_failed(&self) -> bool {
        !self.failed.is_empty() || !self.unsent.is_empty()
    }

    /// Whether what was sent again, or anything sent with it, is still on its way. New records wait meanwhile, or the
    /// positions in `held` would never count under a steady load.
    pub const fn is_recovering(&self) -> bool {
        self.last_error.is_some()
    }

    /// Whether so many bytes more don't go beyond the window; one record always has room.
    pub fn has_room(&self, bytes: usize, window: usize) -> bool {
        self.sent.is_empty() || self.bytes + bytes <= window
    }

    /// For how long the brokers have taken nothing of what they were sent.
    pub fn silence(&self) -> Duration {
        self.last_progress.elapsed()
    }

    /// Restarts the silence timer: the wait wasn't the brokers' fault.
    pub fn reset_silence(&mut self) {
        self.last_progress = Instant::now();
    }

    /// Why records had to be sent again, until all of them have arrived.
    pub const fn last_error(&self) -> Option<&ClientError> {
        self.last_error.as_ref()
    }

    /// Which timestamp the topic's next record is sent with.
    pub fn timestamp_choice(&self, topic: &TopicName) -> Choice {
        self.fallbacks.choice(topic)
    }

    /// Counts and reports a record that is left out.
    pub fn give_up(&mut self, topic: &TopicName, error: &ClientError) {
        self.reset_silence();
        add(&self.status.records_refused, 1);
        let reason = format!("some were refused for good and left out (see records_refused): {error}");
        self.status.faults.report(&format!("records for {topic}"), reason);
    }

    /// Takes a record that the producer has.
    pub fn push(&mut self, item: Item, bytes: usize, timestamp: Choice, delivery: Delivery) {
        self.bytes += bytes;
        self.sent.push_back(Sent { delivery: Some(delivery), item, bytes, timestamp });
    }

    /// Takes what isn't sent: it arrives when everything before it has.
    pub fn pass(&mut self, origin: Origin) {
        let item = Item { record: None, origin, in_spool: true };
        self.sent.push_back(Sent { delivery: None, item, bytes: 0, timestamp: Choice::Original });
    }

    /// The records in flight that aren't spooled, in order, for the caller to spool.
    pub fn unspooled(&mut self) -> impl Iterator<Item = &mut Item> {
        self.sent.iter_mut().map(|sent| &mut sent.item).filter(|item| !item.in_spool)
    }

    /// The records to retry, in order; none while others are in flight.
    pub fn take_failed(&mut self) -> VecDeque<Item> {
        if !self.sent.is_empty() {
            return VecDeque::new();
        }
        let mut all = std::mem::take(&mut self.failed);
        all.append(&mut self.unsent);
        all
    }

    /// Takes back what of that couldn't be sent.
    pub fn put_back(&mut self, unsent: VecDeque<Item>) {
        if !unsent.is_empty() {
            self.unsent = unsent;
        }
    }

    /// Waits for the oldest outcome; for ever if there is none to come.
    pub async fn next(&mut self) {
        match self.sent.front_mut().map(|sent| sent.delivery.as_mut()) {
            None => std::future::pending().await,
            Some(None) => self.settled(None),
            Some(Some(delivery)) => {
                let outcome = delivery.await;
                self.settled(Some(outcome));
            }
        }
    }

    /// Takes the outcomes that are there; what has arrived with everything before it.
    pub fn settle(&mut self) -> Vec<Origin> {
        while let Some(front) = self.sent.front_mut() {
            match &mut front.delivery {
                None => self.settled(None),
                Some(delivery) => match delivery.try_outcome() {
                    None => break,
                    outcome => self.settled(outcome),
                },
            }
        }
        if self.is_empty() {
            self.arrived.append(&mut self.held);
            self.last_error = None;
        }
        if !self.has_failed() {
            self.fallbacks.expire(self.started.elapsed());
        }
        set(&self.status.in_flight_records, self.sent.len() as u64);
        std::mem::take(&mut self.arrived)
    }

    /// The oldest one's outcome, if it has one.
    fn settled(&mut self, outcome: Option<Result<RecordMeta, ClientError>>) {
        let sent = self.sent.pop_front().expect("it was in front");
        self.bytes -= sent.bytes;
        match outcome.zip(sent.item.record.as_ref()) {
            None => {}
            Some((Ok(_), _)) => {
                self.last_progress = Instant::now();
                add(&self.status.records_acknowledged, 1);
            }
            Some((Err(error), (topic, _))) => {
                if self.may_retry(topic, sent.timestamp, &error) {
                    add(&self.status.records_sent_again, 1);
                    self.last_error = Some(error);
                    self.failed.push_back(sent.item);
                    return;
                }
                self.give_up(topic, &error);
            }
        }
        let counts =
            if self.has_failed() || !self.held.is_empty() { &mut self.held } else { &mut self.arrived };
        if !matches!(sent.item.origin, Origin::None) {
            counts.push(sent.item.origin);
        }
    }

    fn may_retry(&mut self, topic: &TopicName, tried: Choice, error: &ClientError) -> bool {
        if error.code() != Some(ErrorCode::INVALID_TIMESTAMP) {
            if self.last_error.is_none() && !is_hopeless(error) {
                tracing::warn!(%error, "records were not acknowledged and are sent again");
            }
            return !is_hopeless(error);
        }
        if !self.fallbacks.has_refused(topic) {
            tracing::warn!(%error, "the brokers refuse timestamps, so the agent replaces them; check the clocks");
        }
        self.fallbacks.refused(topic, tried, self.started.elapsed())
    }
}

/// Whether the record itself is what the brokers refuse. Other final errors, such as a missing permission, hit every
/// record of a topic until an operator acts, so those records are kept.
pub fn is_hopeless(error: &ClientError) -> bool {
    match error {
        ClientError::RecordTooLarge { .. } => true,
        ClientError::Refused { code, .. } => matches!(
            *code,
            ErrorCode::MESSAGE_TOO_LARGE | ErrorCode::RECORD_LIST_TOO_LARGE | ErrorCode::INVALID_RECORD
        ),
        _ => false,
    }
}
