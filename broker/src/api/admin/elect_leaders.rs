//! ElectLeaders: preferred (KIP-183) and unclean (KIP-460) leader elections.

use std::collections::BTreeMap;

use loggos_protocol::acl::Operation::Alter;
use loggos_protocol::acl::Resource;
use loggos_protocol::ids::PartitionId;
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::elect_leaders_response::{PartitionResult, ReplicaElectionResult};
use loggos_protocol::kafka::messages::{ElectLeadersRequest, ElectLeadersResponse};
use tokio::time::Instant;

use super::audit::{AuditedRequest, failure, topic_failures};
use crate::api::guard::{AuthorizationResult, RequestAuthorizer};
use crate::api::results::{WithError, WithPartitions};
use crate::api::{RequestContext, admin_timeout, names};
use crate::controller::TopicPartition;
use crate::transaction::BrokerConnectionPool;

/// Kafka's election types.
const PREFERRED: i8 = 0;
const UNCLEAN: i8 = 1;

pub(crate) fn guard(
    request: &ElectLeadersRequest,
    check: &mut RequestAuthorizer<'_>,
) -> AuthorizationResult<ElectLeadersResponse> {
    let has_code = check.version > 0;
    check.whole(Alter, Resource::CLUSTER, |denial| {
        let topics = request.topic_partitions.iter().flatten();
        let topics =
            topics.map(|topic| ReplicaElectionResult::denied(&topic.topic, &topic.partitions, &denial));
        ElectLeadersResponse::default()
            .with_error_code(if has_code { denial.code } else { 0 })
            .with_replica_election_results(topics.collect())
    })
}

impl AuditedRequest for ElectLeadersRequest {
    fn actions(&self) -> Vec<String> {
        let kind = if self.election_type == 0 { "preferred" } else { "unclean" };
        let Some(topics) = &self.topic_partitions else {
            return vec![format!("elect {kind} leaders of all partitions")];
        };
        topics
            .iter()
            .map(|topic| format!("elect {kind} leaders of {} {:?}", topic.topic.0, topic.partitions))
            .collect()
    }

    fn errors(response: &ElectLeadersResponse) -> Vec<String> {
        let topics = topic_failures(&response.replica_election_results);
        topics.chain(failure("request", response.error_code)).collect()
    }
}

pub(crate) async fn handle(context: &RequestContext, request: ElectLeadersRequest) -> ElectLeadersResponse {
    // Version 0 has only preferred elections.
    let kind = if context.version() == 0 { PREFERRED } else { request.election_type };
    if !matches!(kind, PREFERRED | UNCLEAN) {
        return ElectLeadersResponse::default().with_error_code(ErrorCode::INVALID_REQUEST.raw());
    }

    let requested: Option<Vec<TopicPartition>> = request.topic_partitions.as_ref().map(|topics| {
        let topic_partition = topics.iter().flat_map(|topic| {
            let name = names::topic(&topic.topic);
            topic.partitions.iter().map(move |partition| (name.clone(), PartitionId::new(*partition)))
        });
        topic_partition.collect()
    });
    let deadline = Instant::now() + admin_timeout(request.timeout_ms);
    let peers = BrokerConnectionPool::new(context.dialer.clone(), context.metadata.clone());
    let outcomes = context.admin.elect_leaders(requested.as_deref(), kind == UNCLEAN, &peers, deadline).await;

    let mut topics: BTreeMap<_, Vec<PartitionResult>> = BTreeMap::new();
    for ((name, partition), result) in outcomes {
        let result = PartitionResult::from_result(result).with_partition_id(partition.raw());
        topics.entry(name).or_default().push(result);
    }
    let results = topics
        .into_iter()
        .map(|(name, partitions)| ReplicaElectionResult::new(&names::wire_topic(&name), partitions));
    ElectLeadersResponse::default().with_replica_election_results(results.collect())
}
