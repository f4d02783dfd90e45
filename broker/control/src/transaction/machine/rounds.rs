//! Batches the registry reads and writes of many transactional ids: while one batch (a round) is in flight,
//! the next accumulates. An id has at most one read or write at a time, which bounds the queues.

use std::collections::VecDeque;

use loggos_protocol::ids::TransactionalId;
use loggos_registry::TransactionWrite;

use super::event::TransactionAction;

/// The most transactional ids in one batch of registry reads or writes.
const ROUND_IDS: usize = 512;
/// No more records are added to a batch of registry writes once it has this many bytes. Even if the last
/// record has the maximum size, the batch then stays below ZooKeeper's limit of 1 MiB.
const ROUND_BYTES: usize = 256 << 10;
/// The estimated bytes of writing one transaction record, not counting its transactional id and its list of
/// partitions and groups.
const WRITE_BYTES: usize = 320;
/// The most batches of registry writes in flight. A batch that is not full is sent only when no other batch
/// is in flight.
const WRITE_ROUNDS: usize = 4;

/// The transactional ids' registry reads and writes that wait to be batched.
#[derive(Default)]
pub(super) struct TransactionRounds {
    reads: VecDeque<TransactionalId>,
    is_reading: bool,
    writes: VecDeque<TransactionWrite>,
    writing: usize,
}

impl TransactionRounds {
    pub(super) fn read(&mut self, id: TransactionalId) {
        self.reads.push_back(id);
    }

    pub(super) fn write(&mut self, write: TransactionWrite) {
        self.writes.push_back(write);
    }

    pub(super) const fn on_read(&mut self) {
        assert!(self.is_reading, "a result without a round of reads in flight");
        self.is_reading = false;
    }

    pub(super) const fn on_written(&mut self) {
        assert!(self.writing > 0, "a result without a round of writes in flight");
        self.writing -= 1;
    }

    /// Sends the queued registry reads and writes in batches, as far as the limits on batches in flight
    /// allow.
    pub(super) fn poll(&mut self, actions: &mut Vec<TransactionAction>) {
        if !self.is_reading && !self.reads.is_empty() {
            self.is_reading = true;
            actions
                .push(TransactionAction::Read(self.reads.drain(..self.reads.len().min(ROUND_IDS)).collect()));
        }

        while self.writing < WRITE_ROUNDS {
            let min_ids = if self.writing == 0 { 1 } else { ROUND_IDS };
            if self.writes.len() < min_ids {
                break;
            }
            self.writing += 1;
            actions.push(TransactionAction::Write(self.take_writes()));
        }
    }

    fn take_writes(&mut self) -> Vec<TransactionWrite> {
        let mut round = Vec::new();
        let mut bytes = 0;
        while round.len() < ROUND_IDS
            && bytes < ROUND_BYTES
            && let Some(write) = self.writes.pop_front()
        {
            // Estimate the write's size. The transactional id counts three times, because percent-encoding in
            // the znode's path may triple its length.
            bytes += WRITE_BYTES + 3 * write.id.as_str().len() + write.record.participants.weight();
            round.push(write);
        }
        round
    }
}
