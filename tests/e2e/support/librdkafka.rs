//! librdkafka's clients. Their `settings` are words `key=value`, of which the last for a key counts.

use loggos_harness::{DEADLINE, eventually};
use rdkafka::config::FromClientConfig;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::error::KafkaResult;
use rdkafka::producer::{BaseProducer, Producer};
use rdkafka::{ClientConfig, Offset, TopicPartitionList};

pub fn config(bootstrap: &str, settings: &str) -> ClientConfig {
    let pairs = settings.split_whitespace().map(|setting| setting.split_once('=').expect("key=value"));
    pairs
        .chain([("bootstrap.servers", bootstrap)])
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .collect()
}

pub fn client<T: FromClientConfig>(bootstrap: &str, settings: &str) -> T {
    config(bootstrap, settings).create().expect("valid settings")
}

pub fn producer(bootstrap: &str, settings: &str) -> BaseProducer {
    client(bootstrap, settings)
}

/// A producer that is ready to begin a transaction.
pub fn transactional(bootstrap: &str, id: &str) -> BaseProducer {
    let producer = producer(bootstrap, &format!("transactional.id={id}"));
    producer.init_transactions(DEADLINE).expect("a producer id");
    producer
}

pub fn consumer(bootstrap: &str, group: &str, settings: &str) -> BaseConsumer {
    config(bootstrap, settings).set("group.id", group).create().expect("valid settings")
}

fn list(topic: &str, partitions: impl IntoIterator<Item = i32>, offset: Offset) -> TopicPartitionList {
    let mut list = TopicPartitionList::new();
    for partition in partitions {
        list.add_partition_offset(topic, partition, offset).expect("an offset");
    }
    list
}

pub fn assign(consumer: &BaseConsumer, topic: &str, partitions: impl IntoIterator<Item = i32>, from: Offset) {
    consumer.assign(&list(topic, partitions, from)).expect("an assignment");
}

/// Commits an offset without joining the group.
pub fn commit(bootstrap: &str, group: &str, topic: &str, partition: i32, offset: i64) {
    let (consumer, offsets) =
        (consumer(bootstrap, group, ""), list(topic, [partition], Offset::Offset(offset)));
    eventually("it is committed", || consumer.commit(&offsets, CommitMode::Sync).is_ok());
}

pub fn committed(bootstrap: &str, group: &str, topic: &str, partition: i32) -> KafkaResult<Offset> {
    let consumer = consumer(bootstrap, group, "");
    let offsets = consumer.committed_offsets(list(topic, [partition], Offset::Invalid), DEADLINE)?;
    Ok(offsets.elements()[0].offset())
}
