//! A consumer group's coordinator around the production offset records and guards. Each job has one input
//! partition.

use std::collections::BTreeMap;

use loggos_broker::group::{ClientConnection, CommitGuards};
use loggos_broker::transaction::machine::{TransactionOperation, TransactionVersion, verify};
use loggos_protocol::ids::{LeaderEpoch, Offset, ProducerId, TopicId, TransactionalId};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::registry::group::{OffsetRecord, PendingOffset, TransactionKey};
use loggos_protocol::registry::transaction::{Marker, Outcome, Participant, TransactionRecord};

use crate::connection::{Connection, ROUND_TRIP};
use crate::history::{Attempt, Invariant};
use crate::job::Sender;
use crate::world::Sim;
use crate::{Bug, broker};

#[derive(Default)]
pub struct Group {
    /// Lost when the group moves to another broker.
    pub guards: CommitGuards,
    offsets: BTreeMap<TransactionalId, OffsetRecord>,
    last_markers: BTreeMap<ProducerId, i32>,
}

pub fn participant() -> Participant {
    Participant::Group("copy".into())
}

impl Group {
    /// Where a job continues.
    pub fn stable_offset(&self, id: &TransactionalId) -> Result<i64, ErrorCode> {
        match self.offsets.get(id) {
            Some(record) if !record.pending().is_empty() => Err(ErrorCode::UNSTABLE_OFFSET_COMMIT),
            found => Ok(found.map_or(0, |record| record.offset.raw())),
        }
    }

    fn end_transaction(&mut self, sim: &Sim, key: TransactionKey, outcome: Outcome) {
        if !sim.has(Bug::GroupGuardNotCancelled) {
            self.guards.cancel(key.producer, outcome);
        }
        let last = self.last_markers.entry(key.producer).or_default();
        *last = key.number.max(*last);
        for (id, record) in std::mem::take(&mut self.offsets) {
            let (before, ended) = (record.offset.raw(), record.end_transaction(key, outcome));
            sim.check(
                ended.as_ref().map_or(-1, |record| record.offset.raw()) >= before,
                Invariant::OffsetsNeverGoBack,
                &key,
            );
            self.offsets.extend(ended.map(|record| (id, record)));
        }
    }
}

async fn read(sim: &Sim, id: &TransactionalId) -> Option<TransactionRecord> {
    sim.latency().await;
    let record = sim.registry.borrow().get(id).map(|stored| stored.record.clone());
    sim.latency().await;
    record
}

pub async fn commit(
    sim: Sim,
    sender: Sender,
    attempt: usize,
    connection: Connection,
) -> Result<(), ErrorCode> {
    let Attempt { next_offset: offset, transaction, .. } = sim.history.borrow().attempts[attempt];
    let presence = connection.arrive(&sim, ROUND_TRIP);
    let Sender { id, producer, protocol } = sender.clone();
    if protocol == TransactionVersion::V2 {
        broker::request(&sim, &id, TransactionOperation::Add(producer, vec![participant()]), None).await?;
    }
    let guard = sim.group.borrow_mut().guards.take(producer.id);
    let record = read(&sim, &id).await.ok_or(ErrorCode::INVALID_PRODUCER_ID_MAPPING)?;
    verify(&record, producer, &participant())?;
    let goes_back =
        sim.group.borrow().offsets.get(&id).is_some_and(|latest| latest.last_accepted().raw() > offset);
    let may_be_late =
        sim.group.borrow().guards.may_be_late(producer.id, &presence, protocol == TransactionVersion::V2);
    if goes_back || (may_be_late && !sim.has(Bug::OnlyLowerOffsetsHeld)) {
        sim.sleep(ClientConnection::HOLD.as_millis() as u64).await;
        if !presence.is_open() {
            sim.saw("late offset");
            return Err(ErrorCode::REQUEST_TIMED_OUT);
        }
    }
    let mut group = sim.group.borrow_mut();
    if !group.guards.is_valid(&guard) {
        return Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS);
    }
    group.guards.accepted(producer.id, presence);
    sim.check_write(&sender, &participant(), group.last_markers.get(&producer.id).copied());
    let key = TransactionKey { producer: producer.id, number: record.number };
    sim.check(transaction == Some(key), Invariant::NoOffsetOfAnotherTransaction, &(&sender, key));
    let offset = OffsetRecord::new(
        TopicId::NONE,
        (Offset::new(offset), LeaderEpoch::NONE),
        String::new(),
        sim.now().wall,
    );
    let changed = OffsetRecord::with_pending(
        group.offsets.remove(&id),
        PendingOffset { transactional_id: id.clone(), key, offset },
    );
    group.offsets.insert(id, changed);
    Ok(())
}

pub fn write_marker(sim: &Sim, marker: Marker) {
    let key = TransactionKey { producer: marker.producer.id, number: marker.number };
    sim.group.borrow_mut().end_transaction(sim, key, marker.outcome);
}

/// OffsetFetch with `require_stable`.
pub async fn fetch(sim: Sim, id: TransactionalId) -> Result<i64, ErrorCode> {
    let acknowledged = sim.history.borrow().acknowledged_offset(&id);
    let pending = sim.group.borrow().offsets.get(&id).map(|record| record.pending().to_vec());
    for PendingOffset { key, .. } in pending.unwrap_or_default() {
        let early = sim.has(Bug::OffsetsCommittedBeforeDecision).then_some(Outcome::Commit);
        if let Some(outcome) = key.resolve(read(&sim, &id).await.as_ref()).or(early) {
            sim.group.borrow_mut().end_transaction(&sim, key, outcome);
        }
    }
    let offset = sim.group.borrow().stable_offset(&id).inspect_err(|_| sim.saw("unstable"))?;
    sim.check(offset >= acknowledged, Invariant::OffsetsNeverGoBack, &id);
    Ok(offset)
}
