//! The task that owns the [`TransactionStateMachine`] state machine: feeds it requests and results, and
//! performs its actions.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::future::BoxFuture;
use loggos_boxed::boxed;
use loggos_limits::LineBudget;
use loggos_protocol::ids::TransactionalId;
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::registry::transaction::Outcome;
use loggos_registry::{RegistryError, TransactionWrite, clock};
use tokio::sync::{mpsc, oneshot};
use tokio::task::{JoinError, JoinSet};

use super::delivery::LocalMarkers;
use super::machine::{
    TransactionAction, TransactionEvent, TransactionNotice, TransactionReply, TransactionStateMachine,
    TransactionTicket, TransactionTime, WriteResult,
};
use super::routing;
use super::service::{QUEUE, TransactionCommand, TransactionCoordinator, unavailable};

loggos_metrics::declare! {
    TRANSACTIONS_COMMITTED_TOTAL: Counter(Count) = "loggos_transactions_committed_total",
        "Transactions committed";
    TRANSACTIONS_ABORTED_TOTAL: Counter(Count) = "loggos_transactions_aborted_total",
        "Transactions aborted by their producer or its successor";
    TRANSACTIONS_TIMED_OUT_TOTAL: Counter(Count) = "loggos_transactions_timed_out_total",
        "Transactions aborted at their timeout";
    TRANSACTIONAL_IDS: Gauge(Count) = "loggos_transactional_ids",
        "Transactional ids that this broker coordinates";
    TRANSACTIONS_UNFINISHED: Gauge(Count) = "loggos_transactions_unfinished",
        "Transactions at this coordinator that are ongoing or await markers";
    TRANSACTIONS_UNFINISHED_OLDEST_SECONDS: Gauge(Seconds) = "loggos_transactions_unfinished_oldest_seconds",
        "Age of the oldest unfinished transaction at this coordinator";
    TRANSACTION_WRITE_ROUNDS_TOTAL: Counter(Count) = "loggos_transaction_write_rounds_total",
        "Batches of transaction state sent to the registry";
    TRANSACTION_WRITES_TOTAL: Counter(Count) = "loggos_transaction_writes_total",
        "Changes of transaction state sent to the registry";
}

/// How often the gauges are set.
const GAUGES_EVERY: Duration = Duration::from_secs(5);

struct Driver {
    shared: Arc<TransactionCoordinator>,
    local: LocalMarkers,
    machine: TransactionStateMachine,
    replies: HashMap<TransactionTicket, oneshot::Sender<TransactionReply>>,
    next_ticket: u64,
    in_flight: JoinSet<TransactionEvent>,
    lines: LineBudget,
}

impl TransactionCoordinator {
    /// Coordinates transactions until the task is cancelled.
    #[boxed]
    pub async fn run(self: Arc<Self>, queue: mpsc::Receiver<TransactionCommand>, local: LocalMarkers) {
        let driver = Driver {
            shared: Arc::clone(&self),
            local,
            machine: TransactionStateMachine::new(Arc::clone(&self.groups.quarantine)),
            replies: HashMap::new(),
            next_ticket: 0,
            in_flight: JoinSet::new(),
            lines: LineBudget::default(),
        };
        tokio::join!(driver.run(queue), self.keep_inventory());
    }
}

fn now() -> TransactionTime {
    TransactionTime { instant: Instant::now(), wall: clock::now() }
}

impl Driver {
    async fn run(mut self, mut queue: mpsc::Receiver<TransactionCommand>) {
        let mut gauges_at = Instant::now();
        let mut actions = Vec::new();
        loop {
            let wake_at = self.machine.next_deadline().map_or(gauges_at, |at| at.min(gauges_at));
            tokio::select! {
                Some(command) = queue.recv() => {
                    self.on_command(command);
                    // Yield before processing the command. The other partitions of the same Produce request
                    // are about to ask to join the transaction too, and can then share one registry write.
                    tokio::task::yield_now().await;
                }
                Some(result) = self.in_flight.join_next() => self.on_result(result),
                () = tokio::time::sleep_until(wake_at.into()) => {}
            }

            for command in std::iter::from_fn(|| queue.try_recv().ok()).take(QUEUE) {
                self.on_command(command);
            }
            while let Some(result) = self.in_flight.try_join_next() {
                self.on_result(result);
            }

            let now = now();
            let view = self.shared.metadata.view();
            self.machine.poll(now, &|participant| routing::destination(&view, participant), &mut actions);
            for action in actions.drain(..) {
                self.perform(action);
            }

            if gauges_at <= now.instant {
                gauges_at = now.instant + GAUGES_EVERY;
                self.set_gauges(now);
            }
        }
    }

    fn on_command(&mut self, command: TransactionCommand) {
        let event = match command {
            TransactionCommand::Request(request, reply) => {
                self.next_ticket += 1;
                self.replies.insert(TransactionTicket(self.next_ticket), reply);
                TransactionEvent::Request(TransactionTicket(self.next_ticket), request)
            }
            TransactionCommand::Adopt(id) => TransactionEvent::Found(id),
        };
        self.machine.handle(now(), event);
    }

