//! Decides what the imported cluster is: the newest metadata, the replicas in sync, and the most complete
//! copy of each coordinator's partition. Equal summaries give equal plans on every machine. Pure.

use std::collections::{BTreeMap, BTreeSet};

use loggos_config::change::{Change, ConfigResourceType};
use loggos_config::keys::topic::remote_storage_enable;
use loggos_config::{ChangeError, Configs, is_sensitive};
use loggos_protocol::ids::{BrokerId, PartitionId, TopicId, TopicName};
use loggos_protocol::internal::{REMOTE_LOG_TOPIC, SHARE_STATE_TOPIC, TRANSACTIONS_TOPIC};
use loggos_translate::{Verdict, is_restriction, successors};

use super::metadata::{Metadata, OFFSETS_TOPIC};
use super::offsets::Groups;
use super::summary::{Replica, Summary};
use super::transactions::Transactions;

/// Internal topics whose state Loggos keeps elsewhere.
const UNUSED_TOPICS: [&str; 2] = [SHARE_STATE_TOPIC, REMOTE_LOG_TOPIC];
/// The most names in one message.
const LISTED_MAX: usize = 10;

/// Why an import would lose something.
#[derive(Debug, thiserror::Error)]
pub enum Problem {
    #[error("the directories belong to different clusters: {0}")]
    SeveralClusters(String),
    #[error(
        "the cluster's metadata is missing: add KRaft's metadata.log.dir, which has __cluster_metadata-0, or the \
         dataDir of this cluster's ZooKeeper"
    )]
    NoMetadata,
    #[error(
        "ZooKeeper has {voters} voters, and the metadata of {given} may be outdated: add the dataDir or summary of \
         a majority"
    )]
    NoMajority { given: usize, voters: usize },
    #[error(
        "controller {0} may have newer metadata: add its metadata.log.dir or its summary (--summarize), or \
         --without {0} if it is gone for good"
    )]
    NoController(BrokerId),
    #[error(
        "broker {0} has replicas in sync: add its log.dirs or its summary (--summarize), or --without {0} if it \
         is gone for good"
    )]
    NoBroker(BrokerId),
    #[error("broker {0} is in sync for {1}, but has no such directories: give all of its log.dirs")]
    NoDirectories(BrokerId, String),
    #[error("no remaining broker is in sync for {0}, so committed offsets or transactions would be lost")]
    NoCoordinatorState(String),
    #[error("{0:?} is not a valid topic name")]
    TopicName(String),
    #[error(
        "topic {0} uses tiered storage, so its records may not all be on disk: copy it with `loggos migrate`"
    )]
    Tiered(String),
    #[error("topic {0} has a config that Loggos can't apply; change it in Kafka first: {1}")]
    TopicConfig(String, ChangeError),
}

#[derive(Debug, Default)]
pub struct Plan {
    pub cluster_id: String,
    /// Without internal topics, and with only the configs that Loggos has.
    pub metadata: Metadata,
    /// The dynamic configs that restrict logins and must become static, by broker. Secrets are masked.
    pub restrictions: BTreeMap<String, Configs>,
    pub groups: Groups,
    pub transactions: Transactions,
    /// Above the coordinator epoch of every marker that Kafka has written.
    pub transaction_number: i32,
}

/// The first few names, and the number of the others.
pub fn listed(names: &[String]) -> String {
    match names.split_at_checked(LISTED_MAX) {
        Some((first, rest)) if !rest.is_empty() => format!("{} and {} more", first.join(", "), rest.len()),
        _ => names.join(", "),
    }
}

/// Whether a topic stays behind because its content is in the registry, or has no use.
pub fn is_internal(topic: &str) -> bool {
    is_coordinators(topic) || UNUSED_TOPICS.contains(&topic)
}

pub fn is_coordinators(topic: &str) -> bool {
    [OFFSETS_TOPIC, TRANSACTIONS_TOPIC].contains(&topic)
}

