//! A Produce request from encoded batches.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use super::StrBytes;
use super::messages::produce_request::{PartitionProduceData, TopicProduceData};
use super::messages::produce_response::PartitionProduceResponse;
use super::messages::{ProduceRequest, ProduceResponse};
use crate::ids::TopicPartition;

/// Loggos' error message for a batch that it appended before it lost its leadership or its disk. The error
/// code alone doesn't tell that a retry without idempotence may write the batch twice.
pub const FAILED_AFTER_APPEND: &str =
    "The leader failed after the append; the next one may have the records.";

/// A request with `acks=all`, for the versions that name topics: up to 12. The leader waits up to `timeout`
/// for its replicas.
pub fn request<'a>(
    batches: impl IntoIterator<Item = (&'a TopicPartition, Bytes)>,
    timeout: Duration,
) -> ProduceRequest {
    let mut topics: BTreeMap<&str, Vec<PartitionProduceData>> = BTreeMap::new();
    for (at, batch) in batches {
        let data = PartitionProduceData::default().with_index(at.partition.raw()).with_records(Some(batch));
        topics.entry(at.topic.as_str()).or_default().push(data);
    }

    let topics = topics.into_iter().map(|(name, partitions)| {
        let name = StrBytes::from_string(name.to_owned());
        TopicProduceData::default().with_name(name.into()).with_partition_data(partitions)
    });
    ProduceRequest::default()
        .with_acks(-1)
        .with_timeout_ms(i32::try_from(timeout.as_millis()).unwrap_or(i32::MAX))
        .with_topic_data(topics.collect())
}

/// The result in the response to a request with one batch.
pub fn only_result(response: ProduceResponse) -> Option<PartitionProduceResponse> {
    response.responses.into_iter().flat_map(|topic| topic.partition_responses).next()
}
