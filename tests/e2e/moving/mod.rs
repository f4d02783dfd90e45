//! Moving in from Kafka and ZooKeeper: their config files, their data, and `loggos migrate`.

mod deployments;
mod foreign_data;
mod import_kafka;
mod import_real_kafka;
#[cfg(feature = "librdkafka-tests")]
mod migrate;
#[cfg(feature = "librdkafka-tests")]
mod mirror;
mod zookeeper;

#[cfg(feature = "librdkafka-tests")]
mod compat;
#[cfg(feature = "librdkafka-tests")]
mod offsets_topic;
