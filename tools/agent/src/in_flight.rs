//! A topic's records in flight, in order, and their outcomes. An acknowledgement counts when all earlier
//! records have theirs, and failed records are retried before anything else.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use loggos_client::{ClientError, Delivery, RecordMeta};
use loggos_protocol::ids::TopicName;
use loggos_protocol::kafka::ErrorCode;
use tokio::time::Instant;

use crate::item::{ITEM_OVERHEAD, Item, Origin};
use crate::status::{Status, add};
use crate::timestamps::{Choice, Fallbacks};

#[derive(Debug)]
struct Sent {
    /// Absent where there's nothing to wait for.
    delivery: Option<Delivery>,
    item: Item,
    bytes: usize,
    timestamp: Choice,
}

/// All records that were sent and are not acknowledged yet.
#[derive(Debug)]
pub struct InFlight {
    status: Arc<Status>,
    sent: VecDeque<Sent>,
    bytes: usize,
    /// To be retried once everything in flight has completed.
    failed: VecDeque<Item>,
    /// Earlier retries that could not be sent yet.
    unsent: VecDeque<Item>,
    /// Positions acknowledged after a failed record, which count once that is delivered too.
    held: Vec<Origin>,
    delivered: Vec<Origin>,
    last_progress: Instant,
    last_error: Option<ClientError>,
    fallbacks: Fallbacks,
    started: Instant,
}

impl InFlight {
    pub fn new(status: Arc<Status>) -> Self {
        Self {
            status,
            sent: VecDeque::new(),
            bytes: 0,
            failed: VecDeque::new(),
            unsent: VecDeque::new(),
            held: Vec::new(),
            delivered: Vec::new(),
            last_progress: Instant::now(),
            last_error: None,
            fallbacks: Fallbacks::default(),
            started: Instant::now(),
        }
    }

    /// Whether everything is delivered.
    pub fn is_empty(&self) -> bool {
        self.sent.is_empty() && !self.has_failed()
    }

    /// How many entries wait for their outcome.
    pub fn waiting_count(&self) -> usize {
        self.sent.len()
    }

    pub fn is_waiting(&self) -> bool {
        !self.sent.is_empty()
    }

    /// Whether records must be retried before anything else is sent.
    fn has_failed(&self) -> bool {
        !self.failed.is_empty() || !self.unsent.is_empty()
    }

    /// Whether retried records, or any sent with them, are still in flight. New records wait meanwhile, or
    /// the positions in `held` would never count under a steady load.
    pub const fn is_recovering(&self) -> bool {
        self.last_error.is_some()
    }

    /// Whether `bytes` more fit into the window; a single record always does.
    pub fn has_capacity(&self, bytes: usize, window: usize) -> bool {
        self.sent.is_empty() || self.bytes + bytes <= window
    }

    /// The time since the brokers last acknowledged a record.
    pub fn stalled_for(&self) -> Duration {
        self.last_progress.elapsed()
    }

    /// Restarts the stall timer after a wait that the brokers did not cause.
    pub fn reset_stall(&mut self) {
        self.last_progress = Instant::now();
    }

    /// Why records had to be retried, until all of them are delivered.
    pub const fn last_error(&self) -> Option<&ClientError> {
        self.last_error.as_ref()
    }

    /// Which timestamp the topic's next record is sent with.
    pub fn timestamp_choice(&self, topic: &TopicName) -> Choice {
        self.fallbacks.choice(topic)
    }

    pub fn drop_record(&mut self, topic: &TopicName, error: &ClientError) {
        self.reset_stall();
        add(&self.status.records_refused, 1);
        let reason = format!("some were rejected permanently and dropped (see records_refused): {error}");
        self.status.faults.report_loss(&format!("records for {topic}"), reason);
    }

    /// Adds a record that was handed to the producer.
    pub fn push(&mut self, item: Item, bytes: usize, timestamp: Choice, delivery: Delivery) {
        self.bytes += bytes;
        self.sent.push_back(Sent { delivery: Some(delivery), item, bytes, timestamp });
    }

