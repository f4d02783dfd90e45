//! Partitions' states: written by who leads a partition and by the controller, each if it is still what it was.
//!
//! Many are written in one atomic change. One that somebody else has changed meanwhile is taken out and the others are
//! written without it: one after the other, a lost broker's partitions would wait for seconds.

use loggos_protocol::ids::{PartitionId, TopicId, TopicName};
use loggos_protocol::registry::path;
use loggos_protocol::registry::record::{PartitionState, Record};

use super::{Op, Registry, RegistryError};

/// After this many refusals the remaining states are skipped: the caller must read the registry again.
const REFUSALS_MAX: usize = 8;

/// A state that is to be written.
#[derive(Clone, Debug)]
pub struct NewState {
    /// The topic.
    pub topic: TopicName,
    /// Its identity: a write that comes late hits no later topic of that name.
    pub topic_id: TopicId,
    /// The partition.
    pub partition: PartitionId,
    /// The state.
    pub state: PartitionState,
    /// The version that its node must have.
    pub version: i32,
}

/// The outcome of one state in a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// It is written.
    Written,
    /// Somebody else has changed it.
    Overtaken,
    /// One of its checks doesn't hold.
    Unfit,
    /// It wasn't tried: too many others were refused.
    Left,
}

impl Registry {
    /// Sets many partitions' states, each if its topic still stands and its node has its version, and if what `checks`
    /// says holds: all of it or none.
    ///
    /// # Errors
    /// `Refused` with the part that failed, the states first, then the checks; those of the session.
    pub async fn set_states(&self, states: &[NewState], checks: &[Op]) -> Result<(), RegistryError> {
        // Each topic once, with the first of its states, which bears the refusal.
        let mut topics: Vec<usize> = (0..states.len()).collect();
        topics.dedup_by_key(|at| states[*at].topic_id);
        let stand = topics.iter().map(|at| check_identity(&states[*at].topic, states[*at].topic_id));
        let ops: Vec<Op> =
            states.iter().map(NewState::op).chain(checks.iter().cloned()).chain(stand).collect();
        match self.session().multi(&ops).await {
            Err(RegistryError::Refused { part, source }) => {
                let of_topic = part.checked_sub(states.len() + checks.len()).and_then(|at| topics.get(at));
                Err(RegistryError::Refused { part: of_topic.copied().unwrap_or(part), source })
            }
            done => done.map(|_| ()),
        }
    }

    /// Sets those of many partitions' states that can be set, nearly always with one change; `checks` has those of each,
    /// or is empty. Gives what became of each.
    ///
    /// # Errors
    /// `Refused` when `fence` doesn't hold; those of the session, after which any of them may be written.
    pub async fn set_states_apart(
        &self,
        states: &[NewState],
        checks: &[Vec<Op>],
        fence: &[Op],
    ) -> Result<Vec<Fate>, RegistryError> {
        let own = (0..states.len()).map(|at| checks.get(at).map_or(0, Vec::len)).collect();
        let mut sorting = Sorting { fates: vec![Fate::Left; states.len()], own, fence: fence.len() };
        for _ in 0..=REFUSALS_MAX {
            let open = sorting.open();
            if open.is_empty() {
                break;
            }
            let wanted: Vec<NewState> = open.iter().map(|at| states[*at].clone()).collect();
            let theirs = open.iter().filter_map(|at| checks.get(*at)).flatten();
            let checked: Vec<Op> = fence.iter().chain(theirs).cloned().collect();
            sorting.take(&open, self.set_states(&wanted, &checked).await)?;
        }
        Ok(sorting.fates)
    }
}

impl NewState {
    /// The part of a change that sets it.
    pub(super) fn op(&self) -> Op {
        let path = path::state(&self.topic, self.partition);
        Op::Set { path, data: self.state.to_bytes(), version: Some(self.version) }
    }
}

/// The part of a change that fails where this topic is gone, though there may be another of its name.
pub(super) fn check_identity(topic: &TopicName, id: TopicId) -> Op {
    Op::Check { path: path::identity(topic, id), version: -1 }
}

/// Which of many states are still to be written. Pure.
struct Sorting {
    fates: Vec<Fate>,
    /// How many checks each has of its own.
    own: Vec<usize>,
    /// How many checks stand before those.
    fence: usize,
}

impl Sorting {
    fn open(&self) -> Vec<usize> {
        (0..self.fates.len()).filter(|at| self.fates[*at] == Fate::Left).collect()
    }

    /// Takes the answer to a change of the `open` ones.
    fn take(&mut self, open: &[usize], answer: Result<(), RegistryError>) -> Result<(), RegistryError> {
        let (part, source) = match answer {
            Ok(()) => {
                open.iter().for_each(|at| self.fates[*at] = Fate::Written);
                return Ok(());
            }
            Err(RegistryError::Refused { part, source }) => (part, source),
            Err(error) => return Err(error),
        };
        if let Some(at) = open.get(part) {
            self.fates[*at] = Fate::Overtaken;
            return Ok(());
        }
        let mut before = open.len() + self.fence;
        let owner = open.iter().find(|at| {
            let begins = before;
            before += self.own[**at];
            (begins..before).contains(&part)
        });
        let Some(at) = owner else { return Err(RegistryError::Refused { part, source }) };
        self.fates[*at] = Fate::Unfit;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(part: usize) -> Result<(), RegistryError> {
        Err(RegistryError::Refused { part, source: Box::new(RegistryError::Conflict) })
    }

    #[test]
    fn refused_states_are_skipped_and_the_others_are_written() {
        let mut sorting = Sorting { fates: vec![Fate::Left; 4], own: vec![1, 0, 2, 1], fence: 1 };
        let mut take = |answer| {
            let open = sorting.open();
            sorting.take(&open, answer).expect("it goes on");
            sorting.open()
        };
        assert_eq!(take(refused(1)), [0, 2, 3]);
        // Three states, the fence, one check of the first, and the second of the next.
        assert_eq!(take(refused(6)), [0, 3]);
        assert!(take(Ok(())).is_empty());
        assert_eq!(sorting.fates, [Fate::Written, Fate::Overtaken, Fate::Unfit, Fate::Written]);
    }

    #[test]
    fn a_fence_that_fell_ends_it() {
        let mut sorting = Sorting { fates: vec![Fate::Left; 2], own: vec![0, 0], fence: 1 };
        assert!(matches!(sorting.take(&[0, 1], refused(2)), Err(RegistryError::Refused { part: 2, .. })));
        assert!(matches!(sorting.take(&[0, 1], Err(RegistryError::Lost)), Err(RegistryError::Lost)));
        assert_eq!(sorting.fates, [Fate::Left, Fate::Left]);
    }
}
