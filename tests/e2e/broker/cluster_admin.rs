//! What `kafka-cluster.sh`, `kafka-features.sh` and `kafka-configs.sh --broker-logger` send.

use loggos_harness::wire::{Client, text};
use loggos_harness::{STEADY, Server};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::*;

const BROKER_LOGGER: i8 = 8;

pub fn sweep(client: &mut Client) {
    let live = client.call(0, &DescribeClusterRequest::default()).brokers[0].broker_id;
    for (id, code) in
        [(live, ErrorCode::INVALID_REQUEST), (BrokerId(77), ErrorCode::BROKER_ID_NOT_REGISTERED)]
    {
        client.sweep(
            |_| UnregisterBrokerRequest::default().with_broker_id(id),
            |_, response| assert_eq!(ErrorCode::new(response.error_code), code),
        );
    }
    for (feature, level, code) in [
        ("transaction.version", 2, ErrorCode::NONE),
        ("eligible.leader.replicas.version", 1, ErrorCode::NONE),
        ("eligible.leader.replicas.version", 0, ErrorCode::INVALID_UPDATE_VERSION),
        ("kraft.version", 1, ErrorCode::INVALID_UPDATE_VERSION),
    ] {
        let update = update_features_request::FeatureUpdateKey::default()
            .with_feature(text(feature))
            .with_max_version_level(level);
        client.sweep(
            |_| UpdateFeaturesRequest::default().with_feature_updates(vec![update.clone()]),
            |_, response| assert_eq!(ErrorCode::new(response.error_code), code, "{feature}={level}"),
        );
    }
}

/// Sets these levels; `None` deletes one.
fn alter(client: &mut Client, levels: &[(&str, Option<&str>)]) -> ErrorCode {
    use incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
    let configs = levels.iter().map(|(logger, level)| {
        AlterableConfig::default()
            .with_name(text(logger))
            .with_config_operation(level.is_none().into())
            .with_value(level.map(text))
    });
    let resource = AlterConfigsResource::default()
        .with_resource_type(BROKER_LOGGER)
        .with_resource_name(text("1"))
        .with_configs(configs.collect());
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    ErrorCode::new(client.call(1, &request).responses[0].error_code)
}

fn level(client: &mut Client, logger: &str) -> String {
    let resource = describe_configs_request::DescribeConfigsResource::default()
        .with_resource_type(BROKER_LOGGER)
        .with_resource_name(text("1"))
        .with_configuration_keys(Some(vec![text(logger)]));
    let response = client.call(4, &DescribeConfigsRequest::default().with_resources(vec![resource]));
    response.results[0].configs[0].value.as_ref().expect("a level").to_string()
}

#[test]
fn log_levels_change_by_request_and_are_inherited() {
    const API: &str = "loggos_broker::api";
    let server = Server::start(&[&STEADY[..], &["--broker-id", "1", "--set", "loggos.audit=on"]].concat());
    let client = &mut Client::connect(&server);
    assert_eq!(alter(client, &[("root", Some("WARN"))]), ErrorCode::NONE);
    assert_eq!(alter(client, &[(API, Some("INFO")), ("unknown", Some("INFO"))]), ErrorCode::INVALID_CONFIG);
    assert_eq!(level(client, API), "WARN");
    client.create("unlogged-topic", &[1], &[]);
    server.logs(&["create topic unlogged-topic"]);
    assert_eq!(alter(client, &[("audit", Some("WARN"))]), ErrorCode::INVALID_CONFIG);

    assert_eq!(alter(client, &[("loggos_broker", Some("INFO"))]), ErrorCode::NONE);
    assert_eq!([level(client, "root"), level(client, API)], ["WARN", "INFO"]);
    client.create("second", &[1], &[]);
    server.logs(&["topic created", "second"]);
    assert!(!server.log().contains("topic created topic=unlogged-topic"));

    assert_eq!(alter(client, &[("loggos_broker", None)]), ErrorCode::NONE);
    assert_eq!(level(client, API), "WARN");
}
