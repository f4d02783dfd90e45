//! Kafka's defaults and details that applications rely on: the flush count, `record_errors`, and dynamic
//! configs without effect.

use std::process::Command;

use loggos_harness::cluster::Cluster;
use loggos_harness::wire::{Client, text};
use loggos_harness::{DEADLINE, Server, eventually, python, root};
use loggos_protocol::kafka::messages::describe_configs_request::DescribeConfigsResource;
use loggos_protocol::kafka::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use loggos_protocol::kafka::messages::{DescribeConfigsRequest, IncrementalAlterConfigsRequest};
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::producer::{BaseRecord, Producer};

use crate::support::librdkafka;

const BROKER: i8 = 4;

#[test]
fn a_flush_count_without_a_time_keeps_nobody_waiting() {
    let cluster = Cluster::combined(&["--set", "log.flush.interval.messages=9223372036854775807"]);
    cluster.create("t", 1);
    let consumer: BaseConsumer = librdkafka::client(&cluster.bootstrap(), "isolation.level=read_committed");
    // The commit's marker takes an offset too.
    for (name, value, end) in
        [("acks", "all", 1), ("acks", "1", 2), ("acks", "0", 3), ("transactional.id", "x", 5)]
    {
        let producer = librdkafka::producer(&cluster.bootstrap(), &format!("{name}={value}"));
        let is_transactional = name != "acks";
        if is_transactional {
            producer.init_transactions(DEADLINE).and_then(|()| producer.begin_transaction()).expect("begun");
        }
        producer.send(BaseRecord::<(), _>::to("t").payload("one")).expect("queued");
        producer.flush(DEADLINE).expect("acknowledged");
        if is_transactional {
            producer.commit_transaction(DEADLINE).expect("committed");
        }
        eventually("it is exposed", || consumer.fetch_watermarks("t", 0, DEADLINE) == Ok((0, end)));
    }
}

mod with_peers {
    use super::*;

    #[test]
    fn librdkafka_learns_which_records_of_a_batch_are_invalid() {
        let Some(python) = python() else { return };
        let server = Server::start(&[]);
        let script = root().join("tests/interop/python/record_errors.py");
        let output =
            Command::new(python).arg(script).arg(server.bootstrap()).output().expect("python starts");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
}

#[test]
fn a_dynamic_config_without_effect_is_stored_unless_security_depends_on_it() {
    let server = Server::start(&["--broker-id", "1"]);
    let mut client = Client::connect(&server);
    let mut set_and_describe = |name: &str| {
        let config = AlterableConfig::default().with_name(text(name)).with_value(Some(text("58000")));
        let resource =
            AlterConfigsResource::default().with_resource_type(BROKER).with_resource_name(text("1"));
        let request = IncrementalAlterConfigsRequest::default()
            .with_resources(vec![resource.with_configs(vec![config])]);
        let code = client.call(1, &request).responses[0].error_code;
        let resource = DescribeConfigsResource::default()
            .with_resource_type(BROKER)
            .with_resource_name(text("1"))
            .with_configuration_keys(Some(vec![text(name)]));
        let described = client.call(4, &DescribeConfigsRequest::default().with_resources(vec![resource]));
        (code, described.results[0].configs.first().and_then(|config| config.value.clone()))
    };
    for name in ["sasl.kerberos.min.time.before.relogin", "listener.name.plaintext.num.network.threads"] {
        assert_eq!(set_and_describe(name), (0, Some(text("58000"))), "{name}");
    }
    server.logs(&["WARN", "has no effect", "sasl.kerberos.min.time.before.relogin"]);
    for name in ["ssl.provider", "ssl.keystore.password", "sasl.jaas.config"] {
        assert_eq!(set_and_describe(name), (42, None), "{name}");
    }
}
