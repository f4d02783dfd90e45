//! This broker's replicas of one topic, which each batch of a request looks up.

use std::collections::VecDeque;

use loggos_protocol::ids::PartitionId;

/// A map by partition id. A lookup needs no search while the ids have no gaps.
#[derive(Clone)]
pub(crate) struct TopicReplicas<T> {
    /// Ascending by id. Topics are created and deleted in that order, so both ends are cheap to change.
    replicas: VecDeque<(PartitionId, T)>,
}

impl<T> Default for TopicReplicas<T> {
    fn default() -> Self {
        Self { replicas: VecDeque::new() }
    }
}

impl<T> TopicReplicas<T> {
    #[inline]
    pub(crate) fn get(&self, id: PartitionId) -> Option<&T> {
        let at_own_index =
            self.replicas.get(id.raw().cast_unsigned() as usize).filter(|(found, _)| *found == id);
        let (_, replica) = at_own_index.or_else(|| self.replicas.get(self.search(id).ok()?))?;
        Some(replica)
    }

    pub(super) fn insert(&mut self, id: PartitionId, replica: T) {
        match self.search(id) {
            Ok(index) => self.replicas[index].1 = replica,
            Err(index) => self.replicas.insert(index, (id, replica)),
        }
    }

    pub(super) fn remove(&mut self, id: PartitionId) -> Option<T> {
        let (_, replica) = self.replicas.remove(self.search(id).ok()?)?;
        Some(replica)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.replicas.is_empty()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &(PartitionId, T)> {
        self.replicas.iter()
    }

    fn search(&self, id: PartitionId) -> Result<usize, usize> {
        self.replicas.binary_search_by_key(&id, |(id, _)| *id)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn it_is_a_sorted_map(changes in prop::collection::vec((0..8, prop::option::weighted(0.8, any::<u8>())), 0..40)) {
            let (mut replicas, mut model) = (TopicReplicas::default(), BTreeMap::new());
            for (id, change) in changes {
                let id = PartitionId::new(id);
                if let Some(replica) = change {
                    replicas.insert(id, replica);
                    model.insert(id, replica);
                } else {
                    prop_assert_eq!(replicas.remove(id), model.remove(&id));
                }

                prop_assert!(replicas.iter().copied().eq(model.clone()));
                for id in (-1..9).map(PartitionId::new) {
                    prop_assert_eq!(replicas.get(id), model.get(&id));
                }
            }
        }
    }
}
