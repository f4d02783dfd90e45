//! Requests for partitions that were emptied, deleted or assigned elsewhere, and fetches that wait for bytes:
//! each gets Kafka's response.

use loggos_harness::brokers::Brokers;
use loggos_harness::wire::{Client, batch, name};
use loggos_harness::{STEADY, Server, eventually, loggos_ok};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::*;

/// Longer than a test waits for any response, so a fetch that waits it out fails the test.
const FOR_EVER_MS: i32 = 120_000;

fn start() -> (Server, Client) {
    let server = Server::start(&[["--broker-id", "1"], STEADY].concat());
    let client = Client::connect(&server);
    (server, client)
}

fn write(client: &mut Client, topic: &str, batches: usize) {
    for _ in 0..batches {
        eventually("the batch is taken", || client.produce(topic, batch().to_bytes()).is_none());
    }
}

fn fetch(topic: &str, offset: i64) -> FetchRequest {
    let partition =
        fetch_request::FetchPartition::default().with_fetch_offset(offset).with_partition_max_bytes(1 << 20);
    let topic = fetch_request::FetchTopic::default().with_topic(name(topic)).with_partitions(vec![partition]);
    FetchRequest::default().with_min_bytes(1).with_max_wait_ms(FOR_EVER_MS).with_topics(vec![topic])
}

/// The error of the one partition, and how many of the test's batches came.
fn fetched(response: &FetchResponse) -> (ErrorCode, usize) {
    let partition = &response.responses[0].partitions[0];
    let bytes = partition.records.as_ref().map_or(0, |records| records.len());
    (ErrorCode::new(partition.error_code), bytes / batch().to_bytes().len())
}

fn delete_all(client: &mut Client, topic: &str, timeout_ms: i32) -> (ErrorCode, i64) {
    let partition = delete_records_request::DeleteRecordsPartition::default().with_offset(-1);
    let topic = delete_records_request::DeleteRecordsTopic::default()
        .with_name(name(topic))
        .with_partitions(vec![partition]);
    let response =
        client.call(2, &DeleteRecordsRequest::default().with_timeout_ms(timeout_ms).with_topics(vec![topic]));
    let partition = &response.topics[0].partitions[0];
    (ErrorCode::new(partition.error_code), partition.low_watermark)
}

fn end_of_epoch_0(client: &mut Client, topic: &str) -> (ErrorCode, i32, i64) {
    let topic = offset_for_leader_epoch_request::OffsetForLeaderTopic::default()
        .with_topic(name(topic))
        .with_partitions(vec![Default::default()]);
    let response = client.call(4, &OffsetForLeaderEpochRequest::default().with_topics(vec![topic]));
    let partition = &response.topics[0].partitions[0];
    (ErrorCode::new(partition.error_code), partition.leader_epoch, partition.end_offset)
}

#[test]
fn a_consumer_keeps_its_position_when_its_epoch_was_deleted_before_a_restart() {
    let (mut server, mut client) = start();
    client.create("t", &[1], &[]);
    write(&mut client, "t", 3);
    assert_eq!(delete_all(&mut client, "t", 0), (ErrorCode::NONE, 3));
    server.stop();
    server.restart();
    // A lone server keeps its leader epochs over a clean stop.
    server.kill();
    server.restart();
    let mut client = Client::connect(&server);
    write(&mut client, "t", 2);
    assert_eq!(end_of_epoch_0(&mut client, "t"), (ErrorCode::NONE, 0, 3));
    let mut request = fetch("t", 3);
    request.topics[0].partitions[0].last_fetched_epoch = 0;
    assert_eq!(fetched(&client.call(12, &request)), (ErrorCode::NONE, 2));
}

#[test]
fn a_fetch_session_reports_its_deleted_topic_and_finds_the_new_one() {
    let (server, mut client) = start();
    client.create("t", &[1], &[]);
    let session = client.call(12, &fetch("t", 0).with_session_epoch(0).with_max_wait_ms(0)).session_id;
    let next =
        |epoch| fetch("t", 0).with_topics(Vec::new()).with_session_id(session).with_session_epoch(epoch);
    loggos_ok(&["topic", "delete", "t", "--bootstrap", &server.bootstrap()]);
    assert_eq!(fetched(&client.call(12, &next(1))), (ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, 0));
    client.create("t", &[1], &[]);
    write(&mut client, "t", 1);
    assert_eq!(fetched(&client.call(12, &next(2))), (ErrorCode::NONE, 1));
}

