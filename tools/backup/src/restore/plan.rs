//! What a snapshot becomes in the new cluster. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use loggos_config::offset_usage::{OffsetTally, OffsetUsage};
use loggos_config::{BrokerConfig, Configs, TopicConfig, keys};
use loggos_control::group::offsets_topic;
use loggos_control::group::record::HeadRecord;
use loggos_control::security::audit;
use loggos_planner::Broker;
use loggos_protocol::acl::{
    ANY_USER, AclEntry, Operation, Permission, ResourcePattern, ResourceType, WILDCARD,
};
use loggos_protocol::ids::{
    BrokerId, LeaderEpoch, Offset, PartitionId, Timestamp, TopicName, TopicPartition,
};
use loggos_protocol::registry::access::{self, AclRecord};
use loggos_protocol::registry::group::{GroupMark, OffsetRecord, RunBy};
use loggos_protocol::registry::path;
use loggos_protocol::registry::policy_path::{self, is_within};
use loggos_protocol::registry::record::{ConfigRecord, ProducerIdBlock, Record, TopicRecord};
use loggos_protocol::registry::transaction::{Outcome, Producer, TransactionRecord, TransactionState};
use loggos_registry::NewTopic;
use loggos_share::{NewerState, RestoredShares};
use loggos_tier::coverage::is_left_out;
use loggos_tier::decisions::Decisions;
use loggos_tier::retention::keep_retention;
use loggos_tier::snapshot::{Nodes, Snapshot, TopicSnapshot};
use loggos_trust::{ClusterSecret, RegistryUser};

use super::error::{RestoreError, some_of};

/// More elections than a partition had after its snapshot. Clients ignore metadata with a lower epoch.
const EPOCHS_PER_GENERATION: i64 = 100_000;
/// More producer ids than the old cluster gave out after its snapshot.
const PRODUCER_ID_GAP: i64 = 1 << 32;
/// The replication factor that `loggos.replicas.grow` brings a topic to, with two in sync.
const GROWN: usize = 3;
/// The subtrees that are copied besides those of ACLs, users and quotas.
const COPIED: [&str; 6] = [
    path::GROUP_CONFIGS,
    path::CLIENT_METRICS_CONFIGS,
    policy_path::REGISTRY_USERS,
    policy_path::FORMER_REGISTRY_USERS,
    policy_path::CERTIFICATES,
    "/cluster/security/users",
];

/// The live brokers with their racks.
pub type Brokers = BTreeMap<BrokerId, Option<String>>;
/// The end offsets of the restored partitions, by their topics' old names.
pub type Ends = BTreeMap<TopicPartition, Offset>;

pub struct Topic {
    pub new: NewTopic,
    /// Without heads and tails unless it is tiered.
    pub old: TopicSnapshot,
    /// The highest leader epoch that the snapshot knows.
    last_epoch: LeaderEpoch,
}

pub struct Plan {
    /// The generation of the snapshot's cluster.
    generation: u32,
    /// The topics to create, by their old names.
    pub topics: BTreeMap<TopicName, Topic>,
    /// The topics that come back empty, although they hadn't opted out of the backup.
    pub untiered: Vec<TopicName>,
    pub decisions: Arc<Decisions>,
    /// ACLs, users, quotas and the configs of groups and of all brokers.
    pub settings: Nodes,
    /// The groups' own nodes, without members.
    pub groups: Nodes,
    offsets: BTreeMap<String, (TopicPartition, OffsetRecord)>,
    shares: RestoredShares,
    /// The topologies of streams groups.
    topologies: Nodes,
    pub first_producer_id: i64,
    /// What differs from the old cluster.
    pub notes: Vec<String>,
}

fn decode<R: Record>(nodes: &Nodes, path: &str) -> Result<Option<R>, RestoreError> {
    let record = nodes.get(path).filter(|data| !data.is_empty()).map(|data| R::from_bytes(data));
    record.transpose().map_err(|source| RestoreError::Node { path: path.to_owned(), source })
}

