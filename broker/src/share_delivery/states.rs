//! Reads share groups' states from the registry, and their partitions' offsets from the leaders.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use loggos_protocol::ids::{BrokerId, GroupId, LeaderEpoch, Offset, PartitionId, TopicId, TopicName};
use loggos_protocol::kafka::StrBytes;
use loggos_protocol::kafka::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use loggos_protocol::kafka::messages::{self, ListOffsetsRequest};
use loggos_protocol::registry::path;
use loggos_registry::{RegistryError, Session};
use loggos_share::{Offsets, Stored, StoredError};

use super::SharePartitionKey;
use crate::partition::ReplicaManager;
use crate::transaction::BrokerConnectionPool;

const LIST_OFFSETS_VERSION: i16 = 4;
const EARLIEST: i64 = -2;
const LATEST: i64 = -1;
/// The most nodes that one registry request reads.
const READS: usize = 128;
/// The most attempts to read a large share state, which is stored in two registry nodes. An attempt fails if
/// the leader rewrites the nodes between the two reads.
const ATTEMPTS: usize = 5;

/// A share group's states in the registry, by partition. A state is `None` until a leader has chosen its
/// start offset. A partition without a registry node is left out.
pub(crate) type StoredShareStates = BTreeMap<SharePartitionKey, Result<Option<Stored>, StoredError>>;
/// Partition ids, grouped by topic id.
pub(super) type PartitionsByTopic = BTreeMap<TopicId, Vec<PartitionId>>;

/// Those of `groups` that have a registry node for share partitions' states, which shows that they are or
/// were share groups.
pub(super) async fn share_groups(
    session: &Session,
    groups: &[GroupId],
) -> Result<BTreeSet<GroupId>, RegistryError> {
    let mut found = BTreeSet::new();
    for chunk in groups.chunks(READS) {
        let nodes = session.get_many(&Vec::from_iter(chunk.iter().map(path::shares))).await?;
        found.extend(chunk.iter().zip(nodes).filter_map(|(group, node)| node.map(|_| group.clone())));
    }
    Ok(found)
}

/// Reads a share group's stored states for `partitions` from the registry, whichever brokers lead those
/// partitions.
pub(super) async fn of_group(
    session: &Session,
    group: &GroupId,
    partitions: &PartitionsByTopic,
) -> Result<StoredShareStates, RegistryError> {
    let mut paths = Vec::new();
    for name in session.children(&path::shares(group)).await? {
        if let Some((topic, ids)) = path::share_topic_of(&name).and_then(|id| partitions.get_key_value(&id)) {
            paths.extend(ids.iter().map(|id| ((*topic, *id), path::share_partition(group, &name, *id))));
        }
    }
    read(session, &paths).await
}

/// Reads the share states at `paths` from the registry. Syncs first, so that the states include every
/// acknowledgement that was confirmed to a client before this call.
pub(crate) async fn read(
    session: &Session,
    paths: &[(SharePartitionKey, String)],
) -> Result<StoredShareStates, RegistryError> {
    let mut states = StoredShareStates::new();
    if !paths.is_empty() {
        session.sync().await?;
    }

    for chunk in paths.chunks(READS) {
        let names = Vec::from_iter(chunk.iter().map(|(_, path)| path.clone()));
        for ((key, path), node) in chunk.iter().zip(session.get_many(&names).await?) {
            let Some(node) = node else { continue };
            let mut state = Stored::decode(&node.data, None);
            for _ in 0..ATTEMPTS {
                if state != Err(StoredError::OtherBase) {
                    break;
                }
                let pair = session.get_many(&[path.clone(), path::share_base(path)]).await?;
                let data = |at: usize| pair.get(at)?.as_ref().map(|node| node.data.as_slice());
                state = Stored::decode(data(0).unwrap_or_default(), data(1));
            }
            states.insert(*key, state);
        }
    }
    Ok(states)
}

/// Each partition's offsets from the log start to the high watermark. A partition whose leader doesn't
/// respond is left out.
pub(crate) async fn log_offsets(
    table: &ReplicaManager,
    peers: &BrokerConnectionPool,
    partitions: &[SharePartitionKey],
) -> BTreeMap<SharePartitionKey, Offsets> {
    let mut offsets = BTreeMap::new();
    let mut remote = Vec::new();
    for &key @ (topic, id) in partitions {
        match table.get_by_id(topic, id) {
            Some(own)
                if own.leader.check_latest(LeaderEpoch::NONE).is_ok()
                    && own.replica.knows_high_watermark() =>
            {
                offsets.insert(key, own.log_start()..own.high_watermark());
            }
            _ => remote.push(key),
        }
    }

    let starts = list_offsets(table, peers, &remote, EARLIEST).await;
    let ends = list_offsets(table, peers, &remote, LATEST).await;
    offsets.extend(starts.into_iter().filter_map(|(key, start)| Some((key, start..*ends.get(&key)?))));
    offsets
}

async fn list_offsets(
    table: &ReplicaManager,
    peers: &BrokerConnectionPool,
    partitions: &[SharePartitionKey],
    timestamp: i64,
) -> BTreeMap<SharePartitionKey, Offset> {
    let view = table.view();
    let mut requests: BTreeMap<BrokerId, ListOffsetsRequest> = BTreeMap::new();
    for (id, index) in partitions {
        let Some(topic) = view.topic_by_id(*id) else { continue };
        let Some(partition) = topic.partitions.get(index) else { continue };
        let topics = &mut requests.entry(partition.leader).or_default().topics;
        let listed =
            ListOffsetsPartition::default().with_partition_index(index.raw()).with_timestamp(timestamp);
        match topics.last_mut() {
            Some(last) if last.name.as_str() == topic.name.as_str() => last.partitions.push(listed),
            _ => topics.push(
                ListOffsetsTopic::default()
                    .with_name(messages::TopicName(StrBytes::from_string(topic.name.to_string())))
                    .with_partitions(vec![listed]),
            ),
        }
    }

    let calls = requests.into_iter().map(|(leader, request)| async move {
        let request = request.with_replica_id(messages::BrokerId(-1));
        peers.call(leader, &request, LIST_OFFSETS_VERSION).await.unwrap_or_default()
    });

    let mut offsets = BTreeMap::new();
    for topic in join_all(calls).await.into_iter().flat_map(|response| response.topics) {
        let Some(known) = view.topics.get(&TopicName::new(topic.name.as_str())) else { continue };
        for listed in topic.partitions.iter().filter(|listed| listed.error_code == 0) {
            offsets.insert((known.id, PartitionId::new(listed.partition_index)), Offset::new(listed.offset));
        }
    }
    offsets
}
