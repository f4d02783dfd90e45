//! The metrics as Prometheus reads them, the shipped alerts and dashboard, and the metrics that clients push.

use std::process::{Command, Stdio};

use loggos_harness::wire::{Client, text};
use loggos_harness::{Server, eventually, fetched, http_get, loggos_ok, root};
use loggos_protocol::kafka::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use loggos_protocol::kafka::messages::*;
use loggos_protocol::kafka::{ApiKey, ErrorCode};

use crate::support::librdkafka;
use crate::support::scratch::Scratch;

const CLIENT_METRICS: i8 = 16;

fn scrape(server: &Server) -> String {
    http_get(server.addresses().http, "/metrics").1
}

fn subscribe(client: &mut Client, configs: &[(&str, &str)]) -> ErrorCode {
    let config =
        |&(name, value)| AlterableConfig::default().with_name(text(name)).with_value(Some(text(value)));
    let resource = AlterConfigsResource::default()
        .with_resource_type(CLIENT_METRICS)
        .with_resource_name(text("a/b"))
        .with_configs(configs.iter().map(config).collect());
    let response = client.call(1, &IncrementalAlterConfigsRequest::default().with_resources(vec![resource]));
    ErrorCode::new(response.responses[0].error_code)
}

#[test]
fn every_alert_links_to_the_given_manual() {
    let alerts = loggos_ok(&["generate", "alerts", "--manual", "https://wiki.invalid/loggos/"]);
    let links = alerts.matches("runbook_url: 'https://wiki.invalid/loggos/guides/").count();
    assert_eq!(links, alerts.matches("- alert: ").count());
}

mod with_peers {
    use super::*;

    #[test]
    fn promtool_accepts_the_metrics_and_the_alerts() {
        let Some(promtool) = fetched("prometheus/usr/bin/promtool") else { return };
        let run = |arguments: &[&str], input: Stdio| {
            let output = Command::new(&promtool)
                .args(arguments)
                .current_dir(root())
                .stdin(input)
                .output()
                .expect("it runs");
            assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        };
        run(&["test", "rules", "tests/packages/alerts_test.yml"], Stdio::null());

        let (server, scratch) = (Server::start(&["--set", "loggos.facts.interval.ms=200"]), Scratch::new());
        let at = format!("--bootstrap {}", server.bootstrap());
        scratch.ok(&format!("topic create orders {at}"));
        scratch.produce(&format!("orders {at}"), "1\n2\n");
        scratch.ok(&format!("consume orders --group billing --from beginning --max 1 {at}"));
        eventually("the lag is exported", || scrape(&server).contains("loggos_group_lag_seconds{"));
        let metrics = scrape(&server);
        scratch.write("metrics", &metrics);
        run(&["check", "metrics"], std::fs::File::open(scratch.path("metrics")).expect("a file").into());

        let listed = loggos_ok(&["metrics"]);
        let used = loggos_ok(&["generate", "alerts"]) + &loggos_ok(&["generate", "grafana"]);
        let used = used
            .split(|sign: char| !sign.is_ascii_lowercase() && sign != '_')
            .filter(|word| word.starts_with("loggos_"));
        let exported = metrics.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next());
        for name in used.map(|name| name.trim_end_matches("_bucket")).chain(exported) {
            assert!(listed.split_whitespace().any(|word| word == name), "`loggos metrics` lacks {name}");
        }
    }
}

#[test]
fn librdkafka_pushes_what_a_subscription_requests() {
    let server = Server::start(&[]);
    let mut client = Client::connect(&server);
    let metric = "org.apache.kafka.producer.connection.creation.total";
    assert_eq!(subscribe(&mut client, &[("match", "colour=red")]), ErrorCode::INVALID_CONFIG);
    let configs = [("metrics", metric), ("interval.ms", "200"), ("match", "client_software_name=.*rdkafka")];
    assert_eq!(subscribe(&mut client, &configs), ErrorCode::NONE);
    assert_eq!(
        client.call(0, &ListConfigResourcesRequest::default()).config_resources[0].resource_name.as_str(),
        "a/b"
    );

    let producer =
        librdkafka::producer(&server.bootstrap(), "client.id=sh\"op enable.sparse.connections=false");
    let series = format!(r#"loggos_client_metric{{client_id="sh\"op",metric="{metric}"}}"#);
    eventually("the pushed metric is exported", || scrape(&server).contains(&series));
    drop(producer);
    eventually("the series ends with its client", || !scrape(&server).contains(&series));
}

#[test]
fn invalid_pushes_get_kafkas_codes_and_unsafe_clients_get_no_telemetry_apis() {
    let server = Server::start(&["--set", "telemetry.max.bytes=100"]);
    let mut client = Client::connect(&server);
    let expands = zstd::bulk::compress(&[0; 1000], 1).expect("it compresses");
    for (codec, payload, expected) in [
        (0, vec![], ErrorCode::NONE),
        (9, vec![], ErrorCode::UNSUPPORTED_COMPRESSION_TYPE),
        (0, vec![0xff], ErrorCode::INVALID_RECORD),
        (0, vec![0; 101], ErrorCode::TELEMETRY_TOO_LARGE),
        (4, expands, ErrorCode::TELEMETRY_TOO_LARGE),
    ] {
        let terms = client.call(0, &GetTelemetrySubscriptionsRequest::default());
        let push = PushTelemetryRequest::default()
            .with_client_instance_id(terms.client_instance_id)
            .with_subscription_id(terms.subscription_id)
            .with_compression_type(codec)
            .with_metrics(payload.into());
        assert_eq!(ErrorCode::new(client.call(0, &push).error_code), expected);
    }

    let is_offered = |software, version| {
        let request = ApiVersionsRequest::default()
            .with_client_software_name(text(software))
            .with_client_software_version(text(version));
        let response = Client::connect(&server).call(3, &request);
        response.api_keys.iter().any(|api| api.api_key == ApiKey::PushTelemetry as i16)
    };
    assert!(!is_offered("apache-kafka-java", "3.7.1"));
    assert_eq!(subscribe(&mut client, &[("metrics", "org.")]), ErrorCode::NONE);
    eventually("a subscription reaches untested clients", || is_offered("apache-kafka-java", "3.7.1"));
    assert!(!is_offered("librdkafka", "2.5.0"));
}
