//! Single requests that create a topic, produce, and read an end offset.

use loggos_harness::brokers::produce_request;
use loggos_harness::wire::{Client, batch, name};
use loggos_harness::{Server, eventually};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::*;

/// A topic of one partition on these brokers, the first of them to lead.
pub fn create_on(server: &Server, topic: &str, brokers: &[i32], min_in_sync: &str) {
    let replicas = create_topics_request::CreatableReplicaAssignment::default()
        .with_broker_ids(brokers.iter().copied().map(BrokerId).collect());
    let config = create_topics_request::CreatableTopicConfig::default()
        .with_name(loggos_harness::wire::text("min.insync.replicas"))
        .with_value(Some(loggos_harness::wire::text(min_in_sync)));
    let requested = create_topics_request::CreatableTopic::default()
        .with_name(name(topic))
        .with_num_partitions(-1)
        .with_replication_factor(-1)
        .with_assignments(vec![replicas])
        .with_configs(vec![config]);
    let request = CreateTopicsRequest::default().with_timeout_ms(30_000).with_topics(vec![requested]);
    let response = Client::connect(server).call(7, &request);
    assert_eq!(response.topics[0].error_code, 0, "{response:?}");
}

/// A request to write one record.
pub fn write(topic: &str, acks: i16) -> ProduceRequest {
    produce_request(topic, 0, batch().to_bytes()).with_acks(acks)
}

/// The error code of the response.
pub fn code(response: &ProduceResponse) -> ErrorCode {
    ErrorCode::new(response.responses[0].partition_responses[0].error_code)
}

/// Writes one record. It retries while the broker doesn't know yet of the topic or that it leads, or has just
/// lost its lease.
pub fn written(client: &mut Client, topic: &str, acks: i16) {
    eventually("a record is written", || match code(&client.call(9, &write(topic, acks))) {
        ErrorCode::NONE => true,
        ErrorCode::NOT_LEADER_OR_FOLLOWER | ErrorCode::UNKNOWN_TOPIC_OR_PARTITION => false,
        other => panic!("{other:?}"),
    });
}

/// The high watermark, as ListOffsets reports it.
pub fn end(server: &Server, topic: &str) -> i64 {
    list_offset(server, topic, -1).unwrap_or(-1)
}

/// A server's response to ListOffsets, unless that is an error.
pub fn list_offset(server: &Server, topic: &str, timestamp: i64) -> Option<i64> {
    let partition = list_offsets_request::ListOffsetsPartition::default().with_timestamp(timestamp);
    let topic = list_offsets_request::ListOffsetsTopic::default()
        .with_name(name(topic))
        .with_partitions(vec![partition]);
    let request = ListOffsetsRequest::default().with_replica_id(BrokerId(-1)).with_topics(vec![topic]);
    let response = Client::connect(server).call(9, &request);
    let partition = &response.topics[0].partitions[0];
    (partition.error_code == 0).then_some(partition.offset)
}
