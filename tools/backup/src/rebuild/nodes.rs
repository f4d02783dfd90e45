//! Turns a plan into the registry's nodes (docs/internals/registry.md). Pure.
//!
//! Nothing here may make a broker delete a record. So no topic has a retention, is compacted or is tiered,
//! and the balancer is off. The tier's catalog is absent: brokers then find snapshots in their store that the
//! registry doesn't know, and neither upload to it nor collect its objects (decision 0050).

use loggos_config::Configs;
use loggos_config::keys::topic as keys;
use loggos_protocol::acl::{AclEntry, Operation, Permission, ResourcePattern, ResourceType, WILDCARD};
use loggos_protocol::ids::{BrokerId, LeaderEpoch, TopicName};
use loggos_protocol::registry::access::{self, AclRecord};
use loggos_protocol::registry::path;
use loggos_protocol::registry::record::{
    ClusterIdRecord, ConfigRecord, LifeRecord, PartitionState, ProducerIdBlock, Record, TopicRecord,
};
use loggos_tier::snapshot::Nodes;

use super::plan::{Plan, RESERVED_BROKER_IDS, Topic};

/// The node that marks a rebuilt registry. It has the checksum of all other nodes.
pub const MARK: &str = "/cluster/rebuilt";
/// The principal of the ACLs that keep resources closed. It stands for nobody.
pub const NOBODY: &str = "User:loggos-rebuild";

/// More elections than a partition had after its last record. Clients ignore metadata with a lower epoch.
const EPOCH_GAP: i32 = 100_000;
/// More producer ids than were given out after the highest one in a log.
const PRODUCER_ID_GAP: i64 = 1 << 32;
/// More broker ids than were given to servers without a summary.
const BROKER_ID_GAP: i32 = 1000;
/// A higher broker id was set by hand, and no cluster generates enough to reach it.
const GENERATED_BROKER_ID_MAX: i32 = 100_000;

/// The configs of every topic. They override the brokers' defaults, which could delete records or elect a
/// shorter replica.
const CONFIGS: [(&str, &str); 4] = [
    (keys::cleanup_policy.name, "delete"),
    (keys::retention_bytes.name, "-1"),
    (keys::retention_ms.name, "-1"),
    (keys::unclean_leader_election_enable.name, "false"),
];

#[derive(Debug, PartialEq, Eq)]
pub struct Tree {
    /// Data by path. Parents without data may be left out.
    pub nodes: Nodes,
    /// The version of the node that generates broker ids.
    pub broker_id_version: i32,
}

impl Tree {
    pub fn of(plan: &Plan) -> Self {
        let ids = plan.brokers.keys().map(|id| id.raw());
        let highest_id = ids.filter(|id| *id <= GENERATED_BROKER_ID_MAX).fold(RESERVED_BROKER_IDS, i32::max);
        let mut tree = Self {
            nodes: Nodes::from(path::ROOTS.map(|root| (root.to_owned(), Vec::new()))),
            broker_id_version: highest_id - RESERVED_BROKER_IDS + BROKER_ID_GAP,
        };
        tree.nodes.insert(path::CONTROLLER_EPOCH.to_owned(), b"0".to_vec());
        tree.put(path::CLUSTER_ID.to_owned(), &ClusterIdRecord::new(plan.cluster_id.clone()));

        let last_producer_id = plan.highest_producer_id.raw().saturating_add(PRODUCER_ID_GAP);
        tree.put(path::PRODUCER_IDS.to_owned(), &ProducerIdBlock::new(BrokerId::NONE, 0, last_producer_id));

        tree.add_lives(plan);
        for (name, topic) in &plan.topics {
            tree.add_topic(name, topic);
        }
        if plan.enforces_acls {
            tree.close_resources();
        }

        tree.add_mark();
        tree
    }

    fn put(&mut self, path: String, record: &impl Record) {
        self.nodes.insert(path, record.to_bytes());
    }

    /// A broker stays in its ISRs only if its directories know the life that the registry names.
    fn add_lives(&mut self, plan: &Plan) {
        for (id, life) in &plan.brokers {
            if life.name.is_empty() {
                self.nodes.insert(path::lives(*id), Vec::new());
            } else {
                self.put(path::lives(*id), &LifeRecord::new(life.name.clone()));
            }

            if life.is_stopped_cleanly {
                self.nodes.insert(path::stop(*id), life.name.clone().into_bytes());
            }
        }
    }

    /// Partitions have no leader, so that the controller elects one from the ISR in the next epoch.
    fn add_topic(&mut self, name: &TopicName, topic: &Topic) {
        let replicas = topic.partitions.iter().map(|(id, partition)| (*id, partition.replicas.clone()));
        self.put(path::topic(name), &TopicRecord::new(topic.id, replicas.collect()));
        self.nodes.insert(path::identity(name, topic.id), Vec::new());

        let mut configs = Configs::from(CONFIGS.map(|(key, value)| (key.to_owned(), value.to_owned())));
        // A new topic with three replicas would get this too (decision 0030).
        if topic.partitions.values().all(|partition| partition.replicas.len() >= 3) {
            configs.insert(keys::min_insync_replicas.name.to_owned(), "2".to_owned());
        }
        self.put(path::topic_config(name), &ConfigRecord::new(configs));

        // No checksum covers a batch's epoch, so a corrupt one must leave room for elections.
        let epoch = LeaderEpoch::new(topic.highest_epoch.raw().min(i32::MAX / 2) + EPOCH_GAP);
        for (id, partition) in &topic.partitions {
            debug_assert!(partition.replicas.starts_with(&partition.isr), "a complete replica is preferred");
            self.put(
                path::state(name, *id),
                &PartitionState::new(BrokerId::NONE, epoch, 0, partition.isr.clone()),
            );
        }
    }

    /// With `allow.everyone.if.no.acl.found`, the loss of its ACLs would open a resource to all users. Any
    /// ACL that matches it prevents that, so each type gets one that concerns no real user.
    fn close_resources(&mut self) {
        let entry = AclEntry {
            principal: NOBODY.to_owned(),
            permission: Permission::Deny,
            operation: Operation::All,
            host: WILDCARD.to_owned(),
        };
        let patterns = [
            ResourcePattern::cluster(),
            ResourcePattern::parse(ResourceType::Topic, WILDCARD),
            ResourcePattern::parse(ResourceType::Group, WILDCARD),
            ResourcePattern::parse(ResourceType::TransactionalId, WILDCARD),
        ];
        for pattern in &patterns {
            self.put(access::acl_path(pattern), &AclRecord::new(vec![entry.clone()]));
        }
    }

    fn add_mark(&mut self) {
        let mut checksum = crc32fast::Hasher::new();
        for (path, data) in &self.nodes {
            checksum.update(path.as_bytes());
            checksum.update(data);
        }
        self.nodes.insert(MARK.to_owned(), format!("{:08x}", checksum.finalize()).into_bytes());
    }
}
