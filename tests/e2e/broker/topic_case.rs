//! Topics whose names differ only in case.

use loggos_harness::wire::{Client, name};
use loggos_harness::{STEADY, Server, eventually};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::create_topics_request::CreatableTopic;
use loggos_protocol::kafka::messages::{CreateTopicsRequest, MetadataRequest};

fn create(client: &mut Client, names: [&str; 2]) -> Vec<ErrorCode> {
    let topics = names.map(|topic| {
        CreatableTopic::default().with_name(name(topic)).with_num_partitions(1).with_replication_factor(1)
    });
    let request = CreateTopicsRequest::default().with_timeout_ms(30_000).with_topics(topics.into());
    client.call(7, &request).topics.iter().map(|topic| ErrorCode::new(topic.error_code)).collect()
}

#[test]
fn they_are_refused_once_the_file_system_of_any_broker_ignores_case() {
    let (first, mut second) = Server::pair(&STEADY);
    let mut client = Client::connect(&first);
    assert_eq!(create(&mut client, ["events", "Events"]), [ErrorCode::NONE; 2]);

    // The link stands in for such a file system: the broker finds its file under the other spelling.
    second.stop();
    let link = second.data_dir().join("broker/BROKER.JSON.NEXT");
    std::os::unix::fs::symlink("broker.json.next", link).expect("a link");
    second.restart();
    eventually("both are live", || client.call(12, &MetadataRequest::default()).brokers.len() == 2);

    let codes = create(&mut client, ["orders", "Orders"]);
    assert_eq!(codes, [ErrorCode::NONE, ErrorCode::INVALID_TOPIC_EXCEPTION]);
}
