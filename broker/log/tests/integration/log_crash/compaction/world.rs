//! A leader and a follower under seeded appends, transactions, passes and faults.

use std::path::Path;

use loggos_disk_sim::Faults;
use loggos_log::{Log, LogError, MarkerSource};
use loggos_protocol::batch::{
    Batch, BatchBuilder, BatchOptions, BatchProducer, Compression, Marker, RecordView,
};
use loggos_protocol::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence, Timestamp};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::model::{Model, Outcome, ensure, fetch};
use super::replica::{Bug, Replica};
use crate::log_crash::{DIR, NOW};

pub const KEYS: u8 = 16;
/// Producers 0 and 1 are transactional, the others idempotent.
const PRODUCERS: usize = 4;

pub struct World {
    rng: SmallRng,
    pub now: Timestamp,
    pub model: Model,
    pub leader: Replica,
    pub follower: Replica,
    epoch: LeaderEpoch,
    sequences: [i32; PRODUCERS],
}

impl World {
    pub fn new(seed: u64, bug: Option<Bug>) -> Outcome<Self> {
        Ok(Self {
            rng: SmallRng::seed_from_u64(seed),
            now: NOW,
            model: Model::default(),
            leader: Replica::new(seed, bug)?,
            follower: Replica::new(seed, bug)?,
            epoch: LeaderEpoch::new(0),
            sequences: [0; PRODUCERS],
        })
    }

    pub fn wait(&mut self, ms: i64) {
        self.now = Timestamp::new(self.now.raw() + ms);
    }

    pub fn step(&mut self) -> Outcome {
        match self.rng.random_range(0..100) {
            0..55 => self.append()?,
            55..60 => self.wait(70),
            60..82 => self.clean()?,
            82..94 => self.follow()?,
            94..96 => self.catch_up()?,
            96..99 => self.change_leader()?,
            _ => self.follower.log.truncate_to(Offset::ZERO)?,
        }
        Ok(())
    }

    /// Appends a batch or a marker.
    pub fn append(&mut self) -> Outcome {
        self.wait(1);
        let number = self.rng.random_range(0..PRODUCERS + 2);
        let id = ProducerId::new(number as i64);
        if self.model.open.contains_key(&id) && self.rng.random_bool(0.7) {
            return self.end_transaction(id);
        }
        let producer = self.sequences.get(number).map(|next| BatchProducer {
            id,
            epoch: ProducerEpoch::new(0),
            base_sequence: Sequence::new(*next),
        });
        let batch =
            self.batch(BatchOptions { producer, transactional: number < 2, ..BatchOptions::default() });
        if let Some(next) = self.sequences.get_mut(number) {
            *next += batch.header.record_count;
        }
        self.leader.log.append_as_leader(batch.clone(), self.epoch, self.now)?;
        self.model.appended(batch)
    }

    pub fn end_transaction(&mut self, producer_id: ProducerId) -> Outcome {
        let (committed, coordinator_epoch) = (self.rng.random(), self.model.end.raw() as i32 * 2);
        let marker =
            Marker { producer_id, producer_epoch: ProducerEpoch::new(0), committed, coordinator_epoch };
        self.leader.log.append_marker(&marker, MarkerSource::CoordinatorV1, self.epoch, self.now)?;
        self.model.appended(marker.to_batch(self.now))
    }

    fn batch(&mut self, options: BatchOptions) -> Batch {
        let compression = if self.rng.random_bool(0.1) { Compression::Snappy } else { Compression::None };
        let mut builder = BatchBuilder::new(BatchOptions { compression, ..options });
        for _ in 0..self.rng.random_range(1..4) {
            let (key, value): (_, [u8; 8]) = ([self.rng.random_range(0..KEYS)], self.rng.random());
            let key = self.rng.random_bool(0.99).then_some(&key[..]);
            let value = (key.is_none() || self.rng.random_bool(0.7)).then_some(&value[..]);
            builder.push(&RecordView { timestamp: self.now, key, value, headers: &[] });
        }
        builder.build()
    }

    /// A pass on either replica, which may find the disk full or lose power.
    fn clean(&mut self) -> Outcome {
        let in_sync = self.follower.log.log_end() == self.model.end;
        let replica = if self.rng.random_bool(0.7) { &mut self.leader } else { &mut self.follower };
        let (bounds, fault) = (replica.prepare(in_sync, self.now)?, self.rng.random_range(0..20));
        match fault {
            0 => replica.crash_in(self.rng.random_range(1..40)),
            1..4 => {
                replica.disk.set_faults(Faults {
                    full_write_in: Some(4),
                    full_sync_in: Some(4),
                    ..Faults::default()
                });
            }
            _ => {}
        }
        let cleaned = replica.clean(bounds, self.rng.random_bool(0.3), &mut |_| {});
        replica.disk.set_faults(Faults::default());
        if fault == 0 {
            let loses_checkpoint = self.rng.random_bool(0.3);
            if loses_checkpoint {
                replica.disk.rot(&Path::new(DIR).join("checkpoint"), 5);
            }
            *replica = replica.after_crash(self.rng.random())?;
            ensure(replica.log.integrity().holes().is_empty(), "a crash is taken for corruption")?;
            replica.dir.clear_suspicion()?;
            replica.log.repairer().trust();
        } else if !matches!(cleaned, Err(LogError::Full { .. })) {
            cleaned?;
        }
        if replica.log.log_end() == self.model.end {
            self.model.check(&replica.log, self.now)?;
        }
        Ok(())
    }

    fn follow(&mut self) -> Outcome {
        let log = &self.follower.log;
        if log.log_end() < self.model.end {
            let batches = fetch(&self.leader.log, log.log_end(), self.rng.random_range(1..900))?;
            log.append_as_follower(&batches, self.now)?;
        }
        ensure(log.flushed_end() == log.log_end(), "copied batches aren't flushed")
    }

    pub fn catch_up(&mut self) -> Outcome {
        while self.follower.log.log_end() < self.model.end {
            self.follow()?;
        }
        let (leader, follower) = (&self.leader.log, &self.follower.log);
        self.model.check(follower, self.now)?;
        ensure(sequences(leader) == sequences(follower), "the replicas know different sequences")?;
        let mut offsets = (0..self.model.end.raw()).map(Offset::new);
        ensure(offsets.all(|at| leader.epoch_of(at) == follower.epoch_of(at)), "the leader epochs differ")
    }

    /// The old leader has a batch that it must truncate.
    fn change_leader(&mut self) -> Outcome {
        self.catch_up()?;
        let unreplicated = self.batch(BatchOptions::default());
        self.leader.log.append_as_leader(unreplicated, self.epoch, self.now)?;
        self.leader.log.truncate_to(self.model.end)?;
        std::mem::swap(&mut self.leader, &mut self.follower);
        self.epoch = LeaderEpoch::new(self.epoch.raw() + 1);
        Ok(())
    }
}

fn sequences(log: &Log) -> Vec<(ProducerId, Option<Sequence>)> {
    log.producer_store()
        .producer_states()
        .iter()
        .map(|(id, state)| (*id, state.batches.back().map(|batch| batch.last)))
        .collect()
}
