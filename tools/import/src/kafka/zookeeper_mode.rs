//! Reads the metadata of Kafka clusters in ZooKeeper mode out of the tree. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::Hasher as _;

use loggos_config::Configs;
use loggos_protocol::ids::{PartitionId, TopicName};
use loggos_protocol::registry::access::{self, AclRecord};
use loggos_protocol::registry::path;
use loggos_protocol::registry::record::{
    ClusterIdRecord, ConfigRecord, PartitionState, ProducerIdBlock, Record, TopicRecord,
};
use siphasher::sip128::{Hasher128 as _, SipHasher};

use super::metadata::{Metadata, Partition, Topic};
use crate::zookeeper::Database;

/// Kafka's top-level nodes, by their beginnings.
const KAFKA_ROOTS: [&str; 13] = [
    "admin",
    "brokers",
    "cluster",
    "config",
    "consumers",
    "controller",
    "delegation_token",
    "feature",
    "isr_change_notification",
    "kafka-acl",
    "latest_producer_id_block",
    "log_dir_event_notification",
    "migration",
];

/// A node that Kafka can't have written. The parser's error is left out, since it could quote a credential.
#[derive(Debug, thiserror::Error)]
#[error("ZooKeeper's node {path} is not {what} in a known format")]
pub struct NodeError {
    path: String,
    what: &'static str,
}

/// The metadata of the cluster `only`, or of all clusters, by cluster id.
pub fn clusters(tree: &Database, only: Option<&str>) -> Result<BTreeMap<String, Metadata>, NodeError> {
    let changes = tree.paths().filter_map(|path| tree.node(path)).map(|node| node.mzxid.max(node.pzxid));
    let position = (0, changes.max().unwrap_or_default().raw());

    let mut clusters = BTreeMap::new();
    for root in tree.paths().filter_map(|path| path.strip_suffix(path::CLUSTER_ID)) {
        let chroot = Chroot { tree, root };
        // Another application may have a node of that name.
        if let Ok(Some(ClusterIdRecord { id, .. })) = chroot.record(path::CLUSTER_ID)
            && only.is_none_or(|only| only == id)
        {
            let metadata = Metadata { position, ..chroot.metadata(&id)? };
            clusters.insert(id, metadata);
        }
    }
    Ok(clusters)
}

/// The number of voters in the ensemble; 0 for a standalone server.
pub fn voters(tree: &Database) -> usize {
    let config = String::from_utf8_lossy(tree.data("/zookeeper/config").unwrap_or_default());
    config.lines().filter(|line| line.starts_with("server.") && !line.contains(":observer")).count()
}

struct Chroot<'a> {
    tree: &'a Database,
    root: &'a str,
}