    /// Adds a position without a record. It counts when everything before it is delivered.
    pub fn pass(&mut self, origin: Origin) {
        let item = Item::position(origin);
        self.bytes += ITEM_OVERHEAD;
        self.sent.push_back(Sent { delivery: None, item, bytes: ITEM_OVERHEAD, timestamp: Choice::Original });
    }

    /// The undelivered records and positions that aren't spooled, in order, for the caller to spool.
    pub fn unspooled(&mut self) -> impl Iterator<Item = &mut Item> {
        let sent = self.sent.iter_mut().map(|sent| &mut sent.item);
        self.failed.iter_mut().chain(sent).chain(&mut self.unsent).filter(|item| !item.in_spool)
    }

    /// Takes the inputs' positions that wait for failed records. The caller must have spooled those records.
    pub fn take_held(&mut self) -> Vec<Item> {
        let of_inputs = self.held.extract_if(.., |origin| !matches!(origin, Origin::Spool(_)));
        of_inputs.map(Item::position).collect()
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

    /// Takes back the retries that could not be sent.
    pub fn put_back(&mut self, unsent: VecDeque<Item>) {
        if !unsent.is_empty() {
            self.unsent = unsent;
        }
    }

    /// Handles the oldest outcome when it arrives. Stays pending if none is expected.
    pub fn poll_outcome(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let Some(oldest) = self.sent.front_mut() else { return Poll::Pending };
        let outcome = match &mut oldest.delivery {
            Some(delivery) => Some(ready!(Pin::new(delivery).poll(context))),
            None => None,
        };
        self.complete_oldest(outcome);
        Poll::Ready(())
    }

    /// Handles the available outcomes. Returns the positions that are delivered with everything before them.
    pub fn take_delivered(&mut self) -> Vec<Origin> {
        while let Some(front) = self.sent.front_mut() {
            match &mut front.delivery {
                None => self.complete_oldest(None),
                Some(delivery) => match delivery.try_outcome() {
                    None => break,
                    outcome => self.complete_oldest(outcome),
                },
            }
        }

        if self.is_empty() {
            self.delivered.append(&mut self.held);
            self.last_error = None;
        }
        if !self.has_failed() {
            self.fallbacks.expire(self.started.elapsed());
        }
        std::mem::take(&mut self.delivered)
    }

    /// Removes the oldest entry and handles its outcome, if it has one.
    ///
    /// Entries complete in the order in which they were sent, and a position after a failed record waits in
    /// `held`. So a position counts only when each record before it is acknowledged or rejected for good.
    fn complete_oldest(&mut self, outcome: Option<Result<RecordMeta, ClientError>>) {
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
                self.drop_record(topic, &error);
            }
        }

        let positions =
            if self.has_failed() || !self.held.is_empty() { &mut self.held } else { &mut self.delivered };
        if !matches!(sent.item.origin, Origin::None) {
            positions.push(sent.item.origin);
        }
    }

    fn may_retry(&mut self, topic: &TopicName, tried: Choice, error: &ClientError) -> bool {
        if error.code() != Some(ErrorCode::INVALID_TIMESTAMP) {
            if self.last_error.is_none() && !is_invalid_record(error) {
                tracing::warn!(%error, %topic, "records were not acknowledged and are sent again");
            }
            return !is_invalid_record(error);
        }

        if !self.fallbacks.has_rejected(topic) {
            tracing::warn!(%error, "the brokers reject timestamps, so the agent replaces them; check the clocks");
        }
        self.fallbacks.on_rejection(topic, tried, self.started.elapsed())
    }
}

/// Whether the brokers reject the record itself. Other final errors, such as a missing permission, hit every
/// record of a topic until an operator acts, so those records are kept.
pub fn is_invalid_record(error: &ClientError) -> bool {
    match error {
        ClientError::RecordTooLarge { .. } => true,
        ClientError::Refused { code, .. } => matches!(
            *code,
            ErrorCode::MESSAGE_TOO_LARGE | ErrorCode::RECORD_LIST_TOO_LARGE | ErrorCode::INVALID_RECORD
        ),
        _ => false,
    }
}
