//! Processes a follower's pipelined fetch on arrival at the leader, while earlier requests may still wait for
//! their responses (decision 0044).

use loggos_protocol::ids::{BrokerId, LeaderEpoch, PartitionId, TopicId};
use loggos_protocol::kafka::messages::FetchRequest;
use loggos_registry::clock;

use super::pipelining::{LeaderPipeline, PipelineHeader, is_report};
use super::{FetchOrigin, ReadRequest, ReplicaManager};

/// Records a fetch as evidence that `follower` still follows this broker. Returns the fetch's sequence number
/// among the requests of its connection.
pub fn note_request(
    table: &ReplicaManager,
    pipeline: &mut LeaderPipeline,
    follower: BrokerId,
    header: PipelineHeader,
) -> u64 {
    let number = pipeline.arrive(header);
    if let Some(at) = pipeline.followed_at(header) {
        table.fencing().follower_confirmed(follower, at);
        pipeline.note_confirmation(at, clock::moment());
    }
    number
}

/// Records the follower's fetch offsets as soon as `request` arrives, ahead of its response. Those offsets
/// say what the follower has flushed, and `acks=all` produces wait for them.
pub fn apply_reports(table: &ReplicaManager, request: &FetchRequest, origin: FetchOrigin) {
    for topic in &request.topics {
        for entry in topic.partitions.iter().filter(|entry| is_report(entry)) {
            let topic = TopicId::new(topic.topic_id);
            let id = PartitionId::new(entry.partition);
            if let Some(partition) = table.get_by_id(topic, id) {
                // Ignore errors here: the partition is read again to build the response, which reports them.
                let epoch = LeaderEpoch::new(entry.current_leader_epoch);
                let _ = partition.read(ReadRequest::report(origin, entry), epoch);
            }
        }
    }
}