impl Chroot<'_> {
    fn children(&self, path: &str) -> Vec<&str> {
        self.tree.children(&format!("{}{path}", self.root))
    }

    fn data(&self, path: &str) -> Option<&[u8]> {
        self.tree.data(&format!("{}{path}", self.root)).filter(|data| !data.is_empty())
    }

    fn unreadable(&self, path: &str, what: &'static str) -> NodeError {
        NodeError { path: format!("{}{path}", self.root), what }
    }

    fn record<R: Record>(&self, path: &str) -> Result<Option<R>, NodeError> {
        self.data(path).map(R::from_bytes).transpose().map_err(|_| self.unreadable(path, R::WHAT))
    }

    fn configs(&self, path: &str) -> Result<Configs, NodeError> {
        Ok(self.record::<ConfigRecord>(path)?.map(|record| record.config).unwrap_or_default())
    }

    fn metadata(&self, cluster_id: &str) -> Result<Metadata, NodeError> {
        let mut metadata = Metadata { left_behind: self.left_behind(), ..Metadata::default() };
        let deleted = self.children(path::DELETE_TOPICS);
        for name in self.children(path::TOPICS).into_iter().filter(|name| !deleted.contains(name)) {
            let topic = TopicName::new(name);
            metadata.topic_configs.insert(name.to_owned(), self.configs(&path::topic_config(&topic))?);
            metadata.topics.insert(topic.clone(), self.topic(cluster_id, &topic)?);
        }

        for name in self.children(path::BROKER_CONFIGS) {
            let configs = self.configs(&format!("{}/{name}", path::BROKER_CONFIGS))?;
            metadata.broker_configs.insert(name.to_owned(), configs);
        }

        let paths = self.tree.paths().filter_map(|path| path.strip_prefix(self.root));
        for path in paths.filter(|path| self.data(path).is_some()) {
            if let Some(entity) = access::entity_at(path) {
                metadata.client_configs.insert(access::entity_path(&entity), self.configs(path)?);
            } else if path.starts_with("/kafka-acl/") || path.starts_with("/kafka-acl-extended/") {
                let pattern =
                    access::pattern_at(path).ok_or_else(|| self.unreadable(path, AclRecord::WHAT))?;
                let entries = self.record::<AclRecord>(path)?.into_iter().flat_map(|record| record.acls);
                metadata.acls.insert(access::acl_path(&pattern), entries.collect());
            }
        }

        let block = self.record::<ProducerIdBlock>(path::PRODUCER_IDS)?.and_then(|block| block.range());
        metadata.next_producer_id = block.map_or(0, |(_, end)| end.saturating_add(1));
        Ok(metadata)
    }

    fn topic(&self, cluster_id: &str, name: &TopicName) -> Result<Topic, NodeError> {
        let node = path::topic(name);
        let record =
            self.record::<TopicRecord>(&node)?.ok_or_else(|| self.unreadable(&node, TopicRecord::WHAT))?;
        let id = record.id().map_or_else(|| derived_id(cluster_id, name), |id| id.to_bytes());

        let mut partitions = BTreeMap::<PartitionId, Partition>::new();
        for (partition, replicas) in &record.partitions {
            let state = self.record::<PartitionState>(&path::state(name, *partition))?;
            let read = Partition {
                replicas: replicas.clone(),
                adding: record.adding_replicas.get(partition).cloned().unwrap_or_default(),
                removing: record.removing_replicas.get(partition).cloned().unwrap_or_default(),
                leader_epoch: state.as_ref().map(|state| state.leader_epoch).unwrap_or_default(),
                isr: state.map_or_else(|| replicas.clone(), |state| state.isr),
                ..Partition::default()
            };
            partitions.insert(*partition, read);
        }
        Ok(Topic { id, partitions })
    }

    fn left_behind(&self) -> BTreeSet<String> {
        let mut notes = BTreeSet::new();
        let deleted = self.children(path::DELETE_TOPICS).into_iter();
        notes.extend(deleted.map(|name| format!("topic {name}, which is marked for deletion")));
        let groups = self.children(path::GROUPS).into_iter();
        notes.extend(groups.map(|name| format!("the offsets that group {name} keeps in ZooKeeper")));
        if !self.children("/delegation_token/tokens").is_empty() {
            notes.insert("the delegation tokens".to_owned());
        }
        if self.data("/admin/reassign_partitions").is_some() {
            notes.insert("the reassignment that /admin/reassign_partitions requests".to_owned());
        }

        let is_kafka = |name: &str| match self.root.split('/').nth(1) {
            Some(top) => name == top,
            None => KAFKA_ROOTS.iter().any(|root| name.starts_with(root)),
        };
        let others =
            self.tree.children("/").into_iter().filter(|name| *name != "zookeeper" && !is_kafka(name));
        notes.extend(others.map(|name| format!("ZooKeeper's /{name}, which is not this cluster's")));
        notes
    }
}

/// The id of a topic from before Kafka 2.8, which every broker's import must derive alike.
fn derived_id(cluster_id: &str, name: &TopicName) -> [u8; 16] {
    let mut hasher = SipHasher::new();
    hasher.write(format!("{cluster_id}/{name}").as_bytes());
    hasher.finish128().as_bytes()
}
