//! Moving in from Kafka and ZooKeeper: their config files, their data, and `loggos migrate`.

mod deployments;
mod foreign_data;
mod import_kafka;
mod import_real_kafka;
mod migrate;
mod mirror;
mod zookeeper;

mod compat;
mod offsets_topic;
