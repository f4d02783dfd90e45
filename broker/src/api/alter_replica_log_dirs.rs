//! AlterReplicaLogDirs (KIP-113). A broker has one log directory, so no replica ever moves.

use std::path::Path;

use loggos_protocol::acl::Operation::Alter;
use loggos_protocol::acl::Resource;
use loggos_protocol::ids::PartitionId;
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::alter_replica_log_dirs_response::AlterReplicaLogDirTopicResult;
use loggos_protocol::kafka::messages::{AlterReplicaLogDirsRequest, AlterReplicaLogDirsResponse};

use super::audit::{Audited, topic_failures};
use super::guard::{Check, Verdict};
use super::replicas::Topic;
use super::results::WithPartitions;
use super::{RequestContext, names};

pub(super) fn guard(
    request: &AlterReplicaLogDirsRequest,
    check: &mut Check<'_>,
) -> Verdict<AlterReplicaLogDirsResponse> {
    check.whole(Alter, Resource::CLUSTER, |denial| {
        let topics = request.dirs.iter().flat_map(|dir| &dir.topics);
        let topics = topics
            .map(|topic| AlterReplicaLogDirTopicResult::denied(&topic.name, &topic.partitions, &denial));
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
        topic_failures(&response.results).collect()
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
                let replica = context.replica(Topic::Name(&name), PartitionId::new(*index));
                let code = match replica.map_err(ErrorCode::from) {
                    _ if !is_ours => ErrorCode::LOG_DIR_NOT_FOUND,
                    _ if context.table.dir().failure().is_some() => ErrorCode::KAFKA_STORAGE_ERROR,
                    Ok(_) => ErrorCode::NONE,
                    // The reassignment tool retries until the replica has arrived.
                    Err(ErrorCode::NOT_LEADER_OR_FOLLOWER) => ErrorCode::REPLICA_NOT_AVAILABLE,
                    Err(code) => code,
                };
                AlterReplicaLogDirTopicResult::partition(*index, code)
            });
            results.push(AlterReplicaLogDirTopicResult::new(&topic.name, partitions));
        }
    }
    AlterReplicaLogDirsResponse::default().with_results(results)
}