impl Plan {
    /// Plans the cluster without the nodes that are `gone`, or returns all problems.
    pub fn new(summary: &Summary, gone: &[BrokerId]) -> Result<Self, Vec<Problem>> {
        let (cluster_id, metadata) = newest_metadata(summary).map_err(|problem| vec![problem])?;
        let lacks_metadata = |id: &BrokerId| summary.nodes.get(id).is_none_or(|node| node.metadata.is_none());
        let missing =
            metadata.controllers.iter().copied().filter(|id| !gone.contains(id) && lacks_metadata(id));
        let mut problems: Vec<Problem> = missing.map(Problem::NoController).collect();

        let mut plan = Self { cluster_id, metadata: metadata.clone(), ..Self::default() };
        plan.choose_replicas(summary, gone, &mut problems);
        plan.drop_internal_topics();
        plan.filter_configs(&mut problems);

        if problems.is_empty() { Ok(plan) } else { Err(problems) }
    }

    /// The brokers that have replicas.
    pub fn brokers(&self) -> BTreeSet<BrokerId> {
        let partitions = self.metadata.topics.values().flat_map(|topic| topic.partitions.values());
        partitions.flat_map(|partition| partition.replicas.iter().copied()).collect()
    }

    /// Sets each partition's ISR, from which the controller will elect its first leader.
    ///
    /// Only replicas that Kafka's metadata counts as complete get in, and one without its directory is a
    /// problem that stops the import. If all of them are gone, the ISR still names them, so the partition
    /// stays offline and no incomplete replica passes for one in sync.
    fn choose_replicas(&mut self, summary: &Summary, gone: &[BrokerId], problems: &mut Vec<Problem>) {
        let mut absent = BTreeMap::<BrokerId, Vec<String>>::new();
        let mut lost = Vec::new();
        let mut offline = Vec::new();
        for (name, topic) in &mut self.metadata.topics {
            if !TopicName::is_valid(name.as_str()) {
                problems.push(Problem::TopicName(name.to_string()));
            }
            let topic_id = topic.id();
            for (id, partition) in &mut topic.partitions {
                let remaining = partition.complete_replicas(|broker| !gone.contains(broker));
                let mut states = Vec::new();
                for broker in &remaining {
                    match replica(summary, *broker, name, topic_id, *id) {
                        Some(replica) => states.extend(replica.state.as_ref()),
                        None => absent.entry(*broker).or_default().push(format!("{name}-{id}")),
                    }
                }

                if let Some(newest) = states.into_iter().max_by_key(|state| state.last_batch) {
                    self.groups.extend(newest.groups.clone());
                    self.transactions.extend(newest.transactions.clone());
                }

                if remaining.is_empty() {
                    let names = if is_coordinators(name.as_str()) { &mut lost } else { &mut offline };
                    names.push(format!("{name}-{id}"));
                    partition.isr = partition.complete_replicas(|_| true);
                } else {
                    partition.isr = remaining;
                }
            }
        }

        problems.extend(absent.into_iter().map(
            |(broker, names)| match summary.nodes.contains_key(&broker) {
                true => Problem::NoDirectories(broker, listed(&names)),
                false => Problem::NoBroker(broker),
            },
        ));
        if !lost.is_empty() {
            problems.push(Problem::NoCoordinatorState(listed(&lost)));
        }
        let notes =
            offline.iter().map(|name| format!("{name} has no replica in sync, and stays without a leader"));
        self.metadata.left_behind.extend(notes);
    }

    fn drop_internal_topics(&mut self) {
        let Metadata { topics, left_behind, .. } = &mut self.metadata;
        // Kafka's coordinator epoch is the leader epoch of its partition.
        let coordinators = topics.get(&TopicName::new(TRANSACTIONS_TOPIC)).into_iter();
        let epochs =
            coordinators.flat_map(|topic| topic.partitions.values()).map(|one| one.leader_epoch.raw());
        self.transaction_number = epochs.max().unwrap_or(0).saturating_add(1);

        let unused = topics.keys().filter(|name| UNUSED_TOPICS.contains(&name.as_str()));
        left_behind.extend(unused.map(|name| format!("the internal topic {name}")));
        topics.retain(|name, _| !is_internal(name.as_str()));
    }

