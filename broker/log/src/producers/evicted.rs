//! The producer state of batches that were evicted to tiered storage. Each part (a run of batches that was
//! uploaded together) has a copy of that state, for the replicas that never had those batches. The batches
//! are committed, so the state can be merged at any time and any number of times. Pure.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use loggos_protocol::ids::{Offset, ProducerId};

use super::state::BATCHES_KEPT;
use super::{ProducerState, ProducerStateManager};

/// The most producers in the copy of the producer state that is uploaded to tiered storage. The producers
/// that wrote last are kept. A copy then has at most 1 MiB.
const COPIED_MAX: usize = 4096;

impl ProducerState {
    /// This producer's state as far as it comes from batches and markers before `end`. `None` if nothing
    /// does.
    fn before(&self, end: Offset) -> Option<Self> {
        let last_marker = self.last_marker.filter(|marker| marker.offset < end);
        let mut state = Self { transaction: None, last_marker, ..self.clone() };
        state.truncate(end);
        debug_assert!(state.batches.iter().all(|batch| batch.last_offset < end), "a copy has no later batch");
        (last_marker.is_some() || !state.batches.is_empty()).then_some(state)
    }

    fn inherit(&mut self, earlier: &Self) {
        assert!(earlier.transaction.is_none(), "no evicted batch is in an open transaction");
        self.last_marker = self.last_marker.or(earlier.last_marker);
        if !self.has_sequence() && earlier.has_sequence() {
            self.next_sequence = earlier.expected(self.epoch);
        }

        if earlier.epoch != self.epoch {
            return;
        }
        for batch in earlier.batches.iter().rev() {
            let is_earlier = self.batches.front().is_none_or(|first| batch.last_offset < first.base_offset);
            if is_earlier && self.batches.len() < BATCHES_KEPT {
                self.batches.push_front(*batch);
            }
        }
    }
}

impl ProducerStateManager {
    /// A snapshot of the producer state from the batches before `end`. `None` if there is no such state.
    pub(crate) fn copy_before(&self, end: Offset) -> Option<Vec<u8>> {
        let mut states: Vec<_> = self.states_before(end).into_iter().collect();
        states.sort_unstable_by_key(|(id, state)| (Reverse(state.seen), *id));
        states.truncate(COPIED_MAX);
        let mut copy = Self {
            states: states.into_iter().map(|(id, state)| (id, Box::new(state))).collect(),
            ..Self::default()
        };
        if copy.states.is_empty() { None } else { copy.take_snapshot() }
    }

    /// Completes this state, which was built only from the batches from offset `start` on, with what `other`
    /// knows of the batches before `start`.
    pub(crate) fn inherit(&mut self, other: &Self, start: Offset) {
        let earlier = other.states_before(start);
        for marker in &mut self.unreplicated {
            if let Some(earlier) = earlier.get(&marker.producer_id) {
                marker.before.get_or_insert_with(|| earlier.clone()).inherit(earlier);
            }
        }

        for (id, earlier) in &earlier {
            self.states.entry(*id).or_insert_with(|| Box::new(earlier.clone())).inherit(earlier);
            // A transaction marker that comes from `other` has no undo entry in `unreplicated`. So raise
            // `undoable_from` past the marker, and a truncation of the marker forces a rebuild.
            let marker_end = earlier.last_marker.map_or(Offset::ZERO, |marker| marker.offset.next());
            self.undoable_from = self.undoable_from.max(marker_end);
        }
        self.is_saved = false;
    }

    fn states_before(&self, end: Offset) -> BTreeMap<ProducerId, ProducerState> {
        self.states.iter().filter_map(|(id, state)| Some((*id, state.before(end)?))).collect()
    }
}

#[cfg(test)]
mod tests {
    use loggos_protocol::batch::{Batch, BatchBuilder, BatchOptions, BatchProducer, Marker, RecordView};
    use loggos_protocol::ids::{ProducerEpoch, Sequence, Timestamp};
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    const NOW: Timestamp = Timestamp::new(1);

    /// The next batch or marker of one of four producers, two of them transactional.
    fn next_batch(all: &ProducerStateManager, offset: i64, random: &mut SmallRng) -> Batch {
        let id = ProducerId::new(random.random_range(0..4));
        let state = all.state(id).cloned().unwrap_or_default();
        let epoch = ProducerEpoch::new(state.epoch.raw() + i16::from(random.random_ratio(1, 8)));
        let mut batch = if state.transaction.is_some() && (epoch != state.epoch || random.random()) {
            let committed = random.random();
            let coordinator_epoch = offset as i32;
            Marker { producer_id: id, producer_epoch: epoch, committed, coordinator_epoch }.to_batch(NOW)
        } else {
            let producer = Some(BatchProducer { id, epoch, base_sequence: state.expected(epoch) });
            let options = BatchOptions { producer, transactional: id.raw() < 2, ..BatchOptions::default() };
            let mut builder = BatchBuilder::new(options);
            builder.push(&RecordView { timestamp: NOW, key: None, value: None, headers: &[] });
            builder.build()
        };
        batch.header.base_offset = Offset::new(offset);
        batch
    }

    #[test]
    fn a_replica_that_began_later_inherits_the_state_of_one_that_has_every_batch() {
        for seed in 0..500 {
            let mut random = SmallRng::seed_from_u64(seed);
            let mut all = ProducerStateManager::default();
            let mut late = ProducerStateManager::default();
            let start = random.random_range(0..40);
            let copied_at = random.random_range(start..40);
            let mut copy = ProducerStateManager::default();
            let inherited_at = random.random_range(copied_at..40);
            for offset in 0..40 {
                let batch = next_batch(&all, offset, &mut random);
                all.appended(&batch, NOW);
                if offset >= start {
                    late.appended(&batch, NOW);
                }
                if offset == copied_at {
                    let bytes = all.copy_before(Offset::new(random.random_range(start..=offset)));
                    copy = bytes
                        .map(|bytes| ProducerStateManager::from_snapshot(&bytes).expect("valid"))
                        .unwrap_or(copy);
                }
                if offset >= inherited_at {
                    late.inherit(&copy, Offset::new(start));
                }
            }
            for (id, state) in all.states() {
                let found = late.state(*id).expect("a state");
                // The late replica may not know a producer's next sequence, if the copied state has only a
                // marker of that producer. That is accepted if the producer has no batch in its current epoch
                // yet, so that the true next sequence is 0.
                let is_open = !found.has_sequence() && state.next_sequence == Sequence::new(0);
                assert!(is_open || found.next_sequence == state.next_sequence, "seed {seed}");
                let facts = |state: &ProducerState| {
                    (state.epoch, state.batches.clone(), state.last_marker.map(|last| last.coordinator_epoch))
                };
                assert_eq!(facts(found), facts(state), "seed {seed}");
            }
        }
    }
}