impl Plan {
    /// Plans the restore of `snapshot` onto `brokers`. `secret` is the new cluster's secret.
    pub fn new(
        snapshot: Snapshot,
        nodes: &Nodes,
        brokers: &Brokers,
        secret: Option<&ClusterSecret>,
    ) -> Result<Self, RestoreError> {
        let decisions =
            Decisions::of(&snapshot, nodes).map_err(|(path, source)| RestoreError::Node { path, source })?;
        let block = decode::<ProducerIdBlock>(nodes, path::PRODUCER_IDS)?.and_then(|block| block.range());
        let mut plan = Self {
            generation: snapshot.header.generation,
            topics: BTreeMap::new(),
            untiered: Vec::new(),
            decisions: Arc::new(decisions),
            settings: Nodes::new(),
            groups: Nodes::new(),
            offsets: BTreeMap::new(),
            shares: RestoredShares::default(),
            topologies: Nodes::new(),
            first_producer_id: block.map_or(0, |(_, last)| last.saturating_add(PRODUCER_ID_GAP)),
            notes: Vec::new(),
        };

        plan.add_settings(nodes, brokers.len(), secret)?;
        plan.add_topics(snapshot.topics, nodes, brokers)?;
        plan.add_groups(nodes);

        let kept = plan.topics.iter().filter(|(name, topic)| **name == topic.new.name);
        let kept: BTreeMap<_, _> = kept.map(|(name, topic)| (topic.new.id, name)).collect();
        let (shares, unreadable) =
            RestoredShares::new(nodes, &kept).map_err(|NewerState(path)| RestoreError::NewerNode(path))?;
        plan.shares = shares;
        plan.note(
            "These share partitions have no readable state, and start at their first record",
            unreadable,
        );
        Ok(plan)
    }

    pub fn note(&mut self, what: &str, items: impl IntoIterator<Item = impl ToString>) {
        let items: Vec<_> = items.into_iter().map(|item| item.to_string()).collect();
        if !items.is_empty() {
            self.notes.push(format!("{what}: {}", items.join(", ")));
        }
    }

    fn add_settings(
        &mut self,
        nodes: &Nodes,
        brokers: usize,
        secret: Option<&ClusterSecret>,
    ) -> Result<(), RestoreError> {
        let mut locked = Vec::new();
        let mut broker_configs = Vec::new();
        for (path, data) in nodes {
            let (parent, name) = path.rsplit_once('/').unwrap_or_default();
            if parent == policy_path::REGISTRY_USERS
                && secret.is_none_or(|secret| RegistryUser::open(data, secret, path).is_none())
            {
                locked.push(name);
            } else if access::ROOTS.iter().chain(&COPIED).any(|root| is_within(path, root)) {
                if !data.is_empty() {
                    self.settings.insert(path.clone(), data.clone());
                }
            } else if parent == path::BROKER_CONFIGS && name != path::ALL_BROKERS {
                let record = decode::<ConfigRecord>(nodes, path)?;
                if record.is_some_and(|record| !record.config.is_empty()) {
                    broker_configs.push(name);
                }
            }
        }
        self.note("Registry users are left out, since they need the old secret", locked);
        self.note("The configs of single brokers are left out", broker_configs);

        let path = path::broker_config(None);
        let key = keys::broker::default_replication_factor.name;
        if let Some(mut record) = decode::<ConfigRecord>(nodes, &path)? {
            if exceeds(&record.config, key, brokers) {
                self.note("A default that needs more brokers is left out", [key]);
                record.config.remove(key);
            }
            self.settings.insert(path, record.to_bytes());
        }
        Ok(())
    }

