//! A journal without threads, for simulations, which must run the same way twice. Queued appends become
//! several groups that are written out of order, so that a crash can leave any of them without the others.

use super::queue::{Claim, Group, Shared};
use super::writer::{Placed, Writer};
use super::{Append, JournalError, Lsn};

/// How often an append that is written at once tries again where the disk is full.
const TRIES: usize = 20;
/// The most groups in flight.
const DEPTH: usize = 3;

pub(super) struct Inline {
    writer: Writer,
    /// The groups in flight; the last is written first.
    unwritten: Vec<(Group, Placed)>,
}

impl Inline {
    pub(super) const fn new(writer: Writer) -> Self {
        Self { writer, unwritten: Vec::new() }
    }

    /// Writes one append at once. Its caller releases by itself, so a lack of space fails only this append.
    pub(super) fn write_now(&mut self, append: Append, released: Lsn) -> (Append, Result<Lsn, JournalError>) {
        let claim = append.claim;
        let mut group = Group {
            ticket: 0,
            in_flight: 0,
            appends: vec![append],
            claim: None,
            exceeds_ring: false,
            is_full: false,
        };

        let mut placed = retry(|| self.writer.place(&group, released));
        if claim.is_some() && matches!(placed, Err(JournalError::Closed)) {
            group.claim = claim;
            group.exceeds_ring = claim == Some(Claim::Unbounded);
            placed =
                self.writer.place(&group, released).and_then(|placed| placed.ok_or(JournalError::NoRoom));
        }

        let result = placed.and_then(|placed| {
            let bytes = placed.encode(&group.appends)?;
            retry(|| placed.write(&bytes)).inspect_err(|_| self.writer.abandon(&placed))
        });
        (group.appends.remove(0), result)
    }

    /// Writes what is queued. Without space that stays queued, or fails unless the caller `can_wait`.
    pub(super) fn write_queued(&mut self, shared: &Shared, can_wait: bool) {
        shared.queue.lock().space_waiters = 0;
        loop {
            let has_space = !self.unwritten.is_empty() || self.begin_groups(shared, can_wait);
            if self.unwritten.is_empty() {
                shared.queue.lock().space_waiters = usize::from(!has_space);
                return;
            }

            while let Some((group, placed)) = self.unwritten.pop() {
                let result = placed.encode(&group.appends).and_then(|bytes| placed.write(&bytes)).transpose();
                let mut queue = shared.queue.lock();
                if result.is_none() && can_wait {
                    queue.space_waiters = 1;
                    self.unwritten.push((group, placed));
                    return;
                }
                shared.finish(&mut queue, group, result.unwrap_or(Err(JournalError::Closed)));
            }
        }
    }

    /// Returns false if a group waits for space.
    fn begin_groups(&mut self, shared: &Shared, can_wait: bool) -> bool {
        assert!(self.unwritten.is_empty(), "earlier groups are written before more begin");

        let mut queue = shared.queue.lock();
        while queue.can_begin(DEPTH) {
            let is_last = queue.in_flight() + 1 == DEPTH;
            // A capacity of 0 takes a single append with entries, so that a short queue makes several groups.
            let group = queue.begin(if is_last { self.writer.group_capacity() } else { 0 });
            match self.writer.place(&group, queue.released).transpose() {
                Some(Ok(placed)) => {
                    queue.placed(&group, placed.is_alone);
                    self.unwritten.push((group, placed));
                }
                None if can_wait || !self.unwritten.is_empty() => {
                    if queue.starve(group) {
                        return false;
                    }
                }
                None => shared.finish(&mut queue, group, Err(JournalError::Closed)),
                Some(Err(error)) => shared.finish(&mut queue, group, Err(error)),
            }
        }

        // Varies the order of the writes, in a way that a simulation can repeat.
        if let Some((first, _)) = self.unwritten.first() {
            let turn = first.ticket as usize % self.unwritten.len();
            self.unwritten.rotate_left(turn);
        }
        true
    }
}

/// Repeats an attempt while it finds no space (`None`). `Closed` then stands for that lack of space, and
/// `Journal::enqueue` does not count it as a failure of the journal.
fn retry<T>(mut attempt: impl FnMut() -> Result<Option<T>, JournalError>) -> Result<T, JournalError> {
    (0..=TRIES).find_map(|_| attempt().transpose()).unwrap_or(Err(JournalError::Closed))
}
