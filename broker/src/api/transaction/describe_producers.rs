//! DescribeProducers (KIP-664): the producers that a replica knows, with their open transactions.

use loggos_protocol::acl::Operation::Read;
use loggos_protocol::ids::{Offset, PartitionId, ProducerId, TopicName};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::describe_producers_response::{self, PartitionResponse, TopicResponse};
use loggos_protocol::kafka::messages::{DescribeProducersRequest, DescribeProducersResponse};

use crate::api::guard::{AuthorizationResult, RequestAuthorizer, take_denied};
use crate::api::replicas::RequestedTopicRef;
use crate::api::results::WithPartitions;
use crate::api::{RequestContext, names};
use crate::log::ProducerState;
use crate::offsets_topic;

pub(crate) fn guard(
    request: &mut DescribeProducersRequest,
    check: &mut RequestAuthorizer<'_>,
) -> AuthorizationResult<DescribeProducersResponse> {
    let denied = take_denied(&mut request.topics, |topic| {
        let denial = check.deny_topic(Read, &topic.name)?;
        Some(TopicResponse::denied(&topic.name, &topic.partition_indexes, &denial))
    });
    AuthorizationResult::append(denied, |response| &mut response.topics)
}

pub(crate) fn handle(
    context: &RequestContext,
    request: DescribeProducersRequest,
) -> DescribeProducersResponse {
    let topics = request.topics.into_iter().map(|mut topic| {
        let name = names::topic(&topic.name);
        topic.partition_indexes.sort_unstable();
        topic.partition_indexes.dedup();
        let partitions = topic.partition_indexes.iter().map(|index| {
            let response = PartitionResponse::default().with_partition_index(*index);
            match context.replica(RequestedTopicRef::Name(&name), PartitionId::new(*index)) {
                Ok(partition) => response.with_active_producers(
                    partition.log().producers().states().map(|(id, state)| describe(*id, state)).collect(),
                ),
                Err(_) if !TopicName::is_valid(name.as_str()) => {
                    response.with_error_code(ErrorCode::INVALID_TOPIC_EXCEPTION.raw())
                }
                Err(_)
                    if name.as_str() == offsets_topic::TOPIC
                        && offsets_topic::placeholder(&context.metadata.view()).is_some() =>
                {
                    // Metadata lists `__consumer_offsets` before the topic is created, and until then it has
                    // no producers.
                    response
                }
                Err(absent) => response.with_error_code(absent.code.raw()),
            }
        });
        TopicResponse::new(&topic.name, partitions)
    });
    DescribeProducersResponse::default().with_topics(topics.collect())
}

fn describe(id: ProducerId, state: &ProducerState) -> describe_producers_response::ProducerState {
    // Tools compute an open transaction's age from the last timestamp, so for an open transaction report when
    // the broker appended the last batch, instead of the timestamp that the producer put into the batch.
    let last_batch = if state.transaction.is_none() { state.batches.back() } else { None };
    describe_producers_response::ProducerState::default()
        .with_producer_id(id.raw().into())
        .with_producer_epoch(state.epoch.raw().into())
        .with_last_sequence(state.batches.back().map_or(-1, |batch| batch.last.raw()))
        .with_last_timestamp(last_batch.map_or(state.seen, |batch| batch.timestamp).raw())
        .with_coordinator_epoch(state.last_marker.map_or(-1, |marker| marker.coordinator_epoch))
        .with_current_txn_start_offset(state.first_offset().map_or(-1, Offset::raw))
}
