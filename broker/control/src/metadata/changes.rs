//! Translates the paths from watch events into the parts of the metadata view that must be read again. Pure.

use std::collections::BTreeSet;

use loggos_protocol::ids::{BrokerId, GroupId, PartitionId, TopicName};
use loggos_protocol::registry::deletion::SeenMarks;
use loggos_protocol::registry::path::{self, Subject};

use super::{broker_states, links, offline, topic_defaults};

/// A part of the metadata view that is always read as a whole.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ViewPart {
    BrokerStates,
    LinkVerdict,
    /// The names of all topics.
    TopicList,
    /// The dynamic configs of all brokers. They are read together because they override each other: a new
    /// default combined with an outdated override could delete records.
    BrokerConfigs,
    /// The cluster-wide topic defaults that the brokers last agreed on, together with the defaults that each
    /// broker has published from its own configs.
    TopicDefaults,
    Controller,
    Deletions,
}

/// The topics and partition states that must be read again.
#[derive(Clone, Debug, Default)]
pub(super) struct TopicChanges {
    /// The topics whose replicas or configs have changed.
    pub nodes: BTreeSet<TopicName>,
    /// The topics that may have been created or deleted, so that none of their cached partition states can be
    /// kept.
    pub whole: BTreeSet<TopicName>,
    pub states: BTreeSet<(TopicName, PartitionId)>,
}

/// The parts of the metadata view that must be read again from the registry.
#[derive(Clone, Debug, Default)]
pub(super) struct ViewChanges {
    /// The brokers for which one of three nodes has changed: the registration, the persistent record of the
    /// broker's last run, or the list of offline replicas.
    pub brokers: BTreeSet<BrokerId>,
    /// The brokers whose report of the peers that they can't reach has changed.
    pub link_reports: BTreeSet<BrokerId>,
    pub topics: TopicChanges,
    /// The groups whose configs have changed.
    pub groups: BTreeSet<GroupId>,
    pub parts: BTreeSet<ViewPart>,
}

impl ViewChanges {
    /// Notes that the node at `path` was created, changed or deleted.
    pub fn add(&mut self, path: &str) {
        let broker_parents = [path::BROKER_IDS, path::BROKER_LIVES, offline::ROOT];
        if let Some(broker) = broker_parents.into_iter().find_map(|parent| broker_below(parent, path)) {
            self.brokers.insert(broker);
        } else if let Some(broker) = broker_below(links::ROOT, path) {
            self.link_reports.insert(broker);
        } else if let Some(group) = path::group_of_config(path) {
            self.groups.insert(group);
        } else {
            self.add_topic_or_part(path);
        }
    }

    fn add_topic_or_part(&mut self, path: &str) {
        // If `path` is a topic's deletion marker, reread that whole topic. The deletion may be complete. The
        // watcher forgets the marker after this update, and a topic that is found missing only later would
        // not count as deleted on purpose.
        self.topics.whole.extend(SeenMarks::topic_of(path));

        let part = match path::subject(path) {
            Subject::State(name, partition) => {
                self.topics.states.insert((name, partition));
                return;
            }
            Subject::Topic(name) => return self.topics.add(name, path),
            Subject::Topics => ViewPart::TopicList,
            Subject::BrokerConfigs => ViewPart::BrokerConfigs,
            Subject::Controller => ViewPart::Controller,
            Subject::Deletions => ViewPart::Deletions,
            Subject::Brokers | Subject::Other => match path {
                broker_states::NODE => ViewPart::BrokerStates,
                links::ROOT => ViewPart::LinkVerdict,
                topic_defaults::NODE => ViewPart::TopicDefaults,
                _ => return,
            },
        };
        self.parts.insert(part);
    }

    pub fn len(&self) -> usize {
        let TopicChanges { nodes, whole, states } = &self.topics;
        let of_topics = nodes.len() + whole.len() + states.len();
        self.brokers.len() + self.link_reports.len() + of_topics + self.groups.len() + self.parts.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

impl TopicChanges {
    /// Notes a changed node of a topic, other than a partition's state.
    fn add(&mut self, name: TopicName, path: &str) {
        if path == path::topic(&name) || path == path::topic_config(&name) {
            self.nodes.insert(name);
        } else if let Some(partition) = number_below(&path::partitions(&name), path) {
            self.states.insert((name.clone(), PartitionId::new(partition)));
            self.nodes.insert(name);
        } else {
            // The remaining nodes (the child that holds the topic's id, and the parent of its partitions) are
            // created and deleted only with the topic itself. So reread the whole topic.
            self.whole.insert(name);
        }
    }
}

fn broker_below(parent: &str, path: &str) -> Option<BrokerId> {
    number_below(parent, path).map(BrokerId::new)
}

/// The number that names the node at `path`; `None` unless the node is a child of `parent` with a numeric
/// name.
fn number_below(parent: &str, path: &str) -> Option<i32> {
    path.strip_prefix(parent)?.strip_prefix('/')?.parse().ok()
}
