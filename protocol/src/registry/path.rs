//! Every node's path.
//!
//! ```text
//! /brokers/ids/<id>                               ephemeral   a live broker
//! /brokers/topics/<topic>                                     id and replicas
//! /brokers/topics/<topic>/<id>                                stands as long as this topic, of all of its name (ours)
//! /brokers/topics/<topic>/partitions/<p>/state                leader, epoch, replicas in sync
//! /brokers/seqid                                              its version gives broker ids
//! /brokers/lives/<id>                                         its version counts a broker's registrations (ours)
//! /brokers/topic_defaults                                     the defaults on which all brokers last agreed (ours)
//! /brokers/servers/<id>                                       the name of the server that it runs in (ours)
//! /brokers/declared_topics/<id>                   ephemeral   the topics that its --apply has yet to create (ours)
//! /controller, /controller_epoch                  ephemeral, persistent
//! /cluster/id
//! /config/{topics,brokers,groups}/<name>, /config/changes/config_change_<n>
//! /admin/delete_topics/<topic>
//! /latest_producer_id_block
//! /consumers/<group>                                          who coordinates a group; a broker-run group's state
//! /consumers/<group>/ids/<member>                             a member; ephemeral where members run the group
//! /consumers/<group>/pieces/<name>                            a piece of a large member (ours)
//! /consumers/<group>/owners/<topic>/<p>                       who holds a partition; ephemeral likewise
//! /consumers/<group>/offsets/<topic>/<p>                      what was committed
//! /consumers/<group>/topology                                 a streams group's topology (ours)
//! /consumers/<group>/shares/<topic id>.<random>/<p>[/base]    a share group's unfinished records (ours)
//! /transactions/<bucket>/<transactional id>                   a producer and its latest transaction (ours)
//! ```

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use crate::ids::{BrokerId, GroupId, MemberId, PartitionId, TopicId, TopicName, TransactionalId};

/// Live brokers.
pub const BROKER_IDS: &str = "/brokers/ids";
/// Topics.
pub const TOPICS: &str = "/brokers/topics";
/// How often each broker has registered. Kafka has no such node.
pub const BROKER_LIVES: &str = "/brokers/lives";
/// For each broker of a combined server, that server's name. Kafka has no such node.
pub const BROKER_SERVERS: &str = "/brokers/servers";
/// For each broker, the topics that its server has yet to create from a file. Kafka has no such node.
pub const DECLARED_TOPICS: &str = "/brokers/declared_topics";
/// The node whose version generates broker ids.
pub const SEQID: &str = "/brokers/seqid";
/// The node that names the controller.
pub const CONTROLLER: &str = "/controller";
/// How many controllers there have been.
pub const CONTROLLER_EPOCH: &str = "/controller_epoch";
/// The cluster's name.
pub const CLUSTER_ID: &str = "/cluster/id";
/// For each broker, the name of its last incarnation that has stopped cleanly. Kafka has no such node.
pub const BROKER_STOPS: &str = "/cluster/stops";
/// Exists in a cluster that has balanced itself by default since it was founded.
pub const BALANCED_BY_DEFAULT: &str = "/cluster/balanced_by_default";
/// Topics' configs.
pub const TOPIC_CONFIGS: &str = "/config/topics";
/// Brokers' configs.
pub const BROKER_CONFIGS: &str = "/config/brokers";
/// Groups' configs. The first group config creates this node.
pub const GROUP_CONFIGS: &str = "/config/groups";
/// Subscriptions to clients' metrics.
pub const CLIENT_METRICS_CONFIGS: &str = "/config/client-metrics";
/// Where changes of configs are announced.
pub const CONFIG_CHANGES: &str = "/config/changes";
/// Topics that are marked for deletion.
pub const DELETE_TOPICS: &str = "/admin/delete_topics";
/// Which producer ids are given out.
pub const PRODUCER_IDS: &str = "/latest_producer_id_block";
/// Consumer groups.
pub const GROUPS: &str = "/consumers";
/// The parent of the start offsets of expired share groups.
pub const EXPIRED_SHARE_GROUPS: &str = "/cluster/expired_share_groups";
/// Transactional ids. It exists once `transaction.version` is finalized.
pub const TRANSACTIONS: &str = "/transactions";
/// The nodes of tiered storage. It has children only in a cluster that has used a tier.
pub const TIER: &str = "/tier";
/// The name under which the configs of all brokers stand.
pub const ALL_BROKERS: &str = "<default>";

