//! A consumer group's coordinator around the production offset records and guards. Each job has one input partition.

use std::collections::BTreeMap;

use loggos_broker::group::CommitGuards;
use loggos_broker::transaction::machine::{Operation, Protocol, verify};
use loggos_protocol::ids::{LeaderEpoch, Offset, ProducerId, TopicId, TransactionalId};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::registry::group::{OffsetRecord, PendingOffset, TransactionKey};
use loggos_protocol::registry::transaction::{Marker, Outcome, Participant, TransactionRecord};

use crate::history::Invariant;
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
            self.guards.cancel(key.producer);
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

pub async fn commit(sim: Sim, sender: Sender, offset: i64) -> Result<(), ErrorCode> {
    let Sender { id, producer, protocol } = sender.clone();
    if protocol == Protocol::V2 {
        broker::ask(&sim, &id, Operation::Add(producer, vec![participant()]), None).await?;
    }
    let guard = sim.group.borrow_mut().guards.take(producer.id);
    let record = read(&sim, &id).await.ok_or(ErrorCode::INVALID_PRODUCER_ID_MAPPING)?;
    verify(&record, producer, &participant())?;
    let mut group = sim.group.borrow_mut();
    // No job rewinds, so a request that would has been abandoned.
    let goes_back = group.offsets.get(&id).is_some_and(|latest| latest.last_accepted().raw() > offset);
    if !group.guards.is_valid(&guard) || (protocol == Protocol::V1 && goes_back) {
        return Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS);
    }
    sim.check_write(&sender, &participant(), group.last_markers.get(&producer.id).copied());
    let key = TransactionKey { producer: producer.id, number: record.number };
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