    fn add_topics(
        &mut self,
        topics: BTreeMap<TopicName, TopicSnapshot>,
        nodes: &Nodes,
        brokers: &Brokers,
    ) -> Result<(), RestoreError> {
        let with_rack = |rack: &Option<String>| Broker { rack: rack.clone(), ..Broker::default() };
        let targets = brokers.iter().map(|(id, rack)| (*id, with_rack(rack))).collect();
        let mut loads = BTreeMap::new();
        let mut empty = Vec::new();
        let mut fitted = BTreeMap::<_, Vec<_>>::new();

        // The offsets topic is a copy of the registry, which its next reader makes again.
        for (old_name, mut old) in topics.into_iter().filter(|(_, topic)| topic.id != offsets_topic::ID) {
            let configs = decode::<ConfigRecord>(nodes, &path::topic_config(&old_name))?;
            let mut configs = configs.map(|record| record.config).unwrap_or_default();
            configs.retain(|key, _| !key.ends_with(".replication.throttled.replicas"));
            old.is_tiered &= keys::topic::remote_storage_enable.is_enabled(&configs);

            let mut name = old_name.clone();
            if name.as_str() == audit::TOPIC {
                if !old.is_tiered {
                    self.note("The old audit log is lost, since it wasn't tiered", [name]);
                    continue;
                }
                name = self.protect_old_audit_topic();
            }
            if !old.is_tiered {
                empty.push(name.clone());
            }
            if is_left_out(&old_name, &configs) {
                self.untiered.push(name.clone());
            }

            let record = decode::<TopicRecord>(nodes, &path::topic(&old_name))?;
            let wanted = record.as_ref().map_or(1, replication_factor);
            let factor = wanted.min(brokers.len());
            if factor < wanted {
                fitted.entry(fit(&mut configs, wanted, factor)).or_default().push(name.clone());
            }

            let replicas =
                loggos_planner::place(&targets, &mut loads, &[], old.partitions.len() as i32, factor);
            let new =
                NewTopic { name, id: old.id, replicas: replicas.ok_or(RestoreError::NoBroker)?, configs };
            let epochs = old.partitions.values().flat_map(|one| [one.leader_epoch, one.tail.last_epoch]);
            let last_epoch = epochs.max().unwrap_or_default();
            self.topics.insert(old_name, Topic { new, old, last_epoch });
        }

        self.note("These topics weren't tiered, and come back empty", empty);
        for (change, topics) in fitted {
            self.note(&change, [some_of(topics)]);
        }
        Ok(())
    }

    /// Gives each topic its old retention, where a broker would default to another. `time` is the snapshot's.
    pub fn keep_retention(&mut self, brokers: &[BrokerConfig], time: Timestamp) {
        let mut changes = BTreeMap::<_, Vec<_>>::new();
        let mut unknown = BTreeSet::new();
        let key = keys::topic::retention_ms.name;
        for Topic { new, old, .. } in self.topics.values_mut() {
            for broker in brokers {
                let mut retention = old.retention.clone();
                if retention.is_empty() && old.is_tiered && !new.configs.contains_key(key) {
                    // Release 0.2.0 didn't record it, but older records show that it was longer.
                    let config = TopicConfig::new(&new.configs, broker);
                    let mut heads =
                        old.partitions.values().map(|one| one.head).filter(|head| head.root.is_some());
                    if config.cleanup_policy.delete
                        && let Some(ms) = config.retention_ms
                        && heads.any(|head| head.oldest.raw() < time.raw().saturating_sub(ms))
                    {
                        retention.insert(key.to_owned(), "-1".to_owned());
                    }
                    unknown.insert(new.name.clone());
                }
                for change in keep_retention(&mut new.configs, &retention, broker) {
                    changes.entry(change).or_default().push(new.name.clone());
                }
            }
        }

        self.note("The snapshot lacks the old brokers' default retention, so check that of", unknown);
        for ((key, value), topics) in changes {
            self.note(&format!("To keep their retention, these topics get {key}={value}"), [some_of(topics)]);
        }
    }

