//! The proof that a user has deleted a topic. A topic that is merely absent from the registry has none: its
//! nodes may have been removed by hand, or the registry may be an old copy.

use std::collections::{BTreeMap, BTreeSet};

use super::path;
use crate::ids::{TopicId, TopicName};

/// Proof that the topic with one id is deleted. It comes only from the registry's record of deletions, or
/// from [`SeenMarks`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Deletion(TopicId);

impl Deletion {
    /// The deletions in the value of a node under `/cluster/deleted_topics`, which has one id per line.
    pub fn recorded_in(node: &[u8]) -> Vec<Self> {
        String::from_utf8_lossy(node).lines().filter_map(TopicId::parse).map(Self).collect()
    }

    /// The id of the deleted topic.
    pub const fn topic_id(self) -> TopicId {
        self.0
    }
}

/// The deletion marks that a watch has reported. A mark may last for less time than a read takes, and names
/// no topic id, so this also notes which ids have had the name meanwhile.
#[derive(Debug, Default)]
pub struct SeenMarks {
    marked: BTreeSet<TopicName>,
    ids: BTreeMap<TopicName, BTreeSet<TopicId>>,
}

impl SeenMarks {
    /// The topic whose deletion mark is at `path`.
    pub fn topic_of(path: &str) -> Option<TopicName> {
        path.strip_prefix(path::DELETE_TOPICS)?.strip_prefix('/').map(TopicName::new)
    }

    /// Notes a node that exists or has changed.
    pub fn note(&mut self, path: &str) {
        if let Some(name) = Self::topic_of(path) {
            self.marked.insert(name);
        } else if let Some((name, id)) = identity_at(path) {
            self.ids.entry(name).or_default().insert(id);
        }
    }

    /// The deletion of a topic that is gone, if a mark was seen that can have been on no other topic. An
    /// unmarked `successor` has the name now.
    pub fn deletion_of(&self, name: &TopicName, id: TopicId, successor: Option<TopicId>) -> Option<Deletion> {
        let mut ids = self.ids.get(name).into_iter().flatten();
        let is_only_candidate = ids.all(|seen| *seen == id || Some(*seen) == successor);
        (self.marked.contains(name) && is_only_candidate).then_some(Deletion(id))
    }

    /// Forgets all but the names that `keep` accepts.
    pub fn retain(&mut self, keep: impl Fn(&TopicName) -> bool) {
        self.marked.retain(&keep);
        self.ids.retain(|name, _| keep(name));
    }
}

/// The reverse of [`path::identity`].
fn identity_at(path: &str) -> Option<(TopicName, TopicId)> {
    let (name, child) = path.strip_prefix(path::TOPICS)?.strip_prefix('/')?.split_once('/')?;
    let id = TopicId::parse(child)?;
    Some((TopicName::new(name), id))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_counts_only_if_no_other_topic_can_have_had_it() {
        let name = TopicName::new("orders");
        let [own, other] = [1, 2].map(|byte| TopicId::from_bytes([byte; 16]));
        let mut marks = SeenMarks::default();

        for path in
            [path::identity(&name, own), path::DELETE_TOPICS.to_owned(), path::deletion(&"other".into())]
        {
            marks.note(&path);
        }
        assert_eq!(marks.deletion_of(&name, own, None), None);

        marks.note(&path::deletion(&name));
        assert_eq!(marks.deletion_of(&name, own, None), Some(Deletion(own)));

        marks.note(&path::identity(&name, other));
        assert_eq!(marks.deletion_of(&name, own, None), None);
        assert_eq!(marks.deletion_of(&name, own, Some(other)), Some(Deletion(own)));
    }
}
