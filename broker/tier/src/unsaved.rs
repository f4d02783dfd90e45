//! The tiered topics that were deleted without a snapshot, as during an outage of the store, or while a
//! leader may have taken records. No snapshot can tell that it lacks their last records, so the registry
//! does, and their undelete fails.

use loggos_boxed::boxed;
use loggos_protocol::ids::{TopicId, TopicName};
use loggos_protocol::registry::record::Record;
use loggos_registry::{Registry, RegistryError};
use serde::{Deserialize, Serialize};

use crate::catalog;
use crate::snapshot::topic_id_text;

const PATH: &str = "/tier/unsaved";
/// So many of the last deletions are kept, which fit a node whatever their names.
const DELETIONS_MAX: usize = 2000;

/// What is known of the snapshot that precedes a topic's deletion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LastSnapshot {
    /// All leaders have confirmed that their logs end where they did before the snapshot.
    Confirmed,
    Unconfirmed,
    Missing,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Deletion {
    name: TopicName,
    #[serde(with = "topic_id_text")]
    id: TopicId,
    /// The number of the newest snapshot at that time.
    snapshot: u64,
    /// Set if only a leader's confirmation is missing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_snapshot: bool,
}

/// The last such deletion of each name, the oldest first.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Unsaved {
    deletions: Vec<Deletion>,
}

impl Record for Unsaved {
    const WHAT: &'static str = "the topics that were deleted without a snapshot";
}

impl Unsaved {
    /// Whether the topic `id`, as `snapshot` has it, or a later topic of its name was deleted without one.
    pub fn includes(&self, name: &TopicName, id: TopicId, snapshot: u64) -> bool {
        let mut missing = self.deletions.iter().filter(|one| !one.has_snapshot);
        missing.any(|one| one.name == *name && (one.id == id || one.snapshot >= snapshot))
    }

    /// Whether the topic `id` may have got records after the snapshot of its deletion.
    pub fn is_unconfirmed(&self, id: TopicId) -> bool {
        self.deletions.iter().any(|one| one.has_snapshot && one.id == id)
    }

    /// Returns whether anything has changed.
    fn add(&mut self, topics: &[(TopicName, TopicId, LastSnapshot)], snapshot: u64) -> bool {
        let before = self.deletions.clone();
        for (name, id, last) in topics {
            if *last == LastSnapshot::Confirmed {
                // An earlier attempt to delete this topic may have left a note, and then failed.
                self.deletions.retain(|one| one.id != *id);
                continue;
            }

            self.deletions.retain(|one| one.name != *name);
            let has_snapshot = *last == LastSnapshot::Unconfirmed;
            self.deletions.push(Deletion { name: name.clone(), id: *id, snapshot, has_snapshot });
        }

        self.deletions.drain(..self.deletions.len().saturating_sub(DELETIONS_MAX));
        self.deletions != before
    }
}

#[boxed]
pub async fn read(registry: &Registry) -> Result<Unsaved, RegistryError> {
    Ok(catalog::decode(registry.session().get_latest(PATH).await?.as_ref())?.0)
}

/// Records which of these `topics`, whose deletion follows, may have more records than their last snapshot.
#[boxed]
pub async fn record(
    registry: &Registry,
    topics: &[(TopicName, TopicId, LastSnapshot)],
) -> Result<(), RegistryError> {
    let newest = catalog::read(registry).await?.0.newest.number;
    catalog::update(registry, PATH, |unsaved: &mut Unsaved| unsaved.add(topics, newest)).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deletion_without_a_snapshot_concerns_its_topic_and_earlier_ones_of_its_name() {
        let name = TopicName::new("a");
        let [earlier, own, later] = [1, 2, 3].map(|byte| TopicId::from_bytes([byte; 16]));
        let mut unsaved = Unsaved::default();
        unsaved.add(&[(name.clone(), own, LastSnapshot::Missing)], 7);

        assert!(unsaved.includes(&name, own, 8) && unsaved.includes(&name, earlier, 7));
        assert!(!unsaved.includes(&name, later, 8) && !unsaved.includes(&"b".into(), earlier, 5));
    }

    #[test]
    fn a_confirmed_deletion_ends_the_doubt_of_an_earlier_attempt() {
        let name = TopicName::new("a");
        let id = TopicId::from_bytes([1; 16]);
        let mut unsaved = Unsaved::default();
        assert!(!unsaved.add(&[(name.clone(), id, LastSnapshot::Confirmed)], 7));

        unsaved.add(&[(name.clone(), id, LastSnapshot::Unconfirmed)], 7);
        assert!(unsaved.is_unconfirmed(id) && !unsaved.includes(&name, id, 7));

        assert!(unsaved.add(&[(name, id, LastSnapshot::Confirmed)], 8));
        assert!(!unsaved.is_unconfirmed(id));
    }
}
