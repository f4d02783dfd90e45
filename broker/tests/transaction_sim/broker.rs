//! The shell around a production coordinator. Any broker serves any id, which is worse than any stale view.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures::channel::oneshot;
use futures::future::join_all;
use loggos_broker::transaction::machine::*;
use loggos_protocol::ids::{BrokerId, ProducerId, TransactionalId};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::registry::transaction::{Participant, Producer};
use loggos_registry::{StoredTransaction, TransactionWrite};

use crate::connection::{Connection, ROUND_TRIP};
use crate::history::Invariant;
use crate::world::{BROKERS, Sim};
use crate::{Bug, group, partition};

#[derive(Default)]
pub struct Broker {
    machine: TransactionStateMachine,
    replies: BTreeMap<TransactionTicket, oneshot::Sender<TransactionReply>>,
    restarts: u64,
    timer: Option<Instant>,
    /// What it wrote last, until a write fails.
    written: BTreeMap<TransactionalId, StoredTransaction>,
    pub paused_until: u64,
}

/// A broker between two crashes.
#[derive(Clone, Copy)]
struct Process {
    broker: usize,
    restarts: u64,
}

fn process(sim: &Sim, broker: usize) -> Process {
    Process { broker, restarts: sim.brokers[broker].borrow().restarts }
}

/// Sends an operation to the coordinator, or to a broker that wrongly acts as one.
pub async fn request(
    sim: &Sim,
    id: &TransactionalId,
    operation: TransactionOperation,
    connection: Option<Connection>,
) -> Result<Producer, ErrorCode> {
    let broker = if sim.is_faulty() { sim.index(BROKERS) } else { sim.coordinator.get() };
    let connection = connection.filter(|_| !sim.has(Bug::LateEndTxnAccepted));
    let mut request = TransactionRequest {
        id: id.clone(),
        operation,
        connection: None,
        max_wait: Duration::from_millis(100),
    };
    if let TransactionOperation::Init(init) = &mut request.operation
        && sim.has(Bug::OneBumpAtInit)
    {
        init.expected = init.expected.or(sim.registry.borrow().get(id).map(|stored| stored.record.producer));
    }
    sim.call(|sim| async move {
        let is_close_missed = sim.has(Bug::CloseOfConnectionIgnored)
            && matches!(request.operation, TransactionOperation::End(..));
        request.connection = connection
            .map(|connection| connection.arrive(&sim, if is_close_missed { 5000 } else { ROUND_TRIP }));
        let (ticket, (reply, response)) = (TransactionTicket(sim.serial()), oneshot::channel());
        sim.brokers[broker].borrow_mut().replies.insert(ticket, reply);
        step(&sim, process(&sim, broker), Some(TransactionEvent::Request(ticket, request))).await;
        Ok(response.await.map_err(|_| ErrorCode::REQUEST_TIMED_OUT)??.producer)
    })
    .await
}

/// The broker loses its memory. Another one scans the registry once the lost session's writes can no longer
/// arrive.
pub fn crash(sim: &Sim, broker: usize) {
    sim.brokers[broker].replace_with(|old| Broker { restarts: old.restarts + 1, ..Broker::default() });
    sim.spawn(|sim| async move {
        sim.sleep(500).await;
        let nodes = sim.registry.borrow().clone();
        for (id, stored) in nodes {
            if stored.record.state.is_unfinished() && !sim.has(Bug::NoScanAfterTakeover) {
                step(&sim, process(&sim, sim.coordinator.get()), Some(TransactionEvent::Found(id))).await;
            }
        }
    });
}

async fn step(sim: &Sim, process: Process, event: Option<TransactionEvent>) {
    let pause = sim.brokers[process.broker].borrow().paused_until.saturating_sub(sim.millis());
    if pause > 0 {
        sim.sleep(pause).await;
    }
    step_now(sim, process, event);
}

