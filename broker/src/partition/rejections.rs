//! Remembers the idempotent batches that a leader has just rejected, so that the batches in flight after them
//! get the same error. Pure.
//!
//! A producer has up to five batches in flight. If the first is rejected for a transient reason (an expired
//! lease, too few in-sync replicas, a full disk) and the second arrives afterwards, the second is not out of
//! order, because the first is being retried. Kafka responds OUT_OF_ORDER_SEQUENCE_NUMBER, on which
//! librdkafka bumps its epoch and renumbers all unacknowledged batches, duplicating those that are in the log
//! already. From an unknown producer the second batch would even be accepted, and the first never.
//!
//! A new leader cannot know what the previous one rejected, and librdkafka may send it the next batch before
//! it has requeued the rejected one. So for a while after a leader change, every gap is first treated as such
//! a batch.

use std::collections::BTreeMap;

use loggos_protocol::batch::BatchHeader;
use loggos_protocol::ids::{LeaderEpoch, ProducerEpoch, ProducerId, Sequence};
use loggos_protocol::kafka::ErrorCode;
use loggos_registry::lease::Moment;

use crate::log::precedes;

/// How long a rejected batch's retry is awaited; producers retry within a second. Afterwards a gap is
/// reported.
pub(crate) const RETRY_WAIT_MS: i64 = 10_000;
/// How long after a leader change a request to the previous leader can be in flight: librdkafka's
/// `socket.timeout.ms`.
const TAKEOVER_MS: i64 = 60_000;
/// How long a new leader waits for a batch that it has not seen. A real gap is reported this much later.
const TAKEOVER_GAP_MS: i64 = 2_000;
/// The most producers per partition whose rejected batches are kept. Beyond it, every gap awaits a retry.
const PRODUCERS_LIMIT: usize = 10_000;

/// The rejected batches kept per producer, more than it may have in flight.
const BATCHES_LIMIT: usize = 8;

/// A rejected batch whose retry is expected.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rejected {
    epoch: ProducerEpoch,
    pub first: Sequence,
    pub code: ErrorCode,
    at: Moment,
}

impl Rejected {
    fn is_expected(&self, now: Moment) -> bool {
        now.since(self.at) <= RETRY_WAIT_MS
    }
}

/// The rejected batches of one partition.
#[derive(Debug, Default)]
pub(super) struct Rejections {
    batches: BTreeMap<ProducerId, Vec<Rejected>>,
    /// The leader epoch of the latest batch, and when its first batch came.
    leadership: Option<(LeaderEpoch, Moment)>,
    /// When each producer's first gap in that epoch came.
    gaps: BTreeMap<ProducerId, Moment>,
    /// The latest rejected batch that found no room.
    forgotten: Option<Rejected>,
}

impl Rejections {
    /// Whether a batch is to be sent again, because the one before it may be on its way back from the
    /// previous leader.
    pub fn defers(
        &mut self,
        epoch: LeaderEpoch,
        batch: &BatchHeader,
        now: Moment,
        has_gap: impl FnOnce() -> bool,
    ) -> bool {
        let since = match self.leadership {
            Some((known, since)) if known == epoch => since,
            _ => {
                self.gaps.clear();
                self.leadership.insert((epoch, now)).1
            }
        };
        if epoch.raw() <= 0 || now.since(since) > TAKEOVER_MS || !has_gap() {
            return false;
        }
        if self.gaps.len() < PRODUCERS_LIMIT {
            self.gaps.entry(batch.producer_id).or_insert(now);
        }
        self.gaps.get(&batch.producer_id).is_none_or(|first| now.since(*first) <= TAKEOVER_GAP_MS)
    }

    /// The nearest rejected batch before this one, which another leader may have appended since.
    pub fn predecessor(&self, batch: &BatchHeader, now: Moment) -> Option<Rejected> {
        if let Some(forgotten) = self.forgotten.filter(|forgotten| forgotten.is_expected(now))
            && batch.has_producer()
            && batch.base_sequence.raw() > 0
        {
            return Some(Rejected { first: batch.base_sequence.plus(-1), ..forgotten });
        }
        let expected = self.batches.get(&batch.producer_id)?.iter().filter(|known| known.is_expected(now));
        let before = expected.filter(|known| {
            known.epoch == batch.producer_epoch && precedes(known.first, batch.base_sequence)
        });
        before.reduce(|one, other| if precedes(one.first, other.first) { other } else { one }).copied()
    }

