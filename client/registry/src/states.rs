//! Partition states, which leaders and the controller write by compare-and-set.
//!
//! Many are written in one `multi`, because single writes would keep a lost broker's partitions waiting for
//! seconds. A state that has changed meanwhile is dropped from the batch, and the rest is retried.

use loggos_boxed::boxed;
use loggos_protocol::ids::{PartitionId, TopicId, TopicName};
use loggos_protocol::registry::path;
use loggos_protocol::registry::record::{PartitionState, Record};

use super::{Op, Registry, RegistryError};

/// After this many rejections the remaining states are skipped, and the caller must reread the registry.
const REJECTIONS_MAX: usize = 8;

/// A partition state to write.
#[derive(Clone, Debug)]
pub struct NewState {
    /// The topic.
    pub topic: TopicName,
    /// The topic id, which keeps a late write from hitting a recreated topic.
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
    /// The state was written.
    Written,
    /// A concurrent write has changed the state's node.
    Overtaken,
    /// One of the state's checks failed.
    Unfit,
    /// The state was skipped, because too many others were rejected.
    Left,
}

impl Registry {
    /// Writes partition states atomically, if each topic exists, each node has its version, and all `checks`
    /// pass.
    ///
    /// # Errors
    /// `Refused` with the failed part, counting the states first and then the checks.
    #[boxed]
    pub async fn set_states(&self, states: &[NewState], checks: &[Op]) -> Result<(), RegistryError> {
        // One check per topic. Its failure is reported for the topic's first state.
        let mut topics: Vec<usize> = (0..states.len()).collect();
        topics.dedup_by_key(|at| states[*at].topic_id);
        let topic_checks = topics.iter().map(|at| check_identity(&states[*at].topic, states[*at].topic_id));
        let ops: Vec<Op> =
            states.iter().map(NewState::op).chain(checks.iter().cloned()).chain(topic_checks).collect();

        match self.session().multi(&ops).await {
            Err(RegistryError::Refused { part, source }) => {
                let of_topic = part.checked_sub(states.len() + checks.len()).and_then(|at| topics.get(at));
                Err(RegistryError::Refused { part: of_topic.copied().unwrap_or(part), source })
            }
            done => done.map(|_| ()),
        }
    }

    /// Writes those states that can be written, nearly always in one `multi`, and returns each one's outcome.
    /// `checks` has the checks of each state, or is empty.
    ///
    /// # Errors
    /// `Refused` if `fence` fails. After a session error, any of the states may have been written.
    #[boxed]
    pub async fn set_states_apart(
        &self,
        states: &[NewState],
        checks: &[Vec<Op>],
        fence: &[Op],
    ) -> Result<Vec<Fate>, RegistryError> {
        let own = (0..states.len()).map(|at| checks.get(at).map_or(0, Vec::len)).collect();
        let mut batch = Batch { fates: vec![Fate::Left; states.len()], own, fence: fence.len() };
        for _ in 0..=REJECTIONS_MAX {
            let open = batch.open();
            if open.is_empty() {
                break;
            }

            let remaining: Vec<NewState> = open.iter().map(|at| states[*at].clone()).collect();
            let own_checks = open.iter().filter_map(|at| checks.get(*at)).flatten();
            let checked: Vec<Op> = fence.iter().chain(own_checks).cloned().collect();
            let result = self.set_states(&remaining, &checked).await;
            batch.take(&open, result)?;
        }
        Ok(batch.fates)
    }
}

impl NewState {
    /// The operation that writes it.
    pub(super) fn op(&self) -> Op {
        let path = path::state(&self.topic, self.partition);
        Op::Set { path, data: self.state.to_bytes(), version: Some(self.version) }
    }
}

/// The operation that fails once this topic is deleted, even if it was recreated.
pub(super) fn check_identity(topic: &TopicName, id: TopicId) -> Op {
    Op::Check { path: path::identity(topic, id), version: -1 }
}

/// Tracks which states of a batch remain to be written. Pure.
struct Batch {
    fates: Vec<Fate>,
    /// The number of checks of each state.
    own: Vec<usize>,
    /// The number of checks before those.
    fence: usize,
}

impl Batch {
    fn open(&self) -> Vec<usize> {
        (0..self.fates.len()).filter(|at| self.fates[*at] == Fate::Left).collect()
    }

    /// Applies the result of a `multi` of the `open` states.
    fn take(&mut self, open: &[usize], result: Result<(), RegistryError>) -> Result<(), RegistryError> {
        let (part, source) = match result {
            Ok(()) => {
                for at in open {
                    self.fates[*at] = Fate::Written;
                }
                return Ok(());
            }
            Err(RegistryError::Refused { part, source }) => (part, source),
            Err(error) => return Err(error),
        };

        if let Some(at) = open.get(part) {
            self.fates[*at] = Fate::Overtaken;
            return Ok(());
        }

        // The states are followed by the fence, and then by each open state's own checks.
        let mut first_check = open.len() + self.fence;
        for at in open {
            let end = first_check + self.own[*at];
            if (first_check..end).contains(&part) {
                self.fates[*at] = Fate::Unfit;
                return Ok(());
            }
            first_check = end;
        }
        Err(RegistryError::Refused { part, source })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rejected(part: usize) -> Result<(), RegistryError> {
        Err(RegistryError::Refused { part, source: Box::new(RegistryError::Conflict) })
    }

    #[test]
    fn rejected_states_are_skipped_and_the_others_are_written() {
        let mut batch = Batch { fates: vec![Fate::Left; 4], own: vec![1, 0, 2, 1], fence: 1 };
        let mut take = |result| {
            let open = batch.open();
            batch.take(&open, result).expect("it goes on");
            batch.open()
        };
        assert_eq!(take(rejected(1)), [0, 2, 3]);
        // Three states, the fence, the first state's check, and then the next state's second check.
        assert_eq!(take(rejected(6)), [0, 3]);
        assert!(take(Ok(())).is_empty());
        assert_eq!(batch.fates, [Fate::Written, Fate::Overtaken, Fate::Unfit, Fate::Written]);
    }

    #[test]
    fn a_failed_fence_ends_the_batch() {
        let mut batch = Batch { fates: vec![Fate::Left; 2], own: vec![0, 0], fence: 1 };
        assert!(matches!(batch.take(&[0, 1], rejected(2)), Err(RegistryError::Refused { part: 2, .. })));
        assert!(matches!(batch.take(&[0, 1], Err(RegistryError::Lost)), Err(RegistryError::Lost)));
        assert_eq!(batch.fates, [Fate::Left, Fate::Left]);
    }
}