#[test]
fn a_fetch_waits_only_while_waiting_can_bring_more() {
    let (server, mut client) = start();
    let size = batch().to_bytes().len() as i32;
    client.create("t", &[1], &[]);
    assert!(
        client.call(12, &fetch("t", 0).with_topics(Vec::new())).responses.is_empty(),
        "a consumer closes"
    );
    write(&mut client, "t", 1);
    client.send(12, &fetch("t", 0).with_min_bytes(3 * size)).expect("sent");
    write(&mut Client::connect(&server), "t", 2);
    assert_eq!(fetched(&client.receive::<FetchRequest>(12).expect("a response")).1, 3, "records add up");
    let mut greedy = fetch("t", 0).with_min_bytes(1 << 20);
    assert_eq!(
        fetched(&client.call(12, &greedy.clone().with_max_bytes(3 * size))).1,
        3,
        "the response is full"
    );
    greedy.topics[0].partitions[0].partition_max_bytes = size;
    assert_eq!(fetched(&client.call(12, &greedy)).1, 1, "the partition's share is full");
    client.create("rolled", &[1], &[("segment.ms", "1")]);
    write(&mut client, "rolled", 1);
    std::thread::sleep(std::time::Duration::from_millis(5));
    write(&mut client, "rolled", 1);
    assert_eq!(
        fetched(&client.call(12, &fetch("rolled", 0).with_min_bytes(1 << 20))).1,
        1,
        "the segment ends"
    );
}

#[test]
fn a_partition_on_another_broker_is_not_unknown() {
    let (first, _second) = Server::pair(&STEADY);
    let mut client = Client::connect(&first);
    client.create("there", &[2], &[]);
    for (topic, code) in
        [("there", ErrorCode::NOT_LEADER_OR_FOLLOWER), ("nowhere", ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)]
    {
        let requested = list_offsets_request::ListOffsetsTopic::default()
            .with_name(name(topic))
            .with_partitions(vec![Default::default()]);
        let listed = client.call(7, &ListOffsetsRequest::default().with_topics(vec![requested]));
        assert_eq!(listed.topics[0].partitions[0].error_code, code.raw());
        assert_eq!(client.produce(topic, batch().to_bytes()), code);
        assert_eq!(fetched(&client.call(12, &fetch(topic, 0))).0, code);
        assert_eq!(end_of_epoch_0(&mut client, topic).0, code);
        assert_eq!(delete_all(&mut client, topic, 0).0, code);
    }
    assert_eq!(client.call(12, &fetch("there", 0)).responses[0].partitions[0].current_leader.leader_id.0, 2);
}

#[test]
fn min_insync_replicas_is_capped_at_the_replication_factor() {
    let (_server, mut client) = start();
    client.create("t", &[1], &[("min.insync.replicas", "2")]);
    assert_eq!(client.produce("t", batch().to_bytes()), ErrorCode::NONE);
}

#[test]
fn records_of_a_compacted_topic_are_not_deleted_on_request() {
    let (_server, mut client) = start();
    for (topic, policy, code) in
        [("a", "compact", ErrorCode::POLICY_VIOLATION), ("b", "compact,delete", ErrorCode::NONE)]
    {
        client.create(topic, &[1], &[("cleanup.policy", policy)]);
        assert_eq!(delete_all(&mut client, topic, 0).0, code);
    }
}

#[test]
fn records_count_as_deleted_when_every_replica_in_sync_has_deleted_them() {
    let (first, second) = Server::pair(&STEADY);
    let mut client = Client::connect(&first);
    let unflushed = [("loggos.expose", "appended"), ("flush.messages", "1000")];
    for (topic, configs) in [("flushed", &[][..]), ("unflushed", &unflushed)] {
        client.create(topic, &[1, 2], configs);
        write(&mut client, topic, 3);
        second.pause();
        assert_eq!(delete_all(&mut client, topic, 100), (ErrorCode::REQUEST_TIMED_OUT, -1));
        second.resume();
        assert_eq!(delete_all(&mut client, topic, 30_000), (ErrorCode::NONE, 3));
    }
}