    /// Notes that a batch itself was rejected with `code`.
    pub fn rejected(&mut self, batch: &BatchHeader, code: ErrorCode, now: Moment) {
        if !batch.has_producer() || !is_retriable(code) {
            return;
        }
        let is_full = self.batches.len() >= PRODUCERS_LIMIT && !self.batches.contains_key(&batch.producer_id);
        if is_full && self.forgotten.is_none_or(|forgotten| forgotten.at != now) {
            self.batches.retain(|_, known| known.iter().any(|known| known.is_expected(now)));
        }
        let (epoch, first) = (batch.producer_epoch, batch.base_sequence);
        if self.batches.len() < PRODUCERS_LIMIT || self.batches.contains_key(&batch.producer_id) {
            let known = self.batches.entry(batch.producer_id).or_default();
            known.retain(|known| known.epoch == epoch && known.first != first);
            if known.len() == BATCHES_LIMIT {
                known.remove(0);
            }
            known.push(Rejected { epoch, first, code, at: now });
        } else {
            self.forgotten = Some(Rejected { epoch, first, code, at: now });
        }
    }

    /// Notes that a batch was rejected for its predecessor, which may not exist if batches were forgotten.
    /// Without room it prolongs the wait, because a producer that times out is better than a lost batch.
    pub fn held_back(&mut self, batch: &BatchHeader, now: Moment) {
        if let Some(forgotten) = self.forgotten.filter(|forgotten| forgotten.is_expected(now)) {
            self.rejected(batch, forgotten.code, now);
        }
    }

    /// Notes that a batch is in the log, and with it all earlier ones.
    pub fn appended(&mut self, batch: &BatchHeader) {
        let Some(known) = self.batches.get_mut(&batch.producer_id) else { return };
        known.retain(|known| {
            known.epoch == batch.producer_epoch && precedes(batch.base_sequence, known.first)
        });
        if known.is_empty() {
            self.batches.remove(&batch.producer_id);
        }
    }
}

