//! Partitions that always have more records must not starve the others in a fetch.

use std::collections::BTreeSet;

use loggos_harness::wire::{Client, name};
use loggos_harness::{STEADY, Server, loggos_ok};
use loggos_protocol::batch::{BatchBuilder, BatchOptions, RecordView};
use loggos_protocol::ids::Timestamp;
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::*;

use crate::support::requests::written;

const TOPICS: [&str; 3] = ["one", "three", "two"];

/// A fetch whose response fits only one batch.
fn fetch(session: i32, epoch: i32, topics: &[&str]) -> FetchRequest {
    let requested = |topic: &&str| {
        let partition = fetch_request::FetchPartition::default()
            .with_current_leader_epoch(-1)
            .with_partition_max_bytes(1);
        fetch_request::FetchTopic::default().with_topic(name(topic)).with_partitions(vec![partition])
    };
    FetchRequest::default()
        .with_replica_id(BrokerId(-1))
        .with_max_bytes(1)
        .with_max_wait_ms(5_000)
        .with_min_bytes(1)
        .with_session_id(session)
        .with_session_epoch(epoch)
        .with_topics(topics.iter().map(requested).collect())
}

/// The topics that have records in a response.
fn given(response: &FetchResponse) -> Vec<String> {
    let has_records = |topic: &&fetch_response::FetchableTopicResponse| {
        topic.partitions.iter().any(|one| one.records.as_ref().is_some_and(|records| !records.is_empty()))
    };
    response.responses.iter().filter(has_records).map(|topic| topic.topic.0.to_string()).collect()
}

#[test]
fn every_partition_is_first_in_its_turn() {
    let server = Server::start(&STEADY);
    let mut client = Client::connect(&server);
    for topic in TOPICS {
        loggos_ok(&["topic", "create", topic, "--bootstrap", &server.bootstrap()]);
        written(&mut client, topic, -1);
    }
    // In a fetch session whose client advances no offset.
    let first = client.call(11, &fetch(0, 0, &TOPICS));
    let mut seen = given(&first);
    for epoch in 1..TOPICS.len() as i32 {
        seen.extend(given(&client.call(11, &fetch(first.session_id, epoch, &[]))));
    }
    assert_eq!(seen.iter().map(String::as_str).collect::<BTreeSet<_>>(), TOPICS.into(), "{seen:?}");
    // Without a session, the client rotates the order.
    for topics in [["two", "one", "three"], ["three", "two", "one"]] {
        let response = client.call(11, &fetch(0, -1, &topics));
        assert_eq!(given(&response), [topics[0]]);
        assert_eq!(Vec::from_iter(response.responses.iter().map(|topic| topic.topic.as_str())), topics);
        let batch_len = response.responses[0].partitions[0].records.as_ref().expect("a batch").len() as i32;
        let mut two = fetch(0, -1, &topics).with_max_bytes(2 * batch_len);
        two.topics.iter_mut().for_each(|topic| topic.partitions[0].partition_max_bytes = batch_len);
        assert_eq!(given(&client.call(11, &two)), topics[..2]);
    }
}

#[test]
fn a_backlog_comes_in_whole_batches_from_each_partition_in_turn() {
    let server = Server::start(&STEADY);
    let mut client = Client::connect(&server);
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder.push(&RecordView {
        key: None,
        value: Some(&vec![7; 600_000]),
        headers: &[],
        timestamp: Timestamp::NONE,
    });
    let batch = builder.build().to_bytes();
    for topic in TOPICS {
        loggos_ok(&["topic", "create", topic, "--bootstrap", &server.bootstrap()]);
        written(&mut client, topic, -1);
        (0..3).for_each(|_| assert_eq!(client.produce(topic, batch.clone()), ErrorCode::NONE));
    }
    let request = |session, epoch, topics: &[&str]| {
        let mut request = fetch(session, epoch, topics).with_max_bytes(50 << 20);
        for topic in &mut request.topics {
            (topic.partitions[0].fetch_offset, topic.partitions[0].partition_max_bytes) = (1, 1 << 20);
        }
        request
    };
    let mut call = |request: FetchRequest| {
        let response = client.call(11, &request);
        for topic in &response.responses {
            let len = topic.partitions[0].records.as_ref().map_or(0, |records| records.len());
            assert!([0, batch.len()].contains(&len), "{len} bytes are not one batch");
        }
        (given(&response), response.session_id)
    };
    let all: BTreeSet<_> = TOPICS.map(str::to_owned).into();
    // This client neither has a session nor rotates the order.
    assert_eq!((0..3).flat_map(|_| call(request(0, -1, &TOPICS)).0).collect::<BTreeSet<_>>(), all);
    let (first, session) = call(request(0, 0, &TOPICS));
    let later = (1..3).flat_map(|epoch| call(request(session, epoch, &[])).0);
    assert_eq!(later.chain(first).collect::<BTreeSet<_>>(), all);
    // `fetch.min.bytes` still holds.
    assert_eq!(call(request(0, -1, &TOPICS).with_min_bytes(3 << 20)).0.len(), TOPICS.len());

    // A batch that doesn't fit behind other records ends the wait for the minimum, which would outlast the
    // client. The first partition is read to its end, so that no limit cuts its records off.
    for (max_bytes, partition_max_bytes) in [(50 << 20, 1_000), (1 << 20, 1 << 20)] {
        let mut waiting = request(0, -1, &TOPICS[..2]).with_max_bytes(max_bytes);
        waiting.topics[0].partitions[0].fetch_offset = 3;
        waiting.topics[1].partitions[0].partition_max_bytes = partition_max_bytes;
        let waiting = waiting.with_min_bytes(1 << 20).with_max_wait_ms(600_000);
        assert_eq!(given(&Client::connect(&server).call(11, &waiting)), TOPICS[..1]);
    }
}

#[test]
fn a_wide_fetch_without_a_session_gets_exactly_the_partitions_that_it_names() {
    let server = Server::start(&STEADY);
    let mut client = Client::connect(&server);
    loggos_ok(&["topic", "create", "wide", "--partitions", "20", "--bootstrap", &server.bootstrap()]);
    let has_records = |client: &mut Client, partitions: Vec<i32>| {
        let mut request = fetch(0, -1, &["wide"]).with_max_wait_ms(0);
        let entry = request.topics[0].partitions.remove(0);
        request.topics[0].partitions.extend(partitions.iter().map(|id| entry.clone().with_partition(*id)));

        let response = client.call(11, &request);
        let listed = response.responses[0].partitions.iter().map(|one| one.partition_index);
        assert_eq!((response.session_id, Vec::from_iter(listed)), (0, partitions));
        !given(&response).is_empty()
    };

    assert!(!has_records(&mut client, (0..20).collect()));
    written(&mut client, "wide", -1);
    assert!(has_records(&mut client, (5..20).chain(0..5).collect()));
    assert!(!has_records(&mut client, (1..19).collect()));
    assert!(has_records(&mut client, (0..20).rev().collect()));
}