    /// The new cluster has an audit topic of its own. The old one gets another name, and an ACL in place of
    /// the brokers' rule for that topic.
    fn protect_old_audit_topic(&mut self) -> TopicName {
        let name = format!("{}_{}", audit::TOPIC, self.generation);
        let principal = ANY_USER.to_owned();
        let host = WILDCARD.to_owned();
        let deny = AclEntry { principal, permission: Permission::Deny, operation: Operation::All, host };
        let path = access::acl_path(&ResourcePattern::parse(ResourceType::Topic, &name));
        self.settings.insert(path, AclRecord::new(vec![deny]).to_bytes());
        self.note("The old audit log has another name, and an ACL that denies it to all users", [&name]);
        TopicName::new(name)
    }

    fn add_groups(&mut self, nodes: &Nodes) {
        for (path, data) in nodes {
            match path.split('/').collect::<Vec<_>>()[..] {
                ["", "consumers", _] => {
                    let emptied = HeadRecord::from_bytes(data).map(|old| {
                        let mut head = HeadRecord::new(old.kind, old.generation);
                        head.protocol_type = old.protocol_type;
                        head.creator = old.creator;
                        head.to_bytes()
                    });
                    self.groups.insert(path.clone(), emptied.unwrap_or_else(|_| data.clone()));
                }
                ["", "consumers", _, "topology"] => {
                    self.topologies.insert(path.clone(), data.clone());
                }
                ["", "consumers", _, "offsets", topic, partition] => {
                    self.offsets
                        .extend(self.offset(topic, partition, data).map(|offset| (path.clone(), offset)));
                }
                _ => {}
            }
        }
    }

    fn offset(&self, topic: &str, partition: &str, data: &[u8]) -> Option<(TopicPartition, OffsetRecord)> {
        let partition = TopicPartition::new(topic, PartitionId::new(partition.parse().ok()?));
        let Topic { new, .. } = self.topics.get(&partition.topic)?;
        let record = self.decisions.offset(OffsetRecord::read(data)?)?;
        (new.name == partition.topic && record.is_of(new.id)).then_some((partition, record))
    }

    /// The epoch of the markers that a restore of `generation` writes. The first leaders have the next.
    pub fn epoch(&self, topic: &Topic, generation: u32) -> LeaderEpoch {
        let gap = EPOCHS_PER_GENERATION * i64::from(generation.saturating_sub(self.generation));
        LeaderEpoch::new((i64::from(topic.last_epoch.raw()) + gap).min(i64::from(i32::MAX / 2)) as i32)
    }

    pub fn offset_usage(&self) -> OffsetUsage {
        let mut tally = OffsetTally::default();
        for (path, (partition, record)) in &self.offsets {
            if let Some(group) = path.split('/').nth(2).and_then(path::group_of) {
                tally.add(&group, &partition.topic, record);
            }
        }
        tally.usage()
    }

    /// The groups' topologies, share states and offsets, and a note on those lowered to a partition's end.
    pub fn offsets(&self, ends: &Ends) -> (Nodes, Option<String>) {
        let (mut nodes, mut lowered) = self.shares.nodes(ends);
        nodes.extend(self.topologies.clone());
        for (path, (partition, record)) in &self.offsets {
            let mut record = record.clone();
            let end = ends.get(partition).copied().unwrap_or_default();
            if record.offset > end {
                let group = path.split('/').nth(2).and_then(path::group_of);
                lowered.extend(
                    group.map(|group| format!("{group} in {partition} from {} to {end}", record.offset)),
                );
                record.offset = end;
            }

            // A consumer would take the epoch of a record that is lost for a truncation.
            if record.offset == end {
                record.leader_epoch = LeaderEpoch::NONE;
            }
            nodes.insert(path.clone(), record.to_bytes());
        }

        (
            nodes,
            (!lowered.is_empty())
                .then(|| format!("Offsets beyond an end are lowered: {}", lowered.join(", "))),
        )
    }

