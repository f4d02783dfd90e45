//! A replicated partition around the production producer state. A new leader may lack what is above the high
//! watermark.

use std::collections::BTreeSet;

use loggos_broker::log::{MarkerCheck, MarkerSource, ProducerStateManager, SequenceCheck};
use loggos_broker::partition::transaction_verification::VerificationGuard;
use loggos_broker::transaction::machine::{TransactionOperation, TransactionVersion};
use loggos_protocol::batch::{self, Batch, BatchBuilder, BatchOptions, BatchProducer, RecordView};
use loggos_protocol::ids::{LeaderEpoch, Offset, PartitionId, Sequence, Timestamp};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::registry::transaction::{Marker, Outcome, Participant};
use loggos_registry::lease::Moment;

use crate::history::{Invariant, Record};
use crate::job::Sender;
use crate::world::Sim;
use crate::{Bug, broker};

#[derive(Default)]
pub struct Partition {
    /// One record or one marker per offset.
    log: Vec<(Batch, Option<Record>)>,
    producers: ProducerStateManager,
    leader_epoch: LeaderEpoch,
    high_watermark: Offset,
    /// The position of a read_committed consumer.
    consumed: Offset,
}

pub fn participant(index: usize) -> Participant {
    Participant::Partition("out".into(), PartitionId::new(index as i32))
}

impl Partition {
    pub fn is_stable(&self) -> bool {
        self.consumed == self.end()
    }

    fn end(&self) -> Offset {
        Offset::new(self.log.len() as i64)
    }

    fn append(&mut self, mut batch: Batch, record: Option<Record>) {
        batch.header.base_offset = self.end();
        self.producers.appended(&batch, Timestamp::new(0));
        self.log.push((batch, record));
    }

    /// Advances the high watermark, and filters the newly stable slice as a consumer does.
    fn expose(&mut self, sim: &Sim, upto: Offset) {
        self.high_watermark = self.high_watermark.max(upto);
        let stable = self.producers.last_stable_offset(self.high_watermark);
        sim.check(stable >= self.consumed, Invariant::LastStableOffsetNeverGoesBack, &stable);
        let (mut aborted, mut aborting) = (self.producers.aborted(self.consumed..stable), BTreeSet::new());
        for (batch, record) in self.log.iter().take(stable.raw() as usize).skip(self.consumed.raw() as usize)
        {
            let header = &batch.header;
            aborting.extend(
                aborted
                    .extract_if(.., |one| one.first_offset <= header.base_offset)
                    .map(|one| one.producer_id),
            );
            if header.is_control() {
                aborting.remove(&header.producer_id);
            } else if let Some(record) = record.filter(|_| !aborting.contains(&header.producer_id)) {
                sim.history.borrow_mut().consumed(record);
            }
        }
        self.consumed = stable;
    }

    pub fn change_leader(&mut self, sim: &Sim) {
        let kept = sim.pick(self.high_watermark.raw() as u64..self.log.len() as u64 + 1) as usize;
        if !self.log.split_off(kept).is_empty() {
            sim.saw("truncation");
        }
        let end = self.end();
        self.producers.truncate(end);
        self.leader_epoch = self.leader_epoch.next();
        self.expose(sim, end);
        let mut scanned = ProducerStateManager::default();
        self.log.iter().for_each(|(batch, _)| scanned.appended(batch, Timestamp::new(0)));
        let summary = |state: &mut ProducerStateManager| {
            (state.last_stable_offset(end), state.aborted(Offset::ZERO..end))
        };
        sim.check(
            summary(&mut scanned) == summary(&mut self.producers),
            Invariant::StateEqualsFullScan,
            &end,
        );
    }