    fn on_result(&mut self, result: Result<TransactionEvent, JoinError>) {
        match result.map_err(JoinError::try_into_panic) {
            Ok(event) => self.machine.handle(now(), event),
            Err(Ok(panic)) => std::panic::resume_unwind(panic),
            // The spawned task was cancelled, which happens only when the runtime shuts down.
            Err(Err(_)) => {}
        }
    }

    fn perform(&mut self, action: TransactionAction) {
        let shared = Arc::clone(&self.shared);
        let work: BoxFuture<'static, TransactionEvent> = match action {
            TransactionAction::Reply(ticket, reply) => {
                if let Some(caller) = self.replies.remove(&ticket) {
                    // Ignore a failed send: the request's handler may have timed out and dropped its
                    // receiver.
                    let _ = caller.send(reply);
                }
                return;
            }
            TransactionAction::Report(id, report) => {
                self.report(&id, report);
                return;
            }
            TransactionAction::Read(ids) => read(shared, ids).boxed(),
            TransactionAction::Write(writes) => write(shared, writes).boxed(),
            TransactionAction::AllocateProducerId(id) => {
                async move { TransactionEvent::Allocated(id, shared.admin.next_producer_id().await.ok()) }
                    .boxed()
            }
            TransactionAction::SendMarkers(to, deliveries) => {
                let local = Arc::clone(&self.local);
                async move { TransactionEvent::Delivered(to, shared.deliver(to, &deliveries, &local).await) }
                    .boxed()
            }
        };
        self.in_flight.spawn(work);
    }

    fn report(&mut self, id: &TransactionalId, report: TransactionNotice) {
        match &report {
            TransactionNotice::Created => {
                self.shared.ids.fetch_add(1, Ordering::Relaxed);
            }
            TransactionNotice::Decided(Outcome::Commit) => TRANSACTIONS_COMMITTED_TOTAL.increment(1),
            TransactionNotice::Decided(Outcome::Abort) => TRANSACTIONS_ABORTED_TOTAL.increment(1),
            TransactionNotice::TimedOut(_) => TRANSACTIONS_TIMED_OUT_TOTAL.increment(1),
            TransactionNotice::Stuck(_) => {}
        }

        let transactional_id = id.as_str();
        match report {
            TransactionNotice::TimedOut(timeout_ms) if self.lines.take(Instant::now()) => tracing::warn!(
                transactional_id,
                timeout_ms,
                "aborted a transaction that timed out; if its producer is alive, raise its transaction.timeout.ms"
            ),
            TransactionNotice::Stuck(participant) if self.lines.take(Instant::now()) => {
                let (topic, partition) = participant.to_wire();
                tracing::warn!(
                    transactional_id,
                    topic,
                    partition,
                    "a transaction's marker can't be written, so its producer waits; retrying, check the partition's leader and ISR"
                );
            }
            _ => {}
        }
    }

    fn set_gauges(&self, now: TransactionTime) {
        let unfinished = || self.machine.records().filter(|record| record.state.is_unfinished());
        let oldest =
            unfinished().map(|record| now.wall.raw().saturating_sub(record.started.raw())).fold(0, i64::max);
        TRANSACTIONAL_IDS.set(self.shared.ids.load(Ordering::Relaxed) as f64);
        TRANSACTIONS_UNFINISHED.set(unfinished().count() as f64);
        TRANSACTIONS_UNFINISHED_OLDEST_SECONDS.set(oldest as f64 / 1000.0);
    }
}

async fn read(shared: Arc<TransactionCoordinator>, ids: Vec<TransactionalId>) -> TransactionEvent {
    let found = match shared.registry.transactions(&ids).await.map_err(|error| unavailable(&error)) {
        Ok(found) => found,
        Err(code) => return TransactionEvent::Read(ids.into_iter().map(|id| (id, Err(code))).collect()),
    };

    let results = ids.into_iter().zip(found).map(|(id, read)| {
        let read = read.map_err(|error| {
            let node = loggos_protocol::registry::path::transaction(&id);
            tracing::error!(node, %error, "a transactional id's record is corrupt; delete its node to reset the id");
            ErrorCode::UNKNOWN_SERVER_ERROR
        });
        (id, read)
    });
    TransactionEvent::Read(results.collect())
}

async fn write(shared: Arc<TransactionCoordinator>, writes: Vec<TransactionWrite>) -> TransactionEvent {
    TRANSACTION_WRITE_ROUNDS_TOTAL.increment(1);
    TRANSACTION_WRITES_TOTAL.increment(writes.len() as u64);

    // Reporting an error as `Unknown` (the write may or may not have happened) is always safe, because the
    // state machine then reads the transactional ids' znodes again.
    let result = match shared.registry.write_transactions(&writes).await.as_ref().map_err(RegistryError::root)
    {
        Ok(()) => WriteResult::Durable,
        Err(RegistryError::Conflict | RegistryError::Exists) => WriteResult::Conflict,
        Err(error) => {
            unavailable(error);
            WriteResult::Unknown
        }
    };

    shared.needs_scan.store(true, Ordering::Relaxed);
    TransactionEvent::Written(writes.into_iter().map(|write| write.id).collect(), result)
}