/// Nodes that a cluster has from its beginning.
pub const ROOTS: [&str; 17] = [
    "/brokers",
    BROKER_IDS,
    TOPICS,
    SEQID,
    "/cluster",
    "/config",
    TOPIC_CONFIGS,
    BROKER_CONFIGS,
    CLIENT_METRICS_CONFIGS,
    "/config/clients",
    "/config/users",
    "/config/ips",
    CONFIG_CHANGES,
    "/admin",
    DELETE_TOPICS,
    "/isr_change_notification",
    "/consumers",
];

/// A live broker.
pub fn broker(id: BrokerId) -> String {
    format!("{BROKER_IDS}/{id}")
}

/// How often a broker has registered.
pub fn lives(id: BrokerId) -> String {
    format!("{BROKER_LIVES}/{id}")
}

/// The topics that a broker's server has yet to create from its file, one on each line.
pub fn declared_topics(id: BrokerId) -> String {
    format!("{DECLARED_TOPICS}/{id}")
}

/// A broker's last clean stop.
pub fn stop(id: BrokerId) -> String {
    format!("{BROKER_STOPS}/{id}")
}

/// A topic.
pub fn topic(topic: &TopicName) -> String {
    format!("{TOPICS}/{topic}")
}

/// A node that exists exactly as long as this topic. Node versions restart when a topic is recreated.
pub fn identity(topic: &TopicName, id: TopicId) -> String {
    format!("{TOPICS}/{topic}/{id}")
}

/// A topic's partitions.
pub fn partitions(topic: &TopicName) -> String {
    format!("{TOPICS}/{topic}/partitions")
}

/// A partition.
pub fn partition(topic: &TopicName, partition: PartitionId) -> String {
    format!("{TOPICS}/{topic}/partitions/{partition}")
}

/// A partition's state.
pub fn state(topic: &TopicName, partition: PartitionId) -> String {
    format!("{TOPICS}/{topic}/partitions/{partition}/state")
}

/// A topic's configs.
pub fn topic_config(topic: &TopicName) -> String {
    format!("{TOPIC_CONFIGS}/{topic}")
}

/// A broker's configs, or those of all brokers.
pub fn broker_config(id: Option<BrokerId>) -> String {
    match id {
        Some(id) => format!("{BROKER_CONFIGS}/{id}"),
        None => format!("{BROKER_CONFIGS}/{ALL_BROKERS}"),
    }
}

/// A group's configs.
pub fn group_config(group: &GroupId) -> String {
    format!("{GROUP_CONFIGS}/{}", encoded(group.as_str()))
}

/// The group whose configs are at this path.
pub fn group_of_config(path: &str) -> Option<GroupId> {
    group_of(path.strip_prefix(GROUP_CONFIGS)?.strip_prefix('/')?)
}

/// A subscription to clients' metrics; the name is encoded like a group's.
pub fn client_metrics_config(name: &str) -> String {
    format!("{CLIENT_METRICS_CONFIGS}/{}", encoded(name))
}

/// The subscription that a node of that name is of.
pub fn client_metrics_of(name: &str) -> Option<String> {
    decoded(name)
}

/// A topic's deletion marker.
pub fn deletion(topic: &TopicName) -> String {
    format!("{DELETE_TOPICS}/{topic}")
}

/// The node of the empty group id. No other id is encoded as this.
const EMPTY_GROUP: &str = "%";

/// A group: whatever isn't a letter, a digit, `_` or `-` is percent-encoded, dots at the beginning too.
pub fn group(group: &GroupId) -> String {
    let mut path = String::with_capacity(GROUPS.len() + 1 + group.as_str().len());
    path.extend([GROUPS, "/"]);
    match group.as_str() {
        "" => path.push_str(EMPTY_GROUP),
        id => path.extend(encoded_parts(id)),
    }
    path
}

/// The group that a node of that name is of.
pub fn group_of(name: &str) -> Option<GroupId> {
    decoded(if name == EMPTY_GROUP { "" } else { name }).map(GroupId::new)
}