#[test]
fn a_topic_whose_assignment_exceeds_a_node_is_rejected_with_the_limit() {
    let (_server, mut client) = start();
    let topic = create_topics_request::CreatableTopic::default()
        .with_name(name("wide"))
        .with_num_partitions(100_000)
        .with_replication_factor(1);
    let created = client.call(7, &CreateTopicsRequest::default().with_topics(vec![topic])).topics.remove(0);
    client.create("wide", &[1], &[]);
    let topic = create_partitions_request::CreatePartitionsTopic::default()
        .with_name(name("wide"))
        .with_count(100_000)
        .with_assignments(None);
    let grown =
        client.call(3, &CreatePartitionsRequest::default().with_topics(vec![topic])).results.remove(0);
    for (code, message) in
        [(created.error_code, created.error_message), (grown.error_code, grown.error_message)]
    {
        assert_eq!(ErrorCode::new(code), ErrorCode::INVALID_PARTITIONS);
        assert!(message.is_some_and(|text| text.contains("1188890 bytes, and the limit is 1000000")));
    }
}

/// Broker 2, and a topic "t" whose preferred leader it is.
fn second_broker(first: &Server) -> Server {
    let coordinator = first.addresses().coordinator.expect("a combined server").to_string();
    let second =
        Server::start(&[["--coordinator", coordinator.as_str()], ["--broker-id", "2"], STEADY].concat());
    Client::connect(&second).create("t", &[2, 1], &[("min.insync.replicas", "1")]);
    second
}

#[test]
fn a_follower_serves_a_consumer_without_a_rack_unless_it_has_led() {
    let (first, mut client) = start();
    let mut second = second_broker(&first);
    write(&mut Client::connect(&second), "t", 1);
    let mut read = |version, epoch| {
        let partition = fetch_request::FetchPartition::default().with_current_leader_epoch(epoch);
        let topic =
            fetch_request::FetchTopic::default().with_topic(name("t")).with_partitions(vec![partition]);
        let mut response = client.call(version, &FetchRequest::default().with_topics(vec![topic]));
        let data = response.responses.remove(0).partitions.remove(0);
        ErrorCode::new(data.error_code).ok().map(|()| data.records.is_some_and(|records| !records.is_empty()))
    };
    eventually("the follower serves the batch", || read(11, -1) == Ok(true));
    assert_eq!(read(11, 99), Err(ErrorCode::UNKNOWN_LEADER_EPOCH));
    assert_eq!(read(10, -1), Err(ErrorCode::NOT_LEADER_OR_FOLLOWER));

    second.stop();
    eventually("it leads", || read(10, -1).is_ok());
    second.restart();
    eventually("it follows again", || {
        Client::connect(&first).call(2, &ElectLeadersRequest::default().with_topic_partitions(None));
        read(10, -1).is_err()
    });
    assert_eq!(read(11, -1), Err(ErrorCode::NOT_LEADER_OR_FOLLOWER));
}

#[test]
fn a_topic_gets_partitions_while_one_of_its_brokers_is_stopped() {
    let (first, mut client) = start();
    let mut second = second_broker(&first);
    second.stop();
    eventually("it has left", || client.call(9, &MetadataRequest::default()).brokers.len() == 1);
    let topic = create_partitions_request::CreatePartitionsTopic::default()
        .with_name(name("t"))
        .with_count(2)
        .with_assignments(None);
    let request = CreatePartitionsRequest::default().with_topics(vec![topic]).with_timeout_ms(30_000);
    assert_eq!(client.call(3, &request).results[0].error_code, 0);
    assert_eq!(Brokers::new(&first.bootstrap()).produce("t", 1, &batch().to_bytes()), 0);

    second.restart();
    let topic = metadata_request::MetadataRequestTopic::default().with_name(Some(name("t")));
    let request = MetadataRequest::default().with_topics(Some(vec![topic]));
    eventually("it catches up", || client.call(9, &request).topics[0].partitions[1].isr_nodes.len() == 2);
}
