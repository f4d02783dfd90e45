//! Batches the reads and writes of many transactional ids: while one round is in flight, the next
//! accumulates. An id has at most one access at a time, which bounds the queues.

use std::collections::VecDeque;

use loggos_protocol::ids::TransactionalId;
use loggos_registry::TransactionWrite;

use super::event::TransactionAction;

/// The most transactional ids in one round of reads or writes.
const ROUND_IDS: usize = 512;
/// A round of writes is closed once it has this many bytes. With the largest record, it stays below
/// ZooKeeper's 1 MiB.
const ROUND_BYTES: usize = 256 << 10;
/// The estimated bytes of a write, without its transactional id and participants.
const WRITE_BYTES: usize = 320;
/// The most rounds of writes in flight. A round that is not full waits until no round is in flight.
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

    /// Begins new rounds of reads and writes, as far as the limits on rounds in flight allow.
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
            // Percent-encoding in the node's path may triple the id's length.
            bytes += WRITE_BYTES + 3 * write.id.as_str().len() + write.record.participants.weight();
            round.push(write);
        }
        round
    }
}
