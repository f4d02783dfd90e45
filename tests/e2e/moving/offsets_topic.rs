//! `__consumer_offsets`, as lag monitors read it.

use std::collections::BTreeMap;
use std::process::Stdio;

use bytes::Buf;
use loggos_harness::cluster::{Cluster, brokers};
use loggos_harness::wire::{Client, batch, name, text};
use loggos_harness::zookeeper::ZooKeeper;
use loggos_harness::{Java, STEADY, Server, eventually, loggos, loggos_ok};
use loggos_protocol::batch::{records, split};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use loggos_protocol::kafka::messages::fetch_request::{FetchPartition, FetchTopic};
use loggos_protocol::kafka::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use loggos_protocol::kafka::messages::metadata_request::MetadataRequestTopic;
use loggos_protocol::kafka::messages::{
    DeleteGroupsRequest, DeleteRecordsRequest, FetchRequest, GroupId, ListOffsetsRequest, MetadataRequest,
};
use rdkafka::consumer::Consumer;

use crate::support::{librdkafka, released_state};

const TOPIC: &str = "__consumer_offsets";

/// A reader that keeps its position, and the table that the records make.
#[derive(Default)]
struct Monitor {
    position: i64,
    values: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl Monitor {
    /// Reads up to the end; false if `server` doesn't lead the topic.
    fn read(&mut self, server: &Server) -> bool {
        let mut client = Client::connect(server);
        let latest = ListOffsetsPartition::default().with_timestamp(-1);
        let topic = ListOffsetsTopic::default().with_name(name(TOPIC)).with_partitions(vec![latest]);
        let listed = client.call(7, &ListOffsetsRequest::default().with_topics(vec![topic]));
        let listed = &listed.topics[0].partitions[0];
        while self.position < listed.offset {
            let from =
                FetchPartition::default().with_fetch_offset(self.position).with_partition_max_bytes(1 << 20);
            let topic = FetchTopic::default().with_topic(name(TOPIC)).with_partitions(vec![from]);
            let response = client.call(12, &FetchRequest::default().with_topics(vec![topic]));
            let fetched = &response.responses[0].partitions[0];
            if fetched.error_code != 0 {
                return false;
            }
            for batch in split(fetched.records.clone().unwrap_or_default()) {
                let batch = batch.expect("a batch");
                self.position = batch.header.next_offset().raw();
                for record in records(&batch).expect("records").map(|record| record.expect("a record")) {
                    let key = record.key.unwrap_or_default().to_vec();
                    match record.value {
                        Some(value) => self.values.insert(key, value.to_vec()),
                        None => self.values.remove(&key),
                    };
                }
            }
        }
        listed.error_code == 0
    }

    /// Reads from the leader, and returns its index.
    fn read_any(&mut self, servers: &[Server]) -> usize {
        let mut leader = None;
        eventually("a broker leads the topic", || {
            leader = servers.iter().position(|server| self.read(server));
            leader.is_some()
        });
        leader.expect("found")
    }

    /// A group's offset of `shared-0`.
    fn offset(&self, group: &str) -> Option<i64> {
        let key = [&[0, 1, 0, group.len() as u8], group.as_bytes(), b"\0\x06shared\0\0\0\0"].concat();
        let mut value = self.values.get(&key)?.as_slice();
        assert_eq!(value.get_i16(), 3);
        Some(value.get_i64())
    }
}

fn commit(servers: &[Server], group: &str) {
    eventually("its coordinator accepts it", || {
        servers.iter().any(|server| Client::connect(server).commit(group, &[0]) == [0])
    });
}

fn delete_group(servers: &[Server], group: &str) {
    let request = DeleteGroupsRequest::default().with_groups_names(vec![GroupId(text(group))]);
    eventually("its coordinator deletes it", || {
        servers.iter().any(|server| Client::connect(server).call(2, &request).results[0].error_code == 0)
    });
}

fn run(server: &Server, line: &str) -> String {
    loggos_ok(&line.split(' ').chain(["--bootstrap", &server.bootstrap()]).collect::<Vec<_>>())
}

fn assert_read_only(server: &Server) {
    let mut client = Client::connect(server);
    assert_eq!(client.produce(TOPIC, batch().to_bytes()), ErrorCode::INVALID_TOPIC_EXCEPTION);
    let partitions = vec![DeleteRecordsPartition::default().with_offset(-1)];
    let topic = DeleteRecordsTopic::default().with_name(name(TOPIC)).with_partitions(partitions);
    let deleted = client.call(2, &DeleteRecordsRequest::default().with_topics(vec![topic]));
    assert_eq!(deleted.topics[0].partitions[0].error_code, ErrorCode::INVALID_TOPIC_EXCEPTION.raw());
    for (command, why) in [("create", "already exists"), ("delete", "internal topic")] {
        let output = loggos(&["topic", command, TOPIC, "--bootstrap", &server.bootstrap()]);
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && said.contains(why), "{command}: {said}");
    }
}

