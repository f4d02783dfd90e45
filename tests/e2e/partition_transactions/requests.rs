//! The responses of Produce, WriteTxnMarkers, DescribeProducers, Fetch and ListOffsets in each state of a
//! transaction.

use loggos_harness::loggos_ok;
use loggos_harness::wire::{Client, name, text};
use loggos_protocol::batch::split;
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::*;

use super::producer::*;
use crate::support::requests::{code, end, written};

fn fetch(offset: i64, max_bytes: i32) -> FetchRequest {
    let partition = fetch_request::FetchPartition::default()
        .with_fetch_offset(offset)
        .with_partition_max_bytes(max_bytes);
    let topic = fetch_request::FetchTopic::default().with_topic(name(TOPIC)).with_partitions(vec![partition]);
    FetchRequest::default().with_isolation_level(1).with_topics(vec![topic])
}

/// The last stable offset, the number of batches, and the first offsets of the aborted transactions.
fn summary(mut response: FetchResponse) -> (i64, usize, Option<Vec<i64>>) {
    let data = response.responses[0].partitions.remove(0);
    let aborted = data.aborted_transactions.map(|all| all.iter().map(|one| one.first_offset).collect());
    (data.last_stable_offset, split(data.records.unwrap_or_default()).count(), aborted)
}

#[test]
fn a_batch_that_the_coordinator_does_not_know_opens_no_transaction() {
    let server = server_with_topic();
    let (mut zombie, mut producer) = (Producer::new(&server, "p"), Producer::new(&server, "p"));
    let request = producer.request("x");
    let mut call = |request| retried(|| code(&producer.leader.call(12, &request)));
    assert_eq!(
        call(request.clone().with_transactional_id(None)),
        ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED
    );
    let unknown = request.clone().with_transactional_id(Some(TransactionalId(text("unknown"))));
    assert_eq!(call(unknown), ErrorCode::INVALID_PRODUCER_ID_MAPPING);
    let mut two_producers = request;
    two_producers.topic_data.extend(Producer::new(&server, "other").request("x").topic_data);
    assert_eq!(call(two_producers), ErrorCode::INVALID_PRODUCER_ID_MAPPING);
    assert_eq!(producer.try_send(10, "not added"), ErrorCode::INVALID_TXN_STATE);
    assert_eq!(producer.try_send(11, "not added"), ErrorCode::TRANSACTION_ABORTABLE);
    assert_eq!(zombie.try_send(12, "fenced"), ErrorCode::INVALID_PRODUCER_EPOCH);
    producer.sequence = 1;
    assert_eq!(producer.try_send(12, "not the first"), ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER);
    assert_eq!(end(&server, TOPIC), 0);
}

#[test]
fn a_batch_must_fit_its_producer_s_transaction() {
    let server = server_with_topic();
    let mut producer = Producer::new(&server, "p");
    producer.send("once").sequence = 0;
    let plain = producer.send("once").batch("plain", false);
    assert_eq!(producer.leader.produce(TOPIC, plain.to_bytes()), ErrorCode::INVALID_TXN_STATE);
    let late = producer.request("late");
    producer.end(true).sequence = 1;
    assert_eq!(code(&producer.leader.call(12, &late)), ErrorCode::INVALID_PRODUCER_EPOCH);
    assert_eq!(producer.try_send(12, "not the first"), ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER);
    await_stable_offset(&server, 2);
    assert_eq!(consume(&server, TOPIC), ["once"]);
}

#[test]
fn only_an_administrator_s_marker_ends_a_later_transaction() {
    let server = server_with_topic();
    let mut producer = Producer::new(&server, "p");
    let number = producer.send("a").end(false).described().coordinator_epoch;
    let epoch = producer.epoch;
    assert_eq!(retried(|| producer.mark(2, epoch, number)), ErrorCode::NONE);
    producer.send("b");
    assert_eq!(producer.mark(2, epoch, number), ErrorCode::INVALID_PRODUCER_EPOCH);
    assert_eq!(producer.mark(1, epoch, number), ErrorCode::NONE);
    assert_eq!(producer.mark(1, epoch, number - 1), ErrorCode::TRANSACTION_COORDINATOR_FENCED);
    assert_eq!(producer.mark(0, epoch - 1, number), ErrorCode::INVALID_PRODUCER_EPOCH);
    assert_eq!(producer.mark(0, -1, number), ErrorCode::INVALID_REQUEST);
    let state = producer.described();
    assert_eq!((state.current_txn_start_offset, state.last_sequence, end(&server, TOPIC)), (2, 0, 3));
    assert_eq!(producer.mark(0, epoch, number), ErrorCode::NONE);
    assert_eq!(committed_offset(&server, -1), 4);
    assert_eq!(describe(&mut producer.leader, 9).error_code, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION.raw());
    loggos_ok(&["topic", "delete", TOPIC, "--bootstrap", &server.bootstrap()]);
    assert_eq!(retried(|| producer.mark(1, epoch, number)), ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
}

#[test]
fn a_fetch_names_the_aborted_transactions_of_its_records() {
    let server = server_with_topic();
    mixed_history(&server);
    Producer::new(&server, "p").send("open");
    let mut client = Client::connect(&server);
    for version in [4, 11, 12] {
        let mut call = |request| summary(client.call(version, &request));
        assert_eq!(call(fetch(0, 9999)), (14, 14, Some(vec![2, 3, 12])));
        assert_eq!(call(fetch(8, 1)), (14, 1, Some(vec![2])));
        assert_eq!(call(fetch(10, 1)), (14, 1, Some(vec![])));
        assert_eq!(call(fetch(15, 9999)), (14, 0, Some(vec![])));
        assert_eq!(call(fetch(0, 9999).with_isolation_level(0)), (14, 15, None));
    }
}

#[test]
fn records_after_an_open_transaction_wait_for_its_marker() {
    let server = server_with_topic();
    let (mut producer, mut client) = (Producer::new(&server, "p"), Client::connect(&server));
    producer.send("open");
    written(&mut client, TOPIC, -1);
    assert_eq!([-1, 0, -3].map(|time| committed_offset(&server, time)), [0, -1, -1]);
    let session = client.call(12, &fetch(0, 9999).with_session_epoch(0)).session_id;
    let next = fetch(0, 0).with_topics(Vec::new()).with_session_id(session).with_session_epoch(1);
    client.send(12, &next.with_min_bytes(1).with_max_wait_ms(100_000)).expect("sent");
    producer.end(false);
    assert_eq!(summary(client.receive::<FetchRequest>(12).expect("woken")), (3, 3, Some(vec![0])));
}

#[test]
fn a_transaction_whose_first_record_is_deleted_still_holds_back_the_rest() {
    let server = server_with_topic();
    let mut producer = Producer::new(&server, "p");
    producer.send("deleted").send("aborted");
    let partition = delete_records_request::DeleteRecordsPartition::default().with_offset(1);
    let topic = delete_records_request::DeleteRecordsTopic::default()
        .with_name(name(TOPIC))
        .with_partitions(vec![partition]);
    producer
        .leader
        .call(2, &DeleteRecordsRequest::default().with_timeout_ms(30_000).with_topics(vec![topic]));
    assert_eq!(committed_offset(&server, -1), 1);
    producer.end(false).send("kept").end(true);
    await_stable_offset(&server, 5);
    assert_eq!(read_committed(&server, TOPIC), ["kept"]);
}