/// Whether producers retry a batch after `code`.
fn is_retriable(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::NOT_LEADER_OR_FOLLOWER | ErrorCode::NOT_ENOUGH_REPLICAS | ErrorCode::KAFKA_STORAGE_ERROR
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use loggos_protocol::batch::{BatchBuilder, BatchOptions};

    const REASON: ErrorCode = ErrorCode::NOT_ENOUGH_REPLICAS;

    fn batch(epoch: i16, sequence: i32) -> BatchHeader {
        BatchHeader {
            producer_id: ProducerId::new(7),
            producer_epoch: ProducerEpoch::new(epoch),
            base_sequence: Sequence::new(sequence),
            ..BatchBuilder::new(BatchOptions::default()).build().header
        }
    }

    fn at(millis: i64) -> Moment {
        Moment::new(millis)
    }

    fn before(rejections: &mut Rejections, batch: BatchHeader, now: Moment) -> Option<ErrorCode> {
        rejections.predecessor(&batch, now).map(|rejected| rejected.code)
    }

    #[test]
    fn a_batch_after_a_rejected_one_waits_for_its_retry() {
        let mut rejections = Rejections::default();
        rejections.rejected(&batch(0, 10), REASON, at(0));
        assert_eq!(before(&mut rejections, batch(0, 20), at(1)), Some(REASON));
        rejections.rejected(&batch(0, 20), REASON, at(1));
        assert_eq!(
            before(&mut rejections, batch(0, 5), at(1)),
            None,
            "what came before it may be a repetition"
        );
        assert_eq!(before(&mut rejections, batch(0, 10), at(1)), None);
        rejections.appended(&batch(0, 5));
        assert_eq!(before(&mut rejections, batch(0, 20), at(1)), Some(REASON), "it is still to come");
        rejections.appended(&batch(0, 10));
        assert_eq!(before(&mut rejections, batch(0, 20), at(1)), None);
    }

    #[test]
    fn a_batch_that_another_leader_appended_hides_no_later_rejection() {
        let mut rejections = Rejections::default();
        rejections.rejected(&batch(0, 10), REASON, at(0));
        // Another broker led and appended it with its successors; now this one leads again, with a full disk.
        let first = |rejected: Rejected| rejected.first.raw();
        assert_eq!(rejections.predecessor(&batch(0, 30), at(1)).map(first), Some(10), "the log has that one");
        rejections.rejected(&batch(0, 30), ErrorCode::KAFKA_STORAGE_ERROR, at(1));
        assert_eq!(
            before(&mut rejections, batch(0, 40), at(1)),
            Some(ErrorCode::KAFKA_STORAGE_ERROR),
            "not out of order"
        );
    }

    #[test]
    fn a_producer_that_does_not_retry_gets_the_gap_reported() {
        let mut rejections = Rejections::default();
        rejections.rejected(&batch(0, 10), REASON, at(0));
        assert_eq!(before(&mut rejections, batch(1, 20), at(1)), None, "another epoch counts anew");
        assert_eq!(before(&mut rejections, batch(0, 20), at(RETRY_WAIT_MS + 1)), None);
        rejections.rejected(&batch(0, 20), ErrorCode::CORRUPT_MESSAGE, at(0));
        rejections.rejected(&batch(1, 0), REASON, at(5));
        assert_eq!(before(&mut rejections, batch(1, 3), at(6)), Some(REASON));
    }

    #[test]
    fn a_new_leader_briefly_waits_for_what_the_previous_one_rejected() {
        let mut rejections = Rejections::default();
        let mut defers = |epoch, millis, has_gap| {
            rejections.defers(LeaderEpoch::new(epoch), &batch(0, 10), at(millis), || has_gap)
        };
        assert!(!defers(0, 0, true), "the first leader has no predecessor");
        assert!(!defers(1, 0, false));
        assert!(defers(1, 5, true) && defers(1, 5 + TAKEOVER_GAP_MS, true));
        assert!(!defers(1, 6 + TAKEOVER_GAP_MS, true), "a real gap is reported");
        assert!(defers(2, 9_000, true), "each leadership waits anew");
        assert!(!defers(3, 10_000, false) && !defers(3, 10_001 + TAKEOVER_MS, true));
    }

    #[test]
    fn sequences_wrap_around() {
        let mut rejections = Rejections::default();
        rejections.rejected(&batch(0, i32::MAX - 1), REASON, at(0));
        assert_eq!(before(&mut rejections, batch(0, 3), at(1)), Some(REASON));
        assert_eq!(before(&mut rejections, batch(0, i32::MAX - 9), at(1)), None);
    }

    #[test]
    fn a_held_back_batch_is_not_overtaken_when_the_wait_ends() {
        let of = |id, sequence| BatchHeader { producer_id: ProducerId::new(id), ..batch(0, sequence) };
        let mut rejections = Rejections::default();
        (0..=PRODUCERS_LIMIT as i64).for_each(|id| rejections.rejected(&of(id, 0), REASON, at(0)));
        rejections.held_back(&of(50_000, 4), at(RETRY_WAIT_MS));
        assert_eq!(before(&mut rejections, of(50_000, 5), at(RETRY_WAIT_MS + 1)), Some(REASON));
        rejections.held_back(&of(50_000, 4), at(2 * RETRY_WAIT_MS));
        let ended = at(2 * RETRY_WAIT_MS + 1);
        assert_eq!(
            [4, 5].map(|first| before(&mut rejections, of(50_000, first), ended)),
            [None, Some(REASON)]
        );
    }

    #[test]
    fn so_many_producers_are_remembered_and_no_more() {
        let mut rejections = Rejections::default();
        for id in 0..PRODUCERS_LIMIT as i64 + 9 {
            let one = BatchHeader { producer_id: ProducerId::new(id), ..batch(0, 1) };
            rejections.rejected(&one, REASON, at(0));
        }
        assert_eq!(rejections.batches.len(), PRODUCERS_LIMIT);
        let successor = BatchHeader { producer_id: ProducerId::new(10_005), ..batch(0, 2) };
        assert_eq!(
            before(&mut rejections, successor, at(1)),
            Some(REASON),
            "it overtakes no forgotten batch"
        );
        assert_eq!(before(&mut rejections, successor, at(RETRY_WAIT_MS + 1)), None);
        rejections.rejected(&BatchHeader { producer_id: ProducerId::new(-5), ..batch(0, 1) }, REASON, at(0));
        rejections.rejected(
            &BatchHeader { producer_id: ProducerId::new(50_000), ..batch(0, 1) },
            REASON,
            at(RETRY_WAIT_MS + 1),
        );
        assert_eq!(rejections.batches.len(), 1, "the others are waited for no longer");
    }
}
