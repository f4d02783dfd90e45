//! The batches that a connection sent for a partition before this broker had it, as right after a topic's
//! creation, or while it could not validate them.
//!
//! A log accepts any sequence number from an unknown producer. If it accepted the next batch in flight after
//! a rejected one, librdkafka would report both as delivered. `partition` has the same rule for partitions
//! that exist.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use loggos_protocol::batch::BatchHeader;
use loggos_protocol::ids::Sequence;
use loggos_protocol::kafka::produce_in_place::Target;
use loggos_registry::lease::Moment;

use crate::log::precedes;
use crate::partition::RETRY_WAIT_MS;

/// The most entries per connection.
const LIMIT: usize = 10_000;

#[derive(Default)]
pub(super) struct EarlyBatches {
    /// The earliest rejected batch of each producer and partition, and when it arrived.
    rejected: BTreeMap<u64, (Sequence, Moment)>,
    /// The latest arrival among the entries that were dropped at the limit.
    forgotten: Option<Moment>,
    /// The latest arrival of all.
    latest: Option<Moment>,
}

/// A hash bounds the memory that a topic name can take.
fn key(target: &Target, batch: &BatchHeader) -> u64 {
    let mut hasher = DefaultHasher::new();
    let producer = (batch.producer_id.raw(), batch.producer_epoch.raw());
    (target, producer).hash(&mut hasher);
    hasher.finish()
}

impl EarlyBatches {
    /// Records a batch that was rejected before it reached its partition.
    pub fn record(&mut self, target: &Target, batch: &BatchHeader, now: Moment) {
        if !batch.has_producer() || self.known_predecessor(target, batch, now).is_some() {
            return;
        }
        let key = key(target, batch);
        if self.rejected.len() == LIMIT && !self.rejected.contains_key(&key) {
            self.rejected.retain(|_, (_, at)| now.since(*at) <= RETRY_WAIT_MS);
            if self.rejected.len() > LIMIT / 2 {
                self.forgotten = std::mem::take(&mut self.rejected).into_values().map(|(_, at)| at).max();
            }
        }
        self.rejected.insert(key, (batch.base_sequence, now));
        self.latest = Some(now);
    }

    /// A sequence that the log must have before it takes this batch, because a retry is still expected.
    pub fn predecessor(
        &mut self,
        target: &Target,
        batch: &BatchHeader,
        now: impl FnOnce() -> Moment,
    ) -> Option<Sequence> {
        let (latest, now) = (self.latest?, now());
        if now.since(latest) > RETRY_WAIT_MS {
            *self = Self::default();
            return None;
        }
        if self.forgotten.is_some_and(|at| now.since(at) <= RETRY_WAIT_MS) {
            // Any batch may follow a forgotten one.
            return (batch.has_producer() && batch.base_sequence.raw() > 0)
                .then(|| batch.base_sequence.plus(-1));
        }
        self.known_predecessor(target, batch, now)
    }

    fn known_predecessor(&self, target: &Target, batch: &BatchHeader, now: Moment) -> Option<Sequence> {
        let &(first, at) = self.rejected.get(&key(target, batch))?;
        (precedes(first, batch.base_sequence) && now.since(at) <= RETRY_WAIT_MS).then_some(first)
    }
}

#[cfg(test)]
mod tests {
    use loggos_protocol::batch::{BatchBuilder, BatchOptions};
    use loggos_protocol::ids::{PartitionId, ProducerId, TopicId};
    use loggos_protocol::kafka::produce_in_place::Topic;

    use super::*;

    #[test]
    fn no_batch_overtakes_a_rejected_one_beyond_the_limit() {
        let plain = BatchBuilder::new(BatchOptions::default()).build().header;
        let [first, second] = [0, 1].map(Sequence::new).map(|base_sequence| BatchHeader {
            producer_id: ProducerId::new(7),
            base_sequence,
            ..plain
        });
        let target = |id| Target { topic: Topic::Id(TopicId::NONE), partition: PartitionId::new(id) };
        let mut early = EarlyBatches::default();
        (0..25_000).for_each(|id| early.record(&target(id), &first, Moment::new(0)));
        assert!(early.rejected.len() <= LIMIT);
        for id in 0..25_000 {
            let mut awaited = |batch, ms| early.predecessor(&target(id), batch, || Moment::new(ms));
            assert_eq!(awaited(&second, RETRY_WAIT_MS), Some(first.base_sequence));
            assert_eq!([awaited(&first, 1), awaited(&plain, 1)], [None; 2]);
        }
        assert_eq!(early.predecessor(&target(0), &second, || Moment::new(RETRY_WAIT_MS + 1)), None);
        assert!(early.rejected.is_empty());
    }
}