    /// Appends a batch, or returns the guard under which its transaction must be verified first.
    fn admit(
        &mut self,
        sim: &Sim,
        batch: &Batch,
        record: Record,
        verified: Option<VerificationGuard>,
    ) -> Result<Admitted, ErrorCode> {
        let (header, now) = (&batch.header, Moment::new(sim.millis() as i64));
        let state = self.producers.state(header.producer_id);
        let is_verified = verified.is_some_and(|guard| {
            guard.holds(self.leader_epoch, state, now) || sim.has(Bug::NoPartitionGuard)
        });
        if self.producers.needs_verification(header) && !is_verified {
            return Ok(Admitted::Unverified(VerificationGuard::new(self.leader_epoch, self.end(), now)));
        }
        if self.producers.check(header).map_err(|_| ErrorCode::INVALID_PRODUCER_EPOCH)?
            != SequenceCheck::Append
        {
            return Ok(Admitted::Duplicate);
        }
        let last_marker = state.and_then(|state| state.last_marker).map(|marker| marker.coordinator_epoch);
        self.append(batch.clone(), Some(record));
        Ok(Admitted::Appended { last_marker })
    }
}

enum Admitted {
    Unverified(VerificationGuard),
    Duplicate,
    Appended { last_marker: Option<i32> },
}

pub async fn produce(
    sim: Sim,
    index: usize,
    sender: Sender,
    sequence: i32,
    record: Record,
) -> Result<(), ErrorCode> {
    let producer = BatchProducer {
        id: sender.producer.id,
        epoch: sender.producer.epoch,
        base_sequence: Sequence::new(sequence),
    };
    let mut builder = BatchBuilder::new(BatchOptions {
        producer: Some(producer),
        transactional: true,
        ..BatchOptions::default()
    });
    builder.push(&RecordView::default());
    let (batch, mut verified) = (builder.build(), None);
    loop {
        let admitted = sim.partitions[index].borrow_mut().admit(&sim, &batch, record, verified)?;
        match admitted {
            Admitted::Unverified(guard) => verified = Some(guard),
            Admitted::Duplicate => break,
            Admitted::Appended { last_marker } => {
                let key = sim.check_write(&sender, &participant(index), last_marker);
                sim.history.borrow_mut().attempts[record.attempt].transaction = Some(key);
                break;
            }
        }
        let operation = match sender.protocol {
            TransactionVersion::V1 if sim.has(Bug::NoVerification) => continue,
            TransactionVersion::V1 => TransactionOperation::Verify(sender.producer, participant(index)),
            TransactionVersion::V2 => TransactionOperation::Add(sender.producer, vec![participant(index)]),
        };
        broker::request(&sim, &sender.id, operation, None).await?;
    }
    replicate(&sim, index).await
}

pub async fn write_marker(sim: &Sim, index: usize, marker: Marker) -> Result<(), ErrorCode> {
    let marker = batch::Marker {
        producer_id: marker.producer.id,
        producer_epoch: marker.producer.epoch,
        committed: marker.outcome == Outcome::Commit,
        coordinator_epoch: if sim.has(Bug::MarkerWithoutNumber) {
            sim.serial() as i32
        } else {
            marker.number
        },
    };
    let verdict = sim.partitions[index].borrow().producers.check_marker(&marker, MarkerSource::CoordinatorV1);
    match verdict {
        Ok(MarkerCheck::Append) => {
            sim.partitions[index].borrow_mut().append(marker.to_batch(Timestamp::new(0)), None)
        }
        Ok(MarkerCheck::Duplicate) => sim.saw("repeated marker"),
        // The coordinator takes a fenced marker for delivered.
        Err(_) => return Ok(()),
    }
    replicate(sim, index)
        .await
        .or_else(|code| if sim.has(Bug::MarkerAcknowledgedBeforeReplicated) { Ok(()) } else { Err(code) })
}

/// Waits until the current end of the log is replicated.
async fn replicate(sim: &Sim, index: usize) -> Result<(), ErrorCode> {
    let partition = &sim.partitions[index];
    let (end, epoch) = (partition.borrow().end(), partition.borrow().leader_epoch);
    sim.latency().await;
    let mut partition = partition.borrow_mut();
    if sim.is_faulty() {
        partition.change_leader(sim);
    }
    if partition.leader_epoch != epoch {
        return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER);
    }
    partition.expose(sim, end);
    Ok(())
}
