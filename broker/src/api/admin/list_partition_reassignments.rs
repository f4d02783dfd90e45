//! ListPartitionReassignments (KIP-455): the ongoing reassignments. A Loggos-only tagged field carries the
//! status of the balancer, which moves replicas between brokers automatically.

use loggos_planner::messages::{self, Query};
use loggos_protocol::ids::{PartitionId, TopicName};
use loggos_protocol::kafka::messages::list_partition_reassignments_response::{
    OngoingPartitionReassignment, OngoingTopicReassignment,
};
use loggos_protocol::kafka::messages::{
    ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse,
};
use loggos_protocol::tiering::Tagged;

use crate::api::results::WithError;
use crate::api::{RequestContext, names};

pub(crate) async fn handle(
    context: &RequestContext,
    request: ListPartitionReassignmentsRequest,
) -> ListPartitionReassignmentsResponse {
    let response = list(context, &request);
    let Some(query) = request.unknown_tagged_fields.get(&messages::TAG).and_then(Query::from_bytes) else {
        return response;
    };

    match context.balancer.status(query).await {
        Ok(status) => response.with_unknown_tagged_field(messages::TAG, status.to_bytes()),
        Err(error) => response.with_error(error),
    }
}

fn list(
    context: &RequestContext,
    request: &ListPartitionReassignmentsRequest,
) -> ListPartitionReassignmentsResponse {
    let is_requested = |name: &TopicName, id: PartitionId| match &request.topics {
        None => true,
        Some(topics) => topics
            .iter()
            .any(|topic| names::topic(&topic.name) == *name && topic.partition_indexes.contains(&id.raw())),
    };
    let view = context.metadata.view();
    let topics = view.topics.values().filter_map(|topic| {
        let moving = topic
            .partitions
            .iter()
            .filter(|(id, partition)| partition.is_reassigning() && is_requested(&topic.name, **id));
        let partitions: Vec<_> = moving
            .map(|(id, partition)| {
                OngoingPartitionReassignment::default()
                    .with_partition_index(id.raw())
                    .with_replicas(names::brokers(&partition.replicas))
                    .with_adding_replicas(names::brokers(&partition.adding))
                    .with_removing_replicas(names::brokers(&partition.removing))
            })
            .collect();
        (!partitions.is_empty()).then(|| {
            OngoingTopicReassignment::default()
                .with_name(names::wire_topic(&topic.name))
                .with_partitions(partitions)
        })
    });
    ListPartitionReassignmentsResponse::default().with_error_message(None).with_topics(topics.collect())
}