/// The bytes that are percent-encoded in the name of a node.
pub(super) const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');

fn encoded(text: &str) -> String {
    encoded_parts(text).collect()
}

fn encoded_parts(text: &str) -> impl Iterator<Item = &str> {
    let (dot, rest) = text.strip_prefix('.').map_or(("", text), |rest| ("%2E", rest));
    std::iter::once(dot).chain(utf8_percent_encode(rest, ESCAPED))
}

/// `None` if an escape is incomplete, or the result is not UTF-8.
pub(super) fn decoded(name: &str) -> Option<String> {
    let is_escape =
        |rest: &str| rest.get(..2).is_some_and(|hex| hex.bytes().all(|digit| digit.is_ascii_hexdigit()));
    let text = percent_decode_str(name).decode_utf8().ok()?;
    name.split('%').skip(1).all(is_escape).then(|| text.into_owned())
}

/// A group's members.
pub fn members(id: &GroupId) -> String {
    format!("{}/ids", group(id))
}

/// A group's member, its id encoded as group ids are.
pub fn member(id: &GroupId, member: &MemberId) -> String {
    format!("{}/ids/{}", group(id), encoded(member.as_str()))
}

/// The member that a node of that name is of.
pub fn member_of(name: &str) -> Option<MemberId> {
    decoded(name).map(MemberId::new)
}

/// The parent of the pieces of members that are too large for one node.
pub fn member_pieces(id: &GroupId) -> String {
    format!("{}/pieces", group(id))
}

/// A streams group's topology.
pub fn topology(id: &GroupId) -> String {
    format!("{}/topology", group(id))
}

/// The parent of a group's partition owners.
pub fn owners(id: &GroupId) -> String {
    format!("{}/owners", group(id))
}

/// The parent of a group's partition owners for one topic.
pub fn topic_owners(id: &GroupId, topic: &TopicName) -> String {
    format!("{}/owners/{topic}", group(id))
}

/// The node that names a partition's owner.
pub fn owner(id: &GroupId, topic: &TopicName, partition: PartitionId) -> String {
    format!("{}/owners/{topic}/{partition}", group(id))
}

/// A group's offsets.
pub fn offsets(id: &GroupId) -> String {
    format!("{}/offsets", group(id))
}

/// A group's offsets of a topic.
pub fn topic_offsets(id: &GroupId, topic: &TopicName) -> String {
    format!("{}/offsets/{topic}", group(id))
}

/// A group's offset of a partition.
pub fn offset(id: &GroupId, topic: &TopicName, partition: PartitionId) -> String {
    offset_below(&group(id), topic, partition)
}

/// As [`offset`], for a caller that has the path of the [`group`] already.
pub fn offset_below(group: &str, topic: &TopicName, partition: PartitionId) -> String {
    let mut path = String::with_capacity(group.len() + "/offsets//2147483647".len() + topic.as_str().len());
    path.push_str(group);
    path.push_str("/offsets/");
    path.push_str(topic.as_str());
    path.push('/');
    path.push_str(itoa::Buffer::new().format(partition.raw()));
    path
}

/// The parent of a share group's topics.
pub fn shares(id: &GroupId) -> String {
    format!("{}/shares", group(id))
}

/// A name for a child of [`shares`]. The random part keeps a stale writer out of a recreated node.
pub fn share_topic_name(topic: TopicId, random: u32) -> String {
    format!("{topic}.{random:08x}")
}

/// The topic that a child of [`shares`] with this name is of.
pub fn share_topic_of(name: &str) -> Option<TopicId> {
    TopicId::parse(name.split_once('.')?.0)
}

/// The parent of a share group's partitions of one topic; `name` is a child of [`shares`].
pub fn share_topic(id: &GroupId, name: &str) -> String {
    format!("{}/shares/{name}", group(id))
}

/// The state of a share partition.
pub fn share_partition(id: &GroupId, name: &str, partition: PartitionId) -> String {
    format!("{}/shares/{name}/{partition}", group(id))
}

/// The child of a [`share_partition`] that holds a large state, to which the parent holds the changes.
pub fn share_base(share_partition: &str) -> String {
    format!("{share_partition}/base")
}

