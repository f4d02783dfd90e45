//! AlterReplicaLogDirs (KIP-113): requests moves of replicas between log directories, which a background task
//! carries out. A Loggos-only tagged field deletes stray logs: logs that the broker keeps on disk but no
//! longer serves.

use loggos_protocol::acl::Operation::Alter;
use loggos_protocol::acl::Resource;
use loggos_protocol::ids::{PartitionId, TopicName};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::alter_replica_log_dirs_response::AlterReplicaLogDirTopicResult;
use loggos_protocol::kafka::messages::{AlterReplicaLogDirsRequest, AlterReplicaLogDirsResponse};
use loggos_protocol::kafka::strays::TAG as STRAYS_TAG;

use super::audit::{AuditedRequest, topic_failures};
use super::strays;
use crate::api::guard::{AuthorizationResult, RequestAuthorizer};
use crate::api::replicas::RequestedTopicRef;
use crate::api::results::WithPartitions;
use crate::api::{RequestContext, names};
use crate::log_dirs::{OnlineDirectory, is_named};

/// Kafka's limit on the length of a topic name. If a request names a replica that isn't on this broker yet,
/// the broker remembers the requested log directory for that replica, but not if the topic name is longer
/// than this.
const TOPIC_NAME_BYTES_MAX: usize = 249;

pub(crate) fn guard(
    request: &AlterReplicaLogDirsRequest,
    check: &mut RequestAuthorizer<'_>,
) -> AuthorizationResult<AlterReplicaLogDirsResponse> {
    check.whole(Alter, Resource::CLUSTER, |denial| {
        let topics = request.dirs.iter().flat_map(|dir| &dir.topics);
        let topics = topics
            .map(|topic| AlterReplicaLogDirTopicResult::denied(&topic.name, &topic.partitions, &denial));

        let mut response = AlterReplicaLogDirsResponse::default().with_results(topics.collect());
        if request.unknown_tagged_fields.contains_key(&STRAYS_TAG) {
            response.unknown_tagged_fields.insert(STRAYS_TAG, strays::denied(&denial));
        }
        response
    })
}

impl AuditedRequest for AlterReplicaLogDirsRequest {
    fn actions(&self) -> Vec<String> {
        let topics = self.dirs.iter().flat_map(|dir| &dir.topics);
        let drops = self.unknown_tagged_fields.get(&STRAYS_TAG).map(strays::actions).unwrap_or_default();
        topics
            .map(|topic| format!("change the log directory of {} {:?}", topic.name.0, topic.partitions))
            .chain(drops)
            .collect()
    }

    fn errors(response: &AlterReplicaLogDirsResponse) -> Vec<String> {
        let kept = response.unknown_tagged_fields.get(&STRAYS_TAG).map(strays::errors).unwrap_or_default();
        topic_failures(&response.results).chain(kept).collect()
    }
}

pub(crate) async fn handle(
    context: &RequestContext,
    request: AlterReplicaLogDirsRequest,
) -> AlterReplicaLogDirsResponse {
    let mut response = request_moves(context, &request);
    if let Some(field) = request.unknown_tagged_fields.get(&STRAYS_TAG) {
        let outcome = strays::drop_requested(&context.table, field).await;
        response.unknown_tagged_fields.insert(STRAYS_TAG, outcome);
    }
    response
}

fn request_moves(
    context: &RequestContext,
    request: &AlterReplicaLogDirsRequest,
) -> AlterReplicaLogDirsResponse {
    let mut results = Vec::new();
    for dir in &request.dirs {
        let target = find(context, dir.path.as_str());
        for topic in &dir.topics {
            let name = names::topic(&topic.name);
            let partitions = topic.partitions.iter().map(|index| {
                let moved =
                    target.and_then(|target| request_move(context, &name, PartitionId::new(*index), target));
                let code = moved.err().unwrap_or(ErrorCode::NONE);
                AlterReplicaLogDirTopicResult::partition(*index, code)
            });
            results.push(AlterReplicaLogDirTopicResult::new(&topic.name, partitions));
        }
    }
    AlterReplicaLogDirsResponse::default().with_results(results)
}

fn find<'a>(context: &'a RequestContext, name: &str) -> Result<&'a OnlineDirectory, ErrorCode> {
    let dirs = context.table.dirs();
    match dirs.open.iter().find(|dir| is_named(dir.name.as_ref(), name)) {
        Some(dir) if dir.failure().is_none() => Ok(dir),
        None if !dirs.offline.iter().any(|dir| is_named(&dir.path, name)) => {
            Err(ErrorCode::LOG_DIR_NOT_FOUND)
        }
        _ => Err(ErrorCode::KAFKA_STORAGE_ERROR),
    }
}

fn request_move(
    context: &RequestContext,
    topic: &TopicName,
    id: PartitionId,
    target: &OnlineDirectory,
) -> Result<(), ErrorCode> {
    let table = &context.table;
    let replica = context.replica(RequestedTopicRef::Name(topic), id);
    // Naming the directory that the replica is already in cancels its move, and is allowed even if that
    // directory is cordoned.
    let stays = replica.as_ref().is_ok_and(|partition| target.owns(partition.log()));
    if !stays && target.is_cordoned(&table.configs()) {
        return Err(ErrorCode::INVALID_REPLICA_ASSIGNMENT);
    }

    let partition = match replica {
        Ok(partition) => partition,
        Err(absent) => {
            if topic.as_str().len() <= TOPIC_NAME_BYTES_MAX {
                table.prefer(TopicName::new(topic.as_str()), id, target);
            }
            // The replica isn't on this broker yet. Return `REPLICA_NOT_AVAILABLE`, which
            // `kafka-reassign-partitions.sh` retries until the replica has arrived.
            let is_elsewhere = absent.code == ErrorCode::NOT_LEADER_OR_FOLLOWER;
            return Err(if is_elsewhere { ErrorCode::REPLICA_NOT_AVAILABLE } else { absent.code });
        }
    };
    if !stays && (target.state().is_sick() || table.dirs().of(partition.log()).failure().is_some()) {
        return Err(ErrorCode::KAFKA_STORAGE_ERROR);
    }

    table.request_move(partition.key(), target);
    Ok(())
}