    /// An unknown config stays behind. An invalid one could fall back to a default that deletes records.
    fn filter_configs(&mut self, problems: &mut Vec<Problem>) {
        let Metadata { topics, topic_configs, broker_configs, left_behind, .. } = &mut self.metadata;
        topic_configs.retain(|name, _| topics.contains_key(&TopicName::new(name.as_str())));
        for (topic, configs) in topic_configs {
            let replaced: Vec<_> = configs.extract_if(.., |key, _| !successors(key).is_empty()).collect();
            for (key, value) in replaced {
                for &successor in successors(&key) {
                    configs.entry(successor.to_owned()).or_insert_with(|| value.clone());
                }
            }

            for (key, value) in std::mem::take(configs) {
                if let Verdict::LeftBehind(why) = Verdict::of_topic_key(&key) {
                    left_behind.insert(format!("the config {key}={value} of topic {topic}: {why}"));
                    continue;
                }
                match checked(ConfigResourceType::Topic, &key, &value) {
                    Ok(valid) if remote_storage_enable.is_enabled(&valid) => {
                        problems.push(Problem::Tiered(topic.clone()));
                    }
                    Ok(valid) if !valid.is_empty() => configs.extend(valid),
                    Ok(_) | Err(ChangeError::UnknownTopicConfig(_)) => {
                        left_behind.insert(format!("the config {key} of topic {topic}, which Loggos lacks"));
                    }
                    Err(error) => problems.push(Problem::TopicConfig(topic.clone(), error)),
                }
            }
        }

        for (broker, configs) in broker_configs {
            for (key, value) in std::mem::take(configs) {
                let valid = checked(ConfigResourceType::Broker, &key, &value);
                let verdict = Verdict::of_broker_key(&key, &value);
                let shown = if is_sensitive(&key) { "***" } else { value.as_str() };
                let advice = match (verdict, valid) {
                    (Verdict::LeftBehind(why), _) => why,
                    (_, Ok(valid)) if !is_sensitive(&key) => {
                        configs.extend(valid);
                        continue;
                    }
                    _ if is_restriction(&key, &value) => {
                        self.restrictions
                            .entry(broker.clone())
                            .or_default()
                            .insert(key.clone(), shown.to_owned());
                        "it restricts logins, so the server needs it by --set"
                    }
                    (Verdict::Harmless(why) | Verdict::Refused(why), _) => why,
                    _ => "if you need it, put it into server.properties",
                };
                left_behind.insert(format!("the dynamic config {key}={shown} of broker {broker}; {advice}"));
            }
        }
    }
}

fn checked(resource: ConfigResourceType, key: &str, value: &str) -> Result<Configs, ChangeError> {
    resource.change(Configs::new(), [(key, Change::Set(value))])
}

/// A broker's directory of this partition, unless that belongs to an earlier topic of the same name.
fn replica<'a>(
    summary: &'a Summary,
    broker: BrokerId,
    topic: &TopicName,
    topic_id: TopicId,
    partition: PartitionId,
) -> Option<&'a Replica> {
    let replica = summary.nodes.get(&broker)?.replicas.get(topic)?.get(&partition)?;
    replica.topic_id.as_ref().is_none_or(|id| *id == topic_id.to_string()).then_some(replica)
}

/// The cluster's id and metadata. After a migration to KRaft, ZooKeeper's copy is obsolete.
fn newest_metadata(summary: &Summary) -> Result<(String, &Metadata), Problem> {
    let mut ids: BTreeSet<&String> =
        summary.nodes.values().filter_map(|node| node.cluster_id.as_ref()).collect();
    if ids.is_empty() {
        ids.extend(summary.zookeepers.values().flat_map(|server| server.clusters.keys()));
    }
    let ids: Vec<String> = ids.into_iter().cloned().collect();
    let id = match ids.as_slice() {
        [] => return Err(Problem::NoMetadata),
        [id] => id,
        _ => return Err(Problem::SeveralClusters(listed(&ids))),
    };

    let mut copies: Vec<&Metadata> =
        summary.nodes.values().filter_map(|node| node.metadata.as_ref()).collect();
    if !summary.nodes.values().any(|node| node.is_kraft) {
        copies.extend(summary.zookeepers.values().filter_map(|server| server.clusters.get(id)));
        let voters = summary.zookeepers.values().map(|server| server.voters).max().unwrap_or(0);
        if (1..=voters / 2).contains(&copies.len()) {
            return Err(Problem::NoMajority { given: copies.len(), voters });
        }
    }

    let newest = copies.into_iter().max_by_key(|metadata| metadata.position).ok_or(Problem::NoMetadata)?;
    Ok((id.clone(), newest))
}
