//! Indexes the partitions' queues by what they wait for, so that nothing scans them. Pure.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use loggos_protocol::ids::BrokerId;

/// A queue's index in the accumulator.
pub type QueueId = usize;

/// When a batch got its first record, and that record's number. Both grow together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Age {
    pub first_record: u64,
    pub created: Duration,
}

/// What a queue waits for before it can send.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Wait {
    /// A record or a response.
    #[default]
    Event,
    Linger(Age),
    Backoff(Duration),
    /// The queue's turn at its leader.
    Turn,
}

#[derive(Debug, Default)]
pub struct Schedule {
    /// Each queue's keys in the indexes below.
    keys: Vec<(Wait, Option<Age>)>,
    lingering: BTreeMap<Age, QueueId>,
    backing_off: BTreeSet<(Duration, QueueId)>,
    /// Ready queues whose leader is yet to be looked up.
    unrouted: Vec<QueueId>,
    /// Ready queues by leader, first come first served.
    ready: BTreeMap<Option<BrokerId>, VecDeque<QueueId>>,
    /// Queues by their oldest unresolved batch.
    unresolved: BTreeMap<Age, QueueId>,
}

impl Schedule {
    /// Records a queue's state. A ready queue keeps its turn until it is popped. Returns whether the senders
    /// must wake up earlier than they had planned.
    pub fn set(&mut self, id: QueueId, wait: Wait, oldest: Option<Age>) -> bool {
        if self.keys.len() <= id {
            self.keys.resize(id + 1, Default::default());
        }

        let (waited, was_oldest) = &mut self.keys[id];
        if *was_oldest != oldest {
            if let Some(age) = std::mem::replace(was_oldest, oldest) {
                self.unresolved.remove(&age);
            }
            if let Some(age) = oldest {
                self.unresolved.insert(age, id);
            }
        }

        // A queue in line may no longer be ready. `Accumulator::drain` checks that at its turn.
        if *waited == wait || *waited == Wait::Turn {
            return false;
        }
        match std::mem::replace(waited, wait) {
            Wait::Linger(age) => _ = self.lingering.remove(&age),
            Wait::Backoff(until) => _ = self.backing_off.remove(&(until, id)),
            Wait::Event | Wait::Turn => {}
        }

        match wait {
            Wait::Event => false,
            Wait::Linger(age) => {
                self.lingering.insert(age, id);
                self.first_lingering() == Some((age, id))
            }
            Wait::Backoff(until) => {
                self.backing_off.insert((until, id));
                self.first_backing_off() == Some((until, id))
            }
            Wait::Turn => {
                self.unrouted.push(id);
                // The first unrouted queue has woken the senders, and `route` takes all at once.
                self.unrouted.len() == 1
            }
        }
    }

    pub fn first_lingering(&self) -> Option<(Age, QueueId)> {
        self.lingering.first_key_value().map(|(age, id)| (*age, *id))
    }

    pub fn first_backing_off(&self) -> Option<(Duration, QueueId)> {
        self.backing_off.first().copied()
    }

    /// The queues with unresolved batches, oldest first.
    pub fn unresolved(&self) -> impl Iterator<Item = (Age, QueueId)> {
        self.unresolved.iter().map(|(age, id)| (*age, *id))
    }

    /// Lines up the queues that have become ready. Returns whether there were any.
    pub fn route(&mut self, leader: impl Fn(QueueId) -> Option<BrokerId>) -> bool {
        let has_any = !self.unrouted.is_empty();
        for id in self.unrouted.drain(..) {
            self.ready.entry(leader(id)).or_default().push_back(id);
        }
        has_any
    }

    /// Has the next [`route`](Self::route) look up the leaders of all ready queues again.
    pub fn forget_leaders(&mut self) {
        self.unrouted.splice(..0, std::mem::take(&mut self.ready).into_values().flatten());
    }

    /// The queues that wait for their turn at `leader`.
    pub fn ready(&self, leader: Option<BrokerId>) -> impl Iterator<Item = QueueId> {
        self.ready.get(&leader).into_iter().flatten().copied()
    }

    /// Ends the turn of the first queue at `leader`. The caller must [`set`](Self::set) its state again.
    pub fn pop(&mut self, leader: BrokerId) {
        if let Some(id) = self.ready.get_mut(&Some(leader)).and_then(VecDeque::pop_front) {
            self.keys[id].0 = Wait::Event;
        }
    }
}
