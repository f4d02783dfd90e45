//! The tiered topics that were deleted without a snapshot, as during an outage of the store. No snapshot can
//! tell that it lacks their last records, so the registry does, and their undelete fails.

use loggos_boxed::boxed;
use loggos_protocol::ids::{TopicId, TopicName};
use loggos_protocol::registry::record::Record;
use loggos_registry::{Op, Registry, RegistryError};
use serde::{Deserialize, Serialize};

use crate::catalog::{self, TIER};
use crate::snapshot::topic_id_text;

const PATH: &str = "/tier/unsaved";
/// So many of the last deletions are kept, which fit a node whatever their names.
const DELETIONS_MAX: usize = 2000;
/// A write is repeated so often while other brokers change the node.
const ATTEMPTS: usize = 10;

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Deletion {
    name: TopicName,
    #[serde(with = "topic_id_text")]
    id: TopicId,
    /// The number of the newest snapshot at that time.
    snapshot: u64,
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
        self.deletions.iter().any(|one| one.name == *name && (one.id == id || one.snapshot >= snapshot))
    }

    fn add(&mut self, topics: &[(TopicName, TopicId)], snapshot: u64) {
        for (name, id) in topics {
            self.deletions.retain(|one| one.name != *name);
            self.deletions.push(Deletion { name: name.clone(), id: *id, snapshot });
        }
        self.deletions.drain(..self.deletions.len().saturating_sub(DELETIONS_MAX));
    }
}

#[boxed]
pub async fn read(registry: &Registry) -> Result<Unsaved, RegistryError> {
    Ok(catalog::decode(registry.session().get_latest(PATH).await?.as_ref())?.0)
}

/// Records that these `topics` were deleted without a snapshot.
#[boxed]
pub async fn record(registry: &Registry, topics: &[(TopicName, TopicId)]) -> Result<(), RegistryError> {
    let session = registry.session();
    let newest = catalog::read(registry).await?.0.newest.number;
    session.create_path(TIER).await?;

    for _ in 0..ATTEMPTS {
        let (mut unsaved, version) = catalog::decode::<Unsaved>(session.get_latest(PATH).await?.as_ref())?;
        unsaved.add(topics, newest);

        let path = PATH.to_owned();
        let data = unsaved.to_bytes();
        let op = if version.is_some() { Op::Set { path, data, version } } else { Op::create(path, data) };
        match session.multi(&[op]).await {
            Err(RegistryError::Refused { .. }) => {}
            written => return written.map(drop),
        }
    }
    Err(RegistryError::Conflict)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deletion_without_a_snapshot_concerns_its_topic_and_earlier_ones_of_its_name() {
        let name = TopicName::new("a");
        let [earlier, own, later] = [1, 2, 3].map(|byte| TopicId::from_bytes([byte; 16]));
        let mut unsaved = Unsaved::default();
        unsaved.add(&[(name.clone(), own)], 7);

        assert!(unsaved.includes(&name, own, 8) && unsaved.includes(&name, earlier, 7));
        assert!(!unsaved.includes(&name, later, 8) && !unsaved.includes(&"b".into(), earlier, 5));
    }
}