    /// The transactional ids, all finished. Each has a new producer id from `first` on, which fences its old
    /// producer whatever epoch that has reached.
    pub fn transactions(&self, first: i64, now: Timestamp) -> Nodes {
        let finished = self.decisions.records().iter().zip(first..).map(|((id, old), producer)| {
            let mut record = TransactionRecord::new(Producer::new(producer, 0), old.timeout_ms, now);
            if old.state != TransactionState::Empty {
                record.state = TransactionState::Complete(old.state.outcome().unwrap_or(Outcome::Abort));
                record.number = old.number;
                record.started = old.started;
            }
            (path::transaction(id), record.to_bytes())
        });
        finished.collect()
    }

    pub fn summary(&self) -> String {
        let partitions: usize = self.topics.values().map(|topic| topic.old.partitions.len()).sum();
        let entities: BTreeSet<_> = self.settings.keys().filter_map(|path| access::entity_at(path)).collect();
        let patterns = self.settings.keys().filter(|path| access::pattern_at(path).is_some()).count();
        format!(
            "Topics: {}, partitions: {partitions}, groups: {}, transactional ids: {}, users and quotas: {}, resources with ACLs: {patterns}",
            self.topics.len(),
            self.groups.len(),
            self.decisions.records().len(),
            entities.len()
        )
    }
}

/// The node of a group until its topics exist. Brokers leave a member-run group alone; of any other they
/// would remove the offsets of unknown topics, and let a consumer start without them.
pub fn held_group() -> Vec<u8> {
    GroupMark::new(RunBy::Members).to_bytes()
}

/// What a node of [`Plan::settings`] becomes if the new cluster has it too. ACLs add up, and of other values
/// the new cluster's stay.
pub fn merge(path: &str, old: &[u8], new: &[u8]) -> Vec<u8> {
    if access::pattern_at(path).is_some()
        && let Ok(old) = AclRecord::from_bytes(old)
        && let Ok(new) = AclRecord::from_bytes(new)
    {
        let entries: BTreeSet<_> = old.acls.into_iter().chain(new.acls).collect();
        AclRecord::new(entries.into_iter().collect()).to_bytes()
    } else if let Ok(old) = ConfigRecord::from_bytes(old)
        && let Ok(new) = ConfigRecord::from_bytes(new)
    {
        ConfigRecord::new(old.config.into_iter().chain(new.config).collect()).to_bytes()
    } else {
        new.to_vec()
    }
}

/// The replicas of the topic's widest partition, once its reassignments are done.
fn replication_factor(record: &TopicRecord) -> usize {
    let removed = |partition| record.removing_replicas.get(partition).map_or(0, Vec::len);
    let factors = record.partitions.iter().map(|(id, replicas)| replicas.len().saturating_sub(removed(id)));
    factors.fold(1, usize::max)
}

fn exceeds(configs: &Configs, key: &str, limit: usize) -> bool {
    configs.get(key).and_then(|value| value.parse::<usize>().ok()).is_some_and(|value| value > limit)
}

/// Changes the configs of a topic that gets fewer replicas than it had, and says how.
fn fit(configs: &mut Configs, wanted: usize, factor: usize) -> String {
    let key = keys::topic::min_insync_replicas.name;
    let change = format!("The replication factor falls from {wanted} to {factor}");
    if factor < GROWN && wanted >= GROWN {
        configs.insert(keys::topic::loggos_replicas_grow.name.to_owned(), true.to_string());
        if exceeds(configs, key, 1) {
            configs.remove(key);
            return format!("{change} and {key} to its default, until three brokers are live");
        }
        format!("{change}, until three brokers are live")
    } else if exceeds(configs, key, factor) {
        configs.insert(key.to_owned(), factor.to_string());
        format!("{change}, and {key} to {factor}")
    } else {
        change
    }
}

#[cfg(test)]
mod tests {
    use loggos_control::group::record::Kind;
    use loggos_protocol::ids::{Generation, GroupId, TopicId};
    use loggos_tier::snapshot::PartitionSnapshot;

    use super::*;

    const ID: TopicId = TopicId::from_bytes([7; 16]);

