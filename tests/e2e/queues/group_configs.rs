//! Groups' own configs: their validation, their description, and their effect on consumer groups.

use loggos_harness::brokers::group_configs_request;
use loggos_harness::wire::{Client, name, text};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::*;

use super::fixture::{Queue, shared_server};

const GROUP: i8 = 32;
const TARGET: &str = "errors.deadletterqueue.topic.name";

#[test]
fn an_invalid_config_is_rejected_with_its_reason() {
    let queue = Queue::new("invalid-configs", &[]);
    queue.brokers.create("dlq.compacted", 1, -1, &[("cleanup.policy", "compact")]);
    let mut client = Client::connect(&shared_server());
    for (key, value, reason) in [
        ("made.up", "1", "Unknown group config name"),
        ("share.delivery.count.limit", "11", "less than or equal to group.share.max.delivery.count.limit"),
        (
            "consumer.session.timeout.ms",
            "1000",
            "greater than or equal to group.consumer.min.session.timeout.ms",
        ),
        ("streams.num.standby.replicas", "3", "group.streams.max.standby.replicas"),
        ("share.auto.offset.reset", "by_duration:-PT1H", "'earliest', 'latest'"),
        ("share.isolation.level", "serializable", "read_committed"),
        (TARGET, "letters", "must start with 'dlq.'"),
        (TARGET, "dlq./", "not a valid topic name"),
        (TARGET, "__consumer_offsets", "internal topics"),
        (TARGET, " dlq.compacted ", "is compacted"),
    ] {
        let response =
            client.call(1, &group_configs_request(&queue.name, &[(key, value)])).responses.remove(0);
        assert_eq!(ErrorCode::new(response.error_code), ErrorCode::INVALID_CONFIG, "{key}={value}");
        assert!(
            response.error_message.as_ref().is_some_and(|message| message.contains(reason)),
            "{response:?}"
        );
    }
    assert_eq!(queue.brokers.try_configure_group("", &[]), ErrorCode::INVALID_REQUEST);
}

#[test]
fn a_consumer_group_follows_its_configs_while_it_runs() {
    const INTERVAL: &str = "consumer.heartbeat.interval.ms";
    let server = shared_server();
    let mut client = Client::connect(&server);
    let mut heartbeat = ConsumerGroupHeartbeatRequest::default()
        .with_group_id(text("configured").into())
        .with_member_id(text("member"))
        .with_rebalance_timeout_ms(1000)
        .with_topic_partitions(Some(Vec::new()))
        .with_subscribed_topic_names(Some(vec![name("configured")]));
    heartbeat.member_epoch = client.call(1, &heartbeat).member_epoch;
    // The interval in a heartbeat's response, the config's source, and whether the group is listed.
    let observe = |client: &mut Client| {
        let resource = describe_configs_request::DescribeConfigsResource::default()
            .with_resource_type(GROUP)
            .with_resource_name(text("configured"))
            .with_configuration_keys(Some(vec![text(INTERVAL)]));
        let described = client.call(4, &DescribeConfigsRequest::default().with_resources(vec![resource]));
        let listed = client.call(1, &ListConfigResourcesRequest::default().with_resource_types(vec![GROUP]));
        let is_listed = listed.config_resources.iter().any(|one| one.resource_name == text("configured"));
        (
            client.call(1, &heartbeat).heartbeat_interval_ms,
            described.results[0].configs[0].config_source,
            is_listed,
        )
    };
    assert_eq!(observe(&mut client), (5000, 5, false));
    let set = group_configs_request("configured", &[(INTERVAL, "6000")]);
    assert_eq!(client.call(1, &set.clone().with_validate_only(true)).responses[0].error_code, 0);
    assert_eq!(observe(&mut client), (5000, 5, false));
    assert_eq!(client.call(1, &set).responses[0].error_code, 0);
    assert_eq!(observe(&mut client), (6000, 8, true));
    let none = alter_configs_request::AlterConfigsResource::default()
        .with_resource_type(GROUP)
        .with_resource_name(text("configured"));
    assert_eq!(
        client.call(2, &AlterConfigsRequest::default().with_resources(vec![none])).responses[0].error_code,
        0
    );
    assert_eq!(observe(&mut client), (5000, 5, false));
}
