//! More partitions than descriptors: a broker keeps a bounded number of files open, whatever it starts on.

use std::net::TcpStream;

use loggos_harness::wire::{Client, batch, name};
use loggos_harness::{STEADY, Server, loggos_ok};
use loggos_protocol::kafka::messages::*;
use tempfile::TempDir;

use crate::support::produce_load::{Plan, ProduceLoad, check};

const PARTITIONS: i32 = 300;
/// Fewer than one for each partition.
const DESCRIPTORS: u32 = 200;
/// Acknowledgements between two kills: each partition has some, and each costs a sync where so few files are
/// open.
const RECORDS: usize = 400;

#[test]
fn a_broker_with_more_partitions_than_descriptors_starts_again_after_each_kill() {
    let dir = TempDir::with_prefix("loggos-descriptors-").expect("a temporary directory");
    // Checkpoints store the indexes, which a start reads again.
    let often = ["--set", "loggos.checkpoint.interval.ms=200"];
    let mut server = Server::start_limited(&dir.path().join("data"), &often, Some(DESCRIPTORS));
    let here = server.bootstrap();
    let partitions = PARTITIONS.to_string();
    loggos_ok(&["topic", "create", "many", "--partitions", &partitions, "--bootstrap", &here]);
    let plan = Plan {
        bootstrap: here,
        topic: "many".to_owned(),
        partitions: PARTITIONS,
        idempotent: true,
        record_bytes: 100,
    };
    let load = ProduceLoad::start(plan.clone());
    for _ in 0..2 {
        load.wait_for(RECORDS);
        server.kill();
        server.restart();
    }
    load.wait_for(RECORDS);
    // Check only a sample, since each partition needs its own consumer.
    let mut acknowledged = load.end();
    acknowledged.retain(|partition, _| partition % 10 == 0);
    check(&plan, &acknowledged);
}

fn start_with_topic(dir: &TempDir) -> (Server, Client) {
    let server = Server::start_limited(&dir.path().join("data"), &STEADY, Some(DESCRIPTORS));
    let partitions = PARTITIONS.to_string();
    loggos_ok(&["topic", "create", "many", "--partitions", &partitions, "--bootstrap", &server.bootstrap()]);
    let mut client = Client::connect(&server);
    produce_to_all(&mut client);
    (server, client)
}

fn produce_to_all(client: &mut Client) {
    let data = produce_request::PartitionProduceData::default().with_records(Some(batch().to_bytes()));
    let topic = produce_request::TopicProduceData::default()
        .with_name(name("many"))
        .with_partition_data((0..PARTITIONS).map(|index| data.clone().with_index(index)).collect());
    let request =
        ProduceRequest::default().with_acks(-1).with_timeout_ms(30_000).with_topic_data(vec![topic]);
    for reply in &client.call(9, &request).responses[0].partition_responses {
        assert_eq!(reply.error_code, 0, "partition {}", reply.index);
    }
}

#[test]
fn connections_are_rejected_before_they_take_the_descriptors_of_the_logs() {
    let dir = TempDir::with_prefix("loggos-descriptors-").expect("a temporary directory");
    let (server, mut client) = start_with_topic(&dir);
    let connect = |_| TcpStream::connect(server.bootstrap()).expect("a connection");
    let _idle: Vec<TcpStream> = (0..DESCRIPTORS).map(connect).collect();
    server.logs(&["ulimit -n"]);
    produce_to_all(&mut client);
}

#[test]
fn a_fetch_session_of_more_partitions_than_descriptors_serves_each_in_turn() {
    let dir = TempDir::with_prefix("loggos-descriptors-").expect("a temporary directory");
    let (_server, mut client) = start_with_topic(&dir);
    let requested = fetch_request::FetchPartition::default().with_partition_max_bytes(1 << 20);
    let topic = fetch_request::FetchTopic::default()
        .with_topic(name("many"))
        .with_partitions((0..PARTITIONS).map(|index| requested.clone().with_partition(index)).collect());
    let mut request = FetchRequest::default().with_session_epoch(0).with_topics(vec![topic]);
    let mut served = std::collections::BTreeSet::new();
    // The offsets stay, so every partition always has records.
    for epoch in 1..=15 {
        let response = client.call(12, &request);
        for reply in &response.responses[0].partitions {
            assert_eq!(reply.error_code, 0, "partition {}", reply.partition_index);
            let records = reply.records.iter().filter(|records| !records.is_empty());
            served.extend(records.map(|_| reply.partition_index));
        }
        request = FetchRequest::default().with_session_id(response.session_id).with_session_epoch(epoch);
    }
    assert_eq!(served.len(), PARTITIONS as usize);
}