/// The start offsets of a share group that has expired.
pub fn expired_share_group(group: &GroupId) -> String {
    format!("{EXPIRED_SHARE_GROUPS}/{}", encoded(group.as_str()))
}

/// The bucket of a transactional id, `00` to `ff`. Buckets keep child lists short, and are the unit that
/// brokers share out.
pub fn transaction_bucket(id: &TransactionalId) -> String {
    format!("{:02x}", crc_fast::crc32_iscsi(id.as_str().as_bytes()) & 0xff)
}

/// The parent of a bucket's transactional ids.
pub fn transactions_in(bucket: &str) -> String {
    format!("{TRANSACTIONS}/{bucket}")
}

/// A transactional id, encoded as group ids are.
pub fn transaction(id: &TransactionalId) -> String {
    format!("{TRANSACTIONS}/{}/{}", transaction_bucket(id), encoded(id.as_str()))
}

/// The transactional id of a node with this name.
pub fn transaction_of(name: &str) -> Option<TransactionalId> {
    decoded(name).map(TransactionalId::new)
}

/// The subject of a changed path.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    /// The list of brokers, or one of them.
    Brokers,
    /// The list of topics.
    Topics,
    /// One topic: its replicas, its configs.
    Topic(TopicName),
    /// One partition's state.
    State(TopicName, PartitionId),
    /// Brokers' configs.
    BrokerConfigs,
    /// The controller's identity.
    Controller,
    /// Topics that are marked for deletion.
    Deletions,
    /// Nothing that a broker's view holds.
    Other,
}

/// Classifies a changed path.
pub fn subject(path: &str) -> Subject {
    let parts: Vec<&str> = path.trim_start_matches('/').split('/').collect();
    match parts.as_slice() {
        ["brokers", "ids", ..] => Subject::Brokers,
        ["brokers", "topics"] | ["config", "topics"] => Subject::Topics,
        ["brokers", "topics", topic, "partitions", partition, "state"] => match partition.parse() {
            Ok(partition) => Subject::State(TopicName::new(*topic), PartitionId::new(partition)),
            Err(_) => Subject::Other,
        },
        ["brokers", "topics", topic, ..] | ["config", "topics", topic] => {
            Subject::Topic(TopicName::new(*topic))
        }
        ["config", "brokers", ..] => Subject::BrokerConfigs,
        ["controller"] | ["controller_epoch"] => Subject::Controller,
        ["admin", "delete_topics", ..] => Subject::Deletions,
        _ => Subject::Other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_group_id_is_a_node_s_name_and_back() {
        for id in ["g", "", "%", "a/b", "..", ".x.y", "ü %", "console-consumer-1"] {
            let path = group(&GroupId::new(id));
            let name = path.strip_prefix("/consumers/").expect("a group's path");
            assert!(!name.is_empty() && !name.contains('/') && !name.starts_with('.'), "{name}");
            assert_eq!(group_of(name), Some(GroupId::new(id)));
        }
        assert_eq!(group_of("%zz"), None);
    }

    #[test]
    fn the_bucket_of_a_transactional_id_is_the_same_in_every_release() {
        assert_eq!(transaction(&TransactionalId::new("123456789")), "/transactions/83/123456789");
    }

    #[test]
    fn every_path_is_about_what_it_was_built_for() {
        let name = TopicName::new("a.b-c_d");
        assert_eq!(
            subject(&state(&name, PartitionId::new(7))),
            Subject::State(name.clone(), PartitionId::new(7))
        );
        for path in [topic(&name), identity(&name, TopicId::NONE), partitions(&name), topic_config(&name)] {
            assert_eq!(subject(&path), Subject::Topic(name.clone()));
        }
        assert_eq!(state(&name, PartitionId::new(7)), "/brokers/topics/a.b-c_d/partitions/7/state");
        assert_eq!(subject(&broker(BrokerId::new(1))), Subject::Brokers);
        assert_eq!(subject(&lives(BrokerId::new(1))), Subject::Other);
        assert_eq!(subject(&broker_config(None)), Subject::BrokerConfigs);
        assert_eq!(subject(CONTROLLER), Subject::Controller);
        assert_eq!(subject("/zookeeper/quota"), Subject::Other);
    }
}
