//! The scrubber reads an idle server's records once, and again only after its interval.

use loggos_harness::brokers::{Brokers, batch_of};
use loggos_harness::wire::{Client, text};
use loggos_harness::{STEADY, Server, eventually, http_get};
use loggos_protocol::kafka::messages::IncrementalAlterConfigsRequest;
use loggos_protocol::kafka::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};

fn configure(server: &Server, configs: &[(&str, &str)]) {
    let configs = configs
        .iter()
        .map(|(key, value)| AlterableConfig::default().with_name(text(key)).with_value(Some(text(value))));
    let all_brokers = AlterConfigsResource::default().with_resource_type(4).with_configs(configs.collect());
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![all_brokers]);
    assert_eq!(Client::connect(server).call(1, &request).responses[0].error_code, 0);
}

fn scrubbed(server: &Server) -> usize {
    let metrics = http_get(server.addresses().http, "/metrics").1;
    metrics
        .lines()
        .find_map(|line| line.strip_prefix("loggos_broker_scrubbed_bytes_total ")?.parse().ok())
        .unwrap_or(0)
}

#[test]
fn a_pass_waits_for_its_rate_and_the_next_for_its_interval() {
    let disabled = ["--set", "loggos.scrub.bytes.per.second=0", "--set", "loggos.scrub.interval.ms=100"];
    let server = Server::start(&[&STEADY[..], &disabled].concat());
    let (brokers, batch) = (Brokers::new(&server.bootstrap()), batch_of([[7; 10_000]]));
    brokers.create("idle", 1, 1, &[]);
    brokers.produce("idle", 0, &batch);
    assert_eq!(scrubbed(&server), 0);
    configure(
        &server,
        &[("loggos.scrub.bytes.per.second", "100000000"), ("loggos.scrub.interval.ms", "3600000")],
    );
    eventually("a pass has read the batch", || scrubbed(&server) > 0);
    for topic in ["other", "changes"] {
        brokers.create(topic, 1, 1, &[]);
        assert_eq!(scrubbed(&server), batch.len());
    }
    configure(&server, &[("loggos.scrub.interval.ms", "100")]);
    eventually("more passes follow", || scrubbed(&server) >= 3 * batch.len());
}
