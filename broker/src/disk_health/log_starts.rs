//! Frees space on a full disk by polling the leaders' log start offsets. A follower normally learns them by
//! fetching, but stops fetching when its disk is full, just when it needs the space most.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use loggos_protocol::ids::{BrokerId, Offset, PartitionId, TopicName};
use loggos_protocol::kafka::disk_health::DiskState;
use loggos_protocol::kafka::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use loggos_protocol::kafka::messages::{self, ListOffsetsRequest};
use loggos_protocol::kafka::{ErrorCode, StrBytes};

use crate::log_dirs::OnlineDirectory;
use crate::partition::{Partition, ReplicaManager};
use crate::tasks;
use crate::transaction::BrokerConnectionPool;

const PAUSE: Duration = Duration::from_secs(1);
/// The first version of ListOffsets that checks the leader epoch.
const VERSION: i16 = 4;
/// The ListOffsets timestamp that requests the log start offset.
const EARLIEST: i64 = -2;

/// The local replicas that follow one leader, by topic and partition.
type FollowedPartitions = BTreeMap<TopicName, BTreeMap<PartitionId, Arc<Partition>>>;

/// While the disk of `dir` is full, deletes the records that the partitions' leaders have deleted.
pub(crate) async fn follow_log_starts(
    table: Arc<ReplicaManager>,
    dir: Arc<OnlineDirectory>,
    peers: Arc<BrokerConnectionPool>,
) {
    let mut health = dir.health.subscribe();
    while health.wait_for(|health| health.state == DiskState::Full).await.is_ok() {
        let mut by_leader: BTreeMap<BrokerId, FollowedPartitions> = BTreeMap::new();
        for partition in table.all_in(&dir).into_iter().filter(|partition| !partition.replica.is_in_sync()) {
            let topic =
                by_leader.entry(partition.replica.leader().0).or_default().entry(partition.topic().clone());
            topic.or_default().insert(partition.id(), partition);
        }

        for (leader, followed) in by_leader {
            let starts = log_starts(&peers, leader, &followed).await;
            let _ = tasks::spawn_blocking(move || delete_before(starts)).await;
        }
        tokio::time::sleep(PAUSE).await;
    }
}

async fn log_starts(
    peers: &BrokerConnectionPool,
    leader: BrokerId,
    followed: &FollowedPartitions,
) -> Vec<(Arc<Partition>, Offset)> {
    let earliest = |partition: &Arc<Partition>| {
        ListOffsetsPartition::default()
            .with_partition_index(partition.id().raw())
            .with_current_leader_epoch(partition.replica.leader().1.raw())
            .with_timestamp(EARLIEST)
    };
    let topics = followed.iter().map(|(name, partitions)| {
        ListOffsetsTopic::default()
            .with_name(messages::TopicName(StrBytes::from_string(name.to_string())))
            .with_partitions(partitions.values().map(earliest).collect())
    });
    let request =
        ListOffsetsRequest::default().with_replica_id(messages::BrokerId(-1)).with_topics(topics.collect());

    let mut starts = Vec::new();
    for topic in peers.call(leader, &request, VERSION).await.unwrap_or_default().topics {
        let Some(partitions) = followed.get(&TopicName::new(topic.name.as_str())) else { continue };
        for listed in topic.partitions.iter().filter(|listed| ErrorCode::new(listed.error_code).is_none()) {
            let partition = partitions.get(&PartitionId::new(listed.partition_index));
            starts.extend(partition.map(|partition| (Arc::clone(partition), Offset::new(listed.offset))));
        }
    }
    starts
}

/// Deletes each replica's records below its leader's log start offset. This is safe because each offset comes
/// from the leader of the replica's own epoch, which no longer serves the earlier records. A normal fetch
/// would have deleted them too.
fn delete_before(starts: Vec<(Arc<Partition>, Offset)>) {
    for (partition, start) in starts {
        let log = partition.log();
        if let Err(error) = log.retention().delete_records_before(start.min(log.log_end())) {
            tracing::debug!(log = %log.id(), %error, "can't delete what the leader has deleted; retrying");
        }
    }
}
