//! Consumers and lookups before the local start, through the production cache. They check invariant 4.

use std::sync::Arc;

use loggos_broker::partition::Partition;
use loggos_broker::partition::remote_log::cold::{CacheJob, CacheLimits, ColdReads};
use loggos_protocol::ids::{BrokerId, LeaderEpoch, Offset};
use loggos_protocol::kafka::ErrorCode;
use rand::RngExt;

use crate::clients::{filter, read_request};
use crate::replication::checked;
use crate::world::World;

/// Room for a few parts.
const LIMITS: CacheLimits = CacheLimits { bytes: 6_000, bytes_per_second: 1e12 };
/// Consumers seek for so long after the faults end. A part that one abandons keeps its room for ten seconds,
/// so endless seeks would always leave some consumer waiting for its turn.
const SEEKING_MS: i64 = 3_000;

pub struct Cold {
    pub reads: Arc<ColdReads>,
    /// The downloads that are under way.
    pub jobs: Vec<CacheJob>,
}

impl World {
    pub(super) fn read_cold(&mut self, broker: BrokerId) {
        let Some(mut cold) = self.process(broker).tier.cold.take() else { return };
        for partition in self.process(broker).partitions() {
            if self.is_current_leader(&partition) && self.rng.random_bool(0.4) {
                self.consume_cold(broker, &cold.reads, &partition);
                self.look_up(broker, &cold.reads, &partition);
            }
        }
        cold.jobs.extend(cold.reads.plan(LIMITS));
        for job in cold.jobs.extract_if(.., |_| self.rng.random_bool(0.7)) {
            job.run();
        }
        self.process(broker).tier.cold = Some(cold);
    }

    /// Repeats a fetch until it is served, and then continues or seeks.
    fn consume_cold(&mut self, broker: BrokerId, cold: &ColdReads, partition: &Arc<Partition>) {
        let (id, start, local_start) = (partition.id(), partition.log_start(), partition.log().log_start());
        let may_seek = self.now < self.plan.scenario.duration_ms() + SEEKING_MS;
        let history = self.histories.get_mut(&id).unwrap();
        let seek = Offset::new(self.rng.random_range(start.min(local_start).raw()..=local_start.raw()));
        let position = history.tier.position.take().filter(|(from, _)| *from < local_start);
        if position.is_none() && !may_seek {
            return;
        }
        let (from, since) = position.unwrap_or((seek, self.now));
        let is_committed = self.rng.random();
        let read = cold.read(partition, read_request(from, 700, is_committed), LeaderEpoch::NONE);
        match read.and_then(|read| checked(partition, read)) {
            Ok((read, bytes)) if !read.is_pending => {
                let consumed = filter(bytes, read.aborted, from);
                history.tier.position = self.rng.random_bool(0.7).then_some((consumed.next, self.now));
                self.check_consumed((broker, id), from, &consumed, is_committed);
                self.count(if from < local_start { "read from the tier" } else { "read" });
            }
            Err(ErrorCode::OFFSET_OUT_OF_RANGE) => assert!(
                from < history.deleted_end || self.faults.corrupted == Some(broker),
                "broker {broker} resets a consumer of {id} at {from}"
            ),
            _ => history.tier.position = Some((from, since)),
        }
    }

    /// Lookups by time and by epoch find an acknowledged batch, or fail.
    fn look_up(&mut self, broker: BrokerId, cold: &ColdReads, partition: &Arc<Partition>) {
        let (history, end) = (&self.histories[&partition.id()], partition.high_watermark());
        let batches = history.tier.appended.range(history.deleted_end..end.max(history.deleted_end));
        let (count, is_sound) = (batches.clone().count(), self.faults.corrupted != Some(broker));
        if count == 0 || self.is_compacted || !is_sound {
            return;
        }
        let (&offset, &(epoch, time)) = batches.clone().nth(self.rng.random_range(0..count)).unwrap();
        let log = partition.log();
        if let Ok(found) = cold.epoch_of(partition, offset) {
            assert_eq!(found, Some(epoch), "the epoch of offset {offset} in {log:?}");
        }
        if let Ok((found, epoch_end)) = cold.epoch_end(partition, epoch) {
            let next = batches.clone().find(|(_, (later, _))| *later > epoch);
            let is_right =
                found == epoch && offset < epoch_end && next.is_none_or(|(at, _)| epoch_end <= *at);
            assert!(is_right, "epoch {epoch} of {log:?} has {offset}, and ends as {found} at {epoch_end}");
        }
        if let Ok(found) = cold.offset_at(partition, time, end) {
            let (first, _) = batches.clone().find(|(_, (_, other))| *other >= time).unwrap();
            let is_right = found.is_some_and(|found| {
                found.timestamp >= time && (partition.log_start()..=*first).contains(&found.offset)
            });
            assert!(is_right, "{log:?} has {time} at {first}, and finds {found:?}");
            self.count("looked up");
        }
    }
}
