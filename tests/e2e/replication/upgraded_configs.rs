//! The effective configs of topics in a rolling upgrade, and in one from 0.4.0 with all servers stopped.

use std::collections::BTreeMap;
use std::path::Path;

use loggos_harness::schemas::Schemas;
use loggos_harness::wire::{Client, text};
use loggos_harness::{
    ANY_PORT, Addresses, STEADY, Server, binary, eventually, free_address, loggos, loggos_ok, released_binary,
};
use loggos_protocol::kafka::messages::alter_configs_request::AlterConfigsResource;
use loggos_protocol::kafka::messages::describe_configs_request::DescribeConfigsResource;
use loggos_protocol::kafka::messages::{
    AlterConfigsRequest, DescribeConfigsRequest, IncrementalAlterConfigsRequest,
    incremental_alter_configs_request as incremental,
};

use crate::support::released_state;
use crate::support::scratch::Scratch;

const TOPIC_RESOURCE: i8 = 2;
/// The topics with their flags for `topic create`.
const TOPICS: [(&str, &str); 6] = [
    ("plain", ""),
    ("declared", " -c min.insync.replicas=2 -c remote.storage.enable=true -c retention.ms=-1"),
    ("lax", " -c min.insync.replicas=1"),
    ("strict", " -c min.insync.replicas=3"),
    ("local", " -c remote.storage.enable=false -c loggos.expose=appended"),
    ("pair", " --replication-factor 2"),
];

/// The values by topic and config.
type Values = BTreeMap<(String, String), Option<String>>;

/// What this server describes for all topics, defaults included.
fn effective(server: &Server) -> Values {
    let resource = |topic| {
        DescribeConfigsResource::default()
            .with_resource_type(TOPIC_RESOURCE)
            .with_resource_name(text(topic))
            .with_configuration_keys(None)
    };
    let topics = TOPICS.iter().map(|(topic, _)| *topic).chain(["_schemas"]);
    let request = DescribeConfigsRequest::default().with_resources(topics.map(resource).collect());

    let mut values = Values::new();
    for result in Client::connect(server).call(4, &request).results {
        for config in result.configs {
            let key = (result.resource_name.to_string(), config.name.to_string());
            values.insert(key, config.value.map(|value| value.to_string()));
        }
    }
    values
}

/// Waits until every server describes the `expected` values. A newer one may know further configs.
fn await_values(servers: &[Server], expected: &Values) {
    for server in servers {
        eventually("the server describes the expected configs", || {
            let described = effective(server);
            expected.iter().all(|(key, value)| described.get(key) == Some(value))
        });
    }
}

/// Sets a config through this server, and notes it in `expected`.
fn set(server: &Server, topic: &str, name: &str, value: &str, expected: &mut Values) {
    let config = incremental::AlterableConfig::default().with_name(text(name)).with_value(Some(text(value)));
    let resource = incremental::AlterConfigsResource::default()
        .with_resource_type(TOPIC_RESOURCE)
        .with_resource_name(text(topic))
        .with_configs(vec![config]);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);

    let response = Client::connect(server).call(1, &request).responses.remove(0);
    assert_eq!(response.error_code, 0, "{:?}", response.error_message);
    expected.insert((topic.to_owned(), name.to_owned()), Some(value.to_owned()));
}

pub(super) fn await_in_sync(server: &Server) {
    let http = server.addresses().http.to_string();
    eventually("the server is in sync", || {
        loggos(&["health", "--in-sync", "--http", &http]).status.success()
    });
}

/// Three servers of this binary, with a tier and without other configs.
pub(super) fn start_cluster(binary: &Path, scratch: &Scratch) -> [Server; 3] {
    let peers = [(); 3].map(|()| free_address().to_string());
    let all_peers = peers.join(",");
    let tier = scratch.path("tier").display().to_string();

    let mut servers = [0, 1, 2].map(|at| {
        let flags = [
            "--servers",
            &all_peers,
            "--peer-listen",
            &peers[at],
            "--bulk-listen",
            ANY_PORT,
            "--tier",
            &tier,
        ];
        let flags = [&flags[..], &STEADY].concat();
        let mut server = Server::at(&scratch.path(&at.to_string()), Addresses::free(), Vec::new(), &flags);
        binary.clone_into(&mut server.binary);
        server
    });
    let logs = servers.each_mut().map(Server::spawn);
    for (server, log) in servers.iter_mut().zip(logs) {
        server.wait_up(log);
    }
    servers
}

/// Creates the topics, and returns their effective configs.
fn create_topics(servers: &[Server]) -> Values {
    servers.iter().for_each(await_in_sync);
    for (topic, flags) in TOPICS {
        let line = format!("topic create {topic}{flags} --bootstrap {}", servers[0].bootstrap());
        loggos_ok(&Vec::from_iter(line.split(' ')));
    }
    Schemas::of(&servers[0]).register("orders-value", "\"int\"");

    let expected = effective(&servers[0]);
    for (topic, name, value) in [
        ("plain", "min.insync.replicas", "2"),
        ("plain", "remote.storage.enable", "true"),
        ("_schemas", "loggos.append.offsets", "given"),
    ] {
        assert_eq!(expected[&(topic.to_owned(), name.to_owned())].as_deref(), Some(value));
    }
    expected
}

/// What the release has added to a topic outlasts a request that omits it.
fn assert_implied_configs_stay(servers: &[Server], expected: &Values) {
    let resource =
        AlterConfigsResource::default().with_resource_type(TOPIC_RESOURCE).with_resource_name(text("plain"));
    let request = AlterConfigsRequest::default().with_resources(vec![resource]);
    assert_eq!(Client::connect(&servers[0]).call(2, &request).responses[0].error_code, 0);
    await_values(servers, expected);
}

#[test]
#[ignore = "needs the released binary: make upgrades"]
fn upgrade_from_the_last_release_keeps_every_effective_topic_config() {
    let Some(released) = released_binary() else { return };
    let scratch = Scratch::new();
    let mut servers = start_cluster(&released, &scratch);
    let mut expected = create_topics(&servers);

    for at in 0..servers.len() {
        assert_eq!(servers[at].stop(), Some(0));
        servers[at].binary = binary();
        servers[at].restart();
        await_in_sync(&servers[at]);
        await_values(&servers, &expected);

        // The upgraded broker stores that this value is the user's. The next one must cope with that entry.
        set(&servers[at], "declared", "min.insync.replicas", "2", &mut expected);
        let next = &servers[(at + 1) % servers.len()];
        set(next, "declared", "max.message.bytes", &(2_000_000 + at).to_string(), &mut expected);
        await_values(&servers, &expected);
    }

    assert_implied_configs_stay(&servers, &expected);
}

/// The state has what [`create_topics`] creates, and the values that 0.4.0 has described.
#[test]
fn a_stopped_cluster_of_56f79ce_keeps_every_effective_topic_config() {
    let scratch = released_state::unpack("56f79ce/topic-configs");
    let described = std::fs::read(scratch.path("described.json")).expect("a file");
    let described: Vec<((String, String), Option<String>)> =
        serde_json::from_slice(&described).expect("JSON");
    let expected = Values::from_iter(described);

    let servers = start_cluster(&binary(), &scratch);
    servers.iter().for_each(await_in_sync);

    await_values(&servers, &expected);
    assert_implied_configs_stay(&servers, &expected);
}