#[test]
fn it_exists_only_once_it_is_read_and_a_reader_resumes_after_a_restart() {
    let mut servers = [Server::start(&[])];
    run(&servers[0], "topic create shared");
    commit(&servers, "kept");
    commit(&servers, "deleted");
    let by_name = Some(vec![MetadataRequestTopic::default().with_name(Some(name(TOPIC)))]);
    for topics in [None, by_name] {
        let listed = Client::connect(&servers[0]).call(12, &MetadataRequest::default().with_topics(topics));
        let topic = listed.topics.iter().find(|topic| topic.name == Some(name(TOPIC))).expect("listed");
        assert!(topic.is_internal && topic.error_code == 0 && topic.partitions.len() == 1);
    }
    assert_read_only(&servers[0]);
    assert!(!run(&servers[0], "topic list --internal").contains(TOPIC), "nobody has read it");

    let mut monitor = Monitor::default();
    assert!(monitor.read(&servers[0]), "the first request already succeeds");
    assert_eq!(["kept", "deleted"].map(|group| monitor.offset(group)), [Some(5); 2]);
    assert_read_only(&servers[0]);
    assert!(run(&servers[0], "topic list --internal").contains(TOPIC));
    assert!(!run(&servers[0], "topic list").contains(TOPIC));

    servers[0].kill();
    servers[0].restart();
    delete_group(&servers, "deleted");
    commit(&servers, "new");
    let before = monitor.position;
    monitor.read_any(&servers);
    assert_eq!(["kept", "deleted", "new"].map(|group| monitor.offset(group)), [Some(5), None, Some(5)]);
    assert_eq!(monitor.position, before + 2, "only what has changed is written");

    run(&servers[0], "topic delete shared");
    monitor.read_any(&servers);
    assert!(monitor.values.is_empty(), "a deleted topic's offsets get tombstones");
}

#[test]
fn the_members_of_both_group_protocols_are_shown_with_their_partitions() {
    let server = Server::start(&[]);
    run(&server, "topic create shared");
    let mut monitor = Monitor::default();
    for protocol in ["classic", "consumer"] {
        let consumer = librdkafka::consumer(
            &server.bootstrap(),
            protocol,
            &format!("group.protocol={protocol} client.id=the-owner"),
        );
        consumer.subscribe(&["shared"]).expect("subscribed");
        let key = [&[0, 2, 0, protocol.len() as u8], protocol.as_bytes()].concat();
        let has = |value: &[u8], part: &[u8]| value.windows(part.len()).any(|window| window == part);
        eventually("the member owns the partition", || {
            let _ = consumer.poll(std::time::Duration::from_millis(20));
            monitor.read(&server);
            monitor.values.get(&key).is_some_and(|value| {
                has(value, b"the-owner") && has(value, b"\0\x06shared\0\0\0\x01\0\0\0\0")
            })
        });
    }
}