fn step_now(sim: &Sim, process: Process, event: Option<TransactionEvent>) {
    let (mut broker, now, mut actions) = (sim.brokers[process.broker].borrow_mut(), sim.now(), Vec::new());
    if broker.restarts != process.restarts {
        return;
    }
    if let Some(event) = event {
        broker.machine.handle(now, event);
    }
    let route = |_: &Participant| {
        (!sim.is_faulty()).then(|| MarkerDestination::Leader(BrokerId::new(sim.index(2) as i32)))
    };
    broker.machine.poll(now, &route, &mut actions);
    broker.timer.take_if(|at| *at <= now.instant);
    if let Some(at) = broker.machine.next_deadline().filter(|at| broker.timer.is_none_or(|set| *at < set)) {
        assert!(at > now.instant, "a deadline that has passed would make the driver spin");
        broker.timer = Some(at);
        sim.spawn(|sim| async move {
            sim.sleep((at - now.instant).as_millis() as u64).await;
            step(&sim, process, None).await;
        });
    }
    for action in actions {
        match action {
            TransactionAction::Reply(ticket, reply) => {
                drop(broker.replies.remove(&ticket).expect("one reply per request").send(reply))
            }
            TransactionAction::Report(_, TransactionNotice::TimedOut(_)) => sim.saw("timeout"),
            action => sim.spawn(|sim| perform(sim, process, action)),
        }
    }
}

async fn perform(sim: Sim, process: Process, action: TransactionAction) {
    sim.latency().await;
    let event = match action {
        TransactionAction::Read(ids) => {
            TransactionEvent::Read(ids.into_iter().map(|id| (id.clone(), read(&sim, process, &id))).collect())
        }
        TransactionAction::Write(writes) => TransactionEvent::Written(
            writes.iter().map(|one| one.id.clone()).collect(),
            write(&sim, process, writes),
        ),
        TransactionAction::AllocateProducerId(id) => {
            TransactionEvent::Allocated(id, (!sim.is_faulty()).then(|| ProducerId::new(sim.serial() as i64)))
        }
        TransactionAction::SendMarkers(to, markers) => {
            TransactionEvent::Delivered(to, join_all(markers.into_iter().map(|one| deliver(&sim, one))).await)
        }
        TransactionAction::Reply(..) | TransactionAction::Report(..) => return,
    };
    sim.latency().await;
    step(&sim, process, Some(event)).await;
}

fn read(sim: &Sim, process: Process, id: &TransactionalId) -> ReadResult {
    if sim.is_faulty() {
        return Err(ErrorCode::COORDINATOR_NOT_AVAILABLE);
    }
    let cached = sim.brokers[process.broker]
        .borrow()
        .written
        .get(id)
        .filter(|_| sim.has(Bug::RespondFromCache))
        .cloned();
    Ok(cached.or_else(|| sim.registry.borrow().get(id).cloned()))
}

fn write(sim: &Sim, process: Process, writes: Vec<TransactionWrite>) -> WriteResult {
    let (mut registry, mut broker) = (sim.registry.borrow_mut(), sim.brokers[process.broker].borrow_mut());
    broker.written.retain(|id, _| writes.iter().all(|write| write.id != *id));
    if sim.is_faulty() {
        return if sim.has(Bug::RespondBeforeDurable) { WriteResult::Durable } else { WriteResult::Unknown };
    }
    let is_stale =
        |write: &TransactionWrite| registry.get(&write.id).map(|stored| stored.version) != write.expected;
    if writes.iter().any(is_stale) && !sim.has(Bug::WriteWithoutVersion) {
        sim.saw("conflict");
        return WriteResult::Conflict;
    }
    for TransactionWrite { id, record, expected } in writes {
        sim.history.borrow_mut().written(registry.get(&id).map(|stored| &stored.record), &record);
        let stored = StoredTransaction { record, version: expected.map_or(0, |version| version + 1) };
        broker.written.insert(id.clone(), stored.clone());
        registry.insert(id, stored);
    }
    if sim.is_faulty() {
        sim.saw("lost write response");
        return WriteResult::Unknown;
    }
    WriteResult::Durable
}

async fn deliver(sim: &Sim, MarkerDelivery { marker, participant, .. }: MarkerDelivery) -> bool {
    let is_decided = sim.history.borrow().is_decided(marker);
    sim.check(is_decided, Invariant::MarkerHasDurableDecision, &marker);
    let delivered = sim.call(|sim| async move {
        match participant {
            Participant::Partition(_, index) => {
                partition::write_marker(&sim, index.raw() as usize, marker).await
            }
            Participant::Group(_) => {
                group::write_marker(&sim, marker);
                Ok(())
            }
        }
    });
    delivered.await.is_ok() || sim.has(Bug::NextTransactionBeforeAllMarkers)
}
