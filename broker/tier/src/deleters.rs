//! Who has deleted each tiered topic. ACLs go by a topic's name, which can pass to another team, so they
//! can't tell who may get a deleted topic's records from a snapshot.

use loggos_boxed::boxed;
use loggos_protocol::ids::TopicId;
use loggos_protocol::registry::record::Record;
use loggos_registry::{Registry, RegistryError};
use serde::{Deserialize, Serialize};

use crate::catalog;

const PATH: &str = "/tier/deleters";
/// The most bytes of the node, which each deletion rewrites. That is about 5,000 topics.
const BYTES_MAX: usize = 128 << 10;
/// The bytes of JSON around a principal's name, and those of a topic's id.
const DELETER_BYTES: usize = 30;
const TOPIC_BYTES: usize = 25;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Deleter {
    principal: String,
    /// The ids of the topics, the oldest deletion first.
    topics: Vec<String>,
}

/// The principals that have deleted tiered topics, in the order of their last deletions.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct TopicDeleters {
    deleters: Vec<Deleter>,
}

impl Record for TopicDeleters {
    const WHAT: &'static str = "the deleters of tiered topics";
}

impl TopicDeleters {
    pub fn has_deleted(&self, principal: &str, topic: TopicId) -> bool {
        let topic = topic.to_string();
        self.deleters.iter().any(|one| one.principal == principal && one.topics.contains(&topic))
    }

    fn add(&mut self, principal: &str, topics: &[TopicId]) {
        let own = self.deleters.extract_if(.., |one| one.principal == principal);
        let mut all = Vec::from_iter(own.flat_map(|one| one.topics));
        all.extend(topics.iter().map(ToString::to_string));
        self.deleters.push(Deleter { principal: principal.to_owned(), topics: all });

        // Forget the oldest deletions of the principal that has the most, so that one team's tests don't
        // displace another team's deletion. Its records then need an administrator, so nothing leaks.
        while self.bytes() > BYTES_MAX
            && let Some(busiest) = self.deleters.iter_mut().rev().max_by_key(|one| one.topics.len())
        {
            busiest.topics.drain(..busiest.topics.len().div_ceil(100));
            self.deleters.retain(|one| !one.topics.is_empty());
        }
    }

    fn bytes(&self) -> usize {
        let bytes = |one: &Deleter| DELETER_BYTES + one.principal.len() + TOPIC_BYTES * one.topics.len();
        self.deleters.iter().map(bytes).sum()
    }
}

#[boxed]
pub async fn read(registry: &Registry) -> Result<TopicDeleters, RegistryError> {
    Ok(catalog::decode(registry.session().get_latest(PATH).await?.as_ref())?.0)
}

/// Records that `principal` is authorized to delete these `topics`, and is about to.
#[boxed]
pub async fn record(registry: &Registry, principal: &str, topics: &[TopicId]) -> Result<(), RegistryError> {
    let add = |deleters: &mut TopicDeleters| {
        deleters.add(principal, topics);
        true
    };
    catalog::update(registry, PATH, add).await
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: u128) -> TopicId {
        TopicId::from_bytes(number.to_be_bytes())
    }

    #[test]
    fn a_busy_deleter_displaces_only_its_own_oldest_deletions() {
        let mut deleters = TopicDeleters::default();
        deleters.add("User:payroll", &[id(1)]);
        for batch in 1..=20 {
            deleters.add("User:ci", &Vec::from_iter((0..1000).map(|number| id(batch * 1000 + number))));
        }

        assert!(deleters.to_bytes().len() <= BYTES_MAX + 100);
        assert!(deleters.has_deleted("User:payroll", id(1)) && !deleters.has_deleted("User:ci", id(1)));
        assert!(deleters.has_deleted("User:ci", id(17_000)) && !deleters.has_deleted("User:ci", id(1000)));
    }
}