#[test]
fn a_pattern_that_the_broker_resolves_finds_it() {
    let server = Server::start(&[]);
    let consumer = librdkafka::consumer(&server.bootstrap(), "monitor", "group.protocol=consumer");
    consumer.subscribe(&["^__consumer.*"]).expect("subscribed");
    eventually("it is assigned", || {
        let _ = consumer.poll(std::time::Duration::from_millis(20));
        consumer.assignment().expect("an assignment").find_partition(TOPIC, 0).is_some()
    });
}

/// Commits through all coordinators, before and after the topic's leader is lost.
fn survives_its_leader(mut servers: Vec<Server>) {
    eventually("three brokers are registered", || {
        servers
            .iter()
            .all(|server| Client::connect(server).call(12, &MetadataRequest::default()).brokers.len() == 3)
    });
    run(&servers[0], "topic create shared");
    let groups: Vec<String> = (0..12).map(|n| format!("group-{n}")).collect();
    let mut monitor = Monitor::default();
    monitor.read_any(&servers);
    groups[..6].iter().for_each(|group| commit(&servers, group));
    let leader = monitor.read_any(&servers);
    assert!(groups[..6].iter().all(|group| monitor.offset(group) == Some(5)));
    servers.remove(leader).kill();
    groups[6..].iter().for_each(|group| commit(&servers, group));
    delete_group(&servers, &groups[0]);
    monitor.read_any(&servers);
    assert_eq!(monitor.offset(&groups[0]), None);
    assert!(groups[1..].iter().all(|group| monitor.offset(group) == Some(5)));
}

#[test]
fn a_reader_misses_nothing_when_the_leader_is_killed() {
    let dir = tempfile::tempdir().expect("a directory");
    survives_its_leader(loggos_harness::combined::cluster(&dir, &[]));
}

#[test]
#[ignore = "starts a JVM: make interop"]
fn interop_a_reader_misses_nothing_on_zookeeper() {
    let Some(zookeeper) = ZooKeeper::start() else { return };
    survives_its_leader(brokers(&format!("{}/chroot", zookeeper.address), 3, &[]));
}

/// That release let users create the topic. The state has one record in it, and a commit of the group `old`.
#[test]
fn a_topic_of_that_name_from_e2f3fbe_keeps_its_records() {
    let scratch = released_state::unpack("e2f3fbe/offsets-topic");
    let keeps_offsets = ["--set", "offsets.retention.minutes=52560000"];
    let servers = [Server::start_in(&scratch.path("data"), &keeps_offsets)];

    let mut monitor = Monitor::default();
    monitor.read_any(&servers);
    assert_eq!((monitor.offset("old"), &monitor.values[&b""[..]][..]), (Some(5), &b"value"[..]));
    run(&servers[0], &format!("topic delete {TOPIC}"));
    let mut monitor = Monitor::default();
    monitor.read_any(&servers);
    assert_eq!((monitor.offset("old"), monitor.values.len()), (Some(5), 1));
}

#[test]
#[ignore = "needs Kafka's tools: make interop"]
fn interop_kafkas_console_consumer_formats_the_commits() {
    let Some(java) = Java::fetched("kafka-tools") else { return };
    let cluster = Cluster::combined(&STEADY);
    cluster.create("shared", 1);
    let bootstrap = cluster.bootstrap();
    let servers: Vec<Server> = cluster.first.into_iter().chain(cluster.brokers).collect();
    commit(&servers, "billing");
    let output = java
        .lean()
        .command()
        .args(["org.apache.kafka.tools.consumer.ConsoleConsumer", "--bootstrap-server", &bootstrap])
        .args(["--topic", TOPIC, "--from-beginning", "--max-messages", "1", "--timeout-ms", "60000"])
        .args(["--formatter", "org.apache.kafka.tools.consumer.OffsetsMessageFormatter"])
        .stdin(Stdio::null())
        .output()
        .expect("java starts");
    let printed = String::from_utf8_lossy(&output.stdout);
    for part in [r#""group":"billing","topic":"shared","partition":0"#, r#""offset":5"#] {
        assert!(printed.contains(part), "{printed}{}", String::from_utf8_lossy(&output.stderr));
    }
}
