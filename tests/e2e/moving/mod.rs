//! Moving in from Kafka and ZooKeeper: their config files, their data, and `loggos migrate`.

mod migrate;
mod zookeeper;

mod compat;
mod offsets_topic;
