//! AlterReplicaLogDirs (KIP-113). A broker has one log directory, so no replica ever moves.

use std::path::Path;

use loggos_protocol::acl::Operation::Alter;
use loggos_protocol::acl::Resource;
use loggos_protocol::ids::PartitionId;
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::alter_replica_log_dirs_response::{
    AlterReplicaLogDirPartitionResult, AlterReplicaLogDirTopicResult,
};
use loggos_protocol::kafka::messages::{AlterReplicaLogDirsRequest, AlterReplicaLogDirsResponse};

use super::audit::{Audited, failure};
use super::guard::{Check, Verdict};
use super::replicas::Topic;
use super::{RequestContext, names};

pub(super) fn guard(
    request: &AlterReplicaLogDirsRequest,
    check: &mut Check<'_>,
) -> Verdict<AlterReplicaLogDirsResponse> {
    check.whole(Alter, Resource::CLUSTER, |denial| {
        let failed = AlterReplicaLogDirPartitionResult::default().with_error_code(denial.code);
        let topics = request.dirs.iter().flat_map(|dir| &dir.topics).map(|topic| {
            let partitions = topic.partitions.iter().map(|index| failed.clone().with_partition_index(*index));
            AlterReplicaLogDirTopicResult::default()
                .with_topic_name(topic.name.clone())
                .with_partitions(partitions.collect())
        });
        AlterReplicaLogDirsResponse::default().with_results(topics.collect())
    })
}

impl Audited for AlterReplicaLogDirsRequest {
    fn actions(&self) -> Vec<String> {
        let topics = self.dirs.iter().flat_map(|dir| &dir.topics);
        topics
            .map(|topic| format!("change the log directory of {} {:?}", topic.name.0, topic.partitions))
            .collect()
    }

    fn errors(response: &AlterReplicaLogDirsResponse) -> Vec<String> {
        let topics = response.results.iter().filter_map(|topic| {
            topic
                .partitions
                .iter()
                .find_map(|partition| failure(topic.topic_name.as_str(), partition.error_code))
        });
        topics.collect()
    }
}

pub(super) fn handle(
    context: &RequestContext,
    request: AlterReplicaLogDirsRequest,
) -> AlterReplicaLogDirsResponse {
    let mut results = Vec::new();
    for dir in request.dirs {
        let is_ours = Path::new(dir.path.as_str()) == context.log_dir();
        for topic in dir.topics {
            let name = names::topic(&topic.name);
            let partitions = topic.partitions.iter().map(|index| {
                let code = match context
                    .replica(Topic::Name(&name), PartitionId::new(*index))
                    .map_err(ErrorCode::from)
                {
                    _ if !is_ours => ErrorCode::LOG_DIR_NOT_FOUND,
                    _ if context.table.dir().failure().is_some() => ErrorCode::KAFKA_STORAGE_ERROR,
                    Ok(_) => ErrorCode::NONE,
                    // The reassignment tool retries until the replica has arrived.
                    Err(ErrorCode::NOT_LEADER_OR_FOLLOWER) => ErrorCode::REPLICA_NOT_AVAILABLE,
                    Err(code) => code,
                };
                AlterReplicaLogDirPartitionResult::default()
                    .with_partition_index(*index)
                    .with_error_code(code.raw())
            });
            results.push(
                AlterReplicaLogDirTopicResult::default()
                    .with_partitions(partitions.collect())
                    .with_topic_name(topic.name),
            );
        }
    }
    AlterReplicaLogDirsResponse::default().with_results(results)
}
