//! Consoles and administrators' tools describe the quorum, listeners, authorized operations, and topics page
//! by page.

use loggos_harness::combined::cluster;
use loggos_harness::wire::{Client, describe_quorum, text};
use loggos_harness::{Server, eventually, four_letter, loggos_ok};
use loggos_protocol::kafka::messages::*;
use tempfile::TempDir;

#[test]
fn pages_of_any_size_have_every_partition_once() {
    let server = Server::start(&[]);
    for (topic, partitions) in [("b", "3"), ("a", "2")] {
        loggos_ok(&[
            "topic",
            "create",
            topic,
            "--partitions",
            partitions,
            "--bootstrap",
            &server.bootstrap(),
        ]);
    }
    let mut client = Client::connect(&server);
    for limit in 1..7 {
        let mut request = DescribeTopicPartitionsRequest::default().with_response_partition_limit(limit);
        let mut pages: Vec<Vec<String>> = Vec::new();
        while pages.is_empty() || request.cursor.is_some() {
            let response = client.call(0, &request);
            let page = response.topics.iter().flat_map(|topic| {
                let name = topic.name.as_ref().expect("a name").as_str();
                topic.partitions.iter().map(move |partition| format!("{name}{}", partition.partition_index))
            });
            pages.push(page.collect());
            request.cursor = response.next_cursor.map(|next| {
                describe_topic_partitions_request::Cursor::default()
                    .with_topic_name(next.topic_name)
                    .with_partition_index(next.partition_index)
            });
        }
        let all = ["__consumer_offsets0", "a0", "a1", "b0", "b1", "b2"];
        assert_eq!(pages, all.chunks(limit as usize).collect::<Vec<_>>());
    }
}

#[test]
fn listeners_and_authorized_operations_are_described() {
    let server = Server::start(&["--broker-id", "1"]);
    let mut client = Client::connect(&server);
    let broker = describe_configs_request::DescribeConfigsResource::default()
        .with_resource_type(4)
        .with_resource_name(text("1"));
    let response = client.call(4, &DescribeConfigsRequest::default().with_resources(vec![broker]));
    for key in ["listeners", "advertised.listeners"] {
        let config =
            response.results[0].configs.iter().find(|config| config.name.as_str() == key).expect(key);
        assert_eq!(config.value, Some(text(&format!("PLAINTEXT://{}", server.bootstrap()))));
    }
    client.create("t", &[1], &[]);
    let all = MetadataRequest::default().with_topics(None);
    assert_eq!(client.call(9, &all).topics[0].topic_authorized_operations, i32::MIN);
    let response = client.call(
        9,
        &all.with_include_topic_authorized_operations(true).with_include_cluster_authorized_operations(true),
    );
    assert_eq!(
        (response.topics[0].topic_authorized_operations, response.cluster_authorized_operations),
        (3576, 8096)
    );
}

#[test]
fn the_quorum_is_the_ensemble_with_its_leader_and_its_lost_server() {
    let dir = TempDir::with_prefix("loggos-quorum-").expect("a temporary directory");
    let mut servers = cluster(&dir, &[]);
    servers[0].kill();
    eventually("two of three voters respond, and one of them leads", || {
        let response = Client::connect(&servers[1]).call(2, &describe_quorum());
        let Some(quorum) = response.topics.first().map(|topic| &topic.partitions[0]) else { return false };
        let Some(leader) = response.nodes.iter().find(|node| node.node_id == quorum.leader_id) else {
            return false;
        };
        let silent = quorum.current_voters.iter().filter(|voter| voter.log_end_offset < 0).count();
        let leads =
            four_letter(([127, 0, 0, 1], leader.listeners[0].port).into(), "srvr").contains("Mode: leader");
        leads && (quorum.current_voters.len(), silent) == (3, 1)
    });
}

#[test]
fn commands_that_list_and_describe_print_json() {
    let server = Server::start(&["--broker-id", "1"]);
    let mut client = Client::connect(&server);
    client.create("shared", &[1], &[("retention.ms", "-1")]);
    eventually("the offset is committed", || client.commit("g", &[0]) == [0]);
    let (kafka, http) = (server.bootstrap(), server.addresses().http.to_string());
    for (command, pointer, expected) in [
        ("topic list", "/0/topic", r#""shared""#),
        ("topic describe shared", "/partitions/0/isr", "[1]"),
        ("topic describe shared", "/configs/retention.ms", r#""-1""#),
        ("topic describe shared", "/overrides", r#"["retention.ms"]"#),
        ("broker list", "/0/keeps", "1"),
        ("broker describe 1", "/replicas/0/in_sync", "true"),
        ("group list", "/0/state", r#""Empty""#),
        ("group describe g", "/partitions/0/committed", "5"),
        ("group describe g", "/partitions/0/member", "null"),
        ("coordinator status", "/mode", r#""standalone""#),
        ("coordinator members", "/0/server", "1"),
    ] {
        let address =
            if command.starts_with("coordinator") { ["--http", &http] } else { ["--bootstrap", &kafka] };
        let output = loggos_ok(&command.split(' ').chain(address).chain(["--json"]).collect::<Vec<_>>());
        let value: serde_json::Value = serde_json::from_str(&output).expect("JSON");
        assert_eq!(
            value.pointer(pointer).map(ToString::to_string).as_deref(),
            Some(expected),
            "{command}: {output}"
        );
    }
}
