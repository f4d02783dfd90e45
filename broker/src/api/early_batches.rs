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
const LIMIT: usize = 1_000;

/// The earliest rejected batch of each producer and partition, and when it arrived.
#[derive(Default)]
pub(super) struct EarlyBatches(BTreeMap<u64, (Sequence, Moment)>);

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
        if self.0.len() == LIMIT {
            self.0.retain(|_, (_, at)| now.since(*at) <= RETRY_WAIT_MS);
        }
        if batch.has_producer() && self.0.len() < LIMIT && self.predecessor(target, batch, || now).is_none() {
            self.0.insert(key(target, batch), (batch.base_sequence, now));
        }
    }

    /// The first sequence of an earlier rejected batch whose retry is still expected.
    pub fn predecessor(
        &self,
        target: &Target,
        batch: &BatchHeader,
        now: impl FnOnce() -> Moment,
    ) -> Option<Sequence> {
        if self.0.is_empty() {
            return None;
        }
        let &(first, at) = self.0.get(&key(target, batch))?;
        (precedes(first, batch.base_sequence) && now().since(at) <= RETRY_WAIT_MS).then_some(first)
    }
}