    /// The plan for a tiered topic `t` with five replicas and four in sync, which group `g` has read up to 9.
    fn plan(brokers: i32) -> Plan {
        let name = TopicName::new("t");
        let partition = PartitionId::new(0);
        let partitions = [(partition, PartitionSnapshot::default())].into();
        let topics = [(
            name.clone(),
            TopicSnapshot { id: ID, is_tiered: true, partitions, ..TopicSnapshot::default() },
        )]
        .into();
        let configs = [("remote.storage.enable", "true"), ("min.insync.replicas", "4")];
        let configs = configs.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        let replicas = [(partition, (1..=5).map(BrokerId::new).collect())].into();
        let offset =
            OffsetRecord::new(ID, (Offset::new(9), LeaderEpoch::new(3)), String::new(), Timestamp::NONE);
        let mut head = HeadRecord::new(Kind::Classic, Generation::new(1));
        head.creator = Some("shop".to_owned()).into();
        let nodes = Nodes::from([
            ("/consumers/g".to_owned(), head.to_bytes()),
            (path::topic(&name), TopicRecord::new(ID, replicas).to_bytes()),
            (path::topology(&GroupId::new("app")), b"topology".to_vec()),
            (path::topic_config(&name), ConfigRecord::new(configs).to_bytes()),
            (path::offset(&GroupId::new("g"), &name, partition), offset.to_bytes()),
            (path::offset(&GroupId::new("g"), &TopicName::new("deleted"), partition), offset.to_bytes()),
        ]);
        let brokers = (0..brokers).map(|id| (BrokerId::new(id), None)).collect();
        Plan::new(Snapshot { topics, ..Snapshot::default() }, &nodes, &brokers, None).expect("a plan")
    }

    #[test]
    fn replicas_and_the_minimum_in_sync_fit_the_cluster() {
        for (brokers, factor, in_sync, grows) in
            [(1, 1, None, true), (3, 3, Some("3"), false), (4, 4, Some("4"), false), (6, 5, Some("4"), false)]
        {
            let plan = plan(brokers);
            let NewTopic { replicas, configs, .. } = &plan.topics[&TopicName::new("t")].new;
            assert_eq!(replicas[&PartitionId::new(0)].len(), factor);
            assert_eq!(configs.get("min.insync.replicas").map(String::as_str), in_sync);
            assert_eq!(configs.contains_key("loggos.replicas.grow"), grows);
            assert_eq!(plan.notes.len(), usize::from(factor < 5));
        }
    }

    #[test]
    fn an_offset_beyond_the_end_is_lowered_and_reported() {
        for (end, offset, epoch) in [(5, 5, -1), (12, 9, 3)] {
            let ends = [(TopicPartition::new("t", PartitionId::new(0)), Offset::new(end))].into();
            let (nodes, note) = plan(1).offsets(&ends);
            assert_eq!(nodes["/consumers/app/topology"], b"topology");
            let records = nodes.values().filter_map(|data| OffsetRecord::read(data));
            assert!(records.map(|one| (one.offset.raw(), one.leader_epoch.raw())).eq([(offset, epoch)]));
            assert_eq!(note.is_some_and(|note| note.ends_with("g in t-0 from 9 to 5")), end == 5);
        }
    }

    #[test]
    fn a_group_keeps_its_creator() {
        let head = HeadRecord::from_bytes(&plan(1).groups["/consumers/g"]).expect("a head");
        assert_eq!(head.creator.to_string(), "User:shop");
    }

    #[test]
    fn a_denial_survives_the_acls_of_the_new_cluster() {
        let entry = |permission| {
            let principal = ANY_USER.to_owned();
            let host = WILDCARD.to_owned();
            AclEntry { principal, permission, operation: Operation::Read, host }
        };
        let [old, new] =
            [Permission::Deny, Permission::Allow].map(|one| AclRecord::new(vec![entry(one)]).to_bytes());
        let merged = merge("/kafka-acl/Topic/t", &old, &new);
        assert_eq!(AclRecord::from_bytes(&merged).expect("ACLs").acls.len(), 2);
        assert_eq!(merge("/kafka-acl/Topic/t", &old, &merged), merged);
    }
}
